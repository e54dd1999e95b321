//! CLUSTER subcommands about nodes.

use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, CommandGroup, Deprecated, Spec};

use super::job::{ClusterCommand, changes, joins, reads};
use super::{admin, show};

/// The commands declared in this module.
pub const COMMANDS: &[&ClusterCommand] = &[
    &CLUSTER_BUMPEPOCH,
    &CLUSTER_COUNT_FAILURE_REPORTS,
    &CLUSTER_FAILOVER,
    &CLUSTER_FORGET,
    &CLUSTER_LINKS,
    &CLUSTER_MEET,
    &CLUSTER_MYID,
    &CLUSTER_MYSHARDID,
    &CLUSTER_NODES,
    &CLUSTER_REPLICAS,
    &CLUSTER_REPLICATE,
    &CLUSTER_RESET,
    &CLUSTER_SAVECONFIG,
    &CLUSTER_SET_CONFIG_EPOCH,
    &CLUSTER_SLAVES,
];

/// Returns `true` for the subcommands with which an operator repairs a cluster that is down. Their replies reveal no data.
/// They must not wait for replicas, which may be the nodes that are missing.
pub fn is_repair(spec: &Spec) -> bool {
    [CLUSTER_FAILOVER.spec, CLUSTER_MEET.spec]
        .iter()
        .any(|repair| repair.name == spec.name)
}

const CLUSTER_BUMPEPOCH: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|bumpepoch",
        arity: 2,
        flags: flags!(Flags: ADMIN, STALE, NO_ASYNC_LOADING),
        group: CommandGroup::Cluster,
        since: "3.0.0",
        summary: "Raises the configuration epoch of this node.",
        complexity: "O(1)",
        tips: &["nondeterministic_output"],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: changes(admin::bump_epoch),
};

const CLUSTER_COUNT_FAILURE_REPORTS: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|count-failure-reports",
        arity: 3,
        flags: flags!(Flags: ADMIN, LOADING, STALE),
        group: CommandGroup::Cluster,
        since: "3.0.0",
        summary: "Counts the reports that a node has failed.",
        complexity: "O(N), N: reports",
        tips: &["nondeterministic_output"],
        args: &[Arg::string("node-id")],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: reads(show::count_failure_reports),
};

const CLUSTER_FAILOVER: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|failover",
        arity: -2,
        flags: flags!(Flags: ADMIN, STALE, NO_ASYNC_LOADING),
        group: CommandGroup::Cluster,
        since: "3.0.0",
        summary: "Makes this replica the primary of its shard.",
        complexity: "O(1)",
        args: &[Arg::one_of(
            "options",
            &[Arg::word("force", "FORCE"), Arg::word("takeover", "TAKEOVER")],
        )
        .opt()],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: changes(admin::failover),
};

const CLUSTER_FORGET: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|forget",
        arity: 3,
        flags: flags!(Flags: ADMIN, STALE, NO_ASYNC_LOADING),
        group: CommandGroup::Cluster,
        since: "3.0.0",
        summary: "Removes a node from the nodes that this one knows.",
        complexity: "O(1)",
        args: &[Arg::string("node-id")],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: changes(admin::forget),
};

const CLUSTER_LINKS: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|links",
        arity: 2,
        flags: flags!(Flags: LOADING, STALE),
        group: CommandGroup::Cluster,
        since: "7.0.0",
        summary: "Lists the links to the other nodes.",
        complexity: "O(N), N: nodes",
        tips: &["nondeterministic_output"],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: reads(show::links),
};

const CLUSTER_MEET: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|meet",
        arity: -4,
        flags: flags!(Flags: ADMIN, STALE, NO_ASYNC_LOADING),
        group: CommandGroup::Cluster,
        since: "3.0.0",
        summary: "Makes another node known to this one.",
        complexity: "O(1)",
        args: &[
            Arg::string("ip"),
            Arg::integer("port"),
            Arg::integer("cluster_bus_port").opt().since("4.0.0"),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: joins(admin::meet),
};

