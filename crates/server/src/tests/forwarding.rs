//! Runs entry nodes, guests, coordinators and participants over real engines in one process, while links are cut, replicas
//! are promoted, and nodes pause and restart.
//!
//! The seed chooses the requests and the faults. The threads decide how they interleave. `HOLDFAST_SEEDS=1..100` runs more seeds.

mod bank;
mod network;
mod nodes;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use holdfast_tests::client::Client;
use holdfast_tests::wait::wait_until;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use nodes::{NODES, Nodes};

const FAULTS: usize = 30;

fn inject_fault(nodes: &mut Nodes, rng: &mut SmallRng) -> Result<()> {
    let (one, other) = (rng.random_range(0..NODES), rng.random_range(0..NODES));
    let length = Duration::from_millis(rng.random_range(1..60));
    match rng.random_range(0..10) {
        0..=2 => drop(nodes.network.cut(one, other)),
        3 | 4 => {
            let _cut = nodes.network.cut(one, other);
            std::thread::sleep(length);
        }
        5 | 6 => nodes.pause(one, length, if rng.random() { "WRITE" } else { "ALL" })?,
        7 | 8 => nodes.fail_over(rng.random_range(0..2))?,
        _ => nodes.restart_lone_primary()?,
    }
    Ok(())
}

fn run(seed: u64) -> Result<()> {
    let (mut nodes, mut rng) = (Nodes::start()?, SmallRng::seed_from_u64(seed));
    let (addresses, answered, stop) = (nodes.addresses(), &AtomicU64::new(0), &AtomicBool::new(false));
    bank::open(addresses[0])?;
    let ledgers = std::thread::scope(|scope| {
        let start = |(number, address)| {
            let customer = bank::Customer::new(number, address, rng.random());
            scope.spawn(move || customer.run(answered, stop))
        };
        let customers = Vec::from_iter(addresses.into_iter().enumerate().map(start));
        let injected = (0..FAULTS).try_for_each(|_| {
            let goal = answered.load(Ordering::Relaxed) + rng.random_range(1..30);
            let has_failed = || customers.iter().any(|customer| customer.is_finished());
            wait_until("requests succeed", || {
                Ok(answered.load(Ordering::Relaxed) >= goal || has_failed())
            })?;
            inject_fault(&mut nodes, &mut rng)
        });
        stop.store(true, Ordering::Relaxed);
        let ledgers = customers
            .into_iter()
            .map(|customer| customer.join().expect("no panic"));
        let ledgers: Vec<_> = ledgers.collect::<Result<_>>()?;
        injected.map(|()| ledgers)
    })?;
    nodes.wait_until_no_transaction_is_open()?;
    bank::verify(addresses[0], &ledgers)
}

#[test]
#[ignore = "slow"]
fn requests_take_effect_once_and_as_a_whole_despite_faults() -> Result<()> {
    let seeds = std::env::var("HOLDFAST_SEEDS").unwrap_or_else(|_| "1..3".to_owned());
    let (first, end) = seeds
        .split_once("..")
        .context("HOLDFAST_SEEDS must look like 1..100")?;
    (first.parse()?..end.parse()?).try_for_each(|seed| run(seed).with_context(|| format!("seed {seed}")))
}

#[test]
fn a_waiting_transaction_does_not_run_when_its_node_is_promoted_again() -> Result<()> {
    let nodes = Nodes::start()?;
    let connect = || Client::connect(nodes.addresses()[1]);
    let (mut clients, mut reader) = ([connect()?, connect()?], connect()?);
    reader.command("MSET {b}count 0 {a}count 0")?;
    nodes.wait_until_no_transaction_is_open()?;
    nodes.fail_over(0)?;
    // The first transaction waits for the link, and the second waits for the first.
    let cut = nodes.network.cut(3, 2);
    for client in &mut clients {
        client.pipeline(&[vec!["MULTI"], vec!["INCR", "{b}count"], vec!["INCR", "{a}count"]])?;
        client.send(&["EXEC"])?;
        assert_eq!(client.receive_within(Duration::from_millis(200))?, None);
    }
    nodes.fail_over(0)?;
    drop(cut);
    for client in &mut clients {
        client.receive()?;
    }
    nodes.fail_over(0)?;
    reader.command("MGET {b}count {a}count")?;
    nodes.wait_until_no_transaction_is_open()?;
    let count: u32 = reader.command("GET {b}count")?.text().unwrap_or("0").parse()?;
    assert!(count <= 2, "{count}");
    Ok(())
}
