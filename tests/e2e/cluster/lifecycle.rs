//! Tests multi-node clusters: creating and changing them with redis-cli, manual failovers, killed primaries and loss of
//! the majority. Timeouts are long, so that a node on a busy machine is not declared dead.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use holdfast_tests::ask::{info, number};
use holdfast_tests::client::Client;
use holdfast_tests::cluster::redis_cli;
use holdfast_tests::ports::{free_cluster_ports, free_port};
use holdfast_tests::replication::assert_same;
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server, copy_folder, tool};
use holdfast_tests::wait::{wait_for, wait_until};
use tempfile::TempDir;

/// A node that can restart at the same address.
struct Node {
    options: Options,
    server: Option<Server>,
    address: SocketAddr,
}

struct Nodes {
    nodes: Vec<Node>,
    dir: TempDir,
}

impl Nodes {
    /// Starts `count` nodes that do not know each other.
    fn start(count: usize, failover_ms: u32) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("holdfast-group-").tempdir()?;
        let mut nodes = Self {
            nodes: Vec::new(),
            dir,
        };
        for _ in 0..count {
            nodes.add(failover_ms)?;
        }
        Ok(nodes)
    }

    fn add(&mut self, failover_ms: u32) -> Result<usize> {
        self.add_with(failover_ms, Options::new())
    }

    fn path(&self, node: usize) -> PathBuf {
        self.dir.path().join(node.to_string())
    }

    fn add_with(&mut self, failover_ms: u32, options: Options) -> Result<usize> {
        let own = self.path(self.nodes.len());
        std::fs::create_dir_all(&own)?;
        let (port, bus) = free_cluster_ports()?;
        let options = options
            .dir(&own)
            .port(port)
            .directive("cluster-enabled", "yes")
            .directive("cluster-port", &bus.to_string())
            .directive("cluster-failover-time", &failover_ms.to_string())
            .directive("repl-diskless-sync-delay", "0");
        let server = Server::start(Role::Subject, &options)?;
        self.nodes.push(Node {
            options,
            address: server.address(),
            server: Some(server),
        });
        Ok(self.nodes.len() - 1)
    }

    /// Starts a cluster in which the first node owns all slots and the second is its replica. The other nodes are
    /// empty.
    fn one_shard(count: usize, failover_ms: u32) -> Result<Self> {
        Self::join(Self::start(count, failover_ms)?)
    }

    /// Turns new nodes into the cluster that [`Nodes::one_shard`] describes.
    fn join(nodes: Self) -> Result<Self> {
        let count = nodes.nodes.len();
        nodes.ok(0, "CLUSTER ADDSLOTSRANGE 0 16383")?;
        let meet = nodes.meet_command(0);
        for node in 1..count {
            nodes.ok(node, &meet)?;
        }
        for node in 0..count {
            wait_until("all know each other", || {
                Ok(nodes.field(node, "cluster_known_nodes")? == count.to_string())
            })
            .with_context(|| nodes.log(node))?;
        }
        if count > 2 {
            wait_until("all vote", || {
                Ok(nodes.field(0, "cluster_raft_voters")? == count.to_string())
            })?;
            let ids = nodes.field(0, "cluster_raft_voter_ids")?;
            let (mut ids, mut known): (Vec<_>, Vec<_>) = (
                ids.split(',').map(str::to_owned).collect(),
                (0..count).map(|node| nodes.id(node)).collect::<Result<_>>()?,
            );
            ids.sort();
            known.sort();
            ensure!(ids == known, "{ids:?} vote, of {known:?}");
        }
        nodes.ok(1, &format!("CLUSTER REPLICATE {}", nodes.id(0)?))?;
        nodes.wait_for_in_sync(0)?;
        Ok(nodes)
    }

    fn meet_command(&self, node: usize) -> String {
        let port = self.nodes[node].address.port();
        // Pass the bus port explicitly.
        let bus = self.bus_port(node).unwrap_or_default();
        format!("CLUSTER MEET 127.0.0.1 {port} {bus}")
    }

    fn bus_port(&self, node: usize) -> Result<u16> {
        let nodes = self.ask(node, "CLUSTER NODES")?;
        let own = nodes
            .lines()
            .find(|line| line.contains("myself"))
            .context("itself")?;
        let port = own
            .split_once('@')
            .and_then(|(_, rest)| rest.split([' ', ',']).next());
        Ok(port.context("a bus port")?.parse()?)
    }

    fn connect(&self, node: usize) -> Result<Client> {
        Client::connect(self.nodes[node].address)
    }

    fn ask(&self, node: usize, command: &str) -> Result<String> {
        let words: Vec<&str> = command.split(' ').collect();
        self.connect(node)?.text(&words)
    }

    fn ok(&self, node: usize, command: &str) -> Result<()> {
        let reply = self.connect(node)?.command(command)?;
        ensure!(
            reply.text() == Some("OK"),
            "{command}: {reply:?}\n{}",
            self.log(node)
        );
        Ok(())
    }

    fn id(&self, node: usize) -> Result<String> {
        self.ask(node, "CLUSTER MYID")
    }

    fn field(&self, node: usize, field: &str) -> Result<String> {
        let text = self.ask(node, "CLUSTER INFO")?;
        let value = text
            .lines()
            .find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        Ok(value.unwrap_or_default().trim().to_owned())
    }

    fn role(&self, node: usize) -> Result<String> {
        info(&mut self.connect(node)?, "replication", "role")
    }

    fn wait_for_in_sync(&self, primary: usize) -> Result<()> {
        wait_until("a replica is in sync", || {
            Ok(self.field(primary, "cluster_in_sync_replicas")? == "1")
        })
        .with_context(|| self.log(primary))
    }

    fn log(&self, node: usize) -> String {
        self.nodes[node]
            .server
            .as_ref()
            .map_or_else(String::new, Server::log)
    }

    fn kill(&mut self, node: usize) {
        drop(self.nodes[node].server.take());
    }

    fn restart_node(&mut self, node: usize) -> Result<()> {
        let server = Server::start(Role::Subject, &self.nodes[node].options)?;
        self.nodes[node].server = Some(server);
        Ok(())
    }

    /// Shuts a node down, and starts it with additional directives.
    fn restart_with(&mut self, node: usize, directives: &[(&str, &str)]) -> Result<()> {
        self.nodes[node].server.take().context("it runs")?.terminate()?;
        for (name, value) in directives {
            self.nodes[node].options = self.nodes[node].options.clone().directive(name, value);
        }
        self.restart_node(node)
    }

    fn wait_for_field(&self, node: usize, field: &str, text: &str) -> Result<()> {
        wait_until(&format!("{field} has {text}"), || {
            Ok(self.field(node, field)?.contains(text))
        })
        .with_context(|| self.log(node))
    }

    /// Waits until `replica` has every write of `primary`, and is in sync.
    fn wait_for_replica(&self, primary: usize, replica: usize) -> Result<()> {
        wait_until("the replica is connected", || {
            let mut client = self.connect(replica)?;
            Ok(info(&mut client, "replication", "master_link_status").is_ok_and(|status| status == "up"))
        })
        .with_context(|| self.log(replica))?;
        self.wait_for_in_sync(primary)
    }

    fn address(&self, node: usize) -> String {
        self.nodes[node].address.to_string()
    }
}

