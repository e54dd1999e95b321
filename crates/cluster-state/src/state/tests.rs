//! Example-based tests of the state's rules, and property tests of its invariants.

use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;

use super::testing::{any_entry, founded, newcomer, node, node_group};
use super::*;

/// Creates a cluster in which nodes 1 to 3 are primaries with slots and node 4 is a replica of node 1.
fn cluster() -> ClusterState {
    let mut state = ClusterState::founded(ClusterId::from_bytes([9; 20]), newcomer(1, &[(0, 5000)])).unwrap();
    for entry in [
        ClusterEntry::NodeJoin(newcomer(2, &[(5001, 10000)])),
        ClusterEntry::NodeJoin(newcomer(3, &[(10001, 16383)])),
        ClusterEntry::NodeJoin(newcomer(4, &[])),
        ClusterEntry::SetReplica {
            node: node(4),
            primary: node(1),
        },
        ClusterEntry::InSync {
            fence: fence(&state, 1),
            add: vec![],
            remove: vec![],
        },
    ] {
        apply(&mut state, &entry).unwrap();
    }
    state
}

fn fence(state: &ClusterState, n: u8) -> Fence {
    Fence {
        node_group: node_group(n),
        epoch: state
            .node_groups
            .get(&node_group(n))
            .map_or(0, |node_group| node_group.epoch),
    }
}

fn apply(state: &mut ClusterState, entry: &ClusterEntry) -> Result<Vec<ClusterChange>, Rejected> {
    let before = state.clone();
    let index = state.index + 1;
    let result = state.apply(index, entry);
    state.check().unwrap();
    assert_eq!(state.index, index);
    match result {
        Ok(applied) => Ok(applied.changes),
        Err(rejected) => {
            state.index = before.index;
            assert_eq!(*state, before, "a rejected entry changes nothing");
            state.index = index;
            Err(rejected)
        }
    }
}

#[test]
fn a_slot_has_one_owner() {
    let mut state = cluster();
    let slots = SlotSet::from_iter([6000]);
    let claim = ClusterEntry::AssignSlots {
        node: node(1),
        slots: slots.clone(),
    };
    assert_eq!(apply(&mut state, &claim), Err(Rejected::SlotBusy(6000)));
    let late = ClusterEntry::NodeJoin(newcomer(7, &[(0, 0)]));
    assert_eq!(apply(&mut state, &late), Err(Rejected::SlotBusy(0)));
    apply(
        &mut state,
        &ClusterEntry::RemoveSlots {
            slots: slots.clone(),
            node: None,
        },
    )
    .unwrap();
    let again = ClusterEntry::RemoveSlots {
        slots: slots.clone(),
        node: None,
    };
    assert_eq!(apply(&mut state, &again), Err(Rejected::SlotUnassigned(6000)));
    let changes = apply(&mut state, &claim).unwrap();
    assert_eq!(
        changes,
        [ClusterChange::Slots {
            slots,
            from: None,
            to: Some(node_group(1))
        }]
    );
    assert_eq!(state.owner(6000).unwrap().id, node_group(1));
}

#[test]
fn only_an_in_sync_replica_is_promoted() {
    let mut state = cluster();
    let kinds = [FailoverKind::Automatic, FailoverKind::Manual];
    for kind in kinds {
        let entry = ClusterEntry::Failover {
            fence: fence(&state, 1),
            to: node(4),
            kind,
            incarnation: 1,
        };
        assert_eq!(apply(&mut state, &entry), Err(Rejected::NotInSync(node(4))));
        let foreign = ClusterEntry::Failover {
            fence: fence(&state, 2),
            to: node(4),
            kind,
            incarnation: 1,
        };
        assert_eq!(apply(&mut state, &foreign), Err(Rejected::NotReplica(node(4))));
    }
    let caught_up = ClusterEntry::InSync {
        fence: fence(&state, 1),
        add: vec![node(4)],
        remove: vec![],
    };
    apply(&mut state, &caught_up).unwrap();
    let stale = fence(&state, 1);
    let entry = ClusterEntry::Failover {
        fence: stale,
        to: node(4),
        kind: FailoverKind::Automatic,
        incarnation: 1,
    };
    apply(&mut state, &entry).unwrap();
    assert_eq!(state.node_groups[&node_group(1)].primary, node(4));
    assert!(
        state.node_groups[&node_group(1)].in_sync.is_empty(),
        "the deposed primary must catch up first"
    );
    // Scenario: proposals with the old epoch arrive after the failover. They must be rejected regardless of the sender.
    let slots = SlotSet::from_iter([1]);
    let late = [
        ClusterEntry::Failover {
            fence: stale,
            to: node(1),
            kind: FailoverKind::Forced,
            incarnation: 1,
        },
        ClusterEntry::InSync {
            fence: stale,
            add: vec![node(1)],
            remove: vec![],
        },
        ClusterEntry::MoveSlots {
            to: node(2),
            slots: slots.clone(),
            fences: vec![stale],
        },
        ClusterEntry::MigrationBegin {
            id: MigrationId::from_bytes([1; 20]),
            from: stale,
            to: fence(&state, 2),
            slots,
        },
    ];
    for entry in late {
        assert!(
            matches!(apply(&mut state, &entry), Err(Rejected::StaleEpoch { .. })),
            "{entry:?}"
        );
    }
}

