//! One try at a transaction: its rounds of reads, and its commit.
//!
//! Must not know: how a command is split, clients.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::future::poll_fn;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use holdfast_base_memory::budget::{MIN_SHARE_BYTES, MemoryCharge, MemoryPool};
use holdfast_cluster::in_sync::messages::OutgoingMessage;
use holdfast_cluster_state::state::View;
use holdfast_cluster_transactions::{Failure, GroupId, Holds, Mode, Replies, Work};
use holdfast_commands::spec::Flags;
use holdfast_engine::observe::monitor::MonitorSource;
use holdfast_engine::observe::redact::Secrets;
use holdfast_engine::registry::CommandEntry;
use holdfast_engine::routing::route::Redirect;
use holdfast_engine::transactions::protocol::{Event, Request};
use holdfast_engine::transactions::{STILL_HELD, add_hold};
use holdfast_resp::Frame;
use holdfast_storage::slot::key_slot;

use super::effects::Effects;
use super::messages::{self, Commands, Key, Outcome, Ownership, ReadPart, ReadResult, Rejection, Step};
use super::participant::TOO_LARGE;
use super::{MIN_REQUEST_BYTES, max_request_bytes, still_fits, with_worker};
use crate::placement::{HOME_SLOT, open_slot_error};
use crate::wire;

const TIMED_OUT: &str = "TRYAGAIN The request over several shards did not end within cluster-transaction-timeout. It has had no effect";

/// A request starts again this many times because one of its keys has expired. A key that is renewed with a tiny TTL
/// could otherwise keep it from ending.
const MAX_OUTDATED_ATTEMPTS: u8 = 8;

/// Delay before a request starts again because a participant has another view. Either node may be the one that lags.
const VIEW_RETRY_DELAY: Duration = Duration::from_millis(5);

/// Why an attempt ends early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// The request must start again.
    Retry,
    /// The request has had no effect, because a watched key has changed.
    WatchedKeyChanged,
    /// The request has had no effect, because an older blocked client must be served first.
    Promised,
    /// The request has had no effect, because it has waited for too long. Holds the error reply.
    TimedOut(String),
    /// The request has had no effect, and must wait on another node, because this one has given up its last slot.
    Drained,
    /// The request may or may not have taken effect.
    Unknown,
    /// The request has had no effect, and gets this error.
    Error(String),
    /// This node is no longer the primary. Its successor knows whether the request has committed.
    Lost,
}

/// A step for one node group.
pub(super) struct Planned {
    pub group: GroupId,
    pub step: Step,
    /// The keys that the step uses in that group.
    pub keys: Vec<(Key, Mode)>,
    /// The hold on the whole node, if the step needs one.
    pub node: Option<Mode>,
    /// Commands that give the step the keys of other groups.
    pub imports: Vec<Commands>,
    /// True if `imports` has all effects on which the step depends.
    pub has_own_replay: bool,
}

/// Keys with the same place can share a logged command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub group: GroupId,
    /// The key's slot if that is migrating, because a migration cannot send a part of a command.
    moving_slot: Option<u16>,
}

pub(super) struct Attempt<'a> {
    pub request: &'a mut Request,
    pub view: Arc<View>,
    pub databases: u32,
    pub effects: Effects,
    /// True after SWAPDB, which no replay can stand in for.
    pub has_swapped: bool,
    /// Steps that join the next round, and whose outcomes nothing needs.
    pub checks: Vec<Planned>,
    /// The Pub/Sub messages. They are published with the commit.
    messages: Vec<OutgoingMessage>,
    /// The number of keys that were held when a script first read the time.
    keys_before_time: Option<usize>,
    /// The size of the replies that are kept for the clients.
    pub reply_bytes: usize,
    /// The result of [`max_request_bytes`] when the attempt began.
    max_bytes: usize,
    /// The attempt's highest size in [`LARGE_ATTEMPTS`], once it is large.
    charge: Option<MemoryCharge>,
    /// The frozen time of each node group, in Unix ms.
    clocks: HashMap<GroupId, i64>,
    /// The keys of the earlier rounds.
    held: HashSet<Key>,
    /// The earliest time at which a key that the attempt has seen may expire.
    valid_until: Option<Instant>,
    earlier: &'a mut EarlierAttempts,
}

