//! Loads the append-only file at startup: replays its base and incremental files in order, and determines where writing
//! resumes. [`holdfast_engine::apply`] runs the commands.
//!
//! Must not know: how a command changes the data.

use std::io::{self, BufReader, Cursor, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use holdfast_config::PropagationErrors;
use holdfast_engine::apply::{Applier, ApplyError, Source};
use holdfast_engine::memory;
use holdfast_engine::rows::RowOwner;
use holdfast_persistence_files::aof::{
    AofDir, AofDirError, AofError, AofReader, IncrementTail, Note, PartKind, Unnamed, check_not_emptied,
    ending,
};
use holdfast_rdb::file::{MAGIC_BYTES, is_snapshot};
use holdfast_replication_log::{LogPosition, ReplId};
use holdfast_resp::Frame;
use holdfast_storage::effects::Effects;
use holdfast_storage::keyspace::{Locked, StripeSet};

use super::{Aof, AofState, OpenError, last_line, position, rewrite};
use crate::loading::{
    self, Existing, LoadDelay, LoadOptions, LoadProgress, Loaded, LoadedFiles, MemoryGuard, ProgressLogger,
    load_locked, load_stream,
};
use crate::{Persistence, lost_writes, saving};

/// Size of the read buffer, in bytes.
const READ_BUFFER_BYTES: usize = 1 << 20;

/// The reason why the data could not be loaded at startup. The server then exits. A failed load leaves the files
/// unchanged, except that it may have truncated an incomplete write at the end of the AOF.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The AOF directory could not be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The snapshot file or the AOF base file could not be loaded.
    #[error("{0}: {1}")]
    Rdb(PathBuf, loading::LoadError),
    /// One of the AOF's files cannot be read.
    #[error("{text} {path}: {error}.{hint}")]
    Part {
        /// The error text that Redis uses. External scripts search for it.
        text: &'static str,
        /// Path of the base or incremental file.
        path: PathBuf,
        /// The error and its position.
        error: AofError,
        /// Advice for the operator.
        hint: &'static str,
    },
    /// A command is invalid, or failed in a way that cannot be ignored.
    #[error("{error} reading the append only file {path} before byte {at}")]
    Command {
        /// Path of the base or incremental file.
        path: PathBuf,
        /// Bytes read.
        at: u64,
        /// The cause of the failure.
        error: ApplyError,
    },
    /// A command needs a value that `tier-dir` cannot provide.
    #[error(
        "{error}, in the append only file {path} before byte {at}. The log names the key. Repair the disk, or restore \
         from a replica or a backup. To start without such commands, set tier-skip-unreadable yes"
    )]
    Unreadable {
        /// Path of the base or incremental file.
        path: PathBuf,
        /// Bytes read.
        at: u64,
        /// The cause of the failure.
        error: ApplyError,
    },
    /// The values in `tier-dir` belong to an AOF that is not going to be loaded.
    #[error(
        "tier-dir holds values of an append only file, but {0}. Start with the dir and the settings of that file. \
         If you no longer need that file, for example because a snapshot is newer, delete the *.segment files in tier-dir"
    )]
    OrphanedTier(&'static str),
    /// The AOF's files could not be made durable.
    #[error(
        "the append only file cannot be synced: {0}. Repair the disk. If the file was just copied, copy it again"
    )]
    Sync(AofDirError),
    /// The disk has no room for the copy that truncates an encrypted file.
    #[error(
        "the incomplete command at the end of {path} cannot be removed: {error}. If the file is encrypted, it must be \
         copied for that. No data is lost: free at least {bytes} bytes on its disk, and start again"
    )]
    NoRoomToTruncate {
        /// Path of the last file of the AOF.
        path: PathBuf,
        /// Size of that file.
        bytes: u64,
        /// The error of the file system.
        error: io::Error,
    },
    /// A snapshot that is newer than the AOF could not be set aside.
    #[error(
        "{0} may have writes that the append only file lacks, and cannot be set aside: {1}. Move it to another directory"
    )]
    NewerSnapshot(PathBuf, io::Error),
    /// The server is shutting down.
    #[error("the load was cancelled")]
    Cancelled,
    /// Writing to the append-only file could not be started.
    #[error("the append only file cannot be created: {0}")]
    Begin(String),
}

