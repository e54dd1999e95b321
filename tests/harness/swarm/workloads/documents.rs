//! Hashes and JSON documents under search indexes. A query must find exactly the documents that match.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use rand::RngExt;

use super::{DATA_SLOTS, Workload, filler, key};
use crate::reply::Reply;
use crate::swarm::findings::Cause::{Disturbance, EvictionOfAnyKey, LostData, MemoryFull};
use crate::swarm::findings::Check;
use crate::swarm::session::{Session, Words, command};

const DOCUMENTS: usize = 120;
const COLORS: [&str; 3] = ["red", "green", "blue"];

/// An index, and the commands for its documents. `$K` is the key, `$C` the color, `$N` a number and `$T` a text.
struct Index {
    name: &'static str,
    definition: &'static str,
    write: &'static str,
    read_color: &'static str,
}

const INDEXES: [Index; 2] = [
    Index {
        name: "hashes",
        definition: "ON HASH $P SCHEMA color TAG serial NUMERIC text TEXT",
        write: "HSET $K color $C serial $N text $T",
        read_color: "HGET $K color",
    },
    Index {
        name: "json",
        definition: "ON JSON $P SCHEMA $.color AS color TAG $.serial AS serial NUMERIC $.text AS text TEXT",
        write: r#"JSON.SET $K $ {"color":"$C","serial":$N,"text":"$T"}"#,
        read_color: "JSON.GET $K $.color",
    },
];

pub(super) struct Documents;

impl Workload for Documents {
    fn prepare(&mut self, session: &mut Session<'_>) -> Result<()> {
        let mut session = session.shared.admin_session().in_database(0);
        for index in &INDEXES {
            let prefixes = Vec::from_iter((0..DATA_SLOTS).map(|slot| key(slot, index.name))).join(" ");
            let definition = index
                .definition
                .replace("$P", &format!("PREFIX {DATA_SLOTS} {prefixes}"));
            if !format!("{:?}", session.ask("FT._LIST")?).contains(index.name) {
                // A cluster client first finds a primary.
                session.ask(&format!("EXISTS {}", index.key(0)))?;
                session.insist(
                    &index.key(0),
                    &[command(&format!("FT.CREATE {} {definition}", index.name))],
                )?;
            }
            for document in (0..DOCUMENTS).step_by(2) {
                session.insist(&index.key(document), &[index.write(document, 0)])?;
            }
        }
        Ok(())
    }

    fn run(&self, _: usize, session: &mut Session<'_>) -> Result<()> {
        let mut session = session.shared.session().in_database(0);
        while session.pause(40) {
            let (index, document) = (
                &INDEXES[session.rng.random_range(0..2)],
                session.rng.random_range(0..DOCUMENTS),
            );
            let (key, serial) = (index.key(document), session.rng.random_range(1..1 << 40));
            if session.rng.random_ratio(1, 5) {
                session.call(&key, &[command(&format!("DEL {key}"))]);
            } else if session
                .call(&key, &[index.write(document, serial)])
                .reply()
                .is_some()
            {
                let query = index.search(&format!("@serial:[{serial} {serial}]"));
                if let Some(reply) = session.try_call(&key, &[query]).reply()
                    && !found_keys(&reply, index).contains(&key)
                {
                    let detail = format!("{key}: {reply:?}");
                    session.shared.suspect(
                        Check::Replies,
                        "a query misses a document that was just written",
                        detail,
                        &[Disturbance, MemoryFull],
                    );
                }
            }
        }
        Ok(())
    }

    fn verify(&mut self, session: &mut Session<'_>) -> Result<()> {
        let shared = session.shared;
        let mut session = shared.admin_session().in_database(0);
        for index in &INDEXES {
            if !format!("{:?}", session.ask("FT._LIST")?).contains(index.name) {
                shared.suspect(
                    Check::Loss,
                    "an index is missing",
                    index.name,
                    &[LostData, crate::swarm::findings::Cause::LostWrites],
                );
                continue;
            }
            // An index is rebuilt in the background after a restart.
            if let Err(error) = shared.eventually(|| compare(&mut session, index)) {
                shared.suspect(
                    Check::Agreement,
                    "an index differs from its documents",
                    format!("{error:#}"),
                    &[EvictionOfAnyKey],
                );
            }
        }
        Ok(())
    }
}

impl Index {
    fn key(&self, document: usize) -> String {
        key(document, &format!("{}:{document}", self.name))
    }

    fn write(&self, document: usize, serial: usize) -> Words {
        let line = self
            .write
            .replace("$K", &self.key(document))
            .replace("$C", COLORS[(document + serial) % COLORS.len()]);
        let text = filler(serial, 200).replace(char::is_uppercase, ",");
        command(&line.replace("$N", &serial.to_string()).replace("$T", &text))
    }

    fn search(&self, query: &str) -> Words {
        [
            command(&format!("FT.SEARCH {}", self.name)),
            vec![query.into()],
            command(&format!("NOCONTENT LIMIT 0 {DOCUMENTS}")),
        ]
        .concat()
    }
}

fn compare(session: &mut Session<'_>, index: &Index) -> Result<()> {
    let mut colors = Vec::new();
    for key in (0..DOCUMENTS).map(|document| index.key(document)) {
        colors.push((
            format!("{:?}", session.ask(&index.read_color.replace("$K", &key))?),
            key,
        ));
    }
    for color in COLORS {
        let expected: BTreeSet<String> = colors
            .iter()
            .filter(|(text, _)| text.contains(color))
            .map(|(_, key)| key.clone())
            .collect();
        let reply = session
            .insist("", &[index.search(&format!("@color:{{{color}}}"))])?
            .pop()
            .context("a reply")?;
        let found = found_keys(&reply, index);
        ensure!(
            found == expected,
            "{color}: {:?}",
            Vec::from_iter(found.symmetric_difference(&expected))
        );
    }
    Ok(())
}

/// Returns the keys in a reply to FT.SEARCH, in RESP2 or RESP3.
fn found_keys(reply: &Reply, index: &Index) -> BTreeSet<String> {
    let own = reply
        .text()
        .filter(|text| text.starts_with('{') && text.contains(index.name))
        .map(str::to_owned);
    let nested = reply
        .elements()
        .unwrap_or_default()
        .into_iter()
        .flat_map(|element| found_keys(element, index));
    nested.chain(own).collect()
}
