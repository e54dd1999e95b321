//! Sends a stream of commands to both servers in batches, and compares their replies and data.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use anyhow::{Context, Result};

use super::chance::{self, Check};
use super::explained::{Usage, for_event};
use super::families::USERS;
use super::judge::Judge;
use super::pool::{Args, cmd};
use super::side::{Scanned, Side, scan_all};
use super::situation::Situation;
use super::state;
use super::stream::{Unit, has_random_reply};
use super::{Config, Servers, counters, events};
use crate::reply::Reply;
use crate::words::join_short;

pub(super) const BATCH_COMMANDS: usize = 64;
const BATCH_BYTES: usize = 48 * 1024;
/// The counters are compared after at most this many commands.
const PROGRAM_COMMANDS: usize = 100;
/// With several shards, a marker is a transaction and costs more than most commands. This many units then share one.
const UNITS_PER_MARKER: usize = 16;
const HISTORY: usize = 4000;
const HISTORY_SHOWN: usize = 12;

/// An unexplained difference between the servers.
#[derive(Debug, Clone)]
pub struct Difference {
    /// A label for grouping similar differences. The minimiser accepts a shorter command stream only if that stream
    /// produces a difference with the same label.
    pub kind: String,
    /// The full description.
    pub text: String,
}

/// Comparison statistics.
#[derive(Debug, Default)]
pub struct Tally {
    /// How often each intentional difference from Redis occurred.
    pub usage: Usage,
    /// For each command: how often it was compared, and how many of the replies were errors.
    pub coverage: BTreeMap<String, (u64, u64)>,
    /// For each kind of difference: a description, and the number of occurrences.
    pub differences: BTreeMap<String, (String, u64)>,
}

impl Tally {
    /// Counts a difference. Keeps the shortest description of each kind.
    pub fn add(&mut self, difference: Difference) {
        let (text, count) = self.differences.entry(difference.kind).or_default();
        let first_line_bytes = |text: &str| text.lines().next().map(str::len);
        if *count == 0 || first_line_bytes(&difference.text) < first_line_bytes(text) {
            *text = difference.text;
        }
        *count += 1;
    }

    fn count(&mut self, args: &[Vec<u8>], reply: &Reply) {
        let name = args
            .first()
            .map(|name| String::from_utf8_lossy(name).to_ascii_uppercase())
            .unwrap_or_default();
        if name
            .bytes()
            .all(|byte| byte.is_ascii_alphabetic() || byte == b'_')
        {
            let (total, errors) = self.coverage.entry(name).or_default();
            *total += 1;
            *errors += u64::from(reply.is_error());
        }
    }
}

/// Both servers and the connections to them.
pub struct Driver<'a> {
    subject: Side<'a>,
    oracle: Side<'a>,
    config: &'a Config,
    judge: Judge,
    /// The commands whose keyspace events have not been compared yet.
    unit: Vec<Args>,
    /// The units since the last marker.
    unmarked_units: usize,
    history: VecDeque<(usize, Args)>,
    batch: Vec<(usize, Args)>,
    batch_bytes: usize,
    /// The commands since the counters were reset.
    program: Vec<Args>,
    /// False if the servers ran different commands in this program, or replied differently.
    has_equal_programs: bool,
    /// The value of `commands` at the last comparison of the data.
    round_start: u64,
    is_in_situation: bool,
    /// Comparison statistics so far.
    pub tally: Tally,
    /// Commands compared so far.
    pub commands: u64,
}

