//! What a developer and the build machine run: `cargo xtask check`, `cargo xtask test`, and the rest.
//!
//! One place for it, in the language of the project, so that both run the same. Whatever a task needs
//! beyond cargo it installs itself, because a machine that happens to have a tool hides that others
//! lack it.

mod bench;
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
mod step;
mod suite;
mod threads;

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{env, io, thread};

use rustix::fs::{FlockOperation, flock};

use crate::release::{Platform, package};
use crate::step::{Step, cargo};
use crate::suite::Length;

const USAGE: &str = "\
cargo xtask check   what to run before a commit: lint, then test
cargo xtask release-check
                    what to run before a release: every check below at full length (root, some hours)
cargo xtask lab     builds the program as the tests have it, and runs `weft lab` (root)
cargo xtask test [--long]
                    all tests that can run here (many need root), and which could not; --long adds the long
                    repetitions
cargo xtask docker [--docker 20|26|28] [NAME]
                    weft with real Docker daemons, three hosts on this machine (root); only scenarios
                    with NAME in theirs, if it is given; with this machine's Docker or another release
cargo xtask kubernetes [--proxy iptables|nftables] [--debug] [NAME,…]
                    a real Kubernetes cluster with weft as its network, and a Docker host beside it (root); only
                    steps with NAME in theirs, if it is given; --debug takes the unoptimised program
cargo xtask manifest
                    writes dist/kubernetes.yaml from the Helm chart
cargo xtask machines [--short] [--steps N,…] [--hold] [--images] [SUITE,…]
                    the manual to the letter on whole machines of Debian 12, 13 and unstable, which are then
                    restarted, cut off and firewalled (root); --short takes two machines and fewer steps,
                    --steps takes some of them only, --hold lets you look in after a failure, --images only makes
                    the machines' disks
cargo xtask machines --defaults|--edge|--names
                    only that part of a whole run, on one Debian 13 machine: slips in /etc/default/weft, what each
                    feature opens on a host with Docker and ufw, or containers' first queries with systemd-resolved (root)
cargo xtask machines --first-host
                    only that part: of three Debian 13 machines with certificates, the first is lost and replaced (root)
cargo xtask machines --upgrades N
                    the package is upgraded N times on Debian 13, under pings, a stream, queries, connections and
                    attaches, of which none may fail (root, a minute or two for each)
cargo xtask sim [--seeds N] [--from S] [--seed S] [--break RULE]
                    the simulated cluster under faults: 1000 seeds, N, from 0 or S on, or one alone; with a rule
                    switched off it must fail
cargo xtask chaos [--minutes M] [--seed S]
                    real routers in namespaces, broken at random (root)
cargo xtask page    the status page in headless Chromium; leaves screenshots in target/tmp
cargo xtask docker-bench
                    how much longer `docker run` takes with weft (root, some minutes)
cargo xtask scale [--peers N,…]
                    what so many routers cost: simulated, and up to 50 of them real ones, too (root)
cargo xtask release [--try]
                    programs, packages and images for x86-64 and arm64, the chart and checksums, in target/dist;
                    --try then installs the rpm, lints the debs and runs arm64 beside x86-64 (root)
cargo xtask dist    the program alone, for this machine: static, for every distribution
cargo xtask deb|rpm|image
                    that part of the release alone, for this machine
cargo xtask lint    fmt, clippy, docs, deny, the scripts, the unit for systemd, the Helm chart
cargo xtask msrv    whether the oldest supported compiler, that of Debian 13, accepts the program and its tests
cargo xtask bench [--instructions] [NAME]
                    how long each step of a frame's way takes, or how many instructions, counted by valgrind; only
                    benches with NAME in theirs, if it is given
cargo xtask bench --overlays [ROUNDS [NAME]]
                    weft beside kernel VXLAN, wireguard-go, nebula and the program in WEFT_RELEASED, or those with NAME
                    in theirs; writes a table and a chart (root, five minutes for each of 3 rounds)
cargo xtask bench --threads
                    throughput between one host and four others, by the number of its threads (root)
