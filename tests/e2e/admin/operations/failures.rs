//! Tests what an operator sees if the server crashes, a directory is not writable, a secret is missing, or the disk that
//! holds the log file is full.

use std::fs;

use anyhow::Result;
use holdfast_tests::ask::text;
use holdfast_tests::faults::SmallDisk;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;
use nix::sys::signal::Signal;

use super::{assert_refused, wait_for_log};

#[test]
#[ignore = "needs unshare"]
fn an_unwritable_directory_stops_a_server_that_must_save() -> Result<()> {
    let disk = SmallDisk::new(64)?;
    disk.remount("ro")?;
    let dir = disk.path().display();
    let cache = Options::new().wrapper(&disk.wrapper()?).dir(disk.path());
    let saving = cache.clone().directive("save", "60 1");
    let message = format!("Can't save snapshots in {dir}: Read-only file system");
    assert_refused(&saving, &message);
    let tolerant = saving.directive("stop-writes-on-bgsave-error", "no");
    wait_for_log(&Server::start(Role::Subject, &tolerant)?, &message)?;
    assert_refused(&cache.clone().directive("appendonly", "yes"), "set another `dir`");
    let server = Server::start(Role::Subject, &cache)?;
    assert!(server.connect()?.command("SAVE")?.is_error());
    wait_for_log(&server, &format!("(file {dir}/dump.rdb)"))
}

#[test]
fn a_missing_secret_is_reported_with_its_variable() {
    for variable in ["HOLDFAST_PASSWORD_FILE", "HOLDFAST_BUS_SECRET_FILE"] {
        let options = Options::new().wrapper(&["env", &format!("{variable}=/missing")]);
        assert_refused(&options, &format!("Correct the file, or the variable {variable}"));
    }
}

#[test]
fn an_empty_password_variable_is_refused() {
    for variable in ["HOLDFAST_PASSWORD", "HOLDFAST_PASSWORD_FILE"] {
        let options = Options::new().wrapper(&["env", &format!("{variable}=")]);
        assert_refused(&options, &format!("The variable {variable} is empty"));
    }
}

#[test]
#[ignore = "needs unshare"]
fn messages_lost_to_a_full_disk_are_counted() -> Result<()> {
    let disk = SmallDisk::new(256)?;
    let options = Options::new()
        .wrapper(&disk.wrapper()?)
        .directive("logfile", &disk.path().join("log").to_string_lossy())
        .directive("log-format", "json");
    let server = Server::launch(Role::Subject, &options)?;
    let log = || fs::read_to_string(disk.dir().join("log")).unwrap_or_default();
    wait_until("the server is ready", || Ok(log().contains("Ready to accept")))?;
    let mut client = server.connect()?;
    disk.fill()?;
    // The disk is full, but the log file's last page still has some free space. This long message is therefore written
    // only in part.
    client.text(&["DEBUG", "LOG", &"x".repeat(70_000)])?;
    text(&mut client, "DEBUG LOG during")?;
    assert_eq!(client.text(&["SET", "k", "v"])?, "OK");
    wait_for_log(&server, "DEBUG LOG: during")?;
    disk.free()?;
    text(&mut client, "DEBUG LOG after")?;
    let log = log();
    assert!(log.contains("xxx\n{"), "{log}");
    assert!(
        log.contains("2 log messages could not be written: No space left"),
        "{log}"
    );
    assert!(log.contains("DEBUG LOG: after"), "{log}");
    Ok(())
}

#[test]
fn a_crash_is_reported_even_if_logging_is_off() -> Result<()> {
    let server = Server::subject()?;
    let mut client = server.connect()?;
    text(&mut client, "CONFIG SET loglevel nothing")?;
    assert!(client.command("DEBUG SEGFAULT").is_err());
    wait_for_log(&server, "requested by DEBUG SEGFAULT\nThread: worker-")?;
    server.wait_for_end()
}

#[test]
fn sigabrt_reports_the_stuck_command() -> Result<()> {
    let server = Server::subject()?;
    let mut stuck = std::net::TcpStream::connect(server.address())?;
    std::io::Write::write_all(&mut stuck, b"DEBUG SLEEP 1000\r\n")?;
    wait_for_log(&server, "'debug' of client")?;
    server.signal(Signal::SIGABRT)?;
    wait_for_log(&server, "BUG REPORT END")?;
    let log = server.log();
    assert!(
        log.lines()
            .any(|line| line.starts_with("Running:") && line.contains("'debug'")),
        "{log}"
    );
    server.wait_for_end()
}

#[test]
fn the_log_has_the_utc_offset_and_no_routine_jobs() -> Result<()> {
    let options = Options::new()
        .wrapper(&["env", "TZ=JST-9"])
        .directive("loglevel", "debug");
    let server = Server::start(Role::Subject, &options)?;
    let mut client = server.connect()?;
    text(&mut client, "SET k v PX 1")?;
    wait_until("a periodic job removes the key", || {
        Ok(client.command("DBSIZE")?.integer() == Some(0))
    })?;
    text(&mut client, "DEBUG LOG end")?;
    wait_for_log(&server, "LOG: end")?;
    let log = server.log();
    assert!(
        log.contains("+09:00") && !log.contains(" . periodic job"),
        "{log}"
    );
    Ok(())
}

#[test]
fn a_sentinel_directive_names_the_right_program() {
    assert_refused(
        &Options::new().directive("sentinel", "monitor"),
        "run redis-sentinel",
    );
}
