//! The servers of one measurement. Every measurement gets new ones, because a reused server would still be freeing the
//! data of the previous workload.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use nix::sched::{CpuSet, sched_getaffinity};
use nix::unistd::Pid;
use tempfile::TempDir;

use super::Contender;
use super::configurations::{Configuration, KeyType, Topology};
use super::generator::{Group, Kind, Plan};
use super::request::{RANDOM, Request, arguments};
use super::workloads::{Audience, Workload};
use crate::ask::number;
use crate::bench::Effort;
use crate::bench::cpu::cpu_ns;
use crate::bench::rows::fill;
use crate::bench::samples::Product;
use crate::client::Client;
use crate::ports::{free_cluster_ports, free_port};
use crate::replication::{follow, wait_for_link};
use crate::reply::Reply;
use crate::server::{Options, Server};
use crate::tls::{ECDSA_P256, write_certificate};
use crate::wait::wait_until;

/// A primary, and its replica if the configuration has one.
pub(super) struct Deployment {
    configuration: &'static Configuration,
    product: Product,
    primary: Server,
    replica: Option<Server>,
    /// The address for the load. All other commands use the primary's plain port.
    address: SocketAddr,
}

/// Self-signed server certificates, which are created when they are first needed.
pub(super) struct Certificates(TempDir);

impl Deployment {
    /// Starts the servers, and waits until they accept and replicate writes.
    pub(super) fn start(
        configuration: &'static Configuration,
        contender: Contender,
        certificates: &Certificates,
    ) -> Result<Deployment> {
        let (primary, address) = start_server(configuration, contender, certificates)?;
        let mut client = primary.connect()?;
        let start_replica = || start_server(configuration, contender, certificates).map(|it| it.0);
        if matches!(
            configuration.topology,
            Topology::Cluster | Topology::InSyncReplica
        ) {
            retry(&mut client, "CLUSTER ADDSLOTSRANGE 0 16383")?;
        }
        let replica = match configuration.topology {
            Topology::Single | Topology::Cluster => None,
            Topology::Replica => {
                let replica = start_replica()?;
                follow(&replica, primary.address())?;
                Some(replica)
            }
            Topology::InSyncReplica => {
                let replica = start_replica()?;
                let (ip, port) = (replica.address().ip(), replica.address().port());
                retry(&mut client, &format!("CLUSTER MEET {ip} {port}"))?;
                let id = client.text(&["CLUSTER", "MYID"])?;
                retry(&mut replica.connect()?, &format!("CLUSTER REPLICATE {id}"))?;
                Some(replica)
            }
        };
        replica.iter().try_for_each(wait_for_link)?;
        let deployment = Deployment {
            configuration,
            product: contender.product,
            primary,
            replica,
            address,
        };
        deployment.settled_cpu_ns()?;
        Ok(deployment)
    }

    /// Stores the data and the scripts of a workload. Returns what the load generator must do.
    pub(super) fn prepare(&self, workload: &Workload, scripts: &[String], effort: Effort) -> Result<Plan> {
        let mut client = self.primary.connect()?;
        for line in self.configuration.setup.lines() {
            ensure!(client.command(line)? == Reply::ok(), "{line} failed");
        }
        if self.configuration.eviction.is_some() && effort != Effort::Smoke {
            fill_cache(&mut client)?;
        }
        if let Some(line) = workload.fill {
            fill_keys(&mut client, line, workload.value_bytes, 0, workload.key_count())?;
        }
        let mut commands = workload.commands.to_owned();
        for (index, source) in scripts.iter().enumerate() {
            let sha = client.text(&["SCRIPT", "LOAD", source])?;
            commands = commands.replace(&format!("__script_{index}__"), &sha);
        }
        Ok(Plan {
            address: self.address,
            tls: self.configuration.tls,
            keys: workload.key_count(),
            rate: workload.rate,
            cores: match self.configuration.has_own_cores {
                true => Some(split_cores()?.1),
                false => None,
            },
            may_miss: workload.may_miss || self.configuration.eviction.is_some(),
            groups: self.groups(workload, &commands)?,
        })
    }

    /// Waits until the replica has all writes. Returns the CPU time of all servers, in nanoseconds.
    pub(super) fn settled_cpu_ns(&self) -> Result<u64> {
        let mut client = self.primary.connect()?;
        retry(&mut client, "SET barrier 1 EX 3600")?;
        if self.replica.is_some() {
            wait_until("the replica has all writes", || {
                Ok(client.command("WAIT 1 100")?.integer() == Some(1))
            })?;
        }
        let servers = std::iter::once(&self.primary).chain(&self.replica);
        servers.map(|server| cpu_ns(server.pid())).sum()
    }

    fn groups(&self, workload: &Workload, commands: &str) -> Result<Vec<Group>> {
        let configuration = self.configuration;
        let mut pass = Request::parse(commands, workload.value_bytes, workload.pipeline)?;
        let needs_wait =
            configuration.topology == Topology::InSyncReplica && self.product != Product::Holdfast;
        if needs_wait && workload.writes {
            // WAIT returns at once if the connection's writes are already acknowledged.
            pass.iter_mut()
                .for_each(|request| request.push(&["WAIT", "1", "0"]));
        }
        let reconnects = workload.reconnects;
        if reconnects {
            pass.splice(..0, Request::parse(configuration.greeting, 0, 1)?);
        }
        let mut groups = vec![self.group(workload.clients, Kind::Client { reconnects }, "", pass)?];
        let subscribers = |count, subscription| {
            let mut barrier = Request::default();
            barrier.push(&["PING"]);
            self.group(
                count,
                Kind::Subscriber,
                &format!("HELLO 3\n{subscription}"),
                vec![barrier],
            )
        };
        match workload.audience {
            Audience::None => {}
            Audience::Subscribers(count, subscription) => groups.push(subscribers(count, subscription)?),
            Audience::Consumers(count, command) => {
                groups.push(self.group(count, Kind::Consumer, "", Request::parse(command, 0, 1)?)?);
            }
        }
        if let Some(subscription) = configuration.subscription.filter(|_| workload.writes) {
            groups.push(subscribers(1, subscription)?);
        }
        Ok(groups)
    }

