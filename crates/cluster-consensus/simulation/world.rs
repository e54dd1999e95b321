//! The simulated world: nodes with their clocks and disks, the network, and simulated time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use holdfast_cluster_consensus::engine::{
    ConsensusConfig, ConsensusEngine, ConsensusEvent, ConsensusInput, ConsensusLimits, ConsensusOutput,
    DataPlaneReport, Founding, ProposeError, Token, recover_alone,
};
use holdfast_cluster_consensus::proto::Envelope;
use holdfast_cluster_consensus::proto::envelope::Payload;
use holdfast_cluster_consensus::storage::{MemoryStore, Store};
use holdfast_cluster_state::election::DataSource;
use holdfast_cluster_state::state::{
    Applied, ClusterEntry, DataPosition, Endpoint, FailoverProfile, Fence, NodeGroup, Placement, Voting,
};
use holdfast_cluster_state::{BusAddress, ClusterId, NEWEST_FEATURE_LEVEL, NodeGroupId, NodeId};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::checks::Checks;

/// The network between all nodes.
pub struct Network {
    /// Messages dropped, per thousand.
    pub loss: u32,
    /// Messages duplicated, per thousand.
    pub double: u32,
    /// Minimum and maximum delay, in microseconds.
    pub delay: (u64, u64),
    /// Very late messages, as (number per thousand messages, maximum delay in microseconds).
    pub late: (u32, u64),
    /// Broken one-way links, as (sender, receiver) pairs.
    pub cut: BTreeSet<(usize, usize)>,
}

impl Default for Network {
    fn default() -> Self {
        Self {
            loss: 0,
            double: 0,
            delay: (50, 500),
            late: (0, 0),
            cut: BTreeSet::new(),
        }
    }
}

/// A node and the machine that it runs on.
pub struct Machine {
    pub engine: Option<ConsensusEngine>,
    pub store: MemoryStore,
    /// Identifies the current run of this node. It changes on restart, so that events from earlier runs can be dropped.
    pub incarnation: u64,
    /// The speed of this machine's clock. At 1,000,000, the clock runs exactly as fast as simulated time.
    rate: u64,
    /// Sum of all clock jumps, in milliseconds.
    pub jumped: i64,
    pub paused_until: u64,
    /// True if the disk is full. Writes wait until space is freed.
    pub full: bool,
    /// Time at which the disk finishes all submitted writes. It processes them in order.
    busy_until: u64,
    /// The writes that are waiting for disk space, as (sequence number, needs sync).
    unwritten: Vec<(u64, bool)>,
    /// Inputs that arrived while the node was paused.
    held: Vec<ConsensusInput>,
    pub offset: u64,
    /// The node group whose data this node holds.
    pub data: Option<NodeGroupId>,
    /// True if the node's data survives a crash.
    pub persists: bool,
    /// True if the node has synchronized with a primary since it last started.
    whole: bool,
    /// Expiry time of the node's lease, on its own clock.
    lease_until: u64,
    /// Time at which the node last checked which of its replicas are in sync.
    pub asked_in_sync: u64,
    pub down: BTreeSet<NodeId>,
    /// Number of times the machine has moved to a previously unused address.
    pub moves: u8,
    /// The host part of the machine's address. Machines may swap addresses while they are down.
    pub place: usize,
    /// True if this machine has two addresses: one seen by odd-numbered nodes, and one seen by even-numbered nodes.
    pub has_two_addresses: bool,
    /// The failover time setting, in milliseconds. Takes effect at the next start.
    pub failover_ms: u64,
    /// The highest feature level that the node understands. Takes effect at the next start.
    pub feature_level: u32,
    tick_us: u64,
}

enum SimulationEvent {
    Tick(u64),
    Deliver(Box<Envelope>),
    Written(u64, u64, bool),
    Resume,
}

struct Queued {
    at: u64,
    order: u64,
    node: usize,
    what: SimulationEvent,
}

impl PartialEq for Queued {
    fn eq(&self, other: &Self) -> bool {
        self.order == other.order
    }
}
impl Eq for Queued {}
impl PartialOrd for Queued {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Queued {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.order).cmp(&(other.at, other.order))
    }
}

