//! Sends short programs of data commands to the nodes and to a plain server, and compares the replies and the data. A
//! program comes from the generators of the differential test, or is a part of a transcript.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Mutex;

use anyhow::{Context, Result};
use rand::RngExt;

use super::table::{CommandTable, name, rename_keys};
use super::{Workload, episode, key};
use crate::client::Client;
use crate::differential::families::{FAMILIES, Family};
use crate::differential::oracle::Oracle;
use crate::differential::pool::Pool;
use crate::differential::replies::compare;
use crate::reply::Reply;
use crate::server::{Options, Role, Server};
use crate::swarm::draw::pick;
use crate::swarm::findings::Cause::{LostWrites, MemoryFull, UnsafeReads};
use crate::swarm::findings::Check;
use crate::swarm::session::{Session, Words, first_error, lock};
use crate::words::join_short;

const PROGRAM_COMMANDS: usize = 40;
/// The data of this many programs stays until the end of the episode.
const KEPT_PROGRAMS: usize = 12;
/// A program ends before a command that makes a key larger than this, in bytes.
const MAX_KEY_BYTES: i64 = 40_000;
/// Parts of the names of commands that are left out, although the table does not mark them as unpredictable.
const SKIPPED_NAMES: &[&str] = &[
    // They use other databases or servers, or keys that they do not name.
    "migrate",
    "sort",
    "rule",
    // Their results depend on random numbers, or on the order of a hash table.
    "topk.",
    "cf.",
    "bf.",
    "vsim",
    "vlinks",
    "vrandmember",
    "vinfo",
    // They describe encodings and memory.
    "debug",
    ".info",
    "arinfo",
    "pfcount",
];
/// Words that make a command depend on the time, on encodings or on another database.
const SKIPPED_WORDS: &[&str] = &["*", "~", "db"];
/// In a transcript, an expiry may be near.
const EXPIRY_WORDS: &[&str] = &["ex", "px", "exat", "pxat", "retention"];

pub(super) struct Commands {
    plain: Server,
    table: CommandTable,
    /// The keys of the programs whose commands all have known outcomes.
    kept: Mutex<VecDeque<BTreeSet<Vec<u8>>>>,
}

impl Commands {
    pub fn new() -> Result<Commands> {
        let options = Options::new()
            .threads(1)
            .directive("maxmemory", "64mb")
            .directive("proto-max-bulk-len", "1mb");
        let plain = Server::start(Role::Subject, &options)?;
        Ok(Commands {
            table: CommandTable::query(&mut plain.connect()?)?,
            plain,
            kept: Mutex::default(),
        })
    }

    fn connect_plain(&self, session: &Session<'_>) -> Result<Client> {
        let mut plain = self.plain.connect()?;
        plain.command(if session.shared.has("resp3") {
            "HELLO 3"
        } else {
            "HELLO 2"
        })?;
        // As in Redis, only the large encoding of a sorted set keeps the sign of a score of -0.
        for (name, value) in &session.shared.settings {
            if name.starts_with("zset-max-listpack-") {
                plain.text(&["CONFIG", "SET", name, value])?;
            }
        }
        Ok(plain)
    }

    fn program(&self, session: &mut Session<'_>) -> Vec<Words> {
        let has_word = |words: &Words, list: &[&str]| {
            words
                .iter()
                .any(|word| list.iter().any(|it| word.eq_ignore_ascii_case(it.as_bytes())))
        };
        let mut program: Vec<Words> = if session.rng.random() {
            let mut pool = Pool::new(session.rng.random(), Oracle::Holdfast);
            let families = [
                pick(&FAMILIES, &mut session.rng).0,
                pick(&FAMILIES, &mut session.rng).0,
                Family::Generic,
            ];
            (0..PROGRAM_COMMANDS)
                .map(|_| pool.one_of(&families).command(&mut pool).0)
                .collect()
        } else {
            let examples = pick(&self.table.examples, &mut session.rng);
            let start = session
                .rng
                .random_range(0..examples.len())
                .saturating_sub(PROGRAM_COMMANDS / 2);
            let expires = |words: &Words| {
                ["expire", "etex", "restore"]
                    .iter()
                    .any(|part| name(words).contains(part))
                    || has_word(words, EXPIRY_WORDS)
            };
            examples[start..]
                .iter()
                .take(PROGRAM_COMMANDS)
                .filter(|words| !expires(words))
                .cloned()
                .collect()
        };
        program.retain(|words| {
            let (name, row) = (name(words), self.table.row(words));
            let is_predictable = row.is_some_and(|row| {
                !row.is_unpredictable || (name == "xadd" && !words.concat().contains(&b'*'))
            });
            let is_skipped = name == "move" || SKIPPED_NAMES.iter().any(|part| name.contains(part));
            is_predictable && !is_skipped && !has_word(words, SKIPPED_WORDS)
        });
        program
    }

