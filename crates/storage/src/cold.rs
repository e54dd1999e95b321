//! Cold values: values that are *packed* (compressed in memory) or on disk (ADR 0072).
//!
//! ```text
//!  entry:  | header | group | key | form | length | data |
//!                       |                            packed: the compressed value; on disk: its place
//!                       +--> ColdGroup --> ColdSource: a dictionary, or a file
//! ```
//!
//! The entry answers for the type, the encoding and the length. All else needs [`ColdRef::load`]. Each entry keeps its
//! group alive, so a dictionary or a file lasts exactly as long as a key, a snapshot or a query needs it.
//!
//! Cooling and warming a value are not changes. They record no effects, and they keep the snapshot epoch.
//!
//! Must not know: how values are encoded, compressed or read from disk.

mod check;
mod copies;
mod hand;
mod nodes;

pub(crate) use copies::Copies;
pub use hand::{CoolingRule, Hand, HandStep, MIN_COLD_BYTES};
pub use nodes::{CoolNode, LONG_VALUE_BYTES, NeededNodes, NodeRecord, Part, PartCursor};
pub(crate) use nodes::{NodeInfo, NodePosition, NodeSequence, RECORD_BYTES, unexpected_cold_node};

use std::fmt::Debug;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use parking_lot::Mutex;

use crate::encoding::entry::Entry;
use crate::features::{DataFeature, DataFeatures};
use crate::value::{ExtensionKind, Kind, Value, ValueRef};

/// The reason why a cold value cannot be loaded. The key is not affected, and a later attempt may succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ColdError {
    /// The disk has not answered in time.
    #[error("IOERR the disk did not return the value within tier-read-timeout")]
    Timeout,
    /// The disk has reported the error with this number.
    #[error("IOERR cannot read the value from tier-dir: {}", std::io::Error::from_raw_os_error(*.0))]
    Io(i32),
    /// The bytes are missing, or are not those that were written.
    #[error("IOERR the value is damaged in tier-dir. Overwrite or delete the key, or fail over to a replica")]
    Damaged,
}

