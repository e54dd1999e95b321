//! The expressions, reducers and pipeline steps of FT.AGGREGATE.
//!
//! ```text
//! arguments -> PipelineBuilder -> AggregatePipeline -> PipelineRun -> AggregateRows
//!                                                       ^   |  ^
//!                                             PipelineRow   v  |
//!                                                       PartialAggregate (between cluster nodes)
//! ```
//!
//! Must not know: indexes, keys, RESP.

#![forbid(unsafe_code)]

mod budget;
mod builder;
mod collector;
mod columns;
mod error;
mod expression;
mod functions;
mod groups;
mod ordering;
mod pipeline;
mod reducers;
mod row;
mod run;
mod stage;
mod steps;
mod value;
mod words;

// Values and expressions.
pub use expression::RowExpression;
pub use row::PipelineRow;
pub use value::{MIN_LARGE_INTEGER, RowValue};

// Building a pipeline.
pub use builder::PipelineBuilder;
pub use columns::{PipelineInput, PipelineScope};
pub use error::PipelineError;
pub use pipeline::{AggregatePipeline, LeadingSort};

// Running it.
pub use budget::AggregateLimits;
pub use error::AggregateError;
pub use run::{AggregateRows, PartialAggregate, PipelineRun};
