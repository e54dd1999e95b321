//! HOTKEYS: on-demand tracking of the keys that cost the most time and bytes.
//!
//! Each metric has a table of keys and their costs. When a table grows too large, its cheapest keys are dropped. If the
//! user asked for the top N keys, the table keeps N times [`TRACKED_PER_REQUESTED_KEY`].
//!
//! When a key is added to the table, its earlier cost is unknown, because the key may have been dropped before. As in
//! the Space-Saving algorithm, its counter starts at the highest cost of any dropped key. This finds even the keys that
//! become hot late. As a result, a reported cost can be too high, but never too low.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Ratio of tracked keys to reported keys. For example, reporting the 10 hottest keys requires tracking 200 keys.
const TRACKED_PER_REQUESTED_KEY: usize = 20;
/// Maximum number of hot keys that HOTKEYS START can be asked to report.
pub const MAX_REQUESTED_KEYS: u64 = 64;

/// The options of HOTKEYS START.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// Whether to track execution time.
    pub cpu: bool,
    /// Whether to track request and reply bytes.
    pub net: bool,
    /// Number of keys to report per metric.
    pub count: u64,
    /// How long to track.
    pub duration: Option<Duration>,
    /// Sampling ratio: one in `sample` commands is counted.
    pub sample: u64,
    /// Sorted slots to track. Empty means all slots.
    pub slots: Vec<u16>,
}

/// The cost of one command.
#[derive(Clone, Copy, Debug)]
pub struct Cost {
    /// Execution time in ns.
    pub nanos: u64,
    /// Bytes of the command and of its reply.
    pub bytes: u64,
}

/// The most expensive keys for one metric.
#[derive(Debug, Default)]
struct Top {
    costs: HashMap<Box<[u8]>, u64>,
    /// An upper bound on the cost of any key that is not in `costs`. It is the initial cost of each newly added key.
    floor: u64,
}

impl Top {
    fn add(&mut self, key: &[u8], cost: u64, kept: usize) {
        match self.costs.get_mut(key) {
            Some(sum) => *sum = sum.saturating_add(cost),
            None => {
                self.costs.insert(key.into(), self.floor.saturating_add(cost));
            }
        }
        if self.costs.len() >= 2 * kept {
            let mut costs: Vec<u64> = self.costs.values().copied().collect();
            let (_, least, _) = costs.select_nth_unstable_by(kept - 1, |a, b| b.cmp(a));
            let least = *least;
            // Several keys can tie at the cutoff cost, `least`. Keep only as many of them as fit. Otherwise the table
            // would never shrink if all keys had the same cost.
            let mut room = kept - costs.iter().filter(|cost| **cost > least).count();
            let mut floor = 0;
            self.costs.retain(|_, cost| {
                if *cost > least {
                    return true;
                }
                let stays = *cost == least && room > 0;
                if stays {
                    room -= 1;
                } else {
                    floor = floor.max(*cost);
                }
                stays
            });
            self.floor = floor;
        }
    }

    fn most_expensive(&self, count: u64) -> Vec<(Box<[u8]>, u64)> {
        let mut keys: Vec<_> = self
            .costs
            .iter()
            .map(|(key, cost)| (key.clone(), *cost))
            .collect();
        keys.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
        keys.truncate(count as usize);
        keys
    }
}

/// A tracking session, running or finished.
#[derive(Debug)]
struct HotKeysSession {
    request: Request,
    began: Instant,
    began_ms: i64,
    ended: Option<Duration>,
    /// The process's (user, system) CPU time at the start of tracking, in ms.
    cpu_at: (u64, u64),
    cpu_ended: Option<(u64, u64)>,
    seen: u64,
    all: Totals,
    selected: Totals,
    sampled: Totals,
    cpu: Top,
    net: Top,
}

/// The total cost of a set of commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Execution time in ns.
    pub nanos: u64,
    /// Bytes of commands and replies.
    pub bytes: u64,
}

impl Totals {
    fn add(&mut self, cost: Cost) {
        self.nanos = self.nanos.saturating_add(cost.nanos);
        self.bytes = self.bytes.saturating_add(cost.bytes);
    }
}

