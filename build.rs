//! Links debug builds at a fixed address. Tests start the program thousands of times, and relocating it would take a
//! third of each start. Release builds keep address randomisation.

use std::env;

fn main() {
    let is = |name, value| env::var(name).is_ok_and(|set| set == value);
    if is("PROFILE", "debug") && is("CARGO_CFG_TARGET_ENV", "gnu") {
        println!("cargo::rustc-link-arg=-no-pie");
    }
    println!("cargo::rerun-if-changed=build.rs");
}
