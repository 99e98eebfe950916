//! Which router starts with the host, as far as systemd decides that.

use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};

/// Weave Net's service, as its manual names it, and weft's.
pub(super) const THEIRS: &str = "weave.service";
pub(super) const OURS: &str = "weft.service";

/// What a move changes about the start at boot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Boot {
    /// Whether Weave Net's service is disabled.
    pub(super) disables_theirs: bool,
    /// Whether weft's service is enabled.
    pub(super) enables_ours: bool,
}

impl Boot {
    /// The changes for a host whose Weave Net has this restart policy, and whether weft starts at boot after them.
    pub(super) fn plan(restart: &str) -> (Self, bool) {
        let disables_theirs = state(THEIRS) == "enabled";
        let was_started = disables_theirs || ["always", "unless-stopped"].contains(&restart);
        let ours = state(OURS);
        let enables_ours = was_started && ours == "disabled";
        let boot = Self {
            disables_theirs,
            enables_ours,
        };
        (boot, enables_ours || ours == "enabled")
    }

    pub(super) fn apply(self) -> anyhow::Result<()> {
        self.switch("disable", "enable")
    }

    pub(super) fn undo(self) -> anyhow::Result<()> {
        self.switch("enable", "disable")
    }

    fn switch(self, theirs: &str, ours: &str) -> anyhow::Result<()> {
        let changes = [
            (self.disables_theirs, theirs, THEIRS),
            (self.enables_ours, ours, OURS),
        ];
        for (_, verb, unit) in changes.into_iter().filter(|(is_due, ..)| *is_due) {
            let ended = systemctl(verb, unit)
                .output()
                .context("cannot run systemctl")?;
            let said = String::from_utf8_lossy(&ended.stderr);
            ensure!(
                ended.status.success(),
                "`systemctl {verb} {unit}` fails: {}",
                said.trim()
            );
        }
        Ok(())
    }
}

/// What `systemctl is-enabled` says; nothing on a host without systemd.
fn state(unit: &str) -> String {
    let printed = systemctl("is-enabled", unit)
        .output()
        .map(|ended| ended.stdout);
    String::from_utf8_lossy(&printed.unwrap_or_default())
        .trim()
        .to_owned()
}

fn systemctl(verb: &str, unit: &str) -> Command {
    let mut command = Command::new("systemctl");
    command.args([verb, unit]).stdin(Stdio::null());
    command
}
