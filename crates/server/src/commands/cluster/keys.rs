//! The subcommands for keys and per-slot statistics: KEYSLOT, COUNTKEYSINSLOT, GETKEYSINSLOT, FLUSHSLOT, SLOT-STATS.

use holdfast_cluster::{slots, stray_keys};
use holdfast_cluster_state::SLOTS;
use holdfast_cluster_state::state::Route;
use holdfast_commands::args::Args;
use holdfast_engine::READONLY;
use holdfast_engine::routing::route::Redirect;
use holdfast_engine::session::Flow;
use holdfast_engine::transactions::STILL_HELD;
use holdfast_engine::wait::WaitReason;

use super::super::{Call, ServerError, ServerResult, wrong_subcommand};
use super::job::{ClusterCall, ClusterReply};

type Outcome = Result<ClusterReply, ServerError>;

/// CLUSTER KEYSLOT key
pub fn key_slot(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let slot = holdfast_storage::slot::key_slot(ask.args.get(2));
    ask.reply.int(i64::from(slot));
    Ok(ClusterReply::Answered)
}

fn slot(number: i64) -> Option<u16> {
    u16::try_from(number).ok().filter(|slot| *slot < SLOTS)
}

/// CLUSTER COUNTKEYSINSLOT slot
pub fn count_keys(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let slot = slot(ask.args.int(2)?).ok_or_else(|| ServerError::new("ERR Invalid slot"))?;
    let keyspace = &ask.server.engine.keyspace;
    let count = match ask.locked {
        Some(locked) => slots::count(locked, ask.db, slot),
        None => slots::count(&keyspace.lock_one(keyspace.stripe_of(slot)), ask.db, slot),
    };
    ask.reply.int(count as i64);
    Ok(ClusterReply::Answered)
}

/// CLUSTER GETKEYSINSLOT slot count
pub fn get_keys(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let (number, most) = (ask.args.int(2)?, ask.args.int(3)?);
    let (Some(slot), Ok(most)) = (slot(number), usize::try_from(most)) else {
        return Err(ServerError::new("ERR Invalid slot or number of keys"));
    };
    let keyspace = &ask.server.engine.keyspace;
    let keys = match ask.locked {
        Some(locked) => ask.cluster.slot_cursor.keys(locked, ask.db, slot, most),
        None => {
            let locked = keyspace.lock_one(keyspace.stripe_of(slot));
            ask.cluster.slot_cursor.keys(&locked, ask.db, slot, most)
        }
    };
    ask.reply.array(keys.len());
    for key in keys {
        ask.reply.bulk(&key);
    }
    Ok(ClusterReply::Answered)
}

/// CLUSTER FLUSHSLOT slot [ASYNC|SYNC]
pub fn flush_slot(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let cluster = call.visible_cluster().cloned().ok_or_else(super::off)?;
    if args.len() > 4 {
        return Err(wrong_subcommand(call.entry, args));
    }
    let slot = super::admin::slot(args.get(2))?;
    let mut rest = args.cursor(3);
    if rest.left() > 0 && !rest.accept("ASYNC") && !rest.accept("SYNC") {
        return Err(ServerError::new("ERR syntax error"));
    }
    let (routing, may_wait) = (&cluster.routing, call.locked.is_none());
    call.with_all(|locked, w| {
        if w.engine.is_read_only() {
            return Err(ServerError::new(READONLY));
        }
        if routing
            .incoming_slots()
            .is_some_and(|incoming_slots| incoming_slots.contains(slot))
        {
            return Err(ServerError(format!("ERR Slot {slot} is being imported")));
        }
        if w.engine.write_stops.would_lose(slot) {
            let wait = may_wait.then(|| Flow::Wait(WaitReason::Cluster.until_woken()));
            return wait.ok_or_else(|| ServerError(Redirect::Wait.text()));
        }
        if w.engine.transactions.has_holds_near(slot) {
            return Err(ServerError::new(STILL_HELD));
        }
        stray_keys::flush_slots(w, locked, &[slot].into_iter().collect());
        w.reply.ok();
        Ok(Flow::Continue)
    })
}

/// A SLOT-STATS metric.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Metric {
    Keys,
    Cpu,
    In,
    Out,
}

const METRICS: [(&str, Metric); 4] = [
    ("key-count", Metric::Keys),
    ("cpu-usec", Metric::Cpu),
    ("network-bytes-in", Metric::In),
    ("network-bytes-out", Metric::Out),
];

