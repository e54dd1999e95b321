//! Tests that every node of a cluster gives the same answers as a standalone server with the same data, even after
//! failures and migrations.

mod budgets;
mod definitions;
mod partial;
mod shop;

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::Role;
use holdfast_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};

use shop::{PRODUCTS, Shop, ask, expect_ok};

#[test]
#[ignore = "needs redis-cli"]
fn answers_survive_a_failover_and_a_restart_of_all_nodes() -> Result<()> {
    let setup = Setup::new(Role::Subject)
        .directive("appendonly", "yes")
        .directive("cluster-failover-time", "2000")
        .directive("cluster-bus-secret", "secret");
    let mut cluster = Cluster::start(setup)?;
    let mut shop = Shop::open(&cluster)?;
    shop.compare(&cluster)?;

    let (victim, survivor) = (cluster.primaries()[0], cluster.primaries()[1]);
    counting(cluster.connect(survivor)?, || {
        cluster.kill(victim);
        wait_until("a replica takes over", || Ok(cluster.primaries().len() == 3))
    })?;
    shop.change_prices(&cluster)?;
    shop.compare(&cluster)?;
    expect_ok(
        &cluster,
        shop::owner(&cluster, 0)?,
        "FT.ALIASADD while_down products",
    )?;

    cluster.restart_node(victim)?;
    cluster.wait_until_healthy()?;
    let count = ask(&cluster, victim, "FT.SEARCH while_down * LIMIT 0 0")?;
    assert_eq!(count, Reply::Array(vec![Reply::Integer(PRODUCTS)]));

    (0..cluster.count()).for_each(|node| cluster.kill(node));
    (0..cluster.count()).try_for_each(|node| cluster.restart_node(node))?;
    cluster.wait_until_healthy()?;
    shop.compare(&cluster)?;
    shop.compare_new_index(&cluster)
}

#[test]
#[ignore = "needs redis-cli"]
fn answers_survive_both_kinds_of_slot_migration() -> Result<()> {
    let cluster = Cluster::start(without_failovers())?;
    let mut shop = Shop::open(&cluster)?;
    let [first, second, third] = [0, 6000, 16000].map(|slot| shop::owner(&cluster, slot));
    let (first, second, third) = (first?, second?, third?);

    counting(cluster.connect(third)?, || {
        let target = cluster.id(second);
        expect_ok(
            &cluster,
            first,
            &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 2999 NODE {target}"),
        )?;
        wait_until("the slots have moved", || Ok(shop::owner(&cluster, 0)? == second))
    })?;
    shop.compare(&cluster)?;

    counting(cluster.connect(first)?, || {
        let address = cluster.addresses()[first].to_string();
        let (from, to) = (cluster.id(second), cluster.id(third));
        let words =
            format!("--cluster reshard {address} --cluster-from {from} --cluster-to {to} --cluster-slots 40");
        cluster.redis_cli(&words.split(' ').collect::<Vec<_>>()).map(drop)
    })?;
    assert_eq!(shop::owner(&cluster, 0)?, third);
    shop.compare(&cluster)?;

    // Each primary has gained or lost keys. Promote the replicas to check that their indexes were updated too.
    cluster.wait_until_healthy()?;
    for replica in (0..cluster.count()).filter(|node| ![first, second, third].contains(node)) {
        expect_ok(&cluster, replica, "CLUSTER FAILOVER")?;
        wait_until("the replica takes over", || {
            Ok(cluster.primary_of(replica)?.is_none())
        })?;
    }
    cluster.wait_until_healthy()?;
    shop.compare(&cluster)?;
    shop.compare_new_index(&cluster)
}

