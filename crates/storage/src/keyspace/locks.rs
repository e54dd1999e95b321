//! Shard locking: waiting, backing off, and access to locked shards.
//!
//! The lock order is documented in [`super`].
//!
//! Must not know: what is in a shard, commands.

mod narrow;

pub(super) use narrow::Remainder;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::MutexGuard;
use smallvec::SmallVec;

use super::contention::lock_for;
use super::{Keyspace, Shard};

/// Interval at which a thread waiting for a lock rechecks whether it should give up.
const GIVE_UP_CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// Maximum number of times that a thread backs off while locking shards. A thread backs off when it needs a shard that
/// a slow command has locked: it releases its other shards and retries. Without a limit, the thread could starve.
const MAX_BACKOFFS: usize = 4;

/// Number of threads that may wait for slow commands before [`Keyspace::is_congested`] returns `true`.
const MAX_STALLED_THREADS: u64 = 2;

/// Counts the calling thread in `Keyspace::stalled_threads` until it is dropped.
struct StallGuard<'k>(&'k Keyspace);

impl Drop for StallGuard<'_> {
    fn drop(&mut self) {
        if self.0.stalled_threads.fetch_sub(1, Ordering::Relaxed) == MAX_STALLED_THREADS {
            self.0.slow_commands.notify();
        }
    }
}

/// The reason a lock wait was abandoned.
enum GaveUp {
    /// The caller set its `give_up` flag.
    Asked,
    /// A slow command holds this shard. The waiting thread must release the shards that it has already locked, so that
    /// other clients can use them in the meantime.
    SlowHolder(usize),
}

/// Shards to be locked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShardSet {
    /// The listed shards, sorted and without duplicates.
    Some(SmallVec<[u16; 16]>),
    /// All shards.
    All,
}

impl ShardSet {
    /// Returns an empty set.
    pub fn none() -> Self {
        Self::Some(SmallVec::new())
    }

    /// Returns the set of these shards, which may come in any order and may repeat.
    #[inline]
    pub fn of(shards: impl Iterator<Item = u16>) -> Self {
        let mut shards: SmallVec<_> = shards.collect();
        shards.sort_unstable();
        shards.dedup();
        Self::Some(shards)
    }

    /// Adds a shard, keeping the set sorted.
    pub fn add(&mut self, shard: u16) {
        match self {
            Self::All => {}
            Self::Some(v) => {
                if let Err(at) = v.binary_search(&shard) {
                    v.insert(at, shard);
                }
            }
        }
    }
}

/// A set of locked shards. The accessors panic if the caller asks for a shard that is not in the set.
#[derive(Debug)]
pub struct Locked<'k> {
    keyspace: &'k Keyspace,
    guards: Guards<'k>,
    /// True if [`Locked::narrow`] has restricted the locks to specific keys.
    is_narrowed: bool,
}

