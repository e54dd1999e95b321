//! Formats log lines and timestamps as Valkey 9.1 does. The legacy formats also match Redis.

use std::time::Duration;

use holdfast_config::{LogFormat, LogLevel, LogTimestampFormat};
use jiff::Timestamp;
use jiff::tz::TimeZone;

/// One entry of the server log.
pub(super) struct LogLine {
    pub pid: u32,
    pub is_replica: bool,
    pub timestamp: String,
    pub level: LogLevel,
    pub message: String,
    /// True if the message is a crash report, whose line breaks are kept.
    pub is_report: bool,
}

impl LogLine {
    /// Returns the message for formats without quoting.
    pub fn plain_message(&self) -> String {
        match self.is_report {
            true => self.message.clone(),
            false => one_line(&self.message),
        }
    }

    /// Returns the line without a line ending.
    pub fn format(&self, format: LogFormat) -> String {
        let (pid, time, level) = (self.pid, &self.timestamp, self.level.word());
        let (letter, role) = if self.is_replica {
            ('S', "replica")
        } else {
            ('M', "primary")
        };
        let mark = match self.level {
            LogLevel::Debug => '.',
            LogLevel::Verbose => '-',
            LogLevel::Notice => '*',
            LogLevel::Warning | LogLevel::Nothing => '#',
        };
        match format {
            LogFormat::Legacy => format!("{pid}:{letter} {time} {mark} {}", self.plain_message()),
            LogFormat::Logfmt => format!(
                r#"pid={pid} role={role} timestamp="{time}" level={level} message="{}""#,
                escape(&self.message)
            ),
            LogFormat::Json => format!(
                r#"{{"pid":{pid},"role":"{role}","timestamp":"{time}","level":"{level}","message":"{}"}}"#,
                escape(&self.message)
            ),
        }
    }
}

/// Formats a Unix time as local time in `zone`. Falls back to Unix milliseconds if the conversion fails.
pub(super) fn timestamp(since_epoch: Duration, zone: &TimeZone, format: LogTimestampFormat) -> String {
    let pattern = match format {
        LogTimestampFormat::Legacy | LogTimestampFormat::Auto => Some("%d %b %Y %H:%M:%S%.3f"),
        LogTimestampFormat::Iso8601 => Some("%Y-%m-%dT%H:%M:%S%.3f%:z"),
        LogTimestampFormat::Milliseconds => None,
    };
    match (pattern, Timestamp::UNIX_EPOCH.checked_add(since_epoch)) {
        (Some(pattern), Ok(time)) => time.to_zoned_datetime(zone.clone()).strftime(pattern).to_string(),
        (None, _) | (_, Err(_)) => since_epoch.as_millis().to_string(),
    }
}

/// Escapes line breaks and other control characters, so that text from a client cannot forge a line or command a terminal.
pub(crate) fn one_line(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character.is_control() || matches!(character, '\u{2028}' | '\u{2029}') {
            true => escaped.extend(character.escape_default()),
            false => escaped.push(character),
        }
    }
    escaped
}

/// Escapes text for a quoted JSON or logfmt string, so that a message cannot forge fields or lines.
fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '"' | '\\' | '\n' | '\r' | '\t' => escaped.extend(character.escape_default()),
            control if control.is_control() => escaped.push_str(&format!("\\u{:04x}", u32::from(control))),
            other => escaped.push(other),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_use_the_local_date_and_offset() {
        let zone = TimeZone::fixed(jiff::tz::Offset::from_seconds(-12_600).unwrap());
        let at = |format| timestamp(Duration::from_millis(1_704_067_200_007), &zone, format);
        assert_eq!(at(LogTimestampFormat::Legacy), "31 Dec 2023 20:30:00.007");
        assert_eq!(at(LogTimestampFormat::Iso8601), "2023-12-31T20:30:00.007-03:30");
        assert_eq!(at(LogTimestampFormat::Milliseconds), "1704067200007");
    }
}
