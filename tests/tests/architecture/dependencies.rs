//! Finds dependencies that are declared in a `Cargo.toml` but never used.

use std::collections::BTreeSet;

use crate::lexer::{SourceToken, text_at, tokenize};
use crate::modules::ProductCrate;
use crate::workspace;

/// Dependencies used only by generated code, as pairs of package directory and dependency name.
const USED_BY_GENERATED_CODE: &[(&str, &str)] = &[("crates/consensus", "tonic-prost")];

#[test]
fn every_dependency_is_used() {
    let mut reports = Vec::new();
    for directory in members().into_iter().chain(["fuzz".to_owned()]) {
        let manifest = workspace::read(&format!("{directory}/Cargo.toml"));
        let all_code: Vec<_> = workspace::files(&directory)
            .iter()
            .filter(|path| path.ends_with(".rs"))
            .flat_map(|path| code_with_includes(path))
            .collect();
        // For packages under `crates/`, ignore test code here, because test-only dependencies belong in
        // `dev-dependencies`.
        let main_code = if directory.starts_with("crates/") {
            ProductCrate::load(&directory)
                .files
                .into_values()
                .flatten()
                .collect()
        } else {
            all_code.clone()
        };
        for (table, code) in [
            ("dependencies", &main_code),
            ("dev-dependencies", &all_code),
            ("build-dependencies", &all_code),
        ] {
            for name in unused(&manifest, table, code) {
                if !USED_BY_GENERATED_CODE.contains(&(&directory, name)) {
                    reports.push(format!("{directory}/Cargo.toml: {name} in [{table}] is unused"));
                }
            }
        }
    }
    workspace::assert_none(reports);
}

#[test]
fn every_workspace_dependency_is_inherited() {
    let manifests: String = members()
        .iter()
        .map(|directory| workspace::read(&format!("{directory}/Cargo.toml")))
        .collect();
    let root = workspace::read("Cargo.toml");
    workspace::assert_none(
        not_inherited(&root, &manifests)
            .iter()
            .map(|name| format!("Cargo.toml: {name} is unused")),
    );
}

fn members() -> Vec<String> {
    [workspace::crates(), vec!["tests".to_owned()]].concat()
}

/// Returns the tokens of a file and of the modules that it includes with `#[path = ".."]`.
fn code_with_includes(path: &str) -> Vec<SourceToken> {
    let (directory, _) = path.rsplit_once('/').expect("the file is inside a package");
    let tokens = tokenize(&workspace::read(path));
    let included = tokens
        .windows(4)
        .filter(|window| window[..3].iter().map(|token| &token.text).eq(["[", "path", "="]))
        .flat_map(|window| code_with_includes(&format!("{directory}/{}", window[3].text.trim_matches('"'))))
        .collect();
    [tokens, included].concat()
}

/// Returns the unused dependencies in the manifest section `table`. A dependency counts as used if a path in `code`
/// starts with its name.
fn unused<'a>(manifest: &'a str, table: &str, code: &[SourceToken]) -> Vec<&'a str> {
    let starts_path = |at: &usize| {
        let previous = text_at(code, at.wrapping_sub(1));
        previous == "use" || (previous != "::" && text_at(code, at + 1) == "::")
    };
    let named: BTreeSet<_> = (0..code.len())
        .filter(starts_path)
        .map(|at| text_at(code, at))
        .collect();
    let mut names = declared(manifest, table);
    names.retain(|name| !named.contains(name.replace('-', "_").as_str()));
    names
}

/// Returns the workspace dependencies in `root` that are not used by any member crate. `manifests` is the concatenated
/// text of all member manifests.
fn not_inherited<'a>(root: &'a str, manifests: &str) -> Vec<&'a str> {
    let inherited = ["dependencies", "dev-dependencies", "build-dependencies"]
        .map(|table| declared(manifests, table))
        .concat();
    let mut names = declared(root, "dependencies");
    names.retain(|name| !inherited.contains(name));
    names
}

/// Returns the dependencies that `manifest` declares in the section `table`. For `dependencies`, this covers the
/// headers `[dependencies]`, `[<prefix>.dependencies]` and `[dependencies.<name>]`.
fn declared<'a>(manifest: &'a str, table: &str) -> Vec<&'a str> {
    let (mut names, mut inside) = (Vec::new(), false);
    for line in manifest.lines() {
        if let Some((header, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            inside = header.rsplit('.').next() == Some(table);
            names.extend(header.split('.').skip_while(|part| *part != table).nth(1));
        } else if inside && line.starts_with(char::is_alphabetic) {
            names.extend(line.split(['.', ' ', '=']).next());
        }
    }
    names
}

#[test]
fn unused_dependencies_are_reported() {
    let manifest =
        "[package]\nname = 'x'\n[dependencies]\na-b.workspace = true\nc = '1'\n[dependencies.d]\npath = '.'";
    let code = tokenize("fn f(c: a_b::T) { crate::d::g() } // c::T");
    assert_eq!(unused(manifest, "dependencies", &code), ["c", "d"]);
    assert_eq!(
        not_inherited("[workspace.dependencies]\na-b = '1'\ne = '1'", manifest),
        ["e"]
    );
}
