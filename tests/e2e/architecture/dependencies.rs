//! Finds dependencies that are declared in a `Cargo.toml` but never used.

use super::workspace;

#[test]
fn every_dependency_is_used() {
    let metadata = cargo_metadata::MetadataCommand::new()
        .no_deps()
        .exec()
        .expect("cargo metadata runs");
    let packages = metadata.workspace_packages();
    let mut unused = Vec::new();
    for package in &packages {
        let directory = package.manifest_path.parent().expect("a manifest is a file");
        let code = workspace::code(directory.as_str(), |_| true).concat();
        for dependency in &package.dependencies {
            let name = dependency
                .rename
                .as_ref()
                .unwrap_or(&dependency.name)
                .replace('-', "_");
            if !code.contains(&format!("{name}::")) && !code.contains(&format!("use {name}")) {
                unused.push(format!("{name} in {}", package.name));
            }
        }
    }
    let manifest = workspace::read("Cargo.toml");
    let table = manifest
        .lines()
        .skip_while(|line| *line != "[workspace.dependencies]")
        .skip(1);
    let declarations = table
        .take_while(|line| !line.starts_with('['))
        .filter(|line| line.starts_with(char::is_alphabetic));
    for name in declarations.filter_map(|line| line.split([' ', '.']).next()) {
        let mut inherited = packages.iter().flat_map(|package| &package.dependencies);
        if !inherited.any(|dependency| dependency.rename.as_ref().unwrap_or(&dependency.name) == name) {
            unused.push(format!("{name} in the workspace"));
        }
    }
    assert!(unused.is_empty(), "remove these dependencies: {unused:?}");
}
