//! Loads an RDB from any byte stream into any keyspace, using several cores.
//!
//! The calling thread reads the stream, computes the checksum and finds the boundaries between values. It passes
//! batches of raw bytes to decoder threads, which decode the values and insert them.
//!
//! Large values are decoded by the reading thread, so only one large value is buffered at a time. This keeps the amount
//! of data in flight bounded, whatever the stream contains.
//!
//! Must not know: sessions, sockets, where the stream comes from.

use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_engine::cold::LoadCooler;
use holdfast_engine::definitions::{DEFINITIONS_AUX_FIELD, GRAPH_AUX_FIELD};
use holdfast_engine::transactions::records::RECORDS_AUX_FIELD;
use holdfast_engine::{Engine, memory};
use holdfast_rdb::EncodingLimits;
use holdfast_rdb::file::{Decoded, FileReader, Raw, RawBatch, RdbItem, References, UnsupportedCounts};
use holdfast_replication_log::{MAX_OFFSET, ReplId, ReplicationLog};
use holdfast_storage::access::AccessPolicy;
use holdfast_storage::cold::ColdValue;
use holdfast_storage::data::NewValue;
use holdfast_storage::effects::Effects;
use holdfast_storage::keyspace::{Keyspace, Locked};
use holdfast_storage::value::ValueRef;
use parking_lot::Mutex;

use super::insert::{Inserter, Key, LoadCounts, LoadFailure, LockMode};
use super::progress::{LoadDelay, LoadProgress, ProgressLogger};
use super::queue::{BatchQueue, CloseOnPanic};
use super::{Existing, LoadError, MemoryGuard};

/// A batch is sent to the decoders once it holds this many bytes.
const BATCH_BYTES: usize = 256 << 10;
/// A batch is sent to the decoders once it holds this many keys.
const BATCH_KEYS: usize = 4096;
/// Number of queued batches per decoder thread.
const QUEUED_BATCHES_PER_THREAD: usize = 2;
/// Maximum number of decoder threads. More would not help, because the single reader thread could not keep them busy.
const MAX_THREADS: usize = 8;
/// The graphs of search indexes may take the memory limit divided by this number. A larger graph would belong to an
/// index that does not fit into memory.
const GRAPH_MEMORY_DIVISOR: u64 = 4;
/// Upper estimate of the memory that a chunk of a graph needs in addition to its content, in bytes.
const GRAPH_CHUNK_OVERHEAD_BYTES: u64 = 512;

/// Options for a load.
#[derive(Clone, Debug)]
pub struct LoadOptions {
    /// Size thresholds that select the encodings.
    pub limits: EncodingLimits,
    /// How key accesses are recorded.
    pub access: AccessPolicy,
    /// Whether to verify the trailing checksum.
    pub check: bool,
    /// Whether to skip the data of unsupported module types instead of failing.
    pub skips_unsupported: bool,
    /// How to handle keys that already exist.
    pub existing: Existing,
    /// Whether to load expired keys too. A replica does so, because its primary decides when they are deleted.
    pub keep_expired: bool,
    /// The replication log, if a primary is loading its file at startup.
    ///
    /// If the file records a replication position, the log resumes from there. Loading may skip a key, for example
    /// because it has expired. Replicas still have that key, so a DEL for it is added to the log.
    pub log: Option<Arc<ReplicationLog>>,
    /// The current Unix time in milliseconds.
    pub now_ms: i64,
    /// Number of decoder threads, at least 1.
    pub threads: usize,
    /// The memory that the process may use, in bytes. [`load_stream`] fails shortly before it is used up.
    pub memory_limit: u64,
    /// Makes values cold when memory is short.
    pub cooler: Option<LoadCooler>,
    /// The server whose own AOF starts with this file. Only such a file may refer to values in `tier-dir`.
    pub base_of: Option<Arc<Engine>>,
}

