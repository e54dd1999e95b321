//! The intentional differences between Holdfast and each reference server, also listed in
//! docs/reference/compatibility.md.
//!
//! A run prints how often each entry matched. Each entry needs a program in `explained/examples.txt` that shows it.

mod common;
mod redis7;
mod redis8;
mod valkey9;

use std::collections::BTreeMap;

use super::oracle::Oracle;
use crate::reply::Reply;

/// The text that explains an intentional difference.
pub type Reason = &'static str;

const SCANS: &[&str] = &["SCAN", "HSCAN", "SSCAN", "ZSCAN"];
const HEXPIRES: &[&str] = &["HEXPIRE", "HPEXPIRE", "HEXPIREAT", "HPEXPIREAT"];

/// An intentional difference, with a predicate that recognizes it.
enum Entry {
    /// The replies differ, but the data stays equal.
    Replies(Reason, fn(&Case<'_>) -> bool),
    /// OBJECT ENCODING gives one of these pairs, Holdfast's first. The predicate must accept a command that has used the
    /// value since the data was last compared.
    Encodings(
        Reason,
        &'static [(&'static str, &'static str)],
        fn(&Call<'_>) -> bool,
    ),
    /// The two servers may publish different keyspace events. The second field lists the names of the affected events.
    Events(Reason, &'static [&'static str], fn(&Call<'_>) -> bool),
    /// The command is not sent, because it would leave the two servers with different data.
    Skip(Reason, fn(&Call<'_>) -> bool),
}

/// A command with its name and arguments.
struct Call<'a>(&'a [Vec<u8>]);

/// A command to which the servers replied differently.
struct Case<'a> {
    call: Call<'a>,
    subject: &'a Reply,
    oracle: &'a Reply,
}

fn entries(against: Oracle) -> impl Iterator<Item = &'static Entry> {
    let lists: &[&[Entry]] = match against {
        Oracle::Redis7 => &[redis7::ENTRIES, common::BY_CHANCE, common::ENTRIES],
        Oracle::Redis8 => &[redis8::ENTRIES, common::BY_CHANCE, common::ENTRIES],
        Oracle::Valkey9 => &[valkey9::ENTRIES, common::BY_CHANCE, common::ENTRIES],
        Oracle::Holdfast => &[common::BY_CHANCE],
    };
    lists.iter().copied().flatten()
}

/// Returns the intentional differences from the server `against`.
pub fn reasons(against: Oracle) -> impl Iterator<Item = Reason> {
    entries(against).map(|entry| {
        let (Entry::Replies(reason, _)
        | Entry::Encodings(reason, ..)
        | Entry::Events(reason, ..)
        | Entry::Skip(reason, _)) = entry;
        *reason
    })
}

/// Returns the known reason, if any, why the two servers reply differently to `args`.
pub fn for_replies(against: Oracle, args: &[Vec<u8>], subject: &Reply, oracle: &Reply) -> Option<Reason> {
    let case = Case {
        call: Call(args),
        subject,
        oracle,
    };
    entries(against).find_map(|entry| match entry {
        Entry::Replies(reason, applies) => applies(&case).then_some(*reason),
        Entry::Encodings(..) | Entry::Events(..) | Entry::Skip(..) => None,
    })
}

/// Returns the known reason, if any, why the servers reply differently to OBJECT ENCODING after the commands in `history`.
pub fn for_encodings(
    against: Oracle,
    args: &[Vec<u8>],
    subject: &Reply,
    oracle: &Reply,
    history: &[Vec<Vec<u8>>],
) -> Option<Reason> {
    let key = args.get(2).filter(|_| Call(args).is(&["OBJECT"]))?;
    let pair = subject.text().zip(oracle.text())?;
    entries(against).find_map(|entry| match entry {
        Entry::Encodings(reason, pairs, is_cause) => {
            (pairs.contains(&pair) && has_cause(key, history, *is_cause)).then_some(*reason)
        }
        Entry::Replies(..) | Entry::Events(..) | Entry::Skip(..) => None,
    })
}

/// Returns `true` if `is_cause` accepts a command on `key`, or on a key from which its value may have been copied.
fn has_cause(key: &Vec<u8>, history: &[Vec<Vec<u8>>], is_cause: fn(&Call<'_>) -> bool) -> bool {
    let mut names = vec![key];
    history.iter().rev().any(|args| {
        let is_related = args.iter().any(|arg| names.contains(&arg));
        if is_related && Call(args).is(&["RENAME", "RENAMENX", "COPY", "EVAL"]) {
            names.extend(&args[1..]);
        }
        is_related && is_cause(&Call(args))
    })
}

/// Looks for an intentional difference in how the two servers publish the keyspace event `name` for the command `args`.
/// Returns the explanation of that difference.
pub fn for_event(against: Oracle, args: &[Vec<u8>], name: &str) -> Option<Reason> {
    entries(against).find_map(|entry| match entry {
        Entry::Events(reason, names, applies) => {
            (names.contains(&name) && applies(&Call(args))).then_some(*reason)
        }
        Entry::Replies(..) | Entry::Encodings(..) | Entry::Skip(..) => None,
    })
}

/// Returns the reason, if any, why `args` must not be sent.
pub fn for_skipping(against: Oracle, args: &[Vec<u8>]) -> Option<Reason> {
    entries(against).find_map(|entry| match entry {
        Entry::Skip(reason, applies) => applies(&Call(args)).then_some(*reason),
        Entry::Replies(..) | Entry::Encodings(..) | Entry::Events(..) => None,
    })
}

impl Call<'_> {
    /// Returns `true` if the command's name is one of `names`.
    fn is(&self, names: &[&str]) -> bool {
        names.iter().any(|name| self.has_at(0, name))
    }

    /// Returns `true` if the command's name starts with `prefix`, which must be in upper case.
    fn starts_with(&self, prefix: &str) -> bool {
        self.0
            .first()
            .is_some_and(|name| name.to_ascii_uppercase().starts_with(prefix.as_bytes()))
    }

    /// Returns `true` if the argument at `index` equals `word`, ignoring case. Index 0 is the command name.
    fn has_at(&self, index: usize, word: &str) -> bool {
        self.0
            .get(index)
            .is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
    }

    /// Returns `true` if any argument is `word`, ignoring case.
    fn has(&self, word: &str) -> bool {
        self.count(word) > 0
    }

    /// Returns how many arguments are `word`, ignoring case.
    fn count(&self, word: &str) -> usize {
        (1..self.0.len())
            .filter(|index| self.has_at(*index, word))
            .count()
    }

    /// Returns `true` if an argument after the key is too long for a listpack.
    fn has_long_element(&self) -> bool {
        const LISTPACK_VALUE_BYTES: usize = 64;
        self.0.iter().skip(2).any(|arg| arg.len() > LISTPACK_VALUE_BYTES)
    }

    /// For ACL DRYRUN and COMMAND GETKEYS, returns the command given in their arguments. For any other command, returns
    /// that command itself.
    fn inner(&self) -> Call<'_> {
        let start = if self.has_at(1, "DRYRUN") {
            3
        } else if self.has_at(1, "GETKEYS") {
            2
        } else {
            0
        };
        Call(self.0.get(start..).unwrap_or_default())
    }
}

impl Case<'_> {
    /// Returns `true` if Holdfast's reply is an error or a string that contains `text`.
    fn subject_says(&self, text: &str) -> bool {
        message(self.subject).is_some_and(|message| message.contains(text))
    }

    /// Returns `true` if the reference server's reply is an error or a string that contains `text`.
    fn oracle_says(&self, text: &str) -> bool {
        message(self.oracle).is_some_and(|message| message.contains(text))
    }

    /// Returns `true` if both replies are errors.
    fn both_fail(&self) -> bool {
        self.subject.is_error() && self.oracle.is_error()
    }
}

/// Returns `true` if the replies are equal, using `same` to compare numbers.
fn same_numbers(left: &Reply, right: &Reply, same: fn(f64, f64) -> bool) -> bool {
    let number = |text: &[u8]| std::str::from_utf8(text).ok()?.parse::<f64>().ok();
    left == right
        || match (left, right) {
            (Reply::Array(left), Reply::Array(right)) => {
                left.len() == right.len()
                    && left
                        .iter()
                        .zip(right)
                        .all(|(left, right)| same_numbers(left, right, same))
            }
            (Reply::Bulk(left), Reply::Bulk(right)) | (Reply::Double(left), Reply::Double(right)) => {
                number(left)
                    .zip(number(right))
                    .is_some_and(|(left, right)| same(left, right))
            }
            _ => false,
        }
}

/// Flattens an ACL reply into one line per value, and removes each of `words` from the lines. Also replaces the key
/// pattern `%RW~*` with the equivalent `~*`.
fn lines_without(reply: &Reply, words: &[&str]) -> Vec<String> {
    if let Some(elements) = reply.elements() {
        return elements
            .iter()
            .flat_map(|element| lines_without(element, words))
            .collect();
    }
    if reply.text().is_some_and(|text| words.contains(&text)) {
        return Vec::new();
    }
    let line = reply.lines().concat().replace("%RW~*", "~*");
    vec![
        line.split(' ')
            .filter(|word| !words.contains(word))
            .collect::<Vec<_>>()
            .join(" "),
    ]
}

/// Returns the text of an error or a string.
fn message(reply: &Reply) -> Option<String> {
    let bytes = if let Reply::Error(bytes) = reply {
        bytes
    } else {
        reply.bytes()?
    };
    Some(String::from_utf8_lossy(bytes).into_owned())
}

/// Counts how often each intentional difference occurred.
#[derive(Debug, Clone, Default)]
pub struct Usage {
    counts: BTreeMap<Reason, u64>,
}

impl Usage {
    /// Counts one occurrence of the difference that `reason` explains.
    pub fn add(&mut self, reason: Reason) {
        *self.counts.entry(reason).or_default() += 1;
    }

    /// Returns how many intentional differences have occurred.
    pub fn total(&self) -> u64 {
        self.counts.values().sum()
    }

    /// Returns the intentional differences that have occurred.
    pub fn reasons(&self) -> Vec<Reason> {
        self.counts.keys().copied().collect()
    }

    /// Lists each intentional difference from the server `against`, with the number of times it occurred.
    pub fn to_text(&self, against: Oracle) -> String {
        let line = |entry: &Entry| {
            let (effect, reason) = match entry {
                Entry::Replies(reason, _) | Entry::Encodings(reason, ..) => ("replies", reason),
                Entry::Events(reason, ..) => ("events", reason),
                Entry::Skip(reason, _) => ("skipped", reason),
            };
            format!(
                "{:>8} x {effect}: {reason}",
                self.counts.get(reason).unwrap_or(&0)
            )
        };
        entries(against).map(line).collect::<Vec<_>>().join("\n")
    }
}
