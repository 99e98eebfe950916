//! The commit that the program is built from.
//!
//! This is a macro because cargo reacts to a build script's new output by compiling the whole package again, with its
//! library and all tests. A macro's files concern only the target that calls it, which is the program's `main.rs`.
#![forbid(unsafe_code)]

use std::path::{Path, PathBuf};
use std::process::Command;

use proc_macro::TokenStream;

/// Expands to the abbreviated commit as an `Option<&str>`, which is `None` without git or outside a clone.
#[proc_macro]
#[expect(clippy::expect_used, reason = "a macro reports an error of the build by a panic")]
pub fn commit(_: TokenStream) -> TokenStream {
    let root = std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo builds the caller");
    let root = Path::new(&root);
    // Sources that were unpacked within another repository must not name that one's commit.
    if !root.join(".git").exists() {
        return "None".parse().expect("an expression");
    }
    let commit = git(root, &["rev-parse", "--short=8", "HEAD"]);
    // Cargo compiles the caller again when an included file changes or disappears.
    let includes: String =
        head_files(root).iter().map(|file| format!("const _: &[u8] = include_bytes!({file:?});")).collect();
    format!("{{ {includes} {commit:?} }}").parse().expect("an expression")
}

/// Returns git's files of which at least one changes when `HEAD` moves to another commit.
fn head_files(root: &Path) -> Vec<PathBuf> {
    let branch = git(root, &["symbolic-ref", "--quiet", "HEAD"]);
    ["HEAD", "logs/HEAD", "reftable/tables.list"]
        .into_iter()
        .chain(branch.as_deref())
        .filter_map(|name| git(root, &["rev-parse", "--git-path", name]))
        .map(|path| root.join(path))
        .filter(|path| path.is_file())
        .collect()
}

/// Runs git, and returns its trimmed standard output if it succeeds.
fn git(root: &Path, arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").current_dir(root).args(arguments).output().ok()?;
    if !output.status.success() {
        return None;
    }
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
