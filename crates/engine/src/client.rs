//! The part of a connection that other threads can access: its CLIENT LIST row, its mailbox and its kill flag.
//!
//! The connection's private state is in [`crate::session`], which only its worker touches.

mod describe;
mod message;
mod waiter;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicI64, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use futures_util::task::AtomicWaker;
use holdfast_acl::{Account, PasswordHash};
use holdfast_base_memory::reserve;
use holdfast_base_notify::Notifier;
use holdfast_storage::keyspace::WatchFlag;
use parking_lot::{Mutex, RwLock};

pub use describe::{client_line, flags_text, write_client_line};
pub use message::Message;
pub(crate) use waiter::WaitState;
pub use waiter::Waiter;

/// Fixed memory overhead per client for its socket and session, in bytes.
pub const CONNECTION_BYTES: usize = 768;

/// Class of a client, for output limits and CLIENT KILL TYPE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum ClientClass {
    Normal,
    Replica,
    Pubsub,
    Master,
}

/// Bits of [`Client::flags`], with the letters of CLIENT LIST.
pub mod flag {
    /// `x`: in MULTI.
    pub const MULTI: u32 = 1 << 0;
    /// `b`: the client is waiting, either in a blocking command or because of a pause.
    pub const BLOCKED: u32 = 1 << 1;
    /// `P`: the client has Pub/Sub subscriptions.
    pub const PUBSUB: u32 = 1 << 2;
    /// `d`: a watched key changed.
    pub const DIRTY_CAS: u32 = 1 << 3;
    /// `c`: closes after the reply.
    pub const CLOSE_AFTER_REPLY: u32 = 1 << 4;
    /// `U`: connected over a unix socket.
    pub const UNIX: u32 = 1 << 5;
    /// `e`: exempt from client eviction.
    pub const NO_EVICT: u32 = 1 << 6;
    /// `T`: the client's commands do not update the access times of keys.
    pub const NO_TOUCH: u32 = 1 << 7;
    /// `I`: imports data from another server and can see expired keys.
    pub const IMPORT_SOURCE: u32 = 1 << 15;
    /// `t`: tracks keys for client-side caching.
    pub const TRACKING: u32 = 1 << 8;
    /// `R`: the target of CLIENT TRACKING REDIRECT has disconnected.
    pub const TRACKING_BROKEN: u32 = 1 << 9;
    /// `B`: the client uses CLIENT TRACKING in BCAST mode, which selects keys by prefix.
    pub const TRACKING_BCAST: u32 = 1 << 10;
    /// OPTIN mode: keys are tracked only for the command that follows `CLIENT CACHING yes`.
    pub const TRACKING_OPTIN: u32 = 1 << 11;
    /// OPTOUT mode: keys are tracked, except for the command that follows `CLIENT CACHING no`.
    pub const TRACKING_OPTOUT: u32 = 1 << 12;
    /// The client receives no invalidations for keys that it changes itself.
    pub const TRACKING_NOLOOP: u32 = 1 << 13;
    /// CLIENT CACHING has just been called.
    pub const TRACKING_CACHING: u32 = 1 << 14;
    /// Mask of the tracking mode flags.
    pub const TRACKING_MODES: u32 = TRACKING_BCAST | TRACKING_OPTIN | TRACKING_OPTOUT | TRACKING_NOLOOP;
    /// Connected over TLS.
    pub const TLS: u32 = 1 << 16;
    /// The client is on the local subnet, and `cluster-announce-client-external-only` is set. The client is therefore
    /// given the nodes' own addresses, not those announced to external clients.
    pub const LOCAL_SUBNET: u32 = 1 << 28;
    /// The client is subscribed to shard channels whose slots have moved to another node.
    pub const SHARD_CHANNELS_MOVED: u32 = 1 << 17;
    /// `a`: replies to this client are sent without waiting for replicas to acknowledge the writes.
    pub const NO_REPLICATION_ACKS: u32 = 1 << 19;
    /// The messages in the mailbox must not be delivered, because they depend on writes that may be lost.
    pub const MAILBOX_INVALID: u32 = 1 << 23;
    /// The client has run HF.BACKUP ACCESS, so it may use the keys while a restore is incomplete.
    pub const RESTORE_ACCESS: u32 = 1 << 29;
    /// The client's command cannot run yet, so the client is not idle. See [`crate::wait`].
    pub const WAITING: u32 = 1 << 24;
    /// `r`: the client has sent READONLY, so it may read from a cluster replica.
    pub const READONLY: u32 = 1 << 18;
    /// `O`: in MONITOR mode.
    pub const MONITOR: u32 = 1 << 20;
    /// `S`: a replica of this server.
    pub const REPLICA: u32 = 1 << 21;
    /// `M`: the primary of this server.
    pub const PRIMARY: u32 = 1 << 22;
    /// The client uses the standalone port, on this node or through another one.
    pub const STANDALONE: u32 = 1 << 25;
    /// The client is connected to another node, which forwards its requests. See [`crate::session::relay`].
    pub const GUEST: u32 = 1 << 26;
    /// The client gets its keyspace events, shard messages, broadcast invalidations and MONITOR lines from another node.
    pub const NO_LOCAL_EVENTS: u32 = 1 << 27;
    /// The client waits for the reply to a forwarded request, so it is not idle.
    pub const FORWARDING: u32 = 1 << 30;
    /// Another client has redirected its invalidations to this client of the standalone port.
    pub const TRACKING_TARGET: u32 = 1 << 31;
    /// Every flag with its letter, in the order of CLIENT LIST.
    pub const LETTERS: &[(u32, char)] = &[
        (MONITOR, 'O'),
        (REPLICA, 'S'),
        (PRIMARY, 'M'),
        (PUBSUB, 'P'),
        (MULTI, 'x'),
        (BLOCKED, 'b'),
        (TRACKING, 't'),
        (TRACKING_BROKEN, 'R'),
        (TRACKING_BCAST, 'B'),
        (DIRTY_CAS, 'd'),
        (CLOSE_AFTER_REPLY, 'c'),
        (UNIX, 'U'),
        (READONLY, 'r'),
        (NO_EVICT, 'e'),
        (NO_TOUCH, 'T'),
        (IMPORT_SOURCE, 'I'),
        (NO_REPLICATION_ACKS, 'a'),
    ];
}

