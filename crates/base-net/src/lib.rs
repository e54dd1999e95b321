//! Sockets and TLS: listening, accepted streams, and the RESP client for connections to other servers.
//!
//! Must not know: commands, sessions, the data.

#![forbid(unsafe_code)]

pub mod bind;
pub mod certificate;
pub mod client;
pub mod stream;
pub mod subnet;
pub mod tls;
mod x509_v1;
