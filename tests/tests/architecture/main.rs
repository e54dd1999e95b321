//! Structural rules of the workspace: the dependency direction between crates, checked over `cargo metadata`, and
//! rules that are checked by scanning the source text.

mod cycles;
mod dependencies;
mod directives;
mod language;
mod lexer;
mod modules;
mod size;
mod type_names;
mod workspace;

use std::collections::BTreeMap;

/// Each crate and the workspace crates that it may depend on.
const ALLOWED: &[(&str, &[&str])] = &[
    ("holdfast-resp", &[]),
    ("holdfast-storage", &[]),
    ("holdfast-rdb", &["holdfast-storage"]),
    ("holdfast-log", &["holdfast-resp"]),
    (
        "holdfast-files",
        &["holdfast-storage", "holdfast-resp", "holdfast-rdb"],
    ),
    (
        "holdfast-tools",
        &[
            "holdfast-storage",
            "holdfast-rdb",
            "holdfast-files",
            "holdfast-consensus",
        ],
    ),
    ("holdfast-threads", &[]),
    ("holdfast-consensus", &["holdfast-threads"]),
    (
        "holdfast-acl",
        &["holdfast-resp", "holdfast-storage", "holdfast-commands"],
    ),
    ("holdfast-scripting", &["holdfast-resp"]),
    (
        "holdfast-commands",
        &["holdfast-resp", "holdfast-storage", "holdfast-rdb"],
    ),
    (
        "holdfast",
        &[
            "holdfast-resp",
            "holdfast-storage",
            "holdfast-rdb",
            "holdfast-commands",
            "holdfast-acl",
            "holdfast-scripting",
            "holdfast-files",
            "holdfast-log",
            "holdfast-tools",
            "holdfast-consensus",
            "holdfast-threads",
        ],
    ),
    // The tests talk to server processes. They depend on the server crate only to run transcripts in process.
    ("holdfast-tests", &["holdfast"]),
];

#[test]
fn crates_look_one_way() {
    let metadata = cargo_metadata::MetadataCommand::new()
        .no_deps()
        .exec()
        .expect("cargo metadata runs");
    let allowed: BTreeMap<_, _> = ALLOWED.iter().copied().collect();
    let mut seen = 0;
    for package in metadata.workspace_packages() {
        let name = package.name.as_str();
        let may = allowed
            .get(name)
            .unwrap_or_else(|| panic!("{name} is not in the table of this test"));
        seen += 1;
        for dependency in &package.dependencies {
            let ours = allowed.contains_key(dependency.name.as_str());
            let is_dev = dependency.kind == cargo_metadata::DependencyKind::Development;
            assert!(
                !ours || is_dev || may.contains(&dependency.name.as_str()),
                "{name} must not depend on {}",
                dependency.name
            );
        }
    }
    assert_eq!(
        seen,
        ALLOWED.len(),
        "a crate of the table is missing in the workspace"
    );
}

/// Calls `check` with the path and text of each source file in the given workspace folders, except this file.
fn each_source(folders: &[&str], check: impl Fn(&str, &str)) {
    for path in folders.iter().flat_map(|folder| workspace::files(folder)) {
        if path.ends_with(".rs") && !path.starts_with("tests/tests/architecture/") {
            check(&path, &workspace::read(&path));
        }
    }
}

#[test]
fn unsafe_stays_in_one_folder() {
    each_source(&["crates", "tests"], |path, text| {
        let has = text.lines().any(|l| {
            let code = l.trim_start();
            !code.starts_with("//") && (code.contains("unsafe {") || code.contains("unsafe impl"))
        });
        let may = path.contains("crates/storage/src/encoding/") || path.contains("crates/storage/tests/");
        assert!(!has || may, "{path} has unsafe code");
    });
}

#[test]
fn threads_are_started_where_their_memory_is_counted() {
    let starts = [
        "thread::spawn(",
        "thread::Builder",
        "runtime::Builder",
        "Runtime::new(",
        "spawn_blocking(",
        "scope.spawn(",
    ];
    each_source(&["crates"], |path, text| {
        // Tests are at the end of a file or in separate files.
        let code = text.split("#[cfg(test)]\nmod ").next().unwrap_or_default();
        let is_test = path.contains("tests") || path.contains("/examples/");
        let start = starts.iter().find(|start| code.contains(*start));
        // A tool has no `maxmemory`.
        let may = is_test || path.contains("crates/threads/") || path.contains("crates/tools/");
        assert!(
            start.is_none() || may,
            "{path} has {start:?}: start threads and runtimes with holdfast_threads"
        );
    });
}
