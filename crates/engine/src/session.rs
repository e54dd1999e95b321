//! A connection's state and command processing: admission checks, the MULTI queue, execution.
//!
//! This code is synchronous: bytes in, reply bytes out. The server's `net::connection` handles sockets and waiting.

mod batch;
mod channels;
mod delay;
mod dispatch;
mod fieldsets;
mod login;
mod multi;
pub mod relay;
mod request;
mod run;
mod sentinel;
mod watched;

pub use channels::ChannelKind;
pub use fieldsets::MAX_FIELDSET_BYTES;
pub use multi::Multi;
pub use request::{CommandRunner, ServerCommands, ServerError, ServerRequest, ServerResult};

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use holdfast_acl::Login;
use holdfast_replication_log::{Introduction, PsyncRequest};
use holdfast_resp::{CommandDecoder, Frame, ModuleStyle, Proto};
use holdfast_storage::keyspace::{HashedKey, WatchFlag};

use crate::Engine;
use crate::blocking::Waiter;
use crate::client::{Client, flag};
use crate::registry::CommandEntry;
use crate::routing::import::Importing;
use crate::scripting::remote::RemoteKeys;
use crate::wait::Wait;
use crate::worker::Worker;

/// The connection's next step.
#[derive(Debug)]
pub enum Flow {
    /// Continue with the next command.
    Continue,
    /// Send pending output and close.
    Close,
    /// Wait until one of the keys of a blocking command, such as BLPOP, is ready.
    Blocked(BlockedCommand),
    /// The command has had no effect and no reply. Call [`Session::retry`] when [`Session::poll_retry`] returns `true`
    /// or the timeout has passed.
    Wait(Wait),
    /// Turn this connection into a replication link, because the client is a replica.
    Replica {
        /// What the replica asks for.
        request: PsyncRequest,
        /// True if the replica sent SYNC instead of PSYNC.
        is_old: bool,
    },
}

/// A [`Flow`] that fits in a register. `None` stands for `Flow::Continue`.
pub type Interruption = Option<Box<Flow>>;

impl Flow {
    /// Returns this flow in its small form.
    #[inline]
    pub fn into_interruption(self) -> Interruption {
        match self {
            Self::Continue => None,
            other => Some(Box::new(other)),
        }
    }
}

/// The state of a client that is waiting in a blocking command, such as BLPOP.
#[derive(Debug)]
pub struct BlockedCommand {
    /// The client's entry in the wait queues.
    pub waiter: Arc<Waiter>,
    /// The timeout in ms, if any.
    pub timeout_ms: Option<u64>,
}

/// The mode set by CLIENT REPLY. It determines which commands get a reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Replies {
    /// Reply to every command.
    #[default]
    On,
    /// Send no replies.
    Off,
    /// Skip the replies to this command and the next.
    SkipNext,
    /// Skip the reply to this command.
    Skip,
}

/// A placeholder offset that stands for the current end of the log. See [`Session::seen_to`].
const WHOLE_LOG: u64 = u64::MAX;

/// Watched keys.
#[derive(Debug, Default)]
pub struct Watching {
    /// The watched (database, key) pairs, each with the Unix time in ms when it was first watched.
    pub keys: BTreeMap<(u32, Box<[u8]>), i64>,
    /// Set when a watched key changes.
    pub dirty: Option<WatchFlag>,
    /// For a client of the standalone port: the slot of the first watched key, on whichever node.
    pub slot: Option<u16>,
}

/// A command with the data that is looked up before it runs.
#[derive(Debug)]
pub struct Plan<'a> {
    /// A reference to the engine that is shared by the whole batch. Cloning the `Arc` instead would cost two atomic
    /// operations per command.
    engine: &'a Engine,
    /// The command's arguments.
    pub frame: &'a Frame<'a>,
    /// `None` if the command is unknown.
    pub found: Option<&'static CommandEntry>,
    /// The key of a single-key command. For other commands, the arguments that are probably keys.
    pub keys: &'a [HashedKey<'a>],
}

