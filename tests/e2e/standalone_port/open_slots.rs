//! Requests for a slot that a tool moves key by key.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::wait::wait_until;

use super::{expect, next, own_port};

/// Opens the slot of `b` for a move from node 0 to node 1, and changes a setting on both.
fn open_slot(cluster: &Cluster, setting: &str) -> Result<()> {
    for (node, mark) in [(1, "IMPORTING"), (0, "MIGRATING")] {
        let command = format!("CLUSTER SETSLOT 3300 {mark} {}", cluster.id(1 - node));
        let steps = [(&format!("CONFIG SET {setting}")[..], "+OK"), (&command, "+OK")];
        expect(&mut own_port(cluster, node)?, &steps)?;
    }
    Ok(())
}

fn migrate(cluster: &Cluster, key: &str) -> Result<()> {
    let target = cluster.server(1)?.address();
    let command = format!("MIGRATE {} {} {key} 0 60000", target.ip(), target.port());
    expect(&mut own_port(cluster, 0)?, &[(&command, "+OK")])
}

/// Sends a command, and waits until it is blocked on `key` on node 0.
fn block(cluster: &Cluster, mut client: Client, line: &str, key: &str) -> Result<Client> {
    let mut source = own_port(cluster, 0)?;
    let mut count = || source.command(&format!("DEBUG WAITERS {key}"));
    let before = count()?;
    client.send(&Vec::from_iter(line.split(' ')))?;
    wait_until("the client is blocked", || Ok(count()? != before))?;
    Ok(client)
}

#[test]
#[ignore = "slow"]
fn no_request_misses_a_key_that_is_still_on_the_source_of_an_open_slot() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(2, 0))?;
    let lists = [
        ("RPUSH b 1", ":1"),
        ("SELECT 1", "+OK"),
        ("RPUSH {b}other 1", ":1"),
    ];
    expect(&mut cluster.connect_standalone(0)?, &lists)?;
    open_slot(&cluster, "cluster-transaction-timeout 1000")?;
    // The source lacks the named keys in database 0, so it would refer these requests to the target.
    let read = "EVAL return(redis.call('LLEN',ARGV[1])) 1 {b}new b";
    let mut misses = Vec::new();
    for node in 0..2 {
        for request in [
            &[read][..],
            &["MULTI", read, "EXEC"],
            &["EVAL redis.call('SELECT',1);return(redis.call('LLEN',KEYS[1])) 1 {b}other"],
            &["MULTI", "SELECT 1", "LLEN {b}other", "EXEC"],
            &["MOVE {b}other 1"],
            &["COPY b b DB 1"],
            &["EVAL return(redis.call('RPUSH',ARGV[1],2)) 1 {b}new b"],
        ] {
            let commands = Vec::from_iter(request.iter().map(|line| Vec::from_iter(line.split(' '))));
            let reply = format!(
                "{:?}",
                cluster.connect_standalone(node)?.pipeline(&commands)?.pop()
            );
            misses.extend((!reply.contains("TRYAGAIN")).then(|| format!("{request:?}: {reply}")));
        }
    }
    ensure!(misses.is_empty(), "{misses:#?}");
    // Declared keys and keys of other slots need not wait.
    let steps = [
        ("EVAL return(redis.call('LLEN',ARGV[1])) 1 {b}new {b}new", ":0"),
        ("EVAL return(redis.call('LLEN',ARGV[1])) 1 {b}new a", ":0"),
        ("LLEN b", ":1"),
    ];
    expect(&mut cluster.connect_standalone(0)?, &steps)
}

