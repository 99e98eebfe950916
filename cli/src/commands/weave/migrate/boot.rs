//! Which router starts with the host, as far as systemd decides that.

use anyhow::Context;
use serde::{Deserialize, Serialize};

use crate::service;

/// Weave Net's service, as its manual names it, and weft's.
pub(super) const THEIRS: &str = "weave.service";
pub(super) const OURS: &str = service::UNIT;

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
        let disables_theirs = service::enablement(THEIRS) == "enabled";
        let was_started = disables_theirs || ["always", "unless-stopped"].contains(&restart);
        let ours = service::enablement(OURS);
        let enables_ours = was_started && ours == "disabled";
        let boot = Self { disables_theirs, enables_ours };
        (boot, enables_ours || ours == "enabled")
    }

    pub(super) fn apply(self) -> anyhow::Result<()> {
        self.switch("disable", "enable")
    }

    pub(super) fn undo(self) -> anyhow::Result<()> {
        self.switch("enable", "disable")
    }

    fn switch(self, theirs: &str, ours: &str) -> anyhow::Result<()> {
        let changes = [(self.disables_theirs, theirs, THEIRS), (self.enables_ours, ours, OURS)];
        for (_, verb, unit) in changes.into_iter().filter(|(is_due, ..)| *is_due) {
            service::control(verb, unit).with_context(|| format!("`systemctl {verb} {unit}` fails"))?;
        }
        Ok(())
    }
}