const REPAIR_HINT: &str =
    " Make a backup of your AOF file, then use holdfast check-aof --fix <filename.manifest>.";
const TRUNCATED_HINT: &str = " You can: 1) Make a backup of your AOF file, then use holdfast check-aof --fix <filename.manifest>. 2) \
                   Alternatively you can set the 'aof-load-truncated' configuration option to yes and restart the server.";
const NOT_LAST: &str = " The truncated file is not the last one: later files cannot be replayed without \
                        the missing data. Restore the file from a backup or a replica.";

/// Opens the AOF directory at startup. Returns `None` if `appendonly` is off.
///
/// # Errors
/// See [`StartError`].
pub fn open_dir(persistence: &Arc<Persistence>) -> Result<Option<AofDir>, StartError> {
    let is_needed = persistence.engine.cold.tier.has_leftovers();
    if !persistence.engine.config.appendonly() {
        if is_needed {
            return Err(StartError::OrphanedTier("appendonly is off"));
        }
        lost_writes::warn_of_unloaded_aof(persistence);
        return Ok(None);
    }
    let dir = persistence.aof.open_dir(persistence)?;
    if is_needed && dir.is_empty() {
        return Err(StartError::OrphanedTier("that file is missing"));
    }
    dir.unnamed().iter().for_each(log_unlisted);
    if let Err(error) = dir.remove_temporary() {
        tracing::warn!("Failed to remove files left by a killed server: {error}");
    }
    Ok(Some(dir))
}

/// Loads the snapshot file at startup. Returns `None` if the file does not exist.
///
/// # Errors
/// See [`StartError`].
pub fn load_snapshot(persistence: &Arc<Persistence>) -> Result<Option<Loaded>, StartError> {
    let loaded = loading::load(persistence, None, Existing::Refuse);
    loaded.map_err(|error| StartError::Rdb(saving::path(persistence), error))
}

/// Writes the loaded data to the empty directory `dir` as the first base, and starts the AOF writer.
///
/// # Errors
/// See [`StartError`].
pub fn create_aof(persistence: &Arc<Persistence>, dir: AofDir) -> Result<(), StartError> {
    rewrite::create_at_startup(persistence, dir).map_err(StartError::Begin)
}

/// Loads the append-only file at startup.
///
/// # Errors
/// See [`StartError`].
pub fn load_aof(persistence: &Arc<Persistence>, dir: &AofDir) -> Result<AofEnd, StartError> {
    // The load removes files that this AOF does not need. A failure is final, because the kernel reports it only once.
    dir.sync().map_err(StartError::Sync)?;
    let mut end = load_parts(persistence, dir, None)?;
    let is_in_cluster = persistence.engine.routing.get().is_some();
    if is_in_cluster && end.was_changed_outside {
        (end.place, end.position) = (None, None);
    }
    if let (None, Some((id, offset))) = (end.place, end.position)
        && is_in_cluster
    {
        // Continue the offsets under a new replication ID, so that the cluster can compare them.
        let _all = persistence.engine.keyspace.lock(&StripeSet::All);
        persistence.engine.log.start_at(offset);
        persistence.history.lock().note_crash(id, offset);
    }
    Ok(end)
}

