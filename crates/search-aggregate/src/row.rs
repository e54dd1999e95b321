//! A row on its way through a pipeline. It does not know the names of its values.

use serde::{Deserialize, Serialize};

use crate::value::{RowValue, entries_bytes, values_bytes};

/// A row on its way through the pipeline.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PipelineRow {
    /// Breaks ties in SORTBY and FIRST_VALUE: the lower rank comes first. It should be unique. Use the document's key,
    /// or the row's position if the rows have a meaningful order.
    pub rank: RowValue,
    /// One value for each of [`AggregatePipeline::inputs`](crate::AggregatePipeline::inputs).
    pub values: Vec<RowValue>,
    /// The name-value pairs from `LOAD *`. A pair is left out of the result if an input or an APPLY alias has its name.
    pub others: Vec<(Vec<u8>, RowValue)>,
}

impl PipelineRow {
    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + self.rank.memory_bytes()
            + values_bytes(&self.values)
            + entries_bytes(&self.others)
    }
}

/// Returns the approximate memory of `rows`.
pub(crate) fn rows_bytes(rows: &[PipelineRow]) -> usize {
    rows.iter().map(PipelineRow::memory_bytes).sum()
}
