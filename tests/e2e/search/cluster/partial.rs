//! Tests the replies of a cluster in which some nodes are down or are still building an index.

use anyhow::{Context, Result};
use holdfast_tests::ask::number;
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::reply::Reply;
use holdfast_tests::wait::wait_until;

use super::shop::{self, PRODUCTS, Shop, ask, expect_ok};
use super::without_failovers;

const MISSING_NODES: &str = "Some nodes of the cluster did not answer";

#[test]
#[ignore = "needs redis-cli"]
fn someshards_leaves_out_a_primary_that_is_frozen_or_dead() -> Result<()> {
    let mut cluster = Cluster::start(Setup {
        replicas: 0,
        ..without_failovers()
    })?;
    Shop::open(&cluster)?;
    // The loss of the leader would also end the leases of the other primaries.
    let asked = cluster.leader().context("a leader")?;
    let victim = (asked + 1) % 3;
    let lost = ask(&cluster, victim, "FT.SEARCH products * LIMIT 0 0 LOCALONLY")?;
    let rest = PRODUCTS
        - lost
            .elements()
            .and_then(|parts| parts[0].integer())
            .context("a count")?;
    assert!(0 < rest && rest < PRODUCTS);
    let mut client = shop::connect(&cluster, asked)?;
    client.command("HELLO 3")?;
    let mut wait_for_the_rest = || {
        wait_until("the other primaries answer", || {
            // The scores make the query collect statistics first.
            let reply = client.command("FT.SEARCH products ~lamp NOCONTENT TIMEOUT 400 SOMESHARDS")?;
            Ok(
                field(&reply, "total_results").and_then(Reply::integer) == Some(rest)
                    && field(&reply, "warning").is_some_and(|warning| shows(warning, MISSING_NODES)),
            )
        })
    };
    cluster.stop(victim)?;
    wait_for_the_rest()?;
    cluster.kill(victim);
    wait_for_the_rest()?;
    wait_until("the primary is marked as failed", || {
        Ok(shows(
            &cluster
                .connect(asked)?
                .command("FT.SEARCH products * TIMEOUT 200")?,
            "is down",
        ))
    })?;
    wait_for_the_rest()?;
    assert!(number(&mut cluster.connect(asked)?, "search", "search_partial_replies")? >= 3);

    let info = ask(&cluster, asked, "FT.INFO products PRIMARY SOMESHARDS")?;
    assert_eq!(field(&info, "num_docs").and_then(Reply::integer), Some(rest));
    assert_eq!(field(&info, "warning").and_then(Reply::text), Some(MISSING_NODES));
    expect_ok(&cluster, asked, "CONFIG SET search-timeout 200")?;
    assert!(client.command("FT.INFO products PRIMARY ALLSHARDS")?.is_error());
    Ok(())
}

#[test]
#[ignore = "needs redis-cli"]
fn unfinished_builds_are_never_silent() -> Result<()> {
    let mut cluster = Cluster::start(without_failovers())?;
    Shop::open(&cluster)?;
    let (asked, slow) = (shop::owner(&cluster, 0)?, shop::owner(&cluster, 16000)?);
    let primaries = cluster.primaries();
    let is_spare = |node: &usize| !primaries.contains(node) && Some(*node) != cluster.leader();
    let replica = (0..cluster.count()).find(is_spare).context("a replica")?;
    // A build pauses while memory is full.
    expect_ok(&cluster, slow, "CONFIG SET maxmemory 1")?;
    expect_ok(
        &cluster,
        asked,
        "FT.CREATE new PREFIX 1 product: SCHEMA color TAG",
    )?;
    let mut client = shop::connect(&cluster, asked)?;
    client.command("HELLO 3")?;
    wait_until("a query fails", || {
        let reply = client.command("FT.SEARCH new * LIMIT 0 0 TIMEOUT 100")?;
        assert!(reply.is_error(), "{reply:?}");
        Ok(shows(&reply, "LOADING Index new is being built"))
    })?;
    wait_until("a query that accepts partial results has a warning", || {
        let reply = client.command("FT.SEARCH new * LIMIT 0 0 TIMEOUT 100 SOMESHARDS")?;
        Ok(shows(&reply, "The index is still being built"))
    })?;

    expect_ok(&cluster, slow, "CONFIG SET maxmemory 0")?;
    let count = ask(&cluster, asked, "FT.SEARCH new * LIMIT 0 0")?;
    assert_eq!(count, Reply::Array(vec![Reply::Integer(PRODUCTS)]));
    let progress = |scope: &str| -> Result<_> {
        let info = ask(&cluster, asked, &format!("FT.INFO new {scope}"))?;
        Ok(["indexing", "num_docs"].map(|name| field(&info, name).and_then(Reply::integer)))
    };
    wait_until("all nodes have built the index", || {
        Ok(progress("CLUSTER")? == [Some(0), Some(PRODUCTS)])
    })?;
    // The replica rebuilds the index after a load, which takes one minute per key.
    expect_ok(&cluster, replica, "CONFIG SET key-load-delay 60000000")?;
    let mut reloading = cluster.connect(replica)?;
    reloading.send(&["DEBUG", "RELOAD"])?;
    wait_until("the replica's build is reported", || {
        Ok(progress("CLUSTER")? == [Some(1), Some(PRODUCTS)])
    })?;
    assert_eq!(progress("PRIMARY")?, [Some(0), Some(PRODUCTS)]);
    cluster.kill(replica);
    assert!(shows(
        &ask(&cluster, asked, "FT.INFO new CLUSTER")?,
        "Not all replicas have answered"
    ));
    let info = ask(&cluster, asked, "FT.INFO new CLUSTER SOMESHARDS")?;
    assert_eq!(field(&info, "warning").and_then(Reply::text), Some(MISSING_NODES));
    Ok(())
}

/// Returns the value that follows `name` in a map or an array.
fn field<'a>(reply: &'a Reply, name: &str) -> Option<&'a Reply> {
    let elements = reply.elements()?;
    let pair = elements.chunks(2).find(|pair| pair[0].text() == Some(name))?;
    pair.get(1).copied()
}

fn shows(reply: &Reply, text: &str) -> bool {
    reply.lines().concat().contains(text)
}
