//! Decides where a command runs, from its declaration.
//!
//! Must not know: sessions, which node owns a slot.

use holdfast_cluster_state::NodeId;
use holdfast_cluster_state::state::View;
use holdfast_commands::SlotCursor;
use holdfast_commands::key_positions::{KeyRefs, find_keys};
use holdfast_commands::spec::{CommandGroup, Flags};
use holdfast_commands::spec::{Merge, Scope};
use holdfast_engine::observe::runs_script;
use holdfast_engine::registry::{CommandEntry, Run};
use holdfast_resp::Frame;
use holdfast_resp::parse_i64;
use holdfast_storage::slot::key_slot;

/// A command without keys runs on the owner of this slot. All clients so share one node for CLIENT LIST and PUBLISH.
pub(crate) const HOME_SLOT: u16 = 0;

/// Returns the owner of [`HOME_SLOT`].
pub(crate) fn home(view: &View) -> Option<NodeId> {
    Some(view.state.owner(HOME_SLOT)?.primary)
}

/// Returns the error for a request that has waited too long for a slot that is importing or migrating.
pub(crate) fn open_slot_error(slot: u16) -> String {
    format!("TRYAGAIN Slot {slot} is importing or migrating. If that lasts, see 'holdfast cluster status'")
}

/// Returns the primaries that may have keys. The first is the owner of [`HOME_SLOT`].
pub(crate) fn primaries(view: &View) -> impl Iterator<Item = NodeId> {
    let groups = view.groups_with_keys().iter();
    groups.filter_map(|id| Some(view.state.node_groups.get(id)?.primary))
}

/// Where a command runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Placement {
    /// On the node that the client is connected to.
    Entry,
    /// On the owner of its keys, or else of [`HOME_SLOT`].
    Owner,
    /// On the only primary.
    OnlyPrimary,
    /// On the owner of the slot in its cursor.
    Scan,
    /// On all primaries.
    Primaries(Merge),
    /// On all primaries, and on the replicas that are reachable.
    Nodes,
}

impl Placement {
    /// Returns the placement of a command, from its [`Scope`].
    #[inline]
    pub(crate) fn of(entry: &CommandEntry, frame: &Frame<'_>) -> Self {
        if entry.is_any(Flags::SETS_CONNECTION | Flags::NOT_FORWARDED | Flags::PREFIX)
            || entry.spec.group == CommandGroup::Cluster
        {
            return Self::Entry;
        }
        match entry.spec.scope {
            Scope::Implied | Scope::AnyPrimary => Self::Owner,
            Scope::Primaries(Merge::Newest(default)) => {
                let count = frame
                    .get(2)
                    .and_then(parse_i64)
                    .map(|count| usize::try_from(count).unwrap_or(usize::MAX));
                Self::Primaries(Merge::Newest(count.unwrap_or(default)))
            }
            Scope::Primaries(merge) => Self::Primaries(merge),
            Scope::Nodes => Self::Nodes,
            Scope::Cursor => Self::Scan,
            Scope::OneNode => Self::OnlyPrimary,
            Scope::KeyAfter(words) if key_after(words, frame).is_some() => Self::Owner,
            Scope::KeyAfter(_) => Self::Primaries(Merge::Same),
        }
    }
}

fn key_after<'f>(words: &[&str], frame: &Frame<'f>) -> Option<&'f [u8]> {
    let given = frame.get(1)?;
    let has_key = words
        .iter()
        .any(|word| given.eq_ignore_ascii_case(word.as_bytes()));
    has_key.then(|| frame.get(2))?
}

/// Returns the slot of a command's first key or of its cursor. The owner checks the other keys.
pub(crate) fn first_slot(entry: &CommandEntry, frame: &Frame<'_>) -> Option<u16> {
    match entry.spec.scope {
        Scope::Cursor => {
            // The cursor follows the name, which has two words for a subcommand.
            let cursor = frame.get(entry.spec.name.split('|').count());
            return cursor.map(|cursor| SlotCursor::parse(cursor).slot);
        }
        Scope::KeyAfter(words) => return key_after(words, frame).map(key_slot),
        Scope::Implied => {}
        Scope::AnyPrimary | Scope::Primaries(_) | Scope::Nodes | Scope::OneNode => return None,
    }
    let mut keys = KeyRefs::new();
    // The command's handler reports malformed arguments.
    let _malformed = find_keys(entry.spec, frame, &mut keys);
    keys.first().map(|key| key_slot(frame.arg(key.index as usize)))
}

/// Returns the source of the script that a command adds to the cache.
pub(crate) fn script_source<'f>(entry: &CommandEntry, frame: &Frame<'f>) -> Option<&'f [u8]> {
    if entry.spec.name == "script|load" {
        return frame.get(2);
    }
    let has_source = runs_script(entry) && !entry.is_any(Flags::CALLS_DIGEST | Flags::CALLS_FUNCTION);
    has_source.then(|| frame.get(1))?
}

/// Returns `true` if a request may be sent again after its guest was lost. It must then either be harmless, or get a
/// receipt when it has an effect. A message may be published twice.
pub(crate) fn is_repeatable(entry: &CommandEntry) -> bool {
    matches!(entry.run, Run::Data(_))
        || runs_script(entry)
        || !entry.is_any(Flags::WRITE | Flags::ADMIN | Flags::CLUSTER_WIDE)
}
