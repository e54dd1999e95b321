//! Measures for how long each node group refuses writes, and notices when it returns to older data.
//!
//! Each node has a probe, which increments its group's counter on that node. A group is writable when any of its probes
//! succeeds. The probes follow no redirections, so the result does not depend on how fast a client finds a new primary.
//!
//! Must not know: the kinds of fault.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::groups::NodeGroups;
use crate::calls::GROUP_SLOTS;
use crate::client::Client;
use crate::cluster::tags;
use crate::wait::{WAIT_TIMEOUT, wait_until, wait_within};

const PROBE_INTERVAL: Duration = Duration::from_millis(20);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// A shorter time between two acknowledged writes does not count as an outage.
const MIN_OUTAGE: Duration = Duration::from_millis(100);
/// Time for an asynchronous replica to receive a write.
const REPLICATION_TIME: Duration = Duration::from_millis(300);

/// The effect of one fault, from its start until the cluster has recovered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct FaultEffect {
    /// Total time without writes, in the node group where it was longest.
    pub unavailable: Duration,
    /// The longest time between two acknowledged writes of one node group.
    pub longest_outage: Duration,
    /// True if an acknowledged write was lost.
    pub has_lost: bool,
    /// True if a write was lost that every copy had before the fault. An older copy then replaced the surviving ones.
    pub has_erased: bool,
}

/// The running probes. They stop when this is dropped.
pub(super) struct Probes {
    counters: Vec<Arc<Mutex<ProbeCounter>>>,
    is_stopped: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

/// What the probes of one node group have seen.
#[derive(Clone, Copy)]
struct ProbeCounter {
    /// When the last acknowledged write was sent.
    sent: Instant,
    /// When the last acknowledgement arrived.
    acknowledged: Instant,
    value: i64,
    /// A value that every copy had before the fault.
    replicated_value: i64,
    effect: FaultEffect,
}

impl Probes {
    pub fn start(machines: &NodeGroups) -> Self {
        let cluster = &machines.cluster;
        let mut probes = Self {
            counters: Vec::new(),
            is_stopped: Arc::default(),
            threads: Vec::new(),
        };
        for (nodes, slot) in machines.shards.iter().zip(GROUP_SLOTS) {
            let counter = Arc::new(Mutex::new(ProbeCounter::new(Instant::now())));
            for &node in nodes {
                let command = format!("INCR {{{}}}probe", tags()[usize::from(slot)]);
                let connect = cluster.connect_from(cluster.clients(), PROBE_TIMEOUT);
                let address = cluster.addresses()[node];
                let (counter, is_stopped) = (Arc::clone(&counter), Arc::clone(&probes.is_stopped));
                probes.threads.push(std::thread::spawn(move || {
                    let mut connection = None;
                    while !is_stopped.load(Ordering::Relaxed) {
                        connection = connection
                            .map_or_else(|| connect(address), Ok)
                            .and_then(|client| probe(client, &command, &counter))
                            .ok();
                        std::thread::sleep(PROBE_INTERVAL);
                    }
                }));
            }
            probes.counters.push(counter);
        }
        probes
    }

    /// Starts the measurement of a fault. The cluster must be healthy.
    pub fn begin(&self) -> Result<()> {
        for counter in &self.counters {
            let mut counter = lock(counter);
            counter.replicated_value = counter.value;
        }
        std::thread::sleep(REPLICATION_TIME);
        self.wait_for_all()?;
        for counter in &self.counters {
            let effect = &mut lock(counter).effect;
            (effect.unavailable, effect.longest_outage) = Default::default();
        }
        Ok(())
    }

    /// Waits until every node group has accepted a new write, or one has been without writes for longer than `limit`.
    pub fn wait_until_writable(&self, limit: Duration) -> Result<()> {
        let since = Instant::now();
        wait_within(
            limit + WAIT_TIMEOUT,
            "the outage ends or reaches its limit",
            || {
                let is_too_long = self
                    .counters()
                    .any(|counter| counter.acknowledged.elapsed() > limit);
                Ok((is_too_long || self.all_wrote_since(since)).then_some(()))
            },
        )
    }

