//! Limits the number of lines in a crate. The count includes comments and empty lines, but excludes tests.

use crate::modules::ProductCrate;
use crate::workspace;

const CRATE_LIMIT_LINES: usize = 20_000;

#[test]
fn crates_are_small() {
    workspace::assert_none(workspace::crates().iter().filter_map(|directory| {
        let lines = ProductCrate::load(directory).lines;
        (lines >= CRATE_LIMIT_LINES).then(|| format!("{directory} has {lines} lines without tests"))
    }));
}

#[test]
fn only_product_lines_count() {
    let product = ProductCrate::parse([
        ("src/lib.rs", "mod a;\n#[cfg(test)]\nmod fixtures;\n"),
        ("src/a.rs", "// One.\n#[cfg(test)]\nmod tests {\n}\nfn two() {}\n"),
        ("src/fixtures.rs", "fn f() {}\n"),
    ]);
    assert_eq!(product.lines, 3);
}
