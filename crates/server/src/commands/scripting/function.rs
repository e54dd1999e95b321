//! The FUNCTION subcommands, except DUMP and RESTORE.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, CommandGroup, Merge, Scope, Spec};
use holdfast_engine::client::flag;
use holdfast_engine::scripting::busy::{BUSY_SCRIPT, ScriptKind};
use holdfast_engine::scripting::libraries::{Library, LibrarySet};
use holdfast_engine::scripting::run;
use holdfast_engine::session::Flow;
use holdfast_engine::worker::Source;
use holdfast_engine::{READONLY, RESTORE_MARKER, admission, execute};
use holdfast_scripting::library_header;
use holdfast_storage::glob;
use holdfast_storage::keyspace::StripeSet;

use super::script::kill_kind;
use crate::commands::{
    Action, Call, ServerCommand, ServerError, ServerResult, cluster_wide, help, wrong_subcommand,
};

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[&FUNCTION, &DELETE, &FLUSH, &HELP, &KILL, &LIST, &LOAD, &STATS];

const FUNCTION: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "function",
        arity: -2,
        group: CommandGroup::Scripting,
        since: "7.0.0",
        summary: "Libraries of Lua functions.",
        complexity: "Depends on the subcommand",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Container,
};

const DELETE: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "function|delete",
        arity: 3,
        flags: flags!(Flags: WRITE, NOSCRIPT, LOGGED, CLUSTER_WIDE),
        acl: flags!(Acl: SCRIPTING),
        group: CommandGroup::Scripting,
        since: "7.0.0",
        summary: "Removes a library with its functions.",
        complexity: "O(N), N: functions",
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        args: &[Arg::string("library-name")],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(delete),
};

const FLUSH: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "function|flush",
        arity: -2,
        flags: flags!(Flags: WRITE, NOSCRIPT, LOGGED, CLUSTER_WIDE),
        acl: flags!(Acl: SCRIPTING),
        group: CommandGroup::Scripting,
        since: "7.0.0",
        summary: "Removes all libraries.",
        complexity: "O(N), N: functions",
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        args: &[Arg::one_of("async", &[Arg::word("async", "ASYNC"), Arg::word("sync", "SYNC")]).opt()],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(flush),
};

const HELP: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "function|help",
        arity: 2,
        flags: flags!(Flags: LOADING, STALE),
        acl: flags!(Acl: SCRIPTING),
        group: CommandGroup::Scripting,
        since: "7.0.0",
        summary: "Explains the subcommands of FUNCTION.",
        complexity: "O(1)",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(show_help),
};

const KILL: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "function|kill",
        arity: 2,
        scope: Scope::Primaries(Merge::OneSucceeded),
        flags: flags!(Flags: NOSCRIPT, ALLOW_BUSY, PRECEDES_PROMOTION),
        acl: flags!(Acl: SCRIPTING),
        group: CommandGroup::Scripting,
        since: "7.0.0",
        summary: "Stops the running function, if it has not written.",
        complexity: "O(1)",
        tips: &["request_policy:all_shards", "response_policy:one_succeeded"],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(kill),
};

const LIST: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "function|list",
        arity: -2,
        scope: Scope::AnyPrimary,
        flags: flags!(Flags: NOSCRIPT),
        acl: flags!(Acl: SCRIPTING),
        group: CommandGroup::Scripting,
        since: "7.0.0",
        summary: "Lists libraries and their functions.",
        complexity: "O(N), N: functions",
        tips: &["nondeterministic_output_order"],
        args: &[
            Arg::string("library-name-pattern").token("LIBRARYNAME").opt(),
            Arg::word("withcode", "WITHCODE").opt(),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(list),
};

const LOAD: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "function|load",
        arity: -3,
        flags: flags!(Flags: WRITE, DENYOOM, NOSCRIPT, LOGGED, CLUSTER_WIDE),
        acl: flags!(Acl: SCRIPTING),
        group: CommandGroup::Scripting,
        since: "7.0.0",
        summary: "Loads a function library.",
        complexity: "O(1), plus the time to run the library's code",
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        args: &[
            Arg::word("replace", "REPLACE").opt(),
            Arg::string("function-code"),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(load),
};

const STATS: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "function|stats",
        arity: 2,
        scope: Scope::OneNode,
        flags: flags!(Flags: NOSCRIPT, ALLOW_BUSY),
        acl: flags!(Acl: SCRIPTING),
        group: CommandGroup::Scripting,
        since: "7.0.0",
        summary: "Reports which function runs, and how many there are.",
        complexity: "O(1)",
        tips: &[
            "nondeterministic_output",
            "request_policy:all_shards",
            "response_policy:special",
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(stats),
};

