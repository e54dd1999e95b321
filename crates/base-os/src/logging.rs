//! Writes `tracing` events to the log file or standard output, and optionally to syslog.

mod line;
mod output;
mod syslog;

use std::fmt::Write as _;
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::time::{SystemTime, UNIX_EPOCH};

use holdfast_config::{Config, Keyword, LogFormat, LogLevel, LogTimestampFormat};
use holdfast_storage::user_data;
use jiff::tz::TimeZone;
use parking_lot::Mutex;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

use crate::supervisor::Supervisor;
use line::LogLine;
pub(crate) use line::one_line;
use output::LogOutput;
use syslog::Syslog;

static LEVEL: AtomicI64 = AtomicI64::new(LogLevel::Notice as i64);
static FORMAT: AtomicI64 = AtomicI64::new(LogFormat::Legacy as i64);
static TIMESTAMP_FORMAT: AtomicI64 = AtomicI64::new(LogTimestampFormat::Legacy as i64);
static IS_REPLICA: AtomicBool = AtomicBool::new(false);

/// Starts logging.
///
/// # Errors
/// Returns an error if the log file cannot be opened.
pub fn start(config: &Config) -> io::Result<()> {
    configure(config);
    let is_daemon = config.daemonize() && Supervisor::detect(config) == Supervisor::None;
    let layer = LineLayer {
        output: Mutex::new(LogOutput::new(config.logfile(), is_daemon)?),
        syslog: Syslog::configured(config),
        zone: local_zone(),
    };
    // This fails if a logger is already installed, which happens when a test runs several servers in one process. The
    // servers then share that logger.
    let _first = tracing_subscriber::registry().with(layer).try_init();
    Ok(())
}

/// Applies the log directives that CONFIG SET can change.
pub fn configure(config: &Config) {
    LEVEL.store(config.loglevel() as i64, Relaxed);
    FORMAT.store(config.log_format() as i64, Relaxed);
    TIMESTAMP_FORMAT.store(effective_timestamp_format(config) as i64, Relaxed);
    user_data::set_hidden(config.hide_user_data_from_log());
    // `tracing` caches whether each log statement is enabled. Rebuild that cache, because the level may have changed.
    tracing::callsite::rebuild_interest_cache();
}

/// Returns `log-timestamp-format`. For logfmt and JSON, `auto` becomes ISO 8601, which includes the UTC offset.
fn effective_timestamp_format(config: &Config) -> LogTimestampFormat {
    let chosen = config.log_timestamp_format();
    let is_structured = config.log_format() != LogFormat::Legacy;
    if chosen == LogTimestampFormat::Auto && is_structured {
        LogTimestampFormat::Iso8601
    } else {
        chosen
    }
}

/// Sets the role shown in log lines.
pub fn set_log_role(is_replica: bool) {
    IS_REPLICA.store(is_replica, Relaxed);
}

/// Logs the local time with its UTC offset, because the legacy timestamp format omits the offset.
pub fn log_time_zone() {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let time = line::timestamp(now, &local_zone(), LogTimestampFormat::Iso8601);
    tracing::info!("The local time is {time}");
}

/// Returns the time zone from `TZ` or `/etc/localtime`. Falls back to UTC, as the C library does.
fn local_zone() -> TimeZone {
    TimeZone::try_system().unwrap_or(TimeZone::UTC)
}

fn level_of(metadata: &Metadata<'_>) -> LogLevel {
    match *metadata.level() {
        Level::ERROR | Level::WARN => LogLevel::Warning,
        Level::INFO => LogLevel::Notice,
        Level::DEBUG => LogLevel::Verbose,
        Level::TRACE => LogLevel::Debug,
    }
}

struct LineLayer {
    output: Mutex<LogOutput>,
    syslog: Option<Syslog>,
    zone: TimeZone,
}

impl<S: Subscriber> Layer<S> for LineLayer {
    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        let level = level_of(metadata);
        // Show only warnings and errors from dependencies. Their other messages are useful only to their authors.
        let is_relevant = metadata.target().starts_with("holdfast") || level == LogLevel::Warning;
        is_relevant && level as i64 >= LEVEL.load(Relaxed)
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut text = EventText::default();
        event.record(&mut text);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let timestamp_format = LogTimestampFormat::from_code(TIMESTAMP_FORMAT.load(Relaxed));
        let line = LogLine {
            pid: std::process::id(),
            is_replica: IS_REPLICA.load(Relaxed),
            timestamp: line::timestamp(now, &self.zone, timestamp_format),
            level: level_of(event.metadata()),
            message: text.message + &text.fields,
            is_report: event.metadata().target() == crate::bug_report::LOG_TARGET,
        };
        let format = |line: &LogLine| line.format(LogFormat::from_code(FORMAT.load(Relaxed))) + "\n";
        self.output.lock().write(&format(&line), |message| {
            format(&LogLine {
                timestamp: line.timestamp.clone(),
                level: LogLevel::Warning,
                message,
                ..line
            })
        });
        if let Some(syslog) = &self.syslog {
            let _lost = syslog.send(line.level, &line.plain_message());
        }
    }
}

#[derive(Default)]
struct EventText {
    message: String,
    fields: String,
}

impl Visit for EventText {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        let _infallible = if field.name() == "message" {
            write!(self.message, "{value:?}")
        } else {
            write!(self.fields, " {}={value:?}", field.name())
        };
    }
}
