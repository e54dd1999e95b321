//! Protobuf encoding of the whole cluster state, for snapshots.

use std::collections::BTreeMap;

use holdfast_cluster_state::state::{
    Branch, ClusterState, DataPosition, Fork, Handover, Lineage, Migration, MigrationPhase, Node, NodeGroup,
    OpenSlot, Window,
};

use super::intent::{decode_intent, encode_intent};
use super::{
    Malformed, cluster_id, decode_endpoint, decode_former, decode_profile, decode_slots, encode_endpoint,
    encode_former, encode_profile, encode_slots, migration_id, node_group_id, node_id, node_ids, optional,
    slot, text,
};
use crate::proto::{self, Pair, state as message};

/// Encodes the state as a protobuf message.
pub(crate) fn encode_state(state: &ClusterState) -> proto::State {
    let mut slots = state.slots_by_node_group();
    let pairs = |map: &BTreeMap<bytes::Bytes, bytes::Bytes>| {
        map.iter()
            .map(|(name, value)| Pair {
                name: name.clone(),
                value: value.clone(),
            })
            .collect()
    };
    proto::State {
        losses: Vec::new(),
        cluster: state.cluster.to_string(),
        index: state.index,
        epoch: state.epoch,
        lossy_failovers: state.lossy_failovers,
        unplanned_failovers: state.unplanned_failovers,
        removed_nodes: state.removed_nodes,
        era: state.era,
        fork_name: state
            .fork
            .as_ref()
            .map_or_else(String::new, |fork| fork.name.to_string()),
        is_forming_fork: state.is_forming_fork(),
        revision: state.revision,
        intent: Some(encode_intent(&state.intent)),
        replaced: state.replaced.iter().map(ToString::to_string).collect(),
        feature_level: state.feature_level,
        nodes: state
            .nodes
            .values()
            .map(|node| message::Node {
                id: node.id.to_string(),
                raft_id: node.raft_id,
                endpoint: Some(encode_endpoint(&node.endpoint)),
                node_group: node.node_group.to_string(),
                voter: node.voter,
                profile: Some(encode_profile(node.profile)),
            })
            .collect(),
        node_groups: state
            .node_groups
            .values()
            .map(|node_group| message::NodeGroup {
                id: node_group.id.to_string(),
                number: node_group.number.into(),
                primary: node_group.primary.to_string(),
                replicas: node_group.replicas.iter().map(ToString::to_string).collect(),
                in_sync: node_group.in_sync.iter().map(ToString::to_string).collect(),
                epoch: node_group.epoch,
                slots: encode_slots(&slots.remove(&node_group.id).unwrap_or_default()),
                was_protected: node_group.was_protected,
                life: node_group.incarnation,
                history: node_group.lineage.current,
                branches: node_group.lineage.branches.iter().map(encode_branch).collect(),
                handover: node_group.lineage.handover as u32,
            })
            .collect(),
        open_slots: state
            .open_slots
            .iter()
            .map(|(slot, mark)| message::OpenSlot {
                slot: (*slot).into(),
                migrating_to: text(mark.migrating_to),
                importers: mark.importers.iter().map(ToString::to_string).collect(),
            })
            .collect(),
        migrations: state.migrations.values().map(encode_migration).collect(),
        finished_migrations: state.finished_migrations.iter().map(encode_migration).collect(),
        acl: pairs(&state.acl),
        functions: pairs(&state.functions),
        functions_index: state.functions_index,
        definitions: pairs(&state.definitions),
        definitions_index: state.definitions_index,
        settings: state
            .settings
            .iter()
            .map(|(name, value)| Pair {
                name: name.clone().into_bytes().into(),
                value: value.clone(),
            })
            .collect(),
        former: state
            .former
            .reports
            .iter()
            .map(|(node, former)| encode_former(*node, former, &[]))
            .collect(),
        awaited: state.former.awaited.iter().map(ToString::to_string).collect(),
        given_up: state.former.given_up.iter().map(ToString::to_string).collect(),
        windows: state
            .windows
            .iter()
            .map(|(raft_id, window)| message::Window {
                raft_id: *raft_id,
                last: window.last,
                bits: window.bits,
            })
            .collect(),
    }
}

