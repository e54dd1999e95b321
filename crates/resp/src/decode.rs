//! The per-connection decoder that turns a byte stream into commands.
//!
//! Usually the read buffer holds a complete multibulk command. This fast path does not copy or allocate, because the
//! arguments point into the buffer.
//!
//! The resumable state machine in [`partial`] handles everything else: inline commands, errors, and commands that span
//! several reads. Both paths give identical results.
//!
//! Must not know: sockets, what commands mean.

mod error;
mod frame;
mod inline;
mod partial;
#[cfg(test)]
mod tests;

pub use error::ProtocolError;
use frame::Slot;
pub use frame::{Frame, OwnedFrame};
pub use inline::split_args;
use partial::{DecodeProgress, Partial};

/// Limits on client input, in bytes. They may change between calls, for example after `CONFIG SET` or `AUTH`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DecodeLimits {
    /// Maximum argument length (`proto-max-bulk-len`). The limit does not apply to a replication stream, so use
    /// `usize::MAX` there.
    pub max_bulk_len: usize,
    /// Maximum length of an inline command, or of a header line that starts with `*` or `$`. Redis uses 64 KiB.
    ///
    /// Redis checks the limit only while a line is still incomplete, so a longer line is accepted if it arrives in one
    /// read. This decoder always applies the limit.
    pub max_inline_len: usize,
    /// Maximum wire size of a multibulk command, including headers (`client-query-buffer-limit`). The decoder checks
    /// the lengths given in the headers, so it can reject an oversized command before the data arrives.
    pub max_query_buffer: usize,
    /// True once the client is authenticated. Until then, a command is limited to 10 arguments of 16 KiB each.
    pub authenticated: bool,
}

impl Default for DecodeLimits {
    /// Returns the `redis.conf` defaults, for a connection that needs no password.
    fn default() -> Self {
        Self {
            max_bulk_len: 512 << 20,
            max_inline_len: 64 << 10,
            max_query_buffer: 1 << 30,
            authenticated: true,
        }
    }
}

/// Maximum number of arguments before authentication.
const MAX_UNAUTHENTICATED_ARGS: usize = 10;
/// Maximum argument length before authentication, in bytes.
const MAX_UNAUTHENTICATED_BULK_BYTES: usize = 16 << 10;
/// Maximum number of arguments in a command. As in Redis, the count must fit in a C `int`.
const MAX_ARGS: usize = i32::MAX as usize;

impl DecodeLimits {
    fn args(&self) -> usize {
        if self.authenticated {
            MAX_ARGS
        } else {
            MAX_UNAUTHENTICATED_ARGS
        }
    }

    fn bulk_len(&self) -> usize {
        if self.authenticated {
            self.max_bulk_len
        } else {
            self.max_bulk_len.min(MAX_UNAUTHENTICATED_BULK_BYTES)
        }
    }
}

/// Temporary decoder memory that is needed only while a command runs. Each worker has one instance, shared by all its
/// connections.
#[derive(Debug, Default)]
pub struct DecodeScratch {
    /// Positions of the arguments of the most recently decoded command or batch.
    slots: Vec<Slot>,
    /// Commands of a batch.
    batch: Vec<BatchedCommandEnd>,
    /// An unused `Partial`, kept to save an allocation the next time that a command is split across socket reads.
    spare: Option<Box<Partial>>,
}

/// The position where one command of a batch ends. `end` is an offset in the input, and `slots_end` is an index into
/// `slots`.
#[derive(Clone, Copy, Debug)]
struct BatchedCommandEnd {
    end: usize,
    slots_end: usize,
}

impl DecodeScratch {
    /// Iterates over the commands of the current batch, each with the offset in `input` where it ends. Call
    /// [`CommandDecoder::batch`] with the same `input` first.
    #[inline]
    pub fn frames<'f>(&'f self, input: &'f [u8]) -> impl Iterator<Item = (Frame<'f>, usize)> {
        let (mut start, mut slots_start) = (0, 0);
        self.batch
            .iter()
            .map(move |&BatchedCommandEnd { end, slots_end }| {
                let frame = Frame::in_place(&input[start..end], &self.slots[slots_start..slots_end]);
                (start, slots_start) = (end, slots_end);
                (frame, end)
            })
    }

    /// Creates an empty scratch space. It grows as needed and shrinks again after a huge command.
    pub fn new() -> Self {
        Self::default()
    }
}

