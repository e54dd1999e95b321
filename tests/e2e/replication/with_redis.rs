//! Tests replication between Redis and Holdfast in both directions, with writes to every data type and repeated
//! disconnects. The data must end up equal without a second full sync.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};
use holdfast_tests::ask::{info, number};
use holdfast_tests::client::Client;
use holdfast_tests::datasets::{self, edge_cases};
use holdfast_tests::facts::{self, Clock};
use holdfast_tests::replication::{follow, wait_for_link};
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::torture::writer::Writer;
use holdfast_tests::wait::wait_until;

const WRITERS: usize = 3;
const SEED: u64 = 42;
const DISCONNECTS: u64 = 12;

fn start(role: Role, options: Options) -> Result<Server> {
    let options = options
        // Use a large backlog, because a test build of Holdfast can lag redis-server by seconds. A partial resync works
        // only if the backlog still holds all missed writes.
        .directive("repl-backlog-size", "1gb")
        .directive("repl-diskless-sync-delay", "0")
        .encodings_of_redis();
    Server::start(role, &options)
}

/// Waits until the replica has caught up with the primary's log.
fn catch_up(replica: &Server, primary: &Server) -> Result<()> {
    let (mut of, mut at) = (primary.connect()?, replica.connect()?);
    of.command("SET the-last-word 1")?;
    let end = number(&mut of, "replication", "master_repl_offset")?;
    wait_until("the replica has everything", || {
        Ok(is_up(&mut at)? && number(&mut at, "replication", "slave_repl_offset")? >= end)
    })
    .with_context(|| replica.log())
}

fn is_up(replica: &mut Client) -> Result<bool> {
    Ok(info(replica, "replication", "master_link_status")? == "up")
}

fn equal(primary: &Server, replica: &Server) -> Result<()> {
    let of = facts::of(&mut primary.connect()?, 16, Clock::Replayed)?;
    let at = facts::of(&mut replica.connect()?, 16, Clock::Replayed)?;
    let differ = facts::differences(&of, &at);
    ensure!(
        differ.is_empty() && of.len() > 400,
        "{} facts; primary and replica differ:\n{differ}",
        of.len()
    );
    Ok(())
}

fn send(primary: &Server) -> Result<()> {
    let mut client = primary.connect()?;
    client.command("FLUSHALL")?;
    datasets::send(&mut client, &edge_cases())?;
    datasets::send_rewritten_commands(&mut client)
}

/// Calls the closure `during` while the writers send load to the primary.
fn under_load(primary: &Server, writers: &[Writer], during: impl FnOnce() -> Result<()>) -> Result<()> {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let threads: Vec<_> = writers
            .iter()
            .map(|writer| scope.spawn(|| writer.run(SEED, primary.address(), &stop)))
            .collect();
        let done = during();
        stop.store(true, Ordering::SeqCst);
        for thread in threads {
            let end = thread.join().expect("no writer panics");
            ensure!(end.refused.is_none(), "{:?}", end.refused);
        }
        done
    })
}

