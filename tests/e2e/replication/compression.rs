//! Tests `repl-compression`: its negotiation, full and partial syncs, and damaged input.

use anyhow::{Context, Result};
use holdfast_tests::ask::{info, number};
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::replication::{FakePrimary, assert_same, cut_link, follow, small_rdb};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;

const ID: &str = "0123456789abcdef0123456789abcdef01234567";

fn options(compression: &str) -> Options {
    Options::new()
        .directive("repl-compression", compression)
        .directive("repl-diskless-sync-delay", "0")
        .directive("rdbcompression", "zstd")
}

/// Returns a field of the line that the primary's INFO has for `replica`.
fn link_field(primary: &Server, replica: &Server, field: &str) -> Result<Option<String>> {
    let reply = primary.connect()?.text(&["INFO", "replication"])?;
    let port = format!(",port={},", replica.address().port());
    let line = reply
        .lines()
        .rfind(|line| line.contains(&port))
        .context("a line")?;
    let value = line
        .split(',')
        .find_map(|pair| pair.strip_prefix(field)?.strip_prefix('='));
    Ok(value.map(str::to_owned))
}

/// Starts a primary whose snapshot waits for all `replicas`, and checks the codec and the data of each.
fn serves(compression: &str, diskless: &str, replicas: &[(Server, Option<&str>)]) -> Result<()> {
    let options = options(compression)
        .directive("repl-diskless-sync", diskless)
        .directive("repl-diskless-sync-delay", "100");
    let primary = Server::start(Role::Subject, &options)?;
    let mut client = primary.connect()?;
    client.command("DEBUG POPULATE 3000 key 200")?;
    for (replica, _) in replicas {
        follow(replica, primary.address())?;
    }
    wait_until("all replicas wait", || {
        Ok(number(&mut client, "replication", "connected_slaves")? == replicas.len() as u64)
    })?;
    client.command("CONFIG SET repl-diskless-sync-delay 0")?;
    for (replica, _) in replicas {
        assert_same(&primary, replica)?;
    }
    client.call(&["SET", "large", &"text ".repeat(200_000)])?;
    for (replica, codec) in replicas {
        assert_same(&primary, replica)?;
        assert_eq!(
            link_field(&primary, replica, "repl_compression")?.as_deref(),
            *codec
        );
        let received = number(&mut replica.connect()?, "stats", "total_net_repl_input_bytes")?;
        assert_eq!(
            received < 80_000,
            codec.is_some(),
            "{received} bytes with {codec:?}"
        );
    }
    assert_eq!(number(&mut client, "stats", "sync_full")?, replicas.len() as u64);
    Ok(())
}

#[test]
fn each_link_gets_the_best_codec_of_both_sides() -> Result<()> {
    let replica = |compression, load| {
        Server::start(
            Role::Subject,
            &options(compression).directive("repl-diskless-load", load),
        )
    };
    for (diskless, load) in [("yes", "swapdb"), ("yes", "disabled"), ("no", "auto")] {
        let replicas = [
            (replica("no", load)?, None),
            (replica("yes", load)?, Some("lz4")),
            (replica("zstd", load)?, Some("zstd")),
        ];
        serves("zstd", diskless, &replicas)?;
    }
    serves("lz4", "no", &[(replica("zstd", "disabled")?, Some("lz4"))])?;
    serves("no", "yes", &[(replica("zstd", "auto")?, None)])
}

#[test]
#[ignore = "needs redis-server"]
fn links_with_redis_stay_plain() -> Result<()> {
    for diskless in ["yes", "no"] {
        serves("zstd", diskless, &[(Server::oracle()?, None)])?;
    }
    let primary = Server::start(
        Role::Oracle,
        &Options::new().directive("repl-diskless-sync-delay", "0"),
    )?;
    let replica = Server::start(Role::Subject, &options("zstd"))?;
    follow(&replica, primary.address())?;
    assert_same(&primary, &replica)?;
    primary.connect()?.command("SET key value")?;
    assert_same(&primary, &replica)
}

