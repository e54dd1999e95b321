//! FAILOVER: a replica takes over, and no acknowledged write is lost.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use holdfast_tests::ask::{digest, info, number};
use holdfast_tests::failover::{Plan, campaign, fail_over};
use holdfast_tests::replication::{Asked, FakePrimary, follow, small_rdb, wait_for_link, wait_for_sync};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;
use nix::sys::signal::Signal;

fn error(text: &str) -> Reply {
    Reply::Error(text.into())
}

fn start(role: Role) -> Result<Server> {
    let options = Options::new()
        .directive("repl-diskless-sync-delay", "0")
        .directive("replica-serve-stale-data", "no");
    Server::start(role, &options)
}

/// Starts a primary (`first`) and its replica (`second`).
fn pair(first: Role, second: Role) -> Result<(Server, Server)> {
    let (primary, replica) = (start(first)?, start(second)?);
    follow(&replica, primary.address())?;
    wait_for_link(&replica)?;
    let mut client = primary.connect()?;
    client.command("SET first 1")?;
    assert_eq!(client.command("WAIT 1 20000")?, Reply::Integer(1));
    Ok((primary, replica))
}

#[test]
#[ignore = "needs redis-server"]
fn roles_swap_without_a_full_sync() -> Result<()> {
    for (first, second) in [
        (Role::Subject, Role::Subject),
        (Role::Subject, Role::Oracle),
        (Role::Oracle, Role::Subject),
    ] {
        let (a, b) = pair(first, second)?;
        for round in 0..4 {
            let (old, new) = if round % 2 == 0 { (&a, &b) } else { (&b, &a) };
            fail_over(old, new)?;
            wait_for_link(old)?;
            let mut client = new.connect()?;
            assert_eq!(client.command(&format!("SET round {round}"))?, Reply::ok());
            assert_eq!(client.command("WAIT 1 20000")?, Reply::Integer(1));
            let mut behind = old.connect()?;
            assert_eq!(
                behind.command("GET round")?,
                Reply::Bulk(round.to_string().into_bytes())
            );
            assert!(
                behind.command("SET round x")?.is_error(),
                "a replica takes no writes"
            );
        }
        let (full_a, full_b) = (
            info(&mut a.connect()?, "stats", "sync_full")?,
            info(&mut b.connect()?, "stats", "sync_full")?,
        );
        assert_eq!(
            (full_a.as_str(), full_b.as_str()),
            ("1", "0"),
            "{}\n{}",
            a.log(),
            b.log()
        );
        assert_eq!(digest(&mut a.connect()?)?, digest(&mut b.connect()?)?);
    }
    Ok(())
}

/// For the long version of this test, run `cargo run -p holdfast-tests --bin torture -- failover`.
#[test]
fn no_acknowledged_write_is_lost() -> Result<()> {
    let plan = Plan {
        role: Role::Subject,
        failovers: 6,
        writers: 4,
        keys: 1000,
    };
    let report = campaign(plan)?;
    assert!(report.acked > 4 * 6 * 200, "{} writes", report.acked);
    assert_eq!(report.took.len(), 6);
    assert!(report.lost.is_empty(), "{:?}", report.lost);
    assert_eq!(report.full_syncs, 1, "the first");
    // Each client has recorded how long it stalled.
    assert!(report.pauses.len() == 24 && report.pauses.iter().all(|p| !p.is_zero()));
    Ok(())
}

