//! CONFIG SET for cluster-wide directives.
//!
//! Must not know: what the directives do.

use std::sync::Arc;

use holdfast_topology::state::ClusterEntry;

use super::{Answer, later, propose, users};
use crate::commands::{Call, ServerResult};

/// Sets directives on all nodes. The caller must have validated the values. `default_changed` is `true` if the password
/// of the `default` user has also changed.
pub(in super::super) fn set(
    call: &mut Call<'_, '_>,
    wide: Vec<(String, Vec<u8>)>,
    default_changed: bool,
) -> ServerResult {
    let server = Arc::clone(call.server);
    later(call, async move {
        for (name, value) in wide {
            let value = Some(value.into());
            propose(&server, ClusterEntry::Setting { name, value }).await?;
        }
        if default_changed {
            users::propagate_default_user(&server).await?;
        }
        Ok(Answer::Ok)
    })
}
