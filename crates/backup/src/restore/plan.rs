//! Plans a restore to a point in time. It reads and checks all the log that the restore needs, and changes nothing.

use std::rc::Rc;

use holdfast_cluster_state::SlotSet;

use super::cut::{Cut, ShardCut, Stop};
use super::log::{self, LogItem};
use crate::archive::chain::{self, Chain};
use crate::archive::segment::{self, Definitions, Mark};
use crate::catalog::{self, BackupFile, BackupManifest, format_time};
use crate::error::{Result, failed};
use crate::lineage::Lineage;
use crate::store::BackupStore;
use crate::tool::{Source, readable_manifest, report};

/// How many backups are tried. The newest may be that of a server which was a primary only for a moment.
const MAX_TRIED_BACKUPS: usize = 3;
/// A damaged number could make the replay allocate without a limit.
const MAX_DATABASES: u32 = 1 << 16;

pub struct RestorePlan {
    pub chains: Vec<Chain>,
    pub cut: Cut,
    /// The highest value of `databases` in the archive.
    pub databases: u32,
    /// The longest time by which a shard's cut lacks writes before the requested time.
    pub moved_back_ms: i64,
}

/// Returns the backup from which to reach `until_ms`, and the chains that follow it.
pub fn choose_backup(
    store: &dyn BackupStore,
    name: Option<&str>,
    history: Option<&str>,
    until_ms: i64,
) -> Result<(BackupManifest, Vec<Chain>)> {
    // The chosen server may have restarted since, so its present ID appears only in later segments.
    let (last_ms, mut lineage) = (history.map_or(until_ms, |_| i64::MAX), Lineage::default());
    lineage.add_segments(&segment::list(store, until_ms..=last_ms, Some(0))?);
    let (mut newest, mut tried) = (None, 0);
    for found in catalog::names(store)?
        .iter()
        .filter(|found| name.is_none_or(|name| name == *found))
    {
        let is_earlier =
            |manifest: &BackupManifest| manifest.log_time_ms().is_some_and(|time_ms| time_ms <= until_ms);
        let Some(manifest) = readable_manifest(store, found).filter(is_earlier) else {
            continue;
        };
        let segments = segment::list(store, manifest.time * 1000..=until_ms, None)?;
        lineage.add_segments(&segments);
        let chains = if let Some(choice) = history {
            let id = lineage.find(choice, until_ms)?;
            match chain::of_history(&manifest, segments, &lineage, id, until_ms) {
                Some(chain) => vec![chain],
                None => continue,
            }
        } else {
            lineage.check_one_primary(until_ms)?;
            chain::of_all_shards(&manifest, &segments, until_ms)
        };
        if !chains.iter().any(Chain::has_gap) {
            return Ok((manifest, chains));
        }
        newest.get_or_insert((manifest, chains));
        tried += 1;
        if tried == MAX_TRIED_BACKUPS {
            break;
        }
    }
    newest.ok_or_else(|| {
        let of_history = history.map(|choice| format!(" of history {choice}")).unwrap_or_default();
        failed(format!(
            "no suitable backup{of_history} was taken before {} with backup-log-interval set on all nodes; see 'holdfast backup list'",
            format_time(until_ms)
        ))
    })
}