impl LoadOptions {
    /// Returns options for loading into an empty keyspace, based on the server's configuration.
    pub fn new(engine: &Arc<Engine>) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            limits: engine.limits().rdb(),
            access: engine.access_policy(),
            check: engine.verifies_checksums(),
            skips_unsupported: engine.config.rdb_skip_unsupported_modules(),
            existing: Existing::Refuse,
            keep_expired: false,
            log: None,
            now_ms: engine.now_ms(),
            threads: cores.min(MAX_THREADS),
            memory_limit: memory::process_limit(),
            cooler: LoadCooler::new(engine),
            base_of: None,
        }
    }

    fn node_cooler(&self) -> Option<impl FnMut(ValueRef<'_>) -> Option<ColdValue> + use<>> {
        let mut cooler = self.cooler.clone().filter(LoadCooler::has_disk)?;
        Some(move |node: ValueRef<'_>| cooler.cool_node(node))
    }

    fn open<R: Read>(&self, reader: R) -> Result<FileReader<R>, LoadError> {
        let references = self.base_of.clone().map_or(References::Refuse, |engine| {
            References::Follow(Box::new(move |list| engine.cold.tier.adopt(list)))
        });
        let mut file = FileReader::new(reader, &self.limits, self.check)?
            .with_references(references)
            .skipping_unsupported(self.skips_unsupported);
        if let Some(cool) = self.node_cooler() {
            file.cool_nodes_with(cool);
        }
        Ok(file)
    }
}

/// The result of a load.
#[derive(Clone, Debug, Default)]
pub struct Loaded {
    /// Number of keys inserted.
    pub keys: u64,
    /// Number of expired keys skipped.
    pub expired: u64,
    /// Number of keys skipped because their collections were empty.
    pub empty: u64,
    /// The data of unsupported module types that was skipped.
    unsupported: UnsupportedCounts,
    /// Size of the RDB as it is stored, in bytes.
    pub bytes: u64,
    /// The function libraries, which the caller must install.
    pub functions: Vec<Vec<u8>>,
    /// The commands that create the search indexes. The caller must install these definitions.
    pub definitions: Vec<u8>,
    /// The open records of transactions over nodes, which the caller must install.
    pub transactions: Vec<u8>,
    /// The chunks of the graphs of those indexes.
    pub graphs: Vec<Vec<u8>>,
    /// The memory for all chunks in the RDB, in bytes. If it is too much, `graphs` is empty.
    graph_bytes: u64,
    /// The `repl-id` aux field.
    pub repl_id: Option<String>,
    /// The `repl-offset` aux field.
    pub repl_offset: Option<i64>,
    /// True if the replication log ([`LoadOptions::log`]) was restarted at the file's `repl_offset`.
    pub is_logged: bool,
    /// The `repl-stream-db` aux field.
    pub repl_stream_db: Option<i32>,
    /// The `aof-base` aux field: true if this RDB is the base of an append-only file.
    pub aof_base: bool,
    /// True if the RDB has the `holdfast-cluster` aux field, which says that the data belongs to a cluster.
    pub is_from_cluster: bool,
    /// The `holdfast-shard` aux field. See [`LoadedFiles::shard`](super::LoadedFiles::shard).
    pub shard: Option<[u8; 40]>,
    /// The loader may read past the end of the RDB. This field holds those extra bytes.
    pub rest: Vec<u8>,
}

impl Loaded {
    /// Returns the replication ID and offset recorded in the file.
    pub fn place(&self) -> Option<(ReplId, u64)> {
        let id = ReplId::parse(self.repl_id.as_ref()?.as_bytes())?;
        let offset = u64::try_from(self.repl_offset?)
            .ok()
            .filter(|o| *o < MAX_OFFSET)?;
        Some((id, offset))
    }

    fn report_unsupported(&self) {
        if !self.unsupported.is_empty() {
            tracing::warn!(
                "Skipped the data of unsupported module types, because rdb-skip-unsupported-modules is set: {}",
                self.unsupported
            );
        }
    }