impl<'a> Driver<'a> {
    /// Flushes both servers and connects to them.
    ///
    /// # Errors
    /// Fails if a server does not reply.
    pub fn new(config: &'a Config, servers: &'a Servers) -> Result<Driver<'a>> {
        let mut driver = Driver {
            subject: servers.subject.connect()?,
            oracle: Side::new(&servers.oracle, servers.oracle.address())?,
            config,
            judge: Judge::new(config.against),
            unit: Vec::new(),
            unmarked_units: 0,
            history: VecDeque::new(),
            batch: Vec::new(),
            batch_bytes: 0,
            program: Vec::new(),
            has_equal_programs: true,
            round_start: 0,
            is_in_situation: false,
            tally: Tally::default(),
            commands: 0,
        };
        [driver.subject.partner, driver.oracle.partner] = servers.partners.each_ref().map(Option::as_ref);
        for side in [&mut driver.subject, &mut driver.oracle] {
            config.situation.switch(side, false)?;
            let reply = side.control.command("FLUSHALL")?;
            anyhow::ensure!(!reply.is_error(), "FLUSHALL: {reply:?}");
            let mut remove = cmd("ACL").arg("DELUSER");
            for user in USERS {
                remove = remove.arg(user);
            }
            side.control.call(&remove.0)?;
            if config.events {
                events::subscribe(&mut side.subscriber, config.against)?;
            }
            counters::reset(side)?;
        }
        Ok(driver)
    }

    /// Submits a group of related commands, such as a transaction. The commands may be buffered until the batch is
    /// full. Returns `Ok(Err(difference))` if the two servers behave differently.
    ///
    /// # Errors
    /// Fails if a connection breaks.
    pub fn take(&mut self, unit: &Unit) -> Result<Result<(), Difference>> {
        if let Some(reason) = unit.reason_to_skip(self.config.against) {
            self.tally.usage.add(reason);
            return Ok(Ok(()));
        }
        self.submit(unit)
    }

    /// Submits a group of commands like [`Driver::take`], even if an exception says to skip it.
    pub(super) fn submit(&mut self, unit: &Unit) -> Result<Result<(), Difference>> {
        // The servers get different commands for a scan or a random reply.
        let is_regular =
            matches!(unit, Unit::Commands(all) if !all.iter().any(|(_, args)| has_random_reply(args)));
        if let Err(difference) = self.advance_round(is_regular)? {
            return Ok(Err(difference));
        }
        // On a replica and during a pause, Holdfast's PFCOUNT neither waits nor caches its result in the value.
        let uses_pfcount = matches!(unit, Unit::Commands(all) if all.iter().any(|(_, args)| args[0].eq_ignore_ascii_case(b"PFCOUNT")));
        let must_not_write = matches!(
            self.config.situation,
            Situation::LiveReplica | Situation::Replica | Situation::Paused
        );
        if self.is_in_situation && (!is_regular || (uses_pfcount && must_not_write)) {
            return Ok(Ok(()));
        }
        self.has_equal_programs &= is_regular;
        match unit {
            Unit::Commands(commands)
                if self.is_in_situation && self.config.situation == Situation::Paused =>
            {
                self.run_paused(commands)
            }
            Unit::Commands(commands) => {
                for (connection, args) in commands {
                    let turn = self.batch.last().is_some_and(|(last, _)| last != connection);
                    if (turn || self.batch.len() >= BATCH_COMMANDS || self.batch_bytes > BATCH_BYTES)
                        && let Err(difference) = self.flush()?
                    {
                        return Ok(Err(difference));
                    }
                    self.batch_bytes += args.iter().map(|arg| arg.len() + 16).sum::<usize>();
                    self.batch.push((*connection, args.clone()));
                }
                self.end_unit(commands.last().map_or(0, |(connection, _)| *connection));
                Ok(Ok(()))
            }
            Unit::Scan {
                connection,
                before,
                after,
            } => {
                if let Err(difference) = self.flush()? {
                    return Ok(Err(difference));
                }
                self.end_unit(*connection);
                self.scan(*connection, before, after)
            }
        }
    }

    /// Does what is due between two units: compares the data, enters the situation, or compares the counters.
    fn advance_round(&mut self, is_next_regular: bool) -> Result<Result<(), Difference>> {
        let done = self.commands - self.round_start;
        if done >= self.config.state_every {
            return self.compare_state();
        }
        let must_enter = self.config.situation != Situation::Primary
            && !self.is_in_situation
            && done >= self.config.state_every / 2;
        if must_enter || is_next_regular != self.has_equal_programs || self.program.len() >= PROGRAM_COMMANDS
        {
            return self.end_program(self.is_in_situation || must_enter);
        }
        Ok(Ok(()))
    }

    /// Compares and resets the counters. The next program runs in the situation if `is_in_situation`.
    fn end_program(&mut self, is_in_situation: bool) -> Result<Result<(), Difference>> {
        if let Err(difference) = self.flush()? {
            return Ok(Err(difference));
        }
        let program = std::mem::take(&mut self.program);
        let is_counted = self.commands < self.config.counted_commands;
        // Redis counts extra lookups for some writes.
        let with_lookups = self.is_in_situation && self.config.situation == Situation::LiveReplica;
        if std::mem::replace(&mut self.has_equal_programs, true)
            && is_counted
            && let Some(difference) =
                counters::compare(&program, with_lookups, &mut self.subject, &mut self.oracle)?
        {
            return Ok(Err(difference));
        }
        for side in [&mut self.subject, &mut self.oracle] {
            if is_in_situation != self.is_in_situation {
                self.config.situation.switch(side, is_in_situation)?;
            }
            if is_counted {
                counters::reset(side)?;
            }
        }
        self.is_in_situation = is_in_situation;
        Ok(Ok(()))
    }

    /// Runs commands one at a time under a write pause, and also compares which of them wait.
    fn run_paused(&mut self, commands: &[(usize, Args)]) -> Result<Result<(), Difference>> {
        for (connection, args) in commands {
            let (subject_waited, subject) = self.subject.call_paused(*connection, args)?;
            let (oracle_waited, oracle) = self.oracle.call_paused(*connection, args)?;
            self.remember(*connection, args);
            self.commands += 1;
            let mut outcome = self.judge(*connection, args, &subject, &oracle);
            if subject_waited != oracle_waited {
                outcome = Err(format!(
                    "waited for the pause: {subject_waited} / {oracle_waited}"
                ));
            }
            if let Err(detail) = outcome {
                return Ok(Err(self.difference(
                    *connection,
                    args,
                    &subject,
                    &[oracle],
                    &detail,
                )));
            }
        }
        Ok(Ok(()))
    }

    fn judge(
        &mut self,
        connection: usize,
        args: &Args,
        subject: &Reply,
        oracle: &Reply,
    ) -> Result<(), String> {
        let explained = self.tally.usage.total();
        let outcome = self
            .judge
            .compare(connection, args, subject, oracle, &mut self.tally.usage);
        self.has_equal_programs &= outcome.is_ok() && self.tally.usage.total() == explained;
        outcome
    }

    fn end_unit(&mut self, connection: usize) {
        self.unmarked_units += 1;
        if self.config.events && (self.config.shards == 1 || self.unmarked_units >= UNITS_PER_MARKER) {
            self.unmarked_units = 0;
            self.batch.push((connection, events::marker()));
        }
    }

    /// Sends the buffered commands to both servers. Returns `Ok(Err(difference))` if their replies differ.
    ///
    /// # Errors
    /// Fails if a connection breaks.
    pub fn flush(&mut self) -> Result<Result<(), Difference>> {
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        let Some((connection, _)) = batch.first() else {
            return Ok(Ok(()));
        };
        let connection = *connection;
        let commands: Vec<Args> = batch.into_iter().map(|(_, args)| args).collect();
        // Run the batch on both servers at once, unless a command has a random result, as SPOP does. In that case
        // Holdfast runs first, so that the test can apply the same random choice to Redis.
        let together = !commands.iter().any(|args| has_random_reply(args));
        self.subject.send(connection, &commands)?;
        if together {
            self.oracle.send(connection, &commands)?;
        }
        let mut replies = Vec::with_capacity(commands.len());
        for args in &commands {
            let reply = self.subject.receive(connection);
            replies.push(reply.with_context(|| self.subject.describe_failure(args, &commands))?);
        }
        let checks: Vec<Option<Check>> = if together {
            commands.iter().map(|_| None).collect()
        } else {
            commands
                .iter()
                .zip(&replies)
                .map(|(args, reply)| chance::check(args, reply))
                .collect()
        };
        if !together {
            let mirrored: Vec<Args> = commands
                .iter()
                .zip(&checks)
                .flat_map(|(args, check)| {
                    check
                        .as_ref()
                        .map_or_else(|| vec![args.clone()], |check| check.commands.clone())
                })
                .collect();
            self.oracle.send(connection, &mirrored)?;
        }
        for ((args, subject), check) in commands.iter().zip(&replies).zip(&checks) {
            let answers = (0..check.as_ref().map_or(1, |check| check.commands.len()))
                .map(|_| self.oracle.receive(connection))
                .collect::<Result<Vec<_>>>()
                .with_context(|| self.oracle.describe_failure(args, &commands))?;
            if events::is_marker(args) {
                if let Some(difference) = self.compare_events()? {
                    if !self.config.keep_going {
                        return Ok(Err(difference));
                    }
                    self.tally.add(difference);
                }
                continue;
            }
            self.remember(connection, args);
            self.commands += 1;
            self.tally.count(args, subject);
            let outcome = match check {
                Some(check) => check.judge(self.config.against, subject, &answers),
                None => self.judge(connection, args, subject, &answers[0]),
            };
            if let Err(detail) = outcome {
                let difference = self.difference(connection, args, subject, &answers, &detail);
                if !self.config.keep_going || may_have_diverged(args, subject, &answers[0]) {
                    return Ok(Err(difference));
                }
                self.tally.add(difference);
            }
        }
        Ok(Ok(()))
    }

    /// Compares the data on both servers: the digest, and each key's encoding and TTL.
    ///
    /// # Errors
    /// Fails if a connection breaks. As in [`Driver::take`], a difference is reported in the inner result.
    pub fn compare_state(&mut self) -> Result<Result<(), Difference>> {
        if let Err(difference) = self.end_program(false)? {
            return Ok(Err(difference));
        }
        let found = state::compare(
            self.config.against,
            &std::mem::take(&mut self.judge.history),
            &mut self.subject,
            &mut self.oracle,
            &mut self.tally.usage,
        )?;
        self.round_start = self.commands;
        self.has_equal_programs = false;
        Ok(match found {
            None => Ok(()),
            Some(found) => {
                let text = format!("{}\n{}", found.text, self.history_of(&found.keys));
                Err(Difference {
                    kind: found.kind,
                    text,
                })
            }
        })
    }

    /// Compares the keyspace events that the last group of commands caused on the two servers.
    fn compare_events(&mut self) -> Result<Option<Difference>> {
        let unit = std::mem::take(&mut self.unit);
        let (mut subject, mut oracle) = (
            events::receive(&mut self.subject)?,
            events::receive(&mut self.oracle)?,
        );
        if self.config.shards > 1 {
            for events in [&mut subject, &mut oracle] {
                events.sort_by(|(_, one), (_, other)| one.cmp(other));
            }
        }
        if subject == oracle {
            return Ok(None);
        }
        let reason = |(channel, _): &(String, Vec<u8>)| {
            let (_, name) = channel.split_once(':')?;
            unit.iter()
                .find_map(|args| for_event(self.config.against, args, name))
        };
        let [left, right] =
            [&subject, &oracle].map(|events| events.iter().filter(|event| reason(event).is_none()));
        if left.eq(right)
            && let Some(reason) = subject.iter().chain(&oracle).find_map(reason)
        {
            self.tally.usage.add(reason);
            return Ok(None);
        }
        Ok(Some(events::difference(&unit, &subject, &oracle)))
    }

    fn scan(&mut self, connection: usize, before: &Args, after: &Args) -> Result<Result<(), Difference>> {
        let mut args = before.clone();
        args.push(b"0".to_vec());
        args.extend(after.iter().cloned());
        self.remember(connection, &args);
        self.commands += 1;
        let subject = scan_all(
            &mut self.subject.clients[connection],
            self.config.against,
            before,
            after,
        )?;
        let oracle = scan_all(
            &mut self.oracle.clients[connection],
            self.config.against,
            before,
            after,
        )?;
        self.tally.count(&args, &Reply::Null);
        if subject == oracle {
            return Ok(Ok(()));
        }
        let show = |outcome: &Scanned| match outcome {
            Scanned::Elements(elements) => Reply::Array(elements.iter().cloned().map(Reply::Bulk).collect()),
            Scanned::Refused(reply) => reply.clone(),
            Scanned::Endless => Reply::Error(b"(the scan does not end)".to_vec()),
        };
        let detail = "elements of the whole scan, sorted";
        Ok(Err(self.difference(
            connection,
            &args,
            &show(&subject),
            &[show(&oracle)],
            detail,
        )))
    }

    fn remember(&mut self, connection: usize, args: &Args) {
        self.program.push(args.clone());
        self.judge.history.push(args.clone());
        if self.config.events {
            self.unit.push(args.clone());
        }
        if self.history.len() == HISTORY {
            self.history.pop_front();
        }
        self.history.push_back((connection, args.clone()));
    }

    fn difference(
        &self,
        connection: usize,
        args: &Args,
        subject: &Reply,
        oracle: &[Reply],
        detail: &str,
    ) -> Difference {
        let name = args
            .first()
            .map(|name| String::from_utf8_lossy(name).to_ascii_uppercase())
            .unwrap_or_default();
        // The generator gives unknown commands random names that start with `~`. Report all of them under one label.
        let name = if name.starts_with('~') {
            "~".to_owned()
        } else {
            name
        };
        let oracle_text = oracle
            .iter()
            .map(|reply| format!("{reply:?}"))
            .collect::<Vec<_>>()
            .join(" | ");
        let keys: Vec<Vec<u8>> = args
            .iter()
            .skip(1)
            .filter(|arg| arg.contains(&b':'))
            .cloned()
            .collect();
        let parting = oracle
            .first()
            .and_then(|oracle| first_difference(subject, oracle))
            .unwrap_or_default();
        let text = format!(
            "connection {connection}: {}\n  subject {subject:?}\n  oracle  {oracle_text}\n  {parting}\n  {detail}\n{}",
            join_short(args),
            self.history_of(&keys)
        );
        let inner = if detail.starts_with("within EXEC: ") {
            detail
                .split_whitespace()
                .nth(2)
                .unwrap_or_default()
                .to_ascii_uppercase()
        } else {
            String::new()
        };
        let kind = format!(
            "{name} {inner} {} / {}",
            shape(&name, subject),
            oracle
                .first()
                .map(|reply| shape(&name, reply))
                .unwrap_or_default()
        );
        Difference { kind, text }
    }

    /// Returns the most recent commands that mention one of `keys`. If `keys` is empty, all commands qualify.
    fn history_of(&self, keys: &[Vec<u8>]) -> String {
        let keys: BTreeSet<_> = keys.iter().collect();
        let wide = [&b"FLUSHALL"[..], b"FLUSHDB", b"SWAPDB", b"SELECT"];
        let touches = |args: &Args| {
            keys.is_empty()
                || args.iter().skip(1).any(|arg| keys.contains(arg))
                || args
                    .first()
                    .is_some_and(|name| wide.contains(&name.to_ascii_uppercase().as_slice()))
        };
        let mut lines: Vec<String> = self
            .history
            .iter()
            .rev()
            .filter(|(_, args)| touches(args))
            .take(HISTORY_SHOWN)
            .map(|(connection, args)| format!("    {connection}> {}", join_short(args)))
            .collect();
        lines.reverse();
        format!(
            "  the last commands on its keys, this one included:\n{}",
            lines.join("\n")
        )
    }
}

