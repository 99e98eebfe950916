//! The surroundings of a machine that boots on this machine's kernel: its network namespace and its cgroup.
//!
//! It has its own systemd, Docker and firewall, at native speed. It has no clock of its own, loads no modules, and loses
//! no unwritten data when its power is cut.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use xtask::capture::stdout_of;
use xtask::failed_at;

const BOOT_SCRIPT: &str = include_str!("boot_in_namespaces.sh");
/// The time that the kernel may take to end all processes of a machine.
const KILL_TIMEOUT: Duration = Duration::from_secs(60);

/// The network namespace and the cgroup of one boot. Dropping this waits for its processes to end, and removes both.
#[derive(Debug)]
pub(super) struct Namespaces {
    name: String,
    cgroup: PathBuf,
}

impl Namespaces {
    /// Creates both with this name.
    pub(super) fn new(name: String) -> Result<Self, String> {
        let mounted = stdout_of(Command::new("findmnt").args(["-nft", "cgroup2", "-o", "TARGET"]))?;
        let cgroup = Path::new(mounted.trim()).join(&name);
        fs::create_dir_all(&cgroup).map_err(failed_at(&cgroup))?;
        stdout_of(Command::new("ip").args(["netns", "add", &name]))?;
        Ok(Self { name, cgroup })
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Builds the command that boots a disk, which it mounts at the folder `root`. Killing it kills the machine.
    pub(super) fn boot(&self, hostname: &str, disk: &Path, root: &Path) -> Command {
        let enter = format!(
            "echo $$ >{}/cgroup.procs; exec setpriv --pdeathsig KILL nsenter --net=/run/netns/{} \
             unshare --mount --uts --ipc --pid --cgroup --fork --kill-child --propagation private \"$@\"",
            self.cgroup.display(),
            self.name
        );
        let mut command = Command::new("sh");
        command.args(["-ec", &enter, "sh", "bash", "-c", BOOT_SCRIPT, "boot", hostname]).arg(disk).arg(root);
        command
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        let started = Instant::now();
        let events = self.cgroup.join("cgroup.events");
        while fs::read_to_string(&events).is_ok_and(|text| text.contains("populated 1"))
            && started.elapsed() < KILL_TIMEOUT
        {
            thread::sleep(Duration::from_millis(100));
        }
        let _ = stdout_of(Command::new("find").arg(&self.cgroup).args(["-depth", "-type", "d", "-delete"]));
        let _ = stdout_of(Command::new("ip").args(["netns", "del", &self.name]));
    }
}
