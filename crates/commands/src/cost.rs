//! Predicts which data commands will be slow, so that the engine can lock only their keys instead of whole shards (ADR
//! 0038). A wrong prediction affects only latency.
//!
//! Must not know: sessions, threads.

use holdfast_storage::value::ValueRef;

use crate::args::Args;
use crate::spec::Spec;

/// A command that may visit this many elements is treated as slow.
pub const MIN_SLOW_ELEMENTS: usize = 4096;
/// For the cost estimate, this many bytes of a string are equivalent to one collection element.
const STRING_BYTES_PER_ELEMENT: usize = 256;

/// Which elements of a value a command may visit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Traversal {
    /// The command visits all elements.
    Whole,
    /// The command visits the elements in the index range given by arguments 2 and 3.
    IndexRange,
    /// The command visits all elements, unless its last arguments are `COUNT n` or `LIMIT offset n`.
    Limited,
}

/// The potentially slow commands. The names in a row are separated by spaces.
pub const TRAVERSALS: &[(Traversal, &str)] = &[
    (
        Traversal::Whole,
        "bitcount bitop bitpos copy dump lcs sort sort_ro hgetall hkeys hvals linsert lpos lrem",
    ),
    (
        Traversal::Whole,
        "sdiff sdiffstore sinter sintercard sinterstore smembers sunion sunionstore",
    ),
    (
        Traversal::Whole,
        "zdiff zdiffstore zinter zintercard zinterstore zunion zunionstore zrangestore",
    ),
    (
        Traversal::Whole,
        "zremrangebylex zremrangebyscore geosearch geosearchstore",
    ),
    (Traversal::Whole, "argetrange argrep arop arscan vsim"),
    // A path can visit the whole document.
    (
        Traversal::Whole,
        "json.get json.mget json.resp json.arrindex json.objkeys json.debug|memory",
    ),
    (
        Traversal::Whole,
        "json.set json.merge json.del json.forget json.clear",
    ),
    (Traversal::IndexRange, "lrange zrange zrevrange zremrangebyrank"),
    (
        Traversal::Limited,
        "zrangebylex zrangebyscore zrevrangebylex zrevrangebyscore xrange xrevrange",
    ),
];

impl Traversal {
    /// Returns which elements the command may visit, or `None` if it is fast even on a large value.
    pub fn of(spec: &Spec) -> Option<Self> {
        let row = TRAVERSALS
            .iter()
            .find(|(_, names)| names.split(' ').any(|name| name == spec.name));
        row.map(|(traversal, _)| *traversal)
    }

    /// Returns `true` if the arguments limit the command to a few elements.
    pub fn is_short(self, args: Args<'_>) -> bool {
        let is_few = |count: i64| count.unsigned_abs() < MIN_SLOW_ELEMENTS as u64;
        let has_option = |name: &[u8], values: usize| {
            args.len() > 4 + values && args.get(args.len() - 1 - values).eq_ignore_ascii_case(name)
        };
        match self {
            Self::Whole => false,
            Self::IndexRange
                if args.from(4).any(|option| {
                    !option.eq_ignore_ascii_case(b"WITHSCORES") && !option.eq_ignore_ascii_case(b"REV")
                }) =>
            {
                Self::Limited.is_short(args)
            }
            Self::IndexRange => {
                matches!((args.int(2), args.int(3)), (Ok(start), Ok(stop)) if (start < 0) == (stop < 0) && is_few(stop - start))
            }
            Self::Limited => {
                (has_option(b"COUNT", 1) || has_option(b"LIMIT", 2))
                    && args
                        .int(args.len() - 1)
                        .is_ok_and(|count| count >= 0 && is_few(count))
            }
        }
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
    }
}

#[cfg(test)]
mod tests {
    use holdfast_resp::OwnedFrame;

    use super::*;

    #[test]
    fn arguments_can_limit_a_traversal() {
        for (traversal, line, is_short) in [
            (Traversal::IndexRange, "lrange k 0 99", true),
            (Traversal::IndexRange, "lrange k -10 -1", true),
            (Traversal::IndexRange, "lrange k 0 -1", false),
            (Traversal::IndexRange, "lrange k -9223372036854775808 -1", false),
            (Traversal::IndexRange, "zrange k 0 9 BYSCORE", false),
            (Traversal::Limited, "xrange k - + COUNT 10", true),
            (Traversal::Limited, "zrangebyscore k 0 9 LIMIT 0 -1", false),
            (Traversal::Limited, "zrangebyscore k 0 9", false),
        ] {
            let frame = OwnedFrame::from_args(line.split(' ').map(str::as_bytes));
            assert_eq!(
                traversal.is_short(Args::new(&frame.frame().unwrap())),
                is_short,
                "{line}"
            );
        }
    }
}
