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
mod test_list;
mod threads;

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{env, io, thread};

use rustix::fs::{FlockOperation, flock};

use crate::needs::prepare_for_namespaces;
use crate::release::{Platform, package};
use crate::step::{Step, cargo};

const USAGE: &str = "\
cargo xtask check   what to run before a commit: lint, then test
cargo xtask release-check
                    what to run before a release: every check below at full length (root, some hours); it resumes
                    with the parts that have not passed on this commit
cargo xtask lab     builds the program as the tests do, and runs `weft lab` (root or sudo)
cargo xtask test [--rest|--long|NAME…]
                    `cargo test`, the kernel's unit tests and a namespace test of each feature (root or sudo), and
                    names those that cannot run here; --rest takes the other namespace tests instead, --long all tests
                    and the long repetitions, and NAME those with NAME in their name that `cargo test` ignores
cargo xtask last-release
                    builds the last release for the tests of upgrades, unless WEFT_RELEASED names its program
cargo xtask docker [--docker 20|26|28] [--short|NAME…]
                    weft with real Docker daemons, three hosts on this machine (root), with this machine's Docker or
                    another release; --short takes each engine and way to attach once, and NAME the scenarios with
                    NAME in their name
cargo xtask kubernetes [--proxy iptables|nftables] [--debug] [NAME,…]
                    a real Kubernetes cluster with weft as its network, and a Docker host beside it (root); only
                    steps with NAME in their name, if it is given; --debug takes the unoptimised program
cargo xtask manifest
                    writes dist/kubernetes.yaml from the Helm chart
cargo xtask machines [--short] [--steps N,…] [--hold] [--images] [SUITE,…]
                    the manual to the letter on whole machines of Debian 12, 13 and unstable, which are then
                    restarted, cut off and firewalled (root); --short takes two machines, fewer steps and the
                    unoptimised program, --steps takes some steps only, --hold lets you look in after a failure,
                    --images only makes the machines' disks
cargo xtask machines --tests
                    the kernel's unit tests and a sample of the namespace tests, on a Debian 13 that has just booted
cargo xtask machines --defaults|--edge|--names N
                    on one Debian 13 machine: mistakes in /etc/default/weft, what each
                    feature opens on a host with Docker and ufw, or the first queries of N containers with
                    systemd-resolved, which take up to a minute each (root)
cargo xtask machines --stock
                    bridged bystanders and a crowded service, with the kernel's defaults and Docker 28 (root)
cargo xtask machines --compose
                    a Compose project on two Debian 13 machines outlasts their reboot (root)
cargo xtask machines --first-host
                    of three Debian 13 machines with certificates, the first is lost and replaced (root)
cargo xtask machines --install
                    two fresh Debian 13 machines run the install line, and then the manual's recipes, such as
                    those for firewalls, a reverse proxy and a VPN (root)
cargo xtask machines --upgrades N
                    the package is upgraded N times on Debian 13, under pings, a stream, queries, connections and
                    attaches, of which none may fail (root, about three minutes for each)
cargo xtask sim [--optimised] [--story NAME] [--seeds N] [--from S] [--seed S] [--break RULE]
                    the simulated cluster under faults, in all stories or in one; `sim --help` explains the options;
                    --optimised takes a build of its own, which pays off from about 500 seeds
cargo xtask chaos [--minutes M] [--seed S]
                    real routers in namespaces, broken at random (root)
cargo xtask page    the status page in headless Chromium; leaves screenshots in target/tmp
cargo xtask docker-bench
                    how much longer `docker run` takes with weft (root, some minutes)
cargo xtask scale [--peers N,…]
                    what clusters of N routers cost: simulated, and up to 50 of them real ones, too (root)
cargo xtask release [--try] [--url URL] [--image NAME]
                    programs, packages and images for x86-64 and arm64, the chart, the install script and checksums,
                    in target/dist; --url and --image say where the files and the image will be published;
                    --try then installs the rpm, lints the debs and runs arm64 beside x86-64 (root)
