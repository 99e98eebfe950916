//! What a name stands for. Every tool takes the same ones: those that containers use, of every engine, services and
//! hosts, and what `weft attach` takes.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::bail;
use weft_api::directory::Container;
use weft_api::project::Claim;
use weft_api::report::Reach;
use weft_api::service::{Port, ServiceStatus};
use weft_api::{Client, Report};
use weft_engines::Target;
use weft_linux::container::attach::inspect;
use weft_linux::net::netns::NetNs;
use weft_wire::PeerName;

use crate::caller::Missing;
use crate::output::joined;

/// How many hosts that are down are named.
const MAX_NAMED: usize = 4;

/// All that has a name, as this host knows it.
#[derive(Debug)]
pub(crate) struct Names {
    pub(crate) report: Report,
    pub(crate) containers: Vec<Container>,
    /// The hosts that are Kubernetes nodes.
    pub(crate) nodes: BTreeSet<PeerName>,
    pub(crate) services: Vec<ServiceStatus>,
}

/// What a name stands for.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Found<'a> {
    Addresses(Vec<IpAddr>),
    Service(&'a ServiceStatus),
    Host(PeerName, Reach),
}

impl Names {
    /// Asks the router.
    pub(crate) async fn read(client: &Client) -> anyhow::Result<Self> {
        let report = client.status().await?;
        let services = match client.service_statuses().await {
            Err(error) if error.is_not_found() => Vec::new(),
            found => found?.services,
        };
        let listed = client.containers_with_nodes().await?;
        Ok(Self { report, containers: listed.containers, nodes: listed.nodes, services })
    }

