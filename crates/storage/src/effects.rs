//! The effects of a command on the data. They are recorded by [`crate::data`] and used to write the replication log,
//! wake blocked clients and publish keyspace events.
//!
//! Must not know: RESP, clients, the log.

use crate::data::Journal;
use crate::encoding::table::KeyTable;
use crate::value::{Kind, Value};

/// The class of a keyspace event. Each class is one bit and corresponds to a letter of `notify-keyspace-events`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
#[repr(u16)]
pub enum Class {
    Generic = 1 << 0,
    String = 1 << 1,
    List = 1 << 2,
    Set = 1 << 3,
    Hash = 1 << 4,
    Zset = 1 << 5,
    Expired = 1 << 6,
    Evicted = 1 << 7,
    Stream = 1 << 8,
    KeyMiss = 1 << 9,
    Module = 1 << 10,
    New = 1 << 11,
    Overwritten = 1 << 12,
    TypeChanged = 1 << 13,
    Array = 1 << 14,
}

impl Class {
    /// Returns the class whose bit is `bit`.
    pub fn from_bit(bit: u16) -> Option<Self> {
        use Class::*;
        let all = [
            Generic,
            String,
            List,
            Set,
            Hash,
            Zset,
            Expired,
            Evicted,
            Stream,
            KeyMiss,
            Module,
            New,
            Overwritten,
            TypeChanged,
            Array,
        ];
        all.into_iter().find(|class| *class as u16 == bit)
    }
}

/// A keyspace event's class and name, such as `Event(Class::List, "lpush")`. The names match Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Event(pub Class, pub &'static str);

impl Event {
    /// A key was deleted.
    pub const DEL: Self = Self(Class::Generic, "del");
    /// A key expired.
    pub const EXPIRED: Self = Self(Class::Expired, "expired");
    /// A key was evicted.
    pub const EVICTED: Self = Self(Class::Evicted, "evicted");
    /// A key was set to expire.
    pub const EXPIRE: Self = Self(Class::Generic, "expire");
    /// A key's expiry was removed.
    pub const PERSIST: Self = Self(Class::Generic, "persist");
    /// A string was set.
    pub const SET: Self = Self(Class::String, "set");
    /// A key was created.
    pub const NEW: Self = Self(Class::New, "new");
    /// An existing key's value was replaced entirely.
    pub const OVERWRITTEN: Self = Self(Class::Overwritten, "overwritten");
    /// An existing key's value was replaced with one of another type.
    pub const TYPE_CHANGED: Self = Self(Class::TypeChanged, "type_changed");
    /// A key was looked up and does not exist.
    pub const KEYMISS: Self = Self(Class::KeyMiss, "keymiss");
}

/// An event on a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyEvent {
    /// Database number.
    pub db: u32,
    /// The event.
    pub event: Event,
    /// The affected key.
    pub key: Box<[u8]>,
    /// The affected hash fields. Empty unless [`Effects::want_subkeys`] is set.
    pub subkeys: Vec<Box<[u8]>>,
}

/// The reason a key was removed without an explicit command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemovalCause {
    /// The key expired.
    Expired,
    /// The key was evicted to free memory.
    Evicted,
    /// The key was a hash or a set, and all its remaining elements expired.
    Emptied,
}

/// A key that the server removed because of expiry or eviction. The log gets a DEL for the key, followed by the command
/// that triggered the removal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Removal {
    /// Database number.
    pub db: u32,
    /// The key.
    pub key: Box<[u8]>,
    /// The reason for the removal.
    pub why: RemovalCause,
}

/// Hash fields or set members that were removed because they expired. The log gets an HDEL or SREM for them, followed
/// by the command that triggered the removal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldRemoval {
    /// Database number.
    pub db: u32,
    /// The key. It still exists, because not all of its elements have expired.
    pub key: Box<[u8]>,
    /// The key's type.
    pub kind: Kind,
    /// The fields or members.
    pub fields: Vec<Box<[u8]>>,
}

/// A change that affects all keys of a database at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DatabaseChange {
    /// FLUSHDB emptied this database.
    Emptied(u32),
    /// FLUSHALL emptied all databases.
    AllEmptied,
    /// SWAPDB exchanged these two databases.
    Swapped(u32, u32),
    /// A full synchronization replaced all databases.
    AllReplaced,
}

/// Data waiting to be freed.
#[derive(Debug)]
pub enum Garbage {
    /// One value.
    Value(Value),
    /// All keys of one database in one stripe, with their size in bytes.
    Table(KeyTable, usize),
    /// A structure outside the keyspace, such as a search index, with its size in bytes.
    Other(Box<dyn std::any::Any + Send + Sync>, usize),
}

impl Garbage {
    /// Wraps a table that has left the keyspace. Its keys no longer count as data.
    pub(crate) fn table(mut table: KeyTable) -> Self {
        let bytes = table.uncount();
        Self::Table(table, bytes)
    }

