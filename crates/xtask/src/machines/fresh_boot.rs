//! Runs the project's own tests on a machine that has just booted, with cgroup v2 and without `br_netfilter`.

use std::process::Command;

use super::machine::Machine;
use crate::capture::stdout_of;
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
    "a_firewall_reload_lets_no_denied_client_in",
    "pods_on_two_hosts_reach_each_other",
];

/// Copies the built tests to the same paths on a machine, and runs the [`SAMPLE`] there.
pub(super) fn run(machine: &Machine<'_>) -> Result<(), String> {
    let programs = suite::build()?;
    let xtask = own_program()?;
    let archive = built("tests.tar")?;
    let mut pack = Command::new("tar");
    pack.args(["--no-recursion", "--absolute-names", "-cf"]).arg(&archive);
    pack.arg(&xtask).arg(built("debug/weft")?).arg(built(suite::BUILD_MESSAGES)?);
    for program in programs {
        pack.arg(program.folder).arg(program.path);
    }
    stdout_of(&mut pack)?;
    machine.upload(&archive, "tests.tar")?;
    machine.sh(
        "tar --absolute-names -xf tests.tar; test -e /sys/fs/cgroup/cgroup.controllers; test ! -e /proc/sys/net/bridge",
    )?;
    machine.run(&format!("RUST_TEST_THREADS=1 {} test-built {}", xtask.display(), SAMPLE.join(" ")))
}
