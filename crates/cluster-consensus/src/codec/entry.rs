//! Protobuf encoding of log entries.

use holdfast_cluster_state::NodeId;
use holdfast_cluster_state::state::{ClusterEntry, DataPosition, FailoverKind, Piece};

use super::intent::{decode_intent, encode_intent};
use super::{
    Malformed, decode_endpoint, decode_fence, decode_former, decode_newcomer, decode_profile, decode_slots,
    encode_endpoint, encode_fence, encode_former, encode_newcomer, encode_profile, encode_slots,
    migration_id, node_group_id, node_id, node_ids, optional, slot, text,
};
use crate::proto::{self, Pair, entry as message, entry::Kind};

fn texts(ids: &[NodeId]) -> Vec<String> {
    ids.iter().map(ToString::to_string).collect()
}

/// Encodes an entry as a protobuf message.
pub(crate) fn encode_entry(entry: &ClusterEntry) -> proto::Entry {
    let kind = match entry {
        ClusterEntry::Barrier => Kind::Barrier(message::Barrier {}),
        ClusterEntry::NodeJoin(newcomer) => Kind::NodeJoin(encode_newcomer(newcomer)),
        ClusterEntry::NodeLeave { node } => Kind::NodeLeave(message::NodeLeave {
            node: node.to_string(),
        }),
        ClusterEntry::NodeInfo { node, endpoint } => Kind::NodeInfo(message::NodeInfo {
            node: node.to_string(),
            endpoint: Some(encode_endpoint(endpoint)),
        }),
        ClusterEntry::SetVoters { voters } => Kind::SetVoters(message::SetVoters {
            voters: texts(voters),
        }),
        ClusterEntry::AssignSlots { node, slots } => Kind::AssignSlots(message::AssignSlots {
            node: node.to_string(),
            slots: encode_slots(slots),
        }),
        ClusterEntry::TakeSlots { node, slots } => Kind::TakeSlots(message::AssignSlots {
            node: node.to_string(),
            slots: encode_slots(slots),
        }),
        ClusterEntry::RemoveSlots { slots, node } => Kind::RemoveSlots(message::RemoveSlots {
            node: text(*node),
            slots: encode_slots(slots),
        }),
        ClusterEntry::MoveSlots { to, slots, fences } => Kind::MoveSlots(message::MoveSlots {
            to: to.to_string(),
            slots: encode_slots(slots),
            fences: fences.iter().copied().map(encode_fence).collect(),
        }),
        ClusterEntry::MarkMigrating { slot, to } => Kind::MarkMigrating(message::Mark {
            slot: (*slot).into(),
            node: text(*to),
        }),
        ClusterEntry::MarkImporting { slot, importer } => Kind::MarkImporting(message::Mark {
            slot: (*slot).into(),
            node: importer.to_string(),
        }),
        ClusterEntry::EndImports { importer, slots } => Kind::EndImports(message::AssignSlots {
            node: importer.to_string(),
            slots: encode_slots(slots),
        }),
        ClusterEntry::SwapReplicas { one, other } => Kind::SwapReplicas(message::SwapReplicas {
            one: one.to_string(),
            other: other.to_string(),
        }),
        ClusterEntry::Layout { node_groups } => Kind::Layout(message::Layout {
            node_groups: node_groups
                .iter()
                .map(|(primary, replicas)| message::LaidOut {
                    primary: primary.to_string(),
                    replicas: texts(replicas),
                })
                .collect(),
        }),
        ClusterEntry::Former { node, former, others } => Kind::Former(encode_former(*node, former, others)),
        ClusterEntry::GiveUp { node } => Kind::GiveUp(message::GiveUp {
            node: node.to_string(),
        }),
        ClusterEntry::SetReplica { node, primary } => Kind::SetReplica(message::SetReplica {
            node: node.to_string(),
            primary: primary.to_string(),
        }),
        ClusterEntry::Detach { node, node_group } => Kind::Detach(message::Detach {
            node: node.to_string(),
            node_group: node_group.to_string(),
        }),
        ClusterEntry::InSync { fence, add, remove } => Kind::InSync(message::InSync {
            fence: Some(encode_fence(*fence)),
            add: texts(add),
            remove: texts(remove),
        }),
        ClusterEntry::History {
            fence,
            history,
            parent,
        } => Kind::History(message::History {
            fence: Some(encode_fence(*fence)),
            history: *history,
            parent: parent.history,
            offset: parent.offset,
        }),
        ClusterEntry::Profile { node, profile } => Kind::Profile(message::SetProfile {
            node: node.to_string(),
            profile: Some(encode_profile(*profile)),
        }),
        ClusterEntry::Failover {
            fence,
            to,
            kind,
            incarnation,
        } => Kind::Failover(message::Failover {
            fence: Some(encode_fence(*fence)),
            to: to.to_string(),
            kind: match kind {
                FailoverKind::Automatic => 0,
                FailoverKind::Manual => 1,
                FailoverKind::Forced => 2,
                FailoverKind::LongestHistory => 3,
                FailoverKind::Lossy => 4,
            },
            life: *incarnation,
        }),
        ClusterEntry::MigrationBegin { id, from, to, slots } => {
            Kind::MigrationBegin(message::MigrationBegin {
                id: id.to_string(),
                from: Some(encode_fence(*from)),
                to: Some(encode_fence(*to)),
                slots: encode_slots(slots),
            })
        }
        ClusterEntry::MigrationAccept { id } => {
            Kind::MigrationAccept(message::MigrationAccept { id: id.to_string() })
        }
        ClusterEntry::MigrationCommit { id } => {
            Kind::MigrationCommit(message::MigrationCommit { id: id.to_string() })
        }
        ClusterEntry::MigrationCancel { id, reason } => Kind::MigrationCancel(message::MigrationCancel {
            id: id.to_string(),
            reason: reason.clone(),
        }),
        ClusterEntry::Acl { user, rules } => Kind::Acl(message::Named {
            name: user.clone(),
            value: rules.clone(),
        }),
        ClusterEntry::Function { library, code } => Kind::Function(message::Named {
            name: library.clone(),
            value: code.clone(),
        }),
        ClusterEntry::ReplaceFunctions { libraries } => Kind::ReplaceFunctions(message::ReplaceFunctions {
            libraries: libraries
                .iter()
                .map(|(name, code)| Pair {
                    name: name.clone(),
                    value: code.clone(),
                })
                .collect(),
        }),
        ClusterEntry::Settings { values, default_user } => Kind::Settings(message::Settings {
            values: values
                .iter()
                .map(|(name, value)| Pair {
                    name: name.clone().into(),
                    value: value.clone(),
                })
                .collect(),
            default_user: default_user.clone(),
        }),
        ClusterEntry::Definitions { based_on, changes } => Kind::Definitions(message::Definitions {
            based_on: *based_on,
            changes: changes
                .iter()
                .map(|(name, value)| message::Named {
                    name: name.clone(),
                    value: value.clone(),
                })
                .collect(),
        }),
        ClusterEntry::PatchDefinition {
            based_on,
            name,
            pieces,
        } => Kind::PatchDefinition(message::PatchDefinition {
            based_on: *based_on,
            name: name.clone(),
            pieces: pieces.iter().map(encode_piece).collect(),
        }),
        ClusterEntry::RaiseLevel { level } => Kind::RaiseLevel(message::RaiseLevel { level: *level }),
        ClusterEntry::SetIntent(intent) => Kind::SetIntent(encode_intent(intent)),
        ClusterEntry::Guarded { revision, entry } => Kind::Guarded(Box::new(message::Guarded {
            revision: *revision,
            entry: Some(Box::new(encode_entry(entry))),
        })),
    };
    proto::Entry { kind: Some(kind) }
}

