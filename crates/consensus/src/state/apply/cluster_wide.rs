//! Applies changes to cluster-wide users, libraries and settings. Their contents are opaque to this module.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{ClusterChange, ClusterState, Outcome, Rejected};
use crate::state::{MAX_BLOB_BYTES, MAX_BLOBS};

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
