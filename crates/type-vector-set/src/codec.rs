//! The RDB encoding: Redis's module type `vectorset`, inferred from the DUMP payloads of Redis 8.8.
//!
//! Each field is an unsigned integer or a string, and starts with an opcode that gives its type. Strings are shown in
//! quotes below.
//!
//! ```text
//! set:      dimensions, count, M << 8 | quantization, flags, [input dimensions, "matrix"], element..., end opcode
//! element:  "name", ["attributes"], "vector", number of remaining fields,
//!           ID, version << 24 | level, layer..., range << 32 | norm
//! layer:    number of links, capacity, neighbor ID..., [in version 1: distance << 32 | index of the longest link]
//! ```
//!
//! Holdfast reads element versions 0 and 1. It writes version 0, which avoids computing the distance to each neighbor.

mod read;
#[cfg(test)]
mod tests;
mod write;

use holdfast_base_hnsw::Quantization;
use holdfast_rdb::extension::ExtensionCodec;
use holdfast_rdb::{Type, module};
use holdfast_storage::value::ExtensionKind;

/// The RDB encoding of vector sets.
pub static CODEC: ExtensionCodec = ExtensionCodec {
    kind: ExtensionKind::VectorSet,
    rdb_type: Type::Module2,
    module_id: Some(module::type_id(b"vectorset", 0)),
    rdb_version: 10,
    read: read::read,
    write: write::write,
};

const FLAG_PROJECTION: u64 = 1;
const FLAG_ATTRIBUTES: u64 = 2;

/// The quantizations, indexed by their codes.
const QUANTIZATIONS: [Quantization; 3] = [Quantization::Float32, Quantization::Int8, Quantization::Binary];
