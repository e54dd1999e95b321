//! Checks that cuckoo filters, count-min sketches, Top-K lists and t-digests are exactly the same in files, on replicas
//! and after a slot migration.

use anyhow::{Context, Result, ensure};
use holdfast_tests::ask::{digest, persistence};
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, FAULT_TIMEOUT, Setup, slot_of};
use holdfast_tests::replication::{assert_same, follow, wait_for_sync};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;

const CREATE: &str = "CF.RESERVE {s}cf 64 EXPANSION 2; CF.RESERVE {s}limited 64 EXPANSION 32768; \
    CMS.INITBYPROB {s}cms 0.01 0.01; CMS.INITBYDIM {s}sum 200 7 CELL_SIZE 8; TOPK.RESERVE {s}topk 5; \
    TDIGEST.CREATE {s}td COMPRESSION 20";

/// Changes every key of [`CREATE`]. The reads between the writes must not change anything.
fn write(client: &mut Client, round: usize) -> Result<()> {
    let items: String = (0..300).map(|n| format!(" {}", n * n % 997 + round)).collect();
    let counts: String = (0..300)
        .map(|n| format!(" {} {}", n % 37 + round, n % 7 + 1))
        .collect();
    let lines = format!(
        "CF.INSERT {{s}}cf ITEMS{items}; CF.DEL {{s}}cf {round}; CF.INSERTNX {{s}}limited ITEMS{items}; \
         CMS.INCRBY {{s}}cms{counts}; CMS.MERGE {{s}}sum 2 {{s}}cms {{s}}sum WEIGHTS 3 1; \
         TOPK.ADD {{s}}topk{items}; TOPK.INCRBY {{s}}topk{counts}; \
         TDIGEST.ADD {{s}}td{items}; TDIGEST.QUANTILE {{s}}td 0.5; TDIGEST.MERGE {{s}}all 1 {{s}}td"
    );
    let before = digest(client)?;
    run(client, &lines)?;
    ensure!(digest(client)? != before);
    Ok(())
}

fn run(client: &mut Client, lines: &str) -> Result<()> {
    for line in lines.split("; ") {
        let reply = client.command(line)?;
        ensure!(!reply.is_error(), "{line}: {reply:?}");
    }
    Ok(())
}

#[test]
fn a_replica_and_a_restarted_server_have_the_same_digest() -> Result<()> {
    for preamble in ["yes", "no"] {
        let dir = tempfile::tempdir()?;
        let options = Options::new()
            .dir(dir.path())
            .directive("appendonly", "yes")
            .directive("aof-use-rdb-preamble", preamble)
            .directive("proto-max-bulk-len", "1mb")
            .directive("repl-diskless-sync-delay", "0");
        let (primary, replica) = (Server::start(Role::Subject, &options)?, Server::subject()?);
        let client = &mut primary.connect()?;
        run(client, CREATE)?;
        write(client, 0)?;
        follow(&replica, primary.address())?;
        wait_for_sync(&primary, &replica)?;
        run(client, "BGREWRITEAOF")?;
        write(client, 1)?;
        wait_until("the rewrite ends", || {
            Ok(persistence(client, "aof_rewrite_scheduled")? == "0"
                && persistence(client, "aof_rewrite_in_progress")? == "0")
        })?;
        write(client, 2)?;
        wait_for_sync(&primary, &replica)?;
        assert_same(&primary, &replica)?;

        let expected = digest(client)?;
        primary.kill()?;
        assert_eq!(
            digest(&mut Server::start(Role::Subject, &options)?.connect()?)?,
            expected
        );
    }
    Ok(())
}

#[test]
#[ignore = "needs redis-cli"]
fn a_slot_migration_keeps_the_digest() -> Result<()> {
    let setup = Setup {
        replicas: 0,
        ..Setup::new(Role::Subject)
    };
    let (cluster, single) = (
        Cluster::start(setup.directive("proto-max-bulk-len", "1mb"))?,
        Server::start(
            Role::Subject,
            &Options::new().directive("proto-max-bulk-len", "1mb"),
        )?,
    );
    let slot = slot_of(b"s");
    let owner = || {
        let address = cluster.client_with_timeout(FAULT_TIMEOUT).owner(slot)?;
        cluster
            .addresses()
            .iter()
            .position(|other| *other == address)
            .context("the owner is a node")
    };
    let source = owner()?;
    let target = (source + 1) % cluster.count();
    let (mut old, mut new, mut model) = (
        cluster.connect(source)?,
        cluster.connect(target)?,
        single.connect()?,
    );
    for client in [&mut old, &mut model] {
        run(client, CREATE)?;
        write(client, 0)?;
    }
    run(
        &mut old,
        &format!(
            "CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}",
            cluster.id(target)
        ),
    )?;
    wait_until("the slot has moved", || {
        Ok(owner()? == target && !new.command("EXISTS {s}cf")?.is_error())
    })?;
    assert_eq!(digest(&mut new)?, digest(&mut model)?);
    write(&mut new, 1)?;
    write(&mut model, 1)?;
    assert_eq!(digest(&mut new)?, digest(&mut model)?);
    Ok(())
}

#[test]
fn chunks_copy_a_filter_with_several_large_layers() -> Result<()> {
    let items: String = (0..300).map(|n| format!(" {n}")).collect();
    let options = Options::new().directive("proto-max-bulk-len", "1mb");
    for (family, create) in [
        (
            "BF",
            format!("BF.INSERT f CAPACITY 100 EXPANSION 4000 ITEMS{items}"),
        ),
        (
            "CF",
            format!("CF.RESERVE f 192 BUCKETSIZE 3 EXPANSION 4096; CF.INSERT f ITEMS{items}"),
        ),
    ] {
        let servers = [Server::subject()?, Server::start(Role::Subject, &options)?];
        let (mut from, mut to) = (servers[0].connect()?, servers[1].connect()?);
        run(&mut from, &create)?;
        let (mut cursor, mut chunks) = (0, 0);
        loop {
            let reply = from.command(&format!("{family}.SCANDUMP f {cursor}"))?;
            let parts = reply.elements().context("an array")?;
            cursor = parts[0].integer().context("a cursor")?;
            if cursor == 0 {
                break;
            }
            let (name, cursor) = (format!("{family}.LOADCHUNK"), cursor.to_string());
            let words = [
                name.as_bytes(),
                b"f",
                cursor.as_bytes(),
                parts[1].bytes().context("a chunk")?,
            ];
            assert_eq!(to.call(&words)?, Reply::ok());
            chunks += 1;
        }
        assert_eq!((chunks, digest(&mut to)?), (4, digest(&mut from)?), "{family}");
    }
    Ok(())
}
