//! The dockerd that reads the configuration we write: its flags, and how to make it reload.
//!
//! A container may have Docker's socket and see the host's processes, and still have an `/etc` of its own. So a dockerd
//! is accepted only if it sees the same folder at the configuration's path as this process does.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, geteuid};
use weft_linux::system::process::{has_name, pids};

/// A running dockerd that reads our files.
#[derive(Debug, Clone, Copy)]
pub struct Dockerd {
    pid: i32,
}

impl Dockerd {
    /// Finds a running dockerd that sees this configuration file: the one in the PID file, or else any visible one.
    pub fn find(pid_file: &Path, config: &Path) -> Option<Self> {
        let from_file = fs::read_to_string(pid_file).unwrap_or_default().trim().parse().ok();
        // The PID in the file may be another program's by now.
        from_file
            .into_iter()
            .chain(pids().map(|pid| pid as i32))
            .find(|pid| *pid > 0 && has_name(pid.cast_unsigned(), DOCKERD) && has_same_folder(*pid, config))
            .map(|pid| Self { pid })
    }

    /// Sends dockerd `SIGHUP`, which makes it reload its configuration.
    ///
    /// # Errors
    /// Fails if this process may not signal dockerd.
    pub fn reload(self) -> io::Result<()> {
        Ok(kill(Pid::from_raw(self.pid), Signal::SIGHUP)?)
    }

    /// Returns the names of the long flags on dockerd's command line.
    pub fn flags(self) -> Vec<String> {
        let line = fs::read(format!("/proc/{}/cmdline", self.pid)).unwrap_or_default();
        flags(&String::from_utf8_lossy(&line))
    }
}

/// Returns whether Docker's socket is served by a dockerd whose configuration is not visible here, as in a container
/// that has the host's socket. Call this only if [`Dockerd::find`] found nothing.
pub fn is_elsewhere(socket: &Path, config: &Path) -> bool {
    // systemd holds the socket of a Docker that is stopped, and would start it if we called.
    let is_stopped = has_name(1, "systemd") && has_same_folder(1, config);
    !is_stopped && UnixStream::connect(socket).is_ok()
}

fn flags(line: &str) -> Vec<String> {
    let words = line.split('\0').skip(1);
    words.filter_map(|word| word.strip_prefix("--")?.split('=').next()).map(str::to_owned).collect()
}

/// Returns whether a process sees the same directory as this one at the nearest existing ancestor of `file`.
fn has_same_folder(pid: i32, file: &Path) -> bool {
    let file = std::path::absolute(file).unwrap_or_else(|_| file.to_owned());
    let mut folders = file.ancestors().skip(1);
    let Some((folder, ours)) = folders.find_map(|dir| Some((dir, fs::metadata(dir).ok()?))) else {
        return false;
    };
    let theirs = PathBuf::from(format!("/proc/{pid}/root{}", folder.display()));
    match fs::metadata(theirs) {
        Ok(theirs) => (theirs.dev(), theirs.ino()) == (ours.dev(), ours.ino()),
        // Root is denied access only from inside a container. Other users cannot write the file, and get that error.
        Err(error) => error.kind() == ErrorKind::PermissionDenied && !geteuid().is_root(),
    }
}

const DOCKERD: &str = "dockerd";

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn a_process_that_is_not_dockerd_is_not_taken_for_it() {
        let dir = tempfile::TempDir::new().unwrap();
        let pid_file = dir.path().join("docker.pid");
        fs::write(&pid_file, std::process::id().to_string()).unwrap();
        let config = dir.path().join("docker/daemon.json");
        let own = i32::try_from(std::process::id()).unwrap();
        // This machine may have a real one.
        assert!(Dockerd::find(&pid_file, &config).is_none_or(|found| found.pid != own));
        assert!(has_same_folder(own, &config));
    }

    #[test]
    fn a_socket_that_answers_without_a_local_dockerd_is_elsewhere() {
        let dir = tempfile::TempDir::new().unwrap();
        let socket = dir.path().join("d.sock");
        let config = dir.path().join("daemon.json");
        assert!(!is_elsewhere(&socket, &config));
        let held = UnixListener::bind(&socket).unwrap();
        let has_systemd = has_name(1, "systemd");
        assert_eq!(is_elsewhere(&socket, &config), !has_systemd);
        drop(held);
        assert!(!is_elsewhere(&socket, &config));
    }

    #[test]
    fn flags_are_known_by_name_with_and_without_a_value() {
        let line = "/usr/sbin/dockerd\0--dns\08.8.8.8\0--default-runtime=runc\0-H\0fd://\0";
        assert_eq!(flags(line), ["dns", "default-runtime"]);
        assert!(flags("").is_empty());
    }
}
