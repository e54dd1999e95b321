//! Tests of SAVE, BGSAVE, BGREWRITEAOF and LASTSAVE in every server state: during a save, during an AOF rewrite, and on
//! a failing disk. Both servers must give the same replies.

use std::path::Path;

use anyhow::{Result, ensure};
use holdfast_tests::ask::{persistence, text};
use holdfast_tests::client::Client;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;

const ROLES: [Role; 2] = [Role::Oracle, Role::Subject];
/// A command that delays saving by 100 ms per key. Saving the keys created by [`KEYS`] then takes longer than any test
/// runs.
const SLOW: &str = "CONFIG SET rdb-key-save-delay 100000";
const FAST: &str = "CONFIG SET rdb-key-save-delay 0";
const KEYS: &str = "DEBUG POPULATE 10000 key 10";

fn wait_for(client: &mut Client, field: &str, value: &str) -> Result<()> {
    wait_until(&format!("{field} is {value}"), || {
        Ok(persistence(client, field)? == value)
    })
}

/// Waits until no save or rewrite is running or scheduled.
fn quiet(client: &mut Client) -> Result<()> {
    for field in [
        "rdb_bgsave_in_progress",
        "aof_rewrite_in_progress",
        "aof_rewrite_scheduled",
    ] {
        wait_for(client, field, "0")?;
    }
    Ok(())
}

/// Runs command lines and returns each with its reply.
fn replies(client: &mut Client, lines: &[&str]) -> Result<Vec<String>> {
    let one = |line: &&str| Ok(format!("{line} => {}", text(client, line)?));
    lines.iter().map(one).collect()
}

fn same(mut scenario: impl FnMut(Role) -> Result<Vec<String>>) -> Result<()> {
    let [wanted, got] = [ROLES[0], ROLES[1]].map(&mut scenario);
    assert_eq!(got?, wanted?, "left: Holdfast, right: Redis");
    Ok(())
}

fn start(role: Role, more: &[(&str, &str)]) -> Result<Server> {
    let options = Options::new().directive("save", "");
    let options = more
        .iter()
        .fold(options, |options, (name, value)| options.directive(name, value));
    Server::start(role, &options)
}

#[test]
#[ignore = "needs redis-server"]
fn while_a_snapshot_is_written() -> Result<()> {
    same(|role| {
        let server = start(role, &[("appendonly", "yes")])?;
        let mut client = server.connect()?;
        quiet(&mut client)?;
        client.command(KEYS)?;
        let saves = |client: &mut Client| persistence(client, "rdb_saves");
        let (saved, before) = (saves(&mut client).ok(), text(&mut client, "LASTSAVE")?);
        let mut observed = replies(&mut client, &[SLOW, "BGSAVE"])?;
        wait_for(&mut client, "rdb_bgsave_in_progress", "1")?;
        observed.extend(replies(
            &mut client,
            &[
                "BGSAVE",
                "BGSAVE SCHEDULE",
                "SAVE",
                "BGREWRITEAOF",
                "BGREWRITEAOF",
                "SET written meanwhile",
                "MULTI",
                "BGSAVE SCHEDULE",
                "BGREWRITEAOF",
                "EXEC",
            ],
        )?);
        observed.push(persistence(&mut client, "aof_rewrite_scheduled")?);
        ensure!(text(&mut client, "LASTSAVE")? == before, "nothing has been saved");
        client.command(FAST)?;
        if role == Role::Oracle {
            // Terminate Redis's child process, because it does not see the new delay setting and would keep saving
            // slowly.
            kill_child(&server)?;
        }
        quiet(&mut client)?;
        observed.push(persistence(&mut client, "aof_last_bgrewrite_status")?);
        observed.push(text(&mut client, "GET written")?);
        if let Some(saved) = saved {
            observed.push(format!(
                "{}",
                saves(&mut client)? != saved || role == Role::Oracle
            ));
        }
        Ok(observed)
    })
}

