//! Combines the replies that several nodes have given to one command.
//!
//! Must not know: the command, the nodes.

mod info;

use std::cmp::Reverse;
use std::collections::HashMap;

use holdfast_commands::spec::Merge;
use holdfast_resp::Proto;
use holdfast_resp::{Reply, RespValue, decode_value, parse_i64};
use rand::seq::IteratorRandom;

const DIFFERENT_REPLIES: &[u8] =
    b"-ERR The shards have given different replies. Send this command to the own port of a node\r\n";

const PARTLY_DONE: &[u8] = b" (the command has taken effect on other nodes)\r\n";

/// Combines encoded replies. An empty one stands for a node that could not be reached.
pub(crate) fn apply(merge: Merge, mut parts: Vec<Vec<u8>>) -> Vec<u8> {
    let asked = parts.len();
    parts.retain(|part| !part.is_empty());
    let find = |is_wanted: fn(&[u8]) -> bool| parts.iter().position(|part| is_wanted(part));
    let is_error = |part: &[u8]| part.starts_with(b"-");
    let chosen = match (merge, find(is_error)) {
        (Merge::OneSucceeded, _) => {
            find(|part| !part.starts_with(b"-")).or(find(|part| !part.starts_with(b"-NOTBUSY")))
        }
        (Merge::AllSucceeded, Some(error)) if !parts.iter().all(|part| is_error(part)) => {
            return [parts[error].trim_ascii_end(), PARTLY_DONE].concat();
        }
        (_, Some(error)) => Some(error),
        (Merge::Same, None) if parts.iter().any(|part| *part != parts[0]) => {
            return DIFFERENT_REPLIES.to_vec();
        }
        (Merge::AllSucceeded | Merge::Same, None) => None,
        (Merge::Sum, None) => return fold(&parts, i64::saturating_add),
        (Merge::Min, None) => return fold(&parts, i64::min),
        (Merge::Max, None) => return fold(&parts, i64::max),
        (Merge::Concatenate, None) => return concatenate(parts),
        (Merge::Newest(count), None) => return newest(&parts, count),
        (Merge::Info, None) => return merge_texts(&parts, |texts| info::merge(texts, asked)),
        (Merge::Clients, None) => return merge_texts(&parts, clients),
        (Merge::Random, None) => {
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

/// Inserts replies into that of an EXEC, which is the first of `parts`. The others get the indexes `positions`.
pub(crate) fn insert(positions: &[usize], mut parts: Vec<Vec<u8>>) -> Vec<u8> {
    let inserted = parts.split_off(1.min(parts.len()));
    let exec = parts.pop().unwrap_or_default();
    let Some(mut elements) = elements(&exec) else {
        return exec;
    };
    for (position, reply) in positions.iter().zip(&inserted) {
        elements.insert(elements.len().min(*position), reply);
    }
    array_of(&elements)
}

/// Combines arrays into one. Each of `positions` lists the indexes that the elements of one part get. Returns `None` if a
/// part has the wrong form.
pub(crate) fn interleave<'p>(
    positions: &[Vec<usize>],
    parts: impl Iterator<Item = &'p [u8]>,
) -> Option<Vec<u8>> {
    let mut all = vec![&[][..]; positions.iter().map(Vec::len).sum()];
    for (part, positions) in parts.zip(positions) {
        let own = elements(part).filter(|own| own.len() == positions.len())?;
        for (element, at) in own.into_iter().zip(positions) {
            all[*at] = element;
        }
    }
    Some(array_of(&all))
}

fn array_of(elements: &[&[u8]]) -> Vec<u8> {
    let mut reply = Reply::default();
    reply.array(elements.len());
    elements.iter().for_each(|element| reply.raw(element));
    reply.into_inner()
}

/// Returns the encoded elements of an array, or `None` for any other reply.
pub(crate) fn elements(reply: &[u8]) -> Option<Vec<&[u8]>> {
    let (header, mut rest) = reply.split_at(reply.iter().position(|byte| *byte == b'\n')? + 1);
    let count = usize::try_from(parse_i64(header.strip_prefix(b"*")?.trim_ascii_end())?).ok()?;
    (0..count).map(|_| rest.split_off(..value_bytes(rest)?)).collect()
}

/// Returns the size of the first value in `input`. Unlike decoding, this copies nothing and allows any depth.
fn value_bytes(input: &[u8]) -> Option<usize> {
    let (mut rest, mut missing) = (input, 1usize);
    while missing > 0 {
        let line = rest.split_off(..=rest.iter().position(|byte| *byte == b'\n')?)?;
        // A null has the length -1.
        let length = parse_i64(line[1..].trim_ascii_end()).and_then(|length| usize::try_from(length).ok());
        let nested = match (line[0], length) {
            (b'$' | b'=' | b'!', Some(bytes)) => {
                rest = rest.get(bytes + 2..)?;
                0
            }
            (b'*' | b'~' | b'>', Some(elements)) => elements,
            (b'%', Some(pairs)) => 2 * pairs,
            (b'|', Some(pairs)) => 2 * pairs + 1,
            _ => 0,
        };
        missing = (missing - 1).checked_add(nested)?;
    }
    Some(input.len() - rest.len())
}

fn decode(part: &[u8]) -> Option<RespValue> {
    Some(decode_value(part).ok()??.0)
}

/// Combines replies that are texts, and keeps their type.
fn merge_texts(parts: &[Vec<u8>], combine: impl FnOnce(&[String]) -> String) -> Vec<u8> {
    let (mut texts, mut proto) = (Vec::new(), Proto::Resp2);
    for value in parts.iter().filter_map(|part| decode(part)) {
        if matches!(value, RespValue::Verbatim(..)) {
            proto = Proto::Resp3;
        }
        if let RespValue::Bulk(text) | RespValue::Verbatim(_, text) = value {
            texts.push(String::from_utf8_lossy(&text).into_owned());
        }
    }
    let mut reply = Reply::new(Vec::new(), proto);
    reply.verbatim("txt", combine(&texts).as_bytes());
    reply.into_inner()
}

/// Combines the texts of CLIENT LIST. A client has a line on each node that has run its requests, and always on the first.
fn clients(texts: &[String]) -> String {
    fn field<'t>(line: &'t str, name: &str) -> &'t str {
        line.split(' ')
            .find_map(|word| word.strip_prefix(name))
            .unwrap_or_default()
    }
    let inactivity = |line: &str| {
        (
            !field(line, "flags=").contains('b'),
            field(line, "idle=").parse::<u64>().unwrap_or(u64::MAX),
        )
    };
    let mut most_active = HashMap::new();
    for line in texts.iter().flat_map(|text| text.lines()) {
        let known = most_active.entry(field(line, "id=")).or_insert(line);
        if inactivity(line) < inactivity(known) {
            *known = line;
        }
    }
    let listed = texts.iter().take(1).flat_map(|text| text.lines());
    listed
        .filter_map(|line| most_active.remove(field(line, "id=")))
        .flat_map(|line| [line, "\n"])
        .collect()
}

