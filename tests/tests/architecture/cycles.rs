//! Limits the size of import cycles. A cycle is a set of files that all import each other, directly or indirectly.

use std::collections::{BTreeMap, BTreeSet};

use crate::modules::{ImportGraph, ProductCrate};
use crate::workspace;

const MAX_CYCLE_FILES: usize = 12;

#[test]
fn import_cycles_are_small() {
    let crates = workspace::crates();
    workspace::assert_none(
        crates
            .iter()
            .flat_map(|directory| cycles(&ProductCrate::load(directory), MAX_CYCLE_FILES)),
    );
}

/// Describes each cycle of more than `max_files` files.
pub fn cycles(product: &ProductCrate, max_files: usize) -> Vec<String> {
    let graph = product.import_graph();
    let reach: BTreeMap<_, _> = graph
        .keys()
        .map(|file| (*file, reachable(&graph, file)))
        .collect();
    let cycles: BTreeSet<Vec<&str>> = reach
        .iter()
        .map(|(file, others)| {
            others
                .iter()
                .copied()
                .filter(|other| reach[other].contains(file))
                .collect()
        })
        .collect();
    cycles
        .iter()
        .filter(|files| files.len() > max_files)
        .map(|files| describe(&graph, files))
        .collect()
}

fn reachable<'a>(graph: &ImportGraph<'a>, start: &'a str) -> BTreeSet<&'a str> {
    let (mut seen, mut pending) = (BTreeSet::new(), vec![start]);
    while let Some(file) = pending.pop() {
        if seen.insert(file) {
            pending.extend(graph[file].keys());
        }
    }
    seen
}

fn describe(graph: &ImportGraph<'_>, files: &[&str]) -> String {
    let mut report = format!("import cycle of {} files:", files.len());
    for file in files {
        report += &format!("\n  {file}");
        for (target, names) in graph[file].iter().filter(|(target, _)| files.contains(target)) {
            let names = Vec::from_iter(names.iter().copied()).join(", ");
            report += &format!("\n    -> {target}: {names}");
        }
    }
    report
}

#[test]
fn a_cycle_above_the_limit_is_reported() {
    let product = ProductCrate::parse([
        ("src/lib.rs", "mod a; mod b; mod c; use a::A;"),
        ("src/a.rs", "struct A(crate::b::B);"),
        ("src/b.rs", "struct B(super::c::C);"),
        ("src/c.rs", "use crate::A; struct C(A);"),
    ]);
    assert!(cycles(&product, 3).is_empty());
    assert!(cycles(&product, 2)[0].ends_with("src/c.rs\n    -> src/a.rs: A"));
}
