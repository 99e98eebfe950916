//! Moves a process that outlives the router out of the router's service, into a scope unit of its own.
//!
//! systemd takes a process that remains in a stopped service for a mistake, and complains at each stop and start.

use std::process::{Child, Command, Stdio};

use tracing::debug;

use crate::program::{UNIT, is_service};

/// Gives a child the scope `weft-ROLE-PID.scope`, if the router is a service. Without D-Bus the child stays where it
/// is, and works all the same.
pub fn separate(child: &Child, role: &str) {
    if !is_service() {
        return;
    }
    let pid = child.id().to_string();
    let properties: [&[&str]; 5] = [
        &["PIDs", "au", "1", &pid],
        &["Description", "s", &format!("weft's {role} for Docker")],
        // At shutdown units stop in the reverse order, and Docker calls the child until its last container has ended.
        &["Before", "as", "2", UNIT, "docker.service"],
        &["CollectMode", "s", "inactive-or-failed"],
        &["DevicePolicy", "s", "closed"],
    ];
    let called = Command::new("busctl")
        .args(["call", "--quiet", "--timeout=10", "org.freedesktop.systemd1"])
        .args(["/org/freedesktop/systemd1", "org.freedesktop.systemd1.Manager"])
        .args(["StartTransientUnit", "ssa(sv)a(sa(sv))"])
        .args([&format!("weft-{role}-{pid}.scope"), "fail"])
        .arg(properties.len().to_string())
        .args(properties.concat())
        // The number of auxiliary units.
        .arg("0")
        .env_remove("NOTIFY_SOCKET")
        .stdin(Stdio::null())
        .output();
    let why = match called {
        Ok(output) if output.status.success() => return,
        Ok(output) => String::from_utf8_lossy(&output.stderr).into_owned(),
        Err(error) => error.to_string(),
    };
    debug!(role, why, "a process stays in the router's service");
}
