//! CLUSTER STATUS, SHAPE, DRAIN, REPLACE and REBALANCE (docs/guide/cluster-shape.md). They reply with JSON.
//!
//! Must not know: how the steps are chosen or performed.

use std::ops::RangeInclusive;
use std::sync::Arc;

use holdfast_cluster::shape::{self, ShapeChange, ShapeRequest};
use holdfast_cluster_state::NodeId;
use holdfast_cluster_state::state::DepartureCause;
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, CommandGroup, Spec};

use super::admin::{Outcome, error, text};
use super::job::{ClusterCall, ClusterCommand, ClusterReply, changes, reads};
use crate::commands::ServerError;

pub(super) const COMMANDS: &[&ClusterCommand] = &[
    &CLUSTER_DRAIN,
    &CLUSTER_REBALANCE,
    &CLUSTER_REPLACE,
    &CLUSTER_SHAPE,
    &CLUSTER_STATUS,
];

const SHARDS: RangeInclusive<usize> = 1..=1000;
const REPLICAS: RangeInclusive<usize> = 0..=100;
const DRYRUN: Arg = Arg::word("dryrun", "DRYRUN").opt();
const REQUEST: Spec = Spec {
    flags: flags!(Flags: ADMIN, NOSCRIPT, STALE),
    group: CommandGroup::Cluster,
    since: "8.8.0",
    complexity: "O(N), N: keys, which the primaries measure in the background",
    tips: &["nondeterministic_output"],
    ..Spec::DEFAULT
};

const CLUSTER_DRAIN: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|drain",
        arity: -3,
        summary: "Moves the slots, copies and votes of nodes elsewhere, and removes the nodes.",
        args: &[
            Arg::one_of(
                "nodes",
                &[Arg::string("node-id").multi(), Arg::word("cancel", "CANCEL")],
            ),
            DRYRUN,
        ],
        ..REQUEST
    },
    cost: Cost::Global,
    run: changes(|ask| submit(ask, |words| drain(ask, words))),
};

const CLUSTER_REBALANCE: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|rebalance",
        arity: -2,
        summary: "Moves slots until the shards have the same amount of data.",
        args: &[DRYRUN],
        ..REQUEST
    },
    cost: Cost::Global,
    run: changes(|ask| submit(ask, rebalance)),
};

const CLUSTER_REPLACE: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|replace",
        arity: -4,
        summary: "Gives the place of a node to an empty node, and removes the old one.",
        args: &[Arg::string("old-id"), Arg::string("new-id"), DRYRUN],
        ..REQUEST
    },
    cost: Cost::Global,
    run: changes(|ask| submit(ask, |words| replace(ask, words))),
};

const CLUSTER_SHAPE: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|shape",
        arity: -3,
        summary: "States the shards and replicas that the cluster keeps automatically.",
        args: &[
            Arg::one_of(
                "change",
                &[
                    Arg::block(
                        "shape",
                        &[
                            Arg::string("shards").token("SHARDS").opt(),
                            Arg::integer("min-shards").token("MIN-SHARDS").opt(),
                            Arg::integer("replicas").token("REPLICAS").opt(),
                        ],
                    ),
                    Arg::word("off", "OFF"),
                    Arg::word("pause", "PAUSE"),
                    Arg::word("resume", "RESUME"),
                ],
            ),
            DRYRUN,
        ],
        ..REQUEST
    },
    cost: Cost::Global,
    run: changes(|ask| submit(ask, change_shape)),
};

const CLUSTER_STATUS: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|status",
        arity: 2,
        flags: flags!(Flags: NOSCRIPT, LOADING, STALE),
        summary: "Returns the nodes, shards, remaining steps and risks of the cluster as JSON.",
        ..REQUEST
    },
    cost: Cost::Global,
    run: reads(status),
};

type Parsed = Result<ShapeRequest, ServerError>;

