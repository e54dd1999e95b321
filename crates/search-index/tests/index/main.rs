//! Tests of an index through its public interface.

#![allow(clippy::unwrap_used)]

mod behavior;
mod hostile;
mod large;
mod model;
mod naive;
mod scores;
mod support;
mod views;
