//! CLUSTER subcommands for atomic slot migration: Valkey's MIGRATESLOTS, GETSLOTMIGRATIONS and CANCELSLOTMIGRATIONS
//! (<https://valkey.io/topics/atomic-slot-migration>), Redis's MIGRATION
//! (<https://redis.io/commands/cluster-migration>), and the node-to-node SYNCSLOTS.
//!
//! Must not know: how slots are transferred.

mod report;
mod sync;

pub(super) use sync::CLUSTER_SYNCSLOTS;

use std::sync::Arc;

use holdfast_cluster::migration::{CANCELLED_BY_OPERATOR, is_incoming, is_outgoing};
use holdfast_cluster::plane::PlaneError;
use holdfast_cluster_state::state::{ClusterEntry, Migration, MigrationPhase, NodeGroup};
use holdfast_cluster_state::{MigrationId, SlotSet};
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, CommandGroup, DatabaseArgs, Spec};
use holdfast_resp::parse_i64;
use rand::RngExt;

use super::super::ServerError;
use super::job::{ClusterCall, ClusterCommand, ClusterReply, changes, reads};
use crate::server::Server;
use report::{get_slot_migrations, status};

type Outcome = Result<ClusterReply, ServerError>;

/// The commands declared in this module.
pub const COMMANDS: &[&ClusterCommand] = &[
    &CLUSTER_CANCELSLOTMIGRATIONS,
    &CLUSTER_GETSLOTMIGRATIONS,
    &CLUSTER_MIGRATESLOTS,
    &CLUSTER_MIGRATION,
];

const CLUSTER_CANCELSLOTMIGRATIONS: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|cancelslotmigrations",
        arity: 2,
        flags: flags!(Flags: ADMIN, STALE, NO_ASYNC_LOADING),
        databases: DatabaseArgs::All,
        group: CommandGroup::Cluster,
        since: "9.0.0",
        summary: "Cancels this node's outgoing slot migrations.",
        complexity: "O(N), N: migrations cancelled",
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: changes(cancel_slot_migrations),
};

const CLUSTER_GETSLOTMIGRATIONS: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|getslotmigrations",
        arity: 2,
        flags: flags!(Flags: ADMIN, STALE, NO_ASYNC_LOADING),
        group: CommandGroup::Cluster,
        since: "9.0.0",
        summary: "Reports the status of this node's slot migrations.",
        complexity: "O(N), N: migrations",
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: reads(get_slot_migrations),
};

const CLUSTER_MIGRATESLOTS: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|migrateslots",
        arity: -4,
        flags: flags!(Flags: ADMIN, STALE, NO_ASYNC_LOADING),
        databases: DatabaseArgs::All,
        group: CommandGroup::Cluster,
        since: "9.0.0",
        summary: "Starts migrating hash slots and their keys to other nodes.",
        complexity: "O(N), N: slots",
        args: &[Arg::block(
            "migration",
            &[
                Arg::block(
                    "slotsrange",
                    &[Arg::integer("start-slot"), Arg::integer("end-slot")],
                )
                .token("SLOTSRANGE")
                .multi(),
                Arg::string("node-id").token("NODE"),
            ],
        )
        .multi()],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: changes(migrate_slots),
};

const CLUSTER_MIGRATION: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|migration",
        arity: -4,
        flags: flags!(Flags: ADMIN, STALE, NO_ASYNC_LOADING),
        databases: DatabaseArgs::All,
        group: CommandGroup::Cluster,
        since: "8.4.0",
        summary: "Starts, cancels or reports on a migration of hash slots to this node.",
        complexity: "O(N), N: slots",
        args: &[Arg::one_of(
            "subcommand",
            &[
                Arg::block("import", &[Arg::integer("start-slot"), Arg::integer("end-slot")])
                    .token("IMPORT")
                    .multi(),
                Arg::one_of(
                    "cancel",
                    &[Arg::string("task-id").token("ID"), Arg::word("all", "ALL")],
                )
                .token("CANCEL"),
                Arg::one_of(
                    "status",
                    &[Arg::string("task-id").token("ID"), Arg::word("all", "ALL")],
                )
                .token("STATUS"),
            ],
        )],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: changes(migration),
};

fn error(text: impl std::fmt::Display) -> ServerError {
    ServerError(format!("ERR {text}"))
}

fn number(word: &[u8]) -> Result<u16, ServerError> {
    let slot = parse_i64(word).and_then(|slot| u16::try_from(slot).ok());
    slot.filter(|slot| *slot < holdfast_cluster_state::SLOTS)
        .ok_or_else(|| ServerError::new("ERR Invalid or out of range slot"))
}

