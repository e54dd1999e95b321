//! Sockets: listening, accepting, and the connection lifecycle.

mod balancer;
pub mod connection;
pub mod listener;
pub mod output;
pub mod workers;