    /// Keeps a chunk of a graph. Drops all chunks if they need too much memory, because they are optional.
    fn add_graph_chunk(&mut self, chunk: Vec<u8>, memory_limit: u64) {
        self.graph_bytes += chunk.capacity() as u64 + GRAPH_CHUNK_OVERHEAD_BYTES;
        if self.graph_bytes <= memory_limit / GRAPH_MEMORY_DIVISOR {
            self.graphs.push(chunk);
        } else if !std::mem::take(&mut self.graphs).is_empty() {
            tracing::warn!("Ignoring the saved graphs of search indexes, because they need too much memory");
        }
    }
}

/// Loads an RDB from `reader` into `target`. Reading stops at the end of the RDB, and any extra bytes already read are
/// returned in [`Loaded::rest`]. The loaded keys trigger no notifications and are not logged.
///
/// # Errors
/// Returns an error if the RDB is incomplete or contains unsupported data, if memory runs out, or if the load is
/// cancelled. Keys read before the error stay in `target`.
pub fn load_stream(
    reader: impl Read,
    target: &Keyspace,
    options: &LoadOptions,
    progress: &LoadProgress,
) -> Result<Loaded, LoadError> {
    let mut reader = MemoryGuard::new(reader, options.memory_limit);
    let file = options.open(&mut reader)?;
    let shared = Shared {
        target,
        options,
        progress,
        queue: BatchQueue::new(options.threads.max(1) * QUEUED_BATCHES_PER_THREAD),
        logs: AtomicBool::new(false),
        failed: AtomicBool::new(false),
        failure: Mutex::new(None),
    };
    let mut loaded = Loaded::default();
    let read = std::thread::scope(|scope| {
        let _close = CloseOnPanic(&shared.queue);
        let spawn =
            |_| holdfast_base_threads::spawn_scoped(scope, "load-decode", || shared.decode_all()).ok();
        let threads: Vec<_> = (0..options.threads.max(1)).filter_map(spawn).collect();
        let read = read_all(file, &shared, threads.is_empty(), &mut loaded);
        shared.queue.close();
        for thread in threads {
            match thread.join() {
                Ok(counts) => counts.add_to(&mut loaded),
                Err(panic) => std::panic::resume_unwind(panic),
            }
        }
        read
    });
    if let Some(too_large) = reader.exceeded {
        return Err(too_large.into());
    }
    // Report the error with the lowest file offset, regardless of which was found first.
    match shared.failure.into_inner() {
        Some(failure) => Err(failure.error),
        None => read.map(|()| loaded),
    }
}

/// Loads an RDB on the calling thread, which must hold all stripes.
///
/// # Errors
/// Returns the same errors as [`load_stream`].
pub fn load_locked(
    reader: impl Read,
    locked: &mut Locked<'_>,
    effects: &mut Effects,
    options: &LoadOptions,
    progress: &LoadProgress,
) -> Result<Loaded, LoadError> {
    let mut file = options.open(reader)?;
    let (mut loaded, mut progress_logger, mut load_delay) =
        (Loaded::default(), ProgressLogger::new(), LoadDelay::default());
    let mut inserter = Inserter::new(options, locked.keyspace());
    while let Some(item) = file.next_item()? {
        progress.note_bytes(file.stored_offset());
        if progress.is_cancelled() {
            return Err(LoadError::Cancelled);
        }
        match item {
            RdbItem::Record(record) => {
                inserter.record(LockMode::Held(locked), effects, file.offset(), record)?;
                progress.add_keys(1);
                load_delay.key(progress);
            }
            other => note(other, &mut loaded, options, progress),
        }
        progress_logger.log_if_due(progress);
    }
    loaded.bytes = file.stored_offset();
    loaded.rest = file.into_rest().0;
    loaded.report_unsupported();
    inserter.counts.add_to(&mut loaded);
    Ok(loaded)
}

/// State shared by the threads of a load.
struct Shared<'a> {
    target: &'a Keyspace,
    options: &'a LoadOptions,
    progress: &'a LoadProgress,
    queue: BatchQueue<RawBatch>,
    /// Whether a DEL is written to the replication log for each skipped key.
    logs: AtomicBool,
    failed: AtomicBool,
    failure: Mutex<Option<LoadFailure>>,
}

