//! Clients that wait for the server: subscribers, client-side caches and blocked clients.

use std::collections::HashSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use anyhow::Result;
use rand::RngExt;

use super::{Workload, episode, key};
use crate::calls::GROUP_SLOTS;
use crate::cluster::client::redirection;
use crate::reply::Reply;
use crate::swarm::findings::Cause::{
    Disturbance, EvictionOfAnyKey, LostWrites, MemoryFull, Outage, VisibleChange,
};
use crate::swarm::findings::{Check, LOSS};
use crate::swarm::session::{Connection, Outcome, Session, Shared, Words, command, first_error};
use crate::wait::Pauses;

/// After a disturbance, a message may be lost. A client then waits only this long for it.
const DISTURBED_TIMEOUT: Duration = Duration::from_secs(2);
/// The mean time for which all clients stay blocked. Some waits outlast the second after which shards renew them.
const BLOCKED_MS: u64 = 600;
const WAITERS: usize = 3;
/// The number of clients that pop at the same time, right after the push that serves the waiters.
const RIVALS: usize = 4;
/// A pop waits at most this long for a client that is blocked on several shards (`docs/guide/transactions.md`).
const MAX_POP_DELAY: Duration = Duration::from_secs(1);

/// One connection publishes in several ways. A subscriber must get each message once and in order.
pub(super) struct PubSub;
/// A client reads a key with tracking, and must be told when another client changes it.
pub(super) struct ClientCache;
/// Clients block on a list, and must be served in the order in which they came. A blocked consumer must keep its group.
pub(super) struct Blocked;

impl Workload for PubSub {
    fn run(&self, _: usize, session: &mut Session<'_>) -> Result<()> {
        let mut number = 0;
        while session.pause(50) {
            number += 1;
            publish_and_receive(
                session,
                &key(number, &format!("channel:{}:{number}", episode(session))),
                number,
            );
        }
        Ok(())
    }
}

/// Uses one subscription until something goes wrong.
fn publish_and_receive(session: &mut Session<'_>, channel: &str, slot: usize) -> Option<()> {
    let mut subscriber = session.shared.session().open("")?;
    subscriber.send(&[command(&format!("SUBSCRIBE {channel}"))])?;
    next_message(session, &mut subscriber)
        .ok()?
        .filter(|reply| !reply.is_error())?;
    let may_pipeline = session.shared.has("one-address !standalone-ordered-pipelines");
    for round in 0..20 {
        let messages = Vec::from_iter((0..4).map(|number| format!("{round}.{number}")));
        let requests = messages.iter().map(|message| {
            let publish = format!("PUBLISH {channel} {message}");
            // With one address, the key may be on any shard.
            let key = key(
                slot + if may_pipeline {
                    session.rng.random_range(0..3)
                } else {
                    0
                },
                "published",
            );
            match session.rng.random_range(0..3) {
                0 => vec![command(&publish)],
                1 => ["MULTI", &format!("DEL {key}"), &publish, "EXEC"]
                    .map(command)
                    .into(),
                _ => vec![command(&format!(
                    "EVAL return(redis.call('PUBLISH',ARGV[1],ARGV[2])) 1 {key} {channel} {message}"
                ))],
            }
        });
        let requests: Vec<Vec<Words>> = requests.collect();
        if may_pipeline {
            session.call(channel, &requests.concat()).reply()?;
        } else {
            // A cluster client first finds the node, so that all messages take the same connection.
            session
                .call(channel, &[command(&format!("EXISTS {channel}"))])
                .reply()?;
            requests
                .iter()
                .try_for_each(|request| session.call(channel, request).reply().map(drop))?;
        }
        for message in &messages {
            let received = next_message(session, &mut subscriber);
            let received = received
                .inspect_err(|error| {
                    let detail = format!("node {}, before {message}: {error:#}", subscriber.node);
                    (session.shared).suspect(
                        Check::Replies,
                        "a subscriber is disconnected",
                        detail,
                        &[Disturbance],
                    );
                })
                .ok()?;
            let text = received
                .as_ref()
                .and_then(|reply| reply.elements()?.pop()?.text());
            if text != Some(message) {
                let symptom = if received.is_some() {
                    "messages arrive out of order"
                } else {
                    "a message is missing"
                };
                session.shared.suspect(
                    Check::Replies,
                    symptom,
                    format!("node {}: {text:?} instead of {message}", subscriber.node),
                    &[Disturbance],
                );
                return None;
            }
        }
        session.pause(50).then_some(())?;
    }
    Some(())
}