/// What the earlier attempts of a request have learned.
#[derive(Default)]
pub(super) struct EarlierAttempts {
    /// The keys that expired after the clock had stopped, but before they were held. Another client may have seen them as
    /// missing, so that attempt could not use them. The first round holds them.
    expiring: Vec<Key>,
    /// Number of attempts that saw a key which expired before they had all their keys.
    outdated: u8,
}

impl Planned {
    pub(super) fn new(group: GroupId, step: Step, keys: Vec<(Key, Mode)>) -> Self {
        Self {
            group,
            step,
            keys,
            node: None,
            imports: Vec::new(),
            has_own_replay: false,
        }
    }
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Rejected(rejection) => match postcard::from_bytes(&rejection) {
                Ok(Rejection::WatchedKeyChanged) => Self::WatchedKeyChanged,
                Ok(Rejection::Promised) => Self::Promised,
                Ok(Rejection::Error(error)) => Self::Error(error),
                Err(_) => invalid_reply(),
            },
            Failure::Held(_) => Self::TimedOut(STILL_HELD.to_owned()),
            Failure::TimedOut | Failure::Cancelled => Self::TimedOut(TIMED_OUT.to_owned()),
            Failure::Full => Self::Error(TOO_LARGE.to_owned()),
        }
    }
}

impl<'a> Attempt<'a> {
    pub(super) fn new(
        request: &'a mut Request,
        earlier: &'a mut EarlierAttempts,
        view: Arc<View>,
        databases: u32,
    ) -> Self {
        Self {
            request,
            view,
            databases,
            effects: Effects::default(),
            has_swapped: false,
            checks: Vec::new(),
            messages: Vec::new(),
            keys_before_time: None,
            reply_bytes: 0,
            max_bytes: max_request_bytes(),
            charge: None,
            clocks: HashMap::new(),
            held: HashSet::new(),
            valid_until: None,
            earlier,
        }
    }

    pub(super) fn own_group(&self) -> GroupId {
        self.request.id().coordinator
    }

    pub(super) fn place(&self, key: &[u8]) -> Result<Place, Stop> {
        let slot = key_slot(key);
        Ok(Place {
            group: owner(&self.view, slot)?,
            moving_slot: self.view.is_moving(slot).then_some(slot),
        })
    }

    /// Runs the steps in order on their node groups, and returns their outcomes. The attempt keeps none of their effects.
    pub(super) async fn round(&mut self, steps: Vec<Planned>) -> Result<Vec<Outcome>, Stop> {
        for key in self.earlier.expiring.iter().filter(|_| self.clocks.is_empty()) {
            let (group, hold) = (self.place(&key.name)?.group, (key.clone(), Mode::Shared));
            self.checks
                .push(Planned::new(group, Step::Links(key.clone()), vec![hold]));
        }
        let (checks, known_expiring) = (self.checks.len(), self.earlier.expiring.len());
        let (known_keys, sent_at) = (self.held.len(), Instant::now());
        let mut by_group = BTreeMap::<GroupId, Vec<Planned>>::new();
        let mut order = Vec::new();
        for step in self.checks.drain(..).chain(steps) {
            order.push(step.group);
            by_group.entry(step.group).or_default().push(step);
        }
        if order.is_empty() {
            return Ok(Vec::new());
        }
        let max_reply_bytes = (self.max_bytes / by_group.len()).max(MIN_SHARE_BYTES as usize);
        let work = by_group
            .into_iter()
            .map(|(group, steps)| Ok((group, self.work(group, steps, max_reply_bytes)?)));
        let work = work.collect::<Result<_, Stop>>()?;
        self.request.read(work);
        let mut outcomes = HashMap::new();
        for (group, reply) in self.next_replies().await? {
            let result: ReadResult = postcard::from_bytes(&reply).map_err(|_| invalid_reply())?;
            if result.is_misplaced {
                let stop = self.restart().await;
                tokio::time::sleep(VIEW_RETRY_DELAY).await;
                return Err(stop);
            }
            self.clocks.insert(group, result.now_ms);
            outcomes.insert(group, result.outcomes.into_iter());
            self.earlier.expiring.extend(result.expired);
            let valid_until = result
                .valid_for_ms
                .and_then(|ms| sent_at.checked_add(Duration::from_millis(ms)));
            self.valid_until = self.valid_until.into_iter().chain(valid_until).min();
        }
        // The request takes effect when it has all its keys, so what it has seen must still be true then.
        let is_outdated = self.held.len() > known_keys
            && self.valid_until.is_some_and(|until| until <= Instant::now())
            && self.earlier.outdated < MAX_OUTDATED_ATTEMPTS;
        self.earlier.outdated += u8::from(is_outdated);
        if is_outdated || self.earlier.expiring.len() > known_expiring {
            return Err(self.restart().await);
        }
        let next = |group| {
            outcomes
                .get_mut(group)
                .and_then(Iterator::next)
                .ok_or_else(invalid_reply)
        };
        let mut outcomes = order.iter().map(next).collect::<Result<Vec<_>, _>>()?;
        Ok(outcomes.split_off(checks))
    }

