//! The `encrypt`, `decrypt` and `generate-key` tools. They never overwrite a file, and each new file is created
//! atomically.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use holdfast_persistence_files::aof::{IncrementTail, Manifest, ending};
use holdfast_persistence_files::encryption::{
    AllowedEnd, DecryptReader, EncryptWriter, KeyRing, is_encrypted,
};
use holdfast_persistence_files::fs::{RealFs, directory_of};

use crate::cli::{Convert, GenerateKey};
use crate::files::{at, keys, manifests, read_small};
use crate::progress::ProgressReporter;

/// Number of bytes converted at a time.
const CHUNK_BYTES: usize = 256 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
enum To {
    Encrypted,
    Plain,
}

/// Runs `encrypt`. If the input is already encrypted with another key from the key file, it is decrypted and then
/// re-encrypted.
pub fn encrypt(options: &Convert, out: &mut dyn Write) -> Result<bool, String> {
    convert(options, To::Encrypted, out)
}

/// Runs `decrypt`.
pub fn decrypt(options: &Convert, out: &mut dyn Write) -> Result<bool, String> {
    convert(options, To::Plain, out)
}

/// Runs `generate-key`.
pub fn generate_key(options: &GenerateKey, out: &mut dyn Write) -> Result<bool, String> {
    let id = options.id.clone().unwrap_or_else(|| {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        format!("key-{}", now.map_or(0, |now| now.as_secs()))
    });
    let line = KeyRing::new_line(&id).map_err(|error| error.to_string())?;
    writeln!(out, "{}", *line).map_err(|error| error.to_string())?;
    Ok(true)
}

fn convert(options: &Convert, to: To, out: &mut dyn Write) -> Result<bool, String> {
    let keys = keys(&options.key_file)?;
    let (from, target) = (&options.from, &options.to);
    if fs::symlink_metadata(target).is_ok() {
        return Err(format!(
            "{} already exists and will not be overwritten",
            target.display()
        ));
    }
    let is_dir = fs::metadata(from).map_err(at(from))?.is_dir();
    let report_lines = if is_dir {
        convert_dir(from, target, to, &keys)
    } else {
        if to == To::Plain && !starts_encrypted(from).map_err(at(from))? {
            return Err(format!("{} is not encrypted", from.display()));
        }
        convert_file(from, target, to, &keys).map(|done| vec![done.say(from, to)])
    }?;
    for line in report_lines {
        writeln!(out, "{line}").map_err(|error| error.to_string())?;
    }
    Ok(true)
}

fn starts_encrypted(path: &Path) -> io::Result<bool> {
    let mut beginning = Vec::new();
    File::open(path)?.take(8).read_to_end(&mut beginning)?;
    Ok(is_encrypted(&beginning))
}

/// Converts all files in an AOF directory and writes them to a new directory.
fn convert_dir(from: &Path, target: &Path, to: To, keys: &KeyRing) -> Result<Vec<String>, String> {
    let manifests = manifests(from)?;
    if manifests.is_empty() {
        return Err(format!(
            "{} is a directory without a manifest: not an append-only directory",
            from.display()
        ));
    }
    let temporary = temporary(target);
    let mode = fs::metadata(from).map_err(at(from))?.permissions().mode();
    fs::DirBuilder::new()
        .mode(0o700)
        .create(&temporary)
        .map_err(at(&temporary))?;
    let made = (|| {
        let mut report_lines = Vec::new();
        for path in &manifests {
            let manifest = Manifest::parse(&read_small(path)?)
                .map_err(|error| format!("{}: {error}", path.display()))?;
            // The manifest may list history files (replaced by an AOF rewrite) that have already been deleted.
            let history = manifest
                .history
                .iter()
                .filter(|part| from.join(&part.name).exists());
            for part in manifest.parts().chain(history) {
                let (old, new) = (from.join(&part.name), temporary.join(&part.name));
                report_lines.push(convert_file(&old, &new, to, keys)?.say(&old, to));
            }
            let new = temporary.join(path.file_name().unwrap_or_default());
            copy(path, &new)?;
        }
        fs::set_permissions(&temporary, Permissions::from_mode(mode)).map_err(at(&temporary))?;
        sync_dir(&temporary)?;
        if fs::symlink_metadata(target).is_ok() {
            return Err(format!("{} was created in the meantime", target.display()));
        }
        fs::rename(&temporary, target).map_err(at(target))?;
        sync_dir(directory_of(target))?;
        Ok(report_lines)
    })();
    if made.is_err() {
        // Ignore cleanup errors and report the original one.
        let _ = fs::remove_dir_all(&temporary);
    }
    made
}

struct ConvertedFile {
    was_encrypted: bool,
    /// True if the file has an end marker.
    ended: bool,
    bytes: u64,
}

