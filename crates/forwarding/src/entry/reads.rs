//! Finds the requests that can run as optimistic reads, and splits those whose keys have several owners (ADR 0087).
//!
//! Must not know: the queue, when a read is valid.

use std::collections::BTreeMap;

use holdfast_cluster_state::state::View;
use holdfast_commands::key_positions::{key_positions, needs_all_stripes};
use holdfast_commands::spec::{Flags, Merge, Split};
use holdfast_commands::split::{key_names, with_keys};
use holdfast_engine::registry::{CommandEntry, KeyPlan, Run};
use holdfast_engine::session::{Multi, Session};
use holdfast_resp::Frame;
use holdfast_storage::slot::key_slot;

use super::queue::{Combine, Destination, Request};
use crate::wire;

/// A request is not split if its parts would be larger than this together, in bytes.
const MAX_SPLIT_BYTES: usize = 1 << 20;
/// A command with more arguments is not split.
const MAX_SPLIT_ARGUMENTS: usize = 16 << 10;

/// How a request can run as an optimistic read.
pub(super) enum OptimisticRead {
    /// All keys have one owner.
    Whole,
    /// Each owner gets one of these requests.
    Split(Vec<Request>, Combine),
}

/// The keys or commands that one owner gets.
struct OwnerShare {
    /// The slot of the first one.
    slot: u16,
    indexes: Vec<usize>,
}

/// Returns `true` if a command, or the transaction that it ends, only reads keys that it names.
pub(super) fn is_candidate(session: &Session, entry: &CommandEntry, frame: &Frame<'_>, view: &View) -> bool {
    // An invalidation could overtake the reply, or concern one that is discarded.
    if view.has_one_owner() || session.tracks {
        return false;
    }
    match &session.multi {
        Some(multi) => {
            session.watching.slot.is_none()
                && queued(multi).all(|(entry, frame)| only_reads_its_keys(entry, &frame))
        }
        None => only_reads_its_keys(entry, frame),
    }
}

/// Plans an admitted command or EXEC. Returns `None` if it cannot be an optimistic read.
pub(super) fn plan(
    session: &Session,
    entry: &CommandEntry,
    frame: &Frame<'_>,
    view: &View,
) -> Option<OptimisticRead> {
    if !is_candidate(session, entry, frame, view) {
        return None;
    }
    match &session.multi {
        Some(multi) => plan_transaction(multi, frame, view),
        None if matches!(entry.keys, KeyPlan::One(_)) => Some(OptimisticRead::Whole),
        None => plan_command(entry, frame, view),
    }
}

fn only_reads_its_keys(entry: &CommandEntry, frame: &Frame<'_>) -> bool {
    matches!(entry.run, Run::Data(_))
        && entry.is(Flags::READONLY)
        && !entry.may_replicate()
        && !entry.is(Flags::BLOCKING)
        && !entry.spec.keys.is_empty()
        && !entry.may_use_links
        && !needs_all_stripes(entry.spec, frame)
        // A repeated OBJECT IDLETIME would see the access by a later read whose reply was discarded.
        && !entry.spec.name.starts_with("object|")
}

fn plan_command(entry: &CommandEntry, frame: &Frame<'_>, view: &View) -> Option<OptimisticRead> {
    if frame.len() > MAX_SPLIT_ARGUMENTS {
        return None;
    }
    let keys = key_positions(entry.spec, frame).ok()?;
    let shares = by_owner(
        keys.iter().map(|key| key_slot(frame.arg(key.index as usize))),
        view,
    );
    if shares.len() <= 1 {
        return Some(OptimisticRead::Whole);
    }
    // Each part repeats the arguments that are not keys.
    let bytes: usize = frame.iter().map(<[u8]>::len).sum();
    let key_bytes: usize = keys.iter().map(|key| frame.arg(key.index as usize).len()).sum();
    if !matches!(entry.spec.split, Split::Sum | Split::PerKey)
        || key_bytes + shares.len() * (bytes - key_bytes) > MAX_SPLIT_BYTES
    {
        return None;
    }
    let part = |share: &OwnerShare| share.request(with_keys(entry.spec, frame, &keys, &share.indexes), 0);
    let parts = shares.iter().map(part).collect();
    let combine = match entry.spec.split == Split::Sum {
        true => Combine::Merge(Merge::Sum),
        false => interleave(shares),
    };
    Some(OptimisticRead::Split(parts, combine))
}

/// Gives each owner a transaction with its commands. Returns `None` if one command has several owners.
fn plan_transaction(multi: &Multi, exec: &Frame<'_>, view: &View) -> Option<OptimisticRead> {
    if multi.memory > MAX_SPLIT_BYTES {
        return None;
    }
    let (mut frames, mut slots) = (Vec::new(), Vec::new());
    for (entry, frame) in queued(multi) {
        let mut own_slots = key_names(entry.spec, &frame).map(key_slot);
        let slot = own_slots.next()?;
        if own_slots.any(|other| owner_number(other, view) != owner_number(slot, view)) {
            return None;
        }
        frames.push(frame);
        slots.push(slot);
    }
    let shares = by_owner(slots.into_iter(), view);
    if shares.len() <= 1 {
        return Some(OptimisticRead::Whole);
    }
    let part = |share: &OwnerShare| {
        let mut commands = Vec::new();
        for frame in share.indexes.iter().map(|at| &frames[*at]).chain([exec]) {
            wire::write_command(&mut commands, frame);
        }
        share.request(commands, share.indexes.len())
    };
    Some(OptimisticRead::Split(
        shares.iter().map(part).collect(),
        interleave(shares),
    ))
}

fn queued(multi: &Multi) -> impl Iterator<Item = (&'static CommandEntry, Frame<'_>)> {
    multi
        .queue
        .iter()
        .filter_map(|(entry, owned)| Some((*entry, owned.frame()?)))
}

fn by_owner(slots: impl Iterator<Item = u16>, view: &View) -> Vec<OwnerShare> {
    let mut shares = BTreeMap::new();
    for (at, slot) in slots.enumerate() {
        let indexes = Vec::new();
        let share = shares
            .entry(owner_number(slot, view))
            .or_insert(OwnerShare { slot, indexes });
        share.indexes.push(at);
    }
    shares.into_values().collect()
}

fn owner_number(slot: u16, view: &View) -> Option<u16> {
    view.state.owners().get(usize::from(slot)).copied()
}

fn interleave(shares: Vec<OwnerShare>) -> Combine {
    Combine::Interleave(shares.into_iter().map(|share| share.indexes).collect())
}

impl OwnerShare {
    fn request(&self, command: Vec<u8>, queued: usize) -> Request {
        Request {
            command,
            queued,
            destination: Destination::Slot(self.slot),
            is_repeatable: true,
            ..Request::default()
        }
    }
}
