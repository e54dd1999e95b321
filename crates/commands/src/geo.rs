//! Geographic points, stored as sorted set scores.

mod add;
mod point;
mod radius;
mod search;
#[cfg(test)]
mod tests;
mod words;

use crate::ctx::Command;

/// All geo commands.
pub const COMMANDS: &[&Command] = &[
    &add::GEOADD,
    &point::GEODIST,
    &point::GEOHASH,
    &point::GEOPOS,
    &radius::GEORADIUS,
    &radius::GEORADIUSBYMEMBER,
    &radius::GEORADIUSBYMEMBER_RO,
    &radius::GEORADIUS_RO,
    &radius::GEOSEARCH,
    &radius::GEOSEARCHSTORE,
];