/// Adds a slot range to the set, rejecting overlaps.
fn add_range(slots: &mut SlotSet, first: &[u8], last: &[u8]) -> Result<(), ServerError> {
    let (first, last) = (number(first)?, number(last)?);
    if first > last {
        return Err(error(format_args!(
            "start slot number {first} is greater than end slot number {last}"
        )));
    }
    for slot in first..=last {
        if slots.contains(slot) {
            return Err(error(format_args!("Slot {slot} specified multiple times")));
        }
        slots.insert(slot);
    }
    Ok(())
}

fn new_id() -> MigrationId {
    MigrationId::from_bytes(rand::rng().random())
}

/// Returns this primary's group (itself and its replicas), or an error if this node is not a primary.
fn as_primary<'a>(ask: &'a ClusterCall<'_, '_>) -> Result<&'a NodeGroup, ServerError> {
    let node_group = ask.view.my_node_group().filter(|_| ask.view.is_primary());
    node_group.ok_or_else(|| ServerError::new("ERR Slot migration can only be used on primary nodes."))
}

/// Checks that every slot belongs to `owner` and is not already migrating.
fn check_migratable(
    ask: &ClusterCall<'_, '_>,
    slots: &SlotSet,
    owner: &NodeGroup,
) -> Result<(), ServerError> {
    let state = &ask.view.state;
    let other = slots
        .iter()
        .find(|slot| state.owner(*slot).map(|s| s.id) != Some(owner.id));
    if let Some(slot) = other {
        return Err(error(format_args!(
            "Slot {slot} is not owned by the source of the migration"
        )));
    }
    let in_transit = |slot: &u16| {
        state.open_slots.contains_key(slot) || state.migrations.values().any(|m| m.slots.contains(*slot))
    };
    match slots.iter().find(in_transit) {
        Some(slot) => Err(error(format_args!("Slot {slot} is being migrated already"))),
        None => Ok(()),
    }
}

/// CLUSTER MIGRATESLOTS SLOTSRANGE start end [start end ...] NODE id [SLOTSRANGE ...]
pub fn migrate_slots(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let from = as_primary(ask)?;
    let mut words = ask.args.from(2).peekable();
    let (mut entries, mut all) = (Vec::new(), SlotSet::new());
    while words.peek().is_some() {
        let is = |word: Option<&[u8]>, token: &str| {
            // valkey-cli 9.1 sends SLOTSRANGE with a trailing NUL byte.
            let word = word.map(|word| word.trim_suffix(b"\0"));
            word.is_some_and(|word| word.eq_ignore_ascii_case(token.as_bytes()))
        };
        let mut slots = SlotSet::new();
        if !is(words.next(), "SLOTSRANGE") {
            return Err(ServerError::new("ERR syntax error"));
        }
        while !is(words.peek().copied(), "NODE") {
            let (Some(first), Some(last)) = (words.next(), words.next()) else {
                return Err(ServerError::new("ERR syntax error"));
            };
            add_range(&mut slots, first, last)?;
        }
        words.next();
        let name = words
            .next()
            .filter(|_| !slots.is_empty())
            .ok_or_else(|| ServerError::new("ERR syntax error"))?;
        let to = target(ask, name)?;
        if to.id == from.id {
            return Err(ServerError::new("ERR Target node can not be this node"));
        }
        if let Some(slot) = slots.common(&all) {
            return Err(error(format_args!("Slot {slot} specified multiple times")));
        }
        all.extend_from(&slots);
        check_migratable(ask, &slots, from)?;
        entries.push(ClusterEntry::MigrationBegin {
            id: new_id(),
            from: from.fence(),
            to: to.fence(),
            slots,
        });
    }
    let server = Arc::clone(ask.server);
    Ok(ClusterReply::Later(Box::pin(async move {
        begin_all(&server, entries).await?;
        Ok("OK".to_owned())
    })))
}

/// Validates the target of a migration and returns its node group (a primary and its replicas).
fn target<'a>(ask: &'a ClusterCall<'_, '_>, name: &[u8]) -> Result<&'a NodeGroup, ServerError> {
    let shown = String::from_utf8_lossy(name).into_owned();
    let id = ask.known_node(name)?.id;
    let node_group = ask
        .view
        .state
        .node_group_of(id)
        .filter(|node_group| node_group.primary == id);
    node_group.ok_or_else(|| error(format_args!("Node {shown} is not a primary")))
}

/// Starts all the migrations. If one fails to start, cancels those already started.
async fn begin_all(server: &Arc<Server>, entries: Vec<ClusterEntry>) -> Result<(), PlaneError> {
    let mut begun = Vec::new();
    for entry in entries {
        let Some(cluster) = server.cluster.get() else {
            break;
        };
        let ClusterEntry::MigrationBegin { id, .. } = &entry else {
            continue;
        };
        let id = *id;
        if let Err(error) = cluster.plane().propose(entry).await {
            // Also cancel the migration that just failed. Raft may have committed it even though `propose` returned an
            // error.
            begun.push(id);
            let reason = "another migration of the same command failed to start";
            for id in begun {
                let cancel = ClusterEntry::MigrationCancel {
                    id,
                    reason: reason.to_owned(),
                };
                if let Err(error) = cluster.plane().propose(cancel).await {
                    tracing::debug!("Failed to cancel migration {id}: {error}");
                }
            }
            return Err(error);
        }
        begun.push(id);
    }
    Ok(())
}

