//! Converts entries, cluster state and node metadata to and from protobuf. All input from the network or disk is
//! validated here, so other modules see only valid identifiers and ranges.
//!
//! Must not know: the source or destination of the bytes.

mod entry;
mod intent;
mod state;

use holdfast_cluster_state::election::{DataPlaneReport, DataSource};
use holdfast_cluster_state::state::{
    DataPosition, Endpoint, FailoverProfile, Fence, Former, Newcomer, Placement, Voting,
};
use holdfast_cluster_state::{ClusterId, MigrationId, NodeGroupId, NodeId, SLOTS, SlotSet};
use thiserror::Error;

pub(crate) use entry::{decode_entry, encode_entry};
pub(crate) use state::{decode_state, encode_state};

use crate::proto;

/// Error for input that cannot be decoded or fails validation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("malformed cluster message: {0}")]
pub struct Malformed(pub &'static str);

pub(crate) fn node_id(text: &str) -> Result<NodeId, Malformed> {
    NodeId::parse(text).ok_or(Malformed("node id"))
}

pub(crate) fn node_group_id(text: &str) -> Result<NodeGroupId, Malformed> {
    NodeGroupId::parse(text).ok_or(Malformed("shard id"))
}

pub(crate) fn cluster_id(text: &str) -> Result<ClusterId, Malformed> {
    ClusterId::parse(text).ok_or(Malformed("cluster id"))
}

fn migration_id(text: &str) -> Result<MigrationId, Malformed> {
    MigrationId::parse(text).ok_or(Malformed("migration id"))
}

fn node_ids(texts: &[String]) -> Result<Vec<NodeId>, Malformed> {
    texts.iter().map(|text| node_id(text)).collect()
}

/// Parses an optional identifier. An empty string yields `None`.
fn optional<T>(text: &str, parse: impl Fn(&str) -> Result<T, Malformed>) -> Result<Option<T>, Malformed> {
    if text.is_empty() {
        Ok(None)
    } else {
        parse(text).map(Some)
    }
}

fn text(id: Option<impl ToString>) -> String {
    id.map(|id| id.to_string()).unwrap_or_default()
}

fn slot(number: u32) -> Result<u16, Malformed> {
    u16::try_from(number)
        .ok()
        .filter(|slot| *slot < SLOTS)
        .ok_or(Malformed("slot"))
}

pub(crate) fn encode_slots(slots: &SlotSet) -> Vec<u32> {
    slots
        .ranges()
        .into_iter()
        .flat_map(|(first, last)| [u32::from(first), u32::from(last)])
        .collect()
}

pub(crate) fn decode_slots(flat: &[u32]) -> Result<SlotSet, Malformed> {
    if !flat.len().is_multiple_of(2) || flat.len() > usize::from(SLOTS) {
        return Err(Malformed("slot ranges"));
    }
    let mut ranges = Vec::with_capacity(flat.len() / 2);
    for pair in flat.as_chunks::<2>().0 {
        ranges.push((slot(pair[0])?, slot(pair[1])?));
    }
    SlotSet::from_ranges(ranges).ok_or(Malformed("slot ranges"))
}

pub(crate) fn encode_endpoint(endpoint: &Endpoint) -> proto::Endpoint {
    proto::Endpoint {
        ip: endpoint.ip.clone(),
        port: endpoint.port.into(),
        tls_port: endpoint.tls_port.into(),
        bus_port: endpoint.bus_port.into(),
        hostname: endpoint.hostname.clone(),
        chosen_name: endpoint.chosen_name.clone(),
        client_ipv4: text(endpoint.client_ipv4),
        client_ipv6: text(endpoint.client_ipv6),
        client_port: endpoint.client_port.into(),
        client_tls_port: endpoint.client_tls_port.into(),
        standalone_port: endpoint.standalone_port.into(),
        standalone_tls_port: endpoint.standalone_tls_port.into(),
        sentinel_port: endpoint.sentinel_port.into(),
        sentinel_tls_port: endpoint.sentinel_tls_port.into(),
        zone: endpoint.placement.zone.clone(),
        host_id: endpoint.placement.host_id.clone(),
        voting: match endpoint.placement.voting {
            Voting::Auto => 0,
            Voting::AsPrimary => 1,
            Voting::Witness => 2,
        },
        movable: endpoint.placement.is_movable,
        stopping: endpoint.placement.is_stopping,
    }
}

fn ip_address<T: std::str::FromStr>(text: &str) -> Result<T, Malformed> {
    text.parse().map_err(|_| Malformed("IP address"))
}

pub(crate) fn decode_endpoint(message: Option<&proto::Endpoint>) -> Result<Endpoint, Malformed> {
    let message = message.ok_or(Malformed("endpoint"))?;
    let port = |number: u32| u16::try_from(number).map_err(|_| Malformed("port"));
    let endpoint = Endpoint {
        ip: message.ip.clone(),
        port: port(message.port)?,
        tls_port: port(message.tls_port)?,
        bus_port: port(message.bus_port)?,
        hostname: message.hostname.clone(),
        chosen_name: message.chosen_name.clone(),
        client_ipv4: optional(&message.client_ipv4, ip_address)?,
        client_ipv6: optional(&message.client_ipv6, ip_address)?,
        client_port: port(message.client_port)?,
        client_tls_port: port(message.client_tls_port)?,
        standalone_port: port(message.standalone_port)?,
        standalone_tls_port: port(message.standalone_tls_port)?,
        sentinel_port: port(message.sentinel_port)?,
        sentinel_tls_port: port(message.sentinel_tls_port)?,
        placement: Placement {
            zone: message.zone.clone(),
            host_id: message.host_id.clone(),
            voting: match message.voting {
                0 => Voting::Auto,
                1 => Voting::AsPrimary,
                2 => Voting::Witness,
                _ => return Err(Malformed("voting")),
            },
            is_movable: message.movable,
            is_stopping: message.stopping,
        },
    };
    if endpoint.is_valid() {
        Ok(endpoint)
    } else {
        Err(Malformed("endpoint"))
    }
}

pub(crate) fn encode_newcomer(newcomer: &Newcomer) -> proto::NodeJoin {
    proto::NodeJoin {
        node: newcomer.id.to_string(),
        raft_id: newcomer.raft_id,
        endpoint: Some(encode_endpoint(&newcomer.endpoint)),
        node_group: newcomer.node_group.to_string(),
        slots: encode_slots(&newcomer.slots),
    }
}

pub(crate) fn decode_newcomer(message: &proto::NodeJoin) -> Result<Newcomer, Malformed> {
    Ok(Newcomer {
        id: node_id(&message.node)?,
        raft_id: message.raft_id,
        endpoint: decode_endpoint(message.endpoint.as_ref())?,
        node_group: node_group_id(&message.node_group)?,
        slots: decode_slots(&message.slots)?,
    })
}

fn encode_former(node: NodeId, former: &Former, others: &[NodeId]) -> proto::entry::Former {
    proto::entry::Former {
        node: node.to_string(),
        epoch: former.epoch,
        slots: encode_slots(&former.slots),
        primary: text(former.primary),
        others: others.iter().map(ToString::to_string).collect(),
        keys: former.keys,
        leaving: former
            .leaving
            .iter()
            .map(|(slot, to)| proto::entry::Mark {
                slot: u32::from(*slot),
                node: to.to_string(),
            })
            .collect(),
        arriving: former.arriving.iter().copied().map(u32::from).collect(),
    }
}

fn decode_former(message: &proto::entry::Former) -> Result<Former, Malformed> {
    Ok(Former {
        epoch: message.epoch,
        slots: decode_slots(&message.slots)?,
        primary: optional(&message.primary, node_id)?,
        keys: message.keys,
        leaving: message
            .leaving
            .iter()
            .map(|mark| Ok((slot(mark.slot)?, node_id(&mark.node)?)))
            .collect::<Result<_, Malformed>>()?,
        arriving: message
            .arriving
            .iter()
            .map(|number| slot(*number))
            .collect::<Result<_, Malformed>>()?,
    })
}

fn encode_profile(profile: FailoverProfile) -> proto::Profile {
    proto::Profile {
        needs_replica: profile.needs_replica,
        declines_promotion: profile.declines_promotion,
        wait_ms: profile.wait_ms,
        memory_limit_bytes: profile.memory_limit_bytes,
        slot_lease_ms: profile.slot_lease_ms,
    }
}

fn decode_profile(m: Option<proto::Profile>) -> Result<FailoverProfile, Malformed> {
    let m = m.ok_or(Malformed("profile of a node"))?;
    Ok(FailoverProfile {
        needs_replica: m.needs_replica,
        declines_promotion: m.declines_promotion,
        wait_ms: m.wait_ms,
        memory_limit_bytes: m.memory_limit_bytes,
        slot_lease_ms: m.slot_lease_ms,
    })
}

/// Returns the report that a status message carries.
pub(crate) fn decode_report(status: &proto::Status) -> DataPlaneReport {
    DataPlaneReport {
        source: match status.source {
            1 => DataSource::Empty,
            2 => DataSource::Snapshot,
            3 => DataSource::AppendOnlyFile,
            4 => DataSource::Memory,
            5 => DataSource::OwnSnapshot,
            0 | 6.. => DataSource::Loading,
        },
        position: DataPosition {
            history: status.history,
            offset: status.offset,
        },
        ready: status.ready,
        priority: status.priority,
    }
}

fn encode_fence(fence: Fence) -> proto::Fence {
    proto::Fence {
        node_group: fence.node_group.to_string(),
        epoch: fence.epoch,
    }
}

fn decode_fence(message: Option<&proto::Fence>) -> Result<Fence, Malformed> {
    let message = message.ok_or(Malformed("fence"))?;
    Ok(Fence {
        node_group: node_group_id(&message.node_group)?,
        epoch: message.epoch,
    })
}