#[test]
fn the_owner_keeps_its_keys_when_an_importer_takes_the_slot() {
    let mut state = cluster();
    let (slot, importer) = (7, node(2));
    apply(&mut state, &ClusterEntry::MarkImporting { slot, importer }).unwrap();
    let slots = SlotSet::from_iter([slot]);
    apply(&mut state, &ClusterEntry::TakeSlots { node: node(2), slots }).unwrap();
    assert_eq!(state.open_slots[&slot].importers, [node_group(1)].into());
}

#[test]
fn a_primary_that_imports_a_slot_neither_leaves_nor_becomes_a_replica() {
    let mut state = cluster();
    apply(&mut state, &ClusterEntry::NodeJoin(newcomer(5, &[]))).unwrap();
    let (slot, importer) = (7, node(5));
    let leave = ClusterEntry::NodeLeave { node: node(5) };
    let replicate = ClusterEntry::SetReplica {
        node: node(5),
        primary: node(1),
    };
    apply(&mut state, &ClusterEntry::MarkImporting { slot, importer }).unwrap();
    for entry in [&leave, &replicate] {
        assert_eq!(apply(&mut state, entry), Err(Rejected::ImportsSlot(node(5), 7)));
    }
    let slots = SlotSet::from_iter([slot]);
    apply(&mut state, &ClusterEntry::EndImports { importer, slots }).unwrap();
    apply(&mut state, &leave).unwrap();
}

#[test]
fn a_failover_cancels_a_migration() {
    let mut state = cluster();
    let id = MigrationId::from_bytes([1; 20]);
    let slots = SlotSet::from_iter([7, 8]);
    let begin = ClusterEntry::MigrationBegin {
        id,
        from: fence(&state, 1),
        to: fence(&state, 2),
        slots: slots.clone(),
    };
    apply(&mut state, &begin).unwrap();
    assert_eq!(apply(&mut state, &begin), Err(Rejected::Taken(id.to_string())));
    let other = ClusterEntry::MoveSlots {
        to: node(3),
        slots: slots.clone(),
        fences: vec![],
    };
    assert_eq!(apply(&mut state, &other), Err(Rejected::SlotMigrating(7)));
    let failover = ClusterEntry::Failover {
        fence: fence(&state, 1),
        to: node(4),
        kind: FailoverKind::Forced,
        incarnation: 1,
    };
    apply(&mut state, &failover).unwrap();
    let commit = ClusterEntry::MigrationCommit { id };
    assert_eq!(apply(&mut state, &commit), Err(Rejected::UnknownMigration(id)));
    assert_eq!(state.owner(7).unwrap().id, node_group(1));
    let id = MigrationId::from_bytes([2; 20]);
    let begin = ClusterEntry::MigrationBegin {
        id,
        from: fence(&state, 1),
        to: fence(&state, 2),
        slots,
    };
    apply(&mut state, &begin).unwrap();
    apply(&mut state, &ClusterEntry::MigrationCommit { id }).unwrap();
    assert_eq!(state.owner(7).unwrap().id, node_group(2));
    assert_eq!(state.finished_migrations.len(), 2);
}

