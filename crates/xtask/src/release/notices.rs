//! The licences of all that is linked into the program.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::{Platform, read};
use crate::debian::finish;
use crate::{command, project};

const RULE: &str = "\n======================================================================\n";

/// Debian's source package of the C library that is linked in, as `glibc (= 2.36-9)`.
pub(super) fn libc_source(platform: Platform) -> Result<String, String> {
    let query = |format| finish(command("dpkg-query").args(["-Wf", format, platform.libc()]));
    let used = query("${Built-Using}")?;
    match used.split(", ").find(|source| source.starts_with("glibc ")) {
        Some(source) => Ok(source.to_owned()),
        None => query("${source:Package} (= ${source:Version})"),
    }
}

/// The notices: weft's own, the C library's, and each text of a crate once.
pub(super) fn of(platform: Platform) -> Result<String, String> {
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
    for (text, whose) in [
        (project().join("LICENSE"), "weft"),
        ("/usr/share/common-licenses/LGPL-2.1".into(), "GNU C Library"),
        (Path::new("/usr/share/doc").join(platform.libc()).join("copyright"), "GNU C Library"),
    ] {
        texts.entry(read(&text)?).or_default().insert(whose.to_owned());
    }
    for package in crates(platform)? {
        let field = |key: &str| package[key].as_str().unwrap_or_default();
        let name = format!("{} {} ({})", field("name"), field("version"), field("license"));
        let files = licences(&Path::new(field("manifest_path")).with_file_name(""));
        let mut found = files.iter().map(|file| read(file)).collect::<Result<Vec<_>, _>>()?;
        if found.is_empty() {
            found.push(format!("It has no text of its licence. Its authors are {}.\n", package["authors"]));
        }
        for text in found {
            texts.entry(text).or_default().insert(name.clone());
        }
    }
    for (text, whose) in texts {
        notices.extend([RULE, &Vec::from_iter(whose).join("\n"), RULE, "\n", &text]);
    }
    Ok(notices)
}

/// What cargo knows of each foreign crate in the program.
fn crates(platform: Platform) -> Result<Vec<Value>, String> {
    let cargo = |args: String| finish(command("cargo").args(args.split(' ')).arg("--locked"));
    let target = platform.target();
    let tree = cargo(format!("tree --package weft --edges normal,no-proc-macro --prefix none --target {target}"))?;
    let linked: BTreeSet<&str> = tree.lines().map(|line| line.trim_end_matches(" (*)")).collect();
    let metadata = cargo(format!("metadata --format-version 1 --filter-platform {target}"))?;
    let metadata: Value = serde_json::from_str(&metadata).map_err(|e| format!("cargo metadata: {e}"))?;
    let packages = metadata["packages"].as_array().into_iter().flatten();
    let is_linked = |package: &&Value| {
        let [name, version] = ["name", "version"].map(|key| package[key].as_str().unwrap_or_default());
        linked.contains(format!("{name} v{version}").as_str())
    };
    Ok(packages.filter(is_linked).cloned().collect())
}

/// The files with licences below a folder: crates also bring those of the C code in them.
fn licences(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let (path, name) = (entry.path(), entry.file_name().to_string_lossy().to_uppercase());
        if path.is_dir() {
            found.extend(licences(&path));
        } else if ["LICEN", "COPYING", "COPYRIGHT", "NOTICE"].iter().any(|word| name.starts_with(word)) {
            found.push(path);
        }
    }
    found
}
