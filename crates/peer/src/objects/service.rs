//! Services as shared objects, and their names.

use weft_api::Cidr;
use weft_desired::service::Service;
use weft_dns::{Domain, FixedNames, Name};
use weft_gossip::Kind;

use super::{Object, Objects};
use crate::Failure;

impl Object for Service {
    const KIND: Kind = Kind::Service;
    const MAX: usize = 512;

    fn id(&self) -> String {
        self.spec().name.clone()
    }

    fn encode(&self) -> String {
        // Every field can be represented in JSON.
        serde_json::to_string(self.spec()).unwrap_or_default()
    }

    fn decode(manifest: &str) -> Option<Self> {
        Self::new(serde_json::from_str(manifest).ok()?).ok()
    }

    fn addresses(&self) -> Vec<Cidr> {
        self.spec().addresses.clone()
    }
}

/// Refuses a service that would take the address of another.
pub(crate) fn ensure_own_address(service: &Service, objects: &Objects) -> Result<(), Failure> {
    let before = objects.get::<Service>(&service.spec().name);
    for other in objects
        .all::<Service>()
        .filter(|other| other.spec().name != service.spec().name)
    {
        // Networks that were joined may both have one. Whoever has it already keeps it.
        let had_it = before
            .as_ref()
            .is_some_and(|before| before.shares(&other).is_some());
        if let Some(addr) = service.shares(&other).filter(|_| !had_it) {
            let error = format!("{addr} is the address of the service {}", other.spec().name);
            return Err(
                Failure::taken(error).hint("leave out --address, and the service gets a free one")
            );
        }
    }
    Ok(())
}

/// The names and addresses of all services.
pub(crate) fn names(objects: &Objects, domain: &Domain) -> FixedNames {
    let names = objects.all::<Service>().filter_map(|service| {
        let name = Name::new(&service.spec().name, domain).ok()?;
        Some((
            name,
            service
                .spec()
                .addresses
                .iter()
                .map(|cidr| cidr.addr())
                .collect(),
        ))
    });
    names.collect()
}
