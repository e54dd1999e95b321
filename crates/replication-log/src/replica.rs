//! The replica side of the protocol: the handshake, the primary's replies, snapshot framing and reconnect backoff. This
//! module takes received bytes as input, and returns decisions and the bytes to send.
//!
//! Sources: <https://redis.io/docs/latest/operate/oss_and_stack/management/replication/> and the output of Redis
//! 7.0.15.
//!
//! Must not know: sockets, clocks, the contents of the snapshot and the stream.

mod backoff;
mod handshake;
mod lines;
mod payload;

pub use backoff::{AttemptFailure, ReconnectBackoff};
pub use handshake::{
    Auth, ClusterLink, Greeting, HandshakeRefusal, HandshakeStep, ReplicaHandshake, ResumePoint,
};
pub use lines::{LineBuffer, MAX_LINE_BYTES, TooLong};
pub use payload::{BadPayload, MARK, PayloadHeader};