/// Starts the AOF writer after [`load_aof`]. The log must already be at its final offset.
///
/// # Errors
/// See [`StartError`].
pub fn resume_aof(persistence: &Arc<Persistence>, mut dir: AofDir, end: AofEnd) -> Result<(), StartError> {
    lost_writes::keep_snapshot(persistence)
        .map_err(|error| StartError::NewerSnapshot(saving::path(persistence), error))?;
    let is_standalone = persistence.engine.routing.get().is_none();
    let may_be_from_cluster = end.is_from_cluster || end.position.is_some() || end.was_changed_outside;
    *persistence.loading.at_start.lock() = LoadedFiles {
        is_aof: !end.was_changed_outside,
        must_end_position: is_standalone && may_be_from_cluster,
        is_from_cluster: end.is_from_cluster,
        position: end.place.map(|place| (place.id, place.offset)).or(end.position),
        shard: None,
    };
    persistence.engine.cold.tier.note_resumed_aof();
    // Remove leftovers of an interrupted rewrite. If this fails, they can be removed after the next rewrite.
    let _later = dir.remove_history();
    if let Err(error) = dir.merge_increments() {
        tracing::warn!("Failed to compact the small parts of the append only file: {error}");
    }
    // Do not fail startup if the disk is too full for a new incremental file. The data is already loaded, so the server
    // can answer read commands. It refuses writes until space is available.
    let file = dir.begin_increment();
    persistence.aof.note_finished(&dir);
    // `auto-aof-rewrite-percentage` normally measures growth from the AOF's total size after the last rewrite. That
    // size is unknown after a restart, so use the size of the base file, as Redis does.
    persistence.aof.rewriting.note_base(dir.base_len().unwrap_or(0));
    let (end, selected) = persistence.engine.log.cut();
    let reader = persistence.engine.log.reader(end);
    let reader = reader.ok_or_else(|| StartError::Begin("the log has no end".to_owned()))?;
    persistence
        .aof
        .start(persistence, dir, file, reader, selected)
        .map_err(|e| StartError::Begin(e.to_string()))
}

fn log_unlisted(part: &Unnamed) {
    let path = part.path.display();
    match &part.line {
        Some(line) => tracing::warn!(
            "The append only file's manifest does not name {path}: it is not loaded, and left alone. If \
             data is missing, stop the server and add this line to the manifest, after those with lower \
             numbers: {line}"
        ),
        None => tracing::warn!(
            "The append only file's manifest does not name {path}: it is not loaded, and left alone. \
             Remove it if no data is missing"
        ),
    }
}

