//! Builds the module tree of a crate's non-test code. It starts from the library and binary roots and skips
//! `#[cfg(test)]` modules.
//!
//! Paths are resolved from the source text alone. Method calls and macro-generated items are not resolved.

use std::collections::{BTreeMap, BTreeSet};

use crate::lexer::{SourceToken, item_end, product_code, text_at};
use crate::workspace;

/// Maximum number of imports to follow when resolving a name. The limit is needed because glob imports can form a loop.
const MAX_IMPORT_DEPTH: usize = 8;

type Segments = Vec<String>;

/// The dependencies between files. `graph[a][b]` holds the names of the items that file `a` uses from file `b`.
pub type ImportGraph<'a> = BTreeMap<&'a str, BTreeMap<&'a str, BTreeSet<&'a str>>>;

/// The non-test code of one crate.
#[derive(Default)]
pub struct ProductCrate {
    /// The code tokens of each file.
    pub files: BTreeMap<String, Vec<SourceToken>>,
    /// The number of lines, including comments and empty lines.
    pub lines: usize,
    modules: Vec<SourceModule>,
}

#[derive(Default)]
struct SourceModule {
    file: String,
    parent: Option<usize>,
    children: BTreeMap<String, usize>,
    definitions: BTreeSet<String>,
    /// Each imported name with its path. The name of a glob import is `*`.
    imports: Vec<(String, Segments)>,
    /// The item paths used in the module's code and in its private imports.
    references: BTreeSet<Segments>,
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
                product.add_file(&sources, path, directory, None);
            }
        }
        product
    }

    /// Returns the dependencies between files. Each edge points to the file that defines the item, not to a file that
    /// re-exports it.
    pub fn import_graph(&self) -> ImportGraph<'_> {
        let mut graph = ImportGraph::new();
        for (id, module) in self.modules.iter().enumerate() {
            let edges = graph.entry(&module.file).or_default();
            for (owner, name) in module
                .references
                .iter()
                .filter_map(|path| self.find_item(id, path, MAX_IMPORT_DEPTH))
            {
                if owner.file != module.file {
                    edges.entry(&owner.file).or_default().insert(name);
                }
            }
        }
        graph
    }

    fn add_file(
        &mut self,
        sources: &BTreeMap<String, String>,
        file: &str,
        directory: &str,
        parent: Option<usize>,
    ) -> usize {
        let (tokens, lines) = product_code(&sources[file]);
        let id = self.add_module(sources, file, directory, parent, &tokens);
        self.lines += lines;
        self.files.insert(file.to_owned(), tokens);
        id
    }

    /// Adds a module and its submodules, and returns the module's index. The files of the submodules are in
    /// `directory`.
    fn add_module(
        &mut self,
        sources: &BTreeMap<String, String>,
        file: &str,
        directory: &str,
        parent: Option<usize>,
        tokens: &[SourceToken],
    ) -> usize {
        let id = self.modules.len();
        self.modules.push(SourceModule {
            file: file.to_owned(),
            parent,
            ..SourceModule::default()
        });
        let mut start = 0;
        while start < tokens.len() {
            let end = item_end(tokens, start).max(start + 1);
            let item = &tokens[start..end];
            start = end;
            let mut header = item.iter().take_while(|token| token.text != "{");
            let Some(at) = header.position(|token| token.text == "mod") else {
                self.modules[id].scan_item(item);
                continue;
            };
            let name = text_at(item, at + 1);
            let directory = format!("{directory}/{name}");
            let child = if text_at(item, at + 2) == "{" {
                self.add_module(sources, file, &directory, Some(id), &item[at + 3..item.len() - 1])
            } else {
                let candidates = [format!("{directory}.rs"), format!("{directory}/mod.rs")];
                let found = candidates.iter().find(|path| sources.contains_key(*path));
                let path = found.unwrap_or_else(|| panic!("{file}: module {name} has no file"));
                self.add_file(sources, path, &directory, Some(id))
            };
            self.modules[id].children.insert(name.to_owned(), child);
        }
        id
    }

    /// Resolves `path` from within module `id`. Returns the module that defines the item, and the item's name.
    fn find_item(&self, id: usize, path: &[String], depth: usize) -> Option<(&SourceModule, &str)> {
        let (name, rest) = path.split_first()?;
        if !rest.is_empty()
            && let Some(next) = self.find_module(id, &path[..1], depth)
        {
            return self.find_item(next, rest, depth);
        }
        let module = &self.modules[id];
        if let Some(name) = module.definitions.get(name) {
            return Some((module, name));
        }
        let depth = depth.checked_sub(1)?;
        match module.imported(name).next() {
            Some(import) => self.find_item(id, import, depth),
            None => module
                .imported("*")
                .find_map(|glob| self.find_item(self.find_module(id, glob, depth)?, path, depth)),
        }
    }

    /// Resolves the module path `path` from within module `id`, and returns the target module's index.
    fn find_module(&self, id: usize, path: &[String], depth: usize) -> Option<usize> {
        path.iter().try_fold(id, |id, name| {
            let module = &self.modules[id];
            match name.as_str() {
                "self" => Some(id),
                "super" => module.parent,
                "crate" => std::iter::successors(Some(id), |id| self.modules[*id].parent).last(),
                _ => {
                    module.children.get(name).copied().or_else(|| {
                        self.find_module(id, module.imported(name).next()?, depth.checked_sub(1)?)
                    })
                }
            }
        })
    }
}

