//! The code of the fuzz targets. The short fuzz tests in CI run the same code.

use std::collections::{BTreeMap, VecDeque};
use std::sync::OnceLock;

use holdfast_cluster_consensus::engine::{
    ConsensusConfig, ConsensusEngine, ConsensusInput, ConsensusOutput, DataPlaneReport, Founding, Restored,
    describe, recover_alone,
};
use holdfast_cluster_consensus::proto::{self, Envelope, envelope::Payload};
use holdfast_cluster_consensus::storage::{MemoryStore, Store};
use holdfast_cluster_state::election::DataSource;
use holdfast_cluster_state::state::{ClusterEntry, Endpoint};
use holdfast_cluster_state::{BusAddress, NodeGroupId, NodeId, SlotSet};
use prost::Message;

/// Maximum number of messages that a node may send in response to one message. The limit allows a leader to send a few
/// messages to each member.
const MAX_MESSAGES_PER_STEP: usize = 64;

fn config(node: u8) -> ConsensusConfig {
    ConsensusConfig {
        endpoint: Endpoint {
            ip: format!("n{node}"),
            port: 7000,
            bus_port: 17000,
            ..Endpoint::default()
        },
        failover_ms: 1000,
        seeds: Default::default(),
        random: u64::from(node) + 7,
        snapshot_every: 300,
        feature_level: holdfast_cluster_state::NEWEST_FEATURE_LEVEL,
    }
}

fn founding(node: u8) -> Founding {
    Founding {
        node: NodeId::from_bytes([node + 1; 20]),
        node_group: NodeGroupId::from_bytes([node + 11; 20]),
        created_ms: u64::from(node),
    }
}

/// Test nodes whose messages are delivered immediately and recorded.
struct Nodes {
    engines: Vec<(ConsensusEngine, MemoryStore)>,
    on_their_way: VecDeque<(usize, Envelope)>,
    seen: Vec<Envelope>,
    now_ms: u64,
}

impl Nodes {
    fn new(count: u8) -> Self {
        let mut nodes = Self {
            engines: Vec::new(),
            on_their_way: VecDeque::new(),
            seen: Vec::new(),
            now_ms: 1000,
        };
        for node in 0..count {
            let (engine, output) =
                ConsensusEngine::start(config(node), Restored::default(), founding(node), 1000)
                    .expect("a new node");
            nodes.engines.push((engine, MemoryStore::default()));
            nodes.perform(usize::from(node), output);
            let report = DataPlaneReport {
                source: DataSource::Memory,
                position: Default::default(),
                ready: true,
                priority: 100,
            };
            nodes.input(usize::from(node), ConsensusInput::Report { report, age_ms: 0 });
        }
        nodes
    }

    fn input(&mut self, node: usize, input: ConsensusInput) {
        let output = self.engines[node].0.step(self.now_ms, input);
        self.perform(node, output);
    }

    fn perform(&mut self, node: usize, output: ConsensusOutput) {
        let last = output.persist.last().map(|persist| persist.number);
        self.engines[node]
            .1
            .write(&output.persist)
            .expect("memory has room");
        for message in output.messages {
            let to = message.to.host.trim_start_matches('n').parse().expect("a node");
            self.seen.push(message.envelope.clone());
            self.on_their_way.push_back((to, message.envelope));
        }
        if let Some(number) = last {
            self.input(node, ConsensusInput::Persisted(number));
        }
    }

    fn run(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.now_ms += 25;
            for node in 0..self.engines.len() {
                self.input(node, ConsensusInput::Tick);
            }
            while let Some((to, envelope)) = self.on_their_way.pop_front() {
                self.input(to, ConsensusInput::Message(Box::new(envelope)));
            }
        }
    }
}

/// Builds a cluster with some history: it forms, changes its slots and roles, and then loses its leader.
fn cluster_with_history(count: u8) -> Nodes {
    let mut nodes = Nodes::new(count);
    nodes.run(4);
    for node in 1..usize::from(count) {
        let address = BusAddress {
            host: "n0".into(),
            port: 17000,
        };
        nodes.input(node, ConsensusInput::Meet(address));
    }
    nodes.run(120);
    let ids: Vec<NodeId> = nodes.engines.iter().map(|(engine, _)| engine.node_id()).collect();
    let entries = [
        ClusterEntry::AssignSlots {
            node: ids[0],
            slots: SlotSet::all(),
        },
        ClusterEntry::SetReplica {
            node: ids[1],
            primary: ids[0],
        },
        ClusterEntry::setting("a", vec![b'v'; 40]),
    ];
    for (token, entry) in (1..).zip(entries) {
        nodes.input(0, ConsensusInput::Propose { token, entry });
    }
    nodes.run(20);
    nodes
}

/// Seed data for the fuzz targets.
pub struct Samples {
    /// The disk contents of each node in a two-node and a three-node cluster.
    disks: Vec<(u8, Restored)>,
    /// Samples of every kind of message that the nodes exchanged.
    pub messages: Vec<Vec<u8>>,
}

