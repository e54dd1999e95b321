//! A connection's unsent output. The first part of the buffer is ready to send. The rest is delayed by the *reply gate*
//! until the AOF or the replicas confirm the relevant writes.
//!
//! ```text
//! bytes   sent | may be sent | waits for offset 70 | waits for offset 95 |
//!              ^ sent        ^ free                ^ marks[0]            ^ marks[1]
//! ```
//!
//! Replies are sent in order. Even a reply that depends on no write must therefore wait for the replies before it.
//!
//! The reply gate is *stuck* when the AOF or the replicas cannot confirm writes. In that state, the reply to a read
//! command is still sent, unless it is queued after the reply to a write command.
//!
//! Must not know: sockets, the meaning of the bytes.

use std::collections::VecDeque;

use holdfast_engine::gate::Open;

/// An output buffer larger than this many bytes is freed after use. The limit is small because every connection has its
/// own buffer.
const MAX_KEPT_BUFFER_BYTES: usize = 16 << 10;

/// A connection's buffer of unsent output.
#[derive(Debug, Default)]
pub struct Output {
    bytes: Vec<u8>,
    sent: usize,
    /// The position in `bytes` up to which output may be sent.
    free: usize,
    marks: VecDeque<Mark>,
    /// The log offset that the connection is waiting for, if any. The connection is woken once that offset is durable.
    asked: Option<u64>,
}

/// A range of output that may be sent only when the log is durable up to `offset`.
#[derive(Clone, Copy, Debug)]
struct Mark {
    /// The log offset that must be confirmed before this range of output is sent.
    offset: u64,
    /// End of the range in the buffer.
    end: usize,
    /// True if this range of output includes the reply to a write command.
    wrote: bool,
}

impl Output {
    /// Returns the number of unsent bytes.
    pub fn pending(&self) -> usize {
        self.bytes.len() - self.sent
    }

    /// Uses `bytes` as the output buffer, without copying it. The first `sent` bytes have already been sent. The
    /// current buffer must be empty.
    pub fn adopt(&mut self, bytes: Vec<u8>, sent: usize) {
        debug_assert!(self.bytes.is_empty(), "replies leave in order");
        self.bytes = bytes;
        self.sent = sent;
        self.free = sent;
    }

    /// Returns the buffer for appending. Call [`Self::mark`] afterwards if the new bytes must wait.
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// Delays the newly appended bytes until the log is durable up to `offset`. `wrote` is `false` if the bytes are
    /// replies to read commands. Such replies stop waiting if the AOF or the replicas fail.
    pub fn mark(&mut self, offset: u64, wrote: bool) {
        let end = self.bytes.len();
        // A mark without bytes could outlive the buffer's content, and would then release the wrong bytes.
        if end == self.marks.back().map_or(self.free, |last| last.end) {
            return;
        }
        match self.marks.back_mut() {
            Some(last) if last.offset >= offset && (last.wrote || !wrote) => last.end = end,
            Some(_) | None => self.marks.push_back(Mark { offset, end, wrote }),
        }
    }

    /// Records that the newly appended bytes do not depend on any write. They can be sent as soon as all earlier output
    /// is sent.
    pub fn settle(&mut self) {
        if self.marks.is_empty() {
            self.free = self.bytes.len();
        }
    }

    /// Returns `true` if any output is waiting for the AOF or the replicas to confirm a write.
    pub fn is_held(&self) -> bool {
        !self.marks.is_empty()
    }

    /// Returns the bytes that may be sent now. `open` holds the log offsets that are confirmed so far.
    pub fn sendable(&mut self, open: Open) -> &[u8] {
        while let Some(mark) = self.marks.front()
            && open.allows_reply(mark.offset, mark.wrote)
        {
            self.free = mark.end;
            self.marks.pop_front();
        }
        self.settle();
        &self.bytes[self.sent..self.free]
    }

    /// Removes and returns all unsent bytes. Used when the connection is handed to a new owner.
    pub fn take_all(&mut self) -> Vec<u8> {
        let mut old = std::mem::take(self);
        old.bytes.split_off(old.sent)
    }

    /// Makes `take_offset_to_await` return the awaited offset again, even if it has already done so. Its caller then
    /// requests a new wakeup.
    pub fn reset_awaited_offset(&mut self) {
        self.asked = None;
    }

    /// Returns the log offset that the next delayed reply is waiting for. Returns `None` if the previous call already
    /// reported that offset. The caller therefore requests only one wakeup per offset.
    pub fn take_offset_to_await(&mut self) -> Option<u64> {
        let next = self.marks.front().map(|mark| mark.offset);
        if self.asked == next {
            return None;
        }
        self.asked = next;
        next
    }

