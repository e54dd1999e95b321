//! Notices when the machine keeps the nodes from running. A stall explains an outage, and extends every time limit. It
//! explains a loss only through a failover that it may have caused.

use std::collections::HashMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;

use super::session::lock;
use crate::wait::{MAX_EXTENSION, run_queue_waits};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(300);
/// A delay of this length within one sample is a stall. It is less than a node's shortest timeout.
const MIN_STALL: Duration = Duration::from_millis(180);

/// The stalls of one run.
#[derive(Default)]
pub(super) struct Stalls {
    /// The nodes' process IDs.
    pub processes: Mutex<Vec<u32>>,
    /// Total length of the samples that had a stall, in ms.
    total_ms: AtomicU64,
    /// When the current sample began. A stall that still lasts is not in `total_ms` yet.
    sample_began: Mutex<Option<Instant>>,
    is_stopped: AtomicBool,
}

/// Measures time without the stalls.
#[derive(Clone, Copy)]
pub(super) struct Stopwatch {
    started: Instant,
    stalled_ms: u64,
}

impl Stalls {
    /// Samples until [`Stalls::stop`]: the lateness of this thread, the time of an fsync, and the time for which the nodes'
    /// threads waited for a core.
    pub fn watch(&self) -> Result<()> {
        let (probe, mut waits) = (tempfile::tempfile()?, HashMap::new());
        while !self.is_stopped.load(Ordering::Relaxed) {
            let began = Instant::now();
            *lock(&self.sample_began) = Some(began);
            std::thread::sleep(SAMPLE_INTERVAL);
            sync(&probe);
            let lateness = began.elapsed().saturating_sub(SAMPLE_INTERVAL);
            let earlier = std::mem::replace(&mut waits, self.run_queue_waits());
            let longest_wait = waits
                .iter()
                .filter_map(|(thread, wait)| wait.checked_sub(*earlier.get(thread)?))
                .max();
            if lateness.max(longest_wait.unwrap_or_default()) >= MIN_STALL {
                self.total_ms
                    .fetch_add(began.elapsed().as_millis() as u64, Ordering::Relaxed);
            }
        }
        Ok(())
    }

    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    pub fn stopwatch(&self) -> Stopwatch {
        Stopwatch {
            started: Instant::now(),
            stalled_ms: self.total_ms.load(Ordering::Relaxed),
        }
    }

    /// Returns the length of the stalls since a stopwatch was started.
    pub fn since(&self, stopwatch: Stopwatch) -> Duration {
        Duration::from_millis(self.total_ms.load(Ordering::Relaxed) - stopwatch.stalled_ms)
    }

    pub fn has_exceeded(&self, stopwatch: Stopwatch, limit: Duration) -> bool {
        let unfinished = lock(&self.sample_began)
            .map(|began| began.elapsed())
            .unwrap_or_default();
        stopwatch.started.elapsed() > (limit + self.since(stopwatch) + unfinished).min(limit * MAX_EXTENSION)
    }

    /// Returns the total time for which each thread of the nodes has waited for a core.
    fn run_queue_waits(&self) -> HashMap<PathBuf, Duration> {
        let processes = lock(&self.processes).clone();
        processes.into_iter().flat_map(run_queue_waits).collect()
    }
}

fn sync(probe: &File) {
    let _a_full_disk_is_no_stall = probe.write_all_at(b"x", 0).and_then(|()| probe.sync_all());
}
