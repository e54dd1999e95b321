//! Tests of one node in a multi-node cluster, from its clients' point of view. The other nodes exist only in the
//! cluster state.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use holdfast_cluster as cluster;
use holdfast_cluster::testing::{ENDLESS_LEASE, InMemoryControlPlane};
use holdfast_cluster_state::state::{ClusterEntry as Change, Endpoint, FailoverKind, Fence, Newcomer};
use holdfast_cluster_state::{MigrationId, NodeGroupId, NodeId, SlotSet};
use holdfast_config::Param;
use holdfast_engine::write_stop::{StopCause, WriteStop};
use holdfast_replication::ConfiguredRole;

use super::*;

mod leaving;

/// `a` and `{a}x` are in slot 15495, `b` in 3300.
const A: u16 = 15_495;
const B: u16 = 3_300;

struct Node {
    fixture: ServerFixture,
    me: NodeId,
    /// The other node, which owns slots 0 to 8191.
    other: NodeId,
    /// Number of remaining lease checks that will succeed.
    lease: Arc<AtomicU64>,
    /// Simulates an outdated cluster state: `is_behind` returns `true` for this many more calls.
    behind: Arc<AtomicU64>,
}

fn name(n: u8) -> NodeId {
    NodeId::from_bytes([n; 20])
}

fn newcomer(n: u8, slots: SlotSet) -> Newcomer {
    Newcomer {
        id: name(n),
        raft_id: u64::from(n),
        endpoint: Endpoint {
            ip: format!("10.0.0.{n}"),
            port: 7000 + u16::from(n),
            tls_port: 8000 + u16::from(n),
            bus_port: 17_000,
            ..Endpoint::default()
        },
        node_group: NodeGroupId::from_bytes([n; 20]),
        slots,
    }
}

impl Node {
    /// Creates a node that owns slots 8192 to 16383 in a two-node cluster.
    fn new() -> Self {
        let lease = Arc::new(AtomicU64::new(ENDLESS_LEASE));
        let mut behind = Arc::default();
        let fixture = ServerFixture::with(&["--cluster-enabled", "yes"], |server| {
            let state = holdfast_cluster_state::state::ClusterState::founded(
                holdfast_cluster_state::ClusterId::from_bytes([9; 20]),
                newcomer(1, SlotSet::from_ranges([(8192, 16_383)]).expect("a range")),
            );
            let plane = InMemoryControlPlane::new(name(1), state.expect("a first node"), Arc::clone(&lease));
            behind = Arc::clone(&plane.behind);
            let mut owner = cluster::ViewOwner::default();
            let cluster = cluster::attach(&server.replication, Box::new(plane), Arc::default(), &mut owner);
            // Views are applied only on request, so that a test can run commands between a commit and its effects.
            owner.spawn(&cluster, |_| Duration::MAX).expect("a thread");
            server.cluster.set(cluster).expect("the first one");
        });
        let mut node = Self {
            fixture,
            me: name(1),
            other: name(2),
            lease,
            behind,
        };
        let slots = SlotSet::from_ranges([(0, 8191)]).expect("a range");
        node.agree(Change::NodeJoin(newcomer(2, slots)));
        node
    }

    /// Commits a cluster change. The view changes, but the node does not react to it yet.
    fn commit(&mut self, change: Change) {
        let cluster = self.fixture.server.cluster.get().expect("cluster mode");
        let pending = cluster.plane().propose(change);
        let applied = futures_util::FutureExt::now_or_never(pending).expect("the test plane commits at once");
        applied.expect("a valid change");
    }

    /// Commits and applies a cluster change.
    fn agree(&mut self, change: Change) {
        self.commit(change);
        self.fixture.cluster().view_owner.wait_until_applied();
    }

    fn give(&mut self, slot: u16, to: NodeId) {
        self.agree(Change::MoveSlots {
            to,
            slots: SlotSet::from_iter([slot]),
            fences: Vec::new(),
        });
    }

    /// Moves a slot as an atomic migration does, so that its former owner may delete the keys.
    fn migrate(&mut self, slot: u16, to: NodeId) {
        let (view, id) = (self.fixture.cluster().view(), MigrationId::from_bytes([8; 20]));
        self.commit(Change::MigrationBegin {
            id,
            from: view.state.owner(slot).expect("an owner").fence(),
            to: view.state.node_group_of(to).expect("a member").fence(),
            slots: SlotSet::from_iter([slot]),
        });
        self.agree(Change::MigrationCommit { id });
    }

