//! The commands that need rounds of their own, because one node's result decides what another runs.
//!
//! Must not know: batches, clients.

use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_cluster_transactions::Mode;
use holdfast_commands::key_positions::needs_all_stripes;
use holdfast_commands::spec::{DatabaseArgs, Flags, Split};
use holdfast_commands::split::{keys_of_sort_patterns, used_keys};
use holdfast_engine::transactions::tentative::{self, DataCommand};
use holdfast_resp::{Reply, RespValue, decode_value};

use super::{Answer, Command, Links, targets};
use crate::transactions::attempt::{Attempt, Planned, Stop, invalid_reply};
use crate::transactions::messages::{Call, Caller, Commands, Key, Outcome, Step, groups_with_keys};
use crate::transactions::with_worker;

impl Attempt<'_> {
    pub(super) async fn run_in_steps(&mut self, command: &Command<'_>, links: Links) -> Result<Answer, Stop> {
        let links = links.into_values().flatten().map(|link| link.name);
        match command.entry.spec.split {
            _ if command.entry.uses_all_keys() => self.flush(command).await,
            _ if needs_all_stripes(command.entry.spec, &command.frame()) => self.sort(command).await,
            Split::MoveElements => self.move_elements(command).await,
            Split::MoveMember => self.move_member(command).await,
            Split::Never
            | Split::Sum
            | Split::PerKey
            | Split::AllOrNothing
            | Split::FirstReady
            | Split::Streams => self.gather(command, links.collect()).await,
        }
    }

    /// Holds the command's keys, and returns their links.
    pub(super) async fn find_links(&mut self, command: &Command<'_>) -> Result<Links, Stop> {
        let (keys, mut steps) = (command.keys(self.databases), Vec::new());
        for (key, mode) in &keys {
            let group = self.place(&key.name)?.group;
            steps.push(Planned::new(
                group,
                Step::Links(key.clone()),
                vec![(key.clone(), *mode)],
            ));
        }
        let links = |outcome: Outcome| {
            outcome
                .links
                .iter()
                .map(|link| Key::new(command.db, link))
                .collect()
        };
        let outcomes = self.round(steps).await?.into_iter().map(links);
        Ok(keys.into_iter().map(|(key, _)| key).zip(outcomes).collect())
    }

    /// Copies the values to one node, runs the command there, and makes the changed values the effects. `patterns` are
    /// further keys that the command reads.
    async fn gather(&mut self, command: &Command<'_>, patterns: Vec<Bytes>) -> Result<Answer, Stop> {
        let used = used_keys(command.entry.spec, &command.frame(), command.db, self.databases);
        let mut keys = BTreeMap::<Key, bool>::new();
        keys.extend(patterns.iter().map(|name| {
            (
                Key {
                    db: command.db,
                    name: name.clone(),
                },
                false,
            )
        }));
        for key in &used {
            *keys.entry(Key::new(key.db, key.name)).or_default() |= key.may_change;
        }
        // Prefer the destination's node, so that its old value is not copied.
        let site = used
            .iter()
            .rfind(|key| key.may_change)
            .or(used.first())
            .ok_or_else(invalid_reply)?;
        let group = self.place(site.name)?.group;
        let tracker =
            (command.caller.is_tracked && command.entry.is(Flags::READONLY)).then_some(command.caller.client);
        let (mut own, mut exports) = (Vec::new(), Vec::new());
        for (key, may_change) in &keys {
            let (owner, held) = (
                self.place(&key.name)?.group,
                (key.clone(), command.mode(*may_change)),
            );
            match owner == group {
                true => own.push(held),
                false => exports.push(Planned::new(
                    owner,
                    Step::Export {
                        key: key.clone(),
                        tracker,
                    },
                    vec![held],
                )),
            }
        }
        if site.may_change && !exports.is_empty() {
            // RENAME needs no memory on one server, but here its destination does.
            let write = command.call(Commands::new(command.db, &[b"SET", site.name, b""]));
            self.checks
                .push(Planned::new(group, Step::Admit(write), own.clone()));
        }
        let imports = self
            .round(exports)
            .await?
            .into_iter()
            .flat_map(|outcome| outcome.exported)
            .collect();
        let changed: Vec<Key> = keys
            .into_iter()
            .filter_map(|(key, may_change)| may_change.then_some(key))
            .collect();
        let call = Call {
            exports: changed.clone(),
            ..command.call(command.encoded())
        };
        let [mut outcome] = self
            .steps([Planned {
                imports,
                ..Planned::new(group, Step::Run(call), own)
            }])
            .await?;
        for (key, value) in changed.into_iter().zip(std::mem::take(&mut outcome.exported)) {
            self.effects
                .add(self.place(&key.name)?.group, vec![value], vec![key]);
        }
        self.keep_events(std::mem::take(&mut outcome.events))?;
        Ok(outcome.into())
    }

    /// Runs SORT with patterns. The elements say which keys it reads.
    async fn sort(&mut self, command: &Command<'_>) -> Result<Answer, Stop> {
        let frame = command.frame();
        let list = self.part(command, &[b"SORT_RO", frame.arg(1), b"BY", b"nosort"], false)?;
        let [list] = self.steps([list]).await?;
        let elements = bulk_strings(&list.reply);
        let (mut patterns, mut bytes) = (Vec::new(), 0);
        for key in keys_of_sort_patterns(&frame, &elements) {
            bytes += size_of::<Planned>() + key.len();
            self.check_size(bytes)?;
            patterns.push(key.into());
        }
        self.gather(command, patterns).await
    }

    /// Runs LMOVE and its relatives without copying a list.
    async fn move_elements(&mut self, command: &Command<'_>) -> Result<Answer, Stop> {
        let frame = command.frame();
        let (source, destination) = (frame.arg(1), frame.arg(2));
        // Move into an empty list on the source's node, to learn the elements.
        let trial = Planned {
            step: Step::Run(command.call(command.encoded())),
            imports: vec![Commands::new(command.db, &[b"DEL", destination])],
            ..self.part(command, &[b"", source], true)?
        };
        let [trial] = self.steps([trial]).await?;
        let mut elements = bulk_strings(&trial.reply);
        if elements.is_empty() {
            return Ok(trial.into());
        }
        let is_left = |at: usize| frame.arg(at).eq_ignore_ascii_case(b"LEFT");
        let (from_left, to_left) = if frame.len() > 4 {
            (is_left(3), is_left(4))
        } else {
            (false, true)
        };
        if to_left {
            elements.reverse();
        }
        let mut push: Vec<&[u8]> = vec![if to_left { b"LPUSH" } else { b"RPUSH" }, destination];
        push.extend(elements.iter().map(Vec::as_slice));
        let count = elements.len().to_string();
        let pop: [&[u8]; 3] = [
            if from_left { b"LPOP" } else { b"RPOP" },
            source,
            count.as_bytes(),
        ];
        let parts = [self.part(command, &push, true)?, self.part(command, &pop, true)?];
        let targets = parts.each_ref().map(targets);
        let mut outcomes = self.steps(parts).await?;
        if let Some(error) = outcomes.iter_mut().find(|outcome| outcome.is_error()) {
            return Ok(std::mem::take(error).into());
        }
        for (target, outcome) in targets.into_iter().zip(&mut outcomes) {
            self.keep(target, outcome)?;
        }
        Ok(trial.into())
    }

    /// Runs SMOVE without copying a set.
    async fn move_member(&mut self, command: &Command<'_>) -> Result<Answer, Stop> {
        let frame = command.frame();
        let (source, destination, member) = (frame.arg(1), frame.arg(2), frame.arg(3));
        let parts = [
            self.part(command, &[b"EXISTS", source], true)?,
            self.part(
                command,
                &[b"SPEXPIRETIME", source, b"MEMBERS", b"1", member],
                true,
            )?,
            self.part(command, &[b"SREM", source, member], true)?,
            self.part(command, &[b"SADD", destination, member], true)?,
        ];
        let [_, _, from, to] = parts.each_ref().map(targets);
        let [exists, expiry, mut removed, mut added] = self.steps(parts).await?;
        if added.is_error() && !removed.is_error() && exists.reply == b":1\r\n"[..] {
            return Ok(added.into());
        }
        if removed.reply == b":1\r\n"[..] {
            self.keep(from, &mut removed)?;
            self.keep(to, &mut added)?;
            let at_ms = expiry.reply.strip_prefix(b"*1\r\n:").map(<[u8]>::trim_ascii_end);
            if let Some(at_ms) = at_ms.filter(|at_ms| !at_ms.starts_with(b"-"))
                && added.reply == b":1\r\n"[..]
            {
                let words: [&[u8]; 6] = [b"SPEXPIREAT", destination, at_ms, b"MEMBERS", b"1", member];
                let part = self.part(command, &words, true)?;
                let to = targets(&part);
                let [mut expired] = self.steps([part]).await?;
                self.keep(to, &mut expired)?;
            }
        }
        Ok(removed.into())
    }

    /// Runs FLUSHALL, FLUSHDB or SWAPDB. They cannot be undone, so they run only at the commit. An empty keyspace shows
    /// whether the arguments are valid.
    async fn flush(&mut self, command: &Command<'_>) -> Result<Answer, Stop> {
        let trial = DataCommand {
            db: command.db,
            entry: command.entry,
            frame: command.frame(),
        };
        let mut reply = Reply::default();
        if let Err(error) = with_worker(|w| tentative::probe_empty(w, trial)) {
            reply.error(&error.to_string());
            return Ok(reply.into_inner().into());
        }
        let groups: Vec<_> = groups_with_keys(&self.view).collect();
        let holds = groups.iter().map(|group| Planned {
            node: Some(Mode::Exclusive),
            ..Planned::new(*group, Step::Admit(command.call(command.encoded())), Vec::new())
        });
        self.round(holds.collect()).await?;
        match command.entry.spec.databases {
            DatabaseArgs::Selected => self.effects.note_flush(Some(command.db)),
            DatabaseArgs::All => self.effects.note_flush(None),
            DatabaseArgs::Named | DatabaseArgs::SelectedAndTarget | DatabaseArgs::SelectedAndOption => {
                self.has_swapped = true
            }
        }
        for group in groups {
            self.effects.add(group, vec![command.encoded()], Vec::new());
        }
        reply.ok();
        Ok(reply.into_inner().into())
    }

    /// Plans a command that does a part of `command`. Its first argument is its only key.
    fn part(&self, command: &Command<'_>, words: &[&[u8]], may_change: bool) -> Result<Planned, Stop> {
        let call = Call {
            caller: Caller {
                is_tracked: false,
                ..command.caller
            },
            ..command.call(Commands::new(command.db, words))
        };
        let key = (Key::new(command.db, words[1]), command.mode(may_change));
        Ok(Planned::new(
            self.place(words[1])?.group,
            Step::Run(call),
            vec![key],
        ))
    }

    pub(super) async fn steps<const N: usize>(&mut self, steps: [Planned; N]) -> Result<[Outcome; N], Stop> {
        self.round(steps.into())
            .await?
            .try_into()
            .map_err(|_| invalid_reply())
    }
}

/// Returns the strings in a reply that is a string or an array of them.
fn bulk_strings(reply: &[u8]) -> Vec<Vec<u8>> {
    let values = match decode_value(reply).ok().flatten() {
        Some((RespValue::Array(values), _)) => values,
        other => other.into_iter().map(|(value, _)| value).collect(),
    };
    let string = |value| {
        if let RespValue::Bulk(bytes) = value {
            Some(bytes)
        } else {
            None
        }
    };
    values.into_iter().filter_map(string).collect()
}