#[derive(Debug)]
enum Guards<'k> {
    One(u16, MutexGuard<'k, Shard>),
    Some(Vec<(u16, MutexGuard<'k, Shard>)>),
    All(Vec<MutexGuard<'k, Shard>>),
}

impl Keyspace {
    /// Returns `true` if several threads are waiting for slow commands. A command that visits every shard should then be
    /// retried later, because it would occupy one more of the threads that serve other clients (ADR 0038).
    pub fn is_congested(&self) -> bool {
        self.stalled_threads.load(Ordering::Relaxed) >= MAX_STALLED_THREADS
    }

    /// Locks one shard, or returns `None` if it is already locked.
    #[inline]
    pub fn try_lock_one(&self, shard: u16) -> Option<Locked<'_>> {
        let guard = self.shards[shard as usize].0.try_lock()?;
        Some(Locked {
            keyspace: self,
            is_narrowed: false,
            guards: Guards::One(shard, guard),
        })
    }

    /// Locks one shard.
    #[inline]
    pub fn lock_one(&self, shard: u16) -> Locked<'_> {
        Locked {
            keyspace: self,
            is_narrowed: false,
            guards: Guards::One(shard, self.guard(shard as usize)),
        }
    }

    /// Locks one shard for a step of background work. A thread that has waited for the previous step goes first.
    pub fn lock_for_step(&self, shard: u16) -> Locked<'_> {
        self.let_waiters_pass(shard);
        self.lock_one(shard)
    }

    /// Sleeps while the shard is free and a thread that has waited for it is about to take it.
    pub fn let_waiters_pass(&self, shard: u16) {
        self.parked[usize::from(shard)].let_pass(&self.shards[usize::from(shard)].0);
    }

    /// Locks several shards, in ascending order.
    pub fn lock(&self, set: &ShardSet) -> Locked<'_> {
        self.lock_while(set, None).expect("this wait is never cancelled")
    }

    /// Locks several shards in ascending order. Returns `None` if `give_up` is set while waiting.
    pub fn lock_unless(&self, set: &ShardSet, give_up: &AtomicBool) -> Option<Locked<'_>> {
        self.lock_or_give_up(set, &|| give_up.load(Ordering::Acquire))
    }

    /// Locks several shards in ascending order. Returns `None` if `give_up` returns `true` while waiting.
    #[inline]
    pub fn lock_or_give_up(&self, set: &ShardSet, give_up: &dyn Fn() -> bool) -> Option<Locked<'_>> {
        self.lock_while(set, Some(give_up))
    }

    /// Locks one shard like [`Keyspace::lock_one`]. Returns `None` if `give_up` is set while waiting.
    #[inline]
    pub fn lock_one_unless(&self, shard: u16, give_up: &AtomicBool) -> Option<Locked<'_>> {
        let guard = match self.shards[shard as usize].0.try_lock() {
            Some(guard) => guard,
            None => self
                .wait(shard as usize, false, Some(&|| give_up.load(Ordering::Acquire)))
                .ok()?,
        };
        Some(Locked {
            keyspace: self,
            is_narrowed: false,
            guards: Guards::One(shard, guard),
        })
    }

    fn lock_while(&self, set: &ShardSet, give_up: Option<&dyn Fn() -> bool>) -> Option<Locked<'_>> {
        let mut backoffs = 0;
        loop {
            let may_back_off = backoffs < MAX_BACKOFFS;
            let taken = match set {
                ShardSet::All => (0..self.shards.len())
                    .map(|i| self.guard_unless(i, i > 0 && may_back_off, give_up))
                    .collect::<Result<Vec<_>, GaveUp>>()
                    .map(Guards::All),
                ShardSet::Some(v) => match v.as_slice() {
                    [one] => self
                        .guard_unless(*one as usize, false, give_up)
                        .map(|g| Guards::One(*one, g)),
                    several => {
                        debug_assert!(several.is_sorted());
                        let guards = several.iter().enumerate();
                        guards
                            .map(|(i, &s)| {
                                Ok((s, self.guard_unless(s as usize, i > 0 && may_back_off, give_up)?))
                            })
                            .collect::<Result<Vec<_>, GaveUp>>()
                            .map(Guards::Some)
                    }
                },
            };
            match taken {
                Ok(guards) => {
                    return Some(Locked {
                        keyspace: self,
                        is_narrowed: false,
                        guards,
                    });
                }
                Err(GaveUp::Asked) => return None,
                Err(GaveUp::SlowHolder(shard)) => {
                    backoffs += 1;
                    drop(self.wait(shard, false, give_up).ok()?);
                }
            }
        }
    }

    #[inline]
    fn guard_unless(
        &self,
        shard: usize,
        may_back_off: bool,
        give_up: Option<&dyn Fn() -> bool>,
    ) -> Result<MutexGuard<'_, Shard>, GaveUp> {
        match self.shards[shard].0.try_lock() {
            Some(guard) => Ok(guard),
            None => self.wait(shard, may_back_off, give_up),
        }
    }

    #[cold]
    fn wait(
        &self,
        shard: usize,
        may_back_off: bool,
        give_up: Option<&dyn Fn() -> bool>,
    ) -> Result<MutexGuard<'_, Shard>, GaveUp> {
        self.contended.0.fetch_add(1, Ordering::Relaxed);
        let mut stall = None;
        loop {
            if let Some(guard) = self.wait_briefly(shard) {
                return Ok(guard);
            }
            stall.get_or_insert_with(|| self.note_stall());
            if give_up.is_some_and(|give_up| give_up()) {
                return Err(GaveUp::Asked);
            }
            if may_back_off && self.narrowing(shard as u16).is_some() {
                return Err(GaveUp::SlowHolder(shard));
            }
        }
    }

    #[inline]
    fn guard(&self, shard: usize) -> MutexGuard<'_, Shard> {
        let guard = self.shards[shard].0.try_lock();
        guard.unwrap_or_else(|| self.wait_without_limit(shard))
    }

    #[cold]
    fn wait_without_limit(&self, shard: usize) -> MutexGuard<'_, Shard> {
        self.contended.0.fetch_add(1, Ordering::Relaxed);
        self.wait_briefly(shard).unwrap_or_else(|| {
            let _stall = self.note_stall();
            self.parked[shard].during(|| self.shards[shard].0.lock())
        })
    }

    fn wait_briefly(&self, shard: usize) -> Option<MutexGuard<'_, Shard>> {
        lock_for(
            &self.shards[shard].0,
            shard as u16,
            &self.parked[shard],
            GIVE_UP_CHECK_INTERVAL,
        )
    }

    fn note_stall(&self) -> StallGuard<'_> {
        self.stalled_threads.fetch_add(1, Ordering::Relaxed);
        StallGuard(self)
    }
}

