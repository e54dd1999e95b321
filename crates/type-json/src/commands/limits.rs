//! Per-command limits on work, reply size and added data. A path that selects many nodes multiplies all three. Each
//! limit is a fixed base plus an allowance proportional to the size of the documents that the command accesses.
//! The memory limit of a command applies in addition.

use std::rc::Rc;

use holdfast_commands::ctx::Ctx;
use holdfast_commands::error::CmdError;
use holdfast_commands::working_memory::WorkingMemory;

use crate::document::{ChangePlan, JsonDocument, MAX_WEIGHT};
use crate::path::{JsonPath, WorkBudget};
use crate::text::{self, TextTooLong};
use crate::value::{JsonValue, MAX_DEPTH};

/// Base limit on the size of the reply, and separately on the added data, in bytes.
const BASE_BYTES: usize = if cfg!(test) { 1 << 16 } else { 64 << 20 };
/// Bytes added to both limits per byte of a document's weight (an upper bound on its size as JSON text).
const BYTES_PER_WEIGHT: usize = 4;
/// Upper bound on the memory of a parsed path per byte of its text, in bytes.
const PARSED_BYTES_PER_TEXT_BYTE: usize = 64;

pub(super) struct JsonLimits {
    pub(super) work: WorkBudget,
    /// Maximum length of the connection's reply buffer, including earlier replies, in bytes.
    max_reply_end: usize,
    /// Remaining allowance, in bytes of JSON text, for the extra copies made when one argument is stored in several
    /// nodes.
    copied_weight: usize,
    /// Like `max_reply_end`, but derived from the memory limit of a command.
    max_budgeted_reply_end: usize,
}

impl JsonLimits {
    pub(super) fn new(ctx: &Ctx<'_, '_>) -> Self {
        // Apply no limits to replayed commands, because they may come from a Redis server, which has no such limits.
        let (mut work, bytes) = if ctx.is_replaying() {
            (WorkBudget::UNLIMITED, usize::MAX)
        } else {
            (WorkBudget::BASE, BASE_BYTES)
        };
        work.memory = Some(ctx.working_memory());
        Self {
            work,
            max_budgeted_reply_end: ctx.memory_limit().saturating_add(ctx.reply.len()),
            max_reply_end: bytes.saturating_add(ctx.reply.len()),
            copied_weight: bytes,
        }
    }

    /// Raises the limits in proportion to the size of `document`.
    pub(super) fn allow_for(&mut self, document: &JsonDocument) {
        let bytes = BYTES_PER_WEIGHT * document.weight();
        self.work.allow_for(document);
        self.max_reply_end = self.max_reply_end.saturating_add(bytes);
        self.copied_weight = self.copied_weight.saturating_add(bytes);
        // A client can always read a whole document.
        self.max_budgeted_reply_end = self.max_budgeted_reply_end.saturating_add(document.weight());
    }

    /// Returns how many more bytes the reply may take, given the current length of the reply buffer.
    pub(super) fn reply_room(&self, reply_len: usize) -> Result<usize, CmdError> {
        let end = self.max_reply_end.min(self.max_budgeted_reply_end);
        end.checked_sub(reply_len)
            .ok_or_else(|| self.reply_error(TextTooLong))
    }

    /// Returns the error for a reply that does not fit into [`Self::reply_room`].
    pub(super) fn reply_error(&self, _: TextTooLong) -> CmdError {
        match self.max_budgeted_reply_end < self.max_reply_end {
            true => CmdError::MemoryLimit,
            false => CmdError::WorkLimit("ERR the reply is too large for this document".into()),
        }
    }

    /// Checks that `document` stays within the limits on depth and size if `plan` is applied to it.
    pub(super) fn check(&mut self, plan: &ChangePlan, document: &JsonDocument) -> Result<(), CmdError> {
        let too_large =
            || CmdError::WorkLimit("ERR the change would add too much data to this document".into());
        let mut weight = document.weight();
        for (number, (address, change)) in plan.changes().iter().enumerate() {
            let added = change.added_weight();
            weight += added;
            if number > 0 {
                self.copied_weight = self.copied_weight.checked_sub(added).ok_or_else(too_large)?;
                self.work
                    .memory
                    .iter()
                    .try_for_each(|memory| memory.take(added))?;
            }
            if added > 0 && weight > MAX_WEIGHT {
                return Err(too_large());
            }
            if address.len() + change.added_depth() > MAX_DEPTH {
                return Err(CmdError::msg("ERR recursion limit exceeded"));
            }
        }
        Ok(())
    }
}

/// Limits the memory of a command's parsed arguments, which can be many times the size of their text.
pub(super) struct ArgumentBudget(Rc<WorkingMemory>);

impl ArgumentBudget {
    pub(super) fn new(ctx: &Ctx<'_, '_>) -> Self {
        Self(ctx.working_memory())
    }

    /// Parses a path that the command keeps together with other paths.
    pub(super) fn path(&self, text: &[u8]) -> Result<JsonPath, CmdError> {
        self.0.take(PARSED_BYTES_PER_TEXT_BYTE * text.len())?;
        Ok(JsonPath::parse(text)?)
    }

    /// Parses a value. The text of its strings is not charged, because it needs no more memory than the argument.
    pub(super) fn value(&self, text: &[u8]) -> Result<JsonValue, CmdError> {
        self.0.take(node_bytes(text))?;
        Ok(text::parse(text)?)
    }
}

/// Estimates the memory of the nodes in JSON text from its punctuation, in bytes.
fn node_bytes(text: &[u8]) -> usize {
    /// The allocation of an array or an object, plus its first child.
    const CONTAINER_BYTES: usize = 64;
    let (mut bytes, mut is_in_string, mut rest) = (0, false, text.iter());
    while let Some(byte) = rest.next() {
        match (byte, is_in_string) {
            (b'"', _) => is_in_string = !is_in_string,
            (b'\\', true) => _ = rest.next(),
            (b'[' | b'{', false) => bytes += CONTAINER_BYTES,
            (b',' | b':', false) => bytes += size_of::<JsonValue>(),
            _ => {}
        }
    }
    bytes
}
