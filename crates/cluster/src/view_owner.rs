//! The `cluster-view` thread, the only one that applies cluster views to this node. It works in rounds, and each round
//! applies the newest view. Other threads request a round, and may wait for its end.
//!
//! A caller waits for a round and not for a Raft index, because the view also changes without a new entry, and CLUSTER
//! RESET restarts the index. This is a thread and not a task, because applying a view locks the stripes.
//!
//! Must not know: what applying a view means, why the view changed.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::task::Wake;
use std::time::Duration;

use holdfast_cluster_state::state::View;
use tokio::sync::oneshot;

use crate::{Cluster, react};

/// A request for a round. The thread drops it at the end of the round, which wakes the waiting caller.
type RoundRequest = Box<dyn Send>;

/// The right to apply views.
#[derive(Debug)]
pub struct ViewOwner {
    handle: ViewHandle,
    requests: Receiver<RoundRequest>,
    /// The view that was applied last.
    applied: Option<Arc<View>>,
}

/// Requests rounds from the [`ViewOwner`]. After the owner has stopped at shutdown, no function waits.
#[derive(Clone, Debug)]
pub struct ViewHandle(Sender<RoundRequest>);

impl Default for ViewOwner {
    fn default() -> Self {
        let (sender, requests) = mpsc::channel();
        Self {
            handle: ViewHandle(sender),
            requests,
            applied: None,
        }
    }
}

impl ViewOwner {
    /// Returns a handle for requests to this owner.
    pub fn handle(&self) -> ViewHandle {
        self.handle.clone()
    }

    /// Starts the thread. It calls `between_rounds` before each round. That callback returns the longest time to wait
    /// for a request.
    ///
    /// # Errors
    /// Returns an error if the OS cannot create a thread.
    pub fn spawn(
        self,
        cluster: &Arc<Cluster>,
        mut between_rounds: impl FnMut(&Arc<Cluster>) -> Duration + Send + 'static,
    ) -> io::Result<()> {
        let (requests, mut applied) = (self.requests, self.applied);
        let cluster = Arc::downgrade(cluster);
        let running = move || cluster.upgrade().filter(|it| !it.engine.shutdown.is_cancelled());
        let run = move || {
            while let Some(timeout) = running().map(|cluster| between_rounds(&cluster)) {
                // Take the requests before reading the view, so that each caller gets the view that it has seen.
                let first = requests.recv_timeout(timeout).ok();
                let round: Vec<_> = first.into_iter().chain(requests.try_iter()).collect();
                if let Some(cluster) = running() {
                    react::apply(&cluster, &mut applied);
                }
                drop(round);
            }
        };
        holdfast_base_threads::spawn("cluster-view", run).map(drop)
    }

    /// Applies the first view on the calling thread.
    pub(crate) fn apply_first(&mut self, cluster: &Arc<Cluster>) {
        react::apply(cluster, &mut self.applied);
    }
}

impl Wake for ViewHandle {
    fn wake(self: Arc<Self>) {
        self.request(());
    }
}

impl ViewHandle {
    /// Requests a round without waiting for it.
    pub(crate) fn wake(&self) {
        self.request(());
    }

    /// Completes when the current view, or a newer one, is in effect on this node.
    pub async fn applied(&self) {
        let (request, round) = oneshot::channel::<()>();
        self.request(request);
        let _always_closed = round.await;
    }

    /// Blocks until the current view, or a newer one, is in effect on this node. The caller must hold no locks.
    pub fn wait_until_applied(&self) {
        let (request, round) = mpsc::channel::<()>();
        self.request(request);
        let _always_closed = round.recv();
    }

    fn request(&self, request: impl Send + 'static) {
        let _stopped_at_shutdown = self.0.send(Box::new(request));
    }
}
