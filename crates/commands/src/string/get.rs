//! GET: <https://redis.io/commands/get>.

use holdfast_resp::Reply;
use holdfast_storage::data::{StrRef, WrongType};
use holdfast_storage::value::HeapStr;

use crate::args::Args;
use crate::cost::Cost;
use crate::ctx::{CmdResult, Command, Ctx, Outcome};
use crate::flags;
use crate::spec::{Arg, CommandGroup, KeySpec, Spec};

pub(crate) const GET: Command = Command {
    spec: &Spec {
        name: "get",
        arity: 2,
        flags: flags!(Flags: READONLY, FAST),
        acl: flags!(Acl: STRING),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RO, ACCESS))],
        group: CommandGroup::String,
        summary: "Returns the string at a key.",
        complexity: "O(1)",
        args: &[Arg::key("key", 0)],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: get,
};

fn get(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    reply_string(ctx, args.get(1))?;
    Ok(Outcome::Done)
}

/// Replies with the string at `key`, or null. Returns `true` if the key exists.
#[inline(always)]
pub(crate) fn reply_string(ctx: &mut Ctx<'_, '_>, key: &[u8]) -> Result<bool, WrongType> {
    match ctx.data.string(key)? {
        None => {
            ctx.reply.null();
            return Ok(false);
        }
        Some(StrRef::Int(i)) => ctx.reply.bulk_int(i),
        Some(StrRef::Bytes(b)) => ctx.reply.bulk(b),
        Some(StrRef::Heap(h)) => reply_heap_string(ctx.reply, h),
    }
    Ok(true)
}

/// Replies with a separately allocated string, without copying it if possible.
#[inline]
pub(super) fn reply_heap_string(reply: &mut Reply, text: &HeapStr) {
    match text {
        HeapStr::Shared(bytes) => reply.bulk_shared(bytes),
        HeapStr::Owned(_) | HeapStr::Walked(_) => reply.bulk(text.as_slice()),
    }
}
