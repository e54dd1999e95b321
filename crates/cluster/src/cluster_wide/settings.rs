//! Applies the committed values of cluster-wide directives to this node.
//!
//! Must not know: which directives are cluster-wide, what they do.

use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_cluster_state::state::MEMBER_KEY;
use holdfast_config::SetError;
use holdfast_replication::{Replication, reconfigure};

type Table = BTreeMap<String, Bytes>;

/// Sets the directives that differ between `before` and `now`, in one update.
pub(super) fn follow(replication: &Replication, before: Option<&Table>, now: &Table) {
    let config = &replication.engine.config;
    let log = |error: &SetError| tracing::error!("Failed to apply a cluster-wide setting: {error}");
    let known = |name: &String| before.and_then(|before| before.get(name));
    let pairs: Vec<(&[u8], &[u8])> = now
        .iter()
        .filter(|(name, value)| *name != MEMBER_KEY && known(name) != Some(*value))
        .map(|(name, value)| (name.as_bytes(), &value[..]))
        // A value that only a newer version understands must not keep the others from being set.
        .filter(|pair| config.check(&[*pair], true).inspect_err(log).is_ok())
        .collect();
    if !pairs.is_empty()
        && let Err(error) = config.update(&pairs, true, |update| {
            reconfigure::prepare(replication, false, update)
        })
    {
        log(&error);
    }
}
