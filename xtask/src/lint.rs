//! `cargo xtask lint`: the checks that run none of the project's code.

use std::fs;
use std::path::Path;

use crate::packages::cargo_subcommand;
use crate::step::{Step, cargo};
use crate::{chart, conda, install_packages, project_root, write_file};

/// Runs the linters, and stops at the first that fails. Those that need builds of their own run only with `all`.
pub(crate) fn run(all: bool) -> Result<(), String> {
    // The fuzzer is a separate workspace.
    let fuzzer = "--manifest-path tests/fuzz/Cargo.toml";
    cargo("format", "fmt --all --check").run()?;
    cargo("format of the fuzzer", &format!("fmt {fuzzer} --check")).run()?;
    // `--all-targets` leaves out the tests that a plain `cargo test` does not run.
    clippy("clippy", "--workspace --lib --bins --tests --test * --bench * --examples")?;
    lint_scripts()?;
    verify_unit()?;
    chart::lint()?;
    if !all {
        return Ok(());
    }

    clippy("clippy of the fuzzer", &format!("{fuzzer} --no-default-features"))?;
    let docs = cargo("documentation", "doc --workspace --no-deps --locked");
    docs.env("RUSTDOCFLAGS", "-D warnings").run()?;
    cargo_subcommand("cargo-deny")?;
    cargo("licences, bans, sources", "deny --log-level error check licenses bans sources").run()
}

/// Runs clippy on the selected targets, with warnings as errors.
fn clippy(name: &str, selection: &str) -> Result<(), String> {
    cargo(name, &format!("clippy {selection} --locked -- -D warnings")).run()
}

/// The folders with Python scripts.
const PYTHON_FOLDERS: [&str; 3] = ["tests/bench", "tests/docker", "tests/edge"];

/// Lints the shell scripts, the workflows and the Python scripts.
fn lint_scripts() -> Result<(), String> {
    install_packages(&[("shellcheck", "shellcheck"), ("pyflakes3", "pyflakes3"), ("/usr/bin/mypy", "mypy")])?;
    let shell = "shellcheck --severity=warning .ci/run dist/install.sh dist/debian/p* tests/*/*.sh tests/docker/*/*.sh \
        tests/chaos/*/*.sh tests/machines/src/*.sh";
    Step::new("shell scripts", "sh").args(["-c", shell]).run()?;
    let actionlint = conda::programs("actionlint", &["actionlint"])?.join("actionlint");
    Step::new("workflows", actionlint).run()?;
    Step::new("Python scripts", "pyflakes3").args(PYTHON_FOLDERS).run()?;
    Step::new("their types", "/usr/bin/mypy").args(["--strict", "--cache-dir=target/mypy"]).args(PYTHON_FOLDERS).run()
}

/// Verifies the systemd unit, without needing a running systemd. weft need not be installed either: the verified copy
/// names `/bin/true` instead.
fn verify_unit() -> Result<(), String> {
    install_packages(&[("systemd-analyze", "systemd")])?;
    let unit =
        fs::read_to_string(project_root().join("dist/weft.service")).map_err(|e| format!("dist/weft.service: {e}"))?;
    let copy = project_root().join("target/unit/weft.service");
    write_file(&copy, unit.replace("=/usr/local/bin/weft ", "=/bin/true "))?;
    let analyze = Step::new("the unit for systemd", "systemd-analyze");
    analyze.args([Path::new("verify"), &copy]).run()
}