    fn check(&mut self, s: &mut Session, steps: &[(&str, &str)]) {
        for (line, reply) in steps {
            assert_eq!(self.fixture.run(s, line), *reply, "{line}");
        }
    }

    /// Retries a command until it gets a reply.
    fn run_until_answered(&mut self, s: &mut Session, line: &str) -> String {
        loop {
            let reply = self.fixture.run(s, line);
            if !reply.is_empty() {
                return reply;
            }
        }
    }

    /// Runs the periodic job until it has removed the keys of `slot`. Each run has a time limit, so their number varies.
    fn wait_until_empty(&mut self, s: &mut Session, slot: u16) {
        let count = format!("CLUSTER COUNTKEYSINSLOT {slot}");
        holdfast_tests::wait::wait_until("the slot is empty", || {
            cluster::react::cron(&self.fixture.cluster(), &mut self.fixture.w);
            Ok(self.fixture.run(s, &count) == ":0 ")
        })
        .expect("the keys are removed");
    }

    fn set(&self, param: Param, value: &str) {
        self.fixture
            .server
            .engine
            .config
            .store(param, &[value.as_bytes()])
            .expect("a valid value");
    }
}

const MOVED_A: &str = "-MOVED 15495 10.0.0.2:7002 ";
const MOVED_B: &str = "-MOVED 3300 10.0.0.2:7002 ";
const ASK_A: &str = "-ASK 15495 10.0.0.2:7002 ";
const CROSS: &str = "-CROSSSLOT Keys in request don't hash to the same slot ";
const TRYAGAIN: &str = "-TRYAGAIN Multiple keys request during rehashing of slot ";
const DOWN: &str = "-CLUSTERDOWN The cluster is down ";
const UNBOUND: &str = "-CLUSTERDOWN Hash slot not served ";

#[test]
fn lagging_node_delays_redirects() {
    let mut node = Node::new();
    let mut s = node.fixture.session();
    node.behind.store(1, Ordering::SeqCst);
    node.check(&mut s, &[("GET b", "")]);
    // This node now receives the change that the other nodes have committed.
    node.give(B, node.me);
    node.check(&mut s, &[("GET b", "$-1 ")]);
    node.give(B, node.other);
    // If no change arrives, the client is redirected after a short wait.
    node.behind.store(ENDLESS_LEASE, Ordering::SeqCst);
    let mut s = node.fixture.session();
    node.check(&mut s, &[("GET b", "")]);
    node.fixture.later(1000);
    node.check(&mut s, &[("GET b", MOVED_B)]);
}

#[test]
fn foreign_keys_are_redirected() {
    let mut node = Node::new();
    let mut s = node.fixture.session();
    node.check(
        &mut s,
        &[
            ("SET a 1", "+OK "),
            ("GET b", MOVED_B),
            ("MGET a {a}x", "*2 $1 1 $-1 "),
            ("MGET a b", CROSS),
            ("MGET b {b}x", MOVED_B),
            ("WATCH b", MOVED_B),
            ("EVAL return(1) 1 b", MOVED_B),
            ("EVAL return(1) 0", ":1 "),
            ("SPUBLISH b m", MOVED_B),
            ("SSUBSCRIBE b", MOVED_B),
            ("PUBLISH b m", ":0 "),
            ("OBJECT ENCODING b", MOVED_B),
            ("MEMORY USAGE b", MOVED_B),
            ("DBSIZE", ":1 "),
            ("BLPOP b 0", MOVED_B),
            ("READONLY", "+OK "),
            ("GET b", MOVED_B),
            ("ASKING\nGET b", "+OK -MOVED 3300 10.0.0.2:7002 "),
        ],
    );
    let stats = &node.fixture.server;
    assert_eq!(stats.engine.keyspace.databases(), 1);
}

