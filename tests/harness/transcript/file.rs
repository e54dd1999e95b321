//! Finds and parses transcript files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::words;

pub(super) const WAITS: &str = "(waits)";
pub(super) const NO_REPLY: &str = "(no reply)";
pub(super) const CLOSED: &str = "(closed)";
pub(super) const UNTIL: &str = "(until)";
pub(super) const ANY_ORDER: &str = "(any order)";
const REASON: &str = "[holdfast]";
const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/transcripts");
/// A step's ID includes at most this many characters of its request.
const ID_CHARS: usize = 80;

/// A parsed transcript.
pub struct Transcript {
    name: String,
    steps: Vec<Step>,
}

pub(super) struct Step {
    pub(super) line: usize,
    /// The step's ID, which is unique within the transcript. It consists of the request's first characters. A number is
    /// appended if an earlier step already has that ID.
    pub(super) id: String,
    pub(super) connection: u32,
    pub(super) action: Action,
    /// The request line, verbatim.
    request: String,
    pub(super) expected: Vec<String>,
    /// The number of the `[holdfast]` line, if there is one. That line explains why Holdfast replies differently from
    /// both reference servers.
    pub(super) reason_line: Option<usize>,
}

pub(super) enum Action {
    Send(Vec<Vec<u8>>),
    Read,
}

impl Transcript {
    /// Reads all files under `tests/transcripts`, sorted by name.
    ///
    /// # Errors
    /// Fails if a file is unreadable or invalid.
    pub fn all() -> Result<Vec<Transcript>> {
        let mut transcripts = Vec::new();
        let mut pending = vec![PathBuf::from(DIRECTORY)];
        while let Some(path) = pending.pop() {
            if path.is_dir() {
                for entry in std::fs::read_dir(&path)? {
                    pending.push(entry?.path());
                }
            } else if path.extension().is_some_and(|extension| extension == "txt") {
                let name = path.strip_prefix(DIRECTORY)?.to_string_lossy();
                let text = std::fs::read_to_string(&path).with_context(|| format!("reading {name}"))?;
                transcripts.push(Transcript::parse(&name, &text)?);
            }
        }
        transcripts.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(transcripts)
    }

    /// Reads the transcripts. If the environment variable `TRANSCRIPT` is set, returns only those whose names contain
    /// its value.
    ///
    /// # Errors
    /// Fails if [`Transcript::all`] fails or no name matches.
    pub fn selected() -> Result<Vec<Transcript>> {
        let wanted = std::env::var("TRANSCRIPT").unwrap_or_default();
        let mut transcripts = Transcript::all()?;
        transcripts.retain(|transcript| transcript.name.contains(&wanted));
        ensure!(!transcripts.is_empty(), "no transcript matches {wanted:?}");
        Ok(transcripts)
    }

    /// Returns the commands that the transcript sends, on any connection.
    pub fn commands(&self) -> impl Iterator<Item = &Vec<Vec<u8>>> {
        self.steps.iter().filter_map(|step| match &step.action {
            Action::Send(command) => Some(command),
            Action::Read => None,
        })
    }

    /// Parses a transcript. `name` identifies it in messages.
    ///
    /// # Errors
    /// Fails if a line is not a comment, reason, command or reply. The error identifies the line.
    pub fn parse(name: &str, text: &str) -> Result<Transcript> {
        let mut steps: Vec<Step> = Vec::new();
        let mut occurrences = BTreeMap::new();
        let mut paragraph_reason = None;
        let mut wait_until_synced = false;
        for (number, line) in (1..).zip(text.lines()) {
            let place = || format!("{name}:{number}");
            let current = steps.last_mut().filter(|_| wait_until_synced);
            if line.trim().is_empty() {
                (wait_until_synced, paragraph_reason) = (false, None);
            } else if line == "#" || line.starts_with("# ") {
                wait_until_synced = false;
            } else if let Some(reason) = line.strip_prefix(REASON) {
                ensure!(!reason.trim().is_empty(), "{}: the reason is missing", place());
                *current.map_or(&mut paragraph_reason, |step| &mut step.reason_line) = Some(number);
            } else if let Some((connection, action)) = parse_request(line).with_context(place)? {
                steps.push(Step {
                    line: number,
                    id: step_id(line, &mut occurrences),
                    connection,
                    action,
                    request: line.to_owned(),
                    expected: Vec::new(),
                    reason_line: paragraph_reason,
                });
                wait_until_synced = true;
            } else {
                let step = current.with_context(|| format!("{}: a reply without a command", place()))?;
                step.expected.push(line.to_owned());
            }
        }
        Ok(Transcript {
            name: name.to_owned(),
            steps,
        })
    }

