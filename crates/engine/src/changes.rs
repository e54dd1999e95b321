//! Reports data changes to the components that depend on them: client tracking, search indexes, persistence and
//! slot migration.
//!
//! Must not know: any listener.

use std::fmt::Debug;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use holdfast_storage::effects::DatabaseChange;
use holdfast_storage::keyspace::Locked;
use parking_lot::RwLock;

use crate::client::Clients;

/// Maximum number of listeners that receive the names of changed keys.
const MAX_KEY_LISTENERS: usize = 4;

/// Receives changes after they are logged, while their stripes are still locked.
///
/// A listener must not lock stripes or wait. A transaction or script reports its changes when it ends. It reports
/// them earlier before a tracked read, and before a command that reads a listener's state. Keys that are
/// loaded at startup or in a full synchronization are not reported individually.
pub trait ChangeListener: Debug + Send + Sync {
    /// Called for keys that were written, deleted, expired or evicted. Each key is a (database, name) pair. The engine
    /// collects these keys only while a [`KeyInterest`] is registered, and reports them only to the listeners from
    /// [`Listeners::add_for_keys`].
    fn changed(&self, _context: &ChangeContext<'_, '_>, _keys: &[(u32, Box<[u8]>)]) {}

    /// Returns `true` if the listener must be called before each tracked read inside a transaction or script.
    /// Otherwise it gets those changes later.
    fn tracks_reads(&self) -> bool {
        false
    }

    /// Called when whole databases were emptied, swapped or replaced. All stripes are locked.
    fn flushed(&self, _context: &ChangeContext<'_, '_>, _changes: &[DatabaseChange]) {}
}

/// The state that a [`ChangeListener`] may read.
#[derive(Debug)]
pub struct ChangeContext<'a, 'k> {
    /// The locked stripes, with the new values.
    pub locked: &'a Locked<'k>,
    /// The connected clients.
    pub clients: &'a Clients,
    /// The id of the client that made the change; 0 if the server made it.
    pub client_id: u64,
    /// The calling thread's index in per-thread arrays. See [`crate::rows`].
    pub row: usize,
    /// The memory limit of one command, in bytes.
    pub memory_limit_bytes: usize,
    /// True if more changes can follow before the stripes are unlocked. Except in a tracked read, all stripes are then
    /// locked.
    pub is_partial: bool,
    /// True if the transaction that has made the change may still be undone. Its keys are then reported again, but its
    /// changes to databases are not.
    pub may_be_undone: bool,
}

/// The occasion for reporting changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReportPoint {
    /// The change has ended.
    End,
    /// A command is about to read the state of a listener.
    StateRead,
    /// A client with tracking has read keys.
    TrackedRead,
}

/// The changes of the running transaction that listeners have already received.
#[derive(Debug, Default)]
pub(crate) struct Reported {
    /// The number of keys, for each listener.
    pub keys: [usize; MAX_KEY_LISTENERS],
    /// The number of changes to databases, for the listeners that track reads.
    pub databases: usize,
}

/// A reference count of the components that need [`ChangeListener::changed`]. Changed keys are collected only while the
/// count is above zero, because collecting them costs an allocation per write.
#[derive(Clone, Debug, Default)]
pub struct KeyInterest(Arc<AtomicUsize>);

impl KeyInterest {
    /// Registers one more component that needs to know which keys change.
    pub fn register(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    /// Undoes one call of [`Self::register`].
    pub fn unregister(&self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The listeners of one engine, in the order in which they were added.
#[derive(Debug, Default)]
pub struct Listeners {
    all: RwLock<Vec<Weak<dyn ChangeListener>>>,
    /// The listeners for changed keys. They are strong references without a lock, because every write may call them.
    /// Taking a lock or upgrading a weak reference would make all threads contend for one counter.
    for_keys: [OnceLock<Arc<dyn ChangeListener>>; MAX_KEY_LISTENERS],
    key_interest: KeyInterest,
}

impl Listeners {
    /// Adds a listener for [`ChangeListener::flushed`]. Only a weak reference is kept, so the calls stop when the
    /// listener is dropped.
    pub fn add<L: ChangeListener + 'static>(&self, listener: &Arc<L>) {
        self.all.write().push(Arc::<L>::downgrade(listener));
    }

    /// Adds a listener that also receives [`ChangeListener::changed`]. The engine keeps the listener alive, so the
    /// listener must not own the engine.
    ///
    /// # Panics
    /// Panics if there are too many such listeners.
    pub fn add_for_keys<L: ChangeListener + 'static>(&self, listener: &Arc<L>) {
        self.add(listener);
        let is_added = self
            .for_keys
            .iter()
            .any(|place| place.set(Arc::<L>::clone(listener)).is_ok());
        assert!(is_added, "raise MAX_KEY_LISTENERS");
    }

    /// Returns the shared [`KeyInterest`]. A listener that needs the names of changed keys must call `register` on it.
    pub fn key_interest(&self) -> KeyInterest {
        self.key_interest.clone()
    }

    #[inline]
    pub(crate) fn want_keys(&self) -> bool {
        self.key_interest.0.load(Ordering::Relaxed) > 0
    }

    /// Passes each listener the `keys` that it has not received yet.
    #[inline]
    pub(crate) fn report_keys(
        &self,
        context: &ChangeContext<'_, '_>,
        point: ReportPoint,
        keys: &[(u32, Box<[u8]>)],
        reported: &mut Reported,
    ) {
        for (listener, reported) in self
            .for_keys
            .iter()
            .map_while(OnceLock::get)
            .zip(&mut reported.keys)
        {
            if *reported < keys.len() && (point != ReportPoint::TrackedRead || listener.tracks_reads()) {
                listener.changed(context, &keys[*reported..]);
                *reported = keys.len();
            }
        }
    }

    /// Passes each listener the `changes` that it has not received yet.
    pub(crate) fn report_databases(
        &self,
        context: &ChangeContext<'_, '_>,
        point: ReportPoint,
        changes: &[DatabaseChange],
        reported: &mut Reported,
    ) {
        for listener in self.all.read().iter().filter_map(Weak::upgrade) {
            let new = match listener.tracks_reads() {
                true => &changes[reported.databases..],
                false if point == ReportPoint::TrackedRead => &[],
                false => changes,
            };
            if !new.is_empty() {
                listener.flushed(context, new);
            }
        }
        reported.databases = changes.len();
    }
}
