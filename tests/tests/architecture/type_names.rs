//! Counts the struct, enum and trait names that are defined more than once in non-test code. The count must never
//! increase.

use std::collections::BTreeMap;

use crate::modules::ProductCrate;
use crate::workspace;

const RECORDED_DUPLICATES: usize = 0;

#[test]
fn duplicate_type_names_only_decrease() {
    let crates: Vec<_> = workspace::crates()
        .iter()
        .map(|directory| ProductCrate::load(directory))
        .collect();
    workspace::assert_none(workspace::ratchet(
        "duplicate type names",
        RECORDED_DUPLICATES,
        &duplicates(&crates),
    ));
}

/// Returns each duplicate name with the locations of its definitions.
fn duplicates(crates: &[ProductCrate]) -> Vec<String> {
    let mut definitions = BTreeMap::<&str, Vec<String>>::new();
    for (file, tokens) in crates.iter().flat_map(|product| &product.files) {
        for (keyword, name) in tokens.iter().zip(tokens.iter().skip(1)) {
            if matches!(keyword.text.as_str(), "struct" | "enum" | "trait") && name.is_word() {
                definitions
                    .entry(&name.text)
                    .or_default()
                    .push(format!("{file}:{}", name.line));
            }
        }
    }
    definitions.retain(|_, locations| locations.len() > 1);
    definitions
        .iter()
        .map(|(name, locations)| format!("{name}: {}", locations.join(" ")))
        .collect()
}

#[test]
fn a_name_in_two_crates_is_reported() {
    let crates = [
        ProductCrate::parse([("a/lib.rs", "struct Link; enum Once {} // struct Once")]),
        ProductCrate::parse([("b/lib.rs", "#[cfg(test)] struct Once;\ntrait Link {}")]),
    ];
    assert_eq!(duplicates(&crates), ["Link: a/lib.rs:1 b/lib.rs:2"]);
}
