//! ZMOVE, BZMOVE and ZMOVEMEMBER: <https://redis.io/commands/zmove>. Added in Redis 8.12. They are logged as ZADD and
//! ZREM, which every server knows.

use std::collections::HashSet;

use holdfast_resp::format_double;
use holdfast_storage::effects::{Class, Event};
use holdfast_storage::types::set::SetMembers;
use holdfast_storage::types::zset::{ScoreRange, Zset};
use holdfast_storage::value::ValueRef;

use super::bounds;
use super::pop::{ScoreEnd, wait};
use super::sources::Members;
use crate::args::{self, ArgCursor, Args};
use crate::cost::{self, Cost};
use crate::ctx::{CmdResult, Command, Ctx, Outcome, Propagation};
use crate::element_expiry::names;
use crate::error::CmdError;
use crate::flags;
use crate::set::expire::MEMBERS;
use crate::spec::{Arg, CommandGroup, KeySpec, Spec};
use crate::timeout;

/// `ZMOVE source destination <MIN|MAX|BYSCORE min max> [COUNT count]`
pub(crate) const ZMOVE: Command = Command {
    spec: &Spec {
        name: "zmove",
        arity: -4,
        flags: flags!(Flags: WRITE, DENYOOM),
        acl: flags!(Acl: SORTEDSET),
        keys: KEYS,
        group: CommandGroup::SortedSet,
        since: "8.12.0",
        summary: "Moves the lowest or highest members, or those in a score range, to another sorted set.",
        complexity: "O(M*log(N)), N: members of the larger set, M: members moved",
        args: &[
            Arg::key("source", 0),
            Arg::key("destination", 1),
            Arg::one_of(
                "selection",
                &[
                    Arg::word("min", "MIN"),
                    Arg::word("max", "MAX"),
                    Arg::block("range", &[Arg::double("min"), Arg::double("max")]).token("BYSCORE"),
                ],
            ),
            COUNT,
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Part(|args, all| {
        let default = if args.is(3, "BYSCORE") { all } else { 1 };
        cost::option(args, "COUNT", 1).unwrap_or(default)
    }),
    run: zmove,
};

/// `BZMOVE source destination <MIN|MAX> timeout [COUNT count]`
pub(crate) const BZMOVE: Command = Command {
    spec: &Spec {
        name: "bzmove",
        arity: -5,
        flags: flags!(Flags: WRITE, DENYOOM, BLOCKING),
        acl: flags!(Acl: SORTEDSET),
        keys: KEYS,
        group: CommandGroup::SortedSet,
        since: "8.12.0",
        summary: "Moves the lowest or highest members to another sorted set. Blocks if the source is empty.",
        complexity: "O(M*log(N)), N: members of the larger set, M: members moved",
        args: &[
            Arg::key("source", 0),
            Arg::key("destination", 1),
            Arg::one_of("where", &[Arg::word("min", "MIN"), Arg::word("max", "MAX")]),
            Arg::double("timeout"),
            COUNT,
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::COUNT_OPTION,
    run: bzmove,
};

/// `ZMOVEMEMBER source destination [NX|XX] MEMBERS nummembers member [member ...]`
pub(crate) const ZMOVEMEMBER: Command = Command {
    spec: &Spec {
        name: "zmovemember",
        arity: -6,
        flags: flags!(Flags: WRITE, DENYOOM),
        acl: flags!(Acl: SORTEDSET),
        keys: KEYS,
        group: CommandGroup::SortedSet,
        since: "8.12.0",
        summary: "Moves the given members to another sorted set.",
        complexity: "O(M*log(N)), N: members of the larger set, M: members given",
        args: &[
            Arg::key("source", 0),
            Arg::key("destination", 1),
            Arg::one_of("condition", &[Arg::word("nx", "NX"), Arg::word("xx", "XX")]).opt(),
            MEMBERS,
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: zmovemember,
};

/// The destination needs UPDATE, because a member that it already has gets a new score.
const KEYS: &[KeySpec] = &[
    KeySpec::one(1, flags!(KeyFlags: RW, ACCESS, DELETE)),
    KeySpec::one(2, flags!(KeyFlags: RW, UPDATE)),
];
const COUNT: Arg = Arg::integer("count").token("COUNT").opt();

/// Maximum number of members per logged command.
const MAX_LOGGED_MEMBERS: usize = 1024;

fn zmove(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let mut rest = args.cursor(3);
    let has_source = if rest.accept("BYSCORE") {
        let range = bounds::scores(rest.word()?, rest.word()?)?;
        let count = count(rest)?.unwrap_or(usize::MAX);
        move_members(ctx, args, |source, _| in_range(source, &range, count))?
    } else {
        let end = ScoreEnd::parse(rest.word()?)?;
        let count = count(rest)?.unwrap_or(1);
        move_members(ctx, args, |source, _| at_end(source, end, count))?
    };
    if !has_source {
        ctx.reply.null_array();
    }
    Ok(Outcome::Done)
}

fn bzmove(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let end = ScoreEnd::parse(args.get(3))?;
    let timeout_ms = timeout::parse(args.get(4), ctx.data.now_ms)?;
    let count = count(args.cursor(5))?.unwrap_or(1);
    match move_members(ctx, args, |source, _| at_end(source, end, count))? {
        true => Ok(Outcome::Done),
        false => Ok(wait(ctx, 1..2, timeout_ms)),
    }
}

fn zmovemember(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let must_be_new = (args.is(3, "NX") || args.is(3, "XX")).then(|| args.is(3, "NX"));
    let members = names::<SetMembers>(args, 3 + usize::from(must_be_new.is_some()))?;
    let select = |source: &Zset, destination: Option<&Zset>| {
        let is_new = |member: &[u8]| destination.is_none_or(|zset| zset.score(member).is_none());
        let mut seen = HashSet::new();
        members
            .filter(|member| must_be_new.is_none_or(|new| is_new(member) == new))
            .filter_map(|member| Some((member, source.score(member)?)))
            .filter(|(member, _)| seen.insert(*member))
            .map(|(member, score)| (member.to_vec(), score))
            .collect()
    };
    if !move_members(ctx, args, select)? {
        ctx.reply.null_array();
    }
    Ok(Outcome::Done)
}

/// Parses `[COUNT count]`, which ends the command.
fn count(mut rest: ArgCursor<'_>) -> Result<Option<usize>, CmdError> {
    let text = rest.accept("COUNT").then(|| rest.word()).transpose()?;
    rest.end()?;
    let positive = |text| match args::int(text).map(usize::try_from) {
        Ok(Ok(count @ 1..)) => Ok(count),
        Ok(_) | Err(_) => Err(CmdError::msg("ERR count should be greater than 0")),
    };
    text.map(positive).transpose()
}

fn at_end(zset: &Zset, end: ScoreEnd, count: usize) -> Members {
    let all = zset.iter().map(|(member, score)| (member.to_vec(), score));
    match end {
        ScoreEnd::Min => all.take(count).collect(),
        ScoreEnd::Max => all.rev().take(count).collect(),
    }
}

fn in_range(zset: &Zset, range: &ScoreRange, count: usize) -> Members {
    let members = zset.range(zset.score_range(range)).take(count);
    members.map(|(member, score)| (member.to_vec(), score)).collect()
}

/// Moves the members that `select` returns for the source and the destination, and replies with them. Returns `false`
/// without a reply if the source does not exist. The destination's type is then not checked.
fn move_members(
    ctx: &mut Ctx<'_, '_>,
    args: Args<'_>,
    select: impl FnOnce(&Zset, Option<&Zset>) -> Members,
) -> Result<bool, CmdError> {
    let (from, to) = (args.get(1), args.get(2));
    let members = match ctx.data.get_pair_for_write(from, to) {
        [None, _] => return Ok(false),
        [Some(ValueRef::Zset(_)), _] if from == to => Members::new(),
        [Some(ValueRef::Zset(source)), None] => select(source, None),
        [Some(ValueRef::Zset(source)), Some(ValueRef::Zset(destination))] => {
            select(source, Some(destination))
        }
        [Some(_), _] => return Err(CmdError::WrongType),
    };
    if members.is_empty() {
        ctx.reply.null_array();
        return Ok(true);
    }
    ctx.reply.array(members.len());
    let mut destination = ctx.data.edit_or_create::<Zset>(to)?;
    for (member, score) in &members {
        destination.insert(member, *score, &ctx.limits.zset);
        ctx.reply.array(2);
        ctx.reply.bulk(member);
        ctx.reply.double(*score);
    }
    destination.finish(Event(Class::Zset, "zadd"), members.len() as u64);
    if let Some(mut source) = ctx.data.edit::<Zset>(from)? {
        members.iter().for_each(|(member, _)| _ = source.remove(member));
        source.finish(Event(Class::Zset, "zrem"), members.len() as u64);
    }
    if ctx.log.is_enabled() {
        members
            .chunks(MAX_LOGGED_MEMBERS)
            .for_each(|chunk| log_move(ctx.log, from, to, chunk));
    }
    Ok(true)
}

fn log_move(log: &mut Propagation, from: &[u8], to: &[u8], members: &[(Vec<u8>, f64)]) {
    let mut scores = vec![Vec::new(); members.len()];
    let (mut add, mut remove): (Vec<&[u8]>, Vec<&[u8]>) = (vec![b"ZADD", to], vec![b"ZREM", from]);
    for ((member, score), text) in members.iter().zip(&mut scores) {
        format_double(*score, text);
        add.extend([&text[..], member]);
        remove.push(member);
    }
    log.rewrite(&add);
    log.rewrite(&remove);
}
