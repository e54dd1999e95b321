//! Tests that the parts of a query in a cluster evict no keys, and stop when their client is killed (ADR 0054).

use holdfast_tests::ask::{number, query_bytes};

use super::*;

const MB: u64 = 1 << 20;

/// Starts three primaries with the index `idx`, and stores `count` documents with the same `text`. The field `s` is
/// empty, except on `slow_nodes`.
fn start(count: usize, text: &str, slow_nodes: &[usize]) -> Result<Cluster> {
    let setup = Setup {
        replicas: 0,
        ..without_failovers()
    };
    let setup = setup
        .directive("search-timeout", "0")
        .directive("search-max-timeout", "0");
    let cluster = Cluster::start(setup)?;
    expect_ok(&cluster, 0, "FT.CREATE idx SCHEMA n NUMERIC")?;
    for node in 0..cluster.count() {
        let seed = if slow_nodes.contains(&node) {
            "0123456789"
        } else {
            ""
        };
        // Each node accepts its own keys, and redirects the others.
        let keys: Vec<_> = (0..count).map(|n| format!("doc:{n}")).collect();
        let writes: Vec<_> = (keys.iter())
            .map(|key| vec!["HSET", key, "n", "1", "t", text, "s", seed])
            .collect();
        shop::connect(&cluster, node)?.pipeline(&writes)?;
    }
    Ok(cluster)
}

/// Waits until the memory of queries satisfies `holds` on every node.
fn wait_for_charges(cluster: &Cluster, what: &str, holds: impl Fn(u64) -> bool) -> Result<()> {
    (0..cluster.count()).try_for_each(|node| {
        let mut client = shop::connect(cluster, node)?;
        wait_until(what, || Ok(holds(query_bytes(&mut client)?)))
    })
}

/// Starts a query that returns all documents, but takes hours on the slow nodes. Returns its connection, and the command
/// that kills it.
fn start_endless_query(cluster: &Cluster) -> Result<(Client, String)> {
    let grow = "APPLY 'format(\"%s%s%s%s%s%s%s%s%s%s\",@s,@s,@s,@s,@s,@s,@s,@s,@s,@s)' AS s ".repeat(5);
    let filter = ["contains(@s,\"0\")"; 1000].join("+");
    let query = format!("FT.AGGREGATE idx * LOAD 2 @t @s {grow} FILTER '{filter}<5000'");
    let mut client = shop::connect(cluster, 0)?;
    let id = client.command("CLIENT ID")?.integer().context("an id")?;
    client.send(&holdfast_tests::words::split(&query)?)?;
    Ok((client, format!("CLIENT KILL ID {id}")))
}

#[test]
#[ignore = "needs redis-cli"]
fn client_kill_stops_a_query_on_all_primaries() -> Result<()> {
    let cluster = start(3000, "x", &[0, 1, 2])?;
    let (_victim, kill) = start_endless_query(&cluster)?;
    wait_for_charges(&cluster, "the query runs", |bytes| bytes > MB / 2)?;
    ask(&cluster, 0, &kill)?;
    wait_for_charges(&cluster, "the query has stopped", |bytes| bytes < MB / 4)
}

#[test]
#[ignore = "needs redis-cli"]
fn results_that_wait_for_a_slow_primary_evict_no_keys() -> Result<()> {
    let cluster = start(1200, &"x".repeat(50_000), &[2])?;
    let mut client = shop::connect(&cluster, 0)?;
    let limit = number(&mut client, "memory", "used_memory")? + 12 * MB;
    expect_ok(&cluster, 0, "CONFIG SET reserve-shares 'queries 1gb'")?;
    expect_ok(&cluster, 0, "CONFIG SET maxmemory-policy allkeys-lru")?;
    expect_ok(&cluster, 0, &format!("CONFIG SET maxmemory {limit}"))?;
    let (_reader, kill) = start_endless_query(&cluster)?;
    wait_until("the results exceed maxmemory", || {
        Ok(number(&mut client, "memory", "used_memory")? > limit + 20 * MB)
    })?;
    ask(&cluster, 0, &kill)?;
    wait_for_charges(&cluster, "the results are freed", |bytes| bytes < MB / 4)?;
    assert_eq!(number(&mut client, "stats", "evicted_keys")?, 0);

    expect_ok(&cluster, 0, "CONFIG SET reserve-shares 'queries 8mb'")?;
    let refusal = client.command("FT.SEARCH idx * LIMIT 0 1200")?;
    assert!(format!("{refusal:?}").contains("reserve-shares queries"));
    wait_for_charges(&cluster, "the results are freed", |bytes| bytes < MB / 4)
}