    /// Runs a program with keys that start with `prefix`. Returns `false` if the two sides may differ afterwards.
    fn run_program(
        &self,
        session: &mut Session<'_>,
        plain: &mut Client,
        prefix: &str,
        used: &mut BTreeSet<Vec<u8>>,
    ) -> Result<bool> {
        for mut words in self.program(session) {
            if !session.pause(8) {
                break;
            }
            let keys = rename_keys(plain, &mut words, |key| [prefix.as_bytes(), key].concat())?;
            let expected = plain.call(&words)?;
            // Other errors may come from the limits of the plain server.
            if keys.is_empty() || matches!(&expected, Reply::Error(text) if !text.starts_with(b"WRONGTYPE")) {
                continue;
            }
            used.extend(keys.iter().cloned());
            for key in &keys {
                if plain.call(&[b"MEMORY", &b"USAGE"[..], key])?.integer() > Some(MAX_KEY_BYTES) {
                    return Ok(false);
                }
            }
            let Some(reply) = session.try_call(prefix, std::slice::from_ref(&words)).reply() else {
                return Ok(false);
            };
            if compare(Oracle::Holdfast, &words, &reply, &expected).is_none() {
                let detail = format!("{}: {reply:?} instead of {expected:?}", join_short(&words));
                let symptom = format!("a plain server replies differently to {}", name(&words));
                session.shared.suspect(
                    Check::Replies,
                    &symptom,
                    detail,
                    &[LostWrites, MemoryFull, UnsafeReads],
                );
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl Workload for Commands {
    fn run(&self, _: usize, session: &mut Session<'_>) -> Result<()> {
        let (mut plain, mut number) = (self.connect_plain(session)?, 0);
        while session.pause(8) {
            number += 1;
            // Without a hash tag, the keys of a command are on different shards.
            let prefix = format!("program:{}:{number}:", episode(session));
            let prefix = if session.shared.has("one-address") && number % 3 > 0 {
                prefix
            } else {
                key(number, &prefix)
            };
            let mut keys = BTreeSet::new();
            let mut kept = lock(&self.kept);
            if self.run_program(session, &mut plain, &prefix, &mut keys)? {
                kept.push_back(keys);
                keys = if kept.len() > KEPT_PROGRAMS {
                    kept.pop_front().unwrap_or_default()
                } else {
                    BTreeSet::new()
                };
            }
            for key in keys {
                let delete = vec![b"DEL".to_vec(), key.clone()];
                plain.call(&delete)?;
                session.call(&String::from_utf8_lossy(&key), &[delete]);
            }
        }
        Ok(())
    }

    fn verify(&mut self, session: &mut Session<'_>) -> Result<()> {
        let mut plain = self.plain.connect()?;
        for key in std::mem::take(&mut *lock(&self.kept)).into_iter().flatten() {
            let name = String::from_utf8_lossy(&key);
            let mut ask = |verb: &str| {
                session
                    .insist(&name, &[vec![verb.into(), key.clone()]])?
                    .pop()
                    .context("a reply")
            };
            let (dump, _) = (ask("DUMP")?, ask("DEL")?);
            plain.command("DEL copy")?;
            if let Some(payload) = dump.bytes() {
                let restored = plain.call(&[&b"RESTORE"[..], b"copy", b"0", payload])?;
                first_error(&restored).map_or(Ok(()), |error| Err(anyhow::anyhow!("RESTORE: {error}")))?;
            }
            plain.call(&[&b"PERSIST"[..], &key])?;
            let digests = plain.call(&[&b"DEBUG"[..], b"DIGEST-VALUE", b"copy", &key])?;
            let digests = digests.elements().context("no digests")?;
            if digests[0] != digests[1] {
                let kind = plain.call(&[&b"TYPE"[..], &key])?;
                let symptom = format!(
                    "a plain server has another value of type {}",
                    kind.text().unwrap_or_default()
                );
                session
                    .shared
                    .suspect(Check::Loss, &symptom, &name, &[LostWrites, MemoryFull]);
            }
        }
        plain.command("FLUSHALL").map(drop)
    }
}
