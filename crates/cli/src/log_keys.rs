//! Finds the keys that take the most space in an append-only file. The space for a key is the total size of all
//! commands that use the key. Only the largest keys are tracked, so memory use stays low for any file size.
//!
//! Must not know: anything about a command except which of its arguments are keys.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write};

/// Number of largest keys to list.
const MAX_LISTED_KEYS: usize = 10;
/// Maximum number of bytes shown per key.
const MAX_KEY_SHOWN_BYTES: usize = 64;
/// Number of keys kept in the statistics. When the table grows to twice this size, the smallest keys are dropped.
const RETAINED_KEYS: usize = if cfg!(test) { 100 } else { 50_000 };
/// Commands without a key.
const KEYLESS: [&[u8]; 11] = [
    b"SELECT",
    b"MULTI",
    b"EXEC",
    b"FLUSHALL",
    b"FLUSHDB",
    b"SWAPDB",
    b"FUNCTION",
    b"SCRIPT",
    b"EVAL",
    b"EVALSHA",
    b"PUBLISH",
];

/// Per-key size statistics for an append-only file.
#[derive(Debug, Default)]
pub struct LogKeys {
    db: u32,
    hasher: RandomState,
    keys: HashMap<(u32, u64), Share>,
}

/// The space that one key's commands take in the AOF.
#[derive(Debug)]
struct Share {
    bytes: u64,
    commands: u64,
    /// The first bytes of the key. `key_len` is the length of the whole key.
    key: Vec<u8>,
    key_len: usize,
}

impl LogKeys {
    /// Resets the selected database before the next AOF file is read, because every file begins in database 0.
    pub fn begin_part(&mut self) {
        self.db = 0;
    }

    /// Adds a command to the statistics. `name` is the command name in upper case, and `bytes` is the command's size.
    pub fn add(&mut self, name: &[u8], args: &[Vec<u8>], bytes: u64) {
        if name == b"SELECT" {
            let db = args
                .get(1)
                .and_then(|db| std::str::from_utf8(db).ok()?.parse().ok());
            self.db = db.unwrap_or(0);
        }
        if KEYLESS.contains(&name) {
            return;
        }
        if name == b"MSET" || name == b"MSETNX" {
            for pair in args[1..].chunks(2) {
                self.add_key(&pair[0], pair.iter().map(|arg| arg.len() as u64).sum());
            }
            return;
        }
        let at = if name == b"BITOP" || name == b"XGROUP" {
            2
        } else {
            1
        };
        if let Some(key) = args.get(at) {
            self.add_key(key, bytes);
        }
    }

    fn add_key(&mut self, key: &[u8], bytes: u64) {
        let share = self
            .keys
            .entry((self.db, self.hasher.hash_one(key)))
            .or_insert_with(|| Share {
                bytes: 0,
                commands: 0,
                key: key[..key.len().min(MAX_KEY_SHOWN_BYTES)].to_vec(),
                key_len: key.len(),
            });
        share.bytes += bytes;
        share.commands += 1;
        if self.keys.len() >= 2 * RETAINED_KEYS {
            let mut sizes: Vec<u64> = self.keys.values().map(|share| share.bytes).collect();
            let (_, least, _) = sizes.select_nth_unstable_by_key(RETAINED_KEYS, |bytes| Reverse(*bytes));
            let least = *least;
            self.keys.retain(|_, share| share.bytes > least);
        }
    }

    /// Prints a table of the largest keys. Prints nothing if no keys were found.
    pub fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.keys.is_empty() {
            return Ok(());
        }
        let mut biggest: Vec<_> = self.keys.iter().collect();
        biggest.sort_by_key(|((db, _), share)| (Reverse(share.bytes), *db, &share.key));
        writeln!(out)?;
        writeln!(out, "the keys that account for most of the commands")?;
        writeln!(out, "{:>16} {:>14} {:>4} key", "bytes", "commands", "db")?;
        for ((db, _), share) in biggest.into_iter().take(MAX_LISTED_KEYS) {
            let more = if share.key_len > share.key.len() {
                "..."
            } else {
                ""
            };
            let (bytes, commands) = (share.bytes, share.commands);
            writeln!(
                out,
                "{bytes:>16} {commands:>14} {db:>4} {}{more}",
                share.key.escape_ascii()
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(keys: &mut LogKeys, line: &str) {
        let args: Vec<Vec<u8>> = line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
        keys.add(&args[0].clone(), &args, line.len() as u64);
    }

    fn report_lines(keys: &LogKeys) -> Vec<String> {
        let mut out = Vec::new();
        keys.write(&mut out).unwrap();
        let text = String::from_utf8(out).unwrap();
        let rows = text.lines().skip(3);
        rows.map(|row| row.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect()
    }

    #[test]
    fn bytes_are_counted_by_database_and_key() {
        let mut keys = LogKeys::default();
        for line in [
            "SET a 12345",
            "APPEND a 1",
            "SELECT 3",
            "SET a 1",
            "XGROUP CREATE s g 0",
            "MSET b 12 a 123456",
            "FLUSHALL",
        ] {
            add(&mut keys, line);
        }
        assert_eq!(
            report_lines(&keys),
            ["21 2 0 a", "19 1 3 s", "14 2 3 a", "3 1 3 b"]
        );
        keys.begin_part();
        add(&mut keys, "SET c 1");
        assert!(report_lines(&keys).contains(&"7 1 0 c".to_owned()));
    }

    #[test]
    fn largest_keys_survive_pruning() {
        let mut keys = LogKeys::default();
        for i in 0..10_000 {
            add(&mut keys, &format!("SET key:{i} v"));
            if i % 10 == 0 {
                add(&mut keys, "RPUSH big 1234567890");
            }
            assert!(keys.keys.len() < 2 * RETAINED_KEYS);
        }
        assert_eq!(report_lines(&keys)[0], "20000 1000 0 big");
    }
}
