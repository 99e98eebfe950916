//! Resolves the names that users give to commands. All diagnostic commands accept the same names: the DNS names of
//! containers of every engine, services, hosts, and the container arguments of `weft attach`.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::bail;
use weft_api::directory::DirectoryContainer;
use weft_api::project::Claim;
use weft_api::report::Reach;
use weft_api::service::{Port, ServiceStatus};
use weft_api::{Client, Report};
use weft_attach::Target;
use weft_linux::container::attach::inspect;
use weft_linux::net::netns::NetNs;
use weft_terminal::caller::NotFoundError;
use weft_terminal::output::joined;
use weft_wire::PeerName;

/// The maximum number of unreachable hosts that an error message lists, so that it stays short.
const MAX_LISTED_DOWN_HOSTS: usize = 4;

/// A snapshot of the containers, services and hosts that this host's router knows, in which names are looked up.
#[derive(Debug)]
pub(crate) struct Names {
    pub(crate) report: Report,
    pub(crate) containers: Vec<DirectoryContainer>,
    /// The hosts that are Kubernetes nodes.
    pub(crate) nodes: BTreeSet<PeerName>,
    pub(crate) services: Vec<ServiceStatus>,
}

/// The containers, service or host that a name resolves to.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Resolved<'a> {
    Addresses(Vec<IpAddr>),
    Service(&'a ServiceStatus),
    Host(PeerName, Reach),
}

impl Names {
    /// Fetches the status, services and containers from the router.
    pub(crate) async fn read(client: &Client) -> anyhow::Result<Self> {
        let report = client.status().await?;
        let services = client.services().await?.services;
        let listed = client.containers().await?;
        Ok(Self { report, containers: listed.containers, nodes: listed.nodes, services })
    }