    /// Frees the sent part of a large buffer, once it is at least half. The limits count only the unsent part.
    pub fn free_sent(&mut self) {
        if self.sent > MAX_KEPT_BUFFER_BYTES && self.sent >= self.pending() {
            self.bytes.drain(..self.sent);
            self.bytes.shrink_to_fit();
            let sent = std::mem::take(&mut self.sent);
            self.free -= sent;
            self.marks.iter_mut().for_each(|mark| mark.end -= sent);
        }
    }

    /// Records that the socket has accepted `n` bytes.
    pub fn advance(&mut self, n: usize) {
        self.sent += n;
        if self.sent == self.bytes.len() {
            debug_assert!(self.marks.is_empty(), "held replies have not been sent");
            self.sent = 0;
            self.free = 0;
            self.asked = None;
            self.bytes.clear();
            if self.bytes.capacity() > MAX_KEPT_BUFFER_BYTES {
                self.bytes = Vec::new();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn to(offset: u64, stuck: bool) -> Open {
        Open {
            wrote: offset,
            read: if stuck { u64::MAX } else { offset },
            is_over: false,
        }
    }

    fn push(out: &mut Output, bytes: &[u8], waits_for: Option<u64>) {
        out.buffer().extend_from_slice(bytes);
        match waits_for {
            Some(offset) => out.mark(offset, true),
            None => out.settle(),
        }
    }

    #[test]
    fn the_sent_part_of_a_large_buffer_is_freed() {
        let mut out = Output::default();
        push(&mut out, &vec![0; 1 << 20], None);
        push(&mut out, b"rest", None);
        push(&mut out, b"held", Some(10));
        out.advance(1 << 20);
        out.free_sent();
        assert_eq!(out.bytes.capacity(), 8);
        assert_eq!(out.sendable(to(9, false)), b"rest");
        assert_eq!(out.sendable(to(10, false)), b"restheld");
    }

    #[test]
    fn replies_are_sent_in_order_once_released() {
        let mut out = Output::default();
        push(&mut out, b"free", None);
        push(&mut out, b"ten", Some(10));
        push(&mut out, b"behind", None);
        push(&mut out, b"twenty", Some(20));
        push(&mut out, b"still", Some(15));
        assert!(out.is_held());
        assert_eq!(out.sendable(to(9, false)), b"free");
        out.advance(2);
        assert_eq!(out.sendable(to(9, false)), b"ee");
        assert_eq!(out.take_offset_to_await(), Some(10));
        assert_eq!(out.take_offset_to_await(), None);
        assert_eq!(out.sendable(to(19, false)), b"eeten");
        out.advance(5);
        assert_eq!(out.take_offset_to_await(), Some(20));
        assert_eq!(out.sendable(to(20, false)), b"behindtwentystill");
        assert!(!out.is_held());
        out.advance(17);
        assert_eq!(out.pending(), 0);
        push(&mut out, b"next", Some(30));
        assert_eq!(out.take_offset_to_await(), Some(30));
        assert_eq!(out.sendable(to(29, false)), b"");
        assert_eq!(out.sendable(to(30, false)), b"next");
    }

    #[test]
    fn unsent_output_stays_sendable_ahead_of_held_replies() {
        let mut out = Output::default();
        push(&mut out, b"0123456789", None);
        out.advance(4);
        push(&mut out, b"held", Some(5));
        assert_eq!(out.sendable(to(0, false)), b"456789");
        out.advance(6);
        assert_eq!(out.sendable(to(0, false)), b"");
        assert_eq!(out.pending(), 4);
        push(&mut out, b"more", Some(5));
        assert_eq!(out.sendable(to(5, false)), b"heldmore");
    }

    #[test]
    fn nothing_waits_if_nothing_was_appended() {
        let mut out = Output::default();
        push(&mut out, b"", Some(5));
        assert!(!out.is_held());
        push(&mut out, b"held", Some(5));
        push(&mut out, b"", Some(9));
        assert_eq!(out.sendable(to(5, false)), b"held");
        out.advance(4);
        push(&mut out, b"later", Some(20));
        assert_eq!(out.sendable(to(9, false)), b"");
    }

    #[test]
    fn disk_failure_releases_read_replies_unless_queued_after_a_write() {
        let mut out = Output::default();
        out.buffer().extend_from_slice(b"seen");
        out.mark(5, false);
        out.buffer().extend_from_slice(b"written");
        out.mark(5, true);
        out.buffer().extend_from_slice(b"behind");
        out.mark(5, false);
        assert_eq!(out.sendable(to(4, false)), b"");
        assert_eq!(out.sendable(to(4, true)), b"seen");
        out.advance(4);
        assert_eq!(out.sendable(to(4, true)), b"");
        assert_eq!(out.sendable(to(5, true)), b"writtenbehind");
    }
}
