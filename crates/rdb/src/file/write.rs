//! Writes an RDB to a memory buffer, because a snapshot sink must not block on disk I/O. The caller drains the buffer
//! in chunks.

use std::collections::HashMap;
use std::sync::Arc;

use holdfast_storage::access;
use holdfast_storage::cold::{ColdGroup, ColdRef, Part};
use holdfast_storage::snapshot::{Element, KeyMeta, SnapshotSink};
use holdfast_storage::value::{Kind, ValueRef};

use super::stage::{StagedKeys, StagedValue};
use super::{PROTECTED_AUX_FIELD, op};
use crate::crc64::Crc64;
use crate::envelope::{Codec, Content, Encoder};
use crate::format::RdbFormat;
use crate::hash::NEVER;
use crate::types::{Dialect, Type};
use crate::value::{type_of, write_value};
use crate::write::RdbWriter;
use crate::{list, stream};

/// An RDB stores an idle time or an access frequency for a key. These settings are needed to compute that number from
/// the key's LRU/LFU clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Clocks {
    /// Current time in milliseconds, from the clock used to record key accesses.
    pub now_ms: i64,
    /// True if the access clock counts accesses (an LFU policy).
    pub lfu: bool,
    /// `lfu-decay-time` in minutes.
    pub lfu_decay_minutes: u32,
    /// True if an LRU eviction policy is in use.
    pub lru: bool,
}

/// An RDB writer that buffers its output in memory.
#[derive(Debug)]
pub struct FileWriter {
    w: RdbWriter<Vec<u8>>,
    crc: Option<Crc64>,
    /// `Some` if the file is compressed as a whole, until its last bytes are drained.
    encoder: Option<Encoder>,
    is_finished: bool,
    /// True while the members of a big set are written with their expiry times.
    is_in_expiring_set: bool,
    clocks: Clocks,
    format: RdbFormat,
    db: Option<u32>,
    taken: usize,
    keys: u64,
    /// Copies of keys that are waiting to be encoded. No keys wait here while the writer is in the middle of a
    /// collection that it receives element by element.
    stage: StagedKeys,
    trailer: Option<Trailer>,
    /// The groups from [`Self::refer_to`] with their indexes, by address.
    segments: HashMap<usize, (u64, Arc<ColdGroup>)>,
}

/// Auxiliary fields that follow the keys. They have one name, and each value is produced when it is written.
struct Trailer(&'static str, Box<dyn Iterator<Item = Vec<u8>> + Send>);

impl std::fmt::Debug for Trailer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Trailer").field(&self.0).finish_non_exhaustive()
    }
}

impl FileWriter {
    /// Starts a new RDB file. `format` must be able to represent every value that will be written. If `checked` is set,
    /// the file ends with a checksum.
    pub fn new(compress: bool, checked: bool, format: RdbFormat, clocks: Clocks) -> Self {
        Self {
            w: RdbWriter::new(format.signature().into_bytes(), compress),
            crc: checked.then(Crc64::new),
            encoder: None,
            is_finished: false,
            is_in_expiring_set: false,
            clocks,
            format,
            db: None,
            taken: 0,
            keys: 0,
            stage: StagedKeys::default(),
            trailer: None,
            segments: HashMap::new(),
        }
    }

    /// Starts a new RDB file that is compressed as a whole. As in Valkey, its strings are not compressed singly, and the
    /// codec's checksums replace that of the RDB.
    pub fn compressed(codec: Codec, checked: bool, format: RdbFormat, clocks: Clocks) -> Self {
        Self {
            encoder: Some(Encoder::new(codec, Content::Snapshot, checked)),
            ..Self::new(false, false, format, clocks)
        }
    }

    /// Returns the format of the file.
    pub fn format(&self) -> RdbFormat {
        self.format
    }

    /// Adds an auxiliary field.
    pub fn aux(&mut self, name: &str, value: &[u8]) {
        self.put(|w| {
            w.byte(op::AUX)?;
            w.string(name.as_bytes())?;
            w.string(value)
        });
    }

    /// Makes [`Self::finish_into`] add an auxiliary field for each of `values`.
    pub fn aux_after_keys(&mut self, name: &'static str, values: Box<dyn Iterator<Item = Vec<u8>> + Send>) {
        self.trailer = Some(Trailer(name, values));
    }

    /// Adds a function library.
    pub fn function(&mut self, code: &[u8]) {
        self.put(|w| {
            w.byte(op::FUNCTION)?;
            w.string(code)
        });
    }

