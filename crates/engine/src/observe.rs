//! The tables in which [`crate::execute::record`] records each command. The duration and outcome are always recorded,
//! for INFO. Further details are recorded only if SLOWLOG, COMMANDLOG, LATENCY, MONITOR, HOTKEYS or CLUSTER SLOT-STATS
//! needs them.
//!
//! ```text
//! Meter::begin -> the command -> end ---- counters, histogram   every command
//!                                  `---- logs, MONITOR          a command over a threshold, or while
//!                                                               all commands are being observed
//! ```
//!
//! A command's timing starts when the previous command ends, so one clock reading per command is enough.
//! [`Meter::skip`] excludes the time spent between commands on decoding, waiting for locks and eviction.

pub mod clock;
pub mod command_log;
pub mod histogram;
pub mod hot_keys;
pub mod latency;
pub mod monitor;
pub mod redact;
pub mod slot_stats;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use holdfast_commands::spec::Flags;
use holdfast_config::Config;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeVal;

use self::clock::TickClock;
use self::command_log::CommandLogs;
use self::hot_keys::HotKeys;
use self::latency::{LatencyEvent, LatencyMonitor};
use self::monitor::Monitors;
use self::slot_stats::SlotStats;
use crate::registry::CommandEntry;

pub use self::redact::REDACTED;

/// Observability state shared by all threads.
#[derive(Debug)]
pub struct Observe {
    /// SLOWLOG and COMMANDLOG.
    pub logs: CommandLogs,
    /// The latency events that the LATENCY command reports.
    pub latency: LatencyMonitor,
    /// The clients that are in MONITOR mode.
    pub monitors: Monitors,
    /// The state behind the HOTKEYS command.
    pub hot_keys: HotKeys,
    /// Per-slot statistics.
    pub slot_stats: SlotStats,
    version: AtomicU64,
}

impl Observe {
    /// Creates the state. `rows` is the number of threads.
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

    /// Returns a counter that changes when workers must reload their monitoring settings, for example after MONITOR.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Signals that the monitoring settings have changed. Each worker reloads them before it runs more commands.
    pub fn changed(&self) {
        self.version.fetch_add(1, Ordering::Release);
    }

    /// Starts timing an event other than a command. Returns `None` if latency monitoring is off.
    pub fn begin_event(&self, config: &Config) -> Option<BeganEvent> {
        let least_ms = config.latency_monitor_threshold_ms();
        (least_ms > 0).then(|| BeganEvent {
            at: Instant::now(),
            least_ms,
        })
    }

    /// Records the event if its duration reached the threshold.
    pub fn end_event(&self, event: LatencyEvent, began: Option<BeganEvent>, now_ms: i64) {
        let Some(BeganEvent { at, least_ms }) = began else {
            return;
        };
        let ms = at.elapsed().as_millis() as u64;
        if ms >= least_ms {
            self.latency.add(event, now_ms / 1000, ms);
        }
    }
}

/// A latency event that is being timed. The event is recorded only if it takes at least `least_ms`.
#[derive(Clone, Copy, Debug)]
pub struct BeganEvent {
    at: Instant,
    least_ms: u64,
}

/// Times the commands of one worker. Also holds the thresholds above which a command is logged as slow or large.
#[derive(Debug)]
pub struct Meter {
    pub(crate) clock: TickClock,
    /// The clock reading at the end of the last command.
    pub(crate) mark: u64,
    /// The clock reading at the start of the batch, or 0 if the batch has not run a command yet.
    batch: u64,
    /// Thresholds for a command's duration (in ns), request size and reply size (in bytes). A command that stays below
    /// all three skips the checks for SLOWLOG, COMMANDLOG and LATENCY.
    pub(crate) notice_ns: u64,
    pub(crate) notice_request: usize,
    pub(crate) notice_reply: usize,
    /// Whether histograms are recorded (`latency-tracking`).
    pub(crate) tracking: bool,
    /// True if every command is passed to `record::notice`, for example because MONITOR is active. If false, only
    /// commands over a time or size threshold are passed.
    pub(crate) watched: bool,
    /// Whether per-slot statistics are recorded.
    pub(crate) slots: bool,
}

/// If a command takes at least this long (in ns), the worker refreshes its cached time.
pub(crate) const CLOCK_STALE_AFTER_NS: u64 = 1_000_000;

impl Default for Meter {
    fn default() -> Self {
        let clock = TickClock::new();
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
        }
    }
}

impl Meter {
    /// Loads the thresholds for SLOWLOG, COMMANDLOG and LATENCY from the configuration.
    pub fn configure(&mut self, config: &Config, observe: &Observe) {
        let slow = config
            .slowlog_log_slower_than_us()
            .map(|us| us.saturating_mul(1000));
        let latency = Some(config.latency_monitor_threshold_ms()).filter(|ms| *ms > 0);
        let latency = latency.map(|ms| ms.saturating_mul(1_000_000));
        let bytes = |threshold: Option<u64>| threshold.map_or(usize::MAX, |bytes| bytes as usize);
        self.notice_ns = slow
            .into_iter()
            .chain(latency)
            .fold(CLOCK_STALE_AFTER_NS, u64::min);
        self.notice_request = bytes(config.commandlog_request_larger_than());
        self.notice_reply = bytes(config.commandlog_reply_larger_than());
        self.tracking = config.latency_tracking();

        self.slots = config.cluster_slot_stats_enabled();
        self.watched = self.slots || observe.monitors.any() || observe.hot_keys.is_running();
    }

    /// Restarts the timer, so that the time spent between commands does not count toward the next command's duration.
    #[inline]
    pub fn skip(&mut self) {
        self.mark = self.clock.ticks();
        if self.batch == 0 {
            self.batch = self.mark;
        }
    }

    /// Calls [`Self::skip`]. Returns `true` if so much time has passed that the worker must refresh its cached time.
    pub(crate) fn skip_long(&mut self) -> bool {
        let before = self.mark;
        self.skip();
        self.clock.nanos(before, self.mark) >= CLOCK_STALE_AFTER_NS
    }

    /// Begins a batch of commands.
    pub fn begin_batch(&mut self) {
        self.batch = 0;
    }

    /// Returns the time since the batch's first command started, in ns, or `None` if no command ran.
    pub fn end_batch(&mut self) -> Option<u64> {
        (self.batch != 0).then(|| self.clock.nanos(self.batch, self.clock.ticks()))
    }
}

/// Returns `true` for commands that run a script, such as EVAL. MONITOR shows these before the commands that the script
/// calls. EXEC is not included, because MONITOR shows it after its queued commands.
pub fn runs_script(entry: &CommandEntry) -> bool {
    entry.is(Flags::SKIP_MONITOR)
}

/// Returns the process's user and system CPU time so far, in ms.
pub fn cpu_ms() -> (u64, u64) {
    let ms = |time: TimeVal| (time.tv_sec() as u64) * 1000 + (time.tv_usec() as u64) / 1000;
    getrusage(UsageWho::RUSAGE_SELF).map_or((0, 0), |usage| (ms(usage.user_time()), ms(usage.system_time())))
}
