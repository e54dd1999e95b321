//! DEBUG subcommands for testing and for inspecting internals. [`ROWS`] has one row per subcommand, and DEBUG HELP is
//! generated from it. [`holdfast_engine::Engine::is_protected`] enforces `enable-debug-command`.

mod digest;
mod object;
mod process;
mod protocol;
mod reload;
mod tables;

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{CommandGroup, Scope, Spec};
use holdfast_engine::session::Flow;

use super::{Call, ServerCommand, ServerHandler, ServerResult, wrong_subcommand};
use crate::commands::Action;

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[&DEBUG];

const DEBUG: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "debug",
        arity: -2,
        scope: Scope::KeyAfter(&[
            "DIGEST-VALUE",
            "HTSTATS-KEY",
            "LISTPACK",
            "OBJECT",
            "QUICKLIST",
            "WAITERS",
        ]),
        flags: flags!(Flags: ADMIN, NOSCRIPT, LOADING, STALE, SYSCMD, DEBUG_GUARD),
        group: CommandGroup::Server,
        since: "1.0.0",
        summary: "Container of commands for tests.",
        complexity: "Depends on the subcommand",
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(debug),
};

/// One subcommand.
struct DebugSubcommand {
    name: &'static str,
    /// Arguments after the name, as HELP shows them.
    usage: &'static str,
    help: &'static str,
    /// Minimum and maximum number of arguments after the name.
    takes: (usize, usize),
    run: ServerHandler,
}

/// No limit on the number of arguments.
const ANY: usize = usize::MAX;

const fn row(
    name: &'static str,
    takes: (usize, usize),
    usage: &'static str,
    help: &'static str,
    run: ServerHandler,
) -> DebugSubcommand {
    DebugSubcommand {
        name,
        usage,
        help,
        takes,
        run,
    }
}

