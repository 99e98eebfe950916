//! No two modules of a crate need each other: each can be read with those below it alone.
//!
//! A parent and what is inside of it are one room, and count as such. Names that a crate's root passes on are
//! followed to where they come from.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The modules of a crate with their sources, by path; the root's is empty.
type Modules = BTreeMap<Vec<String>, String>;
/// Which modules each one uses.
type Uses = BTreeMap<Vec<String>, BTreeSet<Vec<String>>>;

#[test]
fn no_modules_need_each_other() {
    let crates = crate::sources();
    let is_root = |path: &&PathBuf| {
        let program = path.ends_with("src/main.rs") && !path.with_file_name("lib.rs").exists();
        path.ends_with("src/lib.rs") || program
    };
    // The crates in `tests` are test code, like the modules that `modules` leaves out.
    let tests = crate::root().join("tests");
    let roots = crates.iter().filter(|path| is_root(path) && !path.starts_with(&tests));
    let mut found = Vec::new();
    for root in roots {
        let folder = root.parent().unwrap();
        let modules = modules(folder, &crates);
        let uses = uses(&modules);
        let circles = uses.keys().filter(|module| reachable(&uses, module).contains(*module));
        let rooms = rooms(&uses);
        let of_rooms = rooms.keys().filter(|room| reachable(&rooms, room).contains(*room));
        let named: Vec<_> = circles.chain(of_rooms).map(|m| m.join("::")).collect();
        if !named.is_empty() {
            found.push(format!("{}: {}", folder.display(), named.join(", ")));
        }
    }
    assert!(found.is_empty(), "these modules need each other:\n{}", found.join("\n"));
}

#[test]
fn a_circle_is_found_by_whichever_way_it_leads() {
    let circle = |a: &str, b: &str, root: &str| {
        let of = |text: &str| text.to_owned();
        let modules = Modules::from([(Vec::new(), of(root)), (vec![of("a")], of(a)), (vec![of("b")], of(b))]);
        let uses = uses(&modules);
        reachable(&uses, &[of("a")]).contains(&vec![of("a")])
    };
    assert!(!circle("use crate::b::B;", "use std::fmt;", ""));
    assert!(circle("use crate::b::B;", "use crate::a::{A, C};", ""));
    assert!(circle("use crate::{C, b::B};", "fn f() { super::a::f() }", ""));
    assert!(circle("use crate::B;", "use crate::a;", "pub use b::{B, C};"));
}

fn modules(folder: &Path, sources: &[PathBuf]) -> Modules {
    let inside = sources.iter().filter_map(|path| {
        let module = path.strip_prefix(folder).ok()?.with_extension("");
        let parts = module.iter().map(|part| part.to_str().unwrap().to_owned());
        let mut parts: Vec<_> = parts.collect();
        parts.retain(|part| !["mod", "lib", "main"].contains(&part.as_str()));
        let is_test = |part: &String| ["tests", "testing", "simulation"].contains(&part.as_str());
        (!parts.iter().any(is_test)).then(|| (parts, code(&fs::read_to_string(path).unwrap())))
    });
    inside.collect()
}

/// A source without comments and without its tests.
fn code(text: &str) -> String {
    let text = text.split("\n#[cfg(test)]\nmod ").next().unwrap();
    let lines = text.lines();
    let lines = lines.filter(|line| !line.trim_start().starts_with("//"));
    lines.collect::<Vec<_>>().join("\n")
}

fn uses(modules: &Modules) -> Uses {
    let of_root: Vec<_> = paths(&modules[&Vec::new()]);
    let of_module = |(module, text): (&Vec<String>, &String)| {
        let named = paths(text).into_iter();
        let named = named.filter_map(|path| resolve(modules, &of_root, module, &path));
        let apart = |other: &Vec<String>| !other.starts_with(module) && !module.starts_with(other);
        (module.clone(), named.filter(apart).collect())
    };
    modules.iter().map(of_module).collect()
}

/// The same for whole folders, each of which the crate's root names.
fn rooms(uses: &Uses) -> Uses {
    let mut rooms = Uses::new();
    let room = |module: &Vec<String>| module[..module.len().min(1)].to_vec();
    for (module, used) in uses.iter().filter(|(module, _)| !module.is_empty()) {
        let others = used.iter().map(room).filter(|other| *other != room(module));
        rooms.entry(room(module)).or_default().extend(others);
    }
    rooms
}

/// The module that a path leads to from another one.
fn resolve(modules: &Modules, of_root: &[Vec<String>], from: &[String], path: &[String]) -> Option<Vec<String>> {
    let ups = path.iter().take_while(|part| *part == "super").count();
    let whole = match path.first()?.as_str() {
        "crate" => path[1..].to_vec(),
        "super" => [&from[..from.len().checked_sub(ups)?], &path[ups..]].concat(),
        "self" => [from, &path[1..]].concat(),
        _ => [from, path].concat(),
    };
    let longest = (1..=whole.len()).rev();
    let mut known = longest.map(|len| whole[..len].to_vec());
    if let Some(module) = known.find(|module| modules.contains_key(module)) {
        return Some(module);
    }
    let passed_on = of_root.iter().find(|path| path.len() > 1 && path.last() == whole.first())?;
    (!from.is_empty()).then(|| resolve(modules, &[], &[], passed_on))?
}

/// All paths that a source names: each name of a `use`, and what is called by its path from the root or from above.
fn paths(text: &str) -> Vec<Vec<String>> {
    let mut found = Vec::new();
    for statement in text.split(';') {
        let begin = statement.rfind("\nuse ").or_else(|| statement.rfind("use "));
        if let Some(begin) = begin {
            let tree: String = statement[begin..].trim_start()[4..].replace(" as ", "::").split_whitespace().collect();
            expand("", &tree, &mut found);
        }
    }
    let is_path = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
    let words = text.split(|c| !is_path(c));
    let words = words.filter(|word| word.starts_with("crate::") || word.starts_with("super::"));
    found.extend(words.map(parts));
    found
}

/// `a::{b, c::{d}}` is `a::b` and `a::c::d`.
fn expand(before: &str, tree: &str, found: &mut Vec<Vec<String>>) {
    let Some((head, rest)) = tree.split_once('{') else {
        return found.push(parts(&format!("{before}{tree}")));
    };
    let before = format!("{before}{head}");
    let (mut depth, mut begin) = (0, 0);
    for (at, c) in rest.char_indices() {
        match c {
            '{' => depth += 1,
            ',' | '}' if depth == 0 => {
                if begin < at {
                    expand(&before, &rest[begin..at], found);
                }
                begin = at + 1;
            }
            '}' => depth -= 1,
            _ => {}
        }
    }
}

fn parts(path: &str) -> Vec<String> {
    let parts = path.split("::").filter(|part| !part.is_empty());
    parts.map(str::to_owned).collect()
}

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
