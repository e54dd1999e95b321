//! What holds on all nodes besides slots and roles: users, libraries of functions, some directives. A change that a client
//! asks for here is agreed on first ([`crate::commands`]' `agreed`); this is the other half, which makes a node what the
//! state says, whoever asked, and however long the node was away. docs/adr/0021-cluster-wide.md has the reasons.
//!
//! ```text
//! users      accounts, their connections      functions   the set of libraries      settings   directives
//! ```
//!
//! Must not know: how nodes agree, replies.

pub mod functions;
pub mod settings;
mod sync;
mod users;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

pub use sync::{adopt, announce, to_view};

/// What a node remembers of cluster-wide things.
#[derive(Debug, Default)]
pub struct Wide {
    /// Held by the client of this node whose change is being agreed on: the next one sees what it did.
    pub turn: tokio::sync::Mutex<()>,
    /// That client's id, 0 for none, and whether its own change ends its connection: its reply leaves first.
    asker: AtomicU64,
    ends_asker: AtomicBool,
    /// What was made of the libraries.
    functions: functions::Memory,
}

impl Wide {
    /// A client has its turn.
    pub fn begin(&self, client: u64) {
        self.ends_asker.store(false, Ordering::Release);
        self.asker.store(client, Ordering::Release);
    }

    /// Its turn is over. True: its connection is to end.
    pub fn end(&self) -> bool {
        self.asker.store(0, Ordering::Release);
        self.ends_asker.load(Ordering::Acquire)
    }

    /// The libraries.
    pub fn functions(&self) -> &functions::Memory {
        &self.functions
    }
}
