//! Tests that a write survives host and link faults once a replica has acknowledged it. The faults are one-way and
//! two-way partitions, slow links, frozen and killed processes, and split brain. Also tests forced disconnects under
//! load.
//!
//! `REPLICATION_ROUNDS=20` repeats all scenarios 20 times.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use holdfast_tests::ask::info;
use holdfast_tests::client::Client;
use holdfast_tests::namespaces::Network;
use holdfast_tests::reply::Reply;
use holdfast_tests::resync::{Plan, run};
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;
use holdfast_tests::writer::{Ledger, Writer, direct};
use nix::sys::signal::Signal;

/// The host of the client that writes.
const CLIENT: usize = 2;

/// A primary and its replica, each on its own host.
struct Pair {
    network: Arc<Network>,
    nodes: [Server; 2],
    primary: usize,
    to: Arc<Mutex<SocketAddr>>,
}

fn start(network: &Network, host: usize) -> Result<Server> {
    let options = Options::new()
        .directive("repl-diskless-sync-delay", "0")
        .directive("repl-backlog-size", "64mb")
        .directive("repl-ping-replica-period", "1")
        // The shortest timeout that is reliable on a busy machine.
        .directive("repl-timeout", "6");
    network.host(host).start(Role::Subject, &options)
}

impl Pair {
    fn start() -> Result<Pair> {
        let network = Arc::new(Network::new(3)?);
        let nodes = [start(&network, 0)?, start(&network, 1)?];
        let to = Arc::new(Mutex::new(nodes[0].address()));
        let pair = Pair {
            network,
            nodes,
            primary: 0,
            to,
        };
        pair.follow(1)?;
        Ok(pair)
    }

    fn replica(&self) -> usize {
        1 - self.primary
    }

    /// Connects to a node from the same host, so that partitions do not affect the connection.
    fn client(&self, node: usize) -> Result<Client> {
        self.network.host(node).connect(self.nodes[node].address())
    }

    fn field(&self, node: usize, section: &str, field: &str) -> Result<String> {
        info(&mut self.client(node)?, section, field)
    }

    fn logs(&self) -> String {
        format!("{}\n---\n{}", self.nodes[0].log(), self.nodes[1].log())
    }

    fn follow(&self, node: usize) -> Result<()> {
        let primary = self.nodes[1 - node].address();
        let reply = self
            .client(node)?
            .command(&format!("REPLICAOF {} {}", primary.ip(), primary.port()))?;
        ensure!(!reply.is_error(), "{reply:?}");
        self.wait_for_link()
    }

    fn wait_for_link(&self) -> Result<()> {
        wait_until("the link is up", || {
            Ok(self.field(self.replica(), "replication", "master_link_status")? == "up")
        })
        .with_context(|| self.logs())
    }

    fn wait_for_loss(&self) -> Result<()> {
        wait_until("the link is down", || {
            Ok(self.field(self.replica(), "replication", "master_link_status")? == "down")
        })
        .with_context(|| self.logs())
    }

    fn wait_until_alone(&self) -> Result<()> {
        wait_until("the primary has no replica", || {
            Ok(self.field(self.primary, "replication", "connected_slaves")? == "0")
        })
        .with_context(|| self.logs())
    }

    fn heal(&self) -> Result<()> {
        self.network.heal_all();
        self.wait_for_link()
    }

    fn swap(&mut self) {
        self.primary = self.replica();
        *self.to.lock().unwrap_or_else(PoisonError::into_inner) = self.nodes[self.primary].address();
    }

    /// Swaps the roles with FAILOVER.
    fn fail_over(&mut self) -> Result<()> {
        let target = self.nodes[self.replica()].address();
        let mut client = self.client(self.primary)?;
        let command = format!("FAILOVER TO {} {} TIMEOUT 30000", target.ip(), target.port());
        wait_until("the replica may take over", || {
            Ok(!client.command(&command)?.is_error())
        })?;
        wait_until("the failover is over", || {
            let state = info(&mut client, "replication", "master_failover_state")?;
            Ok(state == "no-failover" && info(&mut client, "replication", "role")? == "slave")
        })
        .with_context(|| self.logs())?;
        self.swap();
        self.wait_for_link()
    }

    /// Promotes the replica, regardless of the old primary's state.
    fn promote(&mut self) -> Result<()> {
        let reply = self.client(self.replica())?.command("REPLICAOF NO ONE")?;
        ensure!(!reply.is_error(), "{reply:?}");
        self.swap();
        Ok(())
    }

    fn full_syncs(&self) -> Result<u64> {
        let count = |node| -> Result<u64> { Ok(self.field(node, "stats", "sync_full")?.parse()?) };
        Ok(count(0)? + count(1)?)
    }

    /// Checks that both servers have the same data and replication offset. Stop all writers before calling this.
    fn compare(&self) -> Result<()> {
        let (primary, replica) = (self.primary, self.replica());
        let offset = |node| self.field(node, "replication", "master_repl_offset");
        let digest = |node| self.client(node)?.command("DEBUG DIGEST");
        wait_until("both hold the same", || {
            let before = offset(primary)?;
            if before != offset(replica)? {
                return Ok(false);
            }
            let (p, r) = (digest(primary)?, digest(replica)?);
            let still = before == offset(primary)? && before == offset(replica)?;
            ensure!(p == r || !still, "at {before}: {p:?} {r:?}");
            Ok(p == r)
        })
        .with_context(|| self.logs())
    }
}