/// Network traffic counters.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    pub messages: u64,
    pub bytes: u64,
    /// Messages that a leader has sent or received. Only counted together with `bytes`.
    pub at_leader: u64,
}

/// A bug that the world plants by hiding information from the engines. A test checks that the simulation finds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlacementBug {
    /// The voters are chosen without regard to zones.
    IgnoresZones,
    /// Nodes accept the messages of voters that a recovery has replaced.
    IgnoresEras,
}

pub struct World {
    pub random: SmallRng,
    pub seed: u64,
    /// Simulated time, in microseconds.
    pub now: u64,
    pub machines: Vec<Machine>,
    /// Machine index by node ID. Node IDs never change in the simulation.
    ids: BTreeMap<NodeId, usize>,
    pub network: Network,
    queue: BinaryHeap<Reverse<Queued>>,
    order: u64,
    pub checks: Checks,
    pub answers: BTreeMap<Token, Result<Applied, ProposeError>>,
    /// For each proposal, the cluster that the proposing node belonged to when the result arrived.
    pub agreed_in: BTreeMap<Token, ClusterId>,
    next_token: Token,
    pub traffic: Traffic,
    pub count_bytes: bool,
    /// The failover time setting for newly added machines, in milliseconds.
    pub failover_ms: u64,
    /// The length of a slot lease, in milliseconds. Takes effect at the next start. It is short by default, so that
    /// scenarios see leases expire.
    pub slot_lease_ms: u64,
    /// The feature level of newly added machines.
    pub feature_level: u32,
    /// The limits of all nodes. Takes effect at the next start.
    pub limits: ConsensusLimits,
    /// A deliberate bug that changes every message, to show that a check can fail.
    pub seeded_bug: Option<fn(&mut Envelope)>,
    pub disk_us: (u64, u64),
    pub refusals: Vec<String>,
    /// Nodes that have received a manual failover request from a replica or from their primary.
    pub failover_requested: BTreeSet<usize>,
    /// Number of seed nodes (`cluster-seeds`). The first machines act as seeds, and every node knows their host names.
    /// When seeds are used, a node does not know its own address, and that address may change.
    pub seeds: usize,
    /// True if nodes do not know their own addresses, as when `cluster-announce-ip` is unset.
    pub hides_addresses: bool,
    /// The zone of each machine. Machines beyond the end have none.
    pub zones: Vec<usize>,
    /// The value of `cluster-voting` on all machines.
    pub voting: Voting,
    pub placement_bug: Option<PlacementBug>,
    /// Number of CLUSTER MEET requests that have succeeded.
    pub meetings: usize,
    pub trace: bool,
    /// The `cluster-primary-wait-time` of the nodes that start from now on. Most scenarios may lose no copy, so the default
    /// has no limit.
    pub primary_wait_ms: u64,
}

impl World {
    pub fn new(seed: u64) -> Self {
        Self {
            random: SmallRng::seed_from_u64(seed),
            seed,
            now: 1_000_000,
            machines: Vec::new(),
            ids: BTreeMap::new(),
            network: Network::default(),
            queue: BinaryHeap::new(),
            order: 0,
            checks: Checks::default(),
            answers: BTreeMap::new(),
            agreed_in: BTreeMap::new(),
            next_token: 0,
            traffic: Traffic::default(),
            count_bytes: false,
            failover_ms: 1000,
            slot_lease_ms: 2500,
            feature_level: NEWEST_FEATURE_LEVEL,
            limits: ConsensusLimits {
                memory_bytes: u64::MAX,
                max_failover_ms: 0,
            },
            seeded_bug: None,
            disk_us: (100, 3_000),
            refusals: Vec::new(),
            failover_requested: BTreeSet::new(),
            seeds: 0,
            hides_addresses: false,
            zones: Vec::new(),
            voting: Voting::Auto,
            placement_bug: None,
            meetings: 0,
            primary_wait_ms: u64::MAX,
            trace: std::env::var_os("SIMULATION_TRACE").is_some(),
        }
    }