    /// Resolves a name as a container with the addresses `client` would, and falls back on this host's engines.
    ///
    /// # Errors
    /// [`NotFoundError`], if the name is unknown or its container is not on the network.
    pub(crate) async fn find(&self, client: &[IpAddr], text: &str) -> anyhow::Result<Resolved<'_>> {
        if let Some(found) = self.resolve(client, text)? {
            return Ok(found);
        }
        let Some(ns) = engine_namespace(text).await else {
            return Err(self.unknown(text).into());
        };
        let addresses = self.addresses_in(&ns).await?;
        if addresses.is_empty() {
            return Err(NotFoundError(unattached_message(text)).into());
        }
        Ok(Resolved::Addresses(addresses))
    }

    /// Resolves a name to container addresses. A service resolves to the addresses of its backends.
    ///
    /// # Errors
    /// There is no such name, or it is a host's.
    pub(crate) async fn addresses(&self, text: &str) -> anyhow::Result<Vec<IpAddr>> {
        match self.find(&[], text).await? {
            Resolved::Addresses(addresses) => Ok(addresses),
            Resolved::Service(service) => Ok(service.backends.clone()),
            Resolved::Host(..) => bail!(host_instead_of_container_message(text)),
        }
    }

    /// Resolves a text from the snapshot alone. Tries, in order: an address, a pod, a name in the client's Compose
    /// project, a service, a DNS name and a host.
    fn resolve(&self, client: &[IpAddr], text: &str) -> Result<Option<Resolved<'_>>, NotFoundError> {
        if let Ok(address) = text.parse() {
            let service = self.service_at(address).map(Resolved::Service);
            return Ok(service.or(Some(Resolved::Addresses(vec![address]))));
        }
        if let Some(pod) = self.containers.iter().find(|container| container.pod(&self.nodes).as_deref() == Some(text))
        {
            return Ok(Some(Resolved::Addresses(pod.addresses.clone())));
        }

        let name = self.short_name(text);
        if let Some(Claim { project, name }) = self.project_claim(client, &name) {
            let stopped = format!("{text} of the project {project} is not running on weft's network: start it");
            return self.resolve_dns_name(&format!("{name}.{project}")).map(Some).ok_or(NotFoundError(stopped));
        }
        if let Some(service) = self.service_called(client, &name) {
            return Ok(Some(Resolved::Service(service)));
        }
        if let Some(found) = self.resolve_dns_name(&name) {
            return Ok(Some(found));
        }

        // A reachable host wins over a dead one with the same nickname, which it has replaced.
        let host = self
            .report
            .router
            .hosts()
            .filter(|(id, nickname, _)| nickname.to_lowercase() == name || id.to_string() == name)
            .min_by_key(|(.., reach)| *reach == Reach::Unreachable);
        Ok(host.map(|(id, _, reach)| Resolved::Host(id, reach)))
    }

    /// Returns a name in lower case and without the network's domain.
    pub(crate) fn short_name(&self, text: &str) -> String {
        let name = text.trim_end_matches('.').to_lowercase();
        let suffix = format!(".{}", self.domain());
        name.strip_suffix(&suffix).unwrap_or(&name).to_owned()
    }

    /// Returns the network's DNS domain, without a final dot.
    pub(crate) fn domain(&self) -> &str {
        let dns = self.report.dns.as_ref();
        dns.map_or("", |dns| dns.domain.trim_end_matches('.'))
    }

    /// Returns the addresses of a short name. If it has no DNS entry, returns its last addresses on hosts that are down.
    fn resolve_dns_name(&self, name: &str) -> Option<Resolved<'_>> {
        let full_name = format!("{name}.{}.", self.domain());
        let mut addresses: Vec<IpAddr> = self
            .report
            .dns
            .iter()
            .flat_map(|dns| &dns.entries)
            .filter(|entry| entry.name.eq_ignore_ascii_case(&full_name))
            .map(|entry| entry.address)
            .collect();
        if addresses.is_empty() {
            for container in &self.containers {
                if container.names.iter().any(|own| own == name) {
                    addresses.extend(&container.addresses);
                }
            }
        }
        if addresses.is_empty() { None } else { Some(Resolved::Addresses(addresses)) }
    }

    /// Returns the service that a name means for a client, to which several projects may offer one.
    fn service_called(&self, client: &[IpAddr], name: &str) -> Option<&ServiceStatus> {
        let listed_as = |name: &str| self.services.iter().find(|status| status.service.name == name);
        let own = self.project_claims(client).and_then(|(project, _)| listed_as(&format!("{name}.{project}")));
        let mut namesakes = self.services.iter().filter(|status| status.service.name.split('.').next() == Some(name));
        let near = namesakes
            .find(|status| status.service.addresses.iter().any(|cidr| client.iter().any(|addr| cidr.contains(*addr))));
        own.or(near).or_else(|| listed_as(name))
    }

    /// Returns the claim that the client's Compose project has on a name, if any.
    fn project_claim(&self, client: &[IpAddr], name: &str) -> Option<Claim> {
        let (project, claims) = self.project_claims(client)?;
        let claim = Claim { project, name: name.to_owned() };
        claims.contains(&claim).then_some(claim)
    }

    /// Returns the client's Compose project, if it has one, with the claims of all projects.
    fn project_claims(&self, client: &[IpAddr]) -> Option<(String, BTreeSet<Claim>)> {
        let entries = &self.report.dns.as_ref()?.entries;
        let domain = self.domain();
        let claims: BTreeSet<Claim> = entries.iter().filter_map(|entry| Claim::parse(&entry.name, domain)).collect();
        let client_names: Vec<&str> = entries
            .iter()
            .filter(|entry| client.contains(&entry.address))
            .map(|entry| entry.name.trim_end_matches('.'))
            .collect();
        let client_claim = claims.iter().find(|claim| client_names.contains(&claim.qualified(domain).as_str()))?;
        Some((client_claim.project.clone(), claims))
    }

    /// Returns the service with this virtual address.
    pub(crate) fn service_at(&self, address: IpAddr) -> Option<&ServiceStatus> {
        self.services.iter().find(|status| status.service.addresses.iter().any(|cidr| cidr.addr() == address))
    }

    /// Returns the container with this address, preferring one whose host is up.
    pub(crate) fn container_at(&self, address: IpAddr) -> Option<&DirectoryContainer> {
        self.containers
            .iter()
            .filter(|container| container.addresses.contains(&address))
            .min_by_key(|container| container.down)
    }

    /// Returns the name of the container with this address, or the address as text if there is no name.
    pub(crate) fn name_of(&self, address: IpAddr) -> String {
        match self.container_at(address) {
            Some(container) if !container.names.is_empty() => container.display_name(&self.nodes),
            _ => address.to_string(),
        }
    }

    /// Returns the addresses in a namespace that belong to weft. Searches all interfaces, since engines choose their names.
    pub(crate) async fn addresses_in(&self, ns: &NetNs) -> anyhow::Result<Vec<IpAddr>> {
        let interfaces = inspect(ns, "").await?;
        Ok(interfaces
            .iter()
            .flat_map(|interface| &interface.addresses)
            .map(|cidr| cidr.addr())
            .filter(|address| self.is_local_address(*address))
            .collect())
    }

    /// Returns whether a container of this host has this address on the network.
    fn is_local_address(&self, address: IpAddr) -> bool {
        self.report.holders().any(|holder| holder.cidr.addr() == address)
            || self.container_at(address).is_some_and(|container| container.port.is_some())
    }

    /// Returns the backends of a service, and its port with the requested protocol and number, by default its first.
    ///
    /// # Errors
    /// The service has no such port, or no healthy backend.
    pub(crate) fn backends<'a>(
        &self,
        status: &'a ServiceStatus,
        requested: Option<&(String, u16)>,
    ) -> Result<(&'a [IpAddr], Port), String> {
        let spec = &status.service;
        let port = spec.ports.iter().find(|port| {
            requested.is_none_or(|(protocol, number)| port.protocol.label() == protocol && port.port == *number)
        });
        let Some(port) = port else {
            let ports = spec.ports.iter().map(|port| format!("{}/{}", port.port, port.protocol));
            return Err(format!("the service {} has no such port, only {}", spec.name, joined(ports, ", ")));
        };
        if status.backends.is_empty() {
            let faults = status.trouble.join("; ");
            return Err(format!(
                "the service {} has no healthy backend: {faults}{}",
                spec.name,
                self.down_hosts_suffix()
            ));
        }
        Ok((&status.backends, *port))
    }

    /// Returns the message for an address at which no running container is known.
    pub(crate) fn no_container_message(&self, address: IpAddr) -> String {
        match self.container_at(address).filter(|container| container.down) {
            Some(container) => format!(
                "{} ran on {}, which is down or unreachable",
                container.display_name(&self.nodes),
                container.host
            ),
            None => format!(
                "no container has the address {address}: `weft ps --all` lists those that run{}",
                self.down_hosts_suffix()
            ),
        }
    }

    /// Returns the error for an unknown name.
    pub(crate) fn unknown(&self, name: &str) -> NotFoundError {
        NotFoundError(format!(
            "no container, service or host is called {name}: `weft dns list` lists all names{}",
            self.down_hosts_suffix()
        ))
    }

    /// Returns a suffix for a "not found" message that lists the hosts that are down, since the item may have run there.
    fn down_hosts_suffix(&self) -> String {
        let router = &self.report.router;
        let down: Vec<_> = router
            .hosts()
            .filter(|(.., reach)| *reach == Reach::Unreachable)
            .take(MAX_LISTED_DOWN_HOSTS)
            .map(|(id, ..)| router.host_name(id))
            .collect();
        match down.as_slice() {
            [] => String::new(),
            [host] => format!("; {host} is down"),
            several => format!("; {} are down", several.join(", ")),
        }
    }
}

