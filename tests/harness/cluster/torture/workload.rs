//! The clients of a torture run. Half of them run on the nodes' hosts, so network partitions affect them too. The
//! others can reach every node, so they can see an old and a new primary at the same time.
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
use super::caller::{GROUP_SLOTS, RecordingClient};
use crate::cluster::Cluster;
use crate::history::{CallOutcome, ClientOperation, ListStep, ObjectId, RecordedCall};
use crate::wait::wait_for;

const CLIENTS: usize = 18;
/// Interval at which clients switch to new keys, in seconds. Without the switch, the lists that the clients append to
/// would grow very long.
const GENERATION_SECONDS: u64 = 20;
/// Clients run without a rate limit for this long before each fault, and for equally long after it.
const BURST: Duration = Duration::from_millis(20);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);

/// The running clients. They stop when this is dropped.
pub(super) struct TortureClients {
    control: Arc<ClientControl>,
    threads: Vec<JoinHandle<Result<Vec<RecordedCall>>>>,
    final_reader: RecordingClient,
    /// True if a read may show a write that is never acknowledged.
    allows_dirty_reads: bool,
}

struct ClientControl {
    started: Instant,
    mean_pause: Duration,
    burst_until_ms: AtomicU64,
    next_value: AtomicU64,
    is_stopped: AtomicBool,
}

