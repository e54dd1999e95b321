//! The context and result types of command handlers.
//!
//! Must not know: sessions, sockets, the process.

use std::any::Any;
use std::cell::OnceCell;
use std::rc::Rc;

use holdfast_resp::{ModuleStyle, Proto, Reply, encode_command};
use holdfast_storage::data::{Data, OnExpired};

use crate::args::Args;
use crate::cost::Cost;
use crate::error::CmdError;
use crate::limits::Limits;
use crate::spec::Spec;
use crate::working_memory::WorkingMemory;

/// One data command: its declaration and its handler.
#[derive(Debug)]
pub struct Command {
    /// The command's declaration.
    pub spec: &'static Spec,
    /// What the running time grows with.
    pub cost: Cost,
    /// The handler, which is synchronous and deterministic. It writes exactly one reply, returns an error, or blocks.
    pub run: Handler,
}

/// A command handler. If it returns `Err`, any partial reply is discarded.
pub type Handler = fn(&mut Ctx<'_, '_>, Args<'_>) -> CmdResult;

/// Result of a handler.
pub type CmdResult = Result<Outcome, CmdError>;

/// The outcome of a successful handler.
#[derive(Debug, PartialEq)]
pub enum Outcome {
    /// The handler wrote its reply.
    Done,
    /// The client must block, and the handler has written no reply. The command runs again when one of the awaited keys
    /// is created.
    Block(KeyWait),
}

/// The condition that a blocked client waits for.
#[derive(Debug, PartialEq)]
pub struct KeyWait {
    /// Argument indices of the keys to block on.
    pub keys: std::ops::Range<usize>,
    /// The timeout in ms, or `None` to wait forever. When the timeout expires, the client receives the `on_timeout`
    /// reply.
    pub timeout_ms: Option<u64>,
    /// The reply sent on timeout.
    pub on_timeout: TimeoutReply,
    /// Arguments to replace when the command is retried, as (index, value) pairs sorted by index. For example, XREAD
    /// replaces `$` with the stream's last ID at the time of blocking.
    pub resolved: Vec<(usize, Box<[u8]>)>,
    /// Identifies the condition that the command is waiting for, so that the server can avoid useless retries. Suppose
    /// that the server retries a command and it blocks again. The server then skips the other commands that are blocked
    /// on the same key, have the same `needs` and wait for the same value type.
    pub needs: u64,
    /// If set, the command is retried after this many ms even if no key has changed. XREADGROUP with CLAIM uses this to
    /// wait for entries to become idle.
    pub retry_ms: Option<u64>,
}

impl KeyWait {
    /// The value of [`KeyWait::needs`] for commands such as BLPOP, which can proceed as soon as the key exists and has
    /// the right type.
    pub const ANY_VALUE: u64 = 0;
}

/// The reply to a blocked client that times out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeoutReply {
    /// A null: `$-1` in RESP2, `_` in RESP3.
    Null,
    /// A null array: `*-1` in RESP2, `_` in RESP3.
    NullArray,
    /// The command runs once more, and may not block. If its key is missing, or after CLIENT UNBLOCK, the reply is an
    /// empty array.
    Rerun,
}

/// Everything that a handler may use.
#[derive(Debug)]
pub struct Ctx<'a, 'k> {
    /// Access to the keyspace, the clock and the random generator. Methods that modify a key also record the effects of
    /// the change.
    pub data: Data<'a, 'k>,
    /// The reply of this command.
    pub reply: &'a mut Reply,
    /// Controls what is written to the replication log if the data changed. By default the command is logged verbatim.
    pub log: &'a mut Propagation,
    /// Configured size limits.
    pub limits: &'a Limits,
    /// The port on which the command has arrived.
    pub port: Port,
    /// The server's search definitions. Only the crate that keeps them reads this field (ADR 0080).
    pub definitions: &'a dyn Any,
    /// Whether the command may block. This is false inside MULTI and scripts, where blocking commands must reply
    /// immediately.
    pub may_block: bool,
    /// True if a script is running the command. Unordered results are then sorted to keep the script deterministic.
    pub in_script: bool,
    /// Empty until the handler calls [`Ctx::working_memory`]. Drop it as soon as the handler has returned.
    pub memory: OnceCell<Rc<WorkingMemory>>,
}

/// How a client sees a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Port {
    /// The node's own port.
    #[default]
    Own,
    /// The standalone port, on which the cluster acts as one server.
    Standalone {
        /// SCAN takes a [`crate::SlotCursor`]. This node has all keys from the cursor's slot to this one.
        last_scanned_slot: u16,
    },
}

