//! Writes the parts that the replies of several query commands share, and limits the size of a reply.
//!
//! Must not know: the keyspace, how rows are found.

use holdfast_resp::Reply;
use holdfast_search_aggregate::RowValue;
use holdfast_search_index::QueryTimeout;
use serde::{Deserialize, Serialize};

use super::error::QueryError;
use super::meter;
use super::settings::QuerySettings;
use crate::style::{begin_pairs, uses_maps};

/// The warning for a reply that lacks the part of a node.
pub(crate) const MISSING_NODES_WARNING: &str = "Some nodes of the cluster did not answer";

/// The reasons why a result may be incomplete. Without SOMESHARDS or `search-on-timeout return`, each is an error.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QueryWarnings {
    /// The time ran out.
    pub timed_out: bool,
    /// The index did not have all keys yet.
    pub is_building: bool,
    /// Some slots had no primary that answered.
    pub lacks_nodes: bool,
}

impl QueryWarnings {
    /// Adds the warnings of another node.
    pub fn merge(&mut self, other: Self) {
        self.timed_out |= other.timed_out;
        self.is_building |= other.is_building;
        self.lacks_nodes |= other.lacks_nodes;
    }

    /// Turns a timeout into a warning and `None`, if `search-on-timeout` is `return`.
    pub fn absorb_timeout<T>(
        &mut self,
        result: Result<T, QueryError>,
        settings: &QuerySettings,
    ) -> Result<Option<T>, QueryError> {
        if settings.returns_on_timeout && matches!(result, Err(QueryError::Timeout(QueryTimeout::Elapsed))) {
            self.timed_out = true;
            return Ok(None);
        }
        result.map(Some)
    }

    /// Returns the text of each warning. That of a timeout is the same as in Redis.
    pub fn texts(self) -> impl Iterator<Item = &'static str> {
        let warnings = [
            (self.timed_out, "Timeout limit was reached"),
            (self.is_building, "The index is still being built"),
            (self.lacks_nodes, MISSING_NODES_WARNING),
        ];
        warnings
            .into_iter()
            .filter_map(|(applies, text)| applies.then_some(text))
    }

    /// Writes the warnings as an array.
    pub fn write(self, reply: &mut Reply) {
        reply.array(self.texts().count());
        self.texts().for_each(|text| reply.simple(text));
    }
}

/// The maximum size of a reply buffer, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReplyAllowance(usize);

impl ReplyAllowance {
    /// Creates a limit that lets `reply` grow by at most `bytes`.
    pub fn new(reply: &Reply, bytes: usize) -> Self {
        Self(reply.len().saturating_add(bytes))
    }

    /// Fails if the buffer has grown too large.
    pub fn check(self, reply: &Reply) -> Result<(), QueryError> {
        if reply.len() > self.0 {
            return Err(QueryError::Memory);
        }
        meter::check_room(0)
    }
}

/// The envelope around the rows of FT.SEARCH and FT.AGGREGATE.
#[derive(Clone, Copy, Debug)]
pub(super) struct ResultEnvelope {
    pub total: u64,
    pub warnings: QueryWarnings,
}

impl ResultEnvelope {
    /// Writes what precedes the rows. In RESP2, each row consists of `elements_per_row` elements.
    pub fn begin(&self, reply: &mut Reply, rows: usize, elements_per_row: usize) {
        if !uses_maps(reply) {
            reply.array(1 + rows * elements_per_row);
            return write_count(reply, self.total);
        }
        reply.map(5);
        reply.simple("attributes");
        reply.array(0);
        reply.simple("format");
        reply.simple("STRING");
        reply.simple("results");
        reply.array(rows);
    }

    /// Writes what follows the rows. RESP2 has no place for warnings.
    pub fn end(&self, reply: &mut Reply) {
        if uses_maps(reply) {
            reply.simple("total_results");
            write_count(reply, self.total);
            reply.simple("warning");
            self.warnings.write(reply);
        }
    }
}

/// Writes a count as an integer.
pub(super) fn write_count(reply: &mut Reply, count: u64) {
    reply.int(count.try_into().unwrap_or(i64::MAX));
}

/// Writes names and values as a map.
pub(super) fn write_properties(reply: &mut Reply, properties: &[(Vec<u8>, RowValue)]) {
    begin_pairs(reply, properties.len());
    for (name, value) in properties {
        reply.bulk(name);
        write_value(reply, value);
    }
}

/// Writes a value. A number is written as a string.
pub(super) fn write_value(reply: &mut Reply, value: &RowValue) {
    match value {
        RowValue::Missing | RowValue::Null => reply.null(),
        RowValue::Number(_) | RowValue::Integer(_) | RowValue::Bytes(_) => {
            reply.bulk(&value.text().unwrap_or_default())
        }
        RowValue::Array(elements) => {
            reply.array(elements.len());
            elements.iter().for_each(|element| write_value(reply, element));
        }
        RowValue::Map(properties) => write_properties(reply, properties),
    }
}
