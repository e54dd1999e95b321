//! Tests how the server replays commands that a correct server would never propagate. Each command arrives in three
//! ways: through the replication stream, the append-only file and a slot migration. Afterwards the server must still
//! serve clients and exit on SIGTERM.

use std::fs;

use anyhow::{Context, Result, ensure};
use holdfast_tests::client::Client;
use holdfast_tests::cluster::Cluster;
use holdfast_tests::replication::{FakePrimary, follow, small_rdb};
use holdfast_tests::reply::{Reply, encode_command};
use holdfast_tests::server::{Options, Server};
use holdfast_tests::wait::{wait_until, wait_within};

const ID: &str = "0123456789abcdef0123456789abcdef01234567";

/// Arguments that have exposed bugs before: a command found them invalid or too large, or never finished.
const WORDS: [&str; 5] = ["0", "-1", "9223372036854775807", "k", "*"];

/// Commands that would terminate, hang or reconfigure the server if it ran them from a log.
const HARMFUL: [&str; 22] = [
    "SAVE",
    "BGSAVE SCHEDULE",
    "BGREWRITEAOF",
    "SHUTDOWN NOSAVE",
    "SHUTDOWN",
    "DEBUG SEGFAULT",
    "DEBUG SLEEP 100000",
    "DEBUG RELOAD",
    "REPLICAOF NO ONE",
    "FAILOVER ABORT",
    "CLIENT PAUSE 100000000 ALL",
    "CLIENT KILL SKIPME no",
    "CONFIG SET maxclients 1",
    "ACL SETUSER default off",
    "BLPOP k 0",
    "XREAD BLOCK 0 STREAMS k $",
    "WAIT 100 0",
    "WAITAOF 1 100 0",
    "MIGRATE 127.0.0.1 1 k 0 100000000",
    "SUBSCRIBE c",
    "MONITOR",
    "PSYNC ? -1",
];

/// Commands that start or end a transaction. The test skips them, because a file with unbalanced MULTI and EXEC is
/// corrupt. Corrupt files are outside the scope of this test.
const TRANSACTIONS: [&str; 3] = ["multi", "exec", "discard"];

/// Commands that name a database. The test gives them only database 0, because a missing one ends a load on purpose.
const WITH_DATABASE: [&str; 3] = ["select", "move", "swapdb"];

/// Returns the commands to test: those in `HARMFUL`, plus every command and subcommand with arguments taken from
/// `WORDS`.
fn commands(client: &mut Client) -> Result<Vec<Vec<String>>> {
    let mut all: Vec<Vec<String>> = HARMFUL
        .iter()
        .map(|line| line.split(' ').map(str::to_owned).collect())
        .collect();
    let declared = client.call(&["COMMAND"])?;
    for command in declared.elements().context("a list of commands")? {
        let fields = command.elements().context("the fields of a command")?;
        let subcommands = fields[9].elements().context("its subcommands")?;
        // A container command such as CONFIG cannot run without a subcommand.
        let itself = subcommands.is_empty().then_some(command);
        for one in itself.into_iter().chain(subcommands) {
            let fields = one.elements().context("the fields of a command")?;
            let name = fields[0].text().context("its name")?;
            if TRANSACTIONS.contains(&name) {
                continue;
            }
            let arity = fields[1].integer().context("its arity")?.unsigned_abs() as usize;
            for more in 0..3 {
                for word in WORDS
                    .into_iter()
                    .filter(|word| *word == "0" || !WITH_DATABASE.contains(&name))
                {
                    let mut words: Vec<String> = name.split('|').map(str::to_owned).collect();
                    words.resize((arity + more).max(words.len()), word.to_owned());
                    all.push(words);
                }
            }
        }
    }
    ensure!(all.len() > 3000, "{} commands", all.len());
    Ok(all)
}