/// All subcommands, sorted by name.
const ROWS: &[DebugSubcommand] = &[
    row(
        "ASSERT",
        (0, ANY),
        "",
        "Crash with a failed assertion.",
        process::assert,
    ),
    row(
        "CHANGE-REPL-ID",
        (0, 0),
        "",
        "Give the data a new replication id.",
        process::change_repl_id,
    ),
    row(
        "CONFIG-REWRITE-FORCE-ALL",
        (0, ANY),
        "",
        "Write the configuration file, all directives included.",
        process::config_rewrite,
    ),
    row(
        "DIGEST",
        (0, 0),
        "",
        "The digest of the whole data set.",
        digest::all,
    ),
    row(
        "DIGEST-VALUE",
        (0, ANY),
        "<key> [<key> ...]",
        "The digest of each value.",
        digest::values,
    ),
    row(
        "ERROR",
        (1, 1),
        "<text>",
        "Answer with this text as an error.",
        process::error,
    ),
    row(
        "EXIT-BEFORE",
        (1, 1),
        "<step>",
        "Exit without saving before this step of the next transaction over several shards.",
        process::exit_before,
    ),
    row(
        "HTSTATS",
        (1, 1),
        "<dbid>",
        "Sizes of a database's tables.",
        tables::database_stats,
    ),
    row(
        "HTSTATS-KEY",
        (1, ANY),
        "<key>",
        "Sizes of a value's table.",
        tables::of_value,
    ),
    row(
        "LISTPACK",
        (1, 1),
        "<key>",
        "Write what a listpack holds to the log.",
        object::listpack,
    ),
    row(
        "LOADAOF",
        (0, 0),
        "",
        "Forget the data and load the append-only file.",
        reload::load_aof,
    ),
    row(
        "LOG",
        (1, 1),
        "<message>",
        "Write a message to the log.",
        process::log,
    ),
    row(
        "MALLCTL",
        (1, 2),
        "<name>",
        "Read a numeric allocator setting.",
        process::mallctl,
    ),
    row(
        "MALLCTL-STR",
        (1, 2),
        "<name>",
        "Read a string allocator setting.",
        process::mallctl_str,
    ),
    row(
        "OBJECT",
        (1, 2),
        "<key>",
        "Low-level details of a key's value.",
        object::object,
    ),
    row(
        "OOM",
        (0, ANY),
        "",
        "Crash with a simulated out-of-memory error.",
        process::out_of_memory,
    ),
    row(
        "PANIC",
        (0, ANY),
        "[HERE|LOCKED|CHANGED|LOGGED|UNLOCKED|CRON|SAVE]",
        "Crash with a panic. In debug builds: panic here, here with a key locked, or in the next command or job that reaches the phase.",
        process::panic,
    ),
    row(
        "PAUSE-CRON",
        (1, 1),
        "<0|1>",
        "Pause the periodic jobs.",
        process::pause_cron,
    ),
    row(
        "POPULATE",
        (1, 3),
        "<count> [<prefix>] [<size>]",
        "Make strings <prefix>:0, <prefix>:1 ...; they are not replicated.",
        tables::populate,
    ),
    row(
        "PROTOCOL",
        (1, 1),
        "<type>",
        "A reply of the type, to test clients.",
        protocol::protocol,
    ),
    row(
        "QUICKLIST",
        (1, 2),
        "<key> [<0|1>]",
        "Write the nodes of a list to the log.",
        object::quicklist,
    ),
    row(
        "RELOAD",
        (0, ANY),
        "[MERGE] [NOFLUSH] [NOSAVE]",
        "Save, flush and reload the data.",
        reload::reload,
    ),
    row(
        "REPLICATE",
        (1, ANY),
        "<command> [<argument> ...]",
        "Send a command to the replicas without running it here: the data differ from then on.",
        process::replicate,
    ),
    row(
        "SEGFAULT",
        (0, ANY),
        "",
        "Crash as on a segmentation fault.",
        process::fault,
    ),
    row(
        "SET-ACTIVE-EXPIRE",
        (1, 1),
        "<0|1>",
        "Enable or disable active expiry.",
        process::active_expire,
    ),
    row(
        "SET-SKIP-CHECKSUM-VALIDATION",
        (1, 1),
        "<0|1>",
        "Whether RESTORE takes payloads whose checksum is wrong.",
        process::skip_checksum,
    ),
    row(
        "SLEEP",
        (1, 1),
        "<seconds>",
        "Lock all data for the given time.",
        process::sleep,
    ),
    row(
        "STRINGMATCH-LEN",
        (2, 2),
        "<length> <pattern>",
        "Match a pattern with that many letters a.",
        process::string_match,
    ),
    row(
        "WAITERS",
        (1, 1),
        "<key>",
        "Count the clients that are blocked on a key.",
        object::waiters,
    ),
];

fn debug(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let given = args.len() - 2;
    if args.is(1, "HELP") && given == 0 {
        return help(call);
    }
    let row = ROWS
        .iter()
        .find(|row| args.is(1, row.name))
        .filter(|row| (row.takes.0..=row.takes.1).contains(&given));
    match row {
        Some(row) => (row.run)(call, args),
        None => Err(wrong_subcommand(call.entry, args)),
    }
}

fn help(call: &mut Call<'_, '_>) -> ServerResult {
    let usages: Vec<String> = ROWS
        .iter()
        .map(|row| format!("{} {}", row.name, row.usage).trim_end().to_owned())
        .collect();
    let lines: Vec<(&str, &str)> = usages
        .iter()
        .zip(ROWS)
        .map(|(usage, row)| (usage.as_str(), row.help))
        .collect();
    super::help(call, "DEBUG", &lines)
}

/// Parses a leading integer like C's `atoi`, returning 0 if there is none.
fn leading_int(text: &[u8]) -> i64 {
    let digits = text
        .iter()
        .enumerate()
        .take_while(|(i, b)| b.is_ascii_digit() || (*i == 0 && **b == b'-'))
        .count();
    holdfast_storage::numeric::parse_i64(&text[..digits]).unwrap_or(0)
}

/// The result of a handler that has already written its reply.
const DONE: ServerResult = Ok(Flow::Continue);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_are_sorted_and_unique() {
        assert!(ROWS.is_sorted_by(|a, b| a.name < b.name));
    }

    #[test]
    fn parses_leading_integers() {
        let cases: [(&[u8], i64); 5] = [(b"1", 1), (b"12x", 12), (b"x", 0), (b"", 0), (b"-3", -3)];
        for (text, value) in cases {
            assert_eq!(leading_int(text), value);
        }
    }
}
