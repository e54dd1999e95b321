//! ROLE: <https://redis.io/commands/role>.

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{CommandGroup, Scope, Spec};
use holdfast_engine::session::Flow;
use holdfast_replication::ConfiguredRole;
use holdfast_replication::primary::ReplicaStage;
use holdfast_replication::replica::LinkState;

use super::{Call, ServerCommand, ServerResult};
use crate::commands::Action;

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[&ROLE];

const ROLE: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "role",
        arity: 1,
        scope: Scope::AnyPrimary,
        flags: flags!(Flags: NOSCRIPT, LOADING, STALE, FAST),
        acl: flags!(Acl: ADMIN, DANGEROUS),
        group: CommandGroup::Server,
        since: "2.8.12",
        summary: "Returns the replication role of this server.",
        complexity: "O(1)",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(role),
};

fn role(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    let server = call.server;
    if let ConfiguredRole::Replica { host, port, .. } = server.replication.role() {
        return role_of_replica(call, &host, port);
    }
    let reply = &mut call.w.reply;
    let mut replicas = server.replication.primary.replicas();
    replicas.retain(|r| r.stage() == ReplicaStage::Online);
    reply.array(3);
    reply.bulk(b"master");
    reply.int(server.engine.log.end_offset() as i64);
    reply.array(replicas.len());
    for replica in replicas {
        reply.array(3);
        reply.bulk(replica.ip().as_bytes());
        reply.bulk(replica.who.port.to_string().as_bytes());
        reply.bulk(replica.acked().to_string().as_bytes());
    }
    Ok(Flow::Continue)
}

fn role_of_replica(call: &mut Call<'_, '_>, host: &str, port: u16) -> ServerResult {
    let server = call.server;
    let link = server.replication.follower.link();
    let state = link.map_or(LinkState::Connect, |link| link.state());
    let offset = match state {
        LinkState::Connected => server.engine.log.applied_offset() as i64,
        LinkState::Connect | LinkState::Connecting | LinkState::Handshake | LinkState::Transfer => -1,
    };
    let reply = &mut call.w.reply;
    reply.array(5);
    reply.bulk(b"slave");
    reply.bulk(host.as_bytes());
    reply.int(i64::from(port));
    reply.bulk(state.name().as_bytes());
    reply.int(offset);
    Ok(Flow::Continue)
}
