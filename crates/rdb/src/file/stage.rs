//! A staging buffer for values that will be written to a file. While a stripe is locked, its values are just copied
//! into this buffer. They are encoded after the lock is released. This keeps the lock time short, because copying a
//! string is ten times faster than compressing it.
//!
//! Must not know: the file.

use holdfast_storage::snapshot::KeyMeta;
use holdfast_storage::types::list::NodeRef;
use holdfast_storage::value::ValueRef;

/// A buffer of keys and values that are waiting to be encoded. It holds only values that RDB stores as a single string
/// or number.
#[derive(Debug, Default)]
pub(super) struct StagedKeys {
    bytes: Vec<u8>,
    keys: Vec<Staged>,
}

/// Metadata of a key that has been copied to the staging buffer with its value.
#[derive(Debug)]
struct Staged {
    db: u32,
    expire_at_ms: Option<i64>,
    access: u32,
    is_protected: bool,
    key_len: usize,
    form: Form,
}

/// How the value is written.
#[derive(Clone, Copy, Debug)]
enum Form {
    Int(i64),
    Text(usize),
    Intset(usize),
    HashListpack(usize),
    ZsetListpack(usize),
    /// A list whose elements are all in one listpack.
    Node(usize),
}

/// The value to write after the key.
#[derive(Clone, Copy, Debug)]
pub(super) enum StagedValue<'s> {
    Int(i64),
    Text(&'s [u8]),
    Intset(&'s [u8]),
    HashListpack(&'s [u8]),
    ZsetListpack(&'s [u8]),
    Node(&'s [u8]),
}

impl StagedKeys {
    /// Copies a key and its value. Returns `false` and copies nothing if this kind of value cannot be staged.
    pub(super) fn add(&mut self, meta: &KeyMeta<'_>, value: ValueRef<'_>) -> bool {
        let begin = self.bytes.len();
        self.bytes.extend_from_slice(meta.key);
        let Some(form) = self.copy(value) else {
            self.bytes.truncate(begin);
            return false;
        };
        self.keys.push(Staged {
            db: meta.db,
            expire_at_ms: meta.expire_at_ms,
            access: meta.access,
            is_protected: meta.is_protected,
            key_len: meta.key.len(),
            form,
        });
        true
    }

    fn copy(&mut self, value: ValueRef<'_>) -> Option<Form> {
        let mut text = |bytes: &[u8]| {
            self.bytes.extend_from_slice(bytes);
            bytes.len()
        };
        Some(match value {
            ValueRef::Int(int) => Form::Int(int),
            ValueRef::Str { bytes, .. } => Form::Text(text(bytes)),
            ValueRef::Heap(heap) => Form::Text(text(heap.as_slice())),
            ValueRef::Set(set) => Form::Intset(text(&set.as_intset()?.to_bytes())),
            ValueRef::Hash(hash) => Form::HashListpack(text(hash.as_listpack()?.as_bytes())),
            ValueRef::Zset(zset) => Form::ZsetListpack(text(zset.as_listpack()?.as_bytes())),
            ValueRef::List(list) if list.node_count() == 1 => match list.nodes().next()? {
                NodeRef::Packed(pack) => Form::Node(text(pack.as_bytes())),
                NodeRef::Plain(_) => return None,
            },
            ValueRef::List(_) | ValueRef::Stream(_) | ValueRef::Extension(_) | ValueRef::Cold(_) => {
                return None;
            }
        })
    }

    /// Returns the number of staged bytes.
    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns `true` if nothing is staged.
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Calls `each` for every staged key, in order.
    pub(super) fn each(&self, mut each: impl FnMut(&KeyMeta<'_>, StagedValue<'_>)) {
        let mut rest = &self.bytes[..];
        for staged in &self.keys {
            let (key, behind) = rest.split_at(staged.key_len);
            rest = behind;
            let mut text = |len: usize| {
                let (text, behind) = rest.split_at(len);
                rest = behind;
                text
            };
            let body = match staged.form {
                Form::Int(int) => StagedValue::Int(int),
                Form::Text(len) => StagedValue::Text(text(len)),
                Form::Intset(len) => StagedValue::Intset(text(len)),
                Form::HashListpack(len) => StagedValue::HashListpack(text(len)),
                Form::ZsetListpack(len) => StagedValue::ZsetListpack(text(len)),
                Form::Node(len) => StagedValue::Node(text(len)),
            };
            let meta = KeyMeta {
                db: staged.db,
                key,
                expire_at_ms: staged.expire_at_ms,
                access: staged.access,
                is_protected: staged.is_protected,
            };
            each(&meta, body);
        }
    }

    /// Discards all staged keys.
    pub(super) fn clear(&mut self) {
        /// Each buffer is shrunk to at most this many bytes when it is cleared.
        const RETAINED_BYTES: usize = 1 << 20;
        self.bytes.clear();
        self.bytes.shrink_to(RETAINED_BYTES);
        self.keys.clear();
        self.keys.shrink_to(RETAINED_BYTES / size_of::<Staged>());
    }
}
