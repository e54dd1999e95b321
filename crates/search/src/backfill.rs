//! Adds the existing keys to an index, in steps that each lock one stripe briefly.
//!
//! The scan starts after the index is published. Both the scan and the write listener index a key under its stripe's
//! lock, so they can run in any order. A write that began before the index was published ends before its stripe is
//! scanned.
//!
//! After the scan of a partition, further steps complete its saved graphs. They lock no stripe.
//!
//! Must not know: commands.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::{Duration, Instant};

use holdfast_engine::Engine;
use holdfast_engine::cold::command::read_keys;
use holdfast_engine::wait::WaitReason;
use holdfast_engine::worker::Worker;
use holdfast_search_index::RestoreStep;
use holdfast_storage::cold::{ColdError, ColdRef};
use holdfast_storage::keyspace::Locked;
use parking_lot::Mutex;

use crate::catalog::SearchCatalog;
use crate::jobs::{JobProgress, SearchJob, SearchJobs};
use crate::keeper::CatalogKeeper;
use crate::live::{INDEXED_DB, LiveIndex, find_entry, key_budget};
use crate::progress::StripeCursor;

/// Time limit for one step, which holds a stripe's lock. A step always finishes its current key.
const STEP_TIME: Duration = Duration::from_micros(250);
/// Maximum number of keys in a "small" database, which FT.CREATE tries to index completely before it replies.
const SMALL_DATABASE_KEYS: usize = 10_000;
/// Time limit for scanning a small database inside a command.
const SMALL_SCAN_TIME: Duration = Duration::from_millis(250);
/// Time limit for scanning a larger database inside a command. It is enough if few keys match the index's prefixes.
const LARGE_SCAN_TIME: Duration = Duration::from_millis(10);
/// Interval between progress lines in the log.
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The scan of the stripes of one partition.
#[derive(Debug)]
struct PartitionScan {
    keeper: Weak<CatalogKeeper>,
    index: Arc<LiveIndex>,
    partition: usize,
}

/// Starts the scan of an index in the background.
pub(crate) fn start(
    engine: &Arc<Engine>,
    keeper: &Weak<CatalogKeeper>,
    jobs: &Arc<SearchJobs>,
    index: &Arc<LiveIndex>,
) {
    for partition in 0..index.build.cursors.len() {
        let (keeper, index) = (Weak::clone(keeper), Arc::clone(index));
        jobs.add(
            engine,
            PartitionScan {
                keeper,
                index,
                partition,
            },
        );
    }
}

/// Helps with the scan on the calling thread for a short time, so that a small index is complete on return. The caller
/// must either pass the locks on all stripes in `held`, or hold no stripe lock.
pub(crate) fn assist(engine: &Engine, catalog: &SearchCatalog, index: &LiveIndex, held: Option<&Locked<'_>>) {
    if index.build.is_complete() || engine.is_loading() {
        return;
    }
    let is_small = is_small(engine, held);
    let end = Instant::now()
        + if is_small {
            SMALL_SCAN_TIME
        } else {
            LARGE_SCAN_TIME
        };
    let maxmemory = engine.config.maxmemory();
    for partition in 0..index.build.cursors.len() {
        // Installing a large graph takes too long for a command.
        while Instant::now() < end
            && (is_small || !index.documents().is_restoring(partition))
            && !is_memory_full(engine, maxmemory)
            && step(engine, catalog, index, partition, held) == JobProgress::Running
        {}
    }
}

impl SearchJob for PartitionScan {
    fn step(&mut self, w: &mut Worker) -> JobProgress {
        let (engine, build) = (w.engine_handle(), &self.index.build);
        if build.is_cancelled.load(Relaxed) || build.is_partition_complete(self.partition) {
            return JobProgress::Done;
        }
        let Some(keeper) = self.keeper.upgrade() else {
            return JobProgress::Done;
        };
        // Keys loaded from a snapshot bypass the write listener, so the scan must wait until loading has finished.
        if engine.is_loading() {
            build.note_waiting(self.partition);
            return JobProgress::Waiting;
        }
        let must_pause = is_memory_full(&engine, w.settings.maxmemory) && !engine.make_room(w);
        if build.is_paused.swap(must_pause, Relaxed) != must_pause && must_pause {
            let name = &self.index.definition.name;
            tracing::warn!("Building search index {name} is paused, because used memory > 'maxmemory'");
        }
        if must_pause {
            build.note_waiting(self.partition);
            return JobProgress::Waiting;
        }
        step(&engine, &keeper.catalog(), &self.index, self.partition, None)
    }
}

pub(crate) fn is_memory_full(engine: &Engine, maxmemory: u64) -> bool {
    maxmemory > 0 && !engine.ignores_maxmemory() && engine.lacks_room(maxmemory)
}

fn is_small(engine: &Engine, held: Option<&Locked<'_>>) -> bool {
    let mut keys = 0;
    (0..engine.keyspace.stripe_count() as u16).all(|stripe| {
        keys += with_stripe(engine, held, stripe, |locked| {
            locked.stripe_ref(stripe).dbs[INDEXED_DB as usize].table.len()
        });
        keys <= SMALL_DATABASE_KEYS
    })
}

