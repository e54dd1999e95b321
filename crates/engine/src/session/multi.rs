//! MULTI: the commands that a connection has queued.
//!
//! Must not know: how EXEC runs them.

use std::sync::atomic::Ordering;

use holdfast_resp::{Frame, OwnedFrame};

use super::{Flow, Session};
use crate::client::flag;
use crate::registry::CommandEntry;
use crate::worker::Worker;

/// Queued commands of MULTI.
#[derive(Debug, Default)]
pub struct Multi {
    /// The queued commands.
    pub queue: Vec<(&'static CommandEntry, OwnedFrame)>,
    /// True if a command could not be queued, so EXEC will abort.
    pub aborted: bool,
    /// Memory of the queue in bytes.
    pub memory: usize,
}

impl Session {
    pub(super) fn enqueue(&mut self, entry: &'static CommandEntry, frame: Frame<'_>, w: &mut Worker) -> Flow {
        if let Some(multi) = &mut self.multi {
            if multi.aborted {
                // EXEC will abort, so do not store the command. This also keeps the queue bounded.
                w.reply.simple("QUEUED");
                return Flow::Continue;
            }
            let frame = frame.to_owned();
            multi.memory += crate::memory::size_class(frame.memory());
            if multi.memory > w.settings.decode_limits.max_query_buffer && self.importing.is_none() {
                return self.reject(w, "ERR the transaction's queue exceeds client-query-buffer-limit");
            }
            multi.queue.push((entry, frame));
            self.client
                .multi
                .store(multi.queue.len() as i64, Ordering::Relaxed);
            self.client.multi_mem.store(multi.memory, Ordering::Relaxed);
        }
        w.reply.simple("QUEUED");
        Flow::Continue
    }

    /// Leaves MULTI without executing.
    pub fn discard(&mut self) {
        self.multi = None;
        self.client.multi.store(-1, Ordering::Relaxed);
        self.client.multi_mem.store(0, Ordering::Relaxed);
        self.client.set_flag(flag::MULTI, false);
        self.unwatch();
    }
}
