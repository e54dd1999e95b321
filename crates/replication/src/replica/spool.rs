//! Stores the snapshot of a full sync in a temporary file, so that the old data is dropped only after the new data has
//! arrived intact. The file is encrypted like every data file.
//!
//! Must not know: the keyspace.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use holdfast_persistence::loading::{LoadError, LoadOptions, usable_bytes};
use holdfast_persistence::{Persistence, leftovers};
use holdfast_persistence_files::fs::Fs;
use holdfast_persistence_files::writeback::Writeback;
use holdfast_rdb::crc64::Crc64;
use holdfast_rdb::file::{FileError, FileReader, RdbItem};
use holdfast_replication_log::replica::{MARK, PayloadHeader};

use super::socket::LinkError;
use super::transfer::{KeepingAlive, Transfer};

/// Size of one read from the primary, in bytes.
const READ_BUFFER_BYTES: usize = 256 << 10;
/// Size of the checksum at the end of an RDB, in bytes.
const CHECKSUM_BYTES: usize = 8;
/// The memory usage that Redis or Valkey reports is divided by this number, because it includes their buffers, and their
/// encodings are larger.
const FOREIGN_MEMORY_DIVISOR: u64 = 2;

/// A complete snapshot on disk. Dropping this value removes the file.
pub struct Spool<'f> {
    fs: &'f dyn Fs,
    path: PathBuf,
    /// Size of the snapshot, in bytes.
    pub len: u64,
}

impl<'f> Spool<'f> {
    /// Receives the whole snapshot, and verifies its version and checksum.
    pub fn receive(
        persistence: &'f Persistence,
        transfer: &mut Transfer<'_, '_>,
        options: &LoadOptions,
    ) -> Result<Self, LinkError> {
        let fs = &*persistence.saving.fs;
        let dir = fs.working_dir().map_err(LinkError::Spool)?;
        let path = dir.join(leftovers::temporary_name(persistence, "temp-sync"));
        let mut spool = Self { fs, path, len: 0 };
        let mut file = fs.create(&spool.path).map_err(LinkError::Spool)?;
        let (mut out, mut crc) = (Writeback::new(&mut *file, true), Crc64::new());
        let checksum = copy(transfer, |bytes| {
            crc.update(bytes);
            out.write(bytes)
        })?;
        out.write(&checksum).map_err(LinkError::Spool)?;
        spool.len = out.written();
        // Sync the file, because some disks report a failed write only then.
        file.finish()
            .and_then(|()| file.sync())
            .map_err(LinkError::Spool)?;
        let file = spool.open()?;
        let stored = FileReader::new(KeepingAlive { file, transfer }, &options.limits, false)
            .map_err(LoadError::File)?;
        if stored.codec().is_some() {
            stored.verify_compressed().map_err(LoadError::File)?;
            return Ok(spool);
        }
        let (expected, got) = (u64::from_le_bytes(checksum), crc.get());
        if options.check && expected != 0 && expected != got {
            return Err(LoadError::File(FileError::Checksum { expected, got }).into());
        }
        Ok(spool)
    }

    /// Fails if the snapshot's header shows that its data cannot fit into the memory of this process.
    pub fn check_fits(&self, options: &LoadOptions) -> Result<(), LinkError> {
        if options.cooler.is_some() {
            return Ok(()); // the data may take much less memory here
        }
        let mut file = FileReader::new(self.open()?, &options.limits, false).map_err(LoadError::File)?;
        let (mut used_bytes, mut divisor) = (0, FOREIGN_MEMORY_DIVISOR);
        while let Some(RdbItem::Aux(name, value)) = file.next_item().map_err(LoadError::File)? {
            match &name[..] {
                b"used-mem" => used_bytes = String::from_utf8_lossy(&value).parse().unwrap_or(0),
                b"holdfast-ver" => divisor = 1,
                _ => {}
            }
        }
        let (needed_bytes, usable_bytes) = (used_bytes / divisor, usable_bytes(options.memory_limit));
        if needed_bytes > usable_bytes {
            return Err(LinkError::NoRoomForNew {
                needed_bytes,
                usable_bytes,
            });
        }
        Ok(())
    }

    /// Keeps the file as `path`, and logs how to use it.
    pub fn set_aside(self, path: &Path) {
        let renamed = self.fs.rename(&self.path, path);
        let shown = path.display();
        match renamed.and_then(|()| path.parent().map_or(Ok(()), |dir| self.fs.sync_dir(dir))) {
            Ok(()) => tracing::warn!(
                "This replica has dropped its data, and cannot load the primary's snapshot. The snapshot is kept as \
                 {shown} until a full sync succeeds. If the primary is lost, start a server that can load it, with a \
                 copy of that file as its dbfilename"
            ),
            Err(error) => tracing::warn!("Failed to keep the primary's snapshot as {shown}: {error}"),
        }
    }

    /// Opens the snapshot for reading.
    pub fn open(&self) -> Result<Box<dyn Read + Send>, LinkError> {
        self.fs.open_whole(&self.path).map_err(LinkError::Spool)
    }
}

impl Drop for Spool<'_> {
    fn drop(&mut self) {
        let _removed_at_next_start = self.fs.remove(&self.path);
    }
}

/// Passes the snapshot to `write`, except for its checksum, which is returned.
fn copy(
    transfer: &mut Transfer<'_, '_>,
    mut write: impl FnMut(&[u8]) -> io::Result<()>,
) -> Result<[u8; CHECKSUM_BYTES], LinkError> {
    let (mut buf, mut unwritten) = (vec![0; READ_BUFFER_BYTES], Vec::new());
    let end = loop {
        let count = transfer.read_more(&mut buf)?;
        unwritten.extend_from_slice(&buf[..count]);
        let end = match transfer.payload {
            PayloadHeader::Marked(mark) => memchr::memmem::find(&unwritten, &mark),
            PayloadHeader::Length(_) => (count == 0).then_some(unwritten.len()),
        };
        if let Some(end) = end {
            break end;
        }
        // Keep the last bytes, because they may be the checksum and the start of the EOF marker.
        let ready = unwritten.len().saturating_sub(CHECKSUM_BYTES + MARK);
        write(&unwritten[..ready]).map_err(LinkError::Spool)?;
        unwritten.drain(..ready);
    };
    transfer.end(unwritten.split_off(end))?;
    let (body, checksum) = unwritten
        .split_last_chunk()
        .ok_or(LoadError::File(FileError::Magic))?;
    write(body).map_err(LinkError::Spool)?;
    Ok(*checksum)
}
