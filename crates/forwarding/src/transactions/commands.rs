//! Runs data commands in an attempt. A command goes to the owner of its keys. If it has several owners, its declared
//! [`Split`] says how it is taken apart, and how the replies are put together.
//!
//! Must not know: clients, scripts, the protocol.

mod elements;
mod steps;

use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_cluster_transactions::{GroupId, Mode};
use holdfast_commands::key_positions::{KeyRefs, key_positions, needs_all_stripes};
use holdfast_commands::spec::Merge;
use holdfast_commands::spec::{Flags, Split};
use holdfast_commands::split::{key_names, used_keys, with_keys};
use holdfast_engine::transactions::hold_mode;

use holdfast_engine::registry::CommandEntry;
use holdfast_resp::{Frame, OwnedFrame};

pub(super) use self::elements::ElementRun;
use super::attempt::{Attempt, Planned, Stop, invalid_reply, owner};
use super::messages::{Call, Caller, Commands, Event, Key, Outcome, Step, Wait, groups_with_keys};
use crate::merge;
use crate::placement::{self, Placement};

/// The effects of a key are replaced by its value when there are this many, unless the value is much larger.
const MAX_OWN_EFFECTS: usize = 32;

/// A data command of a request.
#[derive(Clone, Copy)]
pub(super) struct Command<'a> {
    pub db: u32,
    pub entry: &'static CommandEntry,
    pub frame: &'a OwnedFrame,
    pub caller: Caller,
    /// True if reads take exclusive holds too, because a script is likely to write what it reads.
    pub is_exclusive: bool,
    /// True if the command has been blocked. It then ignores a key of another type.
    pub is_resumed: bool,
}

/// The result of a command.
pub(super) struct Answer {
    pub reply: Bytes,
    /// `Some` if it has blocked instead of replying.
    pub wait: Option<Wait>,
}

/// The keys that a command uses because the values of its own keys link to them.
type Links = BTreeMap<Key, Vec<Key>>;

/// The node group of a step, and the keys that it may change.
type Targets = (GroupId, Vec<Key>);

/// How the outcomes of a command's steps become its answer.
enum Combine {
    /// There is one step.
    Only,
    Merge(Merge),
    /// Each step has the keys with these indexes.
    PerKey(Vec<Vec<usize>>),
    AllOrNothing,
    FirstReady {
        is_resumed: bool,
    },
    /// Holds the index of the first id among the arguments.
    Streams(usize),
}

/// The commands that share a round, each with the targets of its steps.
#[derive(Default)]
struct Batch {
    steps: Vec<Planned>,
    commands: Vec<(Combine, Vec<Targets>)>,
}

impl<'a> Command<'a> {
    pub(super) fn frame(&self) -> Frame<'a> {
        self.frame.frame().expect("a command has a name")
    }

    pub(super) fn encoded(&self) -> Commands {
        Commands::new(self.db, &self.frame().iter().collect::<Vec<_>>())
    }

    fn call(&self, command: Commands) -> Call {
        Call {
            command,
            caller: self.caller,

            exports: Vec::new(),
            max_export_bytes: None,
            last_slot: None,
        }
    }

    fn keys(&self, databases: u32) -> Vec<(Key, Mode)> {
        let used = used_keys(self.entry.spec, &self.frame(), self.db, databases).into_iter();
        used.map(|key| (Key::new(key.db, key.name), self.mode(key.may_change)))
            .collect()
    }

    fn mode(&self, may_change: bool) -> Mode {
        hold_mode(self.entry, may_change || self.is_exclusive)
    }

    /// Returns the command with only the keys at the indexes `kept`.
    pub(super) fn with_keys(&self, keys: &KeyRefs, kept: &[usize]) -> Commands {
        let bytes = with_keys(self.entry.spec, &self.frame(), keys, kept).into();
        Commands { db: self.db, bytes }
    }
}

impl From<Outcome> for Answer {
    fn from(Outcome { reply, wait, .. }: Outcome) -> Self {
        Self { reply, wait }
    }
}

impl From<Vec<u8>> for Answer {
    fn from(reply: Vec<u8>) -> Self {
        let reply = reply.into();
        Self { reply, wait: None }
    }
}

