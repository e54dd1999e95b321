//! Runs the examples in docs/guide/migrate-cluster.md. The tests fill a Redis Cluster with data of every type, restart
//! it as Holdfast using the same files, and then switch back to Redis. They also check that the conversion waits for a
//! missing node, until that node starts or CLUSTER FORGET removes it.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use holdfast_tests::ask::digest;
use holdfast_tests::cluster::{Cluster, Setup, slot_of};
use holdfast_tests::datasets::every_encoding;
use holdfast_tests::page::{self, Line, Page};
use holdfast_tests::ports::free_cluster_ports;
use holdfast_tests::server::{Options, Role, Server, tool};
use holdfast_tests::wait::{wait_for, wait_until};

const PAGE: &str = include_str!("../../../docs/guide/migrate-cluster.md");

/// Writes keys of every type and encoding to their slot owners.
fn fill(cluster: &Cluster) -> Result<()> {
    let mut client = cluster.client();
    for words in every_encoding() {
        let key = match &words[0][..] {
            b"XGROUP" => 2,
            b"XREADGROUP" => words.len() - 2,
            _ => 1,
        };
        let reply = client.call(slot_of(&words[key]), &words)?;
        ensure!(!reply.is_error(), "{words:?}: {reply:?}");
    }
    Ok(())
}

/// Loads a different function on each primary, and returns the names.
fn load_a_library_on_each_primary(cluster: &Cluster) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for node in 0..cluster.count() {
        let name = format!("node{node}");
        let code = format!(
            "#!lua name={name}\nredis.register_function{{function_name='{name}', callback=function() end, flags={{'no-writes'}}}}"
        );
        if !cluster
            .connect(node)?
            .call(&["FUNCTION", "LOAD", &code])?
            .is_error()
        {
            names.push(name);
        }
    }
    ensure!(names.len() > 1, "the primaries accept libraries");
    Ok(names)
}

/// Returns each node's ID, address, primary and slots, as reported by node 0. First waits until node 0 knows all
/// replicas, because Redis nodes learn of a new replica after a delay.
fn layout(cluster: &Cluster) -> Result<Vec<String>> {
    wait_for("every replica is known as one", || {
        let reported = cluster.connect(0)?.text(&["CLUSTER", "NODES"])?;
        let describe = |line: &str| {
            let words: Vec<&str> = line.split(' ').collect();
            let address = words[1].split(',').next().unwrap_or_default();
            format!("{} {address} {} {}", words[0], words[3], words[8..].join(" "))
        };
        let mut lines: Vec<String> = reported.lines().map(describe).collect();
        lines.sort();
        let primaries = lines.iter().filter(|line| line.contains(" - ")).count();
        Ok((primaries == Setup::new(Role::Oracle).primaries).then_some(lines))
    })
}

/// Returns each node's digest, once every replica matches its primary.
fn digests(cluster: &Cluster) -> Result<Vec<String>> {
    wait_for("replicas have what their primaries have", || {
        let digests = (0..cluster.count()).map(|node| digest(&mut cluster.connect(node)?));
        let digests: Vec<String> = digests.collect::<Result<_>>()?;
        let is_twice = |one: &String| digests.iter().filter(|other| *other == one).count() == 2;
        Ok(digests.iter().all(is_twice).then_some(digests))
    })
}