/// The result of HOTKEYS GET.
#[derive(Clone, Debug)]
pub struct Report {
    /// True if tracking is still running.
    pub active: bool,
    /// The options that tracking was started with.
    pub request: Request,
    /// Totals for all commands that have keys.
    pub all: Totals,
    /// Totals for commands on the selected slots.
    pub selected: Totals,
    /// Totals for sampled commands.
    pub sampled: Totals,
    /// Start of tracking, as Unix time in ms.
    pub began_ms: i64,
    /// Time spent tracking.
    pub duration: Duration,
    /// User and system CPU time of the process during tracking, in ms.
    pub cpu_ms: (u64, u64),
    /// Keys and their time in ns, most expensive first.
    pub by_cpu: Vec<(Box<[u8]>, u64)>,
    /// Keys with their network traffic in bytes (requests plus replies), highest first.
    pub by_net: Vec<(Box<[u8]>, u64)>,
}

/// The server's tracking session. There is at most one.
#[derive(Debug, Default)]
pub struct HotKeys(Mutex<Option<HotKeysSession>>);

impl HotKeys {
    /// Starts tracking. Returns `false` if it is already running. `cpu` is the process's user and system CPU time in
    /// ms.
    pub fn start(&self, request: Request, now_ms: i64, cpu: (u64, u64)) -> bool {
        let mut tracking = self.0.lock();
        if tracking.as_mut().is_some_and(|t| t.is_active(cpu)) {
            return false;
        }
        *tracking = Some(HotKeysSession {
            request,
            began: Instant::now(),
            began_ms: now_ms,
            ended: None,
            cpu_at: cpu,
            cpu_ended: None,
            seen: 0,
            all: Totals::default(),
            selected: Totals::default(),
            sampled: Totals::default(),
            cpu: Top::default(),
            net: Top::default(),
        });
        true
    }

    /// Stops tracking and keeps the results. Returns `false` if it was not running.
    pub fn stop(&self, cpu: (u64, u64)) -> bool {
        let mut tracking = self.0.lock();
        match tracking.as_mut().filter(|t| t.ended.is_none()) {
            Some(t) => {
                let was_active = t.is_active(cpu);
                if was_active {
                    t.end(t.began.elapsed(), cpu);
                }
                was_active
            }
            None => false,
        }
    }

    /// Discards the results. Returns `false` if tracking is still running.
    pub fn reset(&self, cpu: (u64, u64)) -> bool {
        let mut tracking = self.0.lock();
        if tracking.as_mut().is_some_and(|t| t.is_active(cpu)) {
            return false;
        }
        *tracking = None;
        true
    }

    /// Returns the results of hot key tracking, or `None` if no tracking session exists.
    pub fn report(&self, cpu: (u64, u64)) -> Option<Report> {
        let mut tracking = self.0.lock();
        let t = tracking.as_mut()?;
        let active = t.is_active(cpu);
        let end = t.cpu_ended.unwrap_or(cpu);
        Some(Report {
            active,
            all: t.all,
            selected: t.selected,
            sampled: t.sampled,
            began_ms: t.began_ms,
            duration: t.ended.unwrap_or_else(|| t.began.elapsed()),
            cpu_ms: (end.0.saturating_sub(t.cpu_at.0), end.1.saturating_sub(t.cpu_at.1)),
            by_cpu: t.cpu.most_expensive(t.request.count),
            by_net: t.net.most_expensive(t.request.count),
            request: t.request.clone(),
        })
    }

    /// Returns `true` while commands must be reported to the tracker.
    pub fn is_running(&self) -> bool {
        self.0.lock().as_ref().is_some_and(|t| t.ended.is_none())
    }

    /// Records a command and splits its cost among `keys`, which are (key, slot) pairs. `cpu` returns the process's
    /// user and system CPU time in ms. Returns `false` if tracking has ended.
    pub fn add(&self, cost: Cost, keys: &[(&[u8], u16)], cpu: impl FnOnce() -> (u64, u64)) -> bool {
        let mut tracking = self.0.lock();
        let Some(t) = tracking.as_mut().filter(|t| t.ended.is_none()) else {
            return false;
        };
        if let Some(duration) = t
            .request
            .duration
            .filter(|duration| t.began.elapsed() >= *duration)
        {
            t.end(duration, cpu());
            return false;
        }
        t.count(cost, keys);
        true
    }
}

impl HotKeysSession {
    fn count(&mut self, cost: Cost, keys: &[(&[u8], u16)]) {
        if keys.is_empty() {
            return;
        }
        self.all.add(cost);
        let slots = &self.request.slots;
        let wanted = |slot: &u16| slots.is_empty() || slots.binary_search(slot).is_ok();
        if !keys.iter().any(|(_, slot)| wanted(slot)) {
            return;
        }
        self.selected.add(cost);
        self.seen += 1;
        if !self.seen.is_multiple_of(self.request.sample.max(1)) {
            return;
        }
        self.sampled.add(cost);
        let kept = self.request.count as usize * TRACKED_PER_REQUESTED_KEY;
        let share = keys.len() as u64;
        for (key, _) in keys {
            if self.request.cpu {
                self.cpu.add(key, cost.nanos / share, kept);
            }
            if self.request.net {
                self.net.add(key, cost.bytes / share, kept);
            }
        }
    }

