//! Checks the import structure of the source: layers import only lower layers, and sibling modules
//! do not form import cycles.
//!
//! An import counts against the module that defines the item, so a re-export does not hide it.
//! Imports between a module and its own submodules, and imports in `tests` modules, are not
//! checked.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// The top-level modules of `framework/src`, lowest layer first.
const FRAMEWORK: &[&str] = &[
    "support", "codec", "entity", "net", "config", "cluster", "sharding", "runtime", "services",
    "node", "testing", "fuzzing",
];
/// The subdirectories of `framework/src/cluster`, lowest layer first.
const CLUSTER: &[&str] = &["model", "planner", "data_dir", "protocol", "controller"];
/// The subdirectories of `journal/src/log`, lowest layer first.
const LOG: &[&str] = &["format", "segment", "read", "state", "write"];
/// The top-level modules of `testkit/src`, lowest layer first.
const TESTKIT: &[&str] =
    &["simulator", "linear", "recorded", "entity", "projection", "sim", "process", "stage"];

/// The segments of a path, starting below the crate root.
type ItemPath = Vec<String>;

/// A path into the same crate, from a `use` declaration or from an expression or a type.
struct Import {
    path: ItemPath,
    /// The name that a `use` declaration binds.
    name: Option<String>,
    /// Whether this is a `pub use`.
    public: bool,
}

/// The imports of each module of one crate.
struct Crate(BTreeMap<ItemPath, Vec<Import>>);

/// For each module, the submodules that each of its submodules imports, with one example import.
type Siblings = BTreeMap<ItemPath, BTreeMap<String, BTreeMap<String, String>>>;

impl Crate {
    fn read(directory: impl AsRef<Path>) -> Self {
        let mut sources = BTreeMap::new();
        read_sources(&workspace().join(directory), &[], &mut sources);
        Self::parse(&sources)
    }

    fn parse(sources: &BTreeMap<ItemPath, String>) -> Self {
        let parse = |(module, source): (&ItemPath, &String)| {
            let mut scanner = Scanner { module, sources, imports: Vec::new() };
            scanner.scan(source.parse().unwrap());
            (module.clone(), scanner.imports)
        };
        Self(sources.iter().map(parse).collect())
    }

    /// Returns the module that defines the item at `path`, and whether the item is that module.
    fn resolve(&self, path: &[String]) -> (ItemPath, bool) {
        let length = (0..=path.len()).rfind(|n| self.0.contains_key(&path[..*n])).unwrap();
        let (module, rest) = path.split_at(length);
        let Some((name, rest)) = rest.split_first() else { return (module.to_vec(), true) };
        let binds = |it: &&Import| it.name.as_ref() == Some(name) && it.path != path[..=length];
        match self.0[module].iter().find(binds) {
            Some(import) => self.resolve(&[&import.path, rest].concat()),
            None => (module.to_vec(), false),
        }
    }

    fn siblings(&self) -> Siblings {
        let mut siblings = Siblings::new();
        for (from, imports) in &self.0 {
            for import in imports {
                let (to, is_module) = self.resolve(&import.path);
                // Re-exporting a module keeps its public path; no code depends on it.
                if import.public && is_module {
                    continue;
                }
                let Some(depth) = from.iter().zip(&to).position(|(a, b)| a != b) else { continue };
                let parent = siblings.entry(from[..depth].to_vec()).or_default();
                let example = format!("{} imports {}", from.join("::"), import.path.join("::"));
                parent.entry(from[depth].clone()).or_default().insert(to[depth].clone(), example);
            }
        }
        siblings
    }

    /// Returns the imports of a higher layer among the submodules of `parent`. Submodules that are
    /// not in `layers` are above all that are.
    fn upward_imports(&self, parent: &[&str], layers: &[&str]) -> Vec<String> {
        let parent: ItemPath = parent.iter().map(|it| (*it).to_owned()).collect();
        let rank = |name: &str| layers.iter().position(|it| *it == name).unwrap_or(layers.len());
        let mut found = Vec::new();
        for (from, targets) in &self.siblings()[&parent] {
            let upward = targets.iter().filter(|(to, _)| rank(to) > rank(from));
            found.extend(upward.map(|(_, example)| example.clone()));
        }
        found
    }

