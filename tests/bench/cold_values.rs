//! Measures `tier-dir` beside Kvrocks and the raw disk, in containers with a memory limit, and `value-compression`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use holdfast_tests::ask;
use holdfast_tests::bench::cpu::cpu_ns;
use holdfast_tests::bench::is_selected;
use holdfast_tests::bench::load::{Shape, run_on_port};
use holdfast_tests::client::Client;
use holdfast_tests::docker::{Container, docker, repository, run};
use holdfast_tests::ports::free_port;
use holdfast_tests::server::{Binary, Options, Role, Server, tool};
use holdfast_tests::wait::{wait_for, wait_until};
use rand::RngExt;
use tempfile::TempDir;

use crate::Scope;

const MAXMEMORY_BYTES: u64 = 256 << 20;
const VALUE_BYTES: usize = 1000;
const KEY: &str = "key:__rand_int__";
const TIER: &str = "--maxmemory 256mb --tier-dir tier";
const DURABLE: &str = "--appendonly yes --tier-durable yes";

/// Stores 8 times `maxmemory` in a container. The rows are `disk`, `backlog` and `compression`. Needs root, Docker, fio
/// and Kvrocks. The files are in TMPDIR.
#[derive(Args)]
pub struct Arguments {
    #[command(flatten)]
    scope: Scope,
    /// Files with one value per line, for the row `compression`.
    #[arg(long, num_args = 1..)]
    values: Vec<PathBuf>,
}

/// A server in a container with a memory limit.
struct Limited {
    container: Container,
    name: &'static str,
    port: u16,
    dir: TempDir,
}

impl Limited {
    fn start(name: &'static str, role: Role, flags: &str) -> Result<Self> {
        let (dir, port) = (tempfile::tempdir()?, free_port()?);
        let binary = Binary::find(role)?.path().canonicalize()?;
        let prefix = binary.ancestors().nth(2).context("a directory")?.display();
        let image = run(&mut Command::new(repository().join("tests/docker/base-image")))?;
        let options = format!(
            "--network host --memory 384m --memory-swap 384m -v {prefix}:{prefix}:ro -v {}:/data",
            dir.path().display()
        );
        let mut command = format!(
            "{} --port {port} --bind 127.0.0.1 --dir /data {flags}",
            binary.display()
        );
        if role == Role::Subject {
            command += " --save ";
        }
        let (options, command): (Vec<_>, Vec<_>) =
            (options.split(' ').collect(), command.split(' ').collect());
        let container = Container::start(name, &options, &image, &command)?;
        let server = Self {
            container,
            name,
            port,
            dir,
        };
        server.connect()?;
        Ok(server)
    }

    /// Waits until the server has loaded its data.
    fn connect(&self) -> Result<Client> {
        wait_for(self.name, || {
            let client = Client::connect(([127, 0, 0, 1], self.port).into()).and_then(|mut client| {
                client.set_timeout(Duration::from_secs(600));
                client.text(&["PING"]).map(|_| client)
            });
            Ok(client.ok())
        })
    }

    fn pid(&self) -> Result<u32> {
        let pid = docker(&["inspect", "-f", "{{.State.Pid}}", &self.container.name])?.parse()?;
        ensure!(
            pid != 0,
            "{} has died: {:?}",
            self.name,
            docker(&["logs", "--tail", "9", &self.container.name])
        );
        Ok(pid)
    }

    /// Returns the CPU time in ns, and the bytes read from and written to disk.
    fn counters(&self) -> Result<[u64; 3]> {
        let pid = self.pid()?;
        Ok([
            cpu_ns(pid)?,
            proc_field(pid, "io", "read_bytes")?,
            proc_field(pid, "io", "write_bytes")?,
        ])
    }

    /// Prints a row for `work`, which handles `count` keys or commands and may return a latency in ms.
    fn measure(&self, row: &str, count: u64, work: impl FnOnce() -> Result<Option<f64>>) -> Result<()> {
        let pid = self.pid()?;
        std::fs::write(format!("/proc/{pid}/clear_refs"), "5")?; // resets the peak
        let (before, began) = (self.counters()?, Instant::now());
        let p99 = work()?.map_or(String::new(), |ms| format!("{ms:.2}"));
        let (seconds, after) = (began.elapsed().as_secs_f64(), self.counters()?);
        let is_restarted = self.pid()? != pid;
        let [cpu, read, written] =
            [0, 1, 2].map(|n| (after[n] - if is_restarted { 0 } else { before[n] }) / count);
        let peak = (proc_field(self.pid()?, "status", "VmHWM")? << 10) as f64 / MAXMEMORY_BYTES as f64;
        let (rate, cpu) = (count as f64 / seconds, cpu as f64 / 1000.0);
        println!(
            "| {row} | {} | {seconds:.1} | {rate:.0} | {cpu:.1} | {p99} | {read} | {written} | {peak:.2} |",
            self.name
        );
        Ok(())
    }

    fn load(&self, row: &str, shape: &Shape<'_>) -> Result<()> {
        self.measure(row, shape.commands, || {
            Ok(Some(run_on_port(self.port, shape)?.p99_ms))
        })
    }

