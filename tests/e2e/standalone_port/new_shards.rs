//! A request for all keys includes a shard that gets its first slots while the request waits.

use std::time::Duration;

use anyhow::Result;
use holdfast_tests::ask::number;
use holdfast_tests::cluster::{Cluster, Setup, slot_of};
use holdfast_tests::wait::wait_until;

use super::{expect, next, own_port};

/// Starts `shards` primaries and an empty one. The key `a` is on the last of the former.
fn start(shards: usize) -> Result<Cluster> {
    let setup = Setup::standalone(shards, 0)
        .directive("cluster-node-timeout", "60000")
        .directive("cluster-transaction-timeout", "60000")
        .directive("cluster-allow-replica-migration", "no");
    let mut cluster = Cluster::start(setup)?;
    let new = cluster.add_node(&[])?;
    cluster.join(new)?;
    cluster.wait_until_ok()?;
    expect(&mut cluster.connect_standalone(0)?, &[("SET a 1", "+OK")])?;
    Ok(cluster)
}

/// Moves `a` to a new shard after a script has begun, and before it runs `command`. Returns the script's reply.
fn run_after_a_move(cluster: &Cluster, command: &str) -> Result<String> {
    let (paused, client) = (&mut own_port(cluster, 1)?, &mut cluster.connect_standalone(0)?);
    expect(paused, &[("CLIENT PAUSE 600000 WRITE", "+OK")])?;
    let script = format!("redis.call('SET', 'c', 1) return redis.call({command})");
    client.send(&["EVAL", &script, "2", "b", "c"])?;
    let mut reader = own_port(cluster, 1)?;
    reader.send(&["GET", "c"])?;
    wait_until("the script holds its key on the paused node", || {
        if reader.receive_within(Duration::from_millis(1))?.is_some() {
            reader.send(&["GET", "c"])?;
        }
        Ok(format!("{:?}", paused.command("CLUSTER WAITS")?).starts_with("*1"))
    })?;
    let name = cluster.migrate(2, 3, slot_of(b"a"), slot_of(b"a"))?;
    assert_eq!(cluster.wait_for_migration(2, &name)?, "success");
    cluster.wait_until_empty(2)?;
    expect(paused, &[("CLIENT UNPAUSE", "+OK")])?;
    next(client)
}

#[test]
#[ignore = "slow"]
fn a_flush_over_shards_includes_the_new_one() -> Result<()> {
    let cluster = start(3)?;
    assert_eq!(run_after_a_move(&cluster, "'FLUSHALL'")?, "+OK");
    expect(&mut cluster.connect_standalone(0)?, &[("EXISTS a", ":0")])
}

#[test]
#[ignore = "slow"]
fn a_count_over_shards_includes_the_new_one() -> Result<()> {
    assert_eq!(run_after_a_move(&start(3)?, "'DBSIZE'")?, ":2");
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_flush_follows_the_slots_of_the_only_shard() -> Result<()> {
    let cluster = start(1)?;
    let (paused, client) = (&mut own_port(&cluster, 0)?, &mut cluster.connect_standalone(1)?);
    expect(paused, &[("CLIENT PAUSE 600000 WRITE", "+OK")])?;
    client.send(&["FLUSHALL"])?;
    wait_until("the flush waits", || {
        Ok(number(paused, "clients", "blocked_clients")? == 1)
    })?;
    let name = cluster.migrate(0, 1, 0, 16383)?;
    assert_eq!(cluster.wait_for_migration(0, &name)?, "success");
    expect(paused, &[("CLIENT UNPAUSE", "+OK")])?;
    assert_eq!(next(client)?, "+OK");
    expect(client, &[("EXISTS a", ":0")])
}
