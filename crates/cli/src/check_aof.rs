//! `check-aof`: reads an entire append-only file and reports any corruption. On request, it truncates the file where
//! the corruption starts.
//!
//! In a multi-part AOF, only the last file may be repaired. Truncating an earlier file would leave a gap before the
//! newer data. Truncating to a timestamp therefore empties all later files.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};

use holdfast_persistence_files::aof::{
    AofError, AofItem, AofReader, IncrementTail, Manifest, PartKind, check_not_emptied, ending,
};
use holdfast_persistence_files::encryption::{DecryptError, EncryptedFs};
use holdfast_persistence_files::fs::Fs;
use holdfast_rdb::file::{MAGIC_BYTES, is_snapshot};

use crate::check_rdb::{self, Checked};
use crate::cli::CheckAof;
use crate::files::{at, file_system, lock_directory, manifests, read_small};
use crate::log_keys::LogKeys;
use crate::progress::ProgressReporter;

/// Maximum number of distinct command names in the statistics.
const MAX_COMMAND_NAMES: usize = 256;
/// Maximum length of a command name in the statistics, in bytes. Longer names are truncated.
const NAME_MAX: usize = 32;
/// Read buffer size, in bytes.
const READ_BUFFER_BYTES: usize = 256 << 10;

/// Runs the tool. Returns `false` if the AOF is corrupt and was not repaired.
pub fn run(options: &CheckAof, answers: &mut dyn BufRead, out: &mut dyn Write) -> Result<bool, String> {
    let fs = file_system(options.key_file.as_deref())?;
    let path = resolve_file(&options.file)?;
    // Lock before the scan, because a server that runs in between would make the findings outdated.
    let may_truncate = options.fix || options.truncate_to_timestamp.is_some();
    let _held = may_truncate.then(|| lock_directory(&path)).transpose()?;
    let mut check = Check {
        fs: &fs,
        options,
        answers,
        out,
        counts: AofCounts::default(),
    };
    let good = if is_manifest(&path, &fs)? {
        check.manifest(&path)
    } else {
        check.single(&path)
    }?;
    check.counts.write(check.out).map_err(|error| error.to_string())?;
    Ok(good)
}

/// Returns the file to check. If `path` is a directory, this is the manifest in that directory. Otherwise it is `path`
/// itself.
fn resolve_file(path: &Path) -> Result<PathBuf, String> {
    if !path.is_dir() {
        return Ok(path.to_owned());
    }
    match &manifests(path)?[..] {
        [one] => Ok(one.clone()),
        [] => Err(format!("{} is a directory without a manifest", path.display())),
        _ => Err(format!("{} has several manifests: name one", path.display())),
    }
}

/// Returns `true` if the file is an AOF manifest, judging by its first non-comment line.
fn is_manifest(path: &Path, fs: &EncryptedFs) -> Result<bool, String> {
    let file = fs.open(path).map_err(at(path))?;
    let mut beginning = Vec::new();
    match file.take(64 << 10).read_to_end(&mut beginning) {
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
        Err(error) => return Err(at(path)(error)),
    }
    let mut lines = beginning.split(|byte| *byte == b'\n');
    let first = lines.find(|line| !line.starts_with(b"#"));
    Ok(first.is_some_and(|line| line.starts_with(b"file ")))
}

struct Check<'a> {
    fs: &'a EncryptedFs,
    options: &'a CheckAof,
    answers: &'a mut dyn BufRead,
    out: &'a mut dyn Write,
    counts: AofCounts,
}

/// Writes a line of the report.
macro_rules! say {
    ($check:expr, $($text:tt)*) => {
        writeln!($check.out, $($text)*).map_err(|error| error.to_string())?
    };
}

/// A problem found in an AOF file. The valid part of the file ends there.
struct AofFault {
    what: String,
    /// True if all data before the problem is known to be valid, so that truncation repairs the file.
    repairable: bool,
}