/// Capabilities that a client declares with CLIENT CAPA. CLIENT LIST shows each of them as a letter.
pub mod capability {
    /// `r`: the client can follow redirections.
    pub const REDIRECT: u32 = 1 << 0;
    /// `x`: a client of the cluster port may send requests over several slots.
    pub const CROSS_SLOT: u32 = 1 << 1;
    /// Every capability with its letter.
    pub const LETTERS: &[(u32, char)] = &[(REDIRECT, 'r'), (CROSS_SLOT, 'x')];
}

/// A client's name, user name and library information. These rarely change.
#[derive(Clone, Debug, Default)]
#[allow(missing_docs)]
pub struct Names {
    pub name: String,
    pub user: String,
    pub lib_name: String,
    pub lib_ver: String,
}

impl Names {
    /// Returns the total length of the strings, in bytes.
    pub fn memory(&self) -> usize {
        self.name.len() + self.user.len() + self.lib_name.len() + self.lib_ver.len()
    }
}

/// The part of a connection that other threads can access.
#[derive(Debug)]
pub struct Client {
    /// Client id, never reused.
    pub id: u64,
    /// The id in CLIENT LIST. It differs from `id` for a guest whose client is connected to the same node.
    pub listed_id: u64,
    /// Peer `ip:port`, or `path:0` for a unix socket.
    pub addr: String,
    /// Local `ip:port`.
    pub laddr: String,
    /// File descriptor.
    pub fd: AtomicI32,
    /// Monotonic time when the connection was created, in ms.
    pub created_ms: i64,
    /// Identifies the AOF group commit that released this client's last reply from the [reply gate](crate::gate). Holds
    /// the commit's sequence number, or 0 once the client starts waiting again.
    pub released_in: AtomicU32,
    /// Client name, user name and library information.
    pub names: Mutex<Names>,
    account: Mutex<Option<Arc<Account>>>,
    /// The hash of the password with which the client has logged in to that account, if it has used AUTH or HELLO.
    pub password: Mutex<Option<PasswordHash>>,
    /// `Some` while the client waits for a job that may end its own login. The value is true once that has happened.
    pub(crate) deferred_logout: Mutex<Option<bool>>,
    /// Bits of [`flag`].
    pub flags: AtomicU32,
    /// Bits of [`capability`].
    pub capabilities: AtomicU32,
    /// Selected database.
    pub db: AtomicU32,
    /// Protocol version, 2 or 3.
    pub resp: AtomicU32,
    /// Number of subscribed channels.
    pub channels: AtomicUsize,
    /// Number of subscribed patterns.
    pub patterns: AtomicUsize,
    /// Number of subscribed shard channels.
    pub shard_channels: AtomicUsize,
    /// Memory used by subscription names, tracked prefixes and fieldsets, in bytes.
    pub interest_mem: AtomicUsize,
    /// Memory of forwarded requests and their replies, in bytes.
    pub relay_mem: AtomicUsize,
    /// The size of `names` after the last call of [`Self::change_names`].
    names_mem: AtomicUsize,
    /// Number of its Pub/Sub messages that are on their way to the node that publishes them.
    pub unconfirmed_messages: AtomicU32,
    /// Memory use as last counted by [`crate::client_memory`], in bytes.
    pub counted_memory: AtomicUsize,
    /// Id of the client that receives this client's invalidations, or 0 if they are not redirected.
    pub redirect: AtomicU64,
    /// Number of queued commands, or -1 outside MULTI.
    pub multi: AtomicI64,
    /// Memory of the queued commands in bytes.
    pub multi_mem: AtomicUsize,
    /// Number of watched keys.
    pub watched: AtomicUsize,
    /// A shared flag that becomes true when one of the client's WATCH keys is modified. `None` if the client watches no
    /// key.
    pub watch_flag: Mutex<Option<WatchFlag>>,
    /// Describes what the client is waiting for during a blocking command such as BLPOP.
    pub waits: Mutex<Weak<Waiter>>,
    /// Size of a partially received command, in bytes.
    pub query_buffer: AtomicUsize,
    /// Reply bytes not yet written to the socket.
    pub output: AtomicUsize,
    /// Monotonic time when the output exceeded its soft limit, in ms, or 0 if it is within the limit.
    pub over_soft_since_ms: AtomicI64,
    /// Registry id of the last command, or `usize::MAX`.
    pub last_command: AtomicUsize,
    /// Monotonic time of the last command, in ms.
    pub last_active_ms: AtomicI64,
    /// Bytes received.
    pub net_in: AtomicU64,
    /// Bytes sent.
    pub net_out: AtomicU64,
    /// Commands executed.
    pub commands: AtomicU64,
    /// Wakes the connection's task.
    pub waker: AtomicWaker,
    mail: Mutex<Mailbox>,
    has_mail: AtomicBool,
    mail_limit: AtomicUsize,
    end: AtomicU32,
    ended: Notifier,
}

