//! A client that increments a counter on one node as fast as possible, from that node's host. It records the highest
//! acknowledged value. Whatever happens to the node, the counter must not end up below that value.
//!
//! Must not know: the faults that the test injects.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result};

use super::{Cluster, load, slot_of};
use crate::client::Client;
use crate::reply::Reply;
use crate::wait::wait_until;

/// How long the client waits for a reply before it reconnects.
const TIMEOUT: Duration = Duration::from_millis(1000);
/// Pause after an error.
const BACK_OFF: Duration = Duration::from_millis(2);

/// The point at which a value counts as acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckMode {
    /// A value counts as acknowledged once INCR has returned it.
    ByIncr,
    /// A value counts as acknowledged once WAIT 1 has confirmed it. The connection is configured so that INCR does not
    /// wait for replicas.
    ByWait,
}

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    highest: AtomicI64,
}

/// A background client that increments a counter until it is dropped.
pub struct Counting {
    key: String,
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Counting {
    /// Starts incrementing `key`, which must belong to `node`.
    pub fn start(cluster: &Cluster, node: usize, key: &str, ack_mode: AckMode) -> Counting {
        let shared = Arc::<Shared>::default();
        let connect = cluster.connect_from(node, TIMEOUT);
        let address = cluster.addresses()[node];
        let (own, words) = (Arc::clone(&shared), key.to_owned());
        let thread = std::thread::spawn(move || {
            let mut client = None;
            while !own.stop.load(Ordering::Relaxed) {
                let open = match client.take() {
                    Some(open) => Ok(open),
                    None => connect(address).and_then(|new| prepare(new, ack_mode)),
                };
                let counted = open.and_then(|mut open| {
                    let number = increment(&mut open, &words, ack_mode)?;
                    own.highest.fetch_max(number, Ordering::Relaxed);
                    Ok(open)
                });
                match counted {
                    Ok(open) => client = Some(open),
                    Err(_) => std::thread::park_timeout(BACK_OFF),
                }
            }
        });
        Counting {
            key: key.to_owned(),
            shared,
            thread: Some(thread),
        }
    }

    /// Returns the highest acknowledged value.
    pub fn highest(&self) -> i64 {
        self.shared.highest.load(Ordering::Relaxed)
    }

    /// Waits until the acknowledged value has grown by `more`.
    ///
    /// # Errors
    /// Fails on timeout.
    pub fn wait_for(&self, more: i64) -> Result<()> {
        let enough = self.highest() + more;
        wait_until("the counter grows", || Ok(self.highest() >= enough))
    }

    /// Stops the client. Returns the highest acknowledged value and the value stored in the cluster.
    ///
    /// # Errors
    /// Fails if the cluster does not reply.
    pub fn finish(mut self, cluster: &Cluster) -> Result<(i64, i64)> {
        self.end();
        let mut client = load::client(cluster);
        let reply = client.call(slot_of(self.key.as_bytes()), &["GET", &self.key])?;
        let there = reply.text().and_then(|text| text.parse().ok());
        let there = there.with_context(|| format!("GET {}: {reply:?}", self.key))?;
        Ok((self.highest(), there))
    }

    fn end(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _panicked = thread.join();
        }
    }
}

impl Drop for Counting {
    fn drop(&mut self) {
        self.end();
    }
}

fn prepare(mut client: Client, ack_mode: AckMode) -> Result<Client> {
    client.set_timeout(TIMEOUT);
    if ack_mode == AckMode::ByWait {
        let reply = client.call(&["CLIENT", "REPLICATION-ACKS", "none"])?;
        anyhow::ensure!(reply == Reply::ok(), "{reply:?}");
    }
    Ok(client)
}

/// Increments the counter and returns the acknowledged value.
fn increment(client: &mut Client, key: &str, ack_mode: AckMode) -> Result<i64> {
    let reply = client.call(&["INCR", key])?;
    let number = reply.integer().with_context(|| format!("INCR: {reply:?}"))?;
    if ack_mode == AckMode::ByWait {
        let reply = client.call(&["WAIT", "1", "300"])?;
        let replicas = reply.integer().with_context(|| format!("WAIT: {reply:?}"))?;
        anyhow::ensure!(replicas > 0, "no replica has it");
    }
    Ok(number)
}
