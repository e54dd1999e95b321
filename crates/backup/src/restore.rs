//! `holdfast restore`: loads a backup into a server or cluster. The tool is an ordinary client, so the restored keys
//! reach the target's replicas and files like any other write.
//!
//! ```text
//! plan    the backup and the log for --until        log      reads that log
//! cut     where each shard's log stops              replay   rebuilds one shard in this process
//! target  routes keys, and manages the marker       node     one primary of the target
//! newest  the backup without --name and --until
//! ```

pub mod connect;
mod cut;
pub mod log;
mod newest;
mod node;
mod plan;
mod replay;
mod target;

use std::ffi::OsString;
use std::io::Read;

use clap::Parser;
use holdfast_base_algorithms::glob;
use holdfast_cluster_state::SlotSet;
use holdfast_engine::definitions::DEFINITIONS_AUX_FIELD;
use holdfast_rdb::EncodingLimits;
use holdfast_rdb::file::{FileReader, RdbItem, RdbRecord};
use holdfast_storage::slot::key_slot;
use holdfast_storage::value::ValueRef;

use crate::archive::segment::Definitions;
use crate::catalog::{self, BackupManifest, format_time};
use crate::error::{Result, failed};
use crate::marker;
use crate::tool::{ProgressLine, ServerParts, Source, SourceOptions, outage, parse_time, report};
use connect::RestoreConnection;
use node::WriteMode;
use plan::RestorePlan;
use replay::RebuiltShard;
use target::RestoreTarget;

/// A restore that must stop more than this before the requested time needs `--allow-earlier`.
const MAX_MOVED_BACK_MS: i64 = 60_000;

/// Restore a backup or a point in time. The target must be empty, unless you use --match. If the restore is interrupted,
/// run it again.
#[derive(Parser)]
#[command(name = "restore", bin_name = "holdfast restore")]
pub struct RestoreTool {
    /// The name of the backup. Defaults to the newest one that has keys, or the newest one before --until.
    #[arg(long)]
    name: Option<String>,
    /// Restore the data as it was at this time: 2026-12-29T14:30:00Z, or Unix seconds. Needs backup-log-interval.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<i64>,
    /// Accept a state from over a minute before --until, if the shards have no later one in common.
    #[arg(long, requires = "until")]
    allow_earlier: bool,
    /// The replication ID of the server to restore, if several were primaries at that time.
    #[arg(long, value_name = "ID", requires = "until")]
    history: Option<String>,
    /// Put only the keys that match this pattern back, into a target that keeps serving. May be repeated.
    #[arg(long = "match", value_name = "PATTERN")]
    patterns: Vec<OsString>,
    /// With --match: restore only the keys of this database.
    #[arg(long, value_name = "NUMBER", requires = "patterns")]
    db: Option<u32>,
    /// With --match: also overwrite the keys that exist in the target.
    #[arg(long, requires = "patterns")]
    replace: bool,
    /// Only decode and check the backup, and count the keys. Do not connect to a server.
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    source: SourceOptions,
    #[command(flatten)]
    target: RestoreConnection,
}

/// The data to restore: a backup, and possibly the log after it.
struct Content<'a> {
    source: Source,
    manifest: BackupManifest,
    plan: Option<RestorePlan>,
    server: &'a ServerParts,
    /// Names the content in the marker and in messages.
    name: String,
}

impl RestoreTool {
    /// Returns the summary to print.
    pub fn run(&self, server: &ServerParts) -> Result<String> {
        let content = self.choose(server)?;
        let name = &content.name;
        let title = match self.until {
            Some(until_ms) => format!("The state at {}", format_time(until_ms)),
            None => format!("Backup {name}"),
        };
        if !self.check {
            outage::connect(&self.target)?;
            // Fail early if the target is unsuitable, because verifying the backup can take a long time.
            self.open_target(name)?;
        }
        let (mut last_db, mut keys) = (0, 0u64);
        let definitions = content.read("Checking", &mut |record| {
            if self.selects(record) {
                (last_db, keys) = (last_db.max(record.db), keys + 1);
            }
            Ok(())
        })?;
        if self.check {
            return Ok(format!("{title} is valid. Keys: {keys}."));
        }
        let mut target = self.open_target(name)?;
        target.check_database(last_db)?;
        if self.patterns.is_empty() {
            self.restore_all(&content, &mut target, &definitions)?;
            Ok(format!("{title} is restored. Keys: {keys}."))
        } else if keys == 0 {
            Err(failed(format!(
                "no key matches in backup {name}, or all that match have expired"
            )))
        } else {
            self.put_back(&content, &mut target)
        }
    }

