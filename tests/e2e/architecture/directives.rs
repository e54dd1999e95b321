//! Checks that each configuration directive is either read by the server or declared as ignored.

use std::collections::BTreeSet;

use super::workspace;

/// Directives that only the `config` crate reads: in the file parser, in CONFIG SET, or to store them in another form.
const READ_BY_CONFIG: [&str; 5] = [
    "ClientOutputBufferLimit",
    "EnableProtectedConfigs",
    "Include",
    "Loadmodule",
    "ReserveShares",
];

#[test]
fn every_effective_directive_is_read() {
    let files = workspace::code("crates", |path| {
        !path.starts_with("crates/config/") && !path.contains("tests")
    });
    let code: String = files
        .iter()
        .filter_map(|text| text.split("#[cfg(test)]\nmod tests {").next())
        .collect();
    let file = |name: &str| workspace::code(&format!("crates/config/src/{name}"), |_| true).concat();
    assert_eq!(
        unread(&file("params.rs"), &file("access.rs"), &code),
        READ_BY_CONFIG,
        "read each directive, or mark its row with `.ignored(reason)`"
    );
}

/// Returns the unused directives in `table`, except those declared as ignored. A directive counts as used if `code` calls
/// the method of its row, or calls a method in `accessors` that reads it.
fn unread<'a>(table: &'a str, accessors: &str, code: &str) -> Vec<&'a str> {
    let code: String = code.split_whitespace().collect();
    let mut called: BTreeSet<_> = words_after("config.", &code).collect();
    let mut read = BTreeSet::new();
    for function in accessors.split("fn ") {
        if called.contains(first_word(function)) {
            read.extend(words_after("Param::", function));
            called.extend(words_after("self.", function));
        }
    }
    let rows = table.split_once("table! {\n").map_or("", |(_, rows)| rows);
    rows.split(";\n")
        .filter(|row| {
            row.contains("Directive::new(") && !row.contains(".ignored(") && !row.contains(".unsupported(")
        })
        .filter_map(|row| {
            let name = first_word(row.trim_start());
            let method = row.trim_start()[name.len()..].strip_prefix(", ").map(first_word);
            let is_read = read.contains(name) || method.is_some_and(|method| called.contains(method));
            (!is_read).then_some(name)
        })
        .collect()
}

fn words_after<'a>(prefix: &'a str, text: &'a str) -> impl Iterator<Item = &'a str> {
    text.split(prefix).skip(1).map(first_word)
}

fn first_word(text: &str) -> &str {
    text.split(|c: char| !c.is_alphanumeric() && c != '_')
        .next()
        .unwrap_or_default()
}

#[test]
fn a_directive_with_only_a_dead_accessor_is_reported() {
    let rows = ["A, a: u8", "B, b: u8", "C, c: u8", "D"].map(|row| format!("{row} => Directive::new();\n"));
    let table = format!("table! {{\n{}E => Directive::new().ignored(X);", rows.concat());
    let accessors = "fn d() { Param::D + self.b() } fn dead() { self.c() }";
    let code = "config.a() + config\n    .d()";
    assert_eq!(unread(&table, accessors, code), ["C"]);
}
