//! Data that is larger than memory, and needs the tier.

use anyhow::Result;

use super::{CopyKind, DATA_SLOTS, Workload, filler, key};
use crate::reply::Reply;
use crate::swarm::findings::{Check, LOSS};
use crate::swarm::session::{Session, Shared, command};

const VALUE_BYTES: usize = 20_000;
/// The data has this percentage of `maxmemory`.
const SIZE_PERCENT: usize = 400;
/// Number of commands in one pipeline.
const BATCH_COMMANDS: usize = 25;
/// Each hash gets this many small changes.
const CHANGES: usize = 5;

/// Large hashes that each get a few small changes. The log of those is tiny, but replaying it touches all the data.
#[derive(Default)]
pub(super) struct Overwrites {
    are_written: bool,
}

/// One list. Its first element is set to the same value again and again, which a snapshot takes for a change.
pub(super) struct LongList;

/// Returns the size of the values that these workloads write, or 0 if the scenario has neither.
pub(in crate::swarm) fn bytes(shared: &Shared) -> usize {
    match shared.has("overwrites/long-list") {
        true => shared.total_maxmemory / 100 * SIZE_PERCENT,
        false => 0,
    }
}

impl Workload for Overwrites {
    fn clients(&self) -> usize {
        0
    }

    fn prepare(&mut self, session: &mut Session<'_>) -> Result<()> {
        if !std::mem::replace(&mut self.are_written, true) {
            each_hash(session, |key| {
                format!("HSET {key} text {} changes 0", filler(key.len(), VALUE_BYTES))
            })?;
            if session.shared.has("appendonly server") {
                // The log then holds only the changes. A rewrite may be under way already.
                session
                    .shared
                    .admin_session()
                    .try_call("", &[command("BGREWRITEAOF")]);
            }
            for change in 1..=CHANGES {
                each_hash(session, |key| format!("HSET {key} changes {change}"))?;
            }
        }
        Ok(())
    }

    fn run(&self, _: usize, _: &mut Session<'_>) -> Result<()> {
        Ok(())
    }

    fn verify(&mut self, session: &mut Session<'_>) -> Result<()> {
        let replies = each_hash(session, |key| format!("HGET {key} changes"))?;
        let wrong = replies
            .iter()
            .filter(|reply| reply.text() != Some(&CHANGES.to_string()))
            .count();
        if wrong > 0 {
            self.are_written = false;
            session.shared.suspect(
                Check::Loss,
                "values on disk are missing or old",
                format!("{wrong} hashes"),
                LOSS,
            );
        }
        Ok(())
    }
}

fn each_hash(session: &mut Session<'_>, line: impl Fn(&str) -> String) -> Result<Vec<Reply>> {
    let per_slot = bytes(session.shared) / VALUE_BYTES / DATA_SLOTS;
    let mut replies = Vec::new();
    for slot in 0..DATA_SLOTS {
        let keys = Vec::from_iter((0..per_slot).map(|number| key(slot, &format!("overwritten:{number}"))));
        for keys in keys.chunks(BATCH_COMMANDS) {
            replies.extend(session.insist(
                &keys[0],
                &Vec::from_iter(keys.iter().map(|key| command(&line(key)))),
            )?);
        }
    }
    Ok(replies)
}

impl LongList {
    const ELEMENT_BYTES: usize = 2000;

    fn length(session: &Session<'_>) -> usize {
        bytes(session.shared) / Self::ELEMENT_BYTES
    }

    fn is_intact(session: &mut Session<'_>) -> Result<bool> {
        let (key, length) = (key(0, "long-list"), Self::length(session));
        let middle = session.ask(&format!("LINDEX {key} {}", length / 2))?;
        let has_length = session.ask(&format!("LLEN {key}"))? == Reply::Integer(length as i64);
        Ok(has_length && middle.text() == Some(&filler(length / 2, Self::ELEMENT_BYTES)))
    }
}

impl Workload for LongList {
    fn prepare(&mut self, session: &mut Session<'_>) -> Result<()> {
        let (key, shared) = (key(0, "long-list"), session.shared);
        shared.eventually(|| {
            if !Self::is_intact(session)? {
                session.ask(&format!("DEL {key}"))?;
                for numbers in Vec::from_iter(0..Self::length(session)).chunks(10 * BATCH_COMMANDS) {
                    let elements = numbers
                        .iter()
                        .map(|number| filler(*number, Self::ELEMENT_BYTES).into_bytes());
                    session.call(
                        &key,
                        &[command(&format!("RPUSH {key}"))
                            .into_iter()
                            .chain(elements)
                            .collect()],
                    );
                }
            }
            anyhow::ensure!(Self::is_intact(session)?, "the list cannot be written");
            Ok(())
        })
    }

    fn run(&self, _: usize, session: &mut Session<'_>) -> Result<()> {
        let key = key(0, "long-list");
        let set = [command(&format!(
            "LSET {key} 0 {}",
            filler(0, Self::ELEMENT_BYTES)
        ))];
        while session.pause(100) {
            // It fails if the list is lost, which `verify` judges.
            session.try_call(&key, &set);
        }
        Ok(())
    }

    fn verify(&mut self, session: &mut Session<'_>) -> Result<()> {
        self.verify_copy(session, CopyKind::Backup)
    }

    fn verify_copy(&self, session: &mut Session<'_>, kind: CopyKind) -> Result<()> {
        if kind == CopyKind::Backup && !Self::is_intact(session)? {
            session
                .shared
                .suspect(Check::Loss, "a list on disk has changed", "", LOSS);
        }
        Ok(())
    }
}
