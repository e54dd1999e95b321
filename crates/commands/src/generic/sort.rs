//! SORT, SORT_RO: <https://redis.io/commands/sort>.
//!
//! The elements are copied out of the collection before sorting. BY and GET look up other keys, and such a lookup can
//! modify the keyspace by removing an expired key.

mod options;
mod order;
mod pattern;

#[cfg(test)]
mod tests;

use std::ops::Range;

use holdfast_storage::data::Expiry;
use holdfast_storage::effects::{Class, Event};
use holdfast_storage::encoding::listpack::Item;
use holdfast_storage::slot::key_slot;
use holdfast_storage::types::list::{List, ListEnd};
use holdfast_storage::value::{Value, ValueRef};

use crate::args::Args;
use crate::cost::Cost;
use crate::ctx::{CmdResult, Command, Ctx, Outcome};
use crate::error::CmdError;
use crate::flags;
use crate::spec::{Arg, BeginSearch, CommandGroup, Find, KeyGrammar, KeySpec, Spec};
use options::{SortBy, SortOptions};
use pattern::Pattern;

/// `SORT key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC|DESC] [ALPHA] [STORE destination]`
pub(crate) const SORT: Command = Command {
    spec: &Spec {
        name: "sort",
        arity: -2,
        flags: flags!(Flags: WRITE, DENYOOM, MOVABLEKEYS),
        acl: flags!(Acl: SET, SORTEDSET, LIST, DANGEROUS),
        keys: &[
            KeySpec::one(1, flags!(KeyFlags: RO, ACCESS)),
            KeySpec {
                notes: "keys of BY and GET: their names depend on the elements",
                flags: flags!(KeyFlags: RO, ACCESS),
                begin: BeginSearch::Unknown,
                find: Find::Unknown,
            },
            KeySpec {
                notes: "the key after STORE, which may appear at any position",
                flags: flags!(KeyFlags: OW, UPDATE),
                begin: BeginSearch::Unknown,
                find: Find::Unknown,
            },
        ],
        key_grammar: KeyGrammar::Sort,
        group: CommandGroup::Generic,
        since: "1.0.0",
        summary: "Sorts the elements of a list, set or sorted set, and may store the result.",
        complexity: "O(N+M*log(M)), N: elements, M: elements returned; O(N) without sorting",
        args: &[
            Arg::key("key", 0),
            Arg::pattern("pattern").in_key_spec(1).token("BY").opt(),
            Arg::block("offset_count", &[Arg::integer("offset"), Arg::integer("count")])
                .token("LIMIT")
                .opt(),
            Arg::pattern("pattern")
                .in_key_spec(1)
                .token("GET")
                .opt()
                .multi_token(),
            Arg::one_of("order", &[Arg::word("asc", "ASC"), Arg::word("desc", "DESC")]).opt(),
            Arg::word("sorting", "ALPHA").opt(),
            Arg::key("destination", 2).token("STORE").opt(),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Value,
    run: sort,
};

/// `SORT_RO key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC|DESC] [ALPHA]`
pub(crate) const SORT_RO: Command = Command {
    spec: &Spec {
        name: "sort_ro",
        arity: -2,
        flags: flags!(Flags: READONLY, MOVABLEKEYS),
        acl: flags!(Acl: SET, SORTEDSET, LIST, DANGEROUS),
        keys: &[
            KeySpec::one(1, flags!(KeyFlags: RO, ACCESS)),
            KeySpec {
                notes: "keys of BY and GET: their names depend on the elements",
                flags: flags!(KeyFlags: RO, ACCESS),
                begin: BeginSearch::Unknown,
                find: Find::Unknown,
            },
        ],
        key_grammar: KeyGrammar::SortReadOnly,
        group: CommandGroup::Generic,
        since: "7.0.0",
        summary: "Sorts the elements of a list, set or sorted set.",
        complexity: "O(N+M*log(M)), N: elements, M: elements returned; O(N) without sorting",
        args: &[
            Arg::key("key", 0),
            Arg::pattern("pattern").in_key_spec(1).token("BY").opt(),
            Arg::block("offset_count", &[Arg::integer("offset"), Arg::integer("count")])
                .token("LIMIT")
                .opt(),
            Arg::pattern("pattern")
                .in_key_spec(1)
                .token("GET")
                .opt()
                .multi_token(),
            Arg::one_of("order", &[Arg::word("asc", "ASC"), Arg::word("desc", "DESC")]).opt(),
            Arg::word("sorting", "ALPHA").opt(),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Value,
    run: sort_ro,
};

/// Returns the names of the keys to which the patterns of a SORT command refer, if it sorts `elements`.
pub fn referenced_keys<'a>(
    frame: &holdfast_resp::Frame<'a>,
    elements: &'a [Vec<u8>],
) -> impl Iterator<Item = Vec<u8>> + use<'a> {
    let is_option = |word: &[u8]| word.eq_ignore_ascii_case(b"by") || word.eq_ignore_ascii_case(b"get");
    let options = frame.iter().skip(2).zip(frame.iter().skip(3));
    let patterns = options.filter(move |(word, _)| is_option(word));
    patterns.flat_map(|(_, text)| pattern::Pattern::parse(text).keys(elements))
}

fn sort(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    run(
        ctx,
        args,
        SortOptions::parse(
            args.cursor(2),
            true,
            ctx.has_cluster_rules().then(|| key_slot(args.get(1))),
        )?,
    )
}

fn sort_ro(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    run(
        ctx,
        args,
        SortOptions::parse(
            args.cursor(2),
            false,
            ctx.has_cluster_rules().then(|| key_slot(args.get(1))),
        )?,
    )
}

fn run(ctx: &mut Ctx<'_, '_>, args: Args<'_>, mut options: SortOptions<'_>) -> CmdResult {
    let loaded = load(ctx, args.get(1), &mut options)?;
    let range = options.range(loaded.elements.len());
    let number = if ctx.is_replaying() {
        order::lenient_number
    } else {
        order::strict_number
    };
    let sorted = match options.by {
        SortBy::Nothing => loaded.elements,
        SortBy::Element => order::by_element(loaded.elements, &options, &range, number)?,
        SortBy::Pattern(pattern) => {
            pattern::warm(&mut ctx.data, &[pattern], &loaded.elements)?;
            order::by_pattern(ctx, loaded.elements, pattern, &options, &range, number)?
        }
    };
    let chosen = if loaded.is_limit_applied {
        &sorted[..]
    } else {
        &sorted[range]
    };
    pattern::warm(&mut ctx.data, &options.get, chosen)?;
    match options.store {
        None => answer(ctx, chosen, &options.get),
        Some(to) => store(ctx, to, chosen, &options.get),
    }
}

/// The elements to sort, in the order in which they were read from the collection.
struct SortInput {
    elements: Vec<Vec<u8>>,
    /// True if LIMIT has already been applied.
    is_limit_applied: bool,
}

fn load(ctx: &mut Ctx<'_, '_>, key: &[u8], options: &mut SortOptions<'_>) -> Result<SortInput, CmdError> {
    let text = |item: Item<'_>| item.to_vec();
    let whole = |elements| {
        Ok(SortInput {
            elements,
            is_limit_applied: false,
        })
    };
    let already_limited = |elements| {
        Ok(SortInput {
            elements,
            is_limit_applied: true,
        })
    };
    let in_script = ctx.in_script;
    ctx.data.warm_all_nodes(key)?;
    match ctx.data.get(key) {
        None => whole(Vec::new()),
        Some(ValueRef::Cold(cold)) => cold.unexpected(),
        Some(ValueRef::List(list)) => match options.by {
            SortBy::Nothing => {
                let Range { start, end } = options.range(list.len());
                let from_end = if options.descending {
                    ListEnd::Back
                } else {
                    ListEnd::Front
                };
                already_limited(
                    list.iter_end(from_end)
                        .skip(start)
                        .take(end - start)
                        .map(text)
                        .collect(),
                )
            }
            SortBy::Element | SortBy::Pattern(_) => whole(list.iter().map(text).collect()),
        },
        Some(ValueRef::Set(set)) => {
            // A set has no defined order, but two cases need a deterministic result. With STORE, replicas must store
            // the same list. In a script, later writes may depend on the result. In these cases, sort the set even if
            // the BY pattern disables sorting.
            if matches!(options.by, SortBy::Nothing) && (options.store.is_some() || in_script) {
                (options.by, options.alpha) = (SortBy::Element, true);
            }
            whole(set.iter().map(text).collect())
        }
        Some(ValueRef::Zset(zset)) => match options.by {
            SortBy::Nothing => {
                let Range { start, end } = options.range(zset.len());
                let len = zset.len();
                let members = if options.descending {
                    zset.range(len - end..len - start)
                        .rev()
                        .map(|(m, _)| text(m))
                        .collect()
                } else {
                    zset.range(start..end).map(|(m, _)| text(m)).collect()
                };
                already_limited(members)
            }
            SortBy::Element | SortBy::Pattern(_) => whole(zset.iter().map(|(m, _)| text(m)).collect()),
        },
        Some(
            ValueRef::Int(_)
            | ValueRef::Str { .. }
            | ValueRef::Heap(_)
            | ValueRef::Hash(_)
            | ValueRef::Stream(_)
            | ValueRef::Extension(_),
        ) => Err(CmdError::WrongType),
    }
}

fn answer(ctx: &mut Ctx<'_, '_>, chosen: &[Vec<u8>], get: &[Pattern<'_>]) -> CmdResult {
    ctx.reply.array(chosen.len() * get.len().max(1));
    for element in chosen {
        if get.is_empty() {
            ctx.reply.bulk(element);
        }
        for pattern in get {
            let (data, reply) = (&mut ctx.data, &mut *ctx.reply);
            pattern.look_up(data, element, |found| match found {
                None => reply.null(),
                Some(text) => reply.bulk(text),
            });
        }
    }
    Ok(Outcome::Done)
}

fn store(ctx: &mut Ctx<'_, '_>, to: &[u8], chosen: &[Vec<u8>], get: &[Pattern<'_>]) -> CmdResult {
    let limits = ctx.limits.list;
    let mut list = List::new();
    for element in chosen {
        if get.is_empty() {
            list.push_back(element, &limits);
        }
        for pattern in get {
            // A missing value is stored as an empty string.
            pattern.look_up(&mut ctx.data, element, |found| {
                list.push_back(found.unwrap_or_default(), &limits);
            });
        }
    }
    let len = list.len();
    if len == 0 {
        ctx.data.delete(to);
    } else {
        let event = Event(Class::List, "sortstore");
        ctx.data.set(to, Value::List(list), Expiry::Clear, event);
        ctx.data.effects.dirty += len as u64 - 1;
    }
    ctx.done_int(len as i64)
}
