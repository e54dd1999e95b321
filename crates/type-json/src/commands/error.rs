//! The errors of the JSON commands. The messages match those of Redis Stack, so some have no error code such as `ERR`.

use holdfast_commands::error::CmdError;
use holdfast_storage::data::WrongType;

use crate::path::{PathSyntaxError, PathTooComplex};
use crate::text::JsonSyntaxError;
use crate::value::JsonNode;

pub(super) fn missing_key() -> CmdError {
    CmdError::msg("ERR could not perform this operation on a key that doesn't exist")
}

pub(super) fn wrong_key_type(_: WrongType) -> CmdError {
    CmdError::msg("Existing key has wrong Redis type")
}

pub(super) fn wrong_node_type(expected: &str, found: JsonNode<'_>) -> CmdError {
    let found = found.type_name();
    CmdError::msg(format!(
        "WRONGTYPE wrong type of path value - expected {expected} but found {found}"
    ))
}

/// Returns the error for a `path` that selects nothing. The message shows the path in JSONPath syntax, and ends with
/// `suffix`.
pub(super) fn missing_path(path: &[u8], suffix: &str) -> CmdError {
    let (prefix, rest) = match path {
        b"." => ("$", &b""[..]),
        [b'$', b'.' | b'[', ..] => ("", path),
        [b'.', ..] => ("$", path),
        _ => ("$.", path),
    };
    let rest = String::from_utf8_lossy(rest);
    CmdError::msg(format!("ERR Path '{prefix}{rest}' does not exist{suffix}"))
}

impl From<JsonSyntaxError> for CmdError {
    fn from(error: JsonSyntaxError) -> Self {
        Self::msg(error.to_string())
    }
}

impl From<PathSyntaxError> for CmdError {
    fn from(error: PathSyntaxError) -> Self {
        Self::msg(format!("ERR {error}"))
    }
}

impl From<PathTooComplex> for CmdError {
    fn from(error: PathTooComplex) -> Self {
        Self::WorkLimit(format!("ERR {error}").into())
    }
}
