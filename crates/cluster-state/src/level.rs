//! Feature levels. A cluster uses a feature only when all of its members understand it (ADR 0052).
//!
//! Must not know: how the members agree on a level.

/// The highest feature level that this version understands.
pub const NEWEST_FEATURE_LEVEL: u32 = 1;

/// A Raft entry, log record, command or value type that nodes of a lower level do not understand. Level 1 has
/// everything in version 0.1, so only later additions need a variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Stands for a feature of the next version, so that tests can rehearse an upgrade.
    Artificial,
}

impl Feature {
    /// Returns the lowest feature level that has this feature.
    pub const fn level(self) -> u32 {
        match self {
            Self::Artificial => NEWEST_FEATURE_LEVEL + 1,
        }
    }
}