#[test]
fn redirects_use_the_right_endpoint_for_the_client() {
    let mut node = Node::new();
    let mut s = node.fixture.session();
    node.set(Param::ClusterPreferredEndpointType, "hostname");
    node.check(&mut s, &[("GET b", "-MOVED 3300 ?:7002 ")]);
    let mut endpoint = newcomer(2, SlotSet::new()).endpoint;
    endpoint.hostname = "two.example".into();
    node.agree(Change::NodeInfo {
        node: name(2),
        endpoint,
    });
    node.check(&mut s, &[("GET b", "-MOVED 3300 two.example:7002 ")]);
    let slots = node.fixture.run(&mut s, "CLUSTER SLOTS");
    assert!(slots.contains("$11 two.example :7002 "), "{slots}");
    assert!(slots.contains("*2 $2 ip $8 10.0.0.2 "), "{slots}");
    s.client.set_flag(flag::TLS, true);
    node.check(&mut s, &[("GET b", "-MOVED 3300 two.example:8002 ")]);
    node.set(Param::ClusterPreferredEndpointType, "unknown-endpoint");
    node.check(&mut s, &[("GET b", "-MOVED 3300 :8002 ")]);
    let slots = node.fixture.run(&mut s, "CLUSTER SLOTS");
    assert!(slots.contains("*4 $-1 :8002 "), "{slots}");
}

#[test]
fn migrating_slot_redirects_missing_keys_with_ask() {
    let mut node = Node::new();
    let mut s = node.fixture.session();
    node.check(&mut s, &[("MSET a 1 {a}y 2", "+OK ")]);
    node.agree(Change::MarkMigrating {
        slot: A,
        to: Some(name(2)),
    });
    node.check(
        &mut s,
        &[
            ("GET a", "$1 1 "),
            ("GET {a}x", ASK_A),
            ("SET {a}x 1", ASK_A),
            ("MGET a {a}x", TRYAGAIN),
            ("MGET {a}z {a}x", ASK_A),
            ("MGET a {a}y", "*2 $1 1 $1 2 "),
            ("EVAL return(redis.call('get',KEYS[1])) 1 a", "$1 1 "),
            ("EVAL return(redis.call('get',KEYS[1])) 1 {a}x", ASK_A),
            (
                "SSUBSCRIBE a\nSUNSUBSCRIBE a",
                "*3 $10 ssubscribe $1 a :1 *3 $12 sunsubscribe $1 a :0 ",
            ),
            ("DEL a", ":1 "),
            ("GET a", ASK_A),
        ],
    );
    // Simulate a key that was deleted locally while MIGRATE was sending it. The target may still have a copy.
    let server = Arc::clone(&node.fixture.server);
    let stripe = server.engine.keyspace.stripe_of(A);
    server
        .engine
        .keyspace
        .lock_one(stripe)
        .stripe(stripe)
        .begin_transfer(0, b"a");
    node.check(
        &mut s,
        &[("GET a", "$-1 "), ("GET {a}x", ASK_A), ("SET a 2", "+OK ")],
    );
    assert!(
        server
            .engine
            .keyspace
            .lock_one(stripe)
            .stripe(stripe)
            .end_transfer(0, b"a")
    );
    node.check(&mut s, &[("DEL a", ":1 "), ("GET a", ASK_A)]);
    let line = format!("[15495->-{}]", node.other);
    assert!(node.fixture.run(&mut s, "CLUSTER NODES").contains(&line));
    let script = node
        .fixture
        .run(&mut s, "EVAL return(redis.call('get','{a}x')) 0");
    assert!(
        script.starts_with("-ERR Script attempted to access a non local key in a cluster node script: "),
        "{script}"
    );
    node.give(A, node.other);
    node.check(&mut s, &[("GET {a}y", MOVED_A)]);
}

