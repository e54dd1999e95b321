//! Refuses commands that the server cannot run in its current state. For example, the server may be loading data, may
//! be unable to write its files, or may be a replica.
//!
//! Must not know: reply encoding, user permissions.

use std::borrow::Cow;
use std::sync::atomic::{AtomicU16, Ordering};

use holdfast_commands::spec::{CommandGroup, Flags};
use holdfast_config::Guard;
use parking_lot::Mutex;

use super::Engine;
use crate::client::{Client, flag};
use crate::observe;
use crate::registry::CommandEntry;
use crate::routing::route::Redirect;
use crate::session::{Multi, Session};

/// The reasons why commands are currently refused.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    bits: AtomicU16,
    /// The current AOF error, if any. The server refuses writes while there is one.
    aof_error: Mutex<Option<String>>,
}

/// The bit flags stored in `Refusals::bits`. Each flag is one reason to refuse commands.
mod refuse {
    /// The data is being loaded.
    pub const LOADING: u16 = 1;
    /// The last save failed.
    pub const UNSAVED: u16 = 2;
    /// Fewer good replicas than `min-replicas-to-write`.
    pub const TOO_FEW_REPLICAS: u16 = 4;
    /// Fewer replicas in sync than `min-in-sync-replicas`.
    pub const TOO_FEW_IN_SYNC: u16 = 32;
    /// This server is a replica.
    pub const REPLICA: u16 = 16;
    /// The append-only file cannot be written.
    pub const AOF: u16 = 8;
    /// Writes are refused because the sentinels report another server as the primary.
    pub const DEPOSED: u16 = 64;
    /// This primary lost its data in a restart, but its replicas still have the data.
    pub const DATA_LOST: u16 = 128;
    /// A restore is running or was interrupted.
    pub const RESTORING: u16 = 256;
    /// [`TOO_FEW_IN_SYNC`] is recent, so the writes of the standalone port wait instead.
    pub const AWAITS_IN_SYNC: u16 = 512;
    /// [`AWAITS_IN_SYNC`] applies to the writes of all ports.
    pub const ALL_AWAIT_IN_SYNC: u16 = 1 << 14;
}

/// The writes that wait instead of failing while too few replicas are in sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitingWrites {
    /// All writes fail.
    None,
    /// Only the writes of the standalone port wait.
    StandalonePort,
    /// All writes wait.
    All,
}

/// The name of the function library that marks a restore as incomplete, and of its function. Only a connection that
/// has run HF.BACKUP ACCESS can create or remove it.
pub const RESTORE_MARKER: &str = "holdfast_restore_incomplete";
/// The error reply for commands that use keys while a restore is incomplete.
const RESTORING: &str = "LOADING A restore is incomplete. Wait for 'holdfast restore', or run it again if it was \
    interrupted. To abandon it, run HF.BACKUP ACCESS and FLUSHALL on each primary, and then FUNCTION FLUSH.";
/// The error reply of a primary that has lost its data. The reply must make Sentinel start a failover. LOADING and
/// MASTERDOWN cannot be used, because Sentinel treats them as signs of a healthy server.
pub const DATA_LOST: &str = "NODATA This primary restarted without its data and waits for Sentinel to promote a replica. \
    REPLICAOF NO ONE accepts the loss.";
/// The error reply for write commands while there are fewer good replicas than `min-replicas-to-write`.
const TOO_FEW_REPLICAS: &str = "NOREPLICAS Not enough good replicas to write.";
/// The error reply for write commands while there are fewer in-sync replicas than `min-in-sync-replicas`.
const TOO_FEW_IN_SYNC: &str = "NOREPLICAS Not enough replicas in sync to write (min-in-sync-replicas). Start or add a \
    replica, or accept writes with one copy: CONFIG SET min-in-sync-replicas 0";
/// The error reply for write commands on a replica, or on a primary that Sentinel has replaced. Clients react to this
/// error by looking for the new primary.
pub const READONLY: &str = "READONLY You can't write against a read only replica.";
/// The reply from a replica that has lost its primary and must not serve stale data.
pub const STALE: &str = "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.";

