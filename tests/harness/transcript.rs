//! Transcripts: commands and their expected replies, in a format that is easy to read and write.
//!
//! ```text
//! # A remark.
//! > LPUSH l b a
//! :2
//! > LRANGE l 0 -1
//! *2
//!   "a"
//!   "b"
//! 2> BLPOP other 0
//! (waits)
//! > RPUSH other x
//! :1
//! 2<
//! *2
//!   "other"
//!   "x"
//! ```
//!
//! `N>` sends on connection N (default 1), and `N<` reads an unsolicited or delayed reply from it. Replies use the
//! format of [`Reply::lines`]: one unindented line per reply, with nested elements indented. These special forms are
//! also allowed:
//!
//! | form | meaning |
//! |---|---|
//! | `(any)` | any single reply or element |
//! | `(integer A..B)` | an integer from A to B inclusive |
//! | `(error CODE)` | an error with that code and any text |
//! | `(text PART)` | a string that contains PART |
//! | `(any order)` | on the line before an array: its elements may come in any order |
//! | `(waits)` | the client blocks; its reply is read by a later `N<` |
//! | `(no reply)` | nothing is sent back |
//! | `(closed)` | the server closes the connection |
//! | `(until)` | on the line before a reply: the command is repeated until it gets that reply |
//!
//! The expected reply is the one that Holdfast must give. If it differs from both Redis 8.8 and Valkey 9.1, the
//! transcript must explain why in a line `[holdfast] the reason`. Placed after a request, the reason applies to that
//! step only. Placed at the start of a paragraph, it applies to all steps up to the next empty line. [`recording`]
//! stores the replies of the real servers.
//!
//! Transcripts run against an [`Endpoint`], so they depend on neither sockets nor the server.

mod file;
mod matching;
pub mod recording;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::client::{Client, REPLY_TIMEOUT};
use crate::reply::Reply;
use crate::server::Server;
use crate::wait::{poll_until, wait_within};
pub use file::Transcript;
use file::{Action, Step};

/// How long to wait for more replies when a transcript step is recorded for the first time. A timeout is needed because
/// the number of replies is not known yet.
const RECORD_WAIT: Duration = Duration::from_millis(300);
/// The number of the connection that the runner uses to query the server's state.
const CONTROL: u32 = 0;

/// The result of reading from a connection.
#[derive(Debug, Clone, PartialEq)]
pub enum Received {
    /// A reply.
    Reply(Reply),
    /// Nothing arrived before the timeout.
    Nothing,
    /// The connection was closed.
    Closed,
}

/// The interface through which a transcript talks to a server. Connections are numbered and are opened on first use.
pub trait Endpoint {
    /// Sends a command on a connection.
    ///
    /// # Errors
    /// Fails if the connection cannot be opened or written to.
    fn send(&mut self, connection: u32, args: &[Vec<u8>]) -> Result<()>;

    /// Waits for the next reply on a connection.
    ///
    /// # Errors
    /// Fails if the reply is malformed.
    fn receive(&mut self, connection: u32, wait: Duration) -> Result<Received>;
}

/// An [`Endpoint`] over TCP.
pub struct Sockets<'a> {
    server: &'a Server,
    clients: BTreeMap<u32, Client>,
}

impl<'a> Sockets<'a> {
    /// Creates an endpoint for `server`. Connections are opened on first use.
    pub fn new(server: &'a Server) -> Sockets<'a> {
        Sockets {
            server,
            clients: BTreeMap::new(),
        }
    }

    fn client(&mut self, connection: u32) -> Result<&mut Client> {
        if !self.clients.contains_key(&connection) {
            let client = self.server.connect()?;
            self.clients.insert(connection, client);
        }
        self.clients
            .get_mut(&connection)
            .context("the connection was just inserted")
    }
}

impl Endpoint for Sockets<'_> {
    fn send(&mut self, connection: u32, args: &[Vec<u8>]) -> Result<()> {
        self.client(connection)?.send(args)
    }

    fn receive(&mut self, connection: u32, wait: Duration) -> Result<Received> {
        match self.client(connection)?.receive_within(wait) {
            Ok(Some(reply)) => Ok(Received::Reply(reply)),
            Ok(None) => Ok(Received::Nothing),
            Err(error) if is_close(&error) => {
                self.clients.remove(&connection);
                Ok(Received::Closed)
            }
            Err(error) => Err(error),
        }
    }
}

fn is_close(error: &anyhow::Error) -> bool {
    let text = format!("{error:#}");
    text.contains("closed the connection") || text.contains("reset by peer")
}

/// Runs a transcript and returns one message per mismatch.
///
/// # Errors
/// Fails if a connection breaks unexpectedly.
pub fn run(transcript: &Transcript, endpoint: &mut dyn Endpoint) -> Result<Vec<String>> {
    let mut failures = Vec::new();
    for step in transcript.steps() {
        let actual = perform(step, endpoint, REPLY_TIMEOUT).with_context(|| transcript.place(step))?;
        if !matching::matches(&step.expected, &actual) {
            failures.push(format!(
                "{}\n  expected\n{}\n  got\n{}",
                transcript.place(step),
                indent(&step.expected),
                indent(&actual)
            ));
        }
    }
    Ok(failures)
}

