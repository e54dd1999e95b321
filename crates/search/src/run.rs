//! The query commands. Each has three phases, so that a cluster can run the second phase on all primaries:
//!
//! ```text
//! arguments --parse--> QueryRequest --run_locally--> PartialResult --finish--> reply
//!                                     search, load     one per node    merge, remaining steps
//! ```
//!
//! Only `handlers` knows sessions, and only `local` locks stripes.
//!
//! Must not know: how indexes are kept up to date.

// Commands.
mod aggregate;
mod cursors;
mod handlers;
mod hybrid;
mod profile;
mod search;
mod specs;
mod spelling;

// Parsing.
mod arguments;
mod layout;
mod parsed;
mod settings;
mod steps;
mod tree;

// Running and merging.
mod allowance;
mod content;
mod error;
mod local;
pub(crate) mod meter;
mod outline;
mod reply;
mod request;
mod rows;

pub use arguments::QueryEnvironment;
pub(crate) use cursors::CursorTable;
pub use error::QueryError;
pub use local::QueryScope;
pub(crate) use local::lock_stripe;
pub use parsed::QueryCommand;
pub(crate) use reply::{MISSING_NODES_WARNING, QueryWarnings};
pub use request::{PartialResult, QueryRequest};
pub use settings::QuerySettings;
pub(crate) use specs::COMMANDS;