    fn choose<'a>(&self, server: &'a ServerParts) -> Result<Content<'a>> {
        let source = Source::open(&self.source)?;
        let store = &*source.store;
        let (manifest, plan) = match (self.until, self.name.as_deref()) {
            (Some(until_ms), name) => {
                let (manifest, chains) = plan::choose_backup(store, name, self.history.as_deref(), until_ms)?;
                let plan = RestorePlan::new(&source, &manifest, chains, until_ms)?;
                self.check_precision(plan.moved_back_ms)?;
                (manifest, Some(plan))
            }
            (None, Some(name)) => (catalog::named(store, name)?, None),
            (None, None) => (newest::choose(store)?, None),
        };
        manifest.check_sizes(store)?;
        let log = self
            .until
            .map(|until_ms| format!(" with the log until {}", format_time(until_ms)));
        let name = manifest.name.clone() + &log.unwrap_or_default();
        Ok(Content {
            source,
            manifest,
            plan,
            server,
            name,
        })
    }

    fn check_precision(&self, moved_back_ms: i64) -> Result<()> {
        let seconds = moved_back_ms as f64 / 1000.0;
        if moved_back_ms > MAX_MOVED_BACK_MS && !self.allow_earlier {
            return Err(failed(format!(
                "the last state that can be restored is {seconds:.1} s before that time. Slots were moving key \
                 by key, a server stalled, its log is incomplete, or a clock was wrong. Choose another time, or pass --allow-earlier"
            )));
        } else if moved_back_ms > 1000 {
            report(&format!(
                "Warning: up to {seconds:.1} s of writes before that time are left out"
            ));
        }
        Ok(())
    }

    fn open_target(&self, name: &str) -> Result<RestoreTarget> {
        let mut target = RestoreTarget::open(&self.target)?;
        if self.patterns.is_empty() {
            target.check_empty(name)?;
        }
        Ok(target)
    }

    fn selects(&self, record: &RdbRecord) -> bool {
        let matches = |pattern: &OsString| glob::matches(pattern.as_encoded_bytes(), &record.key, false);
        self.patterns.is_empty()
            || (self.db.is_none_or(|db| db == record.db)
                && self.patterns.iter().any(matches)
                && !has_expired(record))
    }

    fn restore_all(
        &self,
        content: &Content<'_>,
        target: &mut RestoreTarget,
        definitions: &Definitions,
    ) -> Result<()> {
        target.begin(&content.name, &definitions.indexes)?;
        target
            .fill(WriteMode::Offline, |put| content.read("Restoring", put))
            .and_then(|_| target.finish(&definitions.libraries))
            .map_err(|error| {
                let name = &content.manifest.name;
                failed(format!(
                    "{error}\nThe restore is incomplete. Fix the cause, then run it again with --name {name}"
                ))
            })?;
        target
            .wait_for_marker(false)
            .and_then(|()| target.wait_for_replicas())
            .map_err(|error| error.about("all keys are restored, but a node may still refuse clients"))?;
        target
            .save_after_finish()
            .map_err(|error| error.about("all keys are restored, but writing them to disk failed"))
    }

    fn put_back(&self, content: &Content<'_>, target: &mut RestoreTarget) -> Result<String> {
        let (mode, mut keys) = (
            if self.replace {
                WriteMode::Replace
            } else {
                WriteMode::Add
            },
            0u64,
        );
        let sent = target.fill(mode, |put| {
            content.read("Restoring", &mut |record| {
                if self.selects(record) {
                    keys += 1;
                    put(record)?;
                }
                Ok(())
            })
        });
        let kept = sent.and_then(|_| target.flush()).map_err(|error| {
            failed(format!(
                "{error}\nSome keys may be missing. Fix the cause, then run the same command again"
            ))
        })?;
        let summary = format!("Keys put back: {}.", keys.saturating_sub(kept));
        Ok(match kept {
            0 => summary,
            _ => format!("{summary} Existing keys left unchanged: {kept}. Use --replace to overwrite them."),
        })
    }
}