    /// Ends the measurement of a fault. The cluster must have recovered.
    pub fn end(&self) -> Result<FaultEffect> {
        self.wait_for_all()?;
        let mut worst = FaultEffect::default();
        for counter in &self.counters {
            let effect = std::mem::take(&mut lock(counter).effect);
            worst.unavailable = worst.unavailable.max(effect.unavailable);
            worst.longest_outage = worst.longest_outage.max(effect.longest_outage);
            worst.has_lost |= effect.has_lost;
            worst.has_erased |= effect.has_erased;
        }
        Ok(worst)
    }

    fn wait_for_all(&self) -> Result<()> {
        let since = Instant::now();
        wait_until("the healthy cluster accepts writes", || {
            Ok(self.all_wrote_since(since))
        })
    }

    fn all_wrote_since(&self, since: Instant) -> bool {
        self.counters().all(|counter| counter.sent > since)
    }

    fn counters(&self) -> impl Iterator<Item = ProbeCounter> {
        self.counters.iter().map(|counter| *lock(counter))
    }
}

impl Drop for Probes {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            let _panicked = thread.join();
        }
    }
}

impl ProbeCounter {
    fn new(now: Instant) -> Self {
        Self {
            sent: now,
            acknowledged: now,
            value: 0,
            replicated_value: 0,
            effect: FaultEffect::default(),
        }
    }

    /// Records an acknowledged write. Its value is compared with `before`, the state when it was sent, because the
    /// replies of two nodes can be recorded in either order.
    fn record(&mut self, before: &Self, sent: Instant, now: Instant, value: i64) {
        let outage = now - self.acknowledged;
        if outage >= MIN_OUTAGE {
            self.effect.unavailable += outage;
            self.effect.longest_outage = self.effect.longest_outage.max(outage);
        }
        (self.sent, self.acknowledged) = (self.sent.max(sent), now);
        self.value = self.value.max(value);
        if value <= before.value {
            self.effect.has_lost = true;
            self.effect.has_erased |= value <= before.replicated_value;
            (self.value, self.replicated_value) = (value, self.replicated_value.min(value));
        }
    }
}

/// Sends one write. Returns the connection if it can be used again.
fn probe(mut client: Client, command: &str, counter: &Mutex<ProbeCounter>) -> Result<Client> {
    client.set_timeout(PROBE_TIMEOUT);
    let (before, sent) = (*lock(counter), Instant::now());
    if let Some(value) = client.command(command)?.integer() {
        lock(counter).record(&before, sent, Instant::now(), value);
    }
    Ok(client)
}

fn lock(counter: &Mutex<ProbeCounter>) -> MutexGuard<'_, ProbeCounter> {
    counter.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the effect of writes, given as their time in ms and their reply. Every copy starts with the value 10.
    fn effect(writes: &[(u64, i64)]) -> FaultEffect {
        let start = Instant::now();
        let mut counter = ProbeCounter::new(start);
        (counter.value, counter.replicated_value) = (10, 10);
        for &(ms, value) in writes {
            let (before, now) = (counter, start + Duration::from_millis(ms));
            counter.record(&before, now, now, value);
        }
        counter.effect
    }

    #[test]
    fn outages_add_up_and_short_gaps_do_not_count() {
        let found = effect(&[(20, 11), (720, 12), (740, 14), (940, 15)]);
        let expected = FaultEffect {
            unavailable: Duration::from_millis(900),
            longest_outage: Duration::from_millis(700),
            ..FaultEffect::default()
        };
        assert_eq!(found, expected);
    }

    #[test]
    fn a_lost_write_differs_from_an_erased_copy() {
        let verdict = |value| {
            let found = effect(&[(20, 11), (40, 12), (60, value)]);
            (found.has_lost, found.has_erased)
        };
        assert_eq!(
            [13, 12, 11, 10].map(verdict),
            [(false, false), (true, false), (true, false), (true, true)]
        );
    }
}
