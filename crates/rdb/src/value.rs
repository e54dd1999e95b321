//! Chooses the RDB type of a value and dispatches to that type's reader or writer.

use std::io::{self, Write};

use bytes::Bytes;
use holdfast_base_memory::data::DataBytes;
use holdfast_storage::cold::{CoolNode, LONG_VALUE_BYTES};
use holdfast_storage::encoding::entry::MAX_INLINE_BYTES;
use holdfast_storage::encoding::integer::{MAX_INTEGER_TEXT_BYTES, parse_canonical};
use holdfast_storage::encoding::listpack::{self, Item, Listpack};
use holdfast_storage::types::hash::HashLimits;
use holdfast_storage::types::list::ListLimits;
use holdfast_storage::types::set::SetLimits;
use holdfast_storage::types::zset::ZsetLimits;
use holdfast_storage::value::{HeapStr, Value, ValueRef};

use crate::error::RdbError;
use crate::format::RdbFormat;
use crate::input::RdbInput;
use crate::read::{self, EncodedString};
use crate::types::Type;
use crate::write::RdbWriter;
use crate::{extension, hash, list, set, stream, zset};

/// Configured size limits that determine the encodings of loaded values.
#[derive(Clone, Copy, Debug, Default)]
pub struct EncodingLimits {
    /// The size limit for each listpack in a list (`list-max-listpack-size`).
    pub list: ListLimits,
    /// The size limits for sets in the intset and listpack encodings (`set-max-*`).
    pub set: SetLimits,
    /// The size limits for hashes in the listpack encoding (`hash-max-listpack-*`).
    pub hash: HashLimits,
    /// The size limits for sorted sets in the listpack encoding (`zset-max-listpack-*`).
    pub zset: ZsetLimits,
}

/// Returns the RDB type used to write a value. `format` must be new enough to represent the value.
pub fn type_of(value: ValueRef<'_>, format: RdbFormat) -> Type {
    match value {
        ValueRef::Int(_) | ValueRef::Str { .. } | ValueRef::Heap(_) => Type::String,
        ValueRef::List(_) => Type::ListQuicklist2,
        ValueRef::Set(set) if set.as_intset().is_some() => Type::SetIntset,
        ValueRef::Set(set) if set.expiring_len() > 0 => Type::Module2,
        ValueRef::Set(_) => Type::Set,
        ValueRef::Hash(hash) if hash.as_listpack().is_some() => Type::HashListpack,
        ValueRef::Hash(hash) if hash.expiring_len() > 0 => format.dialect().field_expiry_hash_type(),
        ValueRef::Hash(_) => Type::Hash,
        ValueRef::Zset(zset) if zset.as_listpack().is_some() => Type::ZsetListpack,
        ValueRef::Zset(_) => Type::Zset2,
        ValueRef::Stream(_) => format.stream_type(),
        ValueRef::Extension(value) => extension::codec_of(value.kind()).rdb_type,
        ValueRef::Cold(cold) => cold.unexpected(),
    }
}

/// Writes a value in the format chosen by [`type_of`], without the type byte.
///
/// # Errors
/// Returns any I/O error from the writer.
pub fn write_value<W: Write>(w: &mut RdbWriter<W>, value: ValueRef<'_>, format: RdbFormat) -> io::Result<()> {
    match value {
        ValueRef::Int(int) => w.int(int),
        ValueRef::Str { bytes, .. } => w.string(bytes),
        ValueRef::Heap(text) => w.string(text.as_slice()),
        ValueRef::List(value) => list::write(w, value),
        ValueRef::Set(value) => set::write(w, value),
        ValueRef::Hash(value) => hash::write(w, value, format.dialect()),
        ValueRef::Zset(value) => zset::write(w, value),
        ValueRef::Stream(value) => stream::write(w, value, format.stream_type()),
        ValueRef::Extension(value) => extension::write(w, value),
        ValueRef::Cold(cold) => cold.unexpected(),
    }
}

/// Reads a value of type `ty`. A returned collection is never empty, unless it is a stream.
///
/// # Errors
/// Returns an error if the bytes are not a valid value of this type, or [`RdbError::Empty`] for an empty collection.
pub fn read_value(input: &mut impl RdbInput, ty: Type, limits: &EncodingLimits) -> Result<Value, RdbError> {
    read_cooling(input, ty, limits, None)
}