/// A client that follows redirects and retries until the key's owner runs the command.
struct Follower {
    nodes: Vec<SocketAddr>,
    client: Option<Client>,
    next: usize,
}

impl Follower {
    fn new(nodes: &Nodes) -> Self {
        Self {
            nodes: nodes.nodes.iter().map(|node| node.address).collect(),
            client: None,
            next: 0,
        }
    }

    fn call(&mut self, words: &[&str]) -> Result<Reply> {
        wait_for(&format!("somebody executes {words:?}"), || {
            let Some(client) = &mut self.client else {
                let address = self.nodes[self.next % self.nodes.len()];
                self.next += 1;
                self.client = Client::connect(address).ok();
                return Ok(None);
            };
            let Ok(reply) = client.call(words) else {
                self.client = None;
                return Ok(None);
            };
            let moved = match &reply {
                Reply::Error(text) => String::from_utf8_lossy(text).into_owned(),
                _ => return Ok(Some(reply)),
            };
            let to = moved
                .strip_prefix("MOVED ")
                .and_then(|rest| rest.split(' ').nth(1));
            match to {
                // Ignore a connection error, because the redirect may point to the killed node.
                Some(to) => self.client = Client::connect(to.parse()?).ok(),
                None if moved.starts_with("CLUSTERDOWN") => self.client = None,
                None => bail!("{words:?}: {moved}"),
            }
            Ok(None)
        })
    }
}

