//! Finds the flags of the script that a command is going to run, so that admission can use them.
//!
//! Must not know: what the flags allow.

use holdfast_commands::spec::Flags;
use holdfast_resp::Frame;
use holdfast_scripting::{ScriptFlags, script_header};

use super::Scripts;
use super::cache::parse_sha;
use super::local::Local;
use crate::registry::CommandEntry;

impl Scripts {
    /// Returns `None` if the script or function does not exist, or its header is invalid. The handler reports that.
    pub(crate) fn flags_of(&self, entry: &CommandEntry, frame: &Frame<'_>) -> Option<ScriptFlags> {
        let script = frame.get(1)?;
        // Try this thread's copies first, because all threads would contend for the locks of the shared tables.
        if entry.is(Flags::CALLS_FUNCTION) {
            let own = Local::peek(|local| {
                let is_current = local.libraries.version == self.libraries.version();
                is_current.then(|| Some(local.libraries.function(script)?.flags))?
            });
            own.or_else(|| Some(self.libraries.get().function(script)?.flags))
        } else if entry.is(Flags::CALLS_DIGEST) {
            let sha = parse_sha(script)?;
            let own = Local::peek(|local| Some(local.by_sha(&sha)?.script.flags));
            own.or_else(|| Some(self.cache.get(&sha)?.flags))
        } else {
            script_header(script).ok().map(|header| header.flags)
        }
    }
}
