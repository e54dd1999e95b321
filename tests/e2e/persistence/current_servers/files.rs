//! Tests that Holdfast can exchange data files with Redis and Valkey. The files in `recorded` were written by Redis
//! 8.8.0 and Valkey 9.1.0. They allow testing on machines without these servers. `UPDATE=1` regenerates the files.

use std::path::Path;

use anyhow::{Context, Result};
use holdfast_tests::ask::persistence;
use holdfast_tests::server::{Options, Role, Server, copy_folder};
use holdfast_tests::wait::wait_until;

use super::dataset::{self, Transfer, check_hidden_state, ensure_equal};
use super::{run, start};

/// The `appendonly` values to test, each with its way of loading data. `no` reads the RDB file, and `yes` replays the
/// AOF.
const SOURCES: [(&str, Transfer); 2] = [("no", Transfer::Snapshot), ("yes", Transfer::Commands)];

/// Starts a server, and makes it write an RDB file, an AOF base and an incremental AOF.
fn write_files(role: Role, peer: Role, preamble: &str) -> Result<Server> {
    let options = Options::new()
        .directive("appendonly", "yes")
        .directive("aof-use-rdb-preamble", preamble);
    let server = start(role, peer, options)?;
    dataset::write(&server, peer, 0)?;
    run(&server, "BGREWRITEAOF")?;
    let mut client = server.connect()?;
    wait_until("the rewrite has finished", || {
        Ok(persistence(&mut client, "aof_rewrite_scheduled")? == "0"
            && persistence(&mut client, "aof_rewrite_in_progress")? == "0")
    })?;
    dataset::write(&server, peer, 1)?;
    run(&server, "SAVE\nCONFIG SET appendonly no")?;
    Ok(server)
}

fn load(role: Role, peer: Role, dir: &Path, appendonly: &str) -> Result<Server> {
    start(
        role,
        peer,
        Options::new().files_of(dir).directive("appendonly", appendonly),
    )
}

fn exchange_files(from: Role, to: Role, peer: Role) -> Result<()> {
    for (preamble, sources) in [("yes", &SOURCES[..]), ("no", &SOURCES[1..])] {
        let writer = write_files(from, peer, preamble)?;
        for &(appendonly, transfer) in sources {
            let reader = load(to, peer, writer.dir(), appendonly)?;
            ensure_equal(&writer, &reader, peer, transfer)
                .and_then(|()| check_hidden_state(&reader, peer))
                .with_context(|| {
                    format!("{from:?} to {to:?}, appendonly {appendonly}, preamble {preamble}")
                })?;
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn holdfast_loads_their_files_needs_oracles() -> Result<()> {
    Role::current_oracles().try_for_each(|peer| exchange_files(peer, Role::Subject, peer))
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn they_load_the_files_of_holdfast_needs_oracles() -> Result<()> {
    Role::current_oracles().try_for_each(|peer| exchange_files(Role::Subject, peer, peer))
}

#[test]
fn holdfast_loads_its_own_files() -> Result<()> {
    exchange_files(Role::Subject, Role::Subject, Role::Redis8)
}

#[test]
fn holdfast_loads_recorded_files() -> Result<()> {
    for (peer, name) in [(Role::Redis8, "redis8"), (Role::Valkey9, "valkey9")] {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("e2e/persistence/current_servers/recorded")
            .join(name);
        let describe = |server: &Server| {
            dataset::describe(server, peer, Transfer::Commands).map(|facts| format!("{facts:#?}\n"))
        };
        if std::env::var_os("UPDATE").is_some() {
            let server = write_files(peer, peer, "no")?;
            std::fs::create_dir_all(&dir)?;
            copy_folder(server.dir(), &dir)?;
            std::fs::write(dir.join("expected.txt"), describe(&server)?)?;
        }
        for (appendonly, _) in SOURCES {
            let server = load(Role::Subject, peer, &dir, appendonly)?;
            assert_eq!(
                describe(&server)?,
                std::fs::read_to_string(dir.join("expected.txt"))?,
                "{name}, appendonly {appendonly}"
            );
            check_hidden_state(&server, peer)?;
        }
    }
    Ok(())
}
