//! The command families and their random command generators.
//!
//! Not every reference server supports every feature. A generator calls [`Pool::require`] to restrict a whole command
//! to certain servers. It calls [`Pool::knows`] to decide whether to add an option.

mod acl;
mod arrays;
mod bitmaps;
mod generic;
mod geo;
mod hash_expiry;
mod hashes;
mod lists;
mod lookups;
mod options;
mod scripts;
mod sets;
mod sketches;
mod sorted_sets;
mod streams;
mod strings;

use std::str::FromStr;

use super::oracle::{Oracle, REDIS8};
use super::pool::{Command, Pool};
pub(super) use acl::USERS;
pub(super) use generic::DATABASES;

/// A function that makes one command.
type Maker = fn(&mut Pool) -> Command;

/// A family of commands that can be selected with `--families`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Family {
    /// SET, GET, INCR and related commands.
    Strings,
    /// LPUSH, LRANGE, BLPOP and related commands.
    Lists,
    /// HSET, HGETALL and related commands.
    Hashes,
    /// SADD, SINTERSTORE, SPOP and related commands.
    Sets,
    /// ZADD, ZRANGE, ZUNIONSTORE and related commands.
    SortedSets,
    /// XADD, XREADGROUP, XCLAIM and related commands.
    Streams,
    /// ARSET, ARRING, ARGREP and related commands.
    Arrays,
    /// SETBIT, BITFIELD and related commands.
    Bitmaps,
    /// PFADD, PFCOUNT, PFMERGE.
    Sketches,
    /// GEOADD, GEOSEARCH and related commands.
    Geo,
    /// DEL, RENAME, COPY, SORT, OBJECT and database commands.
    Generic,
    /// TTL commands.
    Expiry,
    /// Users, rules and permissions.
    Acl,
    /// EVAL and related commands.
    Scripts,
}

/// Every family, with its name in `--families`.
pub const FAMILIES: [(Family, &str); 14] = [
    (Family::Strings, "strings"),
    (Family::Lists, "lists"),
    (Family::Hashes, "hashes"),
    (Family::Sets, "sets"),
    (Family::SortedSets, "zsets"),
    (Family::Streams, "streams"),
    (Family::Arrays, "arrays"),
    (Family::Bitmaps, "bitmaps"),
    (Family::Sketches, "hll"),
    (Family::Geo, "geo"),
    (Family::Generic, "generic"),
    (Family::Expiry, "expiry"),
    (Family::Acl, "acl"),
    (Family::Scripts, "scripts"),
];

impl Family {
    /// Returns the servers that have the commands of this family.
    pub fn servers(self) -> &'static [Oracle] {
        if self == Family::Arrays {
            REDIS8
        } else {
            &[Oracle::Redis7, Oracle::Redis8, Oracle::Valkey9]
        }
    }

    /// Returns a random command family that the reference server supports.
    fn random(pool: &mut Pool) -> Family {
        loop {
            let (family, _) = pool.one_of(&FAMILIES);
            if pool.knows(family.servers()) {
                return family;
            }
        }
    }

    /// Returns a random, usually valid command of this family.
    pub fn command(self, pool: &mut Pool) -> Command {
        let makers: &[Maker] = match self {
            Family::Strings => strings::GENERATORS,
            Family::Lists => lists::GENERATORS,
            Family::Hashes => hashes::GENERATORS,
            Family::Sets => sets::GENERATORS,
            Family::SortedSets => sorted_sets::GENERATORS,
            Family::Streams => streams::GENERATORS,
            Family::Arrays => arrays::GENERATORS,
            Family::Bitmaps => bitmaps::GENERATORS,
            Family::Sketches => sketches::GENERATORS,
            Family::Geo => geo::GENERATORS,
            Family::Generic => generic::GENERATORS,
            Family::Expiry => generic::EXPIRY_GENERATORS,
            Family::Acl => acl::GENERATORS,
            Family::Scripts => scripts::GENERATORS,
        };
        pool.known_command(|pool| pool.one_of(makers)(pool))
    }
}

impl FromStr for Family {
    type Err = String;

    fn from_str(name: &str) -> Result<Family, String> {
        let known = || FAMILIES.map(|(_, name)| name).join(", ");
        let found = FAMILIES.into_iter().find(|(_, candidate)| *candidate == name);
        found
            .map(|(family, _)| family)
            .ok_or_else(|| format!("no family `{name}`; there are {}", known()))
    }
}
