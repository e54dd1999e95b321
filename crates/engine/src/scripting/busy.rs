//! Tracks long-running scripts. The Lua hook registers a script after it has run for about a millisecond, so most
//! scripts finish without being registered.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::wait::Waits;

/// Distinguishes EVAL scripts from functions. SCRIPT KILL stops only scripts, and FUNCTION KILL stops only functions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptKind {
    /// EVAL and its variants.
    Script = 0,
    /// A function, run by FCALL.
    Function = 1,
}

/// A registered long-running script or function.
#[derive(Debug)]
pub struct RunningScript {
    /// Whether this is a script or a function.
    pub kind: ScriptKind,
    /// The script's digest or the function's name.
    pub name: String,
    /// The command that started the script, with its arguments.
    pub command: Vec<Box<[u8]>>,
    /// Approximate start time.
    pub began: Instant,
    /// Index of the thread that runs the script.
    row: usize,
    /// True once the script has modified data. Killing the script after that would leave its work half done.
    pub wrote: AtomicBool,
    killed: AtomicBool,
    slow: AtomicBool,
}

impl RunningScript {
    /// Returns `true` if a kill has been requested.
    pub fn is_killed(&self) -> bool {
        self.killed.load(Ordering::Acquire)
    }

    /// Returns `true` once the script has exceeded `busy-reply-threshold`.
    pub fn is_slow(&self) -> bool {
        self.slow.load(Ordering::Relaxed)
    }
}

/// Why a script could not be killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unkillable {
    /// No script is running.
    None,
    /// SCRIPT KILL was sent while a function is running, or FUNCTION KILL while a script is running.
    Other(ScriptKind),
    /// The script has already run a write command.
    Wrote,
}

/// The registry of long-running scripts.
#[derive(Debug)]
pub struct Busy {
    running: Mutex<Vec<Arc<RunningScript>>>,
    slow_scripts: AtomicUsize,
    slow_functions: AtomicUsize,
    /// True while any script is over its time limit. Threads that are waiting for a lock stop waiting when this is set.
    pub flag: AtomicBool,
    /// Number of scripts that are over the time limit but are not in `running`, because the Lua hook has not run for
    /// them yet.
    silent: AtomicUsize,
    /// One entry per thread. If the thread runs a slow script that is not in `running` yet, the entry is the script's
    /// [`ScriptKind`] plus 1. Otherwise the entry is 0.
    silent_on: Box<[AtomicU8]>,
    /// True if a SCRIPT KILL is waiting to take effect, because the slow script was not in `running` yet. When the Lua
    /// hook next adds a script to `running`, that script is killed.
    kill_pending: AtomicBool,
    waits: Waits,
}

/// Error reply to other clients while a script is over its time limit.
pub const BUSY_SCRIPT: &str =
    "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.";
/// Error reply to other clients while a function is over its time limit.
pub const BUSY_FUNCTION: &str =
    "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE.";

impl Busy {
    /// Creates an empty registry of running scripts. `rows` is the number of threads.
    pub fn new(rows: usize, waits: Waits) -> Self {
        Self {
            running: Mutex::default(),
            slow_scripts: AtomicUsize::new(0),
            slow_functions: AtomicUsize::new(0),
            flag: AtomicBool::new(false),
            silent: AtomicUsize::new(0),
            silent_on: (0..rows).map(|_| AtomicU8::new(0)).collect(),
            kill_pending: AtomicBool::new(false),
            waits,
        }
    }

