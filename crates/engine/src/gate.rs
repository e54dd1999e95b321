//! The reply gate, which decides when replies may be sent.
//!
//! Each reply depends on a replication log offset: the end of the last write that its client made or may have seen. The
//! reply is sent once every enabled *source* has reached that offset. There are two sources:
//!
//! - The append-only file. With `appendfsync always`, it must be synced up to the offset. With the other policies, it
//!   only has to be written.
//! - The in-sync replicas in a cluster.
//!
//! A demoted primary may still have replies waiting for its replicas. These replies must never be sent, because they
//! confirm writes that may be lost. To recognize them, the gate numbers the periods between role changes, called
//! *eras*. Replies still waiting from an older era are dropped, and their connections are closed.
//!
//! With no source enabled, the gate costs one flag check per batch of commands. A waiting client does not block a
//! thread. When the gate reaches an offset, it wakes all connections that wait for that offset. Each event loop has its
//! own list of waiting connections, called a *lane*.
//!
//! Must not know: sockets, files, the identity of the replicas.

mod round;

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};

use futures_util::task::AtomicWaker;
use holdfast_base_notify::Notifier;
use parking_lot::Mutex;

use crate::client::{Client, flag};
use round::Round;

/// A destination that a write must reach before its reply is sent: the AOF or the replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GateSource {
    /// This server's append-only file. With `appendfsync always`, replies wait until the file is synced. With the other
    /// policies, they wait only until it is written.
    AppendOnlyFile,
    /// The replicas that are in sync.
    InSyncReplicas,
}

const SOURCES: usize = 2;
/// Bit position of the role change counter (the *era*) in [`Gate::state`].
const ERA_SHIFT: u32 = 8;

const fn bit(source: GateSource) -> u64 {
    1 << source as u8
}

/// The log offsets up to which one client's replies may be sent. A reply that depends on a later offset must wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Open {
    /// The reply to a write command may be sent if it depends on no write beyond this log offset.
    pub wrote: u64,
    /// The reply to a read command may be sent if it depends on no write beyond this log offset. This offset can exceed
    /// `wrote`: when the disk fails or too few replicas remain, only write commands keep waiting.
    pub read: u64,
    /// True if the server's role has changed since the replies were produced. Replies that are still waiting will then
    /// never be sent.
    pub is_over: bool,
}

impl Open {
    /// A fully open gate that lets every reply through.
    pub const WIDE: Self = Self {
        wrote: u64::MAX,
        read: u64::MAX,
        is_over: false,
    };

    /// Returns `true` if a reply that depends on `offset` may be sent. `wrote` is true if the reply reports the result
    /// of a write.
    pub fn allows_reply(self, offset: u64, wrote: bool) -> bool {
        offset <= if wrote { self.wrote } else { self.read }
    }
}

/// Delays each reply until the relevant writes have reached the AOF and the in-sync replicas. Each of these two
/// conditions can be turned on separately.
#[derive(Debug)]
pub struct Gate {
    /// Two values packed into one atomic. The low bits are a mask of the enabled `GateSource`s. The bits from
    /// [`ERA_SHIFT`] upward count the role changes.
    state: AtomicU64,
    has: [AtomicU64; SOURCES],
    /// The log offset that the in-sync replicas had reached at the last role change.
    settled: AtomicU64,
    /// Every reply to a data command waits for at least this log offset. See [`Gate::set_floor`].
    floor: AtomicU64,
    /// A bit mask of the `GateSource`s that currently cannot confirm writes, because the disk is failing or there are
    /// too few replicas.
    stuck: AtomicU8,
    /// True if read commands keep waiting for an AOF that cannot be written. See [`Gate::set_strict_reads`].
    has_strict_reads: AtomicBool,
    /// The waiting clients, in one list per worker thread. This way each thread is woken only once, and then wakes its
    /// own clients without system calls.
    lanes: Vec<Lane>,
    /// The tasks in [`Gate::wait_for_reads`].
    readers: Notifier,
}

#[derive(Debug, Default)]
struct Lane {
    /// The waiting clients, each with the log offset that it waits for.
    waiting: Mutex<Vec<(u64, Arc<Client>)>>,
    /// Group commit state. Decides whether to delay the next fsync to collect more writes.
    round: Mutex<Round>,
    /// True if the AOF commit is being delayed to collect more writes. The thread must then keep polling its sockets
    /// instead of sleeping.
    should_delay_commit: AtomicBool,
    /// The highest log offset that any client has waited for since the last [`Gate::take_requested_offset`], or 0 if
    /// there were no waits.
    asked: AtomicU64,
    times: AtomicU32,
    /// Wakes this thread's `Gate::serve` task, which in turn wakes the waiting clients.
    waker: AtomicWaker,
}

