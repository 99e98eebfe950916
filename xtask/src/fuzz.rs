//! `cargo xtask fuzz`: each target of `tests/fuzz/targets` under libFuzzer for a while, on stable Rust.
//!
//! This does what `cargo fuzz` does with a nightly toolchain, but without the sanitizers, since there is almost no
//! unsafe code for them to check. Inputs that reach new code are kept in `tests/fuzz/corpus`, and failing inputs in
//! `tests/fuzz/artifacts`.

use std::fs;
use std::process::Command;

use crate::capture::stdout_of;
use crate::release::Platform;
use crate::step::{Step, cargo};
use crate::{failed_at, project_root};

/// Runs every target for this many seconds.
pub(crate) fn fuzz(seconds: u32) -> Result<(), String> {
    let folder = project_root().join("tests/fuzz");
    // With an explicit `--target`, build scripts are compiled without the coverage flags.
    let host = Platform::host()?.target();
    let args = format!("build --release --locked --target {host} --manifest-path tests/fuzz/Cargo.toml");
    let build = cargo("build of the fuzzer", &args);
    build.env("RUSTFLAGS", COVERAGE_FLAGS.join(" ")).run()?;
    let program = folder.join("target").join(host).join("release/weft-fuzz");

    // Without `FUZZ_TARGET`, the fuzzer lists its targets.
    let targets = stdout_of(Command::new(&program).env(PROFILE_FILE, "/dev/null"))?;
    for target in targets.split_whitespace() {
        let corpus = folder.join("corpus").join(target);
        let artifacts = folder.join("artifacts").join(target);
        fs::create_dir_all(&corpus).map_err(failed_at(&corpus))?;
        fs::create_dir_all(&artifacts).map_err(failed_at(&artifacts))?;
        let args = [
            corpus.display().to_string(),
            format!("-artifact_prefix={}/", artifacts.display()),
            format!("-max_total_time={seconds}"),
            // The size of the longest datagrams and queries.
            "-max_len=65535".to_owned(),
            "-verbosity=0".to_owned(),
        ];
        let step = Step::new("fuzz", &program).env(PROFILE_FILE, "/dev/null");
        step.env("FUZZ_TARGET", target).args(args).run()?;
    }
    Ok(())
}

/// The variable that names the file for the coverage counters. The fuzzer reads them while it runs and needs no file.
const PROFILE_FILE: &str = "LLVM_PROFILE_FILE";

/// The compiler flags for coverage. The first counts how often each block is entered; the others guide libFuzzer.
const COVERAGE_FLAGS: &[&str] = &[
    "-Cinstrument-coverage",
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=4",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
    "-Cllvm-args=-sanitizer-coverage-trace-compares",
];
