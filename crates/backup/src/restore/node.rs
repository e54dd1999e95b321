//! Writes keys to one primary of the target. Each write can be repeated, and so can a restore.

use std::time::{Duration, Instant};

use holdfast_persistence_files::aof::Commands;
use holdfast_rdb::file::RdbRecord;
use holdfast_rdb::{Dialect, payload};
use holdfast_resp::{RespValue, decode_value};
use holdfast_storage::cold::PartCursor;
use holdfast_storage::snapshot::{KeyMeta, SnapshotSink};
use holdfast_storage::value::{Kind, ValueRef};

use crate::error::{Result, failed};
use crate::link::{ServerLink, bytes, elements};

/// Maximum size of a collection that is sent in a single RESTORE. A larger collection is split into several commands,
/// even if the target's own limit is higher, so that a target with `tier-dir` need not hold it in memory.
const MAX_COLLECTION_BYTES: usize = 8 << 20;
/// Bytes reserved in each command for RESP headers and options, in addition to the key and value.
const COMMAND_OVERHEAD_BYTES: usize = 4096;
const SAVE_RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long a node may take to learn that the marker was set or removed.
const MARKER_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_PAUSE: Duration = Duration::from_millis(10);
/// How long one WAIT may block, in ms. WAIT makes the replicas report their offsets.
const WAIT_TIMEOUT_MS: &[u8] = b"200";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WriteMode {
    /// The target serves no clients, so a large value may arrive in pieces.
    Offline,
    /// A key is replaced atomically.
    Replace,
    /// A key is written atomically, unless it exists.
    Add,
}

pub struct RestoreNode {
    pub link: ServerLink,
    /// False for Redis and Valkey.
    pub is_holdfast: bool,
    /// The size of the largest command that the node accepts.
    max_command_bytes: usize,
    /// The value of `evicted_keys` before the restore.
    evicted_keys: Option<String>,
    /// The value of `master_replid2` before the restore. It changes when the node is promoted.
    previous_history: Option<String>,
}

impl RestoreNode {
    pub fn new(link: ServerLink) -> Result<Self> {
        let mut node = Self {
            link,
            is_holdfast: false,
            max_command_bytes: usize::MAX,
            evicted_keys: None,
            previous_history: None,
        };
        // Redis and Valkey neither report nor enforce the marker, and do not know this command.
        node.is_holdfast = node.info("persistence", "restore_incomplete:")?.is_some();
        if node.is_holdfast {
            node.link.call(&[b"HF.BACKUP", b"ACCESS"])?;
        }
        node.previous_history = node.info("replication", "master_replid2:")?;
        node.evicted_keys = node.info("stats", "evicted_keys:")?;
        for limit in ["proto-max-bulk-len", "client-query-buffer-limit"] {
            if let Some(limit) = node.setting(limit).and_then(|limit| limit.parse().ok()) {
                node.max_command_bytes = node.max_command_bytes.min(limit);
            }
        }
        Ok(node)
    }

    /// Returns the rest of the INFO line that starts with `prefix`.
    pub fn info(&mut self, section: &str, prefix: &str) -> Result<Option<String>> {
        let reply = self.link.call(&[b"INFO", section.as_bytes()])?;
        let text = String::from_utf8_lossy(bytes(&reply));
        Ok(text
            .lines()
            .find_map(|line| line.strip_prefix(prefix))
            .map(str::to_owned))
    }

    /// Waits until the marker is present or absent on this node. Does not wait for a server that does not report the
    /// marker, such as Redis.
    pub fn wait_for_marker(&mut self, is_present: bool) -> Result<()> {
        let outdated = if is_present { "0" } else { "1" };
        let start = Instant::now();
        while self.info("persistence", "restore_incomplete:")?.as_deref() == Some(outdated) {
            if start.elapsed() > MARKER_TIMEOUT {
                let message =
                    format!("the node still reports restore_incomplete:{outdated}; check its CLUSTER INFO");
                return Err(failed(message).about(&self.link.address));
            }
            std::thread::sleep(POLL_PAUSE);
        }
        Ok(())
    }

    /// Returns a directive's value, or `None` if CONFIG GET is not allowed. Call this only while the link has no queued
    /// commands.
    fn setting(&mut self, name: &str) -> Option<String> {
        let reply = self.link.call(&[b"CONFIG", b"GET", name.as_bytes()]).ok()?;
        Some(String::from_utf8_lossy(bytes(elements(&reply).get(1)?)).into_owned())
    }

    pub fn put(&mut self, record: &RdbRecord, mode: WriteMode) -> Result<()> {
        let Some(value) = &record.value else {
            return Ok(());
        };
        self.link.flush_if_full()?;
        self.link.select(record.db);
        let dump = payload::dump(value.as_ref(), false, Dialect::Redis);
        let size = dump.len() + record.key.len() + 2 * COMMAND_OVERHEAD_BYTES;
        if mode == WriteMode::Offline
            && size > self.max_command_bytes.min(MAX_COLLECTION_BYTES)
            && matches!(
                value.as_ref().kind(),
                Kind::List | Kind::Set | Kind::Hash | Kind::Zset | Kind::Stream
            )
        {
            drop(dump);
            return self.put_in_pieces(record, value.as_ref());
        }
        // Send at least 1 for a key that expires, because RESTORE treats 0 as "no expiry".
        let expiry = record.expire_at_ms.map_or(0, |at| at.max(1)).to_string();
        let usage = record.freq.map(|count| ("FREQ", count.to_string()));
        let usage = usage.or_else(|| record.idle_s.map(|idle| ("IDLETIME", idle.to_string())));
        let mut command: Vec<&[u8]> = vec![b"RESTORE", &record.key, expiry.as_bytes(), &dump, b"ABSTTL"];
        if mode != WriteMode::Add {
            command.push(b"REPLACE");
        }
        if let Some((option, value)) = &usage {
            command.extend([option.as_bytes(), value.as_bytes()]);
        }
        self.queue_if_it_fits(&command)?;
        if record.is_protected {
            self.link.queue(&[b"BLESS", b"SET", &record.key, b"NO-EVICT"]);
        }
        Ok(())
    }

