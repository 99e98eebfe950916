//! The settings inside Docker's containers that the plugin cannot restore, which the router shows as warnings.
//!
//! These types are the body of a documented call. A further problem needs no entry here: see [`Problem::new`].

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::codes::Code;
use crate::monitoring::{Problem, SubjectKind};

/// The source under which the router keeps the problems of Docker's containers.
pub const SOURCE: &str = "docker-containers";

/// A setting that a container lacks. `PUT /container-faults` takes a list of all.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ContainerFault {
    /// The container's name.
    pub container: String,
    /// The setting that it lacks.
    pub setting: Setting,
    /// The error of the last attempt to restore the setting.
    pub why: String,
}

/// A thing that the plugin gives a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Setting {
    /// The container has an address on each of its networks, without which it does not start.
    Address,
    /// The container's address is noted on disk, so that it gets the same one after a reboot.
    KeptAddress,
    /// The container's address on a project network is that of its default route and of its published ports. Only a
    /// plugin of release 0.5.0 reports this.
    OwnAddress,
    /// The container's `/etc/hosts` gives its host name an IPv4 address.
    OwnName,
}

impl ContainerFault {
    /// Creates a fault from its fields.
    pub const fn new(container: String, setting: Setting, why: String) -> Self {
        Self { container, setting, why }
    }
}

impl From<ContainerFault> for Problem {
    fn from(fault: ContainerFault) -> Self {
        Self::new(Code::ContainerSetting, SubjectKind::Container.named(&fault.container), fault.to_string())
    }
}

/// Formats a warning, which ends with its remedy.
impl fmt::Display for ContainerFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { container, setting, why } = self;
        let effect = match setting {
            Setting::Address => {
                return write!(f, "the container {container} has a restart policy, and does not start: {why}");
            }
            Setting::KeptAddress => {
                return write!(
                    f,
                    "the container {container} may have another address after a reboot, because weft cannot write to \
                     its state directory ({why}): free some space there, or repair the disk"
                );
            }
            Setting::OwnAddress => "does not have its published ports and its default route at its address on weft",
            Setting::OwnName => "has no IPv4 address for its host name in /etc/hosts",
        };
        write!(
            f,
            "the container {container} {effect}, which weft cannot restore ({why}): run `docker restart {container}`"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_that_only_the_plugin_of_release_0_5_0_reports_is_accepted() {
        let sent = r#"{"container": "web", "setting": "own_address", "why": "its namespace is not found"}"#;
        assert_eq!(serde_json::from_str::<ContainerFault>(sent).unwrap().setting, Setting::OwnAddress);
    }
}