impl RestorePlan {
    pub fn new(
        source: &Source,
        manifest: &BackupManifest,
        mut chains: Vec<Chain>,
        until_ms: i64,
    ) -> Result<Self> {
        chains.sort_by_key(Chain::end_ms);
        if let Some(first) = chains.first().filter(|_| chains.iter().all(Chain::has_gap)) {
            return Err(failed(gap_error(first)));
        }
        report(&format!("Checking the log after backup {}", manifest.name));
        let mut plan = Self {
            chains: Vec::new(),
            cut: Cut::default(),
            databases: 1,
            moved_back_ms: 0,
        };
        for chain in chains {
            plan.add(source, manifest, chain, until_ms)?;
        }
        if plan.databases > MAX_DATABASES {
            return Err(failed(format!(
                "the archive has more than {MAX_DATABASES} databases"
            )));
        }
        let times = |cut: &Cut| {
            cut.shards
                .values()
                .map(|shard| shard.last().mark.time_ms)
                .collect::<Vec<_>>()
        };
        let before = times(&plan.cut);
        plan.cut.settle()?;
        plan.moved_back_ms = before
            .iter()
            .zip(times(&plan.cut))
            .map(|(before, after)| before - after)
            .fold(plan.moved_back_ms, i64::max);
        let stops = plan
            .cut
            .shards
            .values()
            .map(ShardCut::last)
            .filter(|stop| !stop.slots.is_empty());
        let reached_ms = stops.map(|stop| stop.mark.time_ms).fold(until_ms, i64::min);
        report(&format!(
            "The restore has all writes up to {}",
            format_time(reached_ms)
        ));
        Ok(plan)
    }

    /// Returns the definitions at the cut, or `None` if they are those of the backup.
    pub fn definitions(&self, source: &Source) -> Result<Option<Definitions>> {
        let stops = self
            .cut
            .shards
            .values()
            .map(ShardCut::last)
            .filter(|stop| !stop.slots.is_empty());
        let segment = stops
            .max_by_key(|stop| stop.mark.time_ms)
            .and_then(|stop| stop.segment.as_ref());
        segment
            .map(|segment| Ok(source.read_segment(segment)?.0.definitions))
            .transpose()
    }

    fn add(&mut self, source: &Source, manifest: &BackupManifest, chain: Chain, until_ms: i64) -> Result<()> {
        let base = chain.base;
        let mut shard = ShardCut::new(Stop {
            mark: Mark {
                time_ms: base.time_ms,
                offset: base.offset,
            },
            slots: Rc::new(
                manifest
                    .file_of(base.shard)
                    .map(BackupFile::slot_set)
                    .unwrap_or_default(),
            ),
            segment: None,
        });
        self.databases = self.databases.max(base.databases);
        let (mut is_past, mut has_writes) = (false, false);
        log::read(source, &chain, chain.end(), "Checking", |item| {
            match item {
                LogItem::Piece(segment, header) => {
                    self.databases = self.databases.max(header.databases);
                    let slots = SlotSet::from_ranges(header.slots)
                        .ok_or_else(|| failed("a segment has invalid slots"))?;
                    let (slots, segment) = (Rc::new(slots), Some(Rc::new(segment)));
                    for mark in header.marks {
                        if !is_past && mark.time_ms > until_ms {
                            // Marks are missing after a stall or a jump of the clock. Between two primaries, nothing was written.
                            let last = shard.last();
                            let history = last
                                .segment
                                .as_ref()
                                .map_or(base.history, |segment| segment.name.history);
                            if !last.slots.is_empty()
                                && (mark.offset > last.mark.offset || history == header.name.history)
                            {
                                self.moved_back_ms =
                                    self.moved_back_ms.max(until_ms.saturating_sub(last.mark.time_ms));
                            }
                        }
                        is_past |= mark.time_ms > until_ms;
                        if !is_past {
                            shard.push(Stop {
                                mark,
                                slots: Rc::clone(&slots),
                                segment: segment.clone(),
                            });
                        }
                    }
                }
                LogItem::Write(..) => has_writes = true,
                LogItem::End(block, record) => {
                    if let Some(record) = record {
                        self.cut.note(base.shard, &block, &record, has_writes);
                    }
                    has_writes = false;
                }
            }
            Ok(())
        })?;
        if chain.has_gap() && !is_past {
            self.cut.gaps.push((base.shard, gap_error(&chain)));
        }
        self.cut.shards.insert(base.shard, shard);
        self.chains.push(chain);
        Ok(())
    }
}

fn gap_error(chain: &Chain) -> String {
    let other = match chain.is_interrupted() {
        true => "or a time after the next backup",
        false => "or wait for backup-log-interval if the server still runs",
    };
    format!(
        "{}. Nothing was restored. Use --until {}, {other}",
        chain.describe_end(),
        format_time(chain.end_ms())
    )
}
