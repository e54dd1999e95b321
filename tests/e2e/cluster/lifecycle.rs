//! Tests multi-node clusters: creating and changing them with redis-cli, manual failovers, killed primaries and loss of
//! the majority. Timeouts are long, so that a node on a busy machine is not declared dead.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use holdfast_tests::ask::{info, number};
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Formation, Node, Setup, redis_cli};
use holdfast_tests::ports::free_port;
use holdfast_tests::replication::assert_same;
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Server, copy_folder, tool};
use holdfast_tests::wait::{wait_for, wait_until};
use holdfast_tests::writer::{Ledger, UNTHROTTLED, Writer};

/// Starts `count` nodes that do not know each other.
fn start_apart(count: usize, failover_ms: u32) -> Result<Cluster> {
    let setup = Setup::nodes(count, Formation::Apart, &[]);
    Cluster::start(setup.directive("cluster-failover-time", &failover_ms.to_string()))
}

/// Starts a cluster in which the first node owns all slots and the second is its replica. The other nodes are empty.
fn start_shard(count: usize, failover_ms: u32, directives: &[(&str, &str)]) -> Result<Cluster> {
    let setup = Setup::one_shard(count - 2, directives);
    let nodes = Cluster::start(setup.directive("cluster-failover-time", &failover_ms.to_string()))?;
    if count > 2 {
        let voters = nodes[0].field("cluster_raft_voter_ids")?;
        let mut ids = [
            voters.split(',').collect(),
            Vec::from_iter(nodes.iter().map(Node::id)),
        ];
        ids.iter_mut().for_each(|ids| ids.sort_unstable());
        ensure!(ids[0] == ids[1], "the voters and the nodes differ: {ids:?}");
    }
    Ok(nodes)
}

fn role(node: &Node) -> Result<String> {
    info(&mut node.connect()?, "replication", "role")
}

/// Shuts a node down, and starts it with additional directives.
fn restart_with(nodes: &mut Cluster, node: usize, directives: &[(&str, &str)]) -> Result<()> {
    nodes.terminate(node)?;
    for (name, value) in directives {
        nodes.set_at_next_start(node, name, value);
    }
    nodes.restart_node(node)
}

fn wait_for_field(node: &Node, field: &str, text: &str) -> Result<()> {
    wait_until(&format!("{field} has {text}"), || {
        Ok(node.field(field)?.contains(text))
    })
    .with_context(|| node.log())
}

fn wait_for_in_sync(primary: &Node) -> Result<()> {
    wait_for_field(primary, "cluster_in_sync_replicas", "1")
}

/// Waits until `replica` has every write of `primary`, and is in sync.
fn wait_for_replica(primary: &Node, replica: &Node) -> Result<()> {
    wait_until("the replica is connected", || {
        let mut client = replica.connect()?;
        Ok(info(&mut client, "replication", "master_link_status").is_ok_and(|status| status == "up"))
    })
    .with_context(|| replica.log())?;
    wait_for_in_sync(primary)
}

/// A client that follows redirects and retries until the key's owner runs the command.
struct Follower {
    nodes: Vec<SocketAddr>,
    client: Option<Client>,
    next: usize,
}

