//! The subcommands that inspect the cluster: INFO, NODES, SLOTS, SHARDS, REPLICAS, LINKS, MYID and others. The output
//! formats match Redis 7.0.15 and 7.2.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use holdfast_cluster::plane::PeerStatus;
use holdfast_cluster_state::state::{Node, NodeGroup};
use holdfast_cluster_state::{NodeGroupId, NodeId, SlotSet};
use holdfast_config::EndpointType;
use holdfast_engine::routing::endpoint;

use super::super::ServerError;
use super::job::{ClusterCall, ClusterReply};

type Outcome = Result<ClusterReply, ServerError>;

impl ClusterCall<'_, '_> {
    fn peer(&self, node: NodeId) -> PeerStatus {
        if node == self.view.me {
            let is_whole = || self.server.replication.follower.is_whole();
            return PeerStatus {
                lacks_data: self.cluster.plane().peer(node).lacks_data && !is_whole(),
                linked: true,
                offset: self.server.engine.log.end_offset(),
                ..PeerStatus::default()
            };
        }
        self.cluster.plane().peer(node)
    }

    fn node_group_of(&self, node: &Node) -> Option<&NodeGroup> {
        self.view.state.node_groups.get(&node.node_group)
    }
}

/// CLUSTER MYID
pub fn my_id(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let me = ask.view.me;
    ask.reply.bulk(me.as_str().as_bytes());
    Ok(ClusterReply::Answered)
}

/// CLUSTER MYSHARDID
pub fn my_shard_id(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let node_group = ask.view.my_node_group().map(|node_group| node_group.id);
    let node_group = node_group.ok_or_else(|| ServerError::new("ERR this node has no shard yet"))?;
    ask.reply.bulk(node_group.as_str().as_bytes());
    Ok(ClusterReply::Answered)
}

/// Handles `CLUSTER COUNT-FAILURE-REPORTS node-id`. Replies with 1 if the node has failed, and 0 otherwise. Nodes send
/// no failure reports, because the Raft leader detects failures directly.
pub fn count_failure_reports(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let node = ask.known_node(ask.args.get(2))?.id;
    let failed = ask.peer(node).failed;
    ask.reply.int(i64::from(failed));
    Ok(ClusterReply::Answered)
}

/// CLUSTER INFO
pub fn info(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let mut out = Vec::new();
    for line in crate::info::cluster_info(ask.cluster, &ask.server.engine.config, &ask.view) {
        line.write(&mut out);
    }
    ask.reply.verbatim("txt", &out);
    Ok(ClusterReply::Answered)
}

/// CLUSTER NODES
pub fn nodes(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let slots = ask.view.state.slots_by_node_group();
    let mut out = String::new();
    for node in ask.view.state.nodes.values() {
        out.push_str(&node_line(ask, node, &slots));
        out.push('\n');
    }
    ask.reply.verbatim("txt", out.as_bytes());
    Ok(ClusterReply::Answered)
}

/// Formats one line of CLUSTER NODES: `id ip:port@bus-port[,hostname] flags primary ping pong epoch link slots...`
fn node_line(ask: &ClusterCall<'_, '_>, node: &Node, slots: &BTreeMap<NodeGroupId, SlotSet>) -> String {
    let (id, at) = (&node.id, &ask.network.endpoint_of(node));
    let (peer, is_me) = (ask.peer(*id), *id == ask.view.me);
    let node_group = ask.node_group_of(node);
    let primary = node_group
        .map(|node_group| node_group.primary)
        .filter(|primary| primary != id);
    let mut line = format!(
        "{id} {}:{}@{}",
        at.ip,
        endpoint::port(at, ask.network.tls),
        at.bus_port
    );
    if !at.hostname.is_empty() {
        let _always = write!(line, ",{}", at.hostname);
    }
    let mut flags = Vec::new();
    if is_me {
        flags.push("myself");
    }
    flags.push(if primary.is_some() { "slave" } else { "master" });
    if peer.failed {
        flags.push("fail");
    } else if peer.suspected {
        flags.push("fail?");
    }
    if at.ip.is_empty() && !is_me {
        flags.push("noaddr");
    }
    let has_announced = node.profile.declines_promotion && !node.endpoint.placement.is_stopping;
    if has_announced || (is_me && ask.server.engine.config.cluster_replica_no_failover()) {
        flags.push("nofailover");
    }
    let _always = write!(
        line,
        " {} {} 0 {} {} {}",
        flags.join(","),
        primary.map_or("-".to_owned(), |primary| primary.to_string()),
        peer.last_contact_ms,
        node_group.map_or(0, |node_group| node_group.epoch),
        if peer.linked { "connected" } else { "disconnected" },
    );
    if primary.is_some() {
        return line;
    }
    for (first, last) in slots
        .get(&node.node_group)
        .map(SlotSet::ranges)
        .unwrap_or_default()
    {
        let _always = if first == last {
            write!(line, " {first}")
        } else {
            write!(line, " {first}-{last}")
        };
    }
    if is_me {
        for mark in marks(ask, node) {
            line.push_str(&mark);
        }
    }
    line
}

