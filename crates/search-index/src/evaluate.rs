//! Evaluates a query in one partition.
//!
//! The first pass (`forms`) expands the query's patterns and counts the documents that contain each term. The second
//! pass (`search`) turns the query into a `condition`, finds the matching documents (`select`, `proximity`), and scores
//! and ranks them (`scoring`, `ranking`).
//!
//! Must not know: locks.

mod condition;
mod forms;
mod proximity;
mod ranking;
mod scoring;
mod search;
mod select;
mod term_set;

pub(crate) use forms::{count_expansions, partition_statistics};
pub(crate) use ranking::MergedHits;
pub(crate) use search::PartitionSearch;