    /// Sends `count` commands that end with a random value.
    fn fill(&self, count: u64, words: impl Fn(u64) -> String) -> Result<Option<f64>> {
        let (mut client, mut rng) = (self.connect()?, rand::rng());
        for first in (0..count).step_by(100) {
            let command = |n| {
                let mut value = vec![0; VALUE_BYTES];
                rng.fill(&mut value[..]);
                words(n).split(' ').map(Vec::from).chain([value]).collect()
            };
            let replies = client.pipeline(
                &(first..count.min(first + 100))
                    .map(command)
                    .collect::<Vec<Vec<_>>>(),
            )?;
            ensure!(
                !replies.iter().any(|reply| reply.is_error()),
                "{}: {:?}",
                self.name,
                replies.last()
            );
        }
        Ok(None)
    }

    /// Starts a snapshot or a rewrite, and waits until none runs.
    fn save(&self, command: &str) -> Result<Option<f64>> {
        let client = &mut self.connect()?;
        let fields = [
            "rdb_bgsave_in_progress",
            "aof_rewrite_in_progress",
            "aof_rewrite_scheduled",
        ];
        let is_idle = |client: &mut Client| {
            wait_until(command, || {
                fields.iter().try_fold(true, |is_idle, field| {
                    Ok(is_idle && ask::persistence(client, field)? == "0")
                })
            })
        };
        is_idle(client)?;
        client.text(&[command])?;
        is_idle(client).map(|()| None)
    }

    fn restart(&self) -> Result<Option<f64>> {
        docker(&["restart", "-t", "0", &self.container.name])?;
        self.connect().map(|_| None)
    }
}

fn proc_field(pid: u32, file: &str, name: &str) -> Result<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/{file}"))?;
    let value = text.lines().find_map(|line| {
        line.strip_prefix(name)?
            .strip_prefix(':')?
            .split_whitespace()
            .next()
    });
    Ok(value.context("no such field")?.parse()?)
}

pub fn main(arguments: &Arguments) -> Result<()> {
    crate::prepare()?;
    let (rows, keys) = (&arguments.scope.rows, arguments.scope.effort().scale(2_000_000));
    println!("{keys} values of {VALUE_BYTES} random bytes. CPU time and bytes are per key or command.\n");
    println!("| | server | s | per s | CPU µs | p99 ms | bytes read | bytes written | peak RSS / 256 MiB |");
    println!("|---|---|--:|--:|--:|--:|--:|--:|--:|");
    if is_selected(rows, "disk") {
        disk(keys)?;
    }
    if is_selected(rows, "backlog") {
        backlog(keys)?;
    }
    if is_selected(rows, "compression") {
        println!(
            "\n| values | mean bytes | used_memory, packed / plain | RSS, packed / plain |\n|---|--:|--:|--:|"
        );
        arguments.values.iter().try_for_each(|file| compression(file))?;
    }
    Ok(())
}

fn disk(keys: u64) -> Result<()> {
    let holdfast = Limited::start("Holdfast", Role::Subject, &format!("{TIER} {DURABLE}"))?;
    // Its default caches and write buffers exceed the container's limit.
    let kvrocks = "--log-dir stdout --rocksdb.block_cache_size 96 --rocksdb.write_buffer_size 32 --rocksdb.max_write_buffer_number 3";
    let kvrocks = Limited::start("Kvrocks", Role::Kvrocks, kvrocks)?;
    let set = |key| format!("SET key:{key:012}");
    let get = |commands, pipeline, clients, keys| Shape {
        command: &["GET", KEY],
        commands,
        pipeline,
        keys,
        clients,
    };
    for server in [&holdfast, &kvrocks] {
        server.measure("fill", keys, || server.fill(keys, set))?;
        // Let compaction and rewrites end.
        wait_until("the server is idle", || {
            let before = server.counters()?[0];
            std::thread::sleep(Duration::from_secs(1));
            Ok(server.counters()?[0] - before < 50_000_000)
        })?;
    }
    raw_reads(holdfast.dir.path())?;
    for (row, shape) in [
        ("uniform GET, pipeline 16", get(keys / 5, 16, 50, keys)),
        ("uniform GET", get(keys / 10, 1, 50, keys)),
        ("uniform GET, one client", get(keys / 100, 1, 1, keys)),
    ] {
        [&holdfast, &kvrocks]
            .iter()
            .try_for_each(|server| server.load(row, &shape))?;
    }
    let plain = Limited::start("no-tier", Role::Subject, "--maxmemory 256mb --appendonly yes")?;
    plain.fill(keys / 100, set)?;
    run_on_port(holdfast.port, &get(keys / 5, 16, 50, keys / 100))?;
    for (row, shape) in [
        ("hot GET, pipeline 16", get(keys, 16, 50, keys / 100)),
        ("hot GET", get(keys / 5, 1, 50, keys / 100)),
    ] {
        [&holdfast, &plain, &holdfast, &plain]
            .iter()
            .try_for_each(|server| server.load(row, &shape))?;
    }
    for server in [&holdfast, &kvrocks] {
        server.measure("uniform overwrite", keys, || {
            server.fill(keys, |_| set(rand::random_range(0..keys)))
        })?;
    }
    drop((kvrocks, plain));
    holdfast.measure("BGSAVE", keys, || holdfast.save("BGSAVE"))?;
    holdfast.measure("BGREWRITEAOF", keys, || holdfast.save("BGREWRITEAOF"))?;
    holdfast.measure("restart with tier-durable", keys, || holdfast.restart())?;
    ensure!(holdfast.connect()?.command("DBSIZE")?.integer() == Some(keys as i64));
    std::fs::remove_file(holdfast.dir.path().join("dump.rdb"))?;
    let replica = Limited::start("replica", Role::Subject, TIER)?;
    for row in ["full sync", "second full sync"] {
        holdfast.measure(row, keys, || {
            replica
                .measure(row, keys, || full_sync(&holdfast, &replica))
                .map(|()| None)
        })?;
    }
    replica.save("BGSAVE")?;
    replica.measure("start from an RDB", keys, || replica.restart())
}

