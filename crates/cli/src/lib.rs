//! Tools built into the `holdfast` binary. They inspect and modify files and clusters.
//!
//! | tool | where |
//! |---|---|
//! | `check-rdb FILE` | [`check_rdb`] |
//! | `check-aof [--fix] FILE` | [`check_aof`] |
//! | `encrypt`, `decrypt`, `generate-key` | [`convert`] |
//! | `completions SHELL`, `man-pages DIRECTORY` | [`manual`] |
//! | `cluster SUBCOMMAND` | [`cluster`] |
//! | `demo` | [`demo`] |
//! | `fork-cluster --name NAME FILE...` | [`fork_cluster`] |
//! | `healthcheck` | [`healthcheck`] |
//! | `recover-cluster FILE` | [`recover_cluster`] |
//!
//! Reports go to standard output and use the wording of `redis-check-rdb` and `redis-check-aof` where possible.
//! Progress and errors go to standard error. Exit codes match the Redis tools: 0 on success, 1 otherwise.
//!
//! Must not know: the server, its configuration.

#![forbid(unsafe_code)]

mod check_aof;
mod check_rdb;
mod cli;
mod cluster;
mod convert;
mod demo;
mod files;
mod fork_cluster;
mod healthcheck;
mod log_keys;
mod manual;
mod progress;
mod recover_cluster;
mod summary;

use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use clap::Parser;

use cli::Tool;
pub use manual::ManualParts;

/// Tool names accepted as the first argument.
pub const TOOLS: &[&str] = &[
    "completions",
    "man-pages",
    "check-rdb",
    "check-aof",
    "cluster",
    "demo",
    "encrypt",
    "decrypt",
    "fork-cluster",
    "generate-key",
    "healthcheck",
    "recover-cluster",
];

/// Runs the tool selected by the command line `args`, which must start with the program name. Returns `None` if no tool
/// is selected, in which case the caller should start the server.
///
/// A tool can be selected by a subcommand, as in `holdfast check-rdb FILE`. It can also be selected by running the
/// binary through a link with a name such as `redis-check-rdb`.
///
/// `parts` is called only for the man page and the completions.
pub fn run(args: &[OsString], parts: fn() -> ManualParts) -> Option<ExitCode> {
    let args = tool_arguments(args)?;
    let tool = match Tool::try_parse_from(args) {
        Ok(tool) => tool,
        Err(error) => {
            let _nowhere_else_to_say_it = error.print();
            let wrong = error.use_stderr();
            return Some(if wrong {
                ExitCode::FAILURE
            } else {
                ExitCode::SUCCESS
            });
        }
    };
    let mut out = io::stdout();
    let done = match tool {
        Tool::Completions { shell } => manual::print_completions(&parts(), shell, &mut out),
        Tool::ManPages { directory } => manual::write_man_pages(&parts(), &directory),
        Tool::CheckRdb(options) => check_rdb::run(&options, &mut out),
        Tool::CheckAof(options) => check_aof::run(&options, &mut io::stdin().lock(), &mut out),
        Tool::Cluster(options) => cluster::run(&options, &mut out),
        Tool::Demo(options) => demo::run(&options),
        Tool::Encrypt(options) => convert::encrypt(&options, &mut out),
        Tool::Decrypt(options) => convert::decrypt(&options, &mut out),
        Tool::GenerateKey(options) => convert::generate_key(&options, &mut out),
        Tool::RecoverCluster(options) => recover_cluster::run(&options, &mut out),
        Tool::ForkCluster(options) => fork_cluster::run(&options, &mut out),
        Tool::Healthcheck(options) => healthcheck::run(&options, &mut out),
    };
    let done = done.and_then(|good| out.flush().map(|()| good).map_err(|e| e.to_string()));
    Some(match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    })
}

/// Normalizes the command line to the form `program tool args...`. Returns `None` if the command line does not select a
/// tool.
fn tool_arguments(args: &[OsString]) -> Option<Vec<OsString>> {
    let program = args.first()?;
    let called = Path::new(program)
        .file_name()
        .and_then(OsStr::to_str)
        .unwrap_or("");
    let by_name = ["redis-", "valkey-", "holdfast-"]
        .iter()
        .find_map(|prefix| called.strip_prefix(prefix))
        .filter(|name| name.starts_with("check-") && TOOLS.contains(name));
    if let Some(name) = by_name {
        let rest = args[1..].iter().cloned();
        return Some([program.clone(), name.into()].into_iter().chain(rest).collect());
    }
    let first = args.get(1)?.to_str()?;
    TOOLS.contains(&first).then(|| args.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(args: &[&str]) -> Option<Vec<String>> {
        let args: Vec<OsString> = args.iter().map(Into::into).collect();
        let text = |arg: OsString| arg.into_string().expect("text");
        tool_arguments(&args).map(|args| args.into_iter().map(text).collect())
    }

    #[test]
    fn a_tool_is_named_by_the_first_argument_or_the_program() {
        let check = vec!["holdfast".to_owned(), "check-rdb".into(), "x".into()];
        assert_eq!(words(&["holdfast", "check-rdb", "x"]), Some(check));
        for program in ["redis-check-aof", "/usr/bin/valkey-check-aof"] {
            assert_eq!(words(&[program, "x"]).unwrap()[1..], ["check-aof", "x"]);
        }
        for server in [
            &["holdfast"][..],
            &["holdfast", "holdfast.conf"],
            &["holdfast", "./check-rdb"],
            &["redis-server", "--port", "1"],
            &["holdfast-encrypt", "x"],
            &[],
        ] {
            assert_eq!(words(server), None, "{server:?}");
        }
    }
}
