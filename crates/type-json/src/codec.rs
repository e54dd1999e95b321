//! The RDB encoding: the module type `ReJSON-RL` of Redis Stack and valkey-json.
//!
//! ```text
//! version 3:  "JSON text"
//! version 2:  "JSON text", further fields that describe a search index
//! version 0:  node
//! node:       1 (null) | 2, "string" | 4, double | 8, integer | 16, "0" or "1"
//!             | 32, count, (128, "name", node)... | 64, count, node...
//! ```
//!
//! Holdfast reads all three versions. It writes version 3, which both Redis Stack and valkey-json can read.

#[cfg(test)]
mod tests;

use std::fmt::Display;
use std::io::{self, Write};

use holdfast_rdb::extension::ExtensionCodec;
use holdfast_rdb::input::RdbInput;
use holdfast_rdb::module::{self, ModuleReader, ModuleWriter};
use holdfast_rdb::write::RdbWriter;
use holdfast_rdb::{RdbError, Type};
use holdfast_storage::types::extension::Extension;
use holdfast_storage::value::ExtensionKind;

use crate::document::JsonDocument;
use crate::text;
use crate::value::{JsonArray, JsonNumber, JsonObject, JsonString, JsonValue, MAX_DEPTH};

/// The RDB encoding of JSON documents.
pub static CODEC: ExtensionCodec = ExtensionCodec {
    kind: ExtensionKind::Json,
    rdb_type: Type::Module2,
    module_id: Some(module::type_id(b"ReJSON-RL", 3)),
    rdb_version: 9,
    read,
    write,
};

const NODE_NULL: u64 = 1;
const NODE_STRING: u64 = 2;
const NODE_FLOAT: u64 = 4;
const NODE_INTEGER: u64 = 8;
const NODE_BOOL: u64 = 16;
const NODE_OBJECT: u64 = 32;
const NODE_ARRAY: u64 = 64;
const NODE_MEMBER: u64 = 128;

fn write(out: &mut RdbWriter<&mut dyn Write>, value: &Extension) -> io::Result<()> {
    let document = JsonDocument::of(value).expect("the codec is chosen by the value's type");
    let mut out = ModuleWriter(out);
    out.string(&document.root().to_json())?;
    out.end()
}

fn read(input: &mut dyn RdbInput, version: u16) -> Result<Extension, RdbError> {
    let input = &mut ModuleReader(input);
    let root = match version {
        0 => read_node(input, 0)?,
        2 | 3 => text::parse(&input.string()?).map_err(damaged)?,
        _ => {
            let problem = format!("a JSON document in the unsupported encoding version {version}");
            return Err(RdbError::ModuleValue(problem));
        }
    };
    if version == 2 {
        input.skip_to_end()?;
    } else {
        input.end()?;
    }
    Ok(Extension::new(JsonDocument::new(root)))
}

/// Reads a node in encoding version 0. `depth` is the number of enclosing arrays and objects.
fn read_node(input: &mut ModuleReader<'_>, depth: usize) -> Result<JsonValue, RdbError> {
    Ok(match input.unsigned()? {
        NODE_NULL => JsonValue::Null,
        NODE_STRING => JsonValue::String(read_string(input)?),
        NODE_FLOAT => JsonNumber::from_f64(input.double()?)
            .ok_or_else(|| damaged("a number is not finite"))?
            .into(),
        NODE_INTEGER => JsonValue::Integer(input.signed()?),
        NODE_BOOL => match &input.string()?[..] {
            b"0" => JsonValue::Bool(false),
            b"1" => JsonValue::Bool(true),
            _ => return Err(damaged("invalid boolean")),
        },
        NODE_OBJECT | NODE_ARRAY if depth == MAX_DEPTH => return Err(damaged("nested too deeply")),
        NODE_OBJECT => {
            let members = (0..input.unsigned()?).map(|_| read_member(input, depth + 1));
            JsonObject::new(members.collect::<Result<Vec<_>, _>>()?.into_iter()).into()
        }
        NODE_ARRAY => {
            let elements = (0..input.unsigned()?).map(|_| read_node(input, depth + 1));
            JsonArray::new(elements.collect::<Result<_, _>>()?).into()
        }
        _ => return Err(damaged("unknown node type")),
    })
}

fn read_member(input: &mut ModuleReader<'_>, depth: usize) -> Result<(JsonString, JsonValue), RdbError> {
    if input.unsigned()? != NODE_MEMBER {
        return Err(damaged("expected an object member"));
    }
    Ok((read_string(input)?, read_node(input, depth)?))
}

fn read_string(input: &mut ModuleReader<'_>) -> Result<JsonString, RdbError> {
    str::from_utf8(&input.string()?)
        .map(JsonString::new)
        .map_err(damaged)
}

fn damaged(problem: impl Display) -> RdbError {
    RdbError::ModuleValue(format!("damaged JSON document: {problem}"))
}
