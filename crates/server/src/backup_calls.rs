//! Carries the requests of a cluster's backup over the bus.
//!
//! Must not know: what the requests mean.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use holdfast_backup::{BackupError, BackupNodes, Backups, PartReport, PartRequest};
use holdfast_cluster::calls::{CallService, Calls, Request};
use holdfast_cluster_state::NodeId;
use serde::{Deserialize, Serialize};

const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
struct BackupRequest(PartRequest);

#[derive(Debug)]
struct BusNodes(Arc<Calls>);

/// Lets this node coordinate backups, and take part in those of other nodes.
pub(crate) fn connect(backups: &Arc<Backups>, calls: &Arc<Calls>) {
    backups.join_cluster(Box::new(BusNodes(Arc::clone(calls))));
    calls.serve(backups, |backups, BackupRequest(request)| async move {
        backups.answer(request).await
    });
}

impl Request for BackupRequest {
    const SERVICE: CallService = CallService::Backup;
    type Response = Result<PartReport, BackupError>;
}

impl BackupNodes for BusNodes {
    fn ask(
        &self,
        node: NodeId,
        request: PartRequest,
    ) -> Pin<Box<dyn Future<Output = Result<PartReport, BackupError>> + Send>> {
        let call = self.0.call(node, &BackupRequest(request), TIMEOUT);
        Box::pin(async move {
            call.await
                .map_err(|error| BackupError::Transient(format!("the node {error}")))?
        })
    }
}
