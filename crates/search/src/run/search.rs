//! FT.SEARCH: selects one page of matching documents. <https://redis.io/commands/ft.search>
//!
//! Must not know: sessions, other nodes.

mod markup;
mod options;
mod reply;

use std::time::Instant;

use holdfast_search_index::{HitOrder, SearchHit, SearchPlan};

use super::error::QueryError;
use super::layout::LoadLayout;
use super::local::{LOAD_BATCH, LocalRun};
use super::profile::QueryStage;
use super::rows::{DocumentRow, DocumentRows, RowOrder};
use markup::TextMarkup;
pub(super) use options::parse;

/// A parsed FT.SEARCH.
#[derive(Debug)]
pub(super) struct DocumentSearch {
    /// The index search. `plan.order` is `Any` if the index cannot sort the hits in the order of the reply.
    pub plan: SearchPlan,
    /// The values to load: one source for each of `names`, followed by the payload if WITHPAYLOADS is given.
    pub layout: LoadLayout,
    /// The names of the row's values in the reply.
    names: Vec<Vec<u8>>,
    /// The position in `names` and the original name of each distance that RETURN renames.
    renamed_distances: Vec<(usize, Vec<u8>)>,
    order: RowOrder,
    offset: usize,
    count: usize,
    parts: ReplyParts,
    markup: TextMarkup,
}

/// What the reply contains for each document.
#[derive(Clone, Copy, Debug, Default)]
struct ReplyParts {
    omits_content: bool,
    has_scores: bool,
    explains_scores: bool,
    has_payloads: bool,
    has_sort_keys: bool,
}

impl DocumentSearch {
    /// Finds and loads this node's candidates for the page.
    pub fn run_locally(&self, run: &mut LocalRun<'_, '_>) -> Result<DocumentRows, QueryError> {
        let mut plan = run.prepare(&self.plan);
        let wanted = self.wanted_rows(run.scope.is_only_node);
        let sorts_here = plan.order == HitOrder::Any && wanted > 0;
        plan.limit = if sorts_here { usize::MAX } else { wanted };
        let found = run.search(&mut plan)?;
        let mut hits = found.hits;
        if sorts_here {
            hits = self.first_hits(run, &plan, hits, wanted)?;
        }
        let skipped = if run.scope.is_only_node {
            self.offset.min(hits.len())
        } else {
            0
        };
        let explained = if self.parts.explains_scores {
            &hits[skipped..]
        } else {
            &[]
        };
        let explanations = run.explain_scores(&plan, explained)?;
        let rows = run.load(&plan, &self.layout, &mut hits[skipped..])?;
        let mut rows: Vec<_> = rows.into_iter().flatten().collect();
        if self.markup.is_used() {
            let started = Instant::now();
            let result = self.markup.apply(run, &plan.query, &mut rows);
            run.unless_timed_out(result)?;
            run.profile
                .record(QueryStage::Highlighter, started, rows.len() as u64);
        }
        run.add_explanations(explanations, &mut rows)?;
        Ok(DocumentRows {
            total: found.total.saturating_sub(run.stale_hits),
            skipped,
            score_divisor: found.score_divisor,
            rows,
        })
    }

    /// Returns how many of this node's top rows the merge may need.
    fn wanted_rows(&self, is_only_node: bool) -> usize {
        match self.nearest() {
            _ if self.count == 0 => 0,
            // Return all K neighbors, because this node's top rows may not be among the K nearest of the whole cluster.
            Some(nearest) if !is_only_node && self.order != RowOrder::Distance => nearest,
            Some(_) | None => self.offset.saturating_add(self.count),
        }
    }

    fn nearest(&self) -> Option<usize> {
        self.plan.query.knn.as_ref().map(|knn| knn.count)
    }

    /// Sorts `hits` and returns the first `wanted`, for orders that the index cannot produce. Loads only the sort keys.
    fn first_hits(
        &self,
        run: &mut LocalRun<'_, '_>,
        plan: &SearchPlan,
        mut hits: Vec<SearchHit>,
        wanted: usize,
    ) -> Result<Vec<SearchHit>, QueryError> {
        let layout = LoadLayout {
            sort_source: self.layout.sort_source.clone(),
            hamming: self.layout.hamming.clone(),
            ..LoadLayout::default()
        };
        let bytes_left = run.allowance.bytes_left.get();
        let mut first: Vec<(DocumentRow, usize)> = Vec::new();
        let keep_first = |first: &mut Vec<(DocumentRow, usize)>| {
            first.sort_by(|(a, _), (b, _)| self.order.compare(a, b));
            first.truncate(wanted);
        };
        for (number, batch) in hits.chunks_mut(LOAD_BATCH).enumerate() {
            let rows = run
                .load(plan, &layout, batch)?
                .into_iter()
                .zip(number * LOAD_BATCH..);
            first.extend(rows.filter_map(|(row, position)| Some((row?, position))));
            if first.len() / 2 > wanted {
                keep_first(&mut first);
                let kept_bytes = first.iter().map(|(row, _)| row.sorting_bytes()).sum();
                run.allowance
                    .bytes_left
                    .set(bytes_left.saturating_sub(kept_bytes));
            }
            if run.warnings.timed_out {
                break;
            }
        }
        let started = Instant::now();
        keep_first(&mut first);
        run.allowance.bytes_left.set(bytes_left);
        run.profile
            .record(QueryStage::Sorter, started, first.len() as u64);
        Ok(first
            .iter()
            .map(|&(_, position)| hits[position].clone())
            .collect())
    }

    /// Merges the candidates of all nodes into the page.
    fn page(&self, parts: Vec<DocumentRows>) -> Result<DocumentRows, QueryError> {
        let mut page = DocumentRows::merge(parts, self.layout.sources.len(), self.nearest())?;
        self.order.sort(&mut page.rows);
        let offset = self.offset.saturating_sub(page.skipped);
        page.rows.drain(..offset.min(page.rows.len()));
        page.rows.truncate(self.count);
        Ok(page)
    }
}
