//! Runs this node's parts of transactions on the keyspace.
//!
//! Must not know: holds, other parts, the coordinator.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use holdfast_base_notify::{Notifier, Subscription};
use holdfast_cluster_transactions::{Job, Record};
use holdfast_commands::ctx::TimeoutReply;
use holdfast_commands::spec::Flags;
use holdfast_commands::split::used_keys;
use holdfast_engine::admission::{Denial, Moment, Requester, admit};
use holdfast_engine::client::Client;
use holdfast_engine::registry::CommandEntry;
use holdfast_engine::transactions::Tenure;
use holdfast_engine::transactions::tentative::{self, Commit, DataCommand, RunOptions, Tentative};
use holdfast_engine::wait::WaitReason;
use holdfast_engine::worker::Worker;
use holdfast_engine::{execute, locking};
use holdfast_resp::{ModuleStyle, OwnedFrame, Proto, Reply};
use holdfast_storage::keyspace::{Locked, ShardSet};
use holdfast_storage::slot::key_slot;

use super::messages::{
    Call, Commands, CommitPart, Key, Outcome, ReadPart, ReadResult, Step, WATCHED_KEY_CHANGED, Wait,
};
use super::service::internal_client;
use super::{MAX_BYTES, with_worker};
use crate::{Forwarding, wire};

/// A part that has to wait tries again after this time, even if nothing wakes it.
const MAX_SLEEP: Duration = Duration::from_millis(50);

pub(super) const TOO_LARGE: &str = "ERR The request is too large to run over several shards, or too many such requests are \
    running. It has had no effect. Hash tags keep keys on one shard";

/// The participant of one term.
pub(super) struct Participant {
    pub forwarding: Arc<Forwarding>,
    pub tenure: Tenure,
    client: Arc<Client>,
    /// The log offset after the last record or commit.
    written_to: AtomicU64,
}

