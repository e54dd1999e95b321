//! Sends random command streams to the subject (the server under test) and the oracle (Redis, Valkey or a single
//! Holdfast), and compares every reply.
//!
//! [`stream`] generates the commands for a seed, using [`pool`] and [`families`]. [`driver`] sends them to both servers
//! in batches and compares the results using [`replies`], [`chance`] and `state`. [`explained`] lists the intentional
//! differences, and [`examples`] shows that each of them exists. [`minimise`] shortens a stream that causes any other
//! difference.

pub mod chance;
mod counters;
pub mod driver;
mod events;
pub mod examples;
pub mod explained;
pub mod families;
mod judge;
pub mod minimise;
pub mod oracle;
pub mod pool;
pub mod recording;
pub mod replies;
mod side;
pub mod situation;
mod state;
pub mod stream;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::cluster::{Cluster, Setup};
use crate::server::{Options, Role, Server};
use crate::words::join_short;
use driver::{Difference, Driver, Tally};
use families::Family;
use oracle::Oracle;
use side::Side;
use situation::Situation;
use stream::{Stream, Unit};

/// The configuration of one run.
#[derive(Debug, Clone)]
pub struct Config {
    /// The stream's seed.
    pub seed: u64,
    /// How many commands to compare.
    pub commands: u64,
    /// The families to draw from; empty means all.
    pub families: Vec<Family>,
    /// Number of commands between comparisons of the two servers' data. The data is also compared at the end.
    pub state_every: u64,
    /// INFO's counters are compared only during this many commands, because that takes most of the time.
    pub counted_commands: u64,
    /// Time limit for shortening a command sequence that causes a difference.
    pub minimise: Duration,
    /// If true, the run does not stop at the first difference. It groups the differences by kind, and does not shorten
    /// the command sequences that caused them.
    pub keep_going: bool,
    /// Number of workers in the server under test.
    pub threads: usize,
    /// The server to compare with.
    pub against: Oracle,
    /// Number of shards of the server under test, if it is compared with a single Holdfast.
    pub shards: usize,
    /// The state of the servers.
    pub situation: Situation,
    /// Also compare keyspace events.
    pub events: bool,
    /// A directive for a self-test of the comparison. The self-test runs two reference servers and gives the directive
    /// to only one of them. The comparison must then find differences.
    pub planted: Option<(String, String)>,
}

impl Config {
    /// Creates a configuration that uses all families and stops at the first difference.
    pub fn new(against: Oracle, seed: u64, commands: u64) -> Config {
        Config {
            seed,
            commands,
            families: Vec::new(),
            state_every: 1000,
            counted_commands: if against.has_equal_counters() { 3000 } else { 0 },
            minimise: Duration::from_secs(60),
            keep_going: false,
            threads: 2,
            against,
            shards: 1,
            situation: Situation::Primary,
            events: against != Oracle::Redis7,
            planted: None,
        }
    }
}

/// The two servers of a run.
pub struct Servers {
    subject: Subject,
    oracle: Server,
    /// The replication partners of the subject and the oracle.
    partners: [Option<Server>; 2],
}

/// The server under test.
enum Subject {
    Single(Server),
    /// A primary and a replica that forwards to it, or several primaries.
    Forwarding(Box<Cluster>),
}

impl Subject {
    fn connect(&self) -> Result<Side<'_>> {
        match self {
            Self::Single(server) => Side::new(server, server.address()),
            Self::Forwarding(cluster) => {
                let mut side = Side::new(cluster.server(1)?, cluster.standalone_address(1))?;
                if let primaries @ [_, _, ..] = &cluster.primaries()[..] {
                    let connect = |node: &usize| cluster.server(*node)?.connect();
                    side.shards = primaries.iter().map(connect).collect::<Result<_>>()?;
                }
                Ok(side)
            }
        }
    }
}

impl Servers {
    fn start(config: &Config) -> Result<Servers> {
        // Raise `hz` so that blocking commands time out promptly. Redis checks their timeouts only `hz` times per second.
        let options = Options::new().threads(config.threads).directive("hz", "500");
        // Redis 7.0 has no listpack sets.
        let options = match config.against {
            Oracle::Redis7 => options.encodings_of_redis(),
            Oracle::Redis8 | Oracle::Valkey9 | Oracle::Holdfast => options,
        };
        let situation = config.situation;
        let oracle = situation.start(config.against.role(), options.clone())?;
        let partners = [
            situation.start_partner(Role::Subject, &options)?,
            situation.start_partner(config.against.role(), &options)?,
        ];
        let subject = match &config.planted {
            None if config.against == Oracle::Holdfast => {
                ensure!(
                    situation == Situation::Primary,
                    "a cluster has no situation {situation:?}"
                );
                let setup = Setup::standalone(config.shards, usize::from(config.shards == 1))
                    .directive("threads", &config.threads.to_string());
                Subject::Forwarding(Box::new(Cluster::start(setup)?))
            }
            None => Subject::Single(situation.start(Role::Subject, options)?),
            Some((name, value)) => {
                Subject::Single(situation.start(config.against.role(), options.directive(name, value))?)
            }
        };
        Ok(Servers {
            subject,
            oracle,
            partners,
        })
    }
}