impl Gate {
    /// Creates a gate with no sources enabled. `lanes` is the number of event loops.
    pub fn new(lanes: usize) -> Self {
        Self {
            state: AtomicU64::new(0),
            has: Default::default(),
            settled: AtomicU64::new(u64::MAX),
            floor: AtomicU64::new(0),
            stuck: AtomicU8::new(0),
            has_strict_reads: AtomicBool::new(false),
            lanes: (0..lanes).map(|_| Lane::default()).collect(),
            readers: Notifier::default(),
        }
    }

    /// Returns `true` if replies currently wait for `source` (the AOF or the in-sync replicas).
    pub fn counts(&self, source: GateSource) -> bool {
        self.state.load(Ordering::Acquire) & bit(source) != 0
    }

    /// Returns the log offset that `source` has confirmed, or `None` if replies do not wait for it.
    pub fn confirmed_by(&self, source: GateSource) -> Option<u64> {
        self.counts(source)
            .then(|| self.has[source as usize].load(Ordering::Acquire))
    }

    /// Returns the *era*, a counter that increases with each role change. It changes only while no write can begin.
    #[inline]
    pub fn era(&self) -> u64 {
        self.state.load(Ordering::Acquire) >> ERA_SHIFT
    }

    /// Returns `true` if replies can be sent immediately. This requires that waiting is turned off for both the AOF and
    /// the replicas. The server's role must also be unchanged since the caller got `era` from `Gate::era`.
    #[inline]
    pub fn is_fully_open(&self, era: u64) -> bool {
        self.state.load(Ordering::Acquire) == era << ERA_SHIFT
    }

    /// Returns the offset up to which replies may be sent.
    pub fn open_to(&self) -> u64 {
        self.least(self.state.load(Ordering::Acquire))
    }

    /// Waits until the writes up to `offset` may be revealed in a response to another node. Returns `false` if this
    /// node's role has changed since the caller got `era` from [`Gate::era`].
    pub async fn wait_for_reads(&self, offset: u64, era: u64) -> bool {
        let outcome = || match self.state.load(Ordering::Acquire) {
            state if state >> ERA_SHIFT != era => Some(false),
            state => (offset <= self.open_now(state, true).read).then_some(true),
        };
        self.readers.until(outcome).await
    }

    /// Returns the highest log offset that all the given sources have confirmed. `sources` has one bit per
    /// `GateSource`.
    fn least(&self, sources: u64) -> u64 {
        let counting = self
            .has
            .iter()
            .enumerate()
            .filter(|(i, _)| sources & (1 << i) != 0);
        let least = counting.map(|(_, has)| has.load(Ordering::Acquire)).min();
        least.unwrap_or(u64::MAX)
    }

    /// Returns the log offsets up to which a client's replies may be sent. Pass the `era` that `Gate::era` returned
    /// when the replies were produced. If the current era differs, the role has changed since then.
    pub fn open_for(&self, client: &Client, era: u64) -> Open {
        let state = self.state.load(Ordering::Acquire);
        let waits = !client.has_flag(flag::NO_REPLICATION_ACKS);
        if waits && state >> ERA_SHIFT != era {
            // The server's role has changed. A write may be acknowledged only if the replicas confirmed it before the
            // change. `settled` is the offset that they had confirmed at the latest role change. Older offsets are not
            // kept, so after several role changes, treat all writes as unconfirmed.
            let is_last = state >> ERA_SHIFT == era + 1;
            let settled = if is_last {
                self.settled.load(Ordering::Acquire)
            } else {
                0
            };
            return Open {
                wrote: settled,
                read: settled,
                is_over: true,
            };
        }
        self.open_now(state, waits)
    }

    /// Returns the log offsets up to which replies may be sent. Does not check for role changes. `waits` is true if the
    /// replies must also wait for replicas.
    fn open_now(&self, state: u64, waits: bool) -> Open {
        let sources = if waits {
            state
        } else {
            state & !bit(GateSource::InSyncReplicas)
        };
        let mut stuck = u64::from(self.stuck.load(Ordering::Acquire));
        if stuck != 0 && waits && self.has_strict_reads.load(Ordering::Acquire) {
            stuck &= !bit(GateSource::AppendOnlyFile);
        }
        let wrote = self.least(sources);
        Open {
            wrote,
            read: if stuck == 0 {
                wrote
            } else {
                self.least(sources & !stuck)
            },
            is_over: false,
        }
    }

