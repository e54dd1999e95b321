//! The long versions of the fault tests and of the differential test, with a module per subcommand. The short versions
//! are in `tests/e2e`.

mod cluster;
mod crash;
mod differential;
mod failover;
mod resync;
mod sentinel;
mod slow;
mod swarm;

use clap::Parser;

/// Runs Holdfast under faults or random commands, and fails if it loses a write or gives a wrong reply.
#[derive(Parser)]
#[command(name = "torture")]
enum Torture {
    Cluster(cluster::Arguments),
    Crash(crash::Arguments),
    Differential(differential::Arguments),
    Failover(failover::Arguments),
    Resync(resync::Arguments),
    Sentinel(sentinel::Arguments),
    Slow(slow::Arguments),
    Swarm(swarm::Arguments),
}

fn main() -> anyhow::Result<()> {
    match Torture::parse() {
        Torture::Cluster(arguments) => cluster::main(&arguments),
        Torture::Crash(arguments) => crash::main(arguments),
        Torture::Differential(arguments) => differential::main(arguments),
        Torture::Failover(arguments) => failover::main(arguments),
        Torture::Resync(arguments) => resync::main(arguments),
        Torture::Sentinel(arguments) => sentinel::main(arguments),
        Torture::Slow(arguments) => slow::main(&arguments),
        Torture::Swarm(arguments) => swarm::main(arguments),
    }
}