/// Cancels the migrations. Returns how many were still running.
async fn cancel_all(server: &Arc<Server>, ids: Vec<MigrationId>) -> Result<usize, PlaneError> {
    let mut count = 0;
    for id in ids {
        let Some(cluster) = server.cluster.get() else {
            break;
        };
        let cancel = ClusterEntry::MigrationCancel {
            id,
            reason: CANCELLED_BY_OPERATOR.to_owned(),
        };
        match cluster.plane().propose(cancel).await {
            Ok(_) => count += 1,
            Err(PlaneError::Rejected(..)) => {} // the migration has just finished
            Err(error) => return Err(error),
        }
    }
    Ok(count)
}

/// CLUSTER CANCELSLOTMIGRATIONS
pub fn cancel_slot_migrations(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    as_primary(ask)?;
    let running = ask.view.state.migrations.values();
    let ids: Vec<_> = running
        .filter(|m| is_outgoing(&ask.view, m))
        .map(|m| m.id)
        .collect();
    if ids.is_empty() {
        return Err(error("No migrations ongoing"));
    }
    let server = Arc::clone(ask.server);
    Ok(ClusterReply::Later(Box::pin(async move {
        cancel_all(&server, ids).await?;
        Ok("OK".to_owned())
    })))
}

/// CLUSTER MIGRATION IMPORT | STATUS | CANCEL
pub fn migration(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    match ask.args.get(2).to_ascii_uppercase().as_slice() {
        b"IMPORT" => import(ask),
        b"STATUS" => status(ask),
        b"CANCEL" => cancel(ask),
        _ => Err(ServerError::new("ERR syntax error")),
    }
}

fn import(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let to = as_primary(ask)?;
    let words: Vec<&[u8]> = ask.args.from(3).collect();
    if !words.len().is_multiple_of(2) {
        return Err(ServerError::new("ERR syntax error"));
    }
    let mut slots = SlotSet::new();
    for pair in words.as_chunks::<2>().0 {
        add_range(&mut slots, pair[0], pair[1])?;
    }
    let Some(first) = slots.iter().next() else {
        return Err(ServerError::new("ERR syntax error"));
    };
    let owner = ask.view.state.owner(first);
    let from = owner.ok_or_else(|| error(format_args!("Slot {first} has no owner")))?;
    if let Some(slot) = slots
        .iter()
        .find(|slot| ask.view.state.owner(*slot).map(|s| s.id) == Some(to.id))
    {
        return Err(error(format_args!(
            "this node is already the owner of slot {slot}"
        )));
    }
    if slots
        .iter()
        .any(|slot| ask.view.state.owner(slot).map(|s| s.id) != Some(from.id))
    {
        return Err(ServerError::new("ERR slots belong to different source nodes"));
    }
    check_migratable(ask, &slots, from)?;
    let id = new_id();
    let entry = ClusterEntry::MigrationBegin {
        id,
        from: from.fence(),
        to: to.fence(),
        slots,
    };
    let server = Arc::clone(ask.server);
    Ok(ClusterReply::LaterReply(Box::pin(async move {
        begin_all(&server, vec![entry]).await?;
        Ok(format!("${}\r\n{id}\r\n", id.as_str().len()).into_bytes())
    })))
}

/// Returns the migrations selected by `ID id` or `ALL`. Only migrations that involve this node or its primary are
/// considered.
fn named(ask: &ClusterCall<'_, '_>) -> Result<Vec<Migration>, ServerError> {
    let state = &ask.view.state;
    let all = state.migrations.values().chain(&state.finished_migrations);
    let here = all.filter(|m| is_outgoing(&ask.view, m) || is_incoming(&ask.view, m));
    match (ask.args.get(3).to_ascii_uppercase().as_slice(), ask.args.len()) {
        (b"ALL", 4) => Ok(here.cloned().collect()),
        (b"ID", 5) => {
            let name = String::from_utf8_lossy(ask.args.get(4)).into_owned();
            Ok(here.filter(|m| m.id.as_str() == name).cloned().collect())
        }
        _ => Err(ServerError::new("ERR syntax error")),
    }
}

fn cancel(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let running = |m: &&Migration| m.phase == MigrationPhase::Running;
    let ids = named(ask)?.iter().filter(running).map(|m| m.id).collect();
    let server = Arc::clone(ask.server);
    Ok(ClusterReply::LaterReply(Box::pin(async move {
        let count = cancel_all(&server, ids).await?;
        Ok(format!(":{count}\r\n").into_bytes())
    })))
}
