//! The kinds of directive that the table uses. A kind pairs a syntax with the Rust type in which the value is read.
//!
//! A row whose declared type differs from that of its kind does not compile. Neither does a row whose range does not fit
//! its type, so the casts in this file are exact.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::choices::{Keyword, OOM_SCORE_ADJ, OomScoreAdj, SLOT_STATS};
use super::composite::{self, SavePoint};
use super::row::{Choice, DirectiveKind};
use super::{Config, Param};

/// A syntax, and the function that reads the stored value as a `T`.
pub(crate) struct Kind<T> {
    pub syntax: DirectiveKind,
    pub read: fn(&Config, Param) -> T,
}

const fn kind<T>(syntax: DirectiveKind, read: fn(&Config, Param) -> T) -> Kind<T> {
    Kind { syntax, read }
}

// ---- numbers ----

pub const BOOL: Kind<bool> = kind(DirectiveKind::Bool, is_nonzero);
pub const PORT: Kind<u16> = kind(range(0, 65535, 0, 65535), |config, param| {
    config.int(param) as u16
});
/// Permission bits of a file.
pub const MODE: Kind<u32> = kind(DirectiveKind::Octal { max: 0o777 }, |config, param| {
    config.int(param) as u32
});
/// A size in bytes if it is positive, and a percentage if it is negative.
pub const MEMORY_OR_PERCENT: Kind<i64> = kind(DirectiveKind::MemoryOrPercent, Config::int);

macro_rules! integers {
    ($($name:ident: $type:ty),+) => { $(
        pub const fn $name(min: i64, max: i64) -> Kind<$type> {
            let syntax = range(min, max, <$type>::MIN as i128, <$type>::MAX as i128);
            kind(syntax, |config, param| config.int(param) as $type)
        }
    )+ };
}

integers!(count: usize, int: i64, int32: i32, uint8: u8, uint32: u32, uint64: u64);

macro_rules! durations {
    ($($name:ident: $from:ident),+) => { $(
        pub const fn $name(min: i64, max: i64) -> Kind<Duration> {
            kind(uint64(min, max).syntax, |config, param| Duration::$from(config.int(param) as u64))
        }
    )+ };
}

durations!(seconds: from_secs, millis: from_millis, micros: from_micros);

/// A number of bytes that is compared with the length of something in memory.
pub const fn size(min: u64, max: u64) -> Kind<usize> {
    assert!(max as u128 <= usize::MAX as u128, "the range must fit the type");
    kind(DirectiveKind::Memory { min, max }, |config, param| {
        config.int(param) as usize
    })
}

/// A number of bytes that is compared with a memory statistic, a file size or a log offset.
pub const fn bytes(min: u64, max: u64) -> Kind<u64> {
    kind(DirectiveKind::Memory { min, max }, |config, param| {
        config.int(param) as u64
    })
}

/// A threshold that -1 turns off.
pub const THRESHOLD: Kind<Option<u64>> = kind(int(-1, i64::MAX).syntax, |config, param| {
    u64::try_from(config.int(param)).ok()
});

const fn range(min: i64, max: i64, type_min: i128, type_max: i128) -> DirectiveKind {
    assert!(
        type_min <= min as i128 && max as i128 <= type_max,
        "the range must fit the type"
    );
    DirectiveKind::Int { min, max }
}

#[inline]
fn is_nonzero(config: &Config, param: Param) -> bool {
    config.int(param) != 0
}

// ---- keywords ----

pub const fn choice<T: Keyword>() -> Kind<T> {
    kind(DirectiveKind::Choice(T::CHOICES), |config, param| {
        T::from_code(config.int(param))
    })
}

/// One of these keywords, for a directive that is ignored.
pub const fn keywords(choices: &'static [Choice]) -> Kind<()> {
    kind(DirectiveKind::Choice(choices), |_, _| ())
}

/// Any of these keywords, read as the bitwise OR of their codes.
pub const fn flags(choices: &'static [Choice]) -> Kind<i64> {
    kind(DirectiveKind::Flags(choices), Config::int)
}

/// The bits of [`composite::events`].
pub const EVENTS: Kind<i64> = kind(DirectiveKind::Notify, Config::int);
pub const ANY_SLOT_STATS: Kind<bool> = kind(DirectiveKind::Flags(SLOT_STATS), is_nonzero);
pub const OOM_SCORE_MODE: Kind<OomScoreAdj> = kind(DirectiveKind::Choice(OOM_SCORE_ADJ), |config, param| {
    OomScoreAdj::from_code(config.int(param))
});

// ---- text ----

/// Text in which invalid UTF-8 is replaced.
pub const TEXT: Kind<String> = kind(DirectiveKind::Text, string);
/// Text that is sent to a client or to another server unchanged.
pub const BINARY: Kind<Arc<[u8]>> = kind(DirectiveKind::Text, Config::text);
pub const SECRET: Kind<Arc<[u8]>> = kind(DirectiveKind::Secret, Config::text);
/// A path, or `None` if the value is empty.
pub const PATH: Kind<Option<PathBuf>> = kind(DirectiveKind::Text, |config, param| {
    Some(path(config, param)).filter(|path| !path.as_os_str().is_empty())
});
/// The absolute path of a directory.
pub const DIRECTORY: Kind<PathBuf> = kind(DirectiveKind::Directory, path);

/// Up to `max` words, separated by spaces.
pub const fn words(max: usize) -> Kind<String> {
    kind(DirectiveKind::Words { max }, string)
}

fn string(config: &Config, param: Param) -> String {
    String::from_utf8_lossy(&config.text(param)).into_owned()
}

fn path(config: &Config, param: Param) -> PathBuf {
    PathBuf::from(OsStr::from_bytes(&config.text(param)))
}

// ---- values with several parts ----

/// Addresses to listen on, each with a flag that is true if the address need not exist on this machine.
pub const ADDRESSES: Kind<Vec<(String, bool)>> = kind(words(16).syntax, |config, param| {
    composite::bind_addresses(&config.text(param))
});
pub const HOST_AND_PORT: Kind<Option<(String, u16)>> = kind(DirectiveKind::ReplicaOf, |config, param| {
    composite::replicaof(&config.text(param))
});
pub const SAVE_POINTS: Kind<Vec<SavePoint>> = kind(DirectiveKind::Save, |config, param| {
    composite::save_points(&config.text(param))
});
pub const PERCENTILES: Kind<Vec<f64>> = kind(DirectiveKind::Percentiles, |config, param| {
    composite::percentiles(&config.text(param))
});

/// A syntax whose value is read by a method in `access.rs`, because the method takes an argument or borrows.
pub const fn custom(syntax: DirectiveKind) -> Kind<()> {
    kind(syntax, |_, _| ())
}

pub const fn lines(min_words: usize, max_words: usize) -> Kind<()> {
    custom(DirectiveKind::Lines { min_words, max_words })
}
