//! Moves data between running servers.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};
use holdfast_tests::ask::text;
use holdfast_tests::replication::{follow, wait_for_link, wait_for_sync};
use holdfast_tests::server::{Options, Role, Server};

use super::dataset::{self, Transfer, check_hidden_state, ensure_equal};
use super::{run, start};

/// Commands that create large hashes. A snapshot saves such a hash incrementally, a few fields at a time.
const LARGE_HASHES: &str = r#"
    EVAL "for i = 1, 5000 do redis.call('HSET', KEYS[1], i, i) end" 1 large
    COPY large large-without-expiry
    HEXPIRE large 100000 FIELDS 2 7 4000
"#;

/// Writes that are repeated during the synchronization.
const LOAD: &str = "
    FCALL f0 1 calls
    HINCRBY large 7 1
    HSETEX hash0 EX 100000 FIELDS 1 load 1
    XADD empty0 * f v
    XREADGROUP GROUP g c STREAMS empty0 >
";

/// Moves the primary role to another server while a client writes. Makes `to` a replica of `from`, compares their data,
/// and then promotes `to`.
fn switch_over(from: &Server, to: &Server, peer: Role, round: u32) -> Result<()> {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            // The load is bounded, because a test build of Holdfast can fall far behind its primary.
            for _ in (0..200).take_while(|_| !stop.load(Ordering::SeqCst)) {
                run(from, &LOAD.repeat(20))?;
            }
            anyhow::Ok(())
        });
        let synchronized = follow(to, from.address())
            .and_then(|()| wait_for_link(to))
            .and_then(|()| dataset::write(from, peer, round));
        stop.store(true, Ordering::SeqCst);
        writer
            .join()
            .expect("the writer does not panic")
            .and(synchronized)
    })?;
    wait_for_sync(from, to)?;
    let errors = text(&mut to.connect()?, "INFO errorstats")?;
    ensure!(
        !errors.contains("errorstat_ERR"),
        "the replica rejected a command:\n{}",
        to.log()
    );
    run(to, "REPLICAOF NO ONE")?;
    ensure_equal(from, to, peer, Transfer::Commands)
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn data_moves_to_holdfast_and_back_under_load_needs_oracles() -> Result<()> {
    for peer in Role::current_oracles() {
        let [first, holdfast, last] =
            [peer, Role::Subject, peer].map(|role| start(role, peer, Options::new()));
        let (first, holdfast, last) = (first?, holdfast?, last?);
        dataset::write(&first, peer, 0)?;
        run(&first, LARGE_HASHES)?;
        switch_over(&first, &holdfast, peer, 1).context("moving to Holdfast")?;
        switch_over(&holdfast, &last, peer, 2).context("moving back")?;
        check_hidden_state(&holdfast, peer)?;
        check_hidden_state(&last, peer)?;
    }
    Ok(())
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn migrate_works_in_both_directions_needs_oracles() -> Result<()> {
    for peer in Role::current_oracles() {
        for (from, to) in [(peer, Role::Subject), (Role::Subject, peer)] {
            let (from, to) = (
                start(from, peer, Options::new())?,
                start(to, peer, Options::new())?,
            );
            dataset::write(&from, peer, 0)?;
            let mut client = from.connect()?;
            for key in dataset::sorted(&client.command("KEYS *")?)? {
                // Remove the TTL first. MIGRATE sends a relative TTL, so the copy would get a slightly different expiry
                // time.
                let port = to.address().port();
                run(
                    &from,
                    &format!("PERSIST {key}\nMIGRATE 127.0.0.1 {port} {key} 0 60000 COPY"),
                )?;
            }
            let functions = client.command("FUNCTION DUMP")?;
            to.connect()?.call(&[
                b"FUNCTION",
                &b"RESTORE"[..],
                functions.bytes().context("expected a payload")?,
            ])?;
            ensure_equal(&from, &to, peer, Transfer::Commands)?;
            check_hidden_state(&to, peer)?;
        }
    }
    Ok(())
}
