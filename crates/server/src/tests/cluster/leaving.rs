//! Tests how scripts, blocked clients and subscribers are affected when slots leave this node or return.

use std::thread;

use holdfast_cluster::in_sync;
use holdfast_cluster::slot_owner::pause_writes;
use holdfast_commands::args::Args;
use holdfast_engine::apply::Applier;
use holdfast_engine::execute::Caller;
use holdfast_engine::registry::Run;
use holdfast_engine::wait::WaitReason;
use holdfast_engine::worker::Source;
use holdfast_engine::write_stop::{StopCause, WriteStop};
use holdfast_resp::OwnedFrame;

use super::*;

impl Node {
    fn cron(&mut self) {
        cluster::react::cron(&self.fixture.cluster(), &mut self.fixture.w);
    }

    fn fence(&self) -> Fence {
        let view = self.fixture.server.cluster.get().expect("cluster mode").view();
        let node_group = view.my_node_group().expect("a shard");
        Fence {
            node_group: node_group.id,
            epoch: node_group.epoch,
        }
    }

    /// Gives all slots to the other node, and turns this node into a replica of that node.
    fn follow(&mut self) {
        let other = self.other;
        let endpoint = Endpoint {
            ip: "127.0.0.1".into(),
            port: 1, // nothing listens on this port
            ..newcomer(2, SlotSet::new()).endpoint
        };
        self.agree(Change::NodeInfo {
            node: other,
            endpoint,
        });
        self.agree(Change::MoveSlots {
            to: other,
            slots: SlotSet::all(),
            fences: Vec::new(),
        });
        self.agree(Change::SetReplica {
            node: self.me,
            primary: other,
        });
    }

    /// Runs a CLUSTER subcommand whose reply comes from a job. Calls `meanwhile` after the command has started, but
    /// before the job runs.
    fn run_job(&mut self, s: &mut Session, line: &str, meanwhile: impl FnOnce(&mut Self)) -> String {
        let input = format!("{line}\r\n");
        let flow = self.fixture.run_batch(s, &mut input.as_bytes(), &mut Vec::new());
        meanwhile(self);
        assert!(self.fixture.finish_job(&flow), "{line}");
        mail(s)
    }
}

fn mail(s: &Session) -> String {
    let mut mail = Vec::new();
    s.client.take_mail(&mut mail);
    String::from_utf8_lossy(&mail).replace("\r\n", " ")
}

/// Checks that a script makes all of its writes or none, no matter when the lease expires. The test runs the script
/// repeatedly. In run number N, the lease expires after it has been checked N times.
#[test]
fn a_script_writes_all_or_nothing_whenever_the_lease_ends() {
    const SCRIPT: &str = "EVAL redis.call('set',KEYS[1],1);return(redis.call('set',KEYS[2],1)) 2 a {a}x";
    let transaction = format!("MULTI\nSET {{a}}y 1\n{SCRIPT}\nEXEC");
    for (lines, all) in [(SCRIPT, ":2 "), (&transaction[..], ":3 ")] {
        let mut late = 0;
        for lease_checks in 0..30 {
            let mut node = Node::new();
            let mut s = node.fixture.session();
            node.lease.store(lease_checks, Ordering::SeqCst);
            let reply = node.fixture.run(&mut s, lines);
            node.lease.store(ENDLESS_LEASE, Ordering::SeqCst);
            let mut other = node.fixture.session();
            let there = node.fixture.run(&mut other, "EXISTS a {a}x {a}y");
            assert!(
                [":0 ", all].contains(&&there[..]),
                "{there} after {lease_checks}: {reply}"
            );
            late += u32::from(reply.ends_with(LATE));
        }
        assert!(late > 1, "{lines}");
    }
}

#[test]
fn a_script_waits_for_a_late_lease() {
    let scripts = [
        ("yes", "EVAL return(redis.call('incr',KEYS[1])) 1 a"),
        ("no", "EVAL return(redis.pcall('incr','a')) 0"),
    ];
    for (reads_when_down, script) in scripts {
        let mut node = Node::new();
        node.set(Param::ClusterAllowReadsWhenDown, reads_when_down);
        let mut queued = node.fixture.session();
        node.check(&mut queued, &[("MULTI", "+OK "), (script, "+QUEUED ")]);
        node.lease.store(0, Ordering::SeqCst);
        let mut alone = node.fixture.waiting(script);
        node.check(&mut queued, &[("EXEC", "")]);
        node.lease.store(ENDLESS_LEASE, Ordering::SeqCst);
        node.fixture.server.engine.waits.wake(WaitReason::Cluster);
        assert_eq!(node.fixture.resume(&mut alone), ":1 ");
        assert_eq!(node.fixture.resume(&mut queued), "*1 :2 ");
    }
}

