//! Checks that each configuration directive is either read by the server or declared as ignored.

use std::collections::{BTreeMap, BTreeSet};

use crate::lexer::{SourceToken, text_at, tokenize};
use crate::modules::ProductCrate;
use crate::workspace;

/// Directives that are read only by the configuration file parser or by CONFIG SET.
const READ_BY_CONFIG: [&str; 3] = ["EnableProtectedConfigs", "Include", "Loadmodule"];

#[test]
fn every_effective_directive_is_read() {
    let crates = workspace::crates();
    let files: BTreeMap<_, _> = crates
        .iter()
        .flat_map(|directory| ProductCrate::load(directory).files)
        .collect();
    let config = files
        .keys()
        .filter(|path| path.contains("/config/"))
        .find_map(|path| path.strip_suffix("params.rs"))
        .unwrap();
    let outside: Vec<_> = files
        .iter()
        .filter(|(path, _)| !path.starts_with(config))
        .flat_map(|(_, tokens)| tokens.clone())
        .collect();
    let file = |name: &str| &files[&format!("{config}{name}")];
    assert_eq!(
        unread(file("params.rs"), file("access.rs"), &outside),
        READ_BY_CONFIG,
        "read each directive, or mark its row with `.ignored(reason)`"
    );
}

/// Returns the unused directives in `table`, except those declared as ignored. A directive counts as used if `code`
/// mentions its `Param::Name` or calls its accessor method. `accessors` holds the source of those methods.
fn unread<'a>(table: &'a [SourceToken], accessors: &[SourceToken], code: &[SourceToken]) -> Vec<&'a str> {
    let (mut read, mut methods) = (BTreeSet::new(), BTreeSet::new());
    for triple in triples(code) {
        match triple {
            ["Param", "::", name] => read.insert(name),
            [".", name, "("] => methods.insert(name),
            _ => continue,
        };
    }
    let mut is_called = false;
    for triple in triples(accessors) {
        match triple {
            ["fn", name, _] | [name, "=", ">"] if name.starts_with(char::is_lowercase) => {
                is_called = methods.contains(name)
            }
            ["Param", "::", name] | ["=", ">", name] if is_called => {
                read.insert(name);
            }
            _ => {}
        }
    }
    table
        .split(|token| token.text == ";")
        .filter(|row| triples(row).any(|triple| triple == ["::", "new", "("]))
        .filter(|row| row.iter().all(|token| token.text != "ignored"))
        .filter_map(|row| triples(row).find(|triple| triple[1..] == ["=", ">"]))
        .map(|[name, ..]| name)
        .filter(|name| !read.contains(name))
        .collect()
}

fn triples(tokens: &[SourceToken]) -> impl Iterator<Item = [&str; 3]> {
    tokens
        .windows(3)
        .map(|window| [0, 1, 2].map(|at| text_at(window, at)))
}

#[test]
fn a_directive_with_only_a_dead_accessor_is_reported() {
    let table =
        tokenize("A => R::new(); B => R::new(); C => R::new(); D => R::new(); E => R::new().ignored(X);");
    let accessors = tokenize("flags! { b => B, c => C } fn d() { Param::D }");
    let code = tokenize("config.int(Param::A) + config.b() + config.d()");
    assert_eq!(unread(&table, &accessors, &code), ["C"]);
}
