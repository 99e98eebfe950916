//! The introduction that two routers exchange before their hellos: their certificates, and the settings of their
//! networks.
//!
//! A new host that was given no settings adopts those of the first target that it reaches. It does so before the
//! connection is up, so that the network never learns of its default address range.

use std::collections::{BTreeMap, BTreeSet};

use weft_trust::{Binary, Member};
use weft_wire::control::Introduction;

/// The settings that all hosts of a network share, by the names of their flags.
#[derive(Debug, Clone, Default)]
pub struct NetworkSettings {
    /// This host's value for each setting.
    pub values: BTreeMap<String, String>,
    /// The settings for which this host would adopt a target's value.
    pub adoptable: BTreeSet<String>,
}

impl NetworkSettings {
    /// The name of the setting for the containers' MTU.
    pub const MTU: &str = "mtu";
    /// The name of the setting for the address ranges.
    pub const RANGES: &str = "ipalloc-range";
    /// The name of the setting for the default subnet.
    pub const SUBNET: &str = "ipalloc-default-subnet";
    /// The name of the setting for the domain of containers.
    pub const DOMAIN: &str = "dns-domain";

    /// Builds our introduction; `None` if it would be empty.
    pub(super) fn introduction(&self, member: Option<&Member>) -> Option<Introduction> {
        let introduction = Introduction {
            certificate: member.map_or_default(|member| member.certificate.emit()),
            settings: self.values.clone().into_iter().collect(),
        };
        if introduction == Introduction::default() { None } else { Some(introduction) }
    }

    /// Returns the settings of a target that this host would adopt; `None` if it has all of them already.
    pub(super) fn to_adopt(&self, mut theirs: Vec<(String, String)>) -> Option<BTreeMap<String, String>> {
        theirs.retain(|(name, _)| self.adoptable.contains(name));
        let differs = theirs.iter().any(|(name, value)| self.values.get(name) != Some(value));
        if differs { Some(theirs.into_iter().collect()) } else { None }
    }
}