    /// Adds a list of segments. From now on, the values of their `groups` are written as references.
    pub fn refer_to(&mut self, list: &[u8], groups: Vec<Arc<ColdGroup>>) {
        let by_address = |(index, group)| (Arc::<ColdGroup>::as_ptr(&group).addr(), (index, group));
        self.segments = (0..).zip(groups).map(by_address).collect();
        self.put(|w| {
            w.byte(op::SEGMENTS)?;
            w.string(list)
        });
    }

    /// Selects a database, then writes how many keys it has and how many of them have an expiry.
    pub fn resize(&mut self, db: u32, keys: u64, expiring: u64) {
        self.select(db);
        self.put(|w| {
            w.byte(op::RESIZE_DB)?;
            w.len(keys)?;
            w.len(expiring)
        });
    }

    /// Adds the fields from [`Self::aux_after_keys`] and ends the file. Passes all remaining bytes to `write`, one
    /// field at a time.
    ///
    /// # Errors
    /// Returns the first error of `write`.
    pub fn finish_into<E>(&mut self, mut write: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        self.encode_staged();
        if let Some(Trailer(name, values)) = self.trailer.take() {
            for value in values {
                self.aux(name, &value);
                self.drain(&mut write)?;
            }
        }
        self.finish();
        self.drain(write)
    }

    /// Ends the file, without the fields from [`Self::aux_after_keys`].
    pub fn finish(&mut self) {
        self.encode_staged();
        self.put(|w| w.byte(op::END));
        let sum = match &mut self.crc {
            Some(crc) => {
                crc.update(&self.w.get_ref()[..]);
                crc.get()
            }
            None => 0,
        };
        self.crc = None;
        self.is_finished = true;
        self.put(|w| w.raw(&sum.to_le_bytes()));
    }

    /// Passes the bytes written since the last call to `f`, then discards them.
    pub fn drain<R>(&mut self, f: impl FnOnce(&[u8]) -> R) -> R {
        self.encode_staged();
        if let Some(crc) = &mut self.crc {
            crc.update(self.w.get_ref());
        }
        let bytes = &self.w.get_ref()[..];
        let compressed = match self.is_finished {
            true => self.encoder.take().map(|encoder| encoder.finish(bytes)),
            false => self.encoder.as_mut().map(|encoder| encoder.encode(&[bytes])),
        };
        let result = f(compressed.as_deref().unwrap_or(bytes));
        self.taken += bytes.len();
        let buffer = self.w.get_mut();
        buffer.clear();
        buffer.shrink_to(1 << 20);
        result
    }

    /// Returns the number of buffered bytes that [`FileWriter::drain`] has not taken yet. For keys that are not encoded
    /// yet, the uncompressed size is used.
    pub fn pending(&self) -> usize {
        self.w.get_ref().len() + self.stage.len()
    }

    /// Returns the number of keys written so far.
    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// Encodes the staged keys. This is deferred until the stripe locks are released.
    fn encode_staged(&mut self) {
        if self.stage.is_empty() {
            return;
        }
        let mut stage = std::mem::take(&mut self.stage);
        stage.each(|meta, body| {
            let (ty, text) = match body {
                StagedValue::Int(int) => {
                    self.key(meta, Type::String);
                    return self.put(|w| w.int(int));
                }
                StagedValue::Node(pack) => {
                    self.key(meta, Type::ListQuicklist2);
                    return self.put(|w| list::write_packed(w, pack));
                }
                StagedValue::Text(text) => (Type::String, text),
                StagedValue::Intset(text) => (Type::SetIntset, text),
                StagedValue::HashListpack(text) => (Type::HashListpack, text),
                StagedValue::ZsetListpack(text) => (Type::ZsetListpack, text),
            };
            self.key(meta, ty);
            self.put(|w| w.string(text));
        });
        stage.clear();
        self.stage = stage;
    }

    fn put(&mut self, write: impl FnOnce(&mut RdbWriter<Vec<u8>>) -> std::io::Result<()>) {
        write(&mut self.w).expect("writing to memory cannot fail");
    }

    fn select(&mut self, db: u32) {
        if self.db.replace(db) != Some(db) {
            self.put(|w| {
                w.byte(op::SELECT_DB)?;
                w.len(u64::from(db))
            });
        }
    }

    fn segment_index(&self, cold: ColdRef<'_>) -> Option<u64> {
        Some(self.segments.get(&Arc::as_ptr(cold.group()).addr())?.0)
    }

    fn key(&mut self, meta: &KeyMeta<'_>, ty: Type) {
        self.key_with_code(meta, ty.code());
    }

