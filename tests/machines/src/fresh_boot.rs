//! Runs the project's own tests on a machine that has just booted, with cgroup v2 and without `br_netfilter`.

use std::collections::BTreeSet;

use xtask::needs::Need;
use xtask::{built, nextest};

use super::machine::Machine;

/// The packages whose unit tests use the kernel.
const PACKAGES: &str = "package(=weft-linux) | package(=weft-dataplane) | package(=weft-attach) | package(=weft-docker) | package(=weft-cni)";
/// A namespace test for each of the kernel's facilities that weft uses.
const SAMPLE: &[&str] = &[
    "containers_are_attached_listed_and_detached",
    "containers_on_two_hosts_exchange_pings_and_tcp_streams",
    "unicast_frames_between_trusting_hosts",
    "connections_are_spread_over_the_attached_backends",
    "under_a_policy_a_container_can_route",
    "pods_on_two_hosts_reach_each_other",
];

/// Copies the built tests to the same paths on a machine that has weft, and runs those there that need only root.
pub(super) fn run(machine: &Machine<'_>) -> Result<(), String> {
    nextest::build("")?;
    let mut tests = nextest::with_needs(&format!("{PACKAGES} | {}", nextest::filter_of_words(SAMPLE)))?;
    tests.retain(|test| test.needs == [Need::Root]);

    machine.sh(&format!("mkdir -p {0}; mv /usr/local/bin/weft {0}", built("debug")?.display()))?;
    for (program, folder) in tests.iter().map(|test| (&test.program, &test.folder)).collect::<BTreeSet<_>>() {
        machine.sh(&format!("mkdir -p $(dirname {}) {}", program.display(), folder.display()))?;
        machine.upload_stripped(program, &program.to_string_lossy())?;
    }
    // The image has Docker, which loads the module.
    machine.sh("systemctl stop docker.socket docker containerd; modprobe -r br_netfilter")?;
    machine.sh("test -e /sys/fs/cgroup/cgroup.controllers")?;
    for test in &tests {
        let folder = test.folder.display();
        machine.run(&format!("cd {folder} && {} --quiet --ignored --exact {}", test.program.display(), test.name))?;
    }
    println!("machines: {} passed, 0 failed", tests.len());
    Ok(())
}
