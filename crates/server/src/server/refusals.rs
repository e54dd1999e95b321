//! Why commands are refused because of the state of the server: it loads, it cannot persist, it follows another one.
//!
//! Must not know: replies' encoding; what a user may do.

use std::borrow::Cow;
use std::sync::atomic::Ordering;

use holdfast_commands::spec::Flags;

use super::Server;
use crate::client::Client;
use crate::config::{Guard, Param};
use crate::registry::Entry;
use crate::session::Multi;

/// Why commands are refused: bits of [`Server::refusals`].
mod refuse {
    /// The data are being loaded.
    pub const LOADING: u8 = 1;
    /// The last save failed.
    pub const UNSAVED: u8 = 2;
    /// Fewer good replicas than `min-replicas-to-write`.
    pub const TOO_FEW_REPLICAS: u8 = 4;
    /// Fewer replicas in sync than `min-in-sync-replicas`.
    pub const TOO_FEW_IN_SYNC: u8 = 32;
    /// This server follows another one.
    pub const REPLICA: u8 = 16;
    /// The append-only file cannot be written.
    pub const AOF: u8 = 8;
    /// Sentinels say that another server is the primary.
    pub const DEPOSED: u8 = 64;
    /// This primary has restarted without the data that its replicas have.
    pub const DATA_LOST: u8 = 128;
}

/// The reply of a primary that has lost its data. Not LOADING or MASTERDOWN, because Sentinel takes those for signs of health.
const DATA_LOST: &str = "NODATA This primary restarted without its data and waits for Sentinel to promote a replica. \
    REPLICAOF NO ONE accepts the loss.";
/// The reply to writes while there are fewer good replicas than `min-replicas-to-write`.
const TOO_FEW_REPLICAS: &str = "NOREPLICAS Not enough good replicas to write.";
/// The reply to writes while there are fewer replicas in sync than `min-in-sync-replicas`.
const TOO_FEW_IN_SYNC: &str = "NOREPLICAS Not enough replicas in sync to write (min-in-sync-replicas).";
/// The reply to writes of a replica's clients, and of those of a primary that Sentinel has replaced: they look for the new one.
pub const READONLY: &str = "READONLY You can't write against a read only replica.";
/// The reply of a replica that has lost its primary and must not answer from what it has.
pub const STALE: &str = "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.";

impl Server {
    /// The data are being loaded.
    pub fn is_loading(&self) -> bool {
        self.refusals.load(Ordering::Relaxed) & refuse::LOADING != 0
    }

    /// Begins or ends the time in which only commands flagged so are taken.
    pub fn set_loading(&self, on: bool) {
        if on {
            self.refusals.fetch_or(refuse::LOADING, Ordering::Relaxed);
        } else {
            self.refusals.fetch_and(!refuse::LOADING, Ordering::Relaxed);
            self.replication.follower.note_loaded();
        }
    }

    /// The result of a save is known.
    pub fn note_refusals(&self) {
        if self.saving.last_failed() {
            self.refusals.fetch_or(refuse::UNSAVED, Ordering::Relaxed);
        } else {
            self.refusals.fetch_and(!refuse::UNSAVED, Ordering::Relaxed);
        }
    }

    /// Begins or ends the time in which writes are refused as there are too few good replicas.
    pub fn set_too_few_replicas(&self, on: bool) {
        if on {
            self.refusals
                .fetch_or(refuse::TOO_FEW_REPLICAS, Ordering::Relaxed);
        } else {
            self.refusals
                .fetch_and(!refuse::TOO_FEW_REPLICAS, Ordering::Relaxed);
        }
    }

    /// Begins or ends the time in which writes are refused because there are too few replicas in sync.
    pub fn set_too_few_in_sync(&self, on: bool) {
        let is_on = self.refusals.load(Ordering::Relaxed) & refuse::TOO_FEW_IN_SYNC != 0;
        match (is_on, on) {
            (false, true) => {
                self.refusals.fetch_or(refuse::TOO_FEW_IN_SYNC, Ordering::Relaxed);
            }
            (true, false) => {
                self.refusals
                    .fetch_and(!refuse::TOO_FEW_IN_SYNC, Ordering::Relaxed);
            }
            (false, false) | (true, true) => {}
        }
    }

