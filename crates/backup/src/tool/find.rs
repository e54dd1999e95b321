//! `holdfast backup find`: searches the archived log for flushes, or for the changes of a key.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ffi::OsString;
use std::fmt::Write;

use holdfast_cluster_transactions::Record;
use holdfast_commands::split::{UsedKey, used_keys};
use holdfast_engine::registry::CommandEntry;
use holdfast_resp::{Frame, parse_i64};
use holdfast_storage::slot::key_slot;
use serde_json::json;

use super::backup::Output;
use super::{Source, SourceOptions, parse_time, readable_manifest, report};
use crate::archive::chain::{self, Chain};
use crate::archive::segment;
use crate::catalog::{self, format_time};
use crate::error::{Result, failed};
use crate::restore::log::{self, LogItem};

/// Number of changes that are shown for each shard.
const MAX_CHANGES: usize = 10;
/// Flushes of different shards within this time count as one mistake.
const SAME_FLUSH_MS: i64 = 60_000;

#[derive(clap::Args)]
pub struct FindOptions {
    #[command(flatten)]
    source: SourceOptions,
    /// Find the changes of this key, including flushes.
    #[arg(long = "changes-of", value_name = "KEY")]
    key: Option<OsString>,
    /// Search only this database.
    #[arg(long, value_name = "NUMBER")]
    db: Option<u32>,
    /// Search only before this time.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    before: Option<i64>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct FoundChange {
    /// The time of the last mark at which a restore certainly leaves the change out.
    before_ms: i64,
    shard: u64,
    offset: u64,
    db: u32,
    command: &'static str,
}

impl FindOptions {
    /// Searches the log after each backup, newest first, until it finds a change.
    pub fn run(&self) -> Result<Output> {
        let source = Source::open(&self.source)?;
        let (mut until_ms, mut found) = (self.before.unwrap_or(i64::MAX), BTreeSet::new());
        for name in catalog::names(&*source.store)? {
            let Some(manifest) = readable_manifest(&*source.store, &name) else {
                continue;
            };
            let Some(from_ms) = manifest.log_time_ms().filter(|from_ms| *from_ms < until_ms) else {
                continue;
            };
            let segments = segment::list(&*source.store, manifest.time * 1000..=until_ms, None)?;
            for chain in chain::of_all_shards(&manifest, &segments, until_ms) {
                if chain.has_gap() {
                    report(&format!("Note: {}", chain.describe_end()));
                }
                let mut changes = self.search(&source, &chain)?;
                for (crash_ms, _) in chain.crashes(&segments) {
                    if let Some(lost) = chain::of_shard(&manifest, &segments, chain.base.shard, crash_ms) {
                        changes.extend(self.search(&source, &lost)?);
                    }
                }
                for change in changes {
                    // A chain may reach into the one after the next backup.
                    found.retain(|known: &FoundChange| {
                        (known.shard, known.offset) != (change.shard, change.offset)
                            || known.before_ms.abs_diff(change.before_ms) > 1000
                    });
                    found.insert(change);
                }
            }
            // A flush of several shards may have begun before this backup.
            if found
                .last()
                .is_some_and(|last| last.before_ms - from_ms >= self.window_ms())
            {
                break;
            }
            until_ms = from_ms;
        }
        self.describe(&found)
    }

    fn window_ms(&self) -> i64 {
        if self.key.is_some() { 0 } else { SAME_FLUSH_MS }
    }

    fn search(&self, source: &Source, chain: &Chain) -> Result<VecDeque<FoundChange>> {
        let slot = self.key.as_ref().map(|key| key_slot(key.as_encoded_bytes()));
        let (mut found, mut marks, mut prepared) = (VecDeque::new(), VecDeque::new(), BTreeMap::new());
        let (mut mark_ms, mut write, mut has_slot, mut had_slot) = (chain.base.time_ms, None, false, false);
        log::read(source, chain, chain.end(), "Searching", |item| {
            match item {
                LogItem::Piece(_, header) => {
                    had_slot = has_slot;
                    has_slot = header
                        .slots
                        .iter()
                        .any(|(first, last)| slot.is_none_or(|slot| (*first..=*last).contains(&slot)));
                    marks.extend(header.marks);
                }
                LogItem::Write(db, entry, frame) => {
                    if (has_slot || had_slot) && self.matches(db, entry, &frame) {
                        write = Some((db, entry.spec.name));
                    }
                }
                LogItem::End(block, record) => {
                    let passed = marks.iter().take_while(|mark| mark.offset <= block.start).count();
                    mark_ms = marks
                        .drain(..passed)
                        .next_back()
                        .map_or(mark_ms, |mark| mark.time_ms.max(chain.base.time_ms));
                    // A restore may complete a transaction over shards as soon as it is prepared.
                    let before_ms = match record {
                        Some(Record::Prepared { id, .. }) => *prepared.entry(id).or_insert(mark_ms),
                        Some(Record::Closed(id)) => prepared.remove(&id).unwrap_or(mark_ms),
                        Some(Record::Decided { .. }) | None => mark_ms,
                    };
                    if let Some((db, command)) = write
                        .take()
                        .filter(|_| self.before.is_none_or(|limit| before_ms < limit))
                    {
                        found.push_front(FoundChange {
                            before_ms,
                            shard: chain.base.shard,
                            offset: block.start,
                            db,
                            command,
                        });
                        found.truncate(MAX_CHANGES);
                    }
                }
            }
            Ok(())
        })?;
        Ok(found)
    }

    fn matches(&self, db: u32, entry: &CommandEntry, frame: &Frame<'_>) -> bool {
        let is_searched = |db: i64| self.db.is_none_or(|wanted| i64::from(wanted) == db);
        match (entry.spec.name, &self.key) {
            ("flushall", _) => true,
            ("flushdb", _) => is_searched(db.into()),
            ("swapdb", _) => frame.iter().filter_map(parse_i64).any(is_searched),
            (_, None) => false,
            (_, Some(wanted)) => {
                let is_changed = |key: &UsedKey<'_>| {
                    key.may_change && key.name == wanted.as_encoded_bytes() && is_searched(key.db.into())
                };
                used_keys(entry.spec, frame, db, u32::MAX).iter().any(is_changed)
            }
        }
    }

    fn describe(&self, found: &BTreeSet<FoundChange>) -> Result<Output> {
        let last = found.last().ok_or_else(|| {
            failed("the archived log has no such change. A change is archived only with backup-log-interval, and after that time")
        })?;
        let last_by_shard: BTreeMap<_, _> = found
            .iter()
            .map(|change| (change.shard, change.before_ms))
            .collect();
        let recent = last_by_shard
            .into_values()
            .filter(|before_ms| last.before_ms - before_ms <= self.window_ms());
        let until = format_time(recent.fold(last.before_ms, i64::min));
        let (mut text, mut rows) = (
            format!("{:24}  {:16}  {:>3}  COMMAND\n", "JUST AFTER", "SHARD", "DB"),
            Vec::new(),
        );
        for change in found {
            let (time, db, command) = (
                format_time(change.before_ms),
                change.db,
                change.command.to_uppercase(),
            );
            let shard = (change.shard != 0).then(|| format!("{:016x}", change.shard));
            let _cannot_fail = writeln!(
                text,
                "{time}  {:16}  {db:>3}  {command}",
                shard.as_deref().unwrap_or("-")
            );
            rows.push(json!({ "until": time, "shard": shard, "db": db, "command": command }));
        }
        Ok((
            format!("{text}To undo the last change, restore with --until {until}"),
            json!({ "until": until, "changes": rows }),
        ))
    }
}
