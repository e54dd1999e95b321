//! The replica side of the protocol: the handshake, the primary's replies, snapshot framing and reconnect backoff.
//!
//! Sources: <https://redis.io/docs/latest/operate/oss_and_stack/management/replication/> and the output of Redis
//! 7.0.15.
//!
//! Must not know: sockets, clocks, the contents of the snapshot and the stream. It takes bytes, and returns bytes and
//! decisions.

mod handshake;
mod lines;
mod pace;
mod payload;

pub use handshake::{Auth, ClusterLink, Greeting, Handshake, Next, Refusal, Wanted};
pub use lines::{Lines, TooLong};
pub use pace::{Failure, Pace};
pub use payload::{BadPayload, MARK, Payload};
