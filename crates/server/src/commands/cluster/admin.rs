//! The CLUSTER subcommands that change the cluster. Each subcommand first checks the request against this node's copy
//! of the cluster state, so that it returns the same errors as Redis. The control plane makes the final decision.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::plane::{Pending, PlaneError};
use holdfast_cluster::{Cluster, failover, in_sync, slot_owner};
use holdfast_cluster_state::state::{ClusterEntry, FailoverKind, Fence, Node, Rejected, Route};
use holdfast_cluster_state::{NodeGroupId, NodeId, SLOTS, SlotSet};
use holdfast_engine::wait::WaitReason;

use super::super::{ServerError, wrong_subcommand};
use super::job::{ClusterCall, ClusterReply};

/// Timeout for flushing a former replica's data.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(30);

const NOT_A_REPLICA: &str = "You should send CLUSTER FAILOVER to a replica";

pub(super) type Outcome = Result<ClusterReply, ServerError>;

/// Proposes the entries one at a time and replies OK once all are committed.
pub(super) fn propose(ask: &ClusterCall<'_, '_>, entries: Vec<ClusterEntry>) -> ClusterReply {
    let Some(first) = entries.first() else {
        return deferred_ok();
    };
    let first = ask.cluster.plane().propose(first.clone());
    let cluster = Arc::clone(ask.cluster);
    ClusterReply::Later(Box::pin(async move {
        first.await?;
        for entry in entries.into_iter().skip(1) {
            cluster.plane().propose(entry).await?;
        }
        Ok("OK".to_owned())
    }))
}

/// Proposes the entry and returns OK once it is committed.
pub(super) async fn agree(cluster: &Cluster, entry: ClusterEntry) -> Result<String, PlaneError> {
    cluster.plane().propose(entry).await?;

    Ok("OK".to_owned())
}

/// Returns OK as a `ClusterReply::Later`, without changing the cluster state.
fn deferred_ok() -> ClusterReply {
    ClusterReply::Later(Box::pin(std::future::ready(Ok("OK".to_owned()))))
}

pub(super) fn ok_after(pending: Pending<()>) -> ClusterReply {
    ClusterReply::Later(Box::pin(async move {
        pending.await?;
        Ok("OK".to_owned())
    }))
}

pub(super) fn error(text: impl std::fmt::Display) -> ServerError {
    ServerError(format!("ERR {text}"))
}

pub(super) fn text(word: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(word)
}

impl ClusterCall<'_, '_> {
    /// Looks up a node by its ID or its name.
    pub(super) fn node(&self, name: &[u8]) -> Option<&Node> {
        self.known_node(name).ok()
    }

    pub(super) fn known_node(&self, name: &[u8]) -> Result<&Node, ServerError> {
        match self.view.state.nodes_named(&String::from_utf8_lossy(name))[..] {
            [node] => Ok(node),
            [] => Err(error(format_args!("Unknown node {}", text(name)))),
            _ => Err(error(format_args!(
                "Several nodes have the name {}. Use an ID from CLUSTER NODES",
                text(name)
            ))),
        }
    }

    pub(super) fn owns(&self, slot: u16) -> bool {
        matches!(self.view.route(slot), Route::Mine { .. })
    }

    fn has_keys(&self) -> bool {
        match self.locked {
            Some(locked) => !(0..self.server.engine.keyspace.stripe_count() as u16).all(|stripe| {
                let dbs = &locked.stripe_ref(stripe).dbs;
                dbs.iter().all(|db| db.table.is_empty())
            }),
            None => !self.server.engine.keyspace.is_empty(),
        }
    }
}

pub(super) fn slot(word: &[u8]) -> Result<u16, ServerError> {
    holdfast_resp::parse_i64(word)
        .and_then(|slot| u16::try_from(slot).ok())
        .filter(|slot| *slot < SLOTS)
        .ok_or_else(|| ServerError::new("ERR Invalid or out of range slot"))
}

