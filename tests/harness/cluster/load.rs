//! Clients that write numbered keys. A final check verifies that every write confirmed by WAIT 1 still exists.
//!
//! Must not know: the faults that the test injects.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::client::Routed;
use super::{Cluster, slot_of, tags};
use crate::reply::Reply;
use crate::wait::wait_until;

/// How long a writer waits for a reply. A dead or frozen primary never replies.
const TIMEOUT: Duration = Duration::from_millis(1000);
/// How long a probe waits for its reply before it is retried. A probe is a write that tests whether a slot accepts
/// writes again.
const PROBE_TIMEOUT: Duration = Duration::from_millis(200);
/// Delay before retrying after a failed write.
const BACK_OFF: Duration = Duration::from_millis(2);
/// Number of keys that the final check reads with each MGET.
const READ_BATCH_KEYS: usize = 500;

/// A write that was acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Write {
    /// The write's sequence number, which is also its value.
    pub number: u64,
    /// The time at which the write was sent.
    pub sent: Instant,
    /// True if WAIT confirmed that a replica had the write.
    pub replicated: bool,
}

struct Shared {
    tag: String,
    stop: AtomicBool,
    replicated: AtomicUsize,
    acked: Mutex<Vec<Write>>,
    /// The reason for the most recent failed or unconfirmed write.
    last_failure: Mutex<String>,
}

impl Shared {
    fn record_failure(&self, text: String) {
        *self.last_failure.lock().unwrap_or_else(PoisonError::into_inner) = text;
    }
}

/// A client that writes to one slot, one write at a time, until it is dropped.
pub struct Writer {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Writer {
    /// Starts writing keys with hash tag `tag` through `client`. If `wait` is set, each write is followed by WAIT 1.
    pub fn start(tag: &str, mut client: Routed, wait: bool) -> Writer {
        let shared = Arc::new(Shared {
            tag: tag.to_owned(),
            stop: AtomicBool::new(false),
            replicated: AtomicUsize::new(0),
            acked: Mutex::default(),
            last_failure: Mutex::default(),
        });
        let own = Arc::clone(&shared);
        let thread = std::thread::spawn(move || {
            let mut number = 0;
            while !own.stop.load(Ordering::Relaxed) {
                number += 1;
                let sent = Instant::now();
                match write(&mut client, &own.tag, number, wait) {
                    Ok(replicated) => {
                        if !replicated {
                            own.record_failure(format!("write {number}: no replica has it"));
                        }
                        let write = Write {
                            number,
                            sent,
                            replicated,
                        };
                        own.acked
                            .lock()
                            .unwrap_or_else(PoisonError::into_inner)
                            .push(write);
                        own.replicated
                            .fetch_add(usize::from(replicated), Ordering::Relaxed);
                    }
                    // The write may or may not have been applied. Back off before retrying to avoid a busy loop.
                    Err(error) => {
                        own.record_failure(format!("write {number}: {error:#}"));
                        std::thread::park_timeout(BACK_OFF);
                    }
                }
            }
        });
        Writer {
            shared,
            thread: Some(thread),
        }
    }

    /// Returns the number of writes confirmed by a replica so far.
    pub fn count(&self) -> usize {
        self.shared.replicated.load(Ordering::Relaxed)
    }

    /// Waits for `more` additional confirmed writes.
    ///
    /// # Errors
    /// Fails on timeout.
    pub fn wait_for(&self, more: usize) -> Result<()> {
        let enough = self.count() + more;
        wait_until("writes continue", || Ok(self.count() >= enough)).with_context(|| {
            let last_failure = &self.shared.last_failure;
            let last = last_failure.lock().unwrap_or_else(PoisonError::into_inner);
            format!("{} of {enough}; {last}", self.count())
        })
    }

    /// Stops the writer and returns its acknowledged writes.
    pub fn finish(mut self) -> Acked {
        self.end();
        Acked {
            tag: self.shared.tag.clone(),
            writes: std::mem::take(&mut *self.shared.acked.lock().unwrap_or_else(PoisonError::into_inner)),
        }
    }

    fn end(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _panicked = thread.join();
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.end();
    }
}

/// The acknowledged writes of one writer.
#[derive(Debug)]
pub struct Acked {
    /// The hash tag of the writer's keys.
    pub tag: String,
    /// The writes, ordered by sequence number.
    pub writes: Vec<Write>,
}

impl Acked {
    /// Returns the number of writes confirmed by a replica.
    pub fn replicated(&self) -> usize {
        self.writes.iter().filter(|write| write.replicated).count()
    }

    /// Returns the keys of writes that were lost even though a replica confirmed them.
    ///
    /// # Errors
    /// Fails if the cluster does not reply, or a key has a value that was never written to it.
    pub fn lost(&self, client: &mut Routed) -> Result<Vec<String>> {
        let kept = self.kept(client)?;
        Ok(self
            .writes
            .iter()
            .filter(|write| write.replicated && !kept.contains(&write.number))
            .map(|write| key(&self.tag, write.number))
            .collect())
    }

