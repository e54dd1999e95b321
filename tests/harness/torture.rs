//! Repeatedly kills a server under load and restarts it on the same data. Acknowledged writes must survive, and
//! unacknowledged writes may survive. No write may be partially applied.
//!
//! Each writer has its own keys and runs a sequence of steps derived from the seed ([`model`]). After a restart, the
//! writer's keys must match the result of its first `n` steps ([`verify`]). `n` must be at least the number of durable
//! steps, and at most the number of steps sent.
//!
//! Transactions also transfer amounts between shared accounts. One client moves jobs between two lists while another
//! adds jobs ([`courier`]). Meanwhile, a further client triggers RDB saves and AOF rewrites.

pub mod courier;
pub mod model;
pub mod verify;
pub mod writer;

use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;

use crate::client::Client;
use crate::server::{Options, Role, Server};
use crate::wait::wait_until;
use courier::Courier;
use model::Model;
use writer::{End, Writer};

/// The persistence policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Policy {
    /// `appendfsync always`: nothing acknowledged is lost.
    Always,
    /// `appendfsync everysec`. In this test it is as safe as `always`, because only the process crashes, not the
    /// machine.
    Everysec,
    /// `appendfsync no`. In this test it is as safe as `always`, because only the process crashes, not the machine.
    No,
    /// Snapshots only. Writes after the last successful snapshot are lost, and the snapshot must reflect a single point
    /// in time.
    Snapshots,
}

/// The configuration of a crash test.
#[derive(Debug, Clone)]
pub struct Config {
    /// Random seed, which determines the steps and the kill times.
    pub seed: u64,
    /// Number of kills.
    pub rounds: u32,
    /// Number of writing clients.
    pub writers: usize,
    /// The persistence policy.
    pub policy: Policy,
    /// Encrypt the files with `encryption-key-file`.
    pub encrypted: bool,
    /// Start each round with the AOF off, and turn it on under load.
    pub convert: bool,
    /// Maximum duration of a round.
    pub longest: Duration,
    /// The server implementation to test.
    pub role: Role,
}

impl Config {
    /// Returns the short configuration used by the test suite.
    pub fn short(seed: u64, policy: Policy) -> Config {
        Config {
            seed,
            rounds: 4,
            writers: 4,
            policy,
            encrypted: false,
            convert: false,
            longest: Duration::from_millis(700),
            role: Role::Subject,
        }
    }
}

/// The results of a crash test.
#[derive(Debug, Default)]
pub struct Report {
    /// Number of times that the server was killed under load.
    pub killed: u32,
    /// Number of graceful shutdowns under load.
    pub ended: u32,
    /// Number of kills during startup, which includes loading.
    pub killed_early: u32,
    /// Number of kills during a rewrite, according to INFO just before the kill.
    pub in_rewrite: u32,
    /// Number of kills during a save, according to INFO just before the kill.
    pub in_save: u32,
    /// Number of saves and rewrites that succeeded under load.
    pub snapshots: u32,
    /// Number of acknowledged steps (commands, transactions or scripts).
    pub acknowledged: u64,
    /// Number of steps that survived a restart even though the client never received their replies.
    pub beyond: u64,
    /// Number of acknowledged steps that were lost. Such losses are allowed when the server uses only snapshots.
    pub lost: u64,
    /// Number of jobs moved between the two lists of the job queue.
    pub jobs: u64,
}

/// How the server is stopped at the end of a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    Kill,
    Terminate,
    Shutdown,
}

/// The range for how many of one writer's steps may be found after a restart. A step is one atomic write.
#[derive(Debug, Clone, Copy, Default)]
struct Bounds {
    least: u64,
    acknowledged: u64,
    most: u64,
}

/// Tracks which writes of the current round are known to be durable.
#[derive(Debug)]
struct Safe {
    /// For each writer, the number of its steps (atomic writes) that are on disk.
    steps: Vec<u64>,
    /// True if the AOF is enabled. The fsync policy then determines the durability of acknowledged writes.
    logged: bool,
}

struct Campaign {
    config: Config,
    rng: SmallRng,
    /// The directory that holds the `data` directory and, for encryption, the `keys` file.
    home: TempDir,
    models: Vec<Model>,
    bounds: Vec<Bounds>,
    courier: Courier,
    report: Report,
}

