//! `cargo xtask fuzz`: each target of `tests/fuzz/targets` under libFuzzer for a while, on stable Rust.
//!
//! What `cargo fuzz` would do with a nightly toolchain, without the sanitizers: there is next to no unsafe code that
//! they could find anything in. What gets far into a target stays in `tests/fuzz/corpus`, what fails in `tests/fuzz/artifacts`.

use std::fs;
use std::process::Command;

use crate::debian::finish;
use crate::release::Platform;
use crate::step::{Step, cargo};
use crate::{failed_at, project};

/// Runs every target for this many seconds.
pub(crate) fn fuzz(seconds: &str) -> Result<(), String> {
    let folder = project().join("tests/fuzz");
    // For a platform that is named, build scripts are built without these.
    let host = Platform::host()?.target();
    let args = format!("build --release --locked --target {host} --manifest-path tests/fuzz/Cargo.toml");
    let build = cargo("build of the fuzzer", &args);
    build.env("RUSTFLAGS", COUNTED.join(" ")).run()?;
    let program = folder.join("target").join(host).join("release/weft-fuzz");
    // Without the name of a target it says what there is.
    let targets = finish(Command::new(&program).env(COUNTS.0, COUNTS.1))?;
    for target in targets.split_whitespace() {
        let part = |what: &str| -> Result<String, String> {
            let part = folder.join(what).join(target);
            fs::create_dir_all(&part).map_err(failed_at(&part))?;
            Ok(part.display().to_string())
        };
        let args = [
            part("corpus")?,
            format!("-artifact_prefix={}/", part("artifacts")?),
            format!("-max_total_time={seconds}"),
            // As long as what the longest datagrams and queries carry.
            "-max_len=65535".to_owned(),
            "-verbosity=0".to_owned(),
        ];
        let step = Step::new("fuzz", &program).env(COUNTS.0, COUNTS.1);
        step.env("FUZZ_TARGET", target).args(args).run()?;
    }
    Ok(())
}

/// The counters are read while it runs, and not needed after that.
const COUNTS: (&str, &str) = ("LLVM_PROFILE_FILE", "/dev/null");

/// The first tells how often each block was entered; by the others libFuzzer sees where an input leads.
const COUNTED: &[&str] = &[
    "-Cinstrument-coverage",
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=4",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
    "-Cllvm-args=-sanitizer-coverage-trace-compares",
];
