//! Tests how commands for reserved slots are routed. To speed up resharding, a node marks a slot as MIGRATING before it
//! receives CLUSTER SETSLOT for that slot. Such a slot is called "reserved".

use holdfast_topology::state::FailoverKind;

use super::*;

/// The slot of the key `a`.
const SLOT: u16 = 15_495;

fn node_with_reserved_mark() -> Node {
    let mut node = Node::new();
    let cluster = node.fixture.cluster();
    let own = cluster.view().my_node_group().unwrap().fence();
    cluster
        .routing
        .reserved
        .update(own, |reserved| reserved.insert(SLOT));
    node.agree(Change::MarkMigrating {
        slot: SLOT,
        to: Some(node.other),
    });
    node
}

fn fail_over(node: &mut Node, to: NodeId) {
    let fence = node.fixture.cluster().view().my_node_group().unwrap().fence();
    node.agree(Change::Failover {
        fence,
        to,
        kind: FailoverKind::Forced,
        incarnation: 0,
    });
}

#[test]
fn a_reserved_mark_is_ignored_until_the_operator_sets_it() {
    let mut node = node_with_reserved_mark();
    let mut s = node.fixture.session();
    assert!(!node.fixture.run(&mut s, "CLUSTER NODES").contains("->-"));
    let mark = format!("CLUSTER SETSLOT {SLOT} MIGRATING {}", node.other);
    node.check(
        &mut s,
        &[("SET {a}1 1", "+OK "), (&mark, "+OK "), ("SET a 1", ASK_A)],
    );
    // Simulate a restart, after which the node's migration state may be outdated. The node delays ASK redirects until
    // it has committed a new Raft entry.
    node.fixture.cluster().routing.reserved.set_unconfirmed(true);
    node.check(&mut s, &[("GET {a}1", "$1 1 "), ("SET a 1", "")]);
}

#[test]
fn a_failover_puts_reserved_marks_into_effect() {
    let mut node = node_with_reserved_mark();
    let mut s = node.fixture.session();
    node.agree(Change::NodeJoin(newcomer(3, SlotSet::new())));
    node.agree(Change::SetReplica {
        node: name(3),
        primary: node.me,
    });
    fail_over(&mut node, name(3));
    node.check(&mut s, &[("SET a 1", "-MOVED 15495 10.0.0.3:7003 ")]);
    fail_over(&mut node, name(1));
    node.check(&mut s, &[("SET a 1", ASK_A)]);
}
