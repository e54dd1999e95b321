//! Syncs a large file in small steps while it is being written. A single sync at the end would have much more data to
//! write. It would keep a CPU core busy in the kernel, and thus delay clients.
//!
//! Must not know: what is in the file.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use crate::fs::WriteFile;

/// Number of bytes written between syncs.
///
/// The value comes from saving 100 MB on two fully loaded cores. The worst client latency was 6 ms with 512 KiB, 8 to
/// 10 ms with 1 MiB, and 30 ms with a single sync at the end.
const SYNC_INTERVAL_BYTES: usize = 512 << 10;
/// Syncing may take at most `1 / SYNC_TIME_DIVISOR` of the elapsed time. If the disk is slow, the file is synced less
/// often to stay within this limit.
const SYNC_TIME_DIVISOR: u32 = 3;
/// Maximum number of bytes written between syncs. Without a cap, a slow sync would let more data pile up, making the
/// next sync slower still.
const MAX_UNSYNCED_BYTES: usize = 4 << 20;

/// A writer that syncs its file incrementally.
pub struct Writeback<'a> {
    out: &'a mut dyn WriteFile,
    incremental_fsync: bool,
    written: u64,
    unsynced: usize,
    synced_at: Instant,
    sync_took: Duration,
}

impl<'a> Writeback<'a> {
    /// Wraps an empty file. If `incremental_fsync` is false, nothing is synced until the final sync.
    pub fn new(out: &'a mut dyn WriteFile, incremental_fsync: bool) -> Self {
        Self {
            out,
            incremental_fsync,
            written: 0,
            unsynced: 0,
            synced_at: Instant::now(),
            sync_took: Duration::ZERO,
        }
    }

    /// Returns the number of bytes written.
    pub fn written(&self) -> u64 {
        self.written
    }

    /// Writes all of `bytes`.
    ///
    /// # Errors
    /// Returns an error if the disk failed on this or an earlier write. The file is then unusable.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        bytes
            .chunks(SYNC_INTERVAL_BYTES)
            .try_for_each(|part| self.write_part(part))
    }

    fn write_part(&mut self, bytes: &[u8]) -> io::Result<()> {
        Write::write_all(self.out, bytes)?;
        self.written += bytes.len() as u64;
        self.unsynced += bytes.len();
        if !self.incremental_fsync || self.unsynced < SYNC_INTERVAL_BYTES {
            return Ok(());
        }
        let began = Instant::now();
        let is_due = began - self.synced_at >= self.sync_took * (SYNC_TIME_DIVISOR - 1);
        if is_due || self.unsynced >= MAX_UNSYNCED_BYTES {
            self.out.write_behind()?;
            self.unsynced = 0;
            self.synced_at = Instant::now();
            self.sync_took = self.synced_at - began;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::SyncFile;

    /// A file that counts its syncs. Each sync is slow, and the third fails.
    #[derive(Debug, Default)]
    struct SlowFile {
        syncs: usize,
    }

    impl Write for SlowFile {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl WriteFile for SlowFile {
        fn sync(&mut self) -> io::Result<()> {
            unreachable!("the file's writer syncs it at the end")
        }

        fn handle(&self) -> io::Result<Box<dyn SyncFile>> {
            unreachable!("nobody else syncs it")
        }

        fn write_behind(&mut self) -> io::Result<()> {
            self.syncs += 1;
            std::thread::sleep(Duration::from_millis(10));
            match self.syncs {
                3 => Err(io::Error::other("the disk is gone")),
                _ => Ok(()),
            }
        }
    }

    #[test]
    fn syncs_even_if_slow_and_reports_errors() {
        let mut file = SlowFile::default();
        let mut behind = Writeback::new(&mut file, true);
        let part = vec![0; SYNC_INTERVAL_BYTES / 2];
        let mut written = 0;
        let failed = loop {
            match behind.write(&part) {
                Ok(()) => written += part.len(),
                Err(error) => break error,
            }
        };
        assert_eq!(failed.to_string(), "the disk is gone");
        assert!(
            written <= SYNC_INTERVAL_BYTES + 2 * MAX_UNSYNCED_BYTES,
            "{written}"
        );
        assert_eq!(behind.written(), (written + part.len()) as u64);
    }

    #[test]
    fn syncs_only_at_the_end_if_not_incremental() {
        let mut file = SlowFile::default();
        let mut behind = Writeback::new(&mut file, false);
        behind.write(&vec![0; 2 * MAX_UNSYNCED_BYTES]).unwrap();
        assert_eq!(file.syncs, 0);
    }
}