/// Returns the ` [slot->-target]` and ` [slot-<-source]` markers for this node's migrating and importing slots.
fn marks(ask: &ClusterCall<'_, '_>, me: &Node) -> Vec<String> {
    let state = &ask.view.state;
    let primary = |node_group: NodeGroupId| {
        state
            .node_groups
            .get(&node_group)
            .map(|node_group| node_group.primary)
    };
    let mut marks = Vec::new();
    for (slot, open) in &state.open_slots {
        let owner = state.owner(*slot).map(|node_group| node_group.id);
        if owner == Some(me.node_group)
            && let Some(target) = open.migrating_to.and_then(primary)
        {
            marks.push(format!(" [{slot}->-{target}]"));
        }
        if open.importers.contains(&me.node_group)
            && let Some(source) = owner.and_then(primary).or(Some(me.id))
        {
            marks.push(format!(" [{slot}-<-{source}]"));
        }
    }
    marks
}

/// CLUSTER REPLICAS node-id, CLUSTER SLAVES node-id
pub fn replicas(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let node = ask.known_node(ask.args.get(2))?;
    let node_group = ask
        .node_group_of(node)
        .filter(|node_group| node_group.primary == node.id);
    let node_group = node_group.ok_or_else(|| ServerError::new("ERR The specified node is not a master"))?;
    let none = BTreeMap::new();
    let lines: Vec<String> = node_group
        .replicas
        .iter()
        .filter_map(|id| ask.view.state.nodes.get(id))
        .map(|node| node_line(ask, node, &none))
        .collect();
    ask.reply.array(lines.len());
    for line in lines {
        ask.reply.bulk(line.as_bytes());
    }
    Ok(ClusterReply::Answered)
}

/// Handles CLUSTER SLOTS. Lists each slot range with its primary and the replicas that can serve reads.
pub fn slots(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let preferred: EndpointType = endpoint::preferred(&ask.server.engine.config);
    let state = std::sync::Arc::clone(&ask.view.state);
    let mut ranges: Vec<(u16, u16, NodeGroupId)> = Vec::new();
    for (node_group, slots) in state.slots_by_node_group() {
        ranges.extend(
            slots
                .ranges()
                .into_iter()
                .map(|(first, last)| (first, last, node_group)),
        );
    }
    ranges.sort_unstable_by_key(|(first, ..)| *first);
    ask.reply.array(ranges.len());
    for (first, last, node_group) in ranges {
        let members: Vec<&Node> = state
            .node_groups
            .get(&node_group)
            .map(|node_group| {
                let is_readable = |id: &NodeId| {
                    let peer = ask.peer(*id);
                    *id == node_group.primary || !(peer.failed || peer.lacks_data)
                };
                let members = node_group.members().filter(is_readable);
                members.filter_map(|id| state.nodes.get(&id)).collect()
            })
            .unwrap_or_default();
        ask.reply.array(2 + members.len());
        ask.reply.int(i64::from(first));
        ask.reply.int(i64::from(last));
        for node in members {
            endpoint::show(ask.reply, node, preferred, ask.network);
        }
    }
    Ok(ClusterReply::Answered)
}

