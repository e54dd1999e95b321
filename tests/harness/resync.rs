//! Repeatedly disconnects a replica while clients write to keys of all data types. The replica must resume with a
//! partial resync each time and end up with the primary's data. Replication lag is measured between disconnects.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::ask::{info, number};
use crate::client::Client;
use crate::datasets::send;
use crate::replication::{assert_same, follow, wait_for_link};
use crate::reply::Reply;
use crate::server::{Options, Role, Server};
use crate::wait::{time_until, wait_until};

/// Number of commands per pipeline.
const BATCH_COMMANDS: usize = 64;
/// How long the clients write at full speed to find their maximum write rate.
const CALIBRATION_TIME: Duration = Duration::from_secs(3);
/// How far a client may fall behind its write schedule and still catch up. Writes that are later than this are skipped,
/// so that a stall does not cause a long burst.
const MAX_CATCH_UP_TIME: Duration = Duration::from_millis(200);
/// Number of lag samples between two disconnects.
const LAG_SAMPLES: u64 = 5;

/// The parameters of a run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// The server implementation that runs as the primary.
    pub of: Role,
    /// The server implementation that runs as the replica.
    pub at: Role,
    /// Number of keys in the data set.
    pub keys: u64,
    /// Number of disconnects.
    pub disconnects: u64,
    /// Number of clients that send pipelined writes.
    pub writers: u64,
    /// How fast the clients write. 1.0 is the maximum rate, measured without a replica. Use a lower value, because the
    /// replica shares the CPU cores and could never catch up at that rate.
    pub share: f64,
}

/// The results of a run that ended with equal data on both servers.
#[derive(Debug)]
pub struct Report {
    /// Number of partial resyncs.
    pub partial: u64,
    /// Number of full syncs. Ideally 1, because each reconnect should use a partial resync.
    pub full: u64,
    /// Time from the first REPLICAOF until the link was up.
    pub first_sync: Duration,
    /// The clients' maximum rate, in writes per second. Measured without a replica.
    pub most: f64,
    /// Number of writes that the clients made during the run.
    pub writes: u64,
    /// How long the clients were writing.
    pub time: Duration,
    /// Replication lag samples. Each is the time from the primary's reply until the write is visible on the replica.
    pub lags: Vec<Duration>,
}

/// Runs the plan.
///
/// # Errors
/// Fails if the replica does not reconnect or ends up with different data.
pub fn run(plan: Plan) -> Result<Report> {
    let options = Options::new()
        .directive("repl-backlog-size", "1gb")
        .directive("client-output-buffer-limit", "replica 0 0 0")
        .directive("repl-diskless-sync-delay", "0");
    let primary = Server::start(plan.of, &options)?;
    let replica = Server::start(plan.at, &options)?;
    let mut client = primary.connect()?;
    for begin in (0..plan.keys).step_by(BATCH_COMMANDS) {
        let commands: Vec<_> = (begin..plan.keys.min(begin + BATCH_COMMANDS as u64))
            .map(|n| command(n, n))
            .collect();
        send(&mut client, &commands)?;
    }
    let load = Load {
        address: primary.address(),
        keys: plan.keys,
        stop: AtomicBool::new(false),
        writes: AtomicU64::new(0),
    };
    let most = load.most(plan.writers)?;
    let mut report = Report {
        partial: 0,
        full: 0,
        first_sync: Duration::ZERO,
        most,
        writes: 0,
        time: Duration::ZERO,
        lags: Vec::new(),
    };
    let began = Instant::now();
    load.during(plan.writers, Some(most * plan.share), || {
        under_load(&plan, &primary, &replica, &mut report)
    })?;
    report.time = began.elapsed();
    report.writes = load.writes.into_inner();
    assert_same(&primary, &replica)?;
    let size = |server: &Server| server.connect()?.command("DBSIZE");
    let keys = size(&primary)?;
    ensure!(keys == size(&replica)? && keys != Reply::Integer(0), "{keys:?}");
    report.partial = count(&mut client, "sync_partial_ok")?;
    report.full = count(&mut client, "sync_full")?;
    Ok(report)
}

/// Clients that write.
struct Load {
    address: SocketAddr,
    keys: u64,
    stop: AtomicBool,
    writes: AtomicU64,
}

