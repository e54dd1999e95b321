//! The real servers that tests compare Holdfast with, and the files in `tests/recorded` that store their replies.
//!
//! Must not know: the format of a recording, apart from its header line.

pub mod commands;
pub mod table;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::server::{Binary, Role};

/// The hint in a test's error message when the recorded replies of a real server are out of date.
pub const RECORD_AGAIN: &str = "run tests/oracles/record";

/// A real server whose replies are recorded.
#[derive(Debug, Clone, Copy)]
pub struct RecordedServer {
    /// The `Role` to pass to `Server::start` for this server.
    pub role: Role,
    /// The product name and version, such as "Redis 8.8".
    pub title: &'static str,
    directory: &'static str,
}

/// Redis 7.0. Its replies are recorded for information only.
pub const REDIS_7: RecordedServer = RecordedServer {
    role: Role::Oracle,
    title: "Redis 7.0",
    directory: "redis7",
};
/// Redis 8.8.
pub const REDIS_8: RecordedServer = RecordedServer {
    role: Role::Redis8,
    title: "Redis 8.8",
    directory: "redis8",
};
/// Valkey 9.1.
pub const VALKEY_9: RecordedServer = RecordedServer {
    role: Role::Valkey9,
    title: "Valkey 9.1",
    directory: "valkey9",
};
/// The servers that define correct behaviour.
pub const REFERENCES: [RecordedServer; 2] = [REDIS_8, VALKEY_9];

/// Returns `true` if tests should write their recordings instead of checking them.
pub fn is_recording() -> bool {
    std::env::var_os("RECORD").is_some()
}

impl RecordedServer {
    /// Reads a recording and removes its header.
    ///
    /// # Errors
    /// Fails if the file is unreadable or empty.
    pub fn read(self, file: &str) -> Result<String> {
        let path = self.path(file);
        let problem = || format!("cannot read {}: {RECORD_AGAIN}", path.display());
        let text = std::fs::read_to_string(&path).with_context(problem)?;
        Ok(text.split_once('\n').with_context(problem)?.1.to_owned())
    }

    /// Writes the recorded replies in `body` to `file`. The file starts with a header that gives the server's version
    /// and the date. The file is not rewritten if only the date would change.
    ///
    /// # Errors
    /// Fails if the server is not installed or the file cannot be written.
    pub fn write(self, file: &str, body: &str) -> Result<()> {
        let path = self.path(file);
        let banner = output(Command::new(Binary::find(self.role)?.path()).arg("--version"))?;
        let version = banner.split(" sha=").next().unwrap_or_default();
        let header = format!("# {version}, recorded by tests/oracles/record on");
        let old = std::fs::read_to_string(&path).unwrap_or_default();
        if old.starts_with(&header) && self.read(file)? == body {
            return Ok(());
        }
        let date = output(Command::new("date").args(["-u", "+%F"]))?;
        std::fs::create_dir_all(self.path(""))?;
        std::fs::write(&path, format!("{header} {date}. Do not edit.\n{body}"))
            .with_context(|| format!("writing {}", path.display()))
    }

    fn path(self, file: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("recorded")
            .join(self.directory)
            .join(file)
    }
}

fn output(command: &mut Command) -> Result<String> {
    Ok(String::from_utf8(command.output()?.stdout)?.trim().to_owned())
}
