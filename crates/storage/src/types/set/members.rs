//! The members of a set. They are stored in an intset if all are integers, in a listpack if they are few, and in a
//! packed table otherwise. This module handles limits and encodings, but not member expiry.
//!
//! Encodings follow Redis 7.2 (see `set-max-intset-entries`, `set-max-listpack-entries`, `set-max-listpack-value` and
//! OBJECT ENCODING). A set converts in only one direction: from intset to listpack to hashtable. An intset that
//! outgrows its limit converts directly to a hashtable. Removing members never changes the encoding.

use rand::{Rng, RngExt};

use super::SetLimits;
use crate::encoding::integer::{MAX_INTEGER_TEXT_BYTES, parse_canonical};
use crate::encoding::intset::{self, Intset};
use crate::encoding::listpack::{self, Item, Listpack};
use crate::encoding::packed_table::{self, SetTable};
use crate::encoding::prefetch::PrefetchStage;
use crate::encoding::relocate::{Defragment, Relocator};
use crate::encoding::sample::select;
use crate::encoding::size_class::round_up;
use crate::encoding::tagged::{OneOf3, Tagged3};
use crate::types::expiring::Elements;

/// Maximum listpack overhead per entry, in bytes.
const LISTPACK_ENTRY_OVERHEAD_BYTES: usize = 14;

/// A set of byte strings. The handle is 8 bytes.
#[derive(Clone)]
#[repr(transparent)]
pub struct SetMembers(Tagged3<Intset, Listpack, Box<SetTable>>);

impl Default for SetMembers {
    fn default() -> Self {
        Self::new()
    }
}

impl std::fmt::Debug for SetMembers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SetMembers")
            .field("encoding", &self.encoding())
            .field("len", &self.len())
            .finish()
    }
}

impl SetMembers {
    /// Creates an empty set; the first member decides its encoding.
    pub fn new() -> Self {
        SetMembers::wrap_intset(Intset::new())
    }

    /// Creates a set from an intset. Uses a table instead if the intset exceeds the entry limit.
    pub fn from_intset(ints: Intset, limits: &SetLimits) -> Self {
        let mut set = SetMembers::wrap_intset(ints);
        set.convert_oversized_intset(limits);
        set
    }

    /// Creates a set from a listpack. Uses a table instead if the listpack exceeds the entry limit. Returns `None` if
    /// the listpack contains duplicates.
    pub fn from_listpack(pack: Listpack, limits: &SetLimits) -> Option<Self> {
        let mut table = SetTable::new();
        for item in pack.iter() {
            if !item.with_bytes(|member| table.insert(member, b"")) {
                return None;
            }
        }
        let packed = table.len() <= limits.max_listpack_entries;
        Some(if packed {
            SetMembers::of_listpack(pack)
        } else {
            SetMembers::from_table(table)
        })
    }

    /// Switches to an encoding that can hold `additions` members, before they are added. `first` is the first of these
    /// members. As in Redis 7.2, `additions` includes duplicates, so the encoding may be larger than needed.
    pub fn expect(&mut self, first: &[u8], additions: usize, limits: &SetLimits) {
        match self.0.as_ref() {
            OneOf3::A(ints) if ints.is_empty() => {
                let ints = parse_canonical(first).is_some() && additions <= limits.intset_entries();
                if !ints && additions <= limits.max_listpack_entries {
                    *self = SetMembers::of_listpack(Listpack::new());
                } else if !ints {
                    *self = SetMembers::from_table(SetTable::new());
                }
            }
            OneOf3::A(_) if additions > limits.intset_entries() => {
                self.convert_to_table();
            }
            OneOf3::B(_) if additions > limits.max_listpack_entries => {
                self.convert_to_table();
            }
            OneOf3::A(_) | OneOf3::B(_) | OneOf3::C(_) => {}
        }
    }

