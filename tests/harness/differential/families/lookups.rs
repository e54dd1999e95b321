//! Generates random commands that inspect other commands, such as COMMAND GETKEYS.

use crate::differential::pool::{Command, Pool, cmd};

use super::Family;

/// Builds COMMAND GETKEYS for a command of another family.
pub(super) fn get_keys(p: &mut Pool) -> Command {
    let family = Family::random(p);
    // Avoid the generic command family, because its generator would call this function recursively.
    let family = if matches!(family, Family::Generic | Family::Acl) {
        Family::Strings
    } else {
        family
    };
    let inner = family.command(p);
    cmd("COMMAND").arg("GETKEYS").args(inner.0)
}