    /// What a text stands for to a container with the addresses `client`, or else to this host's engines.
    ///
    /// # Errors
    /// [`Missing`].
    pub(crate) async fn find(&self, client: &[IpAddr], text: &str) -> anyhow::Result<Found<'_>> {
        if let Some(found) = self.known(client, text)? {
            return Ok(found);
        }
        match engine_namespace(text).await {
            Some(ns) => match self.addresses_in(&ns).await? {
                addresses if addresses.is_empty() => Err(Missing(unattached(text)).into()),
                addresses => Ok(Found::Addresses(addresses)),
            },
            None => Err(self.unknown(text).into()),
        }
    }

    /// As [`Self::find`], where a service stands for its backends.
    ///
    /// # Errors
    /// There is no such name, or it is a host's.
    pub(crate) async fn addresses(&self, text: &str) -> anyhow::Result<Vec<IpAddr>> {
        match self.find(&[], text).await? {
            Found::Addresses(addresses) => Ok(addresses),
            Found::Service(service) => Ok(service.info.backends.clone()),
            Found::Host(..) => bail!(is_a_host(text)),
        }
    }

    /// Takes a text for an address, a pod, a name of the client's Compose project, a service, a name, or a host.
    fn known(&self, client: &[IpAddr], text: &str) -> Result<Option<Found<'_>>, Missing> {
        if let Ok(address) = text.parse() {
            let service = self.service_at(address).map(Found::Service);
            return Ok(service.or(Some(Found::Addresses(vec![address]))));
        }
        if let Some(pod) = self.containers.iter().find(|container| container.pod(&self.nodes).as_deref() == Some(text))
        {
            return Ok(Some(Found::Addresses(pod.addresses.clone())));
        }
        let name = self.short(text);
        if let Some(Claim { project, name }) = self.claim(client, &name) {
            let stopped = format!("{text} of the project {project} is not running on weft's network: start it");
            return self.named(&format!("{name}.{project}")).map(Some).ok_or(Missing(stopped));
        }
        let mut services = self.services.iter();
        let service = services.find(|one| one.info.service.name == name);
        let is_host =
            |(id, nickname, _): &(PeerName, &str, _)| nickname.to_lowercase() == name || id.to_string() == name;
        // A replacement comes before the dead host whose name it has.
        let hosts = self.report.router.hosts().filter(is_host);
        let host = hosts.min_by_key(|(.., reach)| *reach == Reach::Unreachable);
        Ok(service
            .map(Found::Service)
            .or_else(|| self.named(&name))
            .or(host.map(|(id, _, reach)| Found::Host(id, reach))))
    }

    /// A name in lower case and without the domain.
    pub(crate) fn short(&self, text: &str) -> String {
        let name = text.trim_end_matches('.').to_lowercase();
        let suffix = format!(".{}", self.domain());
        name.strip_suffix(&suffix).unwrap_or(&name).to_owned()
    }

    /// The network's domain, without a final dot.
    pub(crate) fn domain(&self) -> &str {
        let dns = self.report.dns.as_ref();
        dns.map_or("", |dns| dns.domain.trim_end_matches('.'))
    }

    /// The addresses of a short name, or else those that it had on hosts that are down.
    fn named(&self, name: &str) -> Option<Found<'_>> {
        let full = format!("{name}.{}.", self.domain());
        let entries = self.report.dns.iter().flat_map(|dns| &dns.entries);
        let entries = entries.filter(|entry| entry.name.eq_ignore_ascii_case(&full));
        let mut addresses: Vec<IpAddr> = entries.map(|entry| entry.address).collect();
        if addresses.is_empty() {
            let containers = self.containers.iter();
            let former = containers.filter(|one| one.names.iter().any(|own| own == name));
            addresses.extend(former.flat_map(|one| &one.addresses));
        }
        (!addresses.is_empty()).then_some(Found::Addresses(addresses))
    }

    /// The claim that the Compose project of a client has on a name.
    fn claim(&self, client: &[IpAddr], name: &str) -> Option<Claim> {
        let (entries, domain) = (&self.report.dns.as_ref()?.entries, self.domain());
        let claims: BTreeSet<Claim> = entries.iter().filter_map(|entry| Claim::parse(&entry.name, domain)).collect();
        let own: Vec<&str> = entries
            .iter()
            .filter(|entry| client.contains(&entry.address))
            .map(|entry| entry.name.trim_end_matches('.'))
            .collect();
        let is_own = |claim: &&Claim| own.contains(&claim.qualified(domain).as_str());
        let claim = Claim { project: claims.iter().find(is_own)?.project.clone(), name: name.to_owned() };
        claims.contains(&claim).then_some(claim)
    }

    /// The service with this virtual address.
    pub(crate) fn service_at(&self, address: IpAddr) -> Option<&ServiceStatus> {
        self.services.iter().find(|one| {
            let mut own = one.info.service.addresses.iter();
            own.any(|cidr| cidr.addr() == address)
        })
    }

    /// The container with this address.
    pub(crate) fn container_at(&self, address: IpAddr) -> Option<&Container> {
        let containers = self.containers.iter();
        let holders = containers.filter(|one| one.addresses.contains(&address));
        holders.min_by_key(|one| one.down)
    }

    /// The name of the container with this address, or else the address.
    pub(crate) fn name_of(&self, address: IpAddr) -> String {
        match self.container_at(address) {
            Some(container) if !container.names.is_empty() => container.display_name(&self.nodes),
            _ => address.to_string(),
        }
    }

    /// The addresses in a namespace that are weft's. Engines choose their own interface names.
    pub(crate) async fn addresses_in(&self, ns: &NetNs) -> anyhow::Result<Vec<IpAddr>> {
        let views = inspect(ns, "").await?;
        let all = views.iter().flat_map(|view| &view.addresses);
        let is_ours = |addr: &IpAddr| {
            self.report.holders().any(|holder| holder.cidr.addr() == *addr)
                || self.container_at(*addr).is_some_and(|one| one.port.is_some())
        };
        Ok(all.map(|cidr| cidr.addr()).filter(is_ours).collect())
    }

    /// The backends of a service, with the port that stands for the one asked for; without one, its first.
    ///
    /// # Errors
    /// Why the service refuses such a connection.
    pub(crate) fn backends<'a>(
        &self,
        service: &'a ServiceStatus,
        asked: Option<&(String, u16)>,
    ) -> Result<(&'a [IpAddr], Port), String> {
        let (info, spec) = (&service.info, &service.info.service);
        let is_asked = |port: &&Port| {
            asked.is_none_or(|(protocol, number)| port.protocol.label() == protocol && port.port == *number)
        };
        let Some(port) = spec.ports.iter().find(is_asked) else {
            let ports = spec.ports.iter().map(|it| format!("{}/{}", it.port, it.protocol));
            return Err(format!("the service {} has no such port, only {}", spec.name, joined(ports, ", ")));
        };
        if info.backends.is_empty() {
            let trouble = info.trouble.join("; ");
            return Err(format!("the service {} has no healthy backend: {trouble}{}", spec.name, self.down_note()));
        }
        Ok((&info.backends, *port))
    }

    /// Why no container answers at an address that none is known to have.
    pub(crate) fn nobody(&self, address: IpAddr) -> String {
        match self.container_at(address).filter(|one| one.down) {
            Some(one) => format!("{} ran on {}, which is down or unreachable", one.display_name(&self.nodes), one.host),
            None => format!(
                "no container has the address {address}: `weft ps --all` lists those that run{}",
                self.down_note()
            ),
        }
    }

    /// The error for an unknown name.
    pub(crate) fn unknown(&self, name: &str) -> Missing {
        Missing(format!(
            "no container, service or host is called {name}: `weft dns list` lists all names{}",
            self.down_note()
        ))
    }

    /// Names the hosts that are down, where what is missing may have run.
    fn down_note(&self) -> String {
        let router = &self.report.router;
        let down = router.hosts().filter(|(.., reach)| *reach == Reach::Unreachable);
        let down: Vec<_> = down.take(MAX_NAMED).map(|(id, ..)| router.host_name(id)).collect();
        match down.as_slice() {
            [] => String::new(),
            [one] => format!("; {one} is down"),
            several => format!("; {} are down", several.join(", ")),
        }
    }
}

