//! Keeps a node's function libraries in sync with the cluster state. Until the cluster commits its first library
//! change, a node keeps the libraries from its own files and proposes them to the cluster.
//!
//! A primary also appends each change to the replication log. From there the change reaches the primary's files and any
//! replicas outside the cluster. Replicas inside the cluster ignore these log entries, because they get their libraries
//! from the cluster state. A primary without a lease delays these entries, because its offset must not grow while an
//! election may compare it with others.
//!
//! Must not know: what a library does.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use holdfast_cluster_state::ClusterId;
use holdfast_cluster_state::state::View;
use holdfast_engine::Engine;
use holdfast_engine::scripting::libraries::{Library, LibrarySet};
use holdfast_engine::scripting::run::read_library;
use holdfast_replication_log::LogRecord;
use holdfast_resp::encode_command;
use parking_lot::Mutex;

/// Grace period after a library is deleted through another node. During this period, a client can repeat the deletion
/// on this node without an error.
const REPEAT_DELETE_WINDOW: Duration = Duration::from_secs(60);
/// Maximum number of deleted library names remembered.
const MAX_DELETED: usize = 1000;

/// The state needed to keep this node's function libraries in sync with the cluster.
#[derive(Debug, Default)]
pub struct LibrarySync {
    /// The cluster id, the cluster's `functions_index`, and the version of the local libraries. The values are from the
    /// last time the libraries were synchronized. If one has changed since, another synchronization is needed.
    seen: Mutex<Option<(ClusterId, u64, u64)>>,
    /// True while this node's own libraries are being proposed to the cluster.
    adopting: AtomicBool,
    /// True if the libraries changed while this primary had no lease, so its replication log lacks the change.
    is_log_outdated: AtomicBool,
    remote: Mutex<RemoteChanges>,
}

/// Library changes that clients made through other nodes.
///
/// A client may not know that functions are cluster-wide, and may send the same FUNCTION LOAD or FUNCTION DELETE to
/// every node. Each node must therefore accept the command once, even though the change is already applied.
#[derive(Debug, Default)]
struct RemoteChanges {
    /// Names of the libraries that a client loaded on another node. A name is removed when a client repeats the
    /// FUNCTION LOAD on this node.
    loaded: BTreeMap<Vec<u8>, ()>,
    /// Maps each library that a client deleted on another node to the time of the deletion. The record is removed when
    /// a client repeats the FUNCTION DELETE on this node.
    deleted: BTreeMap<Vec<u8>, Instant>,
}

impl LibrarySync {
    /// Returns `true` if the library was loaded through another node, and clears that record. This lets a client repeat
    /// the FUNCTION LOAD once on this node.
    pub fn take_loaded(&self, name: &[u8]) -> bool {
        self.remote.lock().loaded.remove(name).is_some()
    }

    /// Returns `true` if the library was recently deleted through another node, and clears that record. This lets a
    /// client repeat the FUNCTION DELETE once on this node.
    pub fn take_deleted(&self, name: &[u8]) -> bool {
        let at = self.remote.lock().deleted.remove(name);
        at.is_some_and(|at| at.elapsed() < REPEAT_DELETE_WINDOW)
    }

    /// Forgets any load or deletion of this library on another node. Called when a client of this node loads or deletes
    /// the library.
    pub fn is_own(&self, name: &[u8]) {
        let mut remote = self.remote.lock();
        remote.loaded.remove(name);
        remote.deleted.remove(name);
    }

    pub(super) fn begin_adopting(&self) -> bool {
        !self.adopting.swap(true, Ordering::AcqRel)
    }

    pub(super) fn end_adopting(&self) {
        self.adopting.store(false, Ordering::Release);
    }

    fn note(&self, loaded: &[Vec<u8>], deleted: &[Vec<u8>]) {
        let (mut remote, now) = (self.remote.lock(), Instant::now());
        for name in loaded {
            remote.deleted.remove(name);
            remote.loaded.insert(name.clone(), ());
        }
        remote
            .deleted
            .retain(|_, at| now.saturating_duration_since(*at) < REPEAT_DELETE_WINDOW);
        for name in deleted {
            remote.loaded.remove(name);
            if remote.deleted.len() < MAX_DELETED {
                remote.deleted.insert(name.clone(), now);
            }
        }
    }
}