/// CLUSTER SHARDS
pub fn shards(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let state = std::sync::Arc::clone(&ask.view.state);
    let slots = state.slots_by_node_group();
    ask.reply.array(state.node_groups.len());
    for node_group in state.node_groups.values() {
        let ranges = slots.get(&node_group.id).map(SlotSet::ranges).unwrap_or_default();
        ask.reply.map(2);
        ask.reply.bulk(b"slots");
        ask.reply.array(2 * ranges.len());
        for (first, last) in ranges {
            ask.reply.int(i64::from(first));
            ask.reply.int(i64::from(last));
        }
        let nodes: Vec<&Node> = node_group
            .members()
            .filter_map(|id| state.nodes.get(&id))
            .collect();
        ask.reply.bulk(b"nodes");
        ask.reply.array(nodes.len());
        for node in nodes {
            shard_node(ask, node, node_group.primary == node.id);
        }
    }
    Ok(ClusterReply::Answered)
}

fn shard_node(ask: &mut ClusterCall<'_, '_>, node: &Node, is_primary: bool) {
    let preferred = endpoint::preferred(&ask.server.engine.config);
    let peer = ask.peer(node.id);
    let at = &ask.network.endpoint_of(node);
    let ports = [("port", at.port), ("tls-port", at.tls_port)];
    let ports: Vec<(&str, u16)> = ports.into_iter().filter(|(_, port)| *port != 0).collect();
    let hostname = !at.hostname.is_empty();
    let reply = &mut *ask.reply;
    reply.map(6 + ports.len() + usize::from(hostname) + usize::from(!node.zone().is_empty()));
    reply.bulk(b"id");
    reply.bulk(node.id.as_str().as_bytes());
    for (name, port) in ports {
        reply.bulk(name.as_bytes());
        reply.int(i64::from(port));
    }
    reply.bulk(b"ip");
    reply.bulk(at.ip.as_bytes());
    reply.bulk(b"endpoint");
    match preferred {
        EndpointType::Ip | EndpointType::Hostname => reply.bulk(endpoint::host(at, preferred).as_bytes()),
        EndpointType::Unknown => reply.null(),
    }
    if hostname {
        reply.bulk(b"hostname");
        reply.bulk(at.hostname.as_bytes());
    }
    reply.bulk(b"role");
    reply.bulk(if is_primary { b"master" } else { b"replica" });
    reply.bulk(b"replication-offset");
    reply.int(peer.offset as i64);
    reply.bulk(b"health");
    reply.bulk(match (peer.failed, peer.lacks_data) {
        (true, _) => &b"fail"[..],
        (false, true) => b"loading",
        (false, false) => b"online",
    });
    if !node.zone().is_empty() {
        reply.bulk(b"availability-zone");
        reply.bulk(node.zone().as_bytes());
    }
}

/// CLUSTER LINKS
pub fn links(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let links = ask.cluster.plane().links();
    ask.reply.array(links.len());
    for link in links {
        let reply = &mut *ask.reply;
        reply.map(6);
        reply.bulk(b"direction");
        reply.bulk(if link.inbound { b"from" } else { b"to" });
        reply.bulk(b"node");
        reply.bulk(link.node.as_str().as_bytes());
        reply.bulk(b"create-time");
        reply.int(link.created_ms);
        reply.bulk(b"events");
        reply.bulk(if link.inbound { b"r" } else { b"rw" });
        reply.bulk(b"send-buffer-allocated");
        reply.int(link.queued_bytes as i64);
        reply.bulk(b"send-buffer-used");
        reply.int(link.queued_bytes as i64);
    }
    Ok(ClusterReply::Answered)
}

