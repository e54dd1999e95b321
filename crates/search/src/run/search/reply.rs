//! Writes the reply of FT.SEARCH.
//!
//! Must not know: the keyspace, how rows are found.

use holdfast_resp::{ModuleStyle, Reply};
use holdfast_search_aggregate::RowValue;
use holdfast_storage::numeric::push_f64_17g;

use super::DocumentSearch;
use crate::run::error::QueryError;
use crate::run::outline::Subtree;
use crate::run::reply::{QueryWarnings, ReplyAllowance, ResultEnvelope, write_value};
use crate::run::rows::{DocumentRow, DocumentRows};
use crate::style::{begin_pairs, uses_maps};

impl DocumentSearch {
    /// Merges the rows of all nodes, and writes the reply.
    pub fn finish(
        &self,
        parts: Vec<DocumentRows>,
        warnings: QueryWarnings,
        allowance: ReplyAllowance,
        reply: &mut Reply,
    ) -> Result<(), QueryError> {
        let DocumentRows { total, rows, .. } = self.page(parts)?;
        let parts = self.parts;
        let optional = [
            parts.has_scores,
            parts.has_payloads,
            parts.has_sort_keys,
            !parts.omits_content,
        ];
        let elements = 1 + optional.into_iter().filter(|&is_present| is_present).count();
        let envelope = ResultEnvelope { total, warnings };
        envelope.begin(reply, rows.len(), elements);
        for row in rows {
            self.write_row(reply, &row, elements);
            allowance.check(reply)?;
        }
        envelope.end(reply);
        Ok(())
    }

    /// Writes one document: as a map in RESP3, or as just the values of that map in RESP2.
    fn write_row(&self, reply: &mut Reply, row: &DocumentRow, elements: usize) {
        let is_map = uses_maps(reply);
        let label = |reply: &mut Reply, name| {
            if is_map {
                reply.simple(name);
            }
        };
        if is_map {
            reply.map(elements + 1);
        }
        label(reply, "id");
        reply.bulk(&row.key);
        if self.parts.has_scores {
            label(reply, "score");
            self.write_score(reply, row);
        }
        if self.parts.has_payloads {
            label(reply, "payload");
            write_value(reply, &row.values[self.names.len()]);
        }
        if self.parts.has_sort_keys {
            label(reply, "sortkey");
            write_sort_key(reply, &row.sort_value);
        }
        if !self.parts.omits_content {
            label(reply, "extra_attributes");
            self.write_content(reply, row);
        }
        if is_map {
            reply.simple("values");
            reply.array(0);
        }
    }

    fn write_score(&self, reply: &mut Reply, row: &DocumentRow) {
        if !self.parts.explains_scores {
            return reply.double(row.score);
        }
        reply.array(2);
        reply.double(row.score);
        match row.explanation.roots().first() {
            Some(root) => write_explanation(reply, root),
            None => reply.null(),
        }
    }

    fn write_content(&self, reply: &mut Reply, row: &DocumentRow) {
        // valkey-search ignores AS for a distance, so its clients read the original name.
        let is_valkey = reply.library_style == ModuleStyle::Valkey;
        let originals = self.renamed_distances.iter().filter(|_| is_valkey);
        let originals = originals.map(|(position, name)| (name, &row.values[*position]));
        let columns = self.names.iter().zip(&row.values).chain(originals);
        let columns = columns.filter(|(_, value)| !matches!(value, RowValue::Missing));
        let content = row.content.iter().map(|(name, value)| (name, value));
        let properties = columns.chain(content.filter(|(name, _)| !self.names.contains(name)));
        begin_pairs(reply, properties.clone().count());
        for (name, value) in properties {
            reply.bulk(name);
            write_value(reply, value);
        }
    }
}

/// Writes a WITHSORTKEYS value. A number gets the prefix `#`, and a string gets the prefix `$`.
fn write_sort_key(reply: &mut Reply, value: &RowValue) {
    match value {
        RowValue::Number(number) => {
            let mut text = vec![b'#'];
            push_f64_17g(&mut text, *number);
            reply.bulk(&text);
        }
        RowValue::Integer(integer) => reply.bulk(format!("#{integer}").as_bytes()),
        RowValue::Bytes(text) => reply.bulk(&[b"$", &text[..]].concat()),
        RowValue::Missing | RowValue::Null | RowValue::Array(_) | RowValue::Map(_) => reply.null(),
    }
}

fn write_explanation(reply: &mut Reply, step: &Subtree<'_, String>) {
    let inputs = step.children();
    if inputs.is_empty() {
        return reply.simple(step.value);
    }
    reply.array(2);
    reply.simple(step.value);
    reply.array(inputs.len());
    inputs.iter().for_each(|input| write_explanation(reply, input));
}