#[test]
fn a_command_runs_or_waits_whenever_the_lease_arrives() {
    let node = Node::new();
    let (engine, lease) = (&node.fixture.server.engine, &node.lease);
    let routing = engine.routing.get().expect("cluster mode");
    let view = routing.view();
    thread::scope(|scope| {
        // Each renewal lasts for one check.
        let renewals = scope.spawn(|| (0..2_000_000).for_each(|_| lease.store(1, Ordering::SeqCst)));
        while !renewals.is_finished() {
            let rules = routing.rules(&engine.config, &view);
            assert_eq!(rules.down, rules.wait);
        }
    });
}

#[test]
fn a_script_is_undone_and_waits_if_it_meets_a_handoff() {
    for write in ["'set','a',1", "'flushall'"] {
        let mut node = Node::new();
        let stop = pause_writes(&node.fixture.cluster(), SlotSet::from_iter([A]));
        let script = format!("EVAL return{{redis.call('incr',KEYS[1]),redis.call({write})}} 1 foo");
        let (mut waits, mut s) = (node.fixture.waiting(&script), node.fixture.session());
        node.check(&mut s, &[("EXISTS foo", ":0 ")]);
        drop(stop);
        assert_eq!(node.fixture.resume(&mut waits), "*2 :1 +OK ");
    }
}

#[test]
fn slot_handoff_waits_for_a_running_script() {
    // The script continues once a client subscribes to `go`.
    const SCRIPT: &str = "redis.call('set', KEYS[1], 1) \
                          repeat until redis.call('pubsub', 'numsub', 'go')[2] > 0 \
                          return redis.call('set', KEYS[2], 1)";
    let mut node = Node::new();
    let (mut runs, mut hears) = (node.fixture.session(), node.fixture.session());

    let (server, cluster) = (Arc::clone(&node.fixture.server), node.fixture.cluster());
    let hold = thread::scope(|scope| {
        let script = scope.spawn(|| {
            let mut w = Worker::new(Arc::clone(&server.engine), 0);
            let mut input = Vec::new();
            encode_command(&mut input, &[b"EVAL", SCRIPT.as_bytes(), b"2", b"a", b"{a}x"]);
            w.begin_batch();
            let _flow = runs.process(&mut &input[..], &mut w, usize::MAX);
            String::from_utf8(w.reply.take()).expect("text")
        });
        while server.engine.scripts.busy.on_thread(0).is_none() && !script.is_finished() {
            thread::yield_now();
        }
        let hold = scope.spawn(|| pause_writes(&cluster, SlotSet::from_iter([A])));
        while !server.engine.write_stops.has_handoff() {
            thread::yield_now();
        }
        node.fixture.run(&mut hears, "SUBSCRIBE go");
        assert_eq!(script.join().expect("no panic"), "+OK\r\n");
        hold.join().expect("no panic")
    });
    let mut s = node.fixture.session();
    node.check(&mut s, &[("EXISTS a {a}x", ":2 "), ("SET a 2", "")]);
    drop(hold);
    node.check(&mut s, &[("SET a 2", "+OK ")]);
}

#[test]
fn blocked_client_is_not_served_during_slot_handoff() {
    let mut node = Node::new();
    let (mut waits, mut s) = (node.fixture.session(), node.fixture.session());
    node.check(&mut waits, &[("BLPOP a 0", "")]);
    // Run RPUSH, but stop just before the step that serves the blocked clients.
    let entry = Registry::get().find(b"rpush").expect("it is there");
    let Run::Data(handler) = entry.run else {
        panic!("a command about data")
    };
    let frame = OwnedFrame::from_args([&b"RPUSH"[..], b"a", b"1"]);
    let caller = Caller {
        db: 0,
        may_block: false,
        may_wait_for_disk: false,
        no_touch: false,
        known: &[],
    };
    let server = Arc::clone(&node.fixture.server);
    let mut locked = server
        .engine
        .keyspace
        .lock_one(server.engine.keyspace.stripe_of(A));
    let frame = frame.frame().expect("a whole one");
    let args = Args::new(&frame);
    execute::run_locked(&mut node.fixture.w, &caller, entry, handler, args, &mut locked);
    drop(locked);
    let hold = pause_writes(&node.fixture.cluster(), SlotSet::from_iter([A]));
    blocking::serve_ready(&mut node.fixture.w);
    node.fixture.w.reply.clear();
    node.cron();
    assert_eq!(mail(&waits), "");
    node.check(&mut s, &[("LLEN a", ":1 ")]);
    // Cancel the handoff, so that the slot stays on this node.
    drop(hold);
    node.cron();
    assert_eq!(mail(&waits), "*2 $1 a $1 1 ");
    node.check(&mut s, &[("LLEN a", ":0 ")]);
}

