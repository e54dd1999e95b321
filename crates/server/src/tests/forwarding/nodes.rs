//! Three shards in one process. They have the server's own threads and replication, files in memory, and no Raft group.
//!
//! Nodes 0 and 3 form the first shard, and nodes 1 and 4 the second. Node 2 has no replica, and saves only when it stops.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use holdfast_base_net::bind;
use holdfast_base_threads::control;
use holdfast_cluster::Cluster;
use holdfast_cluster::testing::{ENDLESS_LEASE, InMemoryGroup};
use holdfast_cluster_state::state::{ClusterEntry, ClusterState, Endpoint, FailoverKind, Newcomer};
use holdfast_cluster_state::{ClusterId, NodeGroupId, NodeId, SlotSet};
use holdfast_replication::files;
use holdfast_tests::ask::number;
use holdfast_tests::client::Client;
use holdfast_tests::wait::wait_until;
use tokio::task::JoinSet;

use super::network::{Attachment, Network};
use crate::net::listener::{TcpAcceptor, accept_tcp};
use crate::shutdown::{self, ShutdownOptions};
use crate::tests::{Invocation, MemoryFs, Server, disk, parse_command_line};
use crate::threads::Threads;

pub(super) const NODES: usize = 5;
const LONE_PRIMARY: usize = 2;

pub(super) struct Nodes {
    pub network: Arc<Network>,
    group: InMemoryGroup,
    first_state: ClusterState,
    machines: Vec<Machine>,
}

/// What outlasts a restart, and the server.
struct Machine {
    /// The own port and the standalone port.
    sockets: [TcpListener; 2],
    fs: Arc<MemoryFs>,
    lease: Arc<AtomicU64>,
    running: Option<Running>,
}

struct Running {
    server: Arc<Server>,
    threads: Threads,
    acceptors: JoinSet<()>,
}

fn id(node: usize) -> NodeId {
    NodeId::from_bytes([node as u8 + 1; 20])
}

impl Machine {
    fn new() -> Result<Self> {
        let listen = || {
            let socket = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
            socket.set_nonblocking(true).map(|()| socket)
        };
        Ok(Self {
            sockets: [listen()?, listen()?],
            fs: Arc::default(),
            lease: Arc::new(AtomicU64::new(ENDLESS_LEASE)),
            running: None,
        })
    }

    fn addresses(&self) -> [SocketAddr; 2] {
        self.sockets
            .each_ref()
            .map(|socket| socket.local_addr().expect("it is bound"))
    }

    fn newcomer(&self, node: usize) -> Newcomer {
        let [port, standalone_port] = self.addresses().map(|address| address.port());
        Newcomer {
            id: id(node),
            raft_id: node as u64 + 1,
            endpoint: Endpoint {
                ip: Ipv4Addr::LOCALHOST.to_string(),
                port,
                standalone_port,
                bus_port: node as u16 + 1,
                ..Endpoint::default()
            },
            node_group: NodeGroupId::from_bytes([node as u8 + 1; 20]),
            slots: SlotSet::new(),
        }
    }
}

impl Nodes {
    pub(super) fn start() -> Result<Self> {
        let machines: Vec<_> = (0..NODES).map(|_| Machine::new()).collect::<Result<_>>()?;
        let mut state = ClusterState::founded(ClusterId::from_bytes([9; 20]), machines[0].newcomer(0))?;
        let joins = (1..NODES).map(|node| ClusterEntry::NodeJoin(machines[node].newcomer(node)));
        let node_groups = vec![
            (id(0), vec![id(3)]),
            (id(1), vec![id(4)]),
            (id(LONE_PRIMARY), vec![]),
        ];
        let level = holdfast_cluster_state::NEWEST_FEATURE_LEVEL;
        for entry in joins.chain([
            ClusterEntry::Layout { node_groups },
            ClusterEntry::RaiseLevel { level },
        ]) {
            state.apply(state.index + 1, &entry)?;
        }
        let mut nodes = Self {
            network: Arc::default(),
            group: InMemoryGroup::default(),
            first_state: state,
            machines,
        };
        (0..NODES).try_for_each(|node| nodes.start_node(node))?;
        Ok(nodes)
    }