fn next_message(session: &Session<'_>, connection: &mut Connection<'_>) -> Result<Option<Reply>> {
    let gives_up = |waited| waited > DISTURBED_TIMEOUT && session.shared.is_disturbed.load(Relaxed);
    connection.receive_except_invalidations(gives_up)
}

impl Workload for ClientCache {
    fn clients(&self) -> usize {
        2
    }

    fn run(&self, client: usize, session: &mut Session<'_>) -> Result<()> {
        if client == 1 {
            cache_for_the_episode(session);
        }
        while session.pause(50) {
            cache_and_change(session);
        }
        Ok(())
    }
}

/// Uses one tracking connection until something goes wrong.
fn cache_and_change(session: &mut Session<'_>) -> Option<()> {
    let shared = session.shared;
    let mut reader = shared.session().open("")?;
    let mode = if session.rng.random_ratio(1, 4) {
        "CLIENT TRACKING ON BCAST"
    } else {
        "CLIENT TRACKING ON"
    };
    let replies = reader.exchange(&["HELLO 3", "CLIENT TRACKING OFF", mode].map(command))?;
    replies.last().filter(|reply| !reply.is_error())?;
    for _ in 0..20 {
        let number = session.rng.random_range(0..1_000_000);
        let (key, other) = (
            key(number, &format!("cached:{number}")),
            key(number + 1, "cached"),
        );
        session
            .call(&key, &[command(&format!("SET {key} old"))])
            .reply()?;
        let read = if session.rng.random() {
            format!("GET {key}")
        } else {
            format!("MGET {key} {other}")
        };
        let read = [command(&read)];
        let replies = reader.exchange(&read)?;
        reader
            .judge(&read, replies)
            .reply()
            .filter(|reply| format!("{reply:?}").contains("old"))?;
        let change = [
            format!("DEL {key}"),
            format!("DEL {key} {other}"),
            format!("RENAME {key} {other}"),
        ];
        let change = &change[session.rng.random_range(0..change.len())];
        session
            .try_call(&key, &[command(change)])
            .reply()
            .filter(|reply| !reply.is_error())?;
        await_invalidation(&mut reader, &mut HashSet::new(), session, &key, change)?;
        session.pause(50).then_some(())?;
    }
    Some(())
}

/// Caches that some keys are missing, and creates them after all steps.
fn cache_for_the_episode(session: &mut Session<'_>) -> Option<()> {
    let mut reader = session.shared.session().open("")?;
    let keys =
        Vec::from_iter((0..GROUP_SLOTS.len()).map(|slot| key(slot, &format!("absent:{}", episode(session)))));
    let reads = keys.iter().map(|key| command(&format!("GET {key}")));
    let replies = reader.exchange(&Vec::from_iter(
        ["HELLO 3", "CLIENT TRACKING ON"]
            .map(command)
            .into_iter()
            .chain(reads),
    ))?;
    // An invalidation among the replies, as after the loss of a primary, has ended the tracking of the earlier keys.
    (!replies.iter().any(Reply::is_error) && reader.skipped_pushes == 0).then_some(())?;
    while session.pause(100) {}
    // A small table of tracked keys has invalidated some of them already.
    session.shared.has("!tracking-table-max-keys").then_some(())?;
    // A migration has invalidated the keys of its slots already.
    let invalidated = &mut HashSet::new();
    for key in keys {
        session
            .call(&key, &[command(&format!("SET {key} now"))])
            .reply()?;
        await_invalidation(&mut reader, invalidated, session, &key, "a key that was missing")
            .filter(|is_rest_cached| *is_rest_cached)?;
    }
    Some(())
}

