//! Enforces `client-output-buffer-limit`, which limits a client's pending output.
//!
//! Must not know: sockets.

use std::sync::atomic::Ordering;

use holdfast_config::{self as config, OutputLimit};

use super::Engine;
use crate::client::{Client, ClientClass, flag};
use crate::memory::Share;

impl Engine {
    fn output_limit(&self, client: &Client) -> OutputLimit {
        // MONITOR clients use the Pub/Sub limit, because like subscribers they receive output without sending commands.
        if client.has_flag(flag::MONITOR) {
            return self.config.client_output_limit(config::OutputClass::Pubsub);
        }
        let class = client.class();
        let mut limit = self.config.client_output_limit(match class {
            ClientClass::Normal | ClientClass::Master => config::OutputClass::Normal,
            ClientClass::Replica => config::OutputClass::Replica,
            ClientClass::Pubsub => config::OutputClass::Pubsub,
        });
        if class == ClientClass::Replica && limit.hard_bytes > 0 {
            if self.configured_replica_limit().is_none() {
                limit.hard_bytes = limit.hard_bytes.min(self.share(Share::Log));
            }
            // Raise a replica's limit to at least the backlog size. A lower limit would save no memory, because the
            // backlog is kept anyway.
            let kept = self.config.repl_backlog_size() as u64;
            limit.hard_bytes = limit.hard_bytes.max(kept);
        }
        limit
    }

    /// Returns the hard limit of replicas in bytes, unless it has its default value. The reserve limits that one.
    pub(super) fn configured_replica_limit(&self) -> Option<u64> {
        const DEFAULT_BYTES: u64 = 256 << 20;
        let limit = self.config.client_output_limit(config::OutputClass::Replica);
        Some(limit.hard_bytes).filter(|bytes| *bytes != DEFAULT_BYTES)
    }

    /// Sets a client's mailbox limit to the hard output limit of its client class.
    pub fn apply_output_limit(&self, client: &Client) {
        client.set_mail_limit(self.output_limit(client).hard_bytes as usize);
    }

    /// Returns the maximum size of one reply in bytes: the hard limit of the client's class, if any.
    pub fn reply_limit(&self, client: &Client) -> usize {
        match self.output_limit(client).hard_bytes {
            0 => usize::MAX,
            bytes => bytes as usize,
        }
    }

    /// Returns `true` if a client's output is over the hard limit of its class.
    pub fn over_hard_limit(&self, client: &Client, bytes: usize) -> bool {
        let limit = self.output_limit(client).hard_bytes as usize;
        limit > 0 && bytes > limit
    }

    /// Returns `true` if a client's output has exceeded its soft limit for longer than allowed.
    pub fn over_soft_limit(&self, client: &Client, steady_ms: i64) -> bool {
        let limit = self.output_limit(client);
        let bytes = client.output.load(Ordering::Relaxed) + client.mail_len();
        if limit.soft_bytes == 0 || bytes <= limit.soft_bytes as usize {
            client.over_soft_since_ms.store(0, Ordering::Relaxed);
            return false;
        }
        let since = client.over_soft_since_ms.load(Ordering::Relaxed);
        if since == 0 {
            client.over_soft_since_ms.store(steady_ms, Ordering::Relaxed);
            return false;
        }
        steady_ms - since > limit.soft_seconds as i64 * 1000
    }
}
