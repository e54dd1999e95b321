//! MONITOR: <https://redis.io/commands/monitor>. [`holdfast_engine::observe::monitor`] tracks the monitors and produces
//! their output.

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{CommandGroup, Spec};
use holdfast_engine::session::Flow;

use super::{Call, ServerCommand, ServerError, ServerResult};
use crate::commands::Action;

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[&MONITOR];

const MONITOR: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "monitor",
        arity: 1,
        flags: flags!(Flags: ADMIN, NOSCRIPT, LOADING, STALE, NO_CONSOLE, SETS_CONNECTION),
        group: CommandGroup::Server,
        since: "1.0.0",
        summary: "Shows every command that the server executes, as it does so.",
        complexity: "O(1); from then on each command costs O(M), M: clients that watch",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(monitor),
};

/// Handles MONITOR. As in Redis, a client that is already monitoring gets no reply.
fn monitor(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    if call.locked.is_some() {
        return Err(ServerError::new(
            "ERR MONITOR isn't allowed for DENY BLOCKING client",
        ));
    }
    if !call.session.is_monitor {
        call.session.monitor(true);
        call.w.refresh(); // so that MONITOR also sees the rest of this pipeline
        call.w.reply.ok();
    }
    Ok(Flow::Continue)
}
