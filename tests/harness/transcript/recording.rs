//! Records where a real server's replies differ from a transcript. Steps that match are omitted.
//!
//! ```text
//! == sets.txt 5c1e0f3a9b7d2468
//! lacks sunioncard
//! > OBJECT ENCODING s #2 => "hashtable"
//! > XINFO STREAM x => [3] :0
//! 2< #4 => (stops)
//! ```
//!
//! The `==` line has a hash of the transcript's commands and expected replies, to detect a stale recording. A step is
//! identified by its request; `#2` means the second occurrence of that request. Only the first differing line of a
//! reply is stored, because later lines may hold times or addresses. `[3]` is that line's position in an array reply.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result};

use super::file::{NO_REPLY, Step, UNTIL};
use super::{Endpoint, Transcript, matching, perform};
use crate::client::REPLY_TIMEOUT;
use crate::oracles::{RECORD_AGAIN, RecordedServer};

const FILE: &str = "transcripts.txt";
/// Marks a step at which the server blocked or failed. The remaining steps were not run.
const STOPS: &str = "(stops)";
/// Marks a step whose reply changed between runs.
const VARIES: &str = "(varies)";
/// How long to wait for a reply in the first run of a transcript. After this time, the recording says that the command
/// blocked.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(8);

/// The result of running one transcript against one server. Only the unexpected replies are stored.
#[derive(Debug, Default)]
pub struct TranscriptRecording {
    fingerprint: String,
    /// The commands that the server does not know.
    lacks: BTreeSet<String>,
    /// The unexpected replies, by step ID. Each value is the first line that differs from the transcript.
    replies: BTreeMap<String, String>,
}

impl TranscriptRecording {
    /// Runs a transcript and records the replies that differ from the expected ones. Stops before any step that
    /// blocked or failed in the previous recording (`earlier`).
    pub fn observe(transcript: &Transcript, endpoint: &mut dyn Endpoint, earlier: Option<&Self>) -> Self {
        let mut recording = Self {
            fingerprint: transcript.fingerprint(),
            ..Self::default()
        };
        let timeout = earlier.map_or(SILENCE_TIMEOUT, |_| REPLY_TIMEOUT);
        for step in transcript.steps() {
            let actual = if earlier.is_some_and(|earlier| earlier.reply(step) == Some(STOPS)) {
                None
            } else {
                perform(step, endpoint, timeout).ok()
            };
            let Some(actual) = actual.filter(|actual| !timed_out(step, actual)) else {
                recording.replies.insert(step.id.clone(), STOPS.to_owned());
                break;
            };
            match matching::first_difference(&step.expected, &actual) {
                Some(line)
                    if is_unknown_command(&line)
                        && step.command().is_some()
                        && !step.expected.iter().any(|line| is_unknown_command(line)) =>
                {
                    recording.lacks.extend(step.command());
                }
                Some(line) => _ = recording.replies.insert(step.id.clone(), line),
                None => {}
            }
        }
        recording
    }

    /// Marks a step as varying if this recording and `other` have different replies for it.
    pub fn mark_varying(&mut self, transcript: &Transcript, other: &Self) {
        for step in transcript.steps() {
            if self.reply(step) != other.reply(step) {
                self.replies.insert(step.id.clone(), VARIES.to_owned());
            }
        }
    }

    /// Compares the run `live` with this recording. Returns one message for each step whose replies differ, except for
    /// steps that are marked as varying.
    pub fn contradictions(&self, transcript: &Transcript, live: &Self) -> Vec<String> {
        let describe = |step| {
            let [recorded, got] = [self, live].map(|run| run.reply(step).unwrap_or("the expected reply"));
            (recorded != got && recorded != VARIES).then(|| {
                format!(
                    "{}\n  recorded {recorded}\n  got      {got}",
                    transcript.place(step)
                )
            })
        };
        transcript.steps().filter_map(describe).collect()
    }

    /// Returns the recorded reply to a step. Only unexpected replies are recorded, so the result is `None` for other
    /// steps.
    fn reply(&self, step: &Step) -> Option<&str> {
        let unknown = step.command().is_some_and(|name| self.lacks.contains(&name));
        self.replies
            .get(&step.id)
            .map(String::as_str)
            .or(unknown.then_some("(unknown command)"))
    }

    /// Returns the outcome of each step. The outcome is `None` if the server gave the expected reply.
    fn outcomes<'a>(&'a self, transcript: &'a Transcript) -> impl Iterator<Item = Option<&'a str>> {
        let mut stopped = false;
        transcript.steps().map(move |step| {
            let reply = if stopped {
                Some("(not run)")
            } else {
                self.reply(step)
            };
            stopped |= reply == Some(STOPS);
            reply
        })
    }
}

fn is_unknown_command(line: &str) -> bool {
    line.strip_prefix('-')
        .is_some_and(|error| error.trim_start_matches('"').starts_with("ERR unknown command "))
}

fn timed_out(step: &Step, actual: &[String]) -> bool {
    let waited = step.starts_with(UNTIL) || actual.last().is_some_and(|line| line == NO_REPLY);
    waited && !matching::matches(&step.expected, actual)
}

