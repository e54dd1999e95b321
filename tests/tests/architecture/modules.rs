//! Collects a crate's non-test code. It starts from the library and binary roots and skips `#[cfg(test)]` modules.

use std::collections::BTreeMap;

use crate::lexer::{SourceToken, item_end, product_code, text_at};
use crate::workspace;

/// The non-test code of one crate.
#[derive(Default)]
pub struct ProductCrate {
    /// The code tokens of each file.
    pub files: BTreeMap<String, Vec<SourceToken>>,
}

impl ProductCrate {
    /// Reads the crate in `directory`.
    pub fn load(directory: &str) -> Self {
        let paths = workspace::files(&format!("{directory}/src"));
        let paths = paths.iter().filter(|path| path.ends_with(".rs"));
        Self::parse(paths.map(|path| (path, workspace::read(path))))
    }

    /// Builds a crate from source files, given as `(path, text)` pairs.
    pub fn parse(sources: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>) -> Self {
        let sources: BTreeMap<String, String> = sources
            .into_iter()
            .map(|(path, text)| (path.into(), text.into()))
            .collect();
        let mut product = Self::default();
        for path in sources.keys() {
            let (directory, name) = path.rsplit_once('/').expect("sources are below src");
            if matches!(name, "lib.rs" | "main.rs") || directory.ends_with("src/bin") {
                product.add_file(&sources, path, directory);
            }
        }
        product
    }

    fn add_file(&mut self, sources: &BTreeMap<String, String>, file: &str, directory: &str) {
        let tokens = product_code(&sources[file]);
        self.add_submodules(sources, file, directory, &tokens);
        self.files.insert(file.to_owned(), tokens);
    }

    /// Adds the files of the modules that `tokens` declare. Those files are in `directory`.
    fn add_submodules(
        &mut self,
        sources: &BTreeMap<String, String>,
        file: &str,
        directory: &str,
        tokens: &[SourceToken],
    ) {
        let mut start = 0;
        while start < tokens.len() {
            let end = item_end(tokens, start).max(start + 1);
            let item = &tokens[start..end];
            start = end;
            let mut header = item.iter().take_while(|token| token.text != "{");
            let Some(at) = header.position(|token| token.text == "mod") else {
                continue;
            };
            let name = text_at(item, at + 1);
            let directory = format!("{directory}/{name}");
            if text_at(item, at + 2) == "{" {
                self.add_submodules(sources, file, &directory, &item[at + 3..item.len() - 1]);
            } else {
                let candidates = [format!("{directory}.rs"), format!("{directory}/mod.rs")];
                let found = candidates.iter().find(|path| sources.contains_key(*path));
                let path = found.unwrap_or_else(|| panic!("{file}: module {name} has no file"));
                self.add_file(sources, path, &directory);
            }
        }
    }
}

#[test]
fn only_declared_product_modules_are_collected() {
    let product = ProductCrate::parse([
        ("src/lib.rs", "mod a { mod b; } #[cfg(test)] mod tests;"),
        ("src/a/b/mod.rs", ""),
        ("src/tests.rs", ""),
    ]);
    assert_eq!(
        Vec::from_iter(product.files.keys()),
        ["src/a/b/mod.rs", "src/lib.rs"]
    );
}
