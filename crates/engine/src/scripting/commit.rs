//! Commits a change to the function libraries, and updates the engine state that depends on them.

use super::libraries::Change;
use crate::{Engine, RESTORE_MARKER};

impl Change<'_> {
    /// Installs the new library set, then calls `log` to write the change to the replication log. The libraries stay
    /// locked until `log` returns. Also tells `engine` whether the set marks a restore as incomplete.
    pub fn commit(self, engine: &Engine, log: impl FnOnce()) {
        let has_marker = self.set.library(RESTORE_MARKER.as_bytes()).is_some();
        self.install(|| {
            log();
            engine.set_restore_incomplete(has_marker);
        });
    }
}