fn newest(parts: &[Vec<u8>], count: usize) -> Vec<u8> {
    let mut entries = Vec::new();
    for part in parts {
        if let Some(RespValue::Array(own)) = decode(part) {
            entries.extend(own);
        }
    }
    entries.sort_by_key(|entry| match entry {
        RespValue::Array(fields) => match fields.get(1) {
            Some(RespValue::Int(time)) => Reverse(*time),
            _ => Reverse(0),
        },
        _ => Reverse(0),
    });
    entries.truncate(count);
    let mut reply = Reply::default();
    RespValue::Array(entries).write(&mut reply);
    reply.into_inner()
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
    let values = parts.iter().filter_map(|part| decode(part));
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
            let merged = apply(merge, parts.iter().map(|part| part.as_bytes().to_vec()).collect());
            assert_eq!(String::from_utf8_lossy(&merged), expected, "{merge:?}");
        }
    }

    #[test]
    fn arrays_with_elements_of_any_type_and_depth_are_interleaved() {
        let deep = "*1\r\n".repeat(500) + "*-1\r\n";
        let (map, text) = ("%1\r\n:5\r\n~1\r\n_\r\n", "$4\r\n*1\r\n\r\n");
        let parts = [format!("*2\r\n{deep}$-1\r\n"), format!("*2\r\n{map}{text}")];
        let combine = |positions: &[Vec<usize>]| interleave(positions, parts.iter().map(String::as_bytes));
        let expected = format!("*4\r\n{map}{deep}{text}$-1\r\n");
        assert_eq!(combine(&[vec![1, 3], vec![0, 2]]), Some(expected.into_bytes()));
        assert_eq!(combine(&[vec![1], vec![0, 2]]), None);
    }
}
