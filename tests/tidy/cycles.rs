//! Finds dependency cycles between the modules of a crate.
//!
//! To understand one module of a cycle, a reader has to read every module in the cycle. The usual
//! fix is to move the shared part into its own module. A module and its own children may use each
//! other.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use syn::visit::{self, Visit};
use syn::{Attribute, ItemUse, UseTree, Visibility};

/// The path of a module or item, relative to the crate root.
type ModulePath = Vec<String>;

/// The paths that a module's source mentions.
#[derive(Default)]
struct References {
    paths: Vec<ModulePath>,
    reexports: Vec<ModulePath>,
}

/// Returns a cycle among these sources, if any. Each source comes with its path under `src`.
pub fn find_cycle(sources: &[(&Path, String)]) -> Option<Vec<String>> {
    let modules: BTreeMap<ModulePath, References> = sources
        .iter()
        .map(|(path, text)| (module(path), parse_references(text)))
        .collect();
    let reexports: BTreeMap<ModulePath, ModulePath> = modules
        .iter()
        .flat_map(|(module, references)| {
            references.reexports.iter().map(move |path| (module, path))
        })
        .filter_map(|(module, path)| {
            let target = resolve_path(path, module, &modules)?;
            let name = target.last()?.clone();
            Some(([&module[..], &[name]].concat(), target))
        })
        .collect();
    let mut dependencies: BTreeMap<&[String], BTreeSet<ModulePath>> = BTreeMap::new();
    for (module, references) in &modules {
        for path in &references.paths {
            let Some(target) = resolve_path(path, module, &modules) else {
                continue;
            };
            let target = resolve_reexports(target, &modules, &reexports);
            let common_prefix = module.iter().zip(&target).take_while(|(a, b)| a == b);
            let end = common_prefix.count() + 1;
            if end <= module.len() && end <= target.len() {
                let dependency = target[..end].to_vec();
                dependencies
                    .entry(&module[..end])
                    .or_default()
                    .insert(dependency);
            }
        }
    }
    dependencies
        .keys()
        .find_map(|module| shortest_cycle(module, &dependencies))
        .map(|cycle| cycle.iter().map(|module| module.join("::")).collect())
}

/// Returns the module that a file defines.
fn module(path: &Path) -> ModulePath {
    let mut names: ModulePath = path
        .with_extension("")
        .iter()
        .map(|part| part.to_string_lossy().into_owned())
        .collect();
    names.pop_if(|last| matches!(last.as_str(), "mod" | "lib" | "main"));
    names
}

fn parse_references(text: &str) -> References {
    let mut references = References::default();
    references.visit_file(&syn::parse_file(text).expect("sources that compile"));
    references
}

fn is_cfg_test(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| {
        attribute.path().is_ident("cfg")
            && attribute
                .parse_args::<syn::Path>()
                .is_ok_and(|path| path.is_ident("test"))
    })
}

impl<'a> Visit<'a> for References {
    fn visit_item_mod(&mut self, module: &'a syn::ItemMod) {
        if !is_cfg_test(&module.attrs) {
            visit::visit_item_mod(self, module);
        }
    }

    fn visit_item_use(&mut self, item: &'a ItemUse) {
        let mut paths = Vec::new();
        flatten_use_tree(&item.tree, Vec::new(), &mut paths);
        if !matches!(item.vis, Visibility::Inherited) {
            self.reexports.extend(paths.iter().cloned());
        }
        self.paths.extend(paths);
    }

    fn visit_path(&mut self, path: &'a syn::Path) {
        let names = path.segments.iter().map(|part| part.ident.to_string());
        self.paths.push(names.collect());
        visit::visit_path(self, path);
    }
}