    pub fn say(&self, text: impl FnOnce() -> String) {
        if self.trace {
            println!("{:>10.3} {}", self.now as f64 / 1e6, text());
        }
    }

    /// Adds a machine with a new node and starts it.
    pub fn add(&mut self) -> usize {
        let rate = self.random.random_range(990_000..=1_010_000);
        self.machines.push(Machine {
            engine: None,
            store: MemoryStore::default(),
            incarnation: 0,
            rate,
            jumped: self.random.random_range(0..100_000),
            paused_until: 0,
            full: false,
            busy_until: 0,
            unwritten: Vec::new(),
            held: Vec::new(),
            offset: 0,
            data: None,
            persists: self.random.random(),
            whole: false,
            lease_until: 0,
            asked_in_sync: 0,
            down: BTreeSet::new(),
            moves: 0,
            place: self.machines.len(),
            has_two_addresses: false,
            failover_ms: self.failover_ms,
            feature_level: self.feature_level,
            tick_us: 0,
        });
        let node = self.machines.len() - 1;
        if self.trace {
            self.say(|| format!("n{node} persists: {}", self.machines[node].persists));
        }
        self.start(node);
        node
    }

    /// Returns a machine's IP address, `10.m.x.y`. `m` is the machine's `moves` counter, and `x.y` encodes its `place`.
    fn ip(&self, node: usize) -> String {
        let Machine { moves, place, .. } = self.machines[node];
        format!("10.{moves}.{}.{}", place / 250, place % 250)
    }

    /// Returns the machine currently reachable at a host name or IP address, if any.
    fn machine_at(&self, host: &str) -> Option<usize> {
        if let Some(name) = host.strip_prefix('n') {
            return name.parse().ok().filter(|node| *node < self.machines.len());
        }
        let parts: Vec<usize> = host.split('.').filter_map(|part| part.parse().ok()).collect();
        let place = parts.get(2)? * 250 + parts.get(3)?;
        let is_present = |node: &usize| {
            let machine = self.machines.get(*node);
            machine.is_some_and(|machine| machine.place == place && machine.moves as usize == parts[1])
        };
        // Fast path: a machine's `place` equals its index unless the machine has changed its address.
        let first = Some(place).filter(is_present);
        if first.is_some_and(|node| self.alive(node)) {
            return first;
        }
        let mut others = (0..self.machines.len()).filter(is_present);
        others.find(|node| self.alive(*node)).or(first)
    }

    /// Returns `true` if the node knows the current address of every member of its cluster.
    pub fn knows_addresses(&self, node: usize) -> bool {
        self.engine(node).is_some_and(|engine| {
            let mut nodes = engine.state().nodes.values();
            nodes.all(|known| {
                self.node_of(known.id)
                    .is_some_and(|other| known.endpoint.ip == self.ip(other))
            })
        })
    }

    fn endpoint(&self, node: usize) -> Endpoint {
        let zone = self
            .zones
            .get(node)
            .filter(|_| self.placement_bug != Some(PlacementBug::IgnoresZones));
        Endpoint {
            ip: if self.seeds > 0 || self.hides_addresses {
                String::new()
            } else {
                self.ip(node)
            },
            port: 7000,
            bus_port: 17000,
            placement: Placement {
                zone: zone.map(ToString::to_string).unwrap_or_default(),
                voting: self.voting,
                ..Placement::default()
            },
            ..Endpoint::default()
        }
    }

    fn seed(node: usize) -> BusAddress {
        BusAddress {
            host: format!("n{node}"),
            port: 17000,
        }
    }

