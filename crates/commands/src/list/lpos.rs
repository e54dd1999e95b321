//! LPOS: <https://redis.io/commands/lpos>.

use holdfast_storage::types::list::{List, ListEnd, ListSearch};

use super::ends::warm_matches;
use crate::args::{self, ArgCursor, Args};
use crate::cost::Cost;
use crate::ctx::{CmdResult, Command, Ctx, Outcome};
use crate::error::CmdError;
use crate::flags;
use crate::spec::{Arg, CommandGroup, KeySpec, Spec};

/// `LPOS key element [RANK rank] [COUNT num-matches] [MAXLEN len]`
pub(crate) const LPOS: Command = Command {
    spec: &Spec {
        name: "lpos",
        arity: -3,
        flags: flags!(Flags: READONLY),
        acl: flags!(Acl: LIST),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RO, ACCESS))],
        group: CommandGroup::List,
        since: "6.0.6",
        summary: "Returns the positions of an element in a list.",
        complexity: "O(N), N: elements compared",
        args: &[
            Arg::key("key", 0),
            Arg::string("element"),
            Arg::integer("rank").token("RANK").opt(),
            Arg::integer("num-matches").token("COUNT").opt(),
            Arg::integer("len").token("MAXLEN").opt(),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Value,
    run: lpos,
};

/// The search options of LPOS.
struct LposOptions {
    /// The end at which the search starts.
    end: ListEnd,
    /// Number of matches to skip.
    skip: u64,
    /// Number of matches to return. If `None`, the reply is a single index instead of an array.
    count: Option<usize>,
    /// Maximum number of elements to compare.
    max_len: usize,
}

impl LposOptions {
    fn parse(mut rest: ArgCursor<'_>) -> Result<Self, CmdError> {
        let mut search = Self {
            end: ListEnd::Front,
            skip: 0,
            count: None,
            max_len: usize::MAX,
        };
        while rest.left() > 0 {
            if rest.left() >= 2 && rest.accept("RANK") {
                let rank = args::negatable_int(rest.word()?, false)?;
                if rank == 0 {
                    return Err(CmdError::msg(
                        "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... \
                         or use negative to start from the end of the list",
                    ));
                }
                search.skip = rank.unsigned_abs() - 1;
                search.end = if rank < 0 { ListEnd::Back } else { ListEnd::Front };
            } else if rest.left() >= 2 && rest.accept("COUNT") {
                search.count = Some(parse_limit(rest.word()?, "ERR COUNT can't be negative")?);
            } else if rest.left() >= 2 && rest.accept("MAXLEN") {
                search.max_len = parse_limit(rest.word()?, "ERR MAXLEN can't be negative")?;
            } else {
                return Err(CmdError::Syntax);
            }
        }
        Ok(search)
    }

    /// Returns the indices of the matches, in search order.
    fn matches(&self, list: &List, element: &[u8]) -> impl Iterator<Item = usize> {
        let (len, end) = (list.len(), self.end);
        let mut rest = list.iter_end(end);
        rest.limit(self.max_len);
        let mut at = 0;
        let found = std::iter::from_fn(move || {
            at += rest.position_of(element)? + 1;
            Some(match end {
                ListEnd::Front => at - 1,
                ListEnd::Back => len - at,
            })
        });
        found.skip(usize::try_from(self.skip).unwrap_or(usize::MAX))
    }
}

fn parse_limit(text: &[u8], error: &'static str) -> Result<usize, CmdError> {
    let number = args::int(text).ok().and_then(|n| usize::try_from(n).ok());
    match number.ok_or(CmdError::msg(error))? {
        0 => Ok(usize::MAX),
        n => Ok(n),
    }
}

fn lpos(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let search = LposOptions::parse(args.cursor(3))?;
    let element = args.get(2);
    let needed = ListSearch {
        element,
        end: search.end,
        max_matches: search.count.unwrap_or(1).saturating_add(search.skip as usize),
        max_len: search.max_len,
    };
    warm_matches(&mut ctx.data, args.get(1), &needed)?;
    let list = ctx.data.read::<List>(args.get(1))?;
    match (list, search.count) {
        (None, None) => ctx.reply.null(),
        (None, Some(_)) => ctx.reply.array(0),
        (Some(list), None) => match search.matches(list, element).next() {
            None => ctx.reply.null(),
            Some(index) => ctx.reply.int(index as i64),
        },
        (Some(list), Some(count)) => {
            let deferred = ctx.reply.defer();
            let mut found = 0;
            for index in search.matches(list, element).take(count) {
                ctx.reply.int(index as i64);
                found += 1;
            }
            ctx.reply.finish_array(deferred, found);
        }
    }
    Ok(Outcome::Done)
}
