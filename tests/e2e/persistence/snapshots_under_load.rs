//! Tests of snapshots under write load. A snapshot must use a bounded amount of memory, and a stalled disk must not
//! block clients for long.

use anyhow::{Context, Result, ensure};
use holdfast_tests::ask::{number, text};
use holdfast_tests::cgroup::Cgroup;
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::faults::Failing;
use holdfast_tests::replication::{assert_same, follow, wait_for_link, wait_for_sync};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;

fn field(client: &mut Client, name: &str) -> Result<u64> {
    number(client, "persistence", name)
}

/// Modifies `count` existing keys in one pipeline and reads the replies.
fn overwrite(client: &mut Client, count: usize) -> Result<()> {
    for i in 0..count {
        client.send(&["APPEND", &format!("key:{i}"), "changed"])?;
    }
    for _ in 0..count {
        let reply = client.receive()?;
        ensure!(matches!(reply, Reply::Integer(_)), "{reply:?}");
    }
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn old_values_take_no_more_memory_than_allowed() -> Result<()> {
    const LIMIT: u64 = 400_000;
    let saver = Server::subject()?;
    let mut client = saver.connect()?;
    client.command("DEBUG POPULATE 8000 key 200")?;
    client.command(&format!("CONFIG SET reserve-shares 'snapshot {LIMIT}'"))?;
    client.command("CONFIG SET rdb-key-save-delay 50")?;
    let digest = text(&mut client, "DEBUG DIGEST")?;
    assert_eq!(text(&mut client, "BGSAVE")?, "+Background saving started");
    overwrite(&mut client, 8000)?;
    assert_eq!(field(&mut client, "rdb_bgsave_in_progress")?, 1);
    client.command("CONFIG SET rdb-key-save-delay 0")?;
    wait_until("the save ends", || {
        Ok(field(&mut client, "rdb_bgsave_in_progress")? == 0)
    })?;
    let peak = field(&mut client, "rdb_last_cow_size")?;
    assert!((LIMIT / 2..LIMIT + LIMIT / 10).contains(&peak), "{peak}");
    assert_eq!(field(&mut client, "current_cow_size")?, 0);
    assert_ne!(field(&mut client, "snapshot_writers_slowed")?, 0);
    assert_eq!(field(&mut client, "snapshots_given_up")?, 0);
    assert!(saver.log().contains("DB saved on disk"));
    let options = Options::new().directive("dir", &saver.dir().to_string_lossy());
    for reader in [Role::Subject, Role::Oracle] {
        let reader = Server::start(reader, &options)?;
        assert_eq!(text(&mut reader.connect()?, "DEBUG DIGEST")?, digest);
    }
    Ok(())
}

/// Number of hashes that [`for_each_hash`] changes. Together they take twenty times [`SMALL_LIMIT`].
const HASHES: usize = 1000;
const HASH_BYTES: usize = 20_000;
const SMALL_LIMIT: u64 = 1_000_000;

/// Sends `COMMAND KEY ARGUMENTS` for each hash, in one pipeline.
fn for_each_hash(server: &Server, command: &str, arguments: &str) -> Result<()> {
    let mut client = server.connect()?;
    let lines = (0..HASHES).map(|i| format!("{command} {{hash}}{i} {arguments}\r\n"));
    client.send_raw(String::from_iter(lines).as_bytes())?;
    for _ in 0..HASHES {
        let reply = client.receive()?;
        ensure!(!reply.is_error(), "{reply:?}");
    }
    Ok(())
}

fn create_hashes(server: &Server) -> Result<()> {
    for_each_hash(
        server,
        "HSET",
        &format!("short 0 long {}", "v".repeat(HASH_BYTES)),
    )
}

/// Starts a slow save with [`SMALL_LIMIT`], and checks that it succeeds within that limit although `change` changes each hash.
fn ensure_limit_holds(saver: &Server, change: impl FnOnce() -> Result<()>) -> Result<()> {
    let client = &mut saver.connect()?;
    client.text(&[
        "CONFIG",
        "SET",
        "reserve-shares",
        &format!("snapshot {SMALL_LIMIT}"),
    ])?;
    client.text(&["CONFIG", "SET", "rdb-key-save-delay", "10000"])?;
    client.text(&["BGSAVE"])?;
    change()?;
    wait_until("the limit is reached", || {
        Ok(
            field(client, "current_cow_peak")? >= SMALL_LIMIT
                || field(client, "rdb_bgsave_in_progress")? == 0,
        )
    })?;
    client.text(&["CONFIG", "SET", "rdb-key-save-delay", "1000"])?;
    wait_until("the save ends", || {
        Ok(field(client, "rdb_bgsave_in_progress")? == 0)
    })?;
    let peak = field(client, "rdb_last_cow_size")?;
    // The expiry of fields checks the limit after each batch of hashes.
    ensure!((SMALL_LIMIT..3 * SMALL_LIMIT).contains(&peak), "{peak}");
    ensure!(field(client, "snapshots_given_up")? == 0);
    Ok(())
}

#[test]
fn short_commands_of_a_primary_respect_the_limit_of_its_replica() -> Result<()> {
    let (primary, replica) = (Server::subject()?, Server::subject()?);
    create_hashes(&primary)?;
    primary
        .connect()?
        .text(&["CONFIG", "SET", "repl-diskless-sync-delay", "0"])?;
    replica.connect()?.text(&["CONFIG", "SET", "save", ""])?;
    follow(&replica, primary.address())?;
    wait_for_link(&replica)?;
    ensure_limit_holds(&replica, || for_each_hash(&primary, "HINCRBY", "short 1"))?;
    assert_same(&primary, &replica)
}

#[test]
fn commands_that_a_stalled_replica_has_stored_respect_its_limit() -> Result<()> {
    let setup = Setup {
        primaries: 1,
        replicas: 1,
        ..Setup::new(Role::Subject)
    };
    let setup = setup
        .directive("save", "")
        .directive("busy-reply-threshold", "10");
    let cluster = Cluster::start(setup)?;
    let node = *cluster.primaries().first().context("a primary")?;
    let (primary, replica) = (cluster.server(node)?, cluster.server(1 - node)?);
    create_hashes(primary)?;
    for breaks_link in [false, true] {
        wait_for_sync(primary, replica)?;
        ensure_limit_holds(replica, || {
            let (mut reader, mut other) = (replica.connect()?, replica.connect()?);
            reader.command("READONLY")?;
            reader.send(&["EVAL_RO", "while true do end", "1", "{hash}0"])?;
            wait_until("the script runs", || Ok(other.command("PING")?.is_error()))?;
            for_each_hash(primary, "HINCRBY", "short 1")?;
            if breaks_link {
                primary.connect()?.command("CLIENT KILL TYPE replica")?;
            }
            ensure!(other.command("SCRIPT KILL")? == Reply::ok() && reader.receive()?.is_error());
            Ok(())
        })?;
        assert_same(primary, replica)?;
    }
    Ok(())
}

#[test]
fn expiring_fields_respect_the_limit() -> Result<()> {
    let server = Server::subject()?;
    let client = &mut server.connect()?;
    create_hashes(&server)?;
    client.text(&["DEBUG", "SET-ACTIVE-EXPIRE", "0"])?;
    for_each_hash(&server, "HPEXPIRE", "1 FIELDS 1 short")?;
    ensure_limit_holds(&server, || {
        client.text(&["DEBUG", "SET-ACTIVE-EXPIRE", "1"]).map(drop)
    })
}

#[test]
fn stalled_snapshot_is_aborted() -> Result<()> {
    let options = Options::new()
        .directive("save", "3600 1000000")
        .directive("reserve-shares", "snapshot 100kb");
    let server = Server::start(Role::Subject, &options)?;
    let mut client = server.connect()?;
    client.command("DEBUG POPULATE 5000 key 200")?;
    // Simulate a stalled disk.
    client.command("CONFIG SET rdb-key-save-delay 1000000000")?;
    client.command("BGSAVE")?;
    let mut reader = server.connect()?;
    for i in 0..5000 {
        client.send(&["APPEND", &format!("key:{i}"), "changed"])?;
    }
    // Other clients are served while the writer is throttled.
    wait_until("the snapshot is given up", || {
        ensure!(
            text(&mut reader, "GET key:4999")?.starts_with("\"value:4999"),
            "a reader"
        );
        Ok(field(&mut reader, "snapshots_given_up")? == 1)
    })?;
    let replies: Vec<Reply> = (0..5000).map(|_| client.receive()).collect::<Result<_>>()?;
    wait_until("the save ends", || {
        Ok(field(&mut reader, "rdb_bgsave_in_progress")? == 0)
    })?;
    assert!(replies.iter().all(|r| matches!(r, Reply::Integer(_))));
    assert!(server.log().contains("Snapshot aborted"));
    assert_eq!(field(&mut client, "current_cow_size")?, 0);
    assert_eq!(text(&mut client, "SET k v")?, "+OK");
    Ok(())
}

/// Starts a server with the given number of 4 KB values, which are not compressed in a snapshot.
fn with_long_values(options: Options, count: usize) -> Result<(Server, Client)> {
    let server = Server::start(Role::Subject, &options.directive("rdbcompression", "no"))?;
    let mut client = server.connect()?;
    client.command(&format!("DEBUG POPULATE {count} key 4096"))?;
    Ok((server, client))
}

#[test]
fn long_values_count_toward_the_limit() -> Result<()> {
    let options = Options::new()
        .directive("reserve-shares", "snapshot 1mb")
        .directive("rdb-key-save-delay", "1000000000");
    let (_server, mut client) = with_long_values(options, 1000)?;
    client.command("BGSAVE")?;
    overwrite(&mut client, 1000)?;
    assert_eq!(field(&mut client, "snapshots_given_up")?, 1);
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn deleted_data_counts_toward_the_limit_once_memory_is_short() -> Result<()> {
    let element = "x".repeat(100_000);
    let fill = |client: &mut Client, megabytes: usize| {
        (0..10 * megabytes).try_for_each(|_| {
            let reply = client.call(&["RPUSH", "list", &element])?;
            ensure!(!reply.is_error(), "{reply:?}");
            Ok(())
        })
    };
    for deletion in ["FLUSHDB", "LTRIM list 0 0"] {
        let cgroup = Cgroup::new()?;
        cgroup.limit_memory(256 << 20)?;
        let options = Options::new()
            .wrapper(&cgroup.wrapper())
            .directive("maxmemory", "150mb")
            .directive("hz", "500")
            .directive("rdb-key-save-delay", "1000000000");
        let (_server, mut client) = with_long_values(options, 100)?;
        fill(&mut client, 130)?;
        client.text(&["BGSAVE"])?;
        client.text(&deletion.split(' ').collect::<Vec<_>>())?;
        fill(&mut client, 10)?;
        assert_eq!(field(&mut client, "snapshots_given_up")?, 0, "{deletion}");
        fill(&mut client, 120)?;
        assert_eq!(field(&mut client, "snapshots_given_up")?, 1, "{deletion}");
    }
    Ok(())
}

#[test]
#[ignore = "needs strace"]
fn a_stalled_disk_neither_blocks_writers_nor_aborts_the_save() -> Result<()> {
    // The old values of these keys exceed the default limit.
    const KEYS: usize = 15_000;
    for call in ["fdatasync", "write"] {
        let (server, mut client) = with_long_values(Options::new(), KEYS)?;
        let file = server.dir().join(format!("temp-{}.rdb", server.pid()));
        let hanging = Failing::begin(&server, call, Some(&file), "delay_enter=600s")?;
        client.command("BGSAVE")?;
        if call == "fdatasync" {
            wait_until("the scan has ended", || {
                Ok(field(&mut client, "current_save_keys_processed")? == KEYS as u64)
            })?;
        }
        overwrite(&mut client, KEYS)?;
        assert_eq!(field(&mut client, "rdb_bgsave_in_progress")?, 1, "{call}");
        hanging.end()?;
        wait_until("the save ends", || Ok(server.log().contains("DB saved on disk")))?;
    }
    Ok(())
}

#[test]
#[ignore = "needs strace"]
fn a_stalled_disk_without_free_memory_aborts_the_save_but_refuses_no_write() -> Result<()> {
    const KEYS: usize = 15_000;
    let options = Options::new().directive("save", "3600 1000000");
    let (server, mut client) = with_long_values(options, KEYS)?;
    // This leaves room for the default limit, but not for the old values of all keys.
    let maxmemory = number(&mut client, "memory", "used_memory")? + (50 << 20);
    client.command(&format!(
        "CONFIG SET maxmemory {maxmemory} maxmemory-policy allkeys-lru"
    ))?;
    let file = server.dir().join(format!("temp-{}.rdb", server.pid()));
    let hanging = Failing::begin(&server, "write", Some(&file), "delay_enter=600s")?;
    client.command("BGSAVE")?;
    overwrite(&mut client, KEYS)?;
    assert_eq!(field(&mut client, "snapshots_given_up")?, 1);
    hanging.end()?;
    wait_until("the save ends", || {
        Ok(field(&mut client, "rdb_bgsave_in_progress")? == 0)
    })?;
    assert_eq!(text(&mut client, "SET k v")?, "+OK");
    Ok(())
}

#[test]
fn writes_during_a_save_do_not_empty_a_full_cache() -> Result<()> {
    const KEYS: usize = 2000;
    let options = Options::new().directive("rdb-key-save-delay", "1000000000");
    let (_server, mut client) = with_long_values(options, KEYS)?;
    let maxmemory = holdfast_tests::ask::counted_bytes(&mut client)?;
    client.command(&format!(
        "CONFIG SET maxmemory {maxmemory} maxmemory-policy allkeys-lru"
    ))?;
    client.command("BGSAVE")?;
    let value = "v".repeat(4096);
    for i in 0..KEYS {
        assert_eq!(client.call(&["SET", &format!("new:{i}"), &value])?, Reply::ok());
    }
    assert_eq!(field(&mut client, "rdb_bgsave_in_progress")?, 1);
    let evicted = number(&mut client, "stats", "evicted_keys")? as usize;
    assert!((KEYS * 3 / 4..KEYS * 5 / 4).contains(&evicted), "{evicted}");
    Ok(())
}

#[test]
fn deleting_a_large_hash_does_not_abort_a_save() -> Result<()> {
    let options = Options::new()
        .directive("reserve-shares", "snapshot 1mb")
        .directive("rdb-key-save-delay", "1000000000");
    let (_server, mut client) = with_long_values(options, 100)?;
    let fill = "for i = 1, 5000 do redis.call('HSET', 'hash', i, string.rep('x', 500)) end";
    client.call(&["EVAL", fill, "0"])?;
    client.text(&["BGSAVE"])?;
    assert_eq!(text(&mut client, "UNLINK hash")?, ":1");
    assert_eq!(text(&mut client, "SET k v")?, "+OK");
    assert_eq!(field(&mut client, "snapshots_given_up")?, 0);
    Ok(())
}

#[test]
fn a_large_filter_that_does_not_change_takes_little_of_the_limit() -> Result<()> {
    let server = Server::subject()?;
    let client = &mut server.connect()?;
    assert_eq!(
        text(client, "BF.RESERVE filter 0.001 100 EXPANSION 30000")?,
        "+OK"
    );
    for item in 0..200 {
        client.command(&format!("BF.ADD filter {item}"))?;
    }
    client.text(&["BGSAVE"])?;
    wait_until("the save ends", || {
        Ok(field(client, "rdb_bgsave_in_progress")? == 0)
    })?;
    let peak = field(client, "rdb_last_cow_size")?;
    ensure!(peak < 2 << 20, "{peak}");
    Ok(())
}