    /// Adds the sender's IP address to a message, as the real bus does. This is needed when the sender does not know
    /// its own address.
    fn fill_address(&self, from: usize, to: &str, envelope: &mut Envelope) {
        let receiver = self.machine_at(to);
        let mut ip = self.ip(from);
        if self.machines[from].has_two_addresses && receiver.is_some_and(|to| to % 2 == 1) {
            // Both addresses reach the same machine, because `machine_at` ignores the first octet.
            ip = ip.replacen("10.", "11.", 1);
        }
        let fill = |endpoint: &mut Option<holdfast_cluster_consensus::proto::Endpoint>| {
            if let Some(endpoint) = endpoint.as_mut().filter(|endpoint| endpoint.ip.is_empty()) {
                endpoint.ip.clone_from(&ip);
            }
        };
        fill(&mut envelope.endpoint);
        match &mut envelope.payload {
            Some(Payload::Join(request)) => {
                fill(&mut request.reply_to);
                if let Some(newcomer) = &mut request.newcomer {
                    fill(&mut newcomer.endpoint);
                }
            }
            Some(Payload::Meet(_)) => {
                envelope.reached_at = receiver.map_or_else(String::new, |to| self.ip(to));
            }
            Some(_) | None => {}
        }
    }

    /// Starts a node from its disk.
    pub fn start(&mut self, node: usize) {
        let random = self.random.random();
        let config = ConsensusConfig {
            endpoint: self.endpoint(node),
            failover_ms: self.machines[node].failover_ms,
            seeds: (0..self.seeds).map(Self::seed).collect::<Vec<_>>().into(),
            random,
            snapshot_every: 300,
            feature_level: self.machines[node].feature_level,
        };
        let founding = Founding {
            node: NodeId::from_bytes(self.random.random()),
            node_group: NodeGroupId::from_bytes(self.random.random()),
            created_ms: self.now / 1000,
        };
        let restored = self.machines[node].store.load().expect("a disk in memory");
        let now_ms = self.clock(node);
        let (engine, output) = ConsensusEngine::start(config, restored, founding, now_ms)
            .expect("the disk has what was written");
        let machine = &mut self.machines[node];
        machine.incarnation += 1;
        machine.down.clear();
        machine.tick_us = machine.failover_ms * 25;
        self.ids.entry(engine.node_id()).or_insert(node);
        machine.engine = Some(engine);
        machine.held.clear();
        machine.unwritten.clear();
        machine.paused_until = 0;
        let incarnation = machine.incarnation;
        self.say(|| format!("n{node} starts"));
        self.perform(node, output);
        let profile = FailoverProfile {
            wait_ms: self.primary_wait_ms,
            slot_lease_ms: self.slot_lease_ms,
            ..FailoverProfile::default()
        };
        self.input(node, ConsensusInput::Profile(profile));
        self.input(node, ConsensusInput::Limits(self.limits));
        self.report(node);
        let delay = self.random.random_range(0..25_000);
        self.later(delay, node, SimulationEvent::Tick(incarnation));
    }

    /// Sets the limits of all nodes.
    pub fn set_limits(&mut self, limits: ConsensusLimits) {
        self.limits = limits;
        (0..self.machines.len()).for_each(|node| self.input(node, ConsensusInput::Limits(limits)));
    }

    /// Cuts all links between `side` and the other nodes, and restores all other links.
    pub fn isolate(&mut self, side: &[usize]) {
        let others = (0..self.machines.len()).filter(|node| !side.contains(node));
        let pairs =
            others.flat_map(|other| side.iter().flat_map(move |node| [(*node, other), (other, *node)]));
        self.network.cut = pairs.collect();
    }

    /// Kills the node's process. Only a random portion of its unsynced writes survives.
    pub fn kill(&mut self, node: usize) {
        let unsynced = self.machines[node].store.unsynced();
        let kept = self.random.random_range(0..=unsynced);
        let machine = &mut self.machines[node];
        if machine.engine.take().is_some() {
            machine.store.lose(kept);
            machine.whole = false;
            machine.lease_until = 0;
            if !machine.persists {
                (machine.data, machine.offset) = (None, 0);
            }
            self.say(|| format!("n{node} dies"));
        }
    }

    /// Returns the machines of a zone.
    pub fn zone(&self, zone: usize) -> Vec<usize> {
        (0..self.machines.len())
            .filter(|node| self.zones.get(*node) == Some(&zone))
            .collect()
    }

    /// Asks a running node to recover the cluster from a lost majority, as CLUSTER FAILOVER TAKEOVER does.
    pub fn take_over(&mut self, node: usize) {
        self.next_token += 1;
        self.input(
            node,
            ConsensusInput::Recover {
                token: self.next_token,
            },
        );
    }

