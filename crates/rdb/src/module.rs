//! The fields of a Redis module's data. Each field starts with an opcode that gives its type, and an end opcode follows
//! the last field. A reader can therefore skip the data of a module that it does not implement.
//!
//! Must not know: what the fields mean.

use std::io::{self, Write};

use crate::error::RdbError;
use crate::input::RdbInput;
use crate::read;
use crate::write::RdbWriter;

pub(crate) const OPCODE_END: u64 = 0;
pub(crate) const OPCODE_SIGNED: u64 = 1;
pub(crate) const OPCODE_UNSIGNED: u64 = 2;
pub(crate) const OPCODE_FLOAT: u64 = 3;
pub(crate) const OPCODE_DOUBLE: u64 = 4;
pub(crate) const OPCODE_STRING: u64 = 5;

const NAME_LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// The module types whose auxiliary records are skipped, each with a description of the content. Redis Stack and the
/// Valkey bundle write some of these records even if the module was never used. The records contain no keys.
const SKIPPED_AUX_TYPES: &[(&str, &str)] = &[
    ("ReJSON-RL", "JSON module settings"),
    ("ft_index0", "search index definitions"),
    ("Vk-Search", "search index definitions"),
    ("scdtype00", "spell check dictionaries"),
    ("MBbloom--", "Bloom filter module settings"),
    ("bloomfltr", "Bloom filter module settings"),
    ("TSDB-TYPE", "time series module settings"),
    ("graphdata", "graph module settings"),
    ("graphmeta", "graph module settings"),
    ("GearsType", "RedisGears functions"),
];

/// Reads the fields of a module's data. Each read method fails if the next field is not of the requested type.
pub struct ModuleReader<'a>(pub &'a mut dyn RdbInput);

/// Writes the fields of a module's data.
pub struct ModuleWriter<'a, 'w>(pub &'a mut RdbWriter<&'w mut dyn Write>);

/// Returns the ID of a module type. The high bits hold nine 6-bit characters, and the low 10 bits hold the encoding
/// version.
///
/// # Panics
/// Panics if `name` contains a character other than an ASCII letter, a digit, `-` or `_`.
pub const fn type_id(name: &[u8; 9], version: u16) -> u64 {
    let (mut id, mut position) = (0, 0);
    while position < name.len() {
        let mut code = 0;
        while NAME_LETTERS[code] != name[position] {
            code += 1;
        }
        id = id << 6 | code as u64;
        position += 1;
    }
    id << 10 | version as u64
}

/// Extracts the nine-character name from a module type ID.
pub(crate) fn type_name(id: u64) -> String {
    (0..9)
        .map(|k| char::from(NAME_LETTERS[(id >> (58 - 6 * k)) as usize & 63]))
        .collect()
}

/// Returns a description of the auxiliary records of the module type `name`. Returns `None` for an unknown type, whose
/// records must not be skipped.
pub(crate) fn skipped_aux_content(name: &str) -> Option<&'static str> {
    let row = SKIPPED_AUX_TYPES.iter().find(|(known, _)| *known == name);
    row.map(|(_, content)| *content)
}

