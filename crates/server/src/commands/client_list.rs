//! CLIENT LIST and CLIENT INFO: <https://redis.io/commands/client-list>. Prints one line per connection, with the Redis
//! 7.2 fields plus traffic totals and Valkey's `capa`.

use std::sync::Arc;

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{CommandGroup, Merge, Scope, Spec};
use holdfast_engine::client::flag;
use holdfast_engine::client::{Client, write_client_line};
use holdfast_engine::session::Flow;

use super::client_filter::{ClientFilter, FILTER_ARGS, Style};
use super::{Call, ServerCommand, ServerResult};
use crate::commands::Action;

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[&CLIENT_INFO, &CLIENT_LIST];

const CLIENT_INFO: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "client|info",
        arity: 2,
        scope: Scope::AnyPrimary,
        flags: flags!(Flags: NOSCRIPT, LOADING, STALE, KEEPS_CACHING),
        acl: flags!(Acl: CONNECTION),
        group: CommandGroup::Connection,
        since: "6.2.0",
        summary: "Returns what CLIENT LIST shows, for this connection only.",
        complexity: "O(1)",
        tips: &["nondeterministic_output"],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(info),
};

const CLIENT_LIST: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "client|list",
        arity: -2,
        scope: Scope::Primaries(Merge::Clients),
        flags: flags!(Flags: ADMIN, NOSCRIPT, LOADING, STALE, KEEPS_CACHING),
        acl: flags!(Acl: CONNECTION),
        group: CommandGroup::Connection,
        since: "2.4.0",
        summary: "Lists the open connections.",
        complexity: "O(N), N: connections",
        tips: &["nondeterministic_output"],
        args: FILTER_ARGS,
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(list),
};

fn info(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    let mut text = String::new();
    write_client_line(&mut text, &call.session.client, call.w.steady_ms);
    call.w.reply.verbatim("txt", text.as_bytes());
    Ok(Flow::Continue)
}

fn list(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let server = Arc::clone(call.server);
    let filter = ClientFilter::parse(&server, args, Style::List)?;
    let (me, steady_ms) = (call.session.client.id, call.w.steady_ms);
    let clients: Vec<Arc<Client>> = match &filter.ids {
        None => server.engine.clients.open().collect(),
        // Keep the requested order, including duplicates.
        Some(ids) => ids
            .iter()
            .filter_map(|&id| server.engine.clients.get(u64::try_from(id).ok()?))
            .filter(|c| !c.is_killed())
            .collect(),
    };
    let mut text = String::new();
    // A client whose guest is on this node too has one line.
    let guest_of = |client: &Client| server.forwarding.get()?.guest_of(client.id);
    for client in clients
        .iter()
        .filter(|c| c.listed_id == c.id && filter.matches(c, me, steady_ms))
    {
        let blocked_guest = guest_of(client).filter(|guest| guest.has_flag(flag::BLOCKED));
        write_client_line(&mut text, blocked_guest.as_ref().unwrap_or(client), steady_ms);
    }
    call.w.reply.verbatim("txt", text.as_bytes());
    Ok(Flow::Continue)
}
