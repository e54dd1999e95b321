//! The replica's side of a full sync. The snapshot is loaded into a separate keyspace, which replaces the server's
//! keyspace once it is complete. `repl-diskless-load` decides how long the old data is kept
//! ([ADR 0056](../../../../docs/internals/adr/0056-full-sync-memory.md)).
//!
//! ```text
//! Swap    socket -> new keyspace -> swap                               serves the old data meanwhile
//! Spool   socket -> file -> drop the old data -> new keyspace -> swap  answers LOADING after the drop
//! Flush   drop the old data -> socket -> new keyspace -> swap          answers LOADING after the drop
//! ```

use std::io::Read;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use holdfast_config::DisklessLoad;
use holdfast_engine::apply::Applier;
use holdfast_engine::definitions::DefinitionLoad;
use holdfast_engine::role::new_id;
use holdfast_engine::scripting::run::read_library;
use holdfast_engine::{Engine, memory};
use holdfast_persistence::loading::{LoadError, LoadOptions, LoadProgress, Loaded, load_stream};
use holdfast_persistence::saving;
use holdfast_persistence::snapshots::{Purpose, QueuePosition};
use holdfast_replication_log::ReplId;
use holdfast_replication_log::replica::PayloadHeader;
use holdfast_storage::keyspace::{Keyspace, StripeSet};

use super::socket::{LinkError, Socket};
use super::spool::Spool;
use super::transfer::{KeepingAlive, Transfer};
use super::{LinkState, PrimaryLink};
use crate::Replication;

/// How the snapshot is loaded. See the module's documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LoadMethod {
    /// The sync is repeated with [`Self::Spool`] if `used_memory` exceeds `ceiling` bytes.
    Swap {
        ceiling: u64,
    },
    Spool,
    Flush,
}

/// Receives the snapshot and replaces the old data with it. Afterwards the link is up and streaming.
///
/// # Errors
/// Returns an error if the link breaks, the payload is not a valid RDB, or there is no room for it. The replica then has
/// its old data or, if it has already dropped that, no data. A snapshot that it has stored then stays on disk.
pub fn full_sync(
    replication: &Replication,
    link: &PrimaryLink,
    socket: &mut Socket<'_>,
    applier: &mut Applier,
    place: (ReplId, u64),
) -> Result<(), LinkError> {
    link.sync_total.store(0, Ordering::Relaxed);
    link.sync_read.store(0, Ordering::Relaxed);
    link.received_to.store(0, Ordering::Relaxed);
    link.set_state(LinkState::Transfer, replication.engine.steady_ms());
    let mut transfer = Transfer::begin(link, socket)?;
    let method = choose(replication, link);
    let to = if method == LoadMethod::Spool {
        "disk"
    } else {
        "memory"
    };
    match transfer.payload {
        PayloadHeader::Length(total) => {
            tracing::info!("MASTER <-> REPLICA sync: receiving {total} bytes from master to {to}");
        }
        PayloadHeader::Marked(_) => {
            let to = if method == LoadMethod::Spool {
                "disk"
            } else {
                "parser"
            };
            tracing::info!("MASTER <-> REPLICA sync: receiving streamed RDB from master with EOF to {to}");
        }
    }
    let mut sync = FullSync {
        replication,
        link,
        applier,
        options: LoadOptions {
            keep_expired: true,
            ..LoadOptions::new(&replication.engine)
        },
        loading: None,
        spool: None,
    };
    let result = sync
        .receive(method, &mut transfer)
        .and_then(|data| sync.install(data, place));
    if let Some(spool) = sync.spool.take()
        && sync.loading.is_some()
    {
        spool.set_aside(&unloaded_path(replication));
    }
    match &result {
        Ok(()) => {
            link.lacks_room.store(false, Ordering::Relaxed);
            let _mostly_none = replication
                .persistence
                .saving
                .fs
                .remove(&unloaded_path(replication));
        }
        Err(LinkError::NoRoomForBoth | LinkError::Load(LoadError::TooLarge(_))) => {
            link.lacks_room.store(true, Ordering::Relaxed);
            memory::purge();
        }
        Err(_) => {}
    }
    result
}

