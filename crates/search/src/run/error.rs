//! The reasons why a query command fails.
//!
//! Must not know: sessions, the keyspace.

use holdfast_search_aggregate::{AggregateError, PipelineError};
use holdfast_search_index::QueryTimeout;
use holdfast_search_query::analysis::LanguageError;
use holdfast_search_query::options::{OptionError, OptionReader};
use holdfast_search_query::parser::QueryParseError;
use holdfast_type_json::{PathSyntaxError, PathTooComplex};

/// A cursor over the arguments of a query command.
pub(super) type QueryReader<'a> = OptionReader<'a, QueryError>;

/// The reason why a query command failed. The text is the complete error reply. As in Redis, most have no error code.
#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    /// An option is unknown, or its arguments are invalid.
    #[error(transparent)]
    Option(#[from] OptionError),
    /// The options contradict each other or the index's definition.
    #[error("{0}")]
    Invalid(&'static str),
    /// A document cannot be read from disk.
    #[error(transparent)]
    Unreadable(#[from] holdfast_storage::cold::ColdError),
    /// SCORER names an unknown function.
    #[error("No such scorer {0}")]
    UnknownScorer(String),
    /// SORTBY names neither a field nor a distance.
    #[error("Property `{0}` not loaded nor in schema")]
    UnknownProperty(String),
    /// The index has no field of this name and type.
    #[error("`{name}` is not a {kind} field of the index")]
    WrongField {
        /// The name that the command gave.
        name: String,
        /// The type that the command needs.
        kind: &'static str,
    },
    /// The query vector does not have the field's size.
    #[error("Query vector blob size ({actual}) does not match index's expected size ({expected})")]
    VectorSize {
        /// The size of the query vector in bytes.
        actual: usize,
        /// The size of the field's vectors in bytes.
        expected: usize,
    },
    /// PARAMS does not define a parameter.
    #[error("No such parameter `{0}`")]
    UnknownParameter(String),
    /// FT.SPELLCHECK names a dictionary that does not exist.
    #[error("Dict does not exist: {0}")]
    UnknownDictionary(String),
    /// A number is above its limit.
    #[error("{0} exceeds maximum of {1}")]
    AboveMaximum(&'static str, usize),
    /// The hits, rows or reply need too much memory.
    #[error("The query needs more memory than 'reserve-shares queries' allows")]
    Memory,
    /// The query exceeds its share of the budget for all queries and cursors. Holds the share, in bytes.
    #[error("The query needs more memory than the {0} bytes that 'reserve-shares queries' leaves for it")]
    TotalMemory(u64),
    /// The old values of the keys that have changed during the query exceed its share of the budget, in bytes.
    #[error(
        "The keys that were written during the query need more than the {0} bytes that 'reserve-shares queries' leaves \
         for their old values"
    )]
    OldValueMemory(u64),
    /// A key of this stripe has changed, and its old value was not kept. The query must run again.
    #[error("A key has changed during the query")]
    KeyChanged(u16),
    /// The index was dropped or redefined, its alias has moved, or its database was replaced. The command must look up
    /// the index again.
    #[error("The index was replaced during the query")]
    IndexReplaced,
    /// The connection of the query's client is closing.
    #[error("The query was stopped because its client was killed")]
    Killed,
    /// The cursor has expired, was deleted, or belongs to another index.
    #[error("Cursor not found, id: {0}")]
    UnknownCursor(u64),
    /// The user has reached its share of the number of cursors, which is given.
    #[error("Too many cursors are open: this user may have {0}. Read them to the end or delete them")]
    TooManyCursors(u64),
    /// The user's cursors exceed their share of the budget for all queries and cursors. Holds the share, in bytes.
    #[error(
        "The cursors of this user need more memory than the {0} bytes that 'reserve-shares queries' leaves for them. \
         Read them to the end or delete them"
    )]
    CursorMemory(u64),
    /// A node's partial result does not match the request.
    #[error("Another node sent an invalid result")]
    InvalidPartial,
    /// A script holds a stripe that the query needs. The text is the BUSY error.
    #[error("{0}")]
    Busy(&'static str),
    /// The query ran out of time.
    #[error(transparent)]
    Timeout(#[from] QueryTimeout),
    /// The query string is invalid.
    #[error(transparent)]
    Query(#[from] QueryParseError),
    /// LANGUAGE names an unsupported language.
    #[error(transparent)]
    Language(#[from] LanguageError),
    /// A step or an expression is invalid.
    #[error(transparent)]
    Pipeline(#[from] PipelineError),
    /// A JSON path needs too much work.
    #[error("Cannot load a property: {0}")]
    Path(#[from] PathTooComplex),
    /// A name in RETURN or LOAD is an invalid JSON path.
    #[error(transparent)]
    PathSyntax(#[from] PathSyntaxError),
    /// A step failed.
    #[error(transparent)]
    Step(AggregateError),
}

impl From<AggregateError> for QueryError {
    fn from(error: AggregateError) -> Self {
        if error == AggregateError::Timeout {
            Self::Timeout(QueryTimeout::Elapsed)
        } else if let AggregateError::MemoryLimit(_) = error {
            Self::Memory
        } else {
            Self::Step(error)
        }
    }
}
