//! Runs this node's parts of transactions on the keyspace.
//!
//! Must not know: holds, other parts, the coordinator.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use holdfast_cluster::in_sync::messages::OutgoingMessage;
use holdfast_cluster_transactions::{Job, Record};
use holdfast_commands::ctx::Port;
use holdfast_commands::spec::Flags;
use holdfast_commands::split::{key_names, used_keys};
use holdfast_engine::admission::{Denial, Moment, Requester, admit};
use holdfast_engine::client::Client;
use holdfast_engine::registry::CommandEntry;
use holdfast_engine::transactions::Tenure;
use holdfast_engine::transactions::tentative::{self, Commit, DataCommand, RunOptions, Tentative};
use holdfast_engine::wait::{Wait, WaitReason};
use holdfast_engine::worker::Worker;
use holdfast_engine::{execute, locking};
use holdfast_resp::{ModuleStyle, OwnedFrame, Proto, Reply};
use holdfast_storage::keyspace::{Locked, StripeSet};
use holdfast_storage::slot::key_slot;
use tokio::sync::mpsc;

use super::messages::{Call, Commands, CommitPart, Key, Outcome, ReadPart, ReadResult, Rejection, Step};
use super::service::internal_client;
use super::{MAX_BYTES, max_request_bytes, still_fits, with_worker};
use crate::{Forwarding, wire};

/// Interval between attempts to commit a part whose value cannot be read from disk, in ms.
const READ_RETRY_MS: u64 = 50;

const INVALID_PART: &str = "ERR A node has sent an invalid request. The request has had no effect";

pub(super) const TOO_LARGE: &str = "ERR The request is too large to run over several shards, or too many such requests are \
    running. It has had no effect. Hash tags keep keys on one shard. The limit follows the memory beside maxmemory";

/// The participant of one term.
pub(super) struct Participant {
    pub forwarding: Arc<Forwarding>,
    pub tenure: Tenure,
    client: Arc<Client>,
    /// The log offset after the last record or commit.
    written_to: AtomicU64,
}

/// Why a [`ReadPart`] has no result.
enum ReadError {
    Wait(Wait),
    Rejected(Rejection),
}