    fn key_with_code(&mut self, meta: &KeyMeta<'_>, code: u8) {
        self.select(meta.db);
        if meta.is_protected {
            self.aux(PROTECTED_AUX_FIELD, b"1");
        }
        let clocks = self.clocks;
        self.put(|w| {
            if let Some(at) = meta.expire_at_ms {
                w.byte(op::EXPIRE_MS)?;
                w.millis(at)?;
            }
            if clocks.lfu {
                let counter = access::lfu_counter(meta.access, clocks.now_ms, clocks.lfu_decay_minutes);
                w.raw(&[op::FREQ, counter])?;
            } else if clocks.lru {
                w.byte(op::IDLE)?;
                w.len(access::lru_idle_ms(meta.access, clocks.now_ms) / 1000)?;
            }
            w.byte(code)?;
            w.string(meta.key)
        });
    }
}

impl SnapshotSink for FileWriter {
    fn accepts_cold(&self, cold: ColdRef<'_>) -> bool {
        self.segment_index(cold).is_some()
    }

    fn value(&mut self, meta: &KeyMeta<'_>, value: ValueRef<'_>) {
        self.keys += 1;
        if self.stage.add(meta, value) {
            return;
        }
        if let ValueRef::Cold(cold) = value
            && let Some(index) = self.segment_index(cold)
        {
            self.key_with_code(meta, op::REFERENCE);
            return self.put(|w| {
                w.len(index)?;
                w.string(cold.stub())
            });
        }
        let format = self.format;
        self.key(meta, type_of(value, format));
        self.put(|w| write_value(w, value, format));
    }

    fn part(&mut self, meta: &KeyMeta<'_>, whole: ValueRef<'_>, part: &Part) {
        let ty = type_of(whole, self.format);
        if part.is_first {
            self.encode_staged();
            self.keys += 1;
            self.key(meta, ty);
        }
        self.put(|w| {
            if let (ValueRef::List(whole), ValueRef::List(nodes)) = (whole, part.nodes.as_ref()) {
                if part.is_first {
                    w.len(whole.node_count() as u64)?;
                }
                list::write_nodes(w, nodes)?;
            }
            if let (ValueRef::Stream(whole), ValueRef::Stream(nodes)) = (whole, part.nodes.as_ref()) {
                if part.is_first {
                    w.len(whole.node_count() as u64)?;
                }
                stream::write_nodes(w, nodes)?;
                if part.is_last {
                    stream::write_state(w, whole, ty)?;
                }
            }
            Ok(())
        });
    }

    fn begin(&mut self, meta: &KeyMeta<'_>, kind: Kind, len: usize) {
        self.encode_staged();
        self.keys += 1;
        let ty = match kind {
            Kind::Set if self.format.has_member_expiry() => Type::Module2,
            Kind::Set => Type::Set,
            Kind::Zset => Type::Zset2,
            Kind::Hash => self
                .format
                .field_expiry()
                .map_or(Type::Hash, Dialect::field_expiry_hash_type),
            // The string is written uncompressed, because it arrives in pieces and compression needs all of it at once.
            Kind::String => Type::String,
            Kind::List | Kind::Stream | Kind::Extension(_) => {
                unreachable!("lists and streams do not come in elements")
            }
        };
        self.key(meta, ty);
        self.is_in_expiring_set = ty == Type::Module2;
        self.put(|w| {
            if ty == Type::Module2 {
                return crate::set::begin_expiring(w, len);
            }
            if ty == Type::HashMetadata {
                // Write the base time, to which the fields' expiry times are relative. Redis uses the earliest expiry
                // as the base. This writer has not seen the fields yet, so it uses 1 ms after the Unix epoch.
                w.millis(1)?;
            }
            w.len(len as u64)
        });
    }

    fn element(&mut self, element: Element<'_>) {
        let (timed, is_in_expiring_set) = (self.format.field_expiry(), self.is_in_expiring_set);
        self.put(|w| match element {
            Element::Member(member, at_ms) if is_in_expiring_set => {
                crate::set::write_expiring(w, member, at_ms)
            }
            Element::Member(member, _) => w.string(member),
            Element::Field(field, value, at_ms) => {
                if timed == Some(Dialect::Redis) {
                    w.len(at_ms.and_then(|at| u64::try_from(at).ok()).unwrap_or(0))?;
                }
                w.string(field)?;
                w.string(value)?;
                if timed == Some(Dialect::Valkey) {
                    w.millis(at_ms.unwrap_or(NEVER))?;
                }
                Ok(())
            }
            Element::Bytes(bytes) => w.raw(bytes),
            Element::Scored(member, score) => {
                w.string(member)?;
                w.double(score)
            }
        });
    }

    fn end(&mut self) {
        if std::mem::take(&mut self.is_in_expiring_set) {
            self.put(|w| w.len(crate::module::OPCODE_END));
        }
    }

    fn written(&self) -> usize {
        self.taken + self.pending()
    }
}
