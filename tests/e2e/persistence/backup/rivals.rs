//! Several servers outside a cluster that write to one store, such as a detached replica or an old primary.

use anyhow::Result;
use holdfast_tests::ask;
use holdfast_tests::server::{Options, Role, Server};

use super::cluster::wait_for_reply;
use super::support::*;
use super::undo::{archiving, start_archiving};

/// Starts a replica of `primary`, and waits until it is in sync.
fn start_replica(primary: &Server, options: Options) -> Result<Server> {
    run(primary, &["CONFIG SET repl-diskless-sync-delay 0"])?;
    let address = format!("127.0.0.1 {}", primary.address().port());
    let replica = Server::start(Role::Subject, &options.directive("replicaof", &address))?;
    wait_for_reply(&replica, "INFO replication", "master_link_status:up")?;
    Ok(replica)
}

fn history(server: &Server) -> Result<String> {
    ask::info(&mut server.connect()?, "replication", "master_replid")
}

/// Checks that a restore with `options` yields the data of `source`.
fn assert_restores(path: &str, options: &[&str], source: &Server) -> Result<()> {
    let target = start(&[])?;
    restore(path, &target, options)?;
    assert_eq!(digest(&target)?, digest(source)?, "{options:?}");
    Ok(())
}

#[test]
fn a_restarted_rival_must_be_chosen_and_is_the_only_source() -> Result<()> {
    let ((_dir, path), data) = (directory()?, tempfile::tempdir()?);
    let primary = start_archiving(&archiving(&path))?;
    let options = || archiving(&path).dir(data.path()).directive("save", "3600 1");
    let detached = start_replica(&primary, options())?;
    run(&detached, &["REPLICAOF NO ONE", "SET detached 1"])?;
    run(&primary, &["SET primary 1"])?;
    wait_for_log_status(&detached, "ok")?;
    let before_restart = restorable_time(&[&primary, &detached])?;
    detached.terminate()?;
    let detached = start_archiving(&options())?;
    let before_backup = restorable_time(&[&primary, &detached])?;
    back_up(&primary)?;
    let (after_backup, target) = (restorable_time(&[&primary, &detached])?, start(&[])?);
    for time in [&before_restart, &before_backup, &after_backup] {
        assert_has(&restore_error(&path, &target, &["--until", time])?, "--history");
        for source in [&primary, &detached] {
            assert_restores(&path, &["--until", time, "--history", &history(source)?], source)?;
        }
    }
    let unknown = ["--until", &after_backup, "--history", "0123456789abcdef"];
    assert_has(&restore_error(&path, &target, &unknown)?, "no log of history");
    Ok(())
}
