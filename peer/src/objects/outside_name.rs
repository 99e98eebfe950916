//! Names for outside addresses as shared objects.

use weft_dns::{Domain, FixedName, Name};
use weft_gossip::Kind;
use weft_rules::manifest::OutsideName;

use super::{Object, Objects};

impl Object for OutsideName {
    const KIND: Kind = Kind::OutsideName;
    const MAX: usize = 1024;

    fn id(&self) -> String {
        self.name.clone()
    }

    fn encode(&self) -> serde_json::Result<String> {
        serde_json::to_string(self)
    }

    fn decode(manifest: &str) -> Option<Self> {
        serde_json::from_str(manifest).ok()
    }
}

/// Returns the DNS names and addresses of all outside names.
pub(crate) fn names(objects: &Objects, domain: &Domain) -> impl Iterator<Item = (Name, FixedName)> {
    objects.all::<OutsideName>().filter_map(|outside| {
        let addresses = outside.addresses.iter().copied().collect();
        Some((Name::new(&outside.name, domain).ok()?, FixedName { addresses, namesakes: Vec::new() }))
    })
}
