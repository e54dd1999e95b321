//! SPOP: <https://redis.io/commands/spop>. It is logged as SREM of the popped members, or as DEL if the set becomes
//! empty.

use holdfast_resp::Reply;
use holdfast_storage::effects::{Class, Event};
use holdfast_storage::encoding::listpack::Item;
use holdfast_storage::types::set::Set;
use holdfast_storage::types::set::SetLimits;
use rand::rngs::SmallRng;

use crate::args::Args;
use crate::cost::Cost;
use crate::ctx::Propagation;
use crate::ctx::{CmdResult, Command, Ctx, Outcome};
use crate::draw;
use crate::error::CmdError;
use crate::flags;
use crate::items;
use crate::spec::{Arg, CommandGroup, KeySpec, Spec};

/// `SPOP key [count]`
pub(crate) const SPOP: Command = Command {
    spec: &Spec {
        name: "spop",
        arity: -2,
        flags: flags!(Flags: WRITE, FAST),
        acl: flags!(Acl: SET),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RW, ACCESS, DELETE))],
        group: CommandGroup::Set,
        since: "1.0.0",
        summary: "Removes random members and returns them.",
        complexity: "O(N), N: members popped",
        tips: &["nondeterministic_output"],
        args: &[Arg::key("key", 0), Arg::integer("count").opt().since("3.2.0")],
        ..Spec::DEFAULT
    },
    cost: Cost::COUNT_ARGUMENT,
    run: spop,
};

const POPPED: Event = Event(Class::Set, "spop");
/// Maximum number of members per logged SREM, as in Redis.
const MAX_MEMBERS_PER_SREM: usize = 1024;
/// Threshold for the ratio `popped members / remaining members`. It selects the SPOP strategy, as in Redis.
///
/// Below this ratio, SPOP picks the members to remove. Otherwise it picks the members to keep and builds a new set from
/// them. The choice is visible to clients, because the new set may have a different encoding.
const POPPED_TO_KEPT_RATIO: usize = 5;

fn spop(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    match args.len() {
        2 => pop_one(ctx, args.get(1)),
        3 => pop_several(ctx, args),
        _ => Err(CmdError::Syntax),
    }
}

fn pop_one(ctx: &mut Ctx<'_, '_>, key: &[u8]) -> CmdResult {
    let mut rng = draw::fork(ctx);
    let Some(mut set) = ctx.data.edit::<Set>(key)? else {
        return ctx.done_null();
    };
    let Some(member) = set.pop_random(&mut rng) else {
        set.unchanged();
        return ctx.done_null();
    };
    set.finish(POPPED, 1);
    ctx.log.rewrite(&[b"SREM", key, &member]);
    ctx.reply.bulk(&member);
    Ok(Outcome::Done)
}

fn pop_several(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let key = args.get(1);
    let count = args
        .int(2)
        .ok()
        .and_then(|count| usize::try_from(count).ok())
        .ok_or(CmdError::NotPositive)?;
    let mut rng = draw::fork(ctx);
    let Some(mut set) = ctx.data.edit::<Set>(key)? else {
        ctx.reply.set(0);
        return Ok(Outcome::Done);
    };
    let len = set.len();
    ctx.reply.set(count.min(len));
    if count == 0 {
        set.unchanged();
        return Ok(Outcome::Done);
    }
    if count >= len {
        set.iter().for_each(|member| items::bulk(ctx.reply, member));
        set.unchanged();
        ctx.data.effects.event(ctx.data.db, POPPED, key);
        ctx.data.delete(key);
        ctx.data.effects.dirty += len as u64 - 1;
        ctx.log.rewrite(&[b"DEL", key]);
        return Ok(Outcome::Done);
    }
    let mut removed = Removed::new(key, ctx.log);
    // A new set would lack the expiry times.
    if set.expiring_len() > 0 || (len - count).saturating_mul(POPPED_TO_KEPT_RATIO) > count {
        for _ in 0..count {
            if let Some(member) = set.pop_random(&mut rng) {
                removed.note(Item::Bytes(&member), ctx.reply);
            }
        }
    } else {
        let staying = pick_remaining(&mut set, len - count, &ctx.limits.set, &mut rng);
        let popped = set.replace(staying);
        popped.iter().for_each(|member| removed.note(member, ctx.reply));
    }
    removed.end();
    set.finish(POPPED, count as u64);
    Ok(Outcome::Done)
}

/// Moves `count` random members into a new set.
fn pick_remaining(set: &mut Set, count: usize, limits: &SetLimits, rng: &mut SmallRng) -> Set {
    let mut staying = Set::new();
    if set.as_intset().is_none() {
        // Make the new set start as a listpack instead of an intset. To do so, pass a sample member that is not an
        // integer: the empty string.
        staying.expect(b"", 1, limits);
    }
    for _ in 0..count {
        if let Some(member) = set.pop_random(rng) {
            staying.insert(&member, limits);
        }
    }
    staying
}

/// A collector for popped members. It writes each member to the reply, and logs the members in batches.
struct Removed<'a> {
    key: &'a [u8],
    log: &'a mut Propagation,
    /// The members of the current batch, concatenated. `ends` holds the end offset of each member.
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl<'a> Removed<'a> {
    fn new(key: &'a [u8], log: &'a mut Propagation) -> Self {
        Self {
            key,
            log,
            bytes: Vec::new(),
            ends: Vec::new(),
        }
    }

    fn note(&mut self, member: Item<'_>, reply: &mut Reply) {
        items::bulk(reply, member);
        member.write_to(&mut self.bytes);
        self.ends.push(self.bytes.len());
        // Each batch repeats the key.
        if self.ends.len() >= MAX_MEMBERS_PER_SREM && self.bytes.len() >= self.key.len() {
            self.end();
        }
    }

    /// Logs the current batch.
    fn end(&mut self) {
        if self.ends.is_empty() {
            return;
        }
        let mut argv: Vec<&[u8]> = vec![b"SREM", self.key];
        let mut start = 0;
        for end in self.ends.drain(..) {
            argv.push(&self.bytes[start..end]);
            start = end;
        }
        self.log.rewrite(&argv);
        self.bytes.clear();
    }
}
