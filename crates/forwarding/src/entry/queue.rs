//! A client's requests from their arrival until their replies are passed on, in order.
//!
//! Must not know: guests' channels, how a destination is found.

use std::collections::VecDeque;
use std::time::Instant;

use holdfast_cluster_state::{NodeGroupId, NodeId};
use holdfast_commands::spec::Merge;
use holdfast_engine::scripting::cache::Sha;
use holdfast_resp::OwnedFrame;

use super::GuestId;
use crate::merge;
use crate::wire::RequestOptions;

/// No further command is taken while the queue has this many requests.
const MAX_REQUESTS: usize = 1024;
/// No further command is taken while the queue holds this many bytes.
const MAX_BYTES: usize = 1 << 20;
/// An empty queue is freed if it has room for more requests than this.
const MAX_KEPT_REQUESTS: usize = 32;

/// The requests of one client. They are numbered consecutively.
#[derive(Debug, Default)]
pub(super) struct Queue {
    requests: VecDeque<Request>,
    /// The number of the first request.
    first: u64,
    /// No request with a lower number is unsent.
    pub next_unsent: u64,
    /// No request with this number or a higher one may write.
    pub writes_end: u64,
    /// The view's index while all requests in flight may overlap and were sent under that view.
    pub overlap_index: Option<u64>,
    /// True if the requests in flight are optimistic reads. Those never travel together with other requests.
    pub is_optimistic: bool,
    /// The replies so far to a command that runs on several nodes.
    parts: Vec<Vec<u8>>,
    bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct Request {
    /// The encoded command. For EXEC, the queued commands precede it.
    pub command: Vec<u8>,
    pub queued: usize,
    pub destination: Destination,
    pub options: RequestOptions,
    pub stage: Stage,
    pub optimism: Optimism,
    pub may_write: bool,
    pub is_repeatable: bool,
    /// True for WAIT and WAITAOF.
    pub is_wait: bool,
    /// True for a part of a [split](Stage::Split) read.
    pub is_part_of_read: bool,
    /// True if the request may become a member of a batch.
    pub may_join_batch: bool,
    /// True for the EXEC of a batch. The `queued` requests behind it are its members.
    pub is_batch: bool,
    /// True if the request need not wait for requests on other guests.
    pub may_overlap: bool,
    /// True if CLIENT REPLY has turned the reply off.
    pub is_muted: bool,
    /// True if the client caches what it reads.
    pub is_tracked: bool,
    /// When the request was first sent.
    pub sent_at: Option<Instant>,
    /// The request has had no effect before this time, in monotonic ms.
    pub not_before_ms: i64,
    /// When the request first blocked, in monotonic ms.
    pub blocked_since_ms: Option<i64>,
    /// What the client gets when it is this request's turn.
    pub output: Vec<u8>,
    pub rare: Option<Box<RareState>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Stage {
    #[default]
    Unsent,
    Sent(GuestId),
    /// The requests before this one are its parts. It is sent only if one of them fails.
    Split,
    /// The request is a member of the batch before it. It is sent only if that fails without an effect.
    Batched,
    Answered,
}

/// Whether a request is an optimistic read (ADR 0087).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Optimism {
    #[default]
    Off,
    /// The request has not been sent, and may become one.
    Possible,
    /// The request has been sent as one.
    Sent,
    /// Like `Sent`, but an earlier read must run again. The reply would then be out of order, so it is discarded.
    Outdated,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Destination {
    /// The primary that owns the slot.
    Slot(u16),
    /// The primary of the node group.
    Group(NodeGroupId),
    /// This node in any role. The request is skipped if the node cannot be reached.
    Optional(NodeId),
}

/// The state that few requests have.
#[derive(Debug, Default)]
pub(super) struct RareState {
    /// The node group on which the request may have run. That group must be asked first.
    pub in_doubt_at: Option<NodeGroupId>,
    /// The number of links that were lost while they had the request, since it last blocked.
    pub losses: u8,
    /// The node group to which the request's keys have migrated.
    pub referred_to: Option<NodeGroupId>,
    /// For EXEC: the queued commands that change the connection. They run on the entry node too.
    pub settings: Vec<OwnedFrame>,
    /// The scripts that the request calls by digest.
    pub digests: Vec<Sha>,
    /// The scripts that the request contains as text. This node caches them when the request has run.
    pub scripts: Vec<Box<[u8]>>,
    /// `Some` if the request is one of several for a command.
    pub part: Option<Part>,
    /// `Some` if the request has been [split](Stage::Split).
    pub split: Option<Combine>,
}

#[derive(Debug)]
pub(super) struct Part {
    /// True if the part waits for all earlier requests.
    pub is_first: bool,
    /// `Some` in the last part.
    pub combine: Option<Combine>,
    pub reply: Vec<u8>,
}

/// How the replies to the parts become one.
#[derive(Debug)]
pub(super) enum Combine {
    Merge(Merge),
    /// See [`merge::insert`].
    Insert(Vec<usize>),
    /// See [`merge::interleave`].
    Interleave(Vec<Vec<usize>>),
}

/// The numbers of the requests that one guest has not answered, oldest first.
#[derive(Debug, Default)]
pub(super) struct SentRequests {
    pub numbers: VecDeque<u64>,
    /// How many requests, from the oldest on, end with one whose reply no receipt would contain.
    pub unkept: usize,
}

impl Default for Destination {
    fn default() -> Self {
        Self::Slot(crate::placement::HOME_SLOT)
    }
}

impl Combine {
    fn apply(self, parts: Vec<Vec<u8>>) -> Vec<u8> {
        match self {
            Self::Merge(merge) => merge::apply(merge, parts),
            Self::Insert(positions) => merge::insert(&positions, parts),
            Self::Interleave(positions) => merge::interleave(&positions, parts.iter().map(Vec::as_slice))
                .unwrap_or_else(|| b"-ERR A node has sent an invalid reply\r\n".to_vec()),
        }
    }
}

impl Request {
    pub(super) fn rare(&mut self) -> &mut RareState {
        self.rare.get_or_insert_default()
    }

    pub(super) fn in_doubt_at(&self) -> Option<NodeGroupId> {
        self.rare.as_ref()?.in_doubt_at
    }

    /// Returns `true` if the client gets the reply as it is, and this node need not see all of it.
    pub(super) fn passes_reply_on(&self) -> bool {
        let rare = self.rare.as_ref();
        !self.is_muted
            && !self.is_batch
            && self.optimism != Optimism::Outdated
            && rare.is_none_or(|rare| rare.part.is_none() && rare.settings.is_empty())
    }

    fn bytes(&self) -> usize {
        let part = self.rare.as_ref().and_then(|rare| rare.part.as_ref());
        self.command.len() + self.output.len() + part.map_or(0, |part| part.reply.len())
    }
}

impl SentRequests {
    pub(super) fn push(&mut self, number: u64, is_kept: bool) {
        self.numbers.push_back(number);
        if !is_kept {
            self.unkept = self.numbers.len();
        }
    }

    pub(super) fn pop(&mut self) -> Option<u64> {
        self.unkept = self.unkept.saturating_sub(1);
        self.numbers.pop_front()
    }
}

impl Queue {
    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.requests.len() >= MAX_REQUESTS || self.bytes >= MAX_BYTES
    }

    pub(super) fn is_half_empty(&self) -> bool {
        self.requests.len() <= MAX_REQUESTS / 2 && self.bytes <= MAX_BYTES / 2
    }

    /// Returns the memory of the commands and replies, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the range of the requests' numbers.
    pub(super) fn numbers(&self) -> std::ops::Range<u64> {
        self.first..self.first + self.requests.len() as u64
    }

    pub(super) fn head(&self) -> Option<&Request> {
        self.requests.front()
    }

    /// Returns the requests from the one with `number` on.
    pub(super) fn iter_from(&self, number: u64) -> impl Iterator<Item = &Request> {
        self.requests.range((number - self.first) as usize..)
    }

    /// Returns `true` if the newest request is an optimistic read, or may become one.
    pub(super) fn ends_with_optimistic_read(&self) -> bool {
        let last = self.requests.back();
        last.is_some_and(|last| last.optimism != Optimism::Off || last.stage == Stage::Split)
    }

    /// Returns `true` if the newest request may join a batch.
    pub(super) fn ends_with_possible_batch(&self) -> bool {
        self.requests.back().is_some_and(|last| last.may_join_batch)
    }

    /// Returns a request. Use [`Self::update`] to change the size of its command or reply.
    pub(super) fn get(&mut self, number: u64) -> &mut Request {
        &mut self.requests[(number - self.first) as usize]
    }

    pub(super) fn update(&mut self, number: u64, change: impl FnOnce(&mut Request)) {
        let request = self.get(number);
        let before = request.bytes();
        change(request);
        let after = request.bytes();
        self.bytes = self.bytes + after - before;
    }

    pub(super) fn push(&mut self, request: Request) {
        self.bytes += request.bytes();
        if request.may_write {
            self.writes_end = self.numbers().end + 1;
        }
        self.requests.push_back(request);
    }

    /// Adds the parts of a read, and then the whole read.
    pub(super) fn push_split(&mut self, mut whole: Request, parts: Vec<Request>, combine: Combine) {
        for (at, mut part) in parts.into_iter().enumerate() {
            (part.optimism, part.is_part_of_read) = (Optimism::Possible, true);
            part.rare().part = Some(Part {
                is_first: at == 0,
                combine: None,
                reply: Vec::new(),
            });
            self.push(part);
        }
        whole.stage = Stage::Split;
        whole.rare().split = Some(combine);
        self.push(whole);
    }

    /// Puts a batch before its members. No request may have been sent yet, because their numbers change.
    pub(super) fn insert_batch(&mut self, batch: Request) {
        for member in self.requests.range_mut(..batch.queued) {
            (member.stage, member.may_join_batch) = (Stage::Batched, false);
        }
        self.bytes += batch.bytes();
        self.writes_end += 1;
        self.requests.push_front(batch);
    }

    /// Passes the reply to a batch on to its members.
    fn answer_members(&mut self, batch: u64, reply: &[u8]) {
        let count = self.get(batch).queued;
        let replies = merge::elements(reply).filter(|replies| replies.len() == count);
        for (at, member) in (0..count).zip(batch + 1..) {
            match &replies {
                Some(replies) => self.answer(member, replies[at]),
                // Nothing has taken effect, and the error may concern only one member.
                None if reply.starts_with(b"-EXECABORT") => self.get(member).stage = Stage::Unsent,
                None => self.answer(member, reply),
            }
        }
    }

    /// Adds a reply that this node has produced.
    pub(super) fn push_reply(&mut self, output: Vec<u8>) {
        self.push(Request {
            stage: Stage::Answered,
            output,
            ..Request::default()
        });
    }

    /// Records the reply to a request, unless it is an optimistic read that must run again.
    pub(super) fn answer(&mut self, number: u64, reply: &[u8]) {
        let request = self.get(number);
        // Only the whole request gets the right error.
        if request.optimism == Optimism::Outdated || (request.is_part_of_read && reply.starts_with(b"-")) {
            self.resend(number);
            return;
        }
        if request.is_batch {
            self.answer_members(number, reply);
        }
        self.update(number, |request| {
            request.may_join_batch = false;
            (request.stage, request.command) = (Stage::Answered, Vec::new());
            match request.rare.as_mut().and_then(|rare| rare.part.as_mut()) {
                Some(part) => part.reply = reply.to_vec(),
                None if request.is_muted || request.is_batch => {}
                None => request.output = reply.to_vec(),
            }
        });
    }

    /// Makes a request unsent again, and no optimistic read. For a part of a read, that applies to the whole read.
    pub(super) fn resend(&mut self, number: u64) -> &mut Request {
        self.next_unsent = self.next_unsent.min(number);
        self.overlap_index = None;
        let at = (number - self.first) as usize;
        let request = &mut self.requests[at];
        (request.stage, request.may_overlap) = (Stage::Unsent, false);
        if std::mem::take(&mut request.optimism) != Optimism::Off {
            for later in self
                .requests
                .range_mut(at..)
                .filter(|later| later.optimism == Optimism::Sent)
            {
                later.optimism = Optimism::Outdated;
            }
        }
        if self.requests[at].is_part_of_read {
            self.give_up_parts(at);
        }
        &mut self.requests[at]
    }

    /// Skips the unsent parts of a read from index `at` on, and lets the whole read be sent.
    fn give_up_parts(&mut self, at: usize) {
        for request in self.requests.range_mut(at..) {
            if !request.is_part_of_read {
                if request.stage == Stage::Split {
                    request.stage = Stage::Unsent;
                }
                return;
            }
            if request.stage == Stage::Unsent {
                request.stage = Stage::Answered;
            }
        }
    }

    /// Removes the answered requests at the front, and appends their replies to `out`.
    pub(super) fn pop_answered(&mut self, out: &mut Vec<u8>) {
        while self
            .head()
            .is_some_and(|head| matches!(head.stage, Stage::Answered | Stage::Split))
            && let Some(request) = self.requests.pop_front()
        {
            self.first += 1;
            self.bytes -= request.bytes();
            let (part, mut combine) = request.rare.map_or((None, None), |rare| (rare.part, rare.split));
            let has_own_reply = part.is_none() && request.stage == Stage::Answered;
            if let Some(part) = part {
                self.bytes += part.reply.len();
                self.parts.push(part.reply);
                combine = part.combine;
            }
            if let Some(combine) = combine {
                let parts = std::mem::take(&mut self.parts);
                self.bytes -= parts.iter().map(Vec::len).sum::<usize>();
                if !request.is_muted && !has_own_reply {
                    out.append(&mut combine.apply(parts));
                }
            }
            out.extend_from_slice(&request.output);
        }
        self.next_unsent = self.next_unsent.max(self.first);
        if self.is_empty() && self.requests.capacity() > MAX_KEPT_REQUESTS {
            self.requests = VecDeque::new();
        }
    }
}
