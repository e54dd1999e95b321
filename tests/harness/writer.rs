//! The checked writer. It writes numbered keys, records which writes were acknowledged, and later lists the keys that
//! lack a write or got one twice. [`Ledger`] keeps the books, and [`Writer`] drives a ledger from a thread.
//!
//! Every write is an increment, so a key's value shows how many writes were applied to it. Key number `n` grows in steps
//! of `n`, so the value of another key is noticed too.
//!
//! Must not know: how commands travel, and the faults that the test injects.

mod runner;

use anyhow::{Result, bail, ensure};

pub use self::runner::{Ack, UNTHROTTLED, Writer, Written, direct, routed};
use crate::reply::Reply;

/// Maximum number of read commands in one batch.
const READ_BATCH_KEYS: usize = 500;
/// Errors with which a server says that it has not run a command.
const REFUSALS: [&str; 7] = [
    "ASK ",
    "CLUSTERDOWN",
    "LOADING",
    "MOVED ",
    "NOREPLICAS",
    "READONLY",
    "TRYAGAIN",
];

/// The words of a command.
pub type Command = Vec<String>;

/// Commands that must be sent in order on one connection.
#[derive(Clone, Debug)]
pub struct Request {
    /// The key by which a cluster client routes the commands.
    pub key: String,
    /// The commands.
    pub commands: Vec<Command>,
    /// Index of the key in the ledger.
    index: usize,
}

/// What a client knows about a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The write must be applied exactly once.
    Acknowledged,
    /// The write must not be applied.
    Refused,
    /// The write may be applied once, now or later.
    Unknown,
}

/// The limits for the number of writes that were applied to a key.
#[derive(Clone, Copy, Debug, Default)]
struct Applied {
    least: i64,
    most: i64,
}

/// The writes of one client. The client must wait for the outcome of a write before it writes the same key again.
#[derive(Debug, Default)]
pub struct Ledger {
    prefix: String,
    /// The number of keys that are written in turn, or `None` if each write has a new key.
    key_count: Option<usize>,
    has_pairs: bool,
    uses_wait: bool,
    keys: Vec<Applied>,
    writes: usize,
    acknowledged: usize,
    unknown: usize,
    /// Descriptions of the wrong values in replies so far.
    anomalies: Vec<String>,
}

impl Ledger {
    /// Writes each of the keys `PREFIX1`, `PREFIX2` and so on once. A hash tag in `prefix` keeps them in one slot. The
    /// keys must not exist yet.
    pub fn new(prefix: &str) -> Ledger {
        Ledger {
            prefix: prefix.to_owned(),
            ..Ledger::default()
        }
    }

    /// Writes only `key_count` keys, in turn.
    #[must_use]
    pub fn reusing(mut self, key_count: usize) -> Ledger {
        self.key_count = Some(key_count);
        self
    }

    /// Gives each key a twin in the same slot, and writes both in one transaction. The prefix must have no hash tag.
    #[must_use]
    pub fn in_pairs(mut self) -> Ledger {
        self.has_pairs = true;
        self
    }

    /// Follows each write with WAIT 1. A write counts as acknowledged only if a replica has it.
    #[must_use]
    pub fn with_wait(mut self) -> Ledger {
        self.uses_wait = true;
        self
    }

    /// Returns the next write. Its outcome counts as unknown until it is recorded.
    pub fn next_write(&mut self) -> Request {
        let index = self.key_count.map_or(self.writes, |count| self.writes % count);
        if index == self.keys.len() {
            self.keys.push(Applied::default());
        }
        self.writes += 1;
        self.unknown += 1;
        self.keys[index].most += 1;
        let (names, step) = (self.names(index), (index + 1).to_string());
        let mut commands = Vec::from_iter(names.iter().map(|name| command(&["INCRBY", name, &step])));
        if self.has_pairs {
            commands.insert(0, command(&["MULTI"]));
            commands.push(command(&["EXEC"]));
        }
        if self.uses_wait {
            commands.push(command(&["WAIT", "1", "500"]));
        }
        let key = names[0].clone();
        Request { key, commands, index }
    }

    /// Records the outcome of a write. Call either this or [`Ledger::record_replies`], once.
    pub fn record(&mut self, write: &Request, outcome: Outcome) {
        match outcome {
            Outcome::Acknowledged => {
                self.keys[write.index].least += 1;
                self.acknowledged += 1;
            }
            Outcome::Refused => self.keys[write.index].most -= 1,
            Outcome::Unknown => return,
        }
        self.unknown -= 1;
    }

    /// Derives the outcome of a write from its replies, one per command, and records it. Also checks the new value.
    pub fn record_replies(&mut self, write: &Request, replies: &[Reply]) -> Outcome {
        let (results, wait) = replies.split_at(replies.len() - usize::from(self.uses_wait));
        // The first error decides, because a transaction with a refused command does not run at all.
        let outcome = match results.iter().find(|reply| reply.is_error()) {
            Some(error) if error.is_error_among(&REFUSALS) => Outcome::Refused,
            None if wait.iter().all(|replicas| replicas.integer() > Some(0)) => Outcome::Acknowledged,
            Some(_) | None => Outcome::Unknown,
        };
        self.record(write, outcome);
        if let (Outcome::Acknowledged, Some(value)) = (outcome, results.last()) {
            match self.check(write.index, value) {
                Ok(applied) => self.keys[write.index].least = applied,
                Err(anomaly) => self.anomalies.push(anomaly.to_string()),
            }
        }
        outcome
    }