impl Follower {
    fn new(nodes: &Cluster) -> Self {
        Self {
            nodes: nodes.addresses(),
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
fn a_planned_failover_under_load_loses_nothing() -> Result<()> {
    let nodes = start_shard(2, 10_000, &[])?;
    let writers = [0, 1].map(|number| {
        let mut client = Follower::new(&nodes);
        let ledger = Ledger::new(&format!("counter{number}:")).reusing(1);
        Writer::with_interval(UNTHROTTLED, ledger, move |write| {
            let words = Vec::from_iter(write.commands[0].iter().map(String::as_str));
            Ok(vec![client.call(&words)?])
        })
    });
    // Wait for the first writes, because a node with an empty replication log has no offset to resume from.
    writers.iter().try_for_each(|writer| writer.wait_for(1))?;
    for (from, to) in [(0, 1), (1, 0), (0, 1)] {
        wait_for_in_sync(&nodes[from])?;
        nodes[to].ok("CLUSTER FAILOVER")?;
        ensure!(role(&nodes[to])? == "master", "{}", nodes[to].log());
        wait_until("the other one follows", || {
            Ok(info(&mut nodes[from].connect()?, "replication", "master_link_status")? == "up")
        })?;
    }
    for writer in writers {
        // The client repeats a write until it gets a reply, and each write must still run exactly once.
        let written = writer.finish()?;
        written.ensure_all_answered(&[])?;
        nodes.verify_ledger(&written.ledger)?;
    }
    for node in 0..2 {
        let full = number(&mut nodes[node].connect()?, "stats", "sync_full")?;
        assert_eq!(
            full,
            u64::from(node == 0),
            "the histories go on from each other:\n{}\n{}",
            nodes[0].log(),
            nodes[1].log()
        );
    }
    let error = nodes[1].connect()?.command("CLUSTER FAILOVER")?;
    assert!(format!("{error:?}").contains("You should send CLUSTER FAILOVER to a replica"));
    Ok(())
}

#[test]
fn a_killed_primary_is_replaced_and_a_lost_majority_serves_nothing() -> Result<()> {
    let mut nodes = start_shard(3, 2_000, &[])?;
    let mut client = Follower::new(&nodes);
    let mut primary = nodes[0].connect()?;
    for number in 0..100 {
        let words = ["SET".to_owned(), format!("key:{number}"), number.to_string()];
        ensure!(primary.call(&words)?.text() == Some("OK"));
    }
    ensure!(primary.command("WAIT 1 60000")? == Reply::Integer(1));
    let old = nodes.id(0).to_owned();
    nodes.kill(0);
    ensure!(client.call(&["SET", "after", "1"])?.text() == Some("OK"));
    assert_eq!(role(&nodes[1])?, "master");
    for number in 0..100 {
        let found = client.call(&["GET", &format!("key:{number}")])?;
        assert_eq!(found.text(), Some(&number.to_string()[..]), "key:{number}");
    }
    nodes.restart_node(0)?;
    wait_until("the deposed one follows", || {
        let mut client = nodes[0].connect()?;
        Ok(info(&mut client, "replication", "role")? == "slave"
            && info(&mut client, "replication", "master_link_status")? == "up")
    })
    .with_context(|| nodes[0].log())?;
    assert_eq!(nodes[0].text(&["CLUSTER", "MYID"])?, old);
    wait_for_in_sync(&nodes[1])?;
    // Leave only one of the three voters.
    nodes.kill(0);
    nodes.kill(2);
    wait_until("it serves no more", || {
        // Retry on errors, because the server closes the connection without replying if the outcome of a write is
        // unknown.
        let reply = nodes[1].connect()?.command("SET a 1");
        Ok(reply.is_ok_and(|reply| format!("{reply:?}").contains("CLUSTERDOWN")))
    })?;
    assert_eq!(nodes[1].field("cluster_state")?, "fail");
    // Without a majority, no cluster-wide setting can be committed. The operator has to configure each node separately.
    nodes[1].ok("CONFIG SET cluster-allow-reads-when-down yes")?;
    assert_eq!(nodes[1].text(&["GET", "after"])?, "1");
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
    let mut nodes = start_shard(3, 10_000, &[])?;
    nodes[0].ok("SET a 1")?;
    nodes.terminate(0)?;
    assert_eq!(role(&nodes[1])?, "master", "{}", nodes[1].log());
    assert_eq!(nodes[1].text(&["GET", "a"])?, "1", "{}", nodes[1].log());
    let led = nodes[1].field("cluster_raft_leader")?;
    assert!(!led.is_empty(), "somebody leads");
    Ok(())
}

/// Stops and restarts the primary while clients write. The restarted node must become a replica of the new primary, and
/// resume from the offset saved in its own files.
fn run_restart(end: impl Fn(Server) -> Result<()>, files: &[(&str, &str)]) -> Result<()> {
    let mut nodes = start_shard(3, 2_000, &[])?;
    // The backlog must hold all writes that happen during the restart, even if the clients are very fast.
    nodes[1].ok("CONFIG SET repl-backlog-size 256mb")?;
    for (name, value) in files {
        nodes[0].ok(&format!("CONFIG SET {name} {value}"))?;
        nodes.set_at_next_start(0, name, value);
    }
    wait_until("the append-only file is begun", || {
        let mut client = nodes[0].connect()?;
        Ok(
            number(&mut client, "persistence", "aof_rewrite_in_progress")? == 0
                && number(&mut client, "persistence", "aof_rewrite_scheduled")? == 0,
        )
    })?;
    // Scenario: the `short:` keys expire while the node is down. The node finds them expired on restart, before it
    // learns that it is no longer the primary.
    let over = SystemTime::now() + Duration::from_secs(2);
    let over_ms = over.duration_since(UNIX_EPOCH)?.as_millis();
    let mut client = nodes[0].connect()?;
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
            end(nodes.take_server(0)?)?;
            wait_until("its replica has taken over", || Ok(role(&nodes[1])? == "master"))?;
            let before = number(&mut nodes[1].connect()?, "stats", "sync_partial_ok")?;
            wait_until("the time of some keys is over", || Ok(SystemTime::now() > over))?;
            nodes.restart_node(0)?;
            wait_until("the old primary follows", || {
                let mut client = nodes[0].connect()?;
                Ok(info(&mut client, "replication", "role")? == "slave"
                    && info(&mut client, "replication", "master_link_status")? == "up")
            })
            .with_context(|| nodes[0].log())?;
            Ok(before)
        };
        let done = restart();
        stop.store(true, Ordering::Relaxed);
        writes
            .join()
            .map_err(|_| anyhow::anyhow!("the writer panicked"))??;
        done
    })?;
    let mut stats = nodes[1].connect()?;
    let logs = || format!("{}\n{}", nodes[0].log(), nodes[1].log());
    assert_eq!(number(&mut stats, "stats", "sync_full")?, 0, "{}", logs());
    assert_eq!(
        number(&mut stats, "stats", "sync_partial_ok")?,
        before + 1,
        "{}",
        logs()
    );
    assert_same(nodes.server(1)?, nodes.server(0)?)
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
    let mut nodes = start_apart(3, 2_000)?;
    let addresses = [0, 1, 2].map(|node| nodes.address(node).to_string());
    let mut words = vec!["--cluster", "create"];
    words.extend(addresses.iter().map(String::as_str));
    redis_cli(&words)?;
    nodes[0].ok("CONFIG SET cluster-node-timeout 5000")?;
    nodes.kill(2);
    wait_until("the cluster is down", || {
        Ok(nodes[0].field("cluster_state")? == "fail")
    })
    .with_context(|| nodes[0].log())?;
    // This key is in a slot that has an owner.
    let reply = nodes[0].connect()?.command("SET bar 1")?;
    assert_eq!(reply, Reply::Error(b"CLUSTERDOWN The cluster is down".to_vec()));
    nodes[0].ok("CONFIG SET cluster-require-full-coverage no")?;
    wait_until("what is there is served", || {
        Ok(nodes[0].connect()?.command("SET bar 1")?.text() == Some("OK"))
    })?;
    nodes[0].ok("CONFIG SET cluster-require-full-coverage yes")?;
    nodes.restart_node(2)?;
    wait_until("the cluster is healthy", || {
        Ok(nodes[0].field("cluster_state")? == "ok")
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
                .find_map(|line| line.strip_circumfix("[info] ", " keys read"));
            keys += line.with_context(|| printed.to_string())?.parse::<usize>()?;
        }
    }
    Ok(keys)
}