#[test]
fn manual_failover_under_load_loses_nothing() -> Result<()> {
    let nodes = Nodes::one_shard(2, 10_000)?;
    let stop = AtomicBool::new(false);
    let counted = std::thread::scope(|scope| -> Result<i64> {
        let writers: Vec<_> = (0..2)
            .map(|writer| {
                let (nodes, stop) = (&nodes, &stop);
                scope.spawn(move || -> Result<i64> {
                    let mut client = Follower::new(nodes);
                    let key = format!("counter:{writer}");
                    let mut counted = 0;
                    while !stop.load(Ordering::Relaxed) {
                        counted += 1;
                        // Each INCR must run exactly once. If one is lost or runs twice, the reply differs from
                        // `counted`.
                        let reply = client.call(&["INCR", &key])?;
                        ensure!(reply == Reply::Integer(counted), "{counted}: {reply:?}");
                    }
                    Ok(counted)
                })
            })
            .collect();
        let hand_over = || -> Result<()> {
            // Wait for the first writes, because a node with an empty replication log has no offset to resume from.
            wait_until("something is written", || {
                Ok(nodes.connect(0)?.command("DBSIZE")? == Reply::Integer(2))
            })?;
            for (from, to) in [(0, 1), (1, 0), (0, 1)] {
                nodes.wait_for_in_sync(from)?;
                nodes.ok(to, "CLUSTER FAILOVER")?;
                ensure!(nodes.role(to)? == "master", "{}", nodes.log(to));
                wait_until("the other one follows", || {
                    Ok(info(&mut nodes.connect(from)?, "replication", "master_link_status")? == "up")
                })?;
            }
            Ok(())
        };
        let done = hand_over();
        stop.store(true, Ordering::Relaxed);
        let mut counted = 0;
        for writer in writers {
            counted += writer
                .join()
                .map_err(|_| anyhow::anyhow!("a writer panicked"))??;
        }
        done.map(|()| counted)
    })?;
    assert!(counted > 0);
    for node in 0..2 {
        let full = number(&mut nodes.connect(node)?, "stats", "sync_full")?;
        assert_eq!(
            full,
            u64::from(node == 0),
            "the histories go on from each other:\n{}\n{}",
            nodes.log(0),
            nodes.log(1)
        );
    }
    let error = nodes.connect(1)?.command("CLUSTER FAILOVER")?;
    assert!(format!("{error:?}").contains("You should send CLUSTER FAILOVER to a replica"));
    Ok(())
}

#[test]
fn a_killed_primary_is_replaced_and_a_lost_majority_serves_nothing() -> Result<()> {
    let mut nodes = Nodes::one_shard(3, 2_000)?;
    let mut client = Follower::new(&nodes);
    let mut primary = nodes.connect(0)?;
    for number in 0..100 {
        let words = ["SET".to_owned(), format!("key:{number}"), number.to_string()];
        ensure!(primary.call(&words)?.text() == Some("OK"));
    }
    ensure!(primary.command("WAIT 1 60000")? == Reply::Integer(1));
    let old = nodes.id(0)?;
    nodes.kill(0);
    ensure!(client.call(&["SET", "after", "1"])?.text() == Some("OK"));
    assert_eq!(nodes.role(1)?, "master");
    for number in 0..100 {
        let found = client.call(&["GET", &format!("key:{number}")])?;
        assert_eq!(found.text(), Some(&number.to_string()[..]), "key:{number}");
    }
    nodes.restart_node(0)?;
    wait_until("the deposed one follows", || {
        let mut client = nodes.connect(0)?;
        Ok(info(&mut client, "replication", "role")? == "slave"
            && info(&mut client, "replication", "master_link_status")? == "up")
    })
    .with_context(|| nodes.log(0))?;
    assert_eq!(nodes.id(0)?, old);
    nodes.wait_for_in_sync(1)?;
    // Leave only one of the three voters.
    nodes.kill(0);
    nodes.kill(2);
    wait_until("it serves no more", || {
        // Retry on errors, because the server closes the connection without replying if the outcome of a write is
        // unknown.
        let reply = nodes.connect(1)?.command("SET a 1");
        Ok(reply.is_ok_and(|reply| format!("{reply:?}").contains("CLUSTERDOWN")))
    })?;
    assert_eq!(nodes.field(1, "cluster_state")?, "fail");
    // Without a majority, no cluster-wide setting can be committed. The operator has to configure each node separately.
    nodes.ok(1, "CONFIG SET cluster-allow-reads-when-down yes")?;
    assert_eq!(nodes.ask(1, "GET after")?, "1");
    nodes.kill(1);
    for node in 0..3 {
        nodes.restart_node(node)?;
    }
    ensure!(client.call(&["SET", "again", "1"])?.text() == Some("OK"));
    Ok(())
}

