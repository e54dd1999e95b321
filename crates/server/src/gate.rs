//! When replies may leave. A reply depends on a place in the replication log, the end of what its client has written or
//! may have seen; it leaves when every source that counts has the log up to there: the append-only file under `appendfsync
//! always`, and in a cluster the replicas that are in sync.
//!
//! A primary that another node replaces has replies that wait for its replicas. They must never leave: the writes that they
//! confirm may be lost. So each change of the role ends an *era*, and what waits in an older era is dropped with its connection.
//!
//! While no source counts this costs one look at a flag for each batch of commands. A client that waits does not block a thread: its
//! connection is woken when the gate has opened for it, together with all that wait for the same offset. Each thread has a
//! lane of its own, where its connections wait.
//!
//! Must not know: sockets, files, who the replicas are.

mod round;

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;

use crate::client::{Client, flag};
use round::Round;

/// Who has to have the log before a reply leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// This server's append-only file: synced with `appendfsync always`, written with the other policies.
    AppendOnlyFile,
    /// The replicas that are in sync.
    InSyncReplicas,
}

const SOURCES: usize = 2;
/// Position of the era in [`Gate::state`], in bits.
const ERA: u32 = 8;

const fn bit(source: Source) -> u64 {
    1 << source as u8
}

/// How far the gate is open for one client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Open {
    /// The offset up to which replies leave that tell of writes.
    pub wrote: u64,
    /// The offset up to which replies leave that only read. It is higher where a source is stuck.
    pub read: u64,
    /// The era of these replies is over: what is not open now stays closed.
    pub is_over: bool,
}

impl Open {
    /// Everything leaves.
    pub const WIDE: Self = Self {
        wrote: u64::MAX,
        read: u64::MAX,
        is_over: false,
    };

    /// Whether a reply leaves that depends on this offset. `wrote`: it tells of a write.
    pub fn lets_through(self, offset: u64, wrote: bool) -> bool {
        offset <= if wrote { self.wrote } else { self.read }
    }
}

/// See the module's documentation.
#[derive(Debug)]
pub struct Gate {
    /// The lowest bits: the sources that count. From bit [`ERA`] on: the number of the era.
    state: AtomicU64,
    has: [AtomicU64; SOURCES],
    /// The offset that the replicas in sync had when the last era ended.
    settled: AtomicU64,
    /// See [`Gate::set_floor`].
    floor: AtomicU64,
    /// Bits of the sources of which nobody knows when they will have more: the disk fails, or there are too few replicas.
    stuck: AtomicU8,
    /// See [`Gate::set_strict_reads`].
    has_strict_reads: AtomicBool,
    /// One for each thread that serves connections: to open the gate costs one wake for each of them, whatever the number
    /// of clients that wait. The thread wakes its own clients, for which it need not call the system.
    lanes: Vec<Lane>,
}

#[derive(Debug, Default)]
struct Lane {
    /// Who waits, and for which offset.
    waiting: Mutex<Vec<(u64, Arc<Client>)>>,
    /// Those who were let go last.
    round: Mutex<Round>,
    /// The thread looks at its sockets once more instead of going to sleep.
    lingers: AtomicBool,
    /// The highest offset that was asked for since [`Gate::take_asked`], and how often; 0: none.
    asked: AtomicU64,
    times: AtomicU32,
    /// Wakes the thread's task that lets clients go.
    waker: AtomicWaker,
}

impl Gate {
    /// A gate that nobody counts for. `lanes`: number of threads that may serve connections.
    pub fn new(lanes: usize) -> Self {
        Self {
            state: AtomicU64::new(0),
            has: Default::default(),
            settled: AtomicU64::new(u64::MAX),
            floor: AtomicU64::new(0),
            stuck: AtomicU8::new(0),
            has_strict_reads: AtomicBool::new(false),
            lanes: (0..lanes).map(|_| Lane::default()).collect(),
        }
    }

    /// Whether replies wait for this source.
    pub fn counts(&self, source: Source) -> bool {
        self.state.load(Ordering::Acquire) & bit(source) != 0
    }