/// Runs a crash test in its own directory. Calls `progress` after each round.
///
/// # Errors
/// Fails if an acknowledged write is missing, a write is partially applied, or the server does not restart. The files
/// are then kept, and the error gives their location.
pub fn run(config: &Config, progress: impl Fn(u32, &Report)) -> Result<Report> {
    let home = tempfile::Builder::new().prefix("holdfast-torture-").tempdir()?;
    std::fs::create_dir(home.path().join("data"))?;
    std::fs::write(home.path().join("keys"), format!("1 {}\n", "5a".repeat(32)))?;
    let mut campaign = Campaign {
        rng: SmallRng::seed_from_u64(config.seed),
        home,
        models: vec![Model::default(); config.writers],
        bounds: vec![Bounds::default(); config.writers],
        courier: Courier::default(),
        report: Report::default(),
        config: config.clone(),
    };
    for round in 1..=config.rounds {
        if let Err(error) = campaign.round() {
            let kept = campaign.home.keep();
            return Err(error).with_context(|| {
                format!(
                    "{config:?}\nround {round}, {:?}; the files are in {}",
                    campaign.report,
                    kept.display()
                )
            });
        }
        progress(round, &campaign.report);
    }
    campaign.start()?; // verifies the state after the last kill
    Ok(campaign.report)
}

impl Campaign {
    fn round(&mut self) -> Result<()> {
        let server = self.start()?;
        if self.config.convert {
            // Save a snapshot first, because the AOF files become stale once the AOF is turned off.
            let mut client = server.connect()?;
            for line in ["SAVE", "CONFIG SET appendonly no"] {
                let reply = client.command(line)?;
                ensure!(!reply.is_error(), "{line}: {reply:?}");
            }
        }
        let began: Vec<u64> = self.models.iter().map(|m| m.steps).collect();
        let writers: Vec<Writer> = began
            .iter()
            .enumerate()
            .map(|(i, n)| Writer::new(i, *n))
            .collect();
        let round = Round {
            seed: self.rng.random(),
            config: &self.config,
            address: server.address(),
            stop: AtomicBool::new(false),
            writers: &writers,
            safe: Mutex::new(Safe {
                steps: began.clone(),
                logged: self.config.policy != Policy::Snapshots && !self.config.convert,
            }),
        };
        let pause_duration = self
            .rng
            .random_range(Duration::from_millis(50)..self.config.longest);
        let ending = match self.rng.random_range(0..6) {
            0 if !self.config.convert => Ending::Terminate,
            1 if !self.config.convert => Ending::Shutdown,
            _ => Ending::Kill,
        };
        let report = &mut self.report;
        let courier = &self.courier;
        let (ends, queue_progress) = std::thread::scope(|scope| -> Result<_> {
            let round = &round;
            let threads: Vec<_> = writers
                .iter()
                .map(|writer| scope.spawn(|| writer.run(round.config.seed, round.address, &round.stop)))
                .collect();
            let courier = scope.spawn(|| courier.run(round.address, &round.stop));
            let disturber = scope.spawn(|| round.disturb());
            // This sleep only randomizes the moment of the kill. It does not wait for a condition.
            std::thread::sleep(pause_duration);
            if let Ok(info) = server.connect().and_then(|mut c| c.command("INFO persistence")) {
                let has = |field: &str| info.text().is_some_and(|t| t.contains(field));
                report.in_rewrite += u32::from(has("aof_rewrite_in_progress:1"));
                report.in_save += u32::from(has("rdb_bgsave_in_progress:1"));
            }
            let ended = end(server, ending);
            round.stop.store(true, Ordering::SeqCst);
            let ends: Vec<End> = threads
                .into_iter()
                .map(|t| t.join().expect("no writer panics"))
                .collect();
            let queue_progress = courier.join().expect("the courier does not panic");
            report.snapshots += disturber.join().expect("the disturber does not panic")?;
            ended?;
            Ok((ends, queue_progress))
        })?;
        match ending {
            Ending::Kill => self.report.killed += 1,
            Ending::Terminate | Ending::Shutdown => self.report.ended += 1,
        }
        let safe = round.safe.into_inner().expect("the lock is not poisoned");
        let keeps_all = match (self.config.policy, ending) {
            (Policy::Always | Policy::Everysec | Policy::No, Ending::Kill) => safe.logged,
            (Policy::Snapshots, Ending::Kill) => false,
            // A clean shutdown loses nothing. Even without an AOF, the server saves a snapshot because a save point is
            // configured.
            (_, Ending::Terminate | Ending::Shutdown) => true,
        };
        for (writer, end) in writers.iter().zip(&ends) {
            if let Some(refused) = &end.refused {
                anyhow::bail!("{refused}");
            }
            let acknowledged = writer.acknowledged.load(Ordering::SeqCst);
            let least = if keeps_all { acknowledged } else { 0 };
            self.report.acknowledged += acknowledged - began[writer.index];
            self.bounds[writer.index] = Bounds {
                least: least.max(safe.steps[writer.index]),
                acknowledged,
                most: writer.sent.load(Ordering::SeqCst),
            };
        }
        self.courier.expect(queue_progress, keeps_all);
        Ok(())
    }

