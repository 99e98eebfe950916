//! The paths of the programs that tests run.

use std::env;
use std::path::PathBuf;
use std::sync::LazyLock;

use crate::{run, words};

/// Returns the path of the weft that cargo built with this test.
pub fn built() -> &'static str {
    // Cargo passes the path only to the tests of weft's own package. It puts all tests below the program's folder.
    static PATH: LazyLock<String> = LazyLock::new(|| {
        let test = env::current_exe().unwrap();
        let program = test.ancestors().map(|folder| folder.join("weft")).find(|path| path.is_file());
        program.expect("weft is not built: run `cargo build`").to_str().unwrap().to_owned()
    });
    &PATH
}

/// Returns the weft that test hosts run: the built one, unless `WEFT_TEST_ROUTER` names another. This shows whether a
/// test fails with a release that had the fault.
pub fn on_hosts() -> String {
    env::var("WEFT_TEST_ROUTER").unwrap_or_else(|_| built().to_owned())
}

/// Returns the program of the last release, which `WEFT_RELEASED` names.
#[track_caller]
pub fn last_release() -> String {
    tool("WEFT_RELEASED").to_str().unwrap().to_owned()
}

/// Returns whether a program calls itself this version.
#[track_caller]
pub fn has_version(program: &str, version: &str) -> bool {
    run(&mut words(&[program, "--version"])).success().contains(version)
}

/// Returns the folder or program that `cargo xtask` has prepared and names in this variable.
#[track_caller]
pub fn tool(variable: &str) -> PathBuf {
    match env::var_os(variable) {
        Some(path) => path.into(),
        None => panic!("{variable} is not set: run this by `cargo xtask`"),
    }
}
