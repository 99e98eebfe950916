//! `cargo xtask sim`: the simulated cluster, over many seeds.

fn main() -> std::process::ExitCode {
    sim::run()
}
