//! Tests that the options of stream commands are propagated as their effect, which Valkey can apply too.

use anyhow::Result;
use holdfast_tests::ask::text;
use holdfast_tests::replication::{follow, wait_for_link, wait_for_sync};
use holdfast_tests::server::{Options, Role, Server};

/// Each command, and the form in which it is propagated.
const COMMANDS: [(&str, &str); 4] = [
    ("XADD x 1-1 a 1", "XADD x 1-1 a 1"),
    ("XADD x DELREF MAXLEN 3 2-1 b 1", "XADD x MAXLEN 3 2-1 b 1"),
    (
        "XGROUP CREATE x g 1-1 ENTRIESREAD 10",
        "XGROUP CREATE x g 1-1 ENTRIESREAD 2",
    ),
    (
        "XGROUP SETID x g 2-1 ENTRIESREAD 20",
        "XGROUP SETID x g 2-1 ENTRIESREAD 2",
    ),
];

#[test]
fn the_aof_has_the_effect_of_delref_and_entriesread() -> Result<()> {
    let server = Server::start(Role::Subject, &Options::new().directive("appendonly", "yes"))?;
    let mut client = server.connect()?;
    for (command, logged) in COMMANDS {
        text(&mut client, command)?;
        let aof = std::fs::read_to_string(server.dir().join("appendonlydir/appendonly.aof.1.incr.aof"))?;
        let words: Vec<_> = aof
            .lines()
            .filter(|line| !line.starts_with(['*', '$', '#']))
            .collect();
        assert!(words.join(" ").ends_with(logged), "{command}: {words:?}");
    }
    Ok(())
}

#[test]
#[ignore = "needs Valkey 9.1"]
fn a_valkey_replica_has_the_same_stream_needs_oracles() -> Result<()> {
    let options = Options::new().directive("repl-diskless-sync-delay", "0");
    let primary = Server::start(Role::Subject, &options)?;
    let replica = Server::start(Role::Valkey9, &options)?;
    follow(&replica, primary.address())?;
    wait_for_link(&replica)?;
    let (mut writer, mut reader) = (primary.connect()?, replica.connect()?);
    for (command, _) in COMMANDS {
        text(&mut writer, command)?;
        wait_for_sync(&primary, &replica)?;
        for query in ["XRANGE x - +", "XINFO GROUPS x"] {
            assert_eq!(reader.command(query)?, writer.command(query)?, "{command}");
        }
    }
    Ok(())
}
