//! CLUSTER SETSLOT, which moves a slot key by key. Each change is committed before the client gets its reply.
//!
//! Must not know: how keys are moved.

use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::plane::PlaneError;
use holdfast_cluster::{doubtful_keys, react, slot_owner};
use holdfast_cluster_state::state::ClusterEntry;
use holdfast_cluster_state::{NodeId, SlotSet};
use holdfast_engine::write_stop::{StopCause, WriteStop};

use super::super::ServerError;
use super::admin::{Outcome, agree, error, ok_after, propose, slot, text};
use super::job::{ClusterCall, ClusterReply};

/// CLUSTER SETSLOT slot (MIGRATING node-id|IMPORTING node-id|NODE node-id|STABLE) [TIMEOUT ms]
pub fn set_slot(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    if ask.view.my_node_group().is_some() && !ask.view.is_primary() {
        return Err(error("Please use SETSLOT only with masters."));
    }
    let slot = slot(ask.args.get(2))?;
    let words: Vec<&[u8]> = ask.args.from(4).collect();
    let (words, timeout_ms) = match &words[..] {
        [.., last] if last.eq_ignore_ascii_case(b"timeout") => return Err(error("Missing timeout value")),
        [words @ .., name, value] if name.eq_ignore_ascii_case(b"timeout") => (words, timeout_ms(value)?),
        words => (words, 0),
    };
    let reply = match (&ask.args.get(3).to_ascii_lowercase()[..], words) {
        (b"migrating", [name]) => migrating(ask, slot, name),
        (b"importing", [name]) => importing(ask, slot, name),
        (b"stable", []) => stable(ask, slot),
        (b"node", [name]) => give(ask, slot, name),
        _ => Err(error(
            "Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP",
        )),
    }?;
    Ok(with_timeout(reply, timeout_ms))
}

fn timeout_ms(word: &[u8]) -> Result<u64, ServerError> {
    let ms =
        holdfast_resp::parse_i64(word).ok_or_else(|| error("timeout is not an integer or out of range"))?;
    u64::try_from(ms).map_err(|_| error("timeout is negative"))
}

/// Makes the client stop waiting for the Raft commit after `timeout_ms`. 0 means no timeout. A timeout does not cancel
/// the commit.
fn with_timeout(reply: ClusterReply, timeout_ms: u64) -> ClusterReply {
    match reply {
        ClusterReply::Later(commit) if timeout_ms > 0 => ClusterReply::Later(Box::pin(async move {
            let (sender, result) = tokio::sync::oneshot::channel();
            holdfast_base_threads::event_loop::spawn(async move { drop(sender.send(commit.await)) });
            match tokio::time::timeout(Duration::from_millis(timeout_ms), result).await {
                Ok(Ok(result)) => result,
                Ok(Err(_)) | Err(_) => Err(PlaneError::Unknown("the timeout has expired".to_owned())),
            }
        })),
        reply => reply,
    }
}

fn ok(ask: &mut ClusterCall<'_, '_>) -> ClusterReply {
    ask.reply.ok();
    ClusterReply::Answered
}

/// Looks up the other node of a slot migration, which is either the source or the target. That node must be a primary.
fn partner(ask: &ClusterCall<'_, '_>, name: &[u8]) -> Result<NodeId, ServerError> {
    let node = ask
        .node(name)
        .ok_or_else(|| error(format_args!("I don't know about node {}", text(name))))?;
    primary(ask, node.id)
}

fn primary(ask: &ClusterCall<'_, '_>, node: NodeId) -> Result<NodeId, ServerError> {
    if ask.view.state.is_primary(node) {
        Ok(node)
    } else {
        Err(error("Target node is not a master"))
    }
}

fn migrating(ask: &ClusterCall<'_, '_>, slot: u16, name: &[u8]) -> Outcome {
    if !ask.owns(slot) {
        return Err(error(format_args!("I'm not the owner of hash slot {slot}")));
    }
    let to = Some(partner(ask, name)?);
    let cluster = Arc::clone(ask.cluster);
    Ok(ClusterReply::Later(Box::pin(async move {
        // An open slot gets no new holds. The old ones must end first, because their keys could not migrate.
        let mut stop = WriteStop::new(&cluster.engine, StopCause::Handoff(SlotSet::from_iter([slot])));
        slot_owner::drain(&cluster, &mut stop).await?;
        let agreed = agree(&cluster, ClusterEntry::MarkMigrating { slot, to }).await;
        cluster.view_owner.applied().await;
        agreed
    })))
}

fn importing(ask: &ClusterCall<'_, '_>, slot: u16, name: &[u8]) -> Outcome {
    if ask.owns(slot) {
        return Err(error(format_args!("I'm already the owner of hash slot {slot}")));
    }
    partner(ask, name)?;
    let (cluster, importer) = (Arc::clone(ask.cluster), ask.view.me);
    Ok(ClusterReply::Later(Box::pin(async move {
        // If this node owned the slot in the past, it may still have old keys in it. `clear_lost` deletes them, but
        // only if the node has already noticed that it lost the slot. So apply the latest view first.
        cluster.view_owner.applied().await;
        react::clear_lost(&cluster, slot).await?;
        agree(&cluster, ClusterEntry::MarkImporting { slot, importer }).await
    })))
}

fn stable(ask: &mut ClusterCall<'_, '_>, slot: u16) -> Outcome {
    let Some(marks) = ask.view.state.open_slots.get(&slot) else {
        return Ok(ok(ask));
    };
    if marks.migrating_to.is_some() && ask.owns(slot) {
        return Ok(propose(ask, vec![ClusterEntry::MarkMigrating { slot, to: None }]));
    }
    let mine = ask.view.my_node_group().map(|node_group| node_group.id);
    if !mine.is_some_and(|id| marks.importers.contains(&id)) {
        return Ok(ok(ask));
    }
    if let Some(ended) = slot_owner::end_imports(ask.cluster, SlotSet::from_iter([slot])) {
        return Ok(ok_after(ended));
    }
    // `redis-cli --cluster fix` sees only database 0, so it would report success although the slot stays open.
    if let Some(db) = slot_owner::database_with_keys(ask.cluster, slot, 1)
        && marks.migrating_to != mine
    {
        return Err(error(format_args!(
            "Can't stop importing hashslot {slot} while I still hold keys for it in database {db}: SELECT it, and \
             MIGRATE them to the slot's owner."
        )));
    }
    // That tool also sends this command before it gives the slot to this node, and would stop at an error.
    tracing::warn!(
        "Slot {slot} stays in importing state, because this node has keys of it. {}",
        doubtful_keys::ADVICE
    );
    Ok(ok(ask))
}

fn give(ask: &mut ClusterCall<'_, '_>, slot: u16, name: &[u8]) -> Outcome {
    let to = ask.known_node(name)?.id;
    primary(ask, to)?;
    let state = &ask.view.state;
    let owner = state.owner(slot).map(|node_group| node_group.primary);
    if owner == Some(to) && !state.open_slots.contains_key(&slot) {
        return Ok(ok(ask)); // redis-cli sends this to every node, but the first call applied it everywhere
    }
    Ok(ok_after(slot_owner::assign(ask.cluster, slot, to)))
}