    /// Makes a stopped node the only voter of its cluster, as an operator would.
    pub fn recover(&mut self, node: usize) {
        let store = &mut self.machines[node].store;
        let restored = store.load().expect("a disk in memory");
        let restored = recover_alone(restored).expect("a member of a cluster");
        store.replace(restored);
    }

    pub fn pause(&mut self, node: usize, micros: u64) {
        self.machines[node].paused_until = self.now + micros;
        self.say(|| format!("n{node} is paused for {} ms", micros / 1000));
        self.later(micros, node, SimulationEvent::Resume);
    }

    /// Makes the node's disk stop accepting writes.
    pub fn fill_disk(&mut self, node: usize) {
        self.machines[node].full = true;
        self.say(|| format!("n{node}'s disk is full"));
    }

    /// Frees space on the node's disk and completes the pending writes.
    pub fn free_disk(&mut self, node: usize) {
        self.machines[node].full = false;
        let incarnation = self.machines[node].incarnation;
        for (number, sync) in std::mem::take(&mut self.machines[node].unwritten) {
            self.schedule_write_completion(1_000, node, SimulationEvent::Written(incarnation, number, sync));
        }
        self.say(|| format!("n{node}'s disk has room"));
    }

    /// Returns the time on a machine's monotonic clock, in milliseconds.
    pub fn clock(&self, node: usize) -> u64 {
        let machine = &self.machines[node];
        let ran = (self.now as u128 * u128::from(machine.rate) / 1_000_000_000) as i64;
        (ran + machine.jumped).max(0) as u64
    }

    pub fn alive(&self, node: usize) -> bool {
        self.machines[node].engine.is_some()
    }

    pub fn engine(&self, node: usize) -> Option<&ConsensusEngine> {
        self.machines[node].engine.as_ref()
    }

    pub fn id(&self, node: usize) -> NodeId {
        self.engine(node).expect("a live node").node_id()
    }

    pub fn node_of(&self, id: NodeId) -> Option<usize> {
        self.ids.get(&id).copied().filter(|node| self.alive(*node))
    }

    /// Returns the leader with the highest term.
    pub fn leader(&self) -> Option<usize> {
        (0..self.machines.len())
            .filter(|n| {
                self.engine(*n)
                    .is_some_and(|engine| engine.status().role == "leader")
            })
            .max_by_key(|n| self.engine(*n).map(|engine| engine.status().term))
    }

    pub fn serves(&self, node: usize, slot: u16) -> bool {
        self.engine(node)
            .is_some_and(|engine| engine.serves(self.clock(node), slot))
    }

    pub fn server_of(&self, slot: u16) -> Option<usize> {
        (0..self.machines.len()).find(|node| self.serves(*node, slot))
    }

    pub fn propose(&mut self, node: usize, entry: ClusterEntry) -> Token {
        self.next_token += 1;
        let token = self.next_token;
        self.input(node, ConsensusInput::Propose { token, entry });
        token
    }

    pub fn meet(&mut self, node: usize, other: usize) {
        let address = BusAddress {
            host: self.ip(other),
            port: 17000,
        };
        self.input(node, ConsensusInput::Meet(address));
    }

    pub fn input(&mut self, node: usize, input: ConsensusInput) {
        let now_ms = self.clock(node);
        let machine = &mut self.machines[node];
        let Some(engine) = &mut machine.engine else { return };
        if machine.paused_until > self.now {
            if machine.held.len() < 100_000 && !matches!(input, ConsensusInput::Tick) {
                machine.held.push(input);
            }
            return;
        }
        let output = engine.step(now_ms, input);
        self.perform(node, output);
    }

    fn later(&mut self, delay: u64, node: usize, what: SimulationEvent) {
        self.order += 1;
        self.queue.push(Reverse(Queued {
            at: self.now + delay,
            order: self.order,
            node,
            what,
        }));
    }

