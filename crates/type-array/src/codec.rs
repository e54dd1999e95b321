//! The RDB encoding of arrays: type 28 of RDB version 14.
//!
//! ```text
//! array:    count  0               element...      if the cursor is 0
//!           count  1  cursor - 1   element...
//! element:  index  tag  value
//! ```
//!
//! All numbers except values use the RDB length encoding.
//!
//! Must not know: chunks, commands.

use std::io::{self, Write};
use std::ops::Range;

use holdfast_rdb::extension::ExtensionCodec;
use holdfast_rdb::input::RdbInput;
use holdfast_rdb::write::RdbWriter;
use holdfast_rdb::{RdbError, Type, read};
use holdfast_storage::numeric::parse_i64;
use holdfast_storage::types::extension::Extension;
use holdfast_storage::value::ExtensionKind;

use crate::array::{MAX_INDEX, SparseArray};
use crate::float;

/// Reads and writes arrays in RDB files and DUMP payloads.
pub static CODEC: ExtensionCodec = ExtensionCodec {
    kind: ExtensionKind::Array,
    rdb_type: Type::Array,
    module_id: None,
    rdb_version: 14,
    read: read_array,
    write: write_array,
};

/// The value is an RDB string.
const TAG_STRING: u64 = 0;
/// The value is an 8-byte little-endian integer.
const TAG_INTEGER: u64 = 1;
/// The value is an 8-byte little-endian double.
const TAG_DOUBLE: u64 = 2;
/// The value is an RDB string of at most [`MAX_SHORT_BYTES`].
const TAG_SHORT_STRING: u64 = 3;

const MAX_SHORT_BYTES: usize = 7;
/// The values that Redis writes with [`TAG_INTEGER`].
const INTEGERS: Range<i64> = -(1 << 61)..1 << 61;

fn read_array(mut input: &mut dyn RdbInput, _encoding_version: u16) -> Result<Extension, RdbError> {
    let input = &mut input;
    let count = read::len(input)?;
    let mut array = SparseArray::default();
    array.cursor = match read::len(input)? {
        0 => 0,
        1 => read_index(input)? + 1,
        _ => return Err(RdbError::Array("invalid cursor flag")),
    };
    if count == 0 {
        return Err(RdbError::Empty);
    }
    for _ in 0..count {
        if !array.set(read_index(input)?, &read_value(input)?) {
            return Err(RdbError::Duplicate);
        }
    }
    Ok(Extension::new(array))
}

fn read_index(input: &mut impl RdbInput) -> Result<u64, RdbError> {
    match read::len(input)? {
        index @ ..=MAX_INDEX => Ok(index),
        _ => Err(RdbError::Array("index out of range")),
    }
}

fn read_value(input: &mut impl RdbInput) -> Result<Vec<u8>, RdbError> {
    match read::len(input)? {
        TAG_STRING => read::string(input),
        TAG_INTEGER => Ok(i64::from_le_bytes(read::bytes(input)?).to_string().into_bytes()),
        TAG_DOUBLE => Ok(float::to_text(f64::from_le_bytes(read::bytes(input)?))),
        TAG_SHORT_STRING => match read::string(input)? {
            value if value.len() <= MAX_SHORT_BYTES => Ok(value),
            _ => Err(RdbError::Array("short string is too long")),
        },
        _ => Err(RdbError::Array("unknown element type")),
    }
}

fn write_array(out: &mut RdbWriter<&mut dyn Write>, value: &Extension) -> io::Result<()> {
    let array: &SparseArray = value
        .downcast_ref()
        .expect("the codec is chosen by the value's type");
    out.len(array.count() as u64)?;
    out.len(u64::from(array.cursor > 0))?;
    if array.cursor > 0 {
        out.len(array.cursor - 1)?;
    }
    array.iter().try_for_each(|(index, value)| {
        out.len(index)?;
        write_value(out, value)
    })
}

fn write_value(out: &mut RdbWriter<&mut dyn Write>, value: &[u8]) -> io::Result<()> {
    if let Some(integer) = parse_i64(value).filter(|integer| INTEGERS.contains(integer)) {
        out.len(TAG_INTEGER)?;
        out.raw(&integer.to_le_bytes())
    } else if let Some(double) = float::from_text(value) {
        out.len(TAG_DOUBLE)?;
        out.double(double)
    } else {
        out.len(if value.len() <= MAX_SHORT_BYTES {
            TAG_SHORT_STRING
        } else {
            TAG_STRING
        })?;
        out.string(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An encoded array with one element of each `TAG_*` type. Its cursor is 2.
    const SAMPLE: &[u8] = b"\x04\x01\x01\
        \x00\x03\x01a\
        \x01\x01\x0c\0\0\0\0\0\0\0\
        \x02\x02\0\0\0\0\0\0\xf8\x3f\
        \x81\xff\xff\xff\xff\xff\xff\xff\xfe\x00\x08abcdefgh";

    fn decode(mut bytes: &[u8]) -> Result<SparseArray, RdbError> {
        read_array(&mut bytes, 0).map(|value| value.downcast().unwrap())
    }

    fn encode(array: &SparseArray) -> Vec<u8> {
        let mut bytes = Vec::new();
        write_array(
            &mut RdbWriter::new(&mut bytes as &mut dyn Write, false),
            &Extension::new(array.clone()),
        )
        .unwrap();
        bytes
    }

    #[test]
    fn every_tag_is_read_and_written() {
        let array = decode(SAMPLE).unwrap();
        assert!(
            array
                .iter()
                .eq([(0, &b"a"[..]), (1, b"12"), (2, b"1.5"), (MAX_INDEX, b"abcdefgh")])
        );
        assert_eq!(array.cursor, 2);
        assert_eq!(encode(&array), SAMPLE);
    }

    #[test]
    fn invalid_payloads_are_rejected() {
        for (bytes, message) in [
            (&b"\0\0"[..], "without elements"),
            (b"\x01\x02\0\x03\0", "cursor flag"),
            (
                b"\x01\x01\x81\xff\xff\xff\xff\xff\xff\xff\xff\0\x03\0",
                "out of range",
            ),
            (
                b"\x01\0\x81\xff\xff\xff\xff\xff\xff\xff\xff\x03\0",
                "out of range",
            ),
            (
                b"\x81\xff\xff\xff\xff\xff\xff\xff\xff\0\0\x03\0",
                "unexpected end",
            ),
            (b"\x02\0\x01\x03\0\x01\x03\0", "duplicate"),
            (b"\x01\0\0\x03\x08abcdefgh", "too long"),
            (b"\x01\0\0\x04\0", "element type"),
        ] {
            let error = decode(bytes).unwrap_err().to_string();
            assert!(error.contains(message), "{bytes:?}: {error}");
        }
    }

    #[test]
    fn damage_gives_an_error_or_an_array_that_can_be_saved() {
        for offset in 0..SAMPLE.len() {
            assert!(decode(&SAMPLE[..offset]).is_err());
            for byte in 0..=u8::MAX {
                let mut damaged = SAMPLE.to_vec();
                damaged[offset] = byte;
                if let Ok(array) = decode(&damaged) {
                    assert!(decode(&encode(&array)).unwrap().iter().eq(array.iter()));
                }
            }
        }
    }
}
