//! The admin port: Prometheus metrics, health probes, and the web console with its API (ADR 0041).
//!
//! ```text
//! listener -> routes -> origin, auth -> metrics | history | commands | assets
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

pub use backend::{AdminBackend, HttpPeer};
pub use listener::{MAX_OPEN_FILES, start};
