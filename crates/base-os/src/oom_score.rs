//! Sets the process's score for the kernel's OOM killer, according to `oom-score-adj`. See `proc_pid_oom_score_adj(5)`.

use std::{fs, io};

use holdfast_config::{Config, OomScoreAdj};
use parking_lot::Mutex;

const SCORE_FILE: &str = "/proc/self/oom_score_adj";

/// Keeps the OOM score in line with the configuration and the server's role.
#[derive(Debug, Default)]
pub struct OomScore(Mutex<OomScoreState>);

#[derive(Debug, Default)]
struct OomScoreState {
    /// The score before the first adjustment. Relative values are added to it.
    original: Option<i32>,
    /// The last requested mode and value, or `None` while `oom-score-adj` is off.
    requested: Option<(OomScoreAdj, i32)>,
}

impl OomScore {
    /// Sets the score if the configuration or the role has changed. `oom-score-adj no` restores the original score.
    ///
    /// # Errors
    /// Returns the system's error, usually because lowering the score needs privileges. The change is not retried.
    pub fn update(&self, config: &Config, is_replica: bool) -> io::Result<()> {
        let mut state = self.0.lock();
        let mode = config.oom_score_adj();
        let requested = (mode != OomScoreAdj::No).then(|| (mode, config.oom_score(is_replica)));
        if std::mem::replace(&mut state.requested, requested) == requested {
            return Ok(());
        }
        let original = state.original.map_or_else(current, Ok)?;
        state.original = Some(original);
        let score = match requested {
            None | Some((OomScoreAdj::No, _)) => original,
            Some((OomScoreAdj::Absolute, value)) => value,
            Some((OomScoreAdj::Relative, value)) => original + value,
        };
        fs::write(SCORE_FILE, score.clamp(-1000, 1000).to_string())
    }
}

fn current() -> io::Result<i32> {
    fs::read_to_string(SCORE_FILE)?
        .trim()
        .parse()
        .map_err(io::Error::other)
}
