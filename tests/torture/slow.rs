//! Slows down a cluster of Holdfast and one of Valkey in the same way, at the same time. See `docs/internals/torture.md`.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};
use holdfast_tests::cgroup::Cgroup;
use holdfast_tests::cluster::{Cluster, FAULT_TIMEOUT, Setup, tags};
use holdfast_tests::faults::Failing;
use holdfast_tests::server::Role;
use holdfast_tests::writer::{Ledger, Writer, routed};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// A slot of each shard.
const SLOTS: [usize; 3] = [100, 8000, 16000];
const PAUSES_MS: [u64; 5] = [300, 700, 1000, 3000, 10_000];
const FSYNCS_MS: [u64; 3] = [300, 1000, 3000];
const LEADER_PAUSE: Duration = Duration::from_millis(700);
/// Time between two faults.
const REST: Duration = Duration::from_secs(3);
/// Bytes that accompany each write, so that a paused replica falls behind by more than its socket buffers.
const PADDING_BYTES: usize = 16 << 10;
/// The CPU weight of a starved node, in percent of the usual weight.
const LOW_CPU_WEIGHT: u32 = 2;

/// Treats Holdfast and Valkey 9.1 with pauses, little CPU time and slow disks. No process dies. Needs root.
///
/// Both have three shards and their default settings. Prints the share of seconds in which each shard acknowledged a write,
/// and fails if Holdfast loses one.
#[derive(Args)]
pub struct Arguments {
    /// Chooses the nodes and the lengths of the pauses.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Run time per treatment, in seconds.
    #[arg(long, default_value_t = 90)]
    seconds: u64,
    /// Number of replicas per shard.
    #[arg(long, default_value_t = 1)]
    replicas: usize,
    /// Applies only these treatments.
    #[arg(long, value_delimiter = ',')]
    treatments: Vec<Treatment>,
    /// Output directory for the nodes' logs.
    #[arg(long, default_value = "target/torture/slow")]
    output: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Treatment {
    /// Pauses two members of a shard one after the other, for 0.3 to 10 s each.
    Pauses,
    /// Gives all nodes a low CPU weight, beside two busy processes per core.
    CpuWeight,
    /// Limits one node at a time to a hundredth of a core.
    CpuQuota,
    /// Delays all fsyncs by 0.3 to 3 s, and pauses Holdfast's leader and the same node of Valkey for 0.7 s.
    SlowDisks,
}

/// A cluster under test. The fields are dropped in this order.
struct TestedCluster {
    writers: Vec<Writer>,
    cluster: Cluster,
    cgroups: Vec<Cgroup>,
}

/// A process that uses all the CPU time that it gets.
struct BusyProcess(
    Child,
    #[expect(dead_code, reason = "it must outlive the process")] Cgroup,
);

pub fn main(arguments: &Arguments) -> Result<()> {
    let is_chosen =
        |treatment: &&Treatment| arguments.treatments.is_empty() || arguments.treatments.contains(treatment);
    println!(
        "| treatment | server | seconds with answers | longest gap | writes | lost or repeated |\n|---|---|--:|--:|--:|--:|"
    );
    let mut anomalies = Vec::new();
    for treatment in Treatment::value_variants().iter().filter(is_chosen) {
        let mut both = [
            TestedCluster::start(Role::Subject, *treatment, arguments)?,
            TestedCluster::start(Role::Valkey9, *treatment, arguments)?,
        ];
        let began = Instant::now();
        treat(*treatment, &mut both, arguments)?;
        let (ended, [holdfast, valkey]) = (Instant::now(), both);
        anomalies.extend(holdfast.report(&format!("{treatment:?} | Holdfast"), began, ended)?);
        valkey.report(&format!("{treatment:?} | Valkey"), began, ended)?;
    }
    ensure!(anomalies.is_empty(), "Holdfast failed: {anomalies:?}");
    Ok(())
}

fn treat(treatment: Treatment, both: &mut [TestedCluster; 2], arguments: &Arguments) -> Result<()> {
    let (began, length) = (Instant::now(), Duration::from_secs(arguments.seconds));
    let (mut random, count) = (SmallRng::seed_from_u64(arguments.seed), both[0].cluster.count());
    match treatment {
        Treatment::Pauses => {
            while began.elapsed() < length {
                let first = random.random_range(0..count);
                let peers = [both[0].shard_peer(first)?, both[1].shard_peer(first)?];
                for nodes in [[first; 2], peers] {
                    let ms = PAUSES_MS.choose(&mut random).copied().unwrap_or_default();
                    pause(both, nodes, Duration::from_millis(ms))?;
                }
                sleep(REST);
            }
        }
        Treatment::CpuWeight => {
            let cores = std::thread::available_parallelism()?.get();
            let _busy = (0..2 * cores)
                .map(|_| BusyProcess::start())
                .collect::<Result<Vec<_>>>()?;
            for cgroup in both.iter().flat_map(|tested| &tested.cgroups) {
                cgroup.weigh_cpu(LOW_CPU_WEIGHT)?;
            }
            sleep(length);
        }
        Treatment::CpuQuota => {
            while began.elapsed() < length {
                let node = random.random_range(0..count);
                for (percent, time) in [(Some(1), 4 * REST), (None, REST)] {
                    both.iter()
                        .try_for_each(|tested| tested.cgroups[node].limit_cpu(percent))?;
                    sleep(time);
                }
            }
        }
        Treatment::SlowDisks => {
            for (part, ms) in (1..).zip(FSYNCS_MS) {
                let (mut tracers, fault) = (Vec::new(), format!("delay_enter={}", ms * 1000));
                for node in both.iter().flat_map(|tested| tested.cluster.iter()) {
                    tracers.push(Failing::begin(node.server()?, "fsync,fdatasync", None, &fault)?);
                }
                while began.elapsed() < length * part / FSYNCS_MS.len() as u32 {
                    let leader = both[0].cluster.leader().unwrap_or(0);
                    pause(both, [leader; 2], LEADER_PAUSE)?;
                    sleep(2 * REST);
                }
                tracers.into_iter().try_for_each(Failing::end)?;
            }
        }
    }
    Ok(())
}

/// Pauses one node of each cluster.
fn pause(both: &mut [TestedCluster; 2], nodes: [usize; 2], time: Duration) -> Result<()> {
    (0..2).try_for_each(|at| both[at].cluster.stop(nodes[at]))?;
    sleep(time);
    (0..2).try_for_each(|at| both[at].cluster.resume(nodes[at]))
}

impl TestedCluster {
    fn start(role: Role, treatment: Treatment, arguments: &Arguments) -> Result<Self> {
        let mut setup = Setup::new(role);
        setup.replicas = arguments.replicas;
        let logs = arguments.output.join(format!("{treatment:?}-{role:?}"));
        std::fs::create_dir_all(&logs)?;
        setup.logs = Some(logs);
        let cgroups = (0..setup.node_count())
            .map(|_| Cgroup::new())
            .collect::<Result<Vec<_>>>()?;
        setup.wrappers = cgroups.iter().map(Cgroup::wrapper).collect();
        let cluster = Cluster::start(setup)?;
        let start_writer = |slot: &usize| {
            let tag = format!("{{{}}}", tags()[*slot]);
            let padding = vec![
                "SET".to_owned(),
                format!("{tag}padding"),
                "x".repeat(PADDING_BYTES),
            ];
            let mut send = routed(cluster.client_with_timeout(FAULT_TIMEOUT));
            Writer::start(Ledger::new(&tag), move |request| {
                let mut padded = request.clone();
                padded.commands.push(padding.clone());
                send(&padded).map(|replies| replies[..request.commands.len()].to_vec())
            })
        };
        Ok(Self {
            writers: SLOTS.iter().map(start_writer).collect(),
            cluster,
            cgroups,
        })
    }