    /// Returns the log offset that a reply must wait for. `logged_to` is the offset of the last write to the data that
    /// the command used.
    pub fn depends_on(&self, logged_to: u64) -> u64 {
        logged_to.max(self.floor.load(Ordering::Acquire))
    }

    /// Makes every reply to a data command wait until at least `offset` is confirmed.
    ///
    /// A reply normally waits for the last write to the stripes that its command used. The offset of that write is
    /// unknown if the data was loaded from a file or replicated from a former primary. Replies that use such data wait
    /// for `offset` instead.
    pub fn set_floor(&self, offset: u64) {
        self.floor.store(offset, Ordering::Release);
    }

    /// Makes replies wait for `source`, which has already reached `offset`.
    pub fn turn_on(&self, source: GateSource, offset: u64) {
        self.has[source as usize].store(offset, Ordering::Release);
        self.state.fetch_or(bit(source), Ordering::AcqRel);
    }

    /// Stops making replies wait for `source`.
    pub fn turn_off(&self, source: GateSource) {
        self.state.fetch_and(!bit(source), Ordering::AcqRel);
        self.stuck.fetch_and(!(bit(source) as u8), Ordering::AcqRel);
        self.wake();
    }

    /// Records that `source` (the AOF or the in-sync replicas) has the log up to `offset`.
    pub fn advance(&self, source: GateSource, offset: u64) {
        if self.counts(source) {
            self.has[source as usize].fetch_max(offset, Ordering::AcqRel);
            self.wake();
        }
    }

    /// Records a role change. Replies still waiting for replicas are never sent, and their connections are closed. All
    /// stripes must be locked, unless the server already refuses writes.
    pub fn end_era(&self) {
        let state = self.state.load(Ordering::Acquire);
        let settled = self.least(state & bit(GateSource::InSyncReplicas));
        self.settled.store(settled, Ordering::Release);
        // Stop waiting for replicas and record the role change in one atomic step. With two steps, a connection could
        // find the gate open before it sees the role change. It would then acknowledge a write that the replicas have
        // not received.
        let next = |state: u64| Some((state & !bit(GateSource::InSyncReplicas)) + (1 << ERA_SHIFT));
        let _always = self.state.try_update(Ordering::AcqRel, Ordering::Acquire, next);
        self.set_stuck_source(GateSource::InSyncReplicas, false);
        self.wake_all();
    }

    /// Closes the connections whose replies are waiting for replicas, because the replicas may never catch up.
    ///
    /// The standalone port hides an outage unless it `is_long`. Its own clients keep waiting until then. A guest always
    /// ends, but its client stays connected, and its entry node repeats the requests.
    pub fn disconnect_waiting(&self, is_long: bool) {
        if !self.counts(GateSource::InSyncReplicas) {
            return;
        }
        let has = self.has[GateSource::InSyncReplicas as usize].load(Ordering::Acquire);
        let ends = |offset, client: &Client| {
            let is_patient = client.has_flag(flag::STANDALONE) && !client.has_flag(flag::GUEST) && !is_long;
            offset > has && !client.has_flag(flag::NO_REPLICATION_ACKS) && !is_patient
        };
        for client in self.take(ends) {
            if client.has_flag(flag::GUEST) {
                client.set_flag(flag::MAILBOX_INVALID, true);
            }
            client.kill();
        }
    }

    /// Wakes all waiting clients. Each rechecks the gate and registers again if it still has to wait.
    fn wake_all(&self) {
        self.readers.notify();
        for client in self.take(|_, _| true) {
            client.released_in.store(u32::MAX, Ordering::Relaxed);
            client.waker.wake();
        }
    }

    /// Removes and returns the waiting clients that match `which`.
    fn take(&self, which: impl Fn(u64, &Client) -> bool) -> Vec<Arc<Client>> {
        let mut taken = Vec::new();
        for lane in &self.lanes {
            let mut waiting = lane.waiting.lock();
            let matching = waiting.extract_if(.., |(offset, client)| which(*offset, client));
            taken.extend(matching.map(|(_, client)| client));
        }
        taken
    }

    /// Records whether the append-only file is currently unwritable. While it is, read commands are answered without
    /// waiting for the file. Write commands keep waiting.
    pub fn set_stuck(&self, stuck: bool) {
        self.set_stuck_source(GateSource::AppendOnlyFile, stuck);
    }

