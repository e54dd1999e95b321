//! BITRANGEINTARRAY: <https://redis.io/commands/bitrangeintarray>. Added in Redis 8.12.

use holdfast_storage::bitops::{self, IndexUnit};

use crate::args::Args;
use crate::cost::Cost;
use crate::ctx::{CmdResult, Command, Ctx, Outcome};
use crate::error::CmdError;
use crate::flags;
use crate::spec::{Arg, CommandGroup, KeySpec, Spec};

/// `BITRANGEINTARRAY key start end [BYTE|BIT] [LIMIT limit] [ZEROS]`
pub(crate) const BITRANGEINTARRAY: Command = Command {
    spec: &Spec {
        name: "bitrangeintarray",
        arity: -4,
        flags: flags!(Flags: READONLY),
        acl: flags!(Acl: BITMAP),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RO, ACCESS))],
        group: CommandGroup::Bitmap,
        since: "8.12.0",
        summary: "Returns the offsets of the set or clear bits in a range of a string.",
        complexity: "O(N+M), N: bytes looked at, M: offsets returned",
        args: &[
            Arg::key("key", 0),
            Arg::integer("start"),
            Arg::integer("end"),
            Arg::one_of("unit", &[Arg::word("byte", "BYTE"), Arg::word("bit", "BIT")]).opt(),
            Arg::integer("limit").token("LIMIT").opt(),
            Arg::word("zeros", "ZEROS").opt(),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Value,
    run: bitrangeintarray,
};

/// The size of the largest offset in a reply, in bytes.
const MAX_OFFSET_REPLY_BYTES: usize = ":4294967295\r\n".len();

fn bitrangeintarray(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let (start, end) = (args.int(2)?, args.int(3)?);
    let (mut unit, mut limit, mut bit) = (IndexUnit::Byte, u64::MAX, true);
    let mut rest = args.cursor(4);
    while rest.left() > 0 {
        if rest.accept("BYTE") {
            unit = IndexUnit::Byte;
        } else if rest.accept("BIT") {
            unit = IndexUnit::Bit;
        } else if rest.accept("ZEROS") {
            bit = false;
        } else if rest.accept("LIMIT") {
            limit = u64::try_from(rest.int()?).map_err(|_| CmdError::msg("ERR LIMIT can't be negative"))?;
        } else {
            return Err(CmdError::Syntax);
        }
    }
    let most = ctx.limits.max_string / MAX_OFFSET_REPLY_BYTES;
    let Some(text) = ctx.data.string(args.get(1))? else {
        ctx.reply.array(0);
        return Ok(Outcome::Done);
    };
    text.with(|text| {
        let positions = bitops::positions(text, bit, (start, end, unit), limit);
        let count = positions.clone().take(most + 1).count();
        if count > most {
            return Err(CmdError::WorkLimit(
                "ERR the reply could exceed proto-max-bulk-len. Use LIMIT or a smaller range".into(),
            ));
        }
        ctx.reply.array(count);
        positions.for_each(|at| ctx.reply.int(at as i64));
        Ok(Outcome::Done)
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use crate::testing::Fixture;

    #[test]
    fn reply_size_is_limited() {
        let mut f = Fixture::new();
        f.run("SETBIT k 9999 1");
        f.limits.max_string = 1_000;
        assert!(f.run("BITRANGEINTARRAY k 0 -1 ZEROS").contains("Use LIMIT"));
        f.check(&[
            ("BITRANGEINTARRAY k 0 -1 BIT ZEROS LIMIT 2", "*2 :0 :1"),
            (
                "BITRANGEINTARRAY k -9223372036854775808 9223372036854775807",
                "*1 :9999",
            ),
        ]);
    }

    proptest! {
        #[test]
        fn offsets_agree_with_bitcount_and_getbit(
            bytes in prop::collection::vec(prop_oneof![Just(0), any::<u8>()], 1..80),
            (start, end) in (-99i64..99, -99i64..99),
            unit in prop::sample::select(vec!["BIT", "BYTE"]),
        ) {
            let mut f = Fixture::new();
            f.run_argv(&[b"SET", b"k", &bytes]);
            let reply = f.run(&format!("BITRANGEINTARRAY k {start} {end} {unit}"));
            let offsets: Vec<usize> = reply.split(" :").skip(1).map(|at| at.parse().unwrap()).collect();
            prop_assert_eq!(f.run(&format!("BITCOUNT k {start} {end} {unit}")), format!(":{}", offsets.len()));
            prop_assert!(offsets.is_sorted_by(|a, b| a < b));
            prop_assert!(offsets.iter().all(|at| bytes[at / 8] & (0x80 >> (at % 8)) != 0));
        }
    }
}
