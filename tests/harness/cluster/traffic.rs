//! Cluster clients and checked writers for a whole cluster.
//!
//! Must not know: the faults that the test injects.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::client::Routed;
use super::{Cluster, tags};
use crate::client::REPLY_TIMEOUT;
use crate::reply::Reply;
use crate::wait::wait_until;
use crate::writer::{Ledger, Writer, routed};

/// How long a client waits for a node that may be frozen or partitioned.
pub const FAULT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a probe waits for its reply. A probe is a write that tests whether a slot accepts writes again.
const PROBE_TIMEOUT: Duration = Duration::from_millis(200);
/// The first, middle and last slot of each third of the slots. They cover every shard, unless a third is split.
const PROBED_SLOTS: [u16; 9] = [0, 2730, 5460, 5461, 8192, 10922, 10923, 13653, 16383];

impl Cluster {
    /// Creates a cluster client with the usual long timeout.
    pub fn client(&self) -> Routed {
        self.client_with_timeout(REPLY_TIMEOUT)
    }

    /// Creates a cluster client on the first client host.
    pub fn client_with_timeout(&self, timeout: Duration) -> Routed {
        Routed::new(
            self.connect_from(self.clients(), timeout),
            self.addresses(),
            timeout,
        )
    }

    /// Starts a writer with WAIT 1 for one slot in each third of the slots.
    pub fn start_writers(&self) -> [Writer; 3] {
        [100, 8000, 16000].map(|slot| {
            let ledger = Ledger::new(&format!("{{{}}}", tags()[slot])).with_wait();
            Writer::start(ledger, routed(self.client_with_timeout(FAULT_TIMEOUT)))
        })
    }

    /// Stops the writers, and checks their keys. Returns the number of acknowledged writes.
    ///
    /// # Errors
    /// Fails if a write was lost or applied twice. The error includes the logs.
    pub fn verify(&self, writers: impl IntoIterator<Item = Writer>) -> Result<usize> {
        let finished: Vec<_> = writers.into_iter().map(Writer::finish).collect::<Result<_>>()?;
        finished
            .iter()
            .map(|written| self.verify_ledger(&written.ledger))
            .sum()
    }

    /// Checks the keys of a ledger. Returns the number of acknowledged writes.
    ///
    /// # Errors
    /// Fails if a write was lost or applied twice. The error includes the logs.
    pub fn verify_ledger(&self, ledger: &Ledger) -> Result<usize> {
        let mut client = self.client();
        let anomalies = ledger.verify(|reads| client.run_each(reads))?;
        ensure!(anomalies.is_empty(), "{anomalies:?}\n{}", self.logs());
        Ok(ledger.acknowledged())
    }

    /// Writes to each shard, and repeats until all writes of one attempt succeed.
    ///
    /// # Errors
    /// Fails on timeout.
    pub fn wait_until_writable(&self) -> Result<()> {
        let mut last = String::new();
        let waited = wait_until("slots are writable", || {
            // Each attempt has a new client, because an old slot map may be stale.
            let mut client = self.client_with_timeout(PROBE_TIMEOUT);
            Ok(PROBED_SLOTS.into_iter().all(|slot| {
                let key = format!("{{{}}}probe", tags()[usize::from(slot)]);
                let reply = client.call(slot, &["SET", &key, "1"]);
                last = format!("slot {slot}: {reply:?}");
                reply.is_ok_and(|reply| reply == Reply::ok())
            }))
        });
        waited.with_context(|| format!("{last}\n{}", self.logs()))
    }
}
