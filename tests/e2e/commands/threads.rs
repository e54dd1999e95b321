//! Connections run on as many threads as their load needs, and lose nothing when they move (ADR 0088).

use anyhow::{Result, ensure};
use holdfast_tests::ask::number;
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;

fn active_threads(client: &mut Client) -> Result<u64> {
    number(client, "server", "threads_active")
}

#[test]
fn threads_become_active_under_load_and_rest_after_it() -> Result<()> {
    let server = Server::start(Role::Subject, &Options::new().directive("io-threads", "4"))?;
    let mut client = server.connect()?;
    wait_until("more threads are active", || {
        for _ in 0..50 {
            client.call(&["EVAL", "for i = 1, 1e6 do end", "0"])?;
            if active_threads(&mut client)? > 1 {
                return Ok(true);
            }
        }
        Ok(false)
    })?;
    wait_until("one thread is active", || Ok(active_threads(&mut client)? == 1))
}

/// Moves the connections of `nodes` back and forth, while their clients are blocked, subscribed, or behind with reading.
fn move_connections(nodes: &mut [Client], connect: impl Fn() -> Result<Client>) -> Result<()> {
    const LARGE_BYTES: usize = 8 << 20;
    let connect_four = || (0..4).map(|_| connect()).collect::<Result<Vec<_>>>();
    let (mut workers, mut subscribers, mut producer) = (connect_four()?, connect_four()?, connect()?);
    producer.command(&format!("SETRANGE {{a}}large {} x", LARGE_BYTES - 1))?;
    for subscriber in &mut subscribers {
        subscriber.command("SUBSCRIBE channel")?;
    }
    for (round, (setting, threads)) in (1..).zip([("yes", 4), ("no", 1)].repeat(2)) {
        for (id, worker) in workers.iter_mut().enumerate() {
            worker.send(&["GET", "{a}large"])?;
            worker.send(&["BLPOP", "a", "0"])?;
            worker.send(&["INCR", &id.to_string()])?;
        }
        for node in &mut *nodes {
            node.call(&["CONFIG", "SET", "io-threads-always-active", setting])?;
            wait_until("the setting applies", || Ok(active_threads(node)? == threads))?;
        }
        producer.command("RPUSH a 1 2 3 4")?;
        producer.command("PUBLISH channel message")?;
        for worker in &mut workers {
            assert_eq!(worker.receive()?.bytes().map(<[u8]>::len), Some(LARGE_BYTES));
            assert_eq!(worker.receive()?.elements().map(|pair| pair.len()), Some(2));
            assert_eq!(worker.receive()?.integer(), Some(round));
        }
        for subscriber in &mut subscribers {
            ensure!(subscriber.receive()?.lines().concat().contains("message"));
        }
    }
    Ok(())
}

#[test]
fn connections_that_move_get_all_replies_with_appendfsync_always() -> Result<()> {
    let options = Options::new()
        .directive("io-threads", "4")
        .directive("appendonly", "yes")
        .directive("appendfsync", "always");
    let server = Server::start(Role::Subject, &options)?;
    move_connections(&mut [server.connect()?], || server.connect())
}

#[test]
fn forwarded_connections_and_their_links_move_too() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(2, 0).directive("io-threads", "4"))?;
    let mut nodes = [cluster.server(0)?.connect()?, cluster.server(1)?.connect()?];
    move_connections(&mut nodes, || cluster.connect_standalone(0))
}