/// A slot and its metric values, in the order of [`METRICS`].
type Figures = (u16, [u64; 4]);

/// Handles `CLUSTER SLOT-STATS SLOTSRANGE first last` and `CLUSTER SLOT-STATS ORDERBY metric [LIMIT n] [ASC|DESC]`, as
/// documented by Valkey 8 and Redis 8.2.
pub fn slot_stats(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let counted = ask.server.engine.config.cluster_slot_stats_enabled();
    let mut rest = ask.args.cursor(2);
    let chosen = if rest.left() == 3 && rest.accept("SLOTSRANGE") {
        let invalid = || ServerError::new("ERR Invalid or out of range slot");
        let first = slot(rest.int().map_err(|_| invalid())?).ok_or_else(invalid)?;
        let last = slot(rest.int().map_err(|_| invalid())?).ok_or_else(invalid)?;
        if first > last {
            return Err(ServerError(format!(
                "ERR Start slot number {first} is greater than end slot number {last}"
            )));
        }
        figures(ask, first..=last)
    } else if rest.accept("ORDERBY") {
        let word = rest.word()?.to_ascii_lowercase();
        let metric = METRICS.iter().position(|(name, _)| name.as_bytes() == &word[..]);
        let metric = metric
            .filter(|metric| *metric == 0 || counted)
            .ok_or_else(|| ServerError::new("ERR Unrecognized sort metric for ORDERBY."))?;
        let (limit, ascending) = order_options(ask.args)?;
        let mut all = figures(ask, 0..=SLOTS - 1);
        // The sort is stable, so ties stay in slot order.
        all.sort_by(|(_, a), (_, b)| {
            let order = a[metric].cmp(&b[metric]);
            if ascending { order } else { order.reverse() }
        });
        all.truncate(limit);
        all
    } else {
        return Err(wrong_subcommand(ask.entry, ask.args));
    };
    let shown = if counted { METRICS.len() } else { 1 };
    ask.reply.array(chosen.len());
    for (slot, values) in chosen {
        ask.reply.array(2);
        ask.reply.int(i64::from(slot));
        ask.reply.map(shown);
        for ((name, _), value) in METRICS.iter().zip(values).take(shown) {
            ask.reply.bulk(name.as_bytes());
            ask.reply.int(value as i64);
        }
    }
    Ok(ClusterReply::Answered)
}

/// Parses the options of SLOT-STATS ORDERBY. Returns the limit, and `true` for ascending order.
fn order_options(args: Args<'_>) -> Result<(usize, bool), ServerError> {
    let (mut rest, mut limit, mut ascending) = (args.cursor(4), None, None);
    while rest.left() > 0 {
        let is_repeated = if rest.accept("ASC") {
            ascending.replace(true).is_some()
        } else if rest.accept("DESC") {
            ascending.replace(false).is_some()
        } else if rest.left() >= 2 && rest.accept("LIMIT") {
            let Ok(count @ 1..=16384) = rest.int() else {
                return Err(ServerError::new(
                    "ERR Limit has to lie in between 1 and 16384 (maximum number of slots).",
                ));
            };
            limit.replace(count as usize).is_some()
        } else {
            return Err(ServerError::new("ERR syntax error"));
        };
        if is_repeated {
            return Err(ServerError::new(
                "ERR Multiple filters of the same type are disallowed.",
            ));
        }
    }
    Ok((limit.unwrap_or(usize::from(SLOTS)), ascending.unwrap_or(false)))
}

/// Returns the metrics of the slots in `range`. Includes only slots owned by this node or its primary.
fn figures(ask: &ClusterCall<'_, '_>, range: std::ops::RangeInclusive<u16>) -> Vec<Figures> {
    let keyspace = &ask.server.engine.keyspace;
    let counts = match ask.locked {
        Some(locked) => slots::count_locked(keyspace, locked),
        None => slots::count_all(keyspace),
    };
    range
        .filter(|slot| matches!(ask.view.route(*slot), Route::Mine { .. }))
        .map(|slot| {
            let cost = ask.server.engine.observe.slot_stats.of(slot);
            let values = METRICS.map(|(_, metric)| match metric {
                Metric::Keys => counts[usize::from(slot)],
                Metric::Cpu => cost.cpu_usec,
                Metric::In => cost.network_bytes_in,
                Metric::Out => cost.network_bytes_out,
            });
            (slot, values)
        })
        .collect()
}
