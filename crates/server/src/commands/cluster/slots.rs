//! CLUSTER subcommands about hash slots.

use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, CommandGroup, DatabaseArgs, Deprecated, Spec};

use super::job::{ClusterCommand, changes, reads};
use super::{admin, keys, setslot, show};
use crate::commands::{Action, ServerCommand};

/// The commands declared in this module.
pub const COMMANDS: &[&ClusterCommand] = &[
    &CLUSTER_ADDSLOTS,
    &CLUSTER_ADDSLOTSRANGE,
    &CLUSTER_COUNTKEYSINSLOT,
    &CLUSTER_DELSLOTS,
    &CLUSTER_DELSLOTSRANGE,
    &CLUSTER_FLUSHSLOTS,
    &CLUSTER_GETKEYSINSLOT,
    &CLUSTER_KEYSLOT,
    &CLUSTER_SETSLOT,
    &CLUSTER_SHARDS,
    &CLUSTER_SLOTS,
    &CLUSTER_SLOT_STATS,
];

const CLUSTER_ADDSLOTS: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|addslots",
        arity: -3,
        flags: flags!(Flags: ADMIN, STALE, NO_ASYNC_LOADING),
        group: CommandGroup::Cluster,
        since: "3.0.0",
        summary: "Gives hash slots to this node.",
        complexity: "O(N), N: slots given",
        args: &[Arg::integer("slot").multi()],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: changes(admin::add_slots),
};

const CLUSTER_ADDSLOTSRANGE: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|addslotsrange",
        arity: -4,
        flags: flags!(Flags: ADMIN, STALE, NO_ASYNC_LOADING),
        group: CommandGroup::Cluster,
        since: "7.0.0",
        summary: "Gives ranges of hash slots to this node.",
        complexity: "O(N), N: slots in the ranges",
        args: &[Arg::block(
            "start-slot_end-slot",
            &[Arg::integer("start-slot"), Arg::integer("end-slot")],
        )
        .multi()],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: changes(admin::add_slots_range),
};

const CLUSTER_COUNTKEYSINSLOT: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|countkeysinslot",
        arity: 3,
        flags: flags!(Flags: STALE),
        group: CommandGroup::Cluster,
        since: "3.0.0",
        summary: "Counts the keys of a hash slot.",
        complexity: "O(1)",
        args: &[Arg::integer("slot")],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: reads(keys::count_keys),
};

const CLUSTER_DELSLOTS: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|delslots",
        arity: -3,
        flags: flags!(Flags: ADMIN, STALE, NO_ASYNC_LOADING),
        group: CommandGroup::Cluster,
        since: "3.0.0",
        summary: "Takes hash slots from this node.",
        complexity: "O(N), N: slots given",
        args: &[Arg::integer("slot").multi()],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: changes(admin::delete_slots),
};

const CLUSTER_DELSLOTSRANGE: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|delslotsrange",
        arity: -4,
        flags: flags!(Flags: ADMIN, STALE, NO_ASYNC_LOADING),
        group: CommandGroup::Cluster,
        since: "7.0.0",
        summary: "Takes ranges of hash slots from this node.",
        complexity: "O(N), N: slots in the ranges",
        args: &[Arg::block(
            "start-slot_end-slot",
            &[Arg::integer("start-slot"), Arg::integer("end-slot")],
        )
        .multi()],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: changes(admin::delete_slots_range),
};

pub(super) const CLUSTER_FLUSHSLOT: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "cluster|flushslot",
        arity: -3,
        flags: flags!(Flags: WRITE, ADMIN, NO_ASYNC_LOADING, ALL_STRIPES),
        acl: flags!(Acl: KEYSPACE),
        databases: DatabaseArgs::All,
        group: CommandGroup::Cluster,
        since: "9.0.0",
        summary: "Deletes this node's keys in a hash slot.",
        complexity: "O(N) in the number of keys of the slot's stripe",
        args: &[
            Arg::integer("slot"),
            Arg::one_of(
                "flush-type",
                &[Arg::word("async", "ASYNC"), Arg::word("sync", "SYNC")],
            )
            .opt(),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(keys::flush_slot),
};