    /// Returns the imports that are part of a cycle among siblings.
    fn cyclic_imports(&self) -> Vec<String> {
        let mut found = Vec::new();
        for graph in self.siblings().values() {
            for (from, targets) in graph {
                for (to, example) in targets {
                    let (mut seen, mut stack) = (BTreeSet::new(), vec![to]);
                    while let Some(next) = stack.pop() {
                        if seen.insert(next) {
                            stack.extend(graph.get(next).into_iter().flat_map(BTreeMap::keys));
                        }
                    }
                    if seen.contains(from) {
                        found.push(example.clone());
                    }
                }
            }
        }
        found
    }
}

fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns the subdirectories of a directory. All paths are relative to the workspace.
fn subdirectories(directory: &Path) -> BTreeSet<PathBuf> {
    let entries = fs::read_dir(workspace().join(directory)).into_iter().flatten().flatten();
    let entries = entries.filter(|it| it.file_type().unwrap().is_dir());
    entries.map(|it| directory.join(it.file_name())).collect()
}

/// Returns the source directory of every package below `directory`, and those of its binaries.
fn find_crates(directory: &Path) -> Vec<PathBuf> {
    let has = |name| workspace().join(directory).join(name).exists();
    let mut found = Vec::new();
    if has("Cargo.toml") && has("src") {
        found.push(directory.join("src"));
        found.extend(subdirectories(&directory.join("src/bin")));
    }
    for child in subdirectories(directory) {
        let name = child.file_name().unwrap().to_string_lossy();
        if !name.starts_with('.') && name != "target" {
            found.extend(find_crates(&child));
        }
    }
    found
}

fn read_sources(directory: &Path, module: &[String], sources: &mut BTreeMap<ItemPath, String>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap();
        let module = match name {
            "tests" | "bin" => continue,
            "lib" | "main" | "mod" => module.to_vec(),
            _ => [module, &[name.to_owned()]].concat(),
        };
        if path.is_dir() {
            read_sources(&path, &module, sources);
        } else if path.extension().is_some_and(|it| it == "rs") {
            sources.entry(module).or_default().push_str(&fs::read_to_string(path).unwrap());
        }
    }
}

/// Collects the imports of one file. It reads tokens, so it also finds paths inside macro calls.
struct Scanner<'a> {
    module: &'a [String],
    sources: &'a BTreeMap<ItemPath, String>,
    imports: Vec<Import>,
}

impl Scanner<'_> {
    fn scan(&mut self, tokens: TokenStream) {
        let tokens: Vec<_> = tokens.into_iter().collect();
        let before = |at: usize, n| at.checked_sub(n).map_or(String::new(), |it| text(&tokens[it]));
        for (at, token) in tokens.iter().enumerate() {
            match token {
                TokenTree::Group(_) if before(at, 2) == "mod" && before(at, 1) == "tests" => {}
                TokenTree::Group(_) if before(at, 2) == ":" && before(at, 1) == ":" => {}
                TokenTree::Group(group) => self.scan(group.stream()),
                TokenTree::Ident(first) if before(at, 2) != ":" || before(at, 1) != ":" => {
                    let first = first.to_string();
                    let child = [self.module, std::slice::from_ref(&first)].concat();
                    let is_local = ["crate", "super", "self"].contains(&first.as_str())
                        || self.sources.contains_key(&child);
                    if is_local && after_separator(&tokens[at + 1..]).is_some() {
                        let is_use = before(at, 1) == "use";
                        let public = is_use && before(at, 2) == "pub";
                        self.tree(self.module.to_vec(), &tokens[at..], is_use, public);
                    }
                }
                _ => {}
            }
        }
    }

    /// Records the path or `use` tree at the start of `tokens`, relative to `path`.
    fn tree(&mut self, mut path: ItemPath, tokens: &[TokenTree], is_use: bool, public: bool) {
        match tokens {
            [TokenTree::Group(group), ..] if group.delimiter() == Delimiter::Brace => {
                let tokens: Vec<_> = group.stream().into_iter().collect();
                for branch in tokens.split(|it| text(it) == ",").filter(|it| !it.is_empty()) {
                    self.tree(path.clone(), branch, is_use, public);
                }
            }
            [TokenTree::Ident(segment), rest @ ..] => {
                match segment.to_string().as_str() {
                    "crate" => path.clear(),
                    "super" => drop(path.pop()),
                    "self" => {}
                    name => path.push(name.to_owned()),
                }
                if let Some(rest) = after_separator(rest) {
                    return self.tree(path, rest, is_use, public);
                }
                let name = match rest {
                    [keyword, alias, ..] if text(keyword) == "as" => Some(text(alias)),
                    _ => path.last().cloned(),
                };
                self.imports.push(Import { path, name: name.filter(|_| is_use), public });
            }
            _ => self.imports.push(Import { path, name: None, public: false }),
        }
    }
}

