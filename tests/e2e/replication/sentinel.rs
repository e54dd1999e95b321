//! Runs Holdfast under Debian's `redis-sentinel`. For the long version, run `cargo run -p holdfast-tests --bin
//! torture -- sentinel`.

use anyhow::Result;
use holdfast_tests::ask::text;
use holdfast_tests::client::Client;
use holdfast_tests::sentinel::{Deployment, campaign};
use holdfast_tests::server::Role;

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
