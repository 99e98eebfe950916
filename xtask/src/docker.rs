//! `cargo xtask docker`: the scenarios with real container engines, and Docker of this machine's release or another.

use std::path::PathBuf;
use std::process::Command;

use crate::capture::stdout_of;
use crate::step::cargo;
use crate::{debian, engines, is_root, nextest, require_packages};

/// The list of the scenarios that guard each change.
const SHORT_LIST: &str = "tests/docker/short.txt";
/// The list of the scenarios that cover each engine and each way to attach once.
const SAMPLE_LIST: &str = "tests/docker/sample.txt";

/// The command line of `cargo xtask docker`.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// Use Docker 20, 26 or 28 instead of this machine's
    #[arg(long, value_name = "RELEASE")]
    docker: Option<String>,
    /// Use this major version of Compose instead of 5
    #[arg(long, value_name = "RELEASE")]
    compose: Option<String>,
    /// Run the few scenarios that guard each change
    #[arg(long, conflicts_with = "words")]
    short: bool,
    /// Take each engine and each way to attach once
    #[arg(long, conflicts_with_all = ["short", "words"])]
    sample: bool,
    /// Run only the scenarios with one of these words in their name
    words: Vec<String>,
}

/// Runs the selected scenarios of `tests/docker/main.rs`.
pub(crate) fn test(options: &Options) -> Result<(), String> {
    prepare_for_docker()?;
    let mut variables = vec![
        ("WEFT_TEST_PODMAN", engines::podman()?.into()),
        ("WEFT_TEST_CONDA", engines::nomad_and_compose()?.into()),
        ("WEFT_TEST_SERVERS", engines::servers()?.into()),
        ("WEFT_TEST_DISCOVERERS", engines::discoverers()?.into()),
        ("WEFT_TEST_APPLICATIONS", engines::applications()?.into()),
        ("WEFT_TEST_FIREWALLS", engines::firewalls()?.into()),
        // Docker 28 comes with containerd 2.
        ("WEFT_TEST_CONTAINERD", docker_release("28")?.into()),
    ];
    if let Some(release) = &options.docker {
        variables.push(("WEFT_TEST_DOCKER", docker_release(release)?.into()));
    }
    if let Some(release) = &options.compose {
        variables.push(("WEFT_TEST_COMPOSE", engines::compose(release)?.into()));
    }
    nextest::build("--test docker")?;
    let chosen = if options.short {
        nextest::filter_of_list(SHORT_LIST)?
    } else if options.sample {
        nextest::filter_of_list(SAMPLE_LIST)?
    } else if options.words.is_empty() {
        "all()".to_owned()
    } else {
        nextest::filter_of_words(&options.words)
    };
    // `cargo xtask docker-bench` runs that measurement.
    let filter = format!("{chosen} - test(/^overhead::/)");
    if nextest::matching(&filter)?.is_empty() {
        return Err("no scenario has such a name".to_owned());
    }
    nextest::run_all(&filter, variables)
}

/// Unpacks a major version of Docker from the Debian release that ships it, and returns the folder.
pub fn docker_release(release: &str) -> Result<PathBuf, String> {
    let Some((_, suite)) = DOCKER_RELEASES.iter().find(|(number, _)| *number == release) else {
        let known: Vec<_> = DOCKER_RELEASES.iter().map(|(number, _)| *number).collect();
        return Err(format!("--docker is one of {}", known.join(", ")));
    };

    let root = debian::cache("docker")?.join(release);
    let mut packages = vec!["docker.io", "containerd", "runc", "libc6", "libseccomp2"];
    if *suite != "bookworm" {
        packages.push("docker-cli");
    }
    if !root.join("complete").exists() {
        debian::unpack(suite, &packages, &root)?;
        debian::use_unpacked_libraries(&root, "usr/sbin/runc")?;
    }

    let version = stdout_of(Command::new(root.join("usr/sbin/dockerd")).arg("--version"))?;
    let expected = format!("Docker version {release}.");
    if version.contains(&expected) {
        Ok(root)
    } else {
        Err(format!("Debian's {suite} has another release now: {}", version.trim()))
    }
}

/// Major versions of Docker, each with the Debian release that ships it.
const DOCKER_RELEASES: &[(&str, &str)] = &[("20", "bookworm"), ("26", "trixie"), ("28", "sid")];

/// Measures how much longer `docker run` takes with an optimised weft.
pub(crate) fn bench() -> Result<(), String> {
    prepare_for_docker()?;
    let args = "test --workspace --release --locked --test docker -- --ignored --nocapture overhead";
    cargo("docker run", args).run()
}

/// Checks for root, and installs the packages that test hosts with Docker need.
pub(crate) fn prepare_for_docker() -> Result<(), String> {
    if !is_root() {
        return Err("the hosts of this test are namespaces with Docker in them: run it as root".into());
    }
    require_packages(REQUIRED_PACKAGES)
}

/// The programs that the hosts and images of `tests/docker/main.rs` need, each with its Debian package.
const REQUIRED_PACKAGES: &[(&str, &str)] = &[
    ("dockerd", "docker.io"),
    ("docker", "docker.io"),
    ("docker-compose", "docker-compose"),
    ("curl", "curl"),
    ("python3", "python3"),
    ("ping", "iputils-ping"),
    ("containerd", "containerd"),
    ("runc", "runc"),
    ("tini", "tini"),
    ("busybox", "busybox-static"),
    ("nft", "nftables"),
    ("iptables", "iptables"),
    ("ip", "iproute2"),
    ("nsenter", "util-linux"),
    ("setpriv", "util-linux"),
    ("pgrep", "procps"),
    ("strace", "strace"),
    ("strip", "binutils"),
    ("tar", "tar"),
    ("musl-gcc", "musl-tools"),
];
