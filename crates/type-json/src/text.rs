//! JSON text (RFC 8259): the parser and the serializer.
//!
//! Must not know: paths, commands, RDB.

mod parse;
#[cfg(test)]
mod tests;
mod write;

pub use parse::JsonSyntaxError;
pub(crate) use parse::{TextScanner, parse};
pub(crate) use write::{JsonLayout, JsonWriter, TextTooLong};
