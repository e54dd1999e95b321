//! The fields of INFO, with one file per section and one typed [`row::InfoRow`] per field. The fields are named as in
//! Redis 7.2 and computed from a [`Snapshot`]. Every value is true: a field that Holdfast cannot measure is left out.
//! docs/reference/compatibility.md lists those, and the fields that are constant.
//!
//! Names and formats follow <https://redis.io/commands/info> and the replies of Redis 7.0.15.

mod clients;
mod cluster;
mod commands;
mod cpu;
mod keyspace;
mod memory;
mod modules;
mod persistence;
mod replica;
mod replication;
mod server;
mod snapshot;
mod stats;
mod tier;

use std::io::Write;

use holdfast_admin::row::{self, InfoLine, InfoLines};

pub use cluster::cluster_info;
pub use snapshot::Snapshot;

/// One section.
struct InfoSection {
    title: &'static str,
    by_default: bool,
    fill: fn(&Snapshot<'_>, &mut InfoLines),
}

const fn section(
    title: &'static str,
    by_default: bool,
    fill: fn(&Snapshot<'_>, &mut InfoLines),
) -> InfoSection {
    InfoSection {
        title,
        by_default,
        fill,
    }
}

/// Every section in the order of the reply.
const SECTIONS: &[InfoSection] = &[
    section("Server", true, server::lines),
    section("Clients", true, clients::lines),
    section("Memory", true, memory::lines),
    section("Tier", true, tier::lines),
    section("Persistence", true, persistence::lines),
    section("Stats", true, stats::lines),
    section("Replication", true, replication::lines),
    section("CPU", true, cpu::lines),
    section("Modules", true, modules::lines),
    section("Search", true, |snapshot, out| {
        snapshot.server.search.info_lines(out)
    }),
    section("Commandstats", false, commands::commandstats),
    section("Errorstats", true, commands::errorstats),
    section("Latencystats", false, commands::latencystats),
    section("Cluster", true, cluster::lines),
    section("Keyspace", true, keyspace::lines),
];

/// Returns the INFO text. `wanted` holds case-insensitive section names, `default`, `all` or `everything`. An empty
/// list means `default`, and unknown names are ignored.
pub fn text(snapshot: &Snapshot<'_>, wanted: &[&[u8]]) -> Vec<u8> {
    let mut out = Vec::with_capacity(8 << 10);
    for (title, lines) in sections(snapshot, wanted) {
        if !out.is_empty() {
            out.extend(b"\r\n");
        }
        let _always = write!(out, "# {title}\r\n");
        for line in lines {
            line.write(&mut out);
        }
    }
    out
}

/// Returns the title and the typed lines of each requested section. See [`text`] for the meaning of `wanted`.
pub fn sections(
    snapshot: &Snapshot<'_>,
    wanted: &[&[u8]],
) -> impl Iterator<Item = (&'static str, Vec<InfoLine>)> {
    SECTIONS.iter().filter(|s| is_wanted(s, wanted)).map(|section| {
        let mut lines = InfoLines::default();
        (section.fill)(snapshot, &mut lines);
        (section.title, lines.0)
    })
}

fn is_wanted(section: &InfoSection, wanted: &[&[u8]]) -> bool {
    let is = |word: &[u8], name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    if wanted.is_empty() {
        return section.by_default;
    }
    wanted.iter().any(|word| {
        is(word, section.title)
            || is(word, "all")
            || is(word, "everything")
            || (is(word, "default") && section.by_default)
    })
}

#[cfg(test)]
mod tests;
