//! Large strings, and keys that are about to expire.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::Result;
use rand::RngExt;

use super::{Workload, episode, filler, key};
use crate::reply::Reply;
use crate::swarm::findings::Cause::{EvictionOfAnyKey, LostWrites, UnsafeReads};
use crate::swarm::findings::{Check, LOSS};
use crate::swarm::session::{Outcome, Session, command, lock};

const LARGE_KEYS: usize = 2;
/// Some of these exceed 1 MiB, at which replies, receipts and compression take other paths.
const LARGE_SIZES: [usize; 3] = [70_000, 400_000, 1_200_000];
const TTL_MS: u64 = 40;
/// A key may outlive its TTL by this much, because the server's clock has whole milliseconds and is cached.
const TTL_TOLERANCE: Duration = Duration::from_millis(20);
/// The most keys that are made persistent in one episode.
const MAX_KEPT_KEYS: usize = 300;

/// Overwrites a few large strings, and reads them back.
#[derive(Default)]
pub(super) struct LargeValues {
    /// The versions that each key may have: the last acknowledged one, and those with an unknown outcome. Version 0 is a
    /// missing key.
    versions: Mutex<[(usize, Vec<usize>); LARGE_KEYS]>,
}

/// Sets keys with a short TTL. A key must be gone after its deadline, unless PERSIST has saved it just before.
#[derive(Default)]
pub(super) struct Expiry {
    kept: Mutex<Vec<String>>,
}

impl LargeValues {
    fn key(session: &Session<'_>, number: usize) -> String {
        key(
            episode(session) + number,
            &format!("large:{}:{number}", episode(session)),
        )
    }

    fn value(version: usize) -> String {
        filler(version, LARGE_SIZES[version % LARGE_SIZES.len()])
    }

    fn judge(&self, session: &Session<'_>, number: usize, reply: &Reply) {
        let (acknowledged, unknown) = &lock(&self.versions)[number];
        let matches =
            |version: &usize| reply.text() == (*version > 0).then(|| Self::value(*version)).as_deref();
        if !unknown.iter().chain([acknowledged]).any(matches) {
            let detail = format!(
                "{} has {:?} bytes",
                Self::key(session, number),
                reply.bytes().map(<[u8]>::len)
            );
            session.shared.suspect(
                Check::Loss,
                "a large value is not the last one written",
                detail,
                &[LostWrites, EvictionOfAnyKey, UnsafeReads],
            );
        }
    }
}

impl Workload for LargeValues {
    fn run(&self, _: usize, session: &mut Session<'_>) -> Result<()> {
        let mut version = 0;
        session.has_large_replies = true;
        while session.pause(200) {
            let number = session.rng.random_range(0..LARGE_KEYS);
            let key = Self::key(session, number);
            if let Some(reply) = session.call(&key, &[command(&format!("GET {key}"))]).reply() {
                self.judge(session, number, &reply);
            }
            version += 1;
            match session.call(
                &key,
                &[vec![
                    "SET".into(),
                    key.clone().into(),
                    Self::value(version).into(),
                ]],
            ) {
                Outcome::Answered(_) => lock(&self.versions)[number].0 = version,
                Outcome::Unknown => lock(&self.versions)[number].1.push(version),
                Outcome::Refused => {}
            }
        }
        Ok(())
    }

    fn verify(&mut self, session: &mut Session<'_>) -> Result<()> {
        for number in 0..LARGE_KEYS {
            let key = Self::key(session, number);
            let reply = session.ask(&format!("GET {key}"))?;
            self.judge(session, number, &reply);
            session.ask(&format!("DEL {key}"))?;
        }
        *self = LargeValues::default();
        Ok(())
    }
}

impl Workload for Expiry {
    fn run(&self, _: usize, session: &mut Session<'_>) -> Result<()> {
        let mut number = 0;
        while session.pause(10) {
            number += 1;
            let name = format!("expiring:{}:{number}", episode(session));
            let (key, other) = (key(number, &name), key(number + 1, &name));
            if session
                .call(&key, &[command(&format!("SET {key} value PX {TTL_MS}"))])
                .reply()
                .is_none()
            {
                continue;
            }
            let deadline = Instant::now() + Duration::from_millis(TTL_MS);
            if session.rng.random() && lock(&self.kept).len() < MAX_KEPT_KEYS {
                std::thread::sleep(Duration::from_micros(
                    1000 * TTL_MS - session.rng.random_range(0..4000),
                ));
                // With one address, a second key makes it a transaction over shards.
                let other = if session.shared.has("one-address") {
                    &other
                } else {
                    &key
                };
                let lines = [
                    "MULTI",
                    &format!("PERSIST {key}"),
                    &format!("EXISTS {other}"),
                    "EXEC",
                ];
                let reply = session.call(&key, &lines.map(command)).reply();
                if reply
                    .as_ref()
                    .and_then(Reply::elements)
                    .is_some_and(|replies| *replies[0] == Reply::Integer(1))
                {
                    lock(&self.kept).push(key);
                }
            } else {
                std::thread::sleep((deadline + TTL_TOLERANCE).saturating_duration_since(Instant::now()));
                if session
                    .call(&key, &[command(&format!("GET {key}"))])
                    .reply()
                    .is_some_and(|reply| !reply.is_null())
                {
                    session
                        .shared
                        .suspect(Check::Replies, "a key is readable after its deadline", key, &[]);
                }
            }
        }
        Ok(())
    }

    fn verify(&mut self, session: &mut Session<'_>) -> Result<()> {
        for key in std::mem::take(&mut *lock(&self.kept)) {
            let lines = [format!("PTTL {key}"), format!("DEL {key}")];
            if session.ask(&lines[0])? != Reply::Integer(-1) {
                session.shared.suspect(
                    Check::Loss,
                    "a key expires although PERSIST succeeded",
                    &key,
                    LOSS,
                );
            }
            session.ask(&lines[1])?;
        }
        Ok(())
    }
}