    /// Records whether `source` has stopped confirming writes, for example because of a disk error. Replies to reads do
    /// not wait for such a source.
    pub fn set_stuck_source(&self, source: GateSource, stuck: bool) {
        let bit = bit(source) as u8;
        let before = match stuck {
            true => self.stuck.fetch_or(bit, Ordering::AcqRel),
            false => self.stuck.fetch_and(!bit, Ordering::AcqRel),
        };
        match (before & bit != 0, stuck) {
            // Read commands can now be answered, so wake all clients. A client that ran a write command resumes
            // waiting.
            (false, true) if source == GateSource::InSyncReplicas => self.wake_all(),
            (false, true) | (true, false) => self.wake(),
            (false, false) | (true, true) => {}
        }
    }

    /// Turns strict reads on or off. With strict reads, read commands keep waiting for the AOF even when the file
    /// cannot be written. Clients then never see a value that a restart would lose. The setting does not apply to
    /// clients that have opted out of waiting for replicas.
    pub fn set_strict_reads(&self, is_strict: bool) {
        if self.has_strict_reads.swap(is_strict, Ordering::AcqRel) != is_strict {
            self.wake();
        }
    }

    /// Returns `true` if the AOF or the replicas currently cannot confirm writes. See [`Self::set_stuck`].
    pub fn is_stuck(&self) -> bool {
        self.stuck.load(Ordering::Acquire) != 0
    }

    /// Registers a client to be woken when the log is confirmed up to `offset`. The client is also woken if the AOF or
    /// the replicas fail. `lane` is the index of the caller's event loop. Call this once per wait.
    ///
    /// Returns `false` if the offset is already confirmed or such a failure has already occurred.
    pub fn wait(&self, lane: usize, offset: u64, client: &Arc<Client>) -> bool {
        let lane = &self.lanes[lane];
        // Reset `released_in` before the client is in the list. Another thread may then remove the client at once, and
        // `released_in` is the client's only sign that it must register again.
        let released_in = client.released_in.swap(0, Ordering::Relaxed);
        lane.waiting.lock().push((offset, Arc::clone(client)));
        if released_in != 0 {
            lane.round.lock().record_write(released_in);
        }
        lane.asked.fetch_max(offset, Ordering::Relaxed);
        lane.times.fetch_add(1, Ordering::Relaxed);
        // Check the offset again, because it may have been confirmed just before the client was added to the list. In
        // that case the client has missed its wakeup and must not wait.
        let waits = !client.has_flag(flag::NO_REPLICATION_ACKS);
        let open = self.open_now(self.state.load(Ordering::Acquire), waits);
        open.wrote < offset && !self.is_stuck()
    }

    /// Returns how many times a client on event loop `lane` has started to wait at the gate.
    /// [`Self::take_requested_offset`] resets the count.
    pub fn request_count(&self, lane: usize) -> u32 {
        self.lanes[lane].times.load(Ordering::Relaxed)
    }

    /// Returns the highest log offset that a client on event loop `lane` has waited for, and resets it. Returns `None`
    /// if no client has started to wait since the previous call.
    pub fn take_requested_offset(&self, lane: usize) -> Option<u64> {
        let lane = &self.lanes[lane];
        lane.times.store(0, Ordering::Relaxed);
        match lane.asked.swap(0, Ordering::Relaxed) {
            0 => None,
            offset => Some(offset),
        }
    }

    /// Returns `true` if the idle event loop `lane` should delay its AOF commit, so that the commit can include more
    /// writes (group commit).
    ///
    /// `longest` limits the delay. It is counted from the moment when the loop released the replies of its previous
    /// commit.
    pub fn should_delay_commit(&self, lane: usize, longest: Duration) -> bool {
        let lane = &self.lanes[lane];
        if lane.times.load(Ordering::Relaxed) == 0 {
            return false;
        }
        let should_delay_commit = lane.round.lock().waits(Instant::now(), longest);
        if should_delay_commit {
            lane.should_delay_commit.store(true, Ordering::Relaxed);
            lane.waker.wake();
        }
        should_delay_commit
    }

    /// Returns the number of entries in the wait lists. This can be slightly higher than the number of waiting
    /// connections.
    pub fn waiting(&self) -> usize {
        self.lanes.iter().map(|lane| lane.waiting.lock().len()).sum()
    }

