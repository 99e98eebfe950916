//! Checks that the modules of a crate have no dependency cycles, so that each can be read with only those below it.
//!
//! Uses between a module and its own submodules do not count. Top-level modules are also checked as a whole, with all
//! that is inside them. Names that a crate's root re-exports are traced to the module that defines them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The source of each module of a crate, by module path. The root's path is empty.
type Modules = BTreeMap<Vec<String>, String>;
/// The modules that each module uses.
type Uses = BTreeMap<Vec<String>, BTreeSet<Vec<String>>>;

#[test]
fn modules_have_no_dependency_cycles() {
    let sources = crate::sources();
    // The crates in `tests` are test code, like the modules that `modules` leaves out.
    let tests = crate::root().join("tests");
    let roots = sources.iter().filter(|path| is_crate_root(path) && !path.starts_with(&tests));
    let mut found = Vec::new();
    for root in roots {
        let folder = root.parent().unwrap();
        let modules = modules(folder, &sources);
        let uses = uses(&modules);
        let top_level = top_level_uses(&uses);
        let in_cycles: Vec<_> = modules_in_cycles(&uses).chain(modules_in_cycles(&top_level)).collect();
        if !in_cycles.is_empty() {
            found.push(format!("{}: {}", folder.display(), in_cycles.join(", ")));
        }
    }
    assert!(found.is_empty(), "these modules need each other:\n{}", found.join("\n"));
}

#[test]
fn cycles_are_found_through_imports_paths_and_reexports() {
    assert!(!has_cycle("use crate::b::B;", "use std::fmt;", ""));
    assert!(has_cycle("use crate::b::B;", "use crate::a::{A, C};", ""));
    assert!(has_cycle("use crate::{C, b::B};", "fn f() { super::a::f() }", ""));
    assert!(has_cycle("use crate::B;", "use crate::a;", "pub use b::{B, C};"));
}

/// Returns whether a crate with the modules `a` and `b` and these sources has a cycle.
fn has_cycle(a: &str, b: &str, root: &str) -> bool {
    let modules = Modules::from([
        (Vec::new(), root.to_owned()),
        (vec!["a".to_owned()], a.to_owned()),
        (vec!["b".to_owned()], b.to_owned()),
    ]);
    modules_in_cycles(&uses(&modules)).any(|module| module == "a")
}

fn is_crate_root(path: &Path) -> bool {
    let is_program = path.ends_with("src/main.rs") && !path.with_file_name("lib.rs").exists();
    path.ends_with("src/lib.rs") || is_program
}

/// Returns the names of the modules that use themselves, through any number of others.
fn modules_in_cycles(uses: &Uses) -> impl Iterator<Item = String> {
    uses.keys().filter(|module| reachable(uses, module).contains(*module)).map(|module| module.join("::"))
}

/// Reads the modules below a crate's source folder, without those that hold test code.
fn modules(folder: &Path, sources: &[PathBuf]) -> Modules {
    let mut modules = Modules::new();
    for path in sources {
        let Ok(relative) = path.strip_prefix(folder) else {
            continue;
        };
        let module: Vec<String> = relative
            .with_extension("")
            .iter()
            .map(|part| part.to_str().unwrap().to_owned())
            .filter(|part| !["mod", "lib", "main"].contains(&part.as_str()))
            .collect();
        let is_test = module.iter().any(|part| ["tests", "testing", "simulation"].contains(&part.as_str()));
        if !is_test {
            modules.insert(module, code(&fs::read_to_string(path).unwrap()));
        }
    }
    modules
}

/// Returns a source text without its comment lines and its test module.
fn code(text: &str) -> String {
    let before_tests = text.split("\n#[cfg(test)]\nmod ").next().unwrap();
    before_tests.lines().filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n")
}

