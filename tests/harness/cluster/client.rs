//! A cluster-aware client. It fetches the slot map from any node, keeps a connection per node and follows redirections.
//!
//! Must not know: the data that callers write.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use super::{Connect, SLOTS, slot_of};
use crate::client::Client;
use crate::reply::Reply;
use crate::wait::wait_for;

/// Maximum number of redirections per command, as in redis-py and ioredis.
const MAX_REDIRECTIONS: usize = 16;

/// Errors that end without an operator's help. A lease expires if the node stalls, which happens on a busy machine.
pub const TRANSIENT_ERRORS: [&str; 4] = [
    "CLUSTERDOWN",
    "TRYAGAIN",
    "LOADING",
    "ERR The lease of this node expired",
];

/// The numbers of redirections that clients have followed.
#[derive(Debug, Default)]
pub struct Redirections {
    /// Number of MOVED errors.
    pub moved: AtomicU64,
    /// Number of ASK errors.
    pub asked: AtomicU64,
}

/// A client that routes each command to the owner of its slot.
pub struct Routed {
    connect: Connect,
    nodes: Vec<SocketAddr>,
    /// Index of the next node to ask for the slot map.
    next: usize,
    owners: Vec<Option<SocketAddr>>,
    connections: HashMap<SocketAddr, Client>,
    timeout: Duration,
    redirections: Arc<Redirections>,
}

impl Routed {
    /// Creates a client with the given seed nodes and reply timeout.
    pub fn new(connect: Connect, nodes: Vec<SocketAddr>, timeout: Duration) -> Routed {
        Routed {
            connect,
            nodes,
            next: 0,
            owners: vec![None; usize::from(SLOTS)],
            connections: HashMap::new(),
            timeout,
            redirections: Arc::default(),
        }
    }

    /// Counts this client's redirections in `redirections`.
    #[must_use]
    pub fn counting(mut self, redirections: &Arc<Redirections>) -> Routed {
        self.redirections = Arc::clone(redirections);
        self
    }

    /// Runs a command whose second word is its key. Repeats it after a broken connection or one of the
    /// [`TRANSIENT_ERRORS`], so it must be safe to run twice.
    ///
    /// # Errors
    /// Fails on another error reply, or if no node serves the key in time.
    pub fn run<A: AsRef<[u8]>>(&mut self, words: &[A]) -> Result<Reply> {
        let (slot, mut last) = (slot_of(words[1].as_ref()), String::new());
        let waited = wait_for("a node serves the slot", || {
            match self.call(slot, words) {
                Ok(reply) if !reply.is_error() => return Ok(Some(reply)),
                Ok(reply) if !reply.is_error_among(&TRANSIENT_ERRORS) => bail!("{reply:?}"),
                Ok(reply) => last = format!("{reply:?}"),
                Err(error) => last = format!("{error:#}"),
            }
            self.owners.fill(None);
            Ok(None)
        });
        waited.with_context(|| format!("slot {slot}: {last}"))
    }

    /// Runs each command as [`Routed::run`] does, but saves round trips if many keys have the same owner.
    ///
    /// # Errors
    /// Fails if [`Routed::run`] fails.
    pub fn run_each<A: AsRef<[u8]>>(&mut self, commands: &[Vec<A>]) -> Result<Vec<Reply>> {
        let slot = commands.first().map_or(0, |words| slot_of(words[1].as_ref()));
        let mut replies = self.call_all(slot, commands).unwrap_or_default().into_iter();
        let complete = |words: &Vec<A>| match replies.next() {
            Some(reply) if !reply.is_error() => Ok(reply),
            Some(_) | None => self.run(words),
        };
        commands.iter().map(complete).collect()
    }

    /// Runs one command on the owner of `slot`. An error reply other than a redirection is returned as `Ok`. After a
    /// failure, the next command refreshes the slot map.
    ///
    /// # Errors
    /// Fails if the slot has no known owner, the owner does not reply, or there are too many redirections.
    pub fn call<A: AsRef<[u8]>>(&mut self, slot: u16, words: &[A]) -> Result<Reply> {
        let words: Vec<&[u8]> = words.iter().map(AsRef::as_ref).collect();
        let mut replies = self.call_all(slot, &[words])?;
        replies.pop().context("a reply for the command")
    }