    fn start_node(&mut self, node: usize) -> Result<()> {
        let machine = &mut self.machines[node];
        let [port, standalone_port] = machine.addresses().map(|address| address.port());
        let line = format!(
            "--cluster-enabled yes --port {port} --standalone-port {standalone_port} --cluster-port 1 --appendonly no \
             --save 3600 1 --repl-diskless-sync-delay 0 --cluster-node-timeout 60000"
        );
        let words = Vec::from_iter(line.split(' ').map(Into::into));
        let Invocation::Run { config } = parse_command_line(&words, &mut std::io::empty())? else {
            bail!("the command line starts no server");
        };
        let (server, garbage) = Server::new(*config, 2, disk(Arc::<MemoryFs>::clone(&machine.fs)));
        server.tcp_port.store(port.into(), Ordering::Relaxed);
        server.engine.set_loading(true);
        let lease = Arc::clone(&machine.lease);
        let cluster = self
            .group
            .start_node(&server.replication, id(node), &self.first_state, lease)?;
        let cluster = server.cluster.get_or_init(|| cluster);
        let network = Arc::clone(&self.network);
        let threads = Threads::start(&server, garbage, Some(Box::new(Attachment { network, node })))?;
        let mut acceptors = JoinSet::new();
        for (socket, (_, kind)) in machine
            .sockets
            .iter()
            .zip(bind::client_ports(&server.engine.config))
        {
            let (server, socket) = (Arc::clone(&server), socket.try_clone()?);
            let accept = async move {
                accept_tcp(server, TcpAcceptor::new(socket).expect("a runtime"), kind).await;
            };
            acceptors.spawn_on(accept, control::start().expect("a runtime"));
        }
        files::load(&server.replication)?;
        control::block_on(holdfast_cluster::claim::loaded(cluster));
        server.replication.finish_loading();
        machine.running = Some(Running {
            server,
            threads,
            acceptors,
        });
        Ok(())
    }

    /// Returns the addresses of the standalone port.
    pub(super) fn addresses(&self) -> [SocketAddr; NODES] {
        std::array::from_fn(|node| self.machines[node].addresses()[1])
    }

    fn own_port(&self, node: usize) -> Result<Client> {
        Client::connect(self.machines[node].addresses()[0])
    }

    fn cluster(&self, node: usize) -> &Arc<Cluster> {
        let running = self.machines[node].running.as_ref().expect("the node runs");
        running.server.cluster.get().expect("cluster mode")
    }

    pub(super) fn pause(&self, node: usize, length: Duration, mode: &str) -> Result<()> {
        self.own_port(node)?
            .command(&format!("CLIENT PAUSE {} {mode}", length.as_millis()))?;
        Ok(())
    }

    /// Replaces the primary of a shard without warning, as the leader does once the primary's lease has expired.
    pub(super) fn fail_over(&self, shard: usize) -> Result<()> {
        let plane = self.cluster(shard).plane();
        wait_until("a replica that is in sync is promoted", || {
            let view = plane.view().get();
            let group = view.state.node_group_of(id(shard)).context("a member")?;
            let Some(&to) = group.in_sync.first() else {
                return Ok(false);
            };
            let old = if group.primary == id(shard) {
                shard
            } else {
                shard + 3
            };
            self.machines[old].lease.store(0, Ordering::SeqCst);
            let promoted = control::block_on(plane.propose(ClusterEntry::Failover {
                fence: group.fence(),
                to,
                kind: FailoverKind::Automatic,
                incarnation: 1,
            }));
            self.cluster(old).view_owner.wait_until_applied();
            self.machines[old].lease.store(ENDLESS_LEASE, Ordering::SeqCst);
            println!("node {old} is replaced");
            Ok(promoted.is_ok())
        })
    }

    /// Shuts down the node without a replica, as SIGTERM does, and starts it again.
    pub(super) fn restart_lone_primary(&mut self) -> Result<()> {
        let Running {
            server,
            threads,
            mut acceptors,
        } = self.machines[LONE_PRIMARY].running.take().context("it runs")?;
        println!("node {LONE_PRIMARY} restarts");
        ensure!(
            server.shutdown.begin(&server, None) && shutdown::prepare(&server, ShutdownOptions::default())
        );
        // The end of a process closes its connections.
        control::block_on(acceptors.shutdown());
        let cuts = Vec::from_iter((0..NODES).map(|other| {
            [
                self.network.cut(other, LONE_PRIMARY),
                self.network.cut(LONE_PRIMARY, other),
            ]
        }));
        wait_until("the connections are closed", || {
            server.engine.clients.open().for_each(|client| client.kill());
            Ok(server.engine.clients.count() == 0)
        })?;
        threads.stop(&server);
        drop(cuts);
        self.start_node(LONE_PRIMARY)
    }

    pub(super) fn wait_until_no_transaction_is_open(&self) -> Result<()> {
        (0..NODES).try_for_each(|node| {
            wait_until("no transaction is open", || {
                Ok(number(&mut self.own_port(node)?, "cluster", "transactions_open")? == 0)
            })
        })
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        for running in self
            .machines
            .iter_mut()
            .filter_map(|machine| machine.running.take())
        {
            running.threads.stop(&running.server);
        }
    }
}
