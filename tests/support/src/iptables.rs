//! A wrapper of `iptables-nft` that logs its arguments and runs a script first, to make the tool slow or fail.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use tempfile::TempDir;

use crate::lab::Lab;

/// A wrapper of `iptables-nft` in a folder of its own.
pub struct IptablesWrapper {
    folder: TempDir,
}

impl IptablesWrapper {
    /// Creates a wrapper that runs the shell script `prelude` before the real tool.
    pub fn new(prelude: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let program = folder.path().join("iptables-nft");
        let script = format!(
            "#!/bin/sh\necho \"$*\" >>\"${{0%/*}}/calls\"\n{prelude}\nPATH=/usr/sbin:/sbin:/usr/bin:/bin exec iptables-nft \"$@\"\n"
        );
        fs::write(&program, script).unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        Self { folder }
    }

    /// Creates a wrapper that sleeps for 25 s in each call while [`Self::set_slow`] is switched on.
    pub fn with_switchable_delay() -> Self {
        Self::new("[ -e \"${0%/*}/slow\" ] && sleep 25")
    }

    /// Switches the delay of [`Self::with_switchable_delay`] on or off.
    pub fn set_slow(&self, is_slow: bool) {
        let file = self.folder.path().join("slow");
        if is_slow {
            fs::write(file, "").unwrap();
        } else {
            fs::remove_file(file).unwrap();
        }
    }

    /// Builds a command on `host1` that has this wrapper first in its `PATH`.
    pub fn command_on_host1(&self, lab: &Lab, words: &[&str]) -> Command {
        let path = std::env::var("PATH").unwrap();
        let mut command = lab.command("host1", words);
        command.env("PATH", format!("{}:{path}", self.folder.path().display()));
        command
    }

    /// Counts the calls of the wrapper with exactly these arguments.
    pub fn calls(&self, arguments: &str) -> usize {
        let calls = fs::read_to_string(self.folder.path().join("calls"));
        calls.unwrap().lines().filter(|call| *call == arguments).count()
    }
}