    /// Schedules the event that completes a disk write. Writes to one disk complete in the order they were started.
    fn schedule_write_completion(&mut self, delay: u64, node: usize, what: SimulationEvent) {
        let at = (self.now + delay).max(self.machines[node].busy_until);
        self.machines[node].busy_until = at;
        self.later(at - self.now, node, what);
    }

    fn perform(&mut self, node: usize, output: ConsensusOutput) {
        let incarnation = self.machines[node].incarnation;
        if let Some(leases) = output.leases {
            self.machines[node].lease_until = leases.both_until_ms;
        }
        for persist in output.persist {
            let (number, sync) = (persist.number, persist.sync);
            self.machines[node].store.write_behind(persist);
            if self.machines[node].full {
                self.machines[node].unwritten.push((number, sync));
                continue;
            }
            let (least, most) = self.disk_us;
            let delay = if sync {
                self.random.random_range(least..=most)
            } else {
                1
            };
            self.schedule_write_completion(delay, node, SimulationEvent::Written(incarnation, number, sync));
        }
        for mut message in output.messages {
            self.traffic.messages += 1;
            if self.placement_bug == Some(PlacementBug::IgnoresEras) {
                message.envelope.era = self
                    .machine_at(&message.to.host)
                    .and_then(|to| self.engine(to))
                    .map_or(0, |engine| engine.state().era);
            }
            if let Some(bug) = self.seeded_bug {
                bug(&mut message.envelope);
                if let Some(Payload::Relay(relay)) = &mut message.envelope.payload {
                    relay.envelope.iter_mut().for_each(|inner| bug(inner));
                }
            }
            if self.count_bytes {
                self.traffic.bytes += prost::Message::encoded_len(&message.envelope) as u64;
                let ends = [Some(node), self.machine_at(&message.to.host)];
                let leads = |engine: &ConsensusEngine| engine.leader() == Some(engine.node_id());
                let has_leader = ends
                    .into_iter()
                    .flatten()
                    .filter_map(|n| self.engine(n))
                    .any(leads);
                self.traffic.at_leader += u64::from(has_leader);
            }
            let Some(to) = self.machine_at(&message.to.host) else {
                continue;
            };
            if self.network.cut.contains(&(node, to)) {
                continue;
            }
            if self.seeds > 0 || self.hides_addresses {
                self.fill_address(node, &message.to.host, &mut message.envelope);
            }
            let copies = match self.random.random_range(0..1000) {
                n if n < self.network.loss => 0,
                n if n < self.network.loss + self.network.double => 2,
                _ => 1,
            };
            for _ in 0..copies {
                let mut delay = self
                    .random
                    .random_range(self.network.delay.0..=self.network.delay.1);
                if self.random.random_range(0..1000) < self.network.late.0 {
                    delay += self.random.random_range(0..=self.network.late.1);
                }
                self.later(
                    delay,
                    to,
                    SimulationEvent::Deliver(Box::new(message.envelope.clone())),
                );
            }
        }
        for event in output.events {
            match event {
                ConsensusEvent::Answer { token, result } => {
                    if let Some(engine) = &self.machines[node].engine {
                        self.agreed_in.insert(token, engine.cluster_id());
                    }
                    self.answers.insert(token, result);
                }
                ConsensusEvent::Down(nodes) => self.machines[node].down = nodes.into_iter().collect(),
                ConsensusEvent::JoinRefused { reason, .. } => self.refusals.push(reason),
                ConsensusEvent::Leader(leader) => {
                    let leader = leader.and_then(|id| self.node_of(id));
                    self.say(|| format!("n{node} follows {leader:?}"));
                }
                ConsensusEvent::Changed { index, changes } => {
                    self.say(|| format!("n{node} applied {index}: {changes:?}"));
                }
                ConsensusEvent::Refused(why) => self.say(|| format!("n{node} refuses: {why}")),
                ConsensusEvent::Election { verdict, .. } => {
                    self.say(|| format!("n{node} decides: {verdict:?}"))
                }
                ConsensusEvent::Replaced => self.say(|| format!("n{node} has another state")),
                ConsensusEvent::Halted(why) => self.refusals.push(format!("n{node} halts: {why}")),
                ConsensusEvent::FailoverTime(ms) => {
                    self.say(|| format!("n{node}'s failover time is {ms} ms"))
                }
                ConsensusEvent::Met { .. } => self.meetings += 1,
                ConsensusEvent::Recovered
                | ConsensusEvent::Excluded(_)
                | ConsensusEvent::Confirmed
                | ConsensusEvent::Restored
                | ConsensusEvent::Abstaining
                | ConsensusEvent::RivalLeader(_)
                | ConsensusEvent::AwaitingSlotLease
                | ConsensusEvent::MissedDownList
                | ConsensusEvent::Readable(_)
                | ConsensusEvent::JoinUnanswered { .. } => {}
                ConsensusEvent::ManualFailover { .. } | ConsensusEvent::Offer { .. } => {
                    self.failover_requested.insert(node);
                }
            }
        }
    }

