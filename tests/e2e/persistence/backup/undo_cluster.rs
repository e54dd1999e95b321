//! Restores a cluster to a point in time, across failovers, restarts, migrations and transactions over shards.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64};

use anyhow::{Context, Result, ensure};
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node, Setup};
use holdfast_tests::server::Server;
use holdfast_tests::wait::wait_until;

use super::cluster::{cluster, wait_for_reply};
use super::support::*;

/// Each client moves money from its first account to the other two. The three tags are on different shards.
const BANKS: [[&str; 3]; 3] = [
    ["{a}0", "{b}0", "{c}0"],
    ["{b}1", "{c}1", "{a}1"],
    ["{c}2", "{a}2", "{b}2"],
];

fn start_archiving(setup: Setup, path: &str) -> Result<Cluster> {
    let setup = setup
        .directive("backup-destination", path)
        .directive("backup-log-interval", "1");
    let setup = setup
        .directive("cluster-transaction-timeout", "60000")
        .directive("cluster-node-timeout", "60000");
    let cluster = Cluster::start(setup)?;
    primaries(&cluster)?
        .into_iter()
        .try_for_each(|primary| wait_for_log_status(primary, "ok"))?;
    Ok(cluster)
}

fn primaries(cluster: &Cluster) -> Result<Vec<&Server>> {
    cluster
        .primaries()
        .into_iter()
        .map(|node| cluster.server(node))
        .collect()
}

/// Runs transfers through node 2 during `work`. Its argument waits for more transfers, and returns their number so far.
fn with_transfers<T>(
    cluster: &mut Cluster,
    work: impl FnOnce(&mut Cluster, &dyn Fn() -> Result<i64>) -> Result<T>,
) -> Result<T> {
    let (count, stop) = (&AtomicI64::new(0), &AtomicBool::new(false));
    std::thread::scope(|scope| {
        let threads = BANKS.map(|[from, first, second]| {
            let client = cluster.connect_standalone(2);
            scope.spawn(move || {
                let mut client = client?;
                let transfer = [
                    vec!["MULTI"],
                    vec!["DECRBY", from, "2"],
                    vec!["INCR", first],
                    vec!["INCR", second],
                    vec!["EXEC"],
                ];
                while !stop.load(SeqCst) {
                    count.fetch_add(i64::from(!client.pipeline(&transfer)?[4].is_error()), SeqCst);
                }
                anyhow::Ok(())
            })
        });
        let result = work(cluster, &|| {
            let target = count.load(SeqCst) + 30;
            wait_until("the transfers continue", || Ok(count.load(SeqCst) >= target))?;
            Ok(target)
        });
        stop.store(true, SeqCst);
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().expect("no panic"))
            .and(result)
    })
}

/// Checks that no transfer is torn. Returns their number.
fn audit(client: &mut Client) -> Result<i64> {
    let mut transfers = 0;
    for bank in BANKS {
        let balances = bank
            .iter()
            .map(|key| client.call(&["INCRBY", key, "0"])?.integer().context("a balance"));
        let balances = balances.collect::<Result<Vec<_>>>()?;
        ensure!(
            balances == [-2, 1, 1].map(|share| share * balances[1]),
            "{balances:?}"
        );
        transfers += balances[1];
    }
    Ok(transfers)
}

