//! Search indexes in a running server: their catalog, the listener that updates them, and the FT commands (ADR 0044).
//!
//! | step | modules |
//! |---|---|
//! | a command becomes new catalog entries | `define`, `change`, `draft`, `entries` |
//! | the entries become live indexes | `keeper`, `catalog`, `live` |
//! | a key becomes a document | `keeper` (writes), `backfill` (existing keys), `reader` |
//! | the catalog and the HNSW graphs are saved and loaded | `saved` |
//! | a command reaches the other nodes of a cluster | `distributed` |
//! | a query is answered | `run`, `history` |
//! | a document is written or read by its key | `documents` |
//!
//! Must not know: files, replicas, the cluster bus.

#![forbid(unsafe_code)]

mod backfill;
mod catalog;
mod change;
mod contents;
mod declarations;
mod deferred;
mod define;
mod deletion;
mod distributed;
mod documents;
mod draft;
mod entries;
mod history;
mod inspect;
mod jobs;
mod keeper;
mod live;
mod prefixes;
mod progress;
mod reader;
mod report;
mod run;
mod saved;
mod service;
mod settings;
mod style;

pub use catalog::SearchCatalog;
pub use change::{CatalogChange, CatalogOperation};
pub use deletion::DeletionInterrupted;
pub use distributed::{
    AskTerms, CatalogEdit, ClusterFuture, ExcludedSlots, NodeRefusal, NodeResults, NodeScope, SearchCluster,
};
pub use documents::DOCUMENT_COMMANDS;
pub use draft::{ChangeOutcome, EntryEdit};
pub use entries::{CatalogEntries, CatalogError, DictionaryTerms, without_idle_limits};
pub use live::{INDEXED_DB, LiveIndex};
pub use progress::BuildReason;
pub use report::IndexReport;
pub use run::{
    PartialResult, QueryCommand, QueryEnvironment, QueryError, QueryRequest, QueryScope, QuerySettings,
};
pub use service::SearchService;

/// The FT commands, grouped by family.
pub static COMMANDS: &[&[&service::SearchCommand]] = &[
    declarations::COMMANDS,
    inspect::COMMANDS,
    run::COMMANDS,
    settings::COMMANDS,
];