#[test]
fn a_chain_resumes_with_another_codec() -> Result<()> {
    let start = |compression| Server::start(Role::Subject, &options(compression));
    let (primary, middle, last) = (start("zstd")?, start("zstd")?, start("lz4")?);
    follow(&middle, primary.address())?;
    assert_same(&primary, &middle)?;
    follow(&last, middle.address())?;
    assert_same(&primary, &last)?;
    let mut client = primary.connect()?;
    for codec in ["lz4", "no", "zstd"] {
        client.command(&format!("CONFIG SET repl-compression {codec}"))?;
        assert!(cut_link(&middle)?);
        wait_until("the new link has the codec", || {
            let used = link_field(&primary, &middle, "repl_compression");
            Ok(used.is_ok_and(|used| used.as_deref().unwrap_or("no") == codec))
        })?;
        client.call(&["APPEND", "text", &"text ".repeat(1000)])?;
        assert_eq!(client.command("WAIT 1 20000")?, Reply::Integer(1));
        assert_same(&primary, &last)?;
    }
    let bytes = |field| -> Result<u64> {
        Ok(link_field(&primary, &middle, field)?
            .context("the field")?
            .parse()?)
    };
    assert!(bytes("repl_uncompressed_bytes")? > 5000);
    assert!((1..500).contains(&bytes("repl_compressed_bytes")?));
    assert_eq!(number(&mut client, "stats", "sync_full")?, 1);
    Ok(())
}

#[test]
fn replies_in_a_cluster_wait_for_a_compressed_link() -> Result<()> {
    let setup = Setup::standalone(1, 1)
        .directive("repl-compression", "zstd")
        .directive("min-in-sync-replicas", "1");
    let cluster = Cluster::start(setup)?;
    let node = cluster.primaries()[0];
    let (primary, replica) = (cluster.server(node)?, cluster.server(1 - node)?);
    let mut client = primary.connect()?;
    wait_until("the replica is in sync", || {
        Ok(!client.command("SET count 0")?.is_error())
    })?;
    for count in 1..=100 {
        assert_eq!(client.command("INCR count")?, Reply::Integer(count));
    }
    assert_eq!(
        link_field(primary, replica, "repl_compression")?.as_deref(),
        Some("zstd")
    );
    assert_same(primary, replica)
}

#[test]
fn damaged_input_ends_the_link() -> Result<()> {
    // A Zstandard frame with one raw block and a wrong checksum.
    let rdb = small_rdb(3);
    let block = (((rdb.len() as u32) << 3) | 1).to_le_bytes();
    let snapshot = [
        b"VCS\x01\x02\0\x01\x28\xb5\x2f\xfd\x04\0",
        &block[..3],
        &rdb,
        b"sum!",
    ]
    .concat();
    for load in ["swapdb", "disabled"] {
        let snapshot = snapshot.clone();
        let primary = FakePrimary::start(move |_, link, _| {
            link.perform_handshake();
            link.full_sync(ID, 0, &snapshot);
            link.wait_for_close();
        })?;
        let replica = Server::start(
            Role::Subject,
            &options("zstd").directive("repl-diskless-load", load),
        )?;
        replica.connect()?.command("SET old data")?;
        follow(&replica, primary.address())?;
        wait_until("the checksum fails", || {
            Ok(replica.log().contains("doesn't match checksum"))
        })?;
        assert_eq!(replica.connect()?.command("EXISTS old")?, Reply::Integer(1));
    }

    let primary = FakePrimary::start(|attempt, link, note| {
        link.perform_handshake().into_iter().for_each(note);
        if attempt == 0 {
            link.full_sync(ID, 0, &small_rdb(3));
            link.send(b"VCS\x01\x01\0\x02this is not a frame");
        }
        link.wait_for_close();
    })?;
    let replica = Server::start(Role::Subject, &options("lz4"))?;
    follow(&replica, primary.address())?;
    assert_eq!(primary.wait_for_psyncs(2)?[1], ["?", "-1"]);
    assert!(replica.log().contains("the lz4 data cannot be decompressed"));
    assert_eq!(
        info(&mut replica.connect()?, "replication", "master_link_status")?,
        "down"
    );
    Ok(())
}
