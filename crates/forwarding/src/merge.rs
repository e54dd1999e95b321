//! Combines the replies that several nodes have given to one command.
//!
//! Must not know: the command, the nodes.

use holdfast_resp::{Reply, RespValue, decode_value, parse_i64};
use rand::seq::IteratorRandom;

/// How replies are combined. Except for `OneSucceeded`, the first error is the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Merge {
    /// The first reply.
    AllSucceeded,
    /// The first reply that is no error, or else the error that says the most.
    OneSucceeded,
    /// The sum of integers.
    Sum,
    /// The lowest integer, or the lowest at each position of an array.
    Min,
    /// One array with the elements of all.
    Concatenate,
    /// A random one of the replies that are not null.
    Random,
}

impl Merge {
    /// Combines encoded replies.
    pub(crate) fn apply(self, mut parts: Vec<Vec<u8>>) -> Vec<u8> {
        let find = |is_wanted: fn(&[u8]) -> bool| parts.iter().position(|part| is_wanted(part));
        let is_error = |part: &[u8]| part.starts_with(b"-");
        let chosen = match (self, find(is_error)) {
            (Self::OneSucceeded, _) => {
                find(|part| !part.starts_with(b"-")).or(find(|part| !part.starts_with(b"-NOTBUSY")))
            }
            (_, Some(error)) => Some(error),
            (Self::AllSucceeded, None) => None,
            (Self::Sum, None) => return fold(&parts, i64::saturating_add),
            (Self::Min, None) => return fold(&parts, i64::min),
            (Self::Concatenate, None) => return concatenate(parts),
            (Self::Random, None) => {
                let is_null = |part: &[u8]| part == b"$-1\r\n" || part == b"_\r\n";
                (0..parts.len())
                    .filter(|at| !is_null(&parts[*at]))
                    .choose(&mut rand::rng())
            }
        };
        parts
            .get_mut(chosen.unwrap_or(0))
            .map(std::mem::take)
            .unwrap_or_default()
    }
}

fn fold(parts: &[Vec<u8>], combine: fn(i64, i64) -> i64) -> Vec<u8> {
    fn both(one: RespValue, other: RespValue, combine: fn(i64, i64) -> i64) -> RespValue {
        match (one, other) {
            (RespValue::Int(one), RespValue::Int(other)) => RespValue::Int(combine(one, other)),
            (RespValue::Array(one), RespValue::Array(other)) => RespValue::Array(
                one.into_iter()
                    .zip(other)
                    .map(|(one, other)| both(one, other, combine))
                    .collect(),
            ),
            (one, _) => one,
        }
    }
    let values = parts.iter().filter_map(|part| Some(decode_value(part).ok()??.0));
    let mut reply = Reply::default();
    values
        .reduce(|one, other| both(one, other, combine))
        .unwrap_or(RespValue::Null)
        .write(&mut reply);
    reply.into_inner()
}

fn concatenate(parts: Vec<Vec<u8>>) -> Vec<u8> {
    fn split(part: &[u8]) -> Option<(usize, &[u8])> {
        let end = part.iter().position(|byte| *byte == b'\r')?;
        Some((
            usize::try_from(parse_i64(part.get(1..end)?)?).ok()?,
            part.get(end + 2..)?,
        ))
    }
    let mut reply = Reply::default();
    reply.array(
        parts
            .iter()
            .filter_map(|part| split(part))
            .map(|(len, _)| len)
            .sum(),
    );
    for part in parts {
        reply.raw(split(&part).map_or(&[], |(_, elements)| elements));
    }
    reply.into_inner()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_combined() {
        let cases: [(Merge, &[&str], &str); 9] = [
            (Merge::AllSucceeded, &["+OK\r\n", "+OK\r\n"], "+OK\r\n"),
            (Merge::Sum, &[":1\r\n", "-ERR a\r\n", "-ERR b\r\n"], "-ERR a\r\n"),
            (Merge::Sum, &[":1\r\n", ":2\r\n"], ":3\r\n"),
            (
                Merge::Min,
                &["*2\r\n:1\r\n:0\r\n", "*2\r\n:0\r\n:1\r\n"],
                "*2\r\n:0\r\n:0\r\n",
            ),
            (
                Merge::Concatenate,
                &["*1\r\n:1\r\n", "*0\r\n", "*1\r\n:2\r\n"],
                "*2\r\n:1\r\n:2\r\n",
            ),
            (Merge::Random, &["_\r\n", "$1\r\nk\r\n"], "$1\r\nk\r\n"),
            (Merge::Random, &["$-1\r\n", "$-1\r\n"], "$-1\r\n"),
            (Merge::OneSucceeded, &["-NOTBUSY\r\n", "+OK\r\n"], "+OK\r\n"),
            (
                Merge::OneSucceeded,
                &["-NOTBUSY\r\n", "-UNKILLABLE\r\n"],
                "-UNKILLABLE\r\n",
            ),
        ];
        for (merge, parts, expected) in cases {
            let merged = merge.apply(parts.iter().map(|part| part.as_bytes().to_vec()).collect());
            assert_eq!(String::from_utf8_lossy(&merged), expected, "{merge:?}");
        }
    }
}