fn status(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    if ask.locked.is_some() {
        return Err(error(
            "CLUSTER STATUS asks other nodes, so it cannot run in a transaction",
        ));
    }
    let (cluster, by_tls) = (Arc::clone(ask.cluster), ask.network.tls);
    Ok(ClusterReply::LaterReply(Box::pin(async move {
        Ok(bulk(&shape::status_json(&cluster, by_tls).await?))
    })))
}

/// Submits the request that `parse` reads from the arguments before DRYRUN.
fn submit(ask: &ClusterCall<'_, '_>, parse: impl Fn(&[&[u8]]) -> Parsed) -> Outcome {
    let mut words: Vec<&[u8]> = ask.args.from(2).collect();
    let is_dry_run = words
        .pop_if(|word| word.eq_ignore_ascii_case(b"dryrun"))
        .is_some();
    let (request, cluster) = (parse(&words)?, Arc::clone(ask.cluster));
    Ok(ClusterReply::LaterReply(Box::pin(async move {
        let plan = shape::request(&cluster, &request, is_dry_run).await?;
        Ok(bulk(&shape::plan_json(&plan)))
    })))
}

fn drain(ask: &ClusterCall<'_, '_>, words: &[&[u8]]) -> Parsed {
    match words {
        [] => Err(syntax_error()),
        [word] if word.eq_ignore_ascii_case(b"cancel") => Ok(ShapeRequest::CancelDrains),
        _ => Ok(ShapeRequest::Drain(
            words
                .iter()
                .map(|word| node_id(ask, word))
                .collect::<Result<_, _>>()?,
            DepartureCause::Drain,
        )),
    }
}

fn rebalance(words: &[&[u8]]) -> Parsed {
    words
        .is_empty()
        .then_some(ShapeRequest::Rebalance)
        .ok_or_else(syntax_error)
}

fn replace(ask: &ClusterCall<'_, '_>, words: &[&[u8]]) -> Parsed {
    let [old, new] = words else {
        return Err(syntax_error());
    };
    Ok(ShapeRequest::Replace(node_id(ask, old)?, node_id(ask, new)?))
}

fn change_shape(words: &[&[u8]]) -> Parsed {
    let mut change = ShapeChange::default();
    for pair in words.chunks(2) {
        let name = text(pair[0]).to_ascii_uppercase();
        let number = |word, range: RangeInclusive<usize>| {
            let number = text(word).parse().ok().filter(|number| range.contains(number));
            number.ok_or_else(|| {
                error(format_args!(
                    "{name} must be from {} to {}",
                    range.start(),
                    range.end()
                ))
            })
        };
        match (name.as_str(), pair.get(1)) {
            ("OFF", None) if words.len() == 1 => return Ok(ShapeRequest::Off),
            ("PAUSE" | "RESUME", None) if words.len() == 1 => {
                return Ok(ShapeRequest::Pause(name == "PAUSE"));
            }
            ("SHARDS", Some(word)) if word.eq_ignore_ascii_case(b"auto") => change.shards = Some(None),
            ("SHARDS", Some(word)) => change.shards = Some(Some(number(word, SHARDS)?)),
            ("MIN-SHARDS", Some(word)) => change.min_shards = Some(number(word, SHARDS)?),
            ("REPLICAS", Some(word)) => change.replicas = Some(number(word, REPLICAS)?),
            _ => return Err(syntax_error()),
        }
    }
    Ok(ShapeRequest::Shape(change))
}

/// An ID is checked later, because this node may not have learned of a new member yet.
fn node_id(ask: &ClusterCall<'_, '_>, word: &[u8]) -> Result<NodeId, ServerError> {
    match NodeId::parse(&text(word)) {
        Some(id) => Ok(id),
        None => Ok(ask.known_node(word)?.id),
    }
}

fn syntax_error() -> ServerError {
    error("syntax error. Try CLUSTER HELP.")
}

fn bulk(json: &str) -> Vec<u8> {
    format!("${}\r\n{json}\r\n", json.len()).into_bytes()
}
