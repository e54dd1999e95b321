//! Reads and writes sorted sets in the RDB format.

use std::io::{self, Write};

use holdfast_storage::types::zset::{Zset, ZsetLimits};

use crate::error::RdbError;
use crate::input::RdbInput;
use crate::read;
use crate::types::Type;
use crate::value::{count, pack, read_listpack};
use crate::write::RdbWriter;
use crate::ziplist::Ziplist;

/// Writes a sorted set with the highest score first, as Redis does. With this order, Redis always inserts at the head
/// of its skip list when it loads the set.
pub(crate) fn write<W: Write>(w: &mut RdbWriter<W>, zset: &Zset) -> io::Result<()> {
    if let Some(pack) = zset.as_listpack() {
        return w.string(pack.as_bytes());
    }
    w.len(zset.len() as u64)?;
    zset.iter().rev().try_for_each(|(member, score)| {
        w.item(member)?;
        w.double(score)
    })
}

pub(crate) fn read(input: &mut impl RdbInput, ty: Type, limits: &ZsetLimits) -> Result<Zset, RdbError> {
    match ty {
        Type::ZsetListpack => Ok(Zset::from_listpack(read_listpack(input)?, limits)?),
        Type::ZsetZiplist => {
            let bytes = read::string(input)?;
            Ok(Zset::from_listpack(pack(Ziplist::new(&bytes)?)?, limits)?)
        }
        _ => {
            debug_assert!(matches!(ty, Type::Zset | Type::Zset2));
            let count = count(input)?;
            let mut members = Members {
                input,
                text: ty == Type::Zset,
                left: count,
                error: None,
            };
            let zset = if count <= limits.max_listpack_entries as u64 {
                // Read all members before choosing the encoding, because one long member rules out a listpack. Do not
                // start with a listpack and convert it later, because a listpack stores the score -0 as 0.
                let mut some = Vec::new();
                for member in members.by_ref() {
                    some.push(member); // avoid `collect`, because the declared count is untrusted
                }
                let packed = some.iter().all(|(m, _)| m.len() <= limits.max_listpack_value);
                let limits = ZsetLimits {
                    max_listpack_entries: if packed { limits.max_listpack_entries } else { 0 },
                    ..*limits
                };
                Zset::from_unsorted(some, &limits)
            } else {
                Zset::from_unsorted(&mut members, limits)
            };
            match members.error {
                Some(error) => Err(error),
                None if zset.len() as u64 != count => Err(RdbError::Duplicate),
                None => Ok(zset),
            }
        }
    }
}

/// An iterator that reads members and scores. Stops at the first error.
struct Members<'a, I> {
    input: &'a mut I,
    /// True if scores are stored as text.
    text: bool,
    left: u64,
    error: Option<RdbError>,
}

impl<I: RdbInput> Members<'_, I> {
    fn read(&mut self) -> Result<(Vec<u8>, f64), RdbError> {
        let member = read::string(self.input)?;
        let score = if self.text {
            read::text_double(self.input)?
        } else {
            read::binary_double(self.input)?
        };
        if score.is_nan() {
            return Err(RdbError::Score);
        }
        Ok((member, score))
    }
}

impl<I: RdbInput> Iterator for Members<'_, I> {
    type Item = (Vec<u8>, f64);

    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        match self.read() {
            Ok(member) => Some(member),
            Err(error) => {
                (self.error, self.left) = (Some(error), 0);
                None
            }
        }
    }

    /// Returns the number of remaining members according to the input. The caller uses this number to choose the sorted
    /// set's encoding in advance, but not to preallocate memory.
    fn size_hint(&self) -> (usize, Option<usize>) {
        (usize::try_from(self.left).unwrap_or(usize::MAX), None)
    }
}