#[test]
fn the_end_of_a_handoff_wakes_its_writers() {
    let mut node = Node::new();
    let (engine, cluster) = (Arc::clone(&node.fixture.server.engine), node.fixture.cluster());
    let hold = pause_writes(&cluster, SlotSet::from_iter([A]));
    let mut s = node.fixture.waiting("INCR a");
    drop(hold);
    assert_eq!(node.fixture.resume(&mut s), ":1 ");

    let stop = WriteStop::new(&engine, StopCause::ClusterFailover);
    stop.close_log();
    let mut s = node.fixture.waiting("INCR a");
    drop(stop);
    assert_eq!(node.fixture.resume(&mut s), ":2 ");
}

#[test]
fn a_handoff_pauses_a_write_whose_first_key_is_in_another_slot() {
    let mut node = Node::new();
    let _stop = pause_writes(&node.fixture.cluster(), SlotSet::from_iter([A]));
    let mut s = node.fixture.session();
    s.is_standalone = true;
    node.check(&mut s, &[("SET foo 1", "+OK "), ("MSET foo 2 a 2", "")]);
}

#[test]
fn a_throttled_command_is_redirected_when_its_slot_leaves() {
    let mut node = Node::new();
    node.fixture.server.engine.throttle.set(Cause::FullSync, true);
    let mut s = node.fixture.waiting("INCR a");
    node.give(A, node.other);
    assert_eq!(node.fixture.resume(&mut s), "-MOVED 15495 10.0.0.2:7002 ");
}

#[test]
fn readonly_client_blocks_on_the_replica() {
    let mut node = Node::new();
    node.follow();
    let mut s = node.fixture.session();
    node.check(
        &mut s,
        &[("READONLY", "+OK "), ("XREAD BLOCK 0 STREAMS {a}s $", "")],
    );
    node.agree(Change::NodeJoin(newcomer(3, SlotSet::new())));
    assert_eq!(mail(&s), "", "a new view does not disconnect the client");
    let words: [&[u8]; 5] = [b"XADD", b"{a}s", b"1-1", b"f", b"v"];
    let mut raw = Vec::new();
    encode_command(&mut raw, &words);
    let mut applier = Applier::new(
        &node.fixture.server.engine,
        &node.fixture.server.persistence.commands,
        0,
        Source::Mirror,
    );
    let frame = OwnedFrame::from_args(words);
    let applied = applier.command(frame.frame().expect("a whole one"), &raw);
    applied.expect("a good command");
    assert_eq!(mail(&s), "*1 *2 $4 {a}s *1 *2 $3 1-1 *2 $1 f $1 v ");
}

#[test]
fn reimported_slot_has_no_stale_keys() {
    let mut node = Node::new();
    let mut s = node.fixture.session();
    node.check(&mut s, &[("MSET {a}1 x {a}2 x", "+OK "), ("SET {d}1 x", "+OK ")]);
    node.migrate(A, node.other);
    let line = format!("CLUSTER SETSLOT {A} IMPORTING {}", node.other);
    assert_eq!(node.fixture.run(&mut s, &line), "+OK ");
    node.check(
        &mut s,
        &[("CLUSTER COUNTKEYSINSLOT 15495", ":0 "), ("DBSIZE", ":1 ")],
    );
}

#[test]
fn promoted_replica_removes_leftover_keys() {
    let mut node = Node::new();
    let mut s = node.fixture.session();
    node.check(&mut s, &[("MSET {a}1 x {a}2 x", "+OK "), ("SET {d}1 x", "+OK ")]);
    node.follow();
    // The keys count as the new group's only after a sync.
    holdfast_replication::ClusterHooks::resumed(&*node.fixture.cluster());
    node.agree(Change::NodeJoin(newcomer(3, SlotSet::new())));
    node.migrate(A, name(3));
    // Without a report, the node would count as one that has just loaded its files, and check them in the background.
    cluster::react::report(&node.fixture.cluster());
    node.cron();
    node.check(&mut s, &[("CLUSTER COUNTKEYSINSLOT 15495", ":2 ")]);
    node.agree(Change::Failover {
        fence: node.fence(),
        to: node.me,
        kind: FailoverKind::Forced,
        incarnation: 0,
    });
    node.wait_until_empty(&mut s, A);
    node.check(&mut s, &[("DBSIZE", ":1 ")]);
}

