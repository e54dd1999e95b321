//! Scripts and functions: shared state and execution.
//!
//! ```text
//! commands/scripting    EVAL, FCALL, SCRIPT, FUNCTION: arguments and replies
//!   -> run              which stripes a run locks, and whether it must restart with all of them
//!   -> host             requests from a running script: commands, the log, the clock
//!   -> key_use          key positions of commands, to predict that a script uses only declared keys
//!   -> local            this thread's Lua state and compiled scripts
//!   -> budget           how much memory a script may use
//! remote                scripts whose keys are on several nodes
//! cache, libraries      sources by digest and by name, shared by all threads
//! flags                 the flags of a script before it runs, for admission
//! busy                  long-running scripts: kill requests and BUSY replies
//! ```
//!
//! See docs/internals/adr/0010-scripting.md for the rationale.

mod budget;
pub mod busy;
pub mod cache;
mod commit;
mod flags;
mod host;
pub mod key_use;
pub mod libraries;
pub mod local;
pub mod remote;
pub mod run;

use std::sync::Arc;

use holdfast_scripting::CjsonSettings;

use crate::wait::Waits;
use busy::Busy;
use cache::ScriptCache;
use libraries::Libraries;

/// Scripting state shared by all threads.
#[derive(Debug)]
pub struct Scripts {
    /// The source code of scripts sent with EVAL or SCRIPT LOAD.
    pub cache: ScriptCache,
    /// Function libraries.
    pub libraries: Libraries,
    /// Long-running scripts.
    pub busy: Busy,
    /// The `cjson` settings, shared by all scripts.
    pub cjson: Arc<CjsonSettings>,
    /// The memory of running scripts.
    memory: budget::ScriptPool,
}

impl Scripts {
    /// Creates the state. `rows` is the number of threads.
    pub fn new(rows: usize, waits: Waits) -> Self {
        Self {
            cache: ScriptCache::default(),
            libraries: Libraries::default(),
            busy: Busy::new(rows, waits),
            cjson: Arc::default(),
            memory: budget::ScriptPool::default(),
        }
    }
}

/// What the server has learned about the keys that a script uses. A script that uses only its declared keys needs to
/// lock only their stripes.
#[derive(Debug, Default)]
pub struct Learned(std::sync::atomic::AtomicU8);

const UNKNOWN: u8 = 0;
const DECLARED: u8 = 1;
const UNDECLARED: u8 = 2;
const CERTAIN: u8 = 3;

impl Learned {
    /// Creates the state of a script that uses only its declared keys, as proven by static analysis.
    pub fn certain() -> Self {
        Self(CERTAIN.into())
    }

    /// Returns `true` if the script is expected to use only its declared keys. That is the case if static analysis has
    /// proven it, or if the script has run before and has never used an undeclared key.
    pub fn is_declared(&self) -> bool {
        matches!(
            self.0.load(std::sync::atomic::Ordering::Relaxed),
            DECLARED | CERTAIN
        )
    }

    /// Returns `true` if static analysis has proven that every run of the script uses only its declared keys.
    pub fn is_certain(&self) -> bool {
        self.0.load(std::sync::atomic::Ordering::Relaxed) == CERTAIN
    }

    /// Returns `true` if nothing is known yet about the keys that the script uses.
    pub fn is_unknown(&self) -> bool {
        self.0.load(std::sync::atomic::Ordering::Relaxed) == UNKNOWN
    }

    /// Records whether a run used only the declared keys. After one run with an undeclared key, the script always locks
    /// all stripes.
    pub fn note(&self, kept_to_its_keys: bool) {
        use std::sync::atomic::Ordering::Relaxed;
        if kept_to_its_keys {
            let _stays_what_it_was = self.0.compare_exchange(UNKNOWN, DECLARED, Relaxed, Relaxed);
        } else {
            self.0.store(UNDECLARED, Relaxed);
        }
    }
}
