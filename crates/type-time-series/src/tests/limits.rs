//! Tests that short commands cannot cause much work or large replies.

use holdfast_commands::args::Args;
use holdfast_resp::{OwnedFrame, RespValue};
use holdfast_storage::slot::key_slot;

use super::Fixture;
use crate::COMMANDS;
use crate::filter::LabelFilter;

/// Creates 100 series in one stripe.
fn populated() -> Fixture {
    let mut fixture = Fixture::new();
    for n in 0..100 {
        fixture.run(&format!("ts.add {{a}}{n:0100} 1 1 LABELS all x id {n}"));
    }
    fixture
}

#[test]
fn selected_labels_count_toward_the_memory_limit() {
    let mut fixture = populated();
    for (labels, grouping) in [
        ("n".repeat(20_000), ""),
        ("n".repeat(20_000), " GROUPBY id REDUCE sum"),
        (["__source__"; 200].join(" "), " GROUPBY all REDUCE sum"),
    ] {
        let mut run = |labels| {
            fixture.run(&format!(
                "ts.mrange - + SELECTED_LABELS {labels} FILTER all=x{grouping}"
            ))
        };
        assert!(matches!(run("id"), RespValue::Array(_)));
        assert!(run(&labels).to_string().contains("reserve-shares commands"));
    }
}

#[test]
fn a_list_is_not_looked_up_in_a_stripe_with_fewer_series() {
    let keyspace = populated().primary;
    let stripe = keyspace.stripe_of(key_slot(b"a"));
    let locked = keyspace.lock_one(stripe);
    for (values, candidates) in [(10, 1), (1000, 100)] {
        let list: String = (0..values).map(|n| format!("x{n},")).collect();
        let filter = LabelFilter::parse([format!("id=({list}7)").as_bytes()].into_iter()).unwrap();
        assert_eq!(
            filter.candidates(&locked.stripe_ref(stripe).dbs[0].tags).len(),
            candidates
        );
    }
}

#[test]
fn empty_buckets_make_a_range_of_a_small_series_slow() {
    for command in COMMANDS
        .iter()
        .filter(|command| command.spec.name.ends_with("range"))
    {
        let is_slow = |line: &str| {
            let words = OwnedFrame::from_args(line.split(' ').map(str::as_bytes));
            command.cost.is_slow(Args::new(&words.frame().unwrap()), || 2)
        };
        assert!(is_slow("range a - + AGGREGATION sum 1 EMPTY") && !is_slow("range a - + AGGREGATION sum 1"));
    }
}
