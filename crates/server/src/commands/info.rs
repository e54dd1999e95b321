//! INFO: <https://redis.io/commands/info>. The fields are defined in [`crate::info`].

use std::sync::Arc;

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, CommandGroup, Merge, Scope, Spec};
use holdfast_engine::session::Flow;

use super::{Call, ServerCommand, ServerResult};
use crate::commands::Action;
use crate::info::{Snapshot, text};

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[&INFO];

const INFO: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "info",
        arity: -1,
        scope: Scope::Primaries(Merge::Info),
        flags: flags!(Flags: LOADING, STALE),
        acl: flags!(Acl: DANGEROUS),
        group: CommandGroup::Server,
        since: "1.0.0",
        summary: "Reports the server's state and statistics.",
        complexity: "O(1)",
        tips: &[
            "nondeterministic_output",
            "request_policy:all_shards",
            "response_policy:special",
        ],
        args: &[Arg::string("section").opt().multi()],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(info),
};

fn info(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    if let Some(flow) = call.defer_while_congested() {
        return Ok(flow);
    }
    let wanted: Vec<&[u8]> = args.from(1).collect();
    let server = Arc::clone(call.server);
    let mut snapshot = Snapshot::take(&server, call.w, call.locked.as_deref_mut());
    snapshot.is_clustered = call.visible_cluster().is_some();
    call.w.reply.verbatim("txt", &text(&snapshot, &wanted));
    Ok(Flow::Continue)
}
