//! Search in a cluster: all nodes have the same index definitions, and any node can answer a query over the keys of the
//! whole cluster (ADR 0045).
//!
//! ```text
//! definitions  commits and installs definitions       ask       sends a query to the primaries, and retries it
//! messages     what nodes send each other             answer    runs this node's part of a query
//! moves        keeps MIGRATE and queries apart        coverage  checks that the answers count each key once
//! cache        values that depend only on the view
//! ```
//!
//! Must not know: the content of queries, results and definitions.

mod answer;
mod ask;
mod cache;
mod coverage;
mod definitions;
mod messages;
mod moves;

use std::sync::Arc;

use holdfast_base_notify::Notifier;
use holdfast_cluster_state::SLOTS;
use holdfast_engine::Engine;
use holdfast_engine::client::Client;
use holdfast_engine::routing::SlotRouting;
use holdfast_search::{
    AskTerms, CatalogEdit, ChangeOutcome, ClusterFuture, ExcludedSlots, NodeResults, SearchCluster,
    SearchService,
};
use tokio::sync::Semaphore;

use cache::ViewCache;
use coverage::KeyHolders;
use definitions::InstalledDefinitions;
use messages::SlotCoverage;
pub use moves::{KeyMove, KeyMoves};

use crate::calls::Calls;
use crate::plane::ClusterControl;
use crate::{Cluster, ViewHandle};

/// Maximum number of concurrent queries that this node coordinates.
const MAX_ASKING_QUERIES: usize = 1024;
/// Number of query threads per worker thread. They run this node's part of each query. There are several per worker so
/// that one slow query does not delay all the others.
const QUERY_THREADS_PER_WORKER: usize = 4;

/// Connects this node's search indexes to the other nodes.
#[derive(Debug)]
pub(crate) struct SearchNode {
    engine: Arc<Engine>,
    routing: Arc<SlotRouting>,
    plane: Arc<dyn ClusterControl>,
    view_changed: Arc<Notifier>,
    view_owner: ViewHandle,
    search: Arc<SearchService>,
    calls: Arc<Calls>,
    moves: Arc<KeyMoves>,
    installed: InstalledDefinitions,
    /// Serializes this node's changes to the definitions, so that they do not conflict with each other.
    defining: tokio::sync::Mutex<()>,
    holders: ViewCache<Arc<KeyHolders>>,
    /// The slots that this node excludes from its answers, and its coverage report. Index 1 is for queries that have
    /// blocked MIGRATE, and index 0 is for all other queries.
    own_slots: [ViewCache<(ExcludedSlots, SlotCoverage)>; 2],
    asking: Semaphore,
    query_threads: Arc<Semaphore>,
}

impl SearchNode {
    /// Creates the `SearchNode`, and registers it with the search service, which keeps only a weak reference to it.
    pub(crate) fn start(search: &Arc<SearchService>, cluster: &Cluster) -> Arc<Self> {
        let threads = search.engine.rows.io_threads * QUERY_THREADS_PER_WORKER;
        let node = Arc::new(Self {
            engine: Arc::clone(&search.engine),
            routing: Arc::clone(&cluster.routing),
            plane: Arc::clone(&cluster.plane),
            view_changed: Arc::clone(&cluster.view_changed),
            view_owner: cluster.view_owner.clone(),
            search: Arc::clone(search),
            calls: Arc::clone(&cluster.calls),
            moves: Arc::clone(&cluster.key_moves),
            installed: InstalledDefinitions::default(),
            defining: tokio::sync::Mutex::default(),
            holders: ViewCache::new(),
            own_slots: [ViewCache::new(), ViewCache::new()],
            asking: Semaphore::new(MAX_ASKING_QUERIES),
            query_threads: Arc::new(Semaphore::new(threads)),
        });
        search.join_cluster(Arc::<Self>::downgrade(&node));
        node.install(&cluster.view());
        cluster.calls.serve_with_body(&node, Self::answer);
        node
    }

    /// Returns `true` while queries on this node would wait or fail because an index is being rebuilt.
    pub(crate) fn is_indexing(&self) -> bool {
        let catalog = self.search.catalog();
        catalog.indexes().any(|index| index.is_rebuilding())
    }
}

impl SearchCluster for SearchNode {
    fn define(self: Arc<Self>, edit: CatalogEdit) -> ClusterFuture<ChangeOutcome> {
        Box::pin(async move { self.commit(&edit).await })
    }

    fn ask_primaries(
        self: Arc<Self>,
        request: Vec<u8>,
        terms: AskTerms,
        client: Option<Arc<Client>>,
    ) -> ClusterFuture<NodeResults> {
        Box::pin(async move { self.ask(request, terms, client).await })
    }

    fn ask_replicas(self: Arc<Self>, request: Vec<u8>, terms: AskTerms) -> ClusterFuture<NodeResults> {
        Box::pin(async move { self.inspect_replicas(&request, terms).await })
    }

    fn has_definitions(&self) -> bool {
        self.routing.view().state.definitions_index > 0
    }

    fn may_lack_definitions(&self) -> bool {
        self.plane.is_behind() || self.installed.version() != self.routing.view().state.definitions_index
    }

    fn foreign_slots(&self) -> holdfast_search::ExcludedSlots {
        let view = self.routing.view();
        (0..SLOTS)
            .filter(|&slot| !view.group_owns(slot) && !crate::react::is_importing(&view, slot))
            .collect()
    }

    fn serves_all_keys(&self) -> bool {
        let view = self.routing.view();
        view.state.open_slots.is_empty()
            && (0..SLOTS).all(|slot| view.may_serve(slot))
            && self.plane.is_lease_valid()
    }
}
