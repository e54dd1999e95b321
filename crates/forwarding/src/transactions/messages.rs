//! What primaries send to each other. The protocol carries the parts and their results as opaque bytes, and logs the
//! [`CommitPart`]s. All are encoded with `postcard`, so any change needs a new feature level (ADR 0052).
//!
//! Must not know: when messages are sent.

use std::collections::HashSet;
use std::sync::LazyLock;

use bytes::Bytes;
use holdfast_cluster::in_sync::messages::OutgoingMessage;
use holdfast_cluster_state::NodeGroupId;
use holdfast_cluster_state::state::View;
use holdfast_cluster_transactions::{GroupId, Message, TransactionId};
use holdfast_commands::ctx::{KeyWait, TimeoutReply};
use holdfast_engine::registry::{CommandEntry, Registry, Run};
use holdfast_resp::{CommandDecoder, DecodeLimits, DecodeScratch, OwnedFrame, encode_command};
use holdfast_storage::effects::{self, Class, KeyEvent};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// Maximum number of different event names that other nodes may send.
const MAX_EVENT_NAMES: usize = 1024;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Envelope {
    pub from: GroupId,
    pub to: GroupId,
    /// The sender's logical clock. Every message has it, so that it also reaches the other coordinators that use the recipient's keys.
    pub next_age: u64,
    pub body: Body,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Body {
    Protocol(TransactionId, Message),
    /// Asks for [`Body::Ready`] when one of these commands could run. The sender repeats it while it waits.
    Wait(u64, Vec<Commands>),
    Ready(u64),
    EndWait(u64),
    /// Asks the owner of slot 0 to publish messages. It answers with [`Body::Published`] and the same number.
    Publish(u64, Vec<OutgoingMessage>),
    Published(u64),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Key {
    pub db: u32,
    pub name: Bytes,
}

/// Data commands in RESP, and their database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Commands {
    pub db: u32,
    pub bytes: Bytes,
}

/// What a participant runs and undoes in one round.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct ReadPart {
    /// The participant's time in the earlier rounds, in Unix ms. Time stands still during a transaction.
    pub now_ms: Option<i64>,
    /// The keys that were not held at `now_ms`.
    pub new_keys: Vec<Key>,
    /// The effects that the steps must see.
    pub replay: Vec<Commands>,
    /// The size of the outcomes for which the coordinator has room, in bytes.
    pub max_reply_bytes: usize,
    /// `Some` if a step uses the whole node.
    pub assumed: Option<Ownership>,
    pub steps: Vec<Step>,
}

/// Where the coordinator takes the keys to be. A hold on a whole node names no slot, so it does not check that.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Ownership {
    /// The ranges of the participant's slots. Its hold keeps a migration from taking them away.
    slots: Vec<(u16, u16)>,
    /// All node groups that may have keys.
    groups: Vec<GroupId>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Step {
    /// Rejects the part unless the guest of this client has watched the key, and the key has not changed.
    Watch {
        client: u64,
        key: Key,
    },
    /// Returns the key as a command in [`Outcome::exported`]. `tracker` is a client that caches it.
    Export {
        key: Key,
        tracker: Option<u64>,
    },
    /// Returns the keys that the value links to, in [`Outcome::links`].
    Links(Key),
    /// Returns the number of elements in the value, in [`Outcome::elements`].
    Count(Key),
    /// Only checks that the node could run the command now.
    Admit(Call),
    Run(Call),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Call {
    pub command: Commands,
    pub caller: Caller,
    /// The keys to export if the command has an effect.
    pub exports: Vec<Key>,
    /// If set, a value of more bytes is not exported, and that is no error.
    pub max_export_bytes: Option<usize>,
    /// For SCAN: the last slot of the range.
    pub last_slot: Option<u16>,
}

/// What a participant knows about the sender of a command.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Caller {
    /// The client's id on its entry node.
    pub client: u64,
    pub is_resp3: bool,
    pub is_valkey_library: bool,
    pub no_touch: bool,
    /// True if the client caches what it reads.
    pub is_tracked: bool,
    pub may_block: bool,
    pub in_script: bool,
    pub ignores_maxmemory: bool,
    /// True if the command may take an element that is promised to a blocked client, as that client does.
    pub ignores_promises: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct ReadResult {
    /// True if the participant disagrees with [`ReadPart::assumed`]. It has then run no step.
    pub is_misplaced: bool,
    pub now_ms: i64,
    /// Those of [`ReadPart::new_keys`] that have expired since `now_ms`, or that have expired elements.
    pub expired: Vec<Key>,
    /// The time until the first of the steps' live keys expires, in ms.
    pub valid_for_ms: Option<u64>,
    pub outcomes: Vec<Outcome>,
}

/// Why a participant has no [`ReadResult`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Rejection {
    WatchedKeyChanged,
    /// A command may remove an element that is promised to a blocked client.
    Promised,
    /// The request fails with this error reply.
    Error(String),
}

/// The result of a [`Step`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Outcome {
    /// Empty if the command has blocked.
    pub reply: Bytes,
    pub effects: Vec<Commands>,
    pub exported: Vec<Commands>,
    pub events: Vec<Event>,
    pub links: Vec<Box<[u8]>>,
    pub elements: usize,
    pub wait: Option<Wait>,
}

/// How a command blocks. See [`holdfast_commands::ctx::KeyWait`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Wait {
    pub timeout_ms: Option<u64>,
    pub times_out_as_array: bool,
    pub resolved: Vec<(usize, Box<[u8]>)>,
}

/// What a participant commits.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct CommitPart {
    pub effects: Vec<Commands>,
    pub events: Vec<Event>,
    pub receipts: Vec<Bytes>,
    /// The Pub/Sub messages.
    pub messages: Vec<OutgoingMessage>,
    /// The client whose request this is, unless several were merged.
    pub client: Option<u64>,
}

