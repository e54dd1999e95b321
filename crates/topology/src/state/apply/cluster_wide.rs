//! Applies changes to cluster-wide users, libraries, settings and definitions. Their contents are opaque to this module.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{ClusterChange, ClusterState, Outcome, Rejected};
use crate::state::{MAX_BLOB_BYTES, MAX_BLOBS, MAX_DEFINITIONS_BYTES};

impl ClusterState {
    pub(super) fn set_acl(&mut self, user: &Bytes, rules: Option<&Bytes>) -> Outcome {
        if self.acl.len() >= MAX_BLOBS && rules.is_some() && !self.acl.contains_key(user) {
            // Make room for the new user by dropping the record of a deleted user (one with empty rules).
            let deleted = self.acl.iter().find(|(_, rules)| rules.is_empty());
            if let Some(name) = deleted.map(|(name, _)| name.clone()) {
                self.acl.remove(&name);
            }
        }
        let changed = set(&mut self.acl, user, rules)?;
        Ok(if changed {
            vec![ClusterChange::Acl(user.clone())]
        } else {
            Vec::new()
        })
    }

    /// Sets or deletes a function library. After the cluster's first library change, nodes use only the libraries in
    /// the cluster state. They drop any other libraries that they loaded from their own files.
    pub(super) fn set_function(&mut self, index: u64, library: &Bytes, code: Option<&Bytes>) -> Outcome {
        set(&mut self.functions, library, code)?;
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

    pub(super) fn set_setting(&mut self, name: &str, value: Option<&Bytes>) -> Outcome {
        let changed = set(&mut self.settings, &name.to_owned(), value)?;
        Ok(if changed {
            vec![ClusterChange::Setting(name.to_owned())]
        } else {
            Vec::new()
        })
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
        if changed.map(size).sum::<usize>() > MAX_BLOB_BYTES
            || definitions.iter().map(size).sum::<usize>() > MAX_DEFINITIONS_BYTES
        {
            return Err(Rejected::Limit("bytes of search definitions"));
        }
        self.definitions = definitions;
        self.definitions_index = index;
        Ok(vec![ClusterChange::Definitions])
    }
}

/// Sets or deletes a value. Returns `true` if the map changed.
fn set<K: Ord + Clone + AsRef<[u8]>>(
    map: &mut BTreeMap<K, Bytes>,
    name: &K,
    value: Option<&Bytes>,
) -> Result<bool, Rejected> {
    let Some(value) = value else {
        return Ok(map.remove(name).is_some());
    };
    if name.as_ref().len() + value.len() > MAX_BLOB_BYTES {
        return Err(Rejected::Limit("bytes of a value"));
    }
    if !map.contains_key(name) && map.len() >= MAX_BLOBS {
        return Err(Rejected::Limit("entries of the cluster"));
    }
    Ok(map.insert(name.clone(), value.clone()).as_ref() != Some(value))
}
