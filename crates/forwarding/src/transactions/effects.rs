//! The effects that an attempt has collected. Participants keep nothing between rounds, so each round replays the effects
//! that its keys depend on.
//!
//! Must not know: rounds, what the commands are.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use holdfast_cluster_transactions::GroupId;

use super::commands::ElementRun;
use super::messages::{Commands, CommitPart, Event, Key};

#[derive(Default)]
pub(super) struct Effects {
    /// In order. `None` if a later effect has replaced it.
    list: Vec<Option<Effect>>,
    /// The indexes in `list` of the effects that use each key.
    by_key: HashMap<Key, Vec<usize>>,
    /// The length of `list` at each flush, and its database, or `None` for all.
    flushes: Vec<(usize, Option<u32>)>,
    events: Vec<(GroupId, Event)>,
    /// The keys whose latest effects each changed only some elements. Any other effect on a key removes it.
    pub element_runs: HashMap<Key, ElementRun>,
    /// The size of the commands in `list`.
    pub bytes: usize,
}

struct Effect {
    group: GroupId,
    commands: Vec<Commands>,
    keys: Vec<Key>,
}

impl Effects {
    /// Adds commands for a node group, which use at most `keys`.
    pub(super) fn add(&mut self, group: GroupId, commands: Vec<Commands>, keys: Vec<Key>) {
        if !commands.is_empty() {
            self.bytes += size(&commands);
            for key in &keys {
                self.element_runs.remove(key);
                self.by_key.entry(key.clone()).or_default().push(self.list.len());
            }
            self.list.push(Some(Effect {
                group,
                commands,
                keys,
            }));
        }
    }

    pub(super) fn add_event(&mut self, group: GroupId, event: Event) {
        self.bytes += size_of::<Event>() + event.key.name.len();
        self.events.push((group, event));
    }

    /// Notes that the next effects empty a database, or all.
    pub(super) fn note_flush(&mut self, db: Option<u32>) {
        self.element_runs.clear();
        self.flushes.push((self.list.len(), db));
    }

    pub(super) fn has_flushed(&self) -> bool {
        !self.flushes.is_empty()
    }

    /// Returns the number of effects that use a key.
    pub(super) fn count(&self, key: &Key) -> usize {
        self.by_key.get(key).map_or(0, Vec::len)
    }

    /// Returns the size of a key's effects, if there are at least `count` and they use no other key.
    pub(super) fn own_bytes(&self, key: &Key, count: usize) -> Option<usize> {
        let indexes = self.by_key.get(key).filter(|indexes| indexes.len() >= count)?;
        let effects = indexes.iter().filter_map(|index| self.list[*index].as_ref());
        effects
            .map(|effect| (effect.keys.len() == 1).then(|| size(&effect.commands)))
            .sum()
    }

    /// Removes the effects of a key. They must use no other key.
    pub(super) fn forget(&mut self, key: &Key) {
        for index in self.by_key.remove(key).unwrap_or_default() {
            self.bytes -= self.list[index].take().map_or(0, |effect| size(&effect.commands));
        }
    }

    /// Returns the commands that give `keys` the state that they have in this attempt.
    pub(super) fn replay_for<'k>(&self, keys: impl Iterator<Item = &'k Key>) -> Vec<Commands> {
        if self.list.is_empty() {
            return Vec::new();
        }
        let mut seen: HashSet<&Key> = HashSet::new();
        let (mut open, mut indexes): (Vec<&Key>, _) =
            (keys.map(|key| key as &Key).collect(), BTreeSet::new());
        while let Some(key) = open.pop() {
            for &index in self
                .by_key
                .get(key)
                .filter(|_| !seen.contains(key))
                .into_iter()
                .flatten()
            {
                if indexes.insert(index) {
                    open.extend(self.list[index].iter().flat_map(|effect| &effect.keys));
                }
            }
            seen.insert(key);
        }
        // A flush cannot be undone, so deleting these keys stands in for it.
        let (mut replay, mut indexes) = (Vec::new(), indexes.into_iter().peekable());
        for (end, flush) in self
            .flushes
            .iter()
            .map(|(end, db)| (*end, Some(*db)))
            .chain([(usize::MAX, None)])
        {
            while let Some(index) = indexes.next_if(|index| *index < end) {
                replay.extend(self.list[index].iter().flat_map(|effect| effect.commands.clone()));
            }
            let flushed = seen
                .iter()
                .filter(|key| flush.is_some_and(|db| db.is_none_or(|db| db == key.db)));
            replay.extend(flushed.map(|key| Commands::new(key.db, &[b"DEL", &key.name])));
        }
        replay
    }

    /// Returns all commands for a node group.
    pub(super) fn replay_all(&self, group: GroupId) -> Vec<Commands> {
        let effects = self.list.iter().flatten().filter(|effect| effect.group == group);
        effects.flat_map(|effect| effect.commands.clone()).collect()
    }

    pub(super) fn into_parts(self) -> BTreeMap<GroupId, CommitPart> {
        let mut parts = BTreeMap::<GroupId, CommitPart>::new();
        for effect in self.list.into_iter().flatten() {
            parts
                .entry(effect.group)
                .or_default()
                .effects
                .extend(effect.commands);
        }
        for (group, event) in self.events {
            parts.entry(group).or_default().events.push(event);
        }
        parts
    }
}

fn size(commands: &[Commands]) -> usize {
    commands.iter().map(|commands| commands.bytes.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_depends_on_the_keys_that_were_moved_into_it_and_on_flushes() {
        let (mut effects, key) = (Effects::default(), |name: &str| Key::new(0, name.as_bytes()));
        let command = |text: &str| Commands::new(0, &text.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        let add = |effects: &mut Effects, text: &str, keys: &[&str]| {
            effects.add(
                GroupId([0; 20]),
                vec![command(text)],
                keys.iter().map(|name| key(name)).collect(),
            );
        };
        add(&mut effects, "INCR a", &["a"]);
        add(&mut effects, "INCR c", &["c"]);
        add(&mut effects, "RENAME a b", &["a", "b"]);
        assert_eq!(
            effects.replay_for([key("b")].iter()),
            ["INCR a", "RENAME a b"].map(command)
        );
        assert!(effects.own_bytes(&key("a"), 1).is_none() && effects.own_bytes(&key("c"), 1).is_some());
        effects.note_flush(Some(0));
        add(&mut effects, "FLUSHDB", &[]);
        add(&mut effects, "DECR c", &["c"]);
        assert_eq!(
            effects.replay_for([key("c")].iter()),
            ["INCR c", "DEL c", "DECR c"].map(command)
        );
    }
}