    /// Adds a member. Returns `true` if it is new.
    pub fn insert(&mut self, member: &[u8], limits: &SetLimits) -> bool {
        match self.0.as_mut() {
            OneOf3::A(ints) => match parse_canonical(member) {
                Some(int) => {
                    let new = ints.insert(int);
                    if new {
                        self.convert_oversized_intset(limits);
                    }
                    return new;
                }
                None if ints.len() < limits.max_listpack_entries
                    && member.len().max(longest_text(ints)) <= limits.max_listpack_value
                    && has_room(
                        &Listpack::new(),
                        ints.len() * MAX_INTEGER_TEXT_BYTES + member.len(),
                    ) =>
                {
                    let mut pack = Listpack::new();
                    ints.iter().for_each(|int| pack.push_back_int(int));
                    pack.push_back(member);
                    *self = SetMembers::of_listpack(pack);
                    return true;
                }
                None => {}
            },
            OneOf3::B(pack) => {
                if pack.find_first(member, 0).is_some() {
                    return false;
                }
                if pack.len() < limits.max_listpack_entries
                    && member.len() <= limits.max_listpack_value
                    && has_room(pack, member.len())
                {
                    pack.push_back(member);
                    return true;
                }
            }
            OneOf3::C(table) => return table.insert(member, b""),
        }
        self.convert_to_table().insert(member, b"")
    }

    /// Returns `true` if the set contains `member`. Takes an `Item`, so that members of another set can be checked
    /// directly.
    pub fn contains_item(&self, member: &Item<'_>) -> bool {
        match (self.0.as_ref(), member) {
            (OneOf3::A(ints), Item::Int(int)) => ints.contains(*int),
            (OneOf3::A(_) | OneOf3::B(_) | OneOf3::C(_), _) => {
                member.with_bytes(|bytes| self.contains(bytes))
            }
        }
    }

