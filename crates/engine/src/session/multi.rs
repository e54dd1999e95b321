//! MULTI: the commands that a connection has queued.
//!
//! Must not know: how EXEC runs them.

use std::sync::atomic::Ordering;

use holdfast_base_memory::request;
use holdfast_commands::spec::LogRole;
use holdfast_resp::{Frame, OwnedFrame, parse_i64};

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
    /// The database of the last queued SELECT. The ACL check of later commands uses it.
    pub(crate) db: Option<u32>,
}

impl Session {
    pub(super) fn enqueue(&mut self, entry: &'static CommandEntry, frame: Frame<'_>, w: &mut Worker) -> Flow {
        if let Some(multi) = &mut self.multi {
            if multi.aborted {
                // EXEC will abort, so do not store the command. This also keeps the queue bounded.
                w.reply.simple("QUEUED");
                return Flow::Continue;
            }
            if matches!(entry.spec.log_role, LogRole::Select) {
                let db = frame
                    .get(1)
                    .and_then(parse_i64)
                    .and_then(|db| u32::try_from(db).ok());
                multi.db = db
                    .filter(|db| *db < self.engine.keyspace.databases())
                    .or(multi.db);
            }
            let frame = frame.to_owned();
            multi.memory += crate::memory::size_class(frame.memory());
            if multi.memory > w.settings.decode_limits.max_query_buffer && self.importing.is_none() {
                return self.reject(w, "ERR the transaction's queue exceeds client-query-buffer-limit");
            }
            // A short HIMPORT SET grows by its fieldset.
            if let Err(refused) = request::check(0)
                && self.importing.is_none()
            {
                multi.queue = Vec::new();
                return self.reject(w, refused.to_string());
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
        self.clear_queue();
        self.unwatch();
    }

    /// Leaves MULTI, but keeps watching the keys.
    pub fn clear_queue(&mut self) {
        self.multi = None;
        self.client.multi.store(-1, Ordering::Relaxed);
        self.client.multi_mem.store(0, Ordering::Relaxed);
        self.client.set_flag(flag::MULTI, false);
    }
}