#[test]
fn importing_slot_is_served_after_asking() {
    let mut node = Node::new();
    let mut s = node.fixture.session();
    node.agree(Change::MarkImporting {
        slot: B,
        importer: node.me,
    });
    // Without ASKING, the client is redirected. The redirect is delayed briefly, in case this node is about to learn
    // that it owns the slot.
    assert_eq!(node.fixture.run(&mut s, "GET b"), "");
    assert_eq!(node.run_until_answered(&mut s, "GET b"), MOVED_B);
    node.check(
        &mut s,
        &[
            ("ASKING\nSET b 1", "+OK +OK "),
            ("ASKING\nGET b", "+OK $1 1 "),
            ("ASKING\nASKING\nGET b", "+OK +OK $1 1 "),
            (
                "ASKING\nMGET b {b}x",
                "+OK -TRYAGAIN Multiple keys request during rehashing of slot ",
            ),
            ("ASKING\nMGET {b}x {b}x", "+OK *2 $-1 $-1 "),
            (
                "ASKING\nMULTI\nSET {b}n 1\nINCR {b}n\nEXEC",
                "+OK +OK +QUEUED +QUEUED *2 +OK :2 ",
            ),
        ],
    );
    assert_eq!(node.run_until_answered(&mut s, "GET b"), MOVED_B);
    let payload = node.fixture.run(&mut s, "ASKING\nDUMP b");
    assert!(payload.starts_with("+OK $"), "{payload}");
    let restored = node.fixture.run(&mut s, "RESTORE-ASKING {b}r 0 junk");
    assert!(restored.starts_with("-ERR DUMP payload version"), "{restored}");
    let refused = node.run_until_answered(&mut s, "RESTORE {b}r 0 junk");
    assert!(refused.starts_with("-MOVED"), "{refused}");
    let line = format!("[3300-<-{}]", node.other);
    assert!(node.fixture.run(&mut s, "CLUSTER NODES").contains(&line));
    node.give(B, node.me);
    node.check(
        &mut s,
        &[("GET b", "$1 1 "), ("CLUSTER SETSLOT 3300 STABLE", "+OK ")],
    );
}

#[test]
fn transaction_is_routed_at_exec() {
    let mut node = Node::new();
    let mut s = node.fixture.session();
    node.check(
        &mut s,
        &[
            (
                "MULTI\nSET a 1\nSET {a}x 1\nEXEC",
                "+OK +QUEUED +QUEUED *2 +OK +OK ",
            ),
            (
                "MULTI\nGET b\nEXEC",
                "+OK -MOVED 3300 10.0.0.2:7002 -EXECABORT Transaction discarded because of previous errors. ",
            ),
            ("MULTI\nGET a\nSET a 5", "+OK +QUEUED +QUEUED "),
        ],
    );
    node.give(A, node.other);
    node.check(&mut s, &[("EXEC", MOVED_A), ("EXEC", "-ERR EXEC without MULTI ")]);
    node.give(B, node.me);
    node.give(A, node.me);
    node.check(
        &mut s,
        &[
            ("MULTI\nGET a\nGET b", "+OK +QUEUED +QUEUED "),
            ("EXEC", CROSS),
            ("DISCARD", "-ERR DISCARD without MULTI "),
            ("GET a", "$1 1 "),
        ],
    );
}

#[test]
fn replica_serves_reads_after_readonly() {
    let mut node = Node::new();
    const MOVED_HERE: &str = "-MOVED 15495 127.0.0.1:1 ";
    let mut s = node.fixture.session();
    let endpoint = Endpoint {
        ip: "127.0.0.1".into(),
        port: 1, // nothing listens on this port
        ..newcomer(2, SlotSet::new()).endpoint
    };
    let other = node.other;
    node.agree(Change::NodeInfo {
        node: other,
        endpoint,
    });
    node.agree(Change::MoveSlots {
        to: node.other,
        slots: SlotSet::all(),
        fences: Vec::new(),
    });
    node.agree(Change::SetReplica {
        node: node.me,
        primary: node.other,
    });
    node.check(
        &mut s,
        &[
            ("GET a", MOVED_HERE),
            ("READONLY", "+OK "),
            ("GET a", "$-1 "),
            ("SET a 1", MOVED_HERE),
            ("MULTI\nGET a\nEXEC", "+OK +QUEUED *1 $-1 "),
            (
                "MULTI\nGET a\nSET a 1\nEXEC",
                "+OK +QUEUED -MOVED 15495 127.0.0.1:1 -EXECABORT Transaction discarded because of previous errors. ",
            ),
            ("EVAL_RO return(redis.call('get',KEYS[1])) 1 a", "$-1 "),
            ("SSUBSCRIBE a\nSUNSUBSCRIBE a", "*3 $10 ssubscribe $1 a :1 *3 $12 sunsubscribe $1 a :0 "),
            ("READWRITE", "+OK "),
            ("GET a", MOVED_HERE),
            ("CLUSTER SETSLOT 1 STABLE", "-ERR Please use SETSLOT only with masters. "),
            ("READONLY\nRESET\nGET a", "+OK +RESET -MOVED 15495 127.0.0.1:1 "),
        ],
    );
    let following = ConfiguredRole::Replica {
        host: "127.0.0.1".into(),
        port: 1,
        node: Some(node.other),
    };
    assert_eq!(node.fixture.server.replication.role(), following);
    let info = node.fixture.run(&mut s, "CLUSTER NODES");
    let line = format!("{} :0@0 myself,slave {} 0 0 ", node.me, node.other);
    assert!(
        info.contains(&line) || info.contains(&format!("myself,slave {}", node.other)),
        "{info}"
    );
    // After promotion, the node serves all clients.
    let epoch = {
        let view = node.fixture.server.cluster.get().expect("cluster mode").view();
        view.my_node_group().map_or(0, |node_group| node_group.epoch)
    };
    node.agree(Change::Failover {
        fence: Fence {
            node_group: NodeGroupId::from_bytes([2; 20]),
            epoch,
        },
        to: node.me,
        kind: FailoverKind::Forced,
        incarnation: 0,
    });
    assert_eq!(node.fixture.server.replication.role(), ConfiguredRole::Primary);
    node.check(&mut s, &[("SET a 1", "+OK "), ("GET b", "$-1 ")]);
}