impl TortureClients {
    pub fn start(cluster: &Cluster, settings: &TortureSettings, started: Instant) -> Self {
        let control = Arc::new(ClientControl {
            started,
            mean_pause: Duration::from_secs(CLIENTS as u64) / settings.calls_per_second,
            burst_until_ms: AtomicU64::new(0),
            next_value: AtomicU64::new(1),
            is_stopped: AtomicBool::new(false),
        });
        let client_on = |host| {
            RecordingClient::new(
                cluster.connect_from(host, CONNECT_TIMEOUT),
                cluster.addresses(),
                started,
            )
        };
        let mut seeds = SmallRng::seed_from_u64(settings.seed);
        let spawn = |number: usize| {
            let mut client = client_on(if number < CLIENTS / 2 {
                number % cluster.count()
            } else {
                cluster.clients()
            });
            client.wait_for_replicas = settings.uses_wait.then_some(settings.replicas as i64);
            client.blocks = true;
            let (control, rng) = (Arc::clone(&control), SmallRng::from_rng(&mut seeds));
            std::thread::spawn(move || control.run_client(client, number % GROUP_SLOTS.len(), rng))
        };
        Self {
            threads: (0..CLIENTS).map(spawn).collect(),
            final_reader: client_on(cluster.clients()),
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

    /// Stops the clients, reads every object, and returns all calls sorted by start time.
    pub fn finish(mut self) -> Result<Vec<RecordedCall>> {
        self.control.is_stopped.store(true, Ordering::Relaxed);
        let mut history = Vec::new();
        for thread in self.threads.drain(..) {
            history.extend(
                thread
                    .join()
                    .unwrap_or_else(|panic| std::panic::resume_unwind(panic))?,
            );
        }
        if self.allows_dirty_reads {
            remove_possibly_dirty_reads(&mut history);
        }
        let mut read = |operation: ClientOperation| {
            wait_for("a final read is answered", || {
                let call = self.final_reader.call(operation.clone())?;
                history.push(call.clone());
                Ok(call.is_answered().then_some(call.operation))
            })
        };
        for number in 0..=self.control.generation() {
            for id in (0..GROUP_SLOTS.len()).map(|group| ObjectId { group, number }) {
                read(ClientOperation::Lists(
                    lists(id).map(|list| ListStep::Read(list, Vec::new())).into(),
                ))?;
                read(ClientOperation::Read(id, 0))?;
                read(ClientOperation::Count(id, 0))?;
                while read(ClientOperation::Pop(id, None))? != ClientOperation::Pop(id, None) {}
            }
        }
        history.sort_by_key(|call| call.start_us);
        Ok(history)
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
    /// Runs one client until it is stopped. The client uses only one slot, so that an outage of one node group does not
    /// reduce the load on the others.
    fn run_client(
        &self,
        mut client: RecordingClient,
        group: usize,
        mut rng: SmallRng,
    ) -> Result<Vec<RecordedCall>> {
        let mut history = Vec::new();
        while !self.is_stopped.load(Ordering::Relaxed) {
            // Vary the timeout. With a short timeout, the client finds the new primary early. With a long one, it
            // receives late replies from the old primary.
            client.timeout = Duration::from_millis(if rng.random() { 800 } else { 5000 });
            client.uses_scripts = rng.random();
            let id = ObjectId {
                group,
                number: self.generation(),
            };
            let call = client.call(self.choose(id, &mut rng))?;
            let pause = self.mean_pause.mul_f64(rng.random_range(0.0..2.0));
            if !call.is_answered() {
                std::thread::sleep(pause);
            } else if call.end_us / 1000 >= self.burst_until_ms.load(Ordering::Relaxed) {
                std::thread::park_timeout(pause);
            }
            history.push(call);
        }
        Ok(history)
    }

    fn generation(&self) -> u64 {
        self.started.elapsed().as_secs() / GENERATION_SECONDS
    }

    fn choose(&self, id: ObjectId, rng: &mut SmallRng) -> ClientOperation {
        let value = || self.next_value.fetch_add(1, Ordering::Relaxed);
        let steps = match rng.random_range(0..12) {
            0 => return ClientOperation::Write(id, value()),
            1 => return ClientOperation::Read(id, 0),
            2 => return ClientOperation::Increment(id, 0),
            3 => return ClientOperation::Count(id, 0),
            4 => return ClientOperation::Push(id, value()),
            5 => return ClientOperation::Pop(id, None),
            6..=8 => 1,
            _ => rng.random_range(2..=4),
        };
        let step = |_| {
            let list = lists(id)[rng.random_range(0..2)];
            if rng.random_ratio(2, 3) {
                ListStep::Append(list, value())
            } else {
                ListStep::Read(list, Vec::new())
            }
        };
        ClientOperation::Lists((0..steps).map(step).collect())
    }
}

/// Removes the reads that may have seen a write with an unknown outcome. With `min-in-sync-replicas`, a primary whose
/// replica is late can show such a write, and a failover then removes it (ADR 0048). The write's fate is decided once
/// its slot has acknowledged a later write.
fn remove_possibly_dirty_reads(history: &mut Vec<RecordedCall>) {
    let group = |call: &RecordedCall| call.operation.object().group;
    let is_read = |call: &RecordedCall| {
        !call.operation.is_write()
            || (call.is_answered() && matches!(call.operation, ClientOperation::Pop(_, None)))
    };
    let writes = || history.iter().filter(|call| !is_read(call));
    let undecided: Vec<(usize, u64, u64)> = writes()
        .filter(|write| write.outcome == CallOutcome::Unknown)
        .map(|write| {
            let later = writes().filter(|next| {
                next.is_answered() && group(next) == group(write) && next.start_us > write.end_us
            });
            (
                group(write),
                write.start_us,
                later.map(|next| next.end_us).min().unwrap_or(u64::MAX),
            )
        })
        .collect();
    history.retain(|call| {
        let overlaps = |&(slot, from_us, to_us): &(usize, u64, u64)| {
            slot == group(call) && call.end_us >= from_us && call.start_us <= to_us
        };
        !(call.is_answered() && is_read(call) && undecided.iter().any(overlaps))
    });
}

/// Maps an object ID to a pair of list IDs. Object number `n` corresponds to the lists `2n` and `2n + 1`.
fn lists(id: ObjectId) -> [ObjectId; 2] {
    [0, 1].map(|nth| ObjectId {
        number: 2 * id.number + nth,
        ..id
    })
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
        remove_possibly_dirty_reads(&mut history);
        assert_eq!(
            Vec::from_iter(history.iter().map(|call| call.start_us)),
            [0, 10, 20, 50, 60]
        );
    }
}
