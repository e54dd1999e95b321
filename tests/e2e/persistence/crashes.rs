//! A few rounds of the crash test. For the long version, run `cargo run -p holdfast-tests --bin torture -- crash`.

use std::time::Duration;

use anyhow::{Result, ensure};
use holdfast_tests::torture::{Config, Policy, run};

fn campaign(config: &Config) -> Result<()> {
    let report = run(config, |_, _| {})?;
    println!("{report:#?}");
    ensure!(report.acknowledged > 0, "nothing was written: {report:?}");
    Ok(())
}

#[test]
fn snapshots_are_point_in_time() -> Result<()> {
    campaign(&Config::short(1, Policy::Snapshots))
}

fn check_no_loss(config: &Config) -> Result<()> {
    let report = run(config, |_, _| {})?;
    println!("{report:#?}");
    ensure!(report.acknowledged > 0 && report.lost == 0, "{report:?}");
    Ok(())
}

#[test]
fn always_loses_nothing() -> Result<()> {
    check_no_loss(&Config::short(2, Policy::Always))
}

#[test]
fn everysec_loses_nothing_with_the_process() -> Result<()> {
    let mut config = Config::short(3, Policy::Everysec);
    // With this duration, some rounds include an fsync and others do not.
    config.longest = Duration::from_secs(2);
    check_no_loss(&config)
}

#[test]
fn without_syncs_nothing_is_lost_with_the_process() -> Result<()> {
    check_no_loss(&Config::short(6, Policy::No))
}

#[test]
fn encrypted_files_are_no_less_safe() -> Result<()> {
    let mut config = Config::short(4, Policy::Always);
    config.encrypted = true;
    config.rounds = 3;
    check_no_loss(&config)
}

#[test]
fn the_log_is_turned_on_under_load() -> Result<()> {
    let mut config = Config::short(5, Policy::Always);
    config.convert = true;
    campaign(&config)
}
