//! Tests that run several nodes in one process, with real threads, files and sockets.

#![allow(clippy::unwrap_used)] // test helpers

use std::net::TcpListener;
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use holdfast_base_memory::budget::MemoryBudget;
use holdfast_cluster_consensus::engine::{
    ConsensusConfig, ConsensusEvent, DataPlaneReport, Founding, ProposeError,
};
use holdfast_cluster_consensus::runtime::{
    AnonymousTls, BusAccess, BusCallError, ClusterHandle, MeetError, Published, RuntimeOptions, Security,
    start,
};
use holdfast_cluster_state::election::DataSource;
use holdfast_cluster_state::state::{ClusterEntry, Endpoint, Fence, Rejected};
use holdfast_cluster_state::{BusAddress, NodeGroupId, NodeId, SlotSet};

/// Generous timeout for every wait. These tests do not check timing.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Requires a secret of each peer. `None` admits all peers.
struct Secret(Option<&'static str>);

impl BusAccess for Secret {
    fn keys(&self) -> Vec<Vec<u8>> {
        self.0.into_iter().map(Vec::from).collect()
    }

    fn admit_without_key(&self, _: std::net::IpAddr) -> Result<(), &'static str> {
        self.0.map_or(Ok(()), |_| Err("lacks the secret"))
    }
}

fn security(secret: Option<&'static str>) -> Security {
    let security = Security::new(Arc::new(AnonymousTls::new().unwrap()));
    security.set_access(Secret(secret));
    security
}

struct Nodes {
    folder: tempfile::TempDir,
    ports: Vec<u16>,
    handles: Vec<Option<ClusterHandle>>,
    happened: Receiver<()>,
    happens: Sender<()>,
    security: Security,
    published: Published,
    runtime: tokio::runtime::Runtime,
}

impl Nodes {
    fn new(count: usize, security: Security) -> Self {
        Self::with_subscriber(count, security, Arc::new(|_, _, _| {}))
    }

    /// Creates the nodes. Each node calls `published` when it receives a pub/sub message from another node.
    fn with_subscriber(count: usize, security: Security, published: Published) -> Self {
        let (happens, happened) = channel();
        let listeners: Vec<_> = (0..count)
            .map(|_| TcpListener::bind("127.0.0.1:0").unwrap())
            .collect();
        let ports = listeners
            .iter()
            .map(|listener| listener.local_addr().unwrap().port())
            .collect();
        let mut nodes = Self {
            folder: tempfile::tempdir().unwrap(),
            ports,
            handles: (0..count).map(|_| None).collect(),
            happened,
            happens,
            security,
            published,
            runtime: tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap(),
        };
        drop(listeners);
        (0..count).for_each(|node| nodes.start(node, Vec::new()));
        nodes
    }

    fn start(&mut self, node: usize, seeds: Vec<BusAddress>) {
        self.start_as(node, self.ports[node], seeds);
    }

    /// Starts a node that advertises `announced` as its bus port.
    fn start_as(&mut self, node: usize, announced: u16, seeds: Vec<BusAddress>) {
        let port = self.ports[node];
        let happens = self.happens.clone();
        let options = RuntimeOptions {
            cipher: None,
            changed: Arc::default(),
            publishers: Arc::default(),
            engine: ConsensusConfig {
                endpoint: Endpoint {
                    ip: "127.0.0.1".into(),
                    port: 1,
                    bus_port: announced,
                    ..Endpoint::default()
                },
                failover_ms: 2000,
                seeds: seeds.into(),
                random: u64::from(port) << 32 | u64::from(std::process::id()),
                snapshot_every: 1000,
                feature_level: holdfast_cluster_state::NEWEST_FEATURE_LEVEL,
            },
            founding: Founding {
                node: NodeId::from_bytes([node as u8 + 1; 20]),
                node_group: NodeGroupId::from_bytes([node as u8 + 1; 20]),
                created_ms: node as u64,
            },
            path: self.path(node),
            listen: vec![TcpListener::bind(("127.0.0.1", port)).expect("the port is free")],
            security: self.security.clone(),
            observer: Box::new(move |_: &ConsensusEvent| {
                let _ = happens.send(());
            }),
            published: Arc::clone(&self.published),
        };
        let handle = start(options).unwrap();
        handle.report(DataPlaneReport {
            source: DataSource::Memory,
            position: Default::default(),
            ready: true,
            priority: 100,
        });
        self.handles[node] = Some(handle);
    }

