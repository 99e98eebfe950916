//! Shell scripts on the nodes of a lab.

use support::lab::Lab;

/// Runs a script with `sh -e` on a host, in a container or on the LAN, asserts that it succeeds, and returns its stdout.
#[track_caller]
pub(super) fn sh(lab: &Lab, node: &str, script: &str) -> String {
    lab.ok(node, &["sh", "-ec", script])
}
