//! The subcommands with which an operator sees and ends transactions over several shards.
//!
//! Must not know: how a transaction runs.

use holdfast_cluster_state::NodeGroupId;
use holdfast_cluster_transactions::{GroupId, Record, Target, TransactionId, Verdict};
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, CommandGroup, Spec};
use holdfast_resp::Reply;

use super::super::ServerError;
use super::admin::{Outcome, error, text};
use super::job::{ClusterCall, ClusterCommand, ClusterReply, changes, reads};

pub(super) const COMMANDS: &[&ClusterCommand] = &[&CLUSTER_DECIDE, &CLUSTER_TRANSACTIONS, &CLUSTER_WAITS];

/// Maximum number of keys that CLUSTER TRANSACTIONS shows for one transaction.
const MAX_SHOWN_KEYS: usize = 32;

const CLUSTER_TRANSACTIONS: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|transactions",
        arity: 2,
        flags: flags!(Flags: ADMIN, STALE),
        group: CommandGroup::Cluster,
        since: "8.8.0",
        summary: "Lists the transactions over several shards that this shard has prepared or decided.",
        complexity: "O(N), N: keys of those transactions",
        tips: &["nondeterministic_output"],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: reads(list),
};

const CLUSTER_DECIDE: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|decide",
        arity: 4,
        flags: flags!(Flags: ADMIN, NOSCRIPT),
        group: CommandGroup::Cluster,
        since: "8.8.0",
        summary: "Ends this shard's part of a transaction whose coordinator is lost for good.",
        complexity: "O(N), N: size of that part",
        args: &[
            Arg::string("id"),
            Arg::one_of(
                "verdict",
                &[Arg::word("commit", "COMMIT"), Arg::word("abort", "ABORT")],
            ),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: changes(decide),
};

const CLUSTER_WAITS: ClusterCommand = ClusterCommand {
    spec: &Spec {
        name: "cluster|waits",
        arity: 2,
        flags: flags!(Flags: ADMIN, STALE),
        group: CommandGroup::Cluster,
        since: "8.8.0",
        summary: "Lists the keys of this node for which requests have waited, because a transaction held them.",
        complexity: "O(1)",
        tips: &["nondeterministic_output"],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: reads(waits),
};

fn list(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let (records, now_ms) = (
        ask.server.engine.transactions.open_records(),
        ask.server.engine.now_ms(),
    );
    let reply = &mut *ask.reply;
    reply.array(records.len());
    for record in records {
        let (id, state, keys, unconfirmed) = match record {
            Record::Prepared { id, work, .. } => {
                (id, "prepared", work.holds.into_keys().collect(), Vec::new())
            }
            Record::Decided { id, participants } => {
                (id, "committed", Vec::new(), participants.into_keys().collect())
            }
            Record::Closed(id) => (id, "closed", Vec::new(), Vec::new()),
        };
        reply.map(6);
        for (field, value) in [
            ("id", id_text(id)),
            ("state", state.to_owned()),
            ("coordinator", shard_id(id.coordinator)),
        ] {
            reply.bulk(field.as_bytes());
            reply.bulk(value.as_bytes());
        }
        reply.bulk(b"age-ms");
        reply.int(now_ms.saturating_sub(id.begun_ms).max(0));
        reply.bulk(b"keys");
        reply.array(keys.len().min(MAX_SHOWN_KEYS));
        keys.iter()
            .take(MAX_SHOWN_KEYS)
            .for_each(|key| write_target(reply, key));
        reply.bulk(b"participants");
        reply.array(unconfirmed.len());
        unconfirmed
            .into_iter()
            .for_each(|group| reply.bulk(shard_id(group).as_bytes()));
    }
    Ok(ClusterReply::Answered)
}

fn decide(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let verdict = match (ask.args.is(3, "COMMIT"), ask.args.is(3, "ABORT")) {
        (true, _) => Verdict::Commit,
        (_, true) => Verdict::Abort,
        (false, false) => return Err(error("syntax error")),
    };
    if ask.cluster.routing.is_unconfirmed(&ask.view) {
        return Err(ServerError::new("TRYAGAIN this node does not serve its data yet"));
    }
    let (transactions, name) = (&ask.server.engine.transactions, text(ask.args.get(2)));
    let id = transactions
        .open_records()
        .into_iter()
        .find_map(|record| match record {
            Record::Prepared { id, .. } => Some(id).filter(|id| id_text(*id) == name),
            Record::Decided { .. } | Record::Closed(_) => None,
        });
    let id = id.ok_or_else(|| error("No prepared transaction has this id. See CLUSTER TRANSACTIONS"))?;
    if !crate::in_doubt::is_coordinator_down(ask.cluster, id) {
        return Err(error(
            "The primary of the coordinating shard has not failed. It will decide the transaction",
        ));
    }
    if transactions.input(|primary| primary.decide(id, verdict)) != Some(true) {
        return Err(error(
            "Only the primary of this shard can decide, and only while the transaction is in doubt",
        ));
    }
    tracing::warn!("An operator has decided transaction {name}: {verdict:?}");
    ask.reply.ok();
    Ok(ClusterReply::Answered)
}

fn waits(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let keys = ask
        .server
        .forwarding
        .get()
        .map(|forwarding| forwarding.awaited_keys());
    let keys = keys.unwrap_or_default();
    ask.reply.array(keys.len());
    for (key, ms) in keys {
        ask.reply.array(2);
        write_target(ask.reply, &key);
        ask.reply.int(ms as i64);
    }
    Ok(ClusterReply::Answered)
}

/// Writes a key's name, or null for all keys.
fn write_target(reply: &mut Reply, target: &Target) {
    match target {
        Target::Node => reply.null(),
        Target::Key { name, .. } => reply.bulk(name),
    }
}

/// Returns a name that is the same on all shards.
fn id_text(id: TransactionId) -> String {
    format!("{:016x}-{}-{}", id.term.incarnation, id.request, id.attempt)
}

fn shard_id(group: GroupId) -> String {
    NodeGroupId::from_bytes(group.0).to_string()
}
