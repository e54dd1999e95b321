//! Checks that a panic terminates only the affected connection or job. The whole server must exit only if its data
//! might no longer match the replication log. These tests need a debug build, because they inject panics with DEBUG
//! PANIC.
#![cfg(debug_assertions)]

use anyhow::{Result, ensure};
use holdfast_tests::client::Client;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::{WAIT_TIMEOUT, wait_until};

fn connect(server: &Server) -> Result<Client> {
    let mut client = server.connect()?;
    client.set_timeout(WAIT_TIMEOUT);
    Ok(client)
}

fn is_reported(server: &Server, text: &str) -> Result<()> {
    wait_until("the log has a report", || {
        let log = server.log();
        Ok(log.contains("BUG REPORT END") && log.contains(text))
    })
}

#[test]
fn panic_without_data_change_closes_only_the_connection_needs_debug() -> Result<()> {
    // With each of these arguments, the DEBUG PANIC command itself panics, rather than a later command.
    for phase in ["HERE", "LOCKED", "UNLOCKED"] {
        let mut server = Server::start(Role::Subject, &Options::new().threads(1))?;
        let (mut victim, mut other) = (connect(&server)?, connect(&server)?);
        other.command("SET k v")?;
        let armed = victim.command(&format!("DEBUG PANIC {phase}"));
        ensure!(armed.is_err(), "{phase}: it was answered");
        is_reported(&server, "Thread: worker-")?;
        // Checks that the panic left no stripe locked, and that the worker thread still serves other clients.
        assert_eq!(other.command("GET k")?.text(), Some("v"), "{phase}");
        assert_eq!(
            connect(&server)?.command("SET l v")?.text(),
            Some("OK"),
            "{phase}"
        );
        ensure!(server.is_running()?);
    }
    Ok(())
}

#[test]
fn panic_with_unlogged_change_stops_the_server_needs_debug() -> Result<()> {
    for (phase, commands, keys) in [
        ("CHANGED", vec!["SET b 1"], 1),
        ("LOGGED", vec!["SET b 1"], 2),
        ("CHANGED", vec!["MULTI", "SET b 1", "SET c 1", "EXEC"], 1),
        (
            "CHANGED",
            vec!["EVAL \"redis.call('set','b',1) redis.call('set','c',1)\" 0"],
            1,
        ),
        ("CRON", vec![], 1),
    ] {
        let folder = tempfile::tempdir()?;
        let options = Options::new().dir(folder.path()).directive("appendonly", "yes");
        let server = Server::start(Role::Subject, &options)?;
        let mut client = connect(&server)?;
        client.command("SET a 1")?;
        client.command(&format!("DEBUG PANIC {phase}"))?;
        let is_answered = commands.iter().all(|command| client.command(command).is_ok());
        ensure!(!is_answered || commands.is_empty(), "{phase}: it was answered");
        is_reported(&server, "The server")?;
        server.wait_for_end()?;
        // Restart the server. It must have all acknowledged writes. The command that panicked must be applied fully or
        // not at all.
        let server = Server::start(Role::Subject, &options)?;
        assert_eq!(
            connect(&server)?.command("DBSIZE")?.integer(),
            Some(keys),
            "{phase} {commands:?}"
        );
    }
    Ok(())
}

/// The other workers run until the process has ended, which is after the AOF's last write.
#[test]
fn a_fatal_panic_loses_no_answered_write_of_other_clients_needs_debug() -> Result<()> {
    for policy in ["always", "everysec"].repeat(3) {
        let folder = tempfile::tempdir()?;
        let options = Options::new()
            .dir(folder.path())
            .directive("appendonly", "yes")
            .directive("appendfsync", policy);
        let server = Server::start(Role::Subject, &options)?;
        let mut writers = Vec::new();
        for _ in 0..8 {
            let mut client = connect(&server)?;
            let replies = std::iter::from_fn(move || client.command("INCR n").ok()?.integer());
            writers.push(std::thread::spawn(|| replies.last()));
        }
        let mut client = connect(&server)?;
        wait_until("the clients write", || {
            Ok(client.command("INCR n")?.integer() > Some(100))
        })?;
        client.send(&["DEBUG", "PANIC", "CRON"])?;
        server.wait_for_end()?;
        let answered = writers
            .into_iter()
            .filter_map(|writer| writer.join().expect("no panic"))
            .max();
        let server = Server::start(Role::Subject, &options)?;
        let kept = connect(&server)?.command("INCRBY n 0")?.integer();
        assert!(kept >= answered, "{policy}: {kept:?} of {answered:?}");
    }
    Ok(())
}

#[test]
fn panic_with_unlogged_deletion_by_a_server_command_stops_the_server_needs_debug() -> Result<()> {
    let server = Server::start(Role::Subject, &Options::new())?;
    let mut client = connect(&server)?;
    for command in [
        "FT.CREATE index SCHEMA field TAG",
        "HSET key field value",
        "DEBUG PANIC CHANGED",
        "MULTI",
        "FT.DROPINDEX index DD",
    ] {
        client.command(command)?;
    }
    ensure!(client.command("EXEC").is_err(), "it was answered");
    is_reported(&server, "The server")?;
    server.wait_for_end()?;
    Ok(())
}

#[test]
fn a_save_that_panics_has_failed_needs_debug() -> Result<()> {
    let server = Server::start(Role::Subject, &Options::new())?;
    let mut client = connect(&server)?;
    client.command("SET a 1")?;
    client.command("DEBUG PANIC SAVE")?;
    client.command("BGSAVE")?;
    is_reported(&server, "Thread: bgsave")?;
    wait_until("the save has failed", || {
        Ok(holdfast_tests::ask::persistence(&mut client, "rdb_last_bgsave_status")? == "err")
    })?;
    wait_until("the next one succeeds", || {
        client.command("BGSAVE")?;
        Ok(holdfast_tests::ask::persistence(&mut client, "rdb_last_bgsave_status")? == "ok")
    })
}
