//! Writes an AOF base file as commands that recreate the data at the snapshot point (`aof-use-rdb-preamble no`).
//!
//! Streams are written with RESTORE, because no other commands can fully recreate their groups, owners and counters.
//!
//! Must not know: when a base is written.

use std::path::Path;

use holdfast_rdb::Dialect;
use holdfast_rdb::payload::dump;
use holdfast_resp::{encode_command, format_double};
use holdfast_storage::cold::Part;
use holdfast_storage::encoding::listpack::Item;
use holdfast_storage::snapshot::{Element, KeyMeta, SnapshotSink, WalkProgress, Walker};
use holdfast_storage::types::stream::Stream;
use holdfast_storage::value::{Kind, ValueRef};

use crate::fs::{Fs, replace};
use crate::rdb::{SaveError, Watcher};
use crate::writeback::Writeback;

/// Maximum number of elements per command, as in Redis.
const ELEMENTS_PER_COMMAND: usize = 64;
/// Number of bytes buffered before each write.
const WRITE_BUFFER_BYTES: usize = 256 << 10;

/// Saves the snapshot as a sequence of commands in a new file at `path`. Otherwise works like [`crate::rdb::save`].
/// `prelude` holds encoded commands that come before the keys, such as FUNCTION LOAD. `ending` comes after the keys.
///
/// # Errors
/// See [`SaveError`].
pub fn write_commands(
    fs: &dyn Fs,
    path: &Path,
    temporary: &Path,
    mut walker: Walker<'_>,
    prelude: &[u8],
    ending: &[u8],
    watcher: &dyn Watcher,
) -> Result<(), SaveError> {
    let mut failed = None;
    let mut commands = Commands::default();
    commands.out.extend_from_slice(prelude);
    let written = replace(fs, path, temporary, |out| {
        let mut out = Writeback::new(out, watcher.incremental_fsync());
        loop {
            let progress = match walker.step(&mut commands) {
                Ok(progress) => progress,
                Err(error) => {
                    failed = Some(SaveError::Snapshot(error));
                    return Err(std::io::Error::other("the save ended early"));
                }
            };
            if !watcher.keys(commands.keys) {
                failed = Some(SaveError::Cancelled);
                return Err(std::io::Error::other("the save ended early"));
            }
            if progress == WalkProgress::Done {
                commands.out.extend_from_slice(ending);
            }
            if commands.out.len() >= WRITE_BUFFER_BYTES || progress == WalkProgress::Done {
                out.write(&commands.out)?;
                commands.taken += commands.out.len();
                commands.out.clear();
            }
            if progress == WalkProgress::Done {
                return Ok(());
            }
        }
    });
    match (written, failed) {
        (Ok(()), _) => Ok(()),
        (Err(_), Some(error)) => Err(error),
        (Err(error), None) => Err(SaveError::Io(error)),
    }
}

/// A [`SnapshotSink`] that converts each key into commands and buffers them. It inserts a SELECT whenever the database
/// changes.
#[derive(Debug, Default)]
pub struct Commands {
    out: Vec<u8>,
    taken: usize,
    db: Option<u32>,
    keys: u64,
    /// The collection currently being written element by element.
    open: Option<OpenCollection>,
    /// Arguments collected for the next command. A large collection is written as several commands.
    words: Vec<Vec<u8>>,
    /// Expiry times of the elements of the hash or set that is being written.
    times: Vec<(Vec<u8>, i64)>,
}

#[derive(Debug)]
struct OpenCollection {
    key: Vec<u8>,
    command: &'static [u8],
    expire_at_ms: Option<i64>,
    is_protected: bool,
}

impl Commands {
    /// Returns the number of buffered bytes.
    pub fn pending(&self) -> usize {
        self.out.len()
    }

    /// Takes the buffered bytes. They may end in the middle of a command: see [`Self::is_whole`].
    pub fn take(&mut self) -> Vec<u8> {
        self.taken += self.out.len();
        std::mem::take(&mut self.out)
    }

    /// Returns `true` if the buffer ends on a command boundary. The buffer can end inside a command because long
    /// strings arrive in chunks.
    pub fn is_whole(&self) -> bool {
        self.open.as_ref().is_none_or(|open| open.command != b"SET")
    }

