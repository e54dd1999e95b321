//! Measures how throughput grows with the number of threads, and prints a table.
//!
//! ```sh
//! cargo run --release -p holdfast --example scaling -- [--threads 2,4,8] [--ms 300] [--rounds 3] [--only TEXT]
//! ```
//!
//! Each thread feeds pipelined commands to a session of its own. There are no sockets and no load generator, so all
//! cores belong to the server. `--only` selects the rows whose first two columns contain the text, as in `SET | log`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Barrier};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use holdfast_config::Invocation;
use holdfast_engine::client::Client;
use holdfast_engine::session::{Flow, Session};
use holdfast_engine::worker::Worker;
use holdfast_persistence::DiskOptions;
use holdfast_resp::encode_command;
use holdfast_server::{Server, parse_command_line};
use nix::time::{ClockId, clock_gettime};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

#[global_allocator]
static ALLOCATOR: holdfast_storage::Allocator = holdfast_storage::Allocator;

const PIPELINE: usize = 16;
const VALUE: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";
/// The name of the keys that GET and SET use. Each `?` stands for a random hexadecimal digit.
const KEY: &str = "key:?????";
const KEYS: usize = 1 << 20;

/// Hot keys are left to `bench compare`, because a server moves their connections to one thread.
const WORKLOADS: &[(&str, &[&str])] = &[("GET", &["GET", KEY]), ("SET", &["SET", KEY, VALUE])];

/// The name of each configuration, whether it uses the replication log, and its `maxmemory`, which is never reached.
/// The configurations with the log come last, because a server never stops using it.
const CONFIGURATIONS: &[(&str, bool, &str)] = &[
    ("plain", false, "0"),
    ("maxmemory", false, "1000gb"),
    ("log", true, "0"),
    ("log, maxmemory", true, "1000gb"),
];

struct Options {
    /// The numbers of threads. The first one is 1.
    threads: Vec<usize>,
    duration: Duration,
    rounds: usize,
    only: String,
}

#[derive(Clone, Copy)]
struct Sample {
    commands_per_second: f64,
    cpu_ns_per_command: f64,
}

/// A client, and the worker that serves it.
struct Driver {
    session: Session,
    w: Worker,
}

fn main() -> Result<()> {
    let options = Options::parse()?;
    let servers = options.threads.iter().map(|threads| start(*threads));
    let servers = servers.collect::<Result<Vec<_>>>()?;
    println!(
        "| workload | configuration | threads | commands/s | ratio to one thread | CPU per command, ns |"
    );
    println!("|---|---|--:|--:|--:|--:|");
    for (configuration, has_log, maxmemory) in CONFIGURATIONS {
        for server in &servers {
            Driver::new(server, 0).call(&["CONFIG", "SET", "maxmemory", maxmemory])?;
            if *has_log {
                server.engine.log.start_recording();
                server.engine.log.resize(server.engine.config.repl_backlog_size());
            }
        }
        for (workload, command) in WORKLOADS {
            let row = format!("{workload} | {configuration}");
            if row.contains(&options.only) {
                print_rows(&row, command, &servers, &options)?;
            }
        }
    }
    Ok(())
}

/// Prints the median round for each number of threads. The servers take turns, so that noise affects all of them.
fn print_rows(row: &str, command: &[&str], servers: &[Arc<Server>], options: &Options) -> Result<()> {
    let mut samples = vec![Vec::new(); servers.len()];
    for _ in 0..options.rounds {
        for (server, samples) in servers.iter().zip(&mut samples) {
            samples.push(measure(server, command, options.duration)?);
        }
    }
    let mut one_thread = None;
    for (threads, mut samples) in options.threads.iter().zip(samples) {
        samples.sort_by(|a, b| a.commands_per_second.total_cmp(&b.commands_per_second));
        let median = samples[samples.len() / 2];
        let (rate, cpu_ns) = (median.commands_per_second, median.cpu_ns_per_command);
        let ratio = rate / *one_thread.get_or_insert(rate);
        println!("| {row} | {threads} | {rate:.0} | {ratio:.2} | {cpu_ns:.0} |");
    }
    Ok(())
}

/// Creates a server for `threads` workers, with all keys of GET and SET.
fn start(threads: usize) -> Result<Arc<Server>> {
    let words = ["--save", "", "--maxmemory-policy", "allkeys-lru"].map(Into::into);
    let invocation = parse_command_line(&words, &mut std::io::empty());
    let Invocation::Run { config } = invocation.map_err(|error| anyhow!("{error}"))? else {
        bail!("the command line starts no server");
    };
    let (server, _garbage) = Server::new(*config, threads, DiskOptions::default());
    let mut driver = Driver::new(&server, 0);
    for key in 0..KEYS {
        driver.call(&["SET", &format!("key:{key:05x}"), VALUE])?;
    }
    Ok(server)
}