#[test]
fn graceful_shutdown_fails_over_first() -> Result<()> {
    // Use a long failover time, so that an automatic failover would take seconds. A quick promotion of the replica then
    // proves that the primary handed over its role.
    let mut nodes = Nodes::one_shard(3, 10_000)?;
    nodes.ok(0, "SET a 1")?;
    let server = nodes.nodes[0].server.take().context("it runs")?;
    server.terminate()?;
    assert_eq!(nodes.role(1)?, "master", "{}", nodes.log(1));
    assert_eq!(nodes.ask(1, "GET a")?, "1", "{}", nodes.log(1));
    let led = nodes.field(1, "cluster_raft_leader")?;
    assert!(!led.is_empty(), "somebody leads");
    Ok(())
}

/// Stops and restarts the primary while clients write. The restarted node must become a replica of the new primary, and
/// resume from the offset saved in its own files.
fn run_restart(end: impl Fn(Server) -> Result<()>, files: &[(&str, &str)]) -> Result<()> {
    let mut nodes = Nodes::one_shard(3, 2_000)?;
    // The backlog must hold all writes that happen during the restart, even if the clients are very fast.
    nodes.ok(1, "CONFIG SET repl-backlog-size 256mb")?;
    for (name, value) in files {
        nodes.ok(0, &format!("CONFIG SET {name} {value}"))?;
        let options = nodes.nodes[0].options.clone();
        nodes.nodes[0].options = options.directive(name, value);
    }
    wait_until("the append-only file is begun", || {
        let mut client = nodes.connect(0)?;
        Ok(
            number(&mut client, "persistence", "aof_rewrite_in_progress")? == 0
                && number(&mut client, "persistence", "aof_rewrite_scheduled")? == 0,
        )
    })?;
    // Scenario: the `short:` keys expire while the node is down. The node finds them expired on restart, before it
    // learns that it is no longer the primary.
    let over = SystemTime::now() + Duration::from_secs(2);
    let over_ms = over.duration_since(UNIX_EPOCH)?.as_millis();
    let mut client = nodes.connect(0)?;
    for number in 0..200 {
        ensure!(client.command(&format!("SET key:{number} {number}"))?.text() == Some("OK"));
        let short = client.command(&format!("SET short:{number} 1 PXAT {over_ms}"))?;
        ensure!(short.text() == Some("OK"), "{short:?}");
    }
    let stop = AtomicBool::new(false);
    let mut writer = Follower::new(&nodes);
    let before = std::thread::scope(|scope| -> Result<_> {
        let writes = scope.spawn(|| -> Result<()> {
            while !stop.load(Ordering::Relaxed) {
                writer.call(&["INCR", "counter"])?;
            }
            Ok(())
        });
        let mut restart = || -> Result<_> {
            let server = nodes.nodes[0].server.take().context("it runs")?;
            end(server)?;
            wait_until("its replica has taken over", || Ok(nodes.role(1)? == "master"))?;
            let before = number(&mut nodes.connect(1)?, "stats", "sync_partial_ok")?;
            wait_until("the time of some keys is over", || Ok(SystemTime::now() > over))?;
            nodes.restart_node(0)?;
            wait_until("the old primary follows", || {
                let mut client = nodes.connect(0)?;
                Ok(info(&mut client, "replication", "role")? == "slave"
                    && info(&mut client, "replication", "master_link_status")? == "up")
            })
            .with_context(|| nodes.log(0))?;
            Ok(before)
        };
        let done = restart();
        stop.store(true, Ordering::Relaxed);
        writes
            .join()
            .map_err(|_| anyhow::anyhow!("the writer panicked"))??;
        done
    })?;
    let mut stats = nodes.connect(1)?;
    let logs = || format!("{}\n{}", nodes.log(0), nodes.log(1));
    assert_eq!(number(&mut stats, "stats", "sync_full")?, 0, "{}", logs());
    assert_eq!(
        number(&mut stats, "stats", "sync_partial_ok")?,
        before + 1,
        "{}",
        logs()
    );
    let [again, successor] = [0, 1].map(|node| nodes.nodes[node].server.as_ref());
    assert_same(successor.context("it runs")?, again.context("it runs")?)
}

#[test]
fn a_planned_restart_of_a_primary_copies_nothing() -> Result<()> {
    let end = |server: Server| {
        server.connect()?.send(&["SHUTDOWN", "SAVE"])?;
        server.wait_for_end()
    };
    run_restart(end, &[])?;
    run_restart(end, &[("appendonly", "yes")])
}

