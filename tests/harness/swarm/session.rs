//! The clients of the workloads. A session takes the scenario's way in, follows redirections, and reports every error and
//! closed connection with the causes that would explain it. It never repeats a request that may have taken effect.
//!
//! Must not know: the steps, the workloads' data.

use std::collections::HashMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::findings::Cause::*;
use super::findings::{Cause, Check, Suspicion};
use super::scenario::Features;
use super::stalls::{Stalls, Stopwatch};
use crate::client::Client;
use crate::cluster::client::redirection;
use crate::cluster::slot_of;
use crate::reply::{Reply, encode_command};
use crate::wait::Pauses;
use crate::words::join_short;

pub(super) const PASSWORD: &str = "admin-secret";
/// The name of the limited user, which is also its password.
pub(super) const LIMITED_USER: &str = "app";
/// The database of the clients with the option `several-databases`.
pub(super) const OTHER_DATABASE: u32 = 3;
/// Something that should happen counts as hung after this time. Stalls of the machine do not count.
const PATIENCE: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which a client that waits for a reply checks its time limits.
const REPLY_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// During a fault, an impatient client gives up after this time, so that it finds a new primary early.
const IMPATIENT_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause after a request that was not answered.
const BACK_OFF: Duration = Duration::from_millis(20);
/// The standalone port passes a longer reply on in pieces. A change of roles meanwhile closes the connection, as
/// docs/guide/standalone-port.md says.
const MAX_BUFFERED_REPLY_BYTES: usize = 1 << 20;
/// A client with this many bytes of buffers may be evicted from a nearly full reserve, as docs/guide/memory.md says.
const LARGE_CLIENT_BYTES: usize = 32 << 10;
/// A part of the last reply to an evicted client.
const EVICTED: &str = "more than the clients' share";
/// A part of the error for a request that may have taken effect.
const UNKNOWN_OUTCOME: &str = "may or may not";
/// A write that no replica confirms fails after `cluster-node-timeout` or `cluster-transaction-timeout`, which are at least 5 s
/// here. That wait may have begun with an earlier write.
const LONG_WAIT_FOR_REPLICAS: Duration = Duration::from_secs(4);
const MAX_REDIRECTIONS: usize = 16;
/// An episode keeps at most this many suspicions with the same symptom and excuses.
const MAX_REPETITIONS: usize = 2;

/// The documented errors: a part of the text, whether the request certainly had no effect, and the possible causes.
const ERRORS: &[(&str, bool, &[Cause])] = &[
    (UNKNOWN_OUTCOME, false, &[Outage]),
    ("The node that ran the command was lost", false, &[Outage]),
    ("The lease of this node expired", false, &[Outage]),
    ("command while the cluster is down", false, &[Outage]),
    ("CLUSTERDOWN", true, &[Outage]),
    ("LOADING", true, &[Outage]),
    ("MASTERDOWN", true, &[Outage, VisibleChange]),
    ("READONLY", true, &[Outage, VisibleChange]),
    ("UNBLOCKED", true, &[Outage, VisibleChange]),
    ("TRYAGAIN", true, &[Outage, KeyMigration]),
    ("NOREPLICAS", true, &[TooFewReplicas]),
    ("OOM ", true, &[MemoryFull]),
    ("bytes that it may take", false, &[CompetingRequests]),
    (EVICTED, false, &[]),
    ("MISCONF", true, &[DiskFault]),
    (
        "within tier-read-timeout",
        true,
        &[DiskFault, Stall, ProcessPause],
    ),
    ("IOERR", true, &[DiskFault, Stall]),
    ("BUSY ", true, &[Stall, DiskFault, Outage]),
];

/// The words of a command.
pub(super) type Words = Vec<Vec<u8>>;

