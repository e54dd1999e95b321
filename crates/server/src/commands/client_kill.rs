//! CLIENT KILL: <https://redis.io/commands/client-kill>.

use std::sync::Arc;

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, CommandGroup, Scope, Spec};
use holdfast_engine::blocking;
use holdfast_engine::session::Flow;

use super::client_filter::{ClientFilter, FILTER_ARGS, Style};
use super::{Call, ServerCommand, ServerError, ServerResult};
use crate::commands::Action;

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[&CLIENT_KILL];

const CLIENT_KILL: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "client|kill",
        arity: -3,
        scope: Scope::AnyPrimary,
        flags: flags!(Flags: ADMIN, NOSCRIPT, LOADING, STALE, KEEPS_CACHING),
        acl: flags!(Acl: CONNECTION),
        group: CommandGroup::Connection,
        since: "2.4.0",
        summary: "Closes the connections that match.",
        complexity: "O(N), N: connections",
        args: &[Arg::one_of(
            "filter",
            &[
                Arg::string("ip:port"),
                Arg::one_of("new-format", FILTER_ARGS).multi(),
            ],
        )],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(kill),
};

fn kill(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    if args.len() == 3 {
        return match kill_all(call, &ClientFilter::addr(args.get(2))) {
            (0, _) => Err(ServerError::new("ERR No such client")),
            (_, flow) => {
                call.w.reply.ok();
                Ok(flow)
            }
        };
    }
    let server = Arc::clone(call.server);
    let filter = ClientFilter::parse(&server, args, Style::Kill)?;
    let (killed, flow) = kill_all(call, &filter);
    call.w.reply.int(killed);
    Ok(flow)
}

/// Closes the matching connections. Returns their count, and `Flow::Close` if the caller is one of them.
fn kill_all(call: &mut Call<'_, '_>, filter: &ClientFilter<'_>) -> (i64, Flow) {
    let server = Arc::clone(call.server);
    let me = call.session.client.id;
    let (mut killed, mut flow) = (0, Flow::Continue);
    for client in server.engine.clients.open() {
        if !filter.matches(&client, me, call.w.steady_ms) {
            continue;
        }
        killed += 1;
        if client.id == me {
            // The caller has killed its own connection. Close the connection only after the reply is sent.
            flow = Flow::Close;
            continue;
        }
        client.kill();
        // The client's thread may not have noticed the kill yet. Unblock the client now, so that its blocked command
        // cannot consume any data.
        if let Some(waiter) = client.waiter() {
            blocking::unblock(&server.engine, call.locked.as_deref_mut(), &waiter, b"");
        }
    }
    (killed, flow)
}