impl ModuleReader<'_> {
    /// Reads an unsigned integer.
    pub fn unsigned(&mut self) -> Result<u64, RdbError> {
        self.opcode(OPCODE_UNSIGNED)?;
        read::len(&mut self.0)
    }

    /// Reads a signed integer. Redis writes it with the opcode of an unsigned integer.
    pub fn signed(&mut self) -> Result<i64, RdbError> {
        self.unsigned().map(u64::cast_signed)
    }

    /// Reads a 32-bit float.
    pub fn float(&mut self) -> Result<f32, RdbError> {
        self.opcode(OPCODE_FLOAT)?;
        read::bytes(&mut self.0).map(f32::from_le_bytes)
    }

    /// Reads a 64-bit float.
    pub fn double(&mut self) -> Result<f64, RdbError> {
        self.opcode(OPCODE_DOUBLE)?;
        read::binary_double(&mut self.0)
    }

    /// Reads a string.
    pub fn string(&mut self) -> Result<Vec<u8>, RdbError> {
        self.opcode(OPCODE_STRING)?;
        read::string(&mut self.0)
    }

    /// Reads the end opcode.
    pub fn end(&mut self) -> Result<(), RdbError> {
        self.opcode(OPCODE_END)
    }

    /// Skips the remaining fields and the end opcode. Returns `true` if any skipped field was a string.
    pub fn skip_to_end(&mut self) -> Result<bool, RdbError> {
        let (input, mut has_strings) = (&mut self.0, false);
        loop {
            match read::len(input)? {
                OPCODE_END => return Ok(has_strings),
                OPCODE_SIGNED | OPCODE_UNSIGNED => _ = read::len(input)?,
                OPCODE_FLOAT => _ = read::bytes::<4>(input)?,
                OPCODE_DOUBLE => _ = read::bytes::<8>(input)?,
                OPCODE_STRING => {
                    read::string(input)?;
                    has_strings = true;
                }
                _ => return Err(RdbError::ModuleField),
            }
        }
    }

    fn opcode(&mut self, expected: u64) -> Result<(), RdbError> {
        if read::len(&mut self.0)? == expected {
            Ok(())
        } else {
            Err(RdbError::ModuleField)
        }
    }
}

impl ModuleWriter<'_, '_> {
    /// Writes an unsigned integer.
    pub fn unsigned(&mut self, value: u64) -> io::Result<()> {
        self.0.len(OPCODE_UNSIGNED)?;
        self.0.len(value)
    }

    /// Writes a signed integer.
    pub fn signed(&mut self, value: i64) -> io::Result<()> {
        self.unsigned(value.cast_unsigned())
    }

    /// Writes a 32-bit float.
    pub fn float(&mut self, value: f32) -> io::Result<()> {
        self.0.len(OPCODE_FLOAT)?;
        self.0.raw(&value.to_le_bytes())
    }

    /// Writes a 64-bit float.
    pub fn double(&mut self, value: f64) -> io::Result<()> {
        self.0.len(OPCODE_DOUBLE)?;
        self.0.double(value)
    }

    /// Writes a string.
    pub fn string(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.len(OPCODE_STRING)?;
        self.0.string(bytes)
    }

    /// Writes `pieces`, which have `len` bytes in all, as one string without compression.
    pub fn string_from_pieces(
        &mut self,
        len: usize,
        mut pieces: impl Iterator<Item = impl AsRef<[u8]>>,
    ) -> io::Result<()> {
        self.0.len(OPCODE_STRING)?;
        self.0.len(len as u64)?;
        pieces.try_for_each(|piece| self.0.raw(piece.as_ref()))
    }

    /// Writes the end opcode.
    pub fn end(&mut self) -> io::Result<()> {
        self.0.len(OPCODE_END)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn type_ids_match_redis() {
        assert_eq!(type_id(b"vectorset", 0), 0xbde7_2da2_bb1e_b400);
        assert_eq!(type_name(type_id(b"ReJSON-RL", 3)), "ReJSON-RL");
    }

    #[test]
    fn fields_are_read_or_skipped() {
        let mut bytes = Vec::new();
        let mut out = RdbWriter::new(&mut bytes as &mut dyn Write, false);
        let mut fields = ModuleWriter(&mut out);
        fields.signed(-2).unwrap();
        fields.float(0.5).unwrap();
        fields.double(0.1).unwrap();
        fields.string(b"text").unwrap();
        fields.end().unwrap();

        let mut input = &bytes[..];
        let mut fields = ModuleReader(&mut input);
        assert_eq!(fields.signed().unwrap(), -2);
        assert_eq!((fields.float().unwrap(), fields.double().unwrap()), (0.5, 0.1));
        assert_eq!(fields.string().unwrap(), b"text");
        assert!(!fields.skip_to_end().unwrap());

        let mut input = &bytes[..];
        assert!(ModuleReader(&mut input).skip_to_end().unwrap() && input.is_empty());
        assert!(ModuleReader(&mut &bytes[..]).string().is_err());
    }
}
