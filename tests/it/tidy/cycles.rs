//! Checks that no import cycle spans directories within a package.
//!
//! Sibling modules may form a cycle only if none of them is a directory. A module and its own
//! children may use each other. Re-exports are followed to the module that defines the item.

use std::collections::{BTreeMap, BTreeSet};

use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// The path of a module or item, relative to the crate root.
type ItemPath = Vec<String>;

#[derive(Default)]
struct Crate {
    /// The paths that each module mentions.
    references: BTreeMap<ItemPath, Vec<ItemPath>>,
    /// The target of each name that a `use` declaration adds to a module.
    imports: BTreeMap<ItemPath, ItemPath>,
}

impl Crate {
    /// Parses source files, given as their path below `src` and their text.
    fn parse(files: &[(&str, &str)]) -> Self {
        let module_of = |file: &str| -> ItemPath {
            let names = file.trim_end_matches(".rs").split('/');
            names.filter(|name| !["lib", "mod"].contains(name)).map(str::to_owned).collect()
        };
        let references = files.iter().map(|(file, _)| (module_of(file), Vec::new())).collect();
        let mut this = Self { references, ..Self::default() };
        for (file, text) in files {
            this.scan(&module_of(file), text.parse().expect("the file is valid Rust"));
        }
        this
    }

    fn scan(&mut self, module: &ItemPath, stream: TokenStream) {
        let tokens: Vec<TokenTree> = stream.into_iter().collect();
        for (at, token) in tokens.iter().enumerate() {
            let before = |distance| at.checked_sub(distance).map(|at| tokens[at].to_string());
            match token {
                TokenTree::Group(_) if before(2).as_deref() == Some("mod") => {
                    // Inline modules hold unit tests or generated code.
                }
                TokenTree::Group(group) => self.scan(module, group.stream()),
                TokenTree::Ident(name) if is_separator(&tokens[at + 1..]) => {
                    let name = name.to_string();
                    let is_child = self.references.contains_key(&join(module, &name));
                    let is_ours = is_child || ["crate", "super", "self"].contains(&name.as_str());
                    if !is_ours || is_separator(&tokens[at.saturating_sub(2)..at]) {
                        continue;
                    }
                    for path in expand(module.clone(), &tokens[at..]) {
                        if let (Some("use"), Some(name)) = (before(1).as_deref(), path.last()) {
                            self.imports.insert(join(module, name), path.clone());
                        }
                        self.references.entry(module.clone()).or_default().push(path);
                    }
                }
                _ => {}
            }
        }
    }

    /// Returns the module that defines the item at `path`.
    fn defining_module(&self, path: &[String]) -> ItemPath {
        let is_module = |length: &usize| self.references.contains_key(&path[..*length]);
        let length = (0..=path.len()).rfind(is_module).unwrap_or(0);
        match path.get(..=length).and_then(|name| self.imports.get(name)) {
            Some(target) if target[..] != path[..=length] => {
                self.defining_module(&[target, &path[length + 1..]].concat())
            }
            _ => path[..length].to_vec(),
        }
    }

    /// Returns each set of sibling modules that import each other and include a directory.
    fn cycles(&self) -> BTreeSet<Vec<String>> {
        let mut edges: BTreeMap<ItemPath, BTreeSet<ItemPath>> = BTreeMap::new();
        for (from, paths) in &self.references {
            for to in paths.iter().map(|path| self.defining_module(path)) {
                if let Some(depth) = from.iter().zip(&to).position(|(from, to)| from != to) {
                    edges.entry(from[..=depth].to_vec()).or_default().insert(to[..=depth].to_vec());
                }
            }
        }
        let reachable = |start: &ItemPath| {
            let (mut seen, mut pending) = (BTreeSet::new(), vec![start.clone()]);
            while let Some(module) = pending.pop() {
                let next = edges.get(&module).into_iter().flatten();
                pending.extend(next.filter(|next| seen.insert((*next).clone())).cloned());
            }
            seen
        };
        let parents = self.references.keys().filter_map(|module| module.split_last());
        let directories: BTreeSet<ItemPath> = parents.map(|(_, parent)| parent.to_vec()).collect();
        let cycle_through = |directory: &ItemPath| -> Vec<String> {
            let members = reachable(directory).into_iter();
            members.filter(|m| reachable(m).contains(directory)).map(|m| m.join("::")).collect()
        };
        directories.iter().map(cycle_through).filter(|cycle| !cycle.is_empty()).collect()
    }
}

fn join(module: &[String], name: &str) -> ItemPath {
    [module, &[name.to_owned()]].concat()
}

/// Returns whether `tokens` starts with `::`.
fn is_separator(tokens: &[TokenTree]) -> bool {
    use TokenTree::Punct;
    matches!(tokens, [Punct(a), Punct(b), ..] if a.as_char() == ':' && b.as_char() == ':')
}

/// Returns the absolute paths in the path or use tree at the start of `tokens`, which is relative
/// to `base`.
fn expand(mut base: ItemPath, tokens: &[TokenTree]) -> Vec<ItemPath> {
    match tokens.first() {
        Some(TokenTree::Group(group)) if group.delimiter() == Delimiter::Brace => {
            let tokens: Vec<TokenTree> = group.stream().into_iter().collect();
            let trees = tokens.split(|token| token.to_string() == ",").filter(|t| !t.is_empty());
            trees.flat_map(|tree| expand(base.clone(), tree)).collect()
        }
        Some(TokenTree::Ident(name)) => {
            match name.to_string().as_str() {
                "crate" => base.clear(),
                "super" => drop(base.pop()),
                "self" => {}
                name => base.push(name.to_owned()),
            }
            if is_separator(&tokens[1..]) { expand(base, &tokens[3..]) } else { vec![base] }
        }
        _ => vec![base],
    }
}

#[test]
fn invariant_l1_no_import_cycle_spans_directories() {
    let mut found = BTreeMap::new();
    for package in super::packages() {
        if super::TEST_PACKAGES.contains(&package.name.as_str()) || package.name == "neuvector-mock"
        {
            continue;
        }
        let src = package.manifest_path.with_file_name("src");
        let sources = super::sources(src.as_std_path());
        let files = sources.iter().filter_map(|(path, text)| {
            let file = path.strip_prefix(&src).ok()?.to_str()?;
            let is_test = file.ends_with("tests.rs") || file.contains("tests/");
            (!is_test && file != "main.rs").then_some((file, text.as_str()))
        });
        let cycles = Crate::parse(&files.collect::<Vec<_>>()).cycles();
        if !cycles.is_empty() {
            found.insert(package.name.to_string(), cycles);
        }
    }
    assert!(found.is_empty(), "move the shared items to a lower module: {found:#?}");
}

#[test]
fn cycles_are_found_through_reexports_and_relative_paths() {
    let cycles = |view: &str| {
        let files = [
            ("lib.rs", "pub use store::{Store, file::File};"),
            ("store.rs", "pub struct Store; use file::File;"),
            ("store/file.rs", "use super::{Store, super::view::View};"),
            ("view.rs", view),
            ("left.rs", "use crate::right::Right;"),
            ("right.rs", "use crate::left::Left;"),
        ];
        Crate::parse(&files).cycles().into_iter().collect::<Vec<_>>()
    };
    for view in ["use crate::File;", "use super::store::{self};", "fn f(s: &crate::Store) {}"] {
        assert_eq!(cycles(view), [["store", "view"]], "{view}");
    }
    for view in ["// crate::Store", "use other::store::Store;", "mod tests { use crate::Store; }"] {
        assert!(cycles(view).is_empty(), "{view}");
    }
}
