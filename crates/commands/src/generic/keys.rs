//! KEYS, RANDOMKEY and DBSIZE, which query a whole database. <https://redis.io/commands/keys>

use holdfast_resp::OwnedFrame;
use holdfast_storage::data::OnExpired;
use holdfast_storage::encoding::entry::Entry;
use holdfast_storage::encoding::table::KeyTable;
use holdfast_storage::glob;
use rand::RngExt;

use crate::args::Args;
use crate::cost::Cost;
use crate::ctx::{CmdResult, Command, Ctx, Outcome};
use crate::flags;
use crate::spec::{Arg, CommandGroup, Merge, Scope, Spec};

/// `KEYS pattern`
pub(crate) const KEYS: Command = Command {
    spec: &Spec {
        name: "keys",
        arity: 2,
        scope: Scope::Primaries(Merge::Concatenate),
        flags: flags!(Flags: READONLY, STRIPE_BY_STRIPE),
        acl: flags!(Acl: KEYSPACE, DANGEROUS),
        group: CommandGroup::Generic,
        since: "1.0.0",
        summary: "Returns the keys whose names match a pattern.",
        complexity: "O(N), N: keys in the database",
        tips: &["request_policy:all_shards", "nondeterministic_output_order"],
        args: &[Arg::pattern("pattern")],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: keys,
};

/// `RANDOMKEY`
pub(crate) const RANDOMKEY: Command = Command {
    spec: &Spec {
        name: "randomkey",
        arity: 1,
        scope: Scope::Primaries(Merge::Random),
        flags: flags!(Flags: READONLY, STRIPE_BY_STRIPE),
        acl: flags!(Acl: KEYSPACE),
        group: CommandGroup::Generic,
        since: "1.0.0",
        summary: "Returns the name of a random key.",
        complexity: "O(1)",
        tips: &[
            "request_policy:all_shards",
            "response_policy:special",
            "nondeterministic_output",
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: randomkey,
};

/// `DBSIZE`
pub(crate) const DBSIZE: Command = Command {
    spec: &Spec {
        name: "dbsize",
        arity: 1,
        scope: Scope::Primaries(Merge::Sum),
        flags: flags!(Flags: READONLY, FAST, STRIPE_BY_STRIPE, ALLOW_RESTORING),
        acl: flags!(Acl: KEYSPACE),
        group: CommandGroup::Server,
        since: "1.0.0",
        summary: "Returns the number of keys in the database.",
        complexity: "O(1)",
        tips: &["request_policy:all_shards", "response_policy:agg_sum"],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: dbsize,
};

/// Handles KEYS, locking one stripe at a time. As with SCAN, a key that is created or deleted meanwhile may or may not
/// be listed.
fn keys(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let pattern = args.get(1);
    let db = ctx.data.db as usize;
    let live_at = live_at(ctx);
    let all = pattern == b"*";
    let deferred = ctx.reply.defer();
    let mut found = 0;
    let mut names = OwnedFrame::default();
    let locked = ctx.data.locked();
    let hidden = &locked.keyspace().hidden;
    for stripe in 0..locked.keyspace().stripe_count() as u16 {
        locked.switch_stripe(stripe);
        for entry in locked.stripe_ref(stripe).dbs[db].table.iter() {
            let live = entry.expire_at_ms().is_none_or(|at| at > live_at);
            if live && !hidden.has(entry.key()) && (all || glob::matches(pattern, entry.key(), false)) {
                names.push(entry.key());
                found += 1;
            }
        }
        // Unlock the stripes while writing the reply, so that other clients are not delayed. Writing can be slow: the
        // whole reply is copied when its buffer grows, and again when the array length is inserted.
        if let Some(names) = names.frame() {
            locked.unlocked(|| names.iter().for_each(|name| ctx.reply.bulk(name)));
        }
        names.clear();
    }
    locked.unlocked(|| ctx.reply.finish_array(deferred, found));
    Ok(Outcome::Done)
}

/// Number of random stripes to try before scanning the stripes in order.
const MAX_RANDOM_STRIPE_ATTEMPTS: usize = 128;

/// Replies with a key from a random stripe, locking one stripe at a time. If repeated random picks find no key, falls
/// back to scanning the stripes in order.
fn randomkey(ctx: &mut Ctx<'_, '_>, _: Args<'_>) -> CmdResult {
    let keyspace = ctx.data.keyspace();
    let stripes = keyspace.stripe_count();
    for _ in 0..MAX_RANDOM_STRIPE_ATTEMPTS {
        let stripe = ctx.data.rng.random_range(0..stripes);
        let mut rng = ctx.data.rng.clone();
        let live_at = live_at(ctx);
        let drawn = table(ctx, stripe).random(&mut rng, false);
        let is_shown =
            |e: &&Entry| e.expire_at_ms().is_none_or(|at| at > live_at) && !keyspace.hidden.has(e.key());
        if let Some(entry) = drawn.filter(is_shown) {
            let key = entry.key().to_vec();
            *ctx.data.rng = rng;
            ctx.reply.bulk(&key);
            return Ok(Outcome::Done);
        }
        *ctx.data.rng = rng;
    }
    let start = ctx.data.rng.random_range(0..stripes);
    for step in 0..stripes {
        let live_at = live_at(ctx);
        let live = table(ctx, (start + step) % stripes)
            .iter()
            .find(|e| e.expire_at_ms().is_none_or(|at| at > live_at) && !keyspace.hidden.has(e.key()))
            .map(|e| e.key().to_vec());
        if let Some(key) = live {
            ctx.reply.bulk(&key);
            return Ok(Outcome::Done);
        }
    }
    ctx.done_null()
}

fn dbsize(ctx: &mut Ctx<'_, '_>, _: Args<'_>) -> CmdResult {
    let stripes = ctx.data.keyspace().stripe_count();
    let size: usize = (0..stripes).map(|stripe| table(ctx, stripe).len()).sum();
    ctx.done_int(size as i64)
}

/// Unlocks the current stripe and locks `stripe`. Returns the new stripe's key table for the selected database.
fn table<'a>(ctx: &'a mut Ctx<'_, '_>, stripe: usize) -> &'a KeyTable {
    let db = ctx.data.db as usize;
    ctx.data.switch_stripe(stripe as u16);
    &ctx.data.locked().stripe(stripe as u16).dbs[db].table
}

/// Returns the expiry cutoff for a scan. Keys that expire at or before this time are treated as missing.
///
/// A scan skips expired keys instead of deleting them, because it could not log the deletions. A DEL must be logged
/// while the key's stripe is locked, but a scan unlocks each stripe before anything is logged.
pub(super) fn live_at(ctx: &Ctx<'_, '_>) -> i64 {
    match ctx.data.on_expired {
        OnExpired::Remove | OnExpired::Hide => ctx.data.now_ms,
        OnExpired::Ignore => i64::MIN,
    }
}