/// Returns the network namespace of a running container of this host, named in the syntax of `weft attach`.
pub(crate) async fn engine_namespace(text: &str) -> Option<NetNs> {
    let target: Target = text.parse().ok()?;
    weft_attach::AttachableContainer::find(&target).await.ok()?.ns
}

/// Returns the error message for a container without an address.
pub(crate) fn unattached_message(name: &str) -> String {
    format!("{name} is not on the network: attach it with `weft attach`")
}

/// Returns the error message for a host where a container is needed.
pub(crate) fn host_instead_of_container_message(name: &str) -> String {
    format!("{name} is a host: name a container, or its address")
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use weft_status::testing::{busy, peer};

    use super::*;

    fn names() -> Names {
        let service = json!({
            "service": { "name": "shop", "ports": [{ "port": 80, "target": 8080 }], "labels": {}, "addresses": ["10.32.0.9/12"] },
            "since": 1, "backends": ["10.32.0.1"], "trouble": [],
        });
        let lost = json!({
            "name": "lost", "names": ["lost"], "id": "a", "addresses": ["10.32.9.9"], "network": "default",
            "peer": peer(9), "host": "host9", "down": true, "labels": null,
        });
        Names {
            nodes: BTreeSet::new(),
            report: busy(),
            containers: vec![serde_json::from_value(lost).unwrap()],
            services: vec![serde_json::from_value(service).unwrap()],
        }
    }

    #[test]
    fn addresses_names_services_and_hosts_are_told_apart() {
        let names = names();
        let known = |text: &str| names.resolve(&[], text).unwrap();
        let address = |text: &str| Some(Resolved::Addresses(vec![text.parse().unwrap()]));
        assert_eq!(known("10.9.9.9"), address("10.9.9.9"));
        let entry = &names.report.dns.as_ref().unwrap().entries[0];
        for typed in [entry.name.clone(), entry.name.to_uppercase(), names.short_name(&entry.name)] {
            assert!(matches!(known(&typed), Some(Resolved::Addresses(all)) if all.contains(&entry.address)));
        }
        for typed in ["shop", "SHOP.weft.local.", "10.32.0.9"] {
            assert_eq!(known(typed), Some(Resolved::Service(&names.services[0])));
        }
        assert!(matches!(known("HOST2"), Some(Resolved::Host(id, _)) if id == peer(2)));
        assert_eq!(known("nothing"), None);
    }

    #[test]
    fn of_the_services_of_several_projects_a_client_means_the_one_in_its_subnet() {
        let mut names = names();
        let mut second = names.services[0].clone();
        second.service.name = "shop.stage".to_owned();
        second.service.addresses = vec!["172.16.4.9/22".parse().unwrap()];
        names.services.push(second);
        for (client, index) in [([10, 32, 0, 7], 0), ([172, 16, 4, 7], 1)] {
            let found = names.resolve(&[client.into()], "shop").unwrap();
            assert_eq!(found, Some(Resolved::Service(&names.services[index])));
        }
    }

    #[test]
    fn a_container_of_a_dead_host_is_still_known() {
        let names = names();
        let address = "10.32.9.9".parse().unwrap();
        assert_eq!(names.resolve(&[], "lost").unwrap(), Some(Resolved::Addresses(vec![address])));
        assert_eq!(names.no_container_message(address), "lost ran on host9, which is down or unreachable");
    }

    #[test]
    fn service_resolves_to_backends_only_on_its_declared_ports() {
        let names = names();
        let ask = |port| names.backends(&names.services[0], Some(&("tcp".to_owned(), port)));
        assert_eq!(ask(80).unwrap().1.target, 8080);
        assert!(ask(8080).unwrap_err().ends_with("no such port, only 80/tcp"));
    }
}