const CLUSTER_MYID: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|myid",
        arity: 2,
        flags: flags!(Flags: LOADING, STALE),
        group: CommandGroup::Cluster,
        since: "3.0.0",
        summary: "Returns the id of this node.",
        complexity: "O(1)",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: reads(show::my_id),
};

const CLUSTER_MYSHARDID: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|myshardid",
        arity: 2,
        flags: flags!(Flags: LOADING, STALE),
        group: CommandGroup::Cluster,
        since: "7.2.0",
        summary: "Returns the id of this node's shard.",
        complexity: "O(1)",
        tips: &["nondeterministic_output"],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: reads(show::my_shard_id),
};

const CLUSTER_NODES: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|nodes",
        arity: 2,
        flags: flags!(Flags: LOADING, STALE),
        group: CommandGroup::Cluster,
        since: "3.0.0",
        summary: "Lists the nodes in the form of the nodes file.",
        complexity: "O(N), N: nodes",
        tips: &["nondeterministic_output"],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: reads(show::nodes),
};

const CLUSTER_REPLICAS: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|replicas",
        arity: 3,
        flags: flags!(Flags: ADMIN, LOADING, STALE),
        group: CommandGroup::Cluster,
        since: "5.0.0",
        summary: "Lists the replicas of a primary.",
        complexity: "O(N), N: replicas",
        tips: &["nondeterministic_output"],
        args: &[Arg::string("node-id")],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: reads(show::replicas),
};

const CLUSTER_REPLICATE: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|replicate",
        arity: -3,
        flags: flags!(Flags: ADMIN, STALE, NO_ASYNC_LOADING),
        group: CommandGroup::Cluster,
        since: "3.0.0",
        summary: "Makes this node a replica of another, or an empty primary with NO ONE.",
        complexity: "O(1)",
        args: &[Arg::string("node-id")],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: changes(admin::replicate),
};

const CLUSTER_RESET: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|reset",
        arity: -2,
        flags: flags!(Flags: ADMIN, NOSCRIPT, STALE),
        group: CommandGroup::Cluster,
        since: "3.0.0",
        summary: "Makes this node forget its cluster.",
        complexity: "O(N), N: nodes; keys, if it was a primary",
        args: &[Arg::one_of(
            "hard_soft",
            &[Arg::word("hard", "HARD"), Arg::word("soft", "SOFT")],
        )
        .opt()],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: changes(admin::reset),
};

const CLUSTER_SAVECONFIG: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|saveconfig",
        arity: 2,
        flags: flags!(Flags: ADMIN, STALE, NO_ASYNC_LOADING),
        group: CommandGroup::Cluster,
        since: "3.0.0",
        summary: "Writes the nodes file.",
        complexity: "O(1)",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: changes(admin::save_config),
};

const CLUSTER_SET_CONFIG_EPOCH: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|set-config-epoch",
        arity: 3,
        flags: flags!(Flags: ADMIN, STALE, NO_ASYNC_LOADING),
        group: CommandGroup::Cluster,
        since: "3.0.0",
        summary: "Sets the configuration epoch of a new node.",
        complexity: "O(1)",
        args: &[Arg::integer("config-epoch")],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: changes(admin::set_config_epoch),
};

const CLUSTER_SLAVES: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|slaves",
        arity: 3,
        flags: flags!(Flags: ADMIN, LOADING, STALE),
        group: CommandGroup::Cluster,
        since: "3.0.0",
        summary: "Lists the replicas of a primary.",
        complexity: "O(N), N: replicas",
        tips: &["nondeterministic_output"],
        args: &[Arg::string("node-id")],
        deprecated: Some(Deprecated {
            since: "5.0.0",
            replaced_by: "CLUSTER REPLICAS",
        }),
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: reads(show::replicas),
};