#[test]
#[ignore = "slow"]
fn a_flushall_under_load_is_undone_after_a_failover_and_a_restart() -> Result<()> {
    let (_dir, path) = directory()?;
    let mut cluster = start_archiving(Setup::standalone(3, 1).directive("appendonly", "yes"), &path)?;
    let backups = count_backups(&path)?;
    run(cluster.server(2)?, &[LIBRARY, INDEX, "HSET doc:{a} text hello"])?;
    let (killed_at, acknowledged, flushed_at) = with_transfers(&mut cluster, |cluster, progress| {
        // Only the replica can archive the next writes.
        run(cluster.server(0)?, &["CONFIG SET backup-log-interval 600"])?;
        progress()?;
        cluster.kill(0);
        let killed_at = now()?;
        progress()?;
        cluster.restart_node(0)?;
        cluster.wait_until_healthy()?;
        let _no_reply = reply(cluster.server(1)?, "SHUTDOWN");
        wait_until("the node has stopped", || {
            Ok(cluster.server(1)?.log().contains("bye bye"))
        })?;
        cluster.kill(1);
        cluster.restart_node(1)?;
        cluster.wait_until_healthy()?;
        let acknowledged = progress()?;
        let flushed_at = archived(&primaries(cluster)?)?;
        cluster.connect_standalone(2)?.text(&["FLUSHALL"])?;
        progress()?;
        Ok((killed_at, acknowledged, flushed_at))
    })?;
    archived(&primaries(&cluster)?)?;
    assert_eq!(
        count_backups(&path)?,
        backups,
        "the archive has a gap: {}",
        cluster.logs()
    );
    drop(cluster);

    let (time, target) = (find(&path, &[])?, Cluster::start(Setup::standalone(4, 0))?);
    restore(&path, target.server(0)?, &["--until", &time])?;
    let client = &mut target.connect_standalone(0)?;
    let transfers = audit(client)?;
    assert!(transfers >= acknowledged, "{transfers} of {acknowledged}");
    assert_eq!(client.command("FCALL f 0")?.integer(), Some(7));
    assert_has(
        &format!("{:?}", client.command("FT.SEARCH index hello")?),
        "doc:{a}",
    );
    for time in [killed_at, killed_at + 0.3, flushed_at - 0.5, flushed_at + 0.05] {
        audit(&mut restored(&path, &time.to_string())?.connect()?)?;
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_primary_that_stops_right_after_its_promotion_leaves_no_gap() -> Result<()> {
    let (_dir, path) = directory()?;
    // The recorder runs on cron ticks, and none should fall between the promotion and the shutdown.
    let setup = Setup::standalone(1, 1)
        .directive("appendonly", "yes")
        .directive("hz", "1");
    let mut cluster = start_archiving(setup.directive("dynamic-hz", "no"), &path)?;
    let backups = count_backups(&path)?;
    for _round in 0..2 {
        let primary = *cluster.primaries().first().context("a primary")?;
        cluster.connect_standalone(primary)?.command("INCR counter")?;
        archived(&[cluster.server(primary)?])?;
        // The primary hands its role over.
        for node in [primary, 1 - primary] {
            cluster.terminate(node)?;
        }
        (0..2).try_for_each(|node| cluster.restart_node(node))?;
        cluster.wait_until_healthy()?;
        let primaries = primaries(&cluster)?;
        archived(&primaries)?;
        wait_for_log_status(primaries[0], "ok")?;
        assert_eq!(
            count_backups(&path)?,
            backups,
            "the archive has a gap: {}",
            cluster.logs()
        );
    }
    Ok(())
}

#[test]
#[ignore = "needs faketime"]
fn wrong_clocks_tear_no_transaction() -> Result<()> {
    let (_dir, path) = directory()?;
    let mut cluster = start_archiving(Setup::standalone(3, 0).clocks(&[0, -1, -2]), &path)?;
    let (acknowledged, time) = with_transfers(&mut cluster, |cluster, progress| {
        let (acknowledged, time) = (progress()?, archived(&[cluster.server(0)?])?);
        archived(&[cluster.server(0)?])?;
        Ok((acknowledged, time))
    })?;
    archived(&primaries(&cluster)?)?;
    for tenths in 0..5 {
        let time = time + f64::from(tenths) / 10.0;
        let transfers = audit(&mut restored(&path, &time.to_string())?.connect()?)?;
        assert!(transfers >= acknowledged, "{transfers} of {acknowledged}");
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn shards_may_be_added_removed_and_flushed() -> Result<()> {
    let (_dir, path) = directory()?;
    let mut nodes = cluster(3, &["0 8000", "8001 16383"], &path)?;
    let (first, second) = (nodes[0].server()?, nodes[1].server()?);
    // The tags `b`, `c` and `a` are in the slots 3300, 7365 and 15495.
    run(
        first,
        &[
            "EVAL \"for i = 1, 300 do redis.call('SET', '{b}' .. i, 1) end\" 1 b",
            "SET c 1",
        ],
    )?;
    run(second, &["SET a 1"])?;
    for primary in [first, second] {
        run(primary, &["CONFIG SET backup-log-interval 1"])?;
    }
    [first, second]
        .into_iter()
        .try_for_each(|primary| wait_for_log_status(primary, "ok"))?;
    let migrate = |from: &Server, range: &str, to: &Node| {
        let id = to.text(&["CLUSTER", "MYID"])?;
        wait_for_reply(from, "CLUSTER NODES", &id)?;
        run(
            from,
            &[&format!("CLUSTER MIGRATESLOTS SLOTSRANGE {range} NODE {id}")],
        )
    };
    // The second node's snapshot has the imported keys, but not yet their slots.
    run(first, &["CONFIG SET cluster-slot-migration-max-rate 1"])?;
    migrate(first, "0 4000", &nodes[1])?;
    wait_for_reply(second, "INFO commandstats", "cmdstat_set:calls=301,")?;
    run(first, &["HF.BACKUP START"])?;
    wait_until("the second file is written", || {
        Ok(info(first, "backup_bytes_written")? != "0")
    })?;
    run(first, &["CONFIG SET cluster-slot-migration-max-rate 0"])?;
    assert_has(&final_status(first)?, "\"ok\"");
    restore(&path, &start(&[])?, &[])?;
    wait_for_reply(second, "EXISTS {b}1", ":1")?;
    let backups = count_backups(&path)?;

    let added = &Cluster::single(&[
        ("backup-destination", &path),
        ("backup-log-interval", "1"),
        ("cluster-databases", "2"),
        ("cluster-failover-time", "5000"),
    ])?[0];
    nodes[1].meet(added)?;
    let third = added.server()?;
    wait_for_reply(third, "CLUSTER INFO", "cluster_state:ok")?;
    archived(&[third])?;
    migrate(first, "4001 8000", added)?;
    wait_for_reply(third, "INCR c", ":2")?;
    let moved_at = now()?.to_string();
    nodes.terminate(0)?;
    let second = nodes[1].server()?;
    wait_for_reply(second, "INCR {b}1", ":2")?;
    let before_flush = archived(&[second, third])?.to_string();
    wait_for_reply(third, "FLUSHALL", "OK")?;
    let after_flush = restorable_time(&[second, third])?;
    assert_eq!(count_backups(&path)?, backups);
    assert_eq!(reply(&restored(&path, &moved_at)?, "DBSIZE")?, ":302");
    assert_eq!(
        reply(&restored(&path, &before_flush)?, "MGET a {b}1 c")?,
        r#"*3   "1"   "2"   "2""#
    );
    assert_eq!(digest(&restored(&path, &after_flush)?)?, digest(second)?);
    restore(&path, second, &["--until", &before_flush, "--match", "*"])?;
    assert_eq!(reply(third, "GET c")?, "\"2\"");
    Ok(())
}
