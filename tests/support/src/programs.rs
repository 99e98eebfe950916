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

/// Returns the programs of the earlier releases that `WEFT_RELEASED` names, the oldest first. There is at least one.
#[track_caller]
pub fn released() -> Vec<String> {
    tool("WEFT_RELEASED").to_str().unwrap().split(':').map(str::to_owned).collect()
}

/// Returns the program of the last release.
#[track_caller]
pub fn last_release() -> String {
    released().pop().unwrap()
}

/// Returns the latest released program that has this version.
#[track_caller]
pub fn release(version: &str) -> String {
    let found = released().into_iter().rfind(|program| has_version(program, version));
    found.unwrap_or_else(|| panic!("WEFT_RELEASED does not name release {version}"))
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