cargo xtask dist    the program alone, for this machine: static, for every distribution
cargo xtask deb|rpm|image
                    that part of the release alone, for this machine
cargo xtask lint    fmt, clippy, docs, deny, the scripts, the unit for systemd, the Helm chart
cargo xtask msrv    whether the oldest supported compiler, that of Debian 13, accepts the program and its tests
cargo xtask bench [--instructions] [NAME]
                    how long each stage of the data path takes, or how many instructions, counted by valgrind; only
                    benches with NAME in their name, if it is given
cargo xtask bench --overlays [ROUNDS [CASE,… [CONTENDER,…]]]
                    weft beside kernel VXLAN, wireguard-go, nebula and the program in WEFT_RELEASED, or the cases and
                    contenders with these words in their names; writes tables and a chart (root, 5 rounds)
cargo xtask bench --threads
                    throughput between one host and four others, by the number of its threads (root)
cargo xtask fuzz [SECONDS]
                    runs each fuzz target under libFuzzer, for 60 s by default
";

fn main() -> ExitCode {
    let args: Vec<String> = env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let result = match args.as_slice() {
        ["check"] => lint().and_then(|()| suite::run(&[])),
        ["release-check"] => release_check::check(),
        ["lab"] => lab(),
        ["test", options @ ..] => suite::run(options),
        ["test-built", options @ ..] => suite::run_built(options),
        ["last-release"] => released::build_last(),
        ["docker", options @ ..] => docker::test(options),
        ["kubernetes", options @ ..] => kubernetes::test(options),
        ["manifest"] => chart::write_manifest(),
        ["machines", options @ ..] => machines::run(options),
        ["sim", "--optimised", options @ ..] => optimised_sim(options),
        ["sim", options @ ..] => sim(options),
        ["chaos", options @ ..] => chaos(options),
        ["scale"] => scale(DEFAULT_CLUSTER_SIZES),
        ["scale", "--peers", sizes] => scale(sizes),
        ["docker-bench"] => docker::bench(),
        ["page"] => page(),
        ["lint"] => lint(),
        ["msrv"] => msrv(),
        ["release", options @ ..] => release::build(options),
        ["dist"] => static_program().map(drop),
        ["deb"] => static_program().and_then(|program| package::deb(&program)).map(drop),
        ["rpm"] => static_program().and_then(|program| package::rpm(&program)).map(drop),
        ["image"] => static_program().and_then(|program| release::image::router(&program)).map(drop),
        ["bench"] => bench::time(""),
        ["bench", "--instructions"] => bench::count(""),
        ["bench", "--instructions", name] => bench::count(name),
        ["bench", "--overlays", args @ ..] => overlays::measure(args),
        ["bench", "--threads"] => threads::measure(),
        ["bench", name] => bench::time(name),
        ["fuzz"] => fuzz::fuzz("60"),
        ["fuzz", seconds] => fuzz::fuzz(seconds),
        _ => {
            eprint!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    match result {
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
fn sim(options: &[&str]) -> Result<(), String> {
    Step::new("sim", build_sim()?).args(options).run_untimed()
}

/// Runs the simulated cluster in the profile `sim`, whose seeds take less than half as long.
fn optimised_sim(options: &[&str]) -> Result<(), String> {
    cargo("build of sim", "build --locked --profile sim --package sim --example sim").run()?;
    Step::new("sim", built("sim/examples/sim")?).args(options).run_untimed()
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
fn chaos(options: &[&str]) -> Result<(), String> {
    prepare_for_namespaces()?;
    let step = cargo("chaos", "test --workspace --quiet --locked --test chaos --");
    step.args(options).run_untimed()
}

/// Measures clusters of these sizes: all in simulation, and those that fit on one machine also with real routers. The
/// second measurement runs even if the first fails.
fn scale(sizes: &str) -> Result<(), String> {
    let sizes: Vec<&str> = sizes.split(',').collect();
    let real: Vec<&str> =
        sizes.iter().copied().filter(|size| size.parse::<u16>().is_ok_and(|n| n <= MAX_REAL_ROUTERS)).collect();
    optimised_sim(&["production", "50", "500"])?;
    let simulated = Step::new("simulated", build_sim()?).args(["scale"]);
    let mut outcomes = vec![simulated.args(&sizes).count_checks()];
    if !real.is_empty() {
        prepare_for_namespaces()?;
        install_packages(&[("iperf3", "iperf3"), ("ping", "iputils-ping")])?;
        let args = "test --workspace --release --quiet --locked --test scale --";
        outcomes.push(cargo("with real routers", args).args(&real).count_checks());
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

/// The cluster sizes that `cargo xtask scale` measures by default.
const DEFAULT_CLUSTER_SIZES: &str = "20,50,100,300";
/// The largest cluster that is measured with real routers, which all share one machine.
const MAX_REAL_ROUTERS: u16 = 50;

fn lint() -> Result<(), String> {
    cargo("format", "fmt --all --check").run()?;
    clippy("clippy", "--workspace --all-targets")?;
    // `--all-targets` leaves out the tests that a plain `cargo test` does not run.
    clippy("clippy of the long tests", "--workspace --test *")?;

    // The fuzzer is a separate workspace.
    let fuzzer = "--manifest-path tests/fuzz/Cargo.toml";
    cargo("format of the fuzzer", &format!("fmt {fuzzer} --check")).run()?;
    clippy("clippy of the fuzzer", &format!("{fuzzer} --no-default-features"))?;

    lint_scripts()?;
    verify_unit()?;
    chart::lint()?;
    let docs = cargo("documentation", "doc --workspace --no-deps --locked");
    docs.env("RUSTDOCFLAGS", "-D warnings").run()?;

    if !is_installed("cargo-deny") {
        // An unoptimised build takes half the time.
        cargo("install cargo-deny", "install cargo-deny --locked --debug").run()?;
    }
    let deny = "deny --log-level error check licenses bans sources";
    cargo("licences, bans, sources", deny).run()
}

/// Runs clippy on the selected targets, with warnings as errors.
fn clippy(name: &str, selection: &str) -> Result<(), String> {
    cargo(name, &format!("clippy {selection} --locked -- -D warnings")).run()
}

/// The folders with Python scripts.
const PYTHON_FOLDERS: [&str; 4] = ["tests/bench", "tests/docker", "tests/edge", "tests/released"];

/// Lints the shell scripts, the workflows and the Python scripts.
fn lint_scripts() -> Result<(), String> {
    install_packages(&[("shellcheck", "shellcheck"), ("pyflakes3", "pyflakes3"), ("/usr/bin/mypy", "mypy")])?;
    let shell = "shellcheck --severity=warning .ci/run dist/install.sh dist/debian/p* tests/*/*.sh tests/docker/*/*.sh";
    Step::new("shell scripts", "sh").args(["-c", shell]).run()?;
    let actionlint = conda::programs("actionlint", &["actionlint"])?.join("actionlint");
    Step::new("workflows", actionlint).run()?;
    Step::new("Python scripts", "pyflakes3").args(PYTHON_FOLDERS).run()?;
    Step::new("their types", "/usr/bin/mypy").args(["--strict", "--cache-dir=target/mypy"]).args(PYTHON_FOLDERS).run()
}

/// Checks the program, its tests and these tasks with Debian 13's compiler. Dependencies do not always declare that they need a newer one.
fn msrv() -> Result<(), String> {
    const RUSTC: &str = "usr/bin/rustc";
    let root = debian::cache("rustc-trixie")?;
    debian::unpack_with_dependencies("trixie", &["rustc"], &root)?;
    debian::use_unpacked_libraries(&root, RUSTC)?;
    let args = "check --workspace --all-targets --keep-going --locked --target-dir target/msrv";
    cargo("msrv", args).env("RUSTC", root.join(RUSTC)).run()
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