cargo xtask fuzz [SECONDS]
                    give each fuzz target inputs that lead further and further, 60 s unless told otherwise
";

fn main() -> ExitCode {
    let args: Vec<String> = env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let done = match args.as_slice() {
        ["check"] => lint().and_then(|()| suite::run(Length::Usual)),
        ["release-check"] => release_check::check(),
        ["lab"] => lab(),
        ["test"] => suite::run(Length::Usual),
        ["test", "--long"] => suite::run(Length::Long),
        ["docker", "--docker", release] => docker::test(Some(release), ""),
        ["docker", "--docker", release, name] => docker::test(Some(release), name),
        ["docker"] => docker::test(None, ""),
        ["docker", name] => docker::test(None, name),
        ["kubernetes", more @ ..] => kubernetes::test(more),
        ["manifest"] => chart::write_manifest(),
        ["machines", more @ ..] => machines::run(more),
        ["sim", more @ ..] => sim(more),
        ["chaos", more @ ..] => chaos(more),
        ["scale"] => scale(SIZES),
        ["scale", "--peers", sizes] => scale(sizes),
        ["docker-bench"] => docker::bench(),
        ["page"] => page(),
        ["lint"] => lint(),
        ["msrv"] => msrv(),
        ["release"] => release::build(false),
        ["release", "--try"] => release::build(true),
        ["dist"] => program().map(drop),
        ["deb"] => program().and_then(|it| package::deb(&it)).map(drop),
        ["rpm"] => program().and_then(|it| package::rpm(&it)).map(drop),
        ["image"] => program().and_then(|it| release::image::router(&it)).map(drop),
        ["bench"] => bench::time(""),
        ["bench", "--instructions"] => bench::count(""),
        ["bench", "--instructions", name] => bench::count(name),
        ["bench", "--overlays"] => overlays::measure("3", ""),
        ["bench", "--overlays", rounds] => overlays::measure(rounds, ""),
        ["bench", "--overlays", rounds, name] => overlays::measure(rounds, name),
        ["bench", "--threads"] => threads::measure(),
        ["bench", name] => bench::time(name),
        ["fuzz"] => fuzz::fuzz("60"),
        ["fuzz", seconds] => fuzz::fuzz(seconds),
        _ => {
            eprint!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(what) => {
            eprintln!("xtask: {what}");
            ExitCode::FAILURE
        }
    }
}

/// Builds the static program for this machine.
fn program() -> Result<release::Program, String> {
    Platform::host()?.program()
}

/// Builds the optimised program, as a user does.
fn optimised_program() -> Result<PathBuf, String> {
    cargo("build", "build --release --locked").run()?;
    built("release/weft")
}

/// Three hosts on this machine, with a program that `cargo xtask test` need not build again.
fn lab() -> Result<(), String> {
    Step::new("lab", suite::program()?).args(["lab"]).run_untimed()
}

/// The tests of `tests/page.rs`.
fn page() -> Result<(), String> {
    install_packages(&[("chromium", "chromium")])?;
    cargo("page", "test --workspace --locked --test page").run()
}

/// The simulated cluster, see `tests/sim`.
fn sim(more: &[&str]) -> Result<(), String> {
    Step::new("sim", build_sim()?).args(more).run_untimed()
}

/// Builds the simulator. Naming any test gives its dependencies the features that they have in `cargo xtask test`, so
/// that none is compiled twice.
fn build_sim() -> Result<PathBuf, String> {
    cargo("build of sim", "build --workspace --locked --bin sim --test tidy").run()?;
    built("debug/sim")
}

/// The path of what cargo built in the folder where it built this program (as `debug/xtask`).
fn built(what: &str) -> Result<PathBuf, String> {
    let this = env::current_exe().map_err(|e| format!("where this program is: {e}"))?;
    let folder = this.ancestors().nth(2).ok_or("this program is nowhere")?;
    Ok(folder.join(what))
}

/// Faults in real namespaces, see `tests/chaos/main.rs`.
fn chaos(more: &[&str]) -> Result<(), String> {
    needs_namespaces()?;
    let step = cargo("chaos", "test --workspace --quiet --locked --test chaos --");
    step.args(more).run_untimed()
}

/// What clusters of these sizes cost: all simulated, and with real routers as far as one machine has room for
/// them. All are measured, whatever comes of the first.
fn scale(sizes: &str) -> Result<(), String> {
    let sizes: Vec<&str> = sizes.split(',').collect();
    let is_real = |size: &&str| size.parse::<u16>().is_ok_and(|n| n <= MOST_REAL);
    let real: Vec<&str> = sizes.iter().copied().filter(is_real).collect();
    let simulated = Step::new("simulated", build_sim()?).args(["scale"]);
    let mut outcomes = vec![simulated.args(&sizes).count_checks()];
    if !real.is_empty() {
        needs_namespaces()?;
        install_packages(&[("iperf3", "iperf3"), ("ping", "iputils-ping")])?;
        let args = "test --workspace --release --quiet --locked --test scale --";
        outcomes.push(cargo("with real routers", args).args(&real).count_checks());
    }
    let failed = outcomes.iter().filter(|outcome| outcome.is_err()).count();
    let made: Vec<u64> = outcomes.iter().flatten().copied().collect();
    println!(
        "scale: {} sizes simulated, {} with real routers, {} checks made, {failed} of the two failed",
        sizes.len(),
        real.len(),
        made.iter().sum::<u64>()
    );
    if failed == 0 && made.iter().all(|made| *made > 0) {
        Ok(())
    } else {
        Err("see the lines that say `broken`".into())
    }
}

/// What `scale` measures if nothing else is said, and the largest number of real routers.
const SIZES: &str = "20,50,100,300";
const MOST_REAL: u16 = 50;

/// What tests with real routers in namespaces need.
fn needs_namespaces() -> Result<(), String> {
    if !is_root() {
        return Err("its hosts are network namespaces: run it as root".into());
    }
    install_packages(&[("nft", "nftables"), ("ip", "iproute2"), ("strace", "strace")])
}

fn lint() -> Result<(), String> {
    cargo("format", "fmt --all --check").run()?;
    let clippy = |name, what| cargo(name, &format!("clippy {what} --locked -- -D warnings")).run();
    clippy("clippy", "--workspace --all-targets")?;
    // Not among all targets, because they are not part of a plain `cargo test`.
    clippy("clippy of the long tests", "--workspace --test *")?;
    // A workspace of its own.
    let fuzzer = "--manifest-path tests/fuzz/Cargo.toml";
    cargo("format of the fuzzer", &format!("fmt {fuzzer} --check")).run()?;
    clippy("clippy of the fuzzer", &format!("{fuzzer} --no-default-features"))?;
    lint_scripts()?;
    verify_unit()?;
    chart::lint()?;
    let docs = cargo("documentation", "doc --workspace --no-deps --locked");
    docs.env("RUSTDOCFLAGS", "-D warnings").run()?;
    if !has("cargo-deny") {
        // Without optimisation it is there in half the time.
        cargo("install cargo-deny", "install cargo-deny --locked --debug").run()?;
    }
    let deny = "deny --log-level error check licenses bans sources";
    cargo("licences, bans, sources", deny).run()
}

/// The folders with Python scripts.
const PYTHON: [&str; 3] = ["tests/bench", "tests/docker", "tests/edge"];

/// Shell and Python scripts.
fn lint_scripts() -> Result<(), String> {
    install_packages(&[("shellcheck", "shellcheck"), ("pyflakes3", "pyflakes3"), ("/usr/bin/mypy", "mypy")])?;
    let shell = "shellcheck --severity=warning .ci/run dist/debian/p* tests/*/*.sh tests/docker/*/*.sh";
    Step::new("shell scripts", "sh").args(["-c", shell]).run()?;
    Step::new("Python scripts", "pyflakes3").args(PYTHON).run()?;
    Step::new("their types", "/usr/bin/mypy").args(["--strict", "--cache-dir=target/mypy"]).args(PYTHON).run()
}

/// Checks the program, its tests and these tasks with Debian 13's compiler. Dependencies do not always declare that they need a newer one.
fn msrv() -> Result<(), String> {
    const RUSTC: &str = "usr/bin/rustc";
    let root = debian::cache("rustc-trixie")?;
    debian::unpack_whole("trixie", &["rustc"], &root)?;
    debian::take_own_libraries(&root, RUSTC)?;
    // The tests in namespaces are not among all targets, because they are not part of a plain `cargo test`.
    for targets in ["--all-targets", "--test netns"] {
        let args = format!("check --workspace {targets} --keep-going --locked --target-dir target/msrv");
        cargo("msrv", &args).env("RUSTC", root.join(RUSTC)).run()?;
    }
    Ok(())
}

/// The unit for systemd, which need not run here. It names the program where it is installed to; here
/// another that is there has to do.
fn verify_unit() -> Result<(), String> {
    install_packages(&[("systemd-analyze", "systemd")])?;
    let unit =
        fs::read_to_string(project().join("dist/weft.service")).map_err(|e| format!("dist/weft.service: {e}"))?;
    let copy = project().join("target/unit/weft.service");
    write_file(&copy, unit.replace("=/usr/local/bin/weft ", "=/bin/true "))?;
    let analyze = Step::new("the unit for systemd", "systemd-analyze");
    analyze.args([Path::new("verify"), &copy]).run()
}

/// The project's top folder.
fn project() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// For `map_err`: puts the path in front of the error.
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

/// Works on all items at once, each in its own thread, and waits for all. The first item's error wins.
fn in_parallel<T: Send, R: Send>(
    items: impl IntoIterator<Item = T>,
    work: impl Fn(T) -> Result<R, String> + Sync,
) -> Result<Vec<R>, String> {
    let done: Vec<_> = thread::scope(|scope| {
        let spawn = |item| scope.spawn(|| work(item));
        let running: Vec<_> = items.into_iter().map(spawn).collect();
        running.into_iter().map(|one| one.join()).collect()
    });
    done.into_iter().map(|one| one.map_err(|_| "a thread ended".to_owned())?).collect()
}

/// A program to be started as from a shell. What cargo tells this program of its own package would have some crates
/// built anew, and all that stand on them, whenever cargo is called by hand in between.
fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    // So that it may be called in any folder of the project.
    command.current_dir(project());
    let names = env::vars_os().map(|(name, _)| name);
    for name in names.filter(|name| is_of_package(&name.to_string_lossy())) {
        command.env_remove(name);
    }
    command
}