/// The messages that other threads have sent to a client.
#[derive(Debug, Default)]
struct Mailbox {
    bytes: Vec<u8>,
    /// True if a message may tell the client the result of a write.
    tells_of_writes: bool,
}

/// A message of this size is delivered only if the reserve has room. Otherwise its recipient is disconnected.
const MIN_MEASURED_MAIL_BYTES: usize = 4 << 10;

const END_KILL: u32 = 1;
const END_OVERFLOW: u32 = 2;

const END_MEMORY: u32 = 1 << 7;

impl Client {
    /// Creates the state that a new connection shares with other threads. `steady_ms` is the current monotonic time.
    pub fn new(id: u64, addr: String, laddr: String, fd: i32, steady_ms: i64, unix: bool) -> Self {
        Self {
            id,
            listed_id: id,
            addr,
            laddr,
            fd: AtomicI32::new(fd),
            created_ms: steady_ms,
            released_in: AtomicU32::new(0),
            names: Mutex::new(Names {
                user: "default".into(),
                ..Names::default()
            }),
            account: Mutex::new(None),
            password: Mutex::new(None),
            deferred_logout: Mutex::new(None),
            flags: AtomicU32::new(if unix { flag::UNIX } else { 0 }),
            capabilities: AtomicU32::new(0),
            db: AtomicU32::new(0),
            resp: AtomicU32::new(2),
            channels: AtomicUsize::new(0),
            patterns: AtomicUsize::new(0),
            shard_channels: AtomicUsize::new(0),
            interest_mem: AtomicUsize::new(0),
            relay_mem: AtomicUsize::new(0),
            names_mem: AtomicUsize::new(0),
            unconfirmed_messages: AtomicU32::new(0),
            counted_memory: AtomicUsize::new(0),
            redirect: AtomicU64::new(0),
            multi: AtomicI64::new(-1),
            multi_mem: AtomicUsize::new(0),
            watched: AtomicUsize::new(0),
            watch_flag: Mutex::new(None),
            waits: Mutex::new(Weak::new()),
            query_buffer: AtomicUsize::new(0),
            output: AtomicUsize::new(0),
            over_soft_since_ms: AtomicI64::new(0),
            last_command: AtomicUsize::new(usize::MAX),
            last_active_ms: AtomicI64::new(steady_ms),
            net_in: AtomicU64::new(0),
            net_out: AtomicU64::new(0),
            commands: AtomicU64::new(0),
            waker: AtomicWaker::new(),
            mail: Mutex::default(),
            has_mail: AtomicBool::new(false),
            mail_limit: AtomicUsize::new(usize::MAX),
            end: AtomicU32::new(0),
            ended: Notifier::default(),
        }
    }