impl Engine {
    /// Records whether the last snapshot failed, for `stop-writes-on-bgsave-error`.
    pub fn set_save_failed(&self, failed: bool) {
        self.set_refusal(refuse::UNSAVED, failed);
    }

    /// Sets or clears the append-only file's error. Writes are refused while an error is set.
    pub fn set_aof_error(&self, error: Option<String>) {
        let mut current = self.refusals.aof_error.lock();
        self.set_refusal(refuse::AOF, error.is_some());
        *current = error;
    }

    /// Returns the error of the append-only file, if it cannot be written.
    pub fn aof_error(&self) -> Option<String> {
        self.refusals.aof_error.lock().clone()
    }

    fn set_refusal(&self, bit: u16, on: bool) {
        // Do not write an unchanged value, because every command reads this cache line.
        if (self.refusals.bits.load(Ordering::Relaxed) & bit != 0) == on {
            return;
        }
        if on {
            self.refusals.bits.fetch_or(bit, Ordering::Relaxed);
        } else {
            self.refusals.bits.fetch_and(!bit, Ordering::Relaxed);
        }
        self.waits.wake_all();
    }

    /// Returns `true` while the data is being loaded.
    pub fn is_loading(&self) -> bool {
        self.refusals.bits.load(Ordering::Relaxed) & refuse::LOADING != 0
    }

    /// Returns `true` for a replica, and for a cluster node whose group serves no keys. The refusals of such a node must
    /// not fail a command that the standalone port sends to all nodes.
    pub fn is_replica_or_spare(&self) -> bool {
        self.role.is_replica()
            || self.routing.get().is_some_and(|routing| {
                let view = routing.view();
                view.my_node_group()
                    .is_none_or(|group| !view.groups_with_keys().contains(&group.id))
            })
    }

    /// Sets whether the server is loading data. While it is loading, it accepts only commands with the `LOADING` flag.
    pub fn set_loading(&self, on: bool) {
        self.receipts.reset(self.steady_ms());
        if on {
            self.transactions.end_tenure();
        }
        self.set_refusal(refuse::LOADING, on);
    }

    /// Returns `true` if a restore into this server is running or was interrupted.
    #[inline]
    pub fn is_restore_incomplete(&self) -> bool {
        self.refusals.bits.load(Ordering::Relaxed) & refuse::RESTORING != 0
    }

    /// Records whether the library [`RESTORE_MARKER`] exists.
    pub(crate) fn set_restore_incomplete(&self, on: bool) {
        self.set_refusal(refuse::RESTORING, on);
    }