/// The results of a run.
#[derive(Debug, Default)]
pub struct Report {
    /// Commands compared.
    pub commands: u64,
    /// A formatted table of the intentional differences and how often each occurred.
    pub explained: String,
    /// For each command: how often it was compared, and how many of the replies were errors.
    pub coverage: BTreeMap<String, (u64, u64)>,
    /// Maps each kind of difference to its description and its count. The description includes the commands that cause
    /// the difference.
    pub differences: BTreeMap<String, (String, u64)>,
}

/// Generates the command stream for the configured seed and runs it against both servers.
///
/// With `config.keep_going`, both servers are flushed after a difference that may affect the data.
///
/// # Errors
/// Fails if a server does not start or a connection breaks.
pub fn run(config: &Config) -> Result<Report> {
    let servers = Servers::start(config)?;
    let mut stream = Stream::new(config.seed, &config.families, config.against);
    let mut tally = Tally::default();
    let mut commands = 0;
    while commands < config.commands && (config.keep_going || tally.differences.is_empty()) {
        let mut units = Vec::new();
        let (difference, compared) =
            run_until_difference(config, &mut stream, &mut units, commands, &mut tally, &servers)?;
        commands += compared;
        let Some(mut difference) = difference else { break };
        difference.text = explain(config, units, &difference, &servers)?;
        tally.add(difference);
    }
    Ok(Report {
        commands,
        explained: tally.usage.to_text(config.against),
        coverage: tally.coverage,
        differences: tally.differences,
    })
}

fn run_until_difference(
    config: &Config,
    stream: &mut dyn Iterator<Item = Unit>,
    units: &mut Vec<Unit>,
    before: u64,
    tally: &mut Tally,
    servers: &Servers,
) -> Result<(Option<Difference>, u64)> {
    let mut driver = Driver::new(config, servers)?;
    std::mem::swap(&mut driver.tally, tally);
    let mut found = None;
    while before + driver.commands < config.commands && found.is_none() {
        let Some(mut unit) = stream.next() else { break };
        if let (2.., Unit::Commands(commands)) = (config.shards, &mut unit) {
            let is_alone = commands.len() == 1;
            commands.retain(|(_, args)| !differs_over_shards(args, is_alone));
            if commands.is_empty() {
                continue;
            }
        }
        found = driver.take(&unit)?.err();
        // Keep the commands sent so far only if they may be needed to minimise a failure.
        if !config.keep_going {
            units.push(unit);
        }
    }
    if found.is_none() {
        found = driver.compare_state()?.err();
    }
    std::mem::swap(&mut driver.tally, tally);
    Ok((found, driver.commands.max(1)))
}

/// Returns `true` for a command that meets a limit in docs/guide/transactions.md.
fn differs_over_shards(args: &[Vec<u8>], is_alone: bool) -> bool {
    let is = |at: usize, word: &str| {
        args.get(at)
            .is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
    };
    (is(0, "SWAPDB") && !is_alone)
        || (is(0, "OBJECT") && is(1, "ENCODING"))
        || (is(0, "PFCOUNT") && args.len() == 2)
}

fn explain(config: &Config, units: Vec<Unit>, difference: &Difference, servers: &Servers) -> Result<String> {
    if config.keep_going || config.minimise.is_zero() {
        return Ok(difference.text.clone());
    }
    let units = minimise::minimise(units, &difference.kind, config, servers)?;
    let lines: Vec<String> = units
        .iter()
        .flat_map(|unit| match unit {
            Unit::Commands(commands) => commands
                .iter()
                .map(|(connection, args)| format!("    {connection}> {}", join_short(args)))
                .collect(),
            Unit::Scan {
                connection,
                before,
                after,
            } => {
                vec![format!(
                    "    {connection}> {} (the whole scan) {}",
                    join_short(before),
                    join_short(after)
                )]
            }
        })
        .collect();
    let shown = if lines.len() <= 60 {
        format!(
            "  the fewest commands found that lead to it:\n{}",
            lines.join("\n")
        )
    } else {
        format!(
            "  it takes {} commands at least, as far as was tried",
            lines.len()
        )
    };
    let again = minimise::replay(&units, config, servers)?
        .map_or_else(|| difference.text.clone(), |found| found.text);
    Ok(format!("{again}\n{shown}"))
}
