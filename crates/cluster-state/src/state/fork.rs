//! Describes a *fork*: a cluster that `holdfast fork-cluster` has made from copies of another cluster's files.
//!
//! Must not know: how the copies find each other.

use std::fmt;
use std::str::FromStr;

/// Maximum length of a fork's name, in bytes.
const MAX_NAME_BYTES: usize = 64;

/// The origin of a cluster that was made from copies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fork {
    /// The name that the operator has given to all copies.
    pub name: ForkName,
    /// True until the nodes have agreed on one of their states, which may be of different ages.
    pub is_forming: bool,
}

/// The name of a fork. It is safe to use in a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForkName(String);

impl FromStr for ForkName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        match (1..=MAX_NAME_BYTES).contains(&text.len()) && text.bytes().all(is_allowed) {
            true => Ok(Self(text.to_owned())),
            false => Err("use 1 to 64 letters, digits, '-' and '_'"),
        }
    }
}

impl fmt::Display for ForkName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
