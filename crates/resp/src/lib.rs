//! The RESP2 and RESP3 protocols.
//!
//! This crate decodes bytes into command arguments and encodes replies as bytes. It does no I/O, reads no clock, and
//! uses no types from other Holdfast crates.
//!
//! Must not know: what commands mean, keys, where the bytes come from.
//!
//! | what | where |
//! |---|---|
//! | decoding commands from a byte stream | [`CommandDecoder`], [`Frame`], [`OwnedFrame`] |
//! | encoding replies | [`Reply`], [`Proto`] |
//! | encoding commands for the replication log and AOF | [`encode_command`] |
//! | formatting and parsing numbers | [`format_double`], [`parse_i64`] |
//! | quoting rules of inline commands and config files | [`split_args`], [`escape()`] |
//! | decoding replies, for tests and tools | [`RespValue`], [`decode_value`] |

#![forbid(unsafe_code)]

mod decode;
mod encode;
mod escape;
mod number;
mod style;
mod value;

pub use decode::{
    BigRead, CommandDecoder, DecodeLimits, DecodeScratch, Frame, OwnedFrame, ProtocolError, split_args,
};
pub use encode::{Deferred, Proto, Reply, ReplyMark, encode_command};
pub use escape::escape;
pub use number::{format_double, parse_i64};
pub use style::ModuleStyle;
pub use value::{MAX_DEPTH, RespValue, RespValueError, decode_value};
