//! The requests and responses that nodes exchange for search. Their bodies are queries and results, which `holdfast_search`
//! encodes.
//!
//! Must not know: the content of a body.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::calls::{CallService, Request};

/// The header of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum NodeRequest {
    /// The node responds once the cluster state up to this Raft log index is in effect there.
    CatchUp { index: u64 },
    /// The node waits until it has installed the definitions up to the Raft log index `definitions`, and then runs the
    /// query in the body. `holds_moves` is true if the sender has blocked MIGRATE with `HoldMoves`.
    Query { definitions: u64, holds_moves: bool },
    /// The node delays new MIGRATE commands, and responds once the running ones have finished. The number is the ID to
    /// pass to `ReleaseMoves`.
    HoldMoves(u64),
    /// Ends the `HoldMoves` with this ID. The response is `Done` only if no MIGRATE has started in the meantime.
    ReleaseMoves(u64),
    /// The node waits for `definitions`, and then runs the task in the body, whatever its role. The response is `Done`.
    Inspect { definitions: u64 },
}

/// The header of a response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum NodeResponse {
    Done,
    /// The body is the result of a query.
    Answered(SlotCoverage),
    /// The node cannot answer now. The text completes the sentence "The node ...".
    Retry(String),
    /// The query has failed with this error reply.
    Failed(String),
}

/// Describes which keys a node's answer includes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SlotCoverage {
    /// The slots that the node owns, as inclusive ranges.
    pub owned: Vec<(u16, u16)>,
    /// True if the answer also includes slots that the node is importing key by key.
    pub imports: bool,
    /// The numbers of the node groups to which the node is sending slots key by key.
    pub targets: Vec<u16>,
    /// The number of slots that have an owner in the node's view.
    pub assigned: usize,
    /// The time since a MIGRATE last ran on the node, or `None` if none has run.
    pub since_last_move: Option<Duration>,
}

impl Request for NodeRequest {
    const SERVICE: CallService = CallService::Search;
    type Response = NodeResponse;
}
