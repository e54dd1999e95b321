//! FUNCTION DUMP and FUNCTION RESTORE: all libraries as one RDB-encoded string.

use std::sync::Arc;

use holdfast_base_memory::request;
use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, CommandGroup, Scope, Spec};
use holdfast_engine::scripting::run::check_room_for_libraries;
use holdfast_engine::session::Flow;
use holdfast_engine::worker::Source;
use holdfast_rdb::payload::{open, seal};
use holdfast_rdb::read;
use holdfast_rdb::write::RdbWriter;

use super::function::{change_libraries, read_library};
use crate::commands::{
    Action, Call, ServerCommand, ServerError, ServerResult, cluster_wide, wrong_subcommand,
};

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[&DUMP, &RESTORE];

/// The RDB opcode that precedes each library.
const OPCODE_FUNCTION: u8 = 245;
/// The RDB opcode that the Redis 7.0 release candidates used for a function library. Their library format had different
/// fields.
const OPCODE_FUNCTION_PRE_GA: u8 = 246;
/// The RDB version that Redis 7.0 writes and reads.
const VERSION: u16 = 10;

const DUMP: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "function|dump",
        arity: 2,
        scope: Scope::AnyPrimary,
        flags: flags!(Flags: NOSCRIPT),
        acl: flags!(Acl: SCRIPTING),
        group: CommandGroup::Scripting,
        since: "7.0.0",
        summary: "Returns all libraries as one string.",
        complexity: "O(N), N: functions",
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(dump),
};

const RESTORE: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "function|restore",
        arity: -3,
        flags: flags!(Flags: WRITE, DENYOOM, NOSCRIPT, LOGGED, CLUSTER_WIDE),
        acl: flags!(Acl: SCRIPTING),
        group: CommandGroup::Scripting,
        since: "7.0.0",
        summary: "Restores libraries from a FUNCTION DUMP payload.",
        complexity: "O(N), N: functions",
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        args: &[
            Arg::string("serialized-value"),
            Arg::one_of(
                "policy",
                &[
                    Arg::word("flush", "FLUSH"),
                    Arg::word("append", "APPEND"),
                    Arg::word("replace", "REPLACE"),
                ],
            )
            .opt(),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(restore),
};

fn dump(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    let server = call.server;
    let compress = server.engine.config.rdbcompression().compresses_strings();
    let mut out = RdbWriter::new(Vec::new(), compress);
    for library in server.engine.scripts.libraries.get().iter() {
        out.byte(OPCODE_FUNCTION)
            .and_then(|()| out.string(&library.code))
            .expect("writing to memory cannot fail");
    }
    let mut payload = out.into_inner();
    seal(&mut payload, VERSION);
    call.w.reply.bulk(&payload);
    Ok(Flow::Continue)
}

/// How FUNCTION RESTORE treats existing libraries.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Policy {
    Flush,
    Append,
    Replace,
}

fn restore(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    if args.len() > 4 {
        return Err(wrong_subcommand(call.entry, args));
    }
    let policy = match args.opt(3).map(<[u8]>::to_ascii_uppercase).as_deref() {
        None | Some(b"APPEND") => Policy::Append,
        Some(b"REPLACE") => Policy::Replace,
        Some(b"FLUSH") => Policy::Flush,
        Some(_) => {
            return Err(ServerError::new(
                "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
            ));
        }
    };
    if cluster_wide::arrived_by_replication(call) {
        return call.ok();
    }
    let (mut body, _) = open(args.get(2), call.w.settings.limits.skip_checksum)
        .map_err(|e| ServerError(format!("ERR {e}")))?;
    let mut libraries = Vec::new();
    while let Some(&opcode) = body.first() {
        body = &body[1..];
        match opcode {
            OPCODE_FUNCTION => {}
            OPCODE_FUNCTION_PRE_GA => {
                return Err(ServerError::new("ERR Pre-GA function format not supported"));
            }
            _ => return Err(ServerError::new("ERR given type is not a function")),
        }
        let code = request::refusable(call.w.source == Source::Clients, || read::string(&mut body))
            .map_err(ServerError::new)?;
        let code = code.map_err(|_| ServerError::new("ERR Failed loading library"))?;
        libraries.push(read_library(call, &code)?);
    }
    let kept = match policy {
        Policy::Flush => Arc::default(),
        Policy::Append | Policy::Replace => call.server.engine.scripts.libraries.get(),
    };
    check_room_for_libraries(call.w, &libraries, &kept)?;
    if cluster_wide::applies(call)? {
        let words = |error| restore_error(error).0;
        return match policy {
            Policy::Flush => cluster_wide::functions::restore_alone(call, libraries, words),
            Policy::Append => cluster_wide::functions::restore(call, libraries, false, words),
            Policy::Replace => cluster_wide::functions::restore(call, libraries, true, words),
        };
    }
    change_libraries(call, args, |set| {
        if policy == Policy::Flush {
            set.clear();
        }
        for library in libraries {
            set.add(library, policy == Policy::Replace)
                .map_err(restore_error)?;
        }
        Ok(())
    })?;
    call.ok()
}

fn restore_error(error: holdfast_engine::scripting::libraries::AddError) -> ServerError {
    use holdfast_engine::scripting::libraries::AddError;
    match error {
        AddError::Library(name) => ServerError(format!(
            "ERR Library {} already exists",
            String::from_utf8_lossy(&name)
        )),
        AddError::Function(name) => ServerError(format!(
            "ERR Function {} already exists",
            String::from_utf8_lossy(&name)
        )),
    }
}
