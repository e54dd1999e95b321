//! Changes to single elements of a collection. Each method does what the collection's method of the same name does, and
//! saves only the affected elements in the journal. Any other change goes through `DerefMut`, which saves everything.
//!
//! Must not know: commands, replies, the log.

use std::ops::Range;

use rand::Rng;

use super::journal::OldState;
use super::{Collection, Edit};
use crate::encoding::listpack::Item;
use crate::types::expiring::{Elements, Expiring};
use crate::types::hash::{Hash, HashLimits};
use crate::types::list::{List, ListEnd, ListLimits};
use crate::types::set::{Set, SetLimits};
use crate::types::zset::{InsertOutcome, Zset, ZsetLimits};

/// A trim that removes more elements saves the list's nodes instead.
const MAX_TRIMMED_ELEMENTS: usize = 64;

impl<T: Collection> Edit<'_, T> {
    /// Returns the collection for a change to one field or member.
    #[inline]
    fn element(&mut self, name: &[u8]) -> &mut T {
        if self.saves_parts() {
            self.save_part(OldState::element(self.value(), name));
        }
        self.unsaved()
    }

    /// Returns the collection for a change to its encoding only.
    fn encoding_only(&mut self) -> &mut T {
        self.saves_parts();
        self.unsaved()
    }
}

impl<E: Elements> Edit<'_, Expiring<E>>
where
    Expiring<E>: Collection,
{
    /// See [`Expiring::remove`].
    pub fn remove(&mut self, name: &[u8]) -> bool {
        self.element(name).remove(name)
    }

    /// See [`Expiring::set_expiry_ms`].
    pub fn set_expiry_ms(&mut self, name: &[u8], at_ms: Option<i64>) -> bool {
        self.element(name).set_expiry_ms(name, at_ms)
    }
}

impl Edit<'_, Hash> {
    /// See [`Hash::expect`].
    #[inline]
    pub fn expect(&mut self, additions: usize, limits: &HashLimits) {
        self.encoding_only().expect(additions, limits);
    }

    /// See [`Hash::set`].
    #[inline]
    pub fn set(&mut self, field: &[u8], value: &[u8], limits: &HashLimits) -> bool {
        self.element(field).set(field, value, limits)
    }

    /// See [`Hash::update`].
    pub fn update(&mut self, field: &[u8], value: &[u8], limits: &HashLimits) -> bool {
        self.element(field).update(field, value, limits)
    }
}

impl Edit<'_, Set> {
    /// See [`Set::expect`].
    #[inline]
    pub fn expect(&mut self, first: &[u8], additions: usize, limits: &SetLimits) {
        self.encoding_only().expect(first, additions, limits);
    }

    /// See [`Set::insert`].
    #[inline]
    pub fn insert(&mut self, member: &[u8], limits: &SetLimits) -> bool {
        self.element(member).insert(member, limits)
    }

    /// See [`Set::pop_random`].
    pub fn pop_random<R: Rng + ?Sized>(&mut self, rng: &mut R) -> Option<Vec<u8>> {
        if !self.saves_parts() {
            return self.unsaved().pop_random(rng);
        }
        let member = self.random(rng)?.to_vec();
        self.remove(&member);
        Some(member)
    }
}

impl Edit<'_, Zset> {
    /// See [`Zset::insert`].
    #[inline]
    pub fn insert(&mut self, member: &[u8], score: f64, limits: &ZsetLimits) -> InsertOutcome {
        self.element(member).insert(member, score, limits)
    }

    /// See [`Zset::remove`].
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        self.element(member).remove(member)
    }

    /// See [`Zset::remove_range`].
    pub fn remove_range(&mut self, ranks: Range<usize>, each: impl FnMut(Item<'_>, f64)) -> usize {
        if self.saves_parts() {
            let members: Vec<_> = self
                .range(ranks.clone())
                .map(|(member, _)| member.to_vec())
                .collect();
            members.iter().for_each(|member| _ = self.element(member));
        }
        self.unsaved().remove_range(ranks, each)
    }
}

impl Edit<'_, List> {
    /// See [`List::push`].
    #[inline]
    pub fn push(&mut self, end: ListEnd, value: &[u8], limits: &ListLimits) {
        if self.saves_parts() {
            self.save_part(OldState::Pushed(end));
        }
        self.unsaved().push(end, value, limits);
    }

    /// See [`List::pop`].
    #[inline]
    pub fn pop<R>(
        &mut self,
        end: ListEnd,
        limits: &ListLimits,
        take: impl FnOnce(Item<'_>) -> R,
    ) -> Option<R> {
        self.without_end(end, 1).pop(end, limits, take)
    }

    /// See [`List::pop_many`].
    pub fn pop_many(
        &mut self,
        end: ListEnd,
        count: usize,
        limits: &ListLimits,
        take: impl FnMut(Item<'_>),
    ) -> usize {
        // The command can still be refused while `take` writes its reply.
        self.iter_end(end).take(count).for_each(take);
        self.without_end(end, count).pop_many(end, count, limits, |_| ())
    }

    /// See [`List::set`].
    pub fn set(&mut self, index: i64, value: &[u8], limits: &ListLimits) -> bool {
        if self.saves_parts()
            && let Some(old) = self.get(index).map(|item| item.to_vec())
        {
            self.save_part(OldState::Item(index, old));
        }
        self.unsaved().set(index, value, limits)
    }

    /// See [`List::trim`].
    pub fn trim(&mut self, start: i64, stop: i64, limits: &ListLimits) {
        let (kept, len) = (self.resolve_range(start, stop), self.len());
        // A trim drops cold nodes without reading them.
        if len - kept.len() > MAX_TRIMMED_ELEMENTS
            || self.value().nodes().is_some_and(|nodes| nodes.may_have_records())
        {
            return List::trim(self, start, stop, limits);
        }
        self.without_end(ListEnd::Back, len - kept.end);
        self.without_end(ListEnd::Front, kept.start)
            .trim(start, stop, limits);
    }

    /// Returns the list for removing `count` elements from one end.
    #[inline]
    fn without_end(&mut self, end: ListEnd, count: usize) -> &mut List {
        if self.saves_parts() {
            let items: Vec<_> = self.iter_end(end).take(count).map(|item| item.to_vec()).collect();
            items
                .into_iter()
                .for_each(|item| self.save_part(OldState::Popped(end, item)));
        }
        self.unsaved()
    }
}
