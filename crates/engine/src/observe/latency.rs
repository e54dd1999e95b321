//! LATENCY events: operations that took at least `latency-monitor-threshold` ms, grouped by kind.
//!
//! Source: <https://redis.io/docs/latest/operate/oss_and_stack/management/optimization/latency-monitor/>.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;

/// Maximum number of samples kept per event.
const MAX_SAMPLES: usize = 160;

/// A kind of operation whose latency is monitored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LatencyEvent {
    /// A command that is not flagged `fast`.
    Command,
    /// A command that is flagged `fast`.
    FastCommand,
    /// The execution of a blocked client's command after its key became ready.
    CommandUnblocking,
    /// An active expiry cycle.
    ExpireCycle,
    /// The removal of one expired key.
    ExpireDel,
    /// An eviction cycle.
    EvictionCycle,
    /// The eviction of one key.
    EvictionDel,
}

impl LatencyEvent {
    const ALL: [Self; 7] = [
        Self::Command,
        Self::FastCommand,
        Self::CommandUnblocking,
        Self::ExpireCycle,
        Self::ExpireDel,
        Self::EvictionCycle,
        Self::EvictionDel,
    ];

    /// Returns the event name shown to clients.
    pub fn name(self) -> &'static str {
        match self {
            Self::Command => "command",
            Self::FastCommand => "fast-command",
            Self::CommandUnblocking => "command-unblocking",
            Self::ExpireCycle => "expire-cycle",
            Self::ExpireDel => "expire-del",
            Self::EvictionCycle => "eviction-cycle",
            Self::EvictionDel => "eviction-del",
        }
    }

    /// Returns the event with this name.
    pub fn find(name: &[u8]) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|event| event.name().as_bytes() == name)
    }
}

/// The highest latency recorded for an event during one particular second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sample {
    /// Unix time in seconds.
    pub time: i64,
    /// Latency in ms.
    pub latency: u64,
}

/// The samples of an event, the oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Series {
    /// The most recent samples, at most `MAX_SAMPLES`.
    pub samples: VecDeque<Sample>,
    /// The highest latency ever recorded, in ms.
    pub worst: u64,
}

/// Every event that has occurred.
#[derive(Debug, Default)]
pub struct LatencyMonitor(Mutex<BTreeMap<LatencyEvent, Series>>);

impl LatencyMonitor {
    /// Records that an event took `latency` ms at `time` (Unix seconds).
    pub fn add(&self, event: LatencyEvent, time: i64, latency: u64) {
        let mut events = self.0.lock();
        let series = events.entry(event).or_default();
        series.worst = series.worst.max(latency);
        if let Some(last) = series.samples.back_mut().filter(|last| last.time == time) {
            last.latency = last.latency.max(latency);
            return;
        }
        if series.samples.len() == MAX_SAMPLES {
            series.samples.pop_front();
        }
        series.samples.push_back(Sample { time, latency });
    }

    /// Returns the samples of an event, or `None` if it has not occurred.
    pub fn series(&self, event: LatencyEvent) -> Option<Series> {
        self.0.lock().get(&event).cloned()
    }

    /// Returns all recorded events with their samples.
    pub fn all(&self) -> Vec<(LatencyEvent, Series)> {
        let events = self.0.lock();
        events
            .iter()
            .map(|(event, series)| (*event, series.clone()))
            .collect()
    }

    /// Clears an event. Returns `false` if it had no samples.
    pub fn forget(&self, event: LatencyEvent) -> bool {
        self.0.lock().remove(&event).is_some()
    }

    /// Clears all events and returns how many there were.
    pub fn forget_all(&self) -> usize {
        std::mem::take(&mut *self.0.lock()).len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_maximum_per_second() {
        let monitor = LatencyMonitor::default();
        for (time, latency) in [(1, 20), (1, 50), (1, 30), (2, 10)] {
            monitor.add(LatencyEvent::Command, time, latency);
        }
        let series = monitor.series(LatencyEvent::Command).unwrap();
        assert_eq!(
            series.samples,
            [(1, 50), (2, 10)].map(|(time, latency)| Sample { time, latency })
        );
        assert_eq!(series.worst, 50);
        assert_eq!(monitor.series(LatencyEvent::FastCommand), None);
        assert!(monitor.forget(LatencyEvent::Command));
        assert!(!monitor.forget(LatencyEvent::Command));
    }

    #[test]
    fn old_samples_are_dropped() {
        let monitor = LatencyMonitor::default();
        for time in 0..200 {
            monitor.add(LatencyEvent::ExpireCycle, time, 200 - time as u64);
        }
        let series = monitor.series(LatencyEvent::ExpireCycle).unwrap();
        assert_eq!((series.samples.len(), series.samples[0].time), (160, 40));
        assert_eq!(series.worst, 200);
        assert_eq!(monitor.forget_all(), 1);
    }

    #[test]
    fn names_round_trip() {
        for event in LatencyEvent::ALL {
            assert_eq!(LatencyEvent::find(event.name().as_bytes()), Some(event));
        }
        assert_eq!(LatencyEvent::find(b"Command"), None);
    }
}
