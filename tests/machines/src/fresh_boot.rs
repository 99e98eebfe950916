//! Runs the project's own tests on a machine that has just booted, with cgroup v2 and without `br_netfilter`.

use super::machine::Machine;
use crate::test_list::{self, Program};
use crate::{built, own_program, suite};

/// The kernel's unit tests, and a namespace test for each of the kernel's facilities that weft uses.
const SAMPLE: &[&str] = &[
    "weft_linux::",
    "weft_dataplane::",
    "weft_engines::",
    "containers_are_attached_listed_and_detached",
    "containers_on_two_hosts_exchange_pings_and_tcp_streams",
    "unicast_frames_between_trusting_hosts",
    "connections_are_spread_over_the_attached_backends",
    "under_a_policy_a_container_can_route",
    "pods_on_two_hosts_reach_each_other",
];

/// The test programs that have the [`SAMPLE`].
const PROGRAMS: [&str; 4] = ["weft_linux", "weft_dataplane", "weft_engines", "netns"];

/// Copies the built tests to the same paths on a machine that has weft, and runs the [`SAMPLE`] there.
pub(super) fn run(machine: &Machine<'_>) -> Result<(), String> {
    let xtask = own_program()?;
    let record = built(suite::BUILD_MESSAGES)?;
    machine.sh(&format!("mkdir -p {0}/examples; mv /usr/local/bin/weft {0}", built("debug")?.display()))?;

    machine.upload_stripped(&xtask, &xtask.to_string_lossy())?;
    for message in test_list::build("")?.lines() {
        if let Some(program) =
            Program::from_message(message).filter(|program| PROGRAMS.contains(&program.name.as_str()))
        {
            let (path, folder) = (program.path.to_string_lossy(), program.folder.display());
            machine.sh(&format!("mkdir -p $(dirname {path}) {folder}; echo '{message}' >>{}", record.display()))?;
            machine.upload_stripped(&program.path, &path)?;
        }
    }
    // The image has Docker, which loads the module.
    machine.sh("systemctl stop docker.socket docker containerd; modprobe -r br_netfilter")?;
    machine.sh("test -e /sys/fs/cgroup/cgroup.controllers")?;
    machine.run(&format!("RUST_TEST_THREADS=1 {} test-built {}", xtask.display(), SAMPLE.join(" ")))
}
