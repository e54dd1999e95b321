//! Records a reference server's replies to a short command sequence, so that tests can run without that server.
//!
//! Each line of a recording has a connection number, a command, and the reply in RESP. The commands are stored, so a
//! recording stays valid when the generators change. Keyspace events and full scans are not recorded.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};

use super::Config;
use super::explained::Usage;
use super::judge::Judge;
use super::oracle::Oracle;
use super::pool::Args;
use super::side::Side;
use super::stream::{Stream, Unit, has_random_reply};
use crate::reply::Reply;
use crate::server::{Options, Role, Server};
use crate::words::{join, quote, split};

const COMMANDS: usize = 2500;
const MAX_COMMAND_BYTES: usize = 200;

/// Records the replies of `config.against` and returns the file's path.
///
/// # Errors
/// Fails if that server does not start or the file cannot be written.
pub fn record(config: &Config) -> Result<PathBuf> {
    let server = Server::start(config.against.role(), &Options::new().directive("hz", "500"))?;
    let mut side = Side::new(&server, server.address())?;
    let version = output(server.binary().path(), "--version")?;
    let date = output(Path::new("date"), "+%F")?;
    let mut text = format!(
        "# {version}\n# Recorded on {date} by `torture differential --record --seed {}`.\n",
        config.seed
    );
    let mut count = 0;
    for unit in Stream::new(config.seed, &config.families, config.against) {
        let Unit::Commands(commands) = &unit else { continue };
        if unit.reason_to_skip(config.against).is_some()
            || !commands.iter().all(|(_, args)| is_recordable(args))
        {
            continue;
        }
        for (connection, args) in commands {
            let reply = side.clients[*connection].call(args)?;
            writeln!(text, "{connection} {} {}", join(args), quote(&encode(&reply)))?;
        }
        count += commands.len();
        if count >= COMMANDS {
            break;
        }
    }
    let path = path(config.against);
    std::fs::write(&path, text)?;
    Ok(path)
}

/// Sends the recorded commands to Holdfast and compares its replies with the recorded ones.
///
/// # Errors
/// Fails at the first unexplained difference, or if the recording is missing or incomplete.
pub fn replay(against: Oracle) -> Result<()> {
    let text = std::fs::read_to_string(path(against)).context("reading the recording")?;
    ensure!(text.lines().count() >= COMMANDS, "the recording is incomplete");
    let server = Server::start(Role::Subject, &Options::new())?;
    let mut side = Side::new(&server, server.address())?;
    let mut judge = Judge::new(against);
    for (number, line) in (1..).zip(text.lines()).filter(|(_, line)| !line.starts_with('#')) {
        let words = split(line)?;
        let [connection, args @ .., wire] = &words[..] else {
            bail!("line {number} is too short")
        };
        let connection: usize = std::str::from_utf8(connection)?.parse()?;
        let (recorded, _) = Reply::decode(wire).map_err(|error| anyhow!("line {number}: {error:?}"))?;
        let reply = side.clients[connection].call(args)?;
        judge.history.push(args.to_vec());
        if let Err(detail) = judge.compare(
            connection,
            &args.to_vec(),
            &reply,
            &recorded,
            &mut Usage::default(),
        ) {
            bail!("line {number}: {line}\n  subject {reply:?}\n  {detail}");
        }
    }
    Ok(())
}

fn path(against: Oracle) -> PathBuf {
    let name = format!("recorded/differential/{against:?}.txt").to_lowercase();
    Path::new(env!("CARGO_MANIFEST_DIR")).join(name)
}

fn output(program: &Path, argument: &str) -> Result<String> {
    let output = std::process::Command::new(program).arg(argument).output()?;
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

/// Returns `true` if the command is short and its reply depends on neither randomness nor the current time.
fn is_recordable(args: &Args) -> bool {
    let name = args[0].to_ascii_uppercase();
    let reads_clock = name.ends_with(b"TTL") || name.ends_with(b"TIME");
    !reads_clock && !has_random_reply(args) && args.concat().len() <= MAX_COMMAND_BYTES
}

fn encode(reply: &Reply) -> Vec<u8> {
    let line = |prefix: &str, text: &[u8]| [prefix.as_bytes(), text, b"\r\n"].concat();
    let mut wire = match reply {
        Reply::Simple(text) => line("+", text),
        Reply::Error(text) => line("-", text),
        Reply::Double(text) => line(",", text),
        Reply::BigNumber(text) => line("(", text),
        Reply::Integer(number) => line(":", number.to_string().as_bytes()),
        Reply::Boolean(value) => line("#", if *value { b"t" } else { b"f" }),
        Reply::Bulk(bytes) => line(&format!("${}\r\n", bytes.len()), bytes),
        Reply::Verbatim(bytes) => line(&format!("={}\r\n", bytes.len()), bytes),
        Reply::NullBulk => line("$", b"-1"),
        Reply::NullArray => line("*", b"-1"),
        Reply::Null => line("_", b""),
        Reply::Array(items) => line("*", items.len().to_string().as_bytes()),
        Reply::Set(items) => line("~", items.len().to_string().as_bytes()),
        Reply::Push(items) => line(">", items.len().to_string().as_bytes()),
        Reply::Map(pairs) => line("%", pairs.len().to_string().as_bytes()),
    };
    wire.extend(reply.elements().into_iter().flatten().flat_map(encode));
    wire
}
