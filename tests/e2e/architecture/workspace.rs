//! Reads the repository's files. All paths are relative to the repository root.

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

/// Returns the text of the Rust files at or below `path` that `is_wanted` accepts, without comment lines.
pub fn code(path: &str, is_wanted: impl Fn(&str) -> bool) -> Vec<String> {
    let without_comments = |path: &String| {
        let text = read(path);
        let lines = text.split_inclusive('\n');
        lines
            .filter(|line| !line.trim_start().starts_with("//"))
            .collect()
    };
    let paths = files(path);
    let wanted = paths
        .iter()
        .filter(|path| path.ends_with(".rs") && is_wanted(path));
    wanted.map(without_comments).collect()
}
