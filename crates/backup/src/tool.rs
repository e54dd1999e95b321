//! The entry point of `holdfast backup` and `holdfast restore`, and what the two tools share.

mod backup;
mod find;
pub(crate) mod outage;

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Weak;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::{CommandFactory, Parser};
use holdfast_engine::session::ServerCommands;
use holdfast_persistence_files::encryption::KeyRing;

use crate::archive::segment::{SegmentHeader, StoredSegment};
use crate::catalog::BackupManifest;
use crate::error::{NOT_ENCRYPTED, Result, failed};
use crate::file::BackupFolder;
use crate::progress::JobControl;
use crate::restore::RestoreTool;
use crate::store::{BackupStore, StoreOptions};
use backup::BackupTool;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the encoded commands in a prepared part of a transaction over shards, each with their database.
pub type DecodePrepared = fn(&[u8]) -> std::result::Result<Vec<(u32, Bytes)>, String>;

/// What the replay of a log needs from higher crates.
#[derive(Debug)]
pub struct ServerParts {
    /// May be empty, because only data commands are replayed.
    pub commands: Weak<dyn ServerCommands>,
    /// See [`DecodePrepared`].
    pub prepared_commands: DecodePrepared,
}

/// Describes the arguments of the tools for the man pages and the shell completions.
pub fn command_lines() -> Vec<clap::Command> {
    vec![BackupTool::command(), RestoreTool::command()]
}

/// Runs a tool if the command line selects one. `args` starts with the program name. `server` must register the commands.
pub fn run(args: &[OsString], server: impl FnOnce() -> ServerParts) -> Option<ExitCode> {
    let name = args
        .get(1)
        .filter(|name| *name == "backup" || *name == "restore")?;
    let server = server();
    Some(match name == "backup" {
        true => parse_and_run(&args[1..], BackupTool::run),
        false => parse_and_run(&args[1..], |tool: &RestoreTool| tool.run(&server)),
    })
}

/// Parses the arguments of a tool, runs it, and prints its result. Wrong arguments give the exit code 1, as in the other
/// tools, and not clap's 2.
fn parse_and_run<T: Parser>(args: &[OsString], run: impl FnOnce(&T) -> Result<String>) -> ExitCode {
    let tool = match T::try_parse_from(args) {
        Ok(tool) => tool,
        Err(error) => {
            let _best_effort = error.print();
            let is_help = !error.use_stderr();
            return if is_help {
                ExitCode::SUCCESS
            } else {
                ExitCode::FAILURE
            };
        }
    };
    let outcome = holdfast_base_threads::control::start()
        .map_err(failed)
        .and_then(|_| run(&tool))
        .and_then(|summary| Ok(writeln!(io::stdout(), "{summary}")?));
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            report(&format!("Error: {error}"));
            ExitCode::FAILURE
        }
    }
}

#[derive(clap::Args)]
pub(crate) struct SourceOptions {
    #[command(flatten)]
    store: StoreOptions,
    /// The encryption-key-file, if the backup is encrypted.
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// With --key-file, also read files that are not encrypted. Anyone who can write to the store could have made them.
    #[arg(long, requires = "key_file")]
    allow_unencrypted: bool,
}

/// A store that a tool reads, with the keys to decrypt it.
pub(crate) struct Source {
    pub store: Box<dyn BackupStore>,
    keys: Option<KeyRing>,
    requires_encryption: bool,
    control: JobControl,
}

impl Source {
    pub fn open(options: &SourceOptions) -> Result<Self> {
        Ok(Self {
            store: options.store.open()?,
            keys: options
                .key_file
                .as_deref()
                .map(KeyRing::load)
                .transpose()
                .map_err(failed)?,
            requires_encryption: options.key_file.is_some() && !options.allow_unencrypted,
            control: JobControl::default(),
        })
    }

    pub fn folder<'a>(&'a self, manifest: &'a BackupManifest) -> Result<BackupFolder<'a>> {
        if self.requires_encryption && manifest.files.iter().any(|file| file.encryption_key_id.is_none()) {
            return Err(failed(NOT_ENCRYPTED).about(format!("backup {}", manifest.name)));
        }
        Ok(BackupFolder {
            store: &*self.store,
            name: &manifest.name,
            keys: self.keys.as_ref(),
            control: &self.control,
        })
    }

    pub fn read_segment(&self, segment: &StoredSegment) -> Result<(SegmentHeader, Bytes)> {
        segment.read(&*self.store, self.keys.as_ref(), self.requires_encryption)
    }
}

/// Returns a backup's manifest. Only warns if it cannot be read, because the other backups may do.
pub(crate) fn readable_manifest(store: &dyn BackupStore, name: &str) -> Option<BackupManifest> {
    BackupManifest::read(store, name)
        .inspect_err(|error| report(&format!("Warning: {error}")))
        .ok()?
}

/// Prints at most one line of progress per second.
pub(crate) struct ProgressLine(Instant);

impl ProgressLine {
    pub fn new() -> Self {
        Self(Instant::now())
    }

    pub fn show(&mut self, line: impl FnOnce() -> String) {
        if self.0.elapsed() >= PROGRESS_INTERVAL {
            self.0 = Instant::now();
            report(&line());
        }
    }
}

/// Prints a line to standard error. Ignores write errors, so that the work continues if the terminal is closed.
pub(crate) fn report(line: &str) {
    let _best_effort = writeln!(io::stderr(), "{line}");
}

/// Parses a time with its zone, or Unix seconds. Returns Unix ms.
pub(crate) fn parse_time(text: &str) -> std::result::Result<i64, &'static str> {
    let time = match text.parse::<f64>() {
        Ok(seconds) => jiff::Timestamp::from_millisecond((seconds * 1000.0).round() as i64),
        Err(_) => text.parse(),
    };
    time.map(|time| time.as_millisecond())
        .map_err(|_| "use Unix seconds, or a time with its zone, such as 2026-12-29T14:30:00Z or '2026-12-29 15:30+01:00'")
}
