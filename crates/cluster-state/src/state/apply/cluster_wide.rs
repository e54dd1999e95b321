//! Applies changes to cluster-wide users, libraries, settings and definitions. Their contents are opaque to this module.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{ClusterChange, ClusterEntry, ClusterState, Outcome, Rejected};
use crate::state::patch::{self, Piece};
use crate::state::{MAX_BLOB_BYTES, MAX_BLOBS, MAX_DEFINITIONS_BYTES, MAX_USER_NAMES};

static DEFAULT_USER: Bytes = Bytes::from_static(b"default");
/// The maximum number of libraries or settings, and the error text for exceeding it.
const BLOB_LIMIT: (usize, &str) = (MAX_BLOBS, "entries of the cluster");

impl ClusterState {
    /// Returns the total size of the users, libraries, settings and definitions, in bytes.
    pub fn blob_bytes(&self) -> usize {
        total(&self.acl) + total(&self.functions) + total(&self.settings) + total(&self.definitions)
    }

    /// Returns what [`Self::blob_bytes`] would be after `entry`, or `None` if the entry does not increase it.
    pub fn blob_bytes_after_growth(&self, entry: &ClusterEntry) -> Option<usize> {
        let replace = |name: &[u8], old: Option<&Bytes>, new: Option<&Bytes>| {
            let size = |value: Option<&Bytes>| value.map_or(0, |value| name.len() + value.len());
            (size(old), size(new))
        };
        let add = |sum: (usize, usize), (old, new): (usize, usize)| (sum.0 + old, sum.1 + new);
        let (old, new) = match entry {
            ClusterEntry::Acl { user, rules } => replace(user, self.acl.get(user), rules.as_ref()),
            ClusterEntry::Function { library, code } => {
                replace(library, self.functions.get(library), code.as_ref())
            }
            ClusterEntry::ReplaceFunctions { libraries } => (total(&self.functions), total(libraries)),
            ClusterEntry::Settings { values, default_user } => values
                .iter()
                .map(|(name, value)| replace(name.as_bytes(), self.settings.get(name), Some(value)))
                .chain(
                    default_user
                        .iter()
                        .map(|rules| replace(&DEFAULT_USER, self.acl.get(&DEFAULT_USER), Some(rules))),
                )
                .fold((0, 0), add),
            ClusterEntry::Definitions { changes, .. } => changes
                .iter()
                .map(|(name, value)| replace(name, self.definitions.get(name), value.as_ref()))
                .fold((0, 0), add),
            ClusterEntry::PatchDefinition { name, pieces, .. } => {
                (self.definitions.get(name)?.len(), patch::patched_len(pieces))
            }
            _ => return None,
        };
        (new > old).then(|| self.blob_bytes() + new - old)
    }

    /// Returns the revision that [`ClusterEntry::Guarded`] must name for `entry`. For a change of a user, it is a hash of
    /// that user's rules, so that other changes cause no conflict. For libraries, it is `functions_index`.
    pub fn revision_for(&self, entry: &ClusterEntry) -> u64 {
        if matches!(entry, ClusterEntry::ReplaceFunctions { .. }) {
            return self.functions_index;
        }
        entry.user().map_or(self.revision, |user| {
            self.acl
                .get(user)
                .map_or(0, |rules| twox_hash::XxHash3_64::oneshot(rules))
        })
    }

    /// Returns the entry that makes `changes` to this state's definitions. An edit of one definition becomes a patch.
    pub fn definitions_entry(&self, changes: BTreeMap<Bytes, Option<Bytes>>) -> ClusterEntry {
        let based_on = self.definitions_index;
        if changes.len() == 1
            && let Some((name, Some(new))) = changes.first_key_value()
            && let Some(old) = self.definitions.get(name)
        {
            return ClusterEntry::PatchDefinition {
                based_on,
                name: name.clone(),
                pieces: patch::difference(old, new),
            };
        }
        ClusterEntry::Definitions { based_on, changes }
    }

    pub(super) fn patch_definition(
        &mut self,
        index: u64,
        based_on: u64,
        name: &Bytes,
        pieces: &[Piece],
    ) -> Outcome {
        let old = self.definitions.get(name);
        let new = old.and_then(|old| patch::patched(old, pieces));
        let new = new.ok_or(Rejected::DefinitionsChanged)?;
        self.change_definitions(index, based_on, &[(name.clone(), Some(new))].into())
    }