/// Scenario: a primary is replaced while it is down. After its restart, it acts as a primary until it learns about the
/// failover.
#[test]
fn primary_replaced_while_down_resumes_from_its_files() -> Result<()> {
    let killed = |server: Server| {
        ensure!(server.connect()?.command("SAVE")? == Reply::ok());
        server.kill()
    };
    run_restart(killed, &[])?;
    let without_a_successor = |server: Server| {
        let mut client = server.connect()?;
        for command in [
            "CONFIG SET repl-ping-replica-period 3600",
            "CLIENT PAUSE 60000 WRITE",
        ] {
            ensure!(client.command(command)? == Reply::ok(), "{command}");
        }
        wait_until("the replica has everything", || {
            let end = info(&mut client, "replication", "master_repl_offset")?;
            let replica = info(&mut client, "replication", "slave0")?;
            Ok(replica.contains(&format!("offset={end},")))
        })?;
        client.send(&["SHUTDOWN", "NOW"])?;
        server.wait_for_end()
    };
    run_restart(without_a_successor, &[("appendonly", "yes")])
}

#[test]
#[ignore = "needs redis-cli"]
fn slots_whose_owner_is_gone_for_long_are_not_covered() -> Result<()> {
    let mut nodes = Nodes::start(3, 2_000)?;
    let addresses = [0, 1, 2].map(|node| nodes.address(node));
    let mut words = vec!["--cluster", "create"];
    words.extend(addresses.iter().map(String::as_str));
    redis_cli(&words)?;
    nodes.ok(0, "CONFIG SET cluster-node-timeout 5000")?;
    nodes.kill(2);
    wait_until("the cluster is down", || {
        Ok(nodes.field(0, "cluster_state")? == "fail")
    })
    .with_context(|| nodes.log(0))?;
    // This key is in a slot that has an owner.
    let reply = nodes.connect(0)?.command("SET bar 1")?;
    assert_eq!(reply, Reply::Error(b"CLUSTERDOWN The cluster is down".to_vec()));
    nodes.ok(0, "CONFIG SET cluster-require-full-coverage no")?;
    wait_until("what is there is served", || {
        Ok(nodes.connect(0)?.command("SET bar 1")?.text() == Some("OK"))
    })?;
    nodes.ok(0, "CONFIG SET cluster-require-full-coverage yes")?;
    nodes.restart_node(2)?;
    wait_until("the cluster is healthy", || {
        Ok(nodes.field(0, "cluster_state")? == "ok")
    })
}

/// Backs up every primary with redis-cli and returns the total key count reported by redis-check-rdb.
fn backup_key_count(node: &str) -> Result<usize> {
    let dir = tempfile::tempdir()?;
    let folder = dir.path().to_str().context("a path of letters")?;
    redis_cli(&["--cluster", "backup", node, folder])?;
    ensure!(dir.path().join("nodes.json").exists(), "no nodes.json");
    let mut keys = 0;
    for file in std::fs::read_dir(dir.path())? {
        let path = file?.path();
        if path.extension().is_some_and(|ending| ending == "rdb") {
            let check = tool("redis-check-rdb", "apt-get install redis-tools")?;
            let output = std::process::Command::new(check).arg(&path).output()?;
            let printed = String::from_utf8_lossy(&output.stdout);
            ensure!(output.status.success(), "{printed}");
            let line = printed
                .lines()
                .find_map(|line| line.strip_prefix("[info] ")?.strip_suffix(" keys read"));
            keys += line.with_context(|| printed.to_string())?.parse::<usize>()?;
        }
    }
    Ok(keys)
}

