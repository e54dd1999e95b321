//! CLIENT: <https://redis.io/commands/client-info>. Subcommands that get or set the calling connection's own state.
//! Other subcommands are in [`super::client_list`], [`super::client_kill`] and [`super::client_pause`].

use std::sync::atomic::Ordering;

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::error::CmdError;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, CommandGroup, Scope, Spec};
use holdfast_engine::client::{capability, flag};
use holdfast_engine::session::{Flow, Replies};

use super::auth::client_name;
use super::{Call, ServerCommand, ServerError, ServerResult, help};
use crate::commands::Action;

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[
    &CLIENT,
    &CLIENT_CAPA,
    &CLIENT_GETNAME,
    &CLIENT_HELP,
    &CLIENT_ID,
    &CLIENT_IMPORT_SOURCE,
    &CLIENT_NO_EVICT,
    &CLIENT_NO_TOUCH,
    &CLIENT_REPLICATION_ACKS,
    &CLIENT_REPLY,
    &CLIENT_SETINFO,
    &CLIENT_SETNAME,
];

pub(super) const CLIENT: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "client",
        arity: -2,
        group: CommandGroup::Connection,
        since: "2.4.0",
        summary: "Groups the subcommands for connections.",
        complexity: "Depends on the subcommand",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Container,
};

const CLIENT_CAPA: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "client|capa",
        arity: -3,
        flags: flags!(Flags: NOSCRIPT, LOADING, STALE, ALLOW_BUSY, KEEPS_CACHING, SETS_CONNECTION),
        acl: flags!(Acl: CONNECTION),
        group: CommandGroup::Connection,
        since: "8.0.0",
        summary: "Declares this client's capabilities.",
        complexity: "O(N), N: capabilities",
        args: &[Arg::string("capability").multi()],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: Action::Server(capa),
};

pub(super) const CLIENT_GETNAME: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "client|getname",
        arity: 2,
        scope: Scope::AnyPrimary,
        flags: flags!(Flags: NOSCRIPT, LOADING, STALE, KEEPS_CACHING),
        acl: flags!(Acl: CONNECTION),
        group: CommandGroup::Connection,
        since: "2.6.9",
        summary: "Returns the name of this connection.",
        complexity: "O(1)",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(getname),
};

const CLIENT_HELP: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "client|help",
        arity: 2,
        flags: flags!(Flags: LOADING, STALE, KEEPS_CACHING),
        acl: flags!(Acl: CONNECTION),
        group: CommandGroup::Connection,
        since: "5.0.0",
        summary: "Lists the subcommands of CLIENT.",
        complexity: "O(1)",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(|call, _| help(call, "CLIENT", HELP)),
};

pub(super) const CLIENT_ID: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "client|id",
        arity: 2,
        flags: flags!(Flags: NOSCRIPT, LOADING, STALE, KEEPS_CACHING, NOT_FORWARDED),
        acl: flags!(Acl: CONNECTION),
        group: CommandGroup::Connection,
        since: "5.0.0",
        summary: "Returns the id of this connection.",
        complexity: "O(1)",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(|call, _| {
        call.w.reply.int(call.session.client.id as i64);
        Ok(Flow::Continue)
    }),
};

const CLIENT_IMPORT_SOURCE: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "client|import-source",
        arity: 3,
        flags: flags!(Flags: NOSCRIPT, LOADING, STALE, KEEPS_CACHING, SETS_CONNECTION),
        acl: flags!(Acl: CONNECTION),
        group: CommandGroup::Connection,
        since: "8.1.0",
        summary: "Sets whether this connection imports data from another server, in import-mode.",
        complexity: "O(1)",
        args: &[Arg::one_of(
            "enabled",
            &[Arg::word("on", "ON"), Arg::word("off", "OFF")],
        )],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(import_source),
};

const CLIENT_NO_EVICT: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "client|no-evict",
        arity: 3,
        flags: flags!(Flags: ADMIN, NOSCRIPT, LOADING, STALE, KEEPS_CACHING, SETS_CONNECTION),
        acl: flags!(Acl: CONNECTION),
        group: CommandGroup::Connection,
        since: "7.0.0",
        summary: "Protects this connection from the eviction of clients.",
        complexity: "O(1)",
        args: &[Arg::one_of(
            "enabled",
            &[Arg::word("on", "ON"), Arg::word("off", "OFF")],
        )],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(|call, args| switch(call, args, flag::NO_EVICT)),
};