fn delete(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    if cluster_wide::arrived_by_replication(call) {
        return call.ok();
    }
    if cluster_wide::applies(call)? {
        return cluster_wide::functions::delete(call, args.get(2));
    }
    change_libraries(call, args, |set| match set.remove(args.get(2)) {
        true => Ok(()),
        false => Err(ServerError::new("ERR Library not found")),
    })?;
    call.ok()
}

fn flush(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    if args.len() > 3 {
        return Err(wrong_subcommand(call.entry, args));
    }
    let mode = args.opt(2).map(<[u8]>::to_ascii_uppercase);
    if !matches!(mode.as_deref(), None | Some(b"ASYNC" | b"SYNC")) {
        return Err(ServerError::new(
            "ERR FUNCTION FLUSH only supports SYNC|ASYNC option",
        ));
    }
    if cluster_wide::arrived_by_replication(call) {
        return call.ok();
    }
    if cluster_wide::applies(call)? {
        return cluster_wide::functions::flush(call);
    }
    change_libraries(call, args, |set| {
        set.clear();
        Ok(())
    })?;
    call.ok()
}

fn show_help(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    help(
        call,
        "FUNCTION",
        &[
            ("DELETE <library>", "Removes a library."),
            ("DUMP", "Returns all libraries as one string, for RESTORE."),
            ("FLUSH [ASYNC|SYNC]", "Removes all libraries."),
            ("KILL", "Stops the running function, unless it has written."),
            (
                "LIST [LIBRARYNAME <pattern>] [WITHCODE]",
                "Lists libraries and their functions, with the code if asked for.",
            ),
            (
                "LOAD [REPLACE] <code>",
                "Creates a library, optionally replacing one of the same name.",
            ),
            (
                "RESTORE <payload> [FLUSH|APPEND|REPLACE]",
                "Restores a DUMP payload: FLUSH replaces all libraries, APPEND (the default) adds to them, REPLACE overwrites those of the same name.",
            ),
            ("STATS", "Reports which function runs, and how many there are."),
        ],
    )
}

fn kill(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    kill_kind(call, ScriptKind::Function)
}

fn list(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let (mut pattern, mut with_code) = (None, false);
    let mut words = args.cursor(2);
    while let Some(word) = words.peek() {
        if !with_code && words.accept("WITHCODE") {
            with_code = true;
        } else if pattern.is_none() && words.accept("LIBRARYNAME") {
            let given = words.next();
            pattern = Some(given.ok_or_else(|| ServerError::new("ERR library name argument was not given"))?);
        } else {
            let word = String::from_utf8_lossy(word);
            return Err(ServerError(format!("ERR Unknown argument {word}")));
        }
    }
    let set = call.server.engine.scripts.libraries.get();
    let chosen: Vec<_> = set
        .iter()
        .filter(|l| pattern.is_none_or(|p| glob::matches(p, &l.name, true)))
        .collect();
    let reply = &mut call.w.reply;
    reply.array(chosen.len());
    for library in chosen {
        reply.map(3 + usize::from(with_code));
        reply.bulk(b"library_name");
        reply.bulk(&library.name);
        reply.bulk(b"engine");
        reply.bulk(b"LUA");
        reply.bulk(b"functions");
        reply.array(library.functions.len());
        for function in &library.functions {
            reply.map(3);
            reply.bulk(b"name");
            reply.bulk(&function.name);
            reply.bulk(b"description");
            match &function.description {
                Some(text) => reply.bulk(text),
                None => reply.null(),
            }
            reply.bulk(b"flags");
            reply.set(function.flags.names().count());
            function.flags.names().for_each(|name| reply.simple(name));
        }
        if with_code {
            reply.bulk(b"library_code");
            reply.bulk(&library.code);
        }
    }
    Ok(Flow::Continue)
}

