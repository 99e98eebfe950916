//! An `iptables-nft` that does something of its own first, and notes how it was called.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use tempfile::TempDir;

use crate::lab::Lab;

/// A wrapper of `iptables-nft` in a folder of its own.
pub struct Tool {
    folder: TempDir,
}

impl Tool {
    /// `first` is what it does first, in shell.
    pub fn new(first: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let program = folder.path().join("iptables-nft");
        let script = format!(
            "#!/bin/sh\necho \"$*\" >>\"${{0%/*}}/calls\"\n{first}\nPATH=/usr/sbin:/sbin:/usr/bin:/bin exec iptables-nft \"$@\"\n"
        );
        fs::write(&program, script).unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        Self { folder }
    }

    /// One that takes 25 s as long as [`Tool::slow`] says so.
    pub fn with_brake() -> Self {
        Self::new("[ -e \"${0%/*}/slow\" ] && sleep 25")
    }

    /// Switches the delay of [`Tool::with_brake`] on or off.
    pub fn slow(&self, is_slow: bool) {
        let file = self.folder.path().join("slow");
        match is_slow {
            true => fs::write(file, "").unwrap(),
            false => fs::remove_file(file).unwrap(),
        }
    }

    /// A command on host 1 that finds this tool before the others.
    pub fn before_others(&self, lab: &Lab, words: &[&str]) -> Command {
        let path = std::env::var("PATH").unwrap();
        let mut command = lab.command("host1", words);
        command.env("PATH", format!("{}:{path}", self.folder.path().display()));
        command
    }

    /// How often it was called with these arguments.
    pub fn calls(&self, arguments: &str) -> usize {
        let calls = fs::read_to_string(self.folder.path().join("calls"));
        calls.unwrap().lines().filter(|call| *call == arguments).count()
    }
}