/// Runs the commands from one section of docs/guide/migrate-cluster.md. Each command runs on all nodes before the next
/// command starts.
fn on_each(cluster: &Cluster, dirs: &[std::path::PathBuf], lines: &[Line]) -> Result<()> {
    for line in lines {
        for (address, dir) in cluster.addresses().iter().zip(dirs) {
            let port = address.port().to_string();
            page::run(std::slice::from_ref(line), dir, |line| {
                line.replace("6379", &port)
            })
            .with_context(|| cluster.logs())?;
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs redis-cli"]
fn redis_cluster_is_converted_and_rolled_back_with_its_files() -> Result<()> {
    convert_and_return(Role::Oracle)
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn clusters_of_current_servers_move_in_and_out_needs_oracles() -> Result<()> {
    Role::current_oracles().try_for_each(convert_and_return)
}

fn convert_and_return(role: Role) -> Result<()> {
    tool("redis-cli", "apt-get install redis-tools")?;
    let mut cluster = Cluster::start(Setup::new(role))?;
    let folder = |node| cluster.server(node).map(|server| server.dir().to_owned());
    let dirs = (0..cluster.count()).map(folder).collect::<Result<Vec<_>>>()?;
    fill(&cluster)?;
    let functions = load_a_library_on_each_primary(&cluster)?;
    cluster.wait_until_healthy()?;
    let (before, data) = (layout(&cluster)?, digests(&cluster)?);
    let mut page = Page::new(PAGE);

    on_each(&cluster, &dirs, &page.step("Stop Redis")?)?;
    cluster.switch_implementation(Role::Subject)?;
    // The node with the lowest ID creates the cluster, so the other nodes cannot join until it is running.
    let founder = (0..cluster.count()).min_by_key(|node| cluster.id(*node).to_owned());
    let last = (0..cluster.count()).rfind(|node| founder != Some(*node));
    let last = last.context("there are several nodes")?;
    let others: Vec<usize> = (0..cluster.count()).filter(|node| *node != last).collect();
    for node in &others {
        cluster.restart_node(*node)?;
    }
    wait_until("all know who is missing", || {
        let missing = format!("1 are missing: {}", cluster.id(last));
        Ok(others.iter().all(|node| {
            cluster
                .server(*node)
                .is_ok_and(|server| server.log().contains(&missing))
        }))
    })
    .with_context(|| cluster.logs())?;
    assert_eq!(cluster.cluster_info(0, "cluster_slots_assigned")?, "0");
    cluster.restart_node(last)?;
    on_each(&cluster, &dirs, &page.step("Start Holdfast")?)?;
    cluster.wait_until_healthy()?;
    assert_eq!(layout(&cluster)?, before);
    assert_eq!(digests(&cluster)?, data);
    for dir in &dirs {
        ensure!(!dir.join("dump.rdb.lost-writes").exists(), "{}", cluster.logs());
    }
    for name in &functions {
        wait_until("the libraries are merged", || {
            Ok(!cluster.connect(0)?.call(&["FCALL_RO", name, "0"])?.is_error())
        })?;
    }
    let set = cluster.client().call(slot_of(b"here"), &["SET", "here", "1"])?;
    ensure!(!set.is_error(), "{set:?}");
    cluster.wait_until_healthy()?;
    let data = digests(&cluster)?;

    on_each(&cluster, &dirs, &page.step("Write nodes.conf for Redis")?)?;
    on_each(&cluster, &dirs, &page.step("Stop Holdfast")?)?;
    cluster.switch_implementation(role)?;
    for node in 0..cluster.count() {
        cluster.restart_node(node)?;
    }
    cluster.wait_until_healthy()?;
    assert_eq!(layout(&cluster)?, before);
    assert_eq!(digests(&cluster)?, data);
    page.end()
}

/// Starts a node with the given `nodes.conf`.
fn node(dir: &Path, (port, bus): (u16, u16), nodes: &str) -> Result<Server> {
    if !nodes.is_empty() {
        std::fs::write(dir.join("nodes.conf"), nodes)?;
    }
    let options = Options::new()
        .dir(dir)
        .port(port)
        .directive("cluster-enabled", "yes")
        .directive("cluster-port", &bus.to_string());
    Server::start(Role::Subject, &options)
}

/// Scenario: one node of a three-node cluster never starts. The other two must log the message `says` and wait. They
/// must start serving once CLUSTER FORGET has removed the missing node.
///
/// `gone` is the ID of the missing node, and `names` holds the other two IDs. `forgotten_on` lists the nodes that
/// receive CLUSTER FORGET.
fn start_without_one_node(gone: usize, names: [usize; 2], says: &str, forgotten_on: &[usize]) -> Result<()> {
    let (ports, dirs) = (
        [free_cluster_ports()?, free_cluster_ports()?],
        [tempfile::tempdir()?, tempfile::tempdir()?],
    );
    let id = |name: usize| format!("{name}").repeat(40);
    let file = |me: usize| {
        let line = |n: usize, rest: &str| {
            let (port, bus) = ports[n];
            let myself = if n == me { "myself," } else { "" };
            format!("{} 127.0.0.1:{port}@{bus} {myself}{rest}\n", id(names[n]))
        };
        line(0, "master - 0 0 1 connected 0-8000")
            + &line(1, "master - 0 0 2 connected 8001-16383")
            + &format!(
                "{} 127.0.0.1:1@2 slave {} 0 0 1 connected\n",
                id(gone),
                id(names[0])
            )
            + "vars currentEpoch 2 lastVoteEpoch 0\n"
    };
    let nodes = [
        node(dirs[0].path(), ports[0], &file(0))?,
        node(dirs[1].path(), ports[1], &file(1))?,
    ];
    let info = |server: &Server| server.connect()?.text(&["CLUSTER", "INFO"]);
    let says = says.replace("ID", &id(gone));
    wait_until("the two wait for the third", || {
        Ok(nodes.iter().all(|server| server.log().contains(&says)))
    })
    .with_context(|| format!("{}\n{}", nodes[0].log(), nodes[1].log()))?;
    let reported = info(&nodes[0])?;
    ensure!(reported.contains("cluster_slots_assigned:0"), "{reported}");
    for node in forgotten_on {
        let response = nodes[*node].connect()?.text(&["CLUSTER", "FORGET", &id(gone)])?;
        assert_eq!(response, "OK");
    }
    for server in &nodes {
        wait_until("they serve", || Ok(info(server)?.contains("cluster_state:ok")))
            .with_context(|| format!("{}\n{}", nodes[0].log(), nodes[1].log()))?;
    }
    let reported = nodes[1].connect()?.text(&["CLUSTER", "NODES"])?;
    let is_as_before = reported.contains(" 0-8000") && reported.contains(" 8001-16383");
    ensure!(is_as_before, "{reported}");
    let kept = dirs[0].path().join("nodes.conf.redis");
    wait_until("Redis's file is kept", || Ok(kept.exists()))
}

#[test]
fn a_node_that_is_gone_for_good_is_forgotten() -> Result<()> {
    start_without_one_node(3, [1, 2], "1 are missing: ID (127.0.0.1:1)", &[1])
}

#[test]
fn another_node_creates_the_cluster_if_the_first_is_lost() -> Result<()> {
    start_without_one_node(1, [2, 3], "discover each other through ID (127.0.0.1:1)", &[1, 0])
}

/// Two nodes that start from files in the format of Redis Cluster. The first node creates the cluster. For each node,
/// the test supplies the part of its `nodes.conf` line that follows the address. It can also supply a key to store.
struct Two {
    nodes: Vec<Server>,
    ports: [(u16, u16); 2],
    _dirs: [tempfile::TempDir; 2],
}

const IDS: [&str; 2] = [
    "1111111111111111111111111111111111111111",
    "2222222222222222222222222222222222222222",
];

impl Two {
    /// Starts both nodes. `has_file` says which of them have a `nodes.conf`.
    fn start(lines: [&str; 2], keys: [Option<&str>; 2], has_file: [bool; 2]) -> Result<Self> {
        let ports = [free_cluster_ports()?, free_cluster_ports()?];
        let dirs = [tempfile::tempdir()?, tempfile::tempdir()?];
        let mut nodes = Vec::new();
        for me in 0..2 {
            if let Some(keys) = keys[me] {
                let server = Server::start(Role::Oracle, &Options::new().dir(dirs[me].path()))?;
                let mut client = server.connect()?;
                for key in keys.split(' ') {
                    client.call(&["SET", key, "1"])?;
                }
                client.call(&["SAVE"])?;
            }
            let mut file = String::new();
            for n in 0..2 {
                let (port, bus) = ports[n];
                let myself = if n == me { "myself," } else { "" };
                // In `nodes.conf`, migrating slots appear only on the `myself` line.
                let line = match lines[n].split_once(" [") {
                    Some((line, _)) if n != me => line,
                    _ => lines[n],
                };
                file += &format!("{} 127.0.0.1:{port}@{bus} {myself}{line}\n", IDS[n]);
            }
            let file = if has_file[me] { &file[..] } else { "" };
            nodes.push(node(dirs[me].path(), ports[me], file)?);
        }
        Ok(Self {
            nodes,
            ports,
            _dirs: dirs,
        })
    }

    fn logs(&self) -> String {
        format!("{}\n{}", self.nodes[0].log(), self.nodes[1].log())
    }

    fn wait_for(&self, node: usize, words: &[&str], answer: &str) -> Result<()> {
        let mut last = String::new();
        wait_until(answer, || {
            last = format!("{:?}", self.nodes[node].connect()?.call(words)?);
            Ok(last.contains(answer))
        })
        .with_context(|| format!("{last}\n{}", self.logs()))
    }
}

#[test]
#[ignore = "needs redis-server"]
fn replica_with_data_replaces_an_empty_primary() -> Result<()> {
    let lines = [
        "master - 0 0 1 connected 0-16383",
        &format!("slave {} 0 0 1 connected", IDS[0]),
    ];
    let two = Two::start(lines, [None, Some("key")], [true; 2])?;
    two.wait_for(1, &["GET", "key"], "\"1\"")?;
    two.wait_for(0, &["ROLE"], "slave")?;
    two.wait_for(0, &["DBSIZE"], "1")
}

#[test]
#[ignore = "needs redis-server"]
fn replica_saves_its_data_only_if_it_has_more_than_its_primary() -> Result<()> {
    let lines = [
        "master - 0 0 1 connected 0-16383",
        &format!("slave {} 0 0 1 connected", IDS[0]),
    ];
    for (keys, is_saved) in [("a", false), ("a b", true)] {
        let two = Two::start(lines, [Some("a"), Some(keys)], [true; 2])?;
        two.wait_for(1, &["INFO", "replication"], "master_link_status:up")?;
        let file = two.nodes[1].dir().join("dump.rdb.lost-writes");
        assert_eq!(file.exists(), is_saved, "{}", two.logs());
    }
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn open_slot_migration_is_restored() -> Result<()> {
    let slot = slot_of(b"moved");
    let lines = [
        &format!("master - 0 0 1 connected 0-16383 [{slot}->-{}]", IDS[1])[..],
        &format!("master - 0 0 2 connected [{slot}-<-{}]", IDS[0]),
    ];
    let two = Two::start(lines, [Some("kept"), Some("moved")], [true; 2])?;
    let there = format!("ASK {slot} 127.0.0.1:{}", two.ports[1].0);
    two.wait_for(0, &["GET", "moved"], &there)?;
    // The target may apply the cluster state later than the source.
    two.wait_for(1, &["CLUSTER", "NODES"], "-<-")?;
    two.wait_for(1, &["CLUSTER", "INFO"], "cluster_state:ok")?;
    let mut client = two.nodes[1].connect()?;
    client.call(&["ASKING"])?;
    assert_eq!(client.text(&["GET", "moved"])?, "1");
    two.wait_for(0, &["GET", "kept"], "\"1\"")
}

#[test]
#[ignore = "needs redis-server"]
fn a_node_that_has_lost_its_file_does_not_take_the_others_in() -> Result<()> {
    let lines = [
        "master - 0 0 1 connected 0-8000",
        "master - 0 0 2 connected 8001-16383",
    ];
    let two = Two::start(lines, [Some("a"), Some("b")], [false, true])?;
    wait_until("the other one tells why it waits", || {
        Ok(two.nodes[1].log().contains("not listed in nodes.conf"))
    })
    .with_context(|| two.logs())?;
    two.wait_for(1, &["CLUSTER", "INFO"], "cluster_known_nodes:1")?;
    two.wait_for(1, &["CLUSTER", "INFO"], "cluster_slots_assigned:0")
}
