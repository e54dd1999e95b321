//! The context and result types of command handlers.
//!
//! Must not know: sessions, sockets, the process.

use holdfast_resp::{Proto, Reply, encode_command};
use holdfast_storage::data::{Data, OnExpired};

use crate::args::Args;
use crate::error::CmdError;
use crate::limits::Limits;
use crate::spec::Spec;

/// One data command: its declaration and its handler.
#[derive(Debug)]
pub struct Command {
    /// The command's declaration.
    pub spec: &'static Spec,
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
    /// The handler wrote nothing and the client blocks. The command runs again when one of the keys is created.
    Block(KeyWait),
}

/// The condition that a blocked client waits for.
#[derive(Debug, PartialEq)]
pub struct KeyWait {
    /// Argument indices of the keys to block on.
    pub keys: std::ops::Range<usize>,
    /// Time until the client receives `on_timeout`, in ms. `None` waits forever.
    pub timeout_ms: Option<u64>,
    /// The reply sent on timeout.
    pub on_timeout: TimeoutReply,
    /// Resolved values of placeholder arguments such as `$`, ordered by argument index. They replace the placeholders
    /// when the command runs again.
    pub resolved: Vec<(usize, Box<[u8]>)>,
    /// A number that identifies what the command needs from a key. Commands that wait for the same type with the same
    /// number are satisfied by the same key states. So if one of them finds nothing, the others are not run.
    pub needs: u64,
    /// Delay in ms after which the command is retried, because it may then succeed even if no key has changed. `None`
    /// means no timed retry.
    pub retry_ms: Option<u64>,
}

impl KeyWait {
    /// The [`KeyWait::needs`] of a command that is satisfied by any value of the right type.
    pub const ANY_VALUE: u64 = 0;
}

/// The reply to a blocked client that times out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeoutReply {
    /// `$-1`, or `_`.
    Null,
    /// `*-1`, or `_`.
    NullArray,
}

/// Everything that a handler may use.
#[derive(Debug)]
pub struct Ctx<'a, 'k> {
    /// The data, whose mutating methods record effects. Also provides the clock and randomness.
    pub data: Data<'a, 'k>,
    /// The reply of this command.
    pub reply: &'a mut Reply,
    /// Controls what is written to the replication log if the data changed. By default the command is logged verbatim.
    pub log: &'a mut Propagation,
    /// Configured size limits.
    pub limits: &'a Limits,
    /// False inside MULTI and scripts, where a blocking command replies immediately.
    pub may_block: bool,
    /// True if a script is running the command. Unordered results are then sorted to keep the script deterministic.
    pub in_script: bool,
}

impl Ctx<'_, '_> {
    /// Returns `true` if the client uses RESP3.
    pub fn resp3(&self) -> bool {
        self.reply.proto() == Proto::Resp3
    }

    /// Returns `true` if the command comes from a log. The server that wrote the log has already accepted it, possibly
    /// under different limits. It is therefore applied as closely as possible, even if a client would get an error.
    pub fn obeys(&self) -> bool {
        self.data.on_expired == OnExpired::Ignore
    }

    /// Replies with an integer and finishes the command.
    pub fn done_int(&mut self, n: i64) -> CmdResult {
        self.reply.int(n);
        Ok(Outcome::Done)
    }

    /// Replies OK and finishes the command.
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

/// The form that a command takes in the replication log. The log holds effects rather than requests, so random or
/// relative commands are rewritten.
#[derive(Debug, Default)]
pub struct Propagation {
    rewritten: Vec<u8>,
    count: usize,
    silent: bool,
}

impl Propagation {
    /// Logs `argv` instead of the original command. Each further call appends another command.
    pub fn rewrite(&mut self, argv: &[&[u8]]) {
        encode_command(&mut self.rewritten, argv);
        self.count += 1;
    }

    /// Suppresses logging even though the data changed.
    pub fn nothing(&mut self) {
        self.silent = true;
    }

    /// Returns the encoded replacement commands and their count, or `None` if the command is logged verbatim.
    pub fn rewritten(&self) -> Option<(&[u8], usize)> {
        (self.silent || self.count > 0).then_some((&self.rewritten[..], self.count))
    }

    /// Frees the buffer if its capacity exceeds `bytes`. Call this between commands.
    pub fn shrink(&mut self, bytes: usize) {
        if self.rewritten.capacity() > bytes {
            *self = Self::default();
        }
    }

    /// Resets the state for the next command.
    pub fn clear(&mut self) {
        self.rewritten.clear();
        self.count = 0;
        self.silent = false;
    }
}
