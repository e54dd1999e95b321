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
use rand::{Rng, SeedableRng};

use super::TortureSettings;
use super::caller::{GROUP_SLOTS, RecordingClient};
use crate::cluster::Cluster;
use crate::history::{ClientOperation, ListStep, ObjectId, RecordedCall};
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

/// Maps an object ID to a pair of list IDs. Object number `n` corresponds to the lists `2n` and `2n + 1`.
fn lists(id: ObjectId) -> [ObjectId; 2] {
    [0, 1].map(|nth| ObjectId {
        number: 2 * id.number + nth,
        ..id
    })
}
