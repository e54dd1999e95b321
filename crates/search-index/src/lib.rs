//! Search indexes: postings, trees and vectors, and the evaluation and scoring of queries (ADR 0044).
//!
//! Must not know: the keyspace, JSON, sessions, RESP.

#![forbid(unsafe_code)]

mod deadline;
mod document;
mod evaluate;
mod fingerprint;
mod geohash;
mod index;
mod memory;
mod plan;
mod prepare;
mod queue;
mod short_bytes;
mod size;
mod statistics;
mod store;
mod vectors;
mod versions;

pub use deadline::{QueryDeadline, QueryTimeout};
pub use document::{FieldInput, IndexingError, SourceDocument};
pub use index::{CountedTerm, GraphCursor, IndexCommit, IndexStats, IndexView, RestoreStep, SearchIndex};
pub use plan::{
    HitOrder, ScoreExplanation, Scorer, SearchHit, SearchHits, SearchPlan, StoredValue, compare_keys,
};
pub use short_bytes::ShortBytes;
pub use size::{DocumentSize, DocumentTooLarge};
pub use statistics::SearchStatistics;
pub use vectors::{SavedGraphError, SavedGraphs};
