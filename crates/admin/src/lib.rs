//! The admin port: Prometheus metrics, health probes, and the web console with its API (ADR 0041).
//!
//! ```text
//! listener -> routes -> origin, auth -> metrics | status | history | commands | subscriptions | assets
//! ```
//!
//! Must not know: command handlers, data files, replicas, the cluster. It reaches them through [`AdminBackend`].

#![forbid(unsafe_code)]

mod assets;
mod auth;
mod backend;
mod commands;
mod history;
mod http;
mod listener;
mod login_limit;
mod metrics;
mod origin;
mod reply_json;
mod routes;
pub mod row;
mod status;
mod subscriptions;

pub use backend::{AdminBackend, BackendFuture, HttpPeer};
pub use history::{LoadHistory, LoadSample};
pub use listener::{MAX_OPEN_FILES, start};
pub use status::{ServiceProblem, ServiceReport, ServiceState};