#[test]
fn a_migration_commits_only_while_the_target_has_enough_replicas_in_sync() {
    let mut state = cluster();
    let id = MigrationId::from_bytes([1; 20]);
    let (from, to) = (fence(&state, 1), fence(&state, 2));
    let in_sync = |fence, add: &[u8], remove: &[u8]| ClusterEntry::InSync {
        fence,
        add: add.iter().copied().map(node).collect(),
        remove: remove.iter().copied().map(node).collect(),
    };
    let shape = Shape {
        replicas: 1,
        min_shards: 1,
        max_shards: None,
    };
    let intend = |shape| {
        ClusterEntry::SetIntent(Intent {
            shape,
            ..Intent::default()
        })
    };
    let (slots, replica, primary) = (SlotSet::from_iter([7]), node(5), node(2));
    apply(&mut state, &ClusterEntry::MigrationBegin { id, from, to, slots }).unwrap();
    for (entry, may_commit) in [
        (in_sync(from, &[4], &[]), true),
        (intend(Some(shape)), false),
        (intend(None), true),
        (ClusterEntry::NodeJoin(newcomer(5, &[])), true),
        (
            ClusterEntry::SetReplica {
                node: replica,
                primary,
            },
            false,
        ),
        (in_sync(to, &[5], &[]), true),
        (in_sync(to, &[], &[5]), false),
        (in_sync(from, &[], &[4]), true),
    ] {
        apply(&mut state, &entry).unwrap();
        let refusal = apply(&mut state.clone(), &ClusterEntry::MigrationCommit { id }).err();
        assert_eq!(
            refusal,
            (!may_commit).then_some(Rejected::Drop(DropRefusal::Copies(1))),
            "{entry:?}"
        );
    }
}

#[test]
fn a_node_joins_once_and_leaves_empty() {
    let mut state = cluster();
    assert_eq!(
        apply(&mut state, &ClusterEntry::NodeJoin(newcomer(4, &[]))),
        Ok(vec![])
    );
    let twin = Newcomer {
        raft_id: 40,
        ..newcomer(4, &[])
    };
    assert!(matches!(
        apply(&mut state, &ClusterEntry::NodeJoin(twin)),
        Err(Rejected::StillMember(_))
    ));
    let hostile = Newcomer {
        endpoint: Endpoint {
            hostname: "a b\n".into(),
            ..Endpoint::default()
        },
        ..newcomer(5, &[])
    };
    assert_eq!(
        apply(&mut state, &ClusterEntry::NodeJoin(hostile)),
        Err(Rejected::InvalidAddress)
    );
    assert_eq!(
        apply(&mut state, &ClusterEntry::NodeLeave { node: node(2) }),
        Err(Rejected::HasSlots(node(2)))
    );
    assert_eq!(
        apply(&mut state, &ClusterEntry::NodeLeave { node: node(1) }),
        Err(Rejected::InvalidVoters)
    );
    apply(&mut state, &ClusterEntry::NodeLeave { node: node(4) }).unwrap();
    assert!(!state.node_groups[&node_group(1)].replicas.contains(&node(4)));
    assert_eq!(
        apply(&mut state, &ClusterEntry::NodeLeave { node: node(4) }),
        Err(Rejected::UnknownNode(node(4)))
    );
}

#[test]
fn a_primary_that_becomes_a_replica_brings_its_replicas() {
    let mut state = cluster();
    let entry = ClusterEntry::SetReplica {
        node: node(1),
        primary: node(2),
    };
    assert_eq!(apply(&mut state, &entry), Err(Rejected::HasSlots(node(1))));
    let away = ClusterEntry::MoveSlots {
        to: node(2),
        slots: state.slots_of(node_group(1)),
        fences: vec![],
    };
    apply(&mut state, &away).unwrap();
    apply(&mut state, &entry).unwrap();
    assert!(!state.node_groups.contains_key(&node_group(1)));
    assert_eq!(
        state.node_groups[&node_group(2)].replicas,
        [node(1), node(4)].into()
    );
    let entry = ClusterEntry::SetReplica {
        node: node(3),
        primary: node(4),
    };
    assert_eq!(apply(&mut state, &entry), Err(Rejected::NotPrimary(node(4))));
    apply(
        &mut state,
        &ClusterEntry::Detach {
            node: node(4),
            node_group: node_group(44),
        },
    )
    .unwrap();
    assert!(state.is_primary(node(4)));
}