/// Reads the whole file. If `alone` is true, there are no decoder threads, so this thread also decodes the values.
fn read_all<R: Read>(
    mut file: FileReader<R>,
    shared: &Shared<'_>,
    alone: bool,
    loaded: &mut Loaded,
) -> Result<(), LoadError> {
    let (options, progress) = (shared.options, shared.progress);
    let (mut own, mut effects) = (Inserter::new(options, shared.target), Effects::default());
    let (mut progress_logger, mut load_delay) = (ProgressLogger::new(), LoadDelay::default());
    let mut batch = shared.queue.empty();
    let mut has_keys = false;
    loop {
        let step = file.next_raw(&mut batch);
        let is_key = matches!(step, Ok(Raw::Kept | Raw::Item(RdbItem::Record(_))));
        let slowed = is_key && load_delay.key(progress);
        let over = slowed || !matches!(step, Ok(Raw::Kept | Raw::Item(_)));
        if over || batch.bytes() >= BATCH_BYTES || batch.len() >= BATCH_KEYS {
            progress.note_bytes(file.stored_offset());
            progress_logger.log_if_due(progress);
            if !std::mem::replace(&mut has_keys, true) {
                shared.begin_log(loaded);
            }
            let full = std::mem::replace(&mut batch, shared.queue.empty());
            shared.send(full, alone, &mut own, &mut effects);
            if shared.failed.load(Ordering::Acquire) {
                // A batch failed to load. The caller reports the error stored in `shared`.
                break;
            }
            if progress.is_cancelled() {
                return Err(LoadError::Cancelled);
            }
        }
        match step {
            Ok(Raw::Kept) => {}
            Ok(Raw::Item(RdbItem::Record(record))) => {
                if !std::mem::replace(&mut has_keys, true) {
                    shared.begin_log(loaded);
                }
                let offset = file.offset();
                own.logs = shared.logs.load(Ordering::Relaxed);
                if let Err(failure) = own.record(LockMode::Free, &mut effects, offset, record) {
                    shared.fail(failure);
                    // Decode the pending batch despite this failure. The batch precedes this record in the file, and
                    // the earliest error is the one to report.
                    shared.send(std::mem::take(&mut batch), alone, &mut own, &mut effects);
                    break;
                }
                progress.add_keys(1);
                // Update the progress after each large value. For small values, it is updated once per batch.
                progress.note_bytes(file.stored_offset());
                progress_logger.log_if_due(progress);
                if progress.is_cancelled() {
                    return Err(LoadError::Cancelled);
                }
            }
            Ok(Raw::Item(other)) => note(other, loaded, options, progress),
            Ok(Raw::End) => {
                loaded.bytes = file.stored_offset();
                loaded.rest = file.into_rest().0;
                loaded.report_unsupported();
                break;
            }
            Err(error) => {
                shared.fail(error.into());
                break;
            }
        }
    }
    own.counts.add_to(loaded);
    Ok(())
}