/// Returns the place for a snapshot that could not be loaded after the old data was dropped.
fn unloaded_path(replication: &Replication) -> PathBuf {
    let mut path = saving::path(&replication.persistence);
    path.as_mut_os_string().push(".unloaded");
    path
}

fn choose(replication: &Replication, link: &PrimaryLink) -> LoadMethod {
    let engine = &replication.engine;
    let unlimited = LoadMethod::Swap { ceiling: u64::MAX };
    match engine.config.repl_diskless_load() {
        DisklessLoad::Swapdb if link.lacks_room.load(Ordering::Relaxed) => LoadMethod::Spool,
        DisklessLoad::Swapdb => unlimited,
        DisklessLoad::Auto | DisklessLoad::OnEmptyDb if engine.keyspace.is_empty() => unlimited,
        DisklessLoad::Auto => {
            // The size of the new data is not known yet. It is usually close to that of the old data.
            let ceiling = replication.persistence.memory_for_copies();
            match memory::used() <= ceiling / 2 && !link.lacks_room.load(Ordering::Relaxed) {
                true => LoadMethod::Swap { ceiling },
                false => LoadMethod::Spool,
            }
        }
        DisklessLoad::Disabled | DisklessLoad::OnEmptyDb => LoadMethod::Spool,
        DisklessLoad::Flushdb | DisklessLoad::FlushBeforeLoad => LoadMethod::Flush,
    }
}

/// The state of one full sync.
struct FullSync<'s> {
    replication: &'s Replication,
    link: &'s PrimaryLink,
    applier: &'s mut Applier,
    options: LoadOptions,
    /// `Some` from the drop of the old data until the new data is installed.
    loading: Option<AnswersLoading<'s>>,
    /// The stored snapshot for which the old data has been dropped.
    spool: Option<Spool<'s>>,
}

/// Ends the LOADING errors when it is dropped.
struct AnswersLoading<'e>(&'e Engine);

impl Drop for AnswersLoading<'_> {
    fn drop(&mut self) {
        self.0.set_loading(false);
    }
}