/// A `BufMut` for reading the rest of a big argument directly from the socket. Its capacity is limited, so a read
/// cannot run past the end of the argument.
pub type BigRead<'a> = bytes::buf::Limit<&'a mut Vec<u8>>;

/// Maximum number of argument slots that `DecodeScratch::slots` keeps allocated after a command.
const MAX_RETAINED_SLOTS: usize = 16 << 10;

/// A connection's command decoder. It takes only a pointer's worth of memory unless a command is partly received.
///
/// ```
/// use holdfast_resp::{CommandDecoder, DecodeLimits, DecodeScratch};
///
/// let (mut decoder, mut scratch) = (CommandDecoder::new(), DecodeScratch::new());
/// let mut input: &[u8] = b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\nPING\r\n*1\r\n$4\r\nPI";
/// let mut names = Vec::new();
/// while let Some(frame) = decoder.next(&mut input, &mut scratch, &DecodeLimits::default())? {
///     names.push(frame.name().to_vec());
/// }
/// assert_eq!(names, [b"GET".to_vec(), b"PING".to_vec()]);
/// assert!(input.is_empty() && decoder.buffered() > 0);
/// # Ok::<(), holdfast_resp::ProtocolError>(())
/// ```
#[derive(Debug, Default)]
pub struct CommandDecoder {
    /// The state of a command that is still being received. Once the command is complete, the state is kept until the
    /// next call, because the returned frame borrows from it.
    partial: Option<Box<Partial>>,
}

impl CommandDecoder {
    /// Creates a decoder for a new stream.
    pub fn new() -> Self {
        Self::default()
    }

    /// Decodes the next complete command and advances `input` past it.
    ///
    /// Returns `None` when `input` is exhausted. The decoder buffers any incomplete command, so the caller can reuse
    /// its read buffer immediately. Empty commands (`*0` or an empty line) are skipped, as in Redis. Time and memory
    /// use grow linearly with the input size, no matter how the input is split into reads.
    ///
    /// # Errors
    /// Returns an error on a protocol violation. Reply with [`ProtocolError::write_reply`] and close the connection.
    /// The decoder and `input` are unusable afterwards.
    pub fn next<'f, 'i: 'f>(
        &'f mut self,
        input: &mut &'i [u8],
        scratch: &'f mut DecodeScratch,
        limits: &DecodeLimits,
    ) -> Result<Option<Frame<'f>>, ProtocolError> {
        self.release_last_command(scratch);
        loop {
            if self.partial.is_none() {
                match input.first() {
                    None => return Ok(None),
                    Some(b'*') => {
                        scratch.slots.clear();
                        if let Some(end) = take_complete_command(input, &mut scratch.slots, limits) {
                            let (command, rest) = input.split_at(end);
                            *input = rest;
                            return Ok(Some(Frame::in_place(command, &scratch.slots)));
                        }
                        scratch.slots.shrink_to(MAX_RETAINED_SLOTS);
                    }
                    Some(_) => {}
                }
            }
            match self.assemble(input, scratch, limits)? {
                DecodeProgress::NeedMoreInput => return Ok(None),
                DecodeProgress::Complete => break,
                DecodeProgress::Empty => self.recycle(scratch),
            }
        }
        Ok(self.partial.as_deref().map(Partial::frame))
    }

    /// Frees the command that [`next`](Self::next) has returned last.
    #[inline]
    pub fn release_last_command(&mut self, scratch: &mut DecodeScratch) {
        if let Some(partial) = &self.partial
            && partial.is_complete()
        {
            self.recycle(scratch);
        }
    }

    /// Finds up to `max` complete, well-formed multibulk commands at the start of `input`, without consuming them. This
    /// lets the caller see the keys of the whole batch before running any command.
    ///
    /// Returns the number of commands found. Get the commands from [`DecodeScratch::frames`], and advance the input past
    /// the executed commands. If the result is 0, use [`next`](Self::next) instead.
    pub fn batch(
        &mut self,
        input: &[u8],
        scratch: &mut DecodeScratch,
        limits: &DecodeLimits,
        max: usize,
    ) -> usize {
        scratch.slots.clear();
        scratch.batch.clear();
        match &self.partial {
            Some(partial) if partial.is_complete() => self.recycle(scratch),
            Some(_) => return 0,
            None => {}
        }
        let mut at = 0;
        while scratch.batch.len() < max
            && scratch.slots.len() < MAX_RETAINED_SLOTS
            && input.get(at) == Some(&b'*')
        {
            let kept = scratch.slots.len();
            let Some(len) = take_complete_command(&input[at..], &mut scratch.slots, limits) else {
                scratch.slots.truncate(kept);
                break;
            };
            at += len;
            scratch.batch.push(BatchedCommandEnd {
                end: at,
                slots_end: scratch.slots.len(),
            });
        }
        scratch.batch.len()
    }

    /// Returns a buffer for reading the rest of a big argument directly from the socket, which avoids a copy. Call
    /// [`next`](Self::next) afterwards, even with empty input.
    ///
    /// Returns `None` if no big argument is being received. Also returns `None` if only a small part is missing,
    /// because the shared read buffer is then more efficient.
    pub fn big_buf(&mut self) -> Option<BigRead<'_>> {
        self.partial.as_mut().and_then(|partial| partial.big_buf())
    }

    /// Returns the number of bytes buffered for an incomplete command.
    pub fn buffered(&self) -> usize {
        self.partial.as_ref().map_or(0, |partial| partial.buffered())
    }

    /// Returns the [buffered](Self::buffered) bytes plus the positions of the arguments, which for short arguments take
    /// more memory than their text.
    pub fn used_bytes(&self) -> usize {
        self.partial.as_ref().map_or(0, |partial| partial.used_bytes())
    }

    /// Returns the bytes that the decoder's buffers occupy, including unused capacity.
    #[inline]
    pub fn allocated(&self) -> usize {
        self.partial.as_ref().map_or(0, |partial| partial.allocated())
    }

    #[cold]
    fn assemble(
        &mut self,
        input: &mut &[u8],
        scratch: &mut DecodeScratch,
        limits: &DecodeLimits,
    ) -> Result<DecodeProgress, ProtocolError> {
        let partial = self
            .partial
            .get_or_insert_with(|| scratch.spare.take().unwrap_or_default());
        let progress = partial.feed(input, limits);
        if progress.is_err() {
            self.partial = None;
        }
        progress
    }

    #[cold]
    fn recycle(&mut self, scratch: &mut DecodeScratch) {
        if let Some(mut partial) = self.partial.take()
            && scratch.spare.is_none()
        {
            partial.reset();
            scratch.spare = Some(partial);
        }
    }
}

