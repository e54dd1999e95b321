//! The reply of FT.INFO, and the `# Search` section of INFO.
//!
//! Must not know: sessions.

mod definition;

use std::sync::atomic::Ordering::Relaxed;

use holdfast_admin::row::InfoUnit::{Bytes, Number, Percent, Seconds};
use holdfast_admin::row::{InfoLines, counter, fixed2, gauge};
use holdfast_resp::Reply;
use holdfast_search_index::IndexStats;
use holdfast_search_query::schema::IndexDefinition;
use serde::{Deserialize, Serialize};

use crate::contents::IndexingFailures;
use crate::live::LiveIndex;
use crate::run::MISSING_NODES_WARNING;
use crate::service::SearchService;
use definition::InfoNode;

const BYTES_PER_MB: f64 = (1 << 20) as f64;

/// The statistics of an index, from one node or summed over several nodes.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct IndexReport {
    stats: IndexStats,
    failures: IndexingFailures,
    uses: u64,
    /// The number of scans that are not complete.
    builds: u64,
    /// The number of scans that are paused because memory is full.
    paused_builds: u64,
    /// The fraction that the least advanced build has yet to do, from 0 to 1.
    unscanned: f64,
    /// The longest estimate of the time that a build still needs, in seconds.
    eta_s: Option<u64>,
    /// The number of vectors that got their links from a saved graph.
    restored_vectors: u64,
}

impl IndexReport {
    /// Returns the statistics of an index on this node.
    pub fn of(index: &LiveIndex) -> Self {
        // Read the progress first, so that a complete scan is never reported with too few documents.
        let is_building = !index.build.is_complete();
        let unscanned = 1.0 - index.build.fraction();
        Self {
            stats: index.documents().stats(),
            failures: index.contents.failures.lock().clone(),
            uses: index.contents.uses.load(Relaxed),
            builds: is_building.into(),
            paused_builds: (is_building && index.build.is_paused.load(Relaxed)).into(),
            unscanned,
            eta_s: index.build.eta_s(),
            restored_vectors: index.contents.restored_vectors.load(Relaxed),
        }
    }

    /// Replaces the number of documents.
    pub(crate) fn with_documents(mut self, documents: u64) -> Self {
        self.stats.documents = documents;
        self
    }

    /// Returns only the progress of the build, for a replica, whose documents its primary has already reported.
    pub(crate) fn only_progress(self) -> Self {
        Self {
            builds: self.builds,
            paused_builds: self.paused_builds,
            unscanned: self.unscanned,
            eta_s: self.eta_s,
            ..Self::default()
        }
    }

    /// Adds the statistics in `other`, which may be from another node or another index.
    pub fn merge(&mut self, other: Self) {
        let (stats, more) = (&mut self.stats, other.stats);
        for (sum, addend) in [
            (&mut stats.documents, more.documents),
            (&mut stats.terms, more.terms),
            (&mut stats.postings, more.postings),
            (&mut stats.document_bytes, more.document_bytes),
            (&mut stats.text_bytes, more.text_bytes),
            (&mut stats.tag_bytes, more.tag_bytes),
            (&mut stats.numeric_bytes, more.numeric_bytes),
            (&mut stats.sortable_bytes, more.sortable_bytes),
            (&mut stats.vector_bytes, more.vector_bytes),
            (&mut stats.document_ids, more.document_ids),
            (&mut stats.key_bytes, more.key_bytes),
            (&mut stats.positions, more.positions),
            (&mut stats.position_bytes, more.position_bytes),
            (&mut self.failures.count, other.failures.count),
            (&mut self.uses, other.uses),
            (&mut self.builds, other.builds),
            (&mut self.paused_builds, other.paused_builds),
            (&mut self.restored_vectors, other.restored_vectors),
        ] {
            *sum = sum.saturating_add(addend);
        }
        self.failures.last = self.failures.last.take().or(other.failures.last);
        self.unscanned = self.unscanned.max(other.unscanned);
        self.eta_s = self.eta_s.max(other.eta_s);
    }

    /// Writes the reply of FT.INFO for the sum of `parts`. `mode` is the option PRIMARY or CLUSTER, in lowercase.
    /// `lacks_nodes` is true if some nodes have not answered.
    pub(crate) fn write_sum(
        parts: Vec<Self>,
        lacks_nodes: bool,
        definition: &IndexDefinition,
        mode: Option<&'static str>,
        reply: &mut Reply,
    ) {
        let least_unscanned = parts.iter().map(|part| part.unscanned).fold(1.0, f64::min);
        let mut total = Self::default();
        parts.into_iter().for_each(|part| total.merge(part));
        let mut pairs = definition::describe(definition, reply);
        pairs.extend(total.figures());
        if let Some(mode) = mode {
            pairs.extend([
                ("mode", mode.into()),
                (
                    "backfill_complete_percent_min",
                    InfoNode::Fraction(1.0 - total.unscanned),
                ),
                (
                    "backfill_complete_percent_max",
                    InfoNode::Fraction(1.0 - least_unscanned),
                ),
            ]);
        }
        pairs.extend(lacks_nodes.then(|| ("warning", MISSING_NODES_WARNING.into())));
        InfoNode::Map(pairs).write(reply);
    }

