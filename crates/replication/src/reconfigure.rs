//! The effects that a change of directives has on replication.

use holdfast_config::{Param, SetError, Update};

use crate::Replication;

/// Minimum `repl-backlog-size` in bytes. CONFIG SET raises smaller values to this, as in Redis.
const MIN_BACKLOG_BYTES: usize = 16 << 10;

/// Adds the effects on this layer and the layers below it to `update`. For `may_snapshot`, see
/// [`holdfast_persistence::reconfigure::prepare`].
///
/// # Errors
/// Returns the error of a lower layer.
pub fn prepare<'a>(
    replication: &'a Replication,
    may_snapshot: bool,
    update: &mut Update<'a>,
) -> Result<(), SetError> {
    holdfast_persistence::reconfigure::prepare(&replication.persistence, may_snapshot, update)?;
    let (primary, next) = (&replication.primary, update.next());
    if next.repl_backlog_size() < MIN_BACKLOG_BYTES {
        next.store(
            Param::ReplBacklogSize,
            &[MIN_BACKLOG_BYTES.to_string().as_bytes()],
        )
        .expect("the minimum is a valid size");
    }
    update.on_commit(&[Param::ReplBacklogSize], || primary.resize_backlog(replication));
    update.on_commit(&[Param::MinReplicasToWrite, Param::MinReplicasMaxLag], || {
        primary.refresh_good(replication)
    });
    Ok(())
}