/// Terminates the child process that is writing a snapshot, as Redis does on SHUTDOWN.
fn kill_child(server: &Server) -> Result<()> {
    let pid = server.pid();
    let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?;
    for child in children.split_whitespace() {
        let done = std::process::Command::new("kill")
            .args(["-USR1", child])
            .status()?;
        ensure!(done.success());
    }
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn while_the_append_only_file_is_rewritten() -> Result<()> {
    same(|role| {
        let server = start(role, &[("appendonly", "yes")])?;
        let mut client = server.connect()?;
        quiet(&mut client)?;
        client.command(KEYS)?;
        let mut observed = replies(&mut client, &[SLOW, "BGREWRITEAOF"])?;
        wait_for(&mut client, "aof_rewrite_in_progress", "1")?;
        observed.extend(replies(
            &mut client,
            &[
                "BGREWRITEAOF",
                "BGSAVE",
                "BGSAVE SCHEDULE",
                "MULTI",
                "BGREWRITEAOF",
                "EXEC",
                "SET written meanwhile",
            ],
        )?);
        client.command(FAST)?;
        if role == Role::Oracle {
            kill_child(&server)?;
        }
        quiet(&mut client)?;
        // The scheduled save starts automatically.
        wait_for(&mut client, "rdb_changes_since_last_save", "0")?;
        quiet(&mut client)?;
        observed.push(persistence(&mut client, "rdb_last_bgsave_status")?);
        observed.push(text(&mut client, "GET written")?);
        Ok(observed)
    })
}

/// Creates a directory at a file's path, so that the server cannot create the file.
fn block(dir: &Path, name: &str) -> Result<()> {
    std::fs::create_dir(dir.join(name))?;
    std::fs::write(dir.join(name).join("in-the-way"), "")?;
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn on_a_disk_that_fails() -> Result<()> {
    same(|role| {
        let server = start(role, &[("save", "3600 1000000")])?;
        let mut client = server.connect()?;
        let mut observed = replies(&mut client, &["SET k v"])?;
        let before = text(&mut client, "LASTSAVE")?;
        block(server.dir(), "dump.rdb")?;
        observed.extend(replies(&mut client, &["SAVE", "SET k w", "BGSAVE"])?);
        wait_for(&mut client, "rdb_last_bgsave_status", "err")?;
        quiet(&mut client)?;
        observed.extend(replies(
            &mut client,
            &["SET k x", "GET k", "SAVE", "PING", "BGREWRITEAOF"],
        )?);
        quiet(&mut client)?;
        ensure!(text(&mut client, "LASTSAVE")? == before, "nothing has been saved");
        std::fs::remove_dir_all(server.dir().join("dump.rdb"))?;
        observed.extend(replies(&mut client, &["SAVE", "SET k y", "BGSAVE SCHEDULE"])?);
        quiet(&mut client)?;
        observed.push(persistence(&mut client, "rdb_last_bgsave_status")?);
        Ok(observed)
    })
}

/// The files that the next AOF rewrite creates: the first name is used by Redis, the second by Holdfast. The test makes
/// the rewrite fail by creating directories with these names.
const BASES: [&str; 2] = ["appendonly.aof.2.base.rdb", "temp-rewriteaof-appendonly.aof.base"];

#[test]
#[ignore = "needs redis-server"]
fn failed_rewrite_is_reported_and_aof_continues() -> Result<()> {
    same(|role| {
        let server = start(role, &[("appendonly", "yes")])?;
        let mut client = server.connect()?;
        quiet(&mut client)?;
        let mut observed = replies(&mut client, &["SET k v"])?;
        let dir = server.dir().join("appendonlydir");
        BASES.iter().try_for_each(|name| block(&dir, name))?;
        observed.extend(replies(&mut client, &["BGREWRITEAOF"])?);
        wait_for(&mut client, "aof_last_bgrewrite_status", "err")?;
        quiet(&mut client)?;
        observed.extend(replies(&mut client, &["SET k w", "BGSAVE"])?);
        quiet(&mut client)?;
        BASES
            .iter()
            .try_for_each(|name| std::fs::remove_dir_all(dir.join(name)))?;
        observed.extend(replies(&mut client, &["BGREWRITEAOF"])?);
        wait_for(&mut client, "aof_last_bgrewrite_status", "ok")?;
        quiet(&mut client)?;
        observed.extend(replies(&mut client, &["DEBUG LOADAOF", "GET k"])?);
        Ok(observed)
    })
}
