//! JSON documents: the value type, paths, the JSON commands and the RDB encoding.
//!
//! To read a document from another crate, borrow it with [`JsonDocument::of`], and pass it to [`JsonPath::for_each`].
//!
//! Must not know: sessions, sockets, files, search indexes.

#![forbid(unsafe_code)]

mod codec;
mod commands;
mod document;
mod path;
mod text;
mod value;

pub use codec::CODEC;
pub use commands::COMMANDS;
pub use document::JsonDocument;
pub use path::{JsonPath, PathSyntaxError, PathTooComplex, WorkBudget};
pub use text::JsonSyntaxError;
pub use value::{JsonArray, JsonNode, JsonNumber, JsonObject};