    fn report(&mut self, node: usize) {
        let Some(engine) = self.machines[node].engine.as_ref() else {
            return;
        };
        let node_group = engine.state().node_group_of(engine.node_id());
        let follows = node_group.is_some_and(|node_group| node_group.primary != engine.node_id());
        let machine = &self.machines[node];
        let has_data = node_group.is_some_and(|node_group| machine.data == Some(node_group.id));
        let report = DataPlaneReport {
            source: match (has_data, machine.whole) {
                (false, _) => DataSource::Empty,
                (true, false) => DataSource::AppendOnlyFile,
                (true, true) => DataSource::Memory,
            },
            // The histories within a node group have their own simulation, in `holdfast_cluster_state::election`.
            position: DataPosition {
                history: 1,
                offset: machine.offset,
            },
            ready: !follows || machine.whole,
            priority: 100,
        };
        self.input(node, ConsensusInput::Report { report, age_ms: 0 });
    }

    /// Returns `true` if the node holds a lease as the primary of its node group.
    pub fn has_lease(&self, node: usize) -> bool {
        self.alive(node) && self.machines[node].lease_until > self.clock(node)
    }

    /// Returns `true` if the link between two nodes works in both directions.
    fn linked(&self, a: usize, b: usize) -> bool {
        !self.network.cut.contains(&(a, b)) && !self.network.cut.contains(&(b, a))
    }

    /// Handles a primary that starts serving without having its node group's data.
    ///
    /// Records an invariant violation if an in-sync replica still has the data. That replica should have been promoted
    /// instead.
    fn start_serving(&mut self, node: usize, node_group: &NodeGroup) {
        let has = |id: &NodeId| {
            let other = self.ids.get(id).copied()?;
            (self.machines[other].data == Some(node_group.id)).then_some(other)
        };
        let cluster = self.engine(node).map(ConsensusEngine::cluster_id);
        let engines = (0..self.machines.len()).filter_map(|n| self.engine(n));
        let newest = engines
            .filter(|engine| Some(engine.cluster_id()) == cluster)
            .max_by_key(|engine| engine.state().index)
            .and_then(|engine| engine.state().node_groups.get(&node_group.id));
        let node_group = newest.unwrap_or(node_group).clone();
        if let Some(other) = node_group.in_sync.iter().find_map(has)
            && !self.checks.off
        {
            let what = format!(
                "at {:.3} s: n{node} serves shard {:?} without its data, which n{other} has",
                self.now as f64 / 1e6,
                node_group.id
            );
            self.checks.violation.get_or_insert(what);
        }
        self.machines[node].data = Some(node_group.id);
        self.say(|| format!("n{node} begins shard {:?} anew", node_group.id));
    }

