//! A long file on its way to the disk: what is written goes there while there is more to come. Else it piles up in memory, and
//! the sync at the end keeps a core in the kernel for so long that clients notice.
//!
//! Must not know: what is in the file.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use crate::fs::WriteFile;

/// After so many bytes the file is synced. The longest answer to a client while 100 MB are saved, on two cores under full load:
/// 6 ms with pieces of 512 KiB, 8 to 10 ms with 1 MiB, 30 ms with one sync at the end.
const PIECE: usize = 512 << 10;
/// Of the time no more than one part in so many goes into syncing: where that takes long, pieces are larger,
const PART: u32 = 3;
/// but never larger than this: each would take longer than the one before, and what changes meanwhile is kept in memory.
const LARGEST: usize = 4 << 20;

/// See the module's documentation.
pub struct Behind<'a> {
    out: &'a mut dyn WriteFile,
    in_pieces: bool,
    written: u64,
    unsynced: usize,
    synced_at: Instant,
    sync_took: Duration,
}

impl<'a> Behind<'a> {
    /// Nothing has been written yet. Not `in_pieces`: all is left to the sync at the end.
    pub fn new(out: &'a mut dyn WriteFile, in_pieces: bool) -> Self {
        Self {
            out,
            in_pieces,
            written: 0,
            unsynced: 0,
            synced_at: Instant::now(),
            sync_took: Duration::ZERO,
        }
    }

    /// Number of bytes written.
    pub fn written(&self) -> u64 {
        self.written
    }

    /// Writes all of it.
    ///
    /// # Errors
    /// The disk failed, perhaps with what was written earlier: the file is of no use.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        bytes.chunks(PIECE).try_for_each(|part| self.write_part(part))
    }

    fn write_part(&mut self, bytes: &[u8]) -> io::Result<()> {
        Write::write_all(self.out, bytes)?;
        self.written += bytes.len() as u64;
        self.unsynced += bytes.len();
        if !self.in_pieces || self.unsynced < PIECE {
            return Ok(());
        }
        let began = Instant::now();
        let is_due = began - self.synced_at >= self.sync_took * (PART - 1);
        if is_due || self.unsynced >= LARGEST {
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

    /// Counts syncs, of which each takes a while; the third fails.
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
            unreachable!("who writes the file syncs it at the end")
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
    fn it_syncs_however_long_that_takes_and_tells_what_fails() {
        let mut file = SlowFile::default();
        let mut behind = Behind::new(&mut file, true);
        let part = vec![0; PIECE / 2];
        let mut written = 0;
        let failed = loop {
            match behind.write(&part) {
                Ok(()) => written += part.len(),
                Err(error) => break error,
            }
        };
        assert_eq!(failed.to_string(), "the disk is gone");
        assert!(written <= PIECE + 2 * LARGEST, "{written}");
        assert_eq!(behind.written(), (written + part.len()) as u64);
    }

    #[test]
    fn it_leaves_all_to_the_end_if_told_so() {
        let mut file = SlowFile::default();
        let mut behind = Behind::new(&mut file, false);
        behind.write(&vec![0; 2 * LARGEST]).unwrap();
        assert_eq!(file.syncs, 0);
    }
}
