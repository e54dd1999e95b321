//! Encodes a value so that decoding gives the same value again, in every way that a client can see (ADR 0072).
//!
//! DUMP and RESTORE do not: they choose the encoding by the current limits, and use the oldest RDB version that will do.
//! Here strings and listpacks are their own bytes. Any other value is a type byte and its newest RDB form.

use bytes::Bytes;
use holdfast_storage::cold::ColdForm;
use holdfast_storage::encoding::entry::MAX_INLINE_BYTES;
use holdfast_storage::encoding::listpack::Listpack;
use holdfast_storage::features::{DataFeature, DataFeatures};
use holdfast_storage::types::hash::Hash;
use holdfast_storage::types::list::List;
use holdfast_storage::types::set::Set;
use holdfast_storage::types::zset::Zset;
use holdfast_storage::value::{HeapStr, Kind, Value, ValueRef};

use crate::write::RdbWriter;
use crate::{Dialect, EncodingLimits, RdbError, RdbFormat, Type, read, read_value, type_of, write_value};

/// Returns the bytes of a hot value for which [`ColdForm::of`] returns a form.
pub fn encode(value: ValueRef<'_>) -> Vec<u8> {
    let pack = match value {
        ValueRef::Str { bytes, .. } => return bytes.to_vec(),
        ValueRef::Heap(text) => return text.as_slice().to_vec(),
        ValueRef::List(list) => list.as_listpack(),
        ValueRef::Set(set) => set.as_listpack(),
        ValueRef::Hash(hash) => hash.as_listpack(),
        ValueRef::Zset(zset) => zset.as_listpack(),
        ValueRef::Int(_) | ValueRef::Stream(_) | ValueRef::Extension(_) => None,
        ValueRef::Cold(cold) => cold.unexpected(),
    };
    if let Some(pack) = pack {
        return pack.as_bytes().to_vec();
    }
    let mut w = RdbWriter::new(vec![type_of(value, newest()).code()], false);
    write_value(&mut w, value, newest()).expect("writing to memory cannot fail");
    w.into_inner()
}

/// Reverses [`encode`].
///
/// # Errors
/// Returns an error if `bytes` is not a value of this form.
pub fn decode(mut bytes: &[u8], form: ColdForm) -> Result<Value, RdbError> {
    let (kind, encoding) = (form.kind(), form.encoding());
    if kind == Kind::String {
        return Ok(match encoding {
            "embstr" => Value::Str(bytes.into()),
            _ if bytes.len() <= MAX_INLINE_BYTES => Value::RawStr(bytes.into()),
            _ => Value::Heap(Box::new(HeapStr::from(Bytes::copy_from_slice(bytes)))),
        });
    }
    let limits = limits_for(matches!(encoding, "listpack" | "intset"));
    if encoding == "listpack" {
        let pack = Listpack::from_bytes(bytes)?;
        let value = match kind {
            Kind::List => Some(Value::List(List::from_listpack(pack))),
            Kind::Set => Set::from_listpack(pack, &limits.set).map(Value::Set),
            Kind::Hash => Hash::from_listpack(pack, &limits.hash).map(Value::Hash),
            Kind::Zset => Some(Value::Zset(Zset::from_listpack(pack, &limits.zset)?)),
            Kind::String | Kind::Stream | Kind::Extension(_) => None,
        };
        return value.ok_or(RdbError::Duplicate);
    }
    let ty = Type::new(read::byte(&mut bytes)?, newest().version())?;
    Ok(match read_value(&mut bytes, ty, &limits)? {
        Value::List(list) => Value::List(list.into_quicklist()),
        other => other,
    })
}

/// Returns the format that keeps all of a stream's state.
fn newest() -> RdbFormat {
    RdbFormat::new(
        DataFeatures::NONE.with(DataFeature::ReleasedEntries, true),
        Dialect::Redis,
    )
}

/// Returns limits under which every collection has a compact encoding, or none has.
fn limits_for(is_compact: bool) -> EncodingLimits {
    let entries = if is_compact { usize::MAX } else { 0 };
    let mut limits = EncodingLimits::default();
    limits.set.max_intset_entries = entries;
    limits.set.max_listpack_entries = entries;
    limits.hash.max_listpack_entries = entries;
    limits.zset.max_listpack_entries = entries;
    limits
}
