//! Checks that each configuration directive is either read by the server or declared as ignored.

use std::collections::BTreeSet;

use super::workspace;

/// Directives that are read only by the configuration file parser or by CONFIG SET.
const READ_BY_CONFIG: [&str; 3] = ["EnableProtectedConfigs", "Include", "Loadmodule"];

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

/// Returns the unused directives in `table`, except those declared as ignored. A directive counts as used if `code`
/// mentions its `Param::Name` or calls its accessor method. `accessors` holds the source of those methods.
fn unread<'a>(table: &'a str, accessors: &str, code: &str) -> Vec<&'a str> {
    let mut read: BTreeSet<_> = words_after("Param::", code).collect();
    let is_called = |method: &str| code.contains(&format!(".{method}("));
    // An accessor is either a function, or a line `method => Name` in a macro.
    for function in accessors
        .split("fn ")
        .filter(|function| is_called(first_word(function)))
    {
        read.extend(words_after("Param::", function));
    }
    for (method, name) in accessors
        .lines()
        .filter_map(|line| line.trim().split_once(" => "))
    {
        if is_called(method) {
            read.insert(first_word(name));
        }
    }
    table
        .split(";\n")
        .filter(|row| !row.contains(".ignored("))
        .filter_map(|row| {
            row.split_once(" => Directive::new(")?
                .0
                .split_whitespace()
                .next_back()
        })
        .filter(|name| !read.contains(name))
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
    let rows = ["A", "B", "C", "D"].map(|name| format!("{name} => Directive::new();\n"));
    let table = rows.concat() + "E => Directive::new().ignored(X);";
    let accessors = "flags! {\nb => B,\nc => C,\n}\nfn d() { Param::D }";
    let code = "config.int(Param::A) + config.b() + config.d()";
    assert_eq!(unread(&table, accessors, code), ["C"]);
}