impl Attempt<'_> {
    /// Runs commands in order. They share a round as long as none needs the result of another.
    pub(super) async fn run(&mut self, commands: &[Command<'_>]) -> Result<Vec<Answer>, Stop> {
        let count_keys = |command: &Command<'_>| key_names(command.entry.spec, &command.frame()).count();
        self.check_key_count(commands.iter().map(count_keys).sum())?;
        let (mut answers, mut batch) = (Vec::new(), Batch::default());
        for command in commands {
            let uses_all_keys = command.entry.uses_all_keys();
            let is_flush = uses_all_keys && command.entry.is(Flags::WRITE);
            if !is_flush && (self.has_swapped || (uses_all_keys && self.effects.has_flushed())) {
                let name = command.entry.spec.name;
                return Err(Stop::Error(format!(
                    "ERR '{name}' cannot follow a flush or SWAPDB in a request over several shards"
                )));
            }
            let mut links = Links::new();
            if command.entry.spec.links.applies(command.frame().iter()) {
                self.run_batch(std::mem::take(&mut batch), &mut answers).await?;
                links = self.find_links(command).await?;
            }
            let Some((steps, combine)) = self.plan(command, &links)? else {
                self.run_batch(std::mem::take(&mut batch), &mut answers).await?;
                let answer = self.run_in_steps(command, links).await?;
                self.count_reply(&answer.reply)?;
                answers.push(answer);
                continue;
            };
            // Later commands must not see effects that may be discarded.
            let is_last = match combine {
                Combine::Only | Combine::Merge(_) => false,
                Combine::PerKey(_) => command.entry.is(Flags::WRITE),
                Combine::AllOrNothing | Combine::FirstReady { .. } | Combine::Streams(_) => true,
            };
            batch
                .commands
                .push((combine, steps.iter().map(targets).collect()));
            batch.steps.extend(steps);
            if is_last {
                self.run_batch(std::mem::take(&mut batch), &mut answers).await?;
            }
        }
        self.run_batch(batch, &mut answers).await?;
        Ok(answers)
    }

    /// Returns the steps of a command, or `None` if it needs rounds of its own.
    fn plan(
        &mut self,
        command: &Command<'_>,
        links: &Links,
    ) -> Result<Option<(Vec<Planned>, Combine)>, Stop> {
        let (entry, frame) = (command.entry, command.frame());
        if entry.uses_all_keys() {
            return self.plan_for_all_keys(command);
        }
        let keys = command.keys(self.databases);
        let places = keys.iter().map(|(key, _)| self.place(&key.name));
        let places = places.collect::<Result<Vec<_>, _>>()?;
        let step = |group, call, mut keys: Vec<(Key, Mode)>| {
            for at in 0..keys.len() {
                let (key, mode) = keys[at].clone();
                keys.extend(
                    links
                        .get(&key)
                        .into_iter()
                        .flatten()
                        .map(|link| (link.clone(), mode)),
                );
            }
            Planned::new(group, Step::Run(call), keys)
        };
        let Some(first) = places.first() else {
            return Ok(Some((
                vec![step(
                    self.own_group(),
                    command.call(command.encoded()),
                    Vec::new(),
                )],
                Combine::Only,
            )));
        };
        if needs_all_stripes(entry.spec, &frame) {
            return Ok(None);
        }
        if places.iter().all(|place| place == first) {
            let mut call = command.call(command.encoded());
            if let [(key, Mode::Exclusive)] = &keys[..]
                && let Some(bytes) = self.effects.own_bytes(key, MAX_OWN_EFFECTS)
            {
                (call.exports, call.max_export_bytes) = (vec![key.clone()], Some(4 * bytes));
            }
            return Ok(Some((vec![step(first.group, call, keys)], Combine::Only)));
        }
        // Only the whole command gets the right error.
        let Ok(refs) = key_positions(entry.spec, &frame) else {
            return Ok(None);
        };
        let words_per_key = match &refs[..] {
            _ if entry.spec.split == Split::Streams => 2,
            [first, second, ..] => second.index.abs_diff(first.index) as usize,
            _ => 1,
        };
        let shortest = frame.len().saturating_sub((keys.len() - 1) * words_per_key);
        if !entry.spec.arity_ok(shortest) {
            return Ok(None);
        }
        let by_place = || {
            let mut by_place = BTreeMap::<_, Vec<usize>>::new();
            places
                .iter()
                .enumerate()
                .for_each(|(at, place)| by_place.entry(place).or_default().push(at));
            let mut parts: Vec<_> = by_place.into_values().collect();
            parts.sort_unstable();
            parts
        };
        let one_by_one = || (0..keys.len()).map(|at| vec![at]).collect();
        let limits_all_streams = || {
            let mut options = frame.iter().take(refs[0].index as usize);
            options
                .any(|word| word.eq_ignore_ascii_case(b"MAXCOUNT") || word.eq_ignore_ascii_case(b"MAXSIZE"))
        };
        let (parts, combine): (Vec<Vec<usize>>, _) = match entry.spec.split {
            Split::Sum => (by_place(), Combine::Merge(Merge::Sum)),
            Split::PerKey => (by_place(), Combine::PerKey(by_place())),
            Split::AllOrNothing => (by_place(), Combine::AllOrNothing),
            Split::FirstReady => (
                one_by_one(),
                Combine::FirstReady {
                    is_resumed: command.is_resumed,
                },
            ),
            Split::Streams if !limits_all_streams() => (
                one_by_one(),
                Combine::Streams(refs[0].index as usize + keys.len()),
            ),
            Split::Streams | Split::Never | Split::MoveElements | Split::MoveMember => return Ok(None),
        };
        // Each part repeats the arguments that are not keys.
        let (mut steps, mut bytes) = (Vec::new(), 0);
        for kept in &parts {
            let (own, part) = (
                kept.iter().map(|at| keys[*at].clone()).collect(),
                command.with_keys(&refs, kept),
            );
            bytes += part.bytes.len() + size_of::<Planned>();
            self.check_size(bytes)?;
            steps.push(step(places[kept[0]].group, command.call(part), own));
        }
        Ok(Some((steps, combine)))
    }

    /// Plans a command such as KEYS or SCAN. Returns `None` for a flush.
    fn plan_for_all_keys(&self, command: &Command<'_>) -> Result<Option<(Vec<Planned>, Combine)>, Stop> {
        let step = |group, last_slot| Planned {
            node: Some(Mode::Shared),
            ..Planned::new(
                group,
                Step::Run(Call {
                    last_slot,
                    ..command.call(command.encoded())
                }),
                Vec::new(),
            )
        };
        Ok(
            match (
                Placement::of(command.entry, &command.frame()),
                placement::first_slot(command.entry, &command.frame()),
            ) {
                _ if command.entry.is(Flags::WRITE) => None,
                (Placement::Primaries(merge), _) => Some((
                    groups_with_keys(&self.view)
                        .map(|group| step(group, None))
                        .collect(),
                    Combine::Merge(merge),
                )),
                (_, first) => {
                    let first = first.unwrap_or(0);
                    let (group, owners) = (
                        owner(&self.view, first)?,
                        &self.view.state.owners()[first.into()..],
                    );
                    let count = owners.iter().take_while(|owner| **owner == owners[0]).count();
                    Some((vec![step(group, Some(first + (count - 1) as u16))], Combine::Only))
                }
            },
        )
    }

    async fn run_batch(&mut self, batch: Batch, answers: &mut Vec<Answer>) -> Result<(), Stop> {
        if batch.steps.is_empty() {
            return Ok(());
        }
        let mut outcomes = self.round(batch.steps).await?.into_iter();
        for (combine, targets) in batch.commands {
            let mut own: Vec<Outcome> = outcomes.by_ref().take(targets.len()).collect();
            let (answer, kept) = combine.apply(&own).ok_or_else(invalid_reply)?;
            for (outcome, target) in own.iter_mut().zip(targets).take(kept) {
                self.keep(target, outcome)?;
            }
            // The lookups up to an error have happened. A part of XREAD that succeeds makes a second one.
            let looked_up = own.iter().position(Outcome::is_error).map_or(0, |at| at + 1);
            for mut outcome in own.drain(..looked_up) {
                outcome.events.retain(Event::is_miss);
                outcome.events.dedup_by(|one, other| one.key == other.key);
                self.keep_events(outcome.events)?;
            }
            self.count_reply(&answer.reply)?;
            answers.push(answer);
        }
        Ok(())
    }

    /// Keeps the effects and events of a step.
    fn keep(&mut self, (group, keys): Targets, outcome: &mut Outcome) -> Result<(), Stop> {
        // An earlier command of the same round may have tied the key to another.
        let commands = match &keys[..] {
            [key] if !outcome.exported.is_empty() && self.effects.own_bytes(key, 0).is_some() => {
                self.effects.forget(key);
                &mut outcome.exported
            }
            _ => &mut outcome.effects,
        };
        self.effects.add(group, std::mem::take(commands), keys);
        self.keep_events(std::mem::take(&mut outcome.events))
    }
}