fn text(token: &TokenTree) -> String {
    if let TokenTree::Group(_) = token { String::new() } else { token.to_string() }
}

/// Returns the tokens after a leading `::`.
fn after_separator(tokens: &[TokenTree]) -> Option<&[TokenTree]> {
    let (separator, rest) = tokens.split_at_checked(2)?;
    separator.iter().all(|it| text(it) == ":").then_some(rest)
}

#[test]
fn layers_import_only_lower_layers() {
    let framework = Crate::read("framework/src");
    let upward = [
        framework.upward_imports(&[], FRAMEWORK),
        framework.upward_imports(&["cluster"], CLUSTER),
        Crate::read("journal/src").upward_imports(&["log"], LOG),
        Crate::read("testkit/src").upward_imports(&[], TESTKIT),
    ];
    let upward = upward.concat();
    assert!(upward.is_empty(), "imports of a higher layer:\n{}", upward.join("\n"));
}

#[test]
fn every_framework_module_belongs_to_a_layer() {
    let framework = Crate::read("framework/src");
    let found: BTreeSet<_> = framework.0.keys().filter_map(|it| Some(&**it.first()?)).collect();
    assert_eq!(found, FRAMEWORK.iter().copied().collect());
}

#[test]
fn there_are_no_import_cycles() {
    let crates = find_crates(Path::new(""));
    for known in ["framework/admin/src", "testkit/derive/src", "testkit/lab/src/bin/bench"] {
        assert!(crates.contains(&known.into()), "{known} is not among {crates:?}");
    }
    let mut cyclic = Vec::new();
    for root in crates {
        let imports = Crate::read(&root).cyclic_imports();
        cyclic.extend(imports.iter().map(|it| format!("{}: {it}", root.display())));
    }
    assert!(cyclic.is_empty(), "imports that form a cycle:\n{}", cyclic.join("\n"));
}

#[test]
fn upward_import_is_found_in_every_spelling() {
    for spelling in [
        "use crate::high::Item;",
        "use super::{high::{self, Item as Other}};",
        "use crate::Exported;",
        "use crate::high::*;",
        "pub use crate::high::Item;",
        "fn f() { println!(\"{}\", crate::high::Item::new()) }",
    ] {
        let sources = [
            (vec![], "pub use high::Item as Exported;"),
            (vec!["high".to_owned()], "use crate::low::Base;"),
            (vec!["low".to_owned()], spelling),
        ];
        let parsed = Crate::parse(&sources.map(|(path, text)| (path, text.to_owned())).into());
        assert_eq!(parsed.upward_imports(&[], &["low", "high"]).len(), 1, "{spelling}");
        assert_eq!(parsed.cyclic_imports().len(), 2, "{spelling}");
    }
}
