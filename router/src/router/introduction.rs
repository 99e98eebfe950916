//! What two routers tell each other before their hellos: their certificates, and the settings of their networks.
//!
//! A new host that was told no settings adopts those of the first target that it reaches. It does so before the
//! connection is up, so that the network never hears of the range that it had by default.

use std::collections::{BTreeMap, BTreeSet};

use weft_trust::{Binary, Member};
use weft_wire::control::{Hello, Introduction};

/// The settings that all hosts of a network share, by the names of their flags.
#[derive(Debug, Clone, Default)]
pub struct NetworkSettings {
    /// As this host has them.
    pub values: BTreeMap<String, String>,
    /// Those for which it would take a target's value.
    pub adoptable: BTreeSet<String>,
}

impl NetworkSettings {
    /// The name of the containers' MTU.
    pub const MTU: &str = "mtu";
    /// The name of the address ranges.
    pub const RANGES: &str = "ipalloc-range";
    /// The name of the default subnet.
    pub const SUBNET: &str = "ipalloc-default-subnet";
    /// The name of the domain of containers.
    pub const DOMAIN: &str = "dns-domain";

    /// Our introduction, if there is anything to say.
    pub(super) fn introduction(&self, member: Option<&Member>) -> Option<Introduction> {
        let introduction = Introduction {
            certificate: member.map(|member| member.certificate.emit()).unwrap_or_default(),
            settings: self.values.clone().into_iter().collect(),
        };
        (introduction != Introduction::default()).then_some(introduction)
    }

    /// Release 0.2.0 sends no introduction, but its hello has some of the settings.
    pub(super) fn in_hello(hello: &Hello) -> Vec<(String, String)> {
        let settings = [(Self::MTU, hello.mtu.to_string()), (Self::RANGES, hello.pools.join(","))];
        let given = settings.into_iter().filter(|(_, value)| !value.is_empty());
        given.map(|(name, value)| (name.to_owned(), value)).collect()
    }

    /// Those settings of a target that this host would adopt, unless it has all of them already.
    pub(super) fn to_adopt(&self, mut theirs: Vec<(String, String)>) -> Option<BTreeMap<String, String>> {
        theirs.retain(|(name, _)| self.adoptable.contains(name));
        let differs = theirs.iter().any(|(name, value)| self.values.get(name) != Some(value));
        differs.then(|| theirs.into_iter().collect())
    }
}
