//! podman on this host: where it finds weft's network driver, the order of its units, and its networks of that driver.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::ensure;
use weft_linux::system::files::{self, remove_if_present};

use crate as cni;

/// The name of weft's network driver in podman.
pub const DRIVER: &str = "weft";
/// The directory in which podman 5 and later look for network drivers.
pub const DRIVER_DIR: &str = "/usr/local/lib/netavark";
/// The directory of root's Quadlet files.
pub const QUADLET_DIR: &str = "/etc/containers/systemd";

const DROP_IN: &str = "\
# Written by `weft setup podman`: containers start after the router, and stop before it.
[Unit]
After=weft.service
";

/// Returns the paths of weft's drop-ins, which Quadlet adds to all units that start containers.
fn drop_ins(quadlets: &Path) -> [PathBuf; 3] {
    ["container.d", "pod.d", "kube.d"].map(|kind| quadlets.join(kind).join("10-weft.conf"))
}

/// Orders all Quadlets after weft's service. They are generated at boot, so the service cannot name them.
///
/// # Errors
/// A directory or file cannot be created.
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
        // The directory stays if it has other drop-ins.
        let _ = path.parent().map(fs::remove_dir);
    }
    Ok(())
}

/// A podman network that uses weft's driver or CNI plugin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Network {
    /// The network's name in podman.
    pub name: String,
    /// The names of the containers on the network, running or not.
    pub containers: Vec<String>,
    /// True if podman created the network with weft's driver; false if it is a CNI configuration.
    is_podmans: bool,
}

/// Lists podman's networks that use weft. The list is empty if podman is not installed.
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
    /// Disconnects all containers from the network, and removes it unless it is a CNI configuration. The driver must
    /// still be installed.
    ///
    /// # Errors
    /// podman refuses.
    pub fn remove(&self) -> anyhow::Result<()> {
        for container in &self.containers {
            // This fails for a container of a pod, which leaves with the pod's infra container. If any container stays
            // connected, `network rm` fails.
            let _ = podman(&["network", "disconnect", "--force", &self.name, container]);
        }
        if self.is_podmans {
            podman(&["network", "rm", &self.name])?;
        }
        Ok(())
    }
}

/// Runs podman and returns its standard output, which is empty if podman is not installed.
fn podman(args: &[&str]) -> anyhow::Result<String> {
    let output = match Command::new("podman").args(args).stdin(Stdio::null()).output() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(String::new()),
        output => output?,
    };
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`podman {}` fails: {}", args.join(" "), stderr.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