pub fn samples() -> &'static Samples {
    static SAMPLES: OnceLock<Samples> = OnceLock::new();
    SAMPLES.get_or_init(|| {
        let mut disks = Vec::new();
        let mut kinds: BTreeMap<String, Vec<Vec<u8>>> = BTreeMap::new();
        for count in [2, 3] {
            let mut nodes = cluster_with_history(count);
            for (node, (_, store)) in (0..).zip(&mut nodes.engines) {
                disks.push((node, store.load().expect("a disk in memory")));
            }
            for envelope in nodes.seen {
                let kind = match &envelope.payload {
                    Some(Payload::Raft(raft)) => {
                        format!("{count} raft {} {}", raft.kind, raft.entries.len().min(2))
                    }
                    Some(other) => format!("{count} {}", &format!("{other:?}")[..6]),
                    None => continue,
                };
                let of_kind = kinds.entry(kind).or_default();
                if of_kind.len() < 3 {
                    of_kind.push(envelope.encode_to_vec());
                }
            }
        }
        Samples {
            disks,
            messages: kinds.into_values().flatten().collect(),
        }
    })
}

/// Runs an engine for a few ticks, completing its writes and checking how many messages it sends.
fn run_ticks(engine: &mut ConsensusEngine, output: ConsensusOutput, now_ms: &mut u64) {
    let mut outputs = VecDeque::from([output]);
    let mut ticks = 0;
    while let Some(output) = outputs.pop_front() {
        assert!(
            output.messages.len() <= MAX_MESSAGES_PER_STEP,
            "{}",
            output.messages.len()
        );
        assert_eq!(engine.state().check(), Ok(()));
        if let Some(last) = output.persist.last() {
            outputs.push_back(engine.step(*now_ms, ConsensusInput::Persisted(last.number)));
        } else if ticks < 4 {
            ticks += 1;
            *now_ms += 25;
            outputs.push_back(engine.step(*now_ms, ConsensusInput::Tick));
        }
    }
}

/// Fuzzes bus messages. The input is one control byte followed by length-prefixed messages. The control byte selects
/// the receiving node. If its top bit is set, each message gets a valid sender and receiver, so that it passes the
/// admission checks.
///
/// The node may reject or accept each message, but must keep a valid state and must not send too many messages.
pub fn bus(data: &[u8]) {
    let Some((choice, mut rest)) = data.split_first() else {
        return;
    };
    let disks = &samples().disks;
    let (node, disk) = &disks[usize::from(*choice) % disks.len()];
    let is_right = choice & 0x80 != 0;
    let mut now_ms = 5000;
    let started = ConsensusEngine::start(config(*node), disk.clone(), founding(*node), now_ms);
    let (mut engine, output) = started.expect("what was written is read");
    run_ticks(&mut engine, output, &mut now_ms);
    while let Ok(mut envelope) = Envelope::decode_length_delimited(&mut rest) {
        if is_right {
            let mut others = engine.state().nodes.values().map(|node| node.raft_id);
            let me = engine.status().raft_id;
            envelope.cluster = engine.cluster_id().to_string();
            envelope.to = me;
            if !others.any(|other| other == envelope.from) {
                let mut others = engine.state().nodes.values().map(|node| node.raft_id);
                envelope.from = others.find(|other| *other != me).unwrap_or(1);
            }
        }
        let output = engine.step(now_ms, ConsensusInput::Message(Box::new(envelope)));
        run_ticks(&mut engine, output, &mut now_ms);
        if rest.is_empty() {
            break;
        }
    }
}

/// Fuzzes the stored state. The input is a sequence of records: node metadata, hard state, snapshot, entries. The test
/// runs startup, inspection and recovery on these records. Each operation must either succeed or return an error.
pub fn log(data: &[u8]) {
    let mut rest = data;
    let restored = Restored {
        meta: proto::NodeMeta::decode_length_delimited(&mut rest).ok(),
        hard_state: proto::HardState::decode_length_delimited(&mut rest).ok(),
        snapshot: proto::Snapshot::decode_length_delimited(&mut rest).ok(),
        entries: std::iter::from_fn(|| {
            let more = (!rest.is_empty()).then(|| proto::LogEntry::decode_length_delimited(&mut rest));
            more.and_then(Result::ok)
        })
        .collect(),
        file_id: 0,
        mount_id: 0,
    };
    if let Ok(kept) = describe(&restored) {
        assert_eq!(kept.state.check(), Ok(()));
    }
    let recovered = recover_alone(restored.clone());
    for restored in std::iter::once(restored).chain(recovered) {
        let mut now_ms = 5000;
        if let Ok((mut engine, output)) = ConsensusEngine::start(config(0), restored, founding(0), now_ms) {
            run_ticks(&mut engine, output, &mut now_ms);
        }
    }
}

/// Encodes the sample disks as inputs for [`log`].
pub fn logs() -> Vec<Vec<u8>> {
    let encode = |(_, disk): &(u8, Restored)| {
        let mut bytes = Vec::new();
        let room = "a vector grows";
        let meta = disk.meta.clone().unwrap_or_default();
        meta.encode_length_delimited(&mut bytes).expect(room);
        let hard_state = disk.hard_state.unwrap_or_default();
        hard_state.encode_length_delimited(&mut bytes).expect(room);
        let snapshot = disk.snapshot.clone().unwrap_or_default();
        snapshot.encode_length_delimited(&mut bytes).expect(room);
        for entry in &disk.entries {
            entry.encode_length_delimited(&mut bytes).expect(room);
        }
        bytes
    };
    samples().disks.iter().map(encode).collect()
}
