//! Lets a read take effect at an earlier moment, if its keys have not changed since (ADR 0087).
//!
//! Must not know: how the moment reaches the reader, what happens to a read whose keys have changed.

use holdfast_cluster_transactions::Mode;
use holdfast_commands::split::key_names;
use holdfast_resp::Frame;
use holdfast_storage::keyspace::{Locked, next_version};

use super::holds::Turn;
use crate::Engine;
use crate::registry::CommandEntry;
use crate::worker::Worker;

/// A moment in the life of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadPoint {
    /// See [`next_version`].
    version: u64,
    unix_ms: i64,
    /// The index of the cluster view. Under another view, a key may have changed on another node.
    view_index: u64,
}

impl ReadPoint {
    /// Returns the present moment.
    pub fn now(engine: &Engine) -> Self {
        Self {
            version: next_version(),
            unix_ms: engine.now_ms(),
            view_index: engine
                .routing
                .get()
                .map_or(0, |routing| routing.view().state.index),
        }
    }

    /// Returns the form in which other nodes keep the point.
    pub fn to_numbers(self) -> [u64; 3] {
        [self.version, self.unix_ms.cast_unsigned(), self.view_index]
    }

    /// Reverses [`Self::to_numbers`]. All zeros give a point since which every key has changed.
    pub fn from_numbers([version, unix_ms, view_index]: [u64; 3]) -> Self {
        Self {
            version,
            unix_ms: unix_ms.cast_signed(),
            view_index,
        }
    }

    /// Returns `true` if the keys of `commands` have been the same since this point, and no transaction is changing them.
    #[inline(never)]
    pub(crate) fn is_current_for<'f>(
        self,
        w: &mut Worker,
        db: u32,
        commands: impl IntoIterator<Item = (&'static CommandEntry, Frame<'f>)>,
        locked: &Locked<'_>,
    ) -> bool {
        let view_index = w.router.as_mut().map(|router| router.view().state.index);
        let transactions = &w.engine.transactions;
        let is_current = |key: &[u8]| {
            !locked.may_have_changed_since(key, self.version)
                && !locked.has_expired_between(db, key, self.unix_ms, w.now_ms)
                && (!transactions.has_holds() || transactions.allows_key(Turn::Last, key, Mode::Shared))
        };
        let mut commands = commands.into_iter();
        commands.all(|(entry, frame)| key_names(entry.spec, &frame).all(is_current))
            && view_index == Some(self.view_index)
    }
}
