//! Operator actions during a torture run: failovers, slot migrations and node replacement. Each action returns `false`
//! if the cluster refuses to start it.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::groups::{NodeGroups, POLL_INTERVAL};
use crate::ask::number;
use crate::client::Client;
use crate::cluster::tags;
use crate::reply::Reply;
use crate::wait::wait_for;

/// Before the test migrates a slot that the clients use, it migrates this many slots with numbers just below that slot.
const PRECEDING_SLOTS: u16 = 4;
/// With `min-in-sync-replicas`, restarted replicas wait for their primary without a limit. If that primary is gone for
/// good, the operator forces a failover after this time.
const FORCE_AFTER: Duration = Duration::from_secs(10);
/// Reply timeout of a command that changes the cluster state.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

impl NodeGroups {
    pub fn planned_failover(&mut self, replica: usize) -> bool {
        self.is_active(replica) && self.command(replica, "CLUSTER FAILOVER").is_ok()
    }

    /// Starts an atomic migration of a slot to the next node group.
    pub fn migrate_slot(&self, slot: u16) -> bool {
        let start = || {
            let (source, target) = self.primaries(self.owner(slot)?)?;
            let target = self.cluster.id(target);
            self.command(
                source,
                &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {target}"),
            )
        };
        start().is_ok()
    }

    /// Moves a slot to the next node group key by key, like `redis-cli --cluster reshard`.
    ///
    /// A few slots with numbers just below `slot` are moved first. The server batches Raft commits only after several
    /// consecutive slots have moved, and the test should cover that batching.
    pub fn migrate_keys(&self, slot: u16) -> Result<bool> {
        self.on_all("CLUSTER CANCELSLOTMIGRATIONS");
        let Ok(shard) = self.owner(slot) else {
            return Ok(false);
        };
        let slots = slot.saturating_sub(PRECEDING_SLOTS)..slot;
        let preceding: Vec<u16> = slots
            .filter(|slot| self.owner(*slot).ok() == Some(shard))
            .collect();
        for slot in preceding {
            self.move_keys(shard, slot)?;
        }
        self.move_keys(shard, slot)?;
        Ok(true)
    }

    fn move_keys(&self, shard: usize, slot: u16) -> Result<()> {
        retry("the keys move", || {
            let (source, target) = self.primaries(shard)?;
            let (from, to) = (self.cluster.id(source), self.cluster.id(target));
            self.change(target, &format!("CLUSTER SETSLOT {slot} IMPORTING {from}"))?;
            self.change(source, &format!("CLUSTER SETSLOT {slot} MIGRATING {to}"))?;
            let address = self.cluster.addresses()[target];
            loop {
                let keys = self.change(source, &format!("CLUSTER GETKEYSINSLOT {slot} 20"))?;
                let keys: Vec<&str> = keys
                    .elements()
                    .into_iter()
                    .flatten()
                    .filter_map(Reply::text)
                    .collect();
                if keys.is_empty() {
                    return Ok(());
                }
                let (ip, port, keys) = (address.ip(), address.port(), keys.join(" "));
                self.change(
                    source,
                    &format!("MIGRATE {ip} {port} \"\" 0 60000 REPLACE KEYS {keys}"),
                )?;
            }
        })?;
        retry("the slot gets its new owner", || {
            let (source, target) = self.primaries(shard)?;
            let assign = format!("CLUSTER SETSLOT {slot} NODE {}", self.cluster.id(target));
            self.change(target, &assign)?;
            self.change(source, &assign)
        })?;
        Ok(())
    }

    /// Makes a running node that has lost all its files a replica in its old node group. The other nodes forget its old
    /// ID once the group has a primary.
    pub fn join_as_new(&mut self, node: usize) -> Result<()> {
        let shard = self
            .shards
            .iter()
            .position(|nodes| nodes.contains(&node))
            .context("no shard")?;
        let (id, began) = (self.cluster.id(node).to_owned(), Instant::now());
        let others: Vec<usize> = self.shards[shard]
            .iter()
            .copied()
            .filter(|other| *other != node)
            .collect();
        // Check the role in every attempt, because a restarted node first reports the role that it had before.
        retry("all nodes forget the old node", || {
            if !others
                .iter()
                .any(|other| self.cluster.is_primary(*other).unwrap_or(false))
            {
                if began.elapsed() > FORCE_AFTER {
                    self.force_failover(&others)?;
                }
                bail!("no primary");
            }
            self.on_all(&format!("CLUSTER FORGET {id}"));
            for other in (0..self.cluster.count()).filter(|other| *other != node) {
                ensure!(
                    !self.cluster.ask(other, "CLUSTER NODES")?.contains(&id),
                    "node {other} knows it"
                );
            }
            Ok(())
        })?;
        retry("the new node answers", || self.cluster.update_id(node))?;
        retry("the new node joins", || {
            let primary = self.primary(shard).context("no primary")?;
            let (address, id) = (self.cluster.addresses()[primary], self.cluster.id(primary));
            self.change(node, &format!("CLUSTER MEET {} {}", address.ip(), address.port()))?;
            self.change(node, &format!("CLUSTER REPLICATE {id}"))
        })?;
        Ok(())
    }

    /// Promotes the one of `replicas` that has the highest offset.
    fn force_failover(&self, replicas: &[usize]) -> Result<()> {
        let mut offsets = Vec::new();
        for &replica in replicas {
            let mut client = self.cluster.connect(replica)?;
            offsets.push((number(&mut client, "replication", "slave_repl_offset")?, replica));
        }
        let (_, longest) = offsets.into_iter().max().context("no replica")?;
        self.command(longest, "CLUSTER FAILOVER FORCE").map(drop)
    }

    /// Sends a command to all nodes and ignores their errors.
    pub fn on_all(&self, line: &str) {
        for node in 0..self.cluster.count() {
            let _refused = self.command(node, line);
        }
    }

    /// Sends a command to a node. Returns an error reply as `Err`.
    pub fn command(&self, node: usize, line: &str) -> Result<Reply> {
        call(node, self.cluster.connect(node)?, line)
    }

    /// Like [`Self::command`], but waits for a Raft commit, which takes seconds on a busy machine. The cluster must be healed.
    fn change(&self, node: usize, line: &str) -> Result<Reply> {
        let mut client = self.cluster.connect(node)?;
        client.set_timeout(CHANGE_TIMEOUT);
        call(node, client, line)
    }

    /// Returns the node group that serves a slot.
    fn owner(&self, slot: u16) -> Result<usize> {
        let probe = format!("EXISTS {}", tags()[usize::from(slot)]);
        let serves = |shard: &usize| {
            self.primary(*shard)
                .is_some_and(|node| self.command(node, &probe).is_ok())
        };
        (0..self.shards.len())
            .find(serves)
            .context("no node serves the slot")
    }

    /// Returns the primaries of the given node group and of the next group.
    fn primaries(&self, shard: usize) -> Result<(usize, usize)> {
        let next = (shard + 1) % self.shards.len();
        self.primary(shard)
            .zip(self.primary(next))
            .context("a shard has no primary")
    }
}

fn call(node: usize, mut client: Client, line: &str) -> Result<Reply> {
    let reply = client.command(line)?;
    ensure!(!reply.is_error(), "node {node}: {line}: {reply:?}");
    Ok(reply)
}

fn retry<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let mut last_error = String::new();
    let waited = wait_for(what, || {
        let result = attempt().inspect_err(|error| {
            last_error = format!("{error:#}");
            std::thread::sleep(POLL_INTERVAL);
        });
        Ok(result.ok())
    });
    waited.context(last_error)
}
