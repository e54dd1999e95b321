//! A cache that fills `maxmemory`, or a multiple of it if values can move to disk, and then grows slowly. About as much may
//! be evicted as arrives, and nothing while the data fits.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use anyhow::{Context, Result};

use super::{ALL, DATA_SLOTS, Workload, filler, key};
use crate::swarm::findings::Cause::{DiskFault, Eviction, LostWrites, Migration};
use crate::swarm::findings::Check;
use crate::swarm::session::{Outcome, Session, Shared, Words, command};

const VALUE_BYTES: usize = 8000;
/// The index of the first episode with the option `late-fill`.
const LATE_EPISODE: usize = 2;
/// Number of keys that one pipeline writes.
const BATCH_KEYS: usize = 20;
/// An episode may evict this percentage of the cache beyond what has arrived, for the buffers that count as data.
const TOLERANCE_PERCENT: usize = 12;
/// Without eviction and without a tier, this percentage of the keys is deleted again, so that the others can write.
const FREED_PERCENT: usize = 50;

#[derive(Default)]
pub(super) struct Fill {
    /// Number of keys that were sent. Key `n` is in slot `n`.
    sent: AtomicUsize,
    /// Number of keys that existed at the start of the episode, and that were sent by then.
    at_start: (usize, usize),
    /// Number of keys that were sent when memory was full, or 0. [`FREED_PERCENT`] of them are deleted.
    sent_when_full: usize,
}

/// Returns `true` if the scenario has this workload, and the current episode is not before its first.
pub(in crate::swarm) fn has_begun(shared: &Shared) -> bool {
    shared.has("fill") && (shared.has("!late-fill") || shared.episode.load(Relaxed) >= LATE_EPISODE)
}

impl Workload for Fill {
    fn prepare(&mut self, session: &mut Session<'_>) -> Result<()> {
        let shared = session.shared;
        let is_cache = shared.has("maxmemory-policy");
        if !has_begun(shared) {
            return Ok(());
        }
        if self.count(session)? == 0 {
            let percent = match (shared.has("tier-dir"), shared.has("tier-max-size")) {
                (false, _) => 115,
                (true, false) => 170,
                (true, true) => 260,
            };
            let keys = shared.total_maxmemory / 100 * percent / VALUE_BYTES;
            let (mut is_full, mut peak) = (false, 0);
            for start in (0..keys).step_by(BATCH_KEYS * DATA_SLOTS) {
                for slot in 0..DATA_SLOTS {
                    let numbers = (start + slot..).step_by(DATA_SLOTS).take(BATCH_KEYS);
                    let writes = Vec::from_iter(numbers.map(|number| set(number, is_cache)));
                    is_full |= session.call(&name(slot), &writes) == Outcome::Refused;
                }
                self.sent.store(start + BATCH_KEYS * DATA_SLOTS, Relaxed);
                if shared.has("tier-max-size") {
                    let now = self.count(session)?;
                    peak = peak.max(now);
                    if now < peak * (100 - 2 * TOLERANCE_PERCENT) / 100 {
                        shared.suspect(
                            Check::Eviction,
                            "a cache with a full tier shrinks",
                            format!("from {peak} to {now} keys"),
                            &[LostWrites],
                        );
                    }
                }
            }
            self.sent_when_full = if is_full { self.sent.load(Relaxed) } else { 0 };
            self.make_room(session)?;
        }
        self.at_start = (self.count(session)?, self.sent.load(Relaxed));
        Ok(())
    }

    fn run(&self, _: usize, session: &mut Session<'_>) -> Result<()> {
        let is_cache = session.shared.has("maxmemory-policy");
        while self.at_start.1 > 0 && session.pause(60) {
            // Reads bring values back from disk.
            let old = rand::RngExt::random_range(&mut session.rng, 0..self.at_start.1);
            let reply = session
                .call(&name(old), &[command(&format!("GET {}", name(old)))])
                .reply();
            if reply.is_some_and(|reply| !reply.is_null() && reply.text() != Some(&filler(old, VALUE_BYTES)))
            {
                session
                    .shared
                    .suspect(Check::Loss, "a cached value has changed", name(old), &[]);
            }
            if is_cache {
                let new = self.sent.fetch_add(1, Relaxed);
                session.call(&name(new), &[set(new, true)]);
            }
        }
        Ok(())
    }

    /// A restart can bring the deleted keys back, from a snapshot that was saved while memory was full.
    fn make_room(&self, session: &mut Session<'_>) -> Result<()> {
        let is_freed = |number| number < self.sent_when_full && number / DATA_SLOTS % 100 < FREED_PERCENT;
        self.each_slot(session, "DEL", is_freed).map(drop)
    }

    fn verify(&mut self, session: &mut Session<'_>) -> Result<()> {
        let (shared, (before, sent_before)) = (session.shared, self.at_start);
        let old = self.each_slot(session, "EXISTS", |number| number < sent_before)?;
        let now = self.count(session)?;
        let detail = format!("{before} keys before, {old} of them left, {now} now");
        let growth_kib: usize = ALL
            .iter()
            .filter(|kind| shared.has(kind.name))
            .map(|kind| kind.growth_kib)
            .sum();
        if old < before {
            shared.suspect(
                Check::Loss,
                "cached keys vanish although they fit",
                &detail,
                &[Eviction, LostWrites],
            );
        }
        // Compressed values grow again when they are read, and with a tier the disk decides how much fits.
        if now + growth_kib * 1024 / VALUE_BYTES < before * (100 - TOLERANCE_PERCENT) / 100
            && shared.has("!value-compression !cool-after-every-command")
        {
            shared.suspect(
                Check::Eviction,
                "much more is evicted than has arrived",
                &detail,
                &[LostWrites, Migration, DiskFault],
            );
        }
        Ok(())
    }
}

impl Fill {
    fn count(&self, session: &mut Session<'_>) -> Result<usize> {
        self.each_slot(session, "EXISTS", |_| true)
    }

    /// Sends a command with the chosen keys of each slot, and adds up the replies.
    fn each_slot(
        &self,
        session: &mut Session<'_>,
        verb: &str,
        is_chosen: impl Fn(usize) -> bool,
    ) -> Result<usize> {
        let mut sum = 0;
        for slot in 0..DATA_SLOTS {
            let numbers = (slot..self.sent.load(Relaxed))
                .step_by(DATA_SLOTS)
                .filter(|number| is_chosen(*number));
            let keys = Vec::from_iter(numbers.map(name));
            if !keys.is_empty() {
                sum += session
                    .ask(&format!("{verb} {}", keys.join(" ")))?
                    .integer()
                    .context("no count")?;
            }
        }
        Ok(sum as usize)
    }
}

fn name(number: usize) -> String {
    key(number, &format!("fill:{number}"))
}

/// A key of a cache has a TTL, so that the volatile policies may evict it.
fn set(number: usize, is_cache: bool) -> Words {
    let expiry = if is_cache {
        command("EX 1000000")
    } else {
        Vec::new()
    };
    [
        vec![
            "SET".into(),
            name(number).into(),
            filler(number, VALUE_BYTES).into(),
        ],
        expiry,
    ]
    .concat()
}