#[test]
#[ignore = "needs redis-cli"]
fn redis_cli_makes_and_changes_a_cluster() -> Result<()> {
    const KEYS: usize = 200;
    let mut nodes = Nodes::start(3, 10_000)?;
    let first = nodes.address(0);
    let addresses = [0, 1, 2].map(|node| nodes.address(node));
    let mut words = vec!["--cluster", "create"];
    words.extend(addresses.iter().map(String::as_str));
    let printed = redis_cli(&words)?;
    ensure!(printed.contains("[OK] All 16384 slots covered."), "{printed}");
    let mut client = Follower::new(&nodes);
    let has_all = |client: &mut Follower| -> Result<()> {
        for number in 0..KEYS {
            let found = client.call(&["GET", &format!("key:{number}")])?;
            ensure!(
                found.text() == Some(&number.to_string()[..]),
                "key:{number}: {found:?}"
            );
        }
        Ok(())
    };
    for number in 0..KEYS {
        client.call(&["SET", &format!("key:{number}"), &number.to_string()])?;
    }
    // Reshard with redis-cli, which migrates each slot key by key.
    let (from, to) = (nodes.id(0)?, nodes.id(1)?);
    redis_cli(&[
        "--cluster",
        "reshard",
        &first,
        "--cluster-from",
        &from,
        "--cluster-to",
        &to,
        "--cluster-slots",
        "60",
        "--cluster-yes",
    ])?;
    let printed = redis_cli(&["--cluster", "check", &first])?;
    ensure!(
        printed.contains("5401 slots") || printed.contains("slots:[60-5460]"),
        "{printed}"
    );
    has_all(&mut client)?;
    // Rebalance, so each primary owns a third of the slots again.
    redis_cli(&["--cluster", "rebalance", &first, "--cluster-threshold", "1"])?;
    let printed = redis_cli(&["--cluster", "info", &first])?;
    ensure!(printed.matches("| 546").count() == 3, "{printed}");
    has_all(&mut client)?;
    assert_eq!(backup_key_count(&first)?, KEYS);
    // Add a fourth primary and give it slots. Then add a replica for that primary and remove the replica again.
    let fourth = nodes.add(10_000)?;
    redis_cli(&["--cluster", "add-node", &nodes.address(fourth), &first])?;
    redis_cli(&[
        "--cluster",
        "reshard",
        &first,
        "--cluster-from",
        &to,
        "--cluster-to",
        &nodes.id(fourth)?,
        "--cluster-slots",
        "20",
        "--cluster-yes",
    ])?;
    has_all(&mut client)?;
    let replica = nodes.add(10_000)?;
    let primary = nodes.id(fourth)?;
    redis_cli(&[
        "--cluster",
        "add-node",
        &nodes.address(replica),
        &first,
        "--cluster-slave",
        "--cluster-master-id",
        &primary,
    ])?;
    nodes.wait_for_in_sync(fourth)?;
    let refused = redis_cli(&["--cluster", "del-node", &first, &primary]);
    ensure!(refused.is_err(), "a node with slots does not leave");
    redis_cli(&["--cluster", "del-node", &first, &nodes.id(replica)?])?;
    wait_until("it is alone, and has nothing", || {
        Ok(nodes.field(replica, "cluster_known_nodes")? == "1"
            && nodes.connect(replica)?.command("DBSIZE")? == Reply::Integer(0))
    })?;
    redis_cli(&[
        "--cluster",
        "reshard",
        &first,
        "--cluster-from",
        &primary,
        "--cluster-to",
        &to,
        "--cluster-slots",
        "20",
        "--cluster-yes",
    ])?;
    redis_cli(&["--cluster", "del-node", &first, &primary])?;
    has_all(&mut client)?;
    // Import the data of a standalone server.
    let outside = Server::subject()?;
    let mut other = outside.connect()?;
    for number in 0..20 {
        other.call(&["SET", &format!("outside:{number}"), "1"])?;
    }
    let from = outside.address().to_string();
    redis_cli(&[
        "--cluster",
        "import",
        &first,
        "--cluster-from",
        &from,
        "--cluster-copy",
    ])?;
    for number in 0..20 {
        let found = client.call(&["GET", &format!("outside:{number}")])?;
        assert_eq!(found.text(), Some("1"), "outside:{number}");
    }
    let printed = redis_cli(&["--cluster", "call", &first, "DBSIZE"])?;
    for address in &addresses {
        ensure!(printed.contains(&format!("{address}: ")), "{printed}");
    }
    let printed = redis_cli(&["--cluster", "info", &first])?;
    ensure!(printed.contains("[OK] 220 keys in 3 masters."), "{printed}");
    Ok(())
}

#[test]
fn failed_meet_is_reported() -> Result<()> {
    let nodes = Nodes::start(4, 2_000)?;
    let refused = |node: usize, words: &str, why: &str| -> Result<()> {
        let reply = nodes.connect(node)?.command(words)?;
        ensure!(
            reply.is_error() && format!("{reply:?}").contains(why),
            "{words}: {reply:?}"
        );
        Ok(())
    };
    nodes.ok(0, &nodes.meet_command(0))?;
    let nobody = format!("CLUSTER MEET 127.0.0.1 {} {}", free_port()?, free_port()?);
    refused(0, &nobody, "no answer")?;
    // Make both nodes claim slot 7.
    nodes.ok(0, "CLUSTER ADDSLOTS 7")?;
    nodes.ok(1, "CLUSTER ADDSLOTS 7 8")?;
    refused(1, &nodes.meet_command(0), "Slot 7")?;
    nodes.ok(1, "CLUSTER DELSLOTS 7")?;
    nodes.ok(0, &nodes.meet_command(1))?;
    nodes.ok(2, &nodes.meet_command(3))?;
    for node in 0..4 {
        wait_until("the two know each other", || {
            Ok(nodes.field(node, "cluster_known_nodes")? == "2")
        })?;
    }
    refused(0, &nodes.meet_command(2), "several nodes")?;
    let stranger = "0".repeat(40);
    refused(0, &format!("CLUSTER FORGET {stranger}"), "Unknown node")?;
    refused(
        0,
        &format!("CLUSTER FORGET {}", nodes.id(0)?),
        "can't forget myself",
    )?;
    refused(
        0,
        &format!("CLUSTER REPLICATE {}", nodes.id(0)?),
        "Can't replicate myself",
    )?;
    refused(0, &format!("CLUSTER REPLICATE {stranger}"), "Unknown node")?;
    Ok(())
}

