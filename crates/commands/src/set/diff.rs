//! SDIFF and SDIFFSTORE: <https://redis.io/commands/sdiff>.

use std::collections::HashSet;

use super::combine;
use holdfast_storage::encoding::listpack::Item;
use holdfast_storage::types::set::Set;
use holdfast_storage::types::set::SetLimits;

use crate::args::Args;
use crate::cost::Cost;
use crate::ctx::{CmdResult, Command, Ctx, Outcome};
use crate::flags;
use crate::items;
use crate::spec::{Arg, CommandGroup, KeySpec, Spec};

/// `SDIFF key [key ...]`
pub(crate) const SDIFF: Command = Command {
    spec: &Spec {
        name: "sdiff",
        arity: -2,
        flags: flags!(Flags: READONLY),
        acl: flags!(Acl: SET),
        keys: &[KeySpec::range(1, -1, 1, flags!(KeyFlags: RO, ACCESS))],
        group: CommandGroup::Set,
        since: "1.0.0",
        summary: "Returns the members of the first set that no other set has.",
        complexity: "O(N), N: members of all sets",
        tips: &["nondeterministic_output_order"],
        args: &[Arg::key("key", 0).multi()],
        ..Spec::DEFAULT
    },
    cost: Cost::Value,
    run: sdiff,
};

/// `SDIFFSTORE destination key [key ...]`
pub(crate) const SDIFFSTORE: Command = Command {
    spec: &Spec {
        name: "sdiffstore",
        arity: -3,
        flags: flags!(Flags: WRITE, DENYOOM),
        acl: flags!(Acl: SET),
        keys: &[
            KeySpec::one(1, flags!(KeyFlags: OW, UPDATE)),
            KeySpec::range(2, -1, 1, flags!(KeyFlags: RO, ACCESS)),
        ],
        group: CommandGroup::Set,
        since: "1.0.0",
        summary: "Stores the members of the first set that no other set has.",
        complexity: "O(N), N: members of all sets",
        args: &[Arg::key("destination", 0), Arg::key("key", 1).multi()],
        ..Spec::DEFAULT
    },
    cost: Cost::Value,
    run: sdiffstore,
};

fn sdiff(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let Some(sets) = Operands::of(combine::lend(&mut ctx.data, args.from(1))?) else {
        ctx.reply.set(0);
        return Ok(Outcome::Done);
    };
    let (deferred, mut len) = (ctx.reply.defer(), 0);
    for member in sets.members() {
        items::bulk(ctx.reply, member);
        len += 1;
    }
    ctx.reply.finish_set(deferred, len);
    Ok(Outcome::Done)
}

fn sdiffstore(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let sets = Operands::of(combine::lend(&mut ctx.data, args.from(2))?);
    let result = sets.map_or_else(Set::new, |sets| sets.gather(&ctx.limits.set));
    combine::store(ctx, args.get(1), result, "sdiffstore")
}

/// Number of sets that SDIFF always subtracts by lookup. There are two ways to compute `A - B`: look up each member of
/// A in B, or scan B. The `ALWAYS_PROBED_SETS` largest sets use lookups. Each remaining set is scanned if it is smaller
/// than A.
const ALWAYS_PROBED_SETS: usize = 4;

/// The inputs of a set difference. The sets in `others` are subtracted from `first`, and are sorted by descending size.
pub(super) struct Operands<'d> {
    first: &'d Set,
    others: Vec<&'d Set>,
}

impl<'d> Operands<'d> {
    /// Collects the operands. Returns `None` if the first set is missing or is subtracted from itself, because the
    /// difference is then always empty.
    pub(super) fn of(sets: Vec<Option<&'d Set>>) -> Option<Self> {
        let mut sets = sets.into_iter();
        let first = sets.next().flatten()?;
        let mut others: Vec<&Set> = sets.flatten().collect();
        if others.iter().any(|set| std::ptr::eq(*set, first)) {
            return None;
        }
        combine::distinct(&mut others);
        others.sort_by_key(|set| std::cmp::Reverse(set.len()));
        Some(Self { first, others })
    }

    /// Iterates over the difference, in the order of the first set.
    pub(super) fn members(&self) -> impl Iterator<Item = Item<'d>> {
        // Look up the members of `first` only in the largest sets. Collect the members of all smaller sets into one
        // table, `removed`. Looking up every member in every set would take `O(members * sets)` time.
        let large = self.others.partition_point(|set| set.len() >= self.first.len());
        let (probed, small) = self
            .others
            .split_at(large.max(ALWAYS_PROBED_SETS).min(self.others.len()));
        let removed: HashSet<Vec<u8>> = small
            .iter()
            .flat_map(|set| set.iter())
            .filter(|member| self.first.contains_item(member))
            .map(|member| member.to_vec())
            .collect();
        self.first.iter().filter(move |member| {
            !probed.iter().any(|set| set.contains_item(member))
                && !member.with_bytes(|member| removed.contains(member))
        })
    }

    /// Builds the difference with the encoding that Redis would use.
    ///
    /// Uses the cheaper of two methods:
    /// - Look up each member of the first set in the other sets.
    /// - Copy the first set, then remove the other sets' members from the copy. This is faster if the first set is
    ///   large. The copy keeps its encoding as it shrinks.
    fn gather(&self, limits: &SetLimits) -> Set {
        let sets = 1 + self.others.len();
        let asking = self.first.len() * sets / 2;
        let taking_out = self.first.len() + self.others.iter().map(|set| set.len()).sum::<usize>();
        let mut result = Set::new();
        if asking <= taking_out {
            for member in self.members() {
                member.with_bytes(|member| result.insert(member, limits));
            }
            return result;
        }
        combine::add_all(&mut result, self.first, limits);
        for set in &self.others {
            for member in set.iter() {
                member.with_bytes(|member| result.remove(member));
            }
        }
        result
    }
}