/// The reason of a part's latest wait, and its place in that reason's queue.
type QueuePlace = Option<(WaitReason, Subscription<Arc<Notifier>>)>;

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

    /// Returns `true` if the term has not ended. The answer holds while a shard is locked.
    pub(super) fn is_current(&self) -> bool {
        self.forwarding.engine.tenure() == Some(self.tenure)
    }

    /// Returns `false` while a replica may be taking over. It would lack what this node logs.
    pub(super) fn may_log(&self) -> bool {
        let routing = &self.forwarding.cluster.routing;
        !routing.is_sealed() && routing.plane().is_lease_valid()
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
        let mut place = None;
        let result = loop {
            // A ticket has an empty part.
            let Ok(part) = postcard::from_bytes(&part) else {
                break Ok(Bytes::new());
            };
            match with_worker(|w| self.try_read(&part, w)) {
                Ok(result) if result.len() > MAX_BYTES => break Err(TOO_LARGE.into()),
                Ok(result) => break Ok(result.into()),
                // The coordinator ends the request by then.
                Err(Denial::Wait(_)) if Instant::now() > deadline || !self.is_current() => return,
                Err(Denial::Wait(wait)) => self.sleep(&mut place, wait.reason, wait.timeout_ms).await,
                Err(denial) => break Err(denial.into_text().into()),
            }
        };
        engine.transactions.input(|primary| primary.finish(job, result));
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
        let mut shards = self.shards_of(&effects, std::iter::empty());
        if shards == ShardSet::none() {
            shards.add((job.id.request % engine.keyspace.shard_count() as u64) as u16);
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
            let mut locked = engine.keyspace.lock(&shards);
            if !self.is_current() || !self.may_log() || (engine.is_paused() && !effects.is_empty()) {
                return false;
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
                return false;
            }
            self.note_written(w);
            drop(locked);
            // Serve the blocked clients before the next transaction gets the keys.
            w.command.holder = Some(job.id);
            let freed = engine.transactions.take_freed_waiters(w.command.holder);
            w.command.effects.ready.extend(freed);
            execute::react(w);
            w.command.holder = None;
            true
        };
        let mut place = None;
        while !with_worker(&mut try_commit) {
            if !self.is_current() {
                return;
            }
            let reason = if engine.is_paused() {
                WaitReason::Pause
            } else {
                WaitReason::Cluster
            };
            self.sleep(&mut place, reason, None).await;
        }
        engine
            .transactions
            .input(|primary| primary.finish(job, Ok(Bytes::new())));
    }

    /// Waits until the next attempt is due. The caller must keep `place` between attempts, because the first wait of a
    /// new subscription returns at once.
    async fn sleep(&self, place: &mut QueuePlace, reason: WaitReason, timeout_ms: Option<u64>) {
        place.take_if(|(before, _)| *before != reason);
        let notifier = self.forwarding.engine.waits.notifier(reason);
        let (_, wakeups) = place.get_or_insert_with(|| (reason, Subscription::new(Arc::clone(notifier))));
        let timeout = timeout_ms.map_or(MAX_SLEEP, |ms| MAX_SLEEP.min(Duration::from_millis(ms)));
        let _either_is_fine = tokio::time::timeout(timeout, wakeups.changed()).await;
    }

    /// Returns the encoded result.
    fn try_read(&self, part: &ReadPart, w: &mut Worker) -> Result<Vec<u8>, Denial> {
        let engine = &self.forwarding.engine;
        let mut replay = Vec::new();
        for effect in &part.replay {
            replay.extend(self.decode(effect)?);
        }
        let (mut calls, mut keys) = (Vec::new(), Vec::from_iter(&part.new_keys));
        for step in &part.steps {
            match step {
                Step::Watch { key, .. } | Step::Export { key, .. } | Step::Links(key) => keys.push(key),
                Step::Admit(call) => drop(self.admit(call, w)?),
                Step::Run(call) => {
                    keys.extend(&call.exports);
                    calls.push(self.admit(call, w)?);
                }
            }
        }
        if keys.iter().any(|key| key.db >= engine.keyspace.databases()) {
            return Err("ERR DB index is out of range".into());
        }
        let shards = self.shards_of(replay.iter().chain(calls.iter().flatten()), keys.into_iter());
        let busy = &engine.scripts.busy;
        let mut locked = engine
            .keyspace
            .lock_unless(&shards, &busy.flag)
            .ok_or_else(|| busy.text_now())?;
        if !self.is_current() {
            return Err(Denial::Wait(WaitReason::Cluster.until_woken()));
        }
        w.read_clocks();
        let real_ms = w.now_ms;
        w.now_ms = part.now_ms.unwrap_or(real_ms);
        let has_expired = |key: &&Key| has_expired_between(&locked, key, w.now_ms, real_ms);
        let expired = part.new_keys.iter().filter(has_expired).cloned().collect();
        if part
            .steps
            .iter()
            .any(|step| self.has_changed(step, &locked, w.now_ms))
        {
            return Err(String::from_utf8_lossy(WATCHED_KEY_CHANGED).into_owned().into());
        }
        let (now_ms, limits) = (w.now_ms, w.settings.limits);
        let outer = std::mem::take(&mut w.reply);
        w.settings.limits.cluster = false;
        let outcomes = tentative::run(w, &mut locked, |tentative| {
            tentative.w.serve(&self.client);
            replay
                .iter()
                .try_for_each(|effect| tentative.replay(borrow(effect)))?;
            let (mut calls, mut bytes) = (calls.iter(), 0);
            let run_step = |step: &Step| {
                let outcome = match step {
                    Step::Watch { .. } | Step::Admit(_) => Outcome::default(),
                    Step::Links(key) => Outcome {
                        links: tentative.links(key.db, &key.name),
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
                    Step::Run(call) => {
                        self.run(tentative, call, calls.next().expect("each call is decoded"))?
                    }
                };
                let commands = outcome.effects.iter().chain(&outcome.exported);
                bytes += outcome.reply.len() + commands.map(|commands| commands.bytes.len()).sum::<usize>();
                if bytes > MAX_BYTES {
                    Err(TOO_LARGE.to_owned())
                } else {
                    Ok(outcome)
                }
            };
            part.steps
                .iter()
                .map(run_step)
                .collect::<Result<Vec<_>, String>>()
        });
        (w.reply, w.settings.limits) = (outer, limits);
        drop(locked);
        execute::react(w);
        Ok(wire::encode(&ReadResult {
            now_ms,
            expired,
            outcomes: outcomes?,
        }))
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
        w.reply.set_limit(MAX_BYTES);
        w.reply.library_style = if caller.is_valkey_library {
            ModuleStyle::Valkey
        } else {
            ModuleStyle::Redis
        };
        w.settings.limits.scan_last_slot = call.last_slot;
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
        };
        let patterns: Vec<&[u8]> = call.patterns.iter().map(|key| &key[..]).collect();
        let attempted = tentative.run(command, &patterns, options)?;
        if tentative.w.reply.take_truncated() {
            return Err(TOO_LARGE.to_owned());
        }
        if caller.is_tracked && command.entry.is(Flags::READONLY) {
            let keys = used_keys(command.entry.spec, &command.frame, command.db, u32::MAX);
            self.track(Some(caller.client), keys.iter().map(|key| key.name), tentative.w);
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
            wait: attempted.wait.map(|wait| Wait {
                timeout_ms: wait.timeout_ms,
                times_out_as_array: wait.on_timeout == TimeoutReply::NullArray,
                resolved: wait.resolved,
            }),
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
        let shard = locked.shard_ref(locked.keyspace().shard_of(key_slot(&key.name)));
        !flag.is_some_and(|flag| shard.is_watched_by(key.db, &key.name, &flag))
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
        let guest = self.forwarding.guests.lock().get(&id).cloned().flatten();
        self.forwarding
            .engine
            .clients
            .get(guest.map_or(id, |(own_id, _)| own_id))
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

    fn shards_of<'a>(
        &self,
        commands: impl IntoIterator<Item = &'a Decoded>,
        keys: impl Iterator<Item = &'a Key>,
    ) -> ShardSet {
        let keyspace = &self.forwarding.engine.keyspace;
        let mut all: Vec<u16> = keys.map(|key| keyspace.shard_of(key_slot(&key.name))).collect();
        for DataCommand { entry, frame, .. } in commands.into_iter().map(borrow) {
            match locking::shards_of(keyspace, entry, &frame) {
                ShardSet::Some(shards) if !entry.uses_all_keys() => all.extend(shards),
                ShardSet::Some(_) | ShardSet::All => return ShardSet::All,
            }
        }
        ShardSet::of(all.into_iter())
    }
}

/// Returns `true` if a key or one of its elements may be live at `from_ms`, and expired at `to_ms`.
fn has_expired_between(locked: &Locked<'_>, key: &Key, from_ms: i64, to_ms: i64) -> bool {
    let hash = locked.keyspace().hash(&key.name);
    let table = &locked.shard_ref(locked.keyspace().shard_of(hash.slot)).dbs[key.db as usize].table;
    table.find_entry(hash.hash, &key.name).is_some_and(|(_, entry)| {
        entry
            .expire_at_ms()
            .is_some_and(|at_ms| from_ms < at_ms && at_ms <= to_ms)
            || entry
                .next_element_expiry()
                .is_some_and(|next| next.at_ms <= to_ms)
    })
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
        None if bytes > 2 * MAX_BYTES => Err(TOO_LARGE.to_owned()),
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