    /// Starts the server and verifies its data. To simulate crashes during loading, up to two earlier starts are killed
    /// after a few milliseconds.
    fn start(&mut self) -> Result<Server> {
        for _ in 0..self.rng.random_range(0..3) {
            let server = Server::launch(self.config.role, &self.options())?;
            std::thread::sleep(self.rng.random_range(Duration::ZERO..Duration::from_millis(80)));
            server.kill()?;
            self.report.killed_early += 1;
        }
        let server = Server::start(self.config.role, &self.options())?;
        let mut client = server.connect()?;
        for (writer, (model, bounds)) in self.models.iter_mut().zip(&self.bounds).enumerate() {
            let (least, most) = (bounds.least, bounds.most);
            verify::advance(&mut client, self.config.seed, writer, model, least, most)
                .with_context(|| format!("{bounds:?}; the log:\n{}", server.log()))?;
            self.report.beyond += model.steps.saturating_sub(bounds.acknowledged);
            self.report.lost += bounds.acknowledged.saturating_sub(model.steps);
        }
        verify::accounts(&mut client, &self.models)?;
        self.report.jobs = self.courier.verify(&mut client)?;
        Ok(server)
    }

    fn options(&self) -> Options {
        let options = Options::new().dir(&self.home.path().join("data")).threads(3);
        let options = match self.config.policy {
            Policy::Snapshots => options.directive("save", "3600 1"),
            Policy::Always => options
                .directive("appendonly", "yes")
                .directive("appendfsync", "always"),
            Policy::Everysec => options
                .directive("appendonly", "yes")
                .directive("appendfsync", "everysec"),
            Policy::No => options
                .directive("appendonly", "yes")
                .directive("appendfsync", "no"),
        };
        // Use a small threshold so that automatic rewrites also occur.
        let options = options
            .directive("auto-aof-rewrite-percentage", "100")
            .directive("auto-aof-rewrite-min-size", "4mb");
        if self.config.encrypted {
            options.directive(
                "encryption-key-file",
                &self.home.path().join("keys").to_string_lossy(),
            )
        } else {
            options
        }
    }
}

struct Round<'a> {
    seed: u64,
    config: &'a Config,
    address: SocketAddr,
    stop: AtomicBool,
    writers: &'a [Writer],
    safe: Mutex<Safe>,
}

impl Round<'_> {
    /// Triggers saves and rewrites until the round ends. Returns the number that succeeded.
    fn disturb(&self) -> Result<u32> {
        let mut ended = 0;
        match self.save_and_rewrite(&mut ended) {
            Err(error) if !self.stop.load(Ordering::SeqCst) && !self.is_gone() => Err(error),
            _ => Ok(ended),
        }
    }

    fn is_gone(&self) -> bool {
        let answer = Client::connect(self.address).and_then(|mut c| c.command("PING"));
        answer.is_err()
    }

    fn save_and_rewrite(&self, ended: &mut u32) -> Result<()> {
        let mut rng = SmallRng::seed_from_u64(self.seed);
        let mut client = Client::connect(self.address)?;
        std::thread::sleep(rng.random_range(Duration::ZERO..self.config.longest / 4));
        if self.config.convert {
            let reply = client.command("CONFIG SET appendonly yes")?;
            ensure!(!reply.is_error(), "{reply:?}");
            self.wait_for_snapshot(&mut client)?;
            self.safe.lock().expect("the lock is not poisoned").logged = true;
            *ended += 1;
        }
        while !self.stop.load(Ordering::SeqCst) {
            let before: Vec<u64> = self
                .writers
                .iter()
                .map(|w| w.acknowledged.load(Ordering::SeqCst))
                .collect();
            let saves = self.config.policy == Policy::Snapshots || rng.random_bool(0.4);
            let reply = client.command(if saves { "BGSAVE" } else { "BGREWRITEAOF" })?;
            // An error reply is acceptable, because an automatic AOF rewrite may already be running.
            if !reply.is_error() {
                self.wait_for_snapshot(&mut client)?;
                *ended += 1;
                if self.config.policy == Policy::Snapshots {
                    self.safe.lock().expect("the lock is not poisoned").steps = before;
                }
            }
            std::thread::sleep(rng.random_range(Duration::ZERO..Duration::from_millis(100)));
        }
        Ok(())
    }

    /// Waits until no save or rewrite is running or scheduled.
    fn wait_for_snapshot(&self, client: &mut Client) -> Result<()> {
        wait_until("nothing is saved or rewritten", || {
            let info = client.command("INFO persistence")?;
            let text = info.text().context("INFO answers text")?;
            let bad = text.lines().find(|l| l.ends_with("_status:err"));
            ensure!(bad.is_none(), "{bad:?}");
            let runs = [
                "rdb_bgsave_in_progress",
                "aof_rewrite_in_progress",
                "aof_rewrite_scheduled",
            ];
            Ok(!runs.iter().any(|field| text.contains(&format!("{field}:1"))))
        })
    }
}

fn end(server: Server, ending: Ending) -> Result<()> {
    match ending {
        Ending::Kill => server.kill(),
        Ending::Terminate => server.terminate(),
        Ending::Shutdown => {
            let mut client = server.connect()?;
            client.send(&["SHUTDOWN"])?;
            server.wait_for_end()
        }
    }
}