    /// Wakes a thread's waiting clients whenever the gate advances. Each worker thread runs this as a task that never
    /// ends.
    pub async fn serve(&self, lane: usize) {
        std::future::poll_fn(|cx| {
            self.lanes[lane].waker.register(cx.waker());
            self.released(lane);
            if self.lanes[lane]
                .should_delay_commit
                .swap(false, Ordering::Relaxed)
            {
                // The commit is being delayed to collect more writes, so the event loop must not sleep. Yielding makes
                // Tokio poll the sockets without blocking and then run this task again.
                let _pending = pin!(tokio::task::yield_now()).poll(cx);
            }
            Poll::Pending
        })
        .await
    }

    fn wake(&self) {
        self.readers.notify();
        for lane in &self.lanes {
            if !lane.waiting.lock().is_empty() {
                lane.waker.wake();
            }
        }
    }

    fn released(&self, lane: usize) {
        let state = self.state.load(Ordering::Acquire);
        let (all, without_replicas) = (self.open_now(state, true), self.open_now(state, false));
        let is_free = |offset: u64, client: &Client| {
            let open = match client.has_flag(flag::NO_REPLICATION_ACKS) {
                true => without_replicas,
                false => all,
            };
            offset <= open.wrote
        };
        let free: Vec<Arc<Client>> = {
            let mut waiting = self.lanes[lane].waiting.lock();
            let free = waiting.extract_if(.., |(offset, client)| is_free(*offset, client));
            let mut free: Vec<Arc<Client>> = free.map(|(_, client)| client).collect();
            if !free.is_empty() {
                let number = self.lanes[lane].round.lock().begin(free.len(), Instant::now());
                for client in &free {
                    client.released_in.store(number, Ordering::Relaxed);
                }
            }
            if self.is_stuck() {
                // The AOF or the replicas cannot confirm writes now. In this state, read commands are answered without
                // waiting, so wake all connections. Leave the connections in the list, because their write commands
                // must still wait.
                free.extend(waiting.iter().map(|(_, client)| Arc::clone(client)));
            }
            free
        };
        for client in free {
            client.waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(id: u64) -> Arc<Client> {
        Arc::new(Client::new(id, String::new(), String::new(), -1, 0, false))
    }

    #[test]
    fn opens_to_the_slowest_enabled_source() {
        let gate = Gate::new(2);
        assert!(gate.is_fully_open(0));
        assert_eq!(gate.open_to(), u64::MAX);
        gate.turn_on(GateSource::AppendOnlyFile, 10);
        gate.turn_on(GateSource::InSyncReplicas, 20);
        assert_eq!(gate.open_to(), 10);
        gate.advance(GateSource::AppendOnlyFile, 30);
        gate.advance(GateSource::AppendOnlyFile, 25);
        assert_eq!(gate.open_to(), 20);
        gate.turn_off(GateSource::InSyncReplicas);
        assert_eq!(gate.open_to(), 30);
        gate.advance(GateSource::InSyncReplicas, 5);
        gate.turn_off(GateSource::AppendOnlyFile);
        assert_eq!(gate.open_to(), u64::MAX);
    }

    #[test]
    fn waiter_is_released_promptly_and_once() {
        let gate = Gate::new(2);
        gate.turn_on(GateSource::AppendOnlyFile, 0);
        let (a, b) = (client(1), client(2));
        assert!(gate.wait(0, 5, &a));
        assert!(gate.wait(0, 9, &b));
        assert!(gate.wait(1, 7, &a));
        assert_eq!(gate.waiting(), 3);
        gate.advance(GateSource::AppendOnlyFile, 5);
        gate.released(0);
        gate.released(1);
        assert_eq!(gate.waiting(), 2);
        assert!(!gate.wait(0, 5, &a), "it is open already");
        gate.set_stuck(true);
        gate.released(0);
        assert_eq!(
            gate.waiting(),
            2,
            "a waiter that is woken to recheck stays in the list"
        );
        assert!(!gate.wait(0, 9, &a), "a reply that only reads does not wait");
        gate.turn_off(GateSource::AppendOnlyFile);
        gate.released(0);
        assert_eq!(gate.waiting(), 1, "each thread releases its own waiters");
        gate.released(1);
        assert_eq!(gate.waiting(), 0);
    }

    #[test]
    fn a_client_that_opted_out_waits_for_the_disk_alone() {
        let gate = Gate::new(1);
        gate.turn_on(GateSource::AppendOnlyFile, 10);
        gate.turn_on(GateSource::InSyncReplicas, 5);
        let (waits, opted_out) = (client(1), client(2));
        opted_out.set_flag(flag::NO_REPLICATION_ACKS, true);
        assert_eq!(gate.open_for(&waits, 0).wrote, 5);
        assert_eq!(gate.open_for(&opted_out, 0).wrote, 10);
        assert!(gate.wait(0, 8, &waits));
        assert!(!gate.wait(0, 8, &opted_out));
        gate.released(0);
        assert_eq!(gate.waiting(), 1);
        gate.advance(GateSource::InSyncReplicas, 8);
        gate.released(0);
        assert_eq!(gate.waiting(), 0);
    }

    #[test]
    fn replies_pending_at_role_change_are_never_sent() {
        let gate = Gate::new(1);
        gate.turn_on(GateSource::InSyncReplicas, 5);
        let waits = client(1);
        assert!(gate.wait(0, 9, &waits));
        gate.end_era();
        assert_eq!(gate.waiting(), 0, "it is woken to see that");
        let open = gate.open_for(&waits, 0);
        assert!(open.is_over);
        assert!(open.allows_reply(5, true), "the replicas had it");
        assert!(!open.allows_reply(6, false));
        assert!(!gate.is_fully_open(0) && gate.is_fully_open(1));
        assert_eq!(gate.open_for(&waits, 1), Open::WIDE);
        // Change the role a second time. Replies produced before the first change must now all stay unsent.
        gate.end_era();
        assert!(!gate.open_for(&waits, 0).allows_reply(1, true));
    }

    #[test]
    fn too_few_replicas_allows_reads_and_fails_writes() {
        let gate = Gate::new(1);
        gate.turn_on(GateSource::InSyncReplicas, 5);
        let (writes, reads) = (client(1), client(2));
        assert!(gate.wait(0, 9, &writes) && gate.wait(0, 9, &reads));
        gate.set_stuck_source(GateSource::InSyncReplicas, true);
        assert_eq!(gate.waiting(), 0, "both look again");
        assert!(gate.open_for(&reads, 0).allows_reply(9, false));
        assert!(!gate.open_for(&writes, 0).allows_reply(9, true));
        assert!(!gate.wait(0, 9, &writes));
        let standalone = client(3);
        standalone.set_flag(flag::STANDALONE, true);
        assert!(!gate.wait(0, 9, &standalone));
        gate.disconnect_waiting(false);
        assert!(writes.is_killed() && !reads.is_killed() && !standalone.is_killed());
        gate.disconnect_waiting(true);
        assert!(standalone.is_killed());
    }

    #[test]
    fn strict_reads_wait_for_a_stuck_file_unless_the_client_opted_out() {
        let gate = Gate::new(1);
        gate.turn_on(GateSource::AppendOnlyFile, 5);
        gate.set_stuck(true);
        gate.set_strict_reads(true);
        let reader = client(1);
        assert_eq!(gate.open_for(&reader, 0).read, 5);
        reader.set_flag(flag::NO_REPLICATION_ACKS, true);
        assert_eq!(gate.open_for(&reader, 0).read, u64::MAX);
    }

    #[test]
    fn earlier_data_is_served_once_replicated() {
        let gate = Gate::new(1);
        gate.set_floor(7);
        assert_eq!((gate.depends_on(0), gate.depends_on(9)), (7, 9));
    }

    #[test]
    fn lane_tracks_requested_offset() {
        let gate = Gate::new(2);
        gate.turn_on(GateSource::AppendOnlyFile, 0);
        assert_eq!(gate.take_requested_offset(0), None);
        for offset in [5, 9, 7] {
            assert!(gate.wait(0, offset, &client(1)));
        }
        assert_eq!((gate.request_count(0), gate.request_count(1)), (3, 0));
        assert_eq!(gate.take_requested_offset(0), Some(9));
        assert_eq!((gate.request_count(0), gate.take_requested_offset(0)), (0, None));
    }

    #[tokio::test]
    async fn a_lane_is_woken_once_for_all_and_misses_nothing() {
        let gate = Arc::new(Gate::new(1));
        gate.turn_on(GateSource::AppendOnlyFile, 0);
        let lane = tokio::spawn({
            let gate = Arc::clone(&gate);
            async move { gate.serve(0).await }
        });
        for offset in 1..=1000 {
            let waits = gate.wait(0, offset, &client(offset));
            assert!(waits);
            let opener = std::thread::spawn({
                let gate = Arc::clone(&gate);
                move || gate.advance(GateSource::AppendOnlyFile, offset)
            });
            while gate.waiting() > 0 {
                tokio::task::yield_now().await;
            }
            opener.join().unwrap();
        }
        lane.abort();
    }
}
