//! CLUSTER: <https://redis.io/commands/?group=cluster>, and ASKING, READONLY, READWRITE. With cluster mode disabled,
//! they all return the same error.
//!
//! ```text
//! nodes, slots   declarations                 show    cluster inspection
//! job            how subcommands run          admin   cluster changes        keys   key lookups and statistics
//! migration      atomic slot migration        setslot key-by-key slot migration
//! trim           TRIMSLOTS                    shape   status, drains and rebalancing
//! ```

mod admin;
mod job;
mod keys;
mod migration;
mod nodes;
mod setslot;
mod shape;
mod show;
mod slots;
mod transactions;
mod trim;

pub use job::{run, run_queue, takes};
pub use nodes::is_repair;

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{CommandGroup, Spec};
use holdfast_engine::client::flag;

use super::{Call, ServerCommand, ServerError, ServerResult};
use crate::commands::Action;
use job::{ClusterCommand, ClusterReply, reads};

/// The commands that need the session or the stripes.
pub const COMMANDS: &[&ServerCommand] = &[
    &ASKING,
    &CLUSTER,
    &READONLY,
    &READWRITE,
    &migration::CLUSTER_SYNCSLOTS,
    &slots::CLUSTER_FLUSHSLOT,
    &trim::TRIMSLOTS,
];

/// The subcommands whose handlers [`run`] calls, grouped by family.
pub const SUBCOMMANDS: &[&[&ClusterCommand]] = &[
    &[&CLUSTER_EVENTS, &CLUSTER_HELP, &CLUSTER_INFO],
    migration::COMMANDS,
    nodes::COMMANDS,
    shape::COMMANDS,
    slots::COMMANDS,
    transactions::COMMANDS,
];

const ASKING: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "asking",
        arity: 1,
        flags: flags!(Flags: FAST, KEEPS_ASKING),
        acl: flags!(Acl: CONNECTION),
        group: CommandGroup::Cluster,
        since: "3.0.0",
        summary: "Lets the next command use a hash slot that is being imported.",
        complexity: "O(1)",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(asking),
};

const CLUSTER: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "cluster",
        arity: -2,
        group: CommandGroup::Cluster,
        since: "3.0.0",
        summary: "Groups the subcommands for the cluster.",
        complexity: "Depends on the subcommand",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Container,
};

const CLUSTER_EVENTS: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|events",
        arity: 2,
        flags: flags!(Flags: LOADING, STALE),
        group: CommandGroup::Cluster,
        since: "8.8.0",
        summary: "Returns the latest changes of the cluster that this node has seen, as JSON.",
        complexity: "O(1)",
        tips: &["nondeterministic_output"],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: reads(|call| {
        call.reply.bulk(&holdfast_cluster::events::to_json(call.cluster));
        Ok(ClusterReply::Answered)
    }),
};

const CLUSTER_HELP: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|help",
        arity: 2,
        flags: flags!(Flags: LOADING, STALE),
        group: CommandGroup::Cluster,
        since: "5.0.0",
        summary: "Lists the subcommands of CLUSTER.",
        complexity: "O(1)",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: reads(show::help),
};

const CLUSTER_INFO: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|info",
        arity: 2,
        flags: flags!(Flags: LOADING, STALE),
        group: CommandGroup::Cluster,
        since: "3.0.0",
        summary: "Returns the state of the cluster as this node sees it.",
        complexity: "O(1)",
        tips: &["nondeterministic_output"],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: reads(show::info),
};

const READONLY: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "readonly",
        arity: 1,
        flags: flags!(Flags: LOADING, STALE, FAST),
        acl: flags!(Acl: CONNECTION),
        group: CommandGroup::Cluster,
        since: "3.0.0",
        summary: "Lets this connection read from a replica.",
        complexity: "O(1)",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(|call, _| set_readonly(call, true)),
};

const READWRITE: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "readwrite",
        arity: 1,
        flags: flags!(Flags: LOADING, STALE, FAST),
        acl: flags!(Acl: CONNECTION),
        group: CommandGroup::Cluster,
        since: "3.0.0",
        summary: "Sends this connection's reads to the primary again.",
        complexity: "O(1)",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(|call, _| set_readonly(call, false)),
};

/// Returns the error for when cluster mode is disabled.
fn off() -> ServerError {
    ServerError::new("ERR This instance has cluster support disabled")
}

fn asking(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    call.visible_cluster().ok_or_else(off)?;
    call.session.asking = true;
    call.ok()
}

fn set_readonly(call: &mut Call<'_, '_>, on: bool) -> ServerResult {
    // Outside a cluster, a replica redirects only clients that have asked for it.
    if !call.session.client.follows_redirects() {
        call.visible_cluster().ok_or_else(off)?;
    }
    call.session.readonly = on;
    call.session.client.set_flag(flag::READONLY, on);
    call.ok()
}
