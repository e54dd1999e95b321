//! Tests of pub/sub delivery between cluster nodes.

use anyhow::{Context, Result, ensure};
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::reply::Reply;
use holdfast_tests::wait::wait_until;

/// Number of messages in one burst.
const BURST: usize = 20_000;

/// Opens a subscribed connection.
fn listener(node: &Node, command: &str) -> Result<Client> {
    let mut client = node.connect()?;
    let confirmation = client.call(&[command, "news"])?;
    ensure!(confirmation.elements().is_some(), "{command}: {confirmation:?}");
    Ok(client)
}

/// Returns the next message.
fn next_message(client: &mut Client) -> Result<String> {
    let message = client.receive()?;
    let words = message.elements().with_context(|| format!("{message:?}"))?;
    Ok(words
        .last()
        .and_then(|word| word.text())
        .unwrap_or_default()
        .to_owned())
}

#[test]
#[ignore = "slow"]
fn publish_reaches_all_nodes() -> Result<()> {
    let nodes = Cluster::one_shard(1)?;
    let mut listeners: Vec<Client> = nodes
        .iter()
        .map(|node| listener(node, "SUBSCRIBE"))
        .collect::<Result<_>>()?;
    for (number, node) in nodes.iter().enumerate() {
        // Each node counts only its own subscribers, as in Redis.
        let count = node.call(&["PUBLISH", "news", &number.to_string()])?;
        assert_eq!(count, Reply::Integer(1));
        for listener in &mut listeners {
            assert_eq!(next_message(listener)?, number.to_string());
        }
    }
    nodes[0].call(&["EVAL", "return redis.call('PUBLISH', 'news', 'script')", "0"])?;
    for listener in &mut listeners {
        assert_eq!(next_message(listener)?, "script");
    }
    // Publish more messages than a per-node queue can hold.
    let numbers: Vec<String> = (0..BURST).map(|number| number.to_string()).collect();
    let burst: Vec<Vec<&[u8]>> = numbers
        .iter()
        .map(|number| vec![&b"PUBLISH"[..], b"news", number.as_bytes()])
        .collect();
    nodes[0].connect()?.pipeline(&burst)?;
    for listener in &mut listeners {
        for number in &numbers {
            assert_eq!(&next_message(listener)?, number);
        }
    }
    Ok(())
}

#[test]
fn a_restarted_script_publishes_once() -> Result<()> {
    const SCRIPT: &str = "redis.call('PUBLISH', 'news', ARGV[1]) return redis.call('INCR', ARGV[1])";
    let nodes = Cluster::one_shard(0)?;
    let (mut client, mut listener) = (nodes[0].connect()?, listener(&nodes[1], "SUBSCRIBE")?);
    ensure!(client.command("CLIENT REPLICATION-ACKS none")? == Reply::ok());
    // The second run locks only `x`, as the first one needed no more. It restarts when it meets `y`.
    for key in ["x", "y", "z"] {
        assert_eq!(client.call(&["EVAL", SCRIPT, "1", "x", key])?, Reply::Integer(1));
        assert_eq!(next_message(&mut listener)?, key);
    }
    Ok(())
}

#[test]
fn a_spare_keeps_its_subscribers_although_writes_need_a_replica() -> Result<()> {
    let nodes = Cluster::one_owner(2, &[])?;
    let (owner, spare) = (&nodes[0], &nodes[1]);
    spare.ok("CONFIG SET min-in-sync-replicas 1")?;
    wait_until("the spare refuses writes", || {
        Ok(spare
            .connect()?
            .command("FLUSHALL")
            .is_ok_and(|reply| reply.is_error()))
    })?;
    // Each primary logs a new library.
    let library = "#!lua name=lib\nredis.register_function('f', function() return 1 end)";
    owner.text(&["FUNCTION", "LOAD", library])?;
    wait_until("the spare has the library", || {
        let list = spare.connect()?.command("FUNCTION LIST");
        Ok(list.is_ok_and(|list| list.elements().is_some_and(|libraries| !libraries.is_empty())))
    })?;
    let mut listener = listener(spare, "SUBSCRIBE")?;
    owner.call(&["PUBLISH", "news", "hello"])?;
    assert_eq!(next_message(&mut listener)?, "hello");
    Ok(())
}

#[test]
fn spublish_reaches_only_the_shard_replicas() -> Result<()> {
    let nodes = Cluster::one_shard(0)?;
    let mut by_replica = listener(&nodes[1], "SSUBSCRIBE")?;
    let mut others = listener(&nodes[1], "SUBSCRIBE")?;
    assert_eq!(nodes[0].call(&["SPUBLISH", "news", "1"])?, Reply::Integer(0));
    assert_eq!(next_message(&mut by_replica)?, "1");
    nodes[0].call(&["PUBLISH", "news", "2"])?;
    assert_eq!(
        next_message(&mut others)?,
        "2",
        "the first one was none of theirs"
    );
    Ok(())
}
