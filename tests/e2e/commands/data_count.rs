//! Tests the count of data that `maxmemory` limits (ADR 0085): it agrees with the allocator and with a replica, and
//! background work does not raise it.

use anyhow::{Result, ensure};
use holdfast_tests::ask::{self, counted_bytes, number};
use holdfast_tests::client::Client;
use holdfast_tests::cluster::Cluster;
use holdfast_tests::replication::{follow, wait_for_sync};
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;

/// For each type, the commands that add and remove element number `#`. `%` is that number modulo 8, `@` is a fifth of it,
/// and `$` is a text whose length varies.
const TYPES: &[(&str, &str, &str)] = &[
    ("short strings", "SET k# #x", "DEL k#"),
    ("strings", "SET k# $$$$$$$$ EX 9999", "DEL k#"),
    ("small hashes", "HSET k@ f# $", "HDEL k@ f#"),
    ("hashes", "HSET k% f# $", "HDEL k% f#"),
    ("expiring fields", "HSETEX k% EX 9999 FIELDS 1 f# $", "HDEL k% f#"),
    ("sets", "SADD k% #$", "SREM k% #$"),
    ("sorted sets", "ZADD k% # #$", "ZREM k% #$"),
    ("lists", "RPUSH k% $", "LPOP k%"),
    ("streams", "XADD k% #-1 f $", "XDEL k% #-1"),
    ("arrays", "ARSET k% # $", "ARDEL k% #"),
    (
        "JSON",
        "JSON.SET k# . {\"a\":[#,\"$\"],\"b\":{\"c\":1.5}}",
        "JSON.DEL k# .a[1]",
    ),
    ("time series", "TS.ADD k@ # #.5 LABELS a b", "TS.DEL k@ # #"),
    ("suggestions", "FT.SUGADD k% #$ 1", "FT.SUGDEL k% #$"),
    ("vector sets", "VADD k% VALUES 2 # 1 e#$ EF 4 M 4", "VREM k% e#$"),
    ("Bloom filters", "BF.INSERT k@ CAPACITY 500 ITEMS #", "DEL k#"),
    ("cuckoo filters", "CF.INSERT k@ CAPACITY 500 ITEMS #", "DEL k#"),
    (
        "count-min sketches",
        "EVAL redis.pcall('CMS.INITBYDIM',KEYS[1],100,2)redis.call('CMS.INCRBY',KEYS[1],ARGV[1],1) 1 k@ #",
        "DEL k#",
    ),
    (
        "Top-K",
        "EVAL redis.pcall('TOPK.RESERVE',KEYS[1],4)redis.call('TOPK.ADD',KEYS[1],ARGV[1]) 1 k@ #$",
        "DEL k#",
    ),
    (
        "t-digests",
        "EVAL redis.pcall('TDIGEST.CREATE',KEYS[1])redis.call('TDIGEST.ADD',KEYS[1],ARGV[1]) 1 k@ #",
        "DEL k#",
    ),
    ("indexes", "HSET doc# t w#,$ g t@ n #", "DEL doc#"),
];

