//! FUNCTION LOAD, DELETE, FLUSH and RESTORE in a cluster.
//!
//! Cluster clients send the same FUNCTION LOAD or FUNCTION DELETE to every node, but the first command already changes
//! the whole cluster. The repeated commands would normally fail, for example because the library already exists. Each
//! of the other nodes therefore treats one repetition as a success.
//!
//! Must not know: what a library does.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_cluster::cluster_wide::adopt;
use holdfast_cluster::cluster_wide::functions::LibrarySync;
use holdfast_cluster_state::state::ClusterEntry;
use holdfast_engine::scripting::libraries::{AddError, Library};

use super::{Answer, Effect, later, propose};
use crate::commands::{Call, ServerResult};
use crate::server::Server;

/// Formats an [`AddError`] as the command's error message.
pub(in super::super) type Words = fn(AddError) -> String;

pub(in super::super) fn load(
    call: &mut Call<'_, '_>,
    library: Library,
    replace: bool,
    words: Words,
) -> ServerResult {
    let server = Arc::clone(call.server);
    later(call, Effect::Shared, async move {
        share_local_libraries(&server).await?;
        let name = library.name.clone();
        if is_new(&server, &library, replace).map_err(words)? {
            propose(&server, put(library)).await?;
        }
        own(&server, &name);
        Ok(Answer::Bulk(name))
    })
}

pub(in super::super) fn delete(call: &mut Call<'_, '_>, name: &[u8]) -> ServerResult {
    let (server, name) = (Arc::clone(call.server), name.to_vec());
    later(call, Effect::Shared, async move {
        share_local_libraries(&server).await?;
        if server.engine.scripts.libraries.get().library(&name).is_none() {
            return match memory(&server).is_some_and(|memory| memory.take_deleted(&name)) {
                true => Ok(Answer::Ok),
                false => Err("ERR Library not found".to_owned()),
            };
        }
        let change = ClusterEntry::Function {
            library: name.clone().into(),
            code: None,
        };
        propose(&server, change).await?;
        own(&server, &name);
        Ok(Answer::Ok)
    })
}

pub(in super::super) fn flush(call: &mut Call<'_, '_>) -> ServerResult {
    let server = Arc::clone(call.server);
    later(call, Effect::Shared, async move {
        let libraries = BTreeMap::new();
        propose(&server, ClusterEntry::ReplaceFunctions { libraries }).await?;
        Ok(Answer::Ok)
    })
}

/// Replaces all libraries with the given ones.
pub(in super::super) fn restore_alone(
    call: &mut Call<'_, '_>,
    libraries: Vec<Library>,
    words: Words,
) -> ServerResult {
    let server = Arc::clone(call.server);
    later(call, Effect::Shared, async move {
        let mut set = holdfast_engine::scripting::libraries::LibrarySet::default();
        let mut wanted = BTreeMap::new();
        for library in libraries {
            wanted.insert(library.name.clone().into(), library.code.clone().into());
            set.add(library, false).map_err(words)?;
        }
        let names: Vec<Vec<u8>> = set.iter().map(|library| library.name.clone()).collect();
        propose(&server, ClusterEntry::ReplaceFunctions { libraries: wanted }).await?;
        names.iter().for_each(|name| own(&server, name));
        Ok(Answer::Ok)
    })
}

/// Adds the libraries to the existing set. If any library conflicts, nothing is added.
pub(in super::super) fn restore(
    call: &mut Call<'_, '_>,
    libraries: Vec<Library>,
    replace: bool,
    words: Words,
) -> ServerResult {
    let server = Arc::clone(call.server);
    later(call, Effect::Shared, async move {
        share_local_libraries(&server).await?;
        let mut fresh = Vec::new();
        for library in libraries {
            if is_new(&server, &library, replace).map_err(words)? {
                fresh.push(library);
            }
        }
        let names: Vec<Vec<u8>> = fresh.iter().map(|library| library.name.clone()).collect();
        for library in fresh {
            propose(&server, put(library)).await?;
        }
        names.iter().for_each(|name| own(&server, name));
        Ok(Answer::Ok)
    })
}

fn put(library: Library) -> ClusterEntry {
    ClusterEntry::Function {
        library: library.name.into(),
        code: Some(library.code.into()),
    }
}

/// Returns `true` if the library must be added. Returns `false` if a client has already loaded the same library through
/// another node.
fn is_new(server: &Server, library: &Library, replace: bool) -> Result<bool, AddError> {
    let set = server.engine.scripts.libraries.get();
    if let Some(here) = set.library(&library.name)
        && !replace
    {
        let same = here.code == library.code;
        return match same && memory(server).is_some_and(|memory| memory.take_loaded(&library.name)) {
            true => Ok(false),
            false => Err(AddError::Library(library.name.clone())),
        };
    }
    match set.collision(library) {
        Some(function) => Err(AddError::Function(function)),
        None => Ok(true),
    }
}

fn own(server: &Server, name: &[u8]) {
    if let Some(memory) = memory(server) {
        memory.is_own(name);
    }
}

fn memory(server: &Server) -> Option<&LibrarySync> {
    server
        .cluster
        .get()
        .map(|cluster| cluster.cluster_wide.functions())
}

/// Uploads this node's function libraries to the cluster state. Does nothing if the cluster has already committed a
/// change to its libraries.
async fn share_local_libraries(server: &Server) -> Result<(), String> {
    match server.cluster.get() {
        Some(cluster) => adopt(cluster).await.map_err(|error| error.to_string()),
        None => Ok(()),
    }
}
