//! Tests directives and options that change the behavior of commands. Also tests which version the server reports.

use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::Result;
use holdfast_tests::ask::{info, persistence, text};
use holdfast_tests::cluster::Cluster;
use holdfast_tests::server::{Binary, Options, Role};
use holdfast_tests::wait::wait_until;

use super::start;

#[test]
fn hello_and_info_report_the_version_and_zone() -> Result<()> {
    let (_server, mut client) = start(&Options::new())?;
    assert_eq!(info(&mut client, "server", "redis_version")?, "8.8.0");
    for (directive, field, value) in [
        ("reported-redis-version", "redis_version", "7.2.0"),
        ("availability-zone", "availability_zone", "west"),
    ] {
        assert!(
            client
                .call(&["CONFIG", "SET", directive, "1.2.3\r\n"])?
                .is_error()
        );
        client.text(&["CONFIG", "SET", directive, value])?;
        assert_eq!(info(&mut client, "server", field)?, value);
        assert!(client.command("HELLO")?.lines().concat().contains(value));
    }
    Ok(())
}

#[test]
fn the_version_line_depends_on_the_program_name() -> Result<()> {
    let binary = Binary::find(Role::Subject)?;
    for (name, line) in [
        ("/bin/redis-server", "Redis server v=8.8.0 sha="),
        ("valkey-server", "Valkey server v=9.1.0 sha="),
    ] {
        let output = Command::new(binary.path()).arg0(name).arg("--version").output()?;
        assert!(output.stdout.starts_with(line.as_bytes()), "{output:?}");
    }
    Ok(())
}

#[test]
fn info_and_the_version_line_report_the_same_build() -> Result<()> {
    let (server, mut client) = start(&Options::new())?;
    let output = Command::new(server.binary().path()).arg("--version").output()?;
    let line = String::from_utf8(output.stdout)?;
    let sha = info(&mut client, "server", "redis_git_sha1")?;
    let id = info(&mut client, "server", "redis_build_id")?;
    assert!(line.contains(&format!(" sha={sha}:")), "{sha}: {line}");
    assert!(line.ends_with(&format!(" build={id}\n")), "{id}: {line}");
    Ok(())
}

#[test]
fn lrm_policies_count_only_writes() -> Result<()> {
    let (_server, mut client) = start(&Options::new().directive("maxmemory-policy", "allkeys-lrm"))?;
    text(&mut client, "SET source v")?;
    let dump = client.command("DUMP source")?;
    client.call(&[
        &b"RESTORE"[..],
        b"k",
        b"0",
        dump.bytes().unwrap_or_default(),
        b"IDLETIME",
        b"5000",
    ])?;
    client.command("GET k")?;
    assert!(client.command("OBJECT IDLETIME k")?.integer() > Some(4000));
    client.command("APPEND k v")?;
    assert!(client.command("OBJECT IDLETIME k")?.integer() < Some(4000));
    Ok(())
}

#[test]
fn slowlog_entries_have_configurable_limits() -> Result<()> {
    let options = Options::new()
        .directive("slowlog-log-slower-than", "0")
        .directive("slowlog-entry-max-argc", "2")
        .directive("slowlog-entry-max-string-len", "1");
    let (_server, mut client) = start(&options)?;
    text(&mut client, "SET k v")?;
    let entry = client.command("SLOWLOG GET 1")?.lines().concat();
    assert!(
        entry.contains("S... (2 more bytes)") && entry.contains("(2 more arguments)"),
        "{entry}"
    );
    Ok(())
}

#[test]
fn a_cancelled_save_leaves_no_file_and_no_error() -> Result<()> {
    let (server, mut client) = start(&Options::new().directive("rdb-key-save-delay", "5000"))?;
    text(&mut client, "DEBUG POPULATE 10000")?;
    text(&mut client, "BGSAVE")?;
    assert_eq!(
        text(&mut client, "BGSAVE CANCEL")?,
        "+Background saving cancelled"
    );
    wait_until("the save ends", || {
        Ok(persistence(&mut client, "rdb_bgsave_in_progress")? == "0")
    })?;
    assert_eq!(persistence(&mut client, "rdb_last_bgsave_status")?, "ok");
    assert!(!server.dir().join("dump.rdb").exists());
    Ok(())
}

#[test]
fn flushall_cancels_a_background_save() -> Result<()> {
    // The save would take 1,000 seconds.
    let options = Options::new()
        .directive("save", "")
        .directive("rdb-key-save-delay", "100000");
    let (server, mut client) = start(&options)?;
    text(&mut client, "DEBUG POPULATE 10000")?;
    text(&mut client, "BGSAVE")?;
    wait_until("the save has its keys", || {
        Ok(persistence(&mut client, "current_save_keys_total")? == "10000")
    })?;
    assert_eq!(text(&mut client, "FLUSHALL")?, "+OK");
    wait_until("the save ends", || {
        Ok(persistence(&mut client, "rdb_bgsave_in_progress")? == "0")
    })?;
    assert_eq!(persistence(&mut client, "rdb_last_bgsave_status")?, "ok");
    assert!(!server.dir().join("dump.rdb").exists());
    Ok(())
}

#[test]
fn a_safe_shutdown_fails_without_a_replica() -> Result<()> {
    let node = &Cluster::single(&[])?[0];
    node.text(&["CLUSTER", "ADDSLOTS", "1"])?;
    assert!(node.call(&["SHUTDOWN", "SAFE"])?.is_error());
    assert!(node.call(&["SHUTDOWN", "SAFE", "FAILOVER"])?.is_error());
    assert!(
        node.call(&["SHUTDOWN", "SAFE", "FORCE"]).is_err(),
        "the connection must close"
    );
    Ok(())
}

#[test]
fn shutdown_failover_promotes_the_replica() -> Result<()> {
    let nodes = Cluster::one_shard(1)?;
    // Retry, because SHUTDOWN SAFE fails until the replica is in sync and can take over.
    wait_until("the primary exits", || {
        Ok(nodes[0].call(&["SHUTDOWN", "NOW", "SAFE", "FAILOVER"]).is_err())
    })?;
    wait_until("the replica serves", || {
        Ok(nodes[1].call(&["GET", "a"])?.text() == Some("1"))
    })
}