    fn path(&self, node: usize) -> std::path::PathBuf {
        Path::new(self.folder.path()).join(format!("{node}.redb"))
    }

    fn node(&self, node: usize) -> &ClusterHandle {
        self.handles[node].as_ref().unwrap()
    }

    fn id(&self, node: usize) -> NodeId {
        self.node(node).view().get().me
    }

    fn address(&self, node: usize) -> BusAddress {
        BusAddress {
            host: "127.0.0.1".into(),
            port: self.ports[node],
        }
    }

    fn propose(&self, node: usize, entry: ClusterEntry) -> Result<(), ProposeError> {
        self.runtime.block_on(self.node(node).propose(entry)).map(|_| ())
    }

    fn meet(&self, node: usize, other: usize) -> Result<(), MeetError> {
        self.runtime.block_on(self.node(node).meet(self.address(other)))
    }

    fn call(
        &self,
        node: usize,
        to: NodeId,
        request: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<u8>, BusCallError> {
        let calls = self.node(node).calls();
        let budget = MemoryBudget {
            pool: Default::default(),
            limit_bytes: u64::MAX,
        };
        let call = calls.call(to, request.into(), Instant::now() + timeout, budget);
        self.runtime.block_on(call).map(Vec::from)
    }

    /// Makes `node` answer each request with the request's bytes in reverse order. An empty request is never answered.
    fn answer_reversed(&self, node: usize) {
        self.node(node).calls().answer_with(Box::new(|mut request, _| {
            Box::pin(async move {
                if request.is_empty() {
                    std::future::pending::<()>().await;
                }
                request.reverse();
                vec![request.into()]
            })
        }));
    }

    /// Waits until `holds` returns `true`, rechecking after each event.
    fn until(&self, what: &str, holds: impl Fn(&Self) -> bool) {
        let end = Instant::now() + TIMEOUT;
        while !holds(self) {
            assert!(Instant::now() < end, "{what}");
            // Wait with a timeout, because no event is sent when a lease changes.
            let _ = self.happened.recv_timeout(Duration::from_millis(50));
        }
    }

    fn serves(&self, node: usize, slot: u16) -> bool {
        self.handles[node]
            .as_ref()
            .is_some_and(|handle| handle.is_lease_valid() && handle.view().get().may_serve(slot))
    }
}

#[test]
fn nodes_meet_fail_over_and_come_back() {
    let mut nodes = Nodes::new(4, security(Some("a secret")));
    nodes
        .propose(
            0,
            ClusterEntry::AssignSlots {
                node: nodes.id(0),
                slots: SlotSet::all(),
            },
        )
        .unwrap();
    for other in 1..4 {
        nodes.meet(other, 0).unwrap();
    }
    nodes.until("all nodes know each other", |nodes| {
        (0..4).all(|node| nodes.node(node).view().get().state.nodes.len() == 4)
    });
    nodes
        .propose(
            3,
            ClusterEntry::SetReplica {
                node: nodes.id(3),
                primary: nodes.id(0),
            },
        )
        .unwrap();
    let node_group = nodes.node(3).view().get().my_node_group().unwrap().clone();
    let fence = Fence {
        node_group: node_group.id,
        epoch: node_group.epoch,
    };
    // A new replica counts as ready only after it reports that it has the primary's data.
    nodes.node(3).report(DataPlaneReport {
        source: DataSource::Memory,
        position: Default::default(),
        ready: true,
        priority: 100,
    });
    nodes.until("the primary serves", |nodes| nodes.serves(0, 5));
    // Retry the proposal. The leader ignores updates to the in-sync set until the primary has reported that it holds a
    // lease.
    nodes.until("the replica is in sync", |nodes| {
        let add = vec![nodes.id(3)];
        let proposed = nodes.propose(
            0,
            ClusterEntry::InSync {
                fence,
                add: add.clone(),
                remove: vec![],
            },
        );
        assert_eq!(proposed, Ok(()));
        let view = nodes.node(0).view().get();
        view.my_node_group()
            .is_some_and(|node_group| node_group.in_sync.iter().eq(&add))
    });
    nodes.until("three vote", |nodes| {
        nodes.node(1).view().get().state.voters().count() == 3
    });
    let busy = nodes.propose(
        2,
        ClusterEntry::AssignSlots {
            node: nodes.id(2),
            slots: SlotSet::all(),
        },
    );
    assert_eq!(busy, Err(ProposeError::Rejected(Rejected::SlotBusy(0))));

    let setting = ClusterEntry::setting("maxmemory", "100mb");
    nodes.propose(1, setting).unwrap();
    let dead = nodes.handles[0].take().unwrap();
    dead.stop();
    assert!(!dead.is_lease_valid(), "a stopped node does not serve");
    drop(dead);
    nodes.until("the replica serves", |nodes| nodes.serves(3, 5));

    nodes.start(0, Vec::new());
    nodes.until(
        "the deposed primary is a replica and has what all agreed on",
        |nodes| {
            let view = nodes.node(0).view().get();
            view.my_node_group()
                .is_some_and(|node_group| node_group.replicas.contains(&view.me))
                && view.state.settings.contains_key("maxmemory")
        },
    );
    assert!(!nodes.serves(0, 5));
    assert!(nodes.node(1).traffic()[3] == 0, "nobody was refused");
}

#[test]
fn calls_carry_large_messages_time_out_and_survive_a_restart() {
    let mut nodes = Nodes::new(2, security(Some("a secret")));
    nodes.meet(1, 0).unwrap();
    nodes.until("both know both", |nodes| {
        (0..2).all(|node| nodes.node(node).view().get().state.nodes.len() == 2)
    });
    let to = nodes.id(1);
    nodes.answer_reversed(1);
    let large: Vec<u8> = (0..3_000_000u32).map(|n| (n % 251) as u8).collect();
    let reversed: Vec<u8> = large.iter().rev().copied().collect();
    assert!(nodes.call(0, to, large.clone(), TIMEOUT).unwrap() == reversed);
    let unanswered = nodes.call(0, to, Vec::new(), Duration::from_millis(20));
    assert_eq!(unanswered, Err(BusCallError::TimedOut));

    let restart = |nodes: &mut Nodes| {
        nodes.handles[1].take().unwrap().stop();
        nodes.start(1, Vec::new());
        nodes.answer_reversed(1);
    };
    restart(&mut nodes);
    nodes.until("the restarted node answers", |nodes| {
        nodes.call(0, to, large.clone(), TIMEOUT).as_ref() == Ok(&reversed)
    });

    nodes.security = security(Some("another"));
    restart(&mut nodes);
    nodes.until("the call is refused", |nodes| {
        let error = nodes.call(0, to, vec![1], TIMEOUT).unwrap_err();
        error.to_string().contains("it rejected this node")
    });
}

#[test]
fn unauthenticated_peers_are_rejected() {
    let mut nodes = Nodes::new(2, security(Some("a secret")));
    nodes.handles[1].take().unwrap().stop();
    nodes.security = security(Some("another"));
    nodes.start(1, Vec::new());
    let Err(MeetError::Refused(why)) = nodes.meet(1, 0) else {
        panic!("they met")
    };
    assert!(why.contains("it rejected this node"), "{why}");
    assert!(nodes.node(0).traffic()[3] > 0);
    assert_eq!(nodes.node(0).view().get().state.nodes.len(), 1);
}

#[test]
fn node_unreachable_at_its_announced_port_does_not_join() {
    let mut nodes = Nodes::new(2, security(None));
    let served = ClusterEntry::AssignSlots {
        node: nodes.id(0),
        slots: SlotSet::all(),
    };
    nodes.propose(0, served).unwrap();
    nodes.handles[1].take().unwrap().stop();
    // Scenario: node 1 announces a port on which an unrelated program is listening.
    let stranger = TcpListener::bind("127.0.0.1:0").unwrap();
    let announced = stranger.local_addr().unwrap().port();
    nodes.start_as(1, announced, Vec::new());
    let Err(MeetError::Refused(why)) = nodes.meet(0, 1) else {
        panic!("they met")
    };
    assert!(why.starts_with("no answer: it was reached, but "), "{why}");
    for node in [0, 1] {
        assert_eq!(nodes.node(node).view().get().state.nodes.len(), 1);
    }
    // Nothing is listening at all.
    nodes.handles[1].take().unwrap().stop();
    let Err(MeetError::Refused(why)) = nodes.meet(0, 1) else {
        panic!("they met")
    };
    assert!(why.contains("Connection refused"), "{why}");
    // With the correct port, the meet succeeds.
    nodes.start(1, Vec::new());
    nodes.meet(0, 1).unwrap();
    nodes.until("the cluster has two nodes", |nodes| {
        (0..2).all(|node| nodes.node(node).view().get().state.nodes.len() == 2)
    });
}

#[test]
fn node_answers_meet_at_an_alternate_address() {
    let nodes = Nodes::new(2, security(None));
    for node in 0..2 {
        let served = ClusterEntry::AssignSlots {
            node: nodes.id(node),
            slots: SlotSet::all(),
        };
        nodes.propose(node, served).unwrap();
    }
    for host in ["127.0.0.1", "localhost"] {
        let address = BusAddress {
            host: host.into(),
            port: nodes.ports[0],
        };
        let met = async { tokio::time::timeout(TIMEOUT, nodes.node(1).meet(address)).await };
        let met = nodes.runtime.block_on(met).expect("it ends");
        assert!(
            matches!(&met, Err(MeetError::Refused(why)) if why.contains("Slot 0")),
            "{met:?}"
        );
    }
}

#[test]
fn nodes_find_each_other_by_their_seeds() {
    let mut nodes = Nodes::new(3, security(None));
    let seeds: Vec<BusAddress> = (0..3).map(|node| nodes.address(node)).collect();
    for node in 0..3 {
        nodes.handles[node].take().unwrap().stop();
        nodes.start(node, seeds.clone());
    }
    nodes.until("one cluster of three", |nodes| {
        (0..3).all(|node| nodes.node(node).view().get().state.nodes.len() == 3)
    });
    let served = nodes.propose(
        2,
        ClusterEntry::AssignSlots {
            node: nodes.id(1),
            slots: SlotSet::all(),
        },
    );
    assert_eq!(served, Ok(()));
    nodes.until("the slots are served", |nodes| nodes.serves(1, 16383));
}

#[test]
fn message_with_many_subscribers_does_not_block_its_node() {
    let telling = Arc::new(Mutex::new(()));
    let (message_sender, received) = channel();
    let slow = Arc::clone(&telling);
    let published: Published = Arc::new(move |_, _, _| {
        let _ = message_sender.send(());
        drop(slow.lock());
    });
    let takes_long = telling.lock().unwrap();
    let nodes = Nodes::with_subscriber(2, security(Some("a secret")), published);
    nodes.meet(1, 0).unwrap();
    nodes.until("both know each other", |nodes| {
        (0..2).all(|node| nodes.node(node).view().get().state.nodes.len() == 2)
    });
    nodes.until("the other node hears of it", |nodes| {
        nodes.node(0).publish(b"channel", b"message", false);
        received.try_recv().is_ok()
    });
    let decided = nodes.runtime.block_on(async {
        tokio::time::timeout(TIMEOUT, nodes.node(1).propose(ClusterEntry::Barrier)).await
    });
    drop(takes_long);
    assert!(matches!(decided, Ok(Ok(_))), "{decided:?}");
}

#[test]
fn oversized_message_does_not_affect_later_ones() {
    let (message_sender, received) = channel();
    let published: Published = Arc::new(move |_, message, _| {
        let _ = message_sender.send(message.len());
    });
    let nodes = Nodes::with_subscriber(2, security(Some("a secret")), published);
    nodes.meet(1, 0).unwrap();
    nodes.until("both know each other", |nodes| {
        (0..2).all(|node| nodes.node(node).view().get().state.nodes.len() == 2)
    });
    nodes.until("the other node hears", |nodes| {
        nodes.node(0).publish(b"channel", b"ready", false);
        received.try_recv().is_ok()
    });
    nodes.node(0).publish(b"channel", &vec![0; 256 << 20], false);
    nodes.node(0).publish(b"channel", b"the next", false);
    let next = std::iter::from_fn(|| received.recv_timeout(TIMEOUT).ok()).find(|len| *len != b"ready".len());
    assert_eq!(next, Some(b"the next".len()));
}