#[test]
fn serving_with_unassigned_slots() {
    let mut node = Node::new();
    let mut s = node.fixture.session();
    node.check(&mut s, &[("SET a 1", "+OK ")]);
    node.agree(Change::RemoveSlots {
        slots: SlotSet::from_iter([7]),
        node: None,
    });
    node.check(&mut s, &[("GET a", DOWN), ("SPUBLISH a m", ":0 ")]);
    node.set(Param::ClusterAllowPubsubshardWhenDown, "no");
    node.check(&mut s, &[("SPUBLISH a m", DOWN)]);
    node.set(Param::ClusterAllowReadsWhenDown, "yes");
    node.check(
        &mut s,
        &[
            ("GET a", "$1 1 "),
            (
                "SET a 1",
                "-CLUSTERDOWN The cluster is down and only accepts read commands ",
            ),
            ("GET b", MOVED_B),
        ],
    );
    node.set(Param::ClusterRequireFullCoverage, "no");
    node.check(&mut s, &[("SET a 2", "+OK ")]);
    node.agree(Change::RemoveSlots {
        slots: SlotSet::from_iter([A]),
        node: None,
    });
    node.check(&mut s, &[("GET a", UNBOUND)]);
}

#[test]
fn blocked_client_is_redirected_when_its_slot_moves() {
    let mut node = Node::new();
    let (mut s, mut stays) = (node.fixture.session(), node.fixture.session());
    node.check(&mut s, &[("BLPOP {a}list {a}other 0", "")]);
    node.check(&mut stays, &[("BLPOP {d}list 0", "")]);
    assert_eq!(node.fixture.server.engine.blocking.clients(), 2);
    node.give(A, node.other);
    let mut mail = Vec::new();
    s.client.take_mail(&mut mail);
    assert_eq!(String::from_utf8_lossy(&mail), "-MOVED 15495 10.0.0.2:7002\r\n");
    assert_eq!(node.fixture.server.engine.blocking.clients(), 1);
    node.agree(Change::RemoveSlots {
        slots: SlotSet::from_iter([7]),
        node: None,
    });
    stays.client.take_mail(&mut mail);
    assert!(String::from_utf8_lossy(&mail).ends_with("-CLUSTERDOWN The cluster is down\r\n"));
    assert_eq!(node.fixture.server.engine.blocking.clients(), 0);
}

#[test]
fn subscribers_of_moved_channels_are_unsubscribed() {
    let mut node = Node::new();
    let mut s = node.fixture.session();
    node.check(
        &mut s,
        &[(
            "SSUBSCRIBE a\nSSUBSCRIBE {d}1",
            "*3 $10 ssubscribe $1 a :1 *3 $10 ssubscribe $4 {d}1 :2 ",
        )],
    );
    node.give(A, node.other);
    assert!(s.client.has_flag(flag::SHARD_CHANNELS_MOVED));
    let output = String::from_utf8(s.leave_foreign_channels()).expect("text");
    assert_eq!(output.replace("\r\n", " "), "*3 $12 sunsubscribe $1 a :1 ");
    node.check(&mut s, &[("SUNSUBSCRIBE", "*3 $12 sunsubscribe $4 {d}1 :0 ")]);
}

