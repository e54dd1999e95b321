//! Runs a command of the standalone port on this node, for a client or for a guest.
//!
//! Must not know: what happens after a refusal.

use std::sync::Arc;

use holdfast_cluster_state::SLOTS;
use holdfast_cluster_state::state::{Route, View};
use holdfast_commands::ctx::Port;
use holdfast_engine::session::relay::Refusal;
use holdfast_engine::session::{Interruption, Plan, Session};
use holdfast_engine::worker::Worker;

use crate::placement::{self, Placement};

/// Returns the worker's current view.
#[inline]
pub(crate) fn view(w: &mut Worker) -> &Arc<View> {
    w.router
        .as_mut()
        .expect("the standalone port needs cluster mode")
        .view()
}

/// Returns `true` if this node is a primary that has its data and its lease.
#[inline]
pub(crate) fn is_serving(w: &mut Worker) -> bool {
    let has_lease = || {
        w.engine
            .routing
            .get()
            .is_some_and(|routing| routing.plane().is_lease_valid())
    };
    !w.engine.role.is_replica() && !w.engine.is_loading() && has_lease() && view(w).is_primary()
}

/// Runs a command. It can do everything that it can without a cluster, if it needs only this node.
///
/// # Errors
/// See [`Session::run_here`].
#[inline]
pub(crate) fn run(session: &mut Session, plan: &Plan<'_>, w: &mut Worker) -> Result<Interruption, Refusal> {
    match plan.found {
        Some(entry)
            if Placement::of(entry, plan.frame) == Placement::Scan
                && session.multi.is_none()
                && !view(w).has_one_owner() =>
        {
            scan(
                session,
                plan,
                placement::first_slot(entry, plan.frame).unwrap_or(0),
                w,
            )
        }
        Some(_) | None => run_with(session, plan, SLOTS - 1, w),
    }
}

#[inline]
fn run_with(
    session: &mut Session,
    plan: &Plan<'_>,
    last_scanned_slot: u16,
    w: &mut Worker,
) -> Result<Interruption, Refusal> {
    w.with_context(
        |context| context.port = Port::Standalone { last_scanned_slot },
        |w| session.run_here(plan, w),
    )
}

/// Scans the consecutive slots from `first` on whose keys are all on this node.
#[cold]
fn scan(session: &mut Session, plan: &Plan<'_>, first: u16, w: &mut Worker) -> Result<Interruption, Refusal> {
    let last_slot = |view: &View| {
        let is_here = |slot: &u16| {
            view.may_serve(*slot)
                && (view.state.open_slots.is_empty()
                    || view.route(*slot) == Route::Mine { migrating_to: None })
        };
        (first..SLOTS).take_while(is_here).last()
    };
    let (before, start) = (Arc::clone(view(w)), w.reply.mark());
    let last = last_slot(&before).ok_or(Refusal::NotOwner)?;
    let flow = run_with(session, plan, last, w)?;
    // The scan may have missed the keys of a slot that has left meanwhile.
    if flow.is_none() && !Arc::ptr_eq(&before, view(w)) && last_slot(view(w)) < Some(last) {
        w.reply.truncate_to(start);
        return Err(Refusal::NotOwner);
    }
    Ok(flow)
}