/// Checks that a transcript explains its intentional differences. If an expected reply differs from both Redis and
/// Valkey, a `[holdfast]` line must give the reason. Reports both missing and unnecessary `[holdfast]` lines.
pub fn unexplained(
    transcript: &Transcript,
    redis: &TranscriptRecording,
    valkey: &TranscriptRecording,
) -> Vec<String> {
    let mut problems = Vec::new();
    let mut unused: BTreeSet<usize> = transcript.steps().filter_map(|step| step.reason_line).collect();
    let outcomes = redis.outcomes(transcript).zip(valkey.outcomes(transcript));
    for (step, outcome) in transcript.steps().zip(outcomes) {
        let (Some(redis), Some(valkey)) = outcome else {
            continue;
        };
        match step.reason_line {
            Some(line) => _ = unused.remove(&line),
            None => problems.push(format!(
                "{}\n  Redis  {redis}\n  Valkey {valkey}",
                transcript.place(step)
            )),
        }
    }
    let name = transcript.name();
    problems.extend(
        unused
            .iter()
            .map(|line| format!("{name}:{line}: this reason explains no difference")),
    );
    problems
}

/// One server's recordings, by transcript name.
#[derive(Debug, Default)]
pub struct TranscriptRecordings(BTreeMap<String, TranscriptRecording>);

impl TranscriptRecordings {
    /// Reads the recordings of a server.
    ///
    /// # Errors
    /// Fails if the file is missing or malformed.
    pub fn read(server: RecordedServer) -> Result<Self> {
        let mut recordings = Self::default();
        for section in server.read(FILE)?.split("\n== ").skip(1) {
            let mut lines = section.lines();
            let heading = lines.next().and_then(|line| line.split_once(' '));
            let (name, fingerprint) = heading.context("a heading has no fingerprint")?;
            let recording = recordings.0.entry(name.to_owned()).or_default();
            recording.fingerprint = fingerprint.to_owned();
            for line in lines {
                if let Some(names) = line.strip_prefix("lacks ") {
                    recording.lacks.extend(names.split(' ').map(str::to_owned));
                } else {
                    let (id, reply) = line
                        .split_once(" => ")
                        .with_context(|| format!("malformed line in {FILE}: {line}"))?;
                    recording.replies.insert(id.to_owned(), reply.to_owned());
                }
            }
        }
        Ok(recordings)
    }

    /// Writes the recordings of `transcripts`. Recordings of other transcripts are dropped.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn write(&self, server: RecordedServer, transcripts: &[Transcript]) -> Result<()> {
        let mut text = String::new();
        for transcript in transcripts {
            let Ok(recording) = self.get(transcript) else {
                continue;
            };
            text += &format!("\n== {} {}\n", transcript.name(), recording.fingerprint);
            if !recording.lacks.is_empty() {
                text += &format!(
                    "lacks {}\n",
                    Vec::from_iter(recording.lacks.iter().cloned()).join(" ")
                );
            }
            for (id, reply) in transcript
                .steps()
                .filter_map(|step| recording.replies.get_key_value(&step.id))
            {
                text += &format!("{id} => {reply}\n");
            }
        }
        server.write(FILE, &text)
    }

    /// Returns the recording of a transcript.
    ///
    /// # Errors
    /// Fails if the transcript is new, or if its commands or replies have changed since the recording.
    pub fn get(&self, transcript: &Transcript) -> Result<&TranscriptRecording> {
        self.0
            .get(transcript.name())
            .filter(|recording| recording.fingerprint == transcript.fingerprint())
            .with_context(|| format!("{} is new or has changed: {RECORD_AGAIN}", transcript.name()))
    }

    /// Adds or replaces the recording of a transcript.
    pub fn insert(&mut self, transcript: &Transcript, recording: TranscriptRecording) {
        self.0.insert(transcript.name().to_owned(), recording);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reply::Reply;
    use crate::transcript::Received;

    /// Replies with the given integers, and then stays silent.
    impl Endpoint for std::slice::Iter<'_, i64> {
        fn send(&mut self, _: u32, _: &[Vec<u8>]) -> Result<()> {
            Ok(())
        }

        fn receive(&mut self, _: u32, _: Duration) -> Result<Received> {
            Ok(self
                .next()
                .map_or(Received::Nothing, |&n| Received::Reply(Reply::Integer(n))))
        }
    }

    fn problems(text: &str, redis: &[i64], valkey: &[i64]) -> usize {
        let transcript = Transcript::parse("t", text).unwrap();
        let [redis, valkey] = [redis, valkey]
            .map(|replies| TranscriptRecording::observe(&transcript, &mut replies.iter(), None));
        unexplained(&transcript, &redis, &valkey).len()
    }

    #[test]
    fn a_reply_must_match_one_server() {
        assert_eq!(problems("> A\n:1\n> A\n:2", &[1, 0], &[0, 2]), 0);
        assert_eq!(problems("> A\n:1\n> A\n:2", &[1, 0], &[1, 0]), 1);
    }

    #[test]
    fn a_blocked_server_confirms_no_later_step() {
        assert_eq!(problems("> A\n:1\n> B\n:2", &[], &[1, 0]), 1);
    }

    #[test]
    fn a_reason_covers_its_step_or_paragraph_and_must_be_needed() {
        assert_eq!(problems("> A\n[holdfast] why\n:1\n> B\n:2", &[0, 0], &[0, 0]), 1);
        assert_eq!(
            problems("[holdfast] why\n> A\n:1\n> B\n:2\n\n> C\n:3", &[0; 3], &[0; 3]),
            1
        );
        assert_eq!(problems("> A\n[holdfast] why\n:1", &[1], &[0]), 1);
    }
}