/// Collects a command's slots and rejects duplicates. The parameter `taken` adds a check: `Some(true)` requires every
/// slot to have an owner, and `Some(false)` requires every slot to be unassigned.
fn named(
    ask: &ClusterCall<'_, '_>,
    slots: impl Iterator<Item = Result<u16, ServerError>>,
    taken: Option<bool>,
) -> Result<SlotSet, ServerError> {
    let all: Vec<u16> = slots.collect::<Result<_, _>>()?;
    let mut set = SlotSet::new();
    for slot in all {
        match (ask.view.state.owner(slot).is_some(), taken) {
            (true, Some(false)) => return Err(error(Rejected::SlotBusy(slot))),
            (false, Some(true)) => return Err(error(Rejected::SlotUnassigned(slot))),
            _ => {}
        }
        if set.contains(slot) {
            return Err(error(format_args!("Slot {slot} specified multiple times")));
        }
        set.insert(slot);
    }
    Ok(set)
}

fn listed(ask: &ClusterCall<'_, '_>, taken: Option<bool>) -> Result<SlotSet, ServerError> {
    named(ask, ask.args.from(2).map(slot), taken)
}

fn in_ranges(ask: &ClusterCall<'_, '_>, taken: Option<bool>) -> Result<SlotSet, ServerError> {
    let words: Vec<&[u8]> = ask.args.from(2).collect();
    if !words.len().is_multiple_of(2) {
        let name = ask.entry.spec.name;
        return Err(error(format_args!(
            "wrong number of arguments for '{name}' command"
        )));
    }
    named(ask, expand_ranges(&words)?.into_iter().map(Ok), taken)
}

/// Expands `first last` pairs into a list of slots. For example, `1 3 7 8` becomes `[1, 2, 3, 7, 8]`.
pub(super) fn expand_ranges(words: &[&[u8]]) -> Result<Vec<u16>, ServerError> {
    let mut all = Vec::new();
    for pair in words.as_chunks::<2>().0 {
        let (first, last) = (slot(pair[0])?, slot(pair[1])?);
        if first > last {
            return Err(error(format_args!(
                "start slot number {first} is greater than end slot number {last}"
            )));
        }
        // Stop early if the list has more than 16,384 entries. Such a list must contain a duplicate slot, so the caller
        // will reject it.
        if all.len() > usize::from(SLOTS) {
            break;
        }
        all.extend(first..=last);
    }
    Ok(all)
}

fn assign(ask: &ClusterCall<'_, '_>, slots: SlotSet) -> ClusterReply {
    let node = ask.view.me;
    propose(ask, vec![ClusterEntry::AssignSlots { node, slots }])
}

fn unassign(ask: &ClusterCall<'_, '_>, slots: SlotSet) -> Outcome {
    if ask.view.my_node_group().is_some() && !ask.view.is_primary() {
        return Err(error("A replica cannot take slots: send this to a master."));
    }
    let cluster = Arc::clone(ask.cluster);
    Ok(ClusterReply::Later(Box::pin(async move {
        // Bring this node's view up to date first. `redis-cli --cluster fix` sends commands to one node after another.
        // It may have just assigned the slot through another node, and this node may not have applied that change yet.
        cluster.plane().propose(ClusterEntry::Barrier).await?;
        let view = cluster.view();
        // Skip slots that this node is importing but does not own. In Holdfast, DELSLOTS applies to the whole cluster,
        // so it would take these slots away from their current owner.
        let is_elsewhere = |slot: &u16| matches!(view.route(*slot), Route::Elsewhere { importing: true, .. });
        let slots: SlotSet = slots.iter().filter(|slot| !is_elsewhere(slot)).collect();
        if !slots.is_empty() {
            cluster
                .plane()
                .propose(ClusterEntry::RemoveSlots { slots, node: None })
                .await?;
        }
        Ok("OK".to_owned())
    })))
}

/// Handles a transaction in which CLUSTER DELSLOTS is directly followed by ADDSLOTS for the same slots. The pair is
/// committed as one change, so the slots are never unassigned.
pub fn take_slots(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let slots = named(ask, ask.args.from(2).map(slot), None)?;
    let node = ask.view.me;
    Ok(propose(ask, vec![ClusterEntry::TakeSlots { node, slots }]))
}

