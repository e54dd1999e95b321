//! Measures the CPU time of requests on the standalone port.

use std::net::TcpStream;
use std::process::{Child, Command};

use anyhow::{Result, ensure};
use clap::Args;
use holdfast_tests::ask::{number, text};
use holdfast_tests::bench::cpu::cpu_ns;
use holdfast_tests::bench::load::{Shape, run_on_port};
use holdfast_tests::bench::{Spread, is_selected};
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Setup, tags};
use holdfast_tests::ports::{free_cluster_ports, free_port};
use holdfast_tests::server::{Options, Role, Server, tool};
use holdfast_tests::wait::wait_until;
use tempfile::NamedTempFile;

use crate::Scope;

const OWNERS: usize = 3;
const KEYS: u64 = 1000;

/// Compares the CPU time of an entry node plus three owners with that of twemproxy plus three servers of Redis 8.8. Also
/// compares the standalone port with the cluster port, for a node's own keys, and three shards with one server.
#[derive(Args)]
pub struct Arguments {
    #[command(flatten)]
    scope: Scope,
    /// Workers of each Holdfast node. twemproxy and Redis have one thread.
    #[arg(long, default_value_t = 1)]
    threads: usize,
}

/// A port, and the processes that serve its requests.
struct Target {
    port: u16,
    pids: Vec<u32>,
}

/// A twemproxy process, which is killed when this is dropped.
struct Proxy {
    child: Child,
    port: u16,
    _config: NamedTempFile,
}

pub fn main(arguments: &Arguments) -> Result<()> {
    crate::prepare()?;
    let (scope, threads) = (&arguments.scope, arguments.threads.to_string());
    let cluster = Cluster::start(Setup::standalone(OWNERS, 0).directive("threads", &threads))?;
    let (entry, entry_port) = start_entry(&cluster, &threads)?;
    let servers = (0..OWNERS).map(|_| Server::start(Role::Redis8, &Options::new()));
    let servers = servers.collect::<Result<Vec<_>>>()?;
    let proxy = Proxy::start(&servers)?;

    let owners = (0..OWNERS).map(|node| cluster.server(node).map(Server::pid));
    let owners = owners.collect::<Result<Vec<_>>>()?;
    let forwarded = Target {
        port: entry_port,
        pids: [&owners[..], &[entry.pid()]].concat(),
    };
    let proxied = Target {
        port: proxy.port,
        pids: servers
            .iter()
            .map(Server::pid)
            .chain([proxy.child.id()])
            .collect(),
    };
    let [own, direct] = [cluster.standalone_address(0), cluster.addresses()[0]].map(|address| Target {
        port: address.port(),
        pids: vec![owners[0]],
    });
    // The first node owns slot 0.
    let tagged = format!("{{{}}}__rand_int__", tags()[0]);
    let (tagged, spread) = (tagged.as_str(), "key:__rand_int__");
    // Each row has a name, a key, a pipeline depth, `standalone-ordered-pipelines`, a number of commands, and its targets.
    let rows = [
        ("one owner", tagged, 1, "yes", 50_000, [&forwarded, &proxied]),
        ("one owner", tagged, 16, "yes", 300_000, [&forwarded, &proxied]),
        ("three owners", spread, 1, "yes", 50_000, [&forwarded, &proxied]),
        (
            "three owners, order per key",
            spread,
            16,
            "no",
            300_000,
            [&forwarded, &proxied],
        ),
        (
            "three owners, ordered",
            spread,
            16,
            "yes",
            150_000,
            [&forwarded, &proxied],
        ),
        ("own keys", tagged, 1, "yes", 60_000, [&own, &direct]),
        ("own keys", tagged, 16, "yes", 600_000, [&own, &direct]),
    ];
    println!(
        "CPU time per request in µs. The baseline is twemproxy plus Redis; for own keys, it is the cluster port.\n"
    );
    println!("| | pipeline | standalone port | baseline | ratio (range) |\n|---|--:|--:|--:|--:|");
    for (name, key, pipeline, is_ordered, commands, targets) in rows {
        let setting = format!("CONFIG SET standalone-ordered-pipelines {is_ordered}");
        ensure!(
            text(&mut entry.connect()?, &setting)? == "+OK",
            "{setting} failed"
        );
        for command in [&["SET", key, "0123456789abcdef"][..], &["GET", key]] {
            let name = format!("{}, {name}", command[0]);
            if !is_selected(&scope.rows, &name) {
                continue;
            }
            let shape = Shape {
                command,
                commands: scope.effort().scale(commands),
                pipeline,
                keys: KEYS,
                clients: 50,
            };
            println!(
                "| {name} | {pipeline} | {} |",
                compare(targets, &shape, scope.rounds())?
            );
        }
    }
    compare_with_one_server(scope, &threads, &proxied)?;
    let failed = number(&mut entry.connect()?, "cluster", "forwarded_requests_failed")?;
    ensure!(failed == 0, "{failed} requests failed");
    Ok(())
}

