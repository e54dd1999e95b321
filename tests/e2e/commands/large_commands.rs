//! Checks the cost of large commands. It must grow roughly linearly with the number of arguments. The tests judge CPU
//! time, because other tests keep the machine busy. `bench large-commands` measures how long other clients wait.

use anyhow::{Result, ensure};
use holdfast_tests::large_commands::{Plan, Row, Selection, run, run_products};

/// CPU times shorter than this (in ms) are always accepted, because they may include background work.
const FLOOR_MS: f64 = 2_000.0;
/// Tolerance factor. The CPU time may be this many times longer than linear growth would predict.
const MAX_GROWTH_RATIO: f64 = 10.0;

#[test]
#[ignore = "slow"]
fn cpu_time_grows_linearly_with_the_arguments() -> Result<()> {
    let selection = Selection {
        every_command: false,
        plans: Plan::GROWTH,
        only: None,
    };
    let rows = run(&selection, false, |_| {})?;
    ensure!(rows.len() > 200, "{} measurements", rows.len());
    let mut wrong = Vec::new();
    for rows in rows.chunks(2) {
        let [few, many] = rows else { continue };
        let growth = (many.plan.repetitions / few.plan.repetitions) as f64;
        if many.ours.is_too_slow()
            || many.ours.cpu_ms > FLOOR_MS.max(few.ours.cpu_ms * growth * MAX_GROWTH_RATIO)
        {
            wrong.push(describe(few, many));
        }
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}

#[test]
fn sort_does_not_copy_a_weight_for_each_equal_element() -> Result<()> {
    let selection = Selection {
        every_command: false,
        plans: &[Plan {
            repetitions: 1_000,
            value_bytes: 500_000,
        }],
        only: Some("SORT key:same".to_owned()),
    };
    let cost = run(&selection, false, |_| {})?[0].ours;
    ensure!(!cost.failed && cost.peak_mb < 100.0, "{cost:?}");
    Ok(())
}

#[test]
#[ignore = "slow"]
fn products_of_sizes_stay_within_the_budgets() -> Result<()> {
    let (small, large) = Plan::PRODUCTS.split_at(1);
    let mut wrong = run_products(small, "", 0)?;
    wrong.retain(|row| row.ours.failed);
    wrong.extend(
        run_products(large, "", 500)?
            .into_iter()
            .filter(Row::exceeds_budgets),
    );
    ensure!(wrong.is_empty(), "{wrong:#?}");
    Ok(())
}

fn describe(few: &Row, many: &Row) -> String {
    format!(
        "{}: {:.0} ms with {} arguments, {:.0} ms with {}",
        few.line, few.ours.cpu_ms, few.plan.repetitions, many.ours.cpu_ms, many.plan.repetitions
    )
}