/// Decodes the multibulk command at the start of `input` and returns the command's length in bytes. `input` must start
/// with `*`.
///
/// Returns `None` if the command is incomplete, empty, over a limit or malformed. The caller must then ignore any
/// entries that were added to `slots`.
#[inline(always)]
fn take_complete_command(input: &[u8], slots: &mut Vec<Slot>, limits: &DecodeLimits) -> Option<usize> {
    let window = &input[..input.len().min(limits.max_query_buffer).min(Slot::MAX_OFFSET)];
    let (count, mut rest) = take_length(b'*', window)?;
    if count == 0 || count > limits.args() {
        return None;
    }
    let max_len = limits.bulk_len();
    for _ in 0..count {
        let (len, argument) = take_length(b'$', rest)?;
        rest = argument.get(len + 2..).filter(|_| len <= max_len)?;
        slots.push(Slot::new(window.len() - argument.len(), len));
    }
    Some(window.len() - rest.len())
}

/// Parses a line that consists of the byte `kind` and a canonical decimal number. Returns the number and the rest of
/// `text`.
///
/// As in Redis, the byte after `\r` is assumed to be `\n` and is not checked. The number is limited to 10 digits, so
/// that adding it to an offset cannot overflow.
#[inline(always)]
fn take_length(kind: u8, text: &[u8]) -> Option<(usize, &[u8])> {
    match text {
        [first, ..] if *first != kind => None,
        [_, a @ b'0'..=b'9', b'\r', _, rest @ ..] => Some((usize::from(a - b'0'), rest)),
        [_, a @ b'1'..=b'9', b @ b'0'..=b'9', b'\r', _, rest @ ..] => {
            Some((usize::from(a - b'0') * 10 + usize::from(b - b'0'), rest))
        }
        [_, b'1'..=b'9', ..] => take_long_length(&text[1..]),
        _ => None,
    }
}

/// Parses the digits at the start of `text`, and the line ending after them.
#[inline(always)]
fn take_long_length(text: &[u8]) -> Option<(usize, &[u8])> {
    let mut value = 0;
    for (at, byte) in text.iter().enumerate().take(11) {
        match byte {
            b'0'..=b'9' => value = value * 10 + usize::from(byte - b'0'),
            b'\r' => return Some((value, text.get(at + 2..)?)),
            _ => break,
        }
    }
    None
}