/// A keyspace event.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Event {
    pub key: Key,
    class: u16,
    name: String,
    subkeys: Vec<Box<[u8]>>,
}

/// Returns the encoded commands in a prepared part of a transaction, each with their database.
///
/// # Errors
/// Returns a message if the part is invalid.
pub fn prepared_commands(part: &[u8]) -> Result<Vec<(u32, Bytes)>, String> {
    let effects = CommitPart::decode(part)?.effects.into_iter();
    Ok(effects.map(|effect| (effect.db, effect.bytes)).collect())
}

impl CommitPart {
    pub(super) fn decode(part: &[u8]) -> Result<Self, String> {
        // A node that only has holds gets an empty part.
        match part.is_empty() {
            true => Ok(Self::default()),
            false => postcard::from_bytes(part).map_err(|error| error.to_string()),
        }
    }
}

impl Ownership {
    pub(super) fn of(group: GroupId, view: &View) -> Self {
        Self {
            slots: view.state.slots_of(NodeGroupId::from_bytes(group.0)).ranges(),
            groups: groups_with_keys(view).collect(),
        }
    }

    /// Returns `true` if the node with this view has all the slots, and knows of no further group with keys.
    pub(super) fn agrees_with(&self, view: &View) -> bool {
        let mut slots = self.slots.iter().flat_map(|(first, last)| *first..=*last);
        slots.all(|slot| view.group_owns(slot))
            && groups_with_keys(view).all(|group| self.groups.contains(&group))
    }
}

/// Returns the node groups that may have keys.
pub(super) fn groups_with_keys(view: &View) -> impl Iterator<Item = GroupId> {
    view.groups_with_keys()
        .iter()
        .map(|group| GroupId(group.to_bytes()))
}

impl Key {
    pub(crate) fn new(db: u32, name: &[u8]) -> Self {
        let name = Bytes::copy_from_slice(name);
        Self { db, name }
    }
}

impl Commands {
    /// Encodes one command.
    pub(super) fn new(db: u32, words: &[&[u8]]) -> Self {
        let mut bytes = Vec::new();
        encode_command(&mut bytes, words);
        let bytes = bytes.into();
        Self { db, bytes }
    }

    /// Decodes the commands, for a node with this many databases.
    ///
    /// # Errors
    /// Returns an error reply unless all are data commands with the right number of arguments.
    pub(super) fn decode(&self, databases: u32) -> Result<Vec<(&'static CommandEntry, OwnedFrame)>, String> {
        if self.db >= databases {
            let db = self.db;
            return Err(format!(
                "ERR A node has no database {db}. Give all nodes the same standalone-port and databases"
            ));
        }
        let limits = DecodeLimits {
            max_bulk_len: usize::MAX,
            max_query_buffer: usize::MAX,
            authenticated: true,
            ..DecodeLimits::default()
        };
        let (mut decoder, mut scratch) = (CommandDecoder::new(), DecodeScratch::default());
        let (mut input, mut commands) = (&self.bytes[..], Vec::new());
        let invalid = || "ERR A node has sent a command that the owner of the keys does not know".to_owned();
        while let Some(frame) = decoder
            .next(&mut input, &mut scratch, &limits)
            .map_err(|_| invalid())?
        {
            let entry = Registry::get().resolve_logged(&frame).ok();
            let entry = entry
                .filter(|entry| matches!(entry.run, Run::Data(_)))
                .ok_or_else(invalid)?;
            if !entry.spec.arity_ok(frame.len()) {
                return Err(entry.spec.arity_error());
            }
            commands.push((entry, holdfast_resp::Frame::to_owned(&frame)));
        }
        Ok(commands)
    }
}

impl Outcome {
    pub(super) fn is_error(&self) -> bool {
        self.reply.starts_with(b"-")
    }

    /// Returns `true` if the command has found nothing.
    pub(super) fn is_null(&self) -> bool {
        matches!(&self.reply[..], b"" | b"$-1\r\n" | b"*-1\r\n" | b"_\r\n")
    }
}

impl From<KeyWait> for Wait {
    fn from(wait: KeyWait) -> Self {
        Self {
            timeout_ms: wait.timeout_ms,
            times_out_as_array: wait.on_timeout == TimeoutReply::NullArray,
            resolved: wait.resolved,
        }
    }
}

impl From<KeyEvent> for Event {
    fn from(event: KeyEvent) -> Self {
        Self {
            key: Key::new(event.db, &event.key),
            class: event.event.0 as u16,
            name: event.event.1.to_owned(),
            subkeys: event.subkeys,
        }
    }
}

impl Event {
    /// Returns `true` for the events that say that a key was created or removed.
    pub(super) fn is_about_existence(&self) -> bool {
        [effects::Event::NEW, effects::Event::DEL]
            .iter()
            .any(|event| event.1 == self.name)
    }

    pub(super) fn is_miss(&self) -> bool {
        self.class == Class::KeyMiss as u16
    }

    /// Returns the event, or `None` if it is not valid.
    pub(super) fn into_key_event(self) -> Option<KeyEvent> {
        static NAMES: LazyLock<Mutex<HashSet<&'static str>>> = LazyLock::new(Mutex::default);
        let class = Class::from_bit(self.class)?;
        let mut names = NAMES.lock();
        if !names.contains(&*self.name) && names.len() < MAX_EVENT_NAMES && self.name.len() < 64 {
            names.insert(self.name.clone().leak());
        }
        Some(KeyEvent {
            db: self.key.db,
            event: effects::Event(class, names.get(&*self.name)?),
            key: self.key.name[..].into(),
            subkeys: self.subkeys,
        })
    }
}