/// The private state of one connection.
#[derive(Debug)]
pub struct Session {
    /// The shared server state.
    pub engine: Arc<Engine>,
    /// The part of the connection that other threads can see.
    pub client: Arc<Client>,
    /// The decoder, which holds partially received commands.
    pub decoder: CommandDecoder,
    /// Selected database.
    pub db: u32,
    /// Protocol version.
    pub proto: Proto,
    /// The style that the client's library expects, judging by CLIENT SETINFO LIB-NAME.
    pub library_style: ModuleStyle,
    /// True if the client has authenticated or no password was required.
    pub authenticated: bool,
    /// The ACL user that this client is logged in as.
    pub login: Login,
    /// The command queue while inside MULTI.
    pub multi: Option<Multi>,
    /// The keys watched with WATCH.
    pub watching: Watching,
    /// The fieldsets of HIMPORT, once the client has prepared one.
    fieldsets: Option<Box<fieldsets::Fieldsets>>,
    /// The CLIENT REPLY mode.
    pub replies: Replies,
    /// The values that are being read from disk for this client.
    pub(crate) reads: crate::cold::command::SessionReads,
    /// True if CLIENT TRACKING is on.
    pub tracks: bool,
    /// The log offset that this client's next WAIT will wait for. It starts at 0. After a write command, it is the
    /// offset at which that write ends. After any other command, it is [`WHOLE_LOG`], because the client may have read
    /// data that other clients wrote.
    pub seen_to: u64,
    /// The value of [`crate::role::Role::replacements`] at this client's last write, if it has written.
    pub wrote_in: Option<u32>,
    /// Subscribed channels.
    pub channels: BTreeSet<Box<[u8]>>,
    /// Subscribed patterns.
    pub patterns: BTreeSet<Box<[u8]>>,
    /// Subscribed shard channels.
    pub shard_channels: BTreeSet<Box<[u8]>>,
    /// True if the client is in MONITOR mode.
    pub is_monitor: bool,
    /// The command that cannot run yet, if any.
    delayed: Option<Box<delay::DelayedCommand>>,
    /// Monotonic time when a wait last reached its timeout, in ms. The client is then briefly exempt from throttling.
    pub(crate) released_at_ms: i64,
    /// `Some` if messages from the mailbox were copied to the reply buffer before a command ran. `Some(true)` means
    /// that the client could learn the result of a write from those messages.
    pub early_mail: Option<bool>,
    /// Monotonic time until which commands wait for a slot that is migrating to this node, in ms. Set by the first such
    /// command, and reset on each socket read.
    pub arrival_deadline_ms: Option<i64>,
    /// Details that a replica announced before requesting a sync.
    pub introduction: Option<Box<Introduction>>,
    /// True if the client has sent ASKING, which applies to its next command.
    pub asking: bool,
    /// `true` once the client has become a replica with PSYNC or SYNC.
    pub is_replica: bool,
    /// Runs server commands. `None` if the server was already shutting down when the session began.
    runner: Option<Arc<dyn CommandRunner>>,
    /// True after READONLY, which lets a cluster replica serve this client's reads.
    pub readonly: bool,
    /// The import state, if this client is the source of a slot migration.
    pub importing: Option<Box<Importing>>,
    /// True if the client uses the standalone port, on this node or through another one.
    pub is_standalone: bool,
    /// For a guest: whether its user needs no password on the entry node.
    pub is_open_on_entry_node: Option<bool>,
    /// Decides where the commands of such a client run. It is taken out while it runs.
    pub relay: Option<Box<dyn relay::Relay>>,
    /// True if the client uses the sentinel port. It has a relay too, which calls [`Self::run_as_sentinel`].
    pub is_sentinel: bool,
    /// True if such a client has given a password. That does not log it in as a user.
    pub has_sentinel_login: bool,
    /// Why the running command must run elsewhere. See [`Self::run_here`].
    refusal: Option<relay::Refusal>,
    /// The transaction over nodes in which the running script uses its keys.
    pub(crate) remote: Option<Box<dyn RemoteKeys>>,
}

impl Session {
    /// Creates the state for a new connection.
    pub fn new(engine: Arc<Engine>, commands: Weak<dyn ServerCommands>, client: Arc<Client>) -> Self {
        let runner = commands.upgrade().map(|commands| commands.runner());
        Self::with_runner(engine, runner, client)
    }

    /// Returns a session with this one's user, database and protocol, which can run a script on another thread.
    pub fn stand_in(&self) -> Self {
        let (addr, laddr) = (self.client.addr.clone(), self.client.laddr.clone());
        let client = Client::new(self.client.id, addr, laddr, -1, self.engine.steady_ms(), false);
        let mut session = Self::with_runner(Arc::clone(&self.engine), self.runner.clone(), Arc::new(client));
        session.client.set_account(Arc::clone(self.login.account()));
        session.login = Login::new(Arc::clone(self.login.account()));
        (session.authenticated, session.is_standalone) = (true, true);
        (session.proto, session.library_style) = (self.proto, self.library_style);
        session.select(self.db);
        session
    }

    fn with_runner(engine: Arc<Engine>, runner: Option<Arc<dyn CommandRunner>>, client: Arc<Client>) -> Self {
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
            library_style: ModuleStyle::Redis,
            multi: None,
            watching: Watching::default(),
            fieldsets: None,
            replies: Replies::On,
            reads: Default::default(),
            tracks: false,
            seen_to: 0,
            wrote_in: None,
            channels: BTreeSet::new(),
            patterns: BTreeSet::new(),
            shard_channels: BTreeSet::new(),
            is_monitor: false,
            released_at_ms: i64::MIN / 2,
            delayed: None,
            early_mail: None,
            arrival_deadline_ms: None,
            introduction: None,
            is_replica: false,
            runner,
            asking: false,
            readonly: false,
            importing: None,
            is_standalone: false,
            is_open_on_entry_node: None,
            relay: None,
            is_sentinel: false,
            has_sentinel_login: false,
            refusal: None,
            remote: None,
        }
    }

    /// Turns MONITOR mode on or off.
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

    /// Tells the worker whether to track this client's reads for client-side caching.
    #[inline]
    pub fn note_tracker(&self, w: &mut Worker) {
        if self.tracks || w.command.issuer.tracker.is_some() {
            w.command.issuer.tracker = if self.tracks { self.client.tracker() } else { None };
        }
    }

    /// Ends CLIENT TRACKING.
    pub fn untrack(&mut self) {
        self.engine.tracking.disable(&self.client);
        self.tracks = false;
    }

    /// Selects a database, which must exist.
    pub fn select(&mut self, db: u32) {
        if self.db != db {
            self.db = db;
            self.client.db.store(db, Ordering::Relaxed);
        }
    }

    fn note_command(&self, id: usize) {
        self.client.last_command.store(id, Ordering::Relaxed);
    }

    /// Releases all server state associated with a closing connection.
    pub fn close(&mut self) {
        self.with_relay(|relay, session| relay.close(session));
        self.discard();
        self.unsubscribe_all();
        self.untrack();
        self.monitor(false);
        self.engine.client_memory.forget(&self.client);
        self.engine.clients.remove(self.client.id);
    }
}