/// The namespace of a running container of this host, given as to `weft attach`.
pub(crate) async fn engine_namespace(text: &str) -> Option<NetNs> {
    let target: Target = text.parse().ok()?;
    weft_engines::Container::find(&target).await.ok()?.ns
}

/// The message for a container without an address.
pub(crate) fn unattached(name: &str) -> String {
    format!("{name} is not on the network: `weft attach` puts it there")
}

/// The message for a host where a container is needed.
pub(crate) fn is_a_host(name: &str) -> String {
    format!("{name} is a host: name a container, or its address")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{busy, peer};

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
        let known = |text: &str| names.known(&[], text).unwrap();
        let address = |text: &str| Some(Found::Addresses(vec![text.parse().unwrap()]));
        assert_eq!(known("10.9.9.9"), address("10.9.9.9"));
        let entry = &names.report.dns.as_ref().unwrap().entries[0];
        for typed in [entry.name.clone(), entry.name.to_uppercase(), names.short(&entry.name)] {
            assert!(matches!(known(&typed), Some(Found::Addresses(all)) if all.contains(&entry.address)));
        }
        for typed in ["shop", "SHOP.weft.local.", "10.32.0.9"] {
            assert_eq!(known(typed), Some(Found::Service(&names.services[0])));
        }
        assert!(matches!(known("HOST2"), Some(Found::Host(id, _)) if id == peer(2)));
        assert_eq!(known("nothing"), None);
    }

    #[test]
    fn a_container_of_a_dead_host_is_still_known() {
        let (names, address) = (names(), "10.32.9.9".parse().unwrap());
        assert_eq!(names.known(&[], "lost").unwrap(), Some(Found::Addresses(vec![address])));
        assert_eq!(names.nobody(address), "lost ran on host9, which is down or unreachable");
    }

    #[test]
    fn a_service_leads_to_its_backends_at_its_own_ports_only() {
        let names = names();
        let ask = |port| names.backends(&names.services[0], Some(&("tcp".to_owned(), port)));
        assert_eq!(ask(80).unwrap().1.target, 8080);
        assert!(ask(8080).unwrap_err().ends_with("no such port, only 80/tcp"));
    }
}