/// Finds the modules that each module uses, apart from its own ancestors and descendants.
fn uses(modules: &Modules) -> Uses {
    let root_paths = paths(&modules[&Vec::new()]);
    let mut uses = Uses::new();
    for (module, text) in modules {
        let used = paths(text)
            .into_iter()
            .filter_map(|path| resolve(modules, &root_paths, module, &path))
            .filter(|other| !other.starts_with(module) && !module.starts_with(other))
            .collect();
        uses.insert(module.clone(), used);
    }
    uses
}

/// Merges the uses of all modules into uses between the top-level modules that contain them.
fn top_level_uses(uses: &Uses) -> Uses {
    let mut merged = Uses::new();
    for (module, used) in uses.iter().filter(|(module, _)| !module.is_empty()) {
        let own = top_level(module);
        let others = used.iter().map(|other| top_level(other)).filter(|other| *other != own);
        merged.entry(own.clone()).or_default().extend(others);
    }
    merged
}

fn top_level(module: &[String]) -> Vec<String> {
    module.iter().take(1).cloned().collect()
}

/// Returns the module that a path refers to when it is written in the module `from`.
fn resolve(modules: &Modules, root_paths: &[Vec<String>], from: &[String], path: &[String]) -> Option<Vec<String>> {
    let super_count = path.iter().take_while(|part| *part == "super").count();
    let absolute = match path.first()?.as_str() {
        "crate" => path[1..].to_vec(),
        "super" => [&from[..from.len().checked_sub(super_count)?], &path[super_count..]].concat(),
        "self" => [from, &path[1..]].concat(),
        _ => [from, path].concat(),
    };
    let mut prefixes = (1..=absolute.len()).rev().map(|len| absolute[..len].to_vec());
    if let Some(module) = prefixes.find(|module| modules.contains_key(module)) {
        return Some(module);
    }
    if from.is_empty() {
        return None;
    }
    let reexport = root_paths.iter().find(|path| path.len() > 1 && path.last() == absolute.first())?;
    resolve(modules, &[], &[], reexport)
}

/// Returns all paths in a source text: each name of a `use`, and each path that starts with `crate::` or `super::`.
fn paths(text: &str) -> Vec<Vec<String>> {
    let mut found = Vec::new();
    for statement in text.split(';') {
        let start = statement.rfind("\nuse ").or_else(|| statement.rfind("use "));
        if let Some(start) = start {
            let tree: String = statement[start..].trim_start()[4..].replace(" as ", "::").split_whitespace().collect();
            expand("", &tree, &mut found);
        }
    }

    let words = text
        .split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':')
        .filter(|word| word.starts_with("crate::") || word.starts_with("super::"));
    found.extend(words.map(parts));
    found
}

/// Expands a use tree into its paths: `a::{b, c::{d}}` becomes `a::b` and `a::c::d`.
fn expand(prefix: &str, tree: &str, found: &mut Vec<Vec<String>>) {
    let Some((head, rest)) = tree.split_once('{') else {
        found.push(parts(&format!("{prefix}{tree}")));
        return;
    };
    let prefix = format!("{prefix}{head}");
    let mut depth = 0;
    let mut start = 0;
    for (index, c) in rest.char_indices() {
        match c {
            '{' => depth += 1,
            ',' | '}' if depth == 0 => {
                if start < index {
                    expand(&prefix, &rest[start..index], found);
                }
                start = index + 1;
            }
            '}' => depth -= 1,
            _ => {}
        }
    }
}

fn parts(path: &str) -> Vec<String> {
    path.split("::").filter(|part| !part.is_empty()).map(str::to_owned).collect()
}

/// Returns all modules that `from` uses, directly or through others.
fn reachable(uses: &Uses, from: &[String]) -> BTreeSet<Vec<String>> {
    let mut found = BTreeSet::new();
    let mut next = vec![from.to_vec()];
    while let Some(module) = next.pop() {
        for other in uses.get(&module).into_iter().flatten() {
            if found.insert(other.clone()) {
                next.push(other.clone());
            }
        }
    }
    found
}