impl Content<'_> {
    /// Passes every key to `each` and prints progress.
    fn read(&self, activity: &str, each: &mut dyn FnMut(&RdbRecord) -> Result<()>) -> Result<Definitions> {
        report(&format!("{activity} backup {}", self.name));
        let Some(plan) = &self.plan else {
            return self.read_backup(activity, each);
        };
        let (mut done, mut progress, mut definitions) =
            (0u64, ProgressLine::new(), plan.definitions(&self.source)?);
        let shards: Vec<_> = plan
            .chains
            .iter()
            .map(|chain| (chain, &plan.cut.shards[&chain.base.shard].last().slots))
            .filter(|(_, slots)| !slots.is_empty())
            .collect();
        for (number, (chain, slots)) in (1..).zip(&shards) {
            report(&format!(
                "{activity}: rebuilding shard {number} of {}",
                shards.len()
            ));
            let mut shard = RebuiltShard::new(&self.source, &self.manifest, plan, chain, self.server)?;
            definitions = definitions.or(shard.base_definitions.take());
            shard.read(|content| {
                let counted = |record: &RdbRecord| {
                    done += 1;
                    progress.show(|| format!("{activity}: {done} keys"));
                    each(record)
                };
                decode(content, slots, counted).map(drop)
            })?;
        }
        let definitions = definitions.unwrap_or_default();
        if definitions.libraries.iter().any(|code| marker::matches(code)) {
            return Err(failed(
                "the data was incomplete at that time, because it was being restored; choose another time",
            ));
        }
        Ok(definitions)
    }

    fn read_backup(
        &self,
        activity: &str,
        each: &mut dyn FnMut(&RdbRecord) -> Result<()>,
    ) -> Result<Definitions> {
        let (mut done, mut progress, mut definitions) = (0, ProgressLine::new(), Definitions::default());
        let total = self.manifest.keys();
        for file in &self.manifest.files {
            let read = self.source.folder(&self.manifest)?.read(file, |content| {
                // Every file has the same definitions.
                definitions = decode(content, &file.slot_set(), |record| {
                    done += 1;
                    progress.show(|| format!("{activity}: {done} of {total} keys"));
                    each(record)
                })?;
                Ok(())
            });
            read.map_err(|error| error.about(format!("{activity} {}", file.name)))?;
        }
        if done != total {
            return Err(failed(format!(
                "the files have {done} keys, but the manifest lists {total}"
            )));
        }
        Ok(definitions)
    }
}

/// Returns `true` if the key or all its elements have expired. Restoring it would delete the key that it replaces.
fn has_expired(record: &RdbRecord) -> bool {
    let (now_ms, value) = (
        jiff::Timestamp::now().as_millisecond(),
        record.value.as_ref().map(|value| value.as_ref()),
    );
    record.expire_at_ms.is_some_and(|at| at <= now_ms)
        || matches!(value, Some(ValueRef::Hash(hash)) if hash.all_due(now_ms))
        || matches!(value, Some(ValueRef::Set(set)) if set.all_due(now_ms))
}

/// Passes the keys of an RDB file that are in `slots` to `each`.
fn decode(
    content: &mut dyn Read,
    slots: &SlotSet,
    mut each: impl FnMut(&RdbRecord) -> Result<()>,
) -> Result<Definitions> {
    let mut reader = FileReader::new(content, &EncodingLimits::default(), true).map_err(failed)?;
    let mut definitions = Definitions::default();
    while let Some(item) = reader.next_item().map_err(failed)? {
        match item {
            RdbItem::Record(record) if slots.contains(key_slot(&record.key)) => each(&record)?,
            RdbItem::Function(code) => definitions.libraries.push(code.into()),
            RdbItem::Aux(name, value) if name == DEFINITIONS_AUX_FIELD.as_bytes() => {
                definitions.indexes = value.into()
            }
            RdbItem::Record(_)
            | RdbItem::Aux(..)
            | RdbItem::Resize { .. }
            | RdbItem::SkippedModuleData(_) => {}
            RdbItem::Unsupported(_) => unreachable!("this reader refuses unsupported data"),
        }
    }
    Ok(definitions)
}