/// CLUSTER ADDSLOTS slot...
pub fn add_slots(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let slots = listed(ask, Some(false))?;
    Ok(assign(ask, slots))
}

/// CLUSTER ADDSLOTSRANGE first last...
pub fn add_slots_range(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let slots = in_ranges(ask, Some(false))?;
    Ok(assign(ask, slots))
}

/// CLUSTER DELSLOTS slot...
pub fn delete_slots(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let slots = listed(ask, None)?;
    unassign(ask, slots)
}

/// CLUSTER DELSLOTSRANGE first last...
pub fn delete_slots_range(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let slots = in_ranges(ask, None)?;
    unassign(ask, slots)
}

/// CLUSTER FLUSHSLOTS
pub fn flush_slots(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    const NOT_EMPTY: &str = "DB must be empty to perform CLUSTER FLUSHSLOTS.";
    if ask.has_keys() {
        return Err(error(NOT_EMPTY));
    }
    let mine = ask
        .view
        .my_node_group()
        .map(|node_group| ask.view.state.slots_of(node_group.id))
        .unwrap_or_default();
    if mine.is_empty() || !ask.view.is_primary() {
        return Ok(deferred_ok());
    }
    let (cluster, node) = (Arc::clone(ask.cluster), Some(ask.view.me));
    Ok(ClusterReply::Later(Box::pin(async move {
        // Check again while nothing can write, because a new key would be lost with its slot.
        let keyspace = &cluster.engine.keyspace;
        let mut stop = slot_owner::pause_writes(&cluster, mine.clone());
        slot_owner::drain(&cluster, &mut stop).await?;
        if cluster.routing.is_unconfirmed(&cluster.view()) {
            return Err(PlaneError::TryAgain("this node does not serve its data yet"));
        }
        if holdfast_cluster::slots::total(keyspace) > 0 {
            return Err(PlaneError::Failed(NOT_EMPTY.to_owned()));
        }
        let agreed = agree(&cluster, ClusterEntry::RemoveSlots { slots: mine, node }).await;
        cluster.view_owner.applied().await;
        agreed
    })))
}

/// CLUSTER BUMPEPOCH: never bumps the epoch, because only the Raft group assigns epochs.
pub fn bump_epoch(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let epoch = ask.view.my_node_group().map_or(0, |node_group| node_group.epoch);
    ask.reply.simple(&format!("STILL {epoch}"));
    Ok(ClusterReply::Answered)
}

/// Handles `CLUSTER SET-CONFIG-EPOCH epoch`. Validates the epoch and then ignores it, because only the Raft group
/// assigns epochs.
pub fn set_config_epoch(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let epoch = ask.args.int(2)?;
    if epoch < 0 {
        return Err(error(format_args!("Invalid config epoch specified: {epoch}")));
    }
    if ask.view.state.nodes.len() > 1 {
        return Err(error(
            "The user can assign a config epoch only when the node does not know any other node.",
        ));
    }
    tracing::info!("CLUSTER SET-CONFIG-EPOCH has no effect: the cluster assigns epochs");
    ask.reply.ok();
    Ok(ClusterReply::Answered)
}

/// CLUSTER MEET ip port [bus-port]
pub fn meet(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    if ask.args.len() > 5 {
        return Err(wrong_subcommand(ask.entry, ask.args));
    }
    let number = |at: usize, what: &str| {
        let word = ask.args.get(at);
        holdfast_resp::parse_i64(word)
            .ok_or_else(|| error(format_args!("Invalid {what} port specified: {}", text(word))))
    };
    let (host, port) = (text(ask.args.get(2)), number(3, "base")?);
    let bus_port = match ask.args.opt(4) {
        None => 0,
        Some(_) => number(4, "bus")?,
    };
    let invalid = || error(format_args!("Invalid node address specified: {host}:{port}"));
    let ip: IpAddr = host.parse().map_err(|_| invalid())?;
    let port = u16::try_from(port)
        .ok()
        .filter(|port| *port > 0)
        .ok_or_else(invalid)?;
    let bus_port = u16::try_from(bus_port).map_err(|_| invalid())?;
    if bus_port == 0 && port.checked_add(10_000).is_none() {
        return Err(invalid());
    }
    Ok(ok_after(ask.cluster.plane().meet(ip, port, bus_port)))
}

