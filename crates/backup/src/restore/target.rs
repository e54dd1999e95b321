//! The server or cluster into which a backup is restored. This module sends each key to the right node. It also manages
//! the *marker*, which flags the restore as incomplete until all data has arrived.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use holdfast_cluster_state::{SLOTS, SlotSet};
use holdfast_engine::crash;
use holdfast_rdb::file::RdbRecord;
use holdfast_resp::{RespValue, decode_value};
use holdfast_storage::slot::key_slot;
use parking_lot::Mutex;

use super::connect::RestoreConnection;
use super::node::{RestoreNode, WriteMode};
use crate::error::{BackupError, Result, failed};
use crate::link::{Redirections, ServerLink, bytes, elements};
use crate::marker;
use crate::progress::JobControl;

/// Interval between PINGs to each node. The restore may send no keys to a node for a long time. The PINGs keep that
/// node from closing the connection as idle.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before a redirection is followed, because the new owner may learn of the migration later than the old one.
const REDIRECTION_PAUSE: Duration = Duration::from_millis(50);
const MAX_REDIRECTIONS: usize = 600;
/// The longest wait for a primary that does not answer the other nodes, and the interval between checks.
const PRIMARY_TIMEOUT: Duration = Duration::from_secs(30);
const PRIMARY_POLL_INTERVAL: Duration = Duration::from_millis(500);

pub struct RestoreTarget {
    /// The primaries. Never empty.
    nodes: Vec<RestoreNode>,
    /// For each slot, an index into `nodes`.
    owners: Vec<usize>,
    is_cluster: bool,
    /// True if the target holds an unfinished restore of the same backup.
    is_resumed: bool,
    connection: RestoreConnection,
}

impl RestoreTarget {
    /// Connects to all primaries.
    pub fn open(connection: &RestoreConnection) -> Result<Self> {
        let mut seed = RestoreNode::new(connection.open(&connection.host, connection.port)?)?;
        let is_cluster = seed.info("cluster", "cluster_enabled:")?.as_deref() == Some("1");
        let (mut nodes, mut owners) = (Vec::new(), vec![0; usize::from(SLOTS)]);
        if is_cluster {
            wait_for_primaries(&mut seed, connection)?;
            for ((host, port), slots) in primaries(&mut seed.link)? {
                slots
                    .iter()
                    .for_each(|slot| owners[usize::from(slot)] = nodes.len());
                let host = if host.is_empty() { &connection.host } else { &host };
                nodes.push(RestoreNode::new(connection.open(host, port)?)?);
            }
        } else {
            nodes.push(seed);
        }
        Ok(Self {
            nodes,
            owners,
            is_cluster,
            is_resumed: false,
            connection: connection.clone(),
        })
    }

    /// Fails unless each primary is empty, or holds data from an unfinished restore of the same `backup`.
    pub fn check_empty(&mut self, backup: &str) -> Result<()> {
        let libraries = self.nodes[0].link.call(&[b"FUNCTION", b"LIST", b"WITHCODE"])?;
        let mut fields = elements(&libraries).iter().flat_map(elements).map(bytes);
        match fields.find(|field| marker::matches(field)) {
            Some(code) if code == marker::code(backup).as_bytes() => {
                self.is_resumed = true;
                return Ok(());
            }
            Some(_) => {
                return Err(failed(
                    "the target holds an incomplete restore of another backup; find its name with 'FUNCTION LIST \
                     WITHCODE' and pass it to --name, or empty the target with HF.BACKUP ACCESS, FLUSHALL and FUNCTION FLUSH",
                ));
            }
            None => {}
        }
        for node in &mut self.nodes {
            if !elements(&libraries).is_empty() || node.info("keyspace", "db")?.is_some() {
                return Err(failed(
                    "the target is not empty; it must have no keys and no functions, unless you use --match",
                )
                .about(&node.link.address));
            }
        }
        Ok(())
    }

    /// Checks that the target has enough databases.
    pub fn check_database(&mut self, last_db: u32) -> Result<()> {
        for node in &mut self.nodes {
            node.link.select(last_db);
            node.link.call(&[b"PING"]).map_err(|error| {
                failed(format!(
                    "{error}; the backup uses database {last_db}, so raise 'databases' or 'cluster-databases'"
                ))
            })?;
        }
        Ok(())
    }

    /// Sets the marker that flags the restore as incomplete.
    ///
    /// `indexes` holds the commands that create the search indexes. They run before the keys arrive, so that the
    /// indexes are complete when the restore ends.
    pub fn begin(&mut self, backup: &str, indexes: &[u8]) -> Result<()> {
        if !indexes.is_empty()
            && !self.is_resumed
            && !elements(&self.nodes[0].link.call(&[b"FT._LIST"])?).is_empty()
        {
            return Err(failed("the target is not empty; it must have no search indexes"));
        }
        self.load_library(marker::code(backup).as_bytes())?;
        self.wait_for_marker(true)?;
        self.create_indexes(indexes)
    }