    /// Returns another member of the shard of `node`, or `node` if it seems to have none.
    fn shard_peer(&self, node: usize) -> Result<usize> {
        let follows = |other: &usize| self.cluster.primary_of(*other).is_ok_and(|its| its == Some(node));
        let replica = || (0..self.cluster.count()).find(follows);
        Ok(self.cluster.primary_of(node)?.or_else(replica).unwrap_or(node))
    }

    /// Prints a row of the table, and returns the anomalies.
    fn report(mut self, name: &str, began: Instant, ended: Instant) -> Result<Vec<String>> {
        let seconds = (ended - began).as_secs();
        let (mut answered, mut longest_gap, mut writes, mut anomalies) = (0, Duration::ZERO, 0, Vec::new());
        let finished = self
            .writers
            .drain(..)
            .map(Writer::finish)
            .collect::<Result<Vec<_>>>()?;
        self.cluster.wait_until_writable()?;
        for written in finished {
            let times = written
                .acks
                .iter()
                .map(|ack| ack.received)
                .filter(|at| (began..ended).contains(at));
            let whole_seconds = times
                .clone()
                .map(|at| (at - began).as_secs())
                .filter(|second| *second < seconds);
            answered += BTreeSet::from_iter(whole_seconds).len();
            let times = Vec::from_iter([began].into_iter().chain(times).chain([ended]));
            longest_gap = times
                .windows(2)
                .map(|pair| pair[1] - pair[0])
                .fold(longest_gap, Duration::max);
            writes += written.ledger.acknowledged();
            let mut client = self.cluster.client();
            anomalies.extend(written.ledger.verify(|reads| client.run_each(reads))?);
        }
        let share = 100.0 * answered as f64 / (seconds as f64 * SLOTS.len() as f64);
        println!(
            "| {name} | {share:.1} % | {longest_gap:.1?} | {writes} | {} |",
            anomalies.len()
        );
        Ok(anomalies)
    }
}

impl BusyProcess {
    fn start() -> Result<Self> {
        let cgroup = Cgroup::new()?;
        let wrapper = cgroup.wrapper();
        // The loop also ends if this program is killed.
        let script = "while kill -0 $PPID; do :; done";
        let child = Command::new(&wrapper[0])
            .args(&wrapper[1..])
            .args(["sh", "-c", script])
            .spawn()?;
        Ok(Self(child, cgroup))
    }
}

impl Drop for BusyProcess {
    fn drop(&mut self) {
        let _ended_already = self.0.kill().and_then(|()| self.0.wait());
    }
}