const CLUSTER_FLUSHSLOTS: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|flushslots",
        arity: 2,
        flags: flags!(Flags: ADMIN, STALE, NO_ASYNC_LOADING),
        group: CommandGroup::Cluster,
        since: "3.0.0",
        summary: "Takes all hash slots from this node.",
        complexity: "O(N), N: slots of this node",
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: changes(admin::flush_slots),
};

const CLUSTER_GETKEYSINSLOT: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|getkeysinslot",
        arity: 4,
        flags: flags!(Flags: STALE),
        group: CommandGroup::Cluster,
        since: "3.0.0",
        summary: "Returns keys of a hash slot.",
        complexity: "O(N), N: keys returned",
        tips: &["nondeterministic_output"],
        args: &[Arg::integer("slot"), Arg::integer("count")],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: reads(keys::get_keys),
};

const CLUSTER_KEYSLOT: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|keyslot",
        arity: 3,
        flags: flags!(Flags: LOADING, STALE),
        group: CommandGroup::Cluster,
        since: "3.0.0",
        summary: "Returns the hash slot of a key.",
        complexity: "O(N), N: bytes of the key",
        args: &[Arg::string("key")],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: reads(keys::key_slot),
};

const CLUSTER_SETSLOT: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|setslot",
        arity: -4,
        flags: flags!(Flags: ADMIN, STALE, NO_ASYNC_LOADING),
        group: CommandGroup::Cluster,
        since: "3.0.0",
        summary: "Sets the owner or migration state of a hash slot.",
        complexity: "O(1)",
        args: &[
            Arg::integer("slot"),
            Arg::one_of(
                "subcommand",
                &[
                    Arg::string("node-id").token("IMPORTING"),
                    Arg::string("node-id").token("MIGRATING"),
                    Arg::string("node-id").token("NODE"),
                    Arg::word("stable", "STABLE"),
                ],
            ),
            Arg::integer("timeout").token("TIMEOUT").opt().since("8.0.0"),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: changes(setslot::set_slot),
};

const CLUSTER_SHARDS: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|shards",
        arity: 2,
        flags: flags!(Flags: LOADING, STALE),
        group: CommandGroup::Cluster,
        since: "7.0.0",
        summary: "Lists the shards with their nodes and hash slots.",
        complexity: "O(N), N: nodes",
        tips: &["nondeterministic_output"],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: reads(show::shards),
};

const CLUSTER_SLOTS: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|slots",
        arity: 2,
        flags: flags!(Flags: LOADING, STALE),
        group: CommandGroup::Cluster,
        since: "3.0.0",
        summary: "Lists the ranges of hash slots with their nodes.",
        complexity: "O(N), N: nodes",
        tips: &["nondeterministic_output"],
        deprecated: Some(Deprecated {
            since: "7.0.0",
            replaced_by: "CLUSTER SHARDS",
        }),
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: reads(show::slots),
};

const CLUSTER_SLOT_STATS: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|slot-stats",
        arity: -4,
        flags: flags!(Flags: LOADING, STALE),
        group: CommandGroup::Cluster,
        since: "8.0.0",
        summary: "Reports usage statistics for this node's hash slots.",
        complexity: "O(N), N: keys; O(S log S) for ORDERBY, S: slots of this node",
        tips: &["nondeterministic_output", "request_policy:all_shards"],
        args: &[Arg::one_of(
            "filter",
            &[
                Arg::block(
                    "slotsrange",
                    &[Arg::integer("start-slot"), Arg::integer("end-slot")],
                )
                .token("SLOTSRANGE"),
                Arg::block(
                    "orderby",
                    &[
                        Arg::string("metric"),
                        Arg::integer("limit").token("LIMIT").opt(),
                        Arg::one_of("order", &[Arg::word("asc", "ASC"), Arg::word("desc", "DESC")]).opt(),
                    ],
                )
                .token("ORDERBY"),
            ],
        )],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: reads(keys::slot_stats),
};