/// Decodes the state from a protobuf message.
pub(crate) fn decode_state(state: &proto::State) -> Result<ClusterState, Malformed> {
    let mut decoded = ClusterState::empty(cluster_id(&state.cluster)?);
    decoded.index = state.index;
    decoded.epoch = state.epoch;
    decoded.lossy_failovers = state.lossy_failovers;
    decoded.unplanned_failovers = state.unplanned_failovers;
    decoded.removed_nodes = state.removed_nodes;
    decoded.era = state.era;
    let fork_name = optional(&state.fork_name, |name| {
        name.parse().map_err(|_| Malformed("name of a fork"))
    })?;
    decoded.fork = fork_name.map(|name| Fork {
        name,
        is_forming: state.is_forming_fork,
    });
    decoded.revision = state.revision;
    decoded.intent = state
        .intent
        .as_ref()
        .map(decode_intent)
        .transpose()?
        .unwrap_or_default();
    decoded.replaced = node_ids(&state.replaced)?;
    decoded.feature_level = state.feature_level;
    for m in &state.nodes {
        let node = Node {
            id: node_id(&m.id)?,
            raft_id: m.raft_id,
            endpoint: decode_endpoint(m.endpoint.as_ref())?,
            node_group: node_group_id(&m.node_group)?,
            voter: m.voter,
            profile: decode_profile(m.profile)?,
        };
        decoded.put_node(node);
    }
    for m in &state.node_groups {
        let node_group = NodeGroup {
            id: node_group_id(&m.id)?,
            number: u16::try_from(m.number).map_err(|_| Malformed("number of a shard"))?,
            primary: node_id(&m.primary)?,
            replicas: node_ids(&m.replicas)?.into_iter().collect(),
            in_sync: node_ids(&m.in_sync)?.into_iter().collect(),
            epoch: m.epoch,
            was_protected: m.was_protected,
            incarnation: m.life,
            lineage: decode_lineage(m)?,
        };
        decoded.put_node_group(node_group, &decode_slots(&m.slots)?);
    }
    for m in &state.open_slots {
        let mark = OpenSlot {
            migrating_to: optional(&m.migrating_to, node_group_id)?,
            importers: m
                .importers
                .iter()
                .map(|id| node_group_id(id))
                .collect::<Result<_, _>>()?,
        };
        decoded.open_slots.insert(slot(m.slot)?, mark);
    }
    for m in &state.migrations {
        let migration = decode_migration(m)?;
        decoded.migrations.insert(migration.id, migration);
    }
    decoded.finished_migrations = state
        .finished_migrations
        .iter()
        .map(decode_migration)
        .collect::<Result<_, _>>()?;
    let pairs = |pairs: &[Pair]| {
        pairs
            .iter()
            .map(|pair| (pair.name.clone(), pair.value.clone()))
            .collect::<BTreeMap<_, _>>()
    };
    decoded.acl = pairs(&state.acl);
    decoded.functions = pairs(&state.functions);
    decoded.functions_index = state.functions_index;
    decoded.definitions = pairs(&state.definitions);
    decoded.definitions_index = state.definitions_index;
    for pair in &state.settings {
        let name = std::str::from_utf8(&pair.name).map_err(|_| Malformed("name of a setting"))?;
        decoded.settings.insert(name.to_owned(), pair.value.clone());
    }
    for m in &state.former {
        decoded
            .former
            .reports
            .insert(node_id(&m.node)?, decode_former(m)?);
    }
    decoded.former.awaited = node_ids(&state.awaited)?.into_iter().collect();
    decoded.former.given_up = node_ids(&state.given_up)?.into_iter().collect();
    decoded.windows = state
        .windows
        .iter()
        .map(|m| {
            (
                m.raft_id,
                Window {
                    last: m.last,
                    bits: m.bits,
                },
            )
        })
        .collect();
    decoded.check().map_err(|_| Malformed("state"))?;
    Ok(decoded)
}

fn encode_branch(branch: &Branch) -> message::Branch {
    message::Branch {
        history: branch.end.history,
        end: branch.end.offset,
        is_lossy: branch.is_lossy,
    }
}

fn decode_lineage(m: &message::NodeGroup) -> Result<Lineage, Malformed> {
    let branches = m.branches.iter().map(|branch| Branch {
        end: DataPosition {
            history: branch.history,
            offset: branch.end,
        },
        is_lossy: branch.is_lossy,
    });
    Ok(Lineage {
        current: m.history,
        branches: branches.collect(),
        handover: match m.handover {
            0 => Handover::None,
            1 => Handover::Agreed,
            2 => Handover::Lossy,
            3.. => return Err(Malformed("handover of a shard")),
        },
    })
}

fn encode_migration(migration: &Migration) -> message::Migration {
    let (phase, reason) = match &migration.phase {
        MigrationPhase::Running => (0, String::new()),
        MigrationPhase::Committed => (1, String::new()),
        MigrationPhase::Cancelled(reason) => (2, reason.clone()),
    };
    message::Migration {
        id: migration.id.to_string(),
        from: migration.from.to_string(),
        to: migration.to.to_string(),
        slots: encode_slots(&migration.slots),
        phase,
        reason,
        begun: migration.begun,
        unproven: encode_slots(&migration.unproven),
    }
}

fn decode_migration(m: &message::Migration) -> Result<Migration, Malformed> {
    Ok(Migration {
        id: migration_id(&m.id)?,
        from: node_group_id(&m.from)?,
        to: node_group_id(&m.to)?,
        slots: decode_slots(&m.slots)?,
        phase: match m.phase {
            0 => MigrationPhase::Running,
            1 => MigrationPhase::Committed,
            2 => MigrationPhase::Cancelled(m.reason.clone()),
            3.. => return Err(Malformed("phase of a migration")),
        },
        begun: m.begun,
        unproven: decode_slots(&m.unproven)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{decode_entry, encode_entry};
    use holdfast_cluster_state::state::testing::{any_entry, founded};
    use proptest::prelude::*;
    use prost::Message;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(100))]
        #[test]
        fn entries_and_states_round_trip(entries in proptest::collection::vec(any_entry(), 1..40)) {
            let mut state = founded();
            for (number, entry) in (1..).zip(&entries) {
                let bytes = encode_entry(entry).encode_to_vec();
                let back = decode_entry(&proto::Entry::decode(&bytes[..]).unwrap());
                prop_assert_eq!(back.as_ref(), Ok(entry));
                let _ = state.apply_proposal(state.index + 1, 1, number, entry);
            }
            let bytes = encode_state(&state).encode_to_vec();
            prop_assert_eq!(decode_state(&proto::State::decode(&bytes[..]).unwrap()), Ok(state));
        }
    }

    #[test]
    fn rejects_invalid_messages() {
        let mut state = encode_state(&founded());
        state.node_groups[0].primary = "x".into();
        assert_eq!(decode_state(&state), Err(Malformed("node id")));
        let mut state = encode_state(&founded());
        state.nodes[0].raft_id = 0;
        assert_eq!(decode_state(&state), Err(Malformed("state")));
        assert!(decode_entry(&proto::Entry { kind: None }).is_err());
    }
}
