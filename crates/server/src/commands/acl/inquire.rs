//! ACL CAT, DRYRUN, GENPASS, WHOAMI: read-only subcommands.

use holdfast_acl::{Catalog, Denied};
use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{Acl, Arg, CommandGroup, Scope, Spec};
use holdfast_engine::acl::catalog;
use holdfast_engine::registry::Registry;
use holdfast_engine::session::Flow;
use holdfast_resp::OwnedFrame;
use rand::Rng;

use super::{Call, ServerCommand, ServerError, ServerResult};
use crate::commands::{Action, wrong_subcommand};

pub(super) const ACL_CAT: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "acl|cat",
        arity: -2,
        scope: Scope::AnyPrimary,
        flags: flags!(Flags: NOSCRIPT, LOADING, STALE),
        group: CommandGroup::Server,
        since: "6.0.0",
        summary: "Lists the categories, or the commands of one.",
        complexity: "O(N), N: categories or commands",
        args: &[Arg::string("categoryname").opt()],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(categories),
};

pub(super) const ACL_DRYRUN: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "acl|dryrun",
        arity: -4,
        flags: flags!(Flags: ADMIN, NOSCRIPT, LOADING, STALE, NOT_FORWARDED),
        group: CommandGroup::Server,
        since: "7.0.0",
        summary: "Reports whether a user may run a command, without running it.",
        complexity: "O(N), N: keys and patterns",
        args: &[
            Arg::string("username"),
            Arg::string("command"),
            Arg::string("arg").opt().multi(),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: Action::Server(dry_run),
};

pub(super) const ACL_GENPASS: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "acl|genpass",
        arity: -2,
        scope: Scope::AnyPrimary,
        flags: flags!(Flags: NOSCRIPT, LOADING, STALE),
        group: CommandGroup::Server,
        since: "6.0.0",
        summary: "Returns a random password.",
        complexity: "O(N), N: bits asked for",
        args: &[Arg::integer("bits").opt()],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: Action::Server(generate_password),
};

pub(super) const ACL_WHOAMI: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "acl|whoami",
        arity: 2,
        flags: flags!(Flags: NOSCRIPT, LOADING, STALE, NOT_FORWARDED),
        group: CommandGroup::Server,
        since: "6.0.0",
        summary: "Returns the name of this connection's user.",
        complexity: "O(1)",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(|call, _| {
        call.w.reply.bulk(call.session.login.account().name());
        Ok(Flow::Continue)
    }),
};

/// Maximum and default size of a generated password, in bits.
const MAX_PASSWORD_BITS: i64 = 4096;
const DEFAULT_PASSWORD_BITS: i64 = 256;

fn categories(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let names: Vec<&str> = match args.len() {
        2 => Acl::ALL.iter().map(|&(_, name)| name).collect(),
        3 => {
            let unknown = || {
                let name = String::from_utf8_lossy(args.get(2));
                ServerError(format!("ERR Unknown category '{name}'"))
            };
            catalog().names_of(Catalog::category(args.get(2)).ok_or_else(unknown)?)
        }
        _ => return Err(wrong_subcommand(call.entry, args)),
    };
    call.w.reply.array(names.len());
    for name in names {
        call.w.reply.bulk(name.as_bytes());
    }
    Ok(Flow::Continue)
}

fn dry_run(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let shown = |at: usize| String::from_utf8_lossy(args.get(at)).into_owned();
    let account = call.server.engine.acl.users.get(args.get(2));
    let account = account.ok_or_else(|| ServerError(format!("ERR User '{}' not found", shown(2))))?;
    let command = OwnedFrame::from_args(args.from(3));
    let unknown = || ServerError(format!("ERR Command '{}' not found", shown(3)));
    let frame = command.frame().ok_or_else(unknown)?;
    let entry = Registry::get().resolve(&frame).map_err(|_| unknown())?;
    if !entry.spec.arity_ok(frame.len()) {
        let name = entry.spec.name;
        return Err(ServerError(format!(
            "ERR wrong number of arguments for '{name}' command"
        )));
    }
    let db = call.session.db;
    let Err(denied) = account.user().check(entry.id, entry.spec, &frame, db) else {
        return call.ok();
    };
    let name = entry.spec.name.as_bytes();
    let action = match denied {
        Denied::Command => [b"run the '", name, b"' command"].concat(),
        Denied::Database(db) => format!("access database {db}").into_bytes(),
        Denied::Key(at) => [b"access the '", frame.arg(at), b"' key"].concat(),
        Denied::Channel(at) => [b"access the '", frame.arg(at), b"' channel"].concat(),
    };
    let text = [b"User ", account.name(), b" has no permissions to ", &action].concat();
    call.w.reply.bulk(&text);
    Ok(Flow::Continue)
}

fn generate_password(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let bits = match args.len() {
        2 => DEFAULT_PASSWORD_BITS,
        3 => args.int(2)?,
        _ => return Err(wrong_subcommand(call.entry, args)),
    };
    if !(1..=MAX_PASSWORD_BITS).contains(&bits) {
        return Err(ServerError(format!(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to {MAX_PASSWORD_BITS}"
        )));
    }
    let digits = (bits as usize).div_ceil(4);
    let mut bytes = vec![0u8; digits.div_ceil(2)];
    // Passwords need a cryptographically secure generator, so use `rand::rng()` instead of the worker's generator.
    rand::rng().fill_bytes(&mut bytes);
    let mut text = hex::encode(bytes);
    text.truncate(digits);
    call.w.reply.bulk(text.as_bytes());
    Ok(Flow::Continue)
}