/// Measures what an application loses when it moves from one server to three shards with a replica each.
fn compare_with_one_server(scope: &Scope, threads: &str, proxied: &Target) -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(OWNERS, 1).directive("threads", threads))?;
    let server = Server::start(Role::Subject, &Options::new().directive("threads", threads))?;
    let sharded = Target {
        port: cluster.standalone_address(0).port(),
        pids: (0..cluster.count())
            .map(|node| cluster.server(node).map(Server::pid))
            .collect::<Result<_>>()?,
    };
    let single = Target {
        port: server.address().port(),
        pids: vec![server.pid()],
    };
    let (key, value) = ("key:__rand_int__", "0123456789abcdef");
    let rows = [
        ("SET", vec!["SET", key, value], 16, 100_000),
        (
            "MSET of 5",
            [vec!["MSET"], [key, value].repeat(5)].concat(),
            1,
            15_000,
        ),
        ("GET", vec!["GET", key], 16, 400_000),
        ("MGET of 10", [vec!["MGET"], vec![key; 10]].concat(), 1, 40_000),
    ];
    println!(
        "\n| | pipeline | three shards | one server | ratio (range) | three shards | twemproxy | ratio (range) |"
    );
    println!("|---|--:|--:|--:|--:|--:|--:|--:|");
    for (name, command, pipeline, commands) in rows {
        if !is_selected(&scope.rows, &format!("{name}, one server")) {
            continue;
        }
        let shape = Shape {
            command: &command,
            commands: scope.effort().scale(commands),
            pipeline,
            keys: 100 * KEYS,
            clients: 50,
        };
        let with_single = compare([&sharded, &single], &shape, scope.rounds())?;
        let with_proxy = compare([&sharded, proxied], &shape, scope.rounds())?;
        println!("| {name} | {pipeline} | {with_single} | {with_proxy} |");
    }
    Ok(())
}

/// Adds a node without slots, so that it forwards every request. Returns it and its standalone port.
fn start_entry(cluster: &Cluster, threads: &str) -> Result<(Server, u16)> {
    let ((port, bus), standalone) = (free_cluster_ports()?, free_port()?);
    let options = Options::new()
        .port(port)
        .directive("threads", threads)
        .directive("cluster-enabled", "yes")
        .directive("cluster-port", &bus.to_string())
        .directive("standalone-port", &standalone.to_string());
    let entry = Server::start(Role::Subject, &options)?;
    cluster
        .connect(0)?
        .command(&format!("CLUSTER MEET 127.0.0.1 {port} {bus}"))?;
    let mut client = Client::connect((entry.address().ip(), standalone).into())?;
    wait_until("the entry node forwards", || {
        Ok(client.command("GET key")?.is_null())
    })?;
    Ok((entry, standalone))
}

/// Loads the two targets in turns. Returns the table cells for their CPU times and for the ratio of those.
fn compare(targets: [&Target; 2], shape: &Shape<'_>, rounds: usize) -> Result<String> {
    let mut samples = Vec::new();
    for round in 0..rounds {
        let mut micros = [0.0; 2];
        for at in [round % 2, 1 - round % 2] {
            let total_ns = || {
                targets[at]
                    .pids
                    .iter()
                    .map(|pid| cpu_ns(*pid))
                    .sum::<Result<u64>>()
            };
            let before_ns = total_ns()?;
            run_on_port(targets[at].port, shape)?;
            micros[at] = (total_ns()? - before_ns) as f64 / 1000.0 / shape.commands as f64;
        }
        samples.push(micros);
    }
    let [ours, theirs] = [0, 1].map(|at| Spread::of(samples.iter().map(|micros| micros[at])).median);
    let Spread { median, low, high } = Spread::of(samples.iter().map(|[ours, theirs]| ours / theirs));
    Ok(format!(
        "{ours:.2} | {theirs:.2} | {median:.2} ({low:.2}-{high:.2})"
    ))
}

impl Proxy {
    fn start(servers: &[Server]) -> Result<Self> {
        let (port, config) = (free_port()?, NamedTempFile::new()?);
        let mut text = format!("pool:\n  listen: 127.0.0.1:{port}\n  redis: true\n  hash_tag: \"{{}}\"\n");
        // The default hash function sends keys that differ only in their last bytes to the same server.
        text += "  hash: crc32a\n  distribution: modula\n  servers:\n";
        text.extend(
            servers
                .iter()
                .map(|server| format!("    - {}:1\n", server.address())),
        );
        std::fs::write(&config, text)?;
        let child = Command::new(tool("nutcracker", "apt-get install nutcracker")?)
            .args(["--verbose=3", "--stats-addr=127.0.0.1"])
            .arg(format!("--stats-port={}", free_port()?))
            .arg("--conf-file")
            .arg(config.path())
            .spawn()?;
        let proxy = Self {
            child,
            port,
            _config: config,
        };
        wait_until("twemproxy listens", || {
            Ok(TcpStream::connect(("127.0.0.1", port)).is_ok())
        })?;
        Ok(proxy)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        let _has_ended = self.child.kill().and_then(|()| self.child.wait());
    }
}