/// Waits until `key` is among the `invalidated` keys. Returns `false` if the whole cache is, and `None` if the connection is of no more use.
fn await_invalidation(
    reader: &mut Connection<'_>,
    invalidated: &mut HashSet<String>,
    session: &Session<'_>,
    key: &str,
    change: &str,
) -> Option<bool> {
    while !invalidated.contains(key) {
        // A client also drops its cache when the connection closes.
        let Some(push) = reader.receive_unchecked(|_| false).ok()? else {
            // Outside a cluster, the reader stays on the former primary, which may have restarted as a replica.
            let excuses = [LostWrites, EvictionOfAnyKey, VisibleChange];
            session.shared.suspect(
                Check::Replies,
                "a cached key is never invalidated",
                change,
                &excuses,
            );
            return None;
        };
        let keys = push.elements()?.pop()?;
        if keys.is_null() {
            return Some(false);
        }
        invalidated.extend(
            keys.elements()?
                .into_iter()
                .filter_map(Reply::text)
                .map(str::to_owned),
        );
    }
    Some(true)
}

impl Workload for Blocked {
    fn clients(&self) -> usize {
        2
    }

    fn run(&self, client: usize, session: &mut Session<'_>) -> Result<()> {
        let mut number = 0;
        while session.pause(10) {
            number += 1;
            match client {
                0 => block_and_push(session, number),
                _ => block_and_add(session, number),
            };
        }
        Ok(())
    }
}

/// Waits until `count` clients have their places in a key's queue. Gives up if a disturbance may have removed one.
fn await_waiters(shared: &Shared, admin: &mut Connection<'_>, queue: &str, count: usize) -> Option<()> {
    let stopwatch = shared.stalls.stopwatch();
    let (mut pauses, commands) = (Pauses::default(), [command(&format!("DEBUG WAITERS {queue}"))]);
    // Errors are not judged, because a planned failover may fail an administrative command.
    while admin.exchange(&commands)? != [Reply::Integer(count as i64)] {
        let gives_up =
            shared.is_disturbed.load(Relaxed) && shared.stalls.has_exceeded(stopwatch, DISTURBED_TIMEOUT);
        if gives_up || shared.is_late(stopwatch) {
            return None;
        }
        pauses.rest();
    }
    Some(())
}

/// Blocks a consumer on a stream in each of a few slots, and then adds an entry to each. Unlike an empty list, the stream
/// exists meanwhile, so a migration has to move it.
fn block_and_add(session: &mut Session<'_>, number: usize) -> Option<()> {
    let (shared, mut consumers) = (session.shared, Vec::new());
    for slot in number..number + WAITERS {
        let stream = key(slot, &format!("events:{}:{number}:{slot}", episode(session)));
        let create = command(&format!("XGROUP CREATE {stream} workers $ MKSTREAM"));
        session.call(&stream, &[create]).reply()?;
        let read = command(&format!(
            "XREADGROUP GROUP workers one BLOCK 0 STREAMS {stream} >"
        ));
        let mut consumer = session.open(&stream)?;
        consumer.send(std::slice::from_ref(&read))?;
        consumers.push((stream, read, consumer));
    }
    session.pause(BLOCKED_MS);
    for (stream, read, mut consumer) in consumers {
        session
            .call(&stream, &[command(&format!("XADD {stream} * job 1"))])
            .reply()?;
        let gives_up = |waited| waited > DISTURBED_TIMEOUT && shared.is_disturbed.load(Relaxed);
        let reply = consumer.receive_except_invalidations(gives_up);
        let Some(reply) = reply.inspect_err(|error| consumer.report_close(error)).ok()? else {
            let excuses = [Outage, Disturbance, MemoryFull];
            shared.suspect(
                Check::Ending,
                "a blocked consumer is not served",
                &stream,
                &excuses,
            );
            return None;
        };
        let reply = consumer.judge(&[read], vec![reply]).reply()?;
        let is_redirected = redirection(&reply).is_some() && !shared.has("one-address");
        if let Some(error) = first_error(&reply).filter(|_| !is_redirected) {
            shared.suspect(
                Check::Replies,
                "a blocked consumer fails",
                format!("{stream}: {error}"),
                LOSS,
            );
        }
        session
            .call(&stream, &[command(&format!("DEL {stream}"))])
            .reply()?;
    }
    Some(())
}