/// Splits a command at its spaces.
pub(super) fn command(line: &str) -> Words {
    line.split(' ').map(Vec::from).collect()
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// What the clients of a run share with each other and with the steps.
#[derive(Default)]
pub(super) struct Shared {
    pub features: Features,
    pub seed: u64,
    /// The folder for the logs of the run.
    pub output: PathBuf,
    /// The scenario's directives, with their values.
    pub settings: Vec<(String, String)>,
    /// A shorter [`PATIENCE`], which only a planted fault sets.
    pub short_patience: OnceLock<Duration>,
    /// The sum of `maxmemory` over the first primaries, in bytes.
    pub total_maxmemory: usize,
    pub stalls: Stalls,
    /// The address at which clients reach each node, or `None` for a node that was removed.
    pub entries: Mutex<Vec<Option<SocketAddr>>>,
    /// Outside a cluster, the node that clients use.
    pub primary: AtomicUsize,
    pub has_password: AtomicBool,
    /// The index of the current episode.
    pub episode: AtomicUsize,
    /// False once the clients must stop.
    pub is_running: AtomicBool,
    /// True from a fault until it is healed. No reply is late meanwhile.
    pub has_fault: AtomicBool,
    /// True if the current episode has had a [`Cause::Disturbance`].
    pub is_disturbed: AtomicBool,
    /// True once a step has set a node's clock. The clocks then differ by whole hours for the rest of the run.
    pub has_clock_skew: AtomicBool,
    /// The clients hardly pause until this time, so that requests are under way when a step begins.
    pub burst_until: Mutex<Option<Instant>>,
    pub answered: AtomicU64,
    pub suspicions: Mutex<Vec<Suspicion>>,
    sessions: AtomicU64,
}

/// The result of a request.
#[derive(Debug, PartialEq)]
pub(super) enum Outcome {
    /// One reply for each command.
    Answered(Vec<Reply>),
    Refused,
    Unknown,
}

/// One client.
pub(super) struct Session<'s> {
    pub shared: &'s Shared,
    pub rng: SmallRng,
    database: u32,
    /// True if the client logs in as the default user, even with the option `limited-user`.
    is_admin: bool,
    /// See [`IMPATIENT_TIMEOUT`].
    pub is_impatient: bool,
    /// True if replies may have [`LARGE_CLIENT_BYTES`]. The connection cannot tell, because it may be evicted while its reply
    /// waits for the AOF or a replica. Set it before the first request.
    pub has_large_replies: bool,
    /// The node that gets the requests whose owner is unknown or does not matter.
    entry: Option<usize>,
    owners: HashMap<u16, usize>,
    connections: HashMap<usize, Connection<'s>>,
}

/// A connection that has logged in.
pub(super) struct Connection<'s> {
    shared: &'s Shared,
    pub node: usize,
    client: Client,
    is_impatient: bool,
    /// True once a request has had [`LARGE_CLIENT_BYTES`], or if replies may have as many.
    is_large: bool,
    /// When the latest request was sent.
    sent_at: Instant,
    /// Number of push messages that have arrived among replies.
    pub skipped_pushes: usize,
}

impl Shared {
    pub fn new(features: Features, seed: u64) -> Shared {
        Shared {
            has_password: features.satisfy("password").into(),
            features,
            seed,
            ..Shared::default()
        }
    }

    /// See [`Features::satisfy`].
    pub fn has(&self, needs: &str) -> bool {
        self.features.satisfy(needs)
    }

    /// Reports a possible violation, which any of `excuses` explains.
    pub fn suspect(&self, check: Check, symptom: &str, detail: impl fmt::Display, excuses: &[Cause]) {
        let new = Suspicion::new(check, symptom, detail, excuses);
        let mut all = lock(&self.suspicions);
        let is_same = |old: &&Suspicion| old.symptom == new.symptom && old.excuses == new.excuses;
        if all.iter().filter(is_same).count() < MAX_REPETITIONS {
            all.push(new);
        }
    }

    /// Repeats `attempt` until it succeeds. Returns its last error after [`PATIENCE`].
    pub fn eventually<T>(&self, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
        let (stopwatch, mut pauses) = (self.stalls.stopwatch(), Pauses::default());
        loop {
            let began = Instant::now();
            match attempt() {
                Err(_) if !self.is_late(stopwatch) => {}
                result => return result,
            }
            // Leave most of the CPU to the nodes, also if an attempt is costly.
            std::thread::sleep(began.elapsed().min(REPLY_POLL_INTERVAL) * 3);
            pauses.rest();
        }
    }

    pub fn is_late(&self, stopwatch: Stopwatch) -> bool {
        self.stalls
            .has_exceeded(stopwatch, self.short_patience.get().copied().unwrap_or(PATIENCE))
    }