#[test]
fn nothing_is_written_to_an_empty_slot_that_is_given_away() {
    let mut node = Node::new();
    let (mut s, mut writes) = (node.fixture.session(), node.fixture.session());
    let line = format!("CLUSTER SETSLOT {A} NODE {}", node.other);
    let output = node.run_job(&mut s, &line, |node| {
        node.check(&mut writes, &[("SET a 1", ""), ("SET {d}1 1", "+OK ")]);
    });
    assert_eq!(output, "+OK ");
    node.check(&mut writes, &[("SET a 1", MOVED_A)]);
    assert!(!node.fixture.server.engine.write_stops.has_handoff());
}

/// Checks that only acknowledgements from in-sync replicas count, because no other replica can be promoted.
#[test]
fn only_in_sync_replica_offsets_are_checked() {
    let mut node = Node::new();
    node.agree(Change::NodeJoin(newcomer(3, SlotSet::new())));
    node.agree(Change::SetReplica {
        node: name(3),
        primary: node.me,
    });
    node.agree(Change::InSync {
        fence: node.fence(),
        add: vec![name(3)],
        remove: Vec::new(),
    });
    let server = Arc::clone(&node.fixture.server);
    let history = server.replication.history().id().to_string();
    let [mut outsider, mut member] = [name(9), name(3)].map(|id| {
        let mut s = node.fixture.session();
        let next = server.engine.log.end_offset() + 1;
        let introduction = format!("REPLCONF set-cluster-node-id {id}");
        assert_eq!(node.fixture.run(&mut s, &introduction), "+OK ");
        node.fixture.run(&mut s, &format!("PSYNC {history} {next}"));
        s
    });
    let mut s = node.fixture.session();
    node.check(&mut s, &[("SET a 1", "+OK ")]);
    let end = server.engine.log.end_offset();
    let lacking = || {
        let cluster = server.cluster.get().expect("cluster mode");
        in_sync::lacking(cluster, &cluster.view(), end)
    };
    assert_eq!(lacking(), 1);
    node.fixture.run(&mut outsider, &format!("REPLCONF ACK {end}"));
    assert_eq!(lacking(), 1);
    node.fixture.run(&mut member, &format!("REPLCONF ACK {end}"));
    assert_eq!(lacking(), 0);
}

#[test]
fn client_subscribing_during_slot_move_is_unsubscribed() {
    let mut node = Node::new();
    let mut s = node.fixture.session();
    // Simulate a race: SSUBSCRIBE passes the routing check, but the slot moves away before the handler runs.
    node.check(&mut s, &[("GET a", "$-1 ")]);
    node.give(A, node.other);
    let entry = Registry::get().find(b"ssubscribe").expect("it is there");
    let Run::Server(handler) = entry.run else {
        panic!("a command of the server")
    };
    let frame = OwnedFrame::from_args([&b"SSUBSCRIBE"[..], b"a"]);
    let frame = frame.frame().expect("a whole one");
    let args = Args::new(&frame);
    s.run_server(entry, handler, args, &mut node.fixture.w, None);
    assert!(s.client.has_flag(flag::SHARD_CHANNELS_MOVED));
    let output = String::from_utf8(s.leave_foreign_channels()).expect("text");
    assert_eq!(output.replace("\r\n", " "), "*3 $12 sunsubscribe $1 a :0 ");
}

#[test]
fn imported_keys_are_listed_as_soon_as_they_are_served() {
    let listings: [&[(&str, &str)]; 5] = [
        &[("KEYS *", "*1 $1 a ")],
        &[("SCAN 0 COUNT 1000000", "*2 $1 0 *1 $1 a ")],
        &[("RANDOMKEY", "$1 a ")],
        &[("MULTI", "+OK "), ("KEYS *", "+QUEUED "), ("EXEC", "*1 *1 $1 a ")],
        &[("EVAL return(redis.call([[RANDOMKEY]])) 0", "$1 a ")],
    ];
    for listing in listings {
        let mut node = Node::new();
        let mut s = node.fixture.session();
        // The key stays in memory when its slot leaves, so it can stand for an imported key.
        node.check(&mut s, &[("SET a 1", "+OK ")]);
        node.give(A, node.other);
        let view = node.fixture.cluster().view();
        let source = &view.state.node_groups[&view.state.nodes[&node.other].node_group];
        let id = MigrationId::from_bytes([7; 20]);
        node.agree(Change::MigrationBegin {
            id,
            from: Fence {
                node_group: source.id,
                epoch: source.epoch,
            },
            to: node.fence(),
            slots: SlotSet::from_iter([A]),
        });
        node.check(&mut s, &[("KEYS *", "*0 ")]);
        node.commit(Change::MigrationCommit { id });
        node.check(&mut s, &[("GET a", "$1 1 ")]);
        node.check(&mut s, listing);
    }
}