/// Handles `CLUSTER FORGET node-id`. A dead primary's slots become unassigned if no replica can take them.
pub fn forget(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let name = ask.args.get(2);
    if ask.node(name).is_none() {
        let id = std::str::from_utf8(name).ok().and_then(NodeId::parse);
        let has_departed = |id| ask.cluster.has_departed(id, ask.server.engine.steady_ms());
        let former = &ask.view.state.former;
        if let Some(node) = id.filter(|id| former.awaited.contains(id)) {
            return Ok(propose(ask, vec![ClusterEntry::GiveUp { node }]));
        }
        if id.is_some_and(|id| former.given_up.contains(&id)) {
            return Ok(deferred_ok());
        }
        if id.is_some() && ask.locked.is_none() {
            // Apply the latest cluster state first, so that `has_departed` also knows about a node that has only just
            // left.
            ask.cluster.view_owner.wait_until_applied();
        }
        if id.is_some_and(has_departed) {
            // redis-cli sends FORGET to every node, but the first FORGET has already removed the node cluster-wide.
            return Ok(deferred_ok());
        }
    }
    let node = ask.known_node(name)?.id;
    if node == ask.view.me {
        return Err(error("I tried hard but I can't forget myself..."));
    }
    if ask
        .view
        .my_node_group()
        .is_some_and(|node_group| node_group.primary == node)
    {
        return Err(error("Can't forget my master!"));
    }
    let release = release_node_group(ask, node)?;
    let cluster = Arc::clone(ask.cluster);
    Ok(ClusterReply::Later(Box::pin(async move {
        for entry in release {
            agree(&cluster, entry).await?;
        }
        match agree(&cluster, ClusterEntry::NodeLeave { node }).await {
            // `UnknownNode` counts as success, because a concurrent CLUSTER FORGET may have removed the node first.
            Ok(_) | Err(PlaneError::Rejected(Rejected::UnknownNode(_), _)) => Ok("OK".to_owned()),
            Err(PlaneError::Rejected(Rejected::HasSlots(node), _)) => Err(PlaneError::Failed(format!(
                "Node {} owns slots: move them away first",
                cluster.view().state.name_of(node)
            ))),
            Err(error) => Err(error),
        }
    })))
}

/// Builds the Raft entries that must be committed before a dead primary can be removed. They pass the primary's slots
/// and imports to a replica. If there is no replica, they leave the slots unassigned and end the imports.
fn release_node_group(ask: &ClusterCall<'_, '_>, node: NodeId) -> Result<Vec<ClusterEntry>, ServerError> {
    let is_dead = |id: &NodeId| *id != ask.view.me && ask.cluster.plane().peer(*id).failed;
    let node_group = ask.view.state.node_group_of(node);
    let Some(node_group) = node_group.filter(|node_group| node_group.primary == node && is_dead(&node))
    else {
        return Ok(Vec::new());
    };
    if let Some(alive) = node_group.replicas.iter().find(|id| !is_dead(id)) {
        let [node, alive] = [node, *alive].map(|id| ask.view.state.name_of(id));
        return Err(error(format_args!(
            "Node {node} has the replica {alive}, which can take its place: send CLUSTER FAILOVER TAKEOVER to that replica first"
        )));
    }
    // All replicas are dead too. Promote one anyway, so that its data is served if it ever comes back.
    if let Some(successor) = node_group.in_sync.first().or(node_group.replicas.first()) {
        return Ok(vec![ClusterEntry::Failover {
            fence: Fence {
                node_group: node_group.id,
                epoch: node_group.epoch,
            },
            to: *successor,
            kind: FailoverKind::Forced,
            incarnation: 0,
        }]);
    }
    let mut entries = Vec::new();
    let imported: SlotSet = ask.view.state.imported_slots(node_group.id).collect();
    if !imported.is_empty() {
        tracing::warn!(
            "CLUSTER FORGET: node {} was importing {} slots. The keys that had already moved to it are gone",
            ask.view.state.name_of(node),
            imported.len()
        );
        entries.push(ClusterEntry::EndImports {
            importer: node,
            slots: imported,
        });
    }
    let slots = ask.view.state.slots_of(node_group.id);
    if slots.is_empty() {
        return Ok(entries);
    }
    tracing::warn!(
        "CLUSTER FORGET: node {} was the last one with the keys of {} slots, which are now unserved. \
         `redis-cli --cluster fix` gives them to other nodes, without keys",
        ask.view.state.name_of(node),
        slots.len()
    );
    entries.push(ClusterEntry::RemoveSlots {
        slots,
        node: Some(node),
    });
    Ok(entries)
}

