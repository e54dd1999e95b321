//! Tests the standalone port, on which a cluster acts as one standalone server.

mod batches;
mod documented_limits;
mod failover;
mod impaired_nodes;
mod limits;
mod many_shards;
mod new_shards;
mod one_server;
mod one_shard;
mod open_slots;
mod reads;
mod scripts;
mod sentinel;
mod several_clients;
mod transaction_conflicts;
mod transaction_faults;
mod transactions;
mod wait;

use anyhow::{Context, Result, ensure};
use holdfast_tests::client::Client;
use holdfast_tests::cluster::Cluster;
use holdfast_tests::reply::Reply;
use holdfast_tests::wait::wait_until;

/// Runs command lines one by one. Each reply, in the form of its `Debug` output, must start with the expected text.
fn expect(client: &mut Client, steps: &[(&str, &str)]) -> Result<()> {
    for (line, expected) in steps {
        let reply = format!("{:?}", client.command(line)?);
        ensure!(
            reply.starts_with(expected),
            "{line}: {reply}, expected {expected}"
        );
    }
    Ok(())
}

/// Like [`expect`], but sends all commands at once.
fn expect_pipelined(client: &mut Client, steps: &[(&str, &str)]) -> Result<()> {
    let commands: Vec<Vec<&str>> = steps.iter().map(|(line, _)| line.split(' ').collect()).collect();
    for ((line, expected), reply) in steps.iter().zip(client.pipeline(&commands)?) {
        ensure!(
            format!("{reply:?}").starts_with(expected),
            "{line}: {reply:?}, expected {expected}"
        );
    }
    Ok(())
}

/// Returns the next reply or message as text.
fn next(client: &mut Client) -> Result<String> {
    Ok(format!("{:?}", client.receive()?))
}

/// Waits until the cluster has `count` blocked clients.
fn wait_for_blocked(client: &mut Client, count: u64) -> Result<()> {
    wait_until("the clients are blocked", || {
        Ok(holdfast_tests::ask::number(client, "clients", "blocked_clients")? == count)
    })
}

/// Connects to a node's own port, with the usual time for a reply.
fn own_port(cluster: &Cluster, node: usize) -> Result<Client> {
    cluster.server(node)?.connect()
}

/// Returns the primary of a cluster with one shard.
fn primary(cluster: &Cluster) -> Result<usize> {
    cluster
        .primaries()
        .first()
        .copied()
        .context("there is no primary")
}

/// Returns the strings in an array.
fn strings(reply: &Reply) -> Vec<String> {
    let elements = reply.elements().unwrap_or_default();
    elements
        .iter()
        .filter_map(|element| element.text())
        .map(str::to_owned)
        .collect()
}

/// Continues a scan for at most `calls` calls. Returns the next cursor.
fn scan(client: &mut Client, mut cursor: u64, calls: usize, keys: &mut Vec<String>) -> Result<u64> {
    for _ in 0..calls {
        let reply = client.command(&format!("SCAN {cursor} COUNT 50"))?;
        let parts = reply.elements().with_context(|| format!("{reply:?}"))?;
        cursor = parts[0].text().context("a cursor")?.parse()?;
        ensure!(cursor < 1 << 53, "{cursor}");
        keys.extend(strings(parts[1]));
        if cursor == 0 {
            break;
        }
    }
    Ok(cursor)
}

/// Writes the keys `key0` and so on.
fn fill(client: &mut Client, keys: usize) -> Result<()> {
    let commands: Vec<_> = (0..keys)
        .map(|n| vec!["SET".to_owned(), format!("key{n}"), n.to_string()])
        .collect();
    ensure!(
        client
            .pipeline(&commands)?
            .iter()
            .all(|reply| *reply == Reply::ok())
    );
    Ok(())
}