/// Loads the values of one [`ColdGroup`].
pub trait ColdSource: Debug + Send + Sync {
    /// Returns the value. May wait for the disk, unless a read from [`Self::start_read`] has finished.
    ///
    /// # Errors
    /// See [`ColdError`].
    fn load(&self, cold: ColdRef<'_>) -> Result<Value, ColdError>;
    /// Starts to read the value from disk, or joins a read that has started. Returns `None` for a packed value.
    fn start_read(&self, cold: ColdRef<'_>) -> Option<Arc<dyn ColdRead>>;
    /// Returns the bytes that a value with this [`ColdRef::data`] takes in memory or on disk.
    fn size(&self, data: &[u8]) -> usize;
    /// Estimates the bytes that such a value takes without compression.
    fn loaded_size(&self, data: &[u8]) -> usize;
}

/// A read from disk. It keeps its value for [`ColdRef::load`], and is cancelled when its last handle is dropped.
pub trait ColdRead: Debug + Send + Sync {
    /// Returns the result, or `Pending` if the read has neither finished nor timed out.
    fn status(&self) -> Poll<Result<(), ColdError>>;
    /// Returns `Ready` if the read has finished. Otherwise the task is woken when it does.
    fn poll_finished(&self, cx: &mut Context<'_>) -> Poll<()>;
    /// Blocks until the read has finished or timed out.
    ///
    /// # Errors
    /// See [`ColdError`].
    fn wait(&self) -> Result<(), ColdError>;
}

/// The files that hold values.
pub trait ColdStore: Debug + Send + Sync {
    /// Starts to read all records that exist now, in file order.
    fn sweep(&self) -> Box<dyn ColdSweep>;
}

/// A pass over the records on disk. It skips those that cannot be read, and includes those that no key uses any more.
pub trait ColdSweep: Debug + Send {
    /// Returns the next record. May wait for the disk.
    fn next_record(&mut self) -> Option<&dyn ColdRecord>;
}

/// A record that a [`ColdSweep`] has read.
pub trait ColdRecord {
    /// Returns the name of the key.
    fn key(&self) -> &[u8];
    /// Returns `true` if `cold` refers to this record.
    fn is_for(&self, cold: ColdRef<'_>) -> bool;
    /// Returns the value.
    ///
    /// # Errors
    /// Returns [`ColdError::Damaged`] if the record is not a value of this form.
    fn decode(&self, form: ColdForm) -> Result<Value, ColdError>;
}

/// The cold values that share a dictionary or a file.
#[derive(Debug)]
pub struct ColdGroup {
    source: Box<dyn ColdSource>,
    is_on_disk: bool,
    values: AtomicU64,
    bytes: AtomicU64,
    /// The nodes that were written to this group. Some may have moved since.
    nodes: Mutex<Vec<Weak<NodeRecord>>>,
}

impl ColdGroup {
    /// Creates a group without values.
    pub fn new(source: impl ColdSource + 'static, is_on_disk: bool) -> Arc<Self> {
        Arc::new(Self {
            source: Box::new(source),
            is_on_disk,
            values: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            nodes: Mutex::default(),
        })
    }

    /// Returns the number of values that are in use.
    pub fn values(&self) -> u64 {
        self.values.load(Relaxed)
    }

    /// Returns the records of the nodes that were written to this group. Cleaning may have moved some to another.
    pub fn nodes(&self) -> Vec<Arc<NodeRecord>> {
        self.nodes.lock().iter().filter_map(Weak::upgrade).collect()
    }

    /// Returns `false` if the group seems to hold only nodes. The answer may be wrong while records move.
    pub fn has_whole_values(&self) -> bool {
        let nodes = self.nodes.lock();
        self.values() > nodes.iter().filter(|node| node.strong_count() > 0).count() as u64
    }

    /// Returns the bytes of the values that are in use.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }
}

/// The types and encodings that can go cold. Vector sets are missing, because loading one rebuilds its graph. Files
/// store the indexes (ADR 0073), so new forms go at the end.
const FORMS: [(Kind, &str); 21] = [
    (Kind::String, "embstr"),
    (Kind::String, "raw"),
    (Kind::List, "listpack"),
    (Kind::List, "quicklist"),
    (Kind::Set, "intset"),
    (Kind::Set, "listpack"),
    (Kind::Set, "hashtable"),
    (Kind::Hash, "listpack"),
    (Kind::Hash, "hashtable"),
    (Kind::Zset, "listpack"),
    (Kind::Zset, "skiplist"),
    (Kind::Stream, "stream"),
    (Kind::Extension(ExtensionKind::Array), "sliced-array"),
    (Kind::Extension(ExtensionKind::Json), "raw"),
    (Kind::Extension(ExtensionKind::Bloom), "raw"),
    (Kind::Extension(ExtensionKind::Suggestions), "raw"),
    (Kind::Extension(ExtensionKind::Cuckoo), "raw"),
    (Kind::Extension(ExtensionKind::CountMin), "raw"),
    (Kind::Extension(ExtensionKind::TopK), "raw"),
    (Kind::Extension(ExtensionKind::TDigest), "raw"),
    (Kind::Extension(ExtensionKind::TimeSeries), "raw"),
];

/// The bits of a form's code that hold the low four bits of its index in [`FORMS`]. The next two hold the features of
/// a stream.
const FORM_MASK: u8 = 0x0F;
/// Set in the code if the index is 16 or more.
const HIGH_FORM: u8 = 0x80;
const _: () = assert!(FORMS.len() <= 32);
const STREAM_FEATURES: [(u8, DataFeature); 2] = [
    (0x10, DataFeature::IdempotentIds),
    (0x20, DataFeature::ReleasedEntries),
];
/// Set in the code if the length takes four bytes instead of two.
const WIDE_LENGTH: u8 = 0x40;
/// The form and the place of a value on disk take at most this many bytes.
const MAX_STUB_BYTES: usize = 13;

/// What stays known about a cold value without loading it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ColdForm {
    code: u8,
    length: u32,
}

impl ColdForm {
    /// Returns `None` if the value cannot go cold. A hash or set with expiring elements cannot, because expiry must read it.
    /// Nor can a stream that remembers idempotent IDs, because its RDB form lacks their arrival times, or a value with
    /// cold nodes, tags or links.
    pub fn of(value: ValueRef<'_>) -> Option<Self> {
        if let ValueRef::Cold(cold) = value {
            return Some(cold.form());
        }
        if matches!(value, ValueRef::Stream(stream) if stream.dedup().producers().len() > 0)
            || matches!(value, ValueRef::Extension(value) if value.has_tags_or_links())
            || value.has_cold_nodes()
        {
            return None;
        }
        let (features, form) = (DataFeatures::of(value), (value.kind(), value.encoding()));
        let index = FORMS.iter().position(|known| *known == form)?;
        let length = u32::try_from(value.length()).ok()?;
        let used = STREAM_FEATURES.iter().filter(|(_, f)| features.contains(*f));
        let wide = if length > u16::MAX.into() { WIDE_LENGTH } else { 0 };
        let high = if index > FORM_MASK.into() { HIGH_FORM } else { 0 };
        let code = used.fold(index as u8 & FORM_MASK | high | wide, |code, (bit, _)| code | bit);
        let expires =
            features.contains(DataFeature::FieldExpiry) || features.contains(DataFeature::MemberExpiry);
        (!expires).then_some(Self { code, length })
    }

    /// Returns the type of the value.
    pub fn kind(self) -> Kind {
        FORMS[Self::index(self.code)].0
    }

    /// Returns the name reported by OBJECT ENCODING.
    pub fn encoding(self) -> &'static str {
        FORMS[Self::index(self.code)].1
    }

    /// Returns [`ValueRef::length`].
    pub fn length(self) -> usize {
        self.length as usize
    }

    /// Returns [`DataFeatures::of`].
    pub(crate) fn features(self) -> DataFeatures {
        if let Kind::Extension(kind) = self.kind() {
            return DataFeatures::NONE.with(DataFeature::Extension(kind), true);
        }
        let add = |all: DataFeatures, (bit, feature): (u8, _)| all.with(feature, self.code & bit != 0);
        STREAM_FEATURES.into_iter().fold(DataFeatures::NONE, add)
    }

    /// Returns the position in [`FORMS`].
    fn index(code: u8) -> usize {
        usize::from(code & FORM_MASK) + if code & HIGH_FORM == 0 { 0 } else { 16 }
    }

    /// Returns the bytes that the form takes in an entry.
    fn size(code: u8) -> usize {
        if code & WIDE_LENGTH == 0 { 3 } else { 5 }
    }
}

/// An owned cold value.
#[derive(Debug)]
pub struct ColdValue(pub(crate) Entry);

impl ColdValue {
    /// Creates the cold value of `key`. The source of `group` interprets `data`.
    pub fn new(key: &[u8], group: &Arc<ColdGroup>, form: ColdForm, data: &[u8]) -> Self {
        let [a, b, c, d] = form.length.to_le_bytes();
        let bytes = [&[form.code, a, b, c, d][..ColdForm::size(form.code)], data].concat();
        Self(Entry::new_cold(key, group, &bytes, None))
    }

    /// Reverses [`ColdRef::stub`]. Returns `None` if `stub` does not start with a valid form.
    pub fn from_stub(key: &[u8], group: &Arc<ColdGroup>, stub: &[u8]) -> Option<Self> {
        let code = *stub.first()?;
        let is_valid = ColdForm::index(code) < FORMS.len()
            && (ColdForm::size(code)..=MAX_STUB_BYTES).contains(&stub.len());
        is_valid.then(|| Self(Entry::new_cold(key, group, stub, None)))
    }

    /// Borrows the value.
    pub fn as_ref(&self) -> ColdRef<'_> {
        ColdRef(&self.0)
    }
}

/// A borrowed cold value.
#[derive(Clone, Copy, Debug)]
pub struct ColdRef<'a>(pub(crate) &'a Entry);