    /// Runs the RESP-encoded `commands` on the first node. In a cluster, the indexes reach the other nodes
    /// automatically.
    fn create_indexes(&mut self, mut commands: &[u8]) -> Result<()> {
        let link = &mut self.nodes[0].link;
        while !commands.is_empty() {
            let decoded = decode_value(commands).ok().flatten();
            let (command, len) =
                decoded.ok_or_else(|| failed("the definitions of the search indexes are damaged"))?;
            let words: Vec<&[u8]> = elements(&command).iter().map(bytes).collect();
            // A backup must not be able to run arbitrary commands with the operator's permissions.
            if !words.first().is_some_and(|name| name.starts_with(b"FT.")) {
                return Err(failed(
                    "the definitions of the search indexes hold another command",
                ));
            }
            link.select(0);
            link.call(&words)?;
            commands = &commands[len..];
        }
        Ok(())
    }

    /// Waits until the marker is present or absent on every primary. Cluster nodes apply a change at different times.
    pub fn wait_for_marker(&mut self, is_present: bool) -> Result<()> {
        self.nodes
            .iter_mut()
            .try_for_each(|node| node.wait_for_marker(is_present))
    }

    fn put(&mut self, record: &RdbRecord, mode: WriteMode) -> Result<()> {
        let node = &mut self.nodes[self.owners[usize::from(key_slot(&record.key))]];
        node.put(record, mode)?;
        if !node.link.redirected.is_empty() {
            self.flush()?;
        }
        Ok(())
    }

    /// Sends the queued commands, and follows redirections. Returns the number of keys so far that were not written,
    /// because they exist.
    pub fn flush(&mut self) -> Result<u64> {
        for _ in 0..MAX_REDIRECTIONS {
            let mut redirected = Vec::new();
            for node in &mut self.nodes {
                node.link.call(&[b"PING"])?;
                redirected.append(&mut node.link.redirected);
            }
            if redirected.is_empty() {
                return Ok(self.nodes.iter().map(|node| node.link.existing_keys).sum());
            }
            std::thread::sleep(REDIRECTION_PAUSE);
            for (slot, (host, port)) in redirected.iter().flat_map(|(_, moved)| moved) {
                if let Some(owner) = self.node_at(host, *port)? {
                    self.owners[usize::from(*slot)] = owner;
                }
            }
            redirected
                .iter()
                .try_for_each(|(pipeline, moved)| self.redirect(pipeline, moved))?;
        }
        Err(failed(
            "the nodes keep redirecting to each other; check CLUSTER INFO",
        ))
    }

    /// Returns the index of the node with this address, and connects to it if it is new. Returns `None` if a node had
    /// to be awaited, because the address may be outdated by then. No commands may be queued.
    fn node_at(&mut self, host: &str, port: u16) -> Result<Option<usize>> {
        let host = if host.is_empty() {
            &self.connection.host
        } else {
            host
        };
        let address = format!("{host}:{port}");
        if let Some(index) = self.nodes.iter().position(|node| node.link.address == address) {
            return Ok(Some(index));
        }
        if wait_for_primaries(&mut self.nodes[0], &self.connection)? {
            return Ok(None);
        }
        self.nodes
            .push(RestoreNode::new(self.connection.open(host, port)?)?);
        Ok(Some(self.nodes.len() - 1))
    }

    /// Queues all commands of `pipeline` for the `moved` slots again, so a value in pieces starts with its DEL.
    fn redirect(&mut self, mut pipeline: &[u8], moved: &Redirections) -> Result<()> {
        let mut db = 0;
        while let Some((command, size)) = decode_value(pipeline).map_err(failed)? {
            pipeline = &pipeline[size..];
            let words: Vec<&[u8]> = elements(&command).iter().map(bytes).collect();
            let slot = match words[..] {
                [b"SELECT", number] => {
                    db = String::from_utf8_lossy(number).parse().map_err(failed)?;
                    continue;
                }
                [b"XGROUP" | b"BLESS", _, key, ..] | [_, key, ..] => key_slot(key),
                _ => continue,
            };
            if moved.contains_key(&slot) {
                let link = &mut self.nodes[self.owners[usize::from(slot)]].link;
                link.select(db);
                link.queue(&words);
            }
        }
        Ok(())
    }

    /// Calls `work` with a function that writes a key, and keeps the connections alive meanwhile.
    pub fn fill<T>(
        &mut self,
        mode: WriteMode,
        work: impl FnOnce(&mut dyn FnMut(&RdbRecord) -> Result<()>) -> Result<T>,
    ) -> Result<T> {
        let (target, pings) = (Mutex::new(self), JobControl::default());
        std::thread::scope(|scope| {
            let pinger = holdfast_base_threads::spawn_scoped(scope, "restore-ping", || {
                while pings.sleep(PING_INTERVAL).is_ok() {
                    target.lock().flush()?;
                }
                Result::Ok(())
            })?;
            let outcome = crash::contain(|| {
                work(&mut |record| match pinger.is_finished() {
                    true => Err(BackupError::Aborted),
                    false => target.lock().put(record, mode),
                })
            });
            pings.abort();
            pinger.join().map_err(|_| failed("a thread has panicked"))??;
            outcome.map_err(failed)?
        })
    }