/// The caller's lock on all stripes, plus a buffer that collects the side effects of commands. The caller processes the
/// side effects after unlocking.
pub type Held<'h, 'k> = (&'h mut Locked<'k>, &'h mut Effects);

/// What an append-only file says about the replication position at its end.
#[derive(Debug)]
pub struct AofEnd {
    /// The position from which replication can resume, if a clean shutdown has recorded it.
    pub place: Option<LogPosition>,
    /// The approximate replication ID and offset, if a cluster node has written the file.
    position: Option<(ReplId, u64)>,
    /// True if a server outside a cluster has changed the data since the file last recorded a position.
    was_changed_outside: bool,
    /// See [`LoadedFiles::is_from_cluster`].
    is_from_cluster: bool,
}

/// Loads the base and incremental files of an AOF directory.
///
/// If the caller has locked all stripes, it passes the lock in `held`. Otherwise loading uses several threads.
///
/// # Errors
/// See [`StartError`]. Data loaded before the error stays in the keyspace.
pub fn load_parts(
    persistence: &Arc<Persistence>,
    dir: &AofDir,
    held: Option<Held<'_, '_>>,
) -> Result<AofEnd, StartError> {
    let began = Instant::now();
    let fs = Arc::clone(dir.fs());
    let parts: Vec<(PathBuf, PartKind)> = dir.parts().collect();
    for (path, _) in &parts {
        check_not_emptied(&*fs, path).map_err(OpenError::Dir)?;
    }
    truncate_tail(persistence, dir)?;
    let mut total = 0;
    for (path, _) in &parts {
        total += fs.len(path).map_err(|e| io_error(path, e))?;
    }
    let shown = persistence
        .loading
        .show(LoadProgress::new(persistence.engine.now_ms(), total));
    let progress = &*shown.progress;
    let row = persistence.engine.rows.of(RowOwner::Loader);
    let mut loader = Loader {
        persistence,
        applier: Applier::new(&persistence.engine, &persistence.commands, row, Source::Replay),
        progress,
        progress_logger: ProgressLogger::new(),
        load_delay: LoadDelay::default(),
        held,
        before: 0,
        failed: 0,
        last_annotation: None,
        position: None,
        was_changed_outside: false,
        is_from_cluster: false,
    };
    let tier = &persistence.engine.cold.tier;
    let has_leftovers = tier.has_leftovers();
    for (i, (path, kind)) in parts.iter().enumerate() {
        tracing::info!(file = %path.display(), "Loading the append only file");
        let is_last = i + 1 == parts.len();
        match loader.load_part(dir, path, *kind) {
            Ok(()) => {}
            Err(StartError::Part {
                error: AofError::Truncated { valid_up_to },
                ..
            }) if is_last && persistence.engine.config.aof_load_truncated() => {
                tracing::warn!(
                    "!!! Warning: short read while loading the AOF file {}!!! AOF loaded anyway because \
                     aof-load-truncated is enabled. Truncating it at byte {valid_up_to}.",
                    path.display()
                );
                fs.truncate(path, valid_up_to)
                    .map_err(|e| truncate_error(dir, path, e))?;
                loader.last_annotation = None;
                loader.applier.discard_transaction();
            }
            Err(error) if is_last => return Err(error),
            Err(error) => return Err(not_last(error)),
        }
        // Only the first part can refer to segments. The others may need the space.
        if i == 0 && has_leftovers && !tier.remove_leftovers(total) {
            return Err(StartError::OrphanedTier("the one in dir is another"));
        }
        loader.before += fs.len(path).map_err(|e| io_error(path, e))?;
    }
    let locked = loader.held.as_mut().map(|(locked, _)| &mut **locked);
    loader.applier.pack_written_values(locked);
    if let Some((_, effects)) = &mut loader.held {
        effects.ready.append(&mut loader.applier.take_ready());
    }
    if loader.failed > 0 {
        tracing::warn!(
            "{} commands of the append only file failed and were skipped",
            loader.failed
        );
    }
    // Discard the replication position if any command failed during the load. The command may have succeeded on the
    // replicas, so their data may differ from this server's.
    let last_annotation = loader.last_annotation.take().filter(|_| loader.failed == 0);
    let (position, was_changed_outside) = (loader.position, loader.was_changed_outside);
    let is_from_cluster = loader.is_from_cluster;
    drop(loader);
    tracing::info!(
        "DB loaded from append only file: {:.3} seconds",
        began.elapsed().as_secs_f64()
    );
    let place = match last_annotation {
        Some(note) => last_line::read(&note, dir.finished_len().map_err(OpenError::Dir)?),
        None => None,
    };
    Ok(AofEnd {
        place,
        position,
        was_changed_outside,
        is_from_cluster,
    })
}

/// Removes preallocated space or an incomplete command from the end of the last incremental file. Either can be left
/// over if the process was killed or the machine crashed.
fn truncate_tail(persistence: &Persistence, dir: &AofDir) -> Result<(), StartError> {
    let Some(path) = dir.inherited_path() else {
        return Ok(());
    };
    let found = ending(&**dir.fs(), &path).map_err(|e| io_error(&path, e))?;
    let valid_up_to = match found {
        None => return Ok(()),
        Some(IncrementTail::Room(at)) => at,
        Some(IncrementTail::Torn(at)) if persistence.engine.config.aof_load_truncated() => {
            tracing::warn!(
                "!!! Warning: the last commands of the AOF file {} are incomplete !!! Truncating it at \
                 byte {at}, because aof-load-truncated is enabled.",
                path.display()
            );
            at
        }
        Some(IncrementTail::Torn(valid_up_to)) => {
            return Err(part_error(&path, AofError::Truncated { valid_up_to }));
        }
        Some(IncrementTail::Damaged(at)) => {
            let what = "commands that have changed since they were written";
            return Err(part_error(&path, AofError::Format { at, what }));
        }
    };
    match dir.fs().truncate(&path, valid_up_to) {
        // Not fatal: the reader skips preallocated space.
        Err(error) if matches!(found, Some(IncrementTail::Room(_))) => {
            tracing::warn!(
                "Failed to release the preallocated space of AOF file {}: {error}",
                path.display()
            );
            Ok(())
        }
        cut => cut.map_err(|e| truncate_error(dir, &path, e)),
    }
}

fn truncate_error(dir: &AofDir, path: &Path, error: io::Error) -> StartError {
    let is_full = matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    );
    match dir.fs().len(path) {
        Ok(bytes) if is_full => StartError::NoRoomToTruncate {
            path: path.to_owned(),
            bytes,
            error,
        },
        Ok(_) | Err(_) => io_error(path, error),
    }
}

