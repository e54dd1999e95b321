//! Runs the large commands on servers in cgroups. Each command must get a reply, and must neither end a server nor
//! evict a key while the data fits.

use std::net::{SocketAddr, TcpStream};
use std::sync::Barrier;

use anyhow::{Context, Result, ensure};

use super::{Plan, lines, measure, products};
use crate::ask;
use crate::cgroup::Cgroup;
use crate::client::Client;
use crate::cluster::{Cluster, Setup};
use crate::server::{Options, Role, Server};

/// The memory of each container, in MiB.
const CONTAINER_MB: u64 = 256;
const DIRECTIVES: [(&str, &str); 3] = [
    ("maxmemory", "100mb"),
    ("maxmemory-policy", "allkeys-lru"),
    ("search-default-dialect", "2"),
];

/// The servers that get the commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Layout {
    /// One server.
    Single,
    /// One server, on which every value is on disk between commands.
    Tier,
    /// Two primaries, through the standalone port of the first.
    Shards,
}

/// Servers with a `maxmemory` of 100 MiB, each in a cgroup of 256 MiB.
pub struct Contained {
    layout: Layout,
    /// The number of threads, and of clients that send each command of [`Self::run_templates`] at once.
    crowd: usize,
    address: SocketAddr,
    nodes: Vec<SocketAddr>,
    _servers: (Option<Server>, Option<Cluster>),
    /// Declared last, because a cgroup can be removed only after its processes have ended.
    cgroups: Vec<Cgroup>,
}

impl Contained {
    /// Starts the servers.
    ///
    /// # Errors
    /// Fails without root, or if a server does not start.
    pub fn start(layout: Layout) -> Result<Self> {
        Self::start_for(layout, 1)
    }

    /// Starts the servers with enough threads to serve `crowd` clients at once.
    ///
    /// # Errors
    /// See [`Self::start`].
    pub fn start_for(layout: Layout, crowd: usize) -> Result<Self> {
        let threads = crowd.max(2).to_string();
        let threads = [
            ("io-threads", threads.as_str()),
            ("io-threads-always-active", "yes"),
        ];
        let cgroups = [Cgroup::new()?, Cgroup::new()?];
        cgroups
            .iter()
            .try_for_each(|cgroup| cgroup.limit_memory(CONTAINER_MB << 20))?;
        let (address, nodes, servers) = if layout == Layout::Shards {
            let mut setup = DIRECTIVES
                .iter()
                .chain(&threads)
                .fold(Setup::standalone(2, 0), |setup, (name, value)| {
                    setup.directive(name, value)
                });
            setup.wrappers = cgroups.iter().map(Cgroup::wrapper).collect();
            let cluster = Cluster::start(setup)?;
            (
                cluster.standalone_address(0),
                cluster.addresses(),
                (None, Some(cluster)),
            )
        } else {
            let tier = [("tier-dir", "tier"), ("cool-after-every-command", "yes")];
            let directives = DIRECTIVES
                .iter()
                .chain(&threads)
                .chain(tier.iter().filter(|_| layout == Layout::Tier));
            let options = directives.fold(Options::new(), |options, (name, value)| {
                options.directive(name, value)
            });
            let server = Server::start(Role::Subject, &options.wrapper(&cgroups[0].wrapper()))?;
            (server.address(), vec![server.address()], (Some(server), None))
        };
        Ok(Self {
            layout,
            crowd,
            address,
            nodes,
            _servers: servers,
            cgroups: cgroups.into(),
        })
    }

    /// Connects to the address that serves all keys.
    ///
    /// # Errors
    /// Fails if the server has ended.
    pub fn connect(&self) -> Result<Client> {
        Client::connect(self.address)
    }

    /// Checks that all servers run.
    ///
    /// # Errors
    /// Fails if one does not.
    pub fn assert_alive(&self) -> Result<()> {
        for cgroup in &self.cgroups {
            ensure!(cgroup.oom_kills()? == 0, "the kernel has killed a server");
        }
        self.nodes
            .iter()
            .try_for_each(|node| ask::text(&mut Client::connect(*node)?, "PING").map(drop))
    }

    /// Checks that all servers run, and that none has evicted a key.
    ///
    /// # Errors
    /// Fails otherwise.
    pub fn assert_unharmed(&self) -> Result<()> {
        self.assert_alive()?;
        for node in &self.nodes {
            let evicted = ask::number(&mut Client::connect(*node)?, "stats", "evicted_keys")?;
            ensure!(evicted == 0, "{evicted} keys were evicted");
        }
        Ok(())
    }

    /// Runs the templates that contain `only`, with each of `plans`. Returns the number of commands, and their faults.
    ///
    /// # Errors
    /// Fails if the servers cannot be started again after a fault.
    pub fn run_templates(&mut self, plans: &[Plan], only: &str) -> Result<(usize, Vec<String>)> {
        let (mut count, mut faults) = (0, Vec::new());
        for line in lines::LINES
            .iter()
            .chain(products::LINES)
            .filter(|line| line.contains(only))
        {
            for &plan in plans {
                count += 1;
                eprintln!("{count:4} {:>6} x {line:.90}", plan.repetitions);
                if let Err(error) = self.run(line, plan) {
                    eprintln!("     {error:#}");
                    faults.push(format!("{line} with {plan:?}: {error:#}"));
                    *self = Self::start_for(self.layout, self.crowd)?;
                }
            }
        }
        Ok((count, faults))
    }

    fn run(&self, line: &str, plan: Plan) -> Result<()> {
        // Where a limit refuses the data, the command gets the largest data that fits.
        let mut plan = plan;
        let (request, _) = loop {
            match measure::prepare(&mut self.connect()?, line, plan) {
                Err(error)
                    if plan.value_bytes > 1000 && error.to_string().contains("reserve-shares commands") =>
                {
                    plan.value_bytes /= 2
                }
                prepared => break prepared.context("creating the data")?,
            }
        };
        if self.crowd > 1 {
            self.send_at_once(|_| request.clone())?;
            // Many writes may add more data than fits.
            return self.assert_alive();
        }
        let answered = measure::exchange(&mut TcpStream::connect(self.address)?, &request);
        self.assert_unharmed()?;
        answered.map(drop)
    }

    /// Lets all clients of the crowd send a command at the same time, and waits until each has a reply or is disconnected.
    /// `command` gets the number of the client.
    ///
    /// # Errors
    /// Fails if a client cannot connect.
    pub fn call_at_once(&self, command: impl Fn(usize) -> Vec<String>) -> Result<()> {
        self.send_at_once(|number| measure::encode(&command(number)))
    }

    fn send_at_once(&self, request: impl Fn(usize) -> Vec<u8>) -> Result<()> {
        let clients = (0..self.crowd).map(|number| Ok((TcpStream::connect(self.address)?, request(number))));
        let (clients, start) = (clients.collect::<Result<Vec<_>>>()?, &Barrier::new(self.crowd));
        std::thread::scope(|scope| {
            for (mut stream, request) in clients {
                scope.spawn(move || {
                    start.wait();
                    let _may_be_disconnected = measure::exchange(&mut stream, &request);
                });
            }
        });
        Ok(())
    }
}