const CLIENT_NO_TOUCH: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "client|no-touch",
        arity: 3,
        flags: flags!(Flags: NOSCRIPT, LOADING, STALE, KEEPS_CACHING, SETS_CONNECTION),
        acl: flags!(Acl: CONNECTION),
        group: CommandGroup::Connection,
        since: "7.2.0",
        summary: "Sets whether this connection's commands count as use of the keys they touch.",
        complexity: "O(1)",
        args: &[Arg::one_of(
            "enabled",
            &[Arg::word("on", "ON"), Arg::word("off", "OFF")],
        )],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(|call, args| switch(call, args, flag::NO_TOUCH)),
};

const CLIENT_REPLICATION_ACKS: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "client|replication-acks",
        arity: 3,
        flags: flags!(Flags: NOSCRIPT, LOADING, STALE, KEEPS_CACHING, SETS_CONNECTION),
        acl: flags!(Acl: CONNECTION),
        group: CommandGroup::Connection,
        since: "7.2.0",
        summary: "Sets whether replies to this connection wait for in-sync cluster replicas.",
        complexity: "O(1)",
        args: &[Arg::one_of(
            "acks",
            &[Arg::word("in-sync", "IN-SYNC"), Arg::word("none", "NONE")],
        )],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(replication_acks),
};

const CLIENT_REPLY: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "client|reply",
        arity: 3,
        flags: flags!(Flags: NOSCRIPT, LOADING, STALE, KEEPS_CACHING, NO_CONSOLE, SETS_CONNECTION),
        acl: flags!(Acl: CONNECTION),
        group: CommandGroup::Connection,
        since: "3.2.0",
        summary: "Turns replies to this connection off and on.",
        complexity: "O(1)",
        args: &[Arg::one_of(
            "on_off_skip",
            &[
                Arg::word("on", "ON"),
                Arg::word("off", "OFF"),
                Arg::word("skip", "SKIP"),
            ],
        )],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(reply),
};

pub(super) const CLIENT_SETINFO: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "client|setinfo",
        arity: 4,
        flags: flags!(Flags: NOSCRIPT, LOADING, STALE, KEEPS_CACHING, SETS_CONNECTION),
        acl: flags!(Acl: CONNECTION),
        group: CommandGroup::Connection,
        since: "7.2.0",
        summary: "Records the name or version of the client library.",
        complexity: "O(1)",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        args: &[Arg::one_of(
            "attr",
            &[
                Arg::string("libname").token("LIB-NAME"),
                Arg::string("libver").token("LIB-VER"),
            ],
        )],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(setinfo),
};

pub(super) const CLIENT_SETNAME: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "client|setname",
        arity: 3,
        flags: flags!(Flags: NOSCRIPT, LOADING, STALE, KEEPS_CACHING, SETS_CONNECTION),
        acl: flags!(Acl: CONNECTION),
        group: CommandGroup::Connection,
        since: "2.6.9",
        summary: "Names this connection.",
        complexity: "O(1)",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        args: &[Arg::string("connection-name")],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(setname),
};

const HELP: &[(&str, &str)] = &[
    (
        "CAPA <capability> [...]",
        "Declare client capabilities: redirect, cross-slot.",
    ),
    (
        "CACHING (YES|NO)",
        "Track the keys of the next command, or do not, in OPTIN or OPTOUT mode.",
    ),
    (
        "GETREDIR",
        "Id of the client that gets this connection's invalidations.",
    ),
    ("GETNAME", "Name of this connection."),
    ("ID", "Id of this connection."),
    (
        "IMPORT-SOURCE (ON|OFF)",
        "Let this connection see expired keys in import-mode.",
    ),
    ("INFO", "This connection as LIST shows it."),
    ("KILL <ip:port>", "Close the connection from this address."),
    (
        "KILL <option> <value> [<option> <value> [...]]",
        "Close the connections that match all options: ID, TYPE, USER, ADDR, LADDR, MAXAGE, SKIPME, and those of LIST.",
    ),
    (
        "LIST [<option> <value> [...]]",
        "Open connections: TYPE, ID, USER, ADDR, LADDR, NAME, LIB-NAME, LIB-VER, FLAGS, DB, CAPA, IP (each also with NOT- before it), IDLE, MAXAGE, SKIPME.",
    ),
    (
        "NO-EVICT (ON|OFF)",
        "Spare this connection when clients are evicted.",
    ),
    ("NO-TOUCH (ON|OFF)", "Leave the access times of keys alone."),
    (
        "PAUSE <timeout> [WRITE|ALL]",
        "Pause all commands, or only writes, for a time in milliseconds.",
    ),
    (
        "REPLY (ON|OFF|SKIP)",
        "Turn replies on or off, or skip the next one.",
    ),
    (
        "SETINFO <LIB-NAME|LIB-VER> <text>",
        "Set the name or version of the client library.",
    ),
    ("SETNAME <name>", "Name this connection."),
    (
        "TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> [...]] [OPTIN] [OPTOUT] [NOLOOP]",
        "Notify this connection, or another one, when keys that it has read change.",
    ),
    ("TRACKINGINFO", "How keys are tracked for this connection."),
    (
        "UNBLOCK <id> [TIMEOUT|ERROR]",
        "End the wait of a client in a blocking command.",
    ),
    ("UNPAUSE", "End a pause."),
];

