//! Stops a load before the kernel kills the process for using too much memory.
//!
//! Must not know: the format of the data.

use std::io::{self, Read};

use holdfast_engine::memory;

/// Number of bytes read between two checks of the memory use.
const CHECK_INTERVAL_BYTES: usize = 64 << 10;

/// The error for data that does not fit into the memory of the process.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "the data does not fit into the {} MB of memory that this process may use. Raise the memory limit of the \
     container, or use a larger machine",
    .limit_bytes >> 20
)]
pub struct TooLarge {
    limit_bytes: u64,
}

/// Returns how much of the process's memory limit a load may fill, in bytes.
pub fn usable_bytes(limit_bytes: u64) -> u64 {
    limit_bytes - limit_bytes / 20
}

/// A reader that fails once the process has used 95 % of its memory limit.
pub(crate) struct MemoryGuard<R> {
    reader: R,
    limit_bytes: u64,
    unchecked_bytes: usize,
    /// Set if a read has failed for lack of memory. The input is then not at fault, whatever its parser reports.
    pub(crate) exceeded: Option<TooLarge>,
}

impl<R> MemoryGuard<R> {
    pub(crate) fn new(reader: R, limit_bytes: u64) -> Self {
        Self {
            reader,
            limit_bytes,
            unchecked_bytes: 0,
            exceeded: None,
        }
    }

    fn is_full(&self) -> bool {
        let is_over = || memory::rss() > usable_bytes(self.limit_bytes);
        is_over() && (!memory::purge() || is_over())
    }
}

impl<R: Read> Read for MemoryGuard<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        // An empty read announces a piece of decompressed data.
        if buf.is_empty() || self.unchecked_bytes >= CHECK_INTERVAL_BYTES {
            if self.is_full() {
                let limit_bytes = self.limit_bytes;
                return Err(io::Error::other(*self.exceeded.insert(TooLarge { limit_bytes })));
            }
            self.unchecked_bytes = 0;
        }
        let count = self.reader.read(buf)?;
        self.unchecked_bytes += count;
        Ok(count)
    }
}
