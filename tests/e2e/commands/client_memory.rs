//! Tests the limits on client memory. Covers `maxmemory-clients`, and changing `client-output-buffer-limit` while
//! clients are connected.

use anyhow::{Context, Result};
use holdfast_tests::client::Client;
use holdfast_tests::server::{Options, Role, Server};

/// Returns a numeric INFO field.
fn field(client: &mut Client, name: &str) -> Result<u64> {
    let info = client.command("INFO everything")?;
    let text = info.text().context("a text")?;
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let value = line.with_context(|| format!("no field {name}"))?;
    Ok(value.trim().parse()?)
}

/// Sends an incomplete command, which the server has to keep in its input buffer.
fn send_partial(client: &mut Client, bytes: usize) -> Result<()> {
    let head = format!("*2\r\n$4\r\nECHO\r\n${}\r\n", bytes + 10);
    client.send_raw(head.as_bytes())?;
    client.send_raw(&vec![b'x'; bytes])
}

fn is_closed(client: &mut Client) -> bool {
    client.receive().is_err()
}

#[test]
fn maxmemory_clients_evicts_the_largest_connection() -> Result<()> {
    let server = Server::start(
        Role::Subject,
        &Options::new().threads(2).directive("maxmemory-clients", "4mb"),
    )?;
    let mut watcher = server.connect()?;
    let (mut protected, mut large, mut small) = (server.connect()?, server.connect()?, server.connect()?);
    protected.command("CLIENT NO-EVICT on")?;
    send_partial(&mut protected, 1_600_000)?;
    send_partial(&mut large, 1_500_000)?;
    send_partial(&mut small, 1_400_000)?;
    assert!(is_closed(&mut large), "the largest of those that may be ended");
    assert_eq!(field(&mut watcher, "evicted_clients")?, 1);
    assert_eq!(field(&mut watcher, "connected_clients")?, 3);
    assert!(field(&mut watcher, "mem_clients_normal")? > 3_000_000);
    let list = watcher.command("CLIENT LIST FLAGS e")?;
    let list = list.text().context("a text")?;
    let memory = list.split(' ').find_map(|word| word.strip_prefix("tot-mem="));
    assert!(memory.context("tot-mem")?.parse::<u64>()? > 1_600_000, "{list}");
    // Lowering the limit evicts the `small` client too, even though it is idle. Only clients with NO-EVICT are exempt.
    watcher.command("CONFIG SET maxmemory-clients 2mb")?;
    assert!(is_closed(&mut small));
    assert_eq!(field(&mut watcher, "evicted_clients")?, 2);
    send_partial(&mut protected, 1)?;
    watcher.command("CONFIG RESETSTAT")?;
    assert_eq!(field(&mut watcher, "evicted_clients")?, 0);
    Ok(())
}

#[test]
fn new_output_limit_applies_to_existing_clients() -> Result<()> {
    let server = Server::start(Role::Subject, &Options::new().threads(2))?;
    let mut publisher = server.connect()?;
    let mut slow = server.connect()?;
    slow.command("SUBSCRIBE c")?;
    publisher.call(&["CONFIG", "SET", "client-output-buffer-limit", "pubsub 1mb 0 0"])?;
    let message = "x".repeat(100_000);
    // Publish until the subscriber is disconnected. This takes many messages, because data in the kernel's socket
    // buffers does not count toward the limit.
    let gone = (0..10_000).any(|_| {
        let receivers = publisher.call(&["PUBLISH", "c", &message]);
        receivers.is_ok_and(|reply| reply.integer() == Some(0))
    });
    assert!(gone, "a subscriber that never reads is ended");
    assert_eq!(
        field(&mut publisher, "client_output_buffer_limit_disconnections")?,
        1
    );
    Ok(())
}

#[test]
fn a_query_that_is_too_large_is_counted() -> Result<()> {
    let server = Server::start(
        Role::Subject,
        &Options::new().directive("client-query-buffer-limit", "1mb"),
    )?;
    let (mut watcher, mut large) = (server.connect()?, server.connect()?);
    let _closed_meanwhile = send_partial(&mut large, 1_500_000);
    assert!(is_closed(&mut large));
    assert_eq!(
        field(&mut watcher, "client_query_buffer_limit_disconnections")?,
        1
    );
    Ok(())
}

#[test]
fn a_reply_over_the_hard_limit_is_not_built() -> Result<()> {
    let limited = Options::new().directive("client-output-buffer-limit", "normal 20mb 0 0");
    let server = Server::start(Role::Subject, &limited.threads(2))?;
    let mut client = server.connect()?;
    client.call(&["SET", "k", &"v".repeat(1_000_000)])?;
    let words: Vec<&str> = std::iter::once("MGET").chain(["k"; 400]).collect();
    client.send(&words)?;
    assert!(is_closed(&mut client));
    let mut watcher = server.connect()?;
    assert_eq!(
        field(&mut watcher, "client_output_buffer_limit_disconnections")?,
        1
    );
    let peak = field(&mut watcher, "used_memory_peak")?;
    assert!(peak < 80_000_000, "{peak}");
    // A reply within the limit arrives complete.
    let reply = watcher.call(&words[..11])?.lines();
    assert_eq!(reply.len(), 11, "the head and ten values");
    Ok(())
}

#[test]
fn no_reply_follows_one_that_exceeded_the_limit() -> Result<()> {
    let options = Options::new().directive("client-output-buffer-limit", "normal 1mb 0 0");
    let server = Server::start(Role::Subject, &options)?;
    let mut client = server.connect()?;
    let element = "x".repeat(10_000);
    client.pipeline(&vec![vec!["RPUSH", "list", &element]; 200])?;
    client.send_raw(b"LRANGE list 0 -1\r\nECHO next\r\n")?;
    let received = client.receive();
    assert!(received.is_err(), "{received:?}");
    Ok(())
}