#[test]
fn a_node_restored_from_an_old_copy_is_promoted_and_a_running_copy_is_refused() -> Result<()> {
    let mut nodes = Nodes::one_shard(3, 2_000)?;
    let (old, beside) = (nodes.dir.path().join("old"), nodes.path(3));
    nodes.kill(1);
    copy_folder(&nodes.path(1), &old)?;
    copy_folder(&nodes.path(1), &beside)?;
    nodes.restart_node(1)?;
    nodes.restart_with(1, &[])?;
    nodes.wait_for_replica(0, 1)?;

    let copy = nodes.add(2_000)?;
    nodes.wait_for_field(copy, "cluster_fail_reason", "started from a copy")?;
    wait_until("the copy logs why", || {
        Ok(nodes.log(copy).contains("started from a copy"))
    })?;
    ensure!(
        !nodes.log(copy).contains("Connecting to MASTER"),
        "{}",
        nodes.log(copy)
    );
    nodes.wait_for_field(1, "cluster_state", "ok")?;
    nodes.kill(copy);

    nodes.kill(1);
    std::fs::remove_dir_all(nodes.path(1))?;
    std::fs::rename(&old, nodes.path(1))?;
    Follower::new(&nodes).call(&["SET", "a", "1"])?;
    nodes.restart_node(1)?;
    nodes.wait_for_replica(0, 1)?;
    nodes.kill(0);
    assert_eq!(Follower::new(&nodes).call(&["GET", "a"])?.text(), Some("1"));
    assert_eq!(nodes.role(1)?, "master");
    Ok(())
}

#[test]
fn a_rolling_upgrade_raises_the_feature_level_and_clients_lose_nothing() -> Result<()> {
    let mut nodes = Nodes::start(0, 0)?;
    for _ in 0..3 {
        let options = Options::new().directive("cluster-feature-level", "1");
        nodes.add_with(5_000, options.directive("replica-lag-max", "5000"))?;
    }
    let mut nodes = Nodes::join(nodes)?;
    nodes.ok(0, "FT.CREATE idx SCHEMA t TAG")?;
    let array_write = ["ARSET", "array", "0", "x"];
    let stop = AtomicBool::new(false);
    let mut client = Follower::new(&nodes);
    let written = AtomicI64::new(0);
    std::thread::scope(|scope| -> Result<()> {
        let load = scope.spawn(|| -> Result<()> {
            while !stop.load(Ordering::Relaxed) {
                let count = written.load(Ordering::Relaxed) + 1;
                client.call(&["HSET", &format!("doc:{count}"), "t", "x"])?;
                let found = client.call(&["FT.SEARCH", "idx", "@t:{x}", "LIMIT", "0", "0"])?;
                ensure!(
                    found == Reply::Array(vec![Reply::Integer(count)]),
                    "{count}: {found:?}"
                );
                written.store(count, Ordering::Relaxed);
            }
            Ok(())
        });
        let mut upgrade = || -> Result<()> {
            for (node, primary, replica) in [(2, 0, 1), (1, 0, 1), (0, 1, 0)] {
                let refusal = format!("{:?}", nodes.connect(0)?.text(&array_write));
                ensure!(refusal.contains("needs feature level 2"), "{refusal}");
                let refusal = format!(
                    "{:?}",
                    nodes
                        .connect(0)?
                        .command("FT.CREATE new MINSTEMSIZE 4 SCHEMA t TEXT")?
                );
                ensure!(refusal.contains("needs feature level 2"), "{refusal}");
                nodes.restart_with(node, &[("cluster-feature-level", "2")])?;
                nodes.wait_for_replica(primary, replica)?;
                nodes.wait_for_field(node, "cluster_state", "ok")?;
                let before = written.load(Ordering::Relaxed);
                wait_until("the client makes progress", || {
                    Ok(load.is_finished() || written.load(Ordering::Relaxed) > before + 20)
                })?;
            }
            Ok(())
        };
        let upgraded = upgrade();
        stop.store(true, Ordering::Relaxed);
        load.join()
            .map_err(|_| anyhow::anyhow!("the client panicked"))??;
        upgraded
    })?;
    nodes.wait_for_field(1, "cluster_feature_level", "2")?;
    Follower::new(&nodes).call(&array_write)?;

    nodes.restart_with(2, &[("cluster-feature-level", "1")])?;
    nodes.wait_for_field(2, "cluster_fail_reason", "supports only level 1")
}