impl FullSync<'_> {
    fn receive(
        &mut self,
        method: LoadMethod,
        transfer: &mut Transfer<'_, '_>,
    ) -> Result<(Keyspace, Loaded), LinkError> {
        match method {
            LoadMethod::Swap { ceiling } => transfer.memory_ceiling = ceiling,
            LoadMethod::Flush => self.discard()?,
            LoadMethod::Spool => {
                let spool = Spool::receive(&self.replication.persistence, transfer, &self.options)?;
                if !self.replication.engine.keyspace.is_empty() {
                    spool.check_fits(&self.options)?;
                }
                let file = spool.open()?;
                self.discard()?;
                let len = self.spool.insert(spool).len;
                return Ok(self.load(KeepingAlive { file, transfer }, len)?);
            }
        }
        let loaded = self.load(&mut *transfer, self.link.transfer().0);
        // If the link broke, report that instead of the resulting load error.
        let (twin, mut loaded) = loaded.map_err(|error| transfer.broken.take().unwrap_or(error.into()))?;
        transfer.end(std::mem::take(&mut loaded.rest))?;
        Ok((twin, loaded))
    }

    /// Drops the old data. Until new data is installed, the replica reports that it has none.
    fn discard(&mut self) -> Result<(), LinkError> {
        let (replication, link) = (self.replication, self.link);
        let persistence = &replication.persistence;
        let claim = persistence
            .snapshots
            .claim_unless(Purpose::FullSync, QueuePosition::First, || link.is_stopped());
        let locked = replication.engine.keyspace.lock(&StripeSet::All);
        if claim.is_none() || link.is_stopped() {
            return Err(LinkError::Stopped);
        }
        tracing::info!("MASTER <-> REPLICA sync: Flushing old data");
        replication.engine.set_loading(true);
        self.loading = Some(AnswersLoading(&replication.engine));
        persistence.loading.set_discarded(true);
        persistence.aof.mark_outdated(persistence);
        replication.follower.set_whole(false);
        replication.full_sync_done(new_id(), 0);
        self.applier.discard(locked);
        Ok(())
    }

    /// Loads an RDB into a new keyspace. `total` is its size in bytes, or 0 if that is not known.
    fn load(&self, reader: impl Read, total: u64) -> Result<(Keyspace, Loaded), LoadError> {
        let (engine, loading) = (&self.replication.engine, &self.replication.persistence.loading);
        let twin = engine.keyspace.twin();
        let shown = loading.show(LoadProgress::new(engine.now_ms(), total));
        tracing::info!("MASTER <-> REPLICA sync: Loading DB in memory");
        let loaded = load_stream(reader, &twin, &self.options, &shown.progress)?;
        Ok((twin, loaded))
    }

    /// Makes `twin` the server's data. If the old data is gone, this happens even if the link has been stopped, because
    /// the server may have been promoted and has no other data.
    fn install(
        &mut self,
        (twin, mut loaded): (Keyspace, Loaded),
        (id, offset): (ReplId, u64),
    ) -> Result<(), LinkError> {
        let (replication, link) = (self.replication, self.link);
        let (engine, persistence) = (&replication.engine, &replication.persistence);
        let read = |code: &Vec<u8>| read_library(engine, code).map_err(|e| LoadError::Library(e.0));
        let libraries = loaded.functions.iter().map(read).collect::<Result<Vec<_>, _>>()?;

        // Cancel any running snapshot, because the keyspace is about to be replaced. The exception is when replication
        // has been stopped. The running snapshot may then be the final save of a shutdown.
        let is_obsolete = || self.loading.is_none() && link.is_stopped();
        let claim = persistence
            .snapshots
            .claim_unless(Purpose::FullSync, QueuePosition::First, is_obsolete);
        let locked = engine.keyspace.lock(&StripeSet::All);
        if claim.is_none() || is_obsolete() {
            return Err(LinkError::Stopped);
        }
        let mut change = engine.scripts.libraries.change();
        change.set.clear();
        for library in libraries {
            change
                .set
                .add(library, false)
                .map_err(|e| LoadError::Library(e.to_string()))?;
        }
        engine
            .definitions
            .load(
                &loaded.definitions,
                std::mem::take(&mut loaded.graphs),
                DefinitionLoad::Replace,
            )
            .map_err(LoadError::Definitions)?;
        engine
            .transactions
            .load(&loaded.transactions)
            .map_err(LoadError::Transactions)?;
        change.commit(engine, || {});
        persistence.aof.mark_outdated(persistence);
        replication.full_sync_done(if engine.role.is_replica() { id } else { new_id() }, offset);
        let db = loaded.repl_stream_db.and_then(|db| u32::try_from(db).ok());
        replication.select_in_stream(db.unwrap_or(0));
        replication.divergence.clear();
        if self.loading.is_some() && !persistence.loading.is_discarded() {
            // The server was promoted during this load, and has its data after all.
            persistence.dropped_files.set_kept(false);
        }
        persistence.loading.set_discarded(false);
        self.loading = None;
        let is_stopped = link.is_stopped();
        if !is_stopped {
            link.set_state(LinkState::Connected, engine.steady_ms());
            replication.follower.set_whole(true);
        }
        self.applier.exchange(locked, twin);
        saving::note_full_sync(persistence);
        drop(claim);
        persistence.loading.note(&loaded);
        tracing::info!(
            "Done loading RDB, keys loaded: {}, keys expired: {}.",
            loaded.keys,
            loaded.expired
        );
        tracing::info!("MASTER <-> REPLICA sync: Finished with success");
        if is_stopped {
            Err(LinkError::Stopped)
        } else {
            Ok(())
        }
    }
}
