//! The clients of a torture run. Half of them run on the nodes' hosts, so network partitions affect them too. The
//! others can reach every node, so they can see an old and a new primary at the same time. On standalone ports, each
//! client uses one node, and all slots.
//!
//! Must not know: commands, the kinds of fault.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::Result;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::TortureSettings;
use super::caller::RecordingClient;
use super::interruptions::{Interruption, NODE_TIMEOUT};
use crate::calls::{GROUP_SLOTS, choose, read_all_objects};
use crate::cluster::Cluster;
use crate::history::{CallOutcome, ClientOperation, ObjectId, RecordedCall};
use crate::pipelines::Pipelines;
use crate::wait::wait_for;

const CLIENTS: usize = 18;
/// Interval at which clients switch to new keys, in seconds. Without the switch, the lists that the clients append to
/// would grow very long.
const GENERATION_SECONDS: u64 = 20;
/// Clients run without a rate limit for this long before each fault, and for equally long after it.
const BURST: Duration = Duration::from_millis(20);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
/// With `min-in-sync-replicas`, a forwarded write that takes this long may have been visible on a primary that then lost it.
/// The entry node has repeated it on the next primary. This is half of `replica-lag-max`.
const REPEATED_WRITE_TIME: Duration = Duration::from_millis(250);

/// The running clients. They stop when this is dropped.
pub(super) struct TortureClients {
    control: Arc<ClientControl>,
    threads: Vec<JoinHandle<Result<ClientRecords>>>,
    final_reader: RecordingClient,
    /// True if a read may show a write that is never acknowledged.
    allows_dirty_reads: bool,
    is_standalone: bool,
}

/// What clients have seen.
#[derive(Default)]
pub(super) struct ClientRecords {
    pub history: Vec<RecordedCall>,
    pub interruptions: Vec<Interruption>,
    /// Number of complete rounds of [`Pipelines`].
    pub pipelines: usize,
    pub pipeline_violations: Vec<String>,
}

struct ClientControl {
    started: Instant,
    mean_pause: Duration,
    burst_until_ms: AtomicU64,
    next_value: AtomicU64,
    is_stopped: AtomicBool,
    pipelines: Pipelines,
}

impl TortureClients {
    pub fn start(cluster: &Cluster, settings: &TortureSettings, started: Instant) -> Self {
        let control = Arc::new(ClientControl {
            started,
            mean_pause: Duration::from_secs(CLIENTS as u64) / settings.calls_per_second,
            burst_until_ms: AtomicU64::new(0),
            next_value: AtomicU64::new(1),
            is_stopped: AtomicBool::new(false),
            pipelines: Pipelines::new(CLIENTS, settings.requires_replica.then_some(REPEATED_WRITE_TIME)),
        });
        let client_on = |host, entry: Option<usize>| {
            let nodes = entry.map_or_else(
                || cluster.addresses(),
                |node| vec![cluster.standalone_address(node)],
            );
            let mut client =
                RecordingClient::new(cluster.connect_from(host, CONNECT_TIMEOUT), nodes, started);
            client.entry = entry;
            client.style.may_span_slots = entry.is_some();
            client
        };
        let mut seeds = SmallRng::seed_from_u64(settings.seed);
        let spawn = |number: usize| {
            let node = number % cluster.count();
            let host = if number < CLIENTS / 2 {
                node
            } else {
                cluster.clients()
            };
            let mut client = client_on(host, settings.is_standalone.then_some(node));
            client.wait_for_replicas = settings.uses_wait.then_some(settings.replicas as i64);
            client.style.blocks = true;
            client.style.tears_transactions = settings.tears_transactions;
            let (control, rng) = (Arc::clone(&control), SmallRng::from_rng(&mut seeds));
            std::thread::spawn(move || control.run_client(client, number, rng))
        };
        Self {
            threads: (0..CLIENTS).map(spawn).collect(),
            final_reader: client_on(cluster.clients(), None),
            is_standalone: settings.is_standalone,
            allows_dirty_reads: settings.requires_replica,
            control,
        }
    }

    /// Lifts the rate limit for a short burst. Returns halfway through the burst, so that requests are still running
    /// when the next fault is injected.
    pub fn burst(&self) {
        let until = self.control.started.elapsed() + 2 * BURST;
        self.control
            .burst_until_ms
            .store(until.as_millis() as u64, Ordering::Relaxed);
        self.threads.iter().for_each(|thread| thread.thread().unpark());
        std::thread::sleep(BURST);
    }

    /// Stops the clients, reads every object, and returns their records. The calls are sorted by start time.
    pub fn finish(mut self) -> Result<ClientRecords> {
        self.control.is_stopped.store(true, Ordering::Relaxed);
        let (mut history, mut interruptions) = (Vec::new(), Vec::new());
        for thread in self.threads.drain(..) {
            let records = thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
            history.extend(records.history);
            interruptions.extend(records.interruptions);
        }
        if self.allows_dirty_reads {
            remove_possibly_dirty_reads(&mut history, self.is_standalone);
        }
        let mut read = |operation: ClientOperation| {
            wait_for("a final read is answered", || {
                let call = self.final_reader.call(operation.clone())?;
                history.push(call.clone());
                Ok(call.is_answered().then_some(call.operation))
            })
        };
        for number in 0..=self.control.generation() {
            read_all_objects(number, &mut read)?;
        }
        history.sort_by_key(|call| call.start_us);
        interruptions.sort_by_key(|interruption| interruption.period.1);
        let (pipelines, pipeline_violations) = self.control.pipelines.finish();
        Ok(ClientRecords {
            history,
            interruptions,
            pipelines,
            pipeline_violations,
        })
    }
}

