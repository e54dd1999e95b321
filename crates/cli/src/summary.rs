//! Summarizes a snapshot. Reports the number and total size of keys for each type and encoding, and lists the largest
//! keys.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::io::{self, Write};

use holdfast_rdb::file::RdbRecord;
use holdfast_storage::value::{Kind, ValueRef};

/// Number of largest keys to list.
const MAX_LISTED_KEYS: usize = 10;
/// Maximum number of bytes shown per key.
const MAX_KEY_SHOWN_BYTES: usize = 64;

/// Statistics about a snapshot's contents.
#[derive(Debug, Default)]
pub struct Summary {
    /// Number of keys, including expired ones.
    pub keys: u64,
    /// Number of keys with an expiry time.
    pub expiring: u64,
    /// Number of keys that have already expired.
    pub expired: u64,
    /// Number of function libraries.
    pub functions: u64,
    groups: BTreeMap<(&'static str, &'static str), KeyTotals>,
    biggest: BinaryHeap<Reverse<BigKey>>,
}

#[derive(Debug, Default)]
struct KeyTotals {
    keys: u64,
    elements: u64,
    bytes: u64,
}

/// An entry in the list of the largest keys. Entries are compared by size first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct BigKey {
    bytes: u64,
    db: u32,
    key: Vec<u8>,
    key_len: usize,
    kind: &'static str,
    elements: u64,
}

impl Summary {
    /// Adds a key to the summary. `bytes` is the key's size in the file.
    pub fn add(&mut self, record: &RdbRecord, bytes: u64, now_ms: i64) {
        self.keys += 1;
        if let Some(at_ms) = record.expire_at_ms {
            self.expiring += 1;
            self.expired += u64::from(at_ms < now_ms);
        }
        let (kind, encoding, elements) = match &record.value {
            Some(value) => {
                let value = value.as_ref();
                (value.kind().name(), value.encoding(), elements(value))
            }
            None => ("none", "empty", 0),
        };
        let group = self.groups.entry((kind, encoding)).or_default();
        group.keys += 1;
        group.elements += elements;
        group.bytes += bytes;
        if self.biggest.len() == MAX_LISTED_KEYS {
            if self
                .biggest
                .peek()
                .is_some_and(|Reverse(least)| least.bytes >= bytes)
            {
                return;
            }
            self.biggest.pop();
        }
        self.biggest.push(Reverse(BigKey {
            bytes,
            db: record.db,
            key: record.key[..record.key.len().min(MAX_KEY_SHOWN_BYTES)].to_vec(),
            key_len: record.key.len(),
            kind,
            elements,
        }));
    }

    /// Writes the summary tables.
    pub fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.functions > 0 {
            writeln!(out, "[info] {} function libraries", self.functions)?;
        }
        if self.keys == 0 {
            return Ok(());
        }
        let mut groups: Vec<_> = self.groups.iter().collect();
        groups.sort_by_key(|(_, group)| Reverse(group.bytes));
        let bytes: u64 = groups.iter().map(|(_, group)| group.bytes).sum();
        writeln!(out)?;
        writeln!(
            out,
            "{:<8} {:<12} {:>12} {:>14} {:>16} {:>7}",
            "type", "encoding", "keys", "elements", "bytes", "share"
        )?;
        for ((kind, encoding), group) in groups {
            let share = 100.0 * group.bytes as f64 / bytes.max(1) as f64;
            writeln!(
                out,
                "{kind:<8} {encoding:<12} {:>12} {:>14} {:>16} {share:>5.1} %",
                group.keys, group.elements, group.bytes
            )?;
        }
        let mut biggest: Vec<&BigKey> = self.biggest.iter().map(|Reverse(big)| big).collect();
        biggest.sort_by(|a, b| b.cmp(a));
        writeln!(out)?;
        writeln!(out, "the biggest keys")?;
        writeln!(
            out,
            "{:>16} {:>14} {:<8} {:>4} key",
            "bytes", "elements", "type", "db"
        )?;
        for big in biggest {
            let more = if big.key_len > big.key.len() { "..." } else { "" };
            writeln!(
                out,
                "{:>16} {:>14} {:<8} {:>4} {}{more}",
                big.bytes,
                big.elements,
                big.kind,
                big.db,
                big.key.escape_ascii()
            )?;
        }
        Ok(())
    }
}

/// Returns the number of elements in a collection, or 1 for a string.
fn elements(value: ValueRef<'_>) -> u64 {
    let elements = if value.kind() == Kind::String {
        1
    } else {
        value.length()
    };
    elements as u64
}