#[test]
fn rejected_settings_change_nothing() {
    let mut state = cluster();
    let (small, large) = (Bytes::from("1"), Bytes::from(vec![0; super::MAX_BLOB_BYTES]));
    for (second, rules) in [(&large, &small), (&small, &large)] {
        let entry = ClusterEntry::Settings {
            values: [("a".into(), small.clone()), ("b".into(), second.clone())].into(),
            default_user: Some(rules.clone()),
        };
        assert!(state.apply(20, &entry).is_err());
        assert!(state.settings.is_empty() && state.acl.is_empty());
    }
}

#[test]
fn duplicate_proposal_is_applied_once() {
    let mut state = cluster();
    let set = |value: &'static str| ClusterEntry::setting("maxmemory-policy", value);
    assert!(state.apply_proposal(20, 1, 7, &set("a")).is_ok());
    assert!(state.apply_proposal(21, 1, 9, &set("b")).is_ok());
    assert_eq!(
        state.apply_proposal(22, 1, 7, &set("a")),
        Err(Rejected::Duplicate)
    );
    assert!(
        state.apply_proposal(23, 1, 8, &set("c")).is_ok(),
        "the order may change on the way"
    );
    assert!(state.apply_proposal(24, 1, 500, &set("d")).is_ok());
    assert_eq!(
        state.apply_proposal(25, 1, 400, &set("e")),
        Err(Rejected::Duplicate),
        "too old to tell"
    );
    assert_eq!(state.settings["maxmemory-policy"], "d");
}

#[test]
fn view_routes_slots() {
    let mut state = cluster();
    apply(
        &mut state,
        &ClusterEntry::MarkMigrating {
            slot: 3,
            to: Some(node(2)),
        },
    )
    .unwrap();
    apply(
        &mut state,
        &ClusterEntry::MarkImporting {
            slot: 3,
            importer: node(2),
        },
    )
    .unwrap();
    let state = Arc::new(state);
    let held = SlotSet::from_iter([4]);
    let view = View::new(node(1), Arc::clone(&state), held);
    assert!(matches!(view.route(3), Route::Mine { migrating_to: Some(to) } if to.id == node(2)));
    assert!(matches!(view.route(6000), Route::Elsewhere { primary, .. } if primary.id == node(2)));
    assert!(view.may_serve(3) && !view.may_serve(4) && !view.may_serve(6000));
    let other = View::new(node(2), Arc::clone(&state), SlotSet::new());
    assert!(matches!(other.route(3), Route::Elsewhere { importing: true, .. }));
    let replica = View::new(node(4), state, SlotSet::new());
    assert!(matches!(replica.route(3), Route::Mine { .. }) && !replica.may_serve(3));
    let cell = ViewCell::new(view);
    let mut reader = cell.reader();
    assert_eq!(reader.view().me, node(1));
    cell.set(other);
    assert_eq!(reader.view().me, node(2));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]
    /// Checks three properties for any sequence of entries: the invariants hold, a rejected entry changes nothing, and
    /// all nodes reach the same state.
    #[test]
    fn any_entries_keep_the_invariants(entries in proptest::collection::vec(any_entry(), 1..60)) {
        let mut state = founded();
        let mut other = state.clone();
        for entry in &entries {
            let result = apply(&mut state, entry);
            prop_assert_eq!(result.map_err(Some), other.apply(other.index + 1, entry).map(|a| a.changes).map_err(Some));
        }
        prop_assert_eq!(state, other);
    }
}

#[test]
fn deleted_users_are_never_forgotten() {
    let mut state = cluster();
    let acl = |name: String, rules: &'static str| ClusterEntry::Acl {
        user: name.into_bytes().into(),
        rules: Some(bytes::Bytes::from_static(rules.as_bytes())),
    };
    apply(&mut state, &acl("gone".into(), "")).unwrap();
    let others = (2..MAX_USER_NAMES).map(|n| (format!("user{n}").into(), Bytes::new()));
    state.acl.extend(others);
    // The function `apply` would copy and check the whole state.
    let mut set = |name: &str, rules| state.apply(state.index + 1, &acl(name.into(), rules));
    set("last", "on").unwrap();
    assert!(matches!(set("more", "on"), Err(Rejected::Limit(_))));
    set("last", "").unwrap();
    set("user2", "on").unwrap();
    assert!(state.acl.contains_key(&b"gone"[..]));
}