/// The result of reading a file.
struct AofFindings {
    /// End offset of the last complete command or transaction.
    valid_up_to: u64,
    /// Line number of the first line after the valid part of the file.
    line: u64,
    /// Offset of the first command after the requested timestamp.
    late_from: Option<u64>,
    fault: Option<AofFault>,
}

impl Check<'_> {
    fn manifest(&mut self, path: &Path) -> Result<bool, String> {
        say!(self, "Start checking Multi Part AOF");
        let manifest =
            Manifest::parse(&read_small(path)?).map_err(|error| format!("{}: {error}", path.display()))?;
        let dir = path.parent().unwrap_or(Path::new(""));
        let paths: Vec<_> = manifest.parts().map(|part| dir.join(&part.name)).collect();
        for (number, part) in manifest.parts().enumerate() {
            let kind = match part.kind {
                PartKind::Base => "BASE",
                PartKind::Increment | PartKind::History => "INCR",
            };
            say!(self, "Start to check {kind} AOF {}", part.name);
            if !self.part(&paths[number], &paths[number + 1..])? {
                return Ok(false);
            }
            say!(self, "{kind} AOF {} is valid", part.name);
        }
        say!(self, "All AOF files and manifest are valid");
        Ok(true)
    }

    fn single(&mut self, path: &Path) -> Result<bool, String> {
        say!(self, "Start checking Old-Style AOF");
        if !self.part(path, &[])? {
            return Ok(false);
        }
        say!(self, "AOF {} is valid", path.display());
        Ok(true)
    }

    /// Checks a file, which the files `later` follow. Returns `true` if it is valid or was repaired.
    fn part(&mut self, path: &Path, later: &[PathBuf]) -> Result<bool, String> {
        let name = path.display();
        let on_disk = self.fs.len(path).map_err(at(path))?;
        check_not_emptied(self.fs, path).map_err(|error| error.to_string())?;
        if on_disk == 0 {
            say!(self, "AOF {name} is empty");
            return Ok(true);
        }
        let Some(begin) = self.preamble(path, on_disk)? else {
            return Ok(false);
        };
        let (read, size) = self.commands(path, begin, on_disk)?;
        if let Some(to) = self.options.truncate_to_timestamp {
            return self.truncate_to(path, to, &read, later);
        }
        if let Some(fault) = &read.fault {
            say!(self, "{}", fault.what);
        }
        let (valid_up_to, line) = (read.valid_up_to, read.line);
        say!(
            self,
            "AOF analyzed: filename={name}, size={size}, ok_up_to={valid_up_to}, ok_up_to_line={line}, diff={}",
            size.saturating_sub(valid_up_to)
        );
        let Some(fault) = read.fault else {
            return Ok(true);
        };
        if !fault.repairable {
            say!(self, "AOF {name} is not valid, and truncating it would not help.");
            return Ok(false);
        }
        if !self.options.fix {
            say!(
                self,
                "AOF {name} is not valid. Use the --fix option to try fixing it."
            );
            return Ok(false);
        }
        if !later.is_empty() {
            say!(
                self,
                "Failed to truncate AOF {name} because it is not the last file"
            );
            return Ok(false);
        }
        say!(
            self,
            "This will shrink the AOF {name} from {size} bytes, with {} bytes, to {valid_up_to} bytes",
            size.saturating_sub(valid_up_to)
        );
        if !self.options.yes && !self.is_wanted()? {
            say!(self, "Aborting...");
            return Ok(false);
        }
        self.fs.truncate(path, valid_up_to).map_err(at(path))?;
        say!(self, "Successfully truncated AOF {name}");
        Ok(true)
    }

    /// Returns the offset at which commands start, after any RDB preamble. Returns `None` if the preamble is corrupt.
    fn preamble(&mut self, path: &Path, len: u64) -> Result<Option<u64>, String> {
        let mut magic = Vec::new();
        match self.open(path)?.take(MAGIC_BYTES).read_to_end(&mut magic) {
            Ok(_) => {}
            // Ignore a truncated file here. It is reported later, when the commands are read.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
            Err(error) => return Err(at(path)(error)),
        }
        if !is_snapshot(&magic) {
            return Ok(Some(0));
        }
        let file = self.open(path)?;
        match check_rdb::check(file, len, path, self.out).map_err(|error| error.to_string())? {
            Checked::Whole { end, .. } => {
                say!(self, "RDB preamble is OK, proceeding with AOF tail...");
                Ok(Some(end))
            }
            Checked::Damaged => {
                say!(self, "RDB preamble of AOF file is not sane, aborting.");
                Ok(None)
            }
        }
    }

    fn open(&self, path: &Path) -> Result<Box<dyn Read + Send>, String> {
        self.fs.open(path).map_err(at(path))
    }

    /// Reads the commands starting at offset `begin`. Returns the findings and the file's size in bytes. For an
    /// encrypted file, the size covers only the readable part.
    fn commands(&mut self, path: &Path, begin: u64, on_disk: u64) -> Result<(AofFindings, u64), String> {
        let (valid_up_to, cut) = match ending(self.fs, path).map_err(at(path))? {
            Some(IncrementTail::Torn(at)) => (at, Some("the last commands are incomplete")),
            Some(IncrementTail::Damaged(at)) => {
                (at, Some("commands that have changed since they were written"))
            }
            Some(IncrementTail::Room(_)) | None => (u64::MAX, None),
        };
        let mut file = self.open(path)?.take(valid_up_to);
        io::copy(&mut file.by_ref().take(begin), &mut io::sink()).map_err(at(path))?;
        let mut reader = AofReader::new(BufReader::with_capacity(READ_BUFFER_BYTES, file), begin);
        let mut progress = ProgressReporter::new(on_disk);
        self.counts.keys.begin_part();
        let mut read = AofFindings {
            valid_up_to: begin,
            line: 1,
            late_from: None,
            fault: None,
        };
        let end = loop {
            let (before, whole) = (reader.position(), reader.valid_up_to());
            match reader.next_item() {
                Ok(Some(item)) => {
                    if reader.valid_up_to() == reader.position() {
                        read.line = reader.lines() + 1;
                    }
                    self.counts.add(&item, reader.position() - before);
                    let to = self.options.truncate_to_timestamp;
                    if let (AofItem::Time(time), Some(to)) = (&item, to)
                        && *time > to
                        && read.late_from.is_none()
                    {
                        // Truncate after the last complete command or transaction, never inside a MULTI block.
                        read.late_from = Some(whole);
                    }
                    progress.at(reader.position(), self.counts.commands, "commands");
                }
                Ok(None) => break None,
                Err(error) => break Some(error),
            }
        };
        read.valid_up_to = reader.valid_up_to();
        let mut seen = reader.position();
        let encrypted = self.fs.key_of(path).map_err(at(path))?;
        if encrypted.is_none() {
            seen = on_disk;
        }
        if let Some(what) = cut {
            read.fault = Some(AofFault {
                what: format!("{valid_up_to:#18x}: {what}"),
                repairable: true,
            });
        }
        if let Some(error) = end {
            read.fault = Some(fault(error, seen).map_err(at(path))?);
        }
        Ok((read, seen))
    }

    fn truncate_to(
        &mut self,
        path: &Path,
        to: i64,
        read: &AofFindings,
        later: &[PathBuf],
    ) -> Result<bool, String> {
        let name = path.display();
        let Some(from) = read.late_from else {
            if let Some(fault) = &read.fault {
                say!(self, "{}", fault.what);
                say!(self, "AOF {name} is not valid: repair it with --fix first.");
                return Ok(false);
            }
            say!(self, "Truncate nothing in AOF {name} to timestamp {to}");
            return Ok(true);
        };
        // Without an earlier timestamp, the base file may already have later writes.
        let has_earlier = self.counts.times.is_some_and(|(first, _)| first <= to);
        if !has_earlier && (from == 0 || !later.is_empty()) {
            say!(self, "AOF {name} has nothing before timestamp {to}, aborting...");
            return Ok(false);
        }
        // Start with the newest file, so that an interruption leaves no gap.
        for file in later.iter().rev() {
            self.fs.truncate(file, 0).map_err(at(file))?;
            say!(
                self,
                "Emptied AOF {}, which is newer than timestamp {to}",
                file.display()
            );
        }
        self.fs.truncate(path, from).map_err(at(path))?;
        say!(self, "Successfully truncated AOF {name} to timestamp {to}");
        Ok(true)
    }

    fn is_wanted(&mut self) -> Result<bool, String> {
        write!(self.out, "Continue? [y/N]: ")
            .and_then(|()| self.out.flush())
            .map_err(|error| error.to_string())?;
        let mut answer = Vec::new();
        let read = self.answers.take(64).read_until(b'\n', &mut answer);
        read.map_err(|error| error.to_string())?;
        Ok(answer
            .first()
            .is_some_and(|first| first.eq_ignore_ascii_case(&b'y')))
    }
}

