//! Campaigns of [`holdfast_tests::swarm`]. See `docs/internals/swarm.md`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use holdfast_tests::swarm::{Campaign, Directives, KnownFaults, Scenario, draw_matching, run_as_child};

/// Runs random combinations of shapes, settings, workloads, operations and faults. HOLDFAST_BIN names the server; by
/// default it is the one beside this program.
#[derive(clap::Args)]
pub struct Arguments {
    /// Scenario files to run instead of fresh seeds.
    scenarios: Vec<PathBuf>,
    /// Start no run after this many minutes.
    #[arg(long, default_value_t = 30)]
    minutes: u64,
    /// The first seed. By default, it is random.
    #[arg(long)]
    seed: Option<u64>,
    /// The most scenarios to draw. With scenario files: how often each runs.
    #[arg(long)]
    runs: Option<usize>,
    /// Run only the scenarios with these features, such as "shards one-address !tls kill/freeze".
    #[arg(long, default_value = "")]
    only: String,
    /// Runs at a time.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Minutes for shrinking the first scenario of each new signature.
    #[arg(long, default_value_t = 5)]
    shrink_minutes: u64,
    /// Treat the faults in tests/swarm/known.txt as new.
    #[arg(long)]
    ignore_known: bool,
    /// Print the first scenario that would be drawn, and run nothing.
    #[arg(long, conflicts_with = "scenarios")]
    print: bool,
    /// The folder for the logs of failed runs, and for the nodes' files meanwhile.
    #[arg(long, default_value = "target/swarm")]
    output: PathBuf,
    /// Run the scenario in this folder. The campaign starts its runs in this way.
    #[arg(long, hide = true)]
    child: Option<PathBuf>,
}

pub fn main(arguments: Arguments) -> Result<()> {
    if let Some(folder) = &arguments.child {
        return run_as_child(folder);
    }
    let first = arguments.seed.unwrap_or_else(|| rand::random::<u32>().into());
    if arguments.print {
        let directives = Directives::of_subject()?;
        let scenario = draw_matching(first, &arguments.only, &directives)?.next();
        print!("{}", scenario.context("no scenario has these features")?);
        return Ok(());
    }
    let mut scenarios = Vec::new();
    for _ in 0..arguments.runs.unwrap_or(1) {
        for file in &arguments.scenarios {
            let name = file.file_stem().unwrap_or_default().display().to_string();
            scenarios.push((name, Scenario::read(file)?));
        }
    }
    let campaign = Campaign {
        first_seed: first,
        seeds: if scenarios.is_empty() {
            arguments.runs.unwrap_or(usize::MAX)
        } else {
            0
        },
        scenarios,
        only: arguments.only,
        duration: Duration::from_secs(arguments.minutes.saturating_mul(60)),
        jobs: arguments.jobs,
        shrink_time: Duration::from_secs(arguments.shrink_minutes.saturating_mul(60)),
        known: if arguments.ignore_known {
            KnownFaults::none()
        } else {
            KnownFaults::listed()?
        },
        output: arguments.output,
        child_arguments: ["swarm", "--child"].map(str::to_owned).into(),
    };
    campaign.run()
}
