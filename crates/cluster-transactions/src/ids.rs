//! The names of node groups, transactions and grants.
//!
//! Must not know: the objects that they name.

use std::cmp::{Ordering, Reverse};

use serde::{Deserialize, Serialize};

/// A node group's ID, as the 20 bytes that CLUSTER MYSHARDID prints in hexadecimal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct GroupId(pub [u8; 20]);

/// One period in which one process is the primary of a node group. A node group never uses a term twice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Term {
    /// The node group's epoch.
    pub epoch: u64,
    /// The primary's restart counter, because a restarted primary may keep its epoch.
    pub incarnation: u64,
}

/// Names one attempt of a request. The order of ids is their priority: the smaller id is the *older* transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionId {
    /// The coordinator's logical clock (Lamport, 1978) when the request first arrived. A wall clock would not do: requests
    /// of a node whose clock is ahead would be wounded again and again by later ones.
    pub age: u64,
    /// The coordinator's wall clock at that moment, as Unix time in ms. It is only shown to operators.
    pub begun_ms: i64,
    /// The node group that decides.
    pub coordinator: GroupId,
    /// The coordinator's term when the request began.
    pub term: Term,
    /// Numbers the requests of that term. All attempts of a request have the same number.
    pub request: u64,
    /// The number of earlier attempts.
    pub attempt: u32,
}

impl Ord for TransactionId {
    fn cmp(&self, other: &Self) -> Ordering {
        // A retry precedes its earlier attempts, so that it wounds the holds that they left behind.
        let rest = |id: &Self| {
            (
                id.coordinator,
                id.term,
                id.request,
                Reverse(id.attempt),
                id.begun_ms,
            )
        };
        self.age
            .cmp(&other.age)
            .then_with(|| rest(self).cmp(&rest(other)))
    }
}

impl PartialOrd for TransactionId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Names one uninterrupted period in which a participant keeps holds for a transaction.
///
/// A participant that has lost the holds, or that gets a duplicate message after it has finished, uses a new grant.
/// Comparing grants detects both cases, so a participant needs no memory of finished transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The participant's term when the period began.
    pub term: Term,
    /// Numbers the grants of that term.
    pub number: u64,
}