fn replicate(of: Role, at: Role) -> Result<()> {
    let primary = start(of, Options::new().threads(3))?;
    send(&primary)?;
    let replica = start(at, Options::new().threads(3))?;
    let writers: Vec<Writer> = (0..WRITERS).map(|i| Writer::new(i, 0)).collect();
    // The full sync and all later steps run under write load.
    under_load(&primary, &writers, || {
        follow(&replica, primary.address())?;
        wait_for_link(&replica)?;
        let mut client = primary.connect()?;
        // FLUSHALL ends a snapshot of Redis. It would disconnect a replica that has loaded it before Redis has noticed its end.
        wait_until("the primary considers the replica online", || {
            Ok(client.text(&["INFO", "replication"])?.contains("state=online"))
        })?;
        send(&primary)?;
        // A Redis 8.8 replica asks for a full sync if it loses its link while it runs FLUSHALL or FLUSHDB. It also does
        // so with a Redis primary. The flushes of `send` must therefore be complete before the first disconnect.
        catch_up(&replica, &primary)?;
        for synced in 1..=DISCONNECTS {
            let killed = client
                .command("CLIENT KILL TYPE replica")?
                .integer()
                .context("a number")?;
            ensure!(killed == 1, "{killed} replicas were connected\n{}", replica.log());
            let mut at = replica.connect()?;
            wait_until("the replica is back", || {
                let partial = number(&mut client, "stats", "sync_partial_ok")?;
                let full = number(&mut client, "stats", "sync_full")?;
                Ok(partial + full > synced && is_up(&mut at)?)
            })
            .with_context(|| replica.log())?;
        }
        send(&primary)
    })?;
    catch_up(&replica, &primary)?;
    equal(&primary, &replica)?;
    let mut client = primary.connect()?;
    let full = number(&mut client, "stats", "sync_full")?;
    ensure!(
        full == 1,
        "{full} full syncs\nprimary:\n{}\nreplica:\n{}",
        primary.log(),
        replica.log()
    );
    let partial = number(&mut client, "stats", "sync_partial_ok")?;
    ensure!(partial >= DISCONNECTS, "partial: {partial}");
    // After promotion, the replica keeps its data and works standalone.
    ensure!(!replica.connect()?.command("REPLICAOF NO ONE")?.is_error());
    equal(&primary, &replica)?;
    ensure!(!replica.connect()?.command("SET own 1")?.is_error());
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn redis_replicates_from_holdfast() -> Result<()> {
    replicate(Role::Subject, Role::Oracle)
}

#[test]
#[ignore = "needs redis-server"]
fn holdfast_replicates_from_redis() -> Result<()> {
    replicate(Role::Oracle, Role::Subject)
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn current_servers_behind_holdfast_needs_oracles() -> Result<()> {
    Role::current_oracles().try_for_each(|role| replicate(Role::Subject, role))
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn holdfast_behind_current_servers_needs_oracles() -> Result<()> {
    Role::current_oracles().try_for_each(|role| replicate(role, Role::Subject))
}

#[test]
#[ignore = "slow"]
fn holdfast_replicates_from_holdfast() -> Result<()> {
    replicate(Role::Subject, Role::Subject)
}

/// Checks that a subscriber on a replica receives messages published on any upstream server in the replication chain.
#[test]
#[ignore = "needs redis-server"]
fn messages_reach_subscribers_on_replicas() -> Result<()> {
    for [first, second, third] in [
        [Role::Oracle, Role::Oracle, Role::Subject],
        [Role::Subject, Role::Oracle, Role::Subject],
        [Role::Oracle, Role::Subject, Role::Oracle],
        [Role::Subject, Role::Subject, Role::Subject],
    ] {
        let [primary, replica, last] = [first, second, third].map(|role| start(role, Options::new()));
        let (primary, replica, last) = (primary?, replica?, last?);
        follow(&replica, primary.address())?;
        wait_for_link(&replica)?;
        follow(&last, replica.address())?;
        wait_for_link(&last)?;
        let mut listeners = Vec::new();
        for server in [&replica, &last] {
            for command in ["SUBSCRIBE news", "SSUBSCRIBE news"] {
                let mut client = server.connect()?;
                client.command(command)?;
                listeners.push(client);
            }
        }
        let mut client = primary.connect()?;
        for line in [
            "PUBLISH news 1",
            "SPUBLISH news 2",
            "EVAL \"redis.call('publish', 'news', '3')\" 0",
        ] {
            let reply = client.command(line)?;
            ensure!(!reply.is_error(), "{line}: {reply:?}");
        }
        for (number, listener) in listeners.iter_mut().enumerate() {
            let wanted: &[&str] = if number % 2 == 0 { &["1", "3"] } else { &["2"] };
            for wanted in wanted {
                let message = listener.receive()?;
                let payload = message.elements().and_then(|words| words.last()?.text());
                ensure!(
                    payload == Some(wanted),
                    "{first:?}, {second:?}, {third:?}: {message:?}"
                );
            }
        }
    }
    Ok(())
}