    /// Returns the account that the client is logged in as, or `None` before its session starts.
    pub fn account(&self) -> Option<Arc<Account>> {
        self.account.lock().clone()
    }

    /// Sets the account that the client is logged in as.
    pub fn set_account(&self, account: Arc<Account>) {
        self.change_names(|names| names.user = String::from_utf8_lossy(account.name()).into_owned());
        *self.account.lock() = Some(account);
        *self.password.lock() = None;
    }

    /// Lets the client get the reply of its next job, even if its login ends meanwhile. The caller must then start that
    /// job with [`ServerRequest::reply_later`](crate::session::ServerRequest::reply_later).
    pub fn defer_logout(&self) {
        *self.deferred_logout.lock() = Some(false);
    }

    /// Sets or clears bits of [`flag`].
    pub fn set_flag(&self, bits: u32, on: bool) {
        if on {
            self.flags.fetch_or(bits, Ordering::Relaxed);
        } else {
            self.flags.fetch_and(!bits, Ordering::Relaxed);
        }
    }

    /// Returns `true` if all these bits are set.
    pub fn has_flag(&self, bits: u32) -> bool {
        self.flags.load(Ordering::Relaxed) & bits == bits
    }

    /// Returns the client's capabilities as letters.
    pub fn capabilities_text(&self) -> String {
        let bits = self.capabilities.load(Ordering::Relaxed);
        let had = capability::LETTERS.iter().filter(|(bit, _)| bits & bit != 0);
        had.map(|(_, letter)| letter).collect()
    }

    /// Returns `true` if the client has sent CLIENT CAPA REDIRECT.
    pub fn follows_redirects(&self) -> bool {
        self.capabilities.load(Ordering::Relaxed) & capability::REDIRECT != 0
    }

    /// Returns the redirect id as CLIENT LIST and CLIENT GETREDIR show it: -1 if tracking is off, 0 if there is no
    /// redirect.
    pub fn reported_redirect_id(&self) -> i64 {
        if self.has_flag(flag::TRACKING) {
            self.redirect.load(Ordering::Relaxed) as i64
        } else {
            -1
        }
    }

    /// Returns `Some(self)` if the server tracks the keys that this client reads (CLIENT TRACKING without BCAST).
    pub fn tracker(self: &Arc<Self>) -> Option<Arc<Self>> {
        (self.has_flag(flag::TRACKING) && !self.has_flag(flag::TRACKING_BCAST)).then(|| Arc::clone(self))
    }

