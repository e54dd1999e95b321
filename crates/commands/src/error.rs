//! Error replies of the data commands. Messages used by several commands are defined here, including their Redis error
//! code. Use [`CmdError::msg`] for a message that is specific to one command.

use std::borrow::Cow;

use holdfast_base_memory::request::Refused;
use holdfast_storage::data::{WarmError, WrongType};

/// An error reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CmdError {
    /// The key holds another type.
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongType,
    /// A cold value is not available.
    #[error(transparent)]
    Cold(#[from] WarmError),
    /// Invalid combination of arguments.
    #[error("ERR syntax error")]
    Syntax,
    /// The command needs more memory than `Ctx::memory_limit` allows.
    #[error("ERR the command needs more memory than 'reserve-shares commands' allows")]
    MemoryLimit,
    /// The reserve has no room for the request.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The command needs more steps or bytes than a limit allows that Redis does not have. Holds the error reply.
    #[error("{0}")]
    WorkLimit(Box<str>),
    /// Not a 64-bit signed integer.
    #[error("ERR value is not an integer or out of range")]
    NotInteger,
    /// A number outside the valid range.
    #[error("ERR value is out of range")]
    OutOfRange,
    /// A negative number where a non-negative one is required.
    #[error("ERR value is out of range, must be positive")]
    NotPositive,
    /// Not a valid float.
    #[error("ERR value is not a valid float")]
    NotFloat,
    /// The command requires an existing key, but the key is missing.
    #[error("ERR no such key")]
    NoSuchKey,
    /// A list index is out of range.
    #[error("ERR index out of range")]
    IndexOutOfRange,
    /// The value of a hash field is not an integer.
    #[error("ERR hash value is not an integer")]
    HashNotInteger,
    /// The value of a hash field is not a float.
    #[error("ERR hash value is not a float")]
    HashNotFloat,
    /// The sum does not fit in 64 bits.
    #[error("ERR increment or decrement would overflow")]
    Overflow,
    /// The sum is NaN or infinite.
    #[error("ERR increment would produce NaN or Infinity")]
    NanOrInfinity,
    /// An addition produced a NaN score.
    #[error("ERR resulting score is not a number (NaN)")]
    ScoreNan,
    /// The expiry time is too large to represent, or is not positive.
    #[error("ERR invalid expire time in '{0}' command")]
    InvalidExpire(&'static str),
    /// The bit offset is not an integer or lies outside the maximum string length.
    #[error("ERR bit offset is not an integer or out of range")]
    BitOffset,
    /// `proto-max-bulk-len` is exceeded.
    #[error("ERR string exceeds maximum allowed size (proto-max-bulk-len)")]
    StringTooLong,
    /// Invalid score range.
    #[error("ERR min or max is not a float")]
    MinMaxNotFloat,
    /// Invalid lexicographical range.
    #[error("ERR min or max not valid string range item")]
    MinMaxNotLex,
    /// The timeout is not a number.
    #[error("ERR timeout is not a float or out of range")]
    TimeoutNotFloat,
    /// A timeout below 0.
    #[error("ERR timeout is negative")]
    TimeoutNegative,
    /// The number of arguments is wrong. Handlers return this error for cases that the declared arity cannot express.
    #[error("ERR wrong number of arguments for '{0}' command")]
    Arity(&'static str),
    /// A database number that does not exist.
    #[error("ERR DB index is out of range")]
    DbIndex,
    /// The cursor is not a number.
    #[error("ERR invalid cursor")]
    InvalidCursor,
    /// Any other message, including its error code.
    #[error("{0}")]
    Other(Cow<'static, str>),
}

impl CmdError {
    /// Creates an error with a custom message, which must start with the error code (`ERR `...).
    pub fn msg(text: impl Into<Cow<'static, str>>) -> Self {
        Self::Other(text.into())
    }
}

impl From<WrongType> for CmdError {
    fn from(_: WrongType) -> Self {
        Self::WrongType
    }
}

impl CmdError {
    /// Returns `true` if Redis would have run the command. A transaction or script cannot expect such an error, so it is
    /// undone (ADR 0086).
    pub fn is_unknown_to_redis(&self) -> bool {
        matches!(
            self,
            Self::Cold(_) | Self::MemoryLimit | Self::Refused(_) | Self::WorkLimit(_)
        )
    }
}
