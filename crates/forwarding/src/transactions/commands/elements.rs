//! Keeps the calls of a script cheap while it changes many elements of one value. Each call would otherwise replay all
//! earlier ones.
//!
//! A *run* is a series of commands on one key that each declare a [`Reach`]. A command of the run replays only the effects up
//! to the run's first write, which has created the key or removed what had expired, and the later ones on its own elements.
//! The value that it sees is incomplete, so a run continues only while the real value cannot become empty.
//!
//! Must not know: scripts, the protocol.

use std::collections::{BTreeSet, HashMap};

use holdfast_commands::spec::{CommandGroup, Reach};
use holdfast_commands::split::{named_elements, used_keys};
use holdfast_resp::parse_i64;

use super::{Answer, Command, MAX_OWN_EFFECTS};
use crate::transactions::attempt::{Attempt, Planned, Stop, invalid_reply};
use crate::transactions::messages::{Commands, Key, Outcome, Step};

/// The latest effects on one key.
pub(in crate::transactions) struct ElementRun {
    /// The commands' group, which stands for the value's type.
    group: CommandGroup,
    /// The effects up to the first write.
    base: Vec<Commands>,
    /// The later effects, and their indexes by the elements that they may change.
    later: Vec<Vec<Commands>>,
    by_element: HashMap<Box<[u8]>, Vec<usize>>,
    /// The value has at least this many elements.
    min_elements: usize,
    /// The number of elements that the later effects have pushed to a list.
    pushed: usize,
}

impl Attempt<'_> {
    /// Runs one command of a script.
    pub(in crate::transactions) async fn run_script_call(
        &mut self,
        command: &Command<'_>,
    ) -> Result<Answer, Stop> {
        let (spec, frame) = (command.entry.spec, command.frame());
        let key = match &used_keys(spec, &frame, command.db, 0)[..] {
            [key] if spec.reach != Reach::Whole && !self.has_swapped => {
                Some((Key::new(key.db, key.name), key.may_remove))
            }
            _ => None,
        };
        if let Some((key, may_remove)) = key {
            let elements = named_elements(spec, &frame);
            let removals = if may_remove { elements.len() } else { 0 };
            let run = self.effects.element_runs.get(&key);
            let run = run.filter(|run| run.group == spec.group && run.min_elements > removals);
            let answer = match run.and_then(|run| run.replay_for(&elements)) {
                Some(replay) => Some(self.continue_run(command, key, replay, removals).await?),
                None if self.effects.count(&key) < MAX_OWN_EFFECTS => {
                    Some(self.begin_run(command, key).await?)
                }
                None => None,
            };
            if let Some(answer) = answer {
                self.count_reply(&answer.reply)?;
                return Ok(answer);
            }
        }
        self.run(&[*command]).await?.pop().ok_or_else(invalid_reply)
    }

    /// Runs a command on the complete value. If it changes the value, a run begins.
    async fn begin_run(&mut self, command: &Command<'_>, key: Key) -> Result<Answer, Stop> {
        let step = self.step(command, &key, Step::Run(command.call(command.encoded())))?;
        let (group, count) = (step.group, self.step(command, &key, Step::Count(key.clone()))?);
        let [mut outcome, counted] = self.steps([step, count]).await?;
        let has_changed = !outcome.effects.is_empty() && !outcome.is_error();
        self.keep((group, vec![key.clone()]), &mut outcome)?;
        if has_changed {
            let run = ElementRun {
                group: command.entry.spec.group,
                base: self.effects.replay_for(std::iter::once(&key)),
                later: Vec::new(),
                by_element: HashMap::new(),
                min_elements: counted.elements,
                pushed: 0,
            };
            self.effects.element_runs.insert(key, run);
        }
        Ok(outcome.into())
    }

    /// Runs a command after the effects in `replay`. It removes at most `removals` elements.
    async fn continue_run(
        &mut self,
        command: &Command<'_>,
        key: Key,
        replay: Vec<Commands>,
        removals: usize,
    ) -> Result<Answer, Stop> {
        let (spec, frame) = (command.entry.spec, command.frame());
        let step = Planned {
            imports: replay,
            has_own_replay: true,
            ..self.step(command, &key, Step::Run(command.call(command.encoded())))?
        };
        let group = step.group;
        let [mut outcome] = self.steps([step]).await?;
        let mut run = self.effects.element_runs.remove(&key).ok_or_else(invalid_reply)?;
        // The real value exists before and after, whatever the incomplete one does.
        outcome
            .events
            .retain(|event| !event.is_about_existence() && !event.is_miss());
        if spec.reach == Reach::Length && !outcome.is_error() {
            add_to_integer(&mut outcome, run.pushed)?;
            run.pushed += frame.len() - 2;
        } else if !outcome.effects.is_empty() {
            for element in named_elements(spec, &frame) {
                run.by_element
                    .entry(element.into())
                    .or_default()
                    .push(run.later.len());
            }
            run.later.push(outcome.effects.clone());
            run.min_elements -= removals;
        }
        self.keep((group, vec![key.clone()]), &mut outcome)?;
        self.effects.element_runs.insert(key, run);
        Ok(outcome.into())
    }

    fn step(&self, command: &Command<'_>, key: &Key, step: Step) -> Result<Planned, Stop> {
        let hold = (key.clone(), command.mode(false));
        Ok(Planned::new(self.place(&key.name)?.group, step, vec![hold]))
    }
}

impl ElementRun {
    /// Returns the effects on which these elements depend, or `None` if copying the value may cost less than replaying them.
    fn replay_for(&self, elements: &[&[u8]]) -> Option<Vec<Commands>> {
        let indexes = elements
            .iter()
            .filter_map(|element| self.by_element.get(*element));
        let indexes: BTreeSet<usize> = indexes.flatten().copied().collect();
        let later = indexes.iter().flat_map(|index| &self.later[*index]);
        (indexes.len() < MAX_OWN_EFFECTS).then(|| self.base.iter().chain(later).cloned().collect())
    }
}

fn add_to_integer(outcome: &mut Outcome, more: usize) -> Result<(), Stop> {
    let digits = outcome.reply.strip_prefix(b":").map(<[u8]>::trim_ascii_end);
    let number = digits.and_then(parse_i64).ok_or_else(invalid_reply)?;
    outcome.reply = format!(":{}\r\n", number + more as i64).into();
    Ok(())
}