impl Shared<'_> {
    /// Runs the main loop of a decoder thread.
    fn decode_all(&self) -> LoadCounts {
        let _close = CloseOnPanic(&self.queue);
        let (mut inserter, mut effects) = (Inserter::new(self.options, self.target), Effects::default());
        while let Some(mut batch) = self.queue.pop() {
            self.take(&batch, &mut inserter, &mut effects);
            batch.clear(2 * BATCH_BYTES);
            self.queue.give_back(batch);
        }
        inserter.counts
    }

    /// Queues a batch, or decodes it inline if there are no decoder threads.
    fn send(&self, batch: RawBatch, alone: bool, own: &mut Inserter<'_, '_>, effects: &mut Effects) {
        if alone {
            self.take(&batch, own, effects);
        } else {
            // `push` fails only if a decoder thread has panicked and closed the queue. Ignore the failure, because the
            // panic is propagated later.
            let _taken = self.queue.push(batch);
        }
    }

    /// Resumes the replication log at the position stored in the file's aux fields. Aux fields that come after the
    /// first key are ignored for this purpose.
    fn begin_log(&self, loaded: &mut Loaded) {
        if let (Some(log), Some((_, offset))) = (&self.options.log, loaded.place()) {
            log.start_at(offset);
            loaded.is_logged = true;
            self.logs.store(true, Ordering::Release);
        }
    }

    fn take(&self, batch: &RawBatch, inserter: &mut Inserter<'_, '_>, effects: &mut Effects) {
        inserter.logs = self.logs.load(Ordering::Acquire);
        let mut cool = self.options.node_cooler();
        let done = batch.decode(
            &self.options.limits,
            cool.as_mut().map(|cool| cool as _),
            |key, raw| {
                let key = Key {
                    name: key,
                    db: raw.db,
                    expire_at_ms: raw.expire_at_ms,
                    idle_s: raw.idle_s,
                    freq: raw.freq,
                    is_protected: raw.is_protected,
                };
                let value = raw.value.map(|value| match value {
                    Decoded::Text(text) => NewValue::Text(text),
                    Decoded::Value(value) => NewValue::Value(value),
                });
                inserter.insert(LockMode::Free, effects, raw.offset, &key, value)
            },
        );
        if let Err(failure) = done {
            self.fail(failure);
        }
        effects.clear();
        self.progress.add_keys(batch.len() as u64);
    }

    fn fail(&self, failure: LoadFailure) {
        let mut first = self.failure.lock();
        if first.as_ref().is_none_or(|first| failure.offset < first.offset) {
            *first = Some(failure);
        }
        self.failed.store(true, Ordering::Release);
    }
}

/// Handles an RDB item that is not a key, such as an aux field or a function library. Aux fields that describe the
/// file's origin are written to the server log.
fn note(item: RdbItem, loaded: &mut Loaded, options: &LoadOptions, progress: &LoadProgress) {
    let (name, value) = match item {
        RdbItem::Aux(name, value) if name == DEFINITIONS_AUX_FIELD.as_bytes() => {
            return loaded.definitions.extend(value);
        }
        RdbItem::Aux(name, value) if name == RECORDS_AUX_FIELD.as_bytes() => {
            return loaded.transactions = value;
        }
        RdbItem::Aux(name, value) if name == GRAPH_AUX_FIELD.as_bytes() => {
            return loaded.add_graph_chunk(value, options.memory_limit);
        }
        RdbItem::Aux(name, value) => (name, value),
        RdbItem::Function(code) => return loaded.functions.push(code),
        RdbItem::SkippedModuleData(content) => {
            return tracing::warn!(
                "The RDB contains {content} in a module's own format. They were not loaded and must be created again"
            );
        }
        RdbItem::Unsupported(data) => return loaded.unsupported.add(&data),
        RdbItem::Resize { .. } | RdbItem::Record(_) => return,
    };
    let text = String::from_utf8_lossy(&value);
    match &name[..] {
        b"redis-ver" => tracing::info!("Loading RDB produced by version {text}"),
        b"valkey-ver" => tracing::info!("Loading RDB produced by Valkey version {text}"),
        b"ctime" => {
            let now_s = progress.began_ms / 1000;
            let age_s = now_s - text.parse::<i64>().unwrap_or(now_s);
            tracing::info!("RDB age {} seconds", age_s.max(0));
        }
        b"used-mem" => {
            let bytes = text.parse::<u64>().unwrap_or(0);
            progress.note_used_mem(bytes);
            tracing::info!("RDB memory usage when created {:.2} Mb", bytes as f64 / 1048576.0);
        }
        b"repl-id" => loaded.repl_id = Some(text.into_owned()),
        b"repl-offset" => loaded.repl_offset = text.parse().ok(),
        b"repl-stream-db" => loaded.repl_stream_db = text.parse().ok(),
        b"aof-base" => loaded.aof_base = text != "0",
        b"holdfast-cluster" => loaded.is_from_cluster = true,
        b"holdfast-shard" => loaded.shard = text.as_bytes().try_into().ok(),
        _ => {}
    }
}
