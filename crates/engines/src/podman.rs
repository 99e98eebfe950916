//! podman on this host: where it finds weft's network driver, the order of its units, and its networks of that driver.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::ensure;
use weft_linux::system::files::{self, remove_if_present};

use crate::cni;

/// What podman calls the network driver.
pub const DRIVER: &str = "weft";
/// Where it looks for drivers from release 5 on.
pub const DRIVER_DIR: &str = "/usr/local/lib/netavark";
/// Where root's Quadlets are.
pub const QUADLET_DIR: &str = "/etc/containers/systemd";

const DROP_IN: &str = "\
# Written by `weft setup podman`: containers start after the router, and stop before it.
[Unit]
After=weft.service
";

/// The drop-ins that Quadlet adds to all units that start containers.
fn drop_ins(quadlets: &Path) -> [PathBuf; 3] {
    ["container.d", "pod.d", "kube.d"].map(|kind| quadlets.join(kind).join("10-weft.conf"))
}

/// Orders all Quadlets after weft's service. They are generated at boot, so the service cannot name them.
///
/// # Errors
/// A directory or file cannot be made.
pub fn order_quadlets(quadlets: &Path) -> io::Result<()> {
    for path in drop_ins(quadlets) {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        files::write(&path, 0o644, DROP_IN.as_bytes())?;
    }
    Ok(())
}

/// Undoes [`order_quadlets`].
///
/// # Errors
/// A file cannot be removed.
pub fn release_quadlets(quadlets: &Path) -> io::Result<()> {
    for path in drop_ins(quadlets).into_iter().filter(|path| path.exists()) {
        remove_if_present(&path)?;
        // It stays if it has other drop-ins.
        let _ = path.parent().map(fs::remove_dir);
    }
    Ok(())
}

/// One of podman's networks that lead to weft.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Network {
    /// Its name.
    pub name: String,
    /// The containers on it, whether they run or not.
    pub containers: Vec<String>,
    /// Whether podman made it, and it is no CNI configuration.
    is_podmans: bool,
}

/// All such networks; none without podman.
///
/// # Errors
/// podman fails.
pub fn networks() -> anyhow::Result<Vec<Network>> {
    let mut found = Vec::new();
    for line in podman(&["network", "ls", "--format", "{{.Name}} {{.Driver}}"])?.lines() {
        if let Some((name, driver @ (DRIVER | cni::NAME))) = line.split_once(' ') {
            let filter = format!("network={name}");
            let containers = podman(&["ps", "--all", "--filter", &filter, "--format", "{{.Names}}"])?;
            found.push(Network {
                name: name.to_owned(),
                containers: containers.lines().map(str::to_owned).collect(),
                is_podmans: driver == DRIVER,
            });
        }
    }
    Ok(found)
}

impl Network {
    /// Takes its containers off it, and removes it. The driver must still be in place.
    ///
    /// # Errors
    /// podman refuses.
    pub fn remove(&self) -> anyhow::Result<()> {
        for container in &self.containers {
            // A container of a pod refuses, and leaves with the pod's own. Any that stays keeps the network from going.
            let _ = podman(&["network", "disconnect", "--force", &self.name, container]);
        }
        if self.is_podmans {
            podman(&["network", "rm", &self.name])?;
        }
        Ok(())
    }
}

/// What podman prints; nothing if it is not installed.
fn podman(words: &[&str]) -> anyhow::Result<String> {
    let output = match Command::new("podman").args(words).stdin(Stdio::null()).output() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(String::new()),
        output => output?,
    };
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`podman {}` fails: {}", words.join(" "), said.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
