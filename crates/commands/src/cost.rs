//! The cost of a command. The engine uses it to predict which calls will be slow, and then locks only their keys instead
//! of whole stripes (ADR 0038). A wrong prediction affects only latency.
//!
//! Must not know: sessions, threads, any single command.

use holdfast_storage::value::{Kind, ValueRef};

use crate::args::Args;

/// A call that may visit this many elements is treated as slow.
const MIN_SLOW_ELEMENTS: usize = 4096;
/// For the cost estimate, this many bytes of a string are equivalent to one collection element.
pub(crate) const STRING_BYTES_PER_ELEMENT: usize = 256;

/// What the running time of a command grows with, apart from the size of a single argument or element.
///
/// There is no default, because a slow command that is declared too cheap delays every other key of its stripes.
#[derive(Clone, Copy, Debug)]
pub enum Cost {
    /// The time is constant, or logarithmic in the size of a value.
    Constant,
    /// The time grows with the number or size of the arguments.
    Arguments,
    /// The command may visit every element of its keys' values.
    Value,
    /// Like [`Self::Value`], but with this option the reply may have any size, even if the values are small.
    ValueOrOption(&'static str),
    /// The arguments determine how many elements the command may visit. The function estimates that number, given the
    /// number of elements in the keys' values. It must accept invalid arguments, and must not return less for larger
    /// values.
    Part(fn(Args<'_>, usize) -> usize),
    /// The time grows with something other than the command's keys: the keyspace, the clients, an index or a script.
    Global,
}

impl Cost {
    /// Visits the index range given by arguments 2 and 3. With an option such as BYSCORE, it is like [`Self::LIMITED`].
    pub const INDEX_RANGE: Self = Self::Part(|args, all| {
        let is_by_index = (4..args.len()).all(|i| args.is(i, "WITHSCORES") || args.is(i, "REV"));
        match is_by_index {
            true => index_range(args).unwrap_or(all),
            false => limit(args).unwrap_or(all),
        }
    });
    /// Visits all elements, unless `COUNT n` or `LIMIT offset n` follows the key and the two bounds.
    pub const LIMITED: Self = Self::Part(|args, all| limit(args).unwrap_or(all));
    /// Visits the entries that XREAD or XREADGROUP may return. The IDs `$` and `+` select at most one, and COUNT 0 is
    /// no limit.
    pub(crate) const STREAM_READ: Self = Self::Part(|args, all| {
        let streams = (1..args.len()).find(|&i| args.is(i, "STREAMS")).unwrap_or(0);
        let first_id = (streams + 1 + args.len()) / 2;
        if (first_id..args.len()).all(|i| args.is(i, "$") || args.is(i, "+")) {
            return 1;
        }
        let limit = (1..streams)
            .rfind(|&i| args.is(i, "COUNT"))
            .and_then(|i| count(args, i + 1));
        limit.filter(|limit| *limit > 0).unwrap_or(all)
    });
    /// Visits a few elements, or as many as the option COUNT asks for.
    pub const COUNT_OPTION: Self = Self::Part(|args, _| option(args, "COUNT", 1).unwrap_or(1));
    /// Visits one element, or as many as argument 2 asks for.
    pub const COUNT_ARGUMENT: Self = Self::Part(|args, _| magnitude(args, 2).unwrap_or(1));

    /// Returns `true` if the time depends on the values of the command's keys.
    pub const fn depends_on_values(self) -> bool {
        matches!(self, Self::Value | Self::ValueOrOption(_) | Self::Part(_))
    }

    /// Returns `true` if this call may visit many elements of its keys' values. `count_elements` returns how many they
    /// have, and is called only if the arguments do not already limit the work.
    pub fn is_slow(self, args: Args<'_>, count_elements: impl FnOnce() -> usize) -> bool {
        let visits_many = |all: usize| match self {
            Self::Constant | Self::Arguments | Self::Global => false,
            Self::Value => all >= MIN_SLOW_ELEMENTS,
            Self::ValueOrOption(name) => {
                all >= MIN_SLOW_ELEMENTS || (2..args.len()).any(|i| args.is(i, name))
            }
            Self::Part(visited) => all >= MIN_SLOW_ELEMENTS && visited(args, all) >= MIN_SLOW_ELEMENTS,
        };
        visits_many(usize::MAX) && visits_many(count_elements())
    }
}

/// Returns the number of elements that a full traversal of `value` visits.
pub fn elements(value: ValueRef<'_>) -> usize {
    match value {
        ValueRef::Int(_) | ValueRef::Str { .. } => 0,
        ValueRef::Heap(text) => text.as_slice().len() / STRING_BYTES_PER_ELEMENT,
        ValueRef::List(list) => list.len(),
        ValueRef::Set(set) => set.len(),
        ValueRef::Hash(hash) => hash.len(),
        ValueRef::Zset(zset) => zset.len(),
        ValueRef::Stream(stream) => stream.len() as usize,
        ValueRef::Extension(value) => value.elements(),
        ValueRef::Cold(_) if value.kind() == Kind::String => value.length() / STRING_BYTES_PER_ELEMENT,
        ValueRef::Cold(_) => value.length(),
    }
}

/// Returns argument `index` if it is an integer that is not negative.
pub fn count(args: Args<'_>, index: usize) -> Option<usize> {
    usize::try_from(integer(args, index)?).ok()
}

/// Returns the absolute value of argument `index` if it is an integer.
pub(crate) fn magnitude(args: Args<'_>, index: usize) -> Option<usize> {
    usize::try_from(integer(args, index)?.unsigned_abs()).ok()
}

/// Returns the count that stands `offset` arguments after the last occurrence of the keyword `name`.
pub(crate) fn option(args: Args<'_>, name: &str, offset: usize) -> Option<usize> {
    count(args, (1..args.len()).rfind(|&i| args.is(i, name))? + offset)
}

/// Returns the distance between the indexes in arguments 2 and 3, or `None` if it depends on the value's length.
pub(crate) fn index_range(args: Args<'_>) -> Option<usize> {
    let (start, stop) = (integer(args, 2)?, integer(args, 3)?);
    usize::try_from(start.abs_diff(stop))
        .ok()
        .filter(|_| (start < 0) == (stop < 0))
}

/// Returns the limit of a range command. Its options follow the key and the two bounds.
fn limit(args: Args<'_>) -> Option<usize> {
    let option = |name, offset| count(args, (4..args.len()).rfind(|&i| args.is(i, name))? + offset);
    option("COUNT", 1).or_else(|| option("LIMIT", 2))
}

fn integer(args: Args<'_>, index: usize) -> Option<i64> {
    holdfast_resp::parse_i64(args.opt(index)?)
}

#[cfg(test)]
mod tests {
    use holdfast_resp::OwnedFrame;

    use super::*;

    fn is_slow(line: &str, elements: usize) -> bool {
        let frame = OwnedFrame::from_args(line.split(' ').map(str::as_bytes));
        let frame = frame.frame().unwrap();
        let args = Args::new(&frame);
        let command = crate::all().find(|command| args.is(0, command.spec.name));
        command.unwrap().cost.is_slow(args, || elements)
    }

    #[test]
    fn a_call_is_slow_if_it_may_visit_much_of_a_large_value() {
        for line in [
            "lrange k 0 -1",
            "lrange k -9223372036854775808 -1",
            "zrange k 0 9 BYSCORE",
            "zrangebyscore k 0 9 LIMIT 0 -1",
            "zrangebyscore k 0 9",
            "georadius k 0 0 9 km",
            "sunioncard 1 k",
            "srandmember k -9000",
            "hscan k 0 COUNT 9000",
            "lmpop 1 k LEFT COUNT 9000",
            "lmovem k l LEFT LEFT EXACTLY 9000 BULK",
            "lindex k 900000",
            "ltrim k 0 9",
            "ltrim k 900000 -1",
            "xtrim k MAXLEN ~ 9",
            "xread STREAMS k 0",
            "xread COUNT 0 STREAMS k 0",
            "xread STREAMS k count $ 1",
            "zrangebyscore count 0 +inf",
            "getrange k 0 -1",
        ] {
            assert!(is_slow(line, 1_000_000), "{line}");
            assert!(!is_slow(line, 100), "{line}");
        }
    }

    #[test]
    fn arguments_can_limit_the_work() {
        for line in [
            "get k",
            "lrange k 0 99",
            "lrange k -10 -1",
            "zrange k 0 9 BYSCORE LIMIT 0 9 WITHSCORES",
            "xrange k - + COUNT 10",
            "xread COUNT 10 STREAMS k 0",
            "xread BLOCK 0 STREAMS k l $ +",
            "xpending k g - + 10",
            "delex k",
            "lpop k",
            "hscan k 0",
            "hscan k 0 COUNT",
            "lindex k -9000",
            "ltrim k 0 999998",
            "ltrim k 1 -1",
            "xtrim k MAXLEN 999999",
            "getrange k 0 9000",
        ] {
            assert!(!is_slow(line, 1_000_000), "{line}");
        }
    }
}
