//! The warnings about gateways and services, each with the absent host that explains it, if one does.

use std::collections::BTreeMap;

use weft_api::codes::Code;
use weft_api::monitoring::{Problem, SubjectKind};
use weft_api::service::NAME_LABEL;
use weft_gossip::Kind;
use weft_rules::Subject;
use weft_rules::gateway::{Gateway, rank};
use weft_rules::manifest::OutsideName;
use weft_rules::service::{Service, address_conflict_warning};
use weft_wire::PeerName;

use super::Status;
use crate::Object;
use crate::gateways::floating;
use crate::objects::service::shared_port;
use crate::warning::{MAX_NAMED, object_subject};

/// The hosts that are down, with their nicknames.
type DownHosts = BTreeMap<PeerName, String>;

impl Status<'_> {
    /// Returns warnings about faulty gateways, and about containers that lack their gateway routes.
    pub(super) fn gateway_warnings(&self) -> Vec<Problem> {
        let down = self.down_hosts();
        let mut warnings = Vec::new();
        for gateway in &self.derived.selectors.gateways {
            let errors = self.gateways.errors(gateway, self.mesh);
            if !errors.is_empty() {
                let caused_by = sole_cause(&gateway_causes(gateway, &down), &errors);
                let subject = object_subject(Kind::Gateway, gateway.id());
                let text = format!("gateway {}: {}", gateway.id(), errors.join("; "));
                warnings.push(Problem::new(Code::Gateway, subject, text).caused_by(caused_by));
            }
        }
        for (container, why) in self.container_errors(Subject::Routes) {
            let text = format!("the container {container} does not use its gateway: {why}");
            warnings.push(Problem::new(Code::GatewayUnused, SubjectKind::Container.named(container), text));
        }
        warnings
    }

    /// Returns warnings about faulty services, and about local clients that do not reach services.
    pub(super) fn service_warnings(&self) -> Vec<Problem> {
        let services = &self.derived.selectors.services;
        let mut warnings = Vec::new();
        for service in services {
            if let Some(why) = address_conflict_warning(service, services.iter()) {
                warnings.push(Problem::new(Code::Service, object_subject(Kind::Service, service.id()), why));
            }
        }
        warnings.extend(self.service_client_warnings());
        warnings.extend_from_slice(&self.containers.declared.warnings);
        warnings.extend(self.shared_service_names());
        warnings.extend(self.port_clashes().take(MAX_NAMED));
        warnings.extend(self.taken_names().take(MAX_NAMED));

        let down = self.down_hosts();
        let mut missing = self.missing_backends();
        for service in services {
            let mut errors = self.service_errors(service);
            let mut causes = publication_causes(service, &down);
            if let Some(why) = missing.remove(service.spec().name.as_str()) {
                errors.push(format!("{why}; start or undrain a backend, or remove the service"));
                causes.extend(self.down_backend_host(service, &down));
            } else if let Some(record) = self.down_record(service) {
                causes.extend(record.hosts.iter().find(|host| down.contains_key(host)));
            }
            if !errors.is_empty() {
                let caused_by = sole_cause(&causes, &errors);
                let subject = object_subject(Kind::Service, service.id());
                let text = format!("service {}: {}", service.id(), errors.join("; "));
                warnings.push(Problem::new(Code::Service, subject, text).caused_by(caused_by));
            }
        }
        warnings
    }

    /// Finds the services that publish one port, as two admins can bring about during a partition.
    fn port_clashes(&self) -> impl Iterator<Item = Problem> {
        let published = self.derived.selectors.services.iter().filter(|service| service.publication().is_some());
        published.clone().enumerate().filter_map(move |(index, service)| {
            published.clone().skip(index + 1).find_map(|other| {
                let port = shared_port(service, other)?;
                let text = format!(
                    "the services {} and {} both publish {port}, and only one of them gets its connections: publish another port for one",
                    service.id(),
                    other.id()
                );
                Some(Problem::new(Code::PortClash, object_subject(Kind::Service, service.id()), text))
            })
        })
    }

    /// Finds the services, and the labels of local containers, that claim the name of something outside.
    fn taken_names(&self) -> impl Iterator<Item = Problem> {
        let added = self.objects.all::<Service>().filter_map(|service| {
            let name = self.objects.get::<OutsideName>(&service.spec().name)?.id();
            Some(name_taken(&name, "the service of that name"))
        });
        let declared = self.containers.local().filter_map(|container| {
            let name = self.objects.get::<OutsideName>(container.labels.as_ref()?.get(NAME_LABEL)?)?.id();
            let container = self.name_or_address(*container.addresses.first()?);
            Some(name_taken(&name, &format!("the service that {container} declares")))
        });
        added.chain(declared)
    }

    fn down_hosts(&self) -> DownHosts {
        let down = &self.mesh.other_hosts() - &self.mesh.reachable();
        self.mesh.nicknames().into_iter().filter(|(host, _)| down.contains(host)).collect()
    }

    fn down_backend_host(&self, service: &Service, down: &DownHosts) -> Option<PeerName> {
        down.keys().copied().find(|host| {
            let mut lists = self.services.last_containers.get(host).into_iter();
            lists.any(|list| list.iter().filter_map(|one| one.labels.as_ref()).any(|labels| service.selects(labels)))
        })
    }
}

/// Returns the first of the `causes`, if there is one for each of the `errors`.
fn sole_cause(causes: &[PeerName], errors: &[String]) -> Option<PeerName> {
    if causes.len() >= errors.len() { causes.first().copied() } else { None }
}

/// Returns a host for each error of a gateway that is due to one: it is missed, or none is left to carry the gateway.
fn gateway_causes(gateway: &Gateway, down: &DownHosts) -> Vec<PeerName> {
    let mut causes = down_among(&gateway.spec().hosts, down);
    if causes.len() == gateway.spec().hosts.len() {
        causes.extend(causes.first().copied());
    }
    causes
}

fn publication_causes(service: &Service, down: &DownHosts) -> Vec<PeerName> {
    match (floating(service), service.publication()) {
        (Some(gateway), _) => gateway_causes(&gateway, down),
        (None, Some(publication)) => down_among(&publication.hosts, down),
        (None, None) => Vec::new(),
    }
}

fn down_among(hosts: &[String], down: &DownHosts) -> Vec<PeerName> {
    let named = down.iter().filter(|(host, nickname)| !hosts.is_empty() && rank(hosts, **host, nickname).is_some());
    named.map(|(host, _)| *host).collect()
}

fn name_taken(name: &str, claimant: &str) -> Problem {
    let text = format!(
        "the name {name} leads to the addresses that an admin has given it, and not to {claimant}: rename the service, or remove the name with `weft dns remove ADDRESS --name {name}`"
    );
    Problem::new(Code::NameTaken, SubjectKind::Name.named(name), text)
}