impl Load {
    /// Measures the unthrottled rate, in writes per second.
    fn most(&self, writers: u64) -> Result<f64> {
        let began = Instant::now();
        self.during(writers, None, || {
            std::thread::sleep(CALIBRATION_TIME);
            Ok(())
        })?;
        Ok(self.writes.swap(0, Ordering::Relaxed) as f64 / began.elapsed().as_secs_f64())
    }

    /// Runs `work` while the clients send at most `per_second` writes per second.
    fn during(&self, writers: u64, per_second: Option<f64>, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let pause =
            per_second.map(|all| Duration::from_secs_f64((BATCH_COMMANDS as u64 * writers) as f64 / all));
        self.stop.store(false, Ordering::Relaxed);
        std::thread::scope(|scope| {
            let threads: Vec<_> = (0..writers)
                .map(|writer| scope.spawn(move || self.write(writer, pause)))
                .collect();
            let done = work();
            self.stop.store(true, Ordering::Relaxed);
            for thread in threads {
                thread.join().ok().context("a client panicked")??;
            }
            done
        })
    }

    /// Runs one client. `pause` is the interval between the starts of consecutive pipelines.
    fn write(&self, writer: u64, pause: Option<Duration>) -> Result<()> {
        let mut client = Client::connect(self.address)?;
        let mut rng = StdRng::seed_from_u64(writer);
        let mut due = Instant::now();
        while !self.stop.load(Ordering::Relaxed) {
            let commands: Vec<_> = (0..BATCH_COMMANDS)
                .map(|_| command(rng.random_range(0..self.keys), rng.random()))
                .collect();
            send(&mut client, &commands)?;
            self.writes.fetch_add(BATCH_COMMANDS as u64, Ordering::Relaxed);
            if let Some(pause) = pause {
                // After a stall, send batches without pausing until the writer is back on schedule. Make up for at most
                // `MAX_CATCH_UP_TIME`, to keep that burst short.
                due = (due + pause).max(Instant::now().checked_sub(MAX_CATCH_UP_TIME).unwrap_or(due));
                std::thread::sleep(due.saturating_duration_since(Instant::now()));
            }
        }
        Ok(())
    }
}

fn under_load(plan: &Plan, primary: &Server, replica: &Server, report: &mut Report) -> Result<()> {
    let began = Instant::now();
    follow(replica, primary.address())?;
    wait_for_link(replica)?;
    report.first_sync = began.elapsed();
    let (mut of, mut at) = (primary.connect()?, replica.connect()?);
    for n in 1..=plan.disconnects {
        for sample in 0..LAG_SAMPLES {
            report.lags.push(lag(&mut of, &mut at, n * LAG_SAMPLES + sample)?);
        }
        let killed = of.command("CLIENT KILL TYPE replica")?;
        ensure!(killed == Reply::Integer(1), "{killed:?} connections were ended");
        wait_until("the replica is back", || {
            let back = count(&mut of, "sync_partial_ok")? + count(&mut of, "sync_full")?;
            Ok(back > n && info(&mut at, "replication", "master_link_status")? == "up")
        })?;
    }
    Ok(())
}

/// Writes a key and measures the time from the primary's reply until the write is visible on the replica.
fn lag(of: &mut Client, at: &mut Client, n: u64) -> Result<Duration> {
    let value = n.to_string();
    of.command(&format!("SET lag {value}"))?;
    time_until("the replica shows it", || {
        Ok(at.command("GET lag")? == Reply::Bulk(value.clone().into_bytes()))
    })
}

fn count(client: &mut Client, field: &str) -> Result<u64> {
    number(client, "stats", field)
}

/// Builds a write command. The key number determines the data type.
fn command(key: u64, n: u64) -> Vec<String> {
    let small = n % 10;
    let line = match key % 8 {
        0 => format!("SET string:{key} {n}:{key}"),
        1 => format!("SET expires:{key} {n} EX 1000000"),
        2 => format!("INCRBY number:{key} {small}"),
        3 => format!("LPUSH list:{key} {n} {key}"),
        4 => format!("SADD set:{key} {small} {n}"),
        5 => format!("ZADD zset:{key} {small} member{small} {key} other"),
        6 => format!("HSET hash:{key} field{small} {n} other {key}"),
        _ => format!("XADD stream:{key} MAXLEN 5 * field {n}"),
    };
    line.split(' ').map(str::to_owned).collect()
}
