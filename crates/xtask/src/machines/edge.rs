//! The test of a host's edge with real Docker and ufw, see `tests/edge/edge.py`.

use super::machine::Machine;
use crate::project;

/// Runs the script on a machine that has the program.
pub(super) fn run(machine: &Machine<'_>) -> Result<(), String> {
    machine.put(&project().join("tests/edge/edge.py"), "")?;
    machine.wait("Docker runs", super::BOOTED, "docker info")?;
    // An emulated processor takes longer to answer a hundred connections.
    machine.run("EDGE_ANSWER_SECONDS=3 ./edge.py docker")
}