    /// Returns a client that behaves like an application.
    pub fn session(&self) -> Session<'_> {
        let number = self.sessions.fetch_add(1, Relaxed);
        Session {
            shared: self,
            rng: SmallRng::seed_from_u64(self.seed.rotate_left(32) ^ number),
            database: if self.has("several-databases") {
                OTHER_DATABASE
            } else {
                0
            },
            is_admin: false,
            is_impatient: false,
            has_large_replies: false,
            entry: None,
            owners: HashMap::new(),
            connections: HashMap::new(),
        }
    }

    /// Returns a client that takes the same way in, and may run all commands.
    pub fn admin_session(&self) -> Session<'_> {
        Session {
            is_admin: true,
            ..self.session()
        }
    }

    /// Returns the nodes that clients may use.
    pub fn entry_nodes(&self) -> Vec<usize> {
        if self.has("server") {
            return vec![self.primary.load(Relaxed)];
        }
        let entries = lock(&self.entries);
        (0..entries.len())
            .filter(|node| entries[*node].is_some())
            .collect()
    }

    /// Connects to a node without logging in. Returns `None` if the node is down.
    pub fn connect(&self, node: usize) -> Option<Connection<'_>> {
        let address = lock(&self.entries)[node]?;
        let connect = || -> Result<Client> {
            let mut client = Client::connect_within(address, CONNECT_TIMEOUT)?;
            client.stream().set_write_timeout(Some(3 * PATIENCE))?;
            if self.has("tls") {
                client.start_tls()?;
            }
            Ok(client)
        };
        let report = |error: &anyhow::Error| {
            self.suspect(
                Check::Replies,
                "a node refuses connections",
                format!("node {node}: {error:#}"),
                &[NodeDown(node), Stall],
            );
        };
        let client = connect().inspect_err(report).ok()?;
        Some(Connection {
            shared: self,
            node,
            client,
            is_impatient: false,
            is_large: false,
            sent_at: Instant::now(),
            skipped_pushes: 0,
        })
    }
}

impl Outcome {
    /// Returns the last reply of a request that was answered.
    pub fn reply(self) -> Option<Reply> {
        match self {
            Outcome::Answered(mut replies) => replies.pop(),
            Outcome::Refused | Outcome::Unknown => None,
        }
    }
}

impl<'s> Session<'s> {
    #[must_use]
    pub fn in_database(self, database: u32) -> Self {
        Session {
            database,
            connections: HashMap::new(),
            ..self
        }
    }

    /// Makes `node` the entry node, until a request fails.
    #[must_use]
    pub fn through(self, node: usize) -> Self {
        Session {
            entry: Some(node),
            ..self
        }
    }

    /// Returns the entry node of the last request, if that was answered.
    pub fn entry(&self) -> Option<usize> {
        self.entry
    }

    /// Pauses for about `mean_ms`. Returns `false` once the client must stop.
    pub fn pause(&mut self, mean_ms: u64) -> bool {
        let divisor = if self.shared.has("heavy-load") { 6 } else { 1 };
        let pause = Duration::from_micros(self.rng.random_range(0..=2000 * mean_ms / divisor));
        let began = Instant::now();
        while self.shared.is_running.load(Relaxed) {
            let is_burst = lock(&self.shared.burst_until).is_some_and(|until| Instant::now() < until);
            let left = (if is_burst { pause / 20 } else { pause }).saturating_sub(began.elapsed());
            if left.is_zero() {
                return true;
            }
            std::thread::sleep(left.min(BACK_OFF));
        }
        false
    }

    /// Sends commands for the slot of `key` at once. A cluster client may send only one command or one transaction, unless
    /// all commands may run twice. Any error is a suspicion.
    pub fn call(&mut self, key: &str, commands: &[Words]) -> Outcome {
        let outcome = self.try_call(key, commands);
        let Outcome::Answered(replies) = &outcome else {
            return outcome;
        };
        let Some(error) = replies.iter().find_map(first_error) else {
            return outcome;
        };
        let detail = join_short(&commands[commands.len() / 2]);
        self.shared.suspect(
            Check::Replies,
            &format!("unexpected error {error}"),
            format!("{detail}: {error}"),
            &[],
        );
        Outcome::Unknown
    }