/// CLUSTER REPLICATE (node-id|NO ONE)
pub fn replicate(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let mut rest = ask.args.cursor(2);
    if rest.left() == 2 && rest.accept("NO") && rest.accept("ONE") {
        return Ok(detach(ask));
    }
    if ask.args.len() > 3 {
        return Err(wrong_subcommand(ask.entry, ask.args));
    }
    let me = ask.view.me;
    let primary = ask.known_node(ask.args.get(2))?.id;
    if primary == me {
        return Err(error("Can't replicate myself"));
    }
    if !ask.view.state.is_primary(primary) {
        return Err(error("I can only replicate a master, not a replica."));
    }
    let mine = ask.view.my_node_group().map(|node_group| node_group.id);
    let has_slots = mine.is_some_and(|node_group| ask.view.state.has_slots(node_group));
    if ask.view.is_primary() && (has_slots || ask.has_keys()) {
        return Err(error(Rejected::HasSlots(me)));
    }
    let imported: SlotSet = (mine.into_iter().filter(|_| ask.view.is_primary()))
        .flat_map(|node_group| ask.view.state.imported_slots(node_group))
        .collect();
    let end_imports = (!imported.is_empty())
        .then(|| slot_owner::end_imports(ask.cluster, imported).ok_or_else(|| error(Rejected::HasSlots(me))))
        .transpose()?;
    let cluster = Arc::clone(ask.cluster);
    Ok(ok_after(Box::pin(async move {
        if let Some(ended) = end_imports {
            ended.await?;
        }
        let entry = ClusterEntry::SetReplica { node: me, primary };
        cluster.plane().propose(entry).await?;
        in_sync::notify_primary(&cluster, primary).await;
        Ok(())
    })))
}

/// Turns a replica into a primary without slots or keys.
fn detach(ask: &ClusterCall<'_, '_>) -> ClusterReply {
    if ask.view.is_primary() {
        return deferred_ok();
    }
    let (node, node_group) = (ask.view.me, NodeGroupId::from_bytes(rand::random()));
    let cluster = Arc::clone(ask.cluster);
    ClusterReply::Later(Box::pin(async move {
        let reply = agree(&cluster, ClusterEntry::Detach { node, node_group }).await?;
        wait_for_pending_flush(&cluster).await?;
        Ok(reply)
    }))
}

/// CLUSTER FAILOVER [FORCE|TAKEOVER]
pub fn failover(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    if ask.args.len() > 3 {
        return Err(wrong_subcommand(ask.entry, ask.args));
    }
    let kind = match ask.args.opt(2).map(<[u8]>::to_ascii_lowercase) {
        None => FailoverKind::Manual,
        Some(word) if &word[..] == b"force" => FailoverKind::Forced,
        Some(word) if &word[..] == b"takeover" => return Ok(takeover(ask)),
        Some(_) => return Err(ServerError::new("ERR syntax error")),
    };
    let Some(node_group) = ask
        .view
        .my_node_group()
        .filter(|node_group| node_group.primary != ask.view.me)
    else {
        return Err(error(NOT_A_REPLICA));
    };
    if kind == FailoverKind::Manual && ask.cluster.plane().peer(node_group.primary).failed {
        return Err(error(
            "Master is down or failed, please use CLUSTER FAILOVER FORCE",
        ));
    }
    if kind == FailoverKind::Manual && !ask.server.replication.follower.is_up() {
        return Err(error(
            "This replica is not synchronized with its master yet, please try again. FORCE would lose the writes that it has not received",
        ));
    }
    let fence = Fence {
        node_group: node_group.id,
        epoch: node_group.epoch,
    };
    if kind == FailoverKind::Manual {
        return Ok(ok_after(failover::take_over(ask.cluster, fence)));
    }
    let (to, incarnation) = (ask.view.me, 0);
    Ok(propose(
        ask,
        vec![ClusterEntry::Failover {
            fence,
            to,
            kind,
            incarnation,
        }],
    ))
}

