//! Decides which peers may use the cluster bus ([ADR 0053](../../../docs/internals/adr/0053-bus-access.md)).
//!
//! If `cluster-bus-secret` is set, it is the only key. Otherwise a new node joins with a password, and members recognize
//! each other by the *member key*, a random value in the cluster state. Passwords can therefore change in any order.
//!
//! Must not know: how a peer proves that it has a key.

use std::net::IpAddr;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use holdfast_cluster_consensus::runtime::BusAccess;
use holdfast_cluster_state::ClusterId;
use holdfast_cluster_state::state::{ClusterEntry, MEMBER_KEY, View};
use holdfast_engine::Engine;
use holdfast_engine::acl::PasswordHash;
use tokio::task::JoinHandle;

use crate::Cluster;

/// The access rules of the bus. They follow the current configuration and users.
pub(crate) struct BusRules(Weak<Cluster>);

impl BusRules {
    /// Creates the rules. Logs a warning if they admit any host, or no new node.
    pub(crate) fn new(cluster: &Arc<Cluster>) -> Self {
        let engine = &cluster.engine;
        let is_protected = engine.config.tls_cluster() || has_secret(engine);
        if !is_protected && !requires_key(engine) {
            tracing::warn!(
                "The cluster bus accepts unauthenticated peers: set requirepass, cluster-bus-secret or tls-cluster"
            );
        } else if !is_protected && !has_password(engine) {
            tracing::warn!(
                "No new node can join through the cluster bus, because no administrator has a password: set masterauth \
                 or cluster-bus-secret on all nodes"
            );
        }
        Self(Arc::downgrade(cluster))
    }
}

impl BusAccess for BusRules {
    fn keys(&self) -> Vec<Vec<u8>> {
        let Some(cluster) = self.0.upgrade() else {
            return Vec::new();
        };
        let engine = &cluster.engine;
        if has_secret(engine) {
            return vec![engine.config.cluster_bus_secret().to_vec()];
        }
        let member_key = member_key(&cluster.plane().view().get()).map(Vec::from);
        // Without the rights lease, the cluster may have removed a password that only its state has given this node.
        let is_current = engine.acl.lease.is_valid(engine.steady_ms());
        let is_trusted = |hash: &PasswordHash| is_current || engine.acl.configured.has_password(hash);
        let administrators = engine
            .acl
            .administrator_passwords()
            .into_iter()
            .filter(is_trusted);
        let passwords = masterauth(engine).into_iter().chain(administrators);
        let passwords = passwords.map(|hash| hash.hex().into_bytes());
        member_key.into_iter().chain(passwords).collect()
    }

    fn admit_without_key(&self, ip: IpAddr) -> Result<(), &'static str> {
        let cluster = self.0.upgrade().ok_or("connected during the shutdown")?;
        let (engine, config) = (&cluster.engine, &cluster.engine.config);
        if has_secret(engine) {
            Err("does not know the secret of this bus (cluster-bus-secret)")
        } else if requires_key(engine) {
            Err(
                "knows no password of this node. Give both nodes the same requirepass, masterauth or administrator",
            )
        } else if config.protected_mode() && !config.tls_cluster() && !ip.is_loopback() {
            Err(
                "is on another host, and this node is in protected mode. Set requirepass on all nodes, or protected-mode no",
            )
        } else {
            Ok(())
        }
    }

    fn cluster(&self) -> Option<ClusterId> {
        Some(self.0.upgrade()?.view().state.cluster)
    }

    fn source(&self) -> Option<IpAddr> {
        self.0.upgrade()?.engine.config.bind_source_addr().parse().ok()
    }
}

fn has_secret(engine: &Engine) -> bool {
    !engine.config.cluster_bus_secret().is_empty()
}

/// Returns `true` if the passwords and users of this node close the bus.
fn requires_key(engine: &Engine) -> bool {
    if engine.acl.is_open_to_administer() {
        return !engine.config.masterauth().is_empty();
    }
    // If certificates replace all passwords, the certificate of the peer is sufficient.
    !engine.config.tls_cluster() || has_password(engine)
}

/// Returns `true` if some password admits a node. An application's password does not, because a member of the cluster can
/// create users.
fn has_password(engine: &Engine) -> bool {
    masterauth(engine).is_some() || !engine.acl.administrator_passwords().is_empty()
}

fn masterauth(engine: &Engine) -> Option<PasswordHash> {
    let masterauth = engine.config.masterauth();
    (!masterauth.is_empty()).then(|| PasswordHash::of(&masterauth))
}

fn member_key(view: &View) -> Option<Bytes> {
    view.state.settings.get(MEMBER_KEY).cloned()
}

/// Creates the member key when a cluster forms, and replaces it when a node has left.
pub(crate) struct MemberKey {
    seen: Arc<View>,
    /// The last key that a removed node may know.
    exposed: Option<Bytes>,
    proposal: Option<JoinHandle<()>>,
}

impl MemberKey {
    pub(crate) fn new(cluster: &Cluster) -> Self {
        Self {
            seen: cluster.view(),
            exposed: None,
            proposal: None,
        }
    }

    /// Proposes a new key if one is needed and this node is the Raft leader.
    pub(crate) fn reconcile(&mut self, cluster: &Cluster) {
        let view = cluster.plane().view().get();
        let before = std::mem::replace(&mut self.seen, Arc::clone(&view));
        let has_left = |node| !view.state.nodes.contains_key(node);
        if !Arc::ptr_eq(&before, &view) && before.state.nodes.keys().any(has_left) {
            self.exposed = member_key(&before);
        }
        let key = member_key(&view);
        if (key.is_some() && key != self.exposed)
            || view.state.nodes.len() < 2
            || has_secret(&cluster.engine)
            || self.proposal.as_ref().is_some_and(|task| !task.is_finished())
            || cluster.plane().group().leader != Some(view.me)
        {
            return;
        }
        let entry = ClusterEntry::setting(MEMBER_KEY, rand::random::<[u8; 32]>().to_vec());
        let proposed = cluster.plane().propose(entry);
        // A failed proposal is repeated by a later call.
        self.proposal = Some(holdfast_base_threads::control::spawn(async move {
            drop(proposed.await)
        }));
    }
}
