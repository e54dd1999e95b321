//! Keys of every common type that are written once, and that no client touches afterwards.

use std::sync::atomic::Ordering::Relaxed;

use anyhow::Result;

use super::{CopyKind, DATA_SLOTS, Workload, episode, filler, key};
use crate::cluster::slot_of;
use crate::reply::Reply;
use crate::swarm::findings::Cause::{Eviction, EvictionOfAnyKey, KeyMigration, LostDataIn};
use crate::swarm::findings::Check;
use crate::swarm::session::{OTHER_DATABASE, Session, Words, command, first_error};

const KEYS_PER_SLOT: usize = 45;
/// The expiry time of every fourth key, in Unix seconds.
const FAR_FUTURE_S: i64 = 9_000_000_000;
/// MIGRATE sends the remaining time to live, as in Redis, so its transfer delays the expiry. This is its timeout.
const MAX_TRANSFER_S: i64 = 60;
/// For each type: the command that writes the value `$V` to the key `$K`, and one that returns that value.
const TYPES: &[(&str, &str)] = &[
    ("SET $K $V", "GET $K"),
    ("RPUSH $K first $V", "LINDEX $K 1"),
    ("HSET $K a 1 field $V", "HGET $K field"),
    ("SADD $K $V", "SRANDMEMBER $K"),
    ("ZADD $K 1 $V", "ZRANGE $K 0 0"),
    ("XADD $K 1-1 field $V", "XRANGE $K - +"),
    ("JSON.SET $K $ [\"$V\"]", "JSON.GET $K"),
];

#[derive(Default)]
pub(super) struct OldKeys {
    /// The episode in which the keys were written, unless some have been lost since.
    written_in: Option<usize>,
}

struct OldKey {
    name: String,
    value: String,
    commands: (&'static str, &'static str),
    expires: bool,
}

impl Workload for OldKeys {
    fn clients(&self) -> usize {
        0
    }

    fn prepare(&mut self, session: &mut Session<'_>) -> Result<()> {
        if self.written_in.is_some() {
            return Ok(());
        }
        self.written_in = Some(episode(session));
        each_slot(session, |session, keys| {
            let writes = keys.iter().flat_map(|key| {
                let expiry = format!("EXPIREAT $K {FAR_FUTURE_S}");
                let lines = [
                    Some("DEL $K"),
                    Some(key.commands.0),
                    key.expires.then_some(&expiry),
                ];
                Vec::from_iter(lines.into_iter().flatten().map(|line| key.command(line)))
            });
            session.insist(&keys[0].name, &Vec::from_iter(writes)).map(drop)
        })
    }

    fn run(&self, _: usize, _: &mut Session<'_>) -> Result<()> {
        Ok(())
    }

    fn verify(&mut self, session: &mut Session<'_>) -> Result<()> {
        let written_in = self.written_in.take();
        if are_intact(session)? {
            self.written_in = written_in;
        }
        Ok(())
    }

    fn verify_copy(&self, session: &mut Session<'_>, kind: CopyKind) -> Result<()> {
        match kind {
            CopyKind::PointInTime if self.written_in == Some(episode(session)) => Ok(()),
            CopyKind::Backup | CopyKind::PointInTime => are_intact(session).map(drop),
        }
    }
}

impl OldKey {
    fn command(&self, line: &str) -> Words {
        command(&line.replace("$K", &self.name).replace("$V", &self.value))
    }
}

fn are_intact(session: &mut Session<'_>) -> Result<bool> {
    let mut is_intact = true;
    let has_clock_skew = session.shared.has_clock_skew.load(Relaxed);
    each_slot(session, |session, keys| {
        let reads = keys
            .iter()
            .flat_map(|key| [key.command(key.commands.1), key.command("EXPIRETIME $K")]);
        let replies = session.insist(&keys[0].name, &Vec::from_iter(reads))?;
        let (mut wrong, mut are_all_volatile) = (Vec::new(), true);
        for (key, replies) in keys.iter().zip(replies.chunks(2)) {
            let expiry = Reply::Integer(if key.expires { FAR_FUTURE_S } else { -1 });
            let has_value = first_error(&replies[0]).is_none() && contains(&replies[0], &key.value);
            if has_value && key.expires && is_shifted_by_migrate(&replies[1], has_clock_skew) {
                is_intact = false;
                let detail = format!("{}: {:?}", key.name, replies[1]);
                session
                    .shared
                    .suspect(Check::Loss, "an expiry has shifted", detail, &[KeyMigration]);
            } else if replies[1] != expiry || !has_value {
                wrong.push((&key.name, &replies[0], &replies[1]));
                are_all_volatile &= key.expires && replies[1] == Reply::Integer(-2);
            }
        }
        if let Some(&(name, value, expiry)) = wrong.first() {
            is_intact = false;
            let symptom = if *expiry == Reply::Integer(-2) {
                "old keys are missing"
            } else {
                "old keys have changed"
            };
            let detail = format!(
                "{} keys in the slot of {name}, which has the expiry {expiry:?} and the value {value:?}",
                wrong.len()
            );
            let eviction = if are_all_volatile {
                Eviction
            } else {
                EvictionOfAnyKey
            };
            session.shared.suspect(
                Check::Loss,
                symptom,
                detail,
                &[LostDataIn(slot_of(name.as_bytes())), eviction],
            );
        }
        Ok(())
    })?;
    Ok(is_intact)
}

/// Returns whether MIGRATE could have turned [`FAR_FUTURE_S`] into this reply of EXPIRETIME. It keeps the time to live,
/// so the expiry shifts by the transfer, and by the whole hours between the two nodes' clocks.
fn is_shifted_by_migrate(expiry: &Reply, has_clock_skew: bool) -> bool {
    let &Reply::Integer(at @ 0..) = expiry else {
        return false;
    };
    let shift = at - FAR_FUTURE_S;
    let transfer = if has_clock_skew {
        shift.rem_euclid(3600)
    } else {
        shift
    };
    shift != 0 && (0..=MAX_TRANSFER_S).contains(&transfer)
}

fn contains(reply: &Reply, value: &str) -> bool {
    match reply.elements() {
        Some(elements) => elements.into_iter().any(|element| contains(element, value)),
        None => reply.text().is_some_and(|text| text.contains(value)),
    }
}

/// Calls `visit` with the keys of each slot in each database.
fn each_slot(
    session: &Session<'_>,
    mut visit: impl FnMut(&mut Session<'_>, &[OldKey]) -> Result<()>,
) -> Result<()> {
    let shared = session.shared;
    let databases: &[u32] = if shared.has("several-databases") {
        &[0, OTHER_DATABASE]
    } else {
        &[0]
    };
    for &database in databases {
        let mut session = shared.session().in_database(database);
        for slot in 0..DATA_SLOTS {
            let numbers = slot * KEYS_PER_SLOT..(slot + 1) * KEYS_PER_SLOT;
            let keys = numbers.map(|number| OldKey {
                name: key(slot, &format!("old:{database}:{number}")),
                value: filler(number + database as usize, 10 + number % 5 * 200),
                commands: TYPES[number % TYPES.len()],
                // With a full cache, a volatile policy would evict it.
                expires: number % 4 == 0 && !shared.has("fill"),
            });
            visit(&mut session, &Vec::from_iter(keys))?;
        }
    }
    Ok(())
}