    /// Stops tracking if its duration has elapsed. Returns `true` if it is still running.
    fn is_active(&mut self, cpu: (u64, u64)) -> bool {
        if self.ended.is_none()
            && let Some(duration) = self.request.duration
            && self.began.elapsed() >= duration
        {
            self.end(duration, cpu);
        }
        self.ended.is_none()
    }

    fn end(&mut self, after: Duration, cpu: (u64, u64)) {
        self.ended = Some(after);
        self.cpu_ended = Some(cpu);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_with_equal_costs_do_not_displace_the_hottest() {
        for hot in 0..50 {
            let mut top = Top::default();
            top.add(&[hot], 1000, 8);
            for cold in 100..115 {
                top.add(&[cold], 1, 8);
            }
            assert_eq!(top.most_expensive(1), [(Box::from([hot]), 1000)]);
        }
    }

    fn request(count: u64) -> Request {
        Request {
            cpu: true,
            net: true,
            count,
            sample: 1,
            ..Request::default()
        }
    }

    #[test]
    fn finds_the_hottest_keys_among_many() {
        let hot = HotKeys::default();
        assert!(hot.start(request(2), 0, (0, 0)));
        for i in 0..10_000u32 {
            let cold = format!("cold:{i}");
            hot.add(Cost { nanos: 10, bytes: 1 }, &[(cold.as_bytes(), 1)], || (0, 0));
            if i % 10 == 0 {
                hot.add(Cost { nanos: 100, bytes: 1 }, &[(b"slow", 2)], || (0, 0));
                hot.add(
                    Cost {
                        nanos: 1,
                        bytes: 1000,
                    },
                    &[(b"large", 3)],
                    || (0, 0),
                );
            }
        }
        let report = hot.report((7, 3)).unwrap();
        assert_eq!(&*report.by_cpu[0].0, b"slow");
        assert_eq!(&*report.by_net[0].0, b"large");
        assert!(report.by_net[0].1 >= 1_000_000);
        assert_eq!((report.by_cpu.len(), report.cpu_ms), (2, (7, 3)));
        assert_eq!(report.all.bytes, 10_000 + 1_000 + 1_000_000);
        let kept = hot.0.lock().as_ref().map(|t| t.cpu.costs.len()).unwrap();
        assert!(kept <= 2 * 2 * TRACKED_PER_REQUESTED_KEY, "{kept} keys are kept");
    }

    #[test]
    fn slots_and_samples() {
        let hot = HotKeys::default();
        let asked = Request {
            slots: vec![1, 5],
            sample: 2,
            ..request(3)
        };
        assert!(hot.start(asked, 0, (0, 0)));
        let cost = Cost { nanos: 10, bytes: 10 };
        for slot in [1, 5, 2, 1] {
            hot.add(cost, &[(b"k", slot)], || (0, 0));
        }
        hot.add(cost, &[], || (0, 0));
        let report = hot.report((0, 0)).unwrap();
        let nanos = [report.all, report.selected, report.sampled].map(|totals| totals.nanos);
        assert_eq!(nanos, [40, 30, 10]);
    }

    #[test]
    fn tracking_is_exclusive_and_expires() {
        let hot = HotKeys::default();
        assert!(hot.report((0, 0)).is_none());
        assert!(!hot.stop((0, 0)));
        assert!(hot.start(request(1), 0, (0, 0)));
        assert!(!hot.start(request(1), 0, (0, 0)));
        assert!(!hot.reset((0, 0)));
        assert!(hot.stop((0, 0)));
        hot.add(Cost { nanos: 1, bytes: 1 }, &[(b"k", 0)], || (0, 0));
        assert!(hot.report((0, 0)).unwrap().by_cpu.is_empty());
        let short = Request {
            duration: Some(Duration::ZERO),
            ..request(1)
        };
        assert!(hot.start(short, 0, (0, 0)));
        assert!(!hot.report((0, 0)).unwrap().active);
        assert!(hot.reset((0, 0)));
        assert!(hot.report((0, 0)).is_none());
    }
}