const HELP: &[(&str, &str)] = &[
    ("ADDSLOTS <slot> [<slot> ...]", "Gives hash slots to this node."),
    (
        "ADDSLOTSRANGE <first> <last> [<first> <last> ...]",
        "Gives ranges of hash slots to this node.",
    ),
    (
        "BUMPEPOCH",
        "Returns this node's configuration epoch without incrementing it.",
    ),
    ("CANCELSLOTMIGRATIONS", "Cancels this node's outgoing migrations."),
    ("COUNT-FAILURE-REPORTS <node-id>", "1 if the node counts as dead."),
    ("COUNTKEYSINSLOT <slot>", "Counts the keys of a hash slot here."),
    (
        "DECIDE <id> (COMMIT|ABORT)",
        "Ends a prepared transaction whose coordinator is lost for good.",
    ),
    (
        "DELSLOTS <slot> [<slot> ...]",
        "Unassigns hash slots from their owners.",
    ),
    (
        "DELSLOTSRANGE <first> <last> [<first> <last> ...]",
        "Unassigns ranges of hash slots from their owners.",
    ),
    (
        "DRAIN (<node-id> [...]|CANCEL) [DRYRUN]",
        "Moves everything off nodes, and removes them.",
    ),
    ("EVENTS", "The latest changes of the cluster, as JSON."),
    (
        "FAILOVER [FORCE|TAKEOVER]",
        "Makes this replica the primary of its shard. TAKEOVER also recovers from a lost majority.",
    ),
    (
        "FLUSHSLOT <slot> [ASYNC|SYNC]",
        "Deletes the keys of a hash slot here.",
    ),
    ("FLUSHSLOTS", "Takes all hash slots from this node."),
    ("FORGET <node-id>", "Makes a node leave the cluster."),
    ("GETKEYSINSLOT <slot> <count>", "Lists keys of a hash slot here."),
    (
        "GETSLOTMIGRATIONS",
        "Lists the migrations that involve this node.",
    ),
    ("INFO", "The state of the cluster as this node sees it."),
    ("KEYSLOT <key>", "The hash slot of a key."),
    ("LINKS", "The connections to other nodes."),
    (
        "MEET <ip> <port> [<bus-port>]",
        "Joins this node's cluster and another node.",
    ),
    (
        "MIGRATESLOTS SLOTSRANGE <first> <last> [<first> <last> ...] NODE <node-id> [...]",
        "Moves hash slots with their keys to other nodes.",
    ),
    (
        "MIGRATION (IMPORT <first> <last> [...]|CANCEL (ID <id>|ALL)|STATUS (ID <id>|ALL))",
        "Starts, cancels or reports on a migration of hash slots to this node.",
    ),
    ("MYID", "The name of this node."),
    ("MYSHARDID", "The name of this node's shard."),
    (
        "NODES",
        "The nodes: id, address, flags, primary, ping, pong, epoch, link, hash slots.",
    ),
    ("REBALANCE [DRYRUN]", "Evens out the data of the shards."),
    (
        "REPLACE <old-id> <new-id> [DRYRUN]",
        "Gives the place of a node to an empty node.",
    ),
    ("REPLICAS <node-id>", "The replicas of a primary."),
    (
        "REPLICATE (<node-id>|NO ONE)",
        "Makes this node a replica, or an empty primary.",
    ),
    ("RESET [HARD|SOFT]", "Makes this node forget its cluster."),
    (
        "SAVECONFIG",
        "Fails unless the cluster state is on the disk, where each change is written.",
    ),
    (
        "SET-CONFIG-EPOCH <epoch>",
        "Accepted; epochs are given by the cluster.",
    ),
    (
        "SETSLOT <slot> (IMPORTING <node-id>|MIGRATING <node-id>|STABLE|NODE <node-id>) [TIMEOUT <ms>]",
        "Sets the owner or migration state of a hash slot.",
    ),
    (
        "SHAPE ([SHARDS <n>|auto] [MIN-SHARDS <n>] [REPLICAS <n>]|OFF|PAUSE|RESUME) [DRYRUN]",
        "States the shape that the cluster keeps.",
    ),
    ("SHARDS", "The shards with their nodes and hash slots."),
    (
        "SLOT-STATS (SLOTSRANGE <first> <last>|ORDERBY <metric> [LIMIT <n>] [ASC|DESC])",
        "Usage statistics for this node's hash slots.",
    ),
    ("SLOTS", "The ranges of hash slots with their nodes."),
    ("STATUS", "The nodes, shards, remaining steps and risks, as JSON."),
    (
        "TRANSACTIONS",
        "The transactions over several shards that have not ended here.",
    ),
    (
        "WAITS",
        "The keys for which requests have waited, with the time in ms.",
    ),
];

/// CLUSTER HELP
pub fn help(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    super::super::help_lines(ask.reply, "CLUSTER", HELP);
    Ok(ClusterReply::Answered)
}