    /// Returns the error reply if `client` may not use the keys because a restore is incomplete.
    #[inline]
    pub(crate) fn restore_refusal(&self, client: &Client) -> Option<&'static str> {
        (self.is_restore_incomplete() && !client.has_flag(flag::RESTORE_ACCESS)).then_some(RESTORING)
    }

    /// Sets whether writes are refused because there are too few good replicas.
    pub fn set_too_few_replicas(&self, on: bool) {
        self.set_refusal(refuse::TOO_FEW_REPLICAS, on);
    }

    /// Sets whether writes are refused because there are too few in-sync replicas, and which of them wait instead.
    pub fn set_too_few_in_sync(&self, on: bool, waiting: WaitingWrites) {
        // In this order, a write that should wait is never refused between two steps.
        if !on {
            self.set_refusal(refuse::TOO_FEW_IN_SYNC, false);
        }
        self.set_refusal(refuse::ALL_AWAIT_IN_SYNC, on && waiting == WaitingWrites::All);
        self.set_refusal(refuse::AWAITS_IN_SYNC, on && waiting != WaitingWrites::None);
        self.set_refusal(refuse::TOO_FEW_IN_SYNC, on);
    }

    /// Returns `true` if the writes of the standalone port, or else of the other ports, wait for more in-sync replicas.
    pub(crate) fn awaits_in_sync_replicas(&self, is_standalone: bool) -> bool {
        let bit = match is_standalone {
            true => refuse::AWAITS_IN_SYNC,
            false => refuse::ALL_AWAIT_IN_SYNC,
        };
        self.refusals.bits.load(Ordering::Relaxed) & bit != 0
    }

    /// Returns the error reply for writes if there are too few replicas.
    pub fn too_few_replicas(&self) -> Option<&'static str> {
        let bits = self.refusals.bits.load(Ordering::Relaxed);
        if bits & refuse::TOO_FEW_REPLICAS != 0 {
            Some(TOO_FEW_REPLICAS)
        } else if bits & refuse::TOO_FEW_IN_SYNC != 0 {
            Some(TOO_FEW_IN_SYNC)
        } else {
            None
        }
    }

    /// Records whether this server is now a replica.
    pub fn note_role(&self, is_replica: bool) {
        holdfast_base_os::logging::set_log_role(is_replica);
        self.set_refusal(refuse::REPLICA, is_replica);
    }

    /// Sets whether writes are refused because sentinels report another server as the primary.
    pub fn set_deposed(&self, on: bool) {
        self.set_refusal(refuse::DEPOSED, on);
    }

    /// Sets whether commands are refused because this primary has lost its data and waits to be replaced.
    pub fn set_data_lost(&self, on: bool) {
        self.set_refusal(refuse::DATA_LOST, on);
    }

    /// Returns `false` if [`Self::refusal`] would be `None` for every command.
    #[inline(always)]
    pub(crate) fn may_refuse(&self) -> bool {
        self.refusals.bits.load(Ordering::Relaxed) != 0
    }

    /// Returns the redirect for clients that have sent CLIENT CAPA REDIRECT, if this is a replica outside a cluster.
    pub fn redirect_to_primary(&self) -> Option<Redirect> {
        if !self.role.is_replica() || self.routing.get().is_some() {
            return None;
        }
        let (host, port) = self.config.replicaof()?;
        Some(Redirect::Primary(format!("{host}:{port}")))
    }

    /// Returns the error reply if the server's state forbids this command. Without a `session`, the answer applies to
    /// a new connection.
    #[inline(always)]
    pub fn refusal(&self, entry: &CommandEntry, session: Option<&Session>) -> Option<Cow<'static, str>> {
        match self.refusals.bits.load(Ordering::Relaxed) {
            0 => None,
            bits => self.refusal_for(bits, entry, session),
        }
    }

    #[cold]
    fn refusal_for(
        &self,
        bits: u16,
        entry: &CommandEntry,
        session: Option<&Session>,
    ) -> Option<Cow<'static, str>> {
        let multi = session.and_then(|session| session.multi.as_ref());
        let writes = || {
            entry.is(Flags::WRITE)
                || entry.is(Flags::HEALTH_CHECK)
                || (entry.is(Flags::RUNS_QUEUE)
                    && multi.is_some_and(|m| m.queue.iter().any(|(e, _)| e.is(Flags::WRITE))))
        };
        if bits & refuse::DATA_LOST != 0 && (!entry.is(Flags::STALE) || writes()) {
            return Some(Cow::Borrowed(DATA_LOST));
        }
        if writes()
            && let Some(text) = self.disk_refusal()
        {
            return Some(text);
        }
        if bits & refuse::DEPOSED != 0 && writes() && !entry.is(Flags::HEALTH_CHECK) {
            return Some(Cow::Borrowed(READONLY));
        }
        if let Some(text) = self.too_few_replicas()
            && writes()
            && !entry.is(Flags::HEALTH_CHECK)
        {
            return Some(Cow::Borrowed(text));
        }
        if bits & refuse::REPLICA != 0
            && let Some(text) = self.replica_refusal(entry, multi)
        {
            return Some(Cow::Borrowed(text));
        }
        if bits & refuse::LOADING != 0 && !entry.is(Flags::LOADING) {
            return Some(Cow::Borrowed("LOADING Redis is loading the dataset in memory"));
        }
        (bits & refuse::RESTORING != 0 && is_refused_during_restore(entry, session))
            .then_some(Cow::Borrowed(RESTORING))
    }

    /// Returns the error reply if the server currently refuses writes from clients. This check is for commands that are
    /// not known in advance, such as the commands that a script calls.
    pub fn write_refusal(&self) -> Option<Cow<'static, str>> {
        match self.refusals.bits.load(Ordering::Relaxed) {
            bits if bits & refuse::DEPOSED != 0 => Some(Cow::Borrowed(READONLY)),
            bits if bits & refuse::DATA_LOST != 0 => Some(Cow::Borrowed(DATA_LOST)),
            _ => self.disk_refusal(),
        }
    }

    /// Returns the error reply if writes are refused because they could not be persisted.
    fn disk_refusal(&self) -> Option<Cow<'static, str>> {
        let bits = self.refusals.bits.load(Ordering::Relaxed);
        let unsaved = bits & refuse::UNSAVED != 0
            && self.config.stop_writes_on_bgsave_error()
            && !self.config.save_points().is_empty();
        if bits & refuse::AOF != 0
            && let Some(error) = self.aof_error()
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

    /// Returns the error reply if this replica refuses the command.
    fn replica_refusal(&self, entry: &CommandEntry, multi: Option<&Multi>) -> Option<&'static str> {
        let queued = |wanted: &dyn Fn(&CommandEntry) -> bool| {
            entry.is(Flags::RUNS_QUEUE) && multi.is_some_and(|m| m.queue.iter().any(|(e, _)| wanted(e)))
        };
        // In a cluster, even a read-only replica accepts FUNCTION commands that change libraries. These changes are
        // committed through Raft and apply to all nodes.
        let agreed_on = |e: &CommandEntry| self.routing.get().is_some() && e.is(Flags::CLUSTER_WIDE);
        let writes = |e: &CommandEntry| e.is(Flags::WRITE) && !agreed_on(e);
        if self.config.replica_read_only() && (writes(entry) || queued(&writes)) {
            return Some(READONLY);
        }
        let needs_fresh = |e: &CommandEntry| !e.is_any(Flags::STALE | Flags::PRECEDES_PROMOTION);
        if self.is_stale() && (needs_fresh(entry) || queued(&needs_fresh)) {
            return Some(STALE);
        }
        None
    }

    /// Returns `true` on a replica that accepts no writes from clients.
    #[inline]
    pub fn is_read_only(&self) -> bool {
        self.role.is_replica() && self.config.replica_read_only()
    }

    /// Returns `true` on a disconnected replica that must not serve stale data (`replica-serve-stale-data no`).
    pub fn is_stale(&self) -> bool {
        self.role.is_replica() && !self.config.replica_serve_stale_data() && !self.role.is_link_up()
    }

    /// Returns `true` if `enable-debug-command` or `enable-module-command` forbids the command for this client.
    pub fn is_protected(&self, entry: &CommandEntry, client: &Client) -> bool {
        if !entry.is(Flags::ADMIN) {
            return false;
        }
        let guard = if entry.is(Flags::MODULE_GUARD) {
            self.config.enable_module_command()
        } else if entry.is(Flags::DEBUG_GUARD) {
            self.config.enable_debug_command()
        } else {
            return false;
        };
        match guard {
            Guard::Yes => false,
            Guard::Local => !client.is_local(),
            Guard::No => true,
        }
    }
}

/// Returns `true` if an incomplete restore forbids the command. Slot imports and connections that have run
/// HF.BACKUP ACCESS are exempt.
fn is_refused_during_restore(entry: &CommandEntry, session: Option<&Session>) -> bool {
    let Some(session) = session else {
        return needs_complete_data(entry);
    };
    let needs_data = match &session.multi {
        Some(multi) if entry.is(Flags::RUNS_QUEUE) => multi.queue.iter().any(|(e, _)| needs_complete_data(e)),
        Some(_) | None => needs_complete_data(entry),
    };
    needs_data && session.importing.is_none() && !session.client.has_flag(flag::RESTORE_ACCESS)
}

/// Returns `true` if the command may use keys or remove the marker, unless an operator needs it to inspect a restore.
fn needs_complete_data(entry: &CommandEntry) -> bool {
    if entry.spec.group == CommandGroup::Scripting {
        return observe::runs_script(entry) || entry.is(Flags::WRITE);
    }
    entry.spec.flags.any(Flags::READONLY.or(Flags::WRITE)) && !entry.is(Flags::ALLOW_RESTORING)
}
