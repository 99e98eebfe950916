//! Services as shared objects, and their names.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use weft_api::Cidr;
use weft_dns::{Domain, FixedName, FixedNames, Name, NameTable, ProjectService};
use weft_gossip::Kind;
use weft_rules::service::Service;
use weft_wire::Subnet;

use super::Object;
use crate::Failure;

impl Object for Service {
    const KIND: Kind = Kind::Service;
    const MAX: usize = 512;

    fn id(&self) -> String {
        self.spec().name.clone()
    }

    fn encode(&self) -> serde_json::Result<String> {
        serde_json::to_string(self.spec())
    }

    fn decode(manifest: &str) -> Option<Self> {
        Self::new(serde_json::from_str(manifest).ok()?).ok()
    }

    fn addresses(&self) -> Vec<Cidr> {
        self.spec().addresses.clone()
    }
}

/// Refuses a service that would take the address of another. `before` is the service that it replaces.
pub(crate) fn ensure_own_address(
    service: &Service,
    before: Option<&Service>,
    all: &[Arc<Service>],
) -> Result<(), Failure> {
    for other in all.iter().filter(|other| other.spec().name != service.spec().name) {
        // After two networks were merged, two services may have the same address. Both keep it.
        if before.is_some_and(|before| before.shared_address(other).is_some()) {
            continue;
        }
        let Some(addr) = service.shared_address(other) else { continue };
        // A subnet stands for an address that is yet to be allocated.
        if service.spec().addresses.iter().all(|own| own.subnet().addr() != addr || own.size() <= 2) {
            let error = format!("{addr} is the address of the service {}", other.spec().name);
            return Err(Failure::taken(error).hint("leave out --address, and the service gets a free one"));
        }
    }
    Ok(())
}

/// Refuses a service that would publish the router's port, or a port that another service publishes on the same hosts.
pub(crate) fn ensure_own_ports(service: &Service, all: &[Arc<Service>], router_port: u16) -> Result<(), Failure> {
    let Some(own) = service.publication() else {
        return Ok(());
    };
    if own.address.is_none() && own.ports.iter().any(|port| port.port == router_port) {
        return Err(Failure::taken(format!("{router_port} is the routers' port")).hint("publish another port"));
    }
    for other in all.iter().filter(|other| other.spec().name != service.spec().name) {
        if let Some(port) = shared_port(service, other) {
            let error = format!("the service {} publishes {port} already", other.spec().name);
            return Err(Failure::taken(error).hint("publish another port, or on other hosts"));
        }
    }
    Ok(())
}

/// Returns a port that two services publish at the addresses of one host, if there is one.
pub(crate) fn shared_port(service: &Service, other: &Service) -> Option<String> {
    let (own, theirs) = service.publication().zip(other.publication())?;
    let share_hosts =
        own.hosts.is_empty() || theirs.hosts.is_empty() || own.hosts.iter().any(|host| theirs.hosts.contains(host));
    if !share_hosts || own.address.is_some() || theirs.address.is_some() {
        return None;
    }
    let mut ports = own.ports.iter();
    let port = ports
        .find(|port| theirs.ports.iter().any(|taken| (taken.protocol, taken.port) == (port.protocol, port.port)))?;
    Some(format!("{}/{}", port.port, port.protocol))
}

/// Returns the DNS names of all services and of things `outside`. `awaited` has the name and the project of the services
/// that are about to be declared, and `namesakes` gives the addresses of containers that keep a service's name.
pub(crate) fn names(
    all: &[Arc<Service>],
    awaited: &BTreeSet<(String, String)>,
    outside: impl Iterator<Item = (Name, FixedName)>,
    table: &NameTable,
    domain: &Domain,
    namesakes: impl Fn(&str, &Name) -> Vec<IpAddr>,
) -> FixedNames {
    let in_projects = all.iter().filter(|service| service.project().is_some_and(|project| !project.is_empty()));
    let mut of_projects: BTreeSet<&str> = in_projects.map(|service| service.bare_name()).collect();
    of_projects.extend(awaited.iter().map(|(name, _)| name.as_str()));

    let mut common = Vec::new();
    let mut declared = Vec::new();
    for service in all {
        let spec = service.spec();
        let Ok(name) = Name::new(service.bare_name(), domain) else {
            continue;
        };
        let addresses = spec.addresses.iter().map(|cidr| cidr.addr()).collect();
        let meaning = FixedName { addresses, namesakes: namesakes(&spec.name, &name) };
        if let Some(project) = service.project()
            && of_projects.contains(service.bare_name())
        {
            let subnets = spec.addresses.iter().filter_map(|cidr| Subnet::around(cidr.addr(), cidr.prefix())).collect();
            declared.push((name, ProjectService { project: project.to_owned(), subnets, meaning }));
        } else {
            common.push((name, meaning));
        }
    }
    // A project whose service is yet to start must not get that of another meanwhile.
    for (name, project) in awaited.iter().filter(|(name, _)| all.iter().any(|service| service.bare_name() == name)) {
        let meaning = FixedName { addresses: Vec::new(), namesakes: Vec::new() };
        let service = ProjectService { project: project.clone(), subnets: Vec::new(), meaning };
        declared.extend(Name::new(name, domain).ok().map(|name| (name, service)));
    }

    let mut names: FixedNames = common.into_iter().chain(outside).collect();
    for (name, service) in declared {
        names.declare(name, service, |qualified| table.records_of(qualified).next().is_some());
    }
    names
}