    /// Gives up the holds. Returns [`Stop::Retry`], unless the request has failed.
    async fn restart(&mut self) -> Stop {
        self.request.restart();
        self.next_replies().await.err().unwrap_or_else(invalid_reply)
    }

    /// Keeps keyspace events for the owners of their keys.
    pub(super) fn keep_events(&mut self, events: Vec<messages::Event>) -> Result<(), Stop> {
        for event in events {
            self.effects.add_event(self.place(&event.key.name)?.group, event);
        }
        Ok(())
    }

    /// Keeps the message of PUBLISH or SPUBLISH for the commit. Returns the command's reply.
    pub(super) fn publish(
        &mut self,
        db: u32,
        entry: &CommandEntry,
        frame: &Frame<'_>,
    ) -> Result<Bytes, Stop> {
        let message = OutgoingMessage::new(frame.arg(1), frame.arg(2), entry.is(Flags::SHARDED_PUBSUB));
        // Every subscriber has a session on each primary.
        let receivers = with_worker(|w| {
            w.engine.stats.command(w.id, entry.id).call(false, 0);
            let monitors = &w.engine.observe.monitors;
            if monitors.any() {
                monitors.tell(MonitorSource::Script, db, frame, Secrets::None);
            }
            match message.is_sharded {
                true => w.engine.pubsub.shard_subscriber_count(&message.channel),
                false => w.engine.pubsub.receivers(&message.channel),
            }
        });
        self.effects.bytes += message.bytes();
        self.messages.push(message);
        self.check_size(0)?;
        Ok(format!(":{receivers}\r\n").into())
    }

    /// Notes that a script has read the time.
    pub(super) fn note_time(&mut self) {
        self.keys_before_time.get_or_insert(self.held.len());
    }

    /// Returns `true` if a key was held only after a script had read the time. Another request may have stored a later time
    /// in it meanwhile.
    pub(super) fn has_outdated_time(&self) -> bool {
        self.keys_before_time.is_some_and(|keys| keys < self.held.len())
    }

    /// Discards all that the commands have done, but keeps their keys.
    pub(super) fn start_over(&mut self) {
        (self.effects, self.messages, self.has_swapped) = (Effects::default(), Vec::new(), false);
        (self.reply_bytes, self.keys_before_time, self.valid_until) = (0, None, None);
        self.clocks.clear();
    }

    /// Counts a reply toward the limit on the request's size.
    pub(super) fn count_reply(&mut self, reply: &[u8]) -> Result<(), Stop> {
        self.reply_bytes += reply.len();
        self.check_size(0)
    }

    /// Commits the effects together with `receipts`. Returns `false` if there were none.
    pub(super) async fn commit(mut self, receipts: Vec<Bytes>, client: Option<u64>) -> Result<bool, Stop> {
        self.round(Vec::new()).await?;
        self.check_size(0)?;
        let mut parts = std::mem::take(&mut self.effects).into_parts();
        // A participant publishes them even if this node fails after its decision.
        let (own, home) = (self.own_group(), owner(&self.view, HOME_SLOT).ok());
        let others = self.clocks.keys().copied().filter(|group| *group != own);
        let publisher = others.max_by_key(|group| Some(*group) == home).unwrap_or(own);
        for message in std::mem::take(&mut self.messages) {
            let group = match message.is_sharded {
                true => self.place(&message.channel)?.group,
                false => publisher,
            };
            parts.entry(group).or_default().messages.push(message);
        }
        let has_effects = parts
            .values()
            .any(|part| !part.effects.is_empty() || !part.messages.is_empty());
        if has_effects {
            parts.entry(self.own_group()).or_default().receipts = receipts;
        }
        let work = parts.into_iter().map(|(group, mut part)| {
            part.client = client;
            let commands = wire::encode(&part).into();
            (
                group,
                Work {
                    commands,
                    ..Work::default()
                },
            )
        });
        self.request.end(work.collect());
        self.next_replies().await.map(|_| has_effects)
    }

