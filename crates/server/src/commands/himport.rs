//! HIMPORT and the subcommands that manage a connection's fieldsets: <https://redis.io/commands/himport>. Added in
//! Redis 8.10. HIMPORT SET is a data command.

use std::collections::HashSet;

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::spec::{Arg, CommandGroup, Spec};
use holdfast_commands::{BOUND_FIELDSET, flags};
use holdfast_engine::session::{Flow, MAX_FIELDSET_BYTES};
use holdfast_resp::OwnedFrame;

use super::{Action, Call, ServerCommand, ServerError, ServerResult, help};

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[&HIMPORT, &DISCARD, &DISCARDALL, &HELP, &PREPARE];

const HIMPORT: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "himport",
        arity: -2,
        group: CommandGroup::Hash,
        since: "8.10.0",
        summary: "Groups the subcommands that create many hashes with the same fields.",
        complexity: "Depends on the subcommand",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Container,
};

const DISCARD: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "himport|discard",
        arity: 3,
        flags: flags!(Flags: NOSCRIPT, NO_MULTI, NOT_FORWARDED, NO_STRIPES),
        acl: flags!(Acl: HASH),
        group: CommandGroup::Hash,
        since: "8.10.0",
        summary: "Removes a fieldset of this connection.",
        complexity: "O(1)",
        args: &[Arg::string("fieldset-name")],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(himport_discard),
};

const DISCARDALL: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "himport|discardall",
        arity: 2,
        flags: flags!(Flags: NOSCRIPT, NO_MULTI, NOT_FORWARDED, NO_STRIPES),
        acl: flags!(Acl: HASH),
        group: CommandGroup::Hash,
        since: "8.10.0",
        summary: "Removes all fieldsets of this connection.",
        complexity: "O(N), N: fieldsets",
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(himport_discardall),
};

const HELP: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "himport|help",
        arity: 2,
        flags: flags!(Flags: LOADING, STALE, NO_STRIPES),
        acl: flags!(Acl: HASH),
        group: CommandGroup::Hash,
        since: "8.10.0",
        summary: "Lists the subcommands.",
        complexity: "O(1)",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(himport_help),
};

const PREPARE: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "himport|prepare",
        arity: -4,
        flags: flags!(Flags: NOSCRIPT, NO_MULTI, NOT_FORWARDED, NO_STRIPES),
        acl: flags!(Acl: HASH),
        group: CommandGroup::Hash,
        since: "8.10.0",
        summary: "Gives a name to a list of hash fields, for this connection.",
        complexity: "O(N), N: fields given",
        args: &[Arg::string("fieldset-name"), Arg::string("field").multi()],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: Action::Server(himport_prepare),
};

fn himport_prepare(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let name = args.get(2);
    if name == BOUND_FIELDSET {
        return Err(ServerError::new("ERR this fieldset name is reserved"));
    }
    let is_too_large = args
        .from(3)
        .map(|field| field.len() + size_of::<usize>())
        .sum::<usize>()
        > MAX_FIELDSET_BYTES;
    let mut seen = HashSet::new();
    if !is_too_large && !args.from(3).all(|field| seen.insert(field)) {
        return Err(ServerError::new("ERR duplicate field name in fieldset"));
    }
    if is_too_large
        || !call
            .session
            .prepare_fieldset(name, OwnedFrame::from_args(args.from(3)))
    {
        return Err(ServerError(format!(
            "ERR the fieldsets of this connection would exceed {} MiB. Use fewer fields, or HIMPORT DISCARD",
            MAX_FIELDSET_BYTES >> 20
        )));
    }
    call.ok()
}

fn himport_discard(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    call.w
        .reply
        .int(call.session.discard_fieldset(args.get(2)).into());
    Ok(Flow::Continue)
}

fn himport_discardall(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    call.w.reply.int(call.session.discard_fieldsets() as i64);
    Ok(Flow::Continue)
}

fn himport_help(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    let lines = [
        (
            "PREPARE <fieldset> <field> [<field> ...]",
            "Give a name to a list of fields, for this connection.",
        ),
        (
            "SET <key> <fieldset> <value> [<value> ...]",
            "Create or replace a hash, with one value for each field.",
        ),
        ("DISCARD <fieldset>", "Remove a fieldset."),
        ("DISCARDALL", "Remove all fieldsets."),
    ];
    help(call, "HIMPORT", &lines)
}