impl Drop for TortureClients {
    fn drop(&mut self) {
        self.control.is_stopped.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            let _run_has_failed = thread.join();
        }
    }
}

impl ClientControl {
    /// Runs one client until it is stopped. A cluster client uses only one slot, so that an outage of one node group does not
    /// reduce the load on the others.
    fn run_client(
        &self,
        mut client: RecordingClient,
        number: usize,
        mut rng: SmallRng,
    ) -> Result<ClientRecords> {
        let mut history = Vec::new();
        while !self.is_stopped.load(Ordering::Relaxed) {
            let mut group = number % GROUP_SLOTS.len();
            if client.entry.is_some() {
                client.timeout = 4 * NODE_TIMEOUT;
                group = rng.random_range(0..GROUP_SLOTS.len());
                // The first client writes most often and all others watch it, so that a reader often meets a round.
                let send = |commands: &[Vec<String>]| client.pipeline(commands);
                match rng.random_range(0..8) {
                    choice if choice == 0 || number == 0 => self.pipelines.write(number, send),
                    1 => self.pipelines.read(rng.random_range(0..CLIENTS), send),
                    2 => self.pipelines.read(0, send),
                    _ => {}
                }
            } else {
                // Vary the timeout. With a short timeout, the client finds the new primary early. With a long one, it
                // receives late replies from the old primary.
                client.timeout = Duration::from_millis(if rng.random() { 800 } else { 5000 });
            }
            client.style.uses_scripts = rng.random();
            let id = ObjectId {
                group,
                number: self.generation(),
            };
            let call = client.call(choose(id, client.entry.is_some(), &self.next_value, &mut rng))?;
            let pause = self.mean_pause.mul_f64(rng.random_range(0.0..2.0));
            if !call.is_answered() {
                std::thread::sleep(pause);
            } else if call.end_us / 1000 >= self.burst_until_ms.load(Ordering::Relaxed) {
                std::thread::park_timeout(pause);
            }
            history.push(call);
        }
        Ok(ClientRecords {
            history,
            interruptions: client.interruptions,
            ..ClientRecords::default()
        })
    }

    fn generation(&self) -> u64 {
        self.started.elapsed().as_secs() / GENERATION_SECONDS
    }
}

/// Removes the reads that may have seen a write with an unknown outcome. With `min-in-sync-replicas`, a primary whose
/// replica is late can show such a write, and a failover then removes it (ADR 0048). The write's fate is decided once
/// its slot has acknowledged a later write. If the calls `are_forwarded`, a slow write may have had that fate before it
/// was repeated.
fn remove_possibly_dirty_reads(history: &mut Vec<RecordedCall>, are_forwarded: bool) {
    let groups = |call: &RecordedCall| match &call.operation {
        ClientOperation::Lists(steps) => steps.iter().map(|step| step.list().group).collect(),
        operation => vec![operation.object().group],
    };
    let is_read = |call: &RecordedCall| {
        !call.operation.is_write()
            || (call.is_answered() && matches!(call.operation, ClientOperation::Pop(_, None)))
    };
    let writes = || history.iter().filter(|call| !is_read(call));
    let is_slow =
        |call: &RecordedCall| Duration::from_micros(call.end_us - call.start_us) >= REPEATED_WRITE_TIME;
    let repeated = writes()
        .filter(|write| are_forwarded && write.is_answered() && is_slow(write))
        .flat_map(|write| {
            groups(write)
                .into_iter()
                .map(|group| (group, write.start_us, write.end_us))
        });
    let undecided: Vec<(usize, u64, u64)> = writes()
        .filter(|write| write.outcome == CallOutcome::Unknown)
        .flat_map(|write| groups(write).into_iter().map(move |group| (group, write)))
        .map(|(group, write)| {
            let later = writes().filter(|next| {
                next.is_answered() && next.start_us > write.end_us && groups(next).contains(&group)
            });
            (
                group,
                write.start_us,
                later.map(|next| next.end_us).min().unwrap_or(u64::MAX),
            )
        })
        .chain(repeated)
        .collect();
    history.retain(|call| {
        let overlaps = |&(slot, from_us, to_us): &(usize, u64, u64)| {
            call.end_us >= from_us && call.start_us <= to_us && groups(call).contains(&slot)
        };
        !(call.is_answered() && is_read(call) && undecided.iter().any(overlaps))
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reads_beside_an_undecided_write_are_removed() {
        let [id, other] = [0, 1].map(|group| ObjectId { group, number: 0 });
        let calls = [
            (ClientOperation::Read(id, 0), CallOutcome::Answered),
            (ClientOperation::Write(id, 1), CallOutcome::Unknown),
            (ClientOperation::Read(other, 0), CallOutcome::Answered),
            (ClientOperation::Pop(id, None), CallOutcome::Answered),
            (ClientOperation::Read(id, 1), CallOutcome::Answered),
            (ClientOperation::Write(id, 2), CallOutcome::Answered),
            (ClientOperation::Read(id, 1), CallOutcome::Answered),
        ];
        let record = |(at, (operation, outcome)): (u64, _)| RecordedCall {
            start_us: 10 * at,
            end_us: 10 * at + 5,
            operation,
            outcome,
        };
        let mut history: Vec<_> = (0u64..).zip(calls).map(record).collect();
        remove_possibly_dirty_reads(&mut history, false);
        assert_eq!(
            Vec::from_iter(history.iter().map(|call| call.start_us)),
            [0, 10, 20, 50, 60]
        );
    }
}
