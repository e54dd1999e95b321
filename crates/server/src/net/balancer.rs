//! Chooses how many event loops serve the connections (ADR 0088).
//!
//! Must not know: connections, commands.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use holdfast_base_threads::lanes::Lanes;
use holdfast_base_threads::pool::CHECK_INTERVAL;

/// Minimum time between two decisions.
const PERIOD: Duration = Duration::from_millis(40);
/// The number of loops doubles when one is busy for this share of the time. Its queue grows quickly from there on.
const HIGH_LOAD: f64 = 0.75;
/// The number halves when no loop would then be busy for more than this share of the time.
const LOW_LOAD: f64 = 0.5;
/// Cores are short if the threads wait for one for this share of the time that they run.
const SHORTAGE_WAIT: f64 = 0.2;
/// One thread does the work of two that together use this many cores, because it sleeps less and has larger batches.
const MERGEABLE_CORES: f64 = 1.15;
/// Time before more loops are tried again, after they have found no free cores.
const SPREAD_RETRY_DELAY: Duration = Duration::from_millis(500);
/// Loops that were merged for lack of cores part again if they get less than this share of their earlier CPU time.
const MIN_KEPT_CORES: f64 = 0.65;
/// Time before such loops are merged again.
const MERGE_RETRY_DELAY: Duration = Duration::from_secs(2);

/// Measures the worker threads.
#[derive(Debug)]
pub(super) struct Balancer {
    /// Each thread's scheduler statistics, and their last values. See [`read_times`].
    threads: Vec<(File, [u64; 2])>,
    period_began: Instant,
    /// The sum of [`Lanes::running_loops`] over the checks of this period.
    running_samples: u32,
    no_spreading_before: Instant,
    no_merging_before: Instant,
    /// The cores that the threads used in the previous period, if that ended with a merge for lack of cores.
    cores_before_merge: Option<f64>,
}

/// The shares of a period for which a thread has run, and has waited for a core.
#[derive(Clone, Copy, Debug)]
struct ThreadLoad {
    running: f64,
    waiting: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Balanced,
    Overloaded,
    Underused,
    /// The threads take turns on the cores, so fewer would get as much done.
    ShortOfCores,
}

impl Balancer {
    pub(super) fn new() -> Self {
        Self {
            threads: Vec::new(),
            period_began: Instant::now(),
            running_samples: 0,
            no_spreading_before: Instant::now(),
            no_merging_before: Instant::now(),
            cores_before_merge: None,
        }
    }

    /// Includes the calling thread in the measurements.
    pub(super) fn add_this_thread(&mut self) {
        if let Ok(file) = File::open("/proc/thread-self/schedstat") {
            self.threads.push((file, [0; 2]));
        }
    }

    /// Takes a sample, and sets the number of active loops at the end of a period. Call this once per [`CHECK_INTERVAL`].
    pub(super) fn check(&mut self, lanes: &Lanes, uses_all_loops: bool) {
        let (now, active) = (Instant::now(), lanes.active_loops());
        if lanes.count() == 1 {
            return;
        }
        self.running_samples += lanes.running_loops() as u32;
        let elapsed = now - self.period_began;
        if elapsed < PERIOD {
            return;
        }
        self.period_began = now;
        let busy_loops =
            (CHECK_INTERVAL * std::mem::take(&mut self.running_samples)).div_duration_f64(elapsed);
        match self.measure(elapsed) {
            _ if uses_all_loops => lanes.use_all_loops(),
            Some(loads) => lanes.begin_period(self.decide(&loads, busy_loops, active, now)),
            None => lanes.begin_period(lanes.count()),
        }
    }

    /// Returns the number of loops for the next period. For the arguments, see [`judge`].
    fn decide(&mut self, threads: &[ThreadLoad], busy_loops: f64, active: usize, now: Instant) -> usize {
        let cores: f64 = threads.iter().map(|thread| thread.running).sum();
        // Beside other busy programs, fewer threads just get a smaller part of the machine.
        if self
            .cores_before_merge
            .take()
            .is_some_and(|before| cores < MIN_KEPT_CORES * before)
            && lacks_cores(threads)
        {
            (self.no_merging_before, self.no_spreading_before) = (now + MERGE_RETRY_DELAY, now);
            return 2 * active;
        }
        match judge(threads, busy_loops, active) {
            Verdict::Underused => active.div_ceil(2),
            Verdict::ShortOfCores if now >= self.no_merging_before => {
                (self.cores_before_merge, self.no_spreading_before) = (Some(cores), now + SPREAD_RETRY_DELAY);
                active.div_ceil(2)
            }
            Verdict::Overloaded if now >= self.no_spreading_before => 2 * active,
            Verdict::ShortOfCores if is_overloaded(threads, busy_loops, active) => 2 * active,
            Verdict::Overloaded | Verdict::ShortOfCores | Verdict::Balanced => active,
        }
    }

