//! Runs what needs root through `sudo`. Only built programs run that way, since root may have no Rust and must not own
//! the user's build.

use std::env;
use std::path::Path;

use crate::step::Step;
use crate::{is_installed, is_root};

/// The name prefixes of the variables that steer tests, which `sudo` would remove.
const KEPT_VARIABLES: [&str; 5] = ["WEFT_RELEASED", "WEFT_TEST_", "NEXTEST_", "RUST_", "PROPTEST_"];

/// Returns the step that runs a program as root, or as this user if `sudo` is missing or refuses.
pub(crate) fn step(name: &str, program: &Path) -> Step {
    if is_root() || !is_installed("sudo") || Step::new("asking for root", "sudo").args(["true"]).run_untimed().is_err()
    {
        return Step::new(name, program);
    }
    let assignments = env::vars_os().filter_map(|(name, value)| {
        let name = name.to_str()?;
        let is_kept = name == "CI" || KEPT_VARIABLES.iter().any(|prefix| name.starts_with(prefix));
        is_kept.then(|| format!("{name}={}", value.to_string_lossy()))
    });
    Step::new(name, "sudo").args(["env"]).args(assignments).args([program])
}
