//! The catalog of commands that ACL rules can refer to. It stores each command's id, name, categories and subcommands.
//!
//! The catalog is built from a list of commands, and a command's id is its index in that list. A selector records the
//! allowed commands in a bitmap, with one bit per id.

use std::collections::HashMap;

use holdfast_commands::spec::{Acl, Spec};

/// Every command and subcommand.
#[derive(Debug)]
pub struct Catalog {
    commands: Vec<Known>,
    by_name: HashMap<&'static str, usize>,
}

#[derive(Debug)]
struct Known {
    spec: &'static Spec,
    subs: Vec<usize>,
}

/// The context needed to parse ACL rules.
#[derive(Clone, Copy, Debug)]
pub struct Defaults<'a> {
    /// The catalog of commands that rules can refer to.
    pub catalog: &'a Catalog,
    /// Whether new users and selectors may use every channel (`acl-pubsub-default allchannels`).
    pub all_channels: bool,
}

/// Maximum length of a full command name, such as `config|set`, in bytes.
const MAX_NAME_BYTES: usize = 64;

impl Catalog {
    /// Builds the catalog from a list of commands and subcommands (`container|sub`). Each command's id is its index in
    /// `specs`.
    pub fn new(specs: impl IntoIterator<Item = &'static Spec>) -> Self {
        let mut commands: Vec<Known> = specs
            .into_iter()
            .map(|spec| Known {
                spec,
                subs: Vec::new(),
            })
            .collect();
        let by_name: HashMap<_, _> = commands
            .iter()
            .enumerate()
            .map(|(id, known)| (known.spec.name, id))
            .collect();
        for id in 0..commands.len() {
            if let Some((container, _)) = commands[id].spec.name.split_once('|')
                && let Some(&parent) = by_name.get(container)
            {
                commands[parent].subs.push(id);
            }
        }
        Self { commands, by_name }
    }

    /// Returns the number of commands and subcommands. All ids are less than this number.
    pub fn count(&self) -> usize {
        self.commands.len()
    }

    /// Looks up a command or a `container|sub` subcommand by name, ignoring case.
    pub(crate) fn find(&self, name: &[u8]) -> Option<usize> {
        let mut lower = [0u8; MAX_NAME_BYTES];
        let lower = lower.get_mut(..name.len())?;
        lower.copy_from_slice(name);
        lower.make_ascii_lowercase();
        self.by_name.get(std::str::from_utf8(lower).ok()?).copied()
    }

    pub(crate) fn name(&self, id: usize) -> &'static str {
        self.commands[id].spec.name
    }

    pub(crate) fn subs(&self, id: usize) -> &[usize] {
        &self.commands[id].subs
    }

    /// Returns the ids of the commands in a category. A container command, such as CONFIG, does not inherit the
    /// categories of its subcommands.
    pub fn members(&self, category: Acl) -> impl Iterator<Item = usize> {
        let of = move |known: &Known| known.spec.acl_categories().has(category);
        (0..self.commands.len()).filter(move |&id| of(&self.commands[id]))
    }

    /// Returns the sorted names of the commands and subcommands in a category.
    pub fn names_of(&self, category: Acl) -> Vec<&'static str> {
        let mut names: Vec<_> = self.members(category).map(|id| self.name(id)).collect();
        names.sort_unstable();
        names
    }

    /// Looks up a category by its name without the `@`, ignoring case.
    pub fn category(name: &[u8]) -> Option<Acl> {
        Acl::ALL
            .iter()
            .find(|(_, known)| known.as_bytes().eq_ignore_ascii_case(name))
            .map(|&(category, _)| category)
    }
}
