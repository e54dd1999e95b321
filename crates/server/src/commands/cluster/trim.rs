//! The TRIMSLOTS command. It deletes all keys in the given slots, which this node must not be serving. Redis 8 writes
//! TRIMSLOTS to its AOF and replication stream after a slot migration.
//!
//! Must not know: why the keys are here.

use holdfast_cluster::stray_keys;
use holdfast_cluster_state::SlotSet;
use holdfast_cluster_state::state::Route;
use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, CommandGroup, DatabaseArgs, Scope, Spec};
use holdfast_engine::READONLY;
use holdfast_engine::apply::Source;
use holdfast_engine::routing::route::Redirect;
use holdfast_engine::session::Flow;
use holdfast_engine::wait::WaitReason;

use super::admin::{error, expand_ranges};
use crate::commands::{Action, Call, ServerCommand, ServerError, ServerResult};

pub(super) const TRIMSLOTS: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "trimslots",
        arity: -5,
        scope: Scope::OneNode,
        flags: flags!(Flags: WRITE, ALL_STRIPES, LOGGED),
        acl: flags!(Acl: KEYSPACE, DANGEROUS),
        databases: DatabaseArgs::All,
        group: CommandGroup::Server,
        since: "8.4.0",
        summary: "Deletes the keys of hash slots that this node does not serve.",
        complexity: "O(N) in the number of keys of the slots' stripes",
        args: &[Arg::block(
            "ranges",
            &[
                Arg::integer("numranges"),
                Arg::block("slots", &[Arg::integer("startslot"), Arg::integer("endslot")]).multi(),
            ],
        )
        .token("RANGES")],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(trim_slots),
};

/// TRIMSLOTS RANGES numranges first last...
fn trim_slots(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    // Skip the ownership check when replaying a log. The command was checked when it first ran, and the slots may have
    // changed owner since.
    let cluster = match call.w.source {
        Source::Clients => Some(call.visible_cluster().cloned().ok_or_else(super::off)?),
        Source::Replay | Source::Mirror => None,
    };
    let (slots, may_wait) = (parse(args)?, call.locked.is_none());
    call.with_all(|locked, w| {
        if let Some(cluster) = &cluster {
            if w.engine.is_read_only() {
                return Err(ServerError::new(READONLY));
            }
            ensure_unserved(cluster, &slots)?;
            if w.engine.write_stops.is_log_closed() {
                let wait = may_wait.then(|| Flow::Wait(WaitReason::Cluster.until_woken()));
                return wait.ok_or_else(|| ServerError(Redirect::Wait.text()));
            }
        }
        stray_keys::flush_slots(w, locked, &slots);
        w.reply.ok();
        Ok(Flow::Continue)
    })
}

fn parse(args: Args<'_>) -> Result<SlotSet, ServerError> {
    if !args.get(1).eq_ignore_ascii_case(b"ranges") {
        return Err(error("missing ranges argument"));
    }
    let words: Vec<&[u8]> = args.from(3).collect();
    if usize::try_from(args.int(2)?.saturating_mul(2)) != Ok(words.len()) {
        return Err(error("invalid number of ranges"));
    }
    let mut slots = SlotSet::new();
    for slot in expand_ranges(&words)? {
        if slots.contains(slot) {
            return Err(error(format_args!("Slot {slot} specified multiple times")));
        }
        slots.insert(slot);
    }
    Ok(slots)
}

/// Fails if this node owns or imports one of the slots.
fn ensure_unserved(cluster: &holdfast_cluster::Cluster, slots: &SlotSet) -> Result<(), ServerError> {
    // Read the importing slots first and the slot owners second. In the opposite order, an import could finish between
    // the two reads, and its slots would appear to be neither owned nor importing.
    let incoming = cluster.routing.incoming_slots().unwrap_or_default();
    let view = cluster.view();
    slots.iter().try_for_each(|slot| match view.route(slot) {
        Route::Mine { .. } => Err(error(format_args!("the slot {slot} is served by this node"))),
        Route::Elsewhere { importing, .. } | Route::Unassigned { importing }
            if importing || incoming.contains(slot) =>
        {
            Err(error(format_args!("Slot {slot} is being imported")))
        }
        Route::Elsewhere { .. } | Route::Unassigned { .. } => Ok(()),
    })
}