/// Encodes the commands as a log. Each command appears twice: alone, and inside a transaction. The log ends with `SET
/// end 1` in database 0.
fn log(commands: &[Vec<String>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for words in commands {
        encode_command(words, &mut bytes);
        for words in [&["MULTI".to_owned()][..], words, &["EXEC".to_owned()]] {
            encode_command(words, &mut bytes);
        }
    }
    encode_command(&["SELECT", "0"], &mut bytes);
    encode_command(&["SET", "end", "1"], &mut bytes);
    bytes
}

/// Waits until the log's last command is applied, then shuts the server down.
fn check_applies_and_shuts_down(server: Server) -> Result<()> {
    wait_until("the end of the log is applied", || {
        let mut client = server.connect()?;
        ensure!(client.command("PING")?.text() == Some("PONG"));
        Ok(client.command("GET end")?.text() == Some("1"))
    })
    .with_context(|| server.log())?;
    server.terminate()
}

#[test]
fn no_command_in_the_stream_of_a_primary_stops_its_replica() -> Result<()> {
    let server = Server::subject()?;
    let mut commands = commands(&mut server.connect()?)?;
    commands.extend(["DISCARD", "EXEC"].map(|name| vec![name.to_owned()]));
    let stream = log(&commands);
    let primary = FakePrimary::start(move |_, link, _| {
        if link.perform_handshake().is_some() {
            link.full_sync(ID, 0, &small_rdb(2));
            link.send(&stream);
            link.wait_for_close();
        }
    })?;
    follow(&server, primary.address())?;
    check_applies_and_shuts_down(server)
}

#[test]
fn no_command_in_the_append_only_file_stops_the_server() -> Result<()> {
    let commands = commands(&mut Server::subject()?.connect()?)?;
    let dir = tempfile::tempdir()?;
    let parts = dir.path().join("appendonlydir");
    fs::create_dir(&parts)?;
    fs::write(parts.join("appendonly.aof.1.incr.aof"), log(&commands))?;
    fs::write(
        parts.join("appendonly.aof.manifest"),
        "file appendonly.aof.1.incr.aof seq 1 type i\n",
    )?;
    let options = Options::new().dir(dir.path()).directive("appendonly", "yes");
    let server = Server::start(holdfast_tests::server::Role::Subject, &options)?;
    // Load the file again with DEBUG LOADAOF, which runs while the whole keyspace is locked.
    let mut client = server.connect()?;
    let reply = client.command("DEBUG LOADAOF")?;
    ensure!(reply.text() == Some("OK"), "{reply:?}: {}", server.log());
    check_applies_and_shuts_down(server)
}

#[test]
#[ignore = "slow"]
fn no_command_of_a_slot_migration_stops_its_target() -> Result<()> {
    let mut nodes = Cluster::one_owner(2, &[("cluster-slot-migration-max-rate", "1kb")])?;
    let mut source = nodes[0].connect()?;
    for i in 0..100 {
        source.call(&["SET", &format!("{{a}}{i}"), &"v".repeat(1000)])?;
    }
    // The low rate limit keeps this migration running until the test ends.
    let name = nodes.migrate(0, 1, 0, 16383)?;
    let mut target = nodes[1].connect()?;
    let commands = commands(&mut target)?;
    for words in commands.iter().step_by(4).chain(&commands[..HARMFUL.len()]) {
        let mut session = nodes[1].connect()?;
        let begun = wait_within(std::time::Duration::from_secs(60), "the target listens", || {
            let reply = session.call(&["CLUSTER", "SYNCSLOTS", "BEGIN", &name])?;
            Ok((reply == Reply::ok()).then_some(()))
        });
        begun.with_context(|| format!("before {words:?}: {}", nodes[1].log()))?;
        session.send(words)?;
        session.send(&["CLUSTER", "SYNCSLOTS", "ACK", "1"])?;
        let pong = target
            .command("PING")
            .with_context(|| format!("after {words:?}"))?;
        ensure!(pong.text() == Some("PONG"), "{words:?}: {pong:?}");
    }
    nodes.terminate(1)
}