fn full_sync(primary: &Limited, replica: &Limited) -> Result<Option<f64>> {
    ask::text(&mut primary.connect()?, "CONFIG SET repl-diskless-sync-delay 0")?;
    let client = &mut replica.connect()?;
    ask::text(client, &format!("REPLICAOF 127.0.0.1 {}", primary.port))?;
    wait_until("the link is up", || {
        Ok(ask::info(client, "replication", "master_link_status")? == "up")
    })?;
    // A write of its own makes the next sync a full one.
    ask::text(client, "REPLICAOF NO ONE")?;
    ask::text(client, "SET diverged 1").map(|_| None)
}

/// Prints the rate of random direct reads of 1 KiB.
fn raw_reads(dir: &Path) -> Result<()> {
    for depth in [1, 64] {
        let options = "--name=raw --size=1g --rw=randread --bs=1k --direct=1 --ioengine=libaio --runtime=3 --time_based --unlink=1 --minimal";
        let mut fio = Command::new(tool("fio", "apt-get install fio")?);
        let output = run(fio
            .current_dir(dir)
            .args(options.split(' '))
            .arg(format!("--iodepth={depth}")))?;
        let rate = output.split(';').nth(7).context("the field `read IOPS`")?;
        println!("| random reads, {depth} at a time | fio | | {rate} | | | | | |");
    }
    Ok(())
}

fn backlog(count: u64) -> Result<()> {
    let kinds = [
        ("RPUSH key", &["LPOP", "key"][..]),
        (
            "XADD key * field",
            &[
                "XREADGROUP",
                "GROUP",
                "group",
                "one",
                "COUNT",
                "1",
                "NOACK",
                "STREAMS",
                "key",
                ">",
            ],
        ),
    ];
    for (add, take) in kinds {
        let server = Limited::start("Holdfast", Role::Subject, TIER)?;
        server.measure(add, count, || server.fill(count, |_| add.to_owned()))?;
        server.connect()?.command("XGROUP CREATE key group 0")?;
        server.measure("BGSAVE", count, || server.save("BGSAVE"))?;
        server.measure("start from an RDB", count, || server.restart())?;
        server.load(
            take[0],
            &Shape {
                command: take,
                commands: count / 5,
                pipeline: 1,
                keys: 1,
                clients: 50,
            },
        )?;
    }
    Ok(())
}

/// Stores each line of `file` once, and prints the memory after all are packed.
fn compression(file: &Path) -> Result<()> {
    let text = std::fs::read_to_string(file)?;
    let server = Server::start(Role::Subject, &Options::new())?;
    let client = &mut server.connect()?;
    let memory = |client: &mut Client| {
        anyhow::Ok([
            ask::number(client, "memory", "used_memory")?,
            ask::number(client, "memory", "used_memory_rss")?,
        ])
    };
    let empty = memory(client)?;
    let command = |(n, line): (usize, &str)| vec!["SET".to_owned(), format!("key:{n:012}"), line.to_owned()];
    let commands: Vec<_> = text.lines().enumerate().map(command).collect();
    commands
        .chunks(100)
        .try_for_each(|batch| client.pipeline(batch).map(drop))?;
    let plain = memory(client)?;
    ask::text(
        client,
        "CONFIG SET value-compression yes value-compression-idle 1",
    )?;
    let mut packed = plain;
    // The allocator returns memory within ten seconds.
    wait_until("the memory stops shrinking", || {
        std::thread::sleep(Duration::from_secs(12));
        let before = std::mem::replace(&mut packed, memory(client)?);
        Ok(packed[0] * 100 > before[0] * 99 && packed[1] * 100 > before[1] * 99)
    })?;
    let [used, rss] = [0, 1].map(|n| (packed[n] as f64 - empty[n] as f64) / (plain[n] - empty[n]) as f64);
    let name = file.file_stem().unwrap_or_default().display();
    println!(
        "| {name} | {} | {used:.2} | {rss:.2} |",
        text.len() / commands.len().max(1)
    );
    Ok(())
}
