//! Numbered elements that are added to collections. Each must be there once if it was acknowledged, and not at all if it
//! was refused.

use std::collections::BTreeMap;
use std::sync::Mutex;

use anyhow::Result;
use rand::RngExt;

use super::{Workload, episode, filler, key};
use crate::cluster::slot_of;
use crate::reply::Reply;
use crate::swarm::findings::Cause::{EvictionOfAnyKey, LostWritesIn};
use crate::swarm::findings::Check;
use crate::swarm::session::{Outcome, Session, Words, command, lock};

/// In the commands, `$K` is the key, `$N` the element's number, and `$V` a text that starts with `<$N>`.
pub(super) struct CollectionKind {
    name: &'static str,
    /// The commands that add an element and that read all, for each type.
    commands: &'static [(&'static str, &'static str)],
    element_bytes: usize,
    /// Number of elements that each collection has at the start, and the most that clients add.
    elements: (usize, usize),
}

pub(super) const MEMBERS: &CollectionKind = &CollectionKind {
    name: "members",
    commands: &[
        ("SADD $K $V", "SMEMBERS $K"),
        ("ZADD $K $N $V", "ZRANGE $K 0 -1"),
        ("HSET $K $V x", "HKEYS $K"),
        ("APPEND $K $V", "GET $K"),
        ("ARINSERT $K $V", "ARGETRANGE $K 0 1000"),
        ("JSON.MERGE $K $ {\"$V\":true}", "JSON.GET $K"),
    ],
    element_bytes: 30,
    elements: (100, 500),
};
pub(super) const SERIES: &CollectionKind = &CollectionKind {
    name: "series",
    commands: &[(
        "TS.ADD $K $N 0.5 CHUNK_SIZE 128 ON_DUPLICATE LAST",
        "TS.RANGE $K - +",
    )],
    element_bytes: 0,
    elements: (100, 2000),
};
/// Lists and streams of over 1 MiB, which move to disk node by node.
pub(super) const BACKLOG: &CollectionKind = &CollectionKind {
    name: "backlog",
    commands: &[
        ("RPUSH $K $V", "LRANGE $K 0 -1"),
        ("XADD $K * field $V", "XRANGE $K - +"),
    ],
    element_bytes: 2000,
    elements: (600, 300),
};

pub(super) struct Collections {
    kind: &'static CollectionKind,
    /// Whether each element must be there, by its collection and its number. An unknown outcome has no entry.
    expected: Mutex<BTreeMap<(usize, usize), bool>>,
}

/// A consumer that takes batches from the middle of a long list, with a read and a trim in one transaction or script.
pub(super) struct Batches;

impl Collections {
    pub fn new(kind: &'static CollectionKind) -> Collections {
        Collections {
            kind,
            expected: Mutex::default(),
        }
    }

    fn key(&self, session: &Session<'_>, collection: usize) -> String {
        let episode = episode(session);
        key(
            episode + collection,
            &format!("{}:{episode}:{collection}", self.kind.name),
        )
    }

    fn add(&self, key: &str, collection: usize, number: usize) -> Words {
        let value = format!("<{number}>{}", filler(number, self.kind.element_bytes));
        command(
            &self.kind.commands[collection]
                .0
                .replace("$K", key)
                .replace("$N", &number.to_string())
                .replace("$V", &value),
        )
    }
}

impl Workload for Collections {
    fn prepare(&mut self, session: &mut Session<'_>) -> Result<()> {
        for collection in 0..self.kind.commands.len() {
            let (key, numbers) = (self.key(session, collection), 1..=self.kind.elements.0);
            let adds = numbers.clone().map(|number| self.add(&key, collection, number));
            session.insist(
                &key,
                &Vec::from_iter([command(&format!("DEL {key}"))].into_iter().chain(adds)),
            )?;
            lock(&self.expected).extend(numbers.map(|number| ((collection, number), true)));
        }
        Ok(())
    }