    fn figures(&self) -> Vec<(&'static str, InfoNode<'_>)> {
        let state = match (self.builds, self.paused_builds) {
            (0, _) => "ready",
            (_, 0) => "backfill_in_progress",
            _ => "backfill_paused_by_oom",
        };
        let mut pairs: Vec<(_, InfoNode<'_>)> = self.sizes();
        pairs.extend([
            ("hash_indexing_failures", InfoNode::Int(self.failures.count)),
            ("indexing", InfoNode::Int(self.builds.min(1))),
            ("percent_indexed", InfoNode::Double(1.0 - self.unscanned)),
            ("number_of_uses", InfoNode::Int(self.uses)),
            ("Index Errors", self.errors()),
            // valkey-search's names for the progress of the build.
            ("state", state.into()),
            ("backfill_in_progress", InfoNode::flag(self.builds > 0)),
            (
                "backfill_complete_percent",
                InfoNode::Fraction(1.0 - self.unscanned),
            ),
        ]);
        pairs.extend(
            self.eta_s
                .map(|seconds| ("indexing_eta_seconds", InfoNode::Int(seconds))),
        );
        pairs
    }

    fn sizes(&self) -> Vec<(&'static str, InfoNode<'static>)> {
        let stats = &self.stats;
        let inverted_bytes = stats
            .text_bytes
            .saturating_add(stats.tag_bytes)
            .saturating_add(stats.numeric_bytes)
            .saturating_sub(stats.position_bytes);
        let megabytes = |bytes: u64| InfoNode::Double(bytes as f64 / BYTES_PER_MB);
        let average = |total: u64, count: u64| InfoNode::Double(total as f64 / count.max(1) as f64);
        vec![
            ("num_docs", InfoNode::Int(stats.documents)),
            ("num_terms", InfoNode::Int(stats.terms)),
            ("num_records", InfoNode::Int(stats.postings)),
            ("inverted_sz_mb", megabytes(inverted_bytes)),
            ("vector_index_sz_mb", megabytes(stats.vector_bytes)),
            (
                "doc_table_size_mb",
                megabytes(stats.document_bytes.saturating_sub(stats.key_bytes)),
            ),
            ("sortable_values_size_mb", megabytes(stats.sortable_bytes)),
            ("total_index_memory_sz_mb", megabytes(stats.total_bytes())),
            ("records_per_doc_avg", average(stats.postings, stats.documents)),
            ("bytes_per_record_avg", average(inverted_bytes, stats.postings)),
            ("max_doc_id", InfoNode::Int(stats.document_ids)),
            ("offset_vectors_sz_mb", megabytes(stats.position_bytes)),
            ("key_table_size_mb", megabytes(stats.key_bytes)),
            ("offsets_per_term_avg", average(stats.positions, stats.postings)),
            (
                "offset_bits_per_record_avg",
                average(stats.position_bytes.saturating_mul(8), stats.positions),
            ),
        ]
    }

    fn errors(&self) -> InfoNode<'_> {
        let (key, reason): (&[u8], &[u8]) = match &self.failures.last {
            Some((key, reason)) => (key, reason),
            None => (b"N/A", b"N/A"),
        };
        let status = match self.paused_builds {
            0 => "OK",
            _ => "paused because used memory > 'maxmemory'",
        };
        InfoNode::Map(vec![
            ("indexing failures", InfoNode::Int(self.failures.count)),
            ("last indexing error", reason.into()),
            ("last indexing error key", key.into()),
            ("background indexing status", status.into()),
        ])
    }
}

impl SearchService {
    /// Appends the rows of the `# Search` section of INFO.
    pub fn info_lines(&self, out: &mut InfoLines) {
        let (catalog, mut total) = (self.catalog(), IndexReport::default());
        catalog
            .indexes()
            .for_each(|index| total.merge(IndexReport::of(index)));
        out.extend([
            gauge("search_number_of_indexes", Number, catalog.indexes().len()).help("Search indexes."),
            gauge("search_indexed_documents", Number, total.stats.documents)
                .help("Documents in all search indexes."),
            gauge("search_used_memory_indexes", Bytes, total.stats.total_bytes())
                .help("Memory of all search indexes. It is a part of used_memory."),
            gauge("search_used_memory_vector_index", Bytes, total.stats.vector_bytes)
                .help("Memory of the vector fields of all search indexes."),
            gauge("search_builds_in_progress", Number, total.builds)
                .help("Search indexes to which existing keys are being added."),
            gauge("search_builds_paused", Number, total.paused_builds)
                .help("Builds of search indexes that wait because memory is full."),
            gauge(
                "search_build_progress",
                Percent,
                fixed2(100.0 * (1.0 - total.unscanned)),
            )
            .help("Progress of the least advanced build of a search index; 100 if there is none."),
            gauge("search_build_eta_seconds", Seconds, total.eta_s.unwrap_or(0)).help(
                "Estimated time that the slowest build of a search index still needs; 0 without an estimate.",
            ),
            gauge("search_restored_vectors", Number, total.restored_vectors)
                .help("Vectors of the current search indexes that got their links from a saved graph."),
            gauge("search_errors_indexing_failures", Number, total.failures.count)
                .help("Times that a key did not fit one of the current search indexes."),
            counter(
                "search_partial_replies",
                Number,
                self.partial_replies.load(Relaxed),
            )
            .help(
                "Queries that may have missed documents because of SOMESHARDS or search-on-timeout return.",
            ),
        ]);
    }
}