    pub(super) fn set_acl(&mut self, user: &Bytes, rules: Option<&Bytes>) -> Outcome {
        // The record of a deleted user is never dropped, because the user could then return from a node's files.
        let limit = (
            MAX_USER_NAMES,
            "the cluster has 100,000 user names, including deleted ones. Use the name of a deleted user again. To change \
             a user that only files define, edit them and restart their nodes",
        );
        let changed = set(&mut self.acl, user, rules, limit)?;
        Ok(if changed {
            vec![ClusterChange::Acl(user.clone())]
        } else {
            Vec::new()
        })
    }

    /// Sets or deletes a function library. After the cluster's first library change, nodes use only the libraries in
    /// the cluster state. They drop any other libraries that they loaded from their own files.
    pub(super) fn set_function(&mut self, index: u64, library: &Bytes, code: Option<&Bytes>) -> Outcome {
        set(&mut self.functions, library, code, BLOB_LIMIT)?;
        self.functions_index = index;
        Ok(vec![ClusterChange::Functions])
    }

    pub(super) fn replace_functions(&mut self, index: u64, libraries: &BTreeMap<Bytes, Bytes>) -> Outcome {
        if libraries.len() > MAX_BLOBS {
            return Err(Rejected::Limit("libraries"));
        }
        if libraries
            .iter()
            .any(|(name, code)| name.len() + code.len() > MAX_BLOB_BYTES)
        {
            return Err(Rejected::Limit("bytes of a library"));
        }
        self.functions.clone_from(libraries);
        self.functions_index = index;
        Ok(vec![ClusterChange::Functions])
    }

    pub(super) fn set_settings(
        &mut self,
        values: &BTreeMap<String, Bytes>,
        default_user: Option<&Bytes>,
    ) -> Outcome {
        let (mut settings, mut changes) = (self.settings.clone(), Vec::new());
        for (name, value) in values {
            if set(&mut settings, name, Some(value), BLOB_LIMIT)? {
                changes.push(ClusterChange::Setting(name.clone()));
            }
        }
        if default_user.is_some() {
            changes.extend(self.set_acl(&DEFAULT_USER, default_user)?);
        }
        self.settings = settings;
        Ok(changes)
    }

    pub(super) fn change_definitions(
        &mut self,
        index: u64,
        based_on: u64,
        changes: &BTreeMap<Bytes, Option<Bytes>>,
    ) -> Outcome {
        if based_on != self.definitions_index {
            return Err(Rejected::DefinitionsChanged);
        }
        let mut definitions = self.definitions.clone();
        for (name, value) in changes {
            match value {
                Some(value) => definitions.insert(name.clone(), value.clone()),
                None => definitions.remove(name),
            };
        }
        if definitions.len() > MAX_BLOBS {
            return Err(Rejected::Limit("number of search definitions"));
        }
        let size = |(name, value): (&Bytes, &Bytes)| name.len() + value.len();
        let changed = changes.keys().filter_map(|name| definitions.get_key_value(name));
        if changed.map(size).sum::<usize>() > MAX_BLOB_BYTES || total(&definitions) > MAX_DEFINITIONS_BYTES {
            return Err(Rejected::Limit("bytes of search definitions"));
        }
        self.definitions = definitions;
        self.definitions_index = index;
        Ok(vec![ClusterChange::Definitions])
    }
}

/// Returns the size of all names and values, in bytes.
fn total<K: AsRef<[u8]>>(map: &BTreeMap<K, Bytes>) -> usize {
    let sizes = map.iter().map(|(name, value)| name.as_ref().len() + value.len());
    sizes.sum()
}

/// Sets or deletes a value. Returns `true` if the map changed.
fn set<K: Ord + Clone + AsRef<[u8]>>(
    map: &mut BTreeMap<K, Bytes>,
    name: &K,
    value: Option<&Bytes>,
    (max_len, refusal): (usize, &'static str),
) -> Result<bool, Rejected> {
    let Some(value) = value else {
        return Ok(map.remove(name).is_some());
    };
    if name.as_ref().len() + value.len() > MAX_BLOB_BYTES {
        return Err(Rejected::Limit("bytes of a value"));
    }
    if !map.contains_key(name) && map.len() >= max_len {
        return Err(Rejected::Limit(refusal));
    }
    Ok(map.insert(name.clone(), value.clone()).as_ref() != Some(value))
}