    /// Iterates over the members: ascending for an intset, in insertion order for a listpack, and in arbitrary order
    /// for a table.
    pub fn iter(&self) -> SetMembersIter<'_> {
        SetMembersIter(match self.0.as_ref() {
            OneOf3::A(ints) => MemberSource::Intset(ints.iter()),
            OneOf3::B(pack) => MemberSource::Listpack(pack.iter()),
            OneOf3::C(table) => MemberSource::Table(table.iter()),
        })
    }

    /// Returns a uniformly random member.
    pub fn random<R: Rng + ?Sized>(&self, rng: &mut R) -> Option<Item<'_>> {
        match self.0.as_ref() {
            OneOf3::A(ints) => ints.random(rng).map(Item::Int),
            OneOf3::B(pack) if pack.is_empty() => None,
            OneOf3::B(pack) => pack.get(rng.random_range(0..pack.len()) as i64),
            OneOf3::C(table) => table.random(rng).map(|(member, _)| Item::Bytes(member)),
        }
    }

    /// Returns a uniform sample of `count` distinct members, or all members if there are fewer. The result is not
    /// shuffled and may be in storage order.
    pub fn sample<R: Rng + ?Sized>(&self, count: usize, rng: &mut R) -> Vec<Item<'_>> {
        match self.0.as_ref() {
            OneOf3::A(_) | OneOf3::B(_) => select(self.iter(), self.len(), count, rng),
            OneOf3::C(table) => table
                .sample(count, rng)
                .into_iter()
                .map(|(member, _)| Item::Bytes(member))
                .collect(),
        }
    }

    /// Removes and returns a uniformly random member.
    pub fn pop_random<R: Rng + ?Sized>(&mut self, rng: &mut R) -> Option<Vec<u8>> {
        match self.0.as_mut() {
            OneOf3::A(ints) => {
                let int = ints.random(rng)?;
                ints.remove(int);
                Some(Item::Int(int).to_vec())
            }
            OneOf3::B(pack) if pack.is_empty() => None,
            OneOf3::B(pack) => {
                let position = pack.seek(rng.random_range(0..pack.len()) as i64)?;
                let member = pack.at(position).to_vec();
                pack.remove(position);
                Some(member)
            }
            OneOf3::C(table) => table.pop_random(rng, |(member, _)| member.to_vec()),
        }
    }

    /// Visits some members and returns the next cursor, or 0 at the end. Start with cursor 0; any number is valid.
    ///
    /// A table is scanned in whole buckets until at least `count` members have been visited. An intset or listpack is
    /// scanned in a single call. A member that is present for the whole scan is visited at least once, and possibly
    /// twice.
    pub fn scan(&self, cursor: u64, count: usize, mut visit: impl FnMut(Item<'_>)) -> u64 {
        match self.0.as_ref() {
            OneOf3::A(_) | OneOf3::B(_) => {
                self.iter().for_each(visit);
                0
            }
            OneOf3::C(table) => table.scan_some(cursor, count, |(member, _)| visit(Item::Bytes(member))),
        }
    }

    /// Prefetches the memory needed to look up `element`.
    #[inline]
    pub(crate) fn prefetch(&self, element: &[u8], stage: PrefetchStage) {
        match self.0.as_ref() {
            OneOf3::A(_) | OneOf3::B(_) => {}
            OneOf3::C(table) => table.prefetch(element, stage),
        }
    }

    /// Returns the underlying intset, or `None` if the set uses another encoding. RDB stores the intset's bytes
    /// verbatim.
    pub fn as_intset(&self) -> Option<&Intset> {
        match self.0.as_ref() {
            OneOf3::A(ints) => Some(ints),
            OneOf3::B(_) | OneOf3::C(_) => None,
        }
    }

    /// Returns the underlying listpack, or `None` if the set uses another encoding. RDB stores the listpack's bytes
    /// verbatim.
    pub fn as_listpack(&self) -> Option<&Listpack> {
        match self.0.as_ref() {
            OneOf3::B(pack) => Some(pack),
            OneOf3::A(_) | OneOf3::C(_) => None,
        }
    }

    /// Returns the underlying table, or `None` if the set uses another encoding.
    pub(super) fn as_table(&self) -> Option<&SetTable> {
        match self.0.as_ref() {
            OneOf3::C(table) => Some(table),
            OneOf3::A(_) | OneOf3::B(_) => None,
        }
    }

    pub(super) fn as_table_mut(&mut self) -> Option<&mut SetTable> {
        match self.0.as_mut() {
            OneOf3::C(table) => Some(table),
            OneOf3::A(_) | OneOf3::B(_) => None,
        }
    }

    fn wrap_intset(ints: Intset) -> Self {
        SetMembers(Tagged3::from_a(ints))
    }

    fn of_listpack(pack: Listpack) -> Self {
        SetMembers(Tagged3::from_b(pack))
    }

    fn from_table(table: SetTable) -> Self {
        SetMembers(Tagged3::from_c(Box::new(table)))
    }

    fn convert_oversized_intset(&mut self, limits: &SetLimits) {
        if self
            .as_intset()
            .is_some_and(|ints| ints.len() > limits.intset_entries())
        {
            self.convert_to_table();
        }
    }

    /// Converts to the table encoding if necessary and returns the table.
    fn convert_to_table(&mut self) -> &mut SetTable {
        if !matches!(self.0.as_ref(), OneOf3::C(_)) {
            let mut table = SetTable::new();
            for item in self.iter() {
                item.with_bytes(|member| table.insert(member, b""));
            }
            *self = SetMembers::from_table(table);
        }
        match self.0.as_mut() {
            OneOf3::C(table) => table,
            OneOf3::A(_) | OneOf3::B(_) => unreachable!("made a table above"),
        }
    }
}

impl Elements for SetMembers {
    fn contains(&self, member: &[u8]) -> bool {
        match self.0.as_ref() {
            OneOf3::A(ints) => parse_canonical(member).is_some_and(|int| ints.contains(int)),
            OneOf3::B(pack) => pack.find_first(member, 0).is_some(),
            OneOf3::C(table) => table.contains(member),
        }
    }

