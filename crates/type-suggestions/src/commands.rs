//! FT.SUGADD, FT.SUGGET, FT.SUGDEL and FT.SUGLEN: <https://redis.io/commands/ft.sugadd>.
//!
//! Must not know: how a dictionary is stored or searched.

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::ctx::{CmdResult, Command, Ctx, Outcome};
use holdfast_commands::error::CmdError;
use holdfast_commands::flags;
use holdfast_commands::spec::{Acl, Arg, CommandGroup, KeySpec, Spec, ValueNeed};
use holdfast_storage::data::Edit;
use holdfast_storage::effects::{Class, Event};
use holdfast_storage::types::extension::ExtensionValue;
use holdfast_storage::value::{ExtensionKind, Kind};

use crate::dictionary::{Suggestion, SuggestionDictionary, valid_text};
use crate::lookup::{Completion, complete};

/// All commands of suggestion dictionaries.
pub const COMMANDS: &[&Command] = &[&ADD, &DEL, &GET, &LEN];

/// The number of suggestions that FT.SUGGET returns without MAX.
const DEFAULT_COUNT: usize = 5;

const ADDED: Event = Event(Class::Generic, "ft.sugadd");
const DELETED: Event = Event(Class::Generic, "ft.sugdel");

const KEY: Arg = Arg::key("key", 0);

const READ: Spec = Spec {
    flags: flags!(Flags: READONLY, MODULE),
    acl: Acl::SEARCH,
    keys: &[KeySpec::one(1, flags!(KeyFlags: RO, ACCESS))],
    group: CommandGroup::Search,
    ..Spec::DEFAULT
};

const ADD: Command = Command {
    spec: &Spec {
        name: "ft.sugadd",
        arity: -4,
        flags: flags!(Flags: WRITE, DENYOOM, MODULE),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RW, UPDATE))],
        summary: "Adds a string to a suggestion dictionary, or changes its score.",
        complexity: "O(log N), N: suggestions",
        args: &[
            KEY,
            Arg::string("string"),
            Arg::double("score"),
            Arg::word("incr", "INCR").opt(),
            Arg::string("payload").token("PAYLOAD").opt(),
        ],
        ..READ
    },
    cost: Cost::Constant,
    run: add,
};

const DEL: Command = Command {
    spec: &Spec {
        name: "ft.sugdel",
        arity: 3,
        flags: flags!(Flags: WRITE, MODULE),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RW, DELETE))],
        summary: "Deletes a string from a suggestion dictionary.",
        complexity: "O(log N), N: suggestions",
        args: &[KEY, Arg::string("string")],
        ..READ
    },
    cost: Cost::Constant,
    run: delete,
};

const GET: Command = Command {
    spec: &Spec {
        name: "ft.sugget",
        arity: -3,
        summary: "Returns the best suggestions that start with a prefix.",
        complexity: "O(N), N: suggestions with the prefix; with FUZZY, at most all suggestions",
        args: &[
            KEY,
            Arg::string("prefix"),
            Arg::word("fuzzy", "FUZZY").opt(),
            Arg::word("withscores", "WITHSCORES").opt(),
            Arg::word("withpayloads", "WITHPAYLOADS").opt(),
            Arg::integer("max").token("MAX").opt(),
        ],
        ..READ
    },
    cost: Cost::Value,
    run: get,
};

const LEN: Command = Command {
    spec: &Spec {
        name: "ft.suglen",
        arity: 2,
        keys: &[KeySpec::one(1, flags!(KeyFlags: RO))],
        values: ValueNeed::Never,
        summary: "Returns the number of strings in a suggestion dictionary.",
        complexity: "O(1)",
        args: &[KEY],
        ..READ
    },
    cost: Cost::Constant,
    run: |ctx, args| {
        let length = ctx
            .data
            .length(args.get(1), Kind::Extension(ExtensionKind::Suggestions))?;
        ctx.done_int(length as i64)
    },
};