fn io_error(path: &Path, error: io::Error) -> StartError {
    StartError::Part {
        text: "Unrecoverable error reading the append only file",
        path: path.to_owned(),
        error: AofError::Io(error),
        hint: "",
    }
}

struct Loader<'a, 'k> {
    persistence: &'a Arc<Persistence>,
    applier: Applier,
    progress: &'a LoadProgress,
    progress_logger: ProgressLogger,
    load_delay: LoadDelay,
    held: Option<Held<'a, 'k>>,
    /// Total size of the AOF files loaded so far, in bytes.
    before: u64,
    /// Number of commands that failed.
    failed: u64,
    /// The annotation (`#...` line) at the end of the most recently read AOF file.
    last_annotation: Option<Note>,
    /// The replication ID and offset of the data loaded so far, if known.
    position: Option<(ReplId, u64)>,
    /// True if the last `#POSITION` line so far has ended the position.
    was_changed_outside: bool,
    /// True if the last `#POSITION` line so far, or else the base, is that of a cluster node.
    is_from_cluster: bool,
}

impl Loader<'_, '_> {
    fn load_part(&mut self, dir: &AofDir, path: &Path, kind: PartKind) -> Result<(), StartError> {
        let mut file = dir.fs().open(path).map_err(|e| io_error(path, e))?;
        let mut beginning = Vec::new();
        let read = file.by_ref().take(MAGIC_BYTES).read_to_end(&mut beginning);
        match read {
            Ok(_) => {}
            // The file was cut short right after it was created, and contains no complete command.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                return Err(part_error(path, AofError::Truncated { valid_up_to: 0 }));
            }
            Err(error) => return Err(io_error(path, error)),
        }
        let is_rdb = is_snapshot(&beginning);
        let whole = Cursor::new(beginning).chain(file);
        if !is_rdb {
            return self.load_commands(path, whole, 0);
        }
        if kind == PartKind::Increment {
            let error = AofError::Format {
                at: 0,
                what: "an incremental file cannot be a snapshot",
            };
            return Err(part_error(path, error));
        }
        let mut file = whole;
        let options = LoadOptions {
            // Keep expired keys, because the commands that follow in the AOF may still use them. The AOF has a DEL at
            // each point where the server expired a key.
            keep_expired: true,
            base_of: Some(Arc::clone(&self.persistence.engine)),
            ..LoadOptions::new(&self.persistence.engine)
        };
        let rdb = |error| StartError::Rdb(path.to_owned(), error);
        let loaded = match &mut self.held {
            None => load_stream(
                &mut file,
                &self.persistence.engine.keyspace,
                &options,
                self.progress,
            ),
            Some((locked, effects)) => load_locked(&mut file, locked, effects, &options, self.progress),
        };
        let mut loaded = loaded.map_err(rdb)?;
        loading::install_definitions(self.persistence, &mut loaded, Existing::Refuse).map_err(rdb)?;
        self.persistence.loading.note(&loaded);
        self.position = loaded.place();
        self.is_from_cluster = loaded.is_from_cluster;
        // In an AOF from Redis 4 to 6, commands follow the RDB preamble in the same file.
        let rest = Cursor::new(loaded.rest).chain(file);
        self.load_commands(path, rest, loaded.bytes)
    }

    fn load_commands(&mut self, path: &Path, file: impl Read, at: u64) -> Result<(), StartError> {
        let file = MemoryGuard::new(file, memory::process_limit());
        let mut reader = AofReader::new(BufReader::with_capacity(READ_BUFFER_BYTES, file), at);
        loop {
            let mut fatal = None;
            let more = reader.next_commands(|frame| {
                let result = self.apply(frame, path);
                result.map_err(|error| fatal = Some(error)).is_ok() && !self.progress.is_cancelled()
            });
            let at = reader.position();
            if let Some(error) = fatal {
                let path = path.to_owned();
                return Err(match matches!(error, ApplyError::Unreadable(_)) {
                    true => StartError::Unreadable { path, at, error },
                    false => StartError::Command { path, at, error },
                });
            }
            if !matches!(more, Ok(true))
                && let Some(mark) = reader.last_mark()
            {
                self.position = position::read(mark).or(self.position);
                self.was_changed_outside = position::is_none(mark);
                self.is_from_cluster = !self.was_changed_outside;
            }
            if !more.map_err(|e| part_error(path, e))? {
                break;
            }
            self.progress.note_bytes(self.before + at);
            self.progress_logger.log_if_due(self.progress);
            if self.progress.is_cancelled() {
                return Err(StartError::Cancelled);
            }
        }
        self.last_annotation = reader.last_annotation().cloned();
        self.applier.flush();
        // Each AOF file starts in database 0, and a transaction never spans two files.
        self.applier.discard_transaction();
        let _exists = self.applier.select(0);
        Ok(())
    }

    /// Applies a command. An error aborts the load.
    fn apply(&mut self, frame: Frame<'_>, path: &Path) -> Result<(), ApplyError> {
        const MAX_LOGGED_FAILURES: u64 = 10;
        let applied = match &mut self.held {
            None => self.applier.command(frame, &[]),
            Some((locked, _)) => self.applier.command_locked(frame, locked),
        };
        self.load_delay.key(self.progress);
        match applied {
            Ok(()) => Ok(()),
            Err(
                error @ (ApplyError::Unknown(_)
                | ApplyError::NoDatabase
                | ApplyError::TooLong
                | ApplyError::Stopped),
            ) => Err(error),
            Err(error @ ApplyError::Unreadable(_))
                if !self.persistence.engine.config.tier_skip_unreadable() =>
            {
                Err(error)
            }
            Err(error @ (ApplyError::Failed { .. } | ApplyError::Unreadable(_))) => {
                self.failed += 1;
                if self.failed <= MAX_LOGGED_FAILURES {
                    tracing::warn!(
                        "== CRITICAL == This server is sending an error to its AOF-loading-client: {error} ({})",
                        path.display()
                    );
                }
                match self.persistence.engine.config.propagation_error_behavior() {
                    PropagationErrors::Ignore | PropagationErrors::PanicOnReplicas => Ok(()),
                    PropagationErrors::Panic => Err(error),
                }
            }
        }
    }
}