    fn put(&mut self, argv: &[&[u8]]) {
        encode_command(&mut self.out, argv);
    }

    fn key(&mut self, meta: &KeyMeta<'_>) {
        self.keys += 1;
        if self.db.replace(meta.db) != Some(meta.db) {
            self.put(&[b"SELECT", meta.db.to_string().as_bytes()]);
        }
    }

    fn finish_key(&mut self, key: &[u8], at_ms: Option<i64>, is_protected: bool) {
        if is_protected {
            self.put(&[b"BLESS", b"SET", key, b"NO-EVICT"]);
        }
        if let Some(at) = at_ms {
            self.put(&[b"PEXPIREAT", key, at.to_string().as_bytes()]);
        }
    }

    fn open(&mut self, meta: &KeyMeta<'_>, command: &'static [u8]) {
        self.key(meta);
        self.open = Some(OpenCollection {
            key: meta.key.to_vec(),
            command,
            expire_at_ms: meta.expire_at_ms,
            is_protected: meta.is_protected,
        });
    }

    fn add(&mut self, words: [Option<Vec<u8>>; 2]) {
        self.words.extend(words.into_iter().flatten());
        let pairs = self
            .open
            .as_ref()
            .is_some_and(|open| matches!(open.command, b"HSET" | b"ZADD"));
        if self.words.len() >= ELEMENTS_PER_COMMAND * (1 + usize::from(pairs)) {
            self.send();
        }
    }

    fn send(&mut self) {
        let Some(open) = self.open.take() else { return };
        let words = std::mem::take(&mut self.words);
        if !words.is_empty() {
            let mut argv: Vec<&[u8]> = vec![open.command, &open.key];
            argv.extend(words.iter().map(Vec::as_slice));
            self.put(&argv);
        }
        let (command, keyword): (&[u8], &[u8]) = match open.command {
            b"SADD" => (b"SPEXPIREAT", b"MEMBERS"),
            _ => (b"HPEXPIREAT", b"FIELDS"),
        };
        for (name, at) in std::mem::take(&mut self.times) {
            let at = at.to_string();
            self.put(&[command, &open.key, at.as_bytes(), keyword, b"1", &name]);
        }
        self.open = Some(open);
    }

    /// Writes a part of a long stream. RESTORE brings the groups, because one payload could not hold the entries too.
    fn stream_part(&mut self, meta: &KeyMeta<'_>, whole: &Stream, nodes: &Stream, part: &Part) {
        if part.is_first {
            self.key(meta);
            let payload = dump(ValueRef::Stream(&whole.without_entries()), false, Dialect::Redis);
            self.put(&[b"RESTORE", meta.key, b"0", &payload]);
        }
        for entry in nodes.iter() {
            let id = entry.id.to_string();
            let fields = entry
                .fields
                .flat_map(|(field, value)| [field.to_cow(), value.to_cow()]);
            let fields: Vec<_> = fields.collect();
            let mut argv: Vec<&[u8]> = vec![b"XADD", meta.key, id.as_bytes()];
            argv.extend(fields.iter().map(|word| &**word));
            self.put(&argv);
        }
        if part.is_last {
            let (last, added) = (
                whole.last_id().to_string(),
                whole.entries_added().max(whole.len()).to_string(),
            );
            let deleted = whole.max_deleted_id().min(whole.last_id()).to_string();
            self.put(&[
                b"XSETID",
                meta.key,
                last.as_bytes(),
                b"ENTRIESADDED",
                added.as_bytes(),
                b"MAXDELETEDID",
                deleted.as_bytes(),
            ]);
            self.finish_key(meta.key, meta.expire_at_ms, meta.is_protected);
        }
    }

    fn close(&mut self) {
        self.send();
        if let Some(open) = self.open.take() {
            self.finish_key(&open.key, open.expire_at_ms, open.is_protected);
        }
    }
}

fn text(item: Item<'_>) -> Vec<u8> {
    match item {
        Item::Int(int) => int.to_string().into_bytes(),
        Item::Bytes(bytes) => bytes.to_vec(),
    }
}

fn score_text(score: f64) -> Vec<u8> {
    let mut text = Vec::new();
    format_double(score, &mut text);
    text
}