fn encode_piece(piece: &Piece) -> message::Piece {
    let mut encoded = message::Piece::default();
    match piece {
        Piece::Kept { start, length } => (encoded.start, encoded.length) = (*start, *length),
        Piece::Literal(bytes) => encoded.literal = bytes.clone(),
    }
    encoded
}

fn decode_piece(piece: &message::Piece) -> Piece {
    match piece.length {
        0 => Piece::Literal(piece.literal.clone()),
        length => Piece::Kept {
            start: piece.start,
            length,
        },
    }
}

fn decode_guarded(m: &message::Guarded) -> Result<ClusterEntry, Malformed> {
    let inner = m
        .entry
        .as_deref()
        .filter(|entry| !matches!(entry.kind, Some(Kind::Guarded(_))));
    let entry = inner
        .map(decode_entry)
        .transpose()?
        .filter(ClusterEntry::can_be_guarded);
    Ok(ClusterEntry::Guarded {
        revision: m.revision,
        entry: Box::new(entry.ok_or(Malformed("guarded entry"))?),
    })
}

/// Decodes an entry from a protobuf message. An entry kind unknown to this version counts as malformed.
pub(crate) fn decode_entry(entry: &proto::Entry) -> Result<ClusterEntry, Malformed> {
    Ok(
        match entry.kind.as_ref().ok_or(Malformed("unknown kind of entry"))? {
            Kind::Barrier(_) => ClusterEntry::Barrier,
            Kind::NodeJoin(m) => ClusterEntry::NodeJoin(decode_newcomer(m)?),
            Kind::NodeLeave(m) => ClusterEntry::NodeLeave {
                node: node_id(&m.node)?,
            },
            Kind::NodeInfo(m) => ClusterEntry::NodeInfo {
                node: node_id(&m.node)?,
                endpoint: decode_endpoint(m.endpoint.as_ref())?,
            },
            Kind::SetVoters(m) => ClusterEntry::SetVoters {
                voters: node_ids(&m.voters)?,
            },
            Kind::AssignSlots(m) => ClusterEntry::AssignSlots {
                node: node_id(&m.node)?,
                slots: decode_slots(&m.slots)?,
            },
            Kind::TakeSlots(m) => ClusterEntry::TakeSlots {
                node: node_id(&m.node)?,
                slots: decode_slots(&m.slots)?,
            },
            Kind::RemoveSlots(m) => ClusterEntry::RemoveSlots {
                slots: decode_slots(&m.slots)?,
                node: optional(&m.node, node_id)?,
            },
            Kind::MoveSlots(m) => ClusterEntry::MoveSlots {
                to: node_id(&m.to)?,
                slots: decode_slots(&m.slots)?,
                fences: m
                    .fences
                    .iter()
                    .map(|fence| decode_fence(Some(fence)))
                    .collect::<Result<_, _>>()?,
            },
            Kind::MarkMigrating(m) => ClusterEntry::MarkMigrating {
                slot: slot(m.slot)?,
                to: optional(&m.node, node_id)?,
            },
            Kind::MarkImporting(m) => ClusterEntry::MarkImporting {
                slot: slot(m.slot)?,
                importer: node_id(&m.node)?,
            },
            Kind::EndImports(m) => ClusterEntry::EndImports {
                importer: node_id(&m.node)?,
                slots: decode_slots(&m.slots)?,
            },
            Kind::SwapReplicas(m) => ClusterEntry::SwapReplicas {
                one: node_id(&m.one)?,
                other: node_id(&m.other)?,
            },
            Kind::Layout(m) => ClusterEntry::Layout {
                node_groups: m
                    .node_groups
                    .iter()
                    .map(|node_group| Ok((node_id(&node_group.primary)?, node_ids(&node_group.replicas)?)))
                    .collect::<Result<_, Malformed>>()?,
            },
            Kind::Former(m) => ClusterEntry::Former {
                node: node_id(&m.node)?,
                former: decode_former(m)?,
                others: node_ids(&m.others)?,
            },
            Kind::GiveUp(m) => ClusterEntry::GiveUp {
                node: node_id(&m.node)?,
            },
            Kind::SetReplica(m) => ClusterEntry::SetReplica {
                node: node_id(&m.node)?,
                primary: node_id(&m.primary)?,
            },
            Kind::Detach(m) => ClusterEntry::Detach {
                node: node_id(&m.node)?,
                node_group: node_group_id(&m.node_group)?,
            },
            Kind::InSync(m) => ClusterEntry::InSync {
                fence: decode_fence(m.fence.as_ref())?,
                add: node_ids(&m.add)?,
                remove: node_ids(&m.remove)?,
            },
            Kind::History(m) => ClusterEntry::History {
                fence: decode_fence(m.fence.as_ref())?,
                history: m.history,
                parent: DataPosition {
                    history: m.parent,
                    offset: m.offset,
                },
            },
            Kind::Profile(m) => ClusterEntry::Profile {
                node: node_id(&m.node)?,
                profile: decode_profile(m.profile)?,
            },
            Kind::Failover(m) => ClusterEntry::Failover {
                fence: decode_fence(m.fence.as_ref())?,
                to: node_id(&m.to)?,
                kind: match m.kind {
                    0 => FailoverKind::Automatic,
                    1 => FailoverKind::Manual,
                    2 => FailoverKind::Forced,
                    3 => FailoverKind::LongestHistory,
                    4 => FailoverKind::Lossy,
                    5.. => return Err(Malformed("kind of failover")),
                },
                incarnation: m.life,
            },
            Kind::MigrationBegin(m) => ClusterEntry::MigrationBegin {
                id: migration_id(&m.id)?,
                from: decode_fence(m.from.as_ref())?,
                to: decode_fence(m.to.as_ref())?,
                slots: decode_slots(&m.slots)?,
            },
            Kind::MigrationAccept(m) => ClusterEntry::MigrationAccept {
                id: migration_id(&m.id)?,
            },
            Kind::MigrationCommit(m) => ClusterEntry::MigrationCommit {
                id: migration_id(&m.id)?,
            },
            Kind::MigrationCancel(m) => ClusterEntry::MigrationCancel {
                id: migration_id(&m.id)?,
                reason: m.reason.clone(),
            },
            Kind::Acl(m) => ClusterEntry::Acl {
                user: m.name.clone(),
                rules: m.value.clone(),
            },
            Kind::Function(m) => ClusterEntry::Function {
                library: m.name.clone(),
                code: m.value.clone(),
            },
            Kind::ReplaceFunctions(m) => ClusterEntry::ReplaceFunctions {
                libraries: m
                    .libraries
                    .iter()
                    .map(|pair| (pair.name.clone(), pair.value.clone()))
                    .collect(),
            },
            Kind::Settings(m) => ClusterEntry::Settings {
                values: m
                    .values
                    .iter()
                    .map(|pair| {
                        let name =
                            std::str::from_utf8(&pair.name).map_err(|_| Malformed("name of a setting"))?;
                        Ok((name.to_owned(), pair.value.clone()))
                    })
                    .collect::<Result<_, Malformed>>()?,
                default_user: m.default_user.clone(),
            },
            Kind::PatchDefinition(m) => ClusterEntry::PatchDefinition {
                based_on: m.based_on,
                name: m.name.clone(),
                pieces: m.pieces.iter().map(decode_piece).collect(),
            },
            Kind::RaiseLevel(m) => ClusterEntry::RaiseLevel { level: m.level },
            Kind::SetIntent(m) => ClusterEntry::SetIntent(decode_intent(m)?),
            Kind::Guarded(m) => decode_guarded(m)?,
            Kind::Definitions(m) => ClusterEntry::Definitions {
                based_on: m.based_on,
                changes: m
                    .changes
                    .iter()
                    .map(|change| (change.name.clone(), change.value.clone()))
                    .collect(),
            },
        },
    )
}
