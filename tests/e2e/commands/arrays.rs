//! Checks that arrays survive restarts, and that they move between Holdfast and Redis 8.8 in both directions.

use anyhow::{Context, Result, ensure};
use holdfast_tests::ask::{digest, persistence, text};
use holdfast_tests::replication::{assert_same, follow, wait_for_link};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;

const KEYS: [&str; 4] = ["mixed", "decimals", "ring", "sparse"];
const BOTH_DIRECTIONS: [(Role, Role); 2] = [(Role::Redis8, Role::Subject), (Role::Subject, Role::Redis8)];

#[test]
fn arrays_survive_save_and_restart() -> Result<()> {
    let server = populated(Role::Subject, &Options::new())?;
    run(&server, &["ARSET sparse 18446744073709551614 last", "SAVE"])?;
    let restarted = Server::start(Role::Subject, &Options::new().files_of(server.dir()))?;
    assert_same_arrays(&server, &restarted)
}

#[test]
fn arrays_survive_an_aof_rewrite() -> Result<()> {
    for preamble in ["yes", "no"] {
        let options = Options::new()
            .directive("appendonly", "yes")
            .directive("aof-use-rdb-preamble", preamble);
        let server = populated(Role::Subject, &options)?;
        run(&server, &["BGREWRITEAOF"])?;
        let mut client = server.connect()?;
        wait_until("the rewrite has finished", || {
            Ok(persistence(&mut client, "aof_rewrite_in_progress")? == "0")
        })?;
        assert_eq!(persistence(&mut client, "aof_last_bgrewrite_status")?, "ok");
        modify(&server)?;
        assert_same_arrays(
            &server,
            &Server::start(Role::Subject, &options.files_of(server.dir()))?,
        )?;
    }
    Ok(())
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn dump_payloads_move_to_and_from_redis_needs_oracles() -> Result<()> {
    for (from, to) in BOTH_DIRECTIONS {
        let (source, target) = (
            populated(from, &Options::new())?,
            Server::start(to, &Options::new())?,
        );
        for key in KEYS {
            let dump = source.connect()?.call(&["DUMP", key])?;
            let restore = [
                b"RESTORE",
                key.as_bytes(),
                b"0",
                dump.bytes().context("DUMP failed")?,
            ];
            assert_eq!(target.connect()?.call(&restore)?, Reply::ok());
        }
        assert_same_arrays(&source, &target)?;
    }
    Ok(())
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn arrays_replicate_to_and_from_redis_needs_oracles() -> Result<()> {
    let options = Options::new().directive("repl-diskless-sync-delay", "0");
    for (from, to) in BOTH_DIRECTIONS {
        let (primary, replica) = (populated(from, &options)?, Server::start(to, &options)?);
        follow(&replica, primary.address())?;
        wait_for_link(&replica)?;
        modify(&primary)?;
        assert_same(&primary, &replica)?;
        assert_same_arrays(&primary, &replica)?;
    }
    Ok(())
}

#[test]
fn memory_usage_depends_on_values_and_not_on_indexes() -> Result<()> {
    let server = populated(Role::Subject, &Options::new())?;
    for (key, expected) in [("sparse", 100..1000), ("mixed", 100_000..120_000)] {
        let usage = server.connect()?.call(&["MEMORY", "USAGE", key])?;
        ensure!(
            usage.integer().is_some_and(|bytes| expected.contains(&bytes)),
            "{key}: {usage:?}"
        );
    }
    Ok(())
}

fn populated(role: Role, options: &Options) -> Result<Server> {
    let server = Server::start(role, options)?;
    // Redis stores about a quarter of these square roots as doubles.
    let decimals: Vec<String> = (1..1000).map(|n| f64::from(n).sqrt().to_string()).collect();
    run(
        &server,
        &[
            &format!(
                "ARSET mixed 0 a \"\" -3 007 1.0 -0.0 9223372036854775807 {}",
                "x".repeat(100_000)
            ),
            &format!("ARINSERT decimals {}", decimals.join(" ")),
            "ARRING ring 5 a b c d e f g",
            "ARMSET sparse 3 a 200 b 900 c",
        ],
    )?;
    Ok(server)
}

fn modify(server: &Server) -> Result<()> {
    run(
        server,
        &[
            "ARSET mixed 20 a b",
            "ARDEL mixed 0",
            "ARDELRANGE decimals 500 100",
            "ARINSERT decimals x",
            "ARRING ring 3 h",
            "ARMSET sparse +7 d",
            "ARSEEK sparse 18446744073709551615",
        ],
    )
}

fn run(server: &Server, lines: &[&str]) -> Result<()> {
    let mut client = server.connect()?;
    for line in lines {
        let reply = client.command(line)?;
        ensure!(!reply.is_error(), "{line:.40}: {reply:?}");
    }
    Ok(())
}

/// Checks that both servers hold the same arrays. Also compares ARNEXT, because DEBUG DIGEST omits the insert position.
fn assert_same_arrays(left: &Server, right: &Server) -> Result<()> {
    let (mut left, mut right) = (left.connect()?, right.connect()?);
    for key in KEYS {
        for line in [
            format!("ARNEXT {key}"),
            format!("ARSCAN {key} 0 18446744073709551614"),
        ] {
            ensure!(
                text(&mut left, &line)? == text(&mut right, &line)?,
                "{line} differs"
            );
        }
    }
    assert_eq!(digest(&mut left)?, digest(&mut right)?);
    Ok(())
}