    /// Like [`Session::call`], but returns the errors that are not in [`ERRORS`] as replies.
    pub fn try_call(&mut self, key: &str, commands: &[Words]) -> Outcome {
        let slot = slot_of(key.as_bytes());
        let outcome = self.route(slot, commands);
        if let Outcome::Answered(_) = outcome {
            self.shared.answered.fetch_add(1, Relaxed);
        } else {
            self.owners.remove(&slot);
            self.entry = None;
            std::thread::sleep(BACK_OFF);
        }
        outcome
    }

    /// Repeats commands until they are answered without an error, so they must be safe to run twice.
    pub fn insist(&mut self, key: &str, commands: &[Words]) -> Result<Vec<Reply>> {
        let shared = self.shared;
        let replies = shared.eventually(|| match self.try_call(key, commands) {
            Outcome::Answered(replies) => Ok(replies),
            Outcome::Refused | Outcome::Unknown => bail!("a request is never answered"),
        });
        let replies = replies.with_context(|| join_short(&commands[0]))?;
        match replies.iter().find_map(first_error) {
            Some(error) => bail!("unexpected error {error}"),
            None => Ok(replies),
        }
    }

    /// Like [`Session::insist`], for one command whose second word is its key.
    pub fn ask(&mut self, line: &str) -> Result<Reply> {
        let key = line.split(' ').nth(1).unwrap_or_default();
        self.insist(key, &[command(line)])?.pop().context("one reply")
    }

    /// Opens a new connection, to the last known owner of `key` or else to any node.
    pub fn open(&mut self, key: &str) -> Option<Connection<'s>> {
        let owner = self.owners.get(&slot_of(key.as_bytes())).copied();
        let owner = owner.or(self.entry.filter(|_| !self.shared.has("one-address")));
        let node = owner.unwrap_or_else(|| self.random_entry());
        self.log_in(node)
    }

    fn random_entry(&mut self) -> usize {
        *super::draw::pick(&self.shared.entry_nodes(), &mut self.rng)
    }

    fn route(&mut self, slot: u16, commands: &[Words]) -> Outcome {
        let entry = self
            .entry
            .filter(|_| self.shared.has("cluster"))
            .unwrap_or_else(|| self.random_entry());
        self.entry = Some(entry);
        let (mut node, mut is_asking) = (self.owners.get(&slot).copied().unwrap_or(entry), false);
        for _ in 0..MAX_REDIRECTIONS {
            let Some(mut connection) = self.connections.remove(&node).or_else(|| self.log_in(node)) else {
                return Outcome::Refused;
            };
            connection.is_impatient = self.is_impatient;
            let replies = match is_asking {
                true => connection.exchange_asking(commands),
                false => connection.exchange(commands),
            };
            let Some(replies) = replies else {
                return Outcome::Unknown;
            };
            let target = replies
                .iter()
                .find_map(redirection)
                .filter(|_| !self.shared.has("one-address"));
            let Some((is_ask, address)) = target else {
                let outcome = connection.judge(commands, replies);
                self.connections.insert(node, connection);
                return outcome;
            };
            self.connections.insert(node, connection);
            // A pipeline of separate commands may find only some of its keys moved.
            if is_ask && commands.len() > 1 && commands[0][0] != b"MULTI" {
                return self.call_separately(slot, commands);
            }
            let Some(next) = lock(&self.shared.entries)
                .iter()
                .position(|entry| *entry == Some(address))
            else {
                self.shared.suspect(
                    Check::Replies,
                    "redirected to an unknown address",
                    address,
                    &[VisibleChange],
                );
                return Outcome::Refused;
            };
            (node, is_asking) = (next, is_ask);
            if !is_ask {
                self.owners.insert(slot, node);
            }
        }
        self.shared.suspect(
            Check::Replies,
            "redirected in a circle",
            slot,
            &[Outage, VisibleChange],
        );
        Outcome::Refused
    }

    fn call_separately(&mut self, slot: u16, commands: &[Words]) -> Outcome {
        let replies = commands.chunks(1).map(|one| self.route(slot, one).reply());
        replies
            .collect::<Option<_>>()
            .map_or(Outcome::Unknown, Outcome::Answered)
    }

    fn log_in(&mut self, node: usize) -> Option<Connection<'s>> {
        let shared = self.shared;
        let mut connection = shared.connect(node)?;
        connection.is_impatient = self.is_impatient;
        connection.is_large = self.has_large_replies;
        connection.finish_handshake()?;
        let is_limited = shared.has("limited-user") && !self.is_admin;
        let lines = [
            (is_limited, format!("AUTH {LIMITED_USER} {LIMITED_USER}")),
            (
                !is_limited && shared.has_password.load(Relaxed),
                format!("AUTH {PASSWORD}"),
            ),
            (shared.has("resp3"), "HELLO 3".to_owned()),
            (self.database != 0, format!("SELECT {}", self.database)),
            (shared.has("tracking"), "CLIENT TRACKING ON".to_owned()),
        ];
        let commands: Vec<Words> = lines
            .iter()
            .filter(|(is_needed, _)| *is_needed)
            .map(|(_, line)| command(line))
            .collect();
        let replies = connection.exchange(&commands)?;
        // A node that has lost its password refuses AUTH, but serves. The check of the rights reports that.
        let mut errors = replies.iter().filter_map(first_error);
        if let Some(error) = errors.find(|error| !error.contains("without any password configured")) {
            shared.suspect(
                Check::Replies,
                &format!("the login fails: {error}"),
                node,
                &[NodeDown(node), Outage],
            );
            return None;
        }
        Some(connection)
    }
}