#[test]
fn only_keys_of_a_lost_slot_are_removed() {
    let mut node = Node::new();
    let mut s = node.fixture.session();
    for i in 0..200 {
        node.fixture
            .run(&mut s, &format!("SET {{a}}{i} x\nSET {{d}}{i} x"));
    }
    node.migrate(A, node.other);
    node.wait_until_empty(&mut s, A);
    node.check(&mut s, &[("DBSIZE", ":200 "), ("GET {d}7", "$1 x ")]);
    assert!(node.fixture.log().contains("$3 DEL "), "replicas lose them, too");
    // If the node has regained the slot in the meantime, the slot's keys are kept.
    node.give(A, node.me);
    node.check(&mut s, &[("SET a 1", "+OK ")]);
    cluster::react::cron(&node.fixture.cluster(), &mut node.fixture.w);
    node.check(&mut s, &[("GET a", "$1 1 ")]);
}

#[test]
fn invalid_admin_commands_are_rejected() {
    let mut node = Node::new();
    let mut s = node.fixture.session();
    let other = node.other;
    node.agree(Change::NodeJoin(newcomer(3, SlotSet::new())));
    let three = name(3);
    let steps = [
        ("SET b 1".to_owned(), MOVED_B),
        (
            format!("CLUSTER SETSLOT 3300 MIGRATING {three}"),
            "-ERR I'm not the owner of hash slot 3300 ",
        ),
        (
            format!("CLUSTER SETSLOT 15495 IMPORTING {other}"),
            "-ERR I'm already the owner of hash slot 15495 ",
        ),
        ("SET a 1".to_owned(), "+OK "),
        (
            format!("CLUSTER SETSLOT 15495 NODE {other}"),
            "-ERR Can't assign hashslot 15495 to a different node while I still hold keys for this hash slot. ",
        ),
        (
            format!("CLUSTER REPLICATE {other}"),
            "-ERR To set a master the node must be empty and without assigned slots. ",
        ),
        (
            format!("CLUSTER FORGET {other}"),
            "-ERR Node 10.0.0.2:7002 owns slots: move them away first ",
        ),
        (
            format!("CLUSTER FORGET {}", node.me),
            "-ERR I tried hard but I can't forget myself... ",
        ),
        (format!("CLUSTER FORGET {three}"), "+OK "),
        (format!("CLUSTER FORGET {three}"), "+OK "),
        (
            "CLUSTER FORGET 0404040404040404040404040404040404040404".to_owned(),
            "-ERR Unknown node 0404040404040404040404040404040404040404 ",
        ),
        (
            "CLUSTER ADDSLOTS 3300".to_owned(),
            "-ERR Slot 3300 is already busy ",
        ),
        (format!("CLUSTER SETSLOT 15495 MIGRATING {other}"), "+OK "),
        (
            format!("CLUSTER SETSLOT 15495 MIGRATING {}", node.me),
            "-ERR Source and target are the same node ",
        ),
        ("CLUSTER SETSLOT 15495 STABLE".to_owned(), "+OK "),
        ("DEL a".to_owned(), ":1 "),
        (format!("CLUSTER SETSLOT 15495 NODE {other}"), "+OK "),
        (format!("CLUSTER SETSLOT 15495 NODE {other}"), "+OK "),
        ("GET a".to_owned(), MOVED_A),
    ];
    for (line, reply) in &steps {
        assert_eq!(node.fixture.run(&mut s, line), *reply, "{line}");
    }
}

const LATE: &str = "-ERR The lease of this node expired while the command ran. The command may or may not have taken effect ";