fn add(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let invalid_score = || CmdError::msg("ERR invalid score");
    let (text, mut score) = (text(args.get(2))?, args.float(3).map_err(|_| invalid_score())?);
    let (mut cursor, mut increments, mut payload) = (args.cursor(4), false, None);
    while cursor.left() > 0 {
        if cursor.accept("INCR") {
            increments = true;
        } else if cursor.accept("PAYLOAD") {
            payload = Some(cursor.word()?);
        } else {
            return Err(CmdError::Syntax);
        }
    }
    let mut dictionary = ctx.data.edit_or_create::<SuggestionDictionary>(args.get(1))?;
    let old = dictionary.get(text);
    if let Some(old) = old.filter(|_| increments) {
        score += f64::from(old.score);
    }
    let payload = payload.map(Into::into).or_else(|| old?.payload.clone());
    let Some(suggestion) = Suggestion::new(text, score, payload) else {
        dictionary.unchanged();
        return Err(invalid_score());
    };
    replace(&mut dictionary, text, Some(suggestion));
    let length = dictionary.elements();
    dictionary.finish(ADDED, 1);
    ctx.done_int(length as i64)
}

fn delete(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let Some(mut dictionary) = ctx.data.edit::<SuggestionDictionary>(args.get(1))? else {
        return ctx.done_int(0);
    };
    let found = valid_text(args.get(2)).filter(|text| dictionary.get(text).is_some());
    match found {
        Some(text) => {
            replace(&mut dictionary, text, None);
            dictionary.finish(DELETED, 1);
        }
        None => dictionary.unchanged(),
    }
    ctx.done_int(found.is_some().into())
}

/// Stores or removes the suggestion with this text.
fn replace(dictionary: &mut Edit<'_, SuggestionDictionary>, text: &str, new: Option<Suggestion>) {
    let put = |dictionary: &mut SuggestionDictionary, text: &str, suggestion| match suggestion {
        Some(suggestion) => dictionary.insert(suggestion),
        None => dictionary.remove(text),
    };
    dictionary.change_with_undo(|dictionary, needs_undo| {
        let old = needs_undo.then(|| (text.to_owned(), dictionary.get(text).cloned()));
        put(dictionary, text, new);
        move |dictionary: &mut SuggestionDictionary| {
            if let Some((text, old)) = old {
                put(dictionary, &text, old);
            }
        }
    });
}

fn get(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let (prefix, mut cursor, mut count) = (text(args.get(2))?, args.cursor(3), DEFAULT_COUNT);
    let (mut is_fuzzy, mut with_scores, mut with_payloads) = (false, false, false);
    while cursor.left() > 0 {
        if cursor.accept("FUZZY") {
            is_fuzzy = true;
        } else if cursor.accept("WITHSCORES") {
            with_scores = true;
        } else if cursor.accept("WITHPAYLOADS") {
            with_payloads = true;
        } else if cursor.accept("MAX") {
            count = cursor.int()?.try_into().map_err(|_| CmdError::NotPositive)?;
        } else {
            return Err(CmdError::Syntax);
        }
    }
    let memory = ctx.working_memory();
    let found = match ctx.data.read::<SuggestionDictionary>(args.get(1))? {
        Some(dictionary) => {
            memory.take(count.min(dictionary.elements()) * size_of::<Completion<'_>>())?;
            complete(dictionary, prefix, is_fuzzy, count)
        }
        None => Vec::new(),
    };
    let reply = &mut *ctx.reply;
    reply.array(found.len() * (1 + usize::from(with_scores) + usize::from(with_payloads)));
    for Completion { rank, suggestion } in found {
        reply.bulk(suggestion.text().as_bytes());
        if with_scores {
            reply.double(rank.into());
        }
        match &suggestion.payload {
            Some(payload) if with_payloads => reply.bulk(payload),
            None if with_payloads => reply.null(),
            Some(_) | None => {}
        }
    }
    Ok(Outcome::Done)
}

fn text(argument: &[u8]) -> Result<&str, CmdError> {
    valid_text(argument).ok_or(CmdError::msg(
        "ERR a suggestion or prefix must be UTF-8 of at most 4096 bytes",
    ))
}
