//! Checks that `redis-cli --cluster fix` repairs an interrupted slot migration without losing keys.

use anyhow::{Context, Result, ensure};
use holdfast_tests::cluster::{Cluster, Node, redis_cli, run_redis_cli};
use holdfast_tests::wait::wait_until;

/// Scenario: a slot's keys are split between two nodes. The node with more keys must become the owner and receive the
/// remaining keys.
#[test]
#[ignore = "needs redis-cli"]
fn redis_cli_fixes_an_interrupted_reshard() -> Result<()> {
    const KEYS: usize = 10;
    let nodes = Cluster::without_slots(2, &[])?;
    let ok = |node: &Node, words: &[&str]| -> Result<()> {
        let response = node.text(words)?;
        ensure!(response == "OK", "{words:?}: {response}");
        Ok(())
    };
    ok(&nodes[0], &["CLUSTER", "ADDSLOTSRANGE", "0", "8191"])?;
    ok(&nodes[1], &["CLUSTER", "ADDSLOTSRANGE", "8192", "16383"])?;
    let ids = [
        nodes[0].text(&["CLUSTER", "MYID"])?,
        nodes[1].text(&["CLUSTER", "MYID"])?,
    ];
    let address = nodes[0].address().to_string();
    let port = nodes[1].address().port().to_string();
    for (tag, moved) in [("b", 2), ("f", 8), ("j", 10), ("n", 0)] {
        let slot = nodes[0]
            .call(&["CLUSTER", "KEYSLOT", tag])?
            .integer()
            .context("a slot")?;
        ensure!(slot < 8192, "{tag}: {slot}");
        let slot = slot.to_string();
        let key = |number: usize| format!("{{{tag}}}{number}");
        wait_until("the cluster serves", || {
            Ok(nodes[0].text(&["SET", &key(0), "0"])? == "OK")
        })?;
        for number in 0..KEYS {
            ok(&nodes[0], &["SET", &key(number), &number.to_string()])?;
        }
        ok(&nodes[1], &["CLUSTER", "SETSLOT", &slot, "IMPORTING", &ids[0]])?;
        ok(&nodes[0], &["CLUSTER", "SETSLOT", &slot, "MIGRATING", &ids[1]])?;
        for number in 0..moved {
            ok(
                &nodes[0],
                &["MIGRATE", "127.0.0.1", &port, &key(number), "0", "5000"],
            )?;
        }
        let (response, _) = run_redis_cli(&["--cluster", "fix", &address])?;
        let owner = nodes.iter().find(|node| {
            let found = node.text(&["GET", &key(0)]);
            found.is_ok_and(|found| found == "0")
        });
        let owner = owner.with_context(|| format!("nobody has the key: {response}"))?;
        for number in 0..KEYS {
            let found = owner.text(&["GET", &key(number)])?;
            ensure!(found == number.to_string(), "{tag} {number}: {found}\n{response}");
        }
        let found = redis_cli(&["--cluster", "check", &address])?;
        ensure!(
            found.contains("[OK] All 16384 slots covered.") && !found.contains("[WARNING]"),
            "{found}"
        );
    }
    Ok(())
}