/// Classifies a read error. Returns an `AofFault` if the file is corrupt, or `Err` if the disk failed.
fn fault(error: AofError, seen: u64) -> Result<AofFault, io::Error> {
    let what = error.to_string();
    match error {
        AofError::Truncated { .. } => Ok(AofFault {
            what: format!("{seen:#18x}: {what}"),
            repairable: true,
        }),
        AofError::Format { at, .. } => Ok(AofFault {
            what: format!("{at:#18x}: {what}"),
            repairable: true,
        }),
        AofError::Io(error) => {
            let block = match error.get_ref().and_then(|error| error.downcast_ref()) {
                Some(DecryptError::Damaged { block, .. }) => *block,
                Some(DecryptError::Trailing { .. }) => u32::MAX,
                Some(_) | None => return Err(error),
            };
            // If the first encrypted block fails authentication, the cause may be a wrong key rather than a damaged
            // file. Do not offer to truncate the file in that case.
            Ok(AofFault {
                what,
                repairable: block > 0,
            })
        }
    }
}

/// Statistics about the commands in the incremental files.
#[derive(Debug, Default)]
struct AofCounts {
    commands: u64,
    transactions: u64,
    /// Earliest and latest timestamp.
    times: Option<(i64, i64)>,
    /// The count and total size in bytes for each command name. Once the map has `MAX_COMMAND_NAMES` entries, commands
    /// with a new name are grouped under the empty string.
    names: BTreeMap<String, (u64, u64)>,
    keys: LogKeys,
}

