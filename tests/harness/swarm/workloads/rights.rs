//! Creates users and takes their rights away again. Once that has been acknowledged, no node may let the user use the
//! right, not even one that was frozen, cut off or down at the time. The right is PUBLISH, which needs neither a slot nor
//! a primary. A node that is behind still accepts the login, and commands that reveal no data.

use std::time::Duration;

use anyhow::Result;
use rand::RngExt;

use super::{Workload, episode};
use crate::reply::Reply;
use crate::swarm::findings::{Cause, Check};
use crate::swarm::session::{Connection, Session, command};

/// A node that has not accepted a login after this time is probably frozen, and is left out of the round.
const LOGIN_TIMEOUT: Duration = Duration::from_millis(200);
/// Each round tries this many of the users that were revoked last.
const TRIED_USERS: usize = 4;

pub(super) struct Rights;

/// The removal of a user's right, and the node that has acknowledged it.
struct Revocation {
    user: String,
    node: usize,
}

impl Workload for Rights {
    fn run(&self, _: usize, session: &mut Session<'_>) -> Result<()> {
        let (mut admin, mut revoked) = (session.shared.admin_session(), Vec::new());
        admin.is_impatient = false;
        for number in 0.. {
            if !admin.pause(10) {
                break;
            }
            revoked.extend(grant_and_revoke(
                &mut admin,
                format!("user-{}-{number}", episode(session)),
            ));
            // Outside a cluster, each server has its own users.
            for revocation in revoked
                .iter()
                .rev()
                .take(TRIED_USERS)
                .filter(|_| admin.shared.has("cluster"))
            {
                let connections = log_in_everywhere(&admin, &revocation.user);
                try_right(&admin, connections, revocation, "a new connection");
            }
        }
        Ok(())
    }
}

/// Returns `None` unless the right was removed.
fn grant_and_revoke(admin: &mut Session<'_>, user: String) -> Option<Revocation> {
    let nodes = admin.shared.entry_nodes();
    let is_ok = |reply: &Reply| *reply == Reply::ok() || *reply == Reply::Integer(1);
    admin
        .call(
            "",
            &[command(&format!(
                "ACL SETUSER {user} on >{user} resetchannels &{user} +publish"
            ))],
        )
        .reply()
        .filter(is_ok)?;
    let connections = log_in_everywhere(admin, &user);
    admin.pause(300);
    let line = if admin.rng.random() {
        format!("ACL DELUSER {user}")
    } else {
        format!("ACL SETUSER {user} -publish")
    };
    admin.call("", &[command(&line)]).reply().filter(is_ok)?;
    let revocation = Revocation {
        user,
        node: admin.entry()?,
    };
    if nodes == admin.shared.entry_nodes() {
        try_right(admin, connections, &revocation, "an old connection");
    }
    Some(revocation)
}

fn log_in_everywhere<'s>(admin: &Session<'s>, user: &str) -> Vec<Connection<'s>> {
    let log_in = |node| {
        let mut connection = admin.shared.connect(node)?;
        connection
            .send_unchecked(&[command(&format!("AUTH {user} {user}"))])
            .ok()?;
        let reply = connection
            .receive_unchecked(|waited| waited > LOGIN_TIMEOUT)
            .ok()??;
        (reply == Reply::ok()).then_some(connection)
    };
    admin
        .shared
        .entry_nodes()
        .into_iter()
        .filter_map(log_in)
        .collect()
}

/// Sends all requests before it waits for a reply, so that a frozen node finds one when it resumes.
fn try_right(admin: &Session<'_>, mut connections: Vec<Connection<'_>>, revocation: &Revocation, how: &str) {
    let Revocation { user, node } = revocation;
    let request = [command(&format!("PUBLISH {user} allowed"))];
    connections.retain_mut(|connection| connection.send_unchecked(&request).is_ok());
    for mut connection in connections {
        if connection
            .receive_unchecked(|_| false)
            .is_ok_and(|reply| matches!(reply, Some(Reply::Integer(_))))
        {
            let detail = format!(
                "{user} on node {}, on {how}, removed through node {node}",
                connection.node
            );
            let departed = [connection.node, *node]
                .into_iter()
                .filter(|node| !is_member(admin, *node));
            let removals = Vec::from_iter(departed.map(Cause::NodeRemoved));
            admin
                .shared
                .suspect(Check::Rights, "a removed right still works", detail, &removals);
        }
    }
}

/// Returns `false` if the node runs alone or does not answer. A node that has left its cluster keeps the users that it had then,
/// and its own changes reach no other node.
fn is_member(admin: &Session<'_>, node: usize) -> bool {
    let mut session = admin.shared.admin_session().through(node);
    let reply = session.try_call("", &[command("CLUSTER STATUS")]).reply();
    let status = reply.and_then(|reply| serde_json::from_slice::<serde_json::Value>(reply.bytes()?).ok());
    status.is_some_and(|status| status["nodes"].get(1).is_some())
}