impl<'k> Locked<'k> {
    /// Returns the keyspace that the shards belong to.
    #[inline]
    pub fn keyspace(&self) -> &'k Keyspace {
        self.keyspace
    }

    /// Returns `true` if the shard is among the locked ones.
    pub fn holds(&self, shard: u16) -> bool {
        match &self.guards {
            Guards::One(s, _) => *s == shard,
            Guards::Some(v) => v.binary_search_by_key(&shard, |(s, _)| *s).is_ok(),
            Guards::All(_) => true,
        }
    }

    /// Returns `true` if the shard is locked, and no slow command has taken keys out of it.
    pub fn holds_whole(&self, shard: u16) -> bool {
        self.holds(shard) && self.shard_ref(shard).reserved.is_empty()
    }

    /// Unlocks the shards, and locks them again together with `more`. Returns `false`, with nothing locked, if `give_up`
    /// is set while waiting.
    pub fn relock_with(&mut self, more: &[u16], give_up: &AtomicBool) -> bool {
        let mut shards = self.held();
        more.iter().for_each(|shard| shards.add(*shard));
        self.rejoin();
        self.guards = Guards::Some(Vec::new());
        let relocked = self.keyspace.lock_unless(&shards, give_up);
        relocked.map(|relocked| *self = relocked).is_some()
    }

    /// Returns the set of locked shards, so that they can be locked again later.
    pub fn held(&self) -> ShardSet {
        match &self.guards {
            Guards::One(shard, _) => ShardSet::Some(SmallVec::from_slice(&[*shard])),
            Guards::Some(guards) => ShardSet::Some(guards.iter().map(|(shard, _)| *shard).collect()),
            Guards::All(_) => ShardSet::All,
        }
    }

    /// Returns `true` if every shard is locked.
    pub fn holds_all(&self) -> bool {
        matches!(self.guards, Guards::All(_))
    }

    /// Returns a mutable reference to a locked shard.
    ///
    /// # Panics
    /// Panics if the shard is not locked, which means that the command did not declare the key.
    #[inline(always)]
    pub fn shard(&mut self, shard: u16) -> &mut Shard {
        match &mut self.guards {
            Guards::One(s, g) if *s == shard => g,
            Guards::Some(v) => {
                let at = position_of(v, shard);
                &mut v[at].1
            }
            Guards::All(v) => &mut v[shard as usize],
            Guards::One(..) => undeclared(),
        }
    }

    /// Returns a shared reference to a locked shard.
    ///
    /// # Panics
    /// Panics if the shard is not locked, like [`Locked::shard`].
    pub fn shard_ref(&self, shard: u16) -> &Shard {
        match &self.guards {
            Guards::One(s, g) if *s == shard => g,
            Guards::Some(v) => &v[position_of(v, shard)].1,
            Guards::All(v) => &v[shard as usize],
            Guards::One(..) => undeclared(),
        }
    }

    /// Releases the currently locked shard and locks `shard` instead. Does nothing if `shard` is already locked, or if
    /// more than one shard is locked.
    pub fn switch_shard(&mut self, shard: u16) {
        if self.holds(shard) {
            return;
        }
        if let Guards::One(..) = self.guards {
            self.guards = Guards::Some(Vec::new()); // release the old lock before taking another
            self.guards = Guards::One(shard, self.keyspace.guard(shard as usize));
        }
    }

    /// Runs `work`. If `self` locks a single shard, that shard is unlocked until `work` returns. If `self` locks
    /// several shards, they stay locked.
    pub fn unlocked(&mut self, work: impl FnOnce()) {
        match &mut self.guards {
            Guards::One(_, guard) => MutexGuard::unlocked(guard, work),
            Guards::Some(_) | Guards::All(_) => work(),
        }
    }

    /// Records that a change to the locked shards has been logged and that the log now ends at `offset`.
    #[inline]
    pub fn note_logged(&mut self, offset: u64) {
        match &mut self.guards {
            Guards::One(_, shard) => shard.logged_to = offset,
            Guards::Some(_) | Guards::All(_) => self.each().for_each(|(_, shard)| shard.logged_to = offset),
        }
    }

    /// Returns the log offset just past the latest change to any locked shard, or 0 if no change has been logged. See
    /// [`Self::note_logged`].
    #[inline]
    pub fn logged_to(&self) -> u64 {
        match &self.guards {
            Guards::One(_, shard) => shard.logged_to,
            Guards::Some(shards) => shards.iter().map(|(_, shard)| shard.logged_to).max().unwrap_or(0),
            Guards::All(shards) => shards.iter().map(|shard| shard.logged_to).max().unwrap_or(0),
        }
    }

    /// Iterates over the locked shards.
    pub fn each(&mut self) -> impl Iterator<Item = (u16, &mut Shard)> {
        let (one, some, all) = match &mut self.guards {
            Guards::One(s, g) => (Some((*s, &mut **g)), [].iter_mut(), [].iter_mut()),
            Guards::Some(v) => (None, v.iter_mut(), [].iter_mut()),
            Guards::All(v) => (None, [].iter_mut(), v.iter_mut()),
        };
        one.into_iter()
            .chain(some.map(|(s, g)| (*s, &mut **g)))
            .chain(all.enumerate().map(|(i, g)| (i as u16, &mut **g)))
    }
}

#[inline(never)]
fn position_of(guards: &[(u16, MutexGuard<'_, Shard>)], shard: u16) -> usize {
    /// Up to this many guards, a linear search is faster than a binary search.
    const MAX_LINEAR_GUARDS: usize = 24;
    let found = match guards.len() {
        ..=MAX_LINEAR_GUARDS => guards.iter().position(|(s, _)| *s == shard),
        _ => guards.binary_search_by_key(&shard, |(s, _)| *s).ok(),
    };
    found.unwrap_or_else(|| undeclared())
}

#[cold]
fn undeclared() -> ! {
    panic!("a command touched a key whose shard it did not lock: its key specs are incomplete")
}