    /// Waits until the servers and their replicas have acknowledged all keys, and loads the function libraries. Then removes the marker
    /// that flags the restore as incomplete.
    pub fn finish(&mut self, libraries: &[::bytes::Bytes]) -> Result<()> {
        self.flush()?;
        self.nodes
            .iter_mut()
            .try_for_each(RestoreNode::check_no_evictions)?;
        libraries.iter().try_for_each(|code| self.load_library(code))?;
        // Save the keys before removing the marker. A cluster writes the removal to its Raft log immediately. If the
        // keys were not on disk by then, a crash could leave an incomplete restore without a marker.
        if self.is_cluster {
            self.nodes.iter_mut().try_for_each(RestoreNode::save)?;
        }
        self.wait_for_replicas()?;
        self.nodes[0]
            .link
            .call(&[b"FUNCTION", b"DELETE", marker::LIBRARY.as_bytes()])
            .map(drop)
    }

    /// Waits until the replicas of every primary have all its writes.
    pub fn wait_for_replicas(&mut self) -> Result<()> {
        let timeout = Duration::from_secs(self.connection.timeout.into());
        let mut nodes = self.nodes.iter_mut();
        nodes.try_for_each(|node| node.wait_for_replicas(self.is_cluster, timeout))
    }

    /// Makes a standalone server save a snapshot. Does nothing in a cluster. Call this last, or the snapshot would
    /// contain the marker that flags the restore as incomplete.
    pub fn save_after_finish(&mut self) -> Result<()> {
        if self.is_cluster {
            Ok(())
        } else {
            self.nodes[0].save()
        }
    }

    /// Loads a function library on the first node. In a cluster, the other nodes then receive the library
    /// automatically.
    fn load_library(&mut self, code: &[u8]) -> Result<()> {
        self.nodes[0]
            .link
            .call(&[b"FUNCTION", b"LOAD", b"REPLACE", code])
            .map(drop)
    }
}

/// Waits until `node` reaches every primary on the cluster bus. Call this before a login at an address that the cluster
/// has named, because a stranger may have the address of a dead primary. Returns `true` if it had to wait.
fn wait_for_primaries(node: &mut RestoreNode, connection: &RestoreConnection) -> Result<bool> {
    if !node.is_holdfast {
        return Ok(false);
    }
    let deadline = Instant::now() + PRIMARY_TIMEOUT.min(Duration::from_secs(connection.timeout.into()));
    let mut has_waited = false;
    loop {
        let reply = node.link.call(&[b"CLUSTER", b"STATUS"])?;
        let status: serde_json::Value = serde_json::from_slice(bytes(&reply)).map_err(failed)?;
        let list = |name: &str| {
            status[name]
                .as_array()
                .ok_or_else(|| failed("invalid reply to CLUSTER STATUS"))
        };
        let (nodes, shards) = (list("nodes")?, list("shards")?);
        // A primary that has restarted answers before it is in sync, and may look empty although its shard has keys.
        let mut down = nodes.iter().filter(|node| node["in_sync"] != true);
        let Some(dead) = down.find(|node| shards.iter().any(|shard| shard["primary"] == node["id"])) else {
            return Ok(has_waited);
        };
        if Instant::now() >= deadline {
            return Err(failed(format!(
                "the primary {} does not answer or does not serve yet; see 'holdfast cluster status'",
                dead["name"]
            )));
        }
        has_waited = true;
        std::thread::sleep(PRIMARY_POLL_INTERVAL);
    }
}

/// Returns the slots of each primary, by host and port.
fn primaries(seed: &mut ServerLink) -> Result<BTreeMap<(String, u16), SlotSet>> {
    let mut primaries = BTreeMap::<_, SlotSet>::new();
    for range in elements(&seed.call(&[b"CLUSTER", b"SLOTS"])?) {
        let (address, slots) = parse_range(range).ok_or_else(|| failed("invalid reply to CLUSTER SLOTS"))?;
        primaries.entry(address).or_default().extend_from(&slots);
    }
    if primaries.values().map(SlotSet::len).sum::<usize>() != usize::from(SLOTS) {
        return Err(failed(
            "the target cluster has unassigned slots; assign all slots first",
        ));
    }
    Ok(primaries)
}

fn parse_range(range: &RespValue) -> Option<((String, u16), SlotSet)> {
    let [RespValue::Int(first), RespValue::Int(last), primary, ..] = elements(range) else {
        return None;
    };
    let [host, RespValue::Int(port), ..] = elements(primary) else {
        return None;
    };
    let [first, last, port] = [first, last, port].map(|number| u16::try_from(*number).ok());
    let host = String::from_utf8_lossy(bytes(host)).into_owned();
    Some(((host, port?), SlotSet::from_ranges([(first?, last?)])?))
}