    fn group(&self, count: usize, kind: Kind, greeting: &str, pass: Vec<Request>) -> Result<Group> {
        let mut first = Request::default();
        let lines = self.configuration.greeting.lines().chain(greeting.lines());
        for line in lines.chain(["PING"]) {
            first.push(&arguments(line, 0)?);
        }
        Ok(Group {
            count,
            kind,
            requests: std::iter::once(first).chain(pass).collect(),
        })
    }
}

/// Starts one server. Also returns the address for the load.
fn start_server(
    configuration: &Configuration,
    contender: Contender,
    certificates: &Certificates,
) -> Result<(Server, SocketAddr)> {
    // A rewrite of the AOF is disabled, because it would fall into some short measurements and not into others.
    let mut options = Options::new()
        .directive("auto-aof-rewrite-percentage", "0")
        .directive("repl-diskless-sync-delay", "0");
    if let Some(threads) = contender.threads.0 {
        options = options.directive("io-threads", &threads.to_string());
    }
    if configuration.has_own_cores {
        let cores = Vec::from_iter(split_cores()?.0.iter().map(usize::to_string));
        options = options.wrapper(&["taskset", "--cpu-list", &cores.join(",")]);
    }
    for (name, value) in configuration.directives {
        options = options.directive(name, value);
    }
    if matches!(
        configuration.topology,
        Topology::Cluster | Topology::InSyncReplica
    ) {
        options = options
            .port(free_cluster_ports()?.0)
            .directive("cluster-enabled", "yes");
        if contender.product == Product::Holdfast {
            // Long timeouts keep the replica in sync on a busy machine. Otherwise the primary would stop waiting for it.
            options = options
                .directive("cluster-failover-time", "10000")
                .directive("replica-lag-max", "10000");
        }
    }
    let mut tls_port = None;
    if let Some(tls) = configuration.tls {
        let (file, port) = (certificates.file(tls.key)?, *tls_port.insert(free_port()?));
        options = options
            .directive("tls-port", &port.to_string())
            .directive("tls-cert-file", &format!("{file}.crt"))
            .directive("tls-key-file", &format!("{file}.key"))
            .directive("tls-auth-clients", "no");
    }
    let server = Server::start(contender.product.role(), &options)?;
    let address = server.address();
    Ok((server, (address.ip(), tls_port.unwrap_or(address.port())).into()))
}

/// Returns the cores for the servers, and those for the load generator. They share a single one.
fn split_cores() -> Result<(Vec<usize>, CpuSet)> {
    let mut rest = sched_getaffinity(Pid::this())?;
    let mut cores = Vec::from_iter((0..CpuSet::count()).filter(|core| rest.is_set(*core) == Ok(true)));
    if cores.len() > 1 {
        cores.truncate(cores.len() / 2);
        cores.iter().try_for_each(|core| rest.unset(*core))?;
    }
    Ok((cores, rest))
}

/// Repeats a command until it succeeds, because a new cluster rejects commands for a while.
fn retry(client: &mut Client, line: &str) -> Result<()> {
    let mut reply = Reply::Null;
    let waited = wait_until(line, || {
        reply = client.command(line)?;
        Ok(!reply.is_error())
    });
    waited.with_context(|| format!("the last reply was {reply:?}"))
}

/// Stores keys until the server evicts.
fn fill_cache(client: &mut Client) -> Result<()> {
    const STEP_KEYS: u64 = 10_000;
    for step in 0..100 {
        fill_keys(
            client,
            "SET key:__rand_int__ __value__ EX 3600",
            256,
            step * STEP_KEYS,
            STEP_KEYS,
        )?;
        if number(client, "stats", "evicted_keys")? > 0 {
            return Ok(());
        }
    }
    anyhow::bail!("the server does not evict")
}

/// Runs a command once for each of `count` key numbers.
fn fill_keys(client: &mut Client, line: &str, value_bytes: usize, first: u64, count: u64) -> Result<()> {
    let template = arguments(line, value_bytes)?;
    fill(client, count, |index| {
        let insert_number = |word: &Vec<u8>| match word.strip_suffix(RANDOM.as_bytes()) {
            Some(prefix) => [prefix, format!("{:012}", first + index).as_bytes()].concat(),
            None => word.clone(),
        };
        template.iter().map(insert_number).collect()
    })
}

impl Certificates {
    pub(super) fn new() -> Result<Certificates> {
        Ok(Certificates(tempfile::tempdir()?))
    }

    /// Returns the path of a certificate and its key, without the extensions `.crt` and `.key`.
    fn file(&self, key: KeyType) -> Result<String> {
        let path = self.0.path().join(format!("{key:?}"));
        let file = path.display().to_string();
        if path.with_extension("crt").exists() {
            return Ok(file);
        }
        let algorithm: &[&str] = match key {
            KeyType::Rsa2048 => &["rsa:2048"],
            KeyType::EcdsaP256 => ECDSA_P256,
        };
        write_certificate(&file, algorithm)?;
        Ok(file)
    }
}