impl<'a> ColdRef<'a> {
    /// Returns the name of the key.
    pub fn key(self) -> &'a [u8] {
        self.0.key()
    }

    /// Returns the group.
    pub fn group(self) -> &'a Arc<ColdGroup> {
        self.0.cold_parts().0
    }

    /// Returns the type, encoding and length.
    pub fn form(self) -> ColdForm {
        let bytes = self.0.cold_parts().1;
        let length = bytes[1..ColdForm::size(bytes[0])].iter().rev();
        ColdForm {
            code: bytes[0],
            length: length.fold(0, |length, byte| length << 8 | u32::from(*byte)),
        }
    }

    /// Returns the `data` that was given to [`ColdValue::new`].
    pub fn data(self) -> &'a [u8] {
        let bytes = self.0.cold_parts().1;
        &bytes[ColdForm::size(bytes[0])..]
    }

    /// Returns the form and the data, as an AOF stores them for a value on disk.
    pub fn stub(self) -> &'a [u8] {
        self.0.cold_parts().1
    }

    /// Returns `false` if the value is packed.
    pub fn is_on_disk(self) -> bool {
        self.group().is_on_disk
    }

    /// Calls [`ColdSource::size`].
    pub fn size(self) -> usize {
        self.group().source.size(self.data())
    }

    /// Calls [`ColdSource::loaded_size`].
    pub fn loaded_size(self) -> usize {
        self.group().source.loaded_size(self.data())
    }

    /// Calls [`ColdSource::load`].
    ///
    /// # Errors
    /// See [`ColdError`].
    pub fn load(self) -> Result<Value, ColdError> {
        self.group().source.load(self)
    }

    /// Calls [`ColdSource::start_read`].
    pub fn start_read(self) -> Option<Arc<dyn ColdRead>> {
        self.group().source.start_read(self)
    }

    /// Returns a copy, which stays valid when the key changes.
    pub fn to_owned(self) -> ColdValue {
        ColdValue(self.to_entry(self.key(), None))
    }

    /// Reports that code which needs the value has not warmed or loaded it.
    ///
    /// # Panics
    /// Always.
    #[cold]
    #[track_caller]
    pub fn unexpected(self) -> ! {
        unreachable!("a cold {} was not loaded", self.form().kind().name())
    }

    pub(crate) fn to_entry(self, key: &[u8], expire_at_ms: Option<i64>) -> Entry {
        let (group, bytes) = self.0.cold_parts();
        Entry::new_cold(key, group, bytes, expire_at_ms)
    }

    /// Adds a new entry to the counts of its group.
    pub(crate) fn count(self) {
        self.group().values.fetch_add(1, Relaxed);
        self.group().bytes.fetch_add(self.size() as u64, Relaxed);
    }

    /// Reverses [`Self::count`].
    pub(crate) fn uncount(self) {
        self.group().values.fetch_sub(1, Relaxed);
        self.group().bytes.fetch_sub(self.size() as u64, Relaxed);
    }
}

impl Entry {
    /// Returns the value if it is cold.
    #[inline]
    pub fn cold(&self) -> Option<ColdRef<'_>> {
        self.is_cold().then_some(ColdRef(self))
    }

    /// Calls `f` with this entry or, if its value is cold, with a temporary entry that holds the loaded value. May wait
    /// for the disk.
    ///
    /// # Errors
    /// See [`ColdError`].
    pub fn with_loaded<R>(&self, f: impl FnOnce(&Self) -> R) -> Result<R, ColdError> {
        let Some(cold) = self.cold() else {
            return Ok(f(self));
        };
        let mut loaded = Self::new(self.key(), cold.load()?, self.expire_at_ms());
        loaded.set_access(self.access());
        Ok(f(&loaded))
    }
}