    /// Returns the number of acknowledged writes.
    pub fn acknowledged(&self) -> usize {
        self.acknowledged
    }

    /// Returns the number of writes with an unknown outcome.
    pub fn unknown(&self) -> usize {
        self.unknown
    }

    /// Reads all keys, and describes each wrong value that is stored or was in a reply. `read` gets batches of commands,
    /// and returns a reply for each. The second word of a command is the key to route by.
    ///
    /// # Errors
    /// Fails if `read` fails or returns an error reply.
    pub fn verify(&self, mut read: impl FnMut(&[Command]) -> Result<Vec<Reply>>) -> Result<Vec<String>> {
        let mut anomalies = self.anomalies.clone();
        for indexes in Vec::from_iter(0..self.keys.len()).chunks(READ_BATCH_KEYS) {
            let replies = read(&Vec::from_iter(indexes.iter().map(|index| self.read(*index))))?;
            ensure!(
                replies.len() == indexes.len(),
                "too few or too many replies: {replies:?}"
            );
            for (index, reply) in indexes.iter().zip(&replies) {
                ensure!(!reply.is_error(), "{:?}: {reply:?}", self.read(*index));
                anomalies.extend(self.check(*index, reply).err().map(|anomaly| anomaly.to_string()));
            }
        }
        Ok(anomalies)
    }

    fn names(&self, index: usize) -> Vec<String> {
        let name = format!("{}{}", self.prefix, index + 1);
        match self.has_pairs {
            true => vec![name.clone(), format!("{{{name}}}twin")],
            false => vec![name],
        }
    }

    fn read(&self, index: usize) -> Command {
        [command(&["MGET"]), self.names(index)].concat()
    }

    /// Checks a reply with the values of a key and its twin. Returns the number of applied writes.
    fn check(&self, index: usize, reply: &Reply) -> Result<i64> {
        let (names, step) = (self.names(index), i64::try_from(index + 1)?);
        let number = |value: &Reply| match value.is_null() {
            true => Some(0),
            false => value.integer().or_else(|| value.text()?.parse().ok()),
        };
        let values = Vec::from_iter(reply.elements().unwrap_or(vec![reply]).into_iter().map(number));
        let applied = match values.first() {
            Some(&Some(value)) if value % step == 0 && values == vec![Some(value); names.len()] => {
                value / step
            }
            _ => bail!("{names:?}: no sequence of whole writes gives {reply:?}"),
        };
        let (key, Applied { least, most }) = (&names[0], self.keys[index]);
        ensure!(
            applied >= least,
            "{key} lost a write: it has {applied} of {least}"
        );
        ensure!(
            applied <= most,
            "{key} got a write twice, or a refused one: it has {applied} of {most}"
        );
        Ok(applied)
    }
}

fn command(words: &[&str]) -> Command {
    words.iter().map(|word| (*word).to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn anomalies(ledger: &Ledger, stored: &[&[i64]]) -> String {
        let values = |values: &&[i64]| Reply::Array(values.iter().copied().map(Reply::Integer).collect());
        let found = ledger.verify(|_| Ok(stored.iter().map(values).collect()));
        found.unwrap().concat()
    }

    #[test]
    fn each_outcome_allows_only_its_values() {
        let mut ledger = Ledger::new("k");
        for outcome in [Outcome::Acknowledged, Outcome::Refused, Outcome::Unknown] {
            let write = ledger.next_write();
            ledger.record(&write, outcome);
        }
        assert_eq!(anomalies(&ledger, &[&[1], &[0], &[0]]), "");
        assert_eq!(anomalies(&ledger, &[&[1], &[0], &[3]]), "");
        assert!(anomalies(&ledger, &[&[0], &[0], &[0]]).contains("k1 lost"));
        assert!(anomalies(&ledger, &[&[2], &[0], &[0]]).contains("k1 got"));
        assert!(anomalies(&ledger, &[&[1], &[2], &[0]]).contains("k2 got"));
        assert!(anomalies(&ledger, &[&[1], &[0], &[1]]).contains("k3"));
    }

    #[test]
    fn replies_reveal_a_loss_that_later_writes_hide() {
        let mut ledger = Ledger::new("k").reusing(1).with_wait();
        for (value, replicas) in [(1, 0), (2, 1), (2, 1), (3, 1)] {
            let write = ledger.next_write();
            ledger.record_replies(&write, &[Reply::Integer(value), Reply::Integer(replicas)]);
        }
        assert_eq!((ledger.acknowledged(), ledger.unknown()), (3, 1));
        assert!(anomalies(&ledger, &[&[4]]).contains("k1 lost"));
    }

    #[test]
    fn half_a_transaction_is_an_anomaly() {
        let mut ledger = Ledger::new("k").in_pairs();
        ledger.next_write();
        assert_eq!(anomalies(&ledger, &[&[1, 1]]), "");
        assert_ne!(anomalies(&ledger, &[&[1, 0]]), "");
    }
}