fn is_of_package(name: &str) -> bool {
    name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")
}

/// A command as it would be typed.
fn words(command: &Command) -> String {
    let words: Vec<_> =
        [command.get_program()].into_iter().chain(command.get_args()).map(|word| word.to_string_lossy()).collect();
    words.join(" ")
}

/// Installs the Debian packages of the programs that are missing; as root only.
fn install_packages(needed: &[(&str, &'static str)]) -> Result<(), String> {
    let missing: Vec<_> = needed.iter().filter(|(program, _)| !has(program)).map(|(_, package)| *package).collect();
    if missing.is_empty() {
        return Ok(());
    }
    // The system's package manager refuses to work for two at once.
    let _lock = lock(&env::temp_dir().join("weft-packages.lock"))?;
    let list = missing.join(" ");
    if !Path::new("/usr/bin/apt-get").exists() || !is_root() {
        println!("xtask: not installed: {list}; the tests that need it will fail");
        return Ok(());
    }
    let apt = || Step::new("packages", "apt-get").env("DEBIAN_FRONTEND", "noninteractive");
    apt().args(["-q", "update"]).run()?;
    apt().args(["-q", "-y", "install"]).args(missing).run()
}

fn has(program: &str) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path).chain(["/usr/sbin".into(), "/sbin".into()]).any(|folder| folder.join(program).exists())
}

fn is_root() -> bool {
    fs::metadata("/proc/self").is_ok_and(|m| m.uid() == 0)
}