/// Completes the transcript's file. If a step has no expected reply yet, the server's actual reply is written there.
///
/// # Errors
/// Fails if a connection breaks unexpectedly or the file cannot be updated.
pub fn fill_in(transcript: &Transcript, endpoint: &mut dyn Endpoint) -> Result<()> {
    let Some(last) = transcript.steps().filter(|step| step.expected.is_empty()).last() else {
        return Ok(());
    };
    let text = std::fs::read_to_string(transcript.path())?;
    let mut lines: Vec<String> = text.lines().map(|line| format!("{line}\n")).collect();
    for step in transcript.steps().take_while(|step| step.line <= last.line) {
        let actual = perform(step, endpoint, REPLY_TIMEOUT).with_context(|| transcript.place(step))?;
        if step.expected.is_empty() {
            lines[step.line - 1] += &(actual.join("\n") + "\n");
        }
    }
    Ok(std::fs::write(transcript.path(), lines.concat())?)
}

/// Performs one step and returns its replies as transcript lines.
fn perform(step: &Step, endpoint: &mut dyn Endpoint, timeout: Duration) -> Result<Vec<String>> {
    let Action::Send(args) = &step.action else {
        return read_replies(step, endpoint, timeout);
    };
    if step.starts_with(file::WAITS) {
        let before = blocked_clients(endpoint)?;
        endpoint.send(step.connection, args)?;
        wait_within(timeout, "the client blocks", || {
            Ok((blocked_clients(endpoint)? > before).then_some(()))
        })?;
        return Ok(vec![file::WAITS.to_owned()]);
    }
    let retry_for = if step.starts_with(file::UNTIL) {
        timeout
    } else {
        Duration::ZERO
    };
    let mut actual = Vec::new();
    poll_until(retry_for, || {
        endpoint.send(step.connection, args)?;
        actual = read_replies(step, endpoint, timeout)?;
        Ok(matching::matches(&step.expected, &actual).then_some(()))
    })?;
    Ok(actual)
}

/// How many replies a step waits for.
enum Wanted {
    Count(usize),
    Close,
    Silence,
    /// Waits for at least this many replies. Used when the transcript has no recorded replies for a command yet.
    AtLeast(usize),
}

fn replies_wanted(step: &Step) -> Wanted {
    let expected = &step.expected;
    if expected.iter().any(|line| line == file::CLOSED) {
        return Wanted::Close;
    }
    if expected.iter().any(|line| line == file::NO_REPLY) {
        return Wanted::Silence;
    }
    match expected
        .iter()
        .filter(|line| matching::is_reply_head(line))
        .count()
    {
        0 => Wanted::AtLeast(step.likely_replies()),
        count => Wanted::Count(count),
    }
}

fn read_replies(step: &Step, endpoint: &mut dyn Endpoint, timeout: Duration) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    let (count, patience) = match replies_wanted(step) {
        Wanted::Silence => return Ok(vec![file::NO_REPLY.to_owned()]),
        Wanted::Count(count) => (count, timeout),
        Wanted::Close => (usize::MAX, timeout),
        Wanted::AtLeast(count) => (count, RECORD_WAIT),
    };
    for _ in 0..count {
        match receive(endpoint, step.connection, patience)? {
            Received::Reply(reply) => lines.extend(reply.lines()),
            Received::Nothing => {
                lines.push(file::NO_REPLY.to_owned());
                break;
            }
            Received::Closed => {
                lines.push(file::CLOSED.to_owned());
                break;
            }
        }
    }
    Ok(lines)
}

/// Waits for a reply. On timeout, sends PING on the control connection, waits for the answer, and tries once more. This
/// gives a slow command time to finish, so that it is not mistaken for a blocked command.
fn receive(endpoint: &mut dyn Endpoint, connection: u32, timeout: Duration) -> Result<Received> {
    let received = endpoint.receive(connection, timeout)?;
    if received != Received::Nothing {
        return Ok(received);
    }
    endpoint.send(CONTROL, &[b"PING".to_vec()])?;
    endpoint.receive(CONTROL, REPLY_TIMEOUT)?;
    endpoint.receive(connection, RECORD_WAIT)
}

fn blocked_clients(endpoint: &mut dyn Endpoint) -> Result<u64> {
    endpoint.send(CONTROL, &[b"INFO".to_vec(), b"clients".to_vec()])?;
    let Received::Reply(reply) = endpoint.receive(CONTROL, REPLY_TIMEOUT)? else {
        anyhow::bail!("no reply to INFO clients");
    };
    let text = reply.text().context("INFO replies with text")?;
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix("blocked_clients:"));
    Ok(line.context("INFO has no blocked_clients")?.trim().parse()?)
}

fn indent(lines: &[String]) -> String {
    lines
        .iter()
        .map(|line| format!("    {line}"))
        .collect::<Vec<_>>()
        .join("\n")
}
