//! `cargo xtask docker`: the scenarios with real container engines, and Docker of this machine's release or another.

use std::path::PathBuf;
use std::process::Command;

use crate::step::cargo;
use crate::{debian, engines, has, install_packages, is_root};

/// The scenarios of `tests/docker/main.rs`. Nothing is skipped: what is missing is an error.
pub(crate) fn test(release: Option<&str>, name: &str) -> Result<(), String> {
    needs_docker()?;
    let args = format!("test --workspace --locked --test docker -- --test-threads=2 {name}");
    let mut step = cargo("docker", &args)
        .env("WEFT_TEST_PODMAN", engines::podman()?)
        .env("WEFT_TEST_CONDA", engines::nomad_and_compose()?)
        .env("WEFT_TEST_NGINX", engines::nginx()?)
        // It comes with containerd 2.
        .env("WEFT_TEST_CONTAINERD", docker_release("28")?);
    if let Some(release) = release {
        step = step.env("WEFT_TEST_DOCKER", docker_release(release)?);
    }
    step.run()
}

/// Docker's programs of a release, by its first number, from the Debian release that has it.
pub(crate) fn docker_release(release: &str) -> Result<PathBuf, String> {
    let suites = DOCKER_RELEASES;
    let Some((_, suite)) = suites.iter().find(|(number, _)| *number == release) else {
        let known: Vec<_> = suites.iter().map(|(number, _)| *number).collect();
        return Err(format!("--docker is one of {}", known.join(", ")));
    };
    let root = debian::cache("docker")?.join(release);
    let mut packages = vec!["docker.io", "containerd", "runc", "libc6", "libseccomp2"];
    if *suite != "bookworm" {
        packages.push("docker-cli");
    }
    if !root.join("complete").exists() {
        debian::unpack(suite, &packages, &root)?;
        debian::take_own_libraries(&root, "usr/sbin/runc")?;
    }
    let printed = debian::finish(Command::new(root.join("usr/sbin/dockerd")).arg("--version"))?;
    let is = format!("Docker version {release}.");
    if printed.contains(&is) {
        Ok(root)
    } else {
        Err(format!("Debian's {suite} has another release now: {}", printed.trim()))
    }
}

/// Releases of Docker, and the releases of Debian that have them.
const DOCKER_RELEASES: &[(&str, &str)] = &[("20", "bookworm"), ("26", "trixie"), ("28", "sid")];

/// A measurement on one of their hosts, with an optimised program.
pub(crate) fn bench() -> Result<(), String> {
    needs_docker()?;
    let args = "test --workspace --release --locked --test docker -- --ignored --nocapture overhead";
    cargo("docker run", args).run()
}

/// Installs what hosts with Docker need.
pub(crate) fn needs_docker() -> Result<(), String> {
    if !is_root() {
        return Err("the hosts of this test are namespaces with Docker in them: run it as root".into());
    }
    install_packages(DOCKER_NEEDS)?;
    match DOCKER_NEEDS.iter().find(|(program, _)| !has(program)) {
        None => Ok(()),
        Some((program, package)) => Err(format!("there is no {program} (Debian's {package}): install it")),
    }
}

/// What the hosts and images of `tests/docker/main.rs` are made with.
const DOCKER_NEEDS: &[(&str, &str)] = &[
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
];