fn with_stripe<R>(
    engine: &Engine,
    held: Option<&Locked<'_>>,
    stripe: u16,
    f: impl FnOnce(&Locked<'_>) -> R,
) -> R {
    match held {
        Some(locked) => f(locked),
        None => f(&engine.keyspace.lock_for_step(stripe)),
    }
}

/// Continues the build in a partition. Several threads may do so at the same time.
fn step(
    engine: &Engine,
    catalog: &SearchCatalog,
    index: &LiveIndex,
    partition: usize,
    held: Option<&Locked<'_>>,
) -> JobProgress {
    let scanned = scan_step(engine, catalog, index, partition, held);
    if scanned == JobProgress::Done && !index.build.is_cancelled.load(Relaxed) {
        return link_step(engine, index, partition);
    }
    scanned
}

/// Indexes the next keys of a partition.
fn scan_step(
    engine: &Engine,
    catalog: &SearchCatalog,
    index: &LiveIndex,
    partition: usize,
    held: Option<&Locked<'_>>,
) -> JobProgress {
    let build = &index.build;
    let Some(stripe) = build.cursors[partition].lock().stripe else {
        return JobProgress::Done;
    };
    let reads_ahead = held.is_none() && engine.cold.tier.has_disk();
    if reads_ahead {
        read_next_values(engine, &build.cursors[partition]);
    }
    with_stripe(engine, held, stripe, |locked| {
        // Check under the stripe's lock, so that a cancelled scan cannot overwrite a document from a newer index
        // version.
        if build.is_cancelled.load(Relaxed) {
            return JobProgress::Done;
        }
        let mut cursor = build.cursors[partition].lock();
        if cursor.stripe != Some(stripe) {
            return JobProgress::Running;
        }
        let end = Instant::now() + STEP_TIME;
        cursor.refill(&locked.stripe_ref(stripe).dbs[INDEXED_DB as usize].table, |key| {
            index.has_prefix_of(key)
        });
        while let Some(key) = cursor.keys.pop() {
            // Wait for the disk without the lock if possible. Only a damaged value is given up, because other errors may pass.
            let on_disk = locked.value_on_disk(INDEXED_DB, &key);
            let read = on_disk.and_then(ColdRef::start_read);
            let status = read.as_ref().map(|read| {
                if reads_ahead {
                    read.status()
                } else {
                    Poll::Ready(read.wait())
                }
            });
            if !matches!(status, None | Some(Poll::Ready(Ok(()) | Err(ColdError::Damaged)))) {
                cursor.keys.push(key);
                cursor.reads.extend(read.filter(|_| reads_ahead));
                return if reads_ahead {
                    JobProgress::Running
                } else {
                    JobProgress::Waiting
                };
            }
            let hash = engine.keyspace.hash(&key);
            let max_bytes = key_budget(engine.command_memory_limit(), catalog.indexes_for(&key).count());
            let commit = index.documents().begin_commit(hash.slot);
            index.update(
                &commit,
                &key,
                hash.slot,
                find_entry(locked, &key, hash),
                max_bytes,
            );
            if Instant::now() >= end {
                break;
            }
        }
        if cursor.keys.is_empty() {
            cursor.reads = Vec::new();
        }
        if !cursor.advance() {
            return JobProgress::Running;
        }
        build.finish_stripe(partition);
        cursor.stripe.map_or(JobProgress::Done, |_| JobProgress::Running)
    })
}

/// Reads the values of the next keys of a scan from disk. The caller must hold no locks.
fn read_next_values(engine: &Engine, cursor: &Mutex<StripeCursor>) {
    const RETRY_DELAY: Duration = Duration::from_millis(100);
    let keys = cursor.lock().keys.clone();
    let mut reads = read_keys(engine, INDEXED_DB, keys.iter().rev().map(|key| &**key));
    let count = reads.len();
    reads.retain(|read| {
        !matches!(
            read.status(),
            Poll::Ready(Err(ColdError::Io(_) | ColdError::Timeout))
        )
    });
    let has_failed = reads.len() < count;
    cursor.lock().reads = reads;
    if has_failed {
        std::thread::sleep(RETRY_DELAY);
    }
}

/// Continues to restore the graphs of a partition whose scan has ended.
fn link_step(engine: &Engine, index: &LiveIndex, partition: usize) -> JobProgress {
    let (name, build) = (&index.definition.name, &index.build);
    match index
        .documents()
        .continue_restore(partition, Instant::now() + STEP_TIME)
    {
        RestoreStep::Installed(count) => _ = index.contents.restored_vectors.fetch_add(count as u64, Relaxed),
        RestoreStep::Rejected(field, error) => tracing::warn!(
            "Ignoring a saved graph of field {field} in search index {name}, because {error}. Its vectors are \
             inserted again"
        ),
        RestoreStep::Remaining(work) => {
            if build.note_linking(partition, work) {
                let seconds = build.began.elapsed().as_secs_f64();
                let restored_vectors = Some(index.contents.restored_vectors.load(Relaxed)).filter(|&n| n > 0);
                tracing::info!(
                    restored_vectors,
                    "Search index {name} is built: {seconds:.3} seconds"
                );
                engine.waits.wake(WaitReason::Index);
            }
            if work == 0 {
                return JobProgress::Done;
            }
        }
    }
    JobProgress::Running
}

/// Logs the progress of a long build. Called periodically.
pub(crate) fn log_progress(index: &LiveIndex) {
    let build = &index.build;
    if build.eta_s().is_none() {
        return;
    }
    let mut logged_at = build.logged_at.lock();
    if logged_at.elapsed() >= PROGRESS_LOG_INTERVAL {
        *logged_at = Instant::now();
        tracing::info!(
            "Building search index {}: {}",
            index.definition.name,
            build.describe()
        );
    }
}