fn block_and_push(session: &mut Session<'_>, number: usize) -> Option<()> {
    let shared = session.shared;
    let queue = key(number, &format!("jobs:{}:{number}", episode(session)));
    // A cluster client learns the owner from this.
    let (mut admin, exists) = (shared.admin_session(), [command(&format!("EXISTS {queue}"))]);
    session.call(&queue, &exists).reply()?;
    admin.call(&queue, &exists).reply()?;
    let (mut waiters, mut admin) = (Vec::new(), admin.open(&queue)?);
    for _ in 0..WAITERS {
        let empty = key(
            number
                + if shared.has("one-address") {
                    session.rng.random_range(0..3)
                } else {
                    0
                },
            "no-jobs",
        );
        let pop = command(&format!("BLPOP {empty} {queue} 0"));
        let mut waiter = session.open(&queue)?;
        waiter.send(std::slice::from_ref(&pop))?;
        waiters.push(waiter);
        if await_waiters(shared, &mut admin, &queue, waiters.len()).is_none() {
            for waiter in &mut waiters {
                let reply = waiter.receive_except_invalidations(|_| true);
                let reply = reply.inspect_err(|error| waiter.report_close(error)).ok()?;
                waiter.judge(std::slice::from_ref(&pop), Vec::from_iter(reply));
            }
            shared.suspect(Check::Ending, "a client does not block", &queue, &[Disturbance]);
            return None;
        }
    }
    session.pause(BLOCKED_MS);
    let jobs = Vec::from_iter((0..WAITERS).map(|job| job.to_string()));
    let mut push = vec![command(&format!("RPUSH {queue} {}", jobs.join(" ")))];
    // The waiters come first, so this finds nothing.
    let (pop, mut rivals) = ([command(&format!("LPOP {queue}"))], Vec::new());
    match shared.has("one-address").then(|| session.rng.random_range(0..3)) {
        Some(0) => push.extend(pop.clone()),
        Some(1) => rivals = (0..RIVALS).map(|_| session.open(&queue)).collect::<Option<_>>()?,
        Some(_) | None => {}
    }
    let pushed = Instant::now();
    let mut replies = vec![session.call(&queue, &push).reply()?];
    rivals.iter_mut().try_for_each(|rival| rival.send(&pop))?;
    for rival in &mut rivals {
        let reply = rival.receive_reply(&pop[0])?;
        replies.push(rival.judge(&pop, vec![reply]).reply()?);
    }
    if replies.iter().any(|reply| reply.text().is_some()) {
        // A wasteful request can keep the queue's stripe locked for that whole time.
        let waited = pushed.elapsed();
        if waited < MAX_POP_DELAY || !shared.has("wasteful one-address") {
            let detail = format!("{queue}, after {waited:?}");
            shared.suspect(
                Check::Replies,
                "a pop overtakes blocked clients",
                detail,
                &[Disturbance],
            );
        }
        return None;
    }
    for (waiter, job) in waiters.iter_mut().zip(&jobs) {
        let gives_up = |waited| waited > DISTURBED_TIMEOUT && shared.has_fault.load(Relaxed);
        let reply = waiter.receive_except_invalidations(gives_up);
        let Some(reply) = reply.inspect_err(|error| waiter.report_close(error)).ok()? else {
            shared.suspect(
                Check::Ending,
                "a blocked client is not served",
                &queue,
                &[Outage, Disturbance, MemoryFull],
            );
            return None;
        };
        let Outcome::Answered(replies) = waiter.judge(&[command("BLPOP")], vec![reply]) else {
            return None;
        };
        if redirection(&replies[0]).is_some() && !shared.has("one-address") {
            return None;
        }
        if replies[0].elements().and_then(|mut pair| pair.pop()?.text()) != Some(job) {
            shared.suspect(
                Check::Replies,
                "blocked clients are served out of order",
                format!("{queue}: {replies:?}"),
                &[Disturbance],
            );
            return None;
        }
    }
    Some(())
}
