//! Pauses writes to the migrating slots while the final changes are sent and ownership is transferred.
//!
//! Must not know: what is sent meanwhile.

use std::time::{Duration, Instant};

use holdfast_cluster_state::state::Migration;
use holdfast_engine::Engine;
use holdfast_engine::write_stop::WriteStop;

use super::super::Migrations;

/// A guard that pauses writes to the slots until it is dropped.
pub(super) struct Pause<'a> {
    engine: &'a Engine,
    migrations: &'a Migrations,
    migration: &'a Migration,
    began: Instant,
    _stop: WriteStop,
}

impl<'a> Pause<'a> {
    /// Pauses writes to the slots. Returns only after all running writes to these slots have finished.
    pub(super) fn begin(
        engine: &'a Engine,
        stop: WriteStop,
        migrations: &'a Migrations,
        migration: &'a Migration,
    ) -> Self {
        let began = Instant::now();
        stop.pause();
        stop.wait_for_writes(&|| false);
        Self {
            engine,
            migrations,
            migration,
            began,
            _stop: stop,
        }
    }

    /// Returns the time since the pause began.
    pub(super) fn pause_duration(&self) -> Duration {
        self.began.elapsed()
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        let ms = self.pause_duration().as_millis() as u64;
        let (id, now_ms) = (self.migration.id, self.engine.now_ms());
        self.migrations
            .table
            .note(id, now_ms, |status| status.pause_ms = ms);
    }
}
