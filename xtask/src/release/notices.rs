//! The licences of all that is linked into the program.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::{Platform, read};
use crate::capture::stdout_of;
use crate::{command, project_root};

const SEPARATOR: &str = "\n======================================================================\n";

/// Returns Debian's source package of the C library that is linked in, such as `glibc (= 2.36-9)`.
pub(super) fn libc_source(platform: Platform) -> Result<String, String> {
    let used = query_libc_package(platform, "${Built-Using}")?;
    match used.split(", ").find(|source| source.starts_with("glibc ")) {
        Some(source) => Ok(source.to_owned()),
        None => query_libc_package(platform, "${source:Package} (= ${source:Version})"),
    }
}

fn query_libc_package(platform: Platform, format: &str) -> Result<String, String> {
    stdout_of(command("dpkg-query").args(["-Wf", format, platform.libc()]))
}

/// Renders the licence notices of weft, the C library and all linked crates. Identical texts appear once.
pub(super) fn render(platform: Platform) -> Result<String, String> {
    let mut notices = format!(
        "weft, by the weft developers, is under the Apache License 2.0 (on Debian in /usr/share/common-licenses/Apache-2.0).

The program contains the GNU C Library, under the LGPL 2.1 or later. Its source is Debian's package {}.
To link weft with a changed one, run `cargo xtask dist` in weft's source.
It also contains GCC's runtime library, under the GPL 3 with the GCC Runtime Library Exception, and Rust's standard library,
Copyright (c) The Rust Project Contributors, under the Apache License 2.0.
",
        libc_source(platform)?
    );

    let mut texts: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (file, component) in [
        (project_root().join("LICENSE"), "weft"),
        ("/usr/share/common-licenses/LGPL-2.1".into(), "GNU C Library"),
        (Path::new("/usr/share/doc").join(platform.libc()).join("copyright"), "GNU C Library"),
    ] {
        texts.entry(read(&file)?).or_default().insert(component.to_owned());
    }
    for package in linked_crates(platform)? {
        let name =
            format!("{} {} ({})", field(&package, "name"), field(&package, "version"), field(&package, "license"));
        let files = licence_files(&Path::new(field(&package, "manifest_path")).with_file_name(""));
        let mut found = files.iter().map(|file| read(file)).collect::<Result<Vec<_>, _>>()?;
        if found.is_empty() {
            found.push(format!("It has no text of its licence. Its authors are {}.\n", package["authors"]));
        }
        for text in found {
            texts.entry(text).or_default().insert(name.clone());
        }
    }

    for (text, components) in texts {
        notices.extend([SEPARATOR, &Vec::from_iter(components).join("\n"), SEPARATOR, "\n", &text]);
    }
    Ok(notices)
}

/// Returns cargo's metadata of each third-party crate that is linked into the program.
fn linked_crates(platform: Platform) -> Result<Vec<Value>, String> {
    let target = platform.target();
    let tree = cargo(&format!("tree --package weft --edges normal,no-proc-macro --prefix none --target {target}"))?;
    let linked: BTreeSet<&str> = tree.lines().map(|line| line.trim_end_matches(" (*)")).collect();

    let json = cargo(&format!("metadata --format-version 1 --filter-platform {target}"))?;
    let metadata: Value = serde_json::from_str(&json).map_err(|e| format!("cargo metadata: {e}"))?;
    let mut crates = Vec::new();
    for package in metadata["packages"].as_array().into_iter().flatten() {
        let tree_line = format!("{} v{}", field(package, "name"), field(package, "version"));
        if linked.contains(tree_line.as_str()) {
            crates.push(package.clone());
        }
    }
    Ok(crates)
}

fn cargo(args: &str) -> Result<String, String> {
    stdout_of(command("cargo").args(args.split(' ')).arg("--locked"))
}

/// Returns a text field of a package's metadata, or an empty string if it has none.
fn field<'a>(package: &'a Value, key: &str) -> &'a str {
    package[key].as_str().unwrap_or_default()
}

/// Finds the licence files below a folder, at any depth, since crates also bring those of the C code in them.
fn licence_files(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        let name = entry.file_name().to_string_lossy().to_uppercase();
        if path.is_dir() {
            found.extend(licence_files(&path));
        } else if ["LICEN", "COPYING", "COPYRIGHT", "NOTICE"].iter().any(|word| name.starts_with(word)) {
            found.push(path);
        }
    }
    found
}
