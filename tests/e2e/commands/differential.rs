//! Sends over 80,000 random commands to Holdfast and the oracles, and compares every reply and the final data.
//!
//! `HOLDFAST_DIFFERENTIAL_COMMANDS` sets the number of commands per seed. To replay a single seed, run `cargo run -p
//! holdfast-tests --bin torture -- differential --against redis8 --seed N`.

use anyhow::Result;
use holdfast_tests::differential::oracle::Oracle;
use holdfast_tests::differential::situation::Situation;
use holdfast_tests::differential::{Config, examples, recording, run};

const COMMANDS: u64 = 20_000;

fn differential(against: Oracle, seed: u64) -> Result<()> {
    differential_with_shards(against, seed, 1)
}

fn differential_with_shards(against: Oracle, seed: u64, shards: usize) -> Result<()> {
    let commands = match std::env::var("HOLDFAST_DIFFERENTIAL_COMMANDS") {
        Ok(text) => text.parse()?,
        // Changes of users are slow in a cluster.
        Err(_) if against == Oracle::Holdfast => COMMANDS / 8,
        Err(_) => COMMANDS,
    };
    let report = run(&Config {
        shards,
        ..Config::new(against, seed, commands)
    })?;
    println!(
        "seed {seed}: {} commands compared; explained differences:\n{}",
        report.commands, report.explained
    );
    let texts: Vec<_> = report
        .differences
        .values()
        .map(|(text, _)| text.as_str())
        .collect();
    assert!(
        texts.is_empty(),
        "seed {seed}, after {} commands: {}",
        report.commands,
        texts.join("\n\n")
    );
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn matches_redis_7_with_seed_1() -> Result<()> {
    differential(Oracle::Redis7, 1)
}

#[test]
#[ignore = "needs redis-server"]
fn matches_redis_7_with_seed_2() -> Result<()> {
    differential(Oracle::Redis7, 2)
}

#[test]
#[ignore = "slow"]
fn a_forwarding_replica_matches_a_single_server() -> Result<()> {
    differential(Oracle::Holdfast, 7)
}

#[test]
#[ignore = "slow"]
fn three_shards_match_a_single_server() -> Result<()> {
    differential_with_shards(Oracle::Holdfast, 8, 3)
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn matches_redis_8_needs_oracles() -> Result<()> {
    differential(Oracle::Redis8, 3)
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn matches_valkey_9_needs_oracles() -> Result<()> {
    differential(Oracle::Valkey9, 4)
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn matches_redis_8_in_each_situation_needs_oracles() -> Result<()> {
    use Situation::{Cluster, LiveReplica, OutOfMemory, Paused, Replica, StaleReplica, TooFewReplicas};
    for situation in [
        LiveReplica,
        Replica,
        StaleReplica,
        Paused,
        OutOfMemory,
        TooFewReplicas,
        Cluster,
    ] {
        let config = Config {
            situation,
            events: false,
            ..Config::new(Oracle::Redis8, 6, 2000)
        };
        let report = run(&config)?;
        assert!(
            report.differences.is_empty(),
            "{situation:?}: {:#?}",
            report.differences
        );
    }
    Ok(())
}

#[test]
#[ignore = "needs redis-server, Redis 8.8 and Valkey 9.1"]
fn every_exception_has_an_example_needs_oracles() -> Result<()> {
    let outcome = examples::run()?;
    assert!(outcome.faulty.is_empty(), "{}", outcome.faulty.join("\n\n"));
    assert_eq!(
        Vec::from_iter(outcome.unused),
        // The servers agree on these commands, but Redis takes too long.
        ["very high array indexes: Redis's DEBUG DIGEST hashes every empty slot"],
        "remove these exceptions, or add programs to tests/harness/differential/explained/examples.txt"
    );
    Ok(())
}

#[test]
fn matches_the_recording_of_redis_8() -> Result<()> {
    recording::replay(Oracle::Redis8)
}

#[test]
fn matches_the_recording_of_valkey_9() -> Result<()> {
    recording::replay(Oracle::Valkey9)
}

/// Gives the two servers different values for `hash-max-listpack-value`, and checks that the differential test reports
/// a difference.
#[test]
#[ignore = "needs redis-server"]
fn a_planted_difference_is_found_and_shortened() -> Result<()> {
    let mut config = Config::new(Oracle::Redis7, 5, 20_000);
    config.planted = Some(("hash-max-listpack-value".to_owned(), "20".to_owned()));
    let report = run(&config)?;
    let (kind, (text, _)) = report
        .differences
        .first_key_value()
        .expect("the difference is found");
    assert!(kind.contains("listpack"), "{kind}: {text}");
    assert!(text.contains("the fewest commands found"), "{text}");
    Ok(())
}
