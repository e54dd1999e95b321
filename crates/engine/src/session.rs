//! One connection's state and the way of its commands: checks, MULTI's queue, execution.
//!
//! Synchronous: bytes in, reply bytes out. Sockets and waiting are [`crate::net::connection`]'s.

mod batch;
mod channels;
mod dispatch;
mod login;
mod multi;
mod request;
mod run;
mod watched;

pub use multi::Multi;
pub(crate) use multi::runs_inside_multi;
pub use request::{ServerCommands, ServerError, ServerRequest, ServerResult};

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use holdfast_acl::Login;
use holdfast_log::Introduction;
use holdfast_resp::{CommandDecoder, OwnedFrame, Proto};
use holdfast_storage::keyspace::{KeyHash, WatchFlag};

use crate::Engine;
use crate::blocking::Waiter;
use crate::client::{Client, flag};
use crate::registry::{Entry, LookupError};
use crate::routing::import::Importing;
use crate::worker::Worker;

/// What the connection does next.
#[derive(Debug)]
pub enum Flow {
    /// The next command.
    Continue,
    /// It sends what is there and closes.
    Close,
    /// It waits for keys.
    Blocked(Wait),
    /// It waits until clients may go on, then runs this command.
    Paused(OwnedFrame),
    /// It is a replica's from now on.
    Replica(Box<dyn std::any::Any + Send>),
}

/// A client's wait in a blocking command.
#[derive(Debug)]
pub struct Wait {
    /// Its place in the queues.
    pub waiter: Arc<Waiter>,
    /// For how long.
    pub timeout_ms: Option<u64>,
}

/// Whether replies are sent: CLIENT REPLY.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Replies {
    /// To every command.
    #[default]
    On,
    /// To none.
    Off,
    /// Not to this command, and not to the one after it.
    SkipNext,
    /// Not to this command.
    Skip,
}

/// Whatever the log has by then: see [`Session::seen_to`].
const WHOLE_LOG: u64 = u64::MAX;

/// Watched keys.
#[derive(Debug, Default)]
pub struct Watching {
    /// Keys by database, and when each was watched first (Unix ms).
    pub keys: BTreeMap<(u32, Box<[u8]>), i64>,
    /// Set when one of them changes.
    pub dirty: Option<WatchFlag>,
}

/// How a client stands to slots that may be about to come to this node, since it has last sent something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// None of its commands has waited.
    NotAwaited,
    /// One waits, or did, since this time of the steady clock in ms.
    AwaitedSince(i64),
    /// One has waited for as long as any may.
    InVain,
}

/// What is known of a command before it runs.
#[derive(Debug)]
struct Plan {
    found: Result<&'static Entry, LookupError>,
    /// Hash of its only key.
    hash: Option<KeyHash>,
}

/// See the module's documentation.
#[derive(Debug)]
pub struct Session {
    /// The server.
    pub engine: Arc<Engine>,
    /// What others see of it.
    pub client: Arc<Client>,
    /// Half received commands.
    pub decoder: CommandDecoder,
    /// Selected database.
    pub db: u32,
    /// Protocol version.
    pub proto: Proto,
    /// The password has been given, or none was asked for.
    pub authenticated: bool,
    /// The user.
    pub login: Login,
    /// Inside MULTI.
    pub multi: Option<Multi>,
    /// WATCH.
    pub watching: Watching,
    /// CLIENT REPLY.
    pub replies: Replies,
    /// CLIENT TRACKING.
    pub tracks: bool,
    /// What its next WAIT is about: the offset of the log behind its last command, if that was a write; [`WHOLE_LOG`] if it was
    /// another, which may have seen whatever others have logged; 0 before the first.
    pub seen_to: u64,
    /// Subscribed channels.
    pub channels: BTreeSet<Box<[u8]>>,
    /// Subscribed patterns.
    pub patterns: BTreeSet<Box<[u8]>>,
    /// Subscribed channels of shards.
    pub shard_channels: BTreeSet<Box<[u8]>>,
    /// MONITOR.
    pub is_monitor: bool,
    /// When it was held back last and let go, by the steady clock in ms.
    pub let_go_ms: i64,
    /// The command that was parked last is held back by a pause or a throttle; others look again soon.
    pub is_held: bool,
    /// Whether its commands have waited for a slot that travels to this node; begins anew with each reading.
    pub arrival: Arrival,
    /// What a replica has said of itself before it asks for data.
    pub introduction: Option<Box<Introduction>>,
    /// ASKING stands before the next command.
    pub asking: bool,
    /// `true` once the client has become a replica with PSYNC or SYNC.
    pub is_replica: bool,
    commands: Weak<dyn ServerCommands>,
    /// READONLY: a replica in a cluster serves its reads.
    pub readonly: bool,
    /// What it brings, if it is the source of a migration of slots.
    pub importing: Option<Box<Importing>>,
}

impl Session {
    /// A new connection's state.
    pub fn new(engine: Arc<Engine>, commands: Weak<dyn ServerCommands>, client: Arc<Client>) -> Self {
        let default = Arc::clone(engine.acl.users.default_account());
        client.set_account(Arc::clone(&default));
        Self {
            authenticated: engine.acl.users.default_is_open(),
            login: Login::new(default),
            engine,
            client,
            decoder: CommandDecoder::new(),
            db: 0,
            proto: Proto::Resp2,
            multi: None,
            watching: Watching::default(),
            replies: Replies::On,
            tracks: false,
            seen_to: 0,
            channels: BTreeSet::new(),
            patterns: BTreeSet::new(),
            shard_channels: BTreeSet::new(),
            is_monitor: false,
            let_go_ms: i64::MIN / 2,
            is_held: false,
            arrival: Arrival::NotAwaited,
            introduction: None,
            is_replica: false,
            commands,
            asking: false,
            readonly: false,
            importing: None,
        }
    }

    /// Begins or ends to watch all commands.
    pub fn monitor(&mut self, on: bool) {
        if std::mem::replace(&mut self.is_monitor, on) == on {
            return;
        }
        self.client.set_flag(flag::MONITOR, on);
        self.engine.apply_output_limit(&self.client);
        let observe = &self.engine.observe;
        if on {
            observe.monitors.add(&self.client);
        } else {
            observe.monitors.remove(self.client.id);
        }
        observe.changed();
    }

    /// Tells the worker for whom it remembers what is read.
    #[inline]
    pub fn note_tracker(&self, w: &mut Worker) {
        w.tracker = if self.tracks { self.client.tracker() } else { None };
    }

    /// Ends CLIENT TRACKING.
    pub fn untrack(&mut self) {
        self.engine.tracking.disable(&self.client);
        self.tracks = false;
    }

    /// Chooses a database that exists.
    pub fn select(&mut self, db: u32) {
        if self.db != db {
            self.db = db;
            self.client.db.store(db, Ordering::Relaxed);
        }
    }

    fn note_command(&self, id: usize) {
        self.client.last_command.store(id, Ordering::Relaxed);
    }

    /// The connection ends: nothing of it may stay behind.
    pub fn close(&mut self) {
        self.discard();
        self.unsubscribe_all();
        self.untrack();
        self.monitor(false);
        self.engine.client_memory.forget(&self.client);
        self.engine.clients.remove(self.client.id);
    }
}
