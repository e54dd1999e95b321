//! Tests the log, systemd notifications, the OOM score and the Unix socket's group.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use anyhow::{Context, Result};
use holdfast_tests::ask::{info, text};
use holdfast_tests::server::Options;
use holdfast_tests::wait::wait_until;
use nix::unistd::{Gid, Group, Uid};

use super::{log_line, start};

#[test]
fn systemd_is_notified() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let path = dir.path().join("notify");
    let systemd = UnixDatagram::bind(&path)?;
    systemd.set_read_timeout(Some(Duration::from_secs(60)))?;
    let expect = |state: &str| {
        wait_until(state, || {
            let mut packet = [0; 256];
            let len = systemd.recv(&mut packet)?;
            Ok(str::from_utf8(&packet[..len])?.lines().any(|line| line == state))
        })
    };
    let socket = format!("NOTIFY_SOCKET={}", path.display());
    let options = Options::new()
        .wrapper(&["env", &socket, "WATCHDOG_USEC=2000000"])
        .directive("supervised", "auto");
    let (server, mut client) = start(&options)?;
    expect("READY=1")?;
    assert_eq!(info(&mut client, "server", "process_supervised")?, "systemd");
    expect("WATCHDOG=1")?;
    server.terminate()?;
    expect("STOPPING=1")
}

#[test]
fn log_formats_escape_messages_and_use_local_time() -> Result<()> {
    let (server, mut client) = start(&Options::new().wrapper(&["env", "TZ=JST-9"]))?;
    for (format, ending) in [
        (
            "json",
            r#"+09:00","level":"warning","message":"DEBUG LOG: \"\\\n\u0001"}"#,
        ),
        (
            "logfmt",
            r#"+09:00" level=warning message="DEBUG LOG: \"\\\n\u0001""#,
        ),
    ] {
        client.text(&["CONFIG", "SET", "log-format", format])?;
        client.text(&["DEBUG", "LOG", "\"\\\n\x01"])?;
        log_line(&server, ending)?;
    }
    for (format, timestamps, has_offset) in [
        ("json", "legacy", false),
        ("legacy", "auto", false),
        ("legacy", "iso8601", true),
    ] {
        let settings = format!("log-format {format} log-timestamp-format {timestamps}");
        text(&mut client, &format!("CONFIG SET {settings}"))?;
        client.text(&["DEBUG", "LOG", &settings])?;
        wait_until(&settings, || Ok(server.log().contains(&settings)))?;
        let log = server.log();
        let found = log
            .lines()
            .any(|line| line.contains(&settings) && line.contains("+09:00"));
        assert_eq!(found, has_offset, "{settings}: {log}");
    }
    Ok(())
}

#[test]
fn a_new_log_level_affects_statements_that_already_ran() -> Result<()> {
    let (server, mut client) = start(&Options::new())?;
    text(&mut client, "CONFIG SET loglevel nothing")?;
    for command in [
        "DEBUG LOG first",
        "CONFIG SET loglevel notice",
        "DEBUG LOG second",
    ] {
        text(&mut client, command)?;
    }
    log_line(&server, "LOG: second")?;
    assert!(!server.log().contains("LOG: first"));
    Ok(())
}

#[test]
fn keys_can_be_hidden_from_the_log() -> Result<()> {
    let dir = tempfile::tempdir()?;
    // This RDB file holds an empty set named `secret`. Loading it logs a message about that key.
    fs::write(
        dir.path().join("dump.rdb"),
        b"REDIS0009\x02\x06secret\x00\xff\0\0\0\0\0\0\0\0",
    )?;
    for (hide, shown) in [("no", "key=secret"), ("yes", "key=*redacted*")] {
        let (server, _) = start(
            &Options::new()
                .dir(dir.path())
                .directive("hide-user-data-from-log", hide),
        )?;
        assert!(log_line(&server, "empty key ")?.ends_with(shown));
    }
    Ok(())
}

#[test]
fn the_oom_score_follows_the_role() -> Result<()> {
    let options = Options::new()
        .directive("oom-score-adj", "absolute")
        .directive("oom-score-adj-values", "999 1000 0");
    let (server, mut client) = start(&options)?;
    let score = || fs::read_to_string(format!("/proc/{}/oom_score_adj", server.pid()));
    assert_eq!(score()?, "999\n");
    text(&mut client, "REPLICAOF 127.0.0.1 1")?;
    wait_until("the replica's score", || Ok(score()? == "1000\n"))?;
    text(&mut client, "CONFIG SET oom-score-adj no")?;
    assert_eq!(score()?, fs::read_to_string("/proc/self/oom_score_adj")?);
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn the_unix_socket_gets_its_group() -> Result<()> {
    assert!(Uid::effective().is_root(), "this test needs root");
    let gid = Gid::from_raw(1);
    let group = Group::from_gid(gid)?.context("the group has no name")?;
    let options = |name| {
        Options::new()
            .directive("unixsocket", "socket")
            .directive("unixsocketgroup", name)
    };
    let (server, _) = start(&options(group.name.as_str()))?;
    assert_eq!(fs::metadata(server.dir().join("socket"))?.gid(), gid.as_raw());
    assert!(start(&options("no-such-group")).is_err());
    Ok(())
}

#[test]
fn the_unix_socket_replaces_no_other_file() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("data");
    fs::write(&file, "kept")?;
    let options = Options::new().directive("unixsocket", &file.display().to_string());
    assert!(start(&options).is_err());
    assert_eq!(fs::read_to_string(&file)?, "kept");
    Ok(())
}