    /// Returns `true` if the keys read by the current command must be tracked.
    pub fn tracks_reads(&self) -> bool {
        let flags = self.flags.load(Ordering::Relaxed);
        let on = |bit: u32| flags & bit != 0;
        let wanted = match on(flag::TRACKING_CACHING) {
            true => !on(flag::TRACKING_OPTOUT),
            false => !on(flag::TRACKING_OPTIN),
        };
        on(flag::TRACKING) && !on(flag::TRACKING_BCAST) && wanted
    }

    /// Returns `true` if the peer is on this machine. A guest never is, because its address refers to another node.
    pub fn is_local(&self) -> bool {
        if self.has_flag(flag::GUEST) {
            return false;
        }
        self.has_flag(flag::UNIX)
            || self
                .addr
                .parse::<std::net::SocketAddr>()
                .is_ok_and(|a| match a.ip() {
                    std::net::IpAddr::V4(ip) => ip.is_loopback(),
                    std::net::IpAddr::V6(ip) => {
                        ip.is_loopback() || ip.to_ipv4_mapped().is_some_and(|v4| v4.is_loopback())
                    }
                })
    }

    /// Returns `true` if the peer has the IP address to which it has connected, so that it runs on this machine.
    pub fn has_own_address(&self) -> bool {
        let ip = |address: &str| Some(address.parse::<std::net::SocketAddr>().ok()?.ip());
        !self.has_flag(flag::GUEST) && ip(&self.addr).is_some_and(|peer| Some(peer) == ip(&self.laddr))
    }

    /// Returns the client's class for output limits.
    pub fn class(&self) -> ClientClass {
        if self.has_flag(flag::REPLICA) {
            ClientClass::Replica
        } else if self.has_flag(flag::PRIMARY) {
            ClientClass::Master
        } else if self.has_flag(flag::PUBSUB) {
            ClientClass::Pubsub
        } else {
            ClientClass::Normal
        }
    }

    /// Returns the connection's memory use in bytes: partial input, pending output, queued commands, names, and the
    /// structs themselves. The worker's shared buffers are not included.
    pub fn memory(&self) -> usize {
        size_of::<Self>() + CONNECTION_BYTES + self.buffers() + self.mail_len()
    }

    /// Changes the names, and counts their memory.
    pub fn change_names(&self, change: impl FnOnce(&mut Names)) {
        let mut names = self.names.lock();
        change(&mut names);
        self.names_mem.store(names.memory(), Ordering::Relaxed);
    }

    /// Returns the bytes of input, output, names and [state](Self::state_bytes) that the connection holds.
    #[inline]
    pub fn buffers(&self) -> usize {
        self.query_buffer.load(Ordering::Relaxed)
            + self.output.load(Ordering::Relaxed)
            + self.names_mem.load(Ordering::Relaxed)
            + self.state_bytes()
    }

    /// Returns the bytes of queued commands, watched keys, subscriptions, tracked prefixes, fieldsets and forwarded requests.
    #[inline]
    pub fn state_bytes(&self) -> usize {
        self.multi_mem.load(Ordering::Relaxed)
            + self.interest_mem.load(Ordering::Relaxed)
            + self.relay_mem.load(Ordering::Relaxed)
    }

    /// Adds the size of `name` to the client's memory use, or subtracts it if `more` is false. `name` is a subscribed
    /// channel or pattern, or a tracked prefix. Its length counts twice, because the connection and the server each
    /// store a copy.
    pub fn note_interest(&self, name: &[u8], more: bool) {
        const ENTRY_OVERHEAD_BYTES: usize = 64;
        let bytes = 2 * crate::memory::size_class(name.len()) + ENTRY_OVERHEAD_BYTES;
        if more {
            self.interest_mem.fetch_add(bytes, Ordering::Relaxed);
        } else {
            self.interest_mem.fetch_sub(bytes, Ordering::Relaxed);
        }
    }

    /// Returns `true` if a watched key has changed, so EXEC will abort.
    pub fn is_dirty(&self) -> bool {
        self.watch_flag
            .lock()
            .as_ref()
            .is_some_and(|f| f.load(Ordering::Relaxed))
    }

