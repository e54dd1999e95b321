//! The workloads. Each has its own keys and its own check, so that any of them can run together. To add one, add a row
//! to [`ALL`].
//!
//! Must not know: the steps, the nodes.

mod bank;
mod collections;
mod commands;
mod counters;
mod documents;
pub(super) mod fill;
mod history;
pub(super) mod large_data;
mod library_calls;
mod messages;
mod old_keys;
mod rights;
mod table;
mod values;
mod wasteful;

use std::fmt;
use std::sync::atomic::Ordering::Relaxed;

use anyhow::Result;

use super::session::{Session, Words};
use crate::calls::GROUP_SLOTS;
use crate::cluster::tags;

/// The workloads use this many consecutive slots, from each of [`GROUP_SLOTS`] on.
pub(super) const SLOTS_PER_GROUP: u16 = 3;
/// Number of slots that the workloads use.
const DATA_SLOTS: usize = GROUP_SLOTS.len() * SLOTS_PER_GROUP as usize;

/// The workloads, in the order in which they prepare their data.
pub(super) static ALL: &[WorkloadKind] = &[
    kind("old-keys", "", 75, 0, || made(old_keys::OldKeys::default())),
    kind("history", "", 60, 300, || made(history::History::default())),
    kind("counters", "", 40, 0, || made(counters::Counters::default())),
    kind("bank", "", 55, 0, || made(bank::Bank)),
    kind(
        "pipelines",
        "one-address !standalone-ordered-pipelines",
        20,
        100,
        || made(history::Rounds::default()),
    ),
    kind("members", "", 25, 600, || {
        made(collections::Collections::new(collections::MEMBERS))
    }),
    kind("series", "", 15, 100, || {
        made(collections::Collections::new(collections::SERIES))
    }),
    kind("backlog", "", 20, 2500, || {
        made(collections::Collections::new(collections::BACKLOG))
    }),
    kind("batches", "", 20, 0, || made(collections::Batches)),
    kind("large-values", "", 30, 3000, || {
        made(values::LargeValues::default())
    }),
    kind("expiry", "", 20, 100, || made(values::Expiry::default())),
    kind("pubsub", "", 25, 0, || made(messages::PubSub)),
    kind("client-cache", "one-address", 25, 0, || {
        made(messages::ClientCache)
    }),
    kind("library-calls", "one-address", 30, 0, || {
        made(library_calls::LibraryCalls)
    }),
    kind("blocked", "", 25, 0, || made(messages::Blocked)),
    kind("documents", "", 25, 1000, || made(documents::Documents)),
    kind("commands", "", 30, 1000, || made(commands::Commands::new()?)),
    kind("rights", "", 25, 0, || made(rights::Rights)),
    kind("wasteful", "", 20, 0, || made(wasteful::Wasteful::new()?)),
    // These come last, because they use all memory that the others leave.
    kind("overwrites", "tier-dir !tier-max-size !shards", 25, 0, || {
        made(large_data::Overwrites::default())
    }),
    kind(
        "long-list",
        "tier-dir !tier-max-size !shards !overwrites",
        25,
        0,
        || made(large_data::LongList),
    ),
    kind("fill", "maxmemory !overwrites !long-list", 55, 0, || {
        made(fill::Fill::default())
    }),
];

/// A kind of workload.
pub(super) struct WorkloadKind {
    pub name: &'static str,
    /// See [`super::Features::satisfy`].
    pub needs: &'static str,
    /// The percentage of the scenarios with those features that have it.
    pub percent: u32,
    /// The most by which its data grows while its clients run, in KiB.
    growth_kib: usize,
    pub new: fn() -> Result<Box<dyn Workload>>,
}

/// Data, clients that use it, and a check. The methods report violations with `Shared::suspect`. They return an error for
/// a reply that makes no sense.
pub(super) trait Workload: Sync {
    /// Returns the number of threads that call [`Workload::run`].
    fn clients(&self) -> usize {
        1
    }

    /// Writes the data that an episode starts with. No fault is under way.
    fn prepare(&mut self, _session: &mut Session<'_>) -> Result<()> {
        Ok(())
    }

    /// Sends requests until [`Session::pause`] returns `false`.
    fn run(&self, client: usize, session: &mut Session<'_>) -> Result<()>;

    /// Frees the memory that the checks need. The nodes have settled, and nothing has been checked yet.
    fn make_room(&self, _session: &mut Session<'_>) -> Result<()> {
        Ok(())
    }

    /// Checks the data after the nodes have settled, and deletes what the next episode does not need.
    fn verify(&mut self, _session: &mut Session<'_>) -> Result<()> {
        Ok(())
    }

    /// Checks a server into which the state of some moment of this episode was restored.
    fn verify_copy(&self, _session: &mut Session<'_>, _kind: CopyKind) -> Result<()> {
        Ok(())
    }
}

/// What was restored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CopyKind {
    Backup,
    /// A time from the log archive. A shard may have stopped earlier, even before the episode.
    PointInTime,
}

const fn kind(
    name: &'static str,
    needs: &'static str,
    percent: u32,
    growth_kib: usize,
    new: fn() -> Result<Box<dyn Workload>>,
) -> WorkloadKind {
    WorkloadKind {
        name,
        needs,
        percent,
        growth_kib,
        new,
    }
}

fn made(workload: impl Workload + 'static) -> Result<Box<dyn Workload>> {
    Ok(Box::new(workload))
}

impl PartialEq for WorkloadKind {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl fmt::Debug for WorkloadKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

/// Returns a key in the `number`th of the workloads' slots. Consecutive numbers are on different shards.
fn key(number: usize, name: &str) -> String {
    let offset = (number / GROUP_SLOTS.len()) as u16 % SLOTS_PER_GROUP;
    format!(
        "{{{}}}{name}",
        tags()[usize::from(GROUP_SLOTS[number % GROUP_SLOTS.len()] + offset)]
    )
}

/// Returns the slots of [`key`].
pub(super) fn data_slots() -> impl Iterator<Item = u16> {
    GROUP_SLOTS
        .into_iter()
        .flat_map(|first| first..first + SLOTS_PER_GROUP)
}

fn episode(session: &Session<'_>) -> usize {
    session.shared.episode.load(Relaxed)
}

fn to_words(commands: &[Vec<String>]) -> Vec<Words> {
    commands
        .iter()
        .map(|words| words.iter().map(|word| word.clone().into_bytes()).collect())
        .collect()
}

/// Returns text without spaces that depends only on `seed`, and that compresses to about two thirds.
fn filler(seed: usize, bytes: usize) -> String {
    static BLOCK: std::sync::LazyLock<String> = std::sync::LazyLock::new(|| {
        let numbers = std::iter::successors(Some(1u64), |n| {
            Some(n.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1))
        });
        numbers
            .take(1 << 21)
            .map(|n| char::from(b"abcdefghijklmnopqrstuvwxyzABCDEF"[(n >> 59) as usize]))
            .collect()
    });
    let start = seed.wrapping_mul(7919) % (BLOCK.len() - bytes);
    BLOCK[start..start + bytes].to_owned()
}