    /// The number of the current era. It changes while every shard is locked.
    #[inline]
    pub fn era(&self) -> u64 {
        self.state.load(Ordering::Acquire) >> ERA
    }

    /// Whether a reply of a batch of commands leaves at once: no source counts, and the era in which the batch began goes on.
    #[inline]
    pub fn is_wide_open(&self, era: u64) -> bool {
        self.state.load(Ordering::Acquire) == era << ERA
    }

    /// What depends on no more than this offset may leave.
    pub fn open_to(&self) -> u64 {
        self.least(self.state.load(Ordering::Acquire))
    }

    /// The lowest offset that these sources have.
    fn least(&self, sources: u64) -> u64 {
        let counting = self
            .has
            .iter()
            .enumerate()
            .filter(|(i, _)| sources & (1 << i) != 0);
        let least = counting.map(|(_, has)| has.load(Ordering::Acquire)).min();
        least.unwrap_or(u64::MAX)
    }

    /// How far the gate is open for a client's replies of an era.
    pub fn open_for(&self, client: &Client, era: u64) -> Open {
        let state = self.state.load(Ordering::Acquire);
        let waits = !client.has_flag(flag::NO_REPLICATION_ACKS);
        if waits && state >> ERA != era {
            // Only the end of the last era is known.
            let is_last = state >> ERA == era + 1;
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

    /// How far the gate is open for replies of the current era. `waits`: they wait for replicas, too.
    fn open_now(&self, state: u64, waits: bool) -> Open {
        let sources = if waits {
            state
        } else {
            state & !bit(Source::InSyncReplicas)
        };
        let mut stuck = u64::from(self.stuck.load(Ordering::Acquire));
        if stuck != 0 && waits && self.has_strict_reads.load(Ordering::Acquire) {
            stuck &= !bit(Source::AppendOnlyFile);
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

    /// The offset that a reply depends on which tells of data that were logged up to `logged_to`.
    pub fn depends_on(&self, logged_to: u64) -> u64 {
        logged_to.max(self.floor.load(Ordering::Acquire))
    }

    /// Has every reply that tells of data depend on this offset at least. The log before it may come from another primary, or
    /// from a file, so no shard knows where its last write is.
    pub fn set_floor(&self, offset: u64) {
        self.floor.store(offset, Ordering::Release);
    }

    /// From now on a source counts; it has the log up to `offset`.
    pub fn turn_on(&self, source: Source, offset: u64) {
        self.has[source as usize].store(offset, Ordering::Release);
        self.state.fetch_or(bit(source), Ordering::AcqRel);
    }

    /// A source does not count any more.
    pub fn turn_off(&self, source: Source) {
        self.state.fetch_and(!bit(source), Ordering::AcqRel);
        self.stuck.fetch_and(!(bit(source) as u8), Ordering::AcqRel);
        self.wake();
    }

    /// A source has the log up to `offset`.
    pub fn advance(&self, source: Source, offset: u64) {
        if self.counts(source) {
            self.has[source as usize].fetch_max(offset, Ordering::AcqRel);
            self.wake();
        }
    }

    /// The role of this server changes: replies that still wait for replicas never leave, and their connections end. Every
    /// shard is locked.
    pub fn end_era(&self) {
        let state = self.state.load(Ordering::Acquire);
        let settled = self.least(state & bit(Source::InSyncReplicas));
        self.settled.store(settled, Ordering::Release);
        // In one step: what waits must not find the source off in its own era.
        let next = |state: u64| Some((state & !bit(Source::InSyncReplicas)) + (1 << ERA));
        let _always = self.state.fetch_update(Ordering::AcqRel, Ordering::Acquire, next);
        self.set_stuck_source(Source::InSyncReplicas, false);
        self.wake_all();
    }

    /// Ends the connections whose replies wait for replicas, as these may never have what the replies depend on.
    pub fn end_waiting(&self) {
        if self.counts(Source::InSyncReplicas) {
            let has = self.has[Source::InSyncReplicas as usize].load(Ordering::Acquire);
            let waits = |offset, client: &Client| offset > has && !client.has_flag(flag::NO_REPLICATION_ACKS);
            self.take(waits).iter().for_each(|client| client.kill());
        }
    }

    /// Has every client that waits look at the gate again, and ask again if it still has to wait.
    fn wake_all(&self) {
        for client in self.take(|_, _| true) {
            client.let_go_in.store(u32::MAX, Ordering::Relaxed);
            client.waker.wake();
        }
    }

    /// Takes clients from the lists by the offsets that they wait for.
    fn take(&self, which: impl Fn(u64, &Client) -> bool) -> Vec<Arc<Client>> {
        let mut taken = Vec::new();
        for lane in &self.lanes {
            let mut waiting = lane.waiting.lock();
            let matching = waiting.extract_if(.., |(offset, client)| which(*offset, client));
            taken.extend(matching.map(|(_, client)| client));
        }
        taken
    }

    /// The append-only file cannot be written for now. What was written waits; what only reads does not, and who waits
    /// with such a reply already is woken to see it.
    pub fn set_stuck(&self, stuck: bool) {
        self.set_stuck_source(Source::AppendOnlyFile, stuck);
    }

    /// The same for any source.
    pub fn set_stuck_source(&self, source: Source, stuck: bool) {
        let bit = bit(source) as u8;
        let before = match stuck {
            true => self.stuck.fetch_or(bit, Ordering::AcqRel),
            false => self.stuck.fetch_and(!bit, Ordering::AcqRel),
        };
        match (before & bit != 0, stuck) {
            // Replies that only read leave now. Those that stay in the lists tell of writes: see `end_waiting`.
            (false, true) if source == Source::InSyncReplicas => self.wake_all(),
            (false, true) | (true, false) => self.wake(),
            (false, false) | (true, true) => {}
        }
    }

    /// Makes reads wait for the append-only file even while it is stuck, so that no client sees a value that a restart takes
    /// away. Clients that have opted out of waiting for replicas are exempt.
    pub fn set_strict_reads(&self, is_strict: bool) {
        if self.has_strict_reads.swap(is_strict, Ordering::AcqRel) != is_strict {
            self.wake();
        }
    }

    /// See [`Self::set_stuck`].
    pub fn is_stuck(&self) -> bool {
        self.stuck.load(Ordering::Acquire) != 0
    }

    /// Has a client of a thread woken when the gate is open for `offset`, or is stuck; it asks once. False: so it is
    /// already.
    pub fn wait(&self, lane: usize, offset: u64, client: &Arc<Client>) -> bool {
        let lane = &self.lanes[lane];
        lane.waiting.lock().push((offset, Arc::clone(client)));
        let let_go_in = client.let_go_in.swap(0, Ordering::Relaxed);
        if let_go_in != 0 {
            lane.round.lock().came(let_go_in);
        }
        lane.asked.fetch_max(offset, Ordering::Relaxed);
        lane.times.fetch_add(1, Ordering::Relaxed);
        // What came in between is not told again: whoever opens looks at the list afterwards.
        let waits = !client.has_flag(flag::NO_REPLICATION_ACKS);
        let open = self.open_now(self.state.load(Ordering::Acquire), waits);
        open.wrote < offset && !self.is_stuck()
    }

    /// How often a thread's clients have asked since [`Self::take_asked`].
    pub fn times_asked(&self, lane: usize) -> u32 {
        self.lanes[lane].times.load(Ordering::Relaxed)
    }

    /// The highest offset that a thread's clients have asked for since this was called last.
    pub fn take_asked(&self, lane: usize) -> Option<u64> {
        let lane = &self.lanes[lane];
        lane.times.store(0, Ordering::Relaxed);
        match lane.asked.swap(0, Ordering::Relaxed) {
            0 => None,
            offset => Some(offset),
        }
    }

    /// Called when a thread is about to sleep: whether what its clients ask for can wait until more of them ask, `longest`
    /// after some were let go. The thread looks for them and comes again, soon.
    pub fn lingers(&self, lane: usize, longest: Duration) -> bool {
        let lane = &self.lanes[lane];
        if lane.times.load(Ordering::Relaxed) == 0 {
            return false;
        }
        let lingers = lane.round.lock().waits(Instant::now(), longest);
        if lingers {
            lane.lingers.store(true, Ordering::Relaxed);
            lane.waker.wake();
        }
        lingers
    }

    /// Number of replies that wait, one for each connection or a few more.
    pub fn waiting(&self) -> usize {
        self.lanes.iter().map(|lane| lane.waiting.lock().len()).sum()
    }

    /// Lets a thread's clients go, for as long as the thread lives. It is the thread's own task.
    pub async fn serve(&self, lane: usize) {
        std::future::poll_fn(|cx| {
            self.lanes[lane].waker.register(cx.waker());
            self.let_go(lane);
            if self.lanes[lane].lingers.swap(false, Ordering::Relaxed) {
                // The runtime looks for events before it runs this task again, and does not wait for any.
                let _pending = pin!(tokio::task::yield_now()).poll(cx);
            }
            Poll::Pending
        })
        .await
    }

    fn wake(&self) {
        for lane in &self.lanes {
            if !lane.waiting.lock().is_empty() {
                lane.waker.wake();
            }
        }
    }

    fn let_go(&self, lane: usize) {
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
                    client.let_go_in.store(number, Ordering::Relaxed);
                }
            }
            if self.is_stuck() {
                // They stay in the list: what they have written waits on.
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
    fn opens_as_far_as_the_slowest_who_counts() {
        let gate = Gate::new(2);
        assert!(gate.is_wide_open(0));
        assert_eq!(gate.open_to(), u64::MAX);
        gate.turn_on(Source::AppendOnlyFile, 10);
        gate.turn_on(Source::InSyncReplicas, 20);
        assert_eq!(gate.open_to(), 10);
        gate.advance(Source::AppendOnlyFile, 30);
        gate.advance(Source::AppendOnlyFile, 25);
        assert_eq!(gate.open_to(), 20);
        gate.turn_off(Source::InSyncReplicas);
        assert_eq!(gate.open_to(), 30);
        gate.advance(Source::InSyncReplicas, 5);
        gate.turn_off(Source::AppendOnlyFile);
        assert_eq!(gate.open_to(), u64::MAX);
    }

    #[test]
    fn who_waits_is_let_go_in_time_and_once() {
        let gate = Gate::new(2);
        gate.turn_on(Source::AppendOnlyFile, 0);
        let (a, b) = (client(1), client(2));
        assert!(gate.wait(0, 5, &a));
        assert!(gate.wait(0, 9, &b));
        assert!(gate.wait(1, 7, &a));
        assert_eq!(gate.waiting(), 3);
        gate.advance(Source::AppendOnlyFile, 5);
        gate.let_go(0);
        gate.let_go(1);
        assert_eq!(gate.waiting(), 2);
        assert!(!gate.wait(0, 5, &a), "it is open already");
        gate.set_stuck(true);
        gate.let_go(0);
        assert_eq!(gate.waiting(), 2, "who is woken to look stays in the list");
        assert!(!gate.wait(0, 9, &a), "a reply that only reads does not wait");
        gate.turn_off(Source::AppendOnlyFile);
        gate.let_go(0);
        assert_eq!(gate.waiting(), 1, "each thread lets go its own");
        gate.let_go(1);
        assert_eq!(gate.waiting(), 0);
    }

    #[test]
    fn a_client_that_opted_out_waits_for_the_disk_alone() {
        let gate = Gate::new(1);
        gate.turn_on(Source::AppendOnlyFile, 10);
        gate.turn_on(Source::InSyncReplicas, 5);
        let (waits, opted_out) = (client(1), client(2));
        opted_out.set_flag(flag::NO_REPLICATION_ACKS, true);
        assert_eq!(gate.open_for(&waits, 0).wrote, 5);
        assert_eq!(gate.open_for(&opted_out, 0).wrote, 10);
        assert!(gate.wait(0, 8, &waits));
        assert!(!gate.wait(0, 8, &opted_out));
        gate.let_go(0);
        assert_eq!(gate.waiting(), 1);
        gate.advance(Source::InSyncReplicas, 8);
        gate.let_go(0);
        assert_eq!(gate.waiting(), 0);
    }

    #[test]
    fn what_waits_when_the_role_changes_never_leaves() {
        let gate = Gate::new(1);
        gate.turn_on(Source::InSyncReplicas, 5);
        let waits = client(1);
        assert!(gate.wait(0, 9, &waits));
        gate.end_era();
        assert_eq!(gate.waiting(), 0, "it is woken to see that");
        let open = gate.open_for(&waits, 0);
        assert!(open.is_over);
        assert!(open.lets_through(5, true), "the replicas had it");
        assert!(!open.lets_through(6, false));
        assert!(!gate.is_wide_open(0) && gate.is_wide_open(1));
        assert_eq!(gate.open_for(&waits, 1), Open::WIDE);
        // Of an era before that nothing is known.
        gate.end_era();
        assert!(!gate.open_for(&waits, 0).lets_through(1, true));
    }

    #[test]
    fn without_enough_replicas_reads_go_on_and_writes_end() {
        let gate = Gate::new(1);
        gate.turn_on(Source::InSyncReplicas, 5);
        let (writes, reads) = (client(1), client(2));
        assert!(gate.wait(0, 9, &writes) && gate.wait(0, 9, &reads));
        gate.set_stuck_source(Source::InSyncReplicas, true);
        assert_eq!(gate.waiting(), 0, "both look again");
        assert!(gate.open_for(&reads, 0).lets_through(9, false));
        assert!(!gate.open_for(&writes, 0).lets_through(9, true));
        assert!(!gate.wait(0, 9, &writes));
        gate.end_waiting();
        assert!(writes.is_killed() && !reads.is_killed());
    }

    #[test]
    fn strict_reads_wait_for_a_stuck_file_unless_the_client_opted_out() {
        let gate = Gate::new(1);
        gate.turn_on(Source::AppendOnlyFile, 5);
        gate.set_stuck(true);
        gate.set_strict_reads(true);
        let reader = client(1);
        assert_eq!(gate.open_for(&reader, 0).read, 5);
        reader.set_flag(flag::NO_REPLICATION_ACKS, true);
        assert_eq!(gate.open_for(&reader, 0).read, u64::MAX);
    }

    #[test]
    fn data_of_before_are_told_once_the_replicas_have_them() {
        let gate = Gate::new(1);
        gate.set_floor(7);
        assert_eq!((gate.depends_on(0), gate.depends_on(9)), (7, 9));
    }

    #[test]
    fn a_lane_knows_what_it_was_asked_for() {
        let gate = Gate::new(2);
        gate.turn_on(Source::AppendOnlyFile, 0);
        assert_eq!(gate.take_asked(0), None);
        for offset in [5, 9, 7] {
            assert!(gate.wait(0, offset, &client(1)));
        }
        assert_eq!((gate.times_asked(0), gate.times_asked(1)), (3, 0));
        assert_eq!(gate.take_asked(0), Some(9));
        assert_eq!((gate.times_asked(0), gate.take_asked(0)), (0, None));
    }

    #[tokio::test]
    async fn a_lane_is_woken_once_for_all_and_misses_nothing() {
        let gate = Arc::new(Gate::new(1));
        gate.turn_on(Source::AppendOnlyFile, 0);
        let lane = tokio::spawn({
            let gate = Arc::clone(&gate);
            async move { gate.serve(0).await }
        });
        for offset in 1..=1000 {
            let waits = gate.wait(0, offset, &client(offset));
            assert!(waits);
            let opener = std::thread::spawn({
                let gate = Arc::clone(&gate);
                move || gate.advance(Source::AppendOnlyFile, offset)
            });
            while gate.waiting() > 0 {
                tokio::task::yield_now().await;
            }
            opener.join().unwrap();
        }
        lane.abort();
    }
}