    /// Returns the client's waiter if it is blocked.
    pub fn waiter(&self) -> Option<Arc<Waiter>> {
        self.waits.lock().upgrade().filter(|w| !w.is_done())
    }

    /// Appends bytes to the mailbox and wakes the connection. Closes the connection if the
    /// mailbox exceeds its limit, so that a slow reader cannot use unbounded memory.
    pub fn send(&self, bytes: &[u8]) {
        self.append_mail(Message::Push, bytes, true);
        self.waker.wake();
    }

    /// Sends a Pub/Sub message, like [`Client::send`]. The publishers that are ready on this thread run before the
    /// connection is woken, so that it sends their messages with one system call.
    pub fn send_published(&self, bytes: &[u8]) {
        if self.append_mail(Message::Push, bytes, true)
            && let Some(waker) = self.waker.take()
        {
            holdfast_base_threads::event_loop::wake_after_ready_tasks(waker);
        }
    }

    /// Sends the reply to a blocked command, like [`Client::send`].
    ///
    /// Set `tells_of_writes` if the reply may contain the result of a write. Such a reply always waits until the write
    /// is durable. Other replies stop waiting if the disk fails.
    pub fn send_reply(&self, bytes: &[u8], tells_of_writes: bool) {
        self.append_mail(Message::Reply, bytes, tells_of_writes);
        self.waker.wake();
    }

    /// Returns `true` if the mailbox was empty. Otherwise the sender of its first message wakes the connection.
    fn append_mail(&self, message: Message, bytes: &[u8], tells_of_writes: bool) -> bool {
        // A replica's link sends only the log, so nothing would ever take the message.
        if self.has_flag(flag::REPLICA) {
            return false;
        }
        // Each recipient gets a copy, and the limit of all clients together is checked only later.
        if message == Message::Push
            && bytes.len() >= MIN_MEASURED_MAIL_BYTES
            && reserve::room() < 4 * bytes.len() as u64
        {
            self.end(END_MEMORY);
            return false;
        }
        let mut mail = self.mail.lock();
        if mail.bytes.len() + bytes.len() + self.output.load(Ordering::Relaxed)
            > self.mail_limit.load(Ordering::Relaxed)
        {
            drop(mail);
            self.end(END_OVERFLOW);
            return false;
        }
        let was_empty = mail.bytes.is_empty();
        self.write_message(&mut mail.bytes, message, bytes);
        mail.tells_of_writes |= tells_of_writes;
        self.has_mail.store(true, Ordering::Release);
        was_empty
    }

    /// Appends `bytes` to this client's output `out`. For a guest, a header precedes them.
    #[inline]
    pub fn write_message(&self, out: &mut Vec<u8>, message: Message, bytes: &[u8]) {
        if self.has_flag(flag::GUEST) {
            out.extend_from_slice(&message.header(bytes.len()));
        }
        out.extend_from_slice(bytes);
    }

    /// Limits the combined size of the mailbox and the unsent output, in bytes. This is the hard limit; 0 disables it.
    pub fn set_mail_limit(&self, bytes: usize) {
        self.mail_limit
            .store(if bytes == 0 { usize::MAX } else { bytes }, Ordering::Relaxed);
    }

    /// Returns `true` if the mailbox is not empty.
    #[inline]
    pub fn has_mail(&self) -> bool {
        self.has_mail.load(Ordering::Acquire)
    }

    /// Moves the mailbox's messages to the end of `out`. Returns `true` if they may reveal the result of a write.
    pub fn take_mail(&self, out: &mut Vec<u8>) -> bool {
        let mut mail = self.mail.lock();
        self.has_mail.store(false, Ordering::Release);
        if out.is_empty() && mail.bytes.len() > 4096 {
            std::mem::swap(out, &mut mail.bytes);
        } else {
            out.append(&mut mail.bytes);
        }
        if mail.bytes.capacity() > 64 << 10 {
            mail.bytes = Vec::new();
        }
        std::mem::take(&mut mail.tells_of_writes)
    }

