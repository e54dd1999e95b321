//! EVAL, EVALSHA, EVAL_RO, EVALSHA_RO.

use std::rc::Rc;
use std::sync::Arc;

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, BeginSearch, CommandGroup, Find, KeySpec, Spec};
use holdfast_engine::scripting::busy::ScriptKind;
use holdfast_engine::scripting::cache::{Script, parse_sha, sha_of};
use holdfast_engine::scripting::local::{CompiledScript, Local};
use holdfast_engine::scripting::run::{self, ScriptJob};
use holdfast_engine::worker::Worker;

use super::{READ_ONLY_KEYS_NOTE, READ_WRITE_KEYS_NOTE, number_of_keys};
use crate::commands::{Action, Call, ServerCommand, ServerError, ServerResult};
use crate::server::Server;

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[&EVAL, &EVALSHA, &EVAL_RO, &EVALSHA_RO];

const EVAL: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "eval",
        arity: -3,
        flags: flags!(Flags: NOSCRIPT, STALE, SKIP_MONITOR, NO_MANDATORY_KEYS, MOVABLEKEYS, MAY_REPLICATE, LOGGED),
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
        since: "2.6.0",
        summary: "Runs a Lua script.",
        complexity: "Depends on what the script does",
        args: &[
            Arg::string("script"),
            Arg::integer("numkeys"),
            Arg::key("key", 0).opt().multi(),
            Arg::string("arg").opt().multi(),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(eval),
};

const EVAL_RO: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "eval_ro",
        arity: -3,
        flags: flags!(Flags: READONLY, NOSCRIPT, STALE, SKIP_MONITOR, NO_MANDATORY_KEYS, MOVABLEKEYS),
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
        summary: "Runs a Lua script that does not write.",
        complexity: "Depends on what the script does",
        args: &[
            Arg::string("script"),
            Arg::integer("numkeys"),
            Arg::key("key", 0).opt().multi(),
            Arg::string("arg").opt().multi(),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(eval_ro),
};

const EVALSHA: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "evalsha",
        arity: -3,
        flags: flags!(
            Flags: NOSCRIPT, STALE, SKIP_MONITOR, NO_MANDATORY_KEYS, MOVABLEKEYS, MAY_REPLICATE, LOGGED, CALLS_DIGEST
        ),
        acl: flags!(Acl: SCRIPTING),
        keys: &[KeySpec::counted(2, flags!(KeyFlags: RW, ACCESS, UPDATE))],
        group: CommandGroup::Scripting,
        since: "2.6.0",
        summary: "Runs a cached Lua script, by its SHA1.",
        complexity: "Depends on what the script does",
        args: &[
            Arg::string("sha1"),
            Arg::integer("numkeys"),
            Arg::key("key", 0).opt().multi(),
            Arg::string("arg").opt().multi(),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(evalsha),
};

const EVALSHA_RO: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "evalsha_ro",
        arity: -3,
        flags: flags!(Flags: READONLY, NOSCRIPT, STALE, SKIP_MONITOR, NO_MANDATORY_KEYS, MOVABLEKEYS, CALLS_DIGEST),
        acl: flags!(Acl: SCRIPTING),
        keys: &[KeySpec::counted(2, flags!(KeyFlags: RO, ACCESS))],
        group: CommandGroup::Scripting,
        since: "7.0.0",
        summary: "Runs a cached read-only Lua script, by its SHA1.",
        complexity: "Depends on what the script does",
        args: &[
            Arg::string("sha1"),
            Arg::integer("numkeys"),
            Arg::key("key", 0).opt().multi(),
            Arg::string("arg").opt().multi(),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(evalsha_ro),
};

fn eval(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    by_source(call, args, false)
}

fn eval_ro(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    by_source(call, args, true)
}

fn evalsha(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    by_sha(call, args, false)
}

fn evalsha_ro(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    by_sha(call, args, true)
}

const NOT_A_NUMBER: &str = "ERR value is not an integer or out of range";

fn by_source(call: &mut Call<'_, '_>, args: Args<'_>, read_only: bool) -> ServerResult {
    let keys = number_of_keys(&args, NOT_A_NUMBER)?;
    let server = call.server;
    let mut local = Local::take(&server.engine.scripts).map_err(ServerError)?;
    let source = args.get(1);
    let known = local.by_source(local.hash(source), source).cloned();
    let loaded = match known {
        Some(loaded) => Ok(loaded),
        None => load(server, &mut local, source, false, call.w),
    };
    let result = loaded.and_then(|loaded| run_loaded(call, &mut local, &loaded, args, keys, read_only));
    local.give_back();
    result
}

fn by_sha(call: &mut Call<'_, '_>, args: Args<'_>, read_only: bool) -> ServerResult {
    const NONE: &str = "NOSCRIPT No matching script. Please use EVAL.";
    let sha = parse_sha(args.get(1)).ok_or_else(|| ServerError::new(NONE))?;
    let keys = number_of_keys(&args, NOT_A_NUMBER)?;
    let server = call.server;
    let mut local = Local::take(&server.engine.scripts).map_err(ServerError)?;
    let loaded = match local.by_sha(&sha).cloned() {
        Some(loaded) => Ok(loaded),
        None => match server.engine.scripts.cache.get(&sha) {
            Some(script) => local.compile(call.w, script).map_err(ServerError),
            None => Err(ServerError::new(NONE)),
        },
    };
    let result = loaded.and_then(|loaded| run_loaded(call, &mut local, &loaded, args, keys, read_only));
    local.give_back();
    result
}

fn run_loaded(
    call: &mut Call<'_, '_>,
    local: &mut Local,
    loaded: &CompiledScript,
    args: Args<'_>,
    keys: usize,
    read_only: bool,
) -> ServerResult {
    let script = &loaded.script;
    script.used(call.w.steady_ms);
    let job = ScriptJob {
        kind: ScriptKind::Script,
        name: &script.hex,
        flags: script.flags,
        read_only,
        learned: &script.learned,
        command: args.frame(),
        keys,
    };
    run::run(&mut call.request(), local, &job, &|vm, arguments, host, limit| {
        vm.run(&loaded.code, arguments, limit, host)
    })
}

/// Compiles a script and adds it to the cache shared by all threads.
pub(super) fn load(
    server: &Server,
    local: &mut Local,
    source: &[u8],
    stays: bool,
    w: &mut Worker,
) -> Result<Rc<CompiledScript>, ServerError> {
    let script = match server.engine.scripts.cache.get(&sha_of(source)) {
        Some(script) => script,
        None => Arc::new(Script::new(source).map_err(|e| ServerError(format!("ERR {e}")))?),
    };
    let loaded = local.compile(w, script).map_err(ServerError)?;
    let (cache, budget) = (&server.engine.scripts.cache, server.engine.cache_budget());
    let script = cache.insert(Arc::clone(&loaded.script), stays, w.steady_ms, budget).ok_or_else(|| {
        ServerError(format!(
            "OOM loaded scripts may take {budget} bytes, their share of the memory beside maxmemory. Run SCRIPT \
             FLUSH, or give the server more memory"
        ))
    });
    let script = script.inspect_err(|error| w.command.fail_transaction(&error.0))?;
    let loaded = Rc::new(CompiledScript {
        script,
        code: loaded.code.clone(),
    });
    local.keep(&loaded);
    Ok(loaded)
}