impl AofCounts {
    fn add(&mut self, item: &AofItem, bytes: u64) {
        let args = match item {
            AofItem::Time(time) => {
                let (first, last) = self.times.unwrap_or((*time, *time));
                self.times = Some((first.min(*time), last.max(*time)));
                return;
            }
            AofItem::Command(args) => args,
        };
        self.commands += 1;
        let mut name = args[0].to_ascii_uppercase();
        self.transactions += u64::from(name == b"EXEC");
        self.keys.add(&name, args, bytes);
        name.truncate(NAME_MAX);
        let mut name = name.escape_ascii().to_string();
        if self.names.len() >= MAX_COMMAND_NAMES && !self.names.contains_key(&name) {
            name.clear();
        }
        let count = self.names.entry(name).or_default();
        count.0 += 1;
        count.1 += bytes;
    }

    fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.commands == 0 {
            return Ok(());
        }
        let Self {
            commands,
            transactions,
            ..
        } = self;
        writeln!(out, "[info] {commands} commands, {transactions} transactions")?;
        if let Some((first, last)) = self.times {
            writeln!(out, "[info] times from {first} to {last}")?;
        }
        let mut names: Vec<_> = self.names.iter().collect();
        names.sort_by_key(|(_, (_, bytes))| std::cmp::Reverse(*bytes));
        writeln!(out)?;
        writeln!(out, "{:<20} {:>12} {:>16}", "command", "count", "bytes")?;
        for (name, (count, bytes)) in names {
            let name = if name.is_empty() { "(others)" } else { name };
            writeln!(out, "{name:<20} {count:>12} {bytes:>16}")?;
        }
        self.keys.write(out)
    }
}