    /// Returns the sequence numbers of the acknowledged writes that still exist.
    ///
    /// # Errors
    /// Fails in the same cases as [`Acked::lost`].
    pub fn kept(&self, client: &mut Routed) -> Result<BTreeSet<u64>> {
        let mut kept = BTreeSet::new();
        for writes in self.writes.chunks(READ_BATCH_KEYS) {
            let mut words = vec!["MGET".to_owned()];
            words.extend(writes.iter().map(|write| key(&self.tag, write.number)));
            let reply = client.call(slot_of(self.tag.as_bytes()), &words)?;
            let values = reply.elements().with_context(|| format!("MGET: {reply:?}"))?;
            ensure!(
                values.len() == writes.len(),
                "MGET of {}: {}",
                writes.len(),
                values.len()
            );
            for (write, value) in writes.iter().zip(values) {
                match value.text() {
                    Some(text) if text == write.number.to_string() => {
                        kept.insert(write.number);
                    }
                    None if value.is_null() => {}
                    _ => bail!("{} is {value:?}", key(&self.tag, write.number)),
                }
            }
        }
        Ok(kept)
    }
}

fn key(tag: &str, number: u64) -> String {
    format!("{{{tag}}}{number}")
}

/// Writes one key. Returns `true` if a replica confirmed the write.
fn write(client: &mut Routed, tag: &str, number: u64, wait: bool) -> Result<bool> {
    let (key, value) = (key(tag, number), number.to_string());
    let mut commands: Vec<Vec<&[u8]>> = vec![vec![b"SET", key.as_bytes(), value.as_bytes()]];
    if wait {
        commands.push(vec![b"WAIT", b"1", b"500"]);
    }
    let slot = slot_of(tag.as_bytes());
    let replies = client.call_all(slot, &commands)?;
    ensure!(replies[0] == Reply::ok(), "{:?}", replies[0]);
    Ok(replies
        .get(1)
        .and_then(Reply::integer)
        .is_some_and(|replicas| replicas > 0))
}

/// Creates a cluster client with the writers' timeout.
pub fn client(cluster: &Cluster) -> Routed {
    client_with_timeout(cluster, TIMEOUT)
}

fn client_with_timeout(cluster: &Cluster, wait: Duration) -> Routed {
    let connect = cluster.connect_from(cluster.clients(), wait);
    Routed::new(connect, cluster.addresses(), wait)
}

/// Starts a writer that stays on the same side of a partition as the isolated `node`. The writer does not use WAIT, and
/// fetches the slot map only from `node`.
pub fn pinned_writer(cluster: &Cluster, slot: u16, node: usize) -> Writer {
    let connect = cluster.connect_from(cluster.clients() + 1, TIMEOUT);
    let client = Routed::new(connect, vec![cluster.addresses()[node]], TIMEOUT);
    Writer::start(&tags()[usize::from(slot)], client, false)
}

/// Starts three writers, one for each third of the slot range. Each writer uses a single slot.
pub fn writers(cluster: &Cluster) -> Vec<Writer> {
    let slots = [100, 8000, 16000];
    slots
        .iter()
        .map(|slot| Writer::start(&tags()[*slot], client(cluster), true))
        .collect()
}

/// Writes to each of `slots`, and repeats until all writes of one attempt succeed.
///
/// # Errors
/// Fails on timeout.
pub fn wait_until_writable(cluster: &Cluster, slots: &[u16]) -> Result<()> {
    // Build the table of hash tags before probing, because building it is slow.
    tags();
    let mut client = client_with_timeout(cluster, PROBE_TIMEOUT);
    let mut last = String::new();
    let waited = wait_until("slots are writable", || {
        for slot in slots {
            if let Err(why) = probe(&mut client, *slot) {
                last = why;
                // Create a new client, because the old client's slot map may be stale.
                client = client_with_timeout(cluster, PROBE_TIMEOUT);
                return Ok(false);
            }
        }
        Ok(true)
    });
    waited.with_context(|| format!("{last}\n{}", cluster.logs()))
}

/// Writes to a slot. Returns the reason if the write is rejected.
fn probe(client: &mut Routed, slot: u16) -> std::result::Result<(), String> {
    let key = format!("{{{}}}probe", tags()[usize::from(slot)]);
    match client.call(slot, &["SET", &key, "1"]) {
        Ok(reply) if reply.text() == Some("OK") => Ok(()),
        refused => Err(format!("slot {slot}: {refused:?}")),
    }
}

/// The slots to which probes write. The slot range is divided into three equal parts, and these are the first, middle
/// and last slot of each part. They cover every node group, provided that no part is split between groups.
pub const PROBES: [u16; 9] = [0, 2730, 5460, 5461, 8192, 10922, 10923, 13653, 16383];

/// Stops the writers and checks that every write confirmed by a replica is still stored. Returns the number of
/// confirmed writes and the keys of the lost writes.
///
/// # Errors
/// Fails if the cluster does not reply.
pub fn check(cluster: &Cluster, writers: Vec<Writer>) -> Result<(usize, Vec<String>)> {
    let mut client = client(cluster);
    let (mut count, mut lost) = (0, Vec::new());
    for writer in writers {
        let acked = writer.finish();
        count += acked.replicated();
        lost.extend(acked.lost(&mut client)?);
    }
    Ok((count, lost))
}