#[test]
#[ignore = "needs redis-cli"]
fn a_half_moved_slot_is_counted_once_and_a_dead_primary_is_an_error() -> Result<()> {
    let setup = Setup {
        replicas: 0,
        ..without_failovers()
    };
    let mut cluster = Cluster::start(setup)?;
    let mut shop = Shop::open(&cluster)?;
    let slot = shop::CROWDED_SLOT;
    let source = shop::owner(&cluster, slot)?;
    let (target, other) = ((source + 1) % 3, (source + 2) % 3);
    let (source_id, target_id) = (cluster.id(source), cluster.id(target));
    expect_ok(
        &cluster,
        target,
        &format!("CLUSTER SETSLOT {slot} IMPORTING {source_id}"),
    )?;
    expect_ok(
        &cluster,
        source,
        &format!("CLUSTER SETSLOT {slot} MIGRATING {target_id}"),
    )?;
    let keys = ask(&cluster, source, &format!("CLUSTER GETKEYSINSLOT {slot} 20"))?;
    let address = cluster.addresses()[target];
    counting(cluster.connect(other)?, || {
        for key in keys
            .elements()
            .context("keys")?
            .into_iter()
            .filter_map(Reply::text)
        {
            let migrate = format!("MIGRATE {} {} {key} 0 60000", address.ip(), address.port());
            expect_ok(&cluster, source, &migrate)?;
        }
        Ok(())
    })?;
    shop.compare(&cluster)?;

    let name = cluster.address(other);
    cluster.kill(other);
    wait_until("the error names the dead node", || {
        let reply = cluster
            .connect(source)?
            .command("FT.SEARCH products * LIMIT 0 0 TIMEOUT 200")?;
        ensure!(reply.is_error(), "a partial result: {reply:?}");
        Ok(format!("{reply:?}").contains(&format!("cannot answer for all slots: node {name}")))
    })
}

#[test]
#[ignore = "needs redis-cli"]
fn patterns_with_many_words_give_the_answers_of_one_server() -> Result<()> {
    let cluster = Cluster::start(Setup {
        replicas: 0,
        ..without_failovers()
    })?;
    Shop::open(&cluster)?.compare_patterns(&cluster)
}

#[test]
#[ignore = "needs redis-cli"]
fn local_answers_add_up_to_those_of_the_cluster() -> Result<()> {
    let cluster = Cluster::start(without_failovers())?;
    Shop::open(&cluster)?;
    let documents = |node, scope: &str| -> Result<Option<i64>> {
        let info = ask(&cluster, node, &format!("FT.INFO products {scope}"))?;
        let mut elements = info.elements().context("FT.INFO failed")?.into_iter();
        elements.find(|name| name.text() == Some("num_docs"));
        Ok(elements.next().and_then(Reply::integer))
    };
    let mut sum = 0;
    for node in cluster.primaries() {
        // This query waits until every primary has built the index.
        ask(&cluster, node, "FT.SEARCH products * LIMIT 0 0")?;
        assert_eq!(documents(node, "PRIMARY")?, Some(PRODUCTS));
        let own = documents(node, "LOCAL")?.context("num_docs is missing")?;
        let found = ask(&cluster, node, "FT.SEARCH products * LIMIT 0 0 LOCALONLY")?;
        assert_eq!(found, Reply::Array(vec![Reply::Integer(own)]));
        sum += own;
    }
    assert_eq!(sum, PRODUCTS);
    Ok(())
}

/// Returns a setup with a long failover time, so that leases do not expire on a busy machine.
fn without_failovers() -> Setup {
    Setup::new(Role::Subject).directive("cluster-failover-time", "5000")
}

/// Counts the products in a loop while `disturb` runs. Each reply must be the exact count or an error. After `disturb`
/// returns, waits for an exact count.
fn counting(mut client: Client, disturb: impl FnOnce() -> Result<()>) -> Result<()> {
    client.set_timeout(WAIT_TIMEOUT);
    let is_over = AtomicBool::new(false);
    let mut count = || {
        let reply = client.command("FT.SEARCH products * LIMIT 0 0")?;
        let is_exact = reply == Reply::Array(vec![Reply::Integer(PRODUCTS)]);
        ensure!(is_exact || reply.is_error(), "a wrong count: {reply:?}");
        Ok(is_exact)
    };
    std::thread::scope(|scope| {
        let counter = scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                count()?;
            }
            wait_for("an exact count", || Ok(count()?.then_some(())))
        });
        let disturbed = disturb();
        is_over.store(true, Ordering::Relaxed);
        counter.join().expect("the counter does not panic").and(disturbed)
    })
}