/// FUNCTION LOAD needs its own test, because it writes to the replication log without locking any key.
#[test]
fn no_acknowledged_function_is_lost() -> Result<()> {
    let (a, b) = pair(Role::Subject, Role::Subject)?;
    let stop = AtomicBool::new(false);
    let loaders: Vec<Vec<String>> = std::thread::scope(|scope| {
        let load = |loader: usize, (a, b, stop): (&Server, &Server, &AtomicBool)| -> Result<Vec<String>> {
            let mut clients = [a.connect()?, b.connect()?];
            let (mut loaded, mut at) = (Vec::new(), 0);
            for n in 0.. {
                if stop.load(Ordering::Relaxed) {
                    break;
                }
                let name = format!("lib_{loader}_{n}");
                let code = format!(
                    "#!lua name={name}\nredis.register_function('f_{loader}_{n}', function() return {n} end)"
                );
                let reply = clients[at].call(&["FUNCTION", "LOAD", &code])?;
                if reply == Reply::Bulk(name.clone().into_bytes()) {
                    loaded.push(name);
                } else {
                    let text = reply.lines().join(" ");
                    ensure!(text.starts_with("-READONLY"), "{text}");
                    at = 1 - at;
                }
            }
            Ok(loaded)
        };
        let threads: Vec<_> = (0..2)
            .map(|loader| {
                let shared = (&a, &b, &stop);
                scope.spawn(move || load(loader, shared))
            })
            .collect();
        let swapped = (0..4).try_for_each(|round| -> Result<()> {
            let (old, new) = if round % 2 == 0 { (&a, &b) } else { (&b, &a) };
            let mut client = new.connect()?;
            let before = info(&mut client, "replication", "master_repl_offset")?;
            wait_until("functions are loaded", || {
                Ok(info(&mut client, "replication", "master_repl_offset")? != before)
            })?;
            fail_over(old, new)?;
            wait_for_link(old)
        });
        stop.store(true, Ordering::Relaxed);
        let loaded: Result<Vec<_>> = threads.into_iter().map(|t| t.join().expect("no panic")).collect();
        swapped.and(loaded)
    })?;
    wait_for_sync(&a, &b)?;
    for server in [&a, &b] {
        let mut client = server.connect()?;
        for name in loaders.iter().flatten() {
            let found = client.command(&format!("FUNCTION LIST LIBRARYNAME {name}"))?;
            assert_ne!(found, Reply::Array(Vec::new()), "{name} is lost");
        }
    }
    assert!(loaders.iter().all(|loaded| loaded.len() > 4));
    assert_eq!(info(&mut b.connect()?, "stats", "sync_full")?, "0", "{}", b.log());
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn writes_pause_until_target_catches_up_or_timeout() -> Result<()> {
    let (a, b) = pair(Role::Subject, Role::Oracle)?;
    let mut client = a.connect()?;
    let port = b.address().port();
    for (command, text) in [
        (
            "FAILOVER TO 127.0.0.1 1",
            "ERR FAILOVER target HOST and PORT is not a replica.",
        ),
        (
            "FAILOVER FORCE",
            "ERR FAILOVER with force option requires both a timeout and target HOST and IP.",
        ),
        ("FAILOVER ABORT", "ERR No failover in progress."),
    ] {
        assert_eq!(client.command(command)?, error(text), "{command}");
    }
    assert_eq!(
        b.connect()?.command("FAILOVER")?,
        error("ERR FAILOVER is not valid when server is a replica.")
    );
    // Suspend the replica's process, so that it cannot acknowledge the next write.
    b.signal(Signal::SIGSTOP)?;
    client.command("SET ahead 1")?;
    assert_eq!(
        client.command(&format!("FAILOVER TO 127.0.0.1 {port}"))?,
        Reply::ok()
    );
    assert_eq!(
        info(&mut client, "replication", "master_failover_state")?,
        "waiting-for-sync"
    );
    assert_eq!(
        client.command("FAILOVER")?,
        error("ERR FAILOVER already in progress.")
    );
    let mut waits = a.connect()?;
    waits.send(&["SET", "waits", "1"])?;
    assert_eq!(
        client.command("GET first")?,
        Reply::Bulk(b"1".to_vec()),
        "reads continue"
    );
    assert!(waits.receive_within(Duration::from_millis(50))?.is_none());
    assert_eq!(
        client.command("CLIENT UNPAUSE")?,
        Reply::ok(),
        "that is another pause"
    );
    assert!(waits.receive_within(Duration::from_millis(50))?.is_none());
    assert_eq!(
        client.command("REPLICAOF 127.0.0.1 1")?,
        error("ERR REPLICAOF not allowed while failing over.")
    );
    assert_eq!(client.command("FAILOVER ABORT")?, Reply::ok());
    assert_eq!(waits.receive()?, Reply::ok());
    assert_eq!(info(&mut client, "replication", "role")?, "master");
    assert_eq!(
        client.command(&format!("FAILOVER TO 127.0.0.1 {port} TIMEOUT 50"))?,
        Reply::ok()
    );
    waits.send(&["SET", "waits", "2"])?;
    assert_eq!(waits.receive()?, Reply::ok(), "it is given up");
    assert_eq!(info(&mut client, "replication", "role")?, "master");
    b.signal(Signal::SIGCONT)?;
    assert_eq!(client.command("WAIT 1 20000")?, Reply::Integer(1));
    assert_eq!(b.connect()?.command("GET waits")?, Reply::Bulk(b"2".to_vec()));
    Ok(())
}

/// Scenario: the target replica stays frozen until the FAILOVER timeout has passed. With FORCE, the replica must still
/// be promoted, unless the failover is aborted.
#[test]
fn forced_target_takes_over_as_soon_as_possible() -> Result<()> {
    let (a, b) = pair(Role::Subject, Role::Subject)?;
    let mut client = a.connect()?;
    let port = b.address().port();
    for is_aborted in [true, false] {
        b.signal(Signal::SIGSTOP)?;
        client.command("SET ahead 1")?;
        assert_eq!(
            client.command(&format!("FAILOVER TO 127.0.0.1 {port} FORCE TIMEOUT 50"))?,
            Reply::ok()
        );
        wait_until("it does not wait any more", || {
            Ok(info(&mut client, "replication", "master_failover_state")? == "failover-in-progress")
        })?;
        if is_aborted {
            assert_eq!(client.command("FAILOVER ABORT")?, Reply::ok());
            assert_eq!(info(&mut client, "replication", "role")?, "master");
            assert_eq!(client.command("SET goes on")?, Reply::ok());
        }
        b.signal(Signal::SIGCONT)?;
        if is_aborted {
            // Ask the primary, because the replica reports the old link as up until it notices the disconnect.
            assert_eq!(client.command("WAIT 1 20000")?, Reply::Integer(1));
        }
    }
    wait_for_link(&a)?;
    let mut successor = b.connect()?;
    assert_eq!(info(&mut successor, "replication", "role")?, "master");
    assert_eq!(successor.command("SET round 1")?, Reply::ok());
    assert_eq!(successor.command("WAIT 1 20000")?, Reply::Integer(1));
    assert_eq!(digest(&mut client)?, digest(&mut successor)?);
    // Without a target, FAILOVER picks a replica that has caught up.
    assert_eq!(successor.command("FAILOVER")?, Reply::ok());
    wait_until("the roles are as before", || {
        Ok(info(&mut client, "replication", "role")? == "master")
    })?;
    wait_for_link(&b)
}

const IS_A_PRIMARY: &[u8] = b"-ERR PSYNC FAILOVER can't be sent to a master.\r\n";

/// Starts a FAILOVER that reaches `target` in place of the replica. Returns the old primary and that replica.
fn fail_over_to(target: &FakePrimary) -> Result<(Server, Server)> {
    let announced = Options::new().directive("replica-announce-port", &target.address().port().to_string());
    let (primary, replica) = (start(Role::Subject)?, Server::start(Role::Subject, &announced)?);
    follow(&replica, primary.address())?;
    wait_for_link(&replica)?;
    primary.connect()?.command("SET first 1")?;
    assert_eq!(primary.connect()?.command("FAILOVER")?, Reply::ok());
    Ok((primary, replica))
}

#[test]
fn a_refusal_after_a_lost_reply_neither_completes_nor_aborts_a_failover() -> Result<()> {
    let target = FakePrimary::start(|connection, link, note| {
        link.perform_handshake().into_iter().for_each(note);
        match connection {
            0 => {} // the reply is lost
            1 => link.send(b"-BUSY A script is running\r\n"),
            2 => link.send(b"-ERR PSYNC FAILOVER replid must match my replid.\r\n"),
            _ => link.send(IS_A_PRIMARY),
        }
    })?;
    let (primary, _replica) = fail_over_to(&target)?;
    target.wait_for_psyncs(5)?;
    let mut client = primary.connect()?;
    assert_eq!(
        info(&mut client, "replication", "master_failover_state")?,
        "failover-in-progress"
    );
    assert_eq!(client.command("FAILOVER ABORT")?, Reply::ok());
    assert_eq!(client.command("SET again 1")?, Reply::ok());
    Ok(())
}

/// Starts a failover target that offers a snapshot with a high offset. `describe` edits its reply to INFO, in which it
/// has all acknowledged writes but the last `missing` bytes.
fn target_with_snapshot(missing: u64, describe: fn(String) -> String) -> Result<FakePrimary> {
    let (id, request) = ("1".repeat(40), OnceLock::new());
    FakePrimary::start(move |_, link, note| {
        let Some(first) = link.command() else { return };
        if first[0] == "INFO" {
            let asked: &Asked = request.get().expect("PSYNC comes first");
            let offset = asked[3].parse::<u64>().expect("an offset") + 1 - missing;
            let text = describe(format!(
                "master_replid:{id}\r\nmaster_replid2:{}\r\nsecond_repl_offset:{offset}\r\n",
                asked[0]
            ));
            return link.send(format!("${}\r\n{text}\r\n", text.len()).as_bytes());
        }
        link.send(b"+PONG\r\n");
        let Some(asked) = link.perform_handshake() else {
            return;
        };
        note(asked.clone());
        match request.set(asked) {
            Ok(()) => link.full_sync(&id, 1_000_000, &small_rdb(3)),
            Err(_) => link.send(IS_A_PRIMARY),
        }
    })
}

#[test]
fn a_snapshot_that_may_lack_writes_does_not_complete_a_failover() -> Result<()> {
    for target in [
        target_with_snapshot(1, |text| text)?,
        target_with_snapshot(0, |text| text.replace("replid:1", "replid:2"))?,
        target_with_snapshot(0, |text| text.replace("replid2:", "replid2:0"))?,
        target_with_snapshot(0, |_| String::new())?,
    ] {
        let (primary, _replica) = fail_over_to(&target)?;
        target.wait_for_psyncs(3)?;
        let mut client = primary.connect()?;
        assert_eq!(client.command("FAILOVER ABORT")?, Reply::ok());
        assert_eq!(client.command("INCR first")?, Reply::Integer(2));
    }
    Ok(())
}

#[test]
fn a_snapshot_with_all_acknowledged_writes_completes_a_failover() -> Result<()> {
    let target = target_with_snapshot(0, |text| text)?;
    let (primary, _replica) = fail_over_to(&target)?;
    target.wait_for_psyncs(2)?;
    let mut client = primary.connect()?;
    assert_eq!(
        info(&mut client, "replication", "master_failover_state")?,
        "no-failover"
    );
    assert_eq!(info(&mut client, "replication", "role")?, "slave");
    Ok(())
}

#[test]
fn a_target_that_restarts_before_it_is_asked_aborts_a_failover() -> Result<()> {
    let target = FakePrimary::start(|connection, link, _| {
        if connection > 0 {
            link.perform_handshake();
            link.send(IS_A_PRIMARY);
        }
    })?;
    let (primary, _replica) = fail_over_to(&target)?;
    let mut client = primary.connect()?;
    wait_until("the failover is over", || {
        Ok(info(&mut client, "replication", "master_failover_state")? == "no-failover")
    })?;
    assert_eq!(info(&mut client, "replication", "role")?, "master");
    Ok(())
}

#[test]
fn a_target_that_lacks_what_it_has_acknowledged_aborts_a_failover() -> Result<()> {
    // The real target is outdated. Another replica acknowledges in its name, as it would have done before a restart.
    let (primary, outdated) = pair(Role::Subject, Role::Subject)?;
    let mut client = primary.connect()?;
    outdated.connect()?.command("CONFIG SET masterauth wrong")?;
    assert_eq!(client.command("CLIENT KILL TYPE replica")?, Reply::Integer(1));
    let announced = Options::new().directive("replica-announce-port", &outdated.address().port().to_string());
    let replica = Server::start(Role::Subject, &announced)?;
    follow(&replica, primary.address())?;
    wait_for_link(&replica)?;
    client.command("SET second 2")?;
    assert_eq!(client.command("FAILOVER")?, Reply::ok());
    wait_until("the failover is over", || {
        Ok(info(&mut client, "replication", "master_failover_state")? == "no-failover")
    })?;
    assert_eq!(client.command("INCR second")?, Reply::Integer(3));
    assert_eq!(info(&mut outdated.connect()?, "replication", "role")?, "slave");
    Ok(())
}

#[test]
fn a_new_primary_accepts_a_repeated_request_only_if_it_has_all_writes() -> Result<()> {
    let (old, new) = pair(Role::Subject, Role::Subject)?;
    fail_over(&old, &new)?;
    wait_for_link(&old)?;
    let mut client = old.connect()?;
    let id = info(&mut client, "replication", "master_replid2")?;
    let offset = number(&mut client, "replication", "second_repl_offset")?;
    let ask = |id: &str, offset: u64| new.connect()?.command(&format!("PSYNC {id} {offset} FAILOVER"));
    assert!(ask(&id, offset + 1)?.is_error());
    assert!(ask(&"1".repeat(40), offset)?.is_error());
    let reply = format!("{:?}", ask(&id, offset)?);
    assert!(reply.starts_with("+CONTINUE"), "{reply}");
    Ok(())
}

#[test]
fn a_script_on_a_stale_replica_can_be_killed_for_a_promotion() -> Result<()> {
    let (primary, replica) = pair(Role::Subject, Role::Subject)?;
    let (mut client, mut admin) = (replica.connect()?, replica.connect()?);
    admin.command("CONFIG SET busy-reply-threshold 10")?;
    client.send(&["EVAL", "while true do end", "0"])?;
    let mut wait_for_refusal = |code: &str| {
        wait_until(code, || {
            Ok(admin.command("PING")?.lines().join(" ").contains(code))
        })
    };
    wait_for_refusal("BUSY")?;
    primary.kill()?;
    wait_for_refusal("MASTERDOWN")?;
    assert_eq!(admin.command("SCRIPT KILL")?, Reply::ok());
    assert!(client.receive()?.is_error());
    assert_eq!(admin.command("REPLICAOF NO ONE")?, Reply::ok());
    Ok(())
}

#[test]
fn wait_does_not_confirm_a_write_that_a_full_sync_has_discarded() -> Result<()> {
    let (a, b) = (start(Role::Subject)?, start(Role::Subject)?);
    let (mut client, mut admin) = (a.connect()?, a.connect()?);
    client.command("SET lost 1")?;
    follow(&a, b.address())?;
    wait_for_link(&a)?;
    assert_eq!(admin.command("REPLICAOF NO ONE")?, Reply::ok());
    follow(&b, a.address())?;
    assert_eq!(admin.command("WAIT 1 0")?, Reply::Integer(1));
    assert!(client.command("WAIT 1 0")?.is_error());
    client.command("SET kept 1")?;
    assert_eq!(client.command("WAIT 1 0")?, Reply::Integer(1));
    Ok(())
}
