//! AROP. Arithmetic uses 80-bit long doubles, as Redis does on x86-64. It skips values that are not numbers.

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::ctx::{CmdResult, Command, Ctx, Outcome};
use holdfast_commands::error::CmdError;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, Spec};
use holdfast_resp::parse_i64;
use holdfast_storage::longdouble::LongDouble;

use super::syntax::{KEY, READ, parse_index};
use crate::array::SparseArray;
use crate::float;

/// `AROP key start end SUM|MIN|MAX|AND|OR|XOR|MATCH value|USED`
pub(super) const AROP: Command = Command {
    spec: &Spec {
        name: "arop",
        arity: -5,
        flags: flags!(Flags: READONLY),
        summary: "Reduces the elements in an index range to one number.",
        complexity: "O(log N + M), M: elements in the range",
        args: &[
            KEY,
            Arg::integer("start"),
            Arg::integer("end"),
            Arg::one_of(
                "operation",
                &[
                    Arg::word("sum", "SUM"),
                    Arg::word("min", "MIN"),
                    Arg::word("max", "MAX"),
                    Arg::word("and", "AND"),
                    Arg::word("or", "OR"),
                    Arg::word("xor", "XOR"),
                    Arg::block("match", &[Arg::word("match", "MATCH"), Arg::string("value")]),
                    Arg::word("used", "USED"),
                ],
            ),
        ],
        ..READ
    },
    cost: Cost::Value,
    run: arop,
};

enum Reduction<'a> {
    /// Combines the elements as numbers, using the given function. That function returns `None` instead of NaN.
    Arithmetic(fn(LongDouble, LongDouble) -> Option<LongDouble>),
    /// Combines the integer parts of numbers.
    Bitwise(fn(i64, i64) -> i64),
    /// Counts the elements that equal a string.
    Match(&'a [u8]),
    /// Counts all elements.
    Used,
}

fn arop(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let (start, end) = (parse_index(args.get(2))?, parse_index(args.get(3))?);
    let reduction = parse_reduction(args)?;
    let array = ctx.data.read::<SparseArray>(args.get(1))?;
    let values = array
        .into_iter()
        .flat_map(|array| array.scan(start, end))
        .map(|(_, value)| value);
    match reduction {
        Reduction::Arithmetic(combine) => {
            let mut numbers = values.filter_map(number);
            match numbers.next().map(|first| numbers.try_fold(first, combine)) {
                Some(Some(result)) => ctx.reply.bulk(result.format_17g().as_bytes()),
                Some(None) => ctx.reply.bulk(b"nan"),
                None => ctx.reply.null(),
            }
        }
        Reduction::Bitwise(combine) => match values.filter_map(integer).reduce(combine) {
            Some(result) => ctx.reply.int(result),
            None => ctx.reply.null(),
        },
        Reduction::Match(wanted) => ctx
            .reply
            .int(values.filter(|&value| value == wanted).count() as i64),
        Reduction::Used => ctx.reply.int(values.count() as i64),
    }
    Ok(Outcome::Done)
}

fn parse_reduction(args: Args<'_>) -> Result<Reduction<'_>, CmdError> {
    let reduction = match &args.get(4).to_ascii_uppercase()[..] {
        b"SUM" => Reduction::Arithmetic(LongDouble::ieee_add),
        b"MIN" => Reduction::Arithmetic(|a, b| Some(if b.order(a).is_lt() { b } else { a })),
        b"MAX" => Reduction::Arithmetic(|a, b| Some(if b.order(a).is_gt() { b } else { a })),
        b"AND" => Reduction::Bitwise(|a, b| a & b),
        b"OR" => Reduction::Bitwise(|a, b| a | b),
        b"XOR" => Reduction::Bitwise(|a, b| a ^ b),
        b"USED" => Reduction::Used,
        b"MATCH" if args.len() == 6 => return Ok(Reduction::Match(args.get(5))),
        b"MATCH" => return Err(CmdError::msg("ERR MATCH requires a value argument")),
        _ => return Err(CmdError::msg("ERR unknown operation")),
    };
    if args.len() > 5 {
        return Err(CmdError::Arity("arop"));
    }
    Ok(reduction)
}

fn number(value: &[u8]) -> Option<LongDouble> {
    float::from_text(value)
        .map(LongDouble::from)
        .or_else(|| LongDouble::parse(value))
}

fn integer(value: &[u8]) -> Option<i64> {
    parse_i64(value).or_else(|| number(value)?.to_i64())
}