/// Replaces the repair hint when a truncated file is not the last file of the AOF. The usual hint is to remove the
/// incomplete command. That would be wrong here, because later files depend on the missing data.
fn not_last(error: StartError) -> StartError {
    match error {
        StartError::Part {
            text,
            path,
            error: error @ AofError::Truncated { .. },
            ..
        } => StartError::Part {
            text,
            path,
            error,
            hint: NOT_LAST,
        },
        other => other,
    }
}

fn part_error(path: &Path, error: AofError) -> StartError {
    let (text, hint) = match &error {
        AofError::Truncated { .. } => (
            "Unexpected end of file reading the append only file",
            TRUNCATED_HINT,
        ),
        AofError::Format { .. } => ("Bad file format reading the append only file", REPAIR_HINT),
        AofError::Io(_) => ("Unrecoverable error reading the append only file", ""),
    };
    StartError::Part {
        text,
        path: path.to_owned(),
        error,
        hint,
    }
}

impl Aof {
    /// Loads the whole append-only file into an emptied keyspace. The caller holds all stripes.
    ///
    /// # Errors
    /// Returns an error if the file does not exist or cannot be read.
    pub fn reload_aof(&self, persistence: &Arc<Persistence>, held: Held<'_, '_>) -> Result<(), String> {
        let dir = self.dir().filter(|_| self.state() == AofState::On);
        match dir {
            Some(dir) => load_parts(persistence, &dir.lock(), Some(held))
                .map(drop)
                .map_err(|e| e.to_string()),
            None => {
                let dir = self.open_dir(persistence).map_err(|e| e.to_string())?;
                let loaded = load_parts(persistence, &dir, Some(held))
                    .map(drop)
                    .map_err(|e| e.to_string());
                if self.state() == AofState::Off {
                    self.release();
                }
                loaded
            }
        }
    }
}