impl SnapshotSink for Commands {
    fn value(&mut self, meta: &KeyMeta<'_>, value: ValueRef<'_>) {
        let string = |this: &mut Self, bytes: &[u8]| {
            this.key(meta);
            this.put(&[b"SET", meta.key, bytes]);
            this.finish_key(meta.key, meta.expire_at_ms, meta.is_protected);
        };
        match value {
            ValueRef::Int(int) => string(self, int.to_string().as_bytes()),
            ValueRef::Str { bytes, .. } => string(self, bytes),
            ValueRef::Heap(heap) => string(self, heap.as_slice()),
            ValueRef::List(list) => {
                self.open(meta, b"RPUSH");
                list.iter().for_each(|item| self.add([Some(text(item)), None]));
                self.close();
            }
            ValueRef::Set(set) => {
                self.open(meta, b"SADD");
                for (member, at_ms) in set.iter_all() {
                    member.with_bytes(|member| self.element(Element::Member(member, at_ms)));
                }
                self.close();
            }
            ValueRef::Hash(hash) => {
                self.open(meta, b"HSET");
                for (field, value, at_ms) in hash.iter_all() {
                    let field = text(field);
                    self.times.extend(at_ms.map(|at| (field.clone(), at)));
                    self.add([Some(field), Some(text(value))]);
                }
                self.close();
            }
            ValueRef::Cold(cold) => cold.unexpected(),
            ValueRef::Zset(zset) => {
                self.open(meta, b"ZADD");
                zset.iter()
                    .for_each(|(member, score)| self.add([Some(score_text(score)), Some(text(member))]));
                self.close();
            }
            ValueRef::Stream(_) | ValueRef::Extension(_) => {
                self.key(meta);
                let payload = dump(value, false, Dialect::Redis);
                self.put(&[b"RESTORE", meta.key, b"0", &payload]);
                self.finish_key(meta.key, meta.expire_at_ms, meta.is_protected);
            }
        }
    }

    fn part(&mut self, meta: &KeyMeta<'_>, whole: ValueRef<'_>, part: &Part) {
        if let (ValueRef::Stream(whole), ValueRef::Stream(nodes)) = (whole, part.nodes.as_ref()) {
            self.stream_part(meta, whole, nodes, part);
        } else if let ValueRef::List(nodes) = part.nodes.as_ref() {
            if part.is_first {
                self.open(meta, b"RPUSH");
            }
            nodes.iter().for_each(|item| self.add([Some(text(item)), None]));
            if part.is_last { self.close() } else { self.send() }
        }
    }

    fn begin(&mut self, meta: &KeyMeta<'_>, kind: Kind, len: usize) {
        let command: &[u8] = match kind {
            Kind::Set => b"SADD",
            Kind::Hash => b"HSET",
            Kind::Zset => b"ZADD",
            Kind::String => b"SET",
            Kind::List | Kind::Stream | Kind::Extension(_) => {
                unreachable!("lists and streams do not come in elements")
            }
        };
        self.open(meta, command);
        if kind == Kind::String {
            // The value's bytes are appended as they arrive.
            let header = format!("*3\r\n$3\r\nSET\r\n${}\r\n", meta.key.len());
            self.out.extend_from_slice(header.as_bytes());
            self.out.extend_from_slice(meta.key);
            self.out.extend_from_slice(format!("\r\n${len}\r\n").as_bytes());
        }
    }

    fn element(&mut self, element: Element<'_>) {
        match element {
            Element::Member(member, at_ms) => {
                self.times.extend(at_ms.map(|at| (member.to_vec(), at)));
                self.add([Some(member.to_vec()), None]);
            }
            Element::Field(field, value, at_ms) => {
                self.times.extend(at_ms.map(|at| (field.to_vec(), at)));
                self.add([Some(field.to_vec()), Some(value.to_vec())]);
            }
            Element::Bytes(bytes) => self.out.extend_from_slice(bytes),
            Element::Scored(member, score) => self.add([Some(score_text(score)), Some(member.to_vec())]),
        }
    }

    fn end(&mut self) {
        if self.open.as_ref().is_some_and(|open| open.command == b"SET") {
            self.out.extend_from_slice(b"\r\n");
        }
        self.close();
    }

    fn written(&self) -> usize {
        self.taken + self.out.len()
    }
}
