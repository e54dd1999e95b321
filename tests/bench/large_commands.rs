//! Runs every command with up to 100,000 arguments and compares the cost with redis-server: `cargo run --release -p
//! holdfast-tests --bin bench -- large-commands [--only BITOP]`.
//!
//! Measures how long each command delays other clients and how much memory use grows. Fails if either figure is more
//! than three times that of redis-server.
//!
//! With `--products`, runs the commands of search, JSON and the other types whose cost could be a product of two sizes.

use clap::Args;
use holdfast_tests::large_commands::{Contained, Layout};
use holdfast_tests::large_commands::{Cost, Plan, Row, Selection, run, run_products};

/// Measurements below these thresholds are treated as noise.
const FLOOR_MS: f64 = 20.0;
const FLOOR_MB: f64 = 20.0;
const MAX_RATIO_TO_REDIS: f64 = 3.0;

/// Sends each command with 1, 1,000 and 100,000 arguments to both servers.
#[derive(Args)]
pub struct Arguments {
    /// Run only the commands that contain this text.
    #[arg(long)]
    only: Option<String>,
    /// Run the products of sizes, and check them against the budgets instead of redis-server.
    #[arg(long)]
    products: bool,
    /// Run all templates in cgroups of 256 MiB: on one server, with a tier, and through the standalone port. Needs root.
    #[arg(long, conflicts_with = "products")]
    contained: bool,
    /// The servers for `--contained`.
    #[arg(
        long,
        requires = "contained",
        value_delimiter = ',',
        default_value = "single,tier,shards"
    )]
    layouts: Vec<Layout>,
    /// With `--contained`: this many clients send each command at once, to as many threads.
    #[arg(long, requires = "contained", default_value_t = 1)]
    crowd: usize,
}

/// Describes the measurements in `row` that exceed the limit.
fn faults(row: &Row) -> Vec<String> {
    let Some(theirs) = row.theirs else {
        return Vec::new();
    };
    let pairs = [
        ("ms held", row.ours.held_ms, theirs.held_ms, FLOOR_MS),
        ("MB", row.ours.peak_mb, theirs.peak_mb, FLOOR_MB),
    ];
    pairs
        .into_iter()
        .filter(|(_, ours, theirs, floor)| *ours > MAX_RATIO_TO_REDIS * theirs.max(*floor))
        .map(|(what, ours, theirs, _)| format!("{ours:.0} {what} instead of {theirs:.0}"))
        .collect()
}

fn check_products(only: &str) -> anyhow::Result<()> {
    let plans = [(1_000, 400_000), (4_000, 100_000), (50_000, 10_000)];
    let plans = plans.map(|(repetitions, value_bytes)| Plan {
        repetitions,
        value_bytes,
    });
    let rows = run_products(&plans, only, 5_000)?;
    println!("{:>9} {:>9} {:>7}  arguments  command", "ms", "MB", "refused");
    for row in &rows {
        let Cost {
            took_ms,
            peak_mb,
            failed,
            ..
        } = row.ours;
        let remark = if row.exceeds_budgets() {
            "  OVER BUDGET"
        } else {
            ""
        };
        println!(
            "{took_ms:9.1} {peak_mb:9.1} {failed:7} {:>10}  {}{remark}",
            row.plan.repetitions, row.line
        );
    }
    anyhow::ensure!(
        !rows.iter().any(Row::exceeds_budgets),
        "some commands exceed the budgets"
    );
    Ok(())
}

fn check_contained(layouts: &[Layout], crowd: usize, only: &str) -> anyhow::Result<()> {
    let plans = [(1_000, 400_000), (50_000, 10_000)].map(|(repetitions, value_bytes)| Plan {
        repetitions,
        value_bytes,
    });
    let mut has_faults = false;
    for &layout in layouts {
        // With a write to disk after each command, creating the data of the later plans would take hours.
        let plans = if layout == Layout::Tier {
            &plans[..1]
        } else {
            &plans[..]
        };
        let (count, faults) = Contained::start_for(layout, crowd)?.run_templates(plans, only)?;
        println!("{layout:?}: {count} commands, {} faults", faults.len());
        faults.iter().for_each(|fault| println!("  {fault}"));
        has_faults |= !faults.is_empty();
    }
    anyhow::ensure!(
        !has_faults,
        "some commands got no reply, evicted a key or ended a server"
    );
    Ok(())
}

pub fn main(arguments: Arguments) -> anyhow::Result<()> {
    let Arguments {
        only,
        products,
        contained,
        layouts,
        crowd,
    } = arguments;
    if contained {
        return check_contained(&layouts, crowd, &only.unwrap_or_default());
    }
    if products {
        return check_products(&only.unwrap_or_default());
    }
    let selection = Selection {
        every_command: true,
        plans: Plan::ALL,
        only,
    };
    println!(
        "{:>9} {:>9} {:>9} {:>9}  arguments  command",
        "held ms", "redis", "MB", "redis"
    );
    let rows = run(&selection, true, |row| {
        let theirs = |n: fn(&Cost) -> f64| {
            row.theirs
                .as_ref()
                .map_or("-".to_owned(), |cost| format!("{:.1}", n(cost)))
        };
        println!(
            "{:9.1} {:>9} {:9.1} {:>9} {:>10}  {}  {}",
            row.ours.held_ms,
            theirs(|cost| cost.held_ms),
            row.ours.peak_mb,
            theirs(|cost| cost.peak_mb),
            row.plan.repetitions,
            row.line,
            faults(row).join(", ")
        );
    })?;
    let wrong: Vec<&Row> = rows.iter().filter(|row| !faults(row).is_empty()).collect();
    println!("\n{} measurements, {} too large", rows.len(), wrong.len());
    for row in &wrong {
        println!(
            "{} x {}: {}",
            row.plan.repetitions,
            row.line,
            faults(row).join(", ")
        );
    }
    anyhow::ensure!(
        wrong.is_empty(),
        "some commands cost more than {MAX_RATIO_TO_REDIS} times as much"
    );
    Ok(())
}