    /// Returns the loads since the last call, or `None` if the system keeps no statistics.
    fn measure(&mut self, elapsed: Duration) -> Option<Vec<ThreadLoad>> {
        let mut loads = Vec::new();
        for (file, before) in &mut self.threads {
            let times = read_times(file)?;
            let [running, waiting] = [0, 1].map(|at| {
                Duration::from_nanos(times[at].saturating_sub(before[at])).div_duration_f64(elapsed)
            });
            loads.push(ThreadLoad { running, waiting });
            *before = times;
        }
        self.threads
            .iter()
            .any(|(_, times)| *times != [0; 2])
            .then_some(loads)
    }
}

/// Returns the time for which a thread has run, and has waited for a core, in ns (Linux, `sched-stats.rst`).
fn read_times(file: &File) -> Option<[u64; 2]> {
    let mut text = [0; 80];
    let len = file.read_at(&mut text, 0).ok()?;
    let mut numbers = str::from_utf8(&text[..len]).ok()?.split(' ').map(str::parse);
    Some([numbers.next()?.ok()?, numbers.next()?.ok()?])
}

/// Judges a period with `active` loops. `busy_loops` is the average number that were inside a task. Unlike `threads`, it
/// includes waits for a disk, and follows a loop from thread to thread.
fn judge(threads: &[ThreadLoad], busy_loops: f64, active: usize) -> Verdict {
    let fewer = active.div_ceil(2) as f64;
    // The highest value that one of half as many loops could get.
    let merged = |value: fn(&ThreadLoad) -> f64| {
        let mut values = Vec::from_iter(threads.iter().map(value));
        values.sort_by(|a, b| b.total_cmp(a));
        f64::max(values.iter().take(2).sum(), values.iter().sum::<f64>() / fewer)
    };
    if active > 1 && merged(ThreadLoad::demand).max(busy_loops / fewer) <= LOW_LOAD {
        Verdict::Underused
    } else if active > 1 && lacks_cores(threads) && merged(|thread| thread.running) <= MERGEABLE_CORES {
        Verdict::ShortOfCores
    } else if is_overloaded(threads, busy_loops, active) {
        Verdict::Overloaded
    } else {
        Verdict::Balanced
    }
}

fn is_overloaded(threads: &[ThreadLoad], busy_loops: f64, active: usize) -> bool {
    busy_loops / active as f64 >= HIGH_LOAD || threads.iter().any(|thread| thread.demand() >= HIGH_LOAD)
}

fn lacks_cores(threads: &[ThreadLoad]) -> bool {
    let total = |value: fn(&ThreadLoad) -> f64| threads.iter().map(value).sum::<f64>();
    total(|thread| thread.waiting) > SHORTAGE_WAIT * total(|thread| thread.running)
}

impl ThreadLoad {
    fn demand(&self) -> f64 {
        self.running + self.waiting
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::*;
    use super::*;

    #[test]
    fn a_server_beside_busy_programs_keeps_its_part_of_the_machine() {
        let (mut balancer, mut active, began) = (Balancer::new(), 1, Instant::now());
        let half_a_core = ThreadLoad {
            running: 0.5,
            waiting: 0.5,
        };
        let mut sum = 0;
        for period in 0..200 {
            active = balancer
                .decide(
                    &vec![half_a_core; active],
                    active as f64,
                    active,
                    began + period * PERIOD,
                )
                .min(64);
            sum += active;
        }
        assert!(sum > 60 * 200, "{sum}");
    }

    #[test]
    fn loops_are_added_under_load_and_kept_only_while_they_help() {
        for (case, active, threads, busy_loops, expected) in [
            ("moderate load", 1, vec![(0.6, 0.0)], 0.5, Balanced),
            ("high load", 1, vec![(0.8, 0.0)], 0.7, Overloaded),
            (
                "the same load on two loops",
                2,
                vec![(0.45, 0.01); 2],
                0.7,
                Balanced,
            ),
            ("the load has fallen", 8, vec![(0.2, 0.0); 8], 1.0, Underused),
            ("one busy client", 8, vec![(0.6, 0.0)], 0.5, Balanced),
            ("waits for a disk", 2, vec![(0.1, 0.0); 2], 1.9, Overloaded),
            (
                "the clients need one of two cores",
                2,
                vec![(0.5, 0.3); 2],
                1.2,
                ShortOfCores,
            ),
            (
                "the clients need half a core",
                2,
                vec![(0.75, 0.2); 2],
                1.8,
                Overloaded,
            ),
            (
                "slow commands on standby threads",
                2,
                vec![(0.2, 0.8); 10],
                2.0,
                Overloaded,
            ),
        ] {
            let threads = Vec::from_iter(
                threads
                    .into_iter()
                    .map(|(running, waiting)| ThreadLoad { running, waiting }),
            );
            assert_eq!(judge(&threads, busy_loops, active), expected, "{case}");
        }
    }
}
