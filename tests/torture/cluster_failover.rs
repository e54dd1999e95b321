//! Runs the failure tests of [`holdfast_tests::cluster`] on Holdfast and on redis-server clusters: `cargo run --release
//! -p holdfast-tests --bin torture -- cluster-failover --rounds 20`.

use std::time::Duration;

use clap::Args;
use holdfast_tests::cluster::Setup;
use holdfast_tests::cluster::partitions::{Cut, Outcome, cut_off, freeze_primary, slow_links};
use holdfast_tests::cluster::{kills, moved};
use holdfast_tests::failover::median_and_worst;
use holdfast_tests::server::Role;

/// Repeatedly kills, partitions or freezes a primary in a six-node cluster (three primaries) while clients write with
/// WAIT 1.
#[derive(Args)]
pub struct Arguments {
    /// How many times to kill a primary in the Holdfast cluster.
    #[arg(long, default_value_t = 20)]
    rounds: usize,
    /// How many times to kill a primary in each of the two redis-server clusters. One cluster uses the default node
    /// timeout, and the other uses 1000 ms.
    #[arg(long, default_value_t = 5)]
    redis_rounds: usize,
    /// Test partitions, slow links and frozen processes instead of kills. Requires root.
    #[arg(long)]
    partitions: bool,
    /// Run this many rounds of address changes instead of kills. In each round, all nodes restart with each other's
    /// addresses, and some restart 15 s late.
    #[arg(long)]
    moved: Option<u64>,
    /// The seed of the first round of `--moved`.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// With `--moved`, run each node on a separate host, without telling the node its own address. Requires root.
    #[arg(long)]
    hosts: bool,
    /// Skip redis-server.
    #[arg(long)]
    alone: bool,
    /// Skip Holdfast.
    #[arg(long)]
    redis: bool,
}

pub fn main(options: Arguments) -> anyhow::Result<()> {
    if let Some(rounds) = options.moved {
        return all_moved(&options, rounds);
    }
    let mut sides = Vec::new();
    if !options.redis {
        sides.push(("holdfast", Setup::new(Role::Subject)));
    }
    if !options.alone {
        let redis = Setup::new(Role::Oracle);
        let quick = redis.clone().directive("cluster-node-timeout", "1000");
        if !options.partitions {
            sides.push(("redis, defaults", redis));
        }
        sides.push(("redis, node-timeout 1000", quick));
    }
    let mut lost = Vec::new();
    for (name, setup) in sides {
        let ours = setup.role == Role::Subject;
        let gone = match options.partitions {
            true => partitions(name, &setup)?,
            false => {
                let rounds = if ours {
                    options.rounds
                } else {
                    options.redis_rounds
                };
                killed(name, setup, rounds)?
            }
        };
        if ours {
            lost.extend(gone);
        }
    }
    anyhow::ensure!(lost.is_empty(), "lost: {lost:?}");
    Ok(())
}

/// After the last node has restarted, every slot must be served again within this time.
const MAX_RECOVERY_TIME: Duration = Duration::from_secs(15);

fn all_moved(options: &Arguments, rounds: u64) -> anyhow::Result<()> {
    let mut setup = Setup::new(Role::Subject);
    if options.hosts {
        setup = setup.on_hosts().directive("bind", "*");
    }
    let seeds = options.seed..options.seed + rounds;
    let report = moved::campaign(setup, seeds, Duration::from_secs(15))?;
    let (median, worst) = median_and_worst(&report.outages);
    println!(
        "{rounds} rounds, every slot writable after the last node was back: median {} worst {}; keys {}, lost {}",
        seconds(median),
        seconds(worst),
        report.keys,
        report.lost.len()
    );
    anyhow::ensure!(report.lost.is_empty(), "lost: {:?}", report.lost);
    anyhow::ensure!(
        worst <= MAX_RECOVERY_TIME,
        "slots were not served for {}",
        seconds(worst)
    );
    Ok(())
}

fn seconds(time: Duration) -> String {
    format!("{:.2} s", time.as_secs_f64())
}

fn killed(name: &str, setup: Setup, rounds: usize) -> anyhow::Result<Vec<String>> {
    let report = kills::campaign(setup, rounds)?;
    let times = |leader: Option<bool>| -> Vec<Duration> {
        let wanted = report
            .rounds
            .iter()
            .filter(|r| leader.is_none_or(|l| r.leader == l));
        wanted.map(|r| r.outage).collect()
    };
    for (what, times) in [
        ("all rounds", times(None)),
        ("leader of the control plane among the killed", times(Some(true))),
    ] {
        if times.is_empty() {
            continue;
        }
        let (median, worst) = median_and_worst(&times);
        println!(
            "{name:24} {what}: {} rounds, every slot writable after: median {} worst {}",
            times.len(),
            seconds(median),
            seconds(worst)
        );
    }
    println!(
        "{name:24} acknowledged with WAIT 1: {}, lost: {}",
        report.acked,
        report.lost.len()
    );
    Ok(report.lost)
}

/// A failure scenario to run on a cluster.
type Scenario = Box<dyn Fn(Setup) -> anyhow::Result<Outcome>>;

fn partitions(name: &str, setup: &Setup) -> anyhow::Result<Vec<String>> {
    let scenarios: Vec<(&str, Scenario)> = vec![
        ("cut off", Box::new(|setup| cut_off(setup, Cut::Both))),
        ("hears nothing", Box::new(|setup| cut_off(setup, Cut::Deaf))),
        ("is not heard", Box::new(|setup| cut_off(setup, Cut::Mute))),
        ("stands still", Box::new(freeze_primary)),
        (
            "links 20 ms slower",
            Box::new(|setup| slow_links(setup, Duration::from_millis(20))),
        ),
    ];
    let mut lost = Vec::new();
    for (what, scenario) in scenarios {
        let outcome = match scenario(setup.clone()) {
            Ok(outcome) => outcome,
            // Report a Redis failure and continue, because it is not a Holdfast bug.
            Err(error) if setup.role == Role::Oracle => {
                let text = format!("{error:#}");
                println!("{name:24} {what}: {}", text.lines().next().unwrap_or_default());
                continue;
            }
            Err(error) => return Err(error),
        };
        println!(
            "{name:24} {what}: writable after {}, the old primary's last acknowledgement after {}, acknowledged by it after \
             another served: {}, with WAIT 1: {}, lost: {}",
            outcome.outage.map_or("-".to_owned(), seconds),
            outcome.last_ack.map_or("-".to_owned(), seconds),
            outcome.late,
            outcome.acked,
            outcome.lost.len()
        );
        lost.extend(outcome.lost);
        if outcome.late > 0 {
            lost.push(format!("{} late acknowledgements ({what})", outcome.late));
        }
    }
    Ok(lost)
}