/// Handles CLUSTER FAILOVER TAKEOVER. If the majority is lost, it first recovers the cluster, and a primary may ask for
/// that too. It then promotes this node like FORCE.
fn takeover(ask: &ClusterCall<'_, '_>) -> ClusterReply {
    let (cluster, before) = (Arc::clone(ask.cluster), Arc::clone(&ask.view));
    ClusterReply::Later(Box::pin(async move {
        let recovered = cluster.plane().recover().await;
        // A recovery may include the barrier in its snapshot, which leaves the barrier's outcome unknown.
        if cluster.view().state.era == before.state.era {
            recovered?;
            if before.is_primary() {
                return Err(PlaneError::Failed(NOT_A_REPLICA.to_owned()));
            }
        }
        loop {
            let view = cluster.view();
            let Some(node_group) = view.my_node_group().filter(|_| !view.is_primary()) else {
                return Ok("OK".to_owned());
            };
            let entry = ClusterEntry::Failover {
                fence: node_group.fence(),
                to: view.me,
                kind: FailoverKind::Forced,
                incarnation: 0,
            };
            match agree(&cluster, entry).await {
                // The new leader has replaced the lost primary at the same moment, perhaps with this node.
                Err(PlaneError::Rejected(Rejected::StaleEpoch { .. }, _)) => {}
                result => return result,
            }
        }
    }))
}

/// CLUSTER RESET [HARD|SOFT]
pub fn reset(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    if ask.args.len() > 3 {
        return Err(wrong_subcommand(ask.entry, ask.args));
    }
    let hard = match ask.args.opt(2).map(<[u8]>::to_ascii_lowercase) {
        None => false,
        Some(word) if &word[..] == b"soft" => false,
        Some(word) if &word[..] == b"hard" => true,
        Some(_) => return Err(ServerError::new("ERR syntax error")),
    };
    // A primary that has keys must refuse CLUSTER RESET. However, the keys may be about to be deleted, so wait for that
    // first. This happens when redis-cli removes a replica from the cluster and resets it immediately.
    let has_keys = ask.view.is_primary() && ask.has_keys();
    let cluster = Arc::clone(ask.cluster);
    Ok(ClusterReply::Later(Box::pin(async move {
        if has_keys {
            wait_for_pending_flush(&cluster).await?;
            if !cluster.engine.keyspace.is_empty() {
                return Err(PlaneError::Failed(
                    "CLUSTER RESET can't be called with master nodes containing keys".into(),
                ));
            }
        }

        cluster.stop_converting(&cluster.engine.config);
        cluster.plane().reset(hard).await?;

        // Resetting a replica also flushes its data.
        wait_for_pending_flush(&cluster).await?;
        Ok("OK".to_owned())
    })))
}

/// Waits until this node has finished any pending deletion of its data. A replica deletes its data after it is detached
/// from its primary.
async fn wait_for_pending_flush(cluster: &Arc<Cluster>) -> Result<(), PlaneError> {
    cluster.view_owner.applied().await;
    let changes = cluster.engine.waits.notifier(WaitReason::Cluster);
    let flushed = changes.until(|| (!cluster.is_flush_pending()).then_some(()));
    let late = |_| PlaneError::Failed("the node has left its node group, but still has its data".into());
    tokio::time::timeout(FLUSH_TIMEOUT, flushed).await.map_err(late)
}

/// Handles CLUSTER SAVECONFIG. Every change is on disk before it takes effect, so this only reports a failing disk.
pub fn save_config(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    if ask.cluster.plane().group().is_log_failing {
        return Err(error(
            "error saving the cluster node config: see the server's log",
        ));
    }
    ask.reply.ok();
    Ok(ClusterReply::Answered)
}