    /// Returns the number of bytes that will be freed.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Value(value) => value.as_ref().memory_usage(),
            Self::Table(_, bytes) | Self::Other(_, bytes) => *bytes,
        }
    }
}

/// The effects of one command, or of one step of a background job. The struct is reused, so [`Effects::clear`] keeps
/// its buffers.
#[derive(Debug, Default)]
pub struct Effects {
    /// Number of changes, as counted by `rdb_changes_since_last_save`. If it is 0, the command is not propagated.
    pub dirty: u64,
    /// Keys that expired or were evicted, in order.
    pub removals: Vec<Removal>,
    /// Fields that expired, in order.
    pub field_removals: Vec<FieldRemoval>,
    /// Number of hash fields and set members that expired. Includes those of keys that became empty and were deleted.
    pub expired_fields: u64,
    /// Events of the classes in `event_mask`, in order.
    pub events: Vec<KeyEvent>,
    /// Event classes that have listeners (bits of [`Class`]). Other events are not recorded.
    pub event_mask: u16,
    /// True if hash events should list the fields that they affect.
    pub want_subkeys: bool,
    /// The names of the hash fields that the current operation changes. Each hash event of that operation gets a copy
    /// of this list.
    pub subkeys: Vec<Box<[u8]>>,
    /// Newly created keys that have blocked clients. Listed in order, as (database, key) pairs.
    pub ready: Vec<(u32, Box<[u8]>)>,
    /// Values to be freed after the locks are released, perhaps by another thread.
    pub garbage: Vec<Garbage>,
    /// Successful look-ups.
    pub hits: u64,
    /// Lookups of missing keys.
    pub misses: u64,
    /// The modified keys, as (database, key) pairs, to be reported to the change listeners.
    pub touched: Vec<(u32, Box<[u8]>)>,
    /// The changes to whole databases, in order.
    pub database_changes: Vec<DatabaseChange>,
    /// True if changed keys must be recorded in `touched`.
    pub want_touched: bool,
    /// The cold values that the command needs.
    pub warming: crate::data::Warming,
    /// The earlier states of the changed keys, while changes can be undone.
    pub journal: Journal,
}

impl Effects {
    /// Clears the recorded effects, but keeps `event_mask` and `want_touched`.
    pub fn clear(&mut self) {
        self.dirty = 0;
        self.removals.clear();
        self.field_removals.clear();
        self.expired_fields = 0;
        self.events.clear();
        self.ready.clear();
        self.garbage.clear();
        self.touched.clear();
        self.database_changes.clear();
        self.hits = 0;
        self.misses = 0;
        self.warming = Default::default();
        self.journal = Journal::default();
    }

    /// Shrinks each list whose capacity exceeds `bytes`.
    pub fn shrink(&mut self, bytes: usize) {
        fn one<T>(list: &mut Vec<T>, bytes: usize) {
            list.shrink_to(bytes / size_of::<T>());
        }
        one(&mut self.removals, bytes);
        one(&mut self.field_removals, bytes);
        one(&mut self.events, bytes);
        one(&mut self.subkeys, bytes);
        one(&mut self.ready, bytes);
        one(&mut self.garbage, bytes);
        one(&mut self.touched, bytes);
        one(&mut self.database_changes, bytes);
    }

    /// Returns `true` if the data was not changed.
    #[inline]
    pub fn is_clean(&self) -> bool {
        self.dirty == 0 && self.removals.is_empty() && self.field_removals.is_empty()
    }

    /// Returns `true` if keys or hash fields have expired or were evicted.
    #[inline]
    pub fn has_removals(&self) -> bool {
        !self.removals.is_empty() || !self.field_removals.is_empty() || self.expired_fields != 0
    }

    /// Records that a key's value has been replaced by another one.
    #[inline]
    pub fn overwritten(&mut self, db: u32, key: &[u8], changed_kind: bool) {
        self.event(db, Event::OVERWRITTEN, key);
        if changed_kind {
            self.event(db, Event::TYPE_CHANGED, key);
        }
    }

    /// Records `event`. If the event list ends with `last`, inserts `event` just before that entry.
    pub fn event_before(&mut self, db: u32, event: Event, last: Event, key: &[u8]) {
        let recorded = self.events.pop_if(|recorded| recorded.event == last);
        self.event(db, event, key);
        self.events.extend(recorded);
    }

    /// Records a keyspace event if the event's class is enabled in `event_mask`.
    #[inline]
    pub fn event(&mut self, db: u32, event: Event, key: &[u8]) {
        if self.event_mask & event.0 as u16 != 0 {
            self.push_event(db, event, key);
        }
    }

    #[inline(never)]
    pub(crate) fn push_touched(&mut self, db: u32, key: &[u8]) {
        self.touched.push((db, key.into()));
    }

    #[cold]
    fn push_event(&mut self, db: u32, event: Event, key: &[u8]) {
        let subkeys = if event.0 == Class::Hash {
            self.subkeys.clone()
        } else {
            Vec::new()
        };
        self.events.push(KeyEvent {
            db,
            event,
            key: key.into(),
            subkeys,
        });
    }
}
