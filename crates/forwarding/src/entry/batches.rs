//! Sends a run of pipelined writes for several shards as one transaction, a *batch* (ADR 0089). They would otherwise take a
//! round trip each time that the shard changes.
//!
//! Must not know: how a transaction runs.

use std::time::{Duration, Instant};

use holdfast_cluster_state::state::View;
use holdfast_commands::key_positions::needs_all_stripes;
use holdfast_commands::spec::{CommandGroup, Flags};
use holdfast_commands::split::used_keys;
use holdfast_engine::acl;
use holdfast_engine::client::flag;
use holdfast_engine::registry::{CommandEntry, Registry, Run};
use holdfast_engine::session::Session;
use holdfast_resp::{Frame, OwnedFrame};
use holdfast_storage::slot::key_slot;

use super::Entry;
use super::queue::Request;
use super::sending::node_of;
use crate::wire;

/// A run becomes a batch if it would take at least this many round trips. A shorter one would cost more CPU time than it saves.
const MIN_ROUND_TRIPS: u32 = 16;
/// Maximum number of commands in a batch.
const MAX_COMMANDS: usize = 256;
/// Maximum size of the commands of a batch, in bytes.
const MAX_BYTES: usize = 256 << 10;
/// After a batch that was slower than its round trips would have been, the client sends none for this many times as long.
const PAUSE_FACTOR: u32 = 20;
const MAX_PAUSE: Duration = Duration::from_secs(10);

/// Learns whether a client's batches save time. They do not if they keep waiting for the keys of other transactions.
#[derive(Debug, Default)]
pub(super) struct BatchTiming {
    /// The shortest time that a single write has taken since the last pause began.
    round_trip: Option<Duration>,
    /// The time that the commands of the latest batch would have taken one by one.
    time_without_batch: Duration,
    paused_until: Option<Instant>,
}

impl BatchTiming {
    /// Records that `request` was answered at `now`, after the time `taken`.
    pub(super) fn note_answer(&mut self, request: &Request, taken: Duration, now: Instant) {
        if !request.is_batch {
            self.round_trip = Some(self.round_trip.map_or(taken, |shortest| shortest.min(taken)));
        } else if taken > self.time_without_batch {
            (self.round_trip, self.paused_until) = (None, Some(now + MAX_PAUSE.min(PAUSE_FACTOR * taken)));
        }
    }
}

impl Entry {
    /// Returns `true` for a write with a short reply that does the same inside a transaction as outside.
    pub(super) fn may_join_batch(
        &self,
        session: &Session,
        entry: &CommandEntry,
        frame: &Frame<'_>,
        view: &View,
    ) -> bool {
        use CommandGroup::{Generic, Geo, List, SortedSet, Stream};
        // Blocked clients would be served only after the whole batch.
        let may_wake_client = (entry.is(Flags::DENYOOM)
            && matches!(entry.spec.group, Generic | Geo | List | SortedSet))
            || entry.spec.group == Stream;
        // EXEC would end a watch.
        let is_plain_client = session.multi.is_none()
            && session.watching.slot.is_none()
            && self.watched.is_empty()
            && !session.tracks
            && ![
                flag::IMPORT_SOURCE,
                flag::NO_REPLICATION_ACKS,
                flag::RESTORE_ACCESS,
            ]
            .into_iter()
            .any(|flag| session.client.has_flag(flag));
        let is_simple_write = matches!(entry.run, Run::Data(_))
            && entry.is(Flags::WRITE)
            && !entry.hands_out_data
            && !entry.is(Flags::BLOCKING)
            && !entry.may_use_links
            && entry.spec.arity_ok(frame.len())
            && !needs_all_stripes(entry.spec, frame);
        // A transaction waits for the disk with its keys locked.
        if view.has_one_owner()
            || !is_plain_client
            || !is_simple_write
            || may_wake_client
            || session.engine.cold.tier.has_disk()
        {
            return false;
        }
        // A coordinator that cannot fail over could leave keys held on the other shards.
        let can_fail_over = |key| {
            view.state
                .owner(key_slot(key))
                .is_some_and(|group| !group.in_sync.is_empty())
        };
        let keys = used_keys(entry.spec, frame, session.db, session.engine.keyspace.databases());
        matches!(&keys[..], [key] if can_fail_over(key.name))
    }

    /// Turns the requests at the head of the queue into a batch, if that saves time.
    pub(super) fn form_batch(&mut self, session: &mut Session, view: &View) {
        let (Some(head), Some(round_trip)) = (self.queue.head(), self.batch_timing.round_trip) else {
            return;
        };
        if !head.may_join_batch
            || head.sent_at.is_some()
            || self
                .batch_timing
                .paused_until
                .is_some_and(|until| Instant::now() < until)
        {
            return;
        }
        let (count, round_trips) = self.measure_run(view);
        // A shard that is down must not delay the earlier commands for other shards.
        if round_trips < MIN_ROUND_TRIPS || self.has_failed_primary(view) {
            return;
        }
        let exec = OwnedFrame::from_args([&b"EXEC"[..]]);
        let exec = exec.frame().expect("the command has a name");
        if !Registry::get()
            .resolve(&exec)
            .is_ok_and(|entry| acl::allows(session, entry, &exec))
        {
            return;
        }
        let mut batch = Request {
            queued: count,
            destination: head.destination,
            may_write: true,
            is_repeatable: true,
            is_batch: true,
            not_before_ms: head.not_before_ms,
            ..Request::default()
        };
        for member in self.queue.iter_from(self.queue.numbers().start).take(count) {
            batch.command.extend_from_slice(&member.command);
        }
        wire::write_command(&mut batch.command, &exec);
        self.batch_timing.time_without_batch = round_trips * round_trip;
        self.queue.insert_batch(batch);
    }

    /// Returns the number of leading requests that fit into a batch, and the round trips that they would take without one.
    fn measure_run(&self, view: &View) -> (usize, u32) {
        let (mut count, mut round_trips, mut bytes, mut previous) = (0, 0, 0, None);
        for request in self
            .queue
            .iter_from(self.queue.numbers().start)
            .take(MAX_COMMANDS)
        {
            bytes += request.command.len();
            if !request.may_join_batch || bytes > MAX_BYTES {
                break;
            }
            let node = node_of(request, view);
            round_trips += u32::from(node != previous);
            (count, previous) = (count + 1, node);
        }
        (count, round_trips)
    }

    fn has_failed_primary(&self, view: &View) -> bool {
        let plane = self.forwarding.cluster.plane();
        crate::placement::primaries(view).any(|node| node != view.me && plane.peer(node).failed)
    }
}
