//! Tests access, TLS, encryption at rest, and hostile input.

mod access;
mod encryption;
mod hostile_clients;
mod hostile_logs;
mod tls;
