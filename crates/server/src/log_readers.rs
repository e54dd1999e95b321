//! Limits what the log keeps for its readers when it grows fast. Cron does the same on every tick.
//!
//! This runs on its own thread, because writers may wait for it, and a periodic job can take long. Full syncs and
//! migrations are not listed, because a thread paces the writers while they run.

use holdfast_base_memory::{allocated, reserve};
use holdfast_replication::primary;

use crate::server::Server;

/// Lets the owner of each reader enforce its limit.
pub(crate) fn check(server: &Server) {
    server.backups.archiver.tick();
    server.persistence.aof.balance(&server.persistence);
    // These two give up on a reader. One that lags after a burst may catch up by the next tick, if the reserve allows it.
    if server.engine.log.held_bytes() > reserve::cushion() {
        primary::cron::limit_lag(&server.replication, server.engine.steady_ms());
        server.persistence.aof_backup.cron(&server.engine);
    }
    allocated::publish();
}