impl Port {
    /// The standalone port, for a command that may scan all slots.
    pub const STANDALONE: Self = Self::Standalone {
        last_scanned_slot: holdfast_storage::slot::SLOTS - 1,
    };
}

impl Ctx<'_, '_> {
    /// Returns `true` if the handler must reject what would need keys in other slots or databases.
    pub fn has_cluster_rules(&self) -> bool {
        self.limits.cluster && self.port == Port::Own
    }

    /// Returns `true` if the client uses RESP3.
    pub fn resp3(&self) -> bool {
        self.reply.proto() == Proto::Resp3
    }

    /// Returns `true` if the client expects the replies of Valkey's modules instead of Redis Stack's.
    pub fn expects_valkey_modules(&self) -> bool {
        self.limits.module_style(self.reply) == ModuleStyle::Valkey
    }

    /// Returns `true` if the command is replayed from the AOF or a primary's stream. Such a command has already
    /// succeeded once. The handler must reproduce its effect as closely as possible, even if that exceeds this server's
    /// limits.
    #[inline]
    pub fn is_replaying(&self) -> bool {
        self.data.on_expired == OnExpired::Ignore
    }

    /// Returns how many bytes the command may allocate if a short command can ask for much memory (ADR 0054). A command
    /// that needs more fails with [`CmdError::MemoryLimit`]. A replayed command has no limit.
    pub fn memory_limit(&self) -> usize {
        match self.is_replaying() {
            true => usize::MAX,
            false => self.limits.command_memory_bytes,
        }
    }

    /// Returns the count of this command's temporary memory, which is limited to [`Self::memory_limit`].
    pub fn working_memory(&self) -> Rc<WorkingMemory> {
        let start = || Rc::new(WorkingMemory::new(self.memory_limit()));
        Rc::clone(self.memory.get_or_init(start))
    }

    /// Replies with an integer and finishes the command.
    #[inline]
    pub fn done_int(&mut self, n: i64) -> CmdResult {
        self.reply.int(n);
        Ok(Outcome::Done)
    }

    /// Replies OK and finishes the command.
    #[inline]
    pub fn done_ok(&mut self) -> CmdResult {
        self.reply.ok();
        Ok(Outcome::Done)
    }

    /// Replies with a null bulk string and finishes the command.
    pub fn done_null(&mut self) -> CmdResult {
        self.reply.null();
        Ok(Outcome::Done)
    }
}

/// Instructions for how to write a command to the replication log. Replaying the log must reproduce the original
/// effect, so commands that use randomness or relative times are rewritten.
#[derive(Debug, Default)]
pub struct Propagation {
    rewritten: Vec<u8>,
    count: usize,
    silent: bool,
    is_disabled: bool,
    /// True if the command will be undone, and only what it logs will take effect (ADR 0076). It must then also log the
    /// changes that replicas do not need.
    pub is_only_effect: bool,
}

impl Propagation {
    /// Writes `argv` to the replication log instead of the original command. To log several commands, call this once
    /// for each.
    pub fn rewrite(&mut self, argv: &[&[u8]]) {
        if self.is_enabled() {
            encode_command(&mut self.rewritten, argv);
            self.count += 1;
        }
    }

    /// Keeps this command out of the replication log, even if the handler supplies a rewritten form. Called while the
    /// log is not in use.
    #[inline]
    pub fn disable(&mut self) {
        self.silent = true;
        self.is_disabled = true;
    }

    /// Returns `false` if rewrites are ignored, so that the handler need not prepare them.
    #[inline]
    pub fn is_enabled(&self) -> bool {
        !self.is_disabled
    }

    /// Keeps this command out of the replication log, even if it has changed data.
    pub fn nothing(&mut self) {
        self.silent = true;
    }

    /// Returns the RESP-encoded commands to log instead of the original command, and their count. Returns `None` if the
    /// original command is logged verbatim.
    #[inline]
    pub fn rewritten(&self) -> Option<(&[u8], usize)> {
        (self.silent || self.count > 0).then_some((&self.rewritten[..], self.count))
    }

    /// Frees the buffer if its capacity exceeds `bytes`. Call this between commands.
    #[inline]
    pub fn shrink(&mut self, bytes: usize) {
        if self.rewritten.capacity() > bytes {
            *self = Self::default();
        }
    }

    /// Resets the state for the next command.
    #[inline]
    pub fn clear(&mut self) {
        self.rewritten.clear();
        self.count = 0;
        self.silent = false;
        self.is_disabled = false;
    }
}