    /// Waits for the end of a round, or for the answer. Returns an error if the attempt has ended in another way.
    pub(super) async fn next_replies(&mut self) -> Result<Replies, Stop> {
        match poll_fn(|cx| self.request.poll_event(cx)).await {
            Some(Event::Continue(replies)) => Ok(replies),
            Some(Event::Answer(Err(Failure::TimedOut))) if let Some(slot) = self.used_open_slot() => {
                Err(Stop::TimedOut(open_slot_error(slot)))
            }
            Some(Event::Answer(result)) => result.map(|()| Replies::new()).map_err(Stop::from),
            Some(Event::Retry) => Err(Stop::Retry),
            None => Err(Stop::Lost),
        }
    }

    /// Returns an open slot in which the attempt has asked for a key. No participant gives a hold on such a key.
    fn used_open_slot(&self) -> Option<u16> {
        let mut slots = self.held.iter().map(|key| key_slot(&key.name));
        slots.find(|slot| self.view.state.open_slots.contains_key(slot))
    }

    fn work(&mut self, group: GroupId, steps: Vec<Planned>, max_reply_bytes: usize) -> Result<Work, Stop> {
        let mut holds = Holds::new();
        for step in &steps {
            step.keys
                .iter()
                .for_each(|(key, mode)| add_hold(&mut holds, Some(&key.name), *mode));
            step.node
                .into_iter()
                .for_each(|mode| add_hold(&mut holds, None, mode));
        }
        // Only a step that reads the whole node has a shared hold on it.
        let mut replay = match steps.iter().any(|step| step.node == Some(Mode::Shared)) {
            true => self.effects.replay_all(group),
            false => self.effects.replay_for(
                steps
                    .iter()
                    .filter(|step| !step.has_own_replay)
                    .flat_map(|step| &step.keys)
                    .map(|(key, _)| key),
            ),
        };
        let uses_node = steps.iter().any(|step| step.node.is_some());
        let mut part = ReadPart {
            assumed: uses_node.then(|| Ownership::of(group, &self.view)),
            now_ms: self.clocks.get(&group).copied(),
            max_reply_bytes,
            ..ReadPart::default()
        };
        for step in steps {
            for (key, _) in step.keys {
                if self.held.insert(key.clone()) && part.now_ms.is_some() {
                    part.new_keys.push(key);
                }
            }
            replay.extend(step.imports);
            part.steps.push(step.step);
        }
        part.replay = replay;
        let commands = Bytes::from(wire::encode(&part));
        self.check_size(commands.len())?;
        Ok(Work { holds, commands })
    }

    /// Checks that the request may use `count` more keys.
    pub(super) fn check_key_count(&mut self, count: usize) -> Result<(), Stop> {
        /// The size of one copy of a key's hold and its step, without the name.
        const KEY_BYTES: usize = 256;
        self.check_size((self.held.len() + count) * KEY_BYTES)
    }

    pub(super) fn check_size(&mut self, bytes: usize) -> Result<(), Stop> {
        let bytes = bytes.max(self.effects.bytes).max(self.reply_bytes);
        if bytes <= MIN_REQUEST_BYTES {
            return Ok(());
        }
        if bytes <= self.max_bytes {
            let charge = self.charge.get_or_insert_with(|| LARGE_ATTEMPTS.charge());
            charge.set(charge.bytes().max(bytes as u64));
        }
        match bytes > self.max_bytes || !still_fits(LARGE_ATTEMPTS.bytes() as usize) {
            true => Err(Failure::Full.into()),
            false => Ok(()),
        }
    }
}

/// The sizes of the large attempts of this process. They must fit together, because each allocates only after its check.
static LARGE_ATTEMPTS: LazyLock<MemoryPool> = LazyLock::new(MemoryPool::default);

/// Returns the node group that owns a slot.
pub(super) fn owner(view: &View, slot: u16) -> Result<GroupId, Stop> {
    let group = view
        .state
        .owner(slot)
        .ok_or_else(|| Stop::Error(Redirect::Unbound.text()))?;
    Ok(GroupId(group.id.to_bytes()))
}

pub(super) fn invalid_reply() -> Stop {
    Stop::Error("ERR A node has sent an invalid reply. The request has had no effect".to_owned())
}