#[test]
#[ignore = "needs redis-cli"]
fn redis_cli_makes_and_changes_a_cluster() -> Result<()> {
    const KEYS: usize = 200;
    let mut nodes = start_apart(3, 10_000)?;
    let first = nodes.address(0).to_string();
    let addresses = [0, 1, 2].map(|node| nodes.address(node).to_string());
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
    let [from, to] = [0, 1].map(|node| nodes.id(node).to_owned());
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
    let fourth = nodes.add_node(&[])?;
    redis_cli(&[
        "--cluster",
        "add-node",
        &nodes.address(fourth).to_string(),
        &first,
    ])?;
    redis_cli(&[
        "--cluster",
        "reshard",
        &first,
        "--cluster-from",
        &to,
        "--cluster-to",
        nodes.id(fourth),
        "--cluster-slots",
        "20",
        "--cluster-yes",
    ])?;
    has_all(&mut client)?;
    let replica = nodes.add_node(&[])?;
    let primary = nodes.id(fourth).to_owned();
    redis_cli(&[
        "--cluster",
        "add-node",
        &nodes.address(replica).to_string(),
        &first,
        "--cluster-slave",
        "--cluster-master-id",
        &primary,
    ])?;
    wait_for_in_sync(&nodes[fourth])?;
    let refused = redis_cli(&["--cluster", "del-node", &first, &primary]);
    ensure!(refused.is_err(), "a node with slots does not leave");
    redis_cli(&["--cluster", "del-node", &first, nodes.id(replica)])?;
    wait_until("it is alone, and has nothing", || {
        Ok(nodes[replica].field("cluster_known_nodes")? == "1"
            && nodes[replica].connect()?.command("DBSIZE")? == Reply::Integer(0))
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
    let nodes = start_apart(4, 2_000)?;
    let refused = |node: usize, words: &str, why: &str| -> Result<()> {
        let reply = nodes[node].connect()?.command(words)?;
        ensure!(
            reply.is_error() && format!("{reply:?}").contains(why),
            "{words}: {reply:?}"
        );
        Ok(())
    };
    nodes[0].ok(&nodes[0].meet_command())?;
    let nobody = format!("CLUSTER MEET 127.0.0.1 {} {}", free_port()?, free_port()?);
    refused(0, &nobody, "no answer")?;
    // Make both nodes claim slot 7.
    nodes[0].ok("CLUSTER ADDSLOTS 7")?;
    nodes[1].ok("CLUSTER ADDSLOTS 7 8")?;
    refused(1, &nodes[0].meet_command(), "Slot 7")?;
    nodes[1].ok("CLUSTER DELSLOTS 7")?;
    nodes[0].ok(&nodes[1].meet_command())?;
    nodes[2].ok(&nodes[3].meet_command())?;
    for node in 0..4 {
        wait_until("the two know each other", || {
            Ok(nodes[node].field("cluster_known_nodes")? == "2")
        })?;
    }
    refused(0, &nodes[2].meet_command(), "several nodes")?;
    let stranger = "0".repeat(40);
    refused(0, &format!("CLUSTER FORGET {stranger}"), "Unknown node")?;
    refused(
        0,
        &format!("CLUSTER FORGET {}", nodes.id(0)),
        "can't forget myself",
    )?;
    refused(
        0,
        &format!("CLUSTER REPLICATE {}", nodes.id(0)),
        "Can't replicate myself",
    )?;
    refused(0, &format!("CLUSTER REPLICATE {stranger}"), "Unknown node")?;
    Ok(())
}

#[test]
fn a_node_restored_from_an_old_copy_is_promoted_and_a_running_copy_is_refused() -> Result<()> {
    let mut nodes = start_shard(3, 2_000, &[])?;
    let (old, beside) = (nodes.data_dir(0).with_file_name("old"), nodes.data_dir(3));
    nodes.kill(1);
    copy_folder(&nodes.data_dir(1), &old)?;
    copy_folder(&nodes.data_dir(1), &beside)?;
    nodes.restart_node(1)?;
    restart_with(&mut nodes, 1, &[])?;
    wait_for_replica(&nodes[0], &nodes[1])?;

    let copy = nodes.add_node(&[])?;
    wait_for_field(&nodes[copy], "cluster_fail_reason", "started from a copy")?;
    wait_until("the copy logs why", || {
        Ok(nodes[copy].log().contains("started from a copy"))
    })?;
    ensure!(
        !nodes[copy].log().contains("Connecting to MASTER"),
        "{}",
        nodes[copy].log()
    );
    wait_for_field(&nodes[1], "cluster_state", "ok")?;
    nodes.kill(copy);

    nodes.kill(1);
    std::fs::remove_dir_all(nodes.data_dir(1))?;
    std::fs::rename(&old, nodes.data_dir(1))?;
    Follower::new(&nodes).call(&["SET", "a", "1"])?;
    nodes.restart_node(1)?;
    wait_for_replica(&nodes[0], &nodes[1])?;
    nodes.kill(0);
    assert_eq!(Follower::new(&nodes).call(&["GET", "a"])?.text(), Some("1"));
    assert_eq!(role(&nodes[1])?, "master");
    Ok(())
}

/// Level 2 is artificial. Only a debug build can claim it.
#[test]
fn a_rolling_upgrade_raises_the_feature_level_and_clients_lose_nothing_needs_debug() -> Result<()> {
    let directives = [("replica-lag-max", "5000")];
    let mut nodes = start_shard(3, 5_000, &directives)?;
    nodes[0].ok("FT.CREATE idx SCHEMA t TAG")?;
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
                ensure!(nodes[0].field("cluster_feature_level")? == "1");
                restart_with(&mut nodes, node, &[("cluster-feature-level", "2")])?;
                wait_for_replica(&nodes[primary], &nodes[replica])?;
                wait_for_field(&nodes[node], "cluster_state", "ok")?;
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
    wait_for_field(&nodes[1], "cluster_feature_level", "2")?;

    restart_with(&mut nodes, 2, &[("cluster-feature-level", "1")])?;
    wait_for_field(&nodes[2], "cluster_fail_reason", "supports only level 1")
}

#[test]
#[ignore = "slow"]
fn a_planned_failover_waits_for_the_search_indexes_of_the_replica() -> Result<()> {
    let mut nodes = start_shard(3, 5_000, &[])?;
    // On a busy machine, one script for all keys would run for so long that its primary is replaced.
    let fill = "for i = ARGV[1], ARGV[1] + 999 do redis.call('HSET', '{a}' .. i, 't', 'some words ' .. i) end return 'OK'";
    for first in (0..40_000).step_by(1000) {
        nodes[0].text(&["EVAL", fill, "1", "{a}", &first.to_string()])?;
    }
    nodes[0].ok("FT.CREATE idx SCHEMA t TEXT")?;
    nodes[1].ok("CONFIG SET cluster-manual-failover-timeout 60000")?;
    nodes[1].ok("CONFIG SET shutdown-timeout 60")?;
    for (primary, replica) in [(0, 1), (1, 0)] {
        wait_for_replica(&nodes[primary], &nodes[replica])?;
        wait_until("the replica has all keys", || {
            Ok(nodes[replica].connect()?.command("DBSIZE")? == Reply::Integer(40_000))
        })?;
        wait_until("the replica has the index", || {
            Ok(format!("{:?}", nodes[replica].connect()?.command("FT._LIST")?).contains("idx"))
        })?;
        // The rebuild that follows takes longer than a failover.
        nodes[replica].ok("DEBUG RELOAD")?;
        wait_for_replica(&nodes[primary], &nodes[replica])?;
        if primary == 0 {
            nodes[replica].ok("CLUSTER FAILOVER")?;
        } else {
            nodes.terminate(primary)?;
        }
        let builds = number(
            &mut nodes[replica].connect()?,
            "search",
            "search_builds_in_progress",
        )?;
        assert_eq!(builds, 0, "{}", nodes[replica].log());
        wait_until("the replica is promoted", || {
            Ok(role(&nodes[replica])? == "master")
        })?;
    }
    Ok(())
}

#[test]
fn flushslots_on_a_replica_leaves_the_slots_of_its_primary() -> Result<()> {
    let nodes = Cluster::one_shard(0)?;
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
