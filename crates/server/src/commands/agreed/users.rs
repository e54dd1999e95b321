//! Implements ACL SETUSER, DELUSER and LOAD in a cluster. When a user changes, all rules of that user are committed
//! through Raft. Passwords are included only as hashes.
//!
//! Must not know: what rules mean.

use std::sync::Arc;

use holdfast_acl::{Account, User};
use holdfast_engine::acl::{self, defaults};
use holdfast_topology::state::ClusterEntry;

use super::{Answer, Outcome, later, propose};
use crate::commands::{Call, ServerResult};
use crate::server::Server;

pub(in super::super) fn set(call: &mut Call<'_, '_>, name: &[u8], rules: Vec<Vec<u8>>) -> ServerResult {
    let (server, name) = (Arc::clone(call.server), name.to_vec());
    later(call, async move {
        let words = rules.iter().map(Vec::as_slice);
        let user = server
            .engine
            .acl
            .users
            .after(&name, words, &defaults(&server.engine.config));
        let user = user.map_err(|error| format!("ERR {error}"))?;
        propose(&server, put(&name, &user)).await?;
        Ok(Answer::Ok)
    })
}

pub(in super::super) fn delete(call: &mut Call<'_, '_>, names: Vec<Vec<u8>>) -> ServerResult {
    let server = Arc::clone(call.server);
    later(call, async move {
        let mut count = 0;
        for name in names {
            if server.engine.acl.users.get(&name).is_some() {
                count += 1;
                propose(&server, gone(&name)).await?;
            }
        }
        Ok(Answer::Int(count))
    })
}

/// Loads the users from this node's ACL file and applies them on all nodes.
pub(in super::super) fn load(call: &mut Call<'_, '_>) -> ServerResult {
    let server = Arc::clone(call.server);
    later(call, async move { load_file(&server).await })
}

async fn load_file(server: &Arc<Server>) -> Outcome {
    let declared = acl::read_users(&server.engine).map_err(|error| format!("ERR {error}"))?;
    let now = server.engine.acl.users.all();
    let text_now = |name: &[u8]| {
        let account = now.iter().find(|account| account.name() == name);
        account.map(|account| account.user().text())
    };
    let mut changes: Vec<ClusterEntry> = declared
        .iter()
        .filter(|declared| text_now(&declared.name) != Some(declared.user.text()))
        .map(|declared| put(&declared.name, &declared.user))
        .collect();
    let is_declared = |account: &Account| declared.iter().any(|d| *d.name == *account.name());
    for account in now.iter().filter(|account| !is_declared(account)) {
        let first = User::unlimited(&defaults(&server.engine.config));
        match account.name() {
            b"default" if account.user().text() == first.text() => {}
            b"default" => changes.push(put(account.name(), &first)),
            name => changes.push(gone(name)),
        }
    }
    for change in changes {
        propose(server, change).await?;
    }
    Ok(Answer::Ok)
}

/// Propagates a `requirepass` change to all nodes. This happens only if the `default` user is stored in the cluster
/// state. Otherwise the password stays local to this node.
///
/// # Errors
/// Returns the error reply if the proposal fails.
pub(super) async fn propagate_default_user(server: &Arc<Server>) -> Result<(), String> {
    let name = b"default";
    let is_wide = |cluster: &Arc<holdfast_cluster::Cluster>| cluster.view().state.acl.contains_key(&name[..]);
    if !server.cluster.get().is_some_and(is_wide) {
        return Ok(());
    }
    let user = server.engine.acl.users.default_account().user();
    propose(server, put(name, &user)).await
}

fn put(name: &[u8], user: &User) -> ClusterEntry {
    ClusterEntry::Acl {
        user: name.to_vec().into(),
        rules: Some(user.text().into()),
    }
}

fn gone(name: &[u8]) -> ClusterEntry {
    ClusterEntry::Acl {
        user: name.to_vec().into(),
        rules: Some(bytes::Bytes::new()),
    }
}
