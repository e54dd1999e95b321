//! Sets.

mod add;
mod card;
mod combine;
mod diff;
mod inter;
mod pop;
#[cfg(test)]
mod properties;
mod query;
mod random;
mod scan;
mod smove;
#[cfg(test)]
mod tests;
mod union;

use crate::ctx::Command;

/// All set commands.
pub const COMMANDS: &[&Command] = &[
    &add::SADD,
    &card::SDIFFCARD,
    &card::SUNIONCARD,
    &add::SREM,
    &diff::SDIFF,
    &diff::SDIFFSTORE,
    &inter::SINTER,
    &inter::SINTERCARD,
    &inter::SINTERSTORE,
    &query::SCARD,
    &query::SISMEMBER,
    &query::SMEMBERS,
    &query::SMISMEMBER,
    &pop::SPOP,
    &random::SRANDMEMBER,
    &scan::SSCAN,
    &smove::SMOVE,
    &union::SUNION,
    &union::SUNIONSTORE,
];
