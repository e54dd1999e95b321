//! Starts the server with the configurations of other servers and deployment tools.
//!
//! `architecture/directives.rs` checks that the server reads every directive that is not declared as ignored.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use holdfast_tests::ask::text;
use holdfast_tests::cluster::Cluster;
use holdfast_tests::server::{Options, Role, Server};

use super::{log_line, start};

const RECORDED: [(Role, &str); 2] = [
    (Role::Redis8, "redis-8.8-all.conf"),
    (Role::Valkey9, "valkey-9.1-all.conf"),
];

fn file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("e2e/admin/directives/files")
        .join(name)
}

/// Returns the first word of each line.
fn names(text: &str) -> BTreeSet<&str> {
    text.lines().filter_map(|line| line.split(' ').next()).collect()
}

#[test]
fn files_start_and_their_ignored_directives_are_logged() -> Result<()> {
    let sample = include_str!("../../../../docs/reference/directives.conf");
    let (_, ignored) = sample.split_once("# Ignored:").context("no ignored directives")?;
    let ignored = ignored
        .replace("# CONFIG SET refuses other values.\n", "")
        .replace('#', "");
    for entry in fs::read_dir(file(""))? {
        let path = entry?.path();
        let options = Options::new()
            .config(&path)
            .directive("daemonize", "no")
            .directive("logfile", "")
            .directive("pidfile", "");
        let (server, _) = start(&options)?;
        log_line(&server, "Ready to accept")?;
        let log = server.log();
        let reported: BTreeSet<_> = log
            .lines()
            .filter(|line| line.contains("no effect"))
            .flat_map(|line| line.split([' ', ',']))
            .collect();
        assert!(
            reported.contains("activerehashing") && !reported.contains("appendfsync"),
            "{log}"
        );
        for name in names(&fs::read_to_string(&path)?).intersection(&names(&ignored)) {
            assert!(reported.contains(name), "{name} is not reported: {log}");
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn the_recorded_lists_are_complete_needs_oracles() -> Result<()> {
    for (role, name) in RECORDED {
        let recorded = fs::read_to_string(file(name))?;
        let recorded = names(&recorded);
        let server = Server::start(role, &Options::new())?;
        let reply = server.connect()?.command("CONFIG GET *")?;
        for pair in reply.elements().context("not an array")?.chunks(2) {
            assert!(
                recorded.contains(pair[0].text().context("not a name")?),
                "{name} lacks {pair:?}"
            );
        }
    }
    Ok(())
}

#[test]
fn config_set_warns_about_an_ignored_directive_and_refuses_an_unsupported_one() -> Result<()> {
    let (server, mut client) = start(&Options::new())?;
    assert!(text(&mut client, "CONFIG SET tls-ciphers HIGH")?.contains("not supported"));
    assert_eq!(text(&mut client, "CONFIG SET activerehashing no")?, "+OK");
    log_line(&server, "# CONFIG SET activerehashing has no effect").map(drop)
}

#[test]
fn the_arguments_of_the_valkey_operator_are_accepted() -> Result<()> {
    let mut nodes = Cluster::single(&[
        ("primaryuser", "replication"),
        ("primaryauth", "secret"),
        ("shutdown-on-sigterm", "failover"),
    ])?;
    assert_eq!(
        nodes[0].call(&["CONFIG", "GET", "masterauth"])?.lines()[2].trim(),
        "\"secret\""
    );
    nodes.terminate(0)
}

#[test]
fn the_arguments_of_the_bitnami_chart_are_accepted() -> Result<()> {
    let included = tempfile::NamedTempFile::new()?;
    fs::write(
        &included,
        "appendonly yes\nsave \"\"\nrename-command FLUSHALL \"\"\n",
    )?;
    let options = Options::new()
        .directive("requirepass", "secret")
        .directive("primaryauth", "secret")
        .directive("protected-mode", "no")
        .directive("include", &included.path().to_string_lossy());
    let server = Server::launch(Role::Subject, &options)?;
    log_line(&server, "Ready to accept")?;
    let mut client = server.connect()?;
    text(&mut client, "AUTH secret")?;
    assert!(client.command("FLUSHALL")?.is_error());
    Ok(())
}