fn send(client: &mut Client, template: &str, numbers: impl Iterator<Item = usize>) -> Result<()> {
    let command = |n: usize| {
        let line = template
            .replace('#', &n.to_string())
            .replace('%', &(n % 8).to_string());
        let line = line
            .replace('@', &(n / 5).to_string())
            .replace('$', &"x".repeat(10 + n * 7 % 50));
        Vec::from_iter(line.split(' ').map(str::to_owned))
    };
    for batch in Vec::from_iter(numbers.map(command)).chunks(500) {
        let replies = client.pipeline(batch)?;
        ensure!(
            !replies.iter().any(|reply| reply.is_error()),
            "{template}: {:?}",
            replies[0]
        );
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn the_count_agrees_with_the_allocator_and_with_a_replica() -> Result<()> {
    const ELEMENTS: usize = 30_000;
    let options = Options::new()
        .threads(1)
        .directive("repl-backlog-size", "16kb")
        .directive("repl-diskless-sync-delay", "0");
    let (server, replica) = (
        Server::start(Role::Subject, &options)?,
        Server::start(Role::Subject, &options)?,
    );
    let (mut client, mut wrong) = (server.connect()?, Vec::new());
    follow(&replica, server.address())?;
    wait_for_sync(&server, &replica)?;
    let empty = counted_bytes(&mut client)?;
    for (name, add, remove) in TYPES {
        // A few short strings would be outweighed by the spare capacity of the tables.
        let elements = if *name == "short strings" {
            5 * ELEMENTS
        } else {
            ELEMENTS
        };
        send(&mut client, add, 1..500)?; // so that the buffers have their size
        client.command("FLUSHALL SYNC")?;
        assert_eq!(counted_bytes(&mut client)?, empty, "{name}");
        if *name == "indexes" {
            ask::text(&mut client, "FT.CREATE i SCHEMA t TEXT g TAG n NUMERIC")?;
        }
        wait_until("nothing waits to be freed", || {
            Ok(number(&mut client, "memory", "lazyfree_pending_objects")? == 0)
        })?;
        let used_before = number(&mut client, "memory", "used_memory")?;
        let mut compare = |client: &mut Client, when: &str| -> Result<()> {
            wait_for_sync(&server, &replica)?;
            let counted = counted_bytes(client)? - empty;
            let of_allocator =
                counted as f64 / (number(client, "memory", "used_memory")? - used_before) as f64;
            let of_replica = counted as f64 / (counted_bytes(&mut replica.connect()?)? - empty) as f64;
            let row = format!(
                "{name} after {when}: {of_allocator:.2} of the allocator, {of_replica:.3} of the replica"
            );
            println!("{row}");
            wrong.extend(
                (!(0.8..1.2).contains(&of_allocator) || !(0.98..1.02).contains(&of_replica)).then_some(row),
            );
            Ok(())
        };
        send(&mut client, add, 1..elements)?;
        compare(&mut client, "a fill")?;
        send(&mut client, remove, (1..elements).filter(|n| n * n % 7 < 2))?;
        send(&mut client, add, elements..elements * 5 / 4)?;
        compare(&mut client, "churn")?;
        client.command("FLUSHALL SYNC")?;
    }
    ensure!(wrong.is_empty(), "{wrong:#?}");
    Ok(())
}

const CACHE: [(&str, &str); 3] = [
    ("maxmemory", "16mb"),
    ("maxmemory-policy", "allkeys-lru"),
    ("repl-diskless-sync-delay", "0"),
];

/// Fills a cache until it evicts, and returns its number of keys.
fn fill_cache(client: &mut Client) -> Result<i64> {
    send(client, &format!("SET k# #{}", "$".repeat(100)), 0..6000)?;
    ensure!(number(client, "stats", "evicted_keys")? > 0);
    Ok(client.command("DBSIZE")?.integer().unwrap_or(0))
}

fn assert_kept(client: &mut Client, keys: i64, after: &str) -> Result<()> {
    client.command("SET written 1")?;
    let left = client.command("DBSIZE")?.integer().unwrap_or(0);
    println!("{left} of {keys} keys after {after}");
    ensure!(left >= keys * 99 / 100, "{left} of {keys} keys after {after}");
    Ok(())
}

#[test]
fn a_full_cache_keeps_its_keys_through_background_work() -> Result<()> {
    let (dir, backups) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let options = CACHE
        .iter()
        .fold(Options::new().threads(2), |options, (name, value)| {
            options.directive(name, value)
        });
    let replica = Server::start(Role::Subject, &options)?;
    let options = options
        .dir(dir.path())
        .directive("backup-destination", &backups.path().display().to_string());
    let server = Server::start(Role::Subject, &options)?;
    let mut client = server.connect()?;
    let keys = fill_cache(&mut client)?;
    for (command, field) in [
        ("BGSAVE", "rdb_bgsave_in_progress"),
        ("BGREWRITEAOF", "aof_rewrite_in_progress"),
        ("HF.BACKUP START", "backup_in_progress"),
    ] {
        ensure!(!client.command(command)?.is_error(), "{command}");
        wait_until(command, || Ok(number(&mut client, "everything", field)? == 0))?;
        assert_kept(&mut client, keys, command)?;
    }
    follow(&replica, server.address())?;
    wait_for_sync(&server, &replica)?;
    assert_kept(&mut client, keys, "a full synchronization")?;
    let mut promoted = replica.connect()?;
    promoted.command("REPLICAOF NO ONE")?;
    assert_kept(&mut promoted, keys, "a promotion")?;
    client.command("SAVE")?;
    server.terminate()?;
    assert_kept(
        &mut Server::start(Role::Subject, &options)?.connect()?,
        keys,
        "a restart",
    )
}

#[test]
fn a_full_cache_keeps_its_keys_through_a_migration() -> Result<()> {
    let nodes = Cluster::one_owner(2, &CACHE)?;
    let mut clients = [nodes.connect(0)?, nodes.connect(1)?];
    let keys = fill_cache(&mut clients[0])?;
    let name = nodes.migrate(0, 1, 0, 12000)?;
    assert_eq!(nodes.wait_for_migration(0, &name)?, "success");
    wait_until("the source has dropped the keys", || {
        let sizes = clients
            .iter_mut()
            .map(|client| Ok(client.command("DBSIZE")?.integer().unwrap_or(0)));
        Ok((keys * 99 / 100..=keys).contains(&sizes.sum::<Result<i64>>()?))
    })
}
