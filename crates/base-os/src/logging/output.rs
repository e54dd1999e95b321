//! Writes formatted lines to the log file or standard output. A failed write never stops the server.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// The destination of the log.
pub(super) struct LogOutput {
    /// The log file, or `None` for standard output. The file is reopened for each line to support log rotation.
    file: Option<PathBuf>,
    /// True if standard error is redirected to the log file. A daemon needs this, because the Rust runtime reports
    /// stack overflows and failed allocations only on standard error.
    captures_stderr: bool,
    /// `None` unless writing is failing. Holds the number of lost lines and the most recent error.
    lost: Option<(u64, io::Error)>,
    /// True if the last write stopped in the middle of a line.
    is_mid_line: bool,
}

impl LogOutput {
    /// Checks that the file can be opened.
    pub fn new(file: Option<PathBuf>, captures_stderr: bool) -> io::Result<Self> {
        let output = Self {
            file,
            captures_stderr,
            lost: None,
            is_mid_line: false,
        };
        if let Some(path) = &output.file {
            output.open(path)?;
        }
        Ok(output)
    }

    /// Writes `line`, which must include its line ending. If earlier lines could not be written, first writes a warning
    /// about them. `format_warning` formats that warning as a log line.
    pub fn write(&mut self, line: &str, format_warning: impl FnOnce(String) -> String) {
        if let Err(error) = self.report_gap(format_warning).and_then(|()| self.append(line)) {
            let count = self.lost.as_ref().map_or(0, |(count, _)| *count);
            self.lost = Some((count + 1, error));
            if self.file.is_some() && !self.captures_stderr {
                let _best_effort = io::stderr().write_all(line.as_bytes());
            }
        }
    }

    fn report_gap(&mut self, format_warning: impl FnOnce(String) -> String) -> io::Result<()> {
        if self.is_mid_line {
            self.append("\n")?;
        }
        if let Some((count, error)) = &self.lost {
            let warning = format_warning(format!("{count} log messages could not be written: {error}"));
            self.append(&warning)?;
            self.lost = None;
        }
        Ok(())
    }

    fn append(&mut self, text: &str) -> io::Result<()> {
        let mut target: Box<dyn Write> = match &self.file {
            Some(path) => Box::new(self.open(path)?),
            None => Box::new(io::stdout().lock()),
        };
        let written = target.write(text.as_bytes())?;
        self.is_mid_line = true;
        target.write_all(&text.as_bytes()[written..])?;
        self.is_mid_line = false;
        Ok(())
    }

    fn open(&self, path: &Path) -> io::Result<File> {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        if self.captures_stderr {
            nix::unistd::dup2_stderr(&file)?;
        }
        Ok(file)
    }
}
