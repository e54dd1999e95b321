//! The type byte in front of every value.

use crate::error::RdbError;

macro_rules! types {
    ($($(#[$doc:meta])* $name:ident = $code:literal,)*) => {
        /// The RDB type of a value, numbered as in the format. [`Type::HashValkey`] shares its number with
        /// [`Type::HashMetadataEarly`]; the file version tells them apart.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Type {
            $($(#[$doc])* $name,)*
        }

        impl Type {
            /// Returns the type byte.
            pub const fn code(self) -> u8 {
                match self {
                    $(Self::$name => $code,)*
                }
            }

            fn from_code(code: u8) -> Option<Self> {
                #[allow(unreachable_patterns, reason = "22 is there twice, and the first one is meant")]
                match code {
                    $($code => Some(Self::$name),)*
                    _ => None,
                }
            }
        }
    };
}

types! {
    /// A string.
    String = 0,
    /// A list stored as a sequence of strings.
    List = 1,
    /// A set stored as a sequence of strings.
    Set = 2,
    /// A sorted set with its scores stored as text.
    Zset = 3,
    /// A hash stored as a sequence of fields and values.
    Hash = 4,
    /// A sorted set with its scores stored as 8-byte doubles.
    Zset2 = 5,
    /// A module value in the old format. A reader cannot skip it, because only the module knows where it ends.
    Module = 6,
    /// A module's value.
    Module2 = 7,
    /// A hash in a zipmap.
    HashZipmap = 9,
    /// A list in a ziplist.
    ListZiplist = 10,
    /// A set in an intset.
    SetIntset = 11,
    /// A sorted set in a ziplist.
    ZsetZiplist = 12,
    /// A hash in a ziplist.
    HashZiplist = 13,
    /// A list stored as multiple ziplists.
    ListQuicklist = 14,
    /// A stream.
    StreamListpacks = 15,
    /// A hash in a listpack.
    HashListpack = 16,
    /// A sorted set in a listpack.
    ZsetListpack = 17,
    /// A list whose nodes are listpacks or single large elements.
    ListQuicklist2 = 18,
    /// A stream that also stores the counters added in Redis 7.0, such as `entries-added`.
    StreamListpacks2 = 19,
    /// A set in a listpack.
    SetListpack = 20,
    /// A stream that also stores each consumer's `active-time` (added in Redis 7.2).
    StreamListpacks3 = 21,
    /// A hash whose fields may expire (Redis 7.4 release candidates).
    HashMetadataEarly = 22,
    /// A listpack hash whose fields may expire (Redis 7.4 release candidates).
    HashListpackExEarly = 23,
    /// A hash whose fields may expire (Redis 7.4).
    HashMetadata = 24,
    /// A listpack hash whose fields may expire (Redis 7.4).
    HashListpackEx = 25,
    /// A stream that also stores the IDs that XADD IDMP uses to detect duplicates (Redis 8.6).
    StreamListpacks4 = 26,
    /// A stream that also stores the entries released by XNACK (Redis 8.8).
    StreamListpacks5 = 27,
    /// A hash whose fields may expire (Valkey 9).
    HashValkey = 22,
    /// A sparse array (Redis 8.8).
    Array = 28,
}

/// The RDB format to use for hashes with expiring fields. The default RDB version cannot store such hashes, and Redis
/// and Valkey have each added their own format for them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dialect {
    /// The format of Redis 7.4 (RDB version 12).
    #[default]
    Redis,
    /// The format of Valkey 9 (RDB version 80).
    Valkey,
}

impl Dialect {
    /// Returns the RDB type for a hash with expiring fields.
    pub const fn field_expiry_hash_type(self) -> Type {
        match self {
            Self::Redis => Type::HashMetadata,
            Self::Valkey => Type::HashValkey,
        }
    }
}

/// The opcode that precedes the type byte if a Redis module has attached metadata to the key.
const KEY_METADATA: u8 = 0xF3;

/// The lowest RDB version that belongs to Valkey.
pub(crate) const FIRST_VALKEY_VERSION: u16 = 80;

impl Type {
    /// Returns the type that `code` denotes in the given RDB version.
    ///
    /// # Errors
    /// Returns an error if the code is unknown.
    pub fn new(code: u8, version: u16) -> Result<Self, RdbError> {
        match Self::from_code(code) {
            Some(Self::HashMetadataEarly) if version >= FIRST_VALKEY_VERSION => Ok(Self::HashValkey),
            Some(ty) => Ok(ty),
            None if code == KEY_METADATA => Err(RdbError::KeyMetadata),
            None => Err(RdbError::Type(code)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_tells_types_of_one_number_apart() {
        for code in 0..=u8::MAX {
            match (Type::new(code, 12), Type::new(code, 80)) {
                (Ok(redis), Ok(valkey)) => {
                    assert_eq!((redis.code(), valkey.code()), (code, code));
                    assert_eq!(redis == valkey, code != 22);
                }
                (Err(_), Err(_)) => assert!(code == 8 || code > 28),
                other => panic!("{code}: {other:?}"),
            }
        }
    }
}