    /// Queues a DEL, followed by the commands that rebuild the collection, as in an AOF rewrite. All of them go into
    /// one pipeline. The pipeline is safe to resend, because the DEL removes any partial result.
    fn put_in_pieces(&mut self, record: &RdbRecord, value: ValueRef<'_>) -> Result<()> {
        let meta = KeyMeta {
            db: record.db,
            key: &record.key,
            expire_at_ms: record.expire_at_ms,
            access: 0,
            is_protected: record.is_protected,
        };
        let mut commands = Commands::default();
        if value.kind() == Kind::Stream {
            let mut parts = PartCursor::default();
            while let Some(part) = parts.next(value) {
                commands.part(&meta, value, &part);
            }
        } else {
            commands.value(&meta, value);
        }
        self.link.queue(&[b"DEL", &record.key]);
        let mut rest = &commands.take()[..];
        while let Some((command, size)) = decode_value(rest).map_err(failed)? {
            self.queue_if_it_fits(&elements(&command).iter().map(bytes).collect::<Vec<_>>())?;
            rest = &rest[size..];
        }
        Ok(())
    }

    fn queue_if_it_fits(&mut self, command: &[&[u8]]) -> Result<()> {
        let size = command.iter().map(|argument| argument.len()).sum::<usize>() + COMMAND_OVERHEAD_BYTES;
        if size > self.max_command_bytes {
            return Err(failed(format!(
                "a value is too large for {}; set its proto-max-bulk-len and client-query-buffer-limit to at least {size}",
                self.link.address
            )));
        }
        self.link.queue(command);
        Ok(())
    }

    /// Sends the commands that are still queued. Then fails if the node has evicted any keys during the restore.
    pub fn check_no_evictions(&mut self) -> Result<()> {
        if self.info("stats", "evicted_keys:")? != self.evicted_keys {
            return Err(
                failed("keys were evicted during the restore; raise maxmemory").about(&self.link.address)
            );
        }
        Ok(())
    }

    /// Waits until all replicas have the node's writes, so that a failover cannot lose restored keys. Fails if that takes
    /// longer than `timeout`, or if a failover has already happened.
    pub fn wait_for_replicas(&mut self, is_cluster: bool, timeout: Duration) -> Result<()> {
        let number = |text: &str| text.parse::<u64>().ok();
        let end = self.info("replication", "master_repl_offset:")?;
        let (end, start) = (end.as_deref().and_then(number), Instant::now());
        loop {
            let reply = self.link.call(&[b"INFO", b"replication"])?;
            let text = String::from_utf8_lossy(bytes(&reply));
            let field = |prefix: &str| text.lines().find_map(|line| line.strip_prefix(prefix));
            if field("role:") != Some("master")
                || field("master_replid2:") != self.previous_history.as_deref()
            {
                return Err(failed("a failover happened during the restore").about(&self.link.address));
            }
            let online = text.lines().filter(|line| line.contains(",state=online,"));
            let offsets =
                online.filter_map(|line| line.split(',').find_map(|part| part.strip_prefix("offset=")));
            let complete = offsets.filter(|offset| number(offset) >= end).count() as u64;
            let mut expected = field("connected_slaves:").and_then(number).unwrap_or(0);
            if is_cluster {
                expected = expected.max(self.live_cluster_replicas()?);
            }
            if complete >= expected {
                return Ok(());
            }
            if start.elapsed() > timeout {
                let message = format!(
                    "only {complete} of {expected} replicas have the restored keys; repair or stop the others, or raise --timeout"
                );
                return Err(failed(message).about(&self.link.address));
            }
            let expected = expected.to_string();
            self.link.call(&[b"WAIT", expected.as_bytes(), WAIT_TIMEOUT_MS])?;
            std::thread::sleep(POLL_PAUSE);
        }
    }

    /// Counts this node's replicas that have not failed, including those that are not connected to it yet.
    fn live_cluster_replicas(&mut self) -> Result<u64> {
        let id = self.link.call(&[b"CLUSTER", b"MYID"])?;
        let replicas = self.link.call(&[b"CLUSTER", b"REPLICAS", bytes(&id)])?;
        let is_live = |line: &&RespValue| {
            let flags = bytes(line).split(|byte| *byte == b' ').nth(2).unwrap_or_default();
            !flags.split(|byte| *byte == b',').any(|flag| flag == b"fail")
        };
        Ok(elements(&replicas).iter().filter(is_live).count() as u64)
    }

    /// Waits until the restored keys are on disk. Does not wait if the node is configured without durability, for
    /// example with `appendfsync no`, or with neither an AOF nor save points.
    pub fn save(&mut self) -> Result<()> {
        if self.info("persistence", "aof_enabled:")?.as_deref() == Some("1") {
            if self
                .setting("appendfsync")
                .is_some_and(|policy| policy == "everysec")
            {
                self.link.call(&[b"WAITAOF", b"1", b"0", b"0"])?;
            }
            return Ok(());
        }
        if self.setting("save").is_none_or(|points| points.is_empty()) {
            return Ok(());
        }
        loop {
            match self.link.call(&[b"SAVE"]) {
                Err(error) if error.to_string().contains("already in progress") => {
                    std::thread::sleep(SAVE_RETRY_PAUSE)
                }
                outcome => return outcome.map(drop),
            }
        }
    }
}
