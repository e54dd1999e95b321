//! Makes the snapshots of several primaries show one point in time.
//!
//! The coordinator takes all primaries through the [`Stage`]s together. At one moment, all have paused their writes, and
//! no transaction over several shards is half applied. Each starts its snapshot before it resumes.
//!
//! Must not know: files, how the coordinator reaches a node.

use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_base_threads::control::block_on;
use holdfast_engine::Engine;
use holdfast_engine::wait::WaitReason;
use holdfast_engine::write_stop::{StopCause, WriteStop};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::error::{Result, transient};
use crate::progress::JobControl;

/// How long a node waits for the others to get their turn at a snapshot. It takes no other snapshot meanwhile.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest pause of writes.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How far a primary is on the way to its snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stage {
    #[default]
    Starting,
    /// No other snapshot can start.
    Ready,
    /// No transaction over several shards holds a key, or can get one.
    Drained,
    /// Writes wait.
    Paused,
    /// The snapshot has started, and writes have resumed.
    Cut,
}

/// The stage that a primary has reached, and the one that it may reach.
#[derive(Debug)]
pub struct JointCut {
    reached: Mutex<Stage>,
    allowed: Mutex<Stage>,
    is_alone: bool,
}

impl JointCut {
    /// If `is_alone`, the snapshot starts without regard to other primaries.
    pub fn new(is_alone: bool) -> Self {
        Self {
            reached: Mutex::default(),
            allowed: Mutex::default(),
            is_alone,
        }
    }

    pub fn reached(&self) -> Stage {
        *self.reached.lock()
    }

    pub fn allow(&self, engine: &Engine, stage: Stage) {
        *self.allowed.lock() = stage;
        engine.waits.wake(WaitReason::Cluster);
    }

    /// Calls `cut` when all primaries have paused. The caller must have claimed the snapshot.
    ///
    /// # Errors
    /// Fails if the backup is aborted, or a stage takes too long.
    pub fn run<T>(&self, engine: &Arc<Engine>, control: &JobControl, cut: impl FnOnce() -> T) -> Result<T> {
        if self.is_alone {
            return Ok(cut());
        }
        self.reach(engine, Stage::Ready, READY_TIMEOUT, control)?;
        let timeout = engine.config.cluster_transaction_timeout();
        let mut stop = WriteStop::new(engine, StopCause::Backup);
        if !block_on(stop.drain(timeout)) {
            return Err(transient("a transaction over several shards has not ended"));
        }
        self.reach(engine, Stage::Drained, timeout, control)?;
        stop.pause();
        self.reach(engine, Stage::Paused, PAUSE_TIMEOUT, control)?;
        let point = cut();
        if !stop.refuses_transactions() {
            return Err(transient("the node's role has changed"));
        }
        self.report(engine, Stage::Cut);
        Ok(point)
    }

    /// Reports `stage`, and waits until the next one is allowed.
    fn reach(&self, engine: &Engine, stage: Stage, timeout: Duration, control: &JobControl) -> Result<()> {
        self.report(engine, stage);
        let attempt = || match control.check() {
            Ok(()) if *self.allowed.lock() <= stage => Err(WaitReason::Cluster.until_woken()),
            checked => Ok(checked),
        };
        block_on(engine.retry_until(Some(Instant::now() + timeout), attempt)).unwrap_or_else(|| {
            Err(transient(
                "the other primaries were not ready for their snapshots in time",
            ))
        })
    }

    fn report(&self, engine: &Engine, stage: Stage) {
        *self.reached.lock() = stage;
        engine.waits.wake(WaitReason::Cluster);
    }
}