    /// Returns the path relative to `tests/transcripts`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns `true` if the transcript must run in cluster mode. It then expects one node that owns no slots.
    pub fn needs_cluster(&self) -> bool {
        self.name.starts_with("cluster/")
    }

    pub(super) fn path(&self) -> PathBuf {
        Path::new(DIRECTORY).join(&self.name)
    }

    pub(super) fn steps(&self) -> impl Iterator<Item = &Step> {
        self.steps.iter()
    }

    pub(super) fn place(&self, step: &Step) -> String {
        format!("{}:{}: {}", self.name, step.line, step.request)
    }

    /// Hashes the requests and expected replies. Uses FNV-1a, because the standard hasher may change between releases.
    pub(super) fn fingerprint(&self) -> String {
        let hash = self
            .steps()
            .flat_map(|step| std::iter::once(&step.request).chain(&step.expected))
            .flat_map(|line| line.bytes().chain(std::iter::once(b'\n')))
            .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
                (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
            });
        format!("{hash:016x}")
    }
}

impl Step {
    /// Returns the lower-case command name, or `None` if the step only receives a reply and sends no command.
    pub(super) fn command(&self) -> Option<String> {
        let Action::Send(args) = &self.action else {
            return None;
        };
        Some(words::quote_if_needed(args.first()?).to_ascii_lowercase())
    }

    /// Returns `true` if the first line of the expected reply equals `form`, a marker such as `(any order)`.
    pub(super) fn starts_with(&self, form: &str) -> bool {
        self.expected.first().is_some_and(|line| line == form)
    }

    /// Returns the expected number of replies: one per channel for SUBSCRIBE and related commands, otherwise one.
    pub(super) fn likely_replies(&self) -> usize {
        let Action::Send(args) = &self.action else {
            return 1;
        };
        let Some((name, rest)) = args.split_first() else {
            return 1;
        };
        let name = String::from_utf8_lossy(name).to_ascii_lowercase();
        let many = [
            "subscribe",
            "psubscribe",
            "ssubscribe",
            "unsubscribe",
            "punsubscribe",
            "sunsubscribe",
        ];
        if many.contains(&name.as_str()) {
            rest.len().max(1)
        } else {
            1
        }
    }
}

fn step_id(request: &str, occurrences: &mut BTreeMap<String, usize>) -> String {
    // Remove any text that the recording file format uses as a separator.
    let start: String = request
        .replace("=>", "=")
        .replace('#', "")
        .chars()
        .take(ID_CHARS)
        .collect();
    let count = occurrences.entry(start.clone()).or_default();
    *count += 1;
    if *count == 1 {
        start
    } else {
        format!("{start} #{count}")
    }
}

/// Parses `> ARGS`, `2> ARGS` or `2<`. Returns `None` for any other line.
fn parse_request(line: &str) -> Result<Option<(u32, Action)>> {
    let digits = line.len() - line.trim_start_matches(|c: char| c.is_ascii_digit()).len();
    let (number, rest) = line.split_at(digits);
    let connection = if number.is_empty() { 1 } else { number.parse()? };
    if !number.is_empty() && rest.trim_end() == "<" {
        return Ok(Some((connection, Action::Read)));
    }
    match rest.strip_prefix("> ") {
        Some(words) => Ok(Some((connection, Action::Send(words::split(words)?)))),
        None => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requests_and_replies_change_the_fingerprint() {
        let fingerprint = |text| Transcript::parse("x", text).unwrap().fingerprint();
        let original = fingerprint("> A\n:1");
        assert_eq!(original, fingerprint("# A comment.\n\n> A\n[holdfast] why\n:1"));
        assert_ne!(original, fingerprint("> A\n:2"));
        assert_ne!(original, fingerprint("> B\n:1"));
    }

    #[test]
    fn a_difference_without_reason_is_refused() {
        assert!(Transcript::parse("x", "> PING\n[holdfast]\n+PONG\n").is_err());
        assert!(Transcript::parse("x", "+PONG\n").is_err());
    }
}