/// Updates this node's libraries to match the cluster's.
pub(super) fn follow(engine: &Engine, memory: &LibrarySync, view: &View) {
    let state = &view.state;
    let mut seen = memory.seen.lock();
    let has_lease = engine
        .routing
        .get()
        .is_some_and(|routing| routing.plane().is_lease_valid());
    if engine.role.is_replica() {
        memory.is_log_outdated.store(false, Ordering::Relaxed);
    } else if has_lease && memory.is_log_outdated.swap(false, Ordering::Relaxed) {
        log_all(engine);
    }
    let made_of = (state.cluster, state.functions_index);
    let current = engine.scripts.libraries.version();
    if state.functions_index == 0 {
        *seen = Some((made_of.0, 0, current));
        return;
    }
    if engine.is_loading() {
        return;
    }
    if *seen == Some((made_of.0, made_of.1, current)) {
        return;
    }
    let now = engine.scripts.libraries.get();
    let is_wanted = |library: &Library| {
        let wanted = state.functions.get(&library.name[..]);
        wanted.is_some_and(|code| code[..] == library.code[..])
    };
    let fresh = read(engine, &state.functions, &now);
    let gone: Vec<Vec<u8>> = now
        .iter()
        .filter(|library| !is_wanted(library))
        .map(|library| library.name.clone())
        .collect();
    if fresh.is_empty() && gone.is_empty() {
        *seen = Some((made_of.0, made_of.1, current));
        return;
    }
    let mut change = engine.scripts.libraries.change();
    if change.set.version != now.version {
        return; // changed concurrently; the next pass handles it
    }
    let mut log = Vec::new();
    for name in &gone {
        if seen.is_none_or(|(_, index, _)| index == 0) {
            tracing::warn!(
                "Discarding this node's version of the function library {}: the cluster has another version or none",
                name.escape_ascii()
            );
        }
        change.set.remove(name);
    }
    let mut loaded = Vec::new();
    for library in fresh {
        if let Some(function) = change.set.collision(&library) {
            tracing::error!(
                "Cannot load cluster library {}: function {} belongs to another library",
                String::from_utf8_lossy(&library.name),
                String::from_utf8_lossy(&function)
            );
            continue;
        }
        encode_command(&mut log, &[b"FUNCTION", b"LOAD", b"REPLACE", &library.code]);
        loaded.push(library.name.clone());
        if change.set.add(library, true).is_err() {
            return; // collisions were ruled out above
        }
    }
    let deleted: Vec<Vec<u8>> = gone.into_iter().filter(|name| !loaded.contains(name)).collect();
    for name in &deleted {
        encode_command(&mut log, &[b"FUNCTION", b"DELETE", name]);
    }
    change.commit(engine, || {
        // This check cannot race with a role change. The role changes only when a view is applied, and views are
        // applied one at a time.
        if engine.role.is_replica() || log.is_empty() {
            return;
        }
        if has_lease {
            engine.log.append(LogRecord {
                db: 0,
                commands: &log,
            });
        } else {
            memory.is_log_outdated.store(true, Ordering::Relaxed);
        }
    });
    engine.log.notify();
    // Remember which libraries were loaded or deleted on other nodes. Do not do this during the first synchronization,
    // because the libraries that it loads are not new.
    if seen.is_some() {
        memory.note(&loaded, &deleted);
    }
    *seen = Some((made_of.0, made_of.1, engine.scripts.libraries.version()));
}

/// Appends commands to the replication log that replace all libraries with the current ones.
fn log_all(engine: &Engine) {
    let unchanging = engine.scripts.libraries.change();
    let mut commands = Vec::new();
    encode_command(&mut commands, &[b"FUNCTION", b"FLUSH"]);
    for library in unchanging.set.iter() {
        encode_command(&mut commands, &[b"FUNCTION", b"LOAD", b"REPLACE", &library.code]);
    }
    engine.log.append(LogRecord {
        db: 0,
        commands: &commands,
    });
    engine.log.notify();
}

/// Compiles each library in `wanted`, unless this node already has that library with identical code.
fn read(engine: &Engine, wanted: &BTreeMap<Bytes, Bytes>, now: &LibrarySet) -> Vec<Library> {
    wanted
        .iter()
        .filter(|(name, code)| now.library(name).is_none_or(|library| library.code != code[..]))
        .filter_map(|(name, code)| match read_library(engine, code) {
            Ok(library) => Some(library),
            Err(error) => {
                let name = String::from_utf8_lossy(name);
                tracing::error!("Cannot load cluster library {name}: {}", error.0);
                None
            }
        })
        .collect()
}

/// Returns this node's libraries as (name, code) pairs, so that they can be proposed as the cluster's initial
/// libraries. The list is empty on a replica, during loading, and after the cluster has committed its first library
/// change.
pub(super) fn libraries_to_adopt(engine: &Engine, view: &View) -> Vec<(Bytes, Bytes)> {
    if view.state.functions_index > 0 || engine.is_loading() || !view.is_primary() {
        return Vec::new();
    }
    local_only(engine, view)
}

/// Returns the libraries that exist on this node but not in the cluster state, as (name, code) pairs. Libraries are
/// matched by name.
pub(super) fn local_only(engine: &Engine, view: &View) -> Vec<(Bytes, Bytes)> {
    let libraries = engine.scripts.libraries.get();
    let pair = |library: &Arc<Library>| (library.name.clone().into(), library.code.clone().into());
    libraries
        .iter()
        .filter(|library| !view.state.functions.contains_key(&library.name[..]))
        .map(pair)
        .collect()
}
