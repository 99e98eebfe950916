//! Switches the router that systemd starts at boot between Weave Net and weft.

use anyhow::Context;
use serde::{Deserialize, Serialize};

use crate::service;

/// Weave Net's systemd unit, as its manual names it.
pub(super) const WEAVE_UNIT: &str = "weave.service";
pub(super) const WEFT_UNIT: &str = service::UNIT;

/// The changes that a move makes to the services that start at boot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Boot {
    /// True if the move disables Weave Net's service.
    pub(super) disables_theirs: bool,
    /// True if the move enables weft's service.
    pub(super) enables_ours: bool,
}

impl Boot {
    /// Plans the changes for a Weave Net with this restart policy. Also returns whether weft then starts at boot.
    pub(super) fn plan(restart: &str) -> (Self, bool) {
        let disables_theirs = service::enabled_state(WEAVE_UNIT) == "enabled";
        let was_started = disables_theirs || ["always", "unless-stopped"].contains(&restart);
        let ours = service::enabled_state(WEFT_UNIT);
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

    fn switch(self, weave_verb: &str, weft_verb: &str) -> anyhow::Result<()> {
        if self.disables_theirs {
            systemctl(weave_verb, WEAVE_UNIT)?;
        }
        if self.enables_ours {
            systemctl(weft_verb, WEFT_UNIT)?;
        }
        Ok(())
    }
}

fn systemctl(verb: &str, unit: &str) -> anyhow::Result<()> {
    service::control(verb, unit).with_context(|| format!("`systemctl {verb} {unit}` fails"))
}
