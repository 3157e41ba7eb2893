//! Finds modules of a crate that use each other in a circle.
//!
//! To understand one module of a circle, a reader has to read all of them. The usual way out: what two files share
//! gets a file of its own. A module may use its own children, and they may use it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use syn::visit::{self, Visit};
use syn::{Attribute, ItemUse, UseTree, Visibility};

/// The path of a module from the root of its crate, or of something inside it.
type Names = Vec<String>;

/// Names in the source of a module.
#[derive(Default)]
struct Named {
    paths: Vec<Names>,
    /// Names that other modules can import from here: `pub use`.
    shown: Vec<Names>,
}

/// A circle in a crate with these sources, each with its path below `src`. `None`: there is none.
pub fn circle(sources: &[(&Path, String)]) -> Option<Vec<String>> {
    let modules: BTreeMap<Names, Named> =
        sources.iter().map(|(path, text)| (module(path), read(text))).collect();
    let shown: BTreeMap<Names, Names> = modules
        .iter()
        .flat_map(|(module, named)| named.shown.iter().map(move |path| (module, path)))
        .filter_map(|(module, path)| {
            let target = from_root(path, module, &modules)?;
            let name = target.last()?.clone();
            Some(([&module[..], &[name]].concat(), target))
        })
        .collect();
    let mut uses: BTreeMap<&[String], BTreeSet<Names>> = BTreeMap::new();
    for (module, named) in &modules {
        for path in &named.paths {
            let Some(target) = from_root(path, module, &modules) else {
                continue;
            };
            let target = follow(target, &modules, &shown);
            let common = module.iter().zip(&target).take_while(|(a, b)| a == b);
            let end = common.count() + 1;
            if end <= module.len() && end <= target.len() {
                let used = target[..end].to_vec();
                uses.entry(&module[..end]).or_default().insert(used);
            }
        }
    }
    uses.keys()
        .find_map(|module| way_back(module, &uses))
        .map(|circle| circle.iter().map(|module| module.join("::")).collect())
}

/// The module that is in a file.
fn module(path: &Path) -> Names {
    let mut names: Names =
        path.with_extension("").iter().map(|part| part.to_string_lossy().into_owned()).collect();
    names.pop_if(|last| matches!(last.as_str(), "mod" | "lib" | "main"));
    names
}

fn read(text: &str) -> Named {
    let mut named = Named::default();
    named.visit_file(&syn::parse_file(text).expect("sources that compile"));
    named
}

fn is_for_tests(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| {
        attribute.path().is_ident("cfg")
            && attribute.parse_args::<syn::Path>().is_ok_and(|path| path.is_ident("test"))
    })
}

impl<'a> Visit<'a> for Named {
    fn visit_item_mod(&mut self, module: &'a syn::ItemMod) {
        if !is_for_tests(&module.attrs) {
            visit::visit_item_mod(self, module);
        }
    }

    fn visit_item_use(&mut self, item: &'a ItemUse) {
        let mut paths = Vec::new();
        add_leaves(&item.tree, Vec::new(), &mut paths);
        if !matches!(item.vis, Visibility::Inherited) {
            self.shown.extend(paths.iter().cloned());
        }
        self.paths.extend(paths);
    }

    fn visit_path(&mut self, path: &'a syn::Path) {
        let names = path.segments.iter().map(|part| part.ident.to_string());
        self.paths.push(names.collect());
        visit::visit_path(self, path);
    }
}

fn add_leaves(tree: &UseTree, mut before: Names, paths: &mut Vec<Names>) {
    match tree {
        UseTree::Path(part) => {
            before.push(part.ident.to_string());
            add_leaves(&part.tree, before, paths);
        }
        UseTree::Group(group) => {
            for tree in &group.items {
                add_leaves(tree, before.clone(), paths);
            }
        }
        UseTree::Name(name) => {
            before.extend((name.ident != "self").then(|| name.ident.to_string()));
            paths.push(before);
        }
        UseTree::Rename(name) => {
            before.extend((name.ident != "self").then(|| name.ident.to_string()));
            paths.push(before);
        }
        _ => paths.push(before),
    }
}

/// The whole path of what `module` calls so. `None`: it is of another crate, or local.
fn from_root(
    path: &[String],
    module: &[String],
    modules: &BTreeMap<Names, Named>,
) -> Option<Names> {
    let (first, rest) = path.split_first()?;
    match first.as_str() {
        "crate" => Some(rest.to_vec()),
        "self" => Some([module, rest].concat()),
        "super" => {
            let above = &module[..module.len().checked_sub(1)?];
            match rest.first().is_some_and(|next| next == "super") {
                true => from_root(rest, above, modules),
                false => Some([above, rest].concat()),
            }
        }
        _ => {
            let child = [module, std::slice::from_ref(first)].concat();
            modules.contains_key(&child).then(|| [module, path].concat())
        }
    }
}

/// Where something is defined that may be shown in other places, too.
fn follow(
    mut path: Names,
    modules: &BTreeMap<Names, Named>,
    shown: &BTreeMap<Names, Names>,
) -> Names {
    // A module may show what another one shows.
    for _ in 0..modules.len() {
        let next = (1..=path.len())
            .rev()
            .filter(|end| !modules.contains_key(&path[..*end]))
            .find_map(|end| Some((end, shown.get(&path[..end])?)));
        let Some((end, target)) = next else { break };
        path = [target, &path[end..]].concat();
    }
    while !path.is_empty() && !modules.contains_key(&path) {
        path.pop();
    }
    path
}

/// The shortest way from a module back to itself.
fn way_back(module: &[String], uses: &BTreeMap<&[String], BTreeSet<Names>>) -> Option<Vec<Names>> {
    let mut ways = std::collections::VecDeque::from([vec![module.to_vec()]]);
    let mut seen = BTreeSet::new();
    while let Some(way) = ways.pop_front() {
        let last = way.last().expect("a way has a begin");
        for next in uses.get(&last[..]).into_iter().flatten() {
            if next == module {
                return Some([way, vec![next.clone()]].concat());
            }
            if seen.insert(next) {
                ways.push_back([way.clone(), vec![next.clone()]].concat());
            }
        }
    }
    None
}

#[test]
fn circles_are_found_behind_other_names() {
    let sources = |last: &str| {
        [
            ("lib.rs", "mod a; mod b; mod c; pub use c::C;"),
            ("a.rs", "use crate::b::{self, B}; #[cfg(test)] mod tests { use crate::a; }"),
            ("b/mod.rs", "mod deep;"),
            ("b/deep.rs", "use crate::C;"),
            ("c.rs", last),
        ]
        .map(|(path, text)| (path, text.to_owned()))
    };
    let find = |last: &str| {
        let sources = sources(last);
        let sources: Vec<_> =
            sources.iter().map(|(path, text)| (Path::new(*path), text.clone())).collect();
        circle(&sources)
    };
    assert_eq!(find("use std::a; fn f() { b::g() }"), None);
    let expected = ["a", "b", "c", "a"].map(str::to_owned).to_vec();
    assert_eq!(find("fn f() { super::a::g() }"), Some(expected));
}