#[test]
#[ignore = "slow"]
fn blocked_clients_follow_their_keys_to_the_target() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(2, 0))?;
    let (stream, add) = (Some("XGROUP CREATE KEY g $ MKSTREAM"), "XADD KEY * job new");
    let (list, push) = (Some("RPUSH KEY old"), "RPUSH KEY new");
    let commands = [
        (stream, "XREADGROUP GROUP g c BLOCK 0 STREAMS KEY >", add),
        (stream, "XREAD BLOCK 0 STREAMS KEY $", add),
        (list, "BLMOVEM KEY KEY LEFT RIGHT 0 EXACTLY 2 BULK", push),
        (None, "BLPOP KEY 0", push),
    ];
    let (mut writer, mut cases, mut others) = (cluster.connect_standalone(0)?, Vec::new(), Vec::new());
    for node in 0..2 {
        for (create, read, write) in commands {
            let key = format!("{{b}}{}", cases.len());
            if let Some(create) = create {
                ensure!(!writer.command(&create.replace("KEY", &key))?.is_error());
            }
            // A cluster client, which stays on the source, is first in the queue.
            let read = read.replace("KEY", &key);
            others.push(block(&cluster, own_port(&cluster, 0)?, &read, &key)?);
            let client = block(&cluster, cluster.connect_standalone(node)?, &read, &key)?;
            cases.push((client, write.replace("KEY", &key), key, create.is_some()));
        }
    }
    open_slot(&cluster, "cluster-node-timeout 15000")?;
    let mut misses = Vec::new();
    for (mut client, write, key, exists) in cases {
        if exists {
            migrate(&cluster, &key)?;
        }
        ensure!(!writer.command(&write)?.is_error());
        let reply = next(&mut client).unwrap_or_else(|error| error.to_string());
        misses.extend((!reply.contains("new")).then(|| format!("{key}: {reply}")));
    }
    ensure!(misses.is_empty(), "{misses:#?}");
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_blocked_command_does_not_create_a_key_that_has_moved() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(2, 0))?;
    let mut writer = cluster.connect_standalone(0)?;
    let mut blocked = Vec::new();
    for (name, client) in [
        ("own", own_port(&cluster, 0)?),
        ("standalone", cluster.connect_standalone(1)?),
    ] {
        let (from, to) = (format!("{{b}}from:{name}"), format!("{{b}}to:{name}"));
        let fill = [
            (&format!("RPUSH {from} a")[..], ":1"),
            (&format!("RPUSH {to} old"), ":1"),
        ];
        expect(&mut writer, &fill)?;
        let line = format!("BLMOVEM {from} {to} LEFT RIGHT 0 EXACTLY 2 BULK");
        blocked.push((block(&cluster, client, &line, &from)?, from, to));
    }
    open_slot(&cluster, "cluster-node-timeout 2000")?;
    for (mut client, from, to) in blocked {
        migrate(&cluster, &to)?;
        expect(&mut writer, &[(&format!("RPUSH {from} b"), ":2")])?;
        let reply = next(&mut client)?;
        ensure!(reply.starts_with("-TRYAGAIN"), "{from}: {reply}");
        let lengths = [(&format!("LLEN {from}")[..], ":2"), (&format!("LLEN {to}"), ":1")];
        expect(&mut writer, &lengths)?;
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn requests_that_wait_for_each_other_time_out_together() -> Result<()> {
    const TIMEOUT: Duration = Duration::from_secs(5);
    let cluster = Cluster::start(Setup::standalone(2, 0))?;
    open_slot(
        &cluster,
        &format!("cluster-transaction-timeout {}", TIMEOUT.as_millis()),
    )?;
    // Requests with the same first key are merged.
    let requests = ["MSET b 1 a 1", "BLPOP {b}list {a}list 0.2"].repeat(3);
    let clients = requests.iter().map(|_| cluster.connect_standalone(0));
    let mut clients = clients.collect::<Result<Vec<_>>>()?;
    let began = Instant::now();
    for (client, request) in clients.iter_mut().zip(&requests) {
        client.send(&Vec::from_iter(request.split(' ')))?;
    }
    for (client, request) in clients.iter_mut().zip(&requests) {
        let reply = next(client)?;
        ensure!(reply.starts_with("-TRYAGAIN Slot 3300 "), "{request}: {reply}");
        let waited = began.elapsed();
        ensure!(waited < 2 * TIMEOUT, "{request} fails only after {waited:?}");
    }
    Ok(())
}
