//! The names of the value types.
//!
//! Must not know: how a value is stored.

/// The type of a value, as reported by TYPE.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs)]
pub enum Kind {
    String,
    List,
    Set,
    Zset,
    Hash,
    Stream,
    Extension(ExtensionKind),
}

/// A value type that another crate defines, such as an array or a vector set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs)]
pub enum ExtensionKind {
    Array,
    VectorSet,
    Json,
    Bloom,
    TimeSeries,
    Suggestions,
    Cuckoo,
    CountMin,
    TopK,
    TDigest,
}

impl Kind {
    /// Returns the name reported by TYPE.
    pub const fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::List => "list",
            Self::Set => "set",
            Self::Zset => "zset",
            Self::Hash => "hash",
            Self::Stream => "stream",
            Self::Extension(ExtensionKind::Array) => "array",
            Self::Extension(ExtensionKind::VectorSet) => "vectorset",
            Self::Extension(ExtensionKind::Json) => "ReJSON-RL",
            Self::Extension(ExtensionKind::Bloom) => "MBbloom--",
            Self::Extension(ExtensionKind::Suggestions) => "trietype0",
            Self::Extension(ExtensionKind::Cuckoo) => "MBbloomCF",
            Self::Extension(ExtensionKind::CountMin) => "CMSk-TYPE",
            Self::Extension(ExtensionKind::TopK) => "TopK-TYPE",
            Self::Extension(ExtensionKind::TDigest) => "TDIS-TYPE",
            Self::Extension(ExtensionKind::TimeSeries) => "TSDB-TYPE",
        }
    }
}
