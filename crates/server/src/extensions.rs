//! Lists the value types that have their own crates (ADR 0033).

use holdfast_commands::ctx::Command;
use holdfast_rdb::extension::ExtensionCodec;

/// The data commands of other crates than `commands`.
pub(crate) static COMMANDS: &[&[&Command]] = &[
    holdfast_search::DOCUMENT_COMMANDS,
    holdfast_type_array::COMMANDS,
    holdfast_type_bloom::COMMANDS,
    holdfast_type_count_min::COMMANDS,
    holdfast_type_cuckoo::COMMANDS,
    holdfast_type_json::COMMANDS,
    holdfast_type_suggestions::COMMANDS,
    holdfast_type_t_digest::COMMANDS,
    holdfast_type_top_k::COMMANDS,
    holdfast_type_time_series::COMMANDS,
    holdfast_type_vector_set::COMMANDS,
];

/// The RDB encoding of each type.
pub(crate) static CODECS: &[&ExtensionCodec] = &[
    &holdfast_type_array::CODEC,
    &holdfast_type_bloom::CODEC,
    &holdfast_type_count_min::CODEC,
    &holdfast_type_cuckoo::CODEC,
    &holdfast_type_json::CODEC,
    &holdfast_type_suggestions::CODEC,
    &holdfast_type_t_digest::CODEC,
    &holdfast_type_top_k::CODEC,
    &holdfast_type_time_series::CODEC,
    &holdfast_type_vector_set::CODEC,
];

/// The name and version of each Redis module whose features are built in. Clients look for these names.
/// Version 80800 means Redis 8.8.0 (ADR 0036).
pub(crate) const MODULES: &[(&str, i64)] = &[
    ("vectorset", 1),
    ("ReJSON", 80800),
    ("search", 80800),
    ("bf", 80800),
    ("timeseries", 80800),
];