    /// The reply to writes if there are too few replicas.
    pub fn too_few_replicas(&self) -> Option<&'static str> {
        let bits = self.refusals.load(Ordering::Relaxed);
        if bits & refuse::TOO_FEW_REPLICAS != 0 {
            Some(TOO_FEW_REPLICAS)
        } else if bits & refuse::TOO_FEW_IN_SYNC != 0 {
            Some(TOO_FEW_IN_SYNC)
        } else {
            None
        }
    }

    /// This server follows another one from now on, or does not any more.
    pub fn note_role(&self, is_replica: bool) {
        crate::logging::show_role(is_replica);
        self.note_appointed();
        if is_replica {
            self.refusals.fetch_or(refuse::REPLICA, Ordering::Relaxed);
        } else {
            self.refusals.fetch_and(!refuse::REPLICA, Ordering::Relaxed);
        }
    }

    /// Sentinels say that another server is the primary: writes are refused while they do.
    pub fn note_deposed(&self) {
        self.refusals.fetch_or(refuse::DEPOSED, Ordering::Relaxed);
    }

    /// This server has been given a role, or the one that it has once more: what sentinels said before does not count.
    pub fn note_appointed(&self) {
        self.replication.deposed.forget();
        self.replication.empty_start.reset();
        self.refusals.fetch_and(!refuse::DEPOSED, Ordering::Relaxed);
    }

    /// Records whether the files that were just loaded may have been lost. A server without persistence is expected to start empty.
    pub fn check_empty_start(&self) {
        let persists = self.config.flag(Param::Appendonly) || !self.config.save_points().is_empty();
        if persists && !self.replication.is_replica() && self.keyspace.is_empty() {
            self.replication.empty_start.suspect(self.steady_ms());
        }
    }

    /// Records that a promotable replica has data from before this server's start. Returns the error for the replica if it must
    /// keep them.
    pub fn note_replica_with_older_history(&self) -> Option<&'static str> {
        let (start, now_ms) = (&self.replication.empty_start, self.steady_ms());
        if start.confirm(now_ms) {
            self.refusals.fetch_or(refuse::DATA_LOST, Ordering::Relaxed);
        }
        start.awaits_failover(now_ms).then_some(DATA_LOST)
    }

    /// Returns `true` while this primary waits to be replaced because it has lost its data.
    fn has_lost_data(&self) -> bool {
        if self.refusals.load(Ordering::Relaxed) & refuse::DATA_LOST == 0 {
            return false;
        }
        let waits = self.replication.empty_start.awaits_failover(self.steady_ms());
        if !waits {
            self.refusals.fetch_and(!refuse::DATA_LOST, Ordering::Relaxed);
        }
        waits
    }

    /// True if sentinels say that another server is the primary.
    fn is_deposed(&self) -> bool {
        if self.refusals.load(Ordering::Relaxed) & refuse::DEPOSED == 0 {
            return false;
        }
        let refuses = self.replication.deposed.refuses(self.steady_ms());
        if !refuses {
            self.refusals.fetch_and(!refuse::DEPOSED, Ordering::Relaxed);
        }
        refuses
    }

    /// The append-only file cannot be written, or can again.
    pub fn note_aof_error(&self, failed: bool) {
        if failed {
            self.refusals.fetch_or(refuse::AOF, Ordering::Relaxed);
        } else {
            self.refusals.fetch_and(!refuse::AOF, Ordering::Relaxed);
        }
    }

    /// Why a command is refused because of the state of the data, if it is.
    #[inline]
    pub fn refusal(&self, entry: &Entry, multi: Option<&Multi>) -> Option<Cow<'static, str>> {
        match self.refusals.load(Ordering::Relaxed) {
            0 => None,
            bits => self.refusal_for(bits, entry, multi),
        }
    }

    #[cold]
    fn refusal_for(&self, bits: u8, entry: &Entry, multi: Option<&Multi>) -> Option<Cow<'static, str>> {
        let writes = || {
            entry.is(Flags::WRITE)
                || entry.spec.name == "ping"
                || (entry.spec.name == "exec"
                    && multi.is_some_and(|m| m.queue.iter().any(|(e, _)| e.is(Flags::WRITE))))
        };
        if self.has_lost_data() && (!entry.is(Flags::STALE) || writes()) {
            return Some(Cow::Borrowed(DATA_LOST));
        }
        if writes()
            && let Some(text) = self.refusal_of_disk()
        {
            return Some(text);
        }
        if bits & refuse::DEPOSED != 0 && writes() && entry.spec.name != "ping" && self.is_deposed() {
            return Some(Cow::Borrowed(READONLY));
        }
        if let Some(text) = self.too_few_replicas()
            && writes()
            && entry.spec.name != "ping"
        {
            return Some(Cow::Borrowed(text));
        }
        if bits & refuse::REPLICA != 0
            && let Some(text) = self.refusal_of_replica(entry, multi)
        {
            return Some(Cow::Borrowed(text));
        }
        (bits & refuse::LOADING != 0 && !entry.is(Flags::LOADING))
            .then_some(Cow::Borrowed("LOADING Redis is loading the dataset in memory"))
    }

    /// Why nothing may be written by clients, if so: for commands that are seen one by one only as they run, as those of
    /// scripts.
    pub fn write_refusal(&self) -> Option<Cow<'static, str>> {
        match self.is_deposed() {
            true => Some(Cow::Borrowed(READONLY)),
            false if self.has_lost_data() => Some(Cow::Borrowed(DATA_LOST)),
            false => self.refusal_of_disk(),
        }
    }

    /// Why nothing may be written that could not be kept.
    fn refusal_of_disk(&self) -> Option<Cow<'static, str>> {
        let bits = self.refusals.load(Ordering::Relaxed);
        let unsaved = bits & refuse::UNSAVED != 0
            && self.config.flag(Param::StopWritesOnBgsaveError)
            && !self.config.save_points().is_empty();
        if bits & refuse::AOF != 0
            && let Some(error) = self.aof.write_error()
        {
            return Some(Cow::Owned(format!(
                "MISCONF Errors writing to the AOF file: {error}"
            )));
        }
        unsaved.then_some(Cow::Borrowed(
            "MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to disk. \
             Commands that may modify the data set are disabled, because this instance is configured to report \
             errors during writes if RDB snapshotting fails (stop-writes-on-bgsave-error option). Please check \
             the Redis logs for details about the RDB error.",
        ))
    }

    /// Why this server, as a replica, refuses a command.
    fn refusal_of_replica(&self, entry: &Entry, multi: Option<&Multi>) -> Option<&'static str> {
        let queued = |wanted: &dyn Fn(&Entry) -> bool| {
            entry.spec.name == "exec" && multi.is_some_and(|m| m.queue.iter().any(|(e, _)| wanted(e)))
        };
        // In a cluster functions are all nodes', and are agreed on.
        let agreed_on = |e: &Entry| self.cluster.get().is_some() && e.spec.name.starts_with("function|");
        let writes = |e: &Entry| e.is(Flags::WRITE) && !agreed_on(e);
        if self.config.flag(Param::ReplicaReadOnly) && (writes(entry) || queued(&writes)) {
            return Some(READONLY);
        }
        let needs_fresh = |e: &Entry| !e.is(Flags::STALE);
        if self.is_stale() && (needs_fresh(entry) || queued(&needs_fresh)) {
            return Some(STALE);
        }
        None
    }

    /// True for a replica that takes no writes from clients.
    #[inline]
    pub fn is_read_only(&self) -> bool {
        self.replication.is_replica() && self.config.flag(Param::ReplicaReadOnly)
    }

    /// True for a replica without a link that must not answer from what it has (`replica-serve-stale-data no`).
    pub fn is_stale(&self) -> bool {
        self.replication.is_replica()
            && !self.config.flag(Param::ReplicaServeStaleData)
            && !self.replication.follower.is_up()
    }

    /// True while new data are loaded beside those that serve.
    pub fn is_async_loading(&self) -> bool {
        !self.is_loading() && self.loading.current().is_some()
    }

    /// True for commands that the configuration forbids (`enable-debug-command`).
    pub fn is_protected(&self, entry: &Entry, client: &Client) -> bool {
        if !entry.is(Flags::ADMIN) {
            return false;
        }
        let guard = match entry.spec.name {
            "module|load" | "module|loadex" | "module|unload" => Param::EnableModuleCommand,
            name if name.split('|').next() == Some("debug") => Param::EnableDebugCommand,
            _ => return false,
        };
        match Guard::from_code(self.config.int(guard)) {
            Guard::Yes => false,
            Guard::Local => !client.is_local(),
            Guard::No => true,
        }
    }
}