    /// Returns the BUSY error to reply with, or `None` if commands may run.
    #[inline]
    pub fn text(&self) -> Option<&'static str> {
        self.flag.load(Ordering::Relaxed).then(|| self.text_now())
    }

    /// Returns the BUSY error without checking `flag`. Use it when the caller already knows that a script exceeded its
    /// time limit.
    pub fn text_now(&self) -> &'static str {
        if self.slow_scripts.load(Ordering::Relaxed) > 0 {
            BUSY_SCRIPT
        } else {
            BUSY_FUNCTION
        }
    }

    /// Registers a script running on thread `row`.
    pub fn enter(
        &self,
        kind: ScriptKind,
        name: String,
        command: Vec<Box<[u8]>>,
        row: usize,
        wrote: bool,
    ) -> Arc<RunningScript> {
        let running = Arc::new(RunningScript {
            kind,
            name,
            command,
            began: Instant::now(),
            row,
            wrote: AtomicBool::new(wrote),
            killed: AtomicBool::new(self.kill_pending.swap(false, Ordering::Relaxed)),
            slow: AtomicBool::new(false),
        });
        self.running.lock().push(Arc::clone(&running));
        running
    }

    /// Unregisters a finished script.
    pub fn leave(&self, running: &Arc<RunningScript>) {
        let mut registered = self.running.lock();
        registered.retain(|r| !Arc::ptr_eq(r, running));
        if running.slow.load(Ordering::Relaxed) {
            self.remove_slow(running.kind);
        }
    }

    /// Returns the script registered for a thread, if any.
    pub fn on_thread(&self, row: usize) -> Option<Arc<RunningScript>> {
        self.running.lock().iter().find(|r| r.row == row).cloned()
    }

    /// Records that the script on thread `row` has exceeded its time limit. Normally the Lua hook adds such a script to
    /// `running`. This function covers the case in which the hook has not done so yet.
    pub fn mark_unresponsive(&self, row: usize, kind: ScriptKind) {
        if self.silent_on[row].swap(kind as u8 + 1, Ordering::AcqRel) == 0 {
            self.silent.fetch_add(1, Ordering::AcqRel);
            self.add_slow(kind);
        }
    }

    /// Undoes `mark_unresponsive` after the thread's script returns.
    #[inline]
    pub fn end_silent(&self, row: usize) {
        if self.silent.load(Ordering::Relaxed) == 0 {
            return;
        }
        let kind = match self.silent_on[row].swap(0, Ordering::AcqRel) {
            0 => return,
            1 => ScriptKind::Script,
            _ => ScriptKind::Function,
        };
        if self.silent.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.kill_pending.store(false, Ordering::Relaxed);
        }
        self.remove_slow(kind);
    }

    fn add_slow(&self, kind: ScriptKind) {
        self.counter(kind).fetch_add(1, Ordering::Relaxed);
        self.flag.store(true, Ordering::Release);
        self.waits.wake_all();
    }

    fn remove_slow(&self, kind: ScriptKind) {
        self.counter(kind).fetch_sub(1, Ordering::Relaxed);
        let left = self.slow_scripts.load(Ordering::Relaxed) + self.slow_functions.load(Ordering::Relaxed);
        if left == 0 {
            self.flag.store(false, Ordering::Release);
        }
    }

    /// Marks a script as slow and logs a warning if it has run for at least `threshold_ms`. This happens once per run.
    pub fn note_slow(&self, running: &RunningScript, threshold: Duration) {
        let took = running.began.elapsed();
        if took < threshold || running.is_slow() {
            return;
        }
        // The watchdog may call this just after the script has ended. Nothing would then clear the flag.
        let registered = self.running.lock();
        let has_ended = !registered.iter().any(|r| std::ptr::eq(&**r, running));
        if has_ended || running.slow.swap(true, Ordering::Relaxed) {
            return;
        }
        self.add_slow(running.kind);
        drop(registered);
        let (ms, command) = (took.as_millis(), kill_command(running.kind));
        tracing::warn!(
            "Slow script detected: still in execution after {ms} milliseconds. You can try killing the script using the {command} command. Script name is: {}.",
            running.name
        );
    }

    /// Asks the oldest running script of this kind to stop. Skips a script that has written or has already been asked,
    /// because it may be waiting for the stripes of a younger one.
    ///
    /// # Errors
    /// See [`Unkillable`].
    pub fn kill(&self, kind: ScriptKind) -> Result<(), Unkillable> {
        let running = self.running.lock();
        let of_kind = running.iter().filter(|r| r.kind == kind);
        let Some(run) = of_kind.min_by_key(|r| (r.wrote.load(Ordering::Acquire), r.is_killed())) else {
            return Err(match running.first() {
                Some(other) => Unkillable::Other(other.kind),
                None if self.silent.load(Ordering::Relaxed) > 0 => {
                    self.kill_pending.store(true, Ordering::Relaxed);
                    return Ok(());
                }
                None => Unkillable::None,
            });
        };
        if run.wrote.load(Ordering::Acquire) {
            return Err(Unkillable::Wrote);
        }
        run.killed.store(true, Ordering::Release);
        Ok(())
    }

    /// Returns the oldest running script of this kind.
    pub fn oldest(&self, kind: ScriptKind) -> Option<Arc<RunningScript>> {
        self.running.lock().iter().find(|r| r.kind == kind).cloned()
    }

    fn counter(&self, kind: ScriptKind) -> &AtomicUsize {
        match kind {
            ScriptKind::Script => &self.slow_scripts,
            ScriptKind::Function => &self.slow_functions,
        }
    }
}

/// Returns the kill command for this kind of script.
pub fn kill_command(kind: ScriptKind) -> &'static str {
    match kind {
        ScriptKind::Script => "SCRIPT KILL",
        ScriptKind::Function => "FUNCTION KILL",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kill_skips_scripts_that_have_written_or_are_already_killed() {
        let busy = Busy::new(3, Waits::default());
        let enter = |row| busy.enter(ScriptKind::Script, String::new(), Vec::new(), row, row == 0);
        let scripts = [0, 1, 2].map(enter);
        for killed in [[false, true, false], [false, true, true]] {
            assert_eq!(busy.kill(ScriptKind::Script), Ok(()));
            assert_eq!(scripts.each_ref().map(|script| script.is_killed()), killed);
        }
        scripts[1..].iter().for_each(|script| busy.leave(script));
        assert_eq!(busy.kill(ScriptKind::Script), Err(Unkillable::Wrote));
    }

    #[test]
    fn a_script_that_has_ended_does_not_make_the_server_busy() {
        let busy = Busy::new(1, Waits::default());
        let running = busy.enter(ScriptKind::Script, String::new(), Vec::new(), 0, false);
        busy.leave(&running);
        busy.note_slow(&running, Duration::ZERO);
        assert_eq!(busy.text(), None);
    }
}