impl ConvertedFile {
    fn say(&self, from: &Path, to: To) -> String {
        let what = match (to, self.was_encrypted) {
            (To::Encrypted, false) => "encrypted",
            (To::Encrypted, true) => "re-encrypted",
            (To::Plain, true) => "decrypted",
            (To::Plain, false) => "was not encrypted",
        };
        let note = if self.was_encrypted && !self.ended {
            " (a log without an end mark: all synced data is present)"
        } else {
            ""
        };
        format!("{}: {what}, {} bytes{note}", from.display(), self.bytes)
    }
}

fn convert_file(from: &Path, target: &Path, to: To, keys: &KeyRing) -> Result<ConvertedFile, String> {
    let source = File::open(from).map_err(at(from))?;
    let meta = source.metadata().map_err(at(from))?;
    if !meta.is_file() {
        return Err(format!("{} is not a regular file", from.display()));
    }
    // Do not copy unused preallocated space.
    let valid_up_to = match ending(&RealFs, from).map_err(at(from))? {
        None => meta.len(),
        Some(IncrementTail::Room(at)) => at,
        Some(IncrementTail::Torn(at) | IncrementTail::Damaged(at)) => {
            return Err(format!(
                "{} is incomplete after byte {at}: repair it first with check-aof --fix",
                from.display()
            ));
        }
    };
    let mode = meta.permissions().mode();
    make(target, mode, |file| {
        let mut progress = ProgressReporter::new(valid_up_to);
        let source = source.take(valid_up_to);
        let mut sink = BufWriter::with_capacity(CHUNK_BYTES, file);
        let done = match to {
            To::Plain => transfer(source, keys, &mut sink, &mut progress)?,
            To::Encrypted => {
                let mut writer = EncryptWriter::begin(&mut sink, keys)?;
                let done = transfer(source, keys, &mut writer, &mut progress)?;
                writer.end()?;
                done
            }
        };
        sink.flush()?;
        Ok(done)
    })
    .map_err(|error| format!("{}: {error}", from.display()))
}

/// Copies a file's contents, decrypting them if necessary.
fn transfer(
    mut source: impl Read,
    keys: &KeyRing,
    out: &mut dyn Write,
    progress: &mut ProgressReporter,
) -> io::Result<ConvertedFile> {
    let mut beginning = Vec::new();
    Read::by_ref(&mut source).take(8).read_to_end(&mut beginning)?;
    let whole = io::Cursor::new(beginning.clone()).chain(source);
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut first = [0; 6];
    let mut bytes = 0;
    let mut pump = |source: &mut dyn Read| -> io::Result<()> {
        loop {
            let got = match source.read(&mut buffer) {
                Ok(0) => return Ok(()),
                Ok(got) => got,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            if bytes == 0 {
                let shown = got.min(first.len());
                first[..shown].copy_from_slice(&buffer[..shown]);
            }
            out.write_all(&buffer[..got])?;
            bytes += got as u64;
            progress.at(bytes, bytes >> 20, "MB");
        }
    };
    if !is_encrypted(&beginning) {
        let mut whole = whole;
        pump(&mut whole)?;
        return Ok(ConvertedFile {
            was_encrypted: false,
            ended: false,
            bytes,
        });
    }
    let mut reader = DecryptReader::new(whole, keys, AllowedEnd::AnyBlock)?;
    pump(&mut reader)?;
    let ended = reader.has_ended();
    if !ended && holdfast_rdb::file::is_snapshot(&first) {
        return Err(io::Error::new(
            io::ErrorKind::UnexpectedEof,
            "the encrypted snapshot is cut off: its end is missing",
        ));
    }
    Ok(ConvertedFile {
        was_encrypted: true,
        ended,
        bytes,
    })
}

fn copy(from: &Path, target: &Path) -> Result<(), String> {
    let mut source = File::open(from).map_err(at(from))?;
    let mode = source.metadata().map_err(at(from))?.permissions().mode();
    make(target, mode, |file| io::copy(&mut source, file))
        .map(drop)
        .map_err(at(target))
}

/// Atomically and durably creates a file with the given permissions. The file must not already exist.
fn make<T>(target: &Path, mode: u32, write: impl FnOnce(&mut File) -> io::Result<T>) -> io::Result<T> {
    let temporary = temporary(target);
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&temporary)?;
    let made = (|| -> io::Result<T> {
        let done = write(&mut file)?;
        file.set_permissions(Permissions::from_mode(mode & 0o7777))?;
        file.sync_all()?;
        // Use a hard link, because linking fails if the target exists. A rename would overwrite the target.
        fs::hard_link(&temporary, target)?;
        Ok(done)
    })();
    let removed = fs::remove_file(&temporary);
    let done = made?;
    removed?;
    File::open(directory_of(target))?.sync_all()?;
    Ok(done)
}

fn sync_dir(path: &Path) -> Result<(), String> {
    File::open(path).and_then(|dir| dir.sync_all()).map_err(at(path))
}

fn temporary(target: &Path) -> PathBuf {
    let mut name = target.as_os_str().to_owned();
    name.push(format!(".temp-{}", std::process::id()));
    PathBuf::from(name)
}