/// Runs each command repeatedly, and lets the lease expire at a later point each time: at the command's first check of
/// the lease, then at its second check, and so on. A write may be acknowledged only if it ran while the lease was
/// valid. If the write did not run, the reply must say so.
#[test]
fn nothing_is_acknowledged_when_the_lease_is_over() {
    let commands = [
        ("SET a new", "+OK "),
        ("APPEND a new", ":3 "),
        ("MULTI\nSET a new\nEXEC", "+OK +QUEUED *1 +OK "),
        ("EVAL return(redis.call('set',KEYS[1],'new')) 1 a", "+OK "),
        ("EVAL return(redis.call('set','a','new')) 0", "+OK "),
    ];
    for (line, done) in commands {
        let (mut late, mut refused) = (0, 0);
        for lease_checks in 0..100 {
            let mut node = Node::new();
            let mut s = node.fixture.session();
            node.lease.store(lease_checks, Ordering::SeqCst);
            let reply = node.fixture.run(&mut s, line);
            let is_over = node.lease.load(Ordering::SeqCst) == 0;
            node.lease.store(ENDLESS_LEASE, Ordering::SeqCst);
            // Read through a new session, because the first client may still be waiting for its reply.
            let mut other = node.fixture.session();
            let value = node.fixture.run(&mut other, "GET a");
            if reply == done {
                assert_eq!(value, "$3 new ", "{line} after {lease_checks}");
                if !is_over {
                    break;
                }
            } else if reply.ends_with(LATE) {
                late += 1;
                assert_eq!(value, "$3 new ", "{line} after {lease_checks}");
            } else {
                refused += 1;
                assert_eq!(value, "$-1 ", "{line} after {lease_checks}: {reply}");
            }
            assert!(
                lease_checks < 99,
                "{line} never finds its lease in force: {reply}"
            );
        }
        assert!(late > 0 && refused > 1, "{line}: {late} late, {refused} refused");
    }
}

#[test]
fn reads_end_with_the_lease_unless_they_are_allowed() {
    let mut node = Node::new();
    let mut s = node.fixture.session();
    node.check(&mut s, &[("SET a 1", "+OK ")]);
    for lease_checks in 0..3 {
        node.lease.store(lease_checks, Ordering::SeqCst);
        let reply = node.fixture.run(&mut s, "GET a");
        // An empty reply is acceptable if the lease expired before the command ran. The command is then waiting for a
        // new lease.
        assert!(
            reply == DOWN || (reply.is_empty() && lease_checks < 2),
            "{lease_checks}: {reply}"
        );
    }
    node.set(Param::ClusterAllowReadsWhenDown, "yes");
    for lease_checks in 0..3 {
        node.lease.store(lease_checks, Ordering::SeqCst);
        node.check(&mut s, &[("GET a", "$1 1 ")]);
    }
}

#[test]
fn a_read_is_answered_if_a_planned_failover_ends_the_lease_meanwhile() {
    for (line, done) in [
        ("GET a", "$1 1 "),
        ("MULTI\nSELECT 0\nGET a\nEXEC", "+OK +QUEUED +QUEUED *2 +OK $1 1 "),
    ] {
        let mut answered_without_lease = 0;
        for lease_checks in 0..100 {
            let mut node = Node::new();
            let mut s = node.fixture.session();
            node.check(&mut s, &[("SET a 1", "+OK ")]);
            let stop = WriteStop::new(&s.engine, StopCause::ClusterFailover);
            stop.close_log();
            node.lease.store(lease_checks, Ordering::SeqCst);
            let reply = node.fixture.run(&mut s, line);
            assert!(!reply.ends_with(LATE), "{line} after {lease_checks}");
            answered_without_lease += usize::from(reply == done && node.lease.load(Ordering::SeqCst) == 0);
            if node.lease.load(Ordering::SeqCst) > 0 {
                break;
            }
        }
        // In one run, the lease lasts exactly until the last check. In another, that check misses it.
        assert!(answered_without_lease >= 2, "{line}");
    }
}

#[test]
fn blocked_client_is_served_only_under_a_lease() {
    let mut replies = Vec::new();
    for lease_checks in 0..100 {
        let mut node = Node::new();
        let (mut waits, mut pushes) = (node.fixture.session(), node.fixture.session());
        node.check(&mut waits, &[("BLPOP a 0", "")]);
        node.lease.store(lease_checks, Ordering::SeqCst);
        let pushed = node.fixture.run(&mut pushes, "RPUSH a 1");
        let is_over = node.lease.load(Ordering::SeqCst) == 0;
        node.lease.store(ENDLESS_LEASE, Ordering::SeqCst);
        let mut mail = Vec::new();
        waits.client.take_mail(&mut mail);
        let mail = String::from_utf8_lossy(&mail).replace("\r\n", " ");
        let kept = node.fixture.run(&mut pushes, "LLEN a");
        match &mail[..] {
            "" => assert_ne!(pushed, ":1 ", "nobody was served after {lease_checks}"),
            DOWN => {
                assert!(
                    [":1 ", LATE].contains(&&pushed[..]),
                    "{pushed} after {lease_checks}"
                );
                assert_eq!(kept, ":1 ", "after {lease_checks}");
            }
            LATE => assert_eq!((&pushed[..], &kept[..]), (":1 ", ":0 "), "after {lease_checks}"),
            _ => assert_eq!(
                (&mail[..], &kept[..]),
                ("*2 $1 a $1 1 ", ":0 "),
                "after {lease_checks}, {pushed}"
            ),
        }
        let served = mail.starts_with('*');
        replies.push(mail);
        if served && !is_over {
            break;
        }
    }
    for expected in ["", DOWN, LATE, "*2 $1 a $1 1 "] {
        assert!(
            replies.iter().any(|mail| mail == expected),
            "{expected}: {replies:?}"
        );
    }
}

