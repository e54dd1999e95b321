//! Runs Holdfast under Debian's `redis-sentinel`. For the long version, run `cargo run -p holdfast-tests --bin
//! torture -- sentinel`.

use anyhow::Result;
use holdfast_tests::ask::{info, text};
use holdfast_tests::client::Client;
use holdfast_tests::replication::wait_for_link;
use holdfast_tests::sentinel::{Deployment, campaign};
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;
use nix::sys::signal::Signal;
use tempfile::TempDir;

#[test]
#[ignore = "needs redis-sentinel"]
fn killed_or_frozen_primary_is_replaced_without_losing_acknowledged_writes() -> Result<()> {
    let report = campaign(Role::Subject, 2)?;
    assert!(report.acked > 20, "{report:?}");
    assert!(report.lost.is_empty(), "{report:?}");
    Ok(())
}

#[test]
#[ignore = "needs redis-sentinel"]
fn a_primary_that_restarts_without_its_files_gets_its_data_back_from_a_replica() -> Result<()> {
    let mut deployment = Deployment::start(Role::Subject)?;
    let restarted = deployment.primary()?;
    let mut client = Client::connect(restarted)?;
    client.command("SET k v")?;
    assert_eq!(text(&mut client, "WAIT 2 0")?, ":2");
    deployment.restart_primary_empty()?;
    deployment.wait_until_healthy()?;
    for address in [deployment.primary()?, restarted] {
        assert_eq!(text(&mut Client::connect(address)?, "EXISTS k")?, ":1");
    }
    Ok(())
}

/// A primary and a replica that restart with the same directories and addresses.
struct Pair {
    dirs: [TempDir; 2],
    port: u16,
}

impl Pair {
    /// Starts both servers. The replica has the key `k`, and has heard from a sentinel.
    fn start() -> Result<(Self, Server, Server)> {
        let dirs = [TempDir::new()?, TempDir::new()?];
        let primary = Server::start(Role::Subject, &with_snapshots(&dirs[0]))?;
        let port = primary.address().port();
        let pair = Self { dirs, port };
        primary.connect()?.command("SET k v")?;
        let replica = pair.replica()?;
        wait_for_link(&replica)?;
        say_hello(&replica)?;
        Ok((pair, primary, replica))
    }

    fn primary(&self) -> Result<Server> {
        Server::start(Role::Subject, &with_snapshots(&self.dirs[0]).port(self.port))
    }

    fn replica(&self) -> Result<Server> {
        let primary = format!("127.0.0.1 {}", self.port);
        Server::start(
            Role::Subject,
            &with_snapshots(&self.dirs[1]).directive("replicaof", &primary),
        )
    }
}

fn with_snapshots(dir: &TempDir) -> Options {
    Options::new()
        .dir(dir.path())
        .directive("save", "3600 1")
        .directive("repl-diskless-sync-delay", "0")
}

fn say_hello(server: &Server) -> Result<()> {
    let hello = "PUBLISH __sentinel__:hello 127.0.0.1,26379,id,1,m,127.0.0.1,6379,1";
    assert_eq!(text(&mut server.connect()?, hello)?, ":0");
    Ok(())
}

/// Waits until a replica has asked the restarted `primary` for a sync. Returns `true` if the primary has refused.
fn reports_loss(primary: &Server) -> Result<bool> {
    let (mut client, mut is_lost) = (primary.connect()?, false);
    wait_until("the replica has asked", || {
        is_lost = text(&mut client, "PING")?.starts_with("-NODATA");
        Ok(is_lost || info(&mut client, "replication", "connected_slaves")? == "1")
    })?;
    Ok(is_lost)
}

#[test]
fn a_primary_whose_keys_have_expired_has_lost_nothing() -> Result<()> {
    let (pair, primary, replica) = Pair::start()?;
    let mut client = primary.connect()?;
    for line in ["DEBUG SET-ACTIVE-EXPIRE 0", "PEXPIRE k 100", "WAIT 1 0"] {
        assert!(!client.command(line)?.is_error(), "{line}");
    }
    let mut reader = replica.connect()?;
    wait_until("the key has expired", || {
        Ok(text(&mut reader, "EXISTS k")? == ":0")
    })?;
    primary.terminate()?;
    assert!(!reports_loss(&pair.primary()?)?);
    Ok(())
}

#[test]
fn a_primary_remembers_its_loss_across_a_restart_until_it_is_given_a_role() -> Result<()> {
    let (pair, primary, replica) = Pair::start()?;
    replica.signal(Signal::SIGSTOP)?;
    primary.kill()?;
    let primary = pair.primary()?;
    assert_eq!(text(&mut primary.connect()?, "SET early 1")?, "+OK");
    replica.signal(Signal::SIGCONT)?;
    assert!(reports_loss(&primary)?);
    primary.terminate()?;
    let primary = pair.primary()?;
    assert!(reports_loss(&primary)?);
    assert_eq!(text(&mut replica.connect()?, "EXISTS k")?, ":1");
    // The operator accepts the loss.
    replica.signal(Signal::SIGSTOP)?;
    assert_eq!(text(&mut primary.connect()?, "REPLICAOF NO ONE")?, "+OK");
    primary.kill()?;
    let primary = pair.primary()?;
    replica.signal(Signal::SIGCONT)?;
    assert!(!reports_loss(&primary)?);
    Ok(())
}