fn flatten_use_tree(tree: &UseTree, mut prefix: ModulePath, paths: &mut Vec<ModulePath>) {
    match tree {
        UseTree::Path(part) => {
            prefix.push(part.ident.to_string());
            flatten_use_tree(&part.tree, prefix, paths);
        }
        UseTree::Group(group) => {
            for tree in &group.items {
                flatten_use_tree(tree, prefix.clone(), paths);
            }
        }
        UseTree::Name(name) => {
            prefix.extend((name.ident != "self").then(|| name.ident.to_string()));
            paths.push(prefix);
        }
        UseTree::Rename(name) => {
            prefix.extend((name.ident != "self").then(|| name.ident.to_string()));
            paths.push(prefix);
        }
        _ => paths.push(prefix),
    }
}

/// Resolves a path used in `module` to one from the crate root. Returns `None` for local names and
/// other crates.
fn resolve_path(
    path: &[String],
    module: &[String],
    modules: &BTreeMap<ModulePath, References>,
) -> Option<ModulePath> {
    let (first, rest) = path.split_first()?;
    match first.as_str() {
        "crate" => Some(rest.to_vec()),
        "self" => Some([module, rest].concat()),
        "super" => {
            let parent = &module[..module.len().checked_sub(1)?];
            if rest.first().is_some_and(|next| next == "super") {
                resolve_path(rest, parent, modules)
            } else {
                Some([parent, rest].concat())
            }
        }
        _ => {
            let child = [module, std::slice::from_ref(first)].concat();
            modules
                .contains_key(&child)
                .then(|| [module, path].concat())
        }
    }
}

/// Follows re-exports to the module that defines an item.
fn resolve_reexports(
    mut path: ModulePath,
    modules: &BTreeMap<ModulePath, References>,
    reexports: &BTreeMap<ModulePath, ModulePath>,
) -> ModulePath {
    // A re-export may itself refer to a re-export.
    for _ in 0..modules.len() {
        let next = (1..=path.len())
            .rev()
            .filter(|end| !modules.contains_key(&path[..*end]))
            .find_map(|end| Some((end, reexports.get(&path[..end])?)));
        let Some((end, target)) = next else { break };
        path = [target, &path[end..]].concat();
    }
    while !path.is_empty() && !modules.contains_key(&path) {
        path.pop();
    }
    path
}

/// Returns the shortest path from a module back to itself.
fn shortest_cycle(
    module: &[String],
    dependencies: &BTreeMap<&[String], BTreeSet<ModulePath>>,
) -> Option<Vec<ModulePath>> {
    let mut routes = std::collections::VecDeque::from([vec![module.to_vec()]]);
    let mut visited = BTreeSet::new();
    while let Some(route) = routes.pop_front() {
        let last = route.last().expect("a route is never empty");
        for next in dependencies.get(&last[..]).into_iter().flatten() {
            if next == module {
                return Some([route, vec![next.clone()]].concat());
            }
            if visited.insert(next) {
                routes.push_back([route.clone(), vec![next.clone()]].concat());
            }
        }
    }
    None
}

#[test]
fn cycles_are_found_through_reexports() {
    let sources = |c_source: &str| {
        [
            ("lib.rs", "mod a; mod b; mod c; pub use c::C;"),
            (
                "a.rs",
                "use crate::b::{self, B}; #[cfg(test)] mod tests { use crate::a; }",
            ),
            ("b/mod.rs", "mod deep;"),
            ("b/deep.rs", "use crate::C;"),
            ("c.rs", c_source),
        ]
        .map(|(path, text)| (path, text.to_owned()))
    };
    let find = |c_source: &str| {
        let sources = sources(c_source);
        let sources: Vec<_> = sources
            .iter()
            .map(|(path, text)| (Path::new(*path), text.clone()))
            .collect();
        find_cycle(&sources)
    };
    assert_eq!(find("use std::a; fn f() { b::g() }"), None);
    let expected = ["a", "b", "c", "a"].map(str::to_owned).to_vec();
    assert_eq!(find("fn f() { super::a::g() }"), Some(expected));
}
