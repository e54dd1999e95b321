//! Lets a replica's log run ahead of its data while the thread that applies the stream is stalled.
//!
//! ```text
//!                       applied offset      end
//!                             v              v
//!   ..... in the data ........|. unapplied ..|
//! ```
//!
//! A second thread appends the commands that arrive during the stall. When the applying thread later appends the same
//! commands, only the applied offset moves. Both threads must append whole commands and whole transactions.

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::ReplicationLog;

/// The part of the log that has not been applied.
#[derive(Debug, Default)]
pub(super) struct Unapplied {
    state: Mutex<UnappliedState>,
    emptied: Condvar,
}

#[derive(Debug, Default)]
struct UnappliedState {
    bytes: u64,
    /// Number of [`UnappliedPause`] values that exist.
    pauses: usize,
}

/// The exclusive right to append commands that have not been applied. The applying thread cannot append meanwhile.
#[derive(Debug)]
pub struct UnappliedWriter<'l> {
    log: &'l ReplicationLog,
    state: MutexGuard<'l, UnappliedState>,
}

/// Keeps the unapplied part of the log from growing, until this value is dropped.
#[derive(Debug)]
pub struct UnappliedPause<'l>(&'l Unapplied);

impl ReplicationLog {
    /// Appends commands of the primary's stream that have been applied, unless the log already has them. `db` is the
    /// database selected after them, or `None` if they change no data. Returns the offset just past the commands.
    pub fn append_applied(&self, db: Option<u32>, bytes: &[u8]) -> u64 {
        let mut state = self.unapplied.state.lock();
        if state.bytes == 0 {
            return self.append_from_stream(db, bytes);
        }
        state.bytes = state.bytes.saturating_sub(bytes.len() as u64);
        if state.bytes == 0 {
            self.unapplied.emptied.notify_all();
        }
        self.end_offset() - state.bytes
    }

    fn append_from_stream(&self, db: Option<u32>, bytes: &[u8]) -> u64 {
        match db {
            Some(db) => self.append_mirrored(db, bytes),
            None => self.append_control(bytes),
        }
    }

    /// Returns the offset up to which the data contains the log's changes. It is the end offset, except on a replica.
    pub fn applied_offset(&self) -> u64 {
        let state = self.unapplied.state.lock();
        self.end_offset().saturating_sub(state.bytes)
    }

    /// Returns `true` if the log has commands that have not been applied.
    pub fn has_unapplied(&self) -> bool {
        self.unapplied.state.lock().bytes > 0
    }

    /// Returns `true` during a [pause](Self::pause_unapplied), whose owner waits until the whole log is applied.
    pub fn is_unapplied_paused(&self) -> bool {
        self.unapplied.state.lock().pauses > 0
    }

    /// Returns a writer for unapplied commands, or `None` during a [pause](Self::pause_unapplied).
    pub fn unapplied_writer(&self) -> Option<UnappliedWriter<'_>> {
        let state = self.unapplied.state.lock();
        (state.pauses == 0).then(|| UnappliedWriter { log: self, state })
    }

    /// Stops accepting unapplied commands.
    pub fn pause_unapplied(&self) -> UnappliedPause<'_> {
        self.unapplied.state.lock().pauses += 1;
        UnappliedPause(&self.unapplied)
    }

    /// Gives up the unapplied commands, so that no thread waits for them. The data then differs from the log.
    pub fn abandon_unapplied(&self) {
        self.unapplied.state.lock().bytes = 0;
        self.unapplied.emptied.notify_all();
    }
}

impl UnappliedWriter<'_> {
    /// Appends commands that have not been applied. `db` is as in [`ReplicationLog::append_applied`].
    pub fn append(&mut self, db: Option<u32>, bytes: &[u8]) {
        self.log.append_from_stream(db, bytes);
        self.state.bytes += bytes.len() as u64;
    }
}

impl UnappliedPause<'_> {
    /// Blocks until the whole log has been applied. The caller must hold no stripe locks.
    pub fn wait_until_applied(&self) {
        self.0
            .emptied
            .wait_while(&mut self.0.state.lock(), |state| state.bytes > 0);
    }
}

impl Drop for UnappliedPause<'_> {
    fn drop(&mut self) {
        self.0.state.lock().pauses -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_is_logged_once_whichever_thread_comes_first() {
        let log = ReplicationLog::new(0);
        assert_eq!(log.append_applied(Some(0), b"a"), 1);
        log.unapplied_writer().unwrap().append(Some(0), b"bb");
        log.unapplied_writer().unwrap().append(None, b"c");
        assert_eq!(
            (log.applied_offset(), log.last_change_offset(), log.end_offset()),
            (1, 3, 4)
        );
        let pause = log.pause_unapplied();
        assert!(log.unapplied_writer().is_none());
        std::thread::scope(|scope| {
            scope.spawn(|| {
                assert_eq!(log.append_applied(Some(0), b"bb"), 3);
                assert_eq!(log.append_applied(None, b"c"), 4);
            });
            pause.wait_until_applied();
            assert_eq!(log.applied_offset(), 4);
        });
        drop(pause);
        assert!(log.unapplied_writer().is_some());
        log.append_applied(Some(0), b"d");
        assert_eq!(log.read(0, 9).unwrap(), b"abbcd");
    }
}
