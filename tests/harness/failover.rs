//! Planned failovers under load. Two servers repeatedly swap roles with FAILOVER while clients write numbered keys to
//! the current primary. Every acknowledged write must survive, and each client records how long it stalled.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::ask::{info, number};
use crate::client::Client;
use crate::replication::{assert_same, follow, wait_for_link};
use crate::reply::Reply;
use crate::server::{Options, Role, Server};
use crate::wait::{time_until, wait_until};
use crate::writer::{Ack, Ledger, UNTHROTTLED, Writer};

/// Number of writes per client between two failovers.
const WRITES_BETWEEN_FAILOVERS: usize = 200;

/// The parameters of a run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// The server implementation to run as both primary and replica.
    pub role: Role,
    /// Number of failovers.
    pub failovers: usize,
    /// Number of writing clients. Each sends one write at a time.
    pub writers: usize,
    /// Number of preloaded keys.
    pub keys: usize,
}

/// The results of a run.
#[derive(Debug, Default)]
pub struct Report {
    /// How long clients could not write, with one entry per client and failover. Each entry is the longest time between
    /// two acknowledged writes of that client.
    pub pauses: Vec<Duration>,
    /// Time from each FAILOVER until the target reports that it is the primary.
    pub took: Vec<Duration>,
    /// Acknowledged writes.
    pub acked: usize,
    /// Descriptions of the writes that were lost or applied twice.
    pub lost: Vec<String>,
    /// Total number of full syncs on the two servers. Ideally 1, because a failover should not need a full sync.
    pub full_syncs: u64,
    /// How long the clients were writing.
    pub time: Duration,
}

impl Report {
    /// Merges in the results of another run.
    pub fn add(&mut self, other: Report) {
        self.pauses.extend(other.pauses);
        self.took.extend(other.took);
        self.acked += other.acked;
        self.lost.extend(other.lost);
        self.full_syncs += other.full_syncs;
        self.time += other.time;
    }
}

/// Returns the median and maximum of `times`, or zeros if it is empty.
pub fn median_and_worst(times: &[Duration]) -> (Duration, Duration) {
    let mut times = times.to_vec();
    times.sort_unstable();
    let middle = times.get(times.len() / 2).copied().unwrap_or_default();
    (middle, times.last().copied().unwrap_or_default())
}

/// Runs the plan.
///
/// # Errors
/// Fails if the servers do not start, a failover does not complete, or the servers end up with different data.
pub fn campaign(plan: Plan) -> Result<Report> {
    let options = Options::new()
        .directive("repl-diskless-sync-delay", "0")
        .directive("repl-backlog-size", "64mb");
    let nodes = [
        Server::start(plan.role, &options)?,
        Server::start(plan.role, &options)?,
    ];
    let filled = nodes[0]
        .connect()?
        .command(&format!("DEBUG POPULATE {} old 32", plan.keys))?;
    ensure!(!filled.is_error(), "{filled:?}");
    follow(&nodes[1], nodes[0].address())?;
    wait_for_link(&nodes[1])?;
    let addresses = [nodes[0].address(), nodes[1].address()];
    let writers: Vec<Writer> = (0..plan.writers)
        .map(|number| start_writer(number, addresses))
        .collect::<Result<_>>()?;
    let wait_for_writes = || {
        writers
            .iter()
            .try_for_each(|writer| writer.wait_for(WRITES_BETWEEN_FAILOVERS))
    };
    let mut starts = Vec::new();
    let began = Instant::now();
    let mut report = Report::default();
    for round in 0..plan.failovers {
        wait_for_writes()?;
        let (old, new) = (&nodes[round % 2], &nodes[1 - round % 2]);
        starts.push(Instant::now());
        report.took.push(fail_over(old, new)?);
        wait_for_link(old)?;
    }
    wait_for_writes()?;
    report.time = began.elapsed();
    let (primary, replica) = (&nodes[plan.failovers % 2], &nodes[1 - plan.failovers % 2]);
    let mut client = primary.connect()?;
    for written in Vec::from_iter(writers.into_iter().map(Writer::finish)) {
        let written = written?;
        written.ensure_all_answered(&["READONLY"])?;
        report.acked += written.ledger.acknowledged();
        report.pauses.extend(longest_pauses(&written.acks, &starts));
        report
            .lost
            .extend(written.ledger.verify(|reads| client.pipeline(reads))?);
    }
    assert_same(primary, replica)?;
    for node in &nodes {
        report.full_syncs += number(&mut node.connect()?, "stats", "sync_full")?;
    }
    Ok(report)
}

/// Fails over from `old` to `new` and waits until both report their new roles. Returns the time taken.
///
/// # Errors
/// Fails if the failover does not complete. The error includes the logs.
pub fn fail_over(old: &Server, new: &Server) -> Result<Duration> {
    let (mut of, mut to) = (old.connect()?, new.connect()?);
    let command = format!("FAILOVER TO 127.0.0.1 {} TIMEOUT 30000", new.address().port());
    let mut began = Instant::now();
    wait_until("the replica may take over", || {
        began = Instant::now();
        // Retry, because the primary rejects FAILOVER until the target replica has completed its handshake.
        Ok(of.command(&command)? == Reply::ok())
    })?;
    time_until("the replica takes over", || {
        Ok(info(&mut to, "replication", "role")? == "master")
    })
    .with_context(|| format!("{}\n{}", old.log(), new.log()))?;
    let took = began.elapsed();
    wait_until("the failover is over", || {
        Ok(info(&mut of, "replication", "master_failover_state")? == "no-failover")
    })?;
    let role = info(&mut of, "replication", "role")?;
    ensure!(role == "slave", "the old primary is a {role}:\n{}", old.log());
    Ok(took)
}

/// Starts a writer that switches to the other server after each error. It keeps both connections open, so that its
/// pauses do not include the time to connect.
fn start_writer(number: usize, nodes: [SocketAddr; 2]) -> Result<Writer> {
    let mut clients = [Client::connect(nodes[0])?, Client::connect(nodes[1])?];
    let ledger = Ledger::new(&format!("w{number}:"));
    Ok(Writer::with_interval(UNTHROTTLED, ledger, move |write| {
        let replies = clients[0].pipeline(&write.commands)?;
        if replies[0].is_error() {
            clients.reverse();
        }
        Ok(replies)
    }))
}

/// Returns the longest time between two acknowledgements for each failover. `starts` has the failovers' start times.
fn longest_pauses(acks: &[Ack], starts: &[Instant]) -> Vec<Duration> {
    let mut pauses = vec![Duration::ZERO; starts.len()];
    for pair in acks.windows(2) {
        if let Some(round) = starts.iter().rposition(|start| *start <= pair[1].received) {
            pauses[round] = pauses[round].max(pair[1].received - pair[0].received);
        }
    }
    pauses
}