#[test]
fn client_blocking_during_lease_expiry_gets_one_reply() {
    let mut served = 0;
    for lease_checks in 0..10 {
        let mut node = Node::new();
        let (mut waits, mut pushes) = (node.fixture.session(), node.fixture.session());
        node.lease.store(lease_checks, Ordering::SeqCst);
        let first = node.fixture.run(&mut waits, "BLPOP a 0");
        node.lease.store(ENDLESS_LEASE, Ordering::SeqCst);
        node.fixture.run(&mut pushes, "RPUSH a 1");
        let mut mail = Vec::new();
        waits.client.take_mail(&mut mail);
        let mail = String::from_utf8_lossy(&mail).replace("\r\n", " ");
        assert!(
            first.is_empty() || mail.is_empty(),
            "after {lease_checks}: {first:?}, then {mail:?}"
        );
        served += usize::from(!mail.is_empty());
    }
    assert!(served > 0, "nobody waited");
}

#[test]
fn pending_flush_is_cancelled_when_node_becomes_a_replica_again() {
    let mut node = Node::new();
    let mut session = node.fixture.session();
    let other = node.other;
    node.agree(Change::MoveSlots {
        to: other,
        slots: SlotSet::from_ranges([(8192, 16_383)]).expect("a range"),
        fences: Vec::new(),
    });
    node.agree(Change::SetReplica {
        node: node.me,
        primary: other,
    });
    let cluster = |node: &Node| node.fixture.server.cluster.get().expect("a cluster").view();
    {
        let plane = node.fixture.server.cluster.get().expect("a cluster").plane();
        let reset = futures_util::FutureExt::now_or_never(plane.reset(false));
        reset.expect("at once").expect("it is");
        node.fixture.cluster().view_owner.wait_until_applied();
    }
    // Scenario: the node joins a cluster again before it has deleted its old data.
    node.agree(Change::NodeJoin(newcomer(3, SlotSet::all())));
    let me = cluster(&node).me;
    node.agree(Change::SetReplica {
        node: me,
        primary: name(3),
    });
    cluster::react::cron(&node.fixture.cluster(), &mut node.fixture.w);
    let view = cluster(&node);
    let node_group = view.my_node_group().expect("it has one").clone();
    let fence = Fence {
        node_group: node_group.id,
        epoch: node_group.epoch,
    };
    node.agree(Change::Failover {
        fence,
        to: me,
        kind: FailoverKind::Forced,
        incarnation: 0,
    });
    node.fixture.run(&mut session, "SET a 1\nSET b 1");
    cluster::react::cron(&node.fixture.cluster(), &mut node.fixture.w);
    assert_eq!(node.fixture.run(&mut session, "DBSIZE"), ":2 ");
}

#[test]
fn a_replica_that_looks_for_another_node_gets_no_data() {
    let mut node = Node::new();
    let mut s = node.fixture.session();
    let (me, other) = (node.me, node.other);
    let stranger = format!("-ERR This is node {me}, not node {other} ");
    let ask = |id: NodeId| format!("REPLCONF set-cluster-node-id {other} cluster-primary-id {id}");
    node.check(
        &mut s,
        &[
            (&ask(other), &stranger),
            ("PSYNC ? -1", &stranger),
            (&ask(me), "+OK "),
        ],
    );
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    let alone = format!("-ERR This server is not in a cluster, so it is not node {me} ");
    assert_eq!(fixture.run(&mut s, &ask(me)), alone);
}
