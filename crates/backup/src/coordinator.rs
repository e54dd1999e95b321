//! Coordinates a backup. Asks each primary to write a file, checks that every slot is in exactly one file, and writes
//! the manifest. Outside a cluster, this server is the only participant.

use std::time::Duration;

use futures_util::future::join_all;
use holdfast_base_threads::control::block_on;
use holdfast_cluster_state::{NodeId, SlotSet};
use holdfast_engine::Engine;

use crate::catalog::{self, BackupFile, BackupManifest};
use crate::error::{BackupError, Result, failed, transient};
use crate::joint_cut::Stage;
use crate::lineage::{Origin, OwnHistory};
use crate::part::{BackupNodes, PartReport, PartRequest, PartRunner};
use crate::progress::{BackupCounts, JobControl};
use crate::store::BackupStore;

/// Interval between requests for the progress of the participants.
const PROGRESS_REQUEST_INTERVAL: Duration = Duration::from_millis(50);
/// The delay before each retry, in ms. The total is long enough for a failover with the default settings to finish.
const RETRY_PAUSES_MS: [u64; 5] = [500, 1000, 2000, 4000, 7500];
pub struct BackupCoordinator<'a> {
    pub local: &'a PartRunner,
    /// `None` outside a cluster.
    pub nodes: Option<&'a dyn BackupNodes>,
    pub store: &'a dyn BackupStore,
    pub control: &'a JobControl,
    pub name: &'a str,
    /// The start of the backup, in Unix seconds.
    pub time: i64,
    pub ends_gap: bool,
    pub history: &'a OwnHistory,
}

struct BackupParticipant {
    /// The node and its name. `None` if the participant is this node.
    node: Option<(NodeId, String)>,
    file: String,
    report: PartReport,
}

impl BackupCoordinator<'_> {
    pub fn run(&self) -> Result<BackupManifest> {
        for pause_ms in RETRY_PAUSES_MS {
            let outcome = self.attempt();
            let Err(BackupError::Transient(error)) = outcome else {
                return outcome;
            };
            tracing::warn!(error, "The backup will start again");
            self.control.sleep(Duration::from_millis(pause_ms))?;
        }
        self.attempt()
    }

    fn attempt(&self) -> Result<BackupManifest> {
        let mut nodes = participants(&self.local.replication.engine)?;
        let origin = self.history.observe(&self.local.replication);
        let outcome = self
            .collect(&mut nodes)
            .and_then(|files| self.commit(files, origin));
        if outcome.is_err() {
            let _best_effort = self.ask_all(&mut nodes, |file| PartRequest::Abort { file });
            if let Err(error) = catalog::delete(self.store, self.name) {
                tracing::warn!(%error, "Failed to delete the files of an incomplete backup");
            }
        }
        outcome
    }

    fn collect(&self, nodes: &mut [BackupParticipant]) -> Result<Vec<BackupFile>> {
        // Without a standalone port, no request spans shards, so writes need not pause.
        let routing = self.local.replication.engine.routing.get();
        let is_alone =
            nodes.len() == 1 || routing.is_none_or(|routing| !routing.view().state.has_standalone_port());
        self.ask_all(nodes, |file| PartRequest::Start {
            backup: self.name.to_owned(),
            file,
            is_alone,
        })?;
        for stage in [Stage::Ready, Stage::Drained, Stage::Paused, Stage::Cut]
            .into_iter()
            .filter(|_| !is_alone)
        {
            self.advance(nodes, stage)?;
        }
        loop {
            self.control.sleep(PROGRESS_REQUEST_INTERVAL)?;
            self.ask_all(nodes, |file| PartRequest::Poll { file })?;
            let counts = nodes.iter().map(|node| node.report.counts);
            *self.control.counts.lock() = counts.fold(BackupCounts::default(), BackupCounts::plus);
            if let Some(files) = nodes.iter().map(|node| node.report.file.clone()).collect() {
                return Ok(files);
            }
        }
    }

    /// Lets all nodes go on to `stage`, and waits until they have reached it.
    fn advance(&self, nodes: &mut [BackupParticipant], stage: Stage) -> Result<()> {
        while nodes.iter().any(|node| node.report.stage < stage) {
            self.control.check()?;
            // Ask those that are ready too, so that a node that has given up is noticed.
            self.ask_all(nodes, |file| PartRequest::Advance { file, stage })?;
        }
        Ok(())
    }

    fn commit(&self, files: Vec<BackupFile>, origin: Origin) -> Result<BackupManifest> {
        let mut manifest = BackupManifest::new(self.name, self.time, files)
            .map_err(|error| transient(error).about("slots moved during the backup"))?;
        manifest
            .check_sizes(self.store)
            .map_err(|error| failed(format!("{error}; all nodes must share one backup-destination")))?;
        self.control.check()?;
        manifest.ends_gap = self.ends_gap;
        manifest.origin = Some(origin);
        manifest.write(self.store)?;
        Ok(manifest)
    }

    /// Sends a request about its file to each node that has not finished it, and keeps their reports.
    fn ask_all(
        &self,
        nodes: &mut [BackupParticipant],
        request: impl Fn(String) -> PartRequest,
    ) -> Result<()> {
        let ask = async |participant: &mut BackupParticipant| {
            let request = request(participant.file.clone());
            participant.report = match (&participant.node, self.nodes) {
                (Some((node, node_name)), Some(nodes)) => nodes
                    .ask(*node, request)
                    .await
                    .map_err(|error| error.about(node_name))?,
                (Some(_), None) => return Err(transient("this node is starting")),
                (None, _) => self.local.handle(&request).await?,
            };
            Ok(())
        };
        let unfinished = nodes.iter_mut().filter(|node| node.report.file.is_none());
        block_on(join_all(unfinished.map(ask))).into_iter().collect()
    }
}

/// Returns the primaries that have slots.
fn participants(engine: &Engine) -> Result<Vec<BackupParticipant>> {
    let participant = |node| BackupParticipant {
        node,
        file: catalog::new_file_name(),
        report: PartReport::default(),
    };
    let Some(routing) = engine.routing.get() else {
        return Ok(vec![participant(None)]);
    };
    let view = routing.view();
    let state = &view.state;
    if let Some(slot) = SlotSet::all().iter().find(|slot| state.owner(*slot).is_none()) {
        return Err(transient(format!("slot {slot} is not assigned to a node")));
    }
    let nodes = state.nodes.values();
    let primaries = nodes.filter(|node| state.is_primary(node.id) && state.has_slots(node.node_group));
    Ok(primaries
        .map(|node| participant((node.id != view.me).then(|| (node.id, node.name()))))
        .collect())
}
