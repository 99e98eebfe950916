//! The tasks that developers and CI run: `cargo xtask check`, `cargo xtask test`, and the rest.
//!
//! They are written once, in Rust, so that both run the same commands. A task installs the tools that it needs beyond
//! cargo, because a machine that happens to have a tool hides that others lack it.

mod bench;
mod capture;
mod chart;
mod conda;
mod debian;
mod docker;
mod engines;
mod fuzz;
mod iperf;
mod kubernetes;
mod lint;
mod machines;
mod needs;
mod overlays;
mod prometheus;
mod release;
mod release_check;
mod released;
mod runner;
mod step;
mod sudo;
mod suite;
mod task;
mod test_list;
mod threads;

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{env, io, thread};

use clap::Parser;
use rustix::fs::{FlockOperation, flock};

use crate::needs::prepare_for_namespaces;
use crate::release::Platform;
use crate::step::{Step, cargo};
use crate::task::Task;

fn main() -> ExitCode {
    match Task::parse().run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("xtask: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Builds the static program for this machine.
fn static_program() -> Result<release::Program, String> {
    Platform::host()?.program()
}

/// Builds the optimised program, as a user does.
fn optimised_program() -> Result<PathBuf, String> {
    cargo("build", "build --release --locked").run()?;
    built("release/weft")
}

/// Runs `weft lab` with the test build, which `cargo xtask test` then need not build again.
fn lab() -> Result<(), String> {
    sudo::step("lab", &suite::program()?).args(["lab"]).run_untimed()
}

/// Runs the tests of the status page in `tests/page.rs`.
fn page() -> Result<(), String> {
    install_packages(&[("chromium", "chromium")])?;
    cargo("page", "test --workspace --locked --test page").run()
}

/// Runs the simulated cluster, see `tests/sim`.
fn sim(options: &[String]) -> Result<(), String> {
    Step::new("sim", build_sim()?).args(options).run_untimed()
}

/// Runs the simulated cluster in the profile `sim`, whose seeds take less than half as long.
fn optimised_sim(options: &[String]) -> Result<(), String> {
    Step::new("sim", build_optimised_sim()?).args(options).run_untimed()
}

fn build_optimised_sim() -> Result<PathBuf, String> {
    cargo("build of sim", "build --locked --profile sim --package sim --example sim").run()?;
    built("sim/examples/sim")
}

/// Builds the simulator. Naming any test gives its dependencies the features that they have in `cargo xtask test`, so
/// that none is compiled twice.
fn build_sim() -> Result<PathBuf, String> {
    cargo("build of sim", "build --workspace --locked --example sim --test tidy").run()?;
    built("debug/examples/sim")
}

/// Returns the path of a file in cargo's target folder, which holds this program as `debug/examples/xtask`.
fn built(relative_path: &str) -> Result<PathBuf, String> {
    let xtask = own_program()?;
    let target = xtask.ancestors().nth(3).ok_or("xtask is not in a target folder")?;
    Ok(target.join(relative_path))
}

fn own_program() -> Result<PathBuf, String> {
    env::current_exe().map_err(|e| format!("cannot find the path of xtask: {e}"))
}

/// Runs real routers under random faults, see `tests/chaos/main.rs`.
fn chaos(docker: Option<&str>, options: &[String]) -> Result<(), String> {
    prepare_for_namespaces()?;
    let mut step = cargo("chaos", "test --workspace --quiet --locked --test chaos --");
    if options.first().is_some_and(|word| word == "histories") {
        docker::prepare_for_docker()?;
        step = step.env(released::VARIABLE, released::up_to_the_last()?);
        step = step.env("WEFT_TEST_CONDA", engines::nomad_and_compose()?);
    }
    if let Some(release) = docker {
        step = step.env("WEFT_TEST_DOCKER", docker::docker_release(release)?);
    }
    step.args(options).run_untimed()
}

/// Measures clusters of these sizes: all in simulation, and those that fit on one machine also with real routers. The
/// second measurement runs even if the first fails.
fn scale(sizes: &[u16]) -> Result<(), String> {
    let real: Vec<String> = sizes.iter().filter(|size| **size <= MAX_REAL_ROUTERS).map(u16::to_string).collect();
    let simulated = Step::new("simulated", build_optimised_sim()?).args(["scale"]);
    let mut outcomes = vec![simulated.args(sizes.iter().map(u16::to_string)).count_checks()];
    if !real.is_empty() {
        prepare_for_namespaces()?;
        install_packages(&[("iperf3", "iperf3"), ("ping", "iputils-ping")])?;
        let test = cargo("with real routers", "test --workspace --quiet --locked --test scale --");
        outcomes.push(test.env("WEFT_TEST_ROUTER", static_program()?.file).args(&real).count_checks());
    }

    let failed = outcomes.iter().filter(|outcome| outcome.is_err()).count();
    let check_counts: Vec<u64> = outcomes.iter().flatten().copied().collect();
    println!(
        "scale: {} sizes simulated, {} with real routers, {} checks made, {failed} of the two failed",
        sizes.len(),
        real.len(),
        check_counts.iter().sum::<u64>()
    );
    if failed == 0 && check_counts.iter().all(|count| *count > 0) {
        Ok(())
    } else {
        Err("see the lines that say `broken`".into())
    }
}

/// The largest cluster that is measured with real routers, which all share one machine.
const MAX_REAL_ROUTERS: u16 = 50;

/// Returns the project's top folder.
fn project_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns a function for `map_err` that puts the path in front of an I/O error.
fn failed_at(path: &Path) -> impl FnOnce(io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}

/// Writes a file, and creates the folders above it.
fn write_file(path: &Path, contents: impl AsRef<[u8]>) -> Result<(), String> {
    fs::create_dir_all(path.parent().unwrap_or(path)).and_then(|()| fs::write(path, contents)).map_err(failed_at(path))
}

/// Waits for the lock on a file, and holds it until the result is dropped.
fn lock(path: &Path) -> Result<File, String> {
    let file = File::create(path).map_err(failed_at(path))?;
    flock(&file, FlockOperation::LockExclusive).map_err(|error| failed_at(path)(error.into()))?;
    Ok(file)
}

/// Runs `work` on each item in its own thread, and waits for all. Returns the results, or the first item's error.
fn in_parallel<T: Send, R: Send>(
    items: impl IntoIterator<Item = T>,
    work: impl Fn(T) -> Result<R, String> + Sync,
) -> Result<Vec<R>, String> {
    let results: Vec<_> = thread::scope(|scope| {
        let threads: Vec<_> = items.into_iter().map(|item| scope.spawn(|| work(item))).collect();
        threads.into_iter().map(|thread| thread.join()).collect()
    });
    results.into_iter().map(|result| result.map_err(|_| "a thread panicked".to_owned())?).collect()
}

/// Builds a command without the variables that cargo sets for xtask's own package. With them, some crates and all their
/// dependents would be rebuilt whenever cargo is run by hand in between.
fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    // xtask may be run from any folder of the project.
    command.current_dir(project_root());
    let names = env::vars_os().map(|(name, _)| name);
    for name in names.filter(|name| is_package_variable(&name.to_string_lossy())) {
        command.env_remove(name);
    }
    command
}

fn is_package_variable(name: &str) -> bool {
    name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")
}

/// Formats a command as it would be typed, without quoting.
fn command_line(command: &Command) -> String {
    let words: Vec<_> =
        [command.get_program()].into_iter().chain(command.get_args()).map(|word| word.to_string_lossy()).collect();
    words.join(" ")
}

/// Installs the Debian package of each missing program. Without root or apt, it only prints what is missing.
fn install_packages(needed: &[(&str, &'static str)]) -> Result<(), String> {
    let missing: Vec<_> =
        needed.iter().filter(|(program, _)| !is_installed(program)).map(|(_, package)| *package).collect();
    if missing.is_empty() {
        return Ok(());
    }
    // The system's package manager refuses to work for two at once.
    let _lock = lock(&env::temp_dir().join("weft-packages.lock"))?;
    let list = missing.join(" ");
    if !Path::new("/usr/bin/apt-get").exists() || !is_root() {
        println!("xtask: not installed: {list}");
        return Ok(());
    }
    apt_get().args(["-q", "update"]).run()?;
    apt_get().args(["-q", "-y", "install"]).args(missing).run()
}

/// Installs the Debian package of each missing program, and fails if one is still missing.
fn require_packages(needed: &[(&str, &'static str)]) -> Result<(), String> {
    install_packages(needed)?;
    match needed.iter().find(|(program, _)| !is_installed(program)) {
        None => Ok(()),
        Some((program, package)) => Err(format!("there is no {program} (Debian's {package}): install it")),
    }
}

fn apt_get() -> Step {
    Step::new("packages", "apt-get").env("DEBIAN_FRONTEND", "noninteractive")
}

fn is_installed(program: &str) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path).chain(["/usr/sbin".into(), "/sbin".into()]).any(|folder| folder.join(program).exists())
}

fn is_root() -> bool {
    fs::metadata("/proc/self").is_ok_and(|metadata| metadata.uid() == 0)
}
