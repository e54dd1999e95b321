//! The replica side of the protocol: the handshake, the primary's replies, snapshot framing and reconnect backoff.
//!
//! Sources: <https://redis.io/docs/latest/operate/oss_and_stack/management/replication/> and the output of Redis
//! 7.0.15.
//!
//! Must not know: sockets, clocks, the contents of the snapshot and the stream. It takes bytes, and returns bytes and
//! decisions.

mod backoff;
mod handshake;
mod lines;
mod payload;

pub use backoff::{AttemptFailure, ReconnectBackoff};
pub use handshake::{
    Auth, ClusterLink, Greeting, HandshakeRefusal, HandshakeStep, ReplicaHandshake, ResumePoint,
};
pub use lines::{LineBuffer, TooLong};
pub use payload::{BadPayload, MARK, PayloadHeader};