/// Starts a client that writes to the current primary, with WAIT 1.
fn start_writer(pair: &Pair) -> Writer {
    let (network, to) = (Arc::clone(&pair.network), Arc::clone(&pair.to));
    let connect = move || {
        let address = *to.lock().unwrap_or_else(PoisonError::into_inner);
        let mut client = network.host(CLIENT).connect(address)?;
        client.set_timeout(Duration::from_secs(3));
        Ok(client)
    };
    Writer::start(Ledger::new("n:").with_wait(), direct(connect))
}

fn cut_and_slow(pair: &mut Pair, writer: &Writer) -> Result<()> {
    let full = pair.full_syncs()?;
    let (primary, replica) = (pair.primary, pair.replica());
    pair.network.cut(primary, replica);
    pair.wait_for_loss()?;
    pair.heal()?;
    writer.wait_for(20)?;
    pair.network.cut_one_way(primary, replica);
    pair.wait_for_loss()?;
    pair.heal()?;
    writer.wait_for(20)?;
    // The replica can receive but not send.
    pair.network.cut_one_way(replica, primary);
    pair.wait_until_alone()?;
    pair.heal()?;
    writer.wait_for(20)?;
    pair.network.slow(replica, Duration::from_millis(40));
    writer.wait_for(20)?;
    pair.fail_over()?;
    writer.wait_for(20)?;
    pair.network.slow(replica, Duration::ZERO);
    pair.fail_over()?;
    writer.wait_for(20)?;
    pair.nodes[pair.replica()].signal(Signal::SIGSTOP)?;
    pair.wait_until_alone()?;
    pair.nodes[pair.replica()].signal(Signal::SIGCONT)?;
    pair.wait_for_link()?;
    writer.wait_for(20)?;
    ensure!(
        pair.full_syncs()? == full,
        "all of that is mended with what is missing:\n{}",
        pair.logs()
    );
    Ok(())
}

fn lose_the_primary(pair: &mut Pair, writer: &Writer) -> Result<()> {
    // Scenario: freeze the primary, promote the replica, and then let the old primary resume.
    let old = pair.primary;
    pair.nodes[old].signal(Signal::SIGSTOP)?;
    pair.promote()?;
    pair.nodes[old].signal(Signal::SIGCONT)?;
    pair.follow(old)?;
    writer.wait_for(20)?;
    // Create a split brain: promote the replica during a partition, while clients keep writing to the old primary.
    let old = pair.primary;
    pair.network.cut(0, 1);
    let alone = pair.client(pair.replica())?.command("REPLICAOF NO ONE")?;
    ensure!(!alone.is_error(), "{alone:?}");
    for n in 0..50 {
        pair.client(old)?.command(&format!("SET unheard:{n} {n}"))?;
    }
    pair.swap();
    pair.network.heal_all();
    pair.follow(old)?;
    writer.wait_for(20)?;
    // The primary is killed, and a new server starts on its host.
    let old = pair.primary;
    pair.nodes[old].signal(Signal::SIGKILL)?;
    pair.promote()?;
    pair.nodes[old] = start(&pair.network, old)?;
    pair.follow(old)?;
    writer.wait_for(20)
}

#[test]
#[ignore = "needs root"]
fn replicated_writes_survive_link_and_host_failures() -> Result<()> {
    let rounds = std::env::var("REPLICATION_ROUNDS").ok();
    let rounds: usize = rounds.map_or(Ok(1), |text| text.parse())?;
    let mut pair = Pair::start()?;
    let writer = start_writer(&pair);
    writer.wait_for(20)?;
    for _ in 0..rounds {
        cut_and_slow(&mut pair, &writer)?;
        lose_the_primary(&mut pair, &writer)?;
    }
    let ledger = writer.finish()?.ledger;
    ensure!(ledger.acknowledged() > 100, "{} writes", ledger.acknowledged());
    pair.compare()?;
    let mut client = pair.client(pair.primary)?;
    let anomalies = ledger.verify(|reads| client.pipeline(reads))?;
    ensure!(anomalies.is_empty(), "{anomalies:?}\n{}", pair.logs());
    // Writes that the old primary accepted during the partition are gone from both servers.
    assert_eq!(client.command("EXISTS unheard:0 unheard:49")?, Reply::Integer(0));
    Ok(())
}

/// Checks that a replica recovers from forced disconnects with partial resyncs only. For the long version of this test,
/// run `cargo run --release -p holdfast-tests --bin torture -- resync`.
#[test]
#[ignore = "needs redis-server"]
fn forced_disconnects_under_load_use_partial_resync() -> Result<()> {
    for (of, at) in [(Role::Subject, Role::Oracle), (Role::Oracle, Role::Subject)] {
        let report = run(Plan {
            of,
            at,
            keys: 2000,
            disconnects: 20,
            writers: 2,
            share: 0.2,
        })?;
        ensure!(report.full == 1 && report.partial >= 20, "{report:?}");
        ensure!(report.lags.len() == 100 && report.writes > 0, "{report:?}");
    }
    Ok(())
}