/// Like [`read_value`], but offers the nodes of a long list or stream to `cool` as they arrive.
pub(crate) fn read_cooling(
    input: &mut impl RdbInput,
    ty: Type,
    limits: &EncodingLimits,
    cool: Option<&mut CoolNode<'_>>,
) -> Result<Value, RdbError> {
    let mut bytes = 0;
    // The value is in no table yet, but `cool` must see that it fills memory.
    let mut hot = DataBytes::default();
    let mut once_long = cool.map(|cool| {
        move |node: ValueRef<'_>| {
            bytes += node.estimated_bytes();
            let cold = if bytes > LONG_VALUE_BYTES {
                cool(node)
            } else {
                None
            };
            if cold.is_none() {
                hot.change(0, node.estimated_bytes());
            }
            cold
        }
    });
    let cool = once_long.as_mut().map(|cool| cool as &mut CoolNode<'_>);
    match ty {
        Type::String => read_string(input),
        Type::List | Type::ListZiplist | Type::ListQuicklist | Type::ListQuicklist2 => {
            list::read(input, ty, &limits.list, cool).map(Value::List)
        }
        Type::Set | Type::SetIntset | Type::SetListpack => set::read(input, ty, &limits.set).map(Value::Set),
        Type::Zset | Type::Zset2 | Type::ZsetZiplist | Type::ZsetListpack => {
            zset::read(input, ty, &limits.zset).map(Value::Zset)
        }
        Type::Hash
        | Type::HashZipmap
        | Type::HashZiplist
        | Type::HashListpack
        | Type::HashMetadataEarly
        | Type::HashListpackExEarly
        | Type::HashMetadata
        | Type::HashListpackEx
        | Type::HashValkey => hash::read(input, ty, &limits.hash).map(Value::Hash),
        Type::StreamListpacks
        | Type::StreamListpacks2
        | Type::StreamListpacks3
        | Type::StreamListpacks4
        | Type::StreamListpacks5 => stream::read(input, ty, cool).map(Value::Stream),
        Type::Array => extension::read(input, ty, None).map(Value::Extension),
        Type::Module | Type::Module2 => match read::len(input)? {
            set::EXPIRING_ID if ty == Type::Module2 => set::read_expiring(input, &limits.set).map(Value::Set),
            id => extension::read(input, ty, Some(id)).map(Value::Extension),
        },
    }
}

fn read_string(input: &mut impl RdbInput) -> Result<Value, RdbError> {
    Ok(match read::text(input)? {
        EncodedString::Int(int) => Value::Int(int),
        EncodedString::Bytes(text) if text.len() <= MAX_INTEGER_TEXT_BYTES => match parse_canonical(&text) {
            Some(int) => Value::Int(int),
            None => Value::Str(text.into()),
        },
        EncodedString::Bytes(text) if text.len() <= MAX_INLINE_BYTES => Value::Str(text.into()),
        EncodedString::Bytes(text) => Value::Heap(Box::new(HeapStr::Shared(Bytes::from(text)))),
    })
}

/// Reads the bytes of a listpack. Checks the maximum listpack size, but does not validate the contents.
pub(crate) fn packed_bytes(input: &mut impl RdbInput) -> Result<Vec<u8>, RdbError> {
    let bytes = read::string(input)?;
    if bytes.len() > listpack::MAX_BYTES {
        return Err(RdbError::TooLarge(listpack::MAX_BYTES));
    }
    Ok(bytes)
}

/// Reads a listpack stored as a string. Returns [`RdbError::Empty`] if it has no entries.
pub(crate) fn read_listpack(input: &mut impl RdbInput) -> Result<Listpack, RdbError> {
    let pack = Listpack::from_bytes(&packed_bytes(input)?)?;
    if pack.is_empty() {
        return Err(RdbError::Empty);
    }
    Ok(pack)
}

/// Builds a listpack from elements that were stored in another encoding.
pub(crate) fn pack<'a>(items: impl Iterator<Item = Item<'a>>) -> Result<Listpack, RdbError> {
    let mut pack = Listpack::new();
    for item in items {
        if !pack.has_room(item.byte_len() + 14) {
            return Err(RdbError::TooLarge(listpack::MAX_BYTES));
        }
        match item {
            Item::Int(int) => pack.push_back_int(int),
            Item::Bytes(bytes) => pack.push_back(bytes),
        }
    }
    if pack.is_empty() {
        return Err(RdbError::Empty);
    }
    Ok(pack)
}

/// Reads the element count that precedes a collection.
pub(crate) fn count(input: &mut impl RdbInput) -> Result<u64, RdbError> {
    match read::len(input)? {
        0 => Err(RdbError::Empty),
        count => Ok(count),
    }
}

#[cfg(test)]
mod tests;