/// Returns `true` if the command may have left the two servers with different data. Called when their replies differ.
fn may_have_diverged(args: &Args, subject: &Reply, oracle: &Reply) -> bool {
    const QUERIES: [&[u8]; 7] = [
        b"COMMAND", b"OBJECT", b"XINFO", b"DRYRUN", b"GETUSER", b"LIST", b"GEOPOS",
    ];
    let is_query = args
        .iter()
        .take(2)
        .any(|word| QUERIES.contains(&word.to_ascii_uppercase().as_slice()));
    !(is_query || (subject.is_error() && oracle.is_error()))
}

/// Describes the first difference between two collection replies, because it is hard to spot in long output.
fn first_difference(subject: &Reply, oracle: &Reply) -> Option<String> {
    let (left, right) = (subject.elements()?, oracle.elements()?);
    if left.len() != right.len() {
        return Some(format!("{} elements / {}", left.len(), right.len()));
    }
    let index = left.iter().zip(&right).position(|(left, right)| left != right)?;
    let around = index.saturating_sub(1)..(index + 2).min(left.len());
    Some(format!(
        "first difference at element {index}: {:?} / {:?}",
        &left[around.clone()],
        &right[around]
    ))
}

/// Returns a short label for the kind of reply, used to group differences.
fn shape(name: &str, reply: &Reply) -> String {
    const ERROR_BYTES: usize = 28;
    let text = format!("{reply:?}");
    let length = if reply.is_error() || name == "OBJECT" {
        ERROR_BYTES
    } else {
        1
    };
    text.chars().take(length).collect()
}
