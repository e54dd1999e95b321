//! Errors from building or running a pipeline. Their messages are sent to the client as error replies.

use holdfast_search_query::options::OptionError;

/// Maximum number of bytes of client input to quote in an error message.
const MAX_QUOTED_BYTES: usize = 128;

/// Why an expression or a step is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PipelineError {
    /// The text is not an expression.
    #[error("Syntax error at offset {offset} near '{near}'")]
    Syntax {
        /// The position in the expression, in bytes.
        offset: usize,
        /// The start of the remaining text at `offset`.
        near: String,
    },
    /// A word in an expression is neither a constant nor a function call.
    #[error("Unknown symbol '{0}'")]
    UnknownSymbol(String),
    /// There is no function of this name.
    #[error("Unknown function name '{0}'")]
    UnknownFunction(String),
    /// A function has too few or too many arguments.
    #[error("Invalid number of arguments for function '{0}'")]
    ArgumentCount(&'static str),
    /// PARAMS does not define the name.
    #[error("No such parameter `{0}`")]
    UnknownParameter(String),
    /// A step reads a property that is not available at that point in the pipeline.
    #[error("Property `{0}` not loaded nor in schema")]
    UnknownProperty(String),
    /// Two results of a GROUPBY have the same name.
    #[error("Property `{0}` specified more than once")]
    DuplicateProperty(String),
    /// An expression outside a pipeline calls `matched_terms`.
    #[error("matched_terms() can only be used in a query")]
    NoMatchedTerms,
    /// There is no reducer of this name.
    #[error("No such reducer `{0}`")]
    UnknownReducer(String),
    /// The arguments of a step or a reducer are invalid.
    #[error(transparent)]
    Option(#[from] OptionError),
    /// The command exceeds a fixed limit.
    #[error("Too many {what}: the limit is {limit}")]
    TooMany {
        /// What is counted.
        what: &'static str,
        /// The maximum allowed count.
        limit: usize,
    },
}

/// Why an evaluation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AggregateError {
    /// The deadline has passed.
    #[error("Timeout limit was reached")]
    Timeout,
    /// `AggregateLimits::must_stop` has returned `true`.
    #[error("The aggregation was stopped")]
    Stopped,
    /// An expression outside a pipeline has processed too much data. Holds the limit, in bytes.
    #[error("The expression reads more than the fixed limit of {0} bytes")]
    WorkLimit(usize),
    /// The rows or groups exceed the memory limit, which is given in bytes.
    #[error("The aggregation needs more than {0} bytes of memory")]
    MemoryLimit(usize),
    /// The functions in one expression created too much string data. Holds the limit, in bytes.
    #[error("An expression created more than {0} bytes of strings")]
    StringLimit(usize),
    /// The keys of a GROUPBY are arrays whose elements form too many combinations.
    #[error("GROUPBY puts one row into more than {0} groups")]
    TooManyCombinations(usize),
    /// An expression reads a property that the row lacks.
    #[error("Could not find the value for a parameter name, consider using EXISTS if applicable for {0}")]
    MissingValue(String),
    /// An operand or function argument cannot be converted to a number.
    #[error("Could not convert value to a number")]
    NotANumber,
    /// An argument of the named function is not a string.
    #[error("Invalid type for an argument of function '{0}': expected a string")]
    NotAString(&'static str),
    /// The first argument of `format` is invalid.
    #[error("Bad format string: {0}")]
    BadFormat(&'static str),
    /// A partial result from another node does not match this pipeline.
    #[error("A node sent an invalid partial result")]
    InvalidPartial,
}

/// Returns the start of `input`, in a form that fits into a one-line error message.
pub(crate) fn quote(input: &[u8]) -> String {
    String::from_utf8_lossy(&input[..input.len().min(MAX_QUOTED_BYTES)]).replace(char::is_control, " ")
}

/// Fails if `count` exceeds `limit`.
pub(crate) fn check_count(what: &'static str, count: usize, limit: usize) -> Result<(), PipelineError> {
    if count > limit {
        return Err(PipelineError::TooMany { what, limit });
    }
    Ok(())
}
