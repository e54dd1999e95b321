//! Helpers that read the repository's files, and that check that the number of rule violations never increases. All
//! paths are relative to the repository root.

use std::cmp::Ordering;
use std::path::{Path, PathBuf};

fn absolute(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

/// Returns the sorted paths of all files at or below `path`. Skips `target` directories.
pub fn files(path: &str) -> Vec<String> {
    if !absolute(path).is_dir() {
        return vec![path.to_owned()];
    }
    entries(path)
        .iter()
        .filter(|entry| !entry.ends_with("/target"))
        .flat_map(|entry| files(entry))
        .collect()
}

/// Returns the crate directories under `crates/`, such as `crates/resp`.
pub fn crates() -> Vec<String> {
    let mut directories = entries("crates");
    directories.retain(|directory| absolute(directory).join("Cargo.toml").exists());
    directories
}

fn entries(directory: &str) -> Vec<String> {
    let mut paths: Vec<_> = std::fs::read_dir(absolute(directory))
        .expect("the directory is readable")
        .map(|entry| entry.expect("the entry is readable").file_name())
        .map(|name| format!("{directory}/{}", name.display()))
        .collect();
    paths.sort();
    paths
}

/// Returns the text of a file.
pub fn read(path: &str) -> String {
    std::fs::read_to_string(absolute(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Returns a failure report if the number of findings differs from `recorded`. A lower number also fails. This forces
/// the author to lower `recorded`, so that the count cannot rise again unnoticed.
pub fn ratchet(subject: &str, recorded: usize, findings: &[String]) -> Option<String> {
    let count = findings.len();
    let advice = match count.cmp(&recorded) {
        Ordering::Equal => return None,
        Ordering::Greater => "fix the new ones",
        Ordering::Less => "lower the recorded number",
    };
    let places = findings.join("\n  ");
    Some(format!(
        "{subject}: found {count}, recorded {recorded}; {advice}\n  {places}"
    ))
}

/// Fails the test with all `reports`, if there are any.
#[track_caller]
pub fn assert_none(reports: impl IntoIterator<Item = String>) {
    let reports: Vec<_> = reports.into_iter().collect();
    assert!(reports.is_empty(), "{}", reports.join("\n"));
}

#[test]
fn a_ratchet_fails_in_both_directions() {
    let findings = ["a.rs:1".to_owned()];
    assert!(ratchet("sample", 0, &findings).unwrap().contains("a.rs:1"));
    assert_eq!(ratchet("sample", 1, &findings), None);
    assert!(ratchet("sample", 2, &findings).unwrap().contains("lower"));
}
