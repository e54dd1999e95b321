//! Runs small scenarios under many thread schedules. The schedules have a fixed seed, so every run is the same. A lost
//! wakeup fails as a deadlock.

mod gate;
mod log;
mod narrowing;
mod takeover;
mod waiting;

use shuttle::scheduler::{PctScheduler, RandomScheduler};
use shuttle::{Config, FailurePersistence, Runner};

const SEED: u64 = 1;
/// The number of schedules per scenario and scheduler.
const SCHEDULES: usize = 400;
/// The number of badly timed thread switches that the second scheduler looks for in one run.
const BUG_DEPTH: usize = 3;

/// Runs `scenario` under random schedules, and under schedules that let one thread run far ahead of the others (PCT).
fn check(scenario: fn()) {
    Runner::new(RandomScheduler::new_from_seed(SEED, SCHEDULES), config()).run(scenario);
    Runner::new(PctScheduler::new_from_seed(SEED, BUG_DEPTH, SCHEDULES), config()).run(scenario);
}

fn config() -> Config {
    let mut config = Config::new();
    config.silence_warnings = true;
    config.failure_persistence = FailurePersistence::Print;
    config.stack_size = 256 << 10;
    config
}
