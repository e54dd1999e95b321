//! FCALL and FCALL_RO.

use std::sync::Arc;

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, BeginSearch, CommandGroup, Find, KeySpec, Spec};
use holdfast_engine::scripting::busy::ScriptKind;
use holdfast_engine::scripting::local::Local;
use holdfast_engine::scripting::run::{self, ScriptJob};
use holdfast_scripting::ScriptError;

use super::{READ_ONLY_KEYS_NOTE, READ_WRITE_KEYS_NOTE, number_of_keys};
use crate::commands::{Action, Call, ServerCommand, ServerError, ServerResult};

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[&FCALL, &FCALL_RO];

const FCALL: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "fcall",
        arity: -3,
        flags: flags!(
            Flags: NOSCRIPT, STALE, SKIP_MONITOR, NO_MANDATORY_KEYS, MOVABLEKEYS, MAY_REPLICATE, LOGGED,
            CALLS_FUNCTION
        ),
        acl: flags!(Acl: SCRIPTING),
        keys: &[KeySpec {
            notes: READ_WRITE_KEYS_NOTE,
            flags: flags!(KeyFlags: RW, ACCESS, UPDATE),
            begin: BeginSearch::Index(2),
            find: Find::KeyNum {
                num: 0,
                first: 1,
                step: 1,
            },
        }],
        group: CommandGroup::Scripting,
        since: "7.0.0",
        summary: "Calls a function of a library.",
        complexity: "Depends on what the function does",
        args: &[
            Arg::string("function"),
            Arg::integer("numkeys"),
            Arg::key("key", 0).opt().multi(),
            Arg::string("arg").opt().multi(),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(fcall),
};

const FCALL_RO: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "fcall_ro",
        arity: -3,
        flags: flags!(Flags: READONLY, NOSCRIPT, STALE, SKIP_MONITOR, NO_MANDATORY_KEYS, MOVABLEKEYS, CALLS_FUNCTION),
        acl: flags!(Acl: SCRIPTING),
        keys: &[KeySpec {
            notes: READ_ONLY_KEYS_NOTE,
            flags: flags!(KeyFlags: RO, ACCESS),
            begin: BeginSearch::Index(2),
            find: Find::KeyNum {
                num: 0,
                first: 1,
                step: 1,
            },
        }],
        group: CommandGroup::Scripting,
        since: "7.0.0",
        summary: "Calls a function of a library that does not write.",
        complexity: "Depends on what the function does",
        args: &[
            Arg::string("function"),
            Arg::integer("numkeys"),
            Arg::key("key", 0).opt().multi(),
            Arg::string("arg").opt().multi(),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(fcall_ro),
};

fn fcall(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    call_function(call, args, false)
}

fn fcall_ro(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    call_function(call, args, true)
}

fn call_function(call: &mut Call<'_, '_>, args: Args<'_>, read_only: bool) -> ServerResult {
    let mut local = Local::take(&call.server.engine.scripts).map_err(ServerError)?;
    run::refresh(&call.server.engine, &mut local);
    let result = run_function(call, &mut local, args, read_only);
    local.give_back();
    result
}

fn run_function(call: &mut Call<'_, '_>, local: &mut Local, args: Args<'_>, read_only: bool) -> ServerResult {
    const NONE: &str = "ERR Function not found";
    let libraries = Arc::clone(&local.libraries);
    let function = libraries
        .function(args.get(1))
        .ok_or_else(|| ServerError::new(NONE))?;
    let keys = number_of_keys(&args, "ERR Bad number of keys provided")?;
    let job = ScriptJob {
        kind: ScriptKind::Function,
        name: &String::from_utf8_lossy(&function.name),
        flags: function.flags,
        read_only,
        learned: &function.learned,
        command: args.frame(),
        keys,
    };
    run::run(&mut call.request(), local, &job, &|vm, arguments, host, limit| {
        vm.call(&function.name, arguments, limit, host)
            .unwrap_or_else(|| Err(ScriptError::new(NONE)))
    })
}
