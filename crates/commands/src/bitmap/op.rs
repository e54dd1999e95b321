//! BITOP: <https://redis.io/commands/bitop>.

use std::borrow::Cow;

use holdfast_storage::bitops::{self, BitOp};
use holdfast_storage::data::{Expiry, StrRef, raw_string};
use holdfast_storage::effects::Event;

use crate::args::Args;
use crate::cost::Cost;
use crate::ctx::{CmdResult, Command, Ctx};
use crate::error::CmdError;
use crate::flags;
use crate::spec::{Arg, CommandGroup, KeySpec, Spec};

/// `BITOP operation destkey key [key ...]`
pub(crate) const BITOP: Command = Command {
    spec: &Spec {
        name: "bitop",
        arity: -4,
        flags: flags!(Flags: WRITE, DENYOOM),
        acl: flags!(Acl: BITMAP),
        keys: &[
            KeySpec::one(2, flags!(KeyFlags: OW, UPDATE)),
            KeySpec::range(3, -1, 1, flags!(KeyFlags: RO, ACCESS)),
        ],
        group: CommandGroup::Bitmap,
        since: "2.6.0",
        summary: "Stores strings combined bit by bit.",
        complexity: "O(N), N: length of the longest string",
        args: &[
            Arg::one_of(
                "operation",
                &[
                    Arg::word("and", "AND"),
                    Arg::word("or", "OR"),
                    Arg::word("xor", "XOR"),
                    Arg::word("not", "NOT"),
                    Arg::word("diff", "DIFF"),
                    Arg::word("diff1", "DIFF1"),
                    Arg::word("andor", "ANDOR"),
                    Arg::word("one", "ONE"),
                ],
            ),
            Arg::key("destkey", 0),
            Arg::key("key", 1).multi(),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Value,
    run: bitop,
};

/// The BITOP operations by name. NOT is represented by `None`, because it inverts one string instead of combining
/// several. The last four operations were added in Redis 8.2.
const OPERATIONS: [(&str, Option<BitOp>); 8] = [
    ("AND", Some(BitOp::And)),
    ("OR", Some(BitOp::Or)),
    ("XOR", Some(BitOp::Xor)),
    ("NOT", None),
    ("DIFF", Some(BitOp::Diff)),
    ("DIFF1", Some(BitOp::Diff1)),
    ("ANDOR", Some(BitOp::AndOr)),
    ("ONE", Some(BitOp::One)),
];

fn bitop(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let op = OPERATIONS.iter().find(|(word, _)| args.is(1, word));
    let (name, op) = *op.ok_or(CmdError::Syntax)?;
    if op.is_none() && args.len() != 4 {
        return Err(CmdError::msg(
            "ERR BITOP NOT must be called with a single source key.",
        ));
    }
    if matches!(op, Some(BitOp::Diff | BitOp::Diff1 | BitOp::AndOr)) && args.len() < 5 {
        return Err(CmdError::msg(format!(
            "ERR BITOP {name} must be called with at least two source keys."
        )));
    }
    let sources = ctx.data.strings(args.from(3))?;
    let sources: Vec<Cow<'_, [u8]>> = sources
        .into_iter()
        .map(|text| text.map_or_else(Cow::default, StrRef::text))
        .collect();
    let sources: Vec<&[u8]> = sources.iter().map(|text| &**text).collect();
    let result = match op {
        Some(op) => bitops::combine(op, &sources),
        None => bitops::not(sources[0]),
    };
    let (to, len) = (args.get(2), result.len());
    // Servers older than Redis 8.2 do not support these operations, so log the result instead.
    if matches!(op, Some(BitOp::Diff | BitOp::Diff1 | BitOp::AndOr | BitOp::One)) {
        match len {
            0 => ctx.log.rewrite(&[b"DEL", to]),
            _ => ctx.log.rewrite(&[b"SET", to, &result]),
        }
    }
    if result.is_empty() {
        ctx.data.delete(to);
    } else {
        ctx.data.set(to, raw_string(result), Expiry::Clear, Event::SET);
    }
    ctx.done_int(len as i64)
}

#[cfg(test)]
mod tests {
    use crate::testing::Fixture;

    #[test]
    fn combining() {
        let mut f = Fixture::new();
        f.check(&[
            ("SET a abc", "+OK"),
            ("SET b abd", "+OK"),
            ("BITOP AND d a b", ":3"),
            ("GET d", "$3 ab`"),
            ("BITOP or d a b", ":3"),
            ("GET d", "$3 abg"),
            ("BITOP XOR d a b", ":3"),
            ("GET d", "$3 \\x00\\x00\\x07"),
            ("BITOP NOT d a", ":3"),
            ("GET d", "$3 \\x9e\\x9d\\x9c"),
            ("BITOP AND d a missing", ":3"),
            ("GET d", "$3 \\x00\\x00\\x00"),
            ("BITOP DIFF d a b", ":3"),
            ("GET d", "$3 \\x00\\x00\\x03"),
            ("BITOP DIFF1 d a b", ":3"),
            ("GET d", "$3 \\x00\\x00\\x04"),
            ("BITOP ANDOR d a b missing", ":3"),
            ("GET d", "$3 ab`"),
            ("BITOP ONE d a b missing", ":3"),
            ("GET d", "$3 \\x00\\x00\\x07"),
            ("BITOP OR a a a", ":3"),
            ("GET a", "$3 abc"),
        ]);
        assert_eq!(f.encoding("d"), "raw");
        f.log();
        f.run("BITOP DIFF d a b");
        f.run("BITOP DIFF d missing missing");
        assert_eq!(f.log(), "SET d \\x00\\x00\\x03; DEL d");
        f.run("BITOP OR d a b");
        f.log();
        f.events();
        f.check(&[
            ("BITOP AND d missing missing", ":0"),
            ("EXISTS d", ":0"),
            ("BITOP AND d missing missing", ":0"),
            ("ZADD z 1 m", ":1"),
            ("BITOP OR z a", ":3"),
        ]);
        assert_eq!(f.log(), "BITOP AND d missing missing; ZADD z 1 m; BITOP OR z a");
        assert_eq!(f.events(), "del d; zadd z; set z");
    }

    #[test]
    fn a_source_may_be_named_several_times() {
        let mut f = Fixture::new();
        f.check(&[
            ("SET a \"\\x01\"", "+OK"),
            ("SET b \"\\x03\\x01\"", "+OK"),
            ("BITOP XOR d a a a b b b b", ":2"),
            ("GET d", "$2 \\x01\\x00"),
            ("BITOP XOR d b b b", ":2"),
            ("GET d", "$2 \\x03\\x01"),
            ("BITOP ONE d a a a b", ":2"),
            ("GET d", "$2 \\x02\\x01"),
            ("BITOP AND d b a b b a", ":2"),
            ("GET d", "$2 \\x01\\x00"),
            ("BITOP DIFF d b a a a", ":2"),
            ("GET d", "$2 \\x02\\x01"),
            ("BITOP ANDOR d a a a a", ":1"),
            ("GET d", "$1 \\x01"),
        ]);
    }

    #[test]
    fn errors() {
        let mut f = Fixture::new();
        let single = "-ERR BITOP NOT must be called with a single source key.";
        f.check(&[
            ("ZADD z 1 m", ":1"),
            ("BITOP NAND d z", "-ERR syntax error"),
            ("BITOP NOT d z a", single),
            (
                "BITOP DIFF1 d z",
                "-ERR BITOP DIFF1 must be called with at least two source keys.",
            ),
            (
                "BITOP ONE d z",
                "-WRONGTYPE Operation against a key holding the wrong kind of value",
            ),
            (
                "BITOP AND d a z",
                "-WRONGTYPE Operation against a key holding the wrong kind of value",
            ),
            (
                "BITOP AND d",
                "-ERR wrong number of arguments for 'bitop' command",
            ),
        ]);
    }
}