/// Runs `command` on all threads of the server for `duration`.
fn measure(server: &Arc<Server>, command: &[&str], duration: Duration) -> Result<Sample> {
    let threads = server.engine.rows.io_threads;
    let (ready, stop) = (&Barrier::new(threads + 1), &AtomicBool::new(false));
    let cpu_time = || clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID).map(Duration::from);
    std::thread::scope(|scope| {
        let spawn = |row| {
            let run = move || {
                let mut driver = Driver::new(server, row);
                ready.wait();
                driver.repeat(command, stop)
            };
            holdfast_base_threads::spawn_scoped(scope, "worker", run).expect("the system allows the threads")
        };
        let workers: Vec<_> = (0..threads).map(spawn).collect();
        ready.wait();
        let (began, cpu_before) = (Instant::now(), cpu_time());
        std::thread::sleep(duration);
        stop.store(true, Ordering::Relaxed);
        let mut commands = 0.0;
        for worker in workers {
            commands += worker.join().map_err(|_| anyhow!("a worker panicked"))?? as f64;
        }
        Ok(Sample {
            commands_per_second: commands / began.elapsed().as_secs_f64(),
            cpu_ns_per_command: (cpu_time()? - cpu_before?).as_nanos() as f64 / commands,
        })
    })
}

impl Driver {
    fn new(server: &Arc<Server>, row: usize) -> Self {
        let id = server.engine.clients.next_id();
        let client = Client::new(id, String::new(), String::new(), -1, 0, false);
        Self {
            session: server.session(Arc::new(client)),
            w: Worker::new(Arc::clone(&server.engine), row),
        }
    }

    /// Runs pipelines of `command` until `stop` is set. Returns the number of commands.
    fn repeat(&mut self, command: &[&str], stop: &AtomicBool) -> Result<usize> {
        let mut input = encode(command).repeat(PIPELINE);
        let digits: Vec<usize> = (0..input.len()).filter(|at| input[*at] == b'?').collect();
        let mut rng = SmallRng::seed_from_u64(self.session.client.id);
        let mut commands = 0;
        while !stop.load(Ordering::Relaxed) {
            for digits in digits.chunks(16) {
                let random: u64 = rng.random();
                for (i, at) in digits.iter().enumerate() {
                    input[*at] = b"0123456789abcdef"[(random >> (4 * i)) as usize & 15];
                }
            }
            self.run(&input)?;
            commands += PIPELINE;
        }
        Ok(commands)
    }

    fn call(&mut self, command: &[&str]) -> Result<()> {
        self.run(&encode(command))
    }

    /// Runs one batch as a connection does, and discards the replies.
    fn run(&mut self, mut input: &[u8]) -> Result<()> {
        self.w.begin_batch();
        let flow = self.session.process(&mut input, &mut self.w, usize::MAX);
        ensure!(matches!(flow, Flow::Continue), "a command has to wait");
        let reply = self.w.reply.as_bytes();
        ensure!(!reply.starts_with(b"-"), "{}", reply.escape_ascii());
        self.w.reply.clear();
        self.w.end_batch();
        Ok(())
    }
}

fn encode(command: &[&str]) -> Vec<u8> {
    let args: Vec<&[u8]> = command.iter().map(|arg| arg.as_bytes()).collect();
    let mut bytes = Vec::new();
    encode_command(&mut bytes, &args);
    bytes
}

impl Options {
    fn parse() -> Result<Self> {
        let cores = std::thread::available_parallelism()?.get();
        let powers_of_two = (1..=cores.ilog2()).map(|power| 1 << power);
        let mut options = Self {
            threads: powers_of_two.chain([cores]).collect(),
            duration: Duration::from_millis(300),
            rounds: 3,
            only: String::new(),
        };
        let mut args = std::env::args().skip(1);
        while let Some(name) = args.next() {
            let value = args.next().unwrap_or_default();
            let number = |text: &str| {
                let number = text.parse().ok().filter(|number: &usize| *number > 0);
                number.with_context(|| format!("{name} needs a positive number, not '{text}'"))
            };
            match name.as_str() {
                "--threads" => options.threads = value.split(',').map(number).collect::<Result<_>>()?,
                "--ms" => options.duration = Duration::from_millis(number(&value)? as u64),
                "--rounds" => options.rounds = number(&value)?,
                "--only" => options.only = value,
                _ => bail!("usage: scaling [--threads 2,4,8] [--ms 300] [--rounds 3] [--only TEXT]"),
            }
        }
        options.threads.push(1);
        options.threads.sort_unstable();
        options.threads.dedup();
        Ok(options)
    }
}