#[test]
fn cluster_records_whether_functions_were_ever_set() {
    let mut state = cluster();
    assert_eq!(state.functions_index, 0);
    let none = ClusterEntry::ReplaceFunctions {
        libraries: BTreeMap::new(),
    };
    assert_eq!(apply(&mut state, &none), Ok(vec![ClusterChange::Functions]));
    assert_eq!(state.functions_index, state.index);
}

fn definitions(based_on: u64, changes: &[(&str, Option<&Bytes>)]) -> ClusterEntry {
    let owned = |(name, value): &(&str, Option<&Bytes>)| (name.to_string().into(), value.cloned());
    ClusterEntry::Definitions {
        based_on,
        changes: changes.iter().map(owned).collect(),
    }
}

#[test]
fn only_one_of_two_concurrent_changes_of_definitions_is_applied() {
    let (mut state, value) = (cluster(), Bytes::from_static(b"v"));
    state.apply(10, &definitions(0, &[("a", Some(&value))])).unwrap();
    let late = state.apply(11, &definitions(0, &[("b", Some(&value))]));
    assert_eq!(late, Err(Rejected::DefinitionsChanged));
    let rename = definitions(10, &[("a", None), ("c", Some(&value))]);
    state.apply(12, &rename).unwrap();
    assert!(state.definitions.keys().eq(["c"]));
    assert_eq!(state.definitions_index, 12);
}

#[test]
fn definitions_beyond_a_limit_change_nothing() {
    let (mut state, large) = (cluster(), Bytes::from(vec![0; MAX_BLOB_BYTES - 1]));
    let too_large = Err(Rejected::Limit("bytes of search definitions"));
    let two = definitions(0, &[("a", Some(&large)), ("b", Some(&large))]);
    assert_eq!(state.apply(10, &two), too_large);
    assert!(state.definitions.is_empty());
    for (index, name) in (11..).zip(["a", "b", "c", "d"]) {
        let one = definitions(state.definitions_index, &[(name, Some(&large))]);
        state.apply(index, &one).unwrap();
    }
    let fifth = definitions(14, &[("e", Some(&Bytes::new()))]);
    assert_eq!(state.apply(15, &fifth), too_large);
    assert_eq!((state.definitions.len(), state.definitions_index), (4, 14));
}

#[test]
fn a_full_state_refuses_growth_and_allows_deletion() {
    let (mut state, large) = (cluster(), Bytes::from(vec![0; MAX_BLOB_BYTES - 1]));
    let library = |name: u8, code: Option<&Bytes>| ClusterEntry::Function {
        library: vec![name].into(),
        code: code.cloned(),
    };
    for name in 0..8 {
        state.apply(10, &library(name, Some(&large))).unwrap();
    }
    assert_eq!(state.blob_bytes(), MAX_STATE_BYTES);
    let small = definitions(0, &[("a", Some(&Bytes::new()))]);
    assert!(matches!(state.apply(11, &small), Err(Rejected::Limit(_))));
    state.apply(12, &library(0, None)).unwrap();
    state.apply(13, &small).unwrap();
}

#[test]
fn a_feature_is_supported_from_its_level_on_and_the_level_never_falls() {
    let (mut state, level) = (cluster(), crate::Feature::Artificial.level());
    assert!(!state.supports(crate::Feature::Artificial));
    for (index, level) in [(10, level), (11, level - 1)] {
        state.apply(index, &ClusterEntry::RaiseLevel { level }).unwrap();
        assert!(state.supports(crate::Feature::Artificial));
    }
}

#[test]
fn an_edit_of_one_definition_is_a_patch() {
    let mut state = cluster();
    let (old, new) = (Bytes::from(vec![1; 500]), Bytes::from(vec![1; 501]));
    state.apply(10, &definitions(0, &[("a", Some(&old))])).unwrap();
    let patch = state.definitions_entry([("a".into(), Some(new.clone()))].into());
    assert!(matches!(patch, ClusterEntry::PatchDefinition { .. }));
    state.apply(12, &patch).unwrap();
    assert!(state.definitions.values().eq([&new]));
    assert_eq!(state.apply(13, &patch), Err(Rejected::DefinitionsChanged));
}
