//! ACL LOG: a bounded list of denials, newest first. If the same denial occurs again within a minute, the existing
//! entry's count is incremented and no new entry is added.

use std::collections::VecDeque;

/// Where a command came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Context {
    /// A client sent the command outside a transaction.
    Toplevel,
    /// The command was part of a transaction.
    Multi,
    /// A script called the command.
    Lua,
}

impl Context {
    /// Returns the name that Redis uses for this context.
    pub fn name(self) -> &'static str {
        match self {
            Self::Toplevel => "toplevel",
            Self::Multi => "multi",
            Self::Lua => "lua",
        }
    }
}

/// A description of one denied command or failed login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incident {
    /// The kind of denial: `command`, `key`, `channel` or `auth`.
    pub reason: &'static str,
    /// Where the command came from.
    pub context: Context,
    /// The command, key or channel.
    pub object: Box<[u8]>,
    /// The user.
    pub username: Box<[u8]>,
}

/// One line of the log.
#[derive(Clone, Debug)]
pub struct AclLogEntry {
    /// The denial.
    pub incident: Incident,
    /// Number of occurrences.
    pub count: u64,
    /// The client that was denied most recently, in CLIENT LIST format.
    pub client: String,
    /// Entry id.
    pub id: u64,
    /// Time of the first occurrence, in Unix ms.
    pub created_ms: i64,
    /// Time of the latest occurrence, in Unix ms.
    pub updated_ms: i64,
}

/// A bounded list of ACL denials, newest first.
#[derive(Debug, Default)]
pub struct AclLog {
    entries: VecDeque<AclLogEntry>,
    next_id: u64,
}

/// Merge window, in ms. If a denial is repeated within this time, it is merged into the existing entry.
const MERGE_WINDOW_MS: i64 = 60_000;
/// Number of recent entries to check when looking for a duplicate of a new denial.
const MAX_SEARCHED_ENTRIES: usize = 10;
/// Maximum stored length of an object or user name, in bytes.
const MAX_TEXT_BYTES: usize = 1024;

impl AclLog {
    /// Records a denial, keeping at most `max_len` entries.
    pub fn add(&mut self, mut incident: Incident, client: String, now_ms: i64, max_len: usize) {
        for text in [&mut incident.object, &mut incident.username] {
            if text.len() > MAX_TEXT_BYTES {
                *text = text[..MAX_TEXT_BYTES].into();
            }
        }
        let same =
            |known: &AclLogEntry| known.incident == incident && now_ms - known.updated_ms <= MERGE_WINDOW_MS;
        let at = self.entries.iter().take(MAX_SEARCHED_ENTRIES).position(same);
        if let Some(mut known) = at.and_then(|at| self.entries.remove(at)) {
            known.count += 1;
            known.updated_ms = now_ms;
            known.client = client;
            self.entries.push_front(known);
        } else {
            self.entries.push_front(AclLogEntry {
                incident,
                count: 1,
                client,
                id: self.next_id,
                created_ms: now_ms,
                updated_ms: now_ms,
            });
            self.next_id += 1;
        }
        self.trim(max_len);
    }

    /// Keeps the newest `max_len` entries.
    pub fn trim(&mut self, max_len: usize) {
        self.entries.truncate(max_len);
    }

    /// Returns the entries, newest first.
    pub fn entries(&self) -> impl ExactSizeIterator<Item = &AclLogEntry> {
        self.entries.iter()
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        self.entries.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn incident(object: &str) -> Incident {
        Incident {
            reason: "key",
            context: Context::Toplevel,
            object: object.as_bytes().into(),
            username: b"u"[..].into(),
        }
    }

    #[test]
    fn repeated_denials_within_a_minute_are_merged() {
        let mut log = AclLog::default();
        log.add(incident("a"), "one".into(), 0, 10);
        log.add(incident("b"), "two".into(), 10, 10);
        log.add(incident("a"), "three".into(), 60_000, 10);
        log.add(incident("b"), "four".into(), 60_011, 10);
        log.add(incident("a"), "five".into(), 120_000, 10);
        let seen: Vec<_> = log
            .entries()
            .map(|e| {
                (
                    e.incident.object[0],
                    e.count,
                    e.id,
                    e.updated_ms,
                    e.client.as_str(),
                )
            })
            .collect();
        assert_eq!(
            seen,
            [
                (b'a', 3, 0, 120_000, "five"),
                (b'b', 1, 2, 60_011, "four"),
                (b'b', 1, 1, 10, "two")
            ]
        );
    }

    #[test]
    fn log_length_is_bounded() {
        let mut log = AclLog::default();
        for i in 0..20 {
            log.add(incident(&format!("{i}")), String::new(), 0, 3);
        }
        assert_eq!(log.entries().len(), 3);
        log.add(incident(&"x".repeat(5000)), String::new(), 0, 3);
        assert_eq!(
            log.entries().next().unwrap().incident.object.len(),
            MAX_TEXT_BYTES
        );
        log.add(incident("y"), String::new(), 0, 0);
        assert_eq!(log.entries().len(), 0);
    }
}