    /// Simulates the server that hosts the consensus engine. The server replicates from its primary, reports its
    /// offset, and maintains the in-sync set.
    fn serve(&mut self, node: usize) {
        let now = self.now;
        let Some(engine) = self.machines[node].engine.as_ref() else {
            return;
        };
        let state = std::sync::Arc::clone(engine.state());
        let me = engine.node_id();
        let Some(node_group) = state.node_group_of(me) else {
            return;
        };
        if node_group.primary != me {
            let primary = self.node_of(node_group.primary);
            if let Some(primary) = primary.filter(|n| self.has_lease(*n) && self.linked(*n, node))
                && self.machines[primary].data == Some(node_group.id)
            {
                let has = self.machines[node].data == Some(node_group.id) && self.machines[node].whole;
                // Simulate a slow full sync: on each call, the sync has a 1 in 4 chance of completing. The node keeps
                // its old data until the sync completes.
                if has || self.random.random_range(0..4) == 0 {
                    let offset = self.machines[primary].offset;
                    let machine = &mut self.machines[node];
                    (machine.data, machine.whole, machine.offset) = (Some(node_group.id), true, offset);
                }
            }
        } else {
            if self.has_lease(node) {
                if self.machines[node].data != Some(node_group.id) {
                    self.start_serving(node, node_group);
                }
                self.machines[node].offset += 10;
            }
            if now >= self.machines[node].asked_in_sync + 200_000 {
                self.machines[node].asked_in_sync = now;
                let up = |id: &NodeId| {
                    !self.machines[node].down.contains(id)
                        && self.node_of(*id).is_some_and(|other| {
                            let it = &self.machines[other];
                            let its = it
                                .engine
                                .as_ref()
                                .map(ConsensusEngine::state)
                                .and_then(|state| state.node_group_of(*id));
                            let follows = its.is_some_and(|its| its.primary == me);
                            follows && it.whole && it.data == Some(node_group.id) && self.linked(node, other)
                        })
                };
                let add: Vec<NodeId> = node_group
                    .replicas
                    .difference(&node_group.in_sync)
                    .copied()
                    .filter(|id| up(id))
                    .collect();
                let remove: Vec<NodeId> = node_group.in_sync.iter().copied().filter(|id| !up(id)).collect();
                if !add.is_empty() || !remove.is_empty() {
                    let fence = Fence {
                        node_group: node_group.id,
                        epoch: node_group.epoch,
                    };
                    self.propose(node, ClusterEntry::InSync { fence, add, remove });
                }
            }
        }
        self.report(node);
    }

    /// Processes the next event.
    pub fn step(&mut self) {
        let Some(Reverse(next)) = self.queue.pop() else {
            return;
        };
        self.now = self.now.max(next.at);
        let node = next.node;
        match next.what {
            SimulationEvent::Tick(incarnation) => {
                if self.machines[node].incarnation == incarnation && self.alive(node) {
                    self.input(node, ConsensusInput::Tick);
                    self.serve(node);
                    let tick = self.machines[node].tick_us;
                    self.later(tick, node, SimulationEvent::Tick(incarnation));
                }
            }
            SimulationEvent::Deliver(envelope) => self.input(node, ConsensusInput::Message(envelope)),
            SimulationEvent::Written(incarnation, number, sync) => {
                if self.machines[node].incarnation == incarnation && self.alive(node) {
                    if sync {
                        self.machines[node].store.sync(number);
                    }
                    self.input(node, ConsensusInput::Persisted(number));
                }
            }
            SimulationEvent::Resume => {
                if self.machines[node].paused_until <= self.now {
                    for input in std::mem::take(&mut self.machines[node].held) {
                        self.input(node, input);
                    }
                }
            }
        }
        let mut checks = std::mem::take(&mut self.checks);
        checks.after_step(self, node);
        self.checks = checks;
    }

    /// Runs the simulation for `micros` microseconds.
    pub fn run(&mut self, micros: u64) {
        let end = self.now + micros;
        while self.queue.peek().is_some_and(|Reverse(next)| next.at <= end) {
            self.step();
        }
        self.now = self.now.max(end);
    }

    /// Runs until `holds` returns `true`, and returns the elapsed time in microseconds.
    ///
    /// # Errors
    /// Returns an error on timeout.
    pub fn until(&mut self, micros: u64, what: &str, holds: impl Fn(&World) -> bool) -> Result<u64, String> {
        let begin = self.now;
        while !holds(self) {
            if self.now > begin + micros {
                return Err(format!("not within {} ms: {what}", micros / 1000));
            }
            self.run(5_000);
        }
        Ok(self.now - begin)
    }
}