impl SourceModule {
    fn imported(&self, name: &str) -> impl Iterator<Item = &Segments> {
        self.imports
            .iter()
            .filter(move |(alias, _)| alias == name)
            .map(|(_, path)| path)
    }

    /// Records the name, the imports and the references of one top-level item.
    fn scan_item(&mut self, tokens: &[SourceToken]) {
        // A macro call such as `thread_local! { .. }` defines names inside its braces.
        let definition_depth = usize::from(text_at(tokens, 1) == "!");
        let (mut at, mut depth) = (0, 0);
        while let Some(token) = tokens.get(at) {
            let previous = text_at(tokens, at.wrapping_sub(1));
            at += 1;
            match token.text.as_str() {
                "{" => depth += 1,
                "}" => depth -= 1,
                "use" if text_at(tokens, at) != "<" => {
                    let first = self.imports.len();
                    self.scan_use_tree(tokens, &mut at, Vec::new());
                    if !matches!(previous, "pub" | ")") {
                        self.references
                            .extend(self.imports[first..].iter().map(|(_, path)| path.clone()));
                    }
                }
                "macro_rules" => {
                    self.definitions.insert(text_at(tokens, at + 1).to_owned());
                }
                "fn" | "struct" | "enum" | "union" | "trait" | "type" | "const" | "static"
                    if depth <= definition_depth && previous != "'" =>
                {
                    self.definitions.insert(text_at(tokens, at).to_owned());
                }
                _ if token.is_word() && !matches!(previous, "::" | "fn") => {
                    let mut path = vec![token.text.clone()];
                    while text_at(tokens, at) == "::" && tokens[at + 1].is_word() {
                        path.push(tokens[at + 1].text.clone());
                        at += 2;
                    }
                    // Count only paths, function calls and capitalized names as references. Any other word is most
                    // likely a variable, a field or a method.
                    let is_call = previous != "." && text_at(tokens, at) == "(";
                    if path.len() > 1 || is_call || token.text.starts_with(char::is_uppercase) {
                        self.references.insert(path);
                    }
                }
                _ => {}
            }
        }
    }

    /// Records the imports of the `use` tree at token index `at`, prefixing each with `path`. Advances `at` past the
    /// tree.
    fn scan_use_tree(&mut self, tokens: &[SourceToken], at: &mut usize, mut path: Segments) {
        let mut alias = None;
        loop {
            match text_at(tokens, *at) {
                "," | "}" | ";" | "" => break,
                "{" => {
                    while text_at(tokens, *at) != "}" {
                        *at += 1;
                        if text_at(tokens, *at) != "}" {
                            self.scan_use_tree(tokens, at, path.clone());
                        }
                    }
                    *at += 1;
                    return;
                }
                "as" => {
                    *at += 1;
                    alias = Some(text_at(tokens, *at).to_owned());
                }
                "*" => alias = Some("*".to_owned()),
                "::" | "self" | "$" => {}
                segment => path.push(segment.to_owned()),
            }
            *at += 1;
        }
        if let Some(name) = alias.or_else(|| path.last().cloned()) {
            self.imports.push((name, path));
        }
    }
}

#[test]
fn edges_end_at_the_defining_file() {
    let product = ProductCrate::parse([
        (
            "src/lib.rs",
            "mod a; mod b; pub use b::Renamed; #[cfg(test)] mod tests;",
        ),
        (
            "src/a.rs",
            "use crate::{b::{self}, Renamed}; pub fn f() { b::g() }",
        ),
        (
            "src/b/mod.rs",
            "mod c; pub(crate) use c::C as Renamed; fn g() { c::inner::h() }",
        ),
        (
            "src/b/c.rs",
            "struct C; mod inner { use super::super::*; fn h() { g(); crate::a::f() } }",
        ),
        ("src/tests.rs", "use crate::a::f;"),
    ]);
    let mut edges = Vec::new();
    for (from, targets) in product.import_graph() {
        edges.extend(targets.keys().map(|to| format!("{from} {to}")));
    }
    let expected = [
        "src/a.rs src/b/c.rs",
        "src/a.rs src/b/mod.rs",
        "src/b/c.rs src/a.rs",
        "src/b/c.rs src/b/mod.rs",
        "src/b/mod.rs src/b/c.rs",
    ];
    assert_eq!(edges, expected);
}