    /// Runs commands on the owner of `slot` in one pipeline. If the first is redirected, or a command of a
    /// transaction, all are resent.
    ///
    /// # Errors
    /// Fails in the same cases as [`Routed::call`].
    pub fn call_all<A: AsRef<[u8]>>(&mut self, slot: u16, commands: &[Vec<A>]) -> Result<Vec<Reply>> {
        let is_transaction = commands
            .first()
            .is_some_and(|words| words[0].as_ref() == b"MULTI");
        let mut asking = None;
        for _ in 0..MAX_REDIRECTIONS {
            let owner = match asking {
                Some(address) => address,
                None => self.owner(slot)?,
            };
            let replies = self.call_at(owner, commands, asking.is_some());
            let replies = match replies {
                Ok(replies) => replies,
                Err(error) => {
                    self.forget(owner);
                    return Err(error);
                }
            };
            asking = None;
            let decisive = if is_transaction { replies.len() } else { 1 };
            match replies
                .iter()
                .take(decisive)
                .find(|reply| reply.is_error())
                .and_then(redirection)
            {
                Some((true, to)) => {
                    self.redirections.asked.fetch_add(1, Ordering::Relaxed);
                    asking = Some(to);
                }
                Some((false, to)) => {
                    self.redirections.moved.fetch_add(1, Ordering::Relaxed);
                    self.owners[usize::from(slot)] = Some(to);
                }
                None => return Ok(replies),
            }
        }
        bail!("too many redirects for slot {slot}")
    }

    fn call_at<A: AsRef<[u8]>>(
        &mut self,
        at: SocketAddr,
        commands: &[Vec<A>],
        asking: bool,
    ) -> Result<Vec<Reply>> {
        let client = match self.connections.entry(at) {
            std::collections::hash_map::Entry::Occupied(entry) => entry.into_mut(),
            std::collections::hash_map::Entry::Vacant(entry) => {
                let mut client = (self.connect)(at)?;
                client.set_timeout(self.timeout);
                entry.insert(client)
            }
        };
        let mut all: Vec<Vec<&[u8]>> = Vec::new();
        if asking {
            all.push(vec![b"ASKING"]);
        }
        all.extend(
            commands
                .iter()
                .map(|words| words.iter().map(AsRef::as_ref).collect()),
        );
        let mut replies = client.pipeline(&all)?;
        if asking {
            replies.remove(0);
        }
        Ok(replies)
    }

    /// Returns the owner of `slot`, fetching the slot map if needed.
    ///
    /// # Errors
    /// Fails if no owner is reported.
    pub fn owner(&mut self, slot: u16) -> Result<SocketAddr> {
        if self.owners[usize::from(slot)].is_none() {
            self.learn()?;
        }
        self.owners[usize::from(slot)].with_context(|| format!("nobody owns slot {slot}"))
    }

    /// Drops the connection to `node` and clears the slot map.
    pub fn forget(&mut self, node: SocketAddr) {
        self.connections.remove(&node);
        self.owners.fill(None);
    }

    /// Fetches the slot map. Tries the known nodes in round-robin order until one answers.
    fn learn(&mut self) -> Result<()> {
        let mut last = None;
        for _ in 0..self.nodes.len() {
            let node = self.nodes[self.next % self.nodes.len()];
            self.next += 1;
            match self.learn_from(node) {
                Ok(()) => return Ok(()),
                Err(error) => {
                    self.connections.remove(&node);
                    last = Some(error);
                }
            }
        }
        Err(last.context("there are nodes")?)
    }

    fn learn_from(&mut self, node: SocketAddr) -> Result<()> {
        let command: Vec<Vec<&[u8]>> = vec![vec![b"CLUSTER", b"SLOTS"]];
        let replies = self.call_at(node, &command, false)?;
        let Some(Reply::Array(ranges)) = replies.first() else {
            bail!("CLUSTER SLOTS: {replies:?}");
        };
        for range in ranges {
            let (first, last, owner) = parse(range).with_context(|| format!("{range:?}"))?;
            for slot in first..=last {
                self.owners[usize::from(slot)] = Some(owner);
            }
        }
        Ok(())
    }
}

/// Parses a CLUSTER SLOTS range into its first slot, last slot and primary address.
fn parse(range: &Reply) -> Option<(u16, u16, SocketAddr)> {
    let Reply::Array(parts) = range else { return None };
    let slot = |n: usize| -> Option<u16> { u16::try_from(parts.get(n)?.integer()?).ok() };
    let Reply::Array(owner) = parts.get(2)? else {
        return None;
    };
    let address = format!("{}:{}", owner.first()?.text()?, owner.get(1)?.integer()?);
    Some((slot(0)?, slot(1)?, address.parse().ok()?))
}

/// Parses the target of a MOVED or ASK error. The flag is `true` for ASK.
pub(crate) fn redirection(reply: &Reply) -> Option<(bool, SocketAddr)> {
    let Reply::Error(text) = reply else { return None };
    let mut words = std::str::from_utf8(text).ok()?.split(' ');
    let ask = match words.next()? {
        "ASK" => true,
        "MOVED" => false,
        _ => return None,
    };
    Some((ask, words.nth(1)?.parse().ok()?))
}