impl Combine {
    /// Returns the answer, and how many of the outcomes, from the first on, take effect. Returns `None` if a reply has
    /// the wrong form.
    fn apply(self, outcomes: &[Outcome]) -> Option<(Answer, usize)> {
        let answer_of = |outcome: &Outcome| Answer {
            reply: outcome.reply.clone(),
            wait: outcome.wait.clone(),
        };
        let (first, all) = (outcomes.first()?, outcomes.len());
        let error = outcomes.iter().find(|outcome| outcome.is_error());
        Some(match (self, error) {
            (Self::Only, _) => (answer_of(first), all),
            (Self::Merge(merge), _) => (
                merge::apply(
                    merge,
                    outcomes.iter().map(|outcome| outcome.reply.to_vec()).collect(),
                )
                .into(),
                all,
            ),
            (Self::FirstReady { is_resumed }, _) => {
                let is_skipped = |outcome: &Outcome| is_resumed && outcome.reply.starts_with(b"-WRONGTYPE");
                match outcomes
                    .iter()
                    .position(|outcome| !outcome.is_null() && !is_skipped(outcome))
                {
                    Some(at) => (answer_of(&outcomes[at]), at + 1),
                    None => (
                        answer_of(outcomes.iter().find(|outcome| outcome.is_null()).unwrap_or(first)),
                        all,
                    ),
                }
            }
            (Self::PerKey(_) | Self::AllOrNothing | Self::Streams(_), Some(error)) => (answer_of(error), 0),
            (Self::AllOrNothing, None) => {
                match outcomes.iter().find(|outcome| outcome.reply == b":0\r\n"[..]) {
                    Some(refusal) => (answer_of(refusal), 0),
                    None => (answer_of(first), all),
                }
            }
            (Self::PerKey(indexes), None) => {
                let replies = outcomes.iter().map(|outcome| &outcome.reply[..]);
                (merge::interleave(&indexes, replies)?.into(), all)
            }
            (Self::Streams(first_id), None) => {
                let found: Vec<&Outcome> = outcomes.iter().filter(|outcome| !outcome.is_null()).collect();
                let Some(kind) = found.first().map(|outcome| outcome.reply[0]) else {
                    let mut answer = answer_of(first);
                    if let Some(wait) = &mut answer.wait {
                        let ids = outcomes
                            .iter()
                            .map(|outcome| Some(outcome.wait.as_ref()?.resolved.first()?.1.clone()));
                        wait.resolved = (first_id..)
                            .zip(ids)
                            .filter_map(|(at, id)| Some((at, id?)))
                            .collect();
                    }
                    return Some((answer, all));
                };
                let mut reply = format!("{}{}\r\n", char::from(kind), found.len()).into_bytes();
                for outcome in found {
                    reply.extend_from_slice(after_header(&outcome.reply)?);
                }
                (reply.into(), all)
            }
        })
    }
}

fn targets(step: &Planned) -> Targets {
    let mut keys: Vec<Key> = step.keys.iter().map(|(key, _)| key.clone()).collect();
    keys.dedup();
    (step.group, keys)
}

/// Returns the elements of an encoded array or map.
fn after_header(reply: &[u8]) -> Option<&[u8]> {
    reply.get(reply.iter().position(|byte| *byte == b'\n')? + 1..)
}
