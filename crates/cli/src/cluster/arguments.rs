//! The command line of `holdfast cluster`.

use clap::{Args, Subcommand};
use holdfast_backup::RestoreConnection;

const NODE_NAMES: &str = "A NODE is a node's name. It may also be an address, a host name, a machine, or at least \
    the first 8 characters of an ID. 'holdfast cluster status' shows them.";

/// The arguments of the `cluster` subcommand.
#[derive(Debug, Args)]
#[command(after_help = NODE_NAMES, mut_args(|arg| arg.global(true)))]
#[command(mut_arg("timeout", |arg| arg.default_value("60").help("The time to wait for a reply")))]
pub struct ClusterTool {
    #[command(subcommand)]
    pub action: ClusterAction,
    /// Print the result as JSON.
    #[arg(long)]
    pub json: bool,
    #[command(flatten, next_help_heading = "Connection")]
    pub connection: RestoreConnection,
}

#[derive(Debug, Subcommand)]
pub enum ClusterAction {
    /// Show whether clients are served, the nodes, and the work in progress. Exit with code 0 if they are served.
    Status {
        /// First wait until clients are served, all nodes are up, and nothing is left to do. Fail after this long
        /// without work in progress, 600 by default.
        #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "600")]
        wait: Option<u64>,
    },
    /// List the failures, failovers and other changes that this node has seen since its start.
    Events,
    /// State the numbers of shards and replicas that the cluster keeps.
    Shape {
        #[command(flatten)]
        shape: ShapeOptions,
        #[command(flatten)]
        consent: Consent,
    },
    /// Add running, empty nodes.
    Add {
        /// The client addresses of the new nodes.
        #[arg(required = true, value_name = "HOST:PORT")]
        addresses: Vec<String>,
        #[command(flatten)]
        consent: Consent,
    },
    /// Move the slots, copies and votes away from nodes, and remove them.
    #[command(after_help = NODE_NAMES)]
    Drain {
        /// The nodes. The name of a machine stands for all its nodes.
        #[arg(required_unless_present = "cancel", value_name = "NODE")]
        nodes: Vec<String>,
        /// Skip the nodes that are not members, so that a script can be repeated.
        #[arg(long)]
        ignore_missing: bool,
        /// Cancel all drains and replacements instead.
        #[arg(long, conflicts_with_all = ["nodes", "ignore_missing"])]
        cancel: bool,
        #[command(flatten)]
        consent: Consent,
    },
    /// Move slots until the shards hold similar amounts of data.
    Rebalance(Consent),
    /// Make a primary hand its role to a replica, without losing a write.
    #[command(after_help = NODE_NAMES)]
    Failover {
        /// The primary to demote. Nothing happens if it is a replica.
        node: String,
        #[command(flatten)]
        consent: Consent,
    },
    /// Make a replica the primary of its shard, without losing a write.
    #[command(after_help = NODE_NAMES)]
    Promote {
        /// The replica. Nothing happens if it is the primary.
        node: String,
        #[command(flatten)]
        consent: Consent,
    },
    /// Put an empty node in the place of a running or dead one.
    #[command(after_help = NODE_NAMES)]
    Replace {
        /// The node to remove.
        #[arg(value_name = "NODE")]
        old: String,
        /// A spare, or the HOST:PORT of a running, empty node.
        new: String,
        #[command(flatten)]
        consent: Consent,
    },
    /// Check that the nodes can restart with this program's version, one at a time. Exit with code 0 if so.
    UpgradeCheck,
    /// Stop healing, draining and rebalancing. Failovers continue.
    Pause,
    /// End a pause.
    Resume(Consent),
}

#[derive(Debug, Args)]
#[group(required = true)]
pub struct ShapeOptions {
    /// The number of shards, or "auto" for as many as the nodes allow.
    #[arg(long, value_name = "N|auto")]
    pub shards: Option<String>,
    /// With "auto", the lowest number of shards that a drain may leave.
    #[arg(long, value_name = "N")]
    pub min_shards: Option<u16>,
    /// The number of replicas of each shard.
    #[arg(long, value_name = "N")]
    pub replicas: Option<u16>,
    /// Keep no shape, for example because another tool manages the cluster.
    #[arg(long, conflicts_with_all = ["shards", "min_shards", "replicas"])]
    pub off: bool,
}

#[derive(Debug, Args)]
pub struct Consent {
    /// Do not ask for confirmation.
    #[arg(long, short)]
    pub yes: bool,
    /// Only show the plan.
    #[arg(long)]
    pub dry_run: bool,
    /// Exit once the cluster has accepted the change.
    #[arg(long)]
    pub no_wait: bool,
}