#[test]
fn a_value_above_the_feature_level_cannot_be_restored_but_is_loaded_with_a_warning() -> Result<()> {
    let source = Server::start(Role::Subject, &Options::new())?;
    let mut client = source.connect()?;
    client.command("ARSET array 0 x")?;
    client.command("CF.ADD cuckoo x")?;
    client.command("SAVE")?;
    let (Reply::Bulk(array), Reply::Bulk(cuckoo)) =
        (client.command("DUMP array")?, client.command("DUMP cuckoo")?)
    else {
        bail!("DUMP returns a string");
    };
    let mut nodes = Nodes::start(0, 0)?;
    std::fs::create_dir_all(nodes.path(0))?;
    std::fs::copy(source.dir().join("dump.rdb"), nodes.path(0).join("dump.rdb"))?;
    nodes.add_with(5_000, Options::new().directive("cluster-feature-level", "1"))?;
    wait_until("the node warns", || {
        Ok(["arrays", "cuckoo filters"]
            .iter()
            .all(|name| nodes.log(0).contains(&format!("The loaded data has {name}"))))
    })?;
    let mut client = nodes.connect(0)?;
    assert_eq!(client.command("DBSIZE")?, Reply::Integer(2));
    for (command, payload) in [
        ("RESTORE", &array),
        ("RESTORE-ASKING", &array),
        ("RESTORE", &cuckoo),
        ("BF.LOADCHUNK", &cuckoo),
        ("TOPK.ADD", &cuckoo),
    ] {
        let refusal = format!(
            "{:?}",
            client.call(&[command.as_bytes(), b"copy", b"0", payload])?
        );
        assert!(refusal.contains("needs feature level 2"), "{refusal}");
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_planned_failover_waits_for_the_search_indexes_of_the_replica() -> Result<()> {
    let mut nodes = Nodes::one_shard(3, 5_000)?;
    let fill = "for i = 1, 40000 do redis.call('HSET', '{a}' .. i, 't', 'some words ' .. i) end return 'OK'";
    nodes.connect(0)?.text(&["EVAL", fill, "1", "{a}"])?;
    nodes.ok(0, "FT.CREATE idx SCHEMA t TEXT")?;
    nodes.ok(1, "CONFIG SET cluster-manual-failover-timeout 60000")?;
    nodes.ok(1, "CONFIG SET shutdown-timeout 60")?;
    for (primary, replica) in [(0, 1), (1, 0)] {
        nodes.wait_for_replica(primary, replica)?;
        wait_until("the replica has all keys", || {
            Ok(nodes.connect(replica)?.command("DBSIZE")? == Reply::Integer(40_000))
        })?;
        wait_until("the replica has the index", || {
            Ok(format!("{:?}", nodes.connect(replica)?.command("FT._LIST")?).contains("idx"))
        })?;
        // The rebuild that follows takes longer than a failover.
        nodes.ok(replica, "DEBUG RELOAD")?;
        nodes.wait_for_replica(primary, replica)?;
        if primary == 0 {
            nodes.ok(replica, "CLUSTER FAILOVER")?;
        } else {
            nodes.nodes[primary]
                .server
                .take()
                .context("it runs")?
                .terminate()?;
        }
        let builds = number(
            &mut nodes.connect(replica)?,
            "search",
            "search_builds_in_progress",
        )?;
        assert_eq!(builds, 0, "{}", nodes.log(replica));
        wait_until("the replica is promoted", || Ok(nodes.role(replica)? == "master"))?;
    }
    Ok(())
}

#[test]
fn flushslots_on_a_replica_leaves_the_slots_of_its_primary() -> Result<()> {
    let nodes = holdfast_tests::nodes::one_shard(0)?;
    nodes[0].text(&["FLUSHALL"])?;
    wait_until("the replica is empty", || {
        Ok(nodes[1].call(&["RANDOMKEY"])?.is_null())
    })?;
    assert_eq!(nodes[1].text(&["CLUSTER", "FLUSHSLOTS"])?, "OK");
    assert!(
        nodes[1]
            .text(&["CLUSTER", "INFO"])?
            .contains("cluster_slots_assigned:16384")
    );
    Ok(())
}
