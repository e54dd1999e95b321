//! Evaluates a query in one partition.
//!
//! The first pass (`forms`) counts the documents that contain each term. Only a query with scores needs it. The second
//! pass (`search`) turns the query into a `condition`, finds the matching documents (`select`, `proximity`), and scores
//! and ranks them (`scoring`, `ranking`). The first pass that needs a pattern expands it (`patterns`).
//!
//! Must not know: locks.

mod condition;
mod forms;
mod patterns;
mod proximity;
mod ranking;
mod scoring;
mod search;
mod select;
mod term_set;

pub(crate) use forms::{count_words, partition_statistics};
pub(crate) use patterns::KnownExpansions;
pub(crate) use ranking::MergedHits;
pub(crate) use search::PartitionSearch;
