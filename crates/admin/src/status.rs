//! `GET /api/status`: whether clients are being served.
//!
//! Must not know: how the problems are found.

use serde::{Deserialize, Serialize};

/// How well a node, or the whole cluster, serves its clients. Later variants are worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServiceState {
    /// Nothing is wrong.
    Serving,
    /// Clients are served, but a node or a replication link is down, or a slot is importing or migrating.
    Degraded,
    /// Reads are served, but writes fail or wait.
    NoWrites,
    /// Some keys are not served.
    PartlyDown,
    /// No key is served.
    Down,
}

/// One reason why the state is not [`ServiceState::Serving`].
#[derive(Debug, Serialize, Deserialize)]
pub struct ServiceProblem {
    /// The id of the cluster node that has the problem, if there is one.
    pub node: Option<String>,
    /// The effect on the clients of that node.
    pub state: ServiceState,
    /// A sentence, or the error that clients get.
    pub reason: String,
}

/// The body of the response.
#[derive(Debug, Serialize)]
pub struct ServiceReport {
    state: ServiceState,
    /// The worst problem comes first.
    pub(crate) problems: Vec<ServiceProblem>,
}

impl ServiceReport {
    /// Sums up `problems`. The keys are divided among `owners` nodes, each of which has at most one problem.
    pub fn new(owners: usize, mut problems: Vec<ServiceProblem>) -> Self {
        problems.sort_by_key(|problem| std::cmp::Reverse(problem.state));
        let down = problems
            .iter()
            .filter(|problem| problem.state == ServiceState::Down);
        let state = if down.count() == owners {
            ServiceState::Down
        } else {
            let worst = problems
                .first()
                .map_or(ServiceState::Serving, |problem| problem.state);
            worst.min(ServiceState::PartlyDown)
        };
        Self { state, problems }
    }
}