    fn run(&self, _: usize, session: &mut Session<'_>) -> Result<()> {
        let (initial, added) = self.kind.elements;
        for number in initial + 1..=initial + added {
            for collection in 0..self.kind.commands.len() {
                if !session.pause(20) {
                    return Ok(());
                }
                let key = self.key(session, collection);
                let outcome = session.call(&key, &[self.add(&key, collection, number)]);
                if outcome != Outcome::Unknown {
                    lock(&self.expected).insert((collection, number), outcome != Outcome::Refused);
                }
            }
        }
        Ok(())
    }

    fn verify(&mut self, session: &mut Session<'_>) -> Result<()> {
        let expected = std::mem::take(&mut *lock(&self.expected));
        for (collection, (_, read)) in self.kind.commands.iter().enumerate() {
            let (key, mut counts) = (self.key(session, collection), BTreeMap::new());
            if session.ask(&format!("EXISTS {key}"))? == Reply::Integer(1) {
                count_numbers(&session.ask(&read.replace("$K", &key))?, &mut counts);
            }
            session.ask(&format!("DEL {key}"))?;
            for (&(_, number), &is_acknowledged) in expected.range((collection, 0)..(collection + 1, 0)) {
                let (check, symptom) = match (is_acknowledged, counts.get(&number)) {
                    (true, Some(1)) | (false, None) => continue,
                    (true, None) => (Check::Loss, "an acknowledged write is missing"),
                    (true, Some(_)) => (Check::Atomicity, "a request took effect twice"),
                    (false, Some(_)) => (Check::Atomicity, "a refused write is visible"),
                };
                let loss = [LostWritesIn(slot_of(key.as_bytes())), EvictionOfAnyKey];
                let excuses = if check == Check::Loss { &loss[..] } else { &[] };
                session
                    .shared
                    .suspect(check, symptom, format!("element {number} of {key}"), excuses);
            }
        }
        Ok(())
    }
}

impl Batches {
    const ELEMENTS: usize = 1000;
    const ELEMENT_BYTES: usize = 2000;
    const SCRIPT: &str = "local batch = redis.pcall('LRANGE', KEYS[1], ARGV[1], ARGV[2]) redis.call('RPOP', KEYS[1]) return {batch}";
}

impl Workload for Batches {
    fn prepare(&mut self, session: &mut Session<'_>) -> Result<()> {
        let key = key(2, "batches");
        let elements = Vec::from_iter((0..Self::ELEMENTS).map(|number| filler(number, Self::ELEMENT_BYTES)));
        session
            .insist(
                &key,
                &[
                    command(&format!("DEL {key}")),
                    command(&format!("RPUSH {key} {}", elements.join(" "))),
                ],
            )
            .map(drop)
    }

    /// The session reports a reply with an error for only one of the commands.
    fn run(&self, _: usize, session: &mut Session<'_>) -> Result<()> {
        let key = key(2, "batches");
        session.has_large_replies = true;
        while session.pause(150) {
            let first = session.rng.random_range(0..Self::ELEMENTS / 2);
            let range = format!("{first} {}", first + 20);
            let commands = match session.rng.random() {
                true => [
                    "MULTI",
                    &format!("LRANGE {key} {range}"),
                    &format!("LTRIM {key} 0 -2"),
                    "EXEC",
                ]
                .map(command)
                .into(),
                false => vec![
                    [
                        command("EVAL"),
                        vec![Self::SCRIPT.into()],
                        command(&format!("1 {key} {range}")),
                    ]
                    .concat(),
                ],
            };
            session.call(&key, &commands);
        }
        Ok(())
    }
}

/// Counts the integers in a reply, and the numbers in angle brackets.
fn count_numbers(reply: &Reply, counts: &mut BTreeMap<usize, usize>) {
    let in_text = reply
        .text()
        .unwrap_or_default()
        .split('<')
        .skip(1)
        .filter_map(|rest| rest.split_once('>')?.0.parse().ok());
    for number in in_text.chain(reply.integer().map(|number| number as usize)) {
        *counts.entry(number).or_default() += 1;
    }
    for element in reply.elements().unwrap_or_default() {
        count_numbers(element, counts);
    }
}
