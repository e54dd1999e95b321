//! Saves and restores the HNSW graphs of an index, one partition at a time (ADR 0065).
//!
//! Must not know: files, the layout of a saved graph.

use std::time::Instant;

use super::SearchIndex;
use crate::store::PartitionContent;
use crate::vectors::{GraphKey, MatchedGraph, SavePosition};
use crate::{QueryDeadline, SavedGraphError, SavedGraphs};

/// How far [`SearchIndex::save_graphs`] has come.
#[derive(Debug, Default)]
pub struct GraphCursor {
    partition: usize,
    field: usize,
    position: Option<SavePosition>,
}

/// The result of [`SearchIndex::continue_restore`].
#[derive(Debug, PartialEq, Eq)]
pub enum RestoreStep {
    /// A field has got its saved graph. Holds the number of vectors that have kept their links.
    Installed(usize),
    /// The saved graph of the named field is not usable. The following steps insert its vectors.
    Rejected(String, SavedGraphError),
    /// The remaining work, as a number of insertions. The partition is complete at 0.
    Remaining(usize),
}

/// The position of a field in the schema, and the graph to install there.
type FieldGraph = (usize, Result<MatchedGraph, SavedGraphError>);

impl SearchIndex {
    /// Returns the next chunk of the HNSW graphs, or `None` at their end. Locks a partition like a short query. The
    /// index may change between two calls.
    pub fn save_graphs(&self, cursor: &mut GraphCursor) -> Option<Vec<u8>> {
        let definition = self.definition();
        (0..definition.fields.len()).find_map(|field| GraphKey::new(&definition, field, (0, 1)))?;
        while let Some(partition) = self.partitions.get(cursor.partition) {
            let place = (cursor.partition, self.partitions.len());
            let chunk = partition.read(&QueryDeadline::after(None), |content| {
                Ok(next_chunk(content, place, cursor))
            });
            if let Ok(Some(chunk)) = chunk {
                return Some(chunk);
            }
            *cursor = GraphCursor {
                partition: cursor.partition + 1,
                ..GraphCursor::default()
            };
        }
        None
    }

    /// Makes an empty index use those of the `saved` graphs that belong to it. Returns `false` if there are none.
    ///
    /// The caller must then add the documents, and call [`Self::continue_restore`] until each partition is complete.
    /// Until then, vector queries compare all vectors.
    pub fn restore_from(&self, saved: &SavedGraphs) -> bool {
        let (definition, mut has_graphs) = (self.definition(), false);
        for (number, partition) in self.partitions.iter().enumerate() {
            partition.write(|content| {
                for (field, vectors) in content.vector_fields_mut() {
                    let key = GraphKey::new(&definition, field, (number, self.partitions.len()));
                    if let Some(graph) = key.and_then(|key| saved.get(key)) {
                        vectors.await_graph(graph);
                        has_graphs = true;
                    }
                }
            });
        }
        has_graphs
    }

    /// Returns `true` if [`Self::continue_restore`] has work to do in a partition. Does not wait for queries.
    pub fn is_restoring(&self, partition: usize) -> bool {
        self.partitions[partition].peek(|content| content.awaits_graph() || restore_work(content) > 0)
    }

    /// Continues to restore the graphs of a partition, which must have all its documents.
    ///
    /// The first calls each install one graph, however long that takes. Writers queue their changes meanwhile. Later
    /// calls return soon after `end`.
    pub fn continue_restore(&self, partition: usize, end: Instant) -> RestoreStep {
        if !self.is_restoring(partition) {
            return RestoreStep::Remaining(0);
        }
        let partition = &self.partitions[partition];
        if partition.peek(PartitionContent::awaits_graph) {
            let _no_deadline = partition.catch_up(&QueryDeadline::after(None));
            if let Some(step) = partition.read_then_write(match_next_graph, install_graph) {
                return step;
            }
        }
        partition.write(|content| {
            while (content.vector_fields_mut()).any(|(_, vectors)| vectors.continue_restore())
                && Instant::now() < end
            {}
            RestoreStep::Remaining(restore_work(content))
        })
    }
}

fn next_chunk(
    content: &PartitionContent,
    place: (usize, usize),
    cursor: &mut GraphCursor,
) -> Option<Vec<u8>> {
    for (field, vectors) in content.vector_fields() {
        if field > cursor.field {
            (cursor.field, cursor.position) = (field, None);
        }
        if field == cursor.field
            && let Some(key) = GraphKey::new(content.definition(), field, place)
            && let Some(chunk) = vectors.save_chunk(key, &mut cursor.position)
        {
            return Some(chunk);
        }
    }
    None
}

fn match_next_graph(content: &PartitionContent) -> Option<FieldGraph> {
    (content.vector_fields()).find_map(|(field, vectors)| Some((field, vectors.match_graph()?)))
}

fn install_graph(content: &mut PartitionContent, (field, matched): FieldGraph) -> Option<RestoreStep> {
    let name = content.definition().fields[field].name.clone();
    let (_, vectors) = content.vector_fields_mut().find(|(other, _)| *other == field)?;
    Some(match vectors.install_graph(matched) {
        Ok(count) => RestoreStep::Installed(count),
        Err(error) => RestoreStep::Rejected(name, error),
    })
}

fn restore_work(content: &PartitionContent) -> usize {
    content
        .vector_fields()
        .map(|(_, vectors)| vectors.restore_work())
        .sum()
}