/// Handles CLIENT CAPA. Unknown capabilities are ignored.
fn capa(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    if args.from(2).any(|word| word.eq_ignore_ascii_case(b"redirect")) {
        let client = &call.session.client;
        client
            .capabilities
            .fetch_or(capability::REDIRECT, Ordering::Relaxed);
    }
    if args.from(2).any(|word| word.eq_ignore_ascii_case(b"cross-slot"))
        && let Some(forwarding) = call.server.forwarding.get()
    {
        if !call.server.engine.config.has_standalone_port() {
            return Err(ServerError::new(
                "ERR Requests over several slots need a standalone-port on all nodes",
            ));
        }
        forwarding.allow_cross_slot(call.session);
    }
    call.ok()
}

fn import_source(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    if !args.is(2, "OFF") && !call.server.engine.config.import_mode() {
        return Err(ServerError::new("ERR Server is not in import mode"));
    }
    switch(call, args, flag::IMPORT_SOURCE)
}

fn getname(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    let names = call.session.client.names.lock();
    match names.name.as_str() {
        "" => call.w.reply.null(),
        name => call.w.reply.bulk(name.as_bytes()),
    }
    drop(names);
    Ok(Flow::Continue)
}

fn setname(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let name = client_name(args.get(2))?;
    call.session.client.change_names(|names| names.name = name);
    call.ok()
}

fn setinfo(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let (word, text) = (args.get(2), args.get(3));
    let is_name = word.eq_ignore_ascii_case(b"LIB-NAME");
    if !is_name && !word.eq_ignore_ascii_case(b"LIB-VER") {
        let word = String::from_utf8_lossy(word);
        return Err(ServerError(format!("ERR Unrecognized option '{word}'")));
    }
    let what = if is_name { "lib-name" } else { "lib-ver" };
    let text = client_name(text).map_err(|_| {
        ServerError(format!(
            "ERR {what} cannot contain spaces, newlines or special characters."
        ))
    })?;
    if is_name {
        call.session.library_style = holdfast_resp::ModuleStyle::of_library(&text);
        call.w.reply.library_style = call.session.library_style;
    }
    call.session.client.change_names(|names| match is_name {
        true => names.lib_name = text,
        false => names.lib_ver = text,
    });
    call.ok()
}

fn replication_acks(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let word = args.get(2);
    let waits = word.eq_ignore_ascii_case(b"in-sync");
    if !waits && !word.eq_ignore_ascii_case(b"none") {
        return Err(CmdError::Syntax.into());
    }
    call.session.client.set_flag(flag::NO_REPLICATION_ACKS, !waits);
    call.ok()
}

fn switch(call: &mut Call<'_, '_>, args: Args<'_>, bit: u32) -> ServerResult {
    let on = match (args.is(2, "ON"), args.is(2, "OFF")) {
        (true, _) => true,
        (_, true) => false,
        _ => return Err(CmdError::Syntax.into()),
    };
    call.session.client.set_flag(bit, on);
    call.ok()
}

fn reply(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let replies = &mut call.session.replies;
    if args.is(2, "ON") {
        *replies = Replies::On;
        return call.ok();
    }
    if args.is(2, "OFF") {
        *replies = Replies::Off;
    } else if args.is(2, "SKIP") {
        if *replies != Replies::Off {
            *replies = Replies::SkipNext;
        }
    } else {
        return Err(CmdError::Syntax.into());
    }
    Ok(Flow::Continue)
}