/// A decoded command with its database.
type Decoded = (u32, &'static CommandEntry, OwnedFrame);

impl Participant {
    pub(super) fn new(forwarding: &Arc<Forwarding>, tenure: Tenure) -> Self {
        Self {
            forwarding: Arc::clone(forwarding),
            tenure,
            client: internal_client(&forwarding.engine),
            written_to: AtomicU64::new(forwarding.engine.log.last_change_offset()),
        }
    }

    /// Returns `true` if the term has not ended. The answer holds while a stripe is locked.
    pub(super) fn is_current(&self) -> bool {
        self.forwarding.engine.tenure() == Some(self.tenure)
    }

    /// Returns `false` while a record could be lost: a replica may be taking over, or the last snapshot has begun.
    pub(super) fn may_log(&self) -> bool {
        let Forwarding { engine, cluster, .. } = &*self.forwarding;
        !engine.write_stops.is_log_closed() && cluster.plane().is_lease_valid()
    }

    pub(super) fn written_to(&self) -> u64 {
        self.written_to.load(Ordering::Acquire)
    }

    pub(super) fn note_written(&self, w: &Worker) {
        let offset = w.engine.log.last_change_offset();
        self.written_to.fetch_max(offset, Ordering::AcqRel);
    }

    /// Runs a [`ReadPart`], and reports its [`ReadResult`].
    pub(super) async fn read(self: Arc<Self>, job: Job, part: Bytes) {
        let engine = &self.forwarding.engine;
        let deadline = Instant::now() + engine.config.cluster_transaction_timeout();
        let result = match postcard::from_bytes(&part) {
            // A ticket has an empty part.
            _ if part.is_empty() => Some(Ok(Vec::new())),
            Ok(part) => {
                let attempt = || match with_worker(|w| self.try_read(&part, w)) {
                    Ok(result) => Ok(Ok(result)),
                    Err(ReadError::Rejected(rejection)) => Ok(Err(rejection)),
                    Err(ReadError::Wait(wait)) => Err(wait),
                };
                engine.retry_until(Some(deadline), attempt).await
            }
            Err(_) => Some(Err(Rejection::Error(INVALID_PART.to_owned()))),
        };
        // Without a result, the coordinator ends the request.
        if let Some(result) = result {
            let result = result
                .map(Bytes::from)
                .map_err(|rejection| wire::encode(&rejection).into());
            engine.transactions.input(|primary| primary.finish(job, result));
        }
    }

    /// Applies a [`CommitPart`]. Nothing can refuse it. It waits during a pause, and while one of its values cannot be
    /// read from disk. Its keys stay held meanwhile.
    pub(super) async fn commit(self: Arc<Self>, job: Job, part: Bytes, record: Option<Record>) {
        let engine = &self.forwarding.engine;
        let (part, effects) = match self.decode_commit(&part) {
            Ok(decoded) => decoded,
            Err(error) => {
                return tracing::error!(
                    "Cannot decode a committed transaction, whose keys stay held: {error}. Fail over to a replica"
                );
            }
        };
        let mut stripes = self.stripes_of(&effects, std::iter::empty());
        if stripes == StripeSet::none() {
            stripes.add((job.id.request % engine.keyspace.stripe_count() as u64) as u16);
        }
        let events = part.events.into_iter();
        let mut commit = Commit {
            commands: effects.iter().map(borrow).collect(),
            events: events.filter_map(|event| event.into_key_event()).collect(),
            receipts: part.receipts.iter().map(|receipt| &receipt[..]).collect(),
            record,
            client_id: part
                .client
                .and_then(|id| self.find_client(id))
                .map_or(0, |client| client.id),
        };
        let mut has_warned = false;
        let mut try_commit = |w: &mut Worker| {
            let mut locked = engine.keyspace.lock(&stripes);
            if !self.is_current() {
                return Ok(false);
            }
            if !self.may_log() {
                return Err(WaitReason::Cluster.until_woken());
            }
            if let Some(wait) = engine.wait_for_pauses().filter(|_| !effects.is_empty()) {
                return Err(wait);
            }
            if let Err(error) = tentative::commit(w, &mut locked, &mut commit) {
                drop(locked);
                execute::react(w);
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::error!(
                        "A committed transaction waits for a value that cannot be read, and its keys stay held. Repair \
                         tier-dir or fail over. With tier-skip-unreadable yes, it loses the write to that key: {error}"
                    );
                }
                return Err(WaitReason::Cluster.at_most(READ_RETRY_MS));
            }
            self.note_written(w);
            drop(locked);
            // Serve the blocked clients before the next transaction gets the keys.
            let freed = engine.transactions.take_freed_waiters(Some(job.id));
            w.command.effects.ready.extend(freed);
            w.with_context(|context| context.holder = Some(job.id), execute::react);
            Ok(true)
        };
        if engine.retry_until(None, || with_worker(&mut try_commit)).await != Some(true) {
            return;
        }
        self.publish(part.messages).await;
        engine
            .transactions
            .input(|primary| primary.finish(job, Ok(Bytes::new())));
    }

    /// Publishes the messages of a part that has committed.
    async fn publish(&self, messages: Vec<OutgoingMessage>) {
        if messages.is_empty() {
            return;
        }
        let (author, mut published) = mpsc::channel::<()>(1);
        for message in messages {
            match !message.is_sharded && self.forwarding.publishes_elsewhere() {
                true => self
                    .forwarding
                    .publish_in_order(message, true, Box::new(author.clone())),
                false => self.forwarding.cluster.publish(message),
            }
        }
        drop(author);
        published.recv().await;
    }

    /// Returns the encoded result.
    fn try_read(&self, part: &ReadPart, w: &mut Worker) -> Result<Vec<u8>, ReadError> {
        let Forwarding { engine, cluster, .. } = &*self.forwarding;
        if let Some(assumed) = &part.assumed {
            if !assumed.agrees_with(&cluster.view()) {
                return Ok(wire::encode(&ReadResult {
                    is_misplaced: true,
                    ..ReadResult::default()
                }));
            }
            // The keys of a slot that has just arrived may still be hidden.
            cluster.routing.update_hidden(&engine.keyspace.hidden);
        }
        let mut replay = Vec::new();
        for effect in &part.replay {
            replay.extend(self.decode(effect)?);
        }
        let (mut calls, mut keys, mut respects_promises) =
            (Vec::new(), Vec::from_iter(&part.new_keys), false);
        for step in &part.steps {
            match step {
                Step::Watch { key, .. } | Step::Export { key, .. } | Step::Links(key) | Step::Count(key) => {
                    keys.push(key)
                }
                Step::Admit(call) => drop(self.admit(call, w)?),
                Step::Run(call) => {
                    keys.extend(&call.exports);
                    respects_promises |= !call.caller.ignores_promises;
                    calls.push(self.admit(call, w)?);
                }
            }
        }
        if keys.iter().any(|key| key.db >= engine.keyspace.databases()) {
            return Err("ERR DB index is out of range".to_owned().into());
        }
        let stripes = self.stripes_of(replay.iter().chain(calls.iter().flatten()), keys.iter().copied());
        let busy = &engine.scripts.busy;
        let mut locked = engine
            .keyspace
            .lock_unless(&stripes, &busy.flag)
            .ok_or_else(|| busy.text_now().to_owned())?;
        if !self.is_current() {
            return Err(ReadError::Wait(WaitReason::Cluster.until_woken()));
        }
        w.read_clocks();
        let real_ms = w.now_ms;
        w.now_ms = part.now_ms.unwrap_or(real_ms);
        let has_expired = |key: &&Key| locked.has_expired_between(key.db, &key.name, w.now_ms, real_ms);
        let expired = part.new_keys.iter().filter(has_expired).cloned().collect();
        if part
            .steps
            .iter()
            .any(|step| self.has_changed(step, &locked, w.now_ms))
        {
            return Err(ReadError::Rejected(Rejection::WatchedKeyChanged));
        }
        if respects_promises
            && calls
                .iter()
                .flatten()
                .any(|call| tentative::would_overtake_waiter(w, borrow(call)))
        {
            return Err(ReadError::Rejected(Rejection::Promised));
        }
        let now_ms = w.now_ms;
        let called =
            calls.iter().flatten().map(borrow).flat_map(|call| {
                used_keys(call.entry.spec, &call.frame, call.db, engine.keyspace.databases())
            });
        let used = called
            .map(|key| (key.db, key.name))
            .chain(keys.iter().map(|key| (key.db, &key.name[..])));
        let first_expiry_ms = used
            .filter_map(|(db, name)| locked.stored_expiry_ms(db, name))
            .filter(|at_ms| *at_ms > now_ms)
            .min();
        let valid_for_ms = first_expiry_ms.map(|at_ms| at_ms.saturating_sub(real_ms).max(0).unsigned_abs());
        let run_steps = |tentative: &mut Tentative<'_, '_>| {
            tentative.w.serve(&self.client);
            replay
                .iter()
                .try_for_each(|effect| tentative.replay(borrow(effect)))?;
            let (mut calls, mut bytes) = (calls.iter(), 0);
            let max_bytes = part.max_reply_bytes.min(max_request_bytes());
            let run_step = |step: &Step| {
                let outcome = match step {
                    Step::Watch { .. } | Step::Admit(_) => Outcome::default(),
                    Step::Links(key) => Outcome {
                        links: tentative.links(key.db, &key.name),
                        ..Outcome::default()
                    },
                    Step::Count(key) => Outcome {
                        elements: tentative.elements(key.db, &key.name),
                        ..Outcome::default()
                    },
                    Step::Export { key, tracker } => {
                        self.track(*tracker, std::iter::once(&key.name[..]), tentative.w);
                        let exported = export(tentative, key, None)?.into_iter().collect();
                        Outcome {
                            exported,
                            ..Outcome::default()
                        }
                    }
                    Step::Run(call) => self.run(
                        tentative,
                        call,
                        calls.next().expect("each call is decoded"),
                        max_bytes,
                    )?,
                };
                let commands = outcome.effects.iter().chain(&outcome.exported);
                bytes += outcome.reply.len() + commands.map(|commands| commands.bytes.len()).sum::<usize>();
                if bytes > max_bytes || !still_fits(bytes) {
                    Err(TOO_LARGE.to_owned())
                } else {
                    Ok(outcome)
                }
            };
            part.steps
                .iter()
                .map(run_step)
                .collect::<Result<Vec<_>, String>>()
        };
        let (outcomes, _) = w.with_reply(Reply::default(), |w| tentative::run(w, &mut locked, run_steps));
        drop(locked);
        execute::react(w);
        let result = wire::encode(&ReadResult {
            is_misplaced: false,
            now_ms,
            valid_for_ms,
            expired,
            outcomes: outcomes?,
        });
        match result.len() > MAX_BYTES {
            true => Err(TOO_LARGE.to_owned().into()),
            false => Ok(result),
        }
    }

    /// Decodes a call, and checks that this node can run it now. The inner error is the reply to that call alone.
    fn admit(&self, call: &Call, w: &mut Worker) -> Result<Result<Decoded, String>, Denial> {
        let decoded = self
            .decode(&call.command)
            .and_then(|mut all| all.pop().ok_or_else(|| "ERR no command".to_owned()));
        if let Ok(decoded) = &decoded {
            let DataCommand { entry, frame, .. } = borrow(decoded);
            let ignores_maxmemory = call.caller.ignores_maxmemory;
            admit(
                Moment::BeforeLock,
                Requester::Participant { ignores_maxmemory },
                w,
                entry,
                &frame,
            )?;
        }
        Ok(decoded)
    }

    fn run(
        &self,
        tentative: &mut Tentative<'_, '_>,
        call: &Call,
        decoded: &Result<Decoded, String>,
        max_bytes: usize,
    ) -> Result<Outcome, String> {
        let (caller, w) = (call.caller, &mut *tentative.w);
        w.reply = Reply::new(
            Vec::new(),
            if caller.is_resp3 {
                Proto::Resp3
            } else {
                Proto::Resp2
            },
        );
        w.reply.set_limit(max_bytes);
        w.reply.measure(max_bytes);
        w.reply.library_style = if caller.is_valkey_library {
            ModuleStyle::Valkey
        } else {
            ModuleStyle::Redis
        };

        let command = match decoded {
            Ok(decoded) => borrow(decoded),
            Err(error) => {
                w.reply.error(error);
                let reply = w.reply.take().into();
                return Ok(Outcome {
                    reply,
                    ..Outcome::default()
                });
            }
        };
        let options = RunOptions {
            may_block: caller.may_block,
            no_touch: caller.no_touch,
            in_script: caller.in_script,
            port: call
                .last_slot
                .map_or(Port::STANDALONE, |last_scanned_slot| Port::Standalone {
                    last_scanned_slot,
                }),
        };
        let attempted = tentative.run(command, options)?;
        if tentative.w.reply.take_truncated() {
            return Err(TOO_LARGE.to_owned());
        }
        if caller.is_tracked && command.entry.is(Flags::READONLY) {
            self.track(
                Some(caller.client),
                key_names(command.entry.spec, &command.frame),
                tentative.w,
            );
        }
        let mut exported = Vec::new();
        for key in call.exports.iter().filter(|_| !attempted.effects.is_empty()) {
            exported.extend(export(tentative, key, call.max_export_bytes)?);
        }
        let effects = attempted.effects.into_iter();
        Ok(Outcome {
            reply: tentative.w.reply.take().into(),
            effects: effects
                .map(|(db, bytes)| Commands {
                    db,
                    bytes: bytes.into(),
                })
                .collect(),
            exported,
            events: attempted.events.into_iter().map(Into::into).collect(),
            links: Vec::new(),
            elements: 0,
            wait: attempted.wait.map(Into::into),
        })
    }

    /// Returns `true` if the step is a watch that fails. A key that was watched elsewhere counts as changed.
    fn has_changed(&self, step: &Step, locked: &Locked<'_>, now_ms: i64) -> bool {
        let Step::Watch { client, key } = step else {
            return false;
        };
        let flag = self
            .find_client(*client)
            .and_then(|guest| guest.watch_flag.lock().clone());
        let stripe = locked.stripe_ref(locked.keyspace().stripe_of(key_slot(&key.name)));
        !flag.is_some_and(|flag| stripe.is_watched_by(key.db, &key.name, &flag))
            || locked
                .stored_expiry_ms(key.db, &key.name)
                .is_some_and(|at_ms| at_ms <= now_ms)
    }

    fn track<'k>(&self, client: Option<u64>, keys: impl Iterator<Item = &'k [u8]>, w: &Worker) {
        if let Some(client) = client
            .and_then(|id| self.find_client(id))
            .and_then(|client| client.tracker())
        {
            let engine = &w.engine;
            engine
                .tracking
                .remember(&engine.clients, &client, keys, w.settings.tracking_max_keys);
        }
    }

    /// Returns the guest of the client with this id, or else the client itself if this is its entry node.
    fn find_client(&self, id: u64) -> Option<Arc<Client>> {
        self.forwarding
            .guest_of(id)
            .or_else(|| self.forwarding.engine.clients.get(id))
    }

    fn decode_commit(&self, part: &[u8]) -> Result<(CommitPart, Vec<Decoded>), String> {
        let part = CommitPart::decode(part)?;
        let mut effects = Vec::new();
        for effect in &part.effects {
            effects.extend(self.decode(effect)?);
        }
        Ok((part, effects))
    }

    fn decode(&self, commands: &Commands) -> Result<Vec<Decoded>, String> {
        let decoded = commands.decode(self.forwarding.engine.keyspace.databases())?;
        Ok(decoded
            .into_iter()
            .map(|(entry, frame)| (commands.db, entry, frame))
            .collect())
    }

    fn stripes_of<'a>(
        &self,
        commands: impl IntoIterator<Item = &'a Decoded>,
        keys: impl Iterator<Item = &'a Key>,
    ) -> StripeSet {
        let keyspace = &self.forwarding.engine.keyspace;
        let mut all: Vec<u16> = keys.map(|key| keyspace.stripe_of(key_slot(&key.name))).collect();
        for DataCommand { entry, frame, .. } in commands.into_iter().map(borrow) {
            match locking::stripes_of(keyspace, entry, &frame) {
                StripeSet::Some(stripes) if !entry.uses_all_keys() => all.extend(stripes),
                StripeSet::Some(_) | StripeSet::All => return StripeSet::All,
            }
        }
        StripeSet::of(all.into_iter())
    }
}

