//! The paths of the programs that tests run.

use std::env;
use std::path::PathBuf;
use std::sync::LazyLock;

/// Returns the path of the weft that cargo built with this test.
pub fn built() -> &'static str {
    // Cargo passes the path only to the tests of weft's own package. It puts them in `deps`, beside the program.
    static PATH: LazyLock<String> = LazyLock::new(|| {
        let test = env::current_exe().unwrap();
        test.parent().unwrap().with_file_name("weft").to_str().unwrap().to_owned()
    });
    &PATH
}

/// Returns the weft that test hosts run: the built one, unless `WEFT_TEST_ROUTER` names another. This shows whether a
/// test fails with a release that had the fault.
pub(crate) fn on_hosts() -> String {
    env::var("WEFT_TEST_ROUTER").unwrap_or_else(|_| built().to_owned())
}

/// Returns the programs of the earlier releases that `WEFT_RELEASED` names, the oldest first.
pub fn released() -> Vec<String> {
    let programs = env::var("WEFT_RELEASED").unwrap_or_default();
    programs.split_terminator(':').map(str::to_owned).collect()
}

/// Returns the releases to test an upgrade from. If there are none, it returns the built program, and the upgrade is a
/// restart.
pub fn predecessors() -> Vec<String> {
    let released = released();
    if released.is_empty() { vec![built().to_owned()] } else { released }
}

/// Returns the folder or program that `cargo xtask` has prepared and names in this variable.
#[track_caller]
pub fn tool(variable: &str) -> PathBuf {
    match env::var_os(variable) {
        Some(path) => path.into(),
        None => panic!("{variable} is not set: run this by `cargo xtask`"),
    }
}
