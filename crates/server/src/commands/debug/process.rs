//! DEBUG subcommands that affect the process and its settings, such as SLEEP, SET-ACTIVE-EXPIRE, LOG and PANIC.

use std::sync::atomic::Ordering;
use std::time::Duration;

use holdfast_commands::args::Args;
use holdfast_engine::crash::{self, PanicPhase};
use holdfast_engine::memory;
use holdfast_resp::encode_command;
use holdfast_storage::{glob, numeric};
use tikv_jemalloc_ctl as jemalloc;

use super::{DONE, leading_int};
use crate::commands::{Call, ServerError, ServerResult};

/// Maximum duration of DEBUG SLEEP, which cannot be interrupted.
const MAX_SLEEP: Duration = Duration::from_secs(3600);

/// Sleeps with every stripe locked, so that all clients stall at their next data command, as in Redis.
pub(super) fn sleep(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let seconds = numeric::parse_f64(args.get(2)).unwrap_or(0.0);
    let time = Duration::try_from_secs_f64(seconds).unwrap_or_default();
    call.with_all(|_, _| std::thread::sleep(time.min(MAX_SLEEP)));
    call.ok()
}

pub(super) fn active_expire(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let on = leading_int(args.get(2)) != 0;
    call.server
        .engine
        .debug
        .active_expire
        .store(on, Ordering::Relaxed);
    call.ok()
}

pub(super) fn exit_before(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let steps = holdfast_forwarding::TRANSACTION_STEPS;
    let step = steps.into_iter().find(|step| args.is(2, step));
    let step = step.ok_or_else(|| ServerError(format!("ERR The steps are {}", steps.join(", "))))?;
    let switch = &call.server.engine.debug.exit_before;
    switch
        .set(step.to_owned())
        .map_err(|_| ServerError::new("ERR A step has been chosen already"))?;
    call.ok()
}

pub(super) fn pause_cron(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let on = leading_int(args.get(2)) != 0;
    call.server.engine.debug.cron_paused.store(on, Ordering::Relaxed);
    call.ok()
}

pub(super) fn skip_checksum(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let on = leading_int(args.get(2)) != 0;
    let server = call.server;
    server.engine.debug.skip_checksum.store(on, Ordering::Relaxed);
    server.engine.config.bump_version();
    // Update the worker's cached setting too, so that it applies to the rest of this pipeline.
    call.w.settings.limits.skip_checksum = on;
    call.ok()
}

/// Handles DEBUG REPLICATE. Fails on a replica, whose log must stay identical to that of its primary.
pub(super) fn replicate(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let words: Vec<&[u8]> = args.from(2).collect();
    let mut command = Vec::new();
    encode_command(&mut command, &words);
    let server = call.server;
    server.replication.append_control(&command).ok_or_else(|| {
        ServerError::new("ERR DEBUG REPLICATE needs a primary that is not failing over or shutting down")
    })?;
    server.engine.log.notify();
    call.ok()
}

pub(super) fn log(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    tracing::warn!("DEBUG LOG: {}", String::from_utf8_lossy(args.get(2)));
    call.ok()
}

pub(super) fn error(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    call.w.reply.error_bytes(args.get(2));
    call.w.count_error(args.get(2));
    DONE
}

pub(super) fn string_match(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let len = usize::try_from(args.int(2)?)
        .ok()
        .filter(|len| *len <= call.w.settings.limits.max_string)
        .ok_or(holdfast_commands::error::CmdError::OutOfRange)?;
    let hit = glob::matches(args.get(3), &vec![b'a'; len], false);
    call.w.reply.int(i64::from(hit));
    DONE
}

pub(super) fn config_rewrite(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    match call.server.engine.config.rewrite_all() {
        Ok(()) => call.ok(),
        Err(e) => {
            let reason = e.to_string();
            let reason = reason.trim_start_matches("ERR ");
            Err(ServerError(format!(
                "ERR CONFIG-REWRITE-FORCE-ALL failed: {reason}"
            )))
        }
    }
}

/// Handles DEBUG MALLCTL, which reads a number such as `stats.allocated` from the allocator. Only the names that are
/// safe to read are supported.
pub(super) fn mallctl(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    if args.len() > 3 {
        return Err(ServerError::new("ERR Operation not permitted"));
    }
    let f = memory::figures();
    let value = match args.get(2) {
        b"stats.allocated" => Some(f.allocated),
        b"stats.active" => Some(f.active),
        b"stats.resident" => Some(f.resident),
        b"stats.mapped" => Some(f.mapped),
        b"stats.retained" => Some(f.retained),
        b"stats.metadata" => Some(f.metadata),
        b"arenas.narenas" => jemalloc::arenas::narenas::read().ok().map(u64::from),
        b"background_thread" => jemalloc::background_thread::read().ok().map(u64::from),
        _ => None,
    };
    let value = value.ok_or_else(|| ServerError::new("ERR No such file or directory"))?;
    call.w.reply.int(value as i64);
    DONE
}

/// Replies with a string value from the allocator. Only values that are safe to read are supported.
pub(super) fn mallctl_str(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    if args.len() > 3 {
        return Err(ServerError::new("ERR Operation not permitted"));
    }
    let value = match args.get(2) {
        b"version" => jemalloc::version::read().ok(),
        _ => None,
    };
    let value = value.ok_or_else(|| ServerError::new("ERR No such file or directory"))?;
    call.w.reply.bulk(value.trim_end_matches('\0').as_bytes());
    DONE
}

pub(super) fn change_repl_id(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    tracing::warn!("Changing replication IDs after receiving change-repl-id");
    call.server.replication.change_id();
    call.ok()
}

// ---- deliberate crashes ----

fn end(how: &str) -> ! {
    holdfast_base_os::bug_report::crash(&format!("Terminating the process, as requested by DEBUG {how}"))
}

pub(super) fn assert(_: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    end("ASSERT")
}

pub(super) fn panic(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let phase = args.opt(2).filter(|_| cfg!(debug_assertions));
    let phase = match phase.map(<[u8]>::to_ascii_uppercase).as_deref() {
        Some(b"HERE") => panic!("requested by DEBUG PANIC HERE"),
        Some(b"LOCKED") => call.with_key(b"k", |_, _| panic!("requested by DEBUG PANIC LOCKED")),
        Some(b"CHANGED") => PanicPhase::Changed,
        Some(b"LOGGED") => PanicPhase::Logged,
        Some(b"UNLOCKED") => PanicPhase::Unlocked,
        Some(b"CRON") => PanicPhase::Cron,
        Some(b"SAVE") => PanicPhase::Save,
        Some(_) | None => end("PANIC"),
    };
    crash::arm(phase);
    call.ok()
}

pub(super) fn out_of_memory(_: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    end("OOM")
}

pub(super) fn fault(_: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    end("SEGFAULT")
}
