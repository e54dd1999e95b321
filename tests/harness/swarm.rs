//! The swarm test (`docs/internals/swarm.md`). A seed draws a *scenario*: a shape, settings, a way in, workloads, and
//! *episodes* of operations and faults. Real processes run it, and nine checks judge each episode.
//!
//! ```text
//! What runs                                        How it is judged
//! scenario.rs    a scenario and its text           findings.rs  the checks; causes; known faults
//! draw.rs        from a seed to a scenario         loss.rs      when acknowledged writes may be lost
//! directives.rs  how each directive may vary       checks.rs    the checks that need no workload
//! workloads.rs   the table of workloads            stalls.rs    notices a starved machine
//! steps.rs       the operations and faults         events.rs    what happened in an episode
//!
//! One run                                          Many runs
//! run.rs         starts the nodes; the episodes    campaign.rs  runs scenarios in child processes
//! layout.rs      the nodes' roles and health       shrink.rs    shortens a scenario that fails
//! session.rs     the workloads' clients            coverage.rs  which pairs of features have met
//! ```

mod campaign;
mod checks;
mod coverage;
mod directives;
mod draw;
mod events;
mod findings;
mod layout;
mod loss;
mod run;
mod scenario;
mod session;
mod shrink;
mod stalls;
mod steps;
mod workloads;

pub use campaign::{Campaign, run_as_child};
pub use directives::Directives;
pub use draw::draw_matching;
pub use findings::{Check, Finding, KnownFaults, Report};
pub use run::run;
pub use scenario::{Features, Scenario};

/// The folder with the kept scenarios, the known faults and the values of the directives.
pub const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/swarm");