impl Connection<'_> {
    /// Waits for the TLS handshake as long as for a reply. A frozen node accepts connections, but does not answer.
    fn finish_handshake(&mut self) -> Option<()> {
        let attempt = |client: &mut Client| Ok(client.handshake_within(REPLY_POLL_INTERVAL)?.then_some(()));
        match self.poll(|_| false, attempt) {
            Ok(Some(())) => return Some(()),
            Ok(None) => self.report_silence("the TLS handshake"),
            Err(error) => self.report_close(&error),
        }
        None
    }

    /// Sends commands at once, and returns their replies. Returns `None` if the connection is no longer usable.
    pub fn exchange(&mut self, commands: &[Words]) -> Option<Vec<Reply>> {
        self.send(commands)?;
        commands.iter().map(|words| self.receive_reply(words)).collect()
    }

    fn exchange_asking(&mut self, commands: &[Words]) -> Option<Vec<Reply>> {
        let mut replies = self.exchange(&[&[command("ASKING")], commands].concat())?;
        replies.remove(0);
        Some(replies)
    }

    pub fn send(&mut self, commands: &[Words]) -> Option<()> {
        let sent = self.send_unchecked(commands);
        sent.inspect_err(|error| self.report_close(error)).ok()
    }

    /// Sends commands for which the server may close the connection.
    pub fn send_unchecked(&mut self, commands: &[Words]) -> Result<()> {
        let mut bytes = Vec::new();
        commands
            .iter()
            .for_each(|words| encode_command(words, &mut bytes));
        self.sent_at = Instant::now();
        self.is_large |= bytes.len() >= LARGE_CLIENT_BYTES;
        self.client.send_raw(&bytes)
    }

    /// Waits for the reply to `words`, and skips push messages.
    pub fn receive_reply(&mut self, words: &Words) -> Option<Reply> {
        loop {
            match self.receive_unchecked(|_| false) {
                Ok(Some(Reply::Push(_))) => {
                    self.skipped_pushes += 1;
                    continue;
                }
                Ok(Some(reply)) => return Some(reply),
                Ok(None) => self.report_silence(&join_short(words)),
                Err(error) => self.report_close(&error.context(join_short(words))),
            }
            return None;
        }
    }

    /// Like [`Self::receive_unchecked`]. With tracking, the flush of any database sends an invalidation, which this skips.
    pub fn receive_except_invalidations(
        &mut self,
        gives_up: impl Fn(Duration) -> bool,
    ) -> Result<Option<Reply>> {
        loop {
            match self.receive_unchecked(&gives_up)? {
                Some(Reply::Push(parts)) if parts.first().and_then(Reply::text) == Some("invalidate") => {}
                received => return Ok(received),
            }
        }
    }

    /// Waits for a reply or a push message. Returns `None` if it is late, or `gives_up` accepts the time waited so far.
    /// Fails if the connection is closed.
    pub fn receive_unchecked(&mut self, gives_up: impl Fn(Duration) -> bool) -> Result<Option<Reply>> {
        self.poll(gives_up, |client| client.receive_within(REPLY_POLL_INTERVAL))
    }

    /// Repeats `attempt` until it has a result, within the time limits of [`Self::receive_unchecked`].
    fn poll<T>(
        &mut self,
        gives_up: impl Fn(Duration) -> bool,
        attempt: impl Fn(&mut Client) -> Result<Option<T>>,
    ) -> Result<Option<T>> {
        let (began, mut stopwatch) = (Instant::now(), self.shared.stalls.stopwatch());
        loop {
            if let Some(result) = attempt(&mut self.client)? {
                return Ok(Some(result));
            }
            let has_fault = self.shared.has_fault.load(Relaxed);
            if has_fault {
                stopwatch = self.shared.stalls.stopwatch();
            }
            let is_tired = has_fault && self.is_impatient && began.elapsed() > IMPATIENT_TIMEOUT;
            if is_tired || gives_up(began.elapsed()) || self.shared.is_late(stopwatch) {
                return Ok(None);
            }
        }
    }

    /// Reports the first documented error among the replies, and derives the outcome from it.
    pub fn judge(&self, commands: &[Words], replies: Vec<Reply>) -> Outcome {
        let Some(error) = replies.iter().find_map(first_error) else {
            return Outcome::Answered(replies);
        };
        let Some((part, is_refusal, causes)) = ERRORS.iter().find(|(part, ..)| error.contains(part)) else {
            return Outcome::Answered(replies);
        };
        let detail = format!(
            "node {}: {}: {error}",
            self.node,
            join_short(&commands[commands.len() / 2])
        );
        let mut excuses = causes.to_vec();
        if *part == EVICTED && self.is_large {
            excuses.push(ReserveFull);
        }
        if [UNKNOWN_OUTCOME, "TRYAGAIN"].contains(part) && self.sent_at.elapsed() >= LONG_WAIT_FOR_REPLICAS {
            excuses.push(TooFewReplicas);
        }
        if causes.contains(&Outage) {
            excuses.push(NodeDown(self.node));
        }
        self.shared.suspect(
            Check::Replies,
            &format!("error without a cause: {part}"),
            detail,
            &excuses,
        );
        let is_nested = !replies.iter().any(Reply::is_error);
        if is_nested && *is_refusal {
            // Redis refuses a whole transaction. It never refuses one command for such a reason, and runs the others.
            self.shared.suspect(
                Check::Atomicity,
                &format!("a transaction runs in part: {part}"),
                &error,
                &[],
            );
        }
        match *is_refusal && !is_nested {
            true => Outcome::Refused,
            false => Outcome::Unknown,
        }
    }

    /// Reports that `request` got no reply, unless a fault is under way.
    fn report_silence(&self, request: &str) {
        if !self.shared.has_fault.load(Relaxed) {
            let detail = format!("node {}: {request}", self.node);
            self.shared
                .suspect(Check::Ending, "a request gets no reply", detail, &[]);
        }
    }

    /// Reports that the server has closed the connection.
    pub fn report_close(&self, error: &anyhow::Error) {
        let (node, symptom) = (self.node, "a connection is closed without a cause");
        let mut excuses = vec![NodeDown(node), Outage, VisibleChange, TooFewReplicas];
        let pending = self.client.pending_bulk_len();
        if self.shared.has("standalone-port") && pending > Some(MAX_BUFFERED_REPLY_BYTES) {
            excuses.push(PlannedChange);
        }
        if self.is_large || pending >= Some(LARGE_CLIENT_BYTES) {
            excuses.push(ReserveFull);
        }
        self.shared.suspect(
            Check::Replies,
            symptom,
            format!("node {node}, length of an unfinished string {pending:?}: {error:#}"),
            &excuses,
        );
    }
}

/// Returns the text of an error, or of the first error in an array.
pub(super) fn first_error(reply: &Reply) -> Option<String> {
    match reply {
        Reply::Error(text) => Some(String::from_utf8_lossy(text).into_owned()),
        Reply::Array(elements) => elements.iter().find_map(first_error),
        _ => None,
    }
}
