//! IDs and random entries for tests.

use proptest::prelude::*;

use super::*;

/// Returns the ID of node `n`.
pub fn node(n: u8) -> NodeId {
    NodeId::from_bytes([n; 20])
}

/// Returns the ID of node group `n`.
pub fn node_group(n: u8) -> NodeGroupId {
    NodeGroupId::from_bytes([n; 20])
}

/// Returns node `n` as the only member of node group `n`. `slots` holds inclusive ranges.
pub fn newcomer(n: u8, slots: &[(u16, u16)]) -> Newcomer {
    Newcomer {
        id: node(n),
        raft_id: u64::from(n),
        endpoint: Endpoint {
            ip: "10.0.0.1".into(),
            port: 7000,
            bus_port: 17000,
            placement: Placement {
                is_movable: n > 2,
                ..Placement::default()
            },
            ..Endpoint::default()
        },
        node_group: node_group(n),
        slots: SlotSet::from_ranges(slots.iter().copied()).expect("the slots exist"),
    }
}

/// Creates a cluster that contains only node 1.
pub fn founded() -> ClusterState {
    ClusterState::founded(ClusterId::from_bytes([9; 20]), newcomer(1, &[])).expect("the founder is valid")
}

/// Creates a cluster without slots. `places` has one word for each of the nodes 1, 2 and so on. A word's first letter
/// is the node's zone, and the whole word is its host.
pub fn placed(places: &str) -> ClusterState {
    let mut state = ClusterState::empty(ClusterId::from_bytes([9; 20]));
    for (place, n) in places.split(' ').zip(1..) {
        let mut newcomer = newcomer(n, &[]);
        newcomer.endpoint.port += u16::from(n);
        newcomer.endpoint.placement.zone = place[..1].to_owned();
        newcomer.endpoint.placement.host_id = place.to_owned();
        state
            .apply(1, &ClusterEntry::NodeJoin(newcomer))
            .expect("the node is new");
    }
    set_voters(&mut state, &[1]);
    state
}

/// Divides the slots among `shards`. Each shard lists its primary and then its replicas.
pub fn lay_out(state: &mut ClusterState, shards: &[&[u8]]) {
    let ids = |shard: &&[u8]| (node(shard[0]), shard[1..].iter().copied().map(node).collect());
    let node_groups = shards.iter().map(ids).collect();
    state
        .apply(1, &ClusterEntry::Layout { node_groups })
        .expect("the layout is valid");
}

/// Makes exactly the given nodes voters.
pub fn set_voters(state: &mut ClusterState, voters: &[u8]) {
    let voters = voters.iter().copied().map(node).collect();
    state
        .apply(1, &ClusterEntry::SetVoters { voters })
        .expect("the voters exist");
}

/// Returns the placement of node `n`, for a test to change.
pub fn placement(state: &mut ClusterState, n: u8) -> &mut Placement {
    &mut state
        .nodes
        .get_mut(&node(n))
        .expect("the node exists")
        .endpoint
        .placement
}

fn any_slots() -> impl Strategy<Value = SlotSet> {
    prop_oneof![
        (0u16..8, 0u16..3).prop_map(|(first, n)| (first..=first + n).collect()),
        Just(SlotSet::all()),
        Just(SlotSet::new()),
    ]
}

fn any_intent() -> impl Strategy<Value = Intent> {
    use DepartureCause::{Drain, Lost, Move, Stop};
    (1u8..7, 0usize..4, any::<[bool; 5]>()).prop_map(|(n, count, flags)| {
        let departure = Departure {
            cause: [Drain, Stop, Lost, Move][count],
            successor: flags[0].then(|| node(n + 1)),
            copies: count,
        };
        Intent {
            shape: flags[1].then_some(Shape {
                replicas: count,
                min_shards: n.into(),
                max_shards: flags[0].then_some(9),
            }),
            is_stated: flags[2],
            is_paused: flags[3],
            is_rebalancing: flags[4],
            departures: [(node(n), departure)].into(),
            growing: [node_group(n)].into(),
            retiring: [node_group(n - 1)].into(),
        }
    })
}