    fn remove(&mut self, member: &[u8]) -> bool {
        match self.0.as_mut() {
            OneOf3::A(ints) => parse_canonical(member).is_some_and(|int| ints.remove(int)),
            OneOf3::B(pack) => match pack.find_first(member, 0) {
                Some(position) => {
                    pack.remove(position);
                    true
                }
                None => false,
            },
            OneOf3::C(table) => table.remove(member),
        }
    }

    fn len(&self) -> usize {
        match self.0.as_ref() {
            OneOf3::A(ints) => ints.len(),
            OneOf3::B(pack) => pack.len(),
            OneOf3::C(table) => table.len(),
        }
    }

    fn is_empty(&self) -> bool {
        match self.0.as_ref() {
            OneOf3::A(ints) => ints.is_empty(),
            OneOf3::B(pack) => pack.is_empty(),
            OneOf3::C(table) => table.is_empty(),
        }
    }

    fn encoding(&self) -> &'static str {
        match self.0.as_ref() {
            OneOf3::A(_) => "intset",
            OneOf3::B(_) => "listpack",
            OneOf3::C(_) => "hashtable",
        }
    }

    fn memory_usage(&self) -> usize {
        match self.0.as_ref() {
            OneOf3::A(ints) => round_up(ints.total_bytes()),
            OneOf3::B(pack) => round_up(pack.total_bytes()),
            OneOf3::C(table) => size_of::<SetTable>() + table.heap_bytes(),
        }
    }

    fn free_effort(&self) -> usize {
        match self.0.as_ref() {
            OneOf3::A(_) | OneOf3::B(_) => 1,
            OneOf3::C(table) => table.allocations(),
        }
    }

    fn is_being_scanned(&self) -> bool {
        self.as_table().is_some_and(SetTable::is_being_scanned)
    }

    fn save_for_snapshot(&mut self, name: &[u8], at_ms: Option<i64>) {
        if let Some(table) = self.as_table_mut() {
            table.save_old_with_expiry(name, at_ms);
        }
    }
}

impl Defragment for SetMembers {
    fn defragment(&mut self, step: usize, relocator: &mut Relocator) -> bool {
        match self.0.as_mut() {
            OneOf3::A(ints) => ints.relocate(relocator),
            OneOf3::B(pack) => pack.relocate(relocator),
            OneOf3::C(table) => return table.defragment(step, relocator),
        }
        false
    }
}

fn has_room(pack: &Listpack, bytes: usize) -> bool {
    pack.has_room(bytes.saturating_add(LISTPACK_ENTRY_OVERHEAD_BYTES))
}

/// Returns the length of the longest member in decimal form. Only the smallest and largest members need to be checked.
fn longest_text(ints: &Intset) -> usize {
    let ends = [ints.get(0), ints.get(ints.len().wrapping_sub(1))];
    ends.into_iter()
        .flatten()
        .map(|int| Item::Int(int).byte_len())
        .max()
        .unwrap_or(0)
}

/// An iterator over a set's members.
#[derive(Clone)]
pub struct SetMembersIter<'a>(MemberSource<'a>);

#[derive(Clone)]
enum MemberSource<'a> {
    Intset(intset::IntsetIter<'a>),
    Listpack(listpack::ListpackIter<'a>),
    Table(packed_table::PackedTableIter<'a, false>),
}

impl<'a> Iterator for SetMembersIter<'a> {
    type Item = Item<'a>;

    fn next(&mut self) -> Option<Item<'a>> {
        match &mut self.0 {
            MemberSource::Intset(ints) => ints.next().map(Item::Int),
            MemberSource::Listpack(items) => items.next(),
            MemberSource::Table(entries) => entries.next().map(|(member, _)| Item::Bytes(member)),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        match &self.0 {
            MemberSource::Intset(ints) => ints.size_hint(),
            MemberSource::Listpack(items) => items.size_hint(),
            MemberSource::Table(entries) => entries.size_hint(),
        }
    }
}
