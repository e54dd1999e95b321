//! Sends log messages to the local syslog daemon, which adds the timestamp (RFC 3164).

use std::io;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::time::Duration;

use holdfast_config::{Config, LogLevel, SyslogFacility};

/// A message is dropped if the daemon does not accept it within this time.
const SEND_TIMEOUT: Duration = Duration::from_millis(50);

/// The syslog settings.
pub(super) struct Syslog {
    socket: PathBuf,
    ident: String,
    facility: SyslogFacility,
}

impl Syslog {
    /// Reads the settings. Returns `None` unless `syslog-enabled` is set.
    pub fn configured(config: &Config) -> Option<Self> {
        config.syslog_enabled().then(|| Self {
            socket: "/dev/log".into(),
            ident: config.syslog_ident(),
            facility: config.syslog_facility(),
        })
    }

    /// Sends one message. No connection is kept, so the daemon may restart at any time.
    pub fn send(&self, level: LogLevel, message: &str) -> io::Result<()> {
        let facility = if self.facility == SyslogFacility::User {
            1
        } else {
            16 + self.facility as u8 - SyslogFacility::Local0 as u8
        };
        let severity = match level {
            LogLevel::Debug => 7,
            LogLevel::Verbose => 6,
            LogLevel::Notice => 5,
            LogLevel::Warning | LogLevel::Nothing => 4,
        };
        let priority = facility * 8 + severity;
        let packet = format!("<{priority}>{}[{}]: {message}", self.ident, std::process::id());
        let socket = UnixDatagram::unbound()?;
        socket.set_write_timeout(Some(SEND_TIMEOUT))?;
        socket.send_to(packet.as_bytes(), &self.socket).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use holdfast_config::Param;

    use super::*;

    #[test]
    fn a_packet_has_the_configured_facility_and_name() {
        let config = Config::default();
        assert!(Syslog::configured(&config).is_none());
        config.store(Param::SyslogEnabled, &[b"yes"]).unwrap();
        config.store(Param::SyslogFacility, &[b"local3"]).unwrap();
        config.store(Param::SyslogIdent, &[b"cache"]).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let mut syslog = Syslog::configured(&config).unwrap();
        syslog.socket = dir.path().join("log");
        let daemon = UnixDatagram::bind(&syslog.socket).unwrap();
        syslog.send(LogLevel::Warning, "hello").unwrap();
        let mut packet = [0; 64];
        let len = daemon.recv(&mut packet).unwrap();
        let expected = format!("<156>cache[{}]: hello", std::process::id());
        assert_eq!(&packet[..len], expected.as_bytes());
    }
}