impl From<String> for ReadError {
    fn from(error: String) -> Self {
        Self::Rejected(Rejection::Error(error))
    }
}

impl From<Denial> for ReadError {
    fn from(denial: Denial) -> Self {
        match denial {
            Denial::Wait(wait) => Self::Wait(wait),
            Denial::Error(_) | Denial::Redirect(_) | Denial::StillHeld => denial.into_text().into(),
        }
    }
}

/// Exports a key. Returns `None` if its value has more than `max_bytes`.
fn export(
    tentative: &mut Tentative<'_, '_>,
    key: &Key,
    max_bytes: Option<usize>,
) -> Result<Option<Commands>, String> {
    let bytes = tentative.estimated_bytes(key.db, &key.name);
    match max_bytes {
        Some(max_bytes) if bytes > max_bytes => Ok(None),
        None if bytes > 2 * max_request_bytes() => Err(TOO_LARGE.to_owned()),
        Some(_) | None => {
            let bytes = tentative.export(key.db, &key.name)?.into();
            Ok(Some(Commands { db: key.db, bytes }))
        }
    }
}

fn borrow((db, entry, frame): &Decoded) -> DataCommand<'_> {
    DataCommand {
        db: *db,
        entry,
        frame: frame.frame().expect("a decoded command has a name"),
    }
}
