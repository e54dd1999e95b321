//! Decides the steps that keep a cluster in its stated shape (ADR 0081). [`next_step`] is a pure function of the cluster
//! state and of facts about the nodes. A [`Plan`] repeats it on a copy of the state.
//!
//! ```text
//! facts      the inputs, and health over time      situation   the shards and spares that the rules look at
//! shards     adds and removes shards               copies      adds, moves and releases replicas
//! balance    moves slots and primaries             plan        steps, the order of the rules, projection
//! request    checks an operator's request          risks       the single failures that would hurt
//! ```
//!
//! Must not know: I/O, clocks, randomness, Raft.

#![forbid(unsafe_code)]

mod balance;
mod copies;
mod facts;
mod plan;
mod request;
mod risks;
mod shards;
#[cfg(test)]
mod simulation;
mod situation;

pub use balance::BalanceHistory;
pub use facts::{Facts, Health, HealthHistory, NodeFacts, WriteMinimum, predecessors};
pub use plan::{Plan, Step, StepAction, next_step};
pub use request::{ShapeChange, ShapeRequest};
pub use risks::{missing_replicas, risks};