    /// Counts bytes read from the socket.
    #[inline]
    pub fn count_received(&self, bytes: usize) {
        self.net_in.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Counts bytes written to the socket.
    #[inline]
    pub fn count_sent(&self, bytes: usize) {
        self.net_out.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Increments this client's command count. The increment is not atomic, so only the connection's own thread may
    /// call this method.
    #[inline]
    pub fn count_command(&self) {
        let count = self.commands.load(Ordering::Relaxed);
        self.commands.store(count + 1, Ordering::Relaxed);
    }

    /// Returns the number of bytes in the mailbox.
    pub fn mail_len(&self) -> usize {
        if self.has_mail() {
            self.mail.lock().bytes.len()
        } else {
            0
        }
    }

    /// Asks the connection to close.
    pub fn kill(&self) {
        self.end(END_KILL);
    }

    /// Like [`Self::kill`], because all clients together need more than their share of the reserve.
    pub(crate) fn kill_for_memory(&self) {
        self.end(END_MEMORY);
    }

    /// Returns `true` while the client must get no replies, because a later message could overtake one that it has published.
    /// Its waker is woken when that ends.
    #[inline]
    pub fn is_publishing(&self) -> bool {
        self.unconfirmed_messages.load(Ordering::Acquire) > 0
    }

    /// Returns `true` after [`Self::kill_for_memory`].
    pub fn is_killed_for_memory(&self) -> bool {
        self.end.load(Ordering::Acquire) & END_MEMORY != 0
    }

    fn end(&self, why: u32) {
        self.end.fetch_or(why, Ordering::Release);
        self.waker.wake();
        self.ended.notify();
    }

    /// Waits until the connection has been asked to close.
    pub async fn killed(&self) {
        self.ended.until(|| self.is_killed().then_some(())).await;
    }

    /// Returns `true` if the connection has been asked to close.
    #[inline]
    pub fn is_killed(&self) -> bool {
        self.end.load(Ordering::Acquire) != 0
    }

    /// Returns `true` if the connection is closing because its output exceeded a limit.
    pub fn overflowed(&self) -> bool {
        self.end.load(Ordering::Acquire) & END_OVERFLOW != 0
    }
}

/// All connections.
#[derive(Debug, Default)]
pub struct Clients {
    next_id: AtomicU64,
    by_id: RwLock<BTreeMap<u64, Arc<Client>>>,
    /// Number of connections, including those still in the TLS handshake.
    count: AtomicUsize,
}

/// A guard for a connection in the TLS handshake. The connection is included in the client count until the guard is
/// dropped.
#[derive(Debug)]
pub struct Handshake<'a>(&'a AtomicUsize);

impl Drop for Handshake<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Clients {
    /// Counts a connection as a client during its TLS handshake. Dropping the returned guard removes the connection
    /// from the count.
    pub fn handshake(&self) -> Handshake<'_> {
        self.count.fetch_add(1, Ordering::Relaxed);
        Handshake(&self.count)
    }

    /// Makes the ids continue at a random number below 2^52. They then differ from those of other nodes and earlier runs.
    pub fn randomize_ids(&self) {
        self.next_id.store(rand::random::<u64>() >> 12, Ordering::Relaxed);
    }

    /// Allocates an id for a new connection.
    pub fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Adds a connection.
    pub fn add(&self, client: Arc<Client>) {
        self.by_id.write().insert(client.id, client);
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    /// Removes a connection.
    pub fn remove(&self, id: u64) {
        if self.by_id.write().remove(&id).is_some() {
            self.count.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Returns the number of connections.
    pub fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Returns the connection with this id.
    pub fn get(&self, id: u64) -> Option<Arc<Client>> {
        self.by_id.read().get(&id).cloned()
    }

    /// Returns the connections that have not been asked to close, ordered by id.
    pub fn open(&self) -> impl Iterator<Item = Arc<Client>> {
        self.all().into_iter().filter(|c| !c.is_killed())
    }

    /// Returns all connections, ordered by id.
    pub fn all(&self) -> Vec<Arc<Client>> {
        self.by_id.read().values().cloned().collect()
    }
}