/// Generates random entries, valid or not, for a cluster of up to six nodes.
pub fn any_entry() -> impl Strategy<Value = ClusterEntry> {
    let n = || (1u8..7).prop_map(node);
    let option = || proptest::option::of((1u8..7).prop_map(node));
    let fences = || {
        (1u8..7, 0u64..12).prop_map(|(n, epoch)| Fence {
            node_group: node_group(n),
            epoch,
        })
    };
    let migration = || (1u8..5).prop_map(|n| MigrationId::from_bytes([n; 20]));
    let kind = prop_oneof![
        Just(FailoverKind::Automatic),
        Just(FailoverKind::Manual),
        Just(FailoverKind::Forced),
        Just(FailoverKind::LongestHistory),
        Just(FailoverKind::Lossy)
    ];
    prop_oneof![
        (1u8..7, 1u64..9, any_slots()).prop_map(|(id, raft_id, slots)| {
            ClusterEntry::NodeJoin(Newcomer {
                raft_id,
                slots,
                ..newcomer(id, &[])
            })
        }),
        n().prop_map(|node| ClusterEntry::NodeLeave { node }),
        proptest::collection::vec(n(), 0..4).prop_map(|voters| ClusterEntry::SetVoters { voters }),
        (n(), any_slots()).prop_map(|(node, slots)| ClusterEntry::AssignSlots { node, slots }),
        (n(), any_slots()).prop_map(|(node, slots)| ClusterEntry::TakeSlots { node, slots }),
        (any_slots(), option()).prop_map(|(slots, node)| ClusterEntry::RemoveSlots { slots, node }),
        (n(), any_slots(), proptest::collection::vec(fences(), 0..2))
            .prop_map(|(to, slots, fences)| ClusterEntry::MoveSlots { to, slots, fences }),
        (0u16..9, option()).prop_map(|(slot, to)| ClusterEntry::MarkMigrating { slot, to }),
        (0u16..9, n()).prop_map(|(slot, importer)| ClusterEntry::MarkImporting { slot, importer }),
        (n(), any_slots()).prop_map(|(importer, slots)| ClusterEntry::EndImports { importer, slots }),
        (n(), n()).prop_map(|(node, primary)| ClusterEntry::SetReplica { node, primary }),
        (n(), n()).prop_map(|(one, other)| ClusterEntry::SwapReplicas { one, other }),
        (n(), 1u8..9).prop_map(|(node, n)| ClusterEntry::Detach {
            node,
            node_group: node_group(n)
        }),
        (fences(), n(), option()).prop_map(|(fence, add, remove)| ClusterEntry::InSync {
            fence,
            add: vec![add],
            remove: remove.into_iter().collect()
        }),
        (fences(), 1u64..5, 0u64..9).prop_map(|(fence, history, offset)| ClusterEntry::History {
            fence,
            history,
            parent: super::DataPosition {
                history: offset % 5,
                offset
            }
        }),
        (n(), any::<[bool; 2]>(), 0u64..3).prop_map(|(node, flags, wait_ms)| ClusterEntry::Profile {
            node,
            profile: super::FailoverProfile {
                needs_replica: flags[0],
                declines_promotion: flags[1],
                wait_ms,
                memory_limit_bytes: wait_ms + 1,
                slot_lease_ms: wait_ms
            }
        }),
        (fences(), n(), kind, 0u64..3).prop_map(|(fence, to, kind, incarnation)| ClusterEntry::Failover {
            fence,
            to,
            kind,
            incarnation
        }),
        (migration(), fences(), fences(), any_slots())
            .prop_map(|(id, from, to, slots)| ClusterEntry::MigrationBegin { id, from, to, slots }),
        (n(), n(), option()).prop_map(|(one, other, replica)| ClusterEntry::Layout {
            node_groups: vec![(one, Vec::new()), (other, replica.into_iter().collect())]
        }),
        (n(), 0u64..4, any_slots(), option(), n()).prop_map(|(node, epoch, slots, primary, other)| {
            ClusterEntry::Former {
                node,
                former: Former {
                    epoch,
                    slots,
                    primary,
                    keys: epoch % 2,
                    leaving: [(epoch as u16, node)].into(),
                    arriving: [epoch as u16 + 1].into(),
                },
                others: vec![other],
            }
        }),
        n().prop_map(|node| ClusterEntry::GiveUp { node }),
        (0u64..3, 0u8..3, any::<bool>()).prop_map(|(based_on, name, is_set)| ClusterEntry::Definitions {
            based_on,
            changes: [(vec![name].into(), is_set.then(|| vec![name; 2].into()))].into(),
        }),
        (0u64..3, 0u8..3, 0u32..3).prop_map(|(based_on, name, start)| ClusterEntry::PatchDefinition {
            based_on,
            name: vec![name].into(),
            pieces: vec![
                super::Piece::Kept { start, length: 1 },
                super::Piece::Literal(vec![name].into()),
            ],
        }),
        (1u32..4).prop_map(|level| ClusterEntry::RaiseLevel { level }),
        any_intent().prop_map(ClusterEntry::SetIntent),
        (0u64..12, any_intent()).prop_map(|(revision, intent)| ClusterEntry::Guarded {
            revision,
            entry: Box::new(ClusterEntry::SetIntent(intent)),
        }),
        migration().prop_map(|id| ClusterEntry::MigrationAccept { id }),
        migration().prop_map(|id| ClusterEntry::MigrationCommit { id }),
        migration().prop_map(|id| ClusterEntry::MigrationCancel {
            id,
            reason: "asked".into()
        }),
    ]
}