fn load(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let mut replace = false;
    let last = args.len() - 1;
    for i in 2..last {
        if !args.get(i).eq_ignore_ascii_case(b"REPLACE") {
            let word = String::from_utf8_lossy(args.get(i));
            return Err(ServerError(format!("ERR Unknown option given: {word}")));
        }
        replace = true;
    }
    if cluster_wide::arrived_by_replication(call) {
        return call.ok();
    }
    let code = args.get(last);
    if cluster_wide::applies(call)? {
        let library = read_additional_library(call, code)?;
        return cluster_wide::functions::load(call, library, replace, |error| format!("ERR {error}"));
    }
    let name = library_header(code)
        .map_err(|e| ServerError(format!("ERR {e}")))?
        .name;
    let server = Arc::clone(call.server);
    if !replace && server.engine.scripts.libraries.get().library(name).is_some() {
        let name = String::from_utf8_lossy(name);
        return Err(ServerError(format!("ERR Library '{name}' already exists")));
    }
    let library = read_additional_library(call, code)?;
    change_libraries(call, args, |set| {
        set.add(library, replace)
            .map_err(|e| ServerError(format!("ERR {e}")))
    })?;
    call.w.reply.bulk(name);
    Ok(Flow::Continue)
}

fn read_additional_library(call: &mut Call<'_, '_>, code: &[u8]) -> Result<Library, ServerError> {
    let library = read_library(call, code)?;
    let loaded = call.server.engine.scripts.libraries.get();
    run::check_room_for_libraries(call.w, std::slice::from_ref(&library), &loaded)?;
    Ok(library)
}

/// Runs the code of a library to discover its functions. Only a library from a client has a memory limit, and
/// must not use the server's own name.
pub(super) fn read_library(call: &mut Call<'_, '_>, code: &[u8]) -> Result<Library, ServerError> {
    match call.w.source {
        Source::Mirror | Source::Replay => run::read_library(&call.server.engine, code),
        Source::Clients => {
            let library = run::read_new_library(call.w, code)?;
            let is_marker = |name: &[u8]| name.eq_ignore_ascii_case(RESTORE_MARKER.as_bytes());
            let is_reserved = is_marker(&library.name)
                || library.functions.iter().any(|function| is_marker(&function.name));
            if is_reserved && !call.session.client.has_flag(flag::RESTORE_ACCESS) {
                return Err(ServerError(format!(
                    "ERR The name '{RESTORE_MARKER}' is reserved for 'holdfast restore'. Choose another name"
                )));
            }
            Ok(library)
        }
    }
}

/// Lets `edit` change the libraries, and logs the command `args`.
///
/// # Errors
/// Fails without a change if `edit` fails, or if this server has become a replica in the meantime.
pub(super) fn change_libraries(
    call: &mut Call<'_, '_>,
    args: Args<'_>,
    edit: impl FnOnce(&mut LibrarySet) -> Result<(), ServerError>,
) -> Result<(), ServerError> {
    let (engine, db) = (call.w.engine_handle(), call.session.db);
    // A transaction that has changed the libraries holds all stripes. Wait until it is logged or undone.
    call.with_stripes(&StripeSet::of([0].into_iter()), |_, w| {
        let before = engine.scripts.libraries.get();
        let mut change = engine.scripts.libraries.change();
        if w.source == Source::Clients && engine.role.is_replica() && engine.is_read_only() {
            return Err(ServerError::new(READONLY));
        }
        admission::ensure_current_aof(w).map_err(ServerError::new)?;
        edit(&mut change.set)?;
        change.commit(&engine, || execute::log_call(w, db, args));
        execute::undo::on_undo(w, move |w| {
            let mut change = w.engine.scripts.libraries.change();
            change.set = Arc::unwrap_or_clone(before);
            change.commit(&w.engine, || {});
        });
        Ok(())
    })
}

fn stats(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    let scripts = &call.server.engine.scripts;
    // FUNCTION STATS can describe a running function, but not a running EVAL script. In the EVAL case, reply BUSY.
    if scripts.busy.flag.load(Ordering::Relaxed) && scripts.busy.oldest(ScriptKind::Function).is_none() {
        return Err(ServerError::new(BUSY_SCRIPT));
    }
    let (libraries, functions) = scripts.libraries.get().counts();
    let running = scripts.busy.oldest(ScriptKind::Function);
    let reply = &mut call.w.reply;
    reply.map(2);
    reply.bulk(b"running_script");
    match running {
        None => reply.null(),
        Some(run) => {
            reply.map(3);
            reply.bulk(b"name");
            reply.bulk(run.name.as_bytes());
            reply.bulk(b"command");
            reply.array(run.command.len());
            run.command.iter().for_each(|word| reply.bulk(word));
            reply.bulk(b"duration_ms");
            reply.int(run.began.elapsed().as_millis() as i64);
        }
    }
    reply.bulk(b"engines");
    reply.map(1);
    reply.bulk(b"LUA");
    reply.map(2);
    reply.bulk(b"libraries_count");
    reply.int(libraries as i64);
    reply.bulk(b"functions_count");
    reply.int(functions as i64);
    Ok(Flow::Continue)
}
