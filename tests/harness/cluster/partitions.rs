//! Cluster tests with partitions, slow links and frozen processes. They check which nodes keep serving and which writes
//! are lost.
//!
//! Each scenario injects a fault into one of the three primaries. Clients on the majority side write with WAIT 1
//! throughout. Each scenario fails if a write is lost, and returns the number of acknowledged writes.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::client::Routed;
use super::{Cluster, FAULT_TIMEOUT, Setup, tags};
use crate::writer::{Ledger, Writer, routed};

/// The scenarios inject their faults into the primary that owns this slot.
const SLOT: u16 = 8000;
/// A slot that the isolated primary owns. The client on that side of the partition writes to this slot.
const MINORITY_CLIENT_SLOT: u16 = 8001;
/// Number of writes sent to a process while it is frozen. The process reads them when it resumes.
const QUEUED_WRITES: u64 = 100;

/// The direction in which a link fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// Packets are dropped in both directions.
    Both,
    /// The primary can send but not receive.
    Deaf,
    /// The primary can receive but not send.
    Mute,
}

/// Returns the primary that the cluster reports for `slot`.
fn owner(cluster: &Cluster, slot: u16) -> Result<usize> {
    let address: SocketAddr = cluster.client().owner(slot)?;
    let node = cluster.addresses().iter().position(|own| *own == address);
    node.context("it is one of ours")
}

/// Isolates a primary from all other nodes and their clients, and later restores the network. One client can still
/// reach the isolated primary, and writes to it until the writes are rejected.
///
/// # Errors
/// Fails if the other nodes do not resume service or the cluster does not fully recover.
pub fn cut_off(setup: Setup, cut: Cut) -> Result<usize> {
    let cluster = Cluster::start(setup.on_hosts())?;
    let network = cluster.network()?;
    let old = owner(&cluster, SLOT)?;
    let writers = cluster.start_writers();
    let (mine, his) = (cluster.clients(), cluster.clients() + 1);
    // This writer stays on the side of the old primary, fetches the slot map only from it, and does not use WAIT.
    let client = Routed::new(
        cluster.connect_from(his, FAULT_TIMEOUT),
        vec![cluster.address(old)],
        FAULT_TIMEOUT,
    );
    let ledger = Ledger::new(&format!("{{{}}}", tags()[usize::from(MINORITY_CLIENT_SLOT)]));
    let stubborn = Writer::start(ledger, routed(client));
    writers.iter().try_for_each(|writer| writer.wait_for(20))?;
    for other in (0..cluster.count()).filter(|node| *node != old) {
        if cut != Cut::Deaf {
            network.cut_one_way(old, other);
        }
        if cut != Cut::Mute {
            network.cut_one_way(other, old);
        }
        network.cut(his, other);
    }
    network.cut(mine, old);
    cluster.wait_until_writable()?;
    let served = Instant::now();
    // Skip `writers[1]`. Its WAIT cannot succeed, because the new primary's only replica is the isolated node.
    for writer in [&writers[0], &writers[2]] {
        writer.wait_for(20)?;
    }
    let acks = stubborn.finish()?.acks;
    network.heal_all();
    cluster.wait_until_healthy()?;
    let late = acks.iter().filter(|ack| ack.sent > served).count();
    ensure!(
        late == 0,
        "the old primary acknowledged {late} writes after the failover"
    );
    cluster.verify(writers)
}

/// Freezes a primary until another node takes over its slots. Meanwhile, a client sends writes to the frozen primary,
/// which reads them when it resumes. If the nodes have fake wall clocks, this function also sets the primary's clock
/// back by an hour.
///
/// # Errors
/// Fails if the other nodes do not resume service or the cluster does not fully recover.
pub fn freeze_primary(setup: Setup) -> Result<usize> {
    let mut cluster = Cluster::start(setup)?;
    let old = owner(&cluster, SLOT)?;
    let writers = cluster.start_writers();
    writers.iter().try_for_each(|writer| writer.wait_for(20))?;
    let tag = &tags()[usize::from(MINORITY_CLIENT_SLOT)];
    let mut local_client = cluster.connect(old)?;
    local_client.set_timeout(crate::client::REPLY_TIMEOUT);
    let first = local_client.call(&["SET", &format!("{{{tag}}}first"), "1"])?;
    ensure!(first.text() == Some("OK"), "{first:?}");
    cluster.stop(old)?;
    cluster.wait_until_writable()?;
    for number in 0..QUEUED_WRITES {
        local_client.send(&["SET", &format!("{{{tag}}}{number}"), "1"])?;
    }
    if let Ok(clock) = cluster.clock(old) {
        clock.set(-3600)?;
    }
    cluster.resume(old)?;
    let mut late = 0;
    for _ in 0..QUEUED_WRITES {
        // A closed connection is acceptable too, because the node then acknowledges no more writes.
        let Ok(reply) = local_client.receive() else { break };
        late += usize::from(reply.text() == Some("OK"));
    }
    writers.iter().try_for_each(|writer| writer.wait_for(20))?;
    cluster.wait_until_healthy()?;
    ensure!(
        late == 0,
        "the old primary acknowledged {late} writes after the failover"
    );
    cluster.verify(writers)
}

/// Delays every packet between the nodes, and checks that this causes no failover.
///
/// # Errors
/// Fails if a role changes or writes stall.
pub fn slow_links(setup: Setup, delay: Duration) -> Result<usize> {
    let cluster = Cluster::start(setup.on_hosts())?;
    let network = cluster.network()?;
    let before = cluster.primaries();
    let writers = cluster.start_writers();
    writers.iter().try_for_each(|writer| writer.wait_for(20))?;
    (0..cluster.count()).for_each(|node| network.slow(node, delay));
    writers.iter().try_for_each(|writer| writer.wait_for(50))?;
    (0..cluster.count()).for_each(|node| network.slow(node, Duration::ZERO));
    cluster.wait_until_healthy()?;
    let after = cluster.primaries();
    ensure!(
        before == after,
        "primaries were {before:?} and are {after:?}\n{}",
        cluster.logs()
    );
    cluster.verify(writers)
}
