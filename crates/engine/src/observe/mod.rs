//! What is noted of each command as it ends: its time and outcome for INFO, and more where somebody wants to know it
//! (SLOWLOG and COMMANDLOG, LATENCY, MONITOR, HOTKEYS, CLUSTER SLOT-STATS).
//!
//! ```text
//! Meter::begin -> the command -> end ---- counters, histogram            every command
//!                                  `---- notice, tell ...                a command over a threshold, or while
//!                                                                       somebody looks at all of them
//! ```
//!
//! A command's time begins where the one before it ended, so that one reading of the clock each is enough; what belongs
//! to no command (decoding, waiting for locks, eviction) is left out by [`Meter::skip`].

pub mod clock;
pub mod command_log;
pub mod histogram;
pub mod hot_keys;
pub mod latency;
pub mod monitor;
mod record;
pub mod redact;
pub mod slot_stats;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use holdfast_commands::args::Args;
use holdfast_config::{Config, Param};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeVal;

use self::clock::Clock;
use self::command_log::CommandLogs;
use self::hot_keys::HotKeys;
use self::latency::{Event, LatencyMonitor};
use self::monitor::Monitors;
use self::slot_stats::SlotStats;
use crate::registry::Entry;

pub use self::record::{begin, end, locked, runs_others, suspend, tell_before};
pub use self::redact::REDACTED;

/// What all threads share.
#[derive(Debug)]
pub struct Observe {
    /// SLOWLOG and COMMANDLOG.
    pub logs: CommandLogs,
    /// LATENCY.
    pub latency: LatencyMonitor,
    /// MONITOR.
    pub monitors: Monitors,
    /// HOTKEYS.
    pub hot_keys: HotKeys,
    /// Costs of slots.
    pub slot_stats: SlotStats,
    version: AtomicU64,
}

impl Observe {
    /// For a server of `rows` threads.
    pub fn new(rows: usize) -> Self {
        Self {
            logs: CommandLogs::default(),
            latency: LatencyMonitor::default(),
            monitors: Monitors::default(),
            hot_keys: HotKeys::default(),
            slot_stats: SlotStats::new(rows),
            version: AtomicU64::new(0),
        }
    }

    /// Changes whenever workers have to look anew who wants to know what.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Makes the workers look anew, each before its next commands.
    pub fn changed(&self) {
        self.version.fetch_add(1, Ordering::Release);
    }

    /// Begins an event that is no command. None: nobody wants to know how long it takes.
    pub fn begin_event(&self, config: &Config) -> Option<BeganEvent> {
        let least_ms = u64::try_from(config.int(Param::LatencyMonitorThreshold)).ok()?;
        (least_ms > 0).then(|| BeganEvent {
            at: Instant::now(),
            least_ms,
        })
    }

    /// Notes that it has ended, if it took long enough.
    pub fn end_event(&self, event: Event, began: Option<BeganEvent>, now_ms: i64) {
        let Some(BeganEvent { at, least_ms }) = began else {
            return;
        };
        let ms = at.elapsed().as_millis() as u64;
        if ms >= least_ms {
            self.latency.add(event, now_ms / 1000, ms);
        }
    }
}

/// The begin of an event.
#[derive(Clone, Copy, Debug)]
pub struct BeganEvent {
    at: Instant,
    least_ms: u64,
}

/// A worker's clock, and from what on a command is worth a note.
#[derive(Debug)]
pub struct Meter {
    clock: Clock,
    /// Ticks at the end of the last command.
    mark: u64,
    /// Ticks at the begin of the batch; 0: nothing has run in it.
    batch: u64,
    /// From these on, [`notice`] is called: times in ns, sizes in bytes.
    notice_ns: u64,
    notice_request: usize,
    notice_reply: usize,
    /// Histograms are kept (`latency-tracking`).
    tracking: bool,
    /// Somebody wants to know of every command.
    watched: bool,
    /// Costs of slots are counted.
    slots: bool,
    /// The commands that run now are those of a script.
    pub in_script: bool,
    /// The command that runs now is one that had to wait.
    pub resumed: bool,
}

/// A command that takes longer, in ns, makes the worker's time old for the next command.
const CLOCK_LASTS_NS: u64 = 1_000_000;

/// The begin of a command.
#[derive(Clone, Copy, Debug)]
pub struct Began {
    ticks: u64,
    /// Bytes in the reply buffer.
    reply: usize,
}

/// What has come of a command.
#[derive(Clone, Copy, Debug)]
pub struct Ended<'a> {
    /// Which it was.
    pub entry: &'static Entry,
    /// With its arguments.
    pub args: Args<'a>,
    /// On which database it ran.
    pub db: u32,
    /// It answered with an error.
    pub failed: bool,
}

impl Default for Meter {
    fn default() -> Self {
        let clock = Clock::new();
        let mark = clock.ticks();
        Self {
            clock,
            mark,
            batch: 0,
            notice_ns: u64::MAX,
            notice_request: usize::MAX,
            notice_reply: usize::MAX,
            tracking: false,
            watched: false,
            slots: false,
            in_script: false,
            resumed: false,
        }
    }
}

impl Meter {
    /// Reads the thresholds.
    pub fn configure(&mut self, c: &Config, observe: &Observe) {
        // -1 logs nothing, 0 everything.
        let threshold = |param: Param| u64::try_from(c.int(param)).ok();
        let slow = threshold(Param::SlowlogLogSlowerThan).map(|us| us.saturating_mul(1000));
        let latency = threshold(Param::LatencyMonitorThreshold).filter(|ms| *ms > 0);
        let latency = latency.map(|ms| ms.saturating_mul(1_000_000));
        let bytes = |param| threshold(param).map_or(usize::MAX, |bytes| bytes as usize);
        self.notice_ns = slow.into_iter().chain(latency).fold(CLOCK_LASTS_NS, u64::min);
        self.notice_request = bytes(Param::CommandlogRequestLargerThan);
        self.notice_reply = bytes(Param::CommandlogReplyLargerThan);
        self.tracking = c.flag(Param::LatencyTracking);

        self.slots = c.flag(Param::ClusterSlotStatsEnabled);
        self.watched = self.slots || observe.monitors.any() || observe.hot_keys.is_running();
    }

    /// What has passed until now is no command's time.
    #[inline]
    pub fn skip(&mut self) {
        self.mark = self.clock.ticks();
        if self.batch == 0 {
            self.batch = self.mark;
        }
    }

    /// As [`Self::skip`]. Returns `true` if so much time has passed that the worker's time is old.
    fn skip_long(&mut self) -> bool {
        let before = self.mark;
        self.skip();
        self.clock.nanos(before, self.mark) >= CLOCK_LASTS_NS
    }

    /// Begins a batch of commands.
    pub fn begin_batch(&mut self) {
        self.batch = 0;
    }

    /// The time since the batch's first command began, in ns; none if there was none.
    pub fn end_batch(&mut self) -> Option<u64> {
        (self.batch != 0).then(|| self.clock.nanos(self.batch, self.clock.ticks()))
    }
}

/// CPU time of the process so far: user and system, in ms.
pub fn cpu_ms() -> (u64, u64) {
    let ms = |time: TimeVal| (time.tv_sec() as u64) * 1000 + (time.tv_usec() as u64) / 1000;
    getrusage(UsageWho::RUSAGE_SELF).map_or((0, 0), |usage| (ms(usage.user_time()), ms(usage.system_time())))
}
