//! Builds the desired links and rules from a peer's parts.
//!
//! Invariant: what is built here depends on the fields of [`Sources`] alone, so building it twice changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use weft_api::docker_ports::PortRange;
use weft_gossip::Kind;
use weft_rules::policy::{Host, Interface};
use weft_rules::service::Publishing;
use weft_rules::tables::docker_bridges::JoinedBridge;
use weft_rules::{
    ByHost, ContainerPort, Containers as DesiredContainers, Desired, Exposed, GatewayRules, HostFilter, HostFlows,
    Links, Part, PolicyRules, PublishedRules, ServiceRules,
};
use weft_wire::Network;

use super::Derived;
use crate::access::Access;
use crate::containers::Containers;
use crate::exposure::Exposure;
use crate::gateways::{self, Gateways};
use crate::kernel::Kernel;
use crate::kubernetes::Cluster;
use crate::mesh::Mesh;
use crate::networks::Networks;
use crate::objects::Objects;
use crate::services::Services;
use crate::{Config, convert};

/// The parts of a peer from which the desired links and rules are built.
pub(super) struct Sources<'a> {
    pub(super) config: &'a Config,
    pub(super) mesh: &'a Mesh,
    pub(super) objects: &'a Objects,
    pub(super) containers: &'a Containers,
    pub(super) networks: &'a Networks,
    pub(super) exposure: &'a Exposure,
    pub(super) access: &'a Access,
    pub(super) gateways: &'a Gateways,
    pub(super) services: &'a Services,
    pub(super) cluster: &'a Cluster,
    pub(super) derived: &'a Derived,
    pub(super) kernel: &'a Kernel,
}

impl Sources<'_> {
    /// Returns the desired state with its links, the host's filter and the address ranges brought up to date.
    pub(super) fn with_links(&self) -> Desired {
        let mut desired = self.kernel.desired.clone();
        let ranges: Vec<_> = self.mesh.ipam.iter().map(|pool| convert::api_cidr(&pool.pool())).collect();
        let docker_bridges = Vec::from_iter(
            self.networks
                .docker_bridges()
                .map(|bridge| JoinedBridge { access: self.access.to(&bridge.docker.key), ..bridge }),
        );
        desired.links.set(Links {
            exposed: self.exposure.cidrs(),
            networks: self.networks.desired(),
            awaits_containers: !docker_bridges.is_empty() && !self.derived.is_up_to_date(),
            docker_bridges,
        });
        let exposed = if self.gateways.is_candidate() || self.exposure.is_exposed() {
            Some(Exposed {
                bridge: self.config.bridge.clone(),
                other_bridges: self.derived.routed.values().cloned().collect(),
                control_port: self.config.mesh.port,
                addresses: self.exposure.cidrs(),
                masqueraded: self.exposure.masqueraded(),
                ports: Option::clone(&self.derived.host_ports).unwrap_or_default(),
            })
        } else {
            None
        };
        // A gateway's frames, and those of a port in the local mode, have the addresses of machines outside.
        let selectors = &self.derived.selectors;
        let leads_outside =
            !selectors.gateways.is_empty() || selectors.services.iter().any(|service| service.spec().publish_local);
        let joined = self.networks.docker_bridges().map(|bridge| bridge.docker);
        let internal = joined.filter(|bridge| leads_outside && bridge.is_internal && !bridge.keeps_ports_apart);
        desired.filter.set(HostFilter {
            bridges: self.networks.up().map(|(.., bridge)| bridge.to_owned()).collect(),
            internal_bridges: internal.map(|bridge| bridge.name).collect(),
            has_ipv6: ranges.iter().any(|range| range.addr().is_ipv6()),
            needs_bridge_netfilter: self.cluster.is_node() && self.containers.local().next().is_some(),
            exposed,
        });
        desired.ranges.set(ranges);
        desired
    }

    /// Returns the desired state with the rules of policies, services and gateways brought up to date. A table that
    /// this host never needed stays at version 0, so that the kernel is not asked for it.
    pub(super) fn with_rules(&self) -> Desired {
        let mut desired = self.kernel.desired.clone();
        let all = &self.derived.selectors.services;
        let services = self.services.rules(all, self.derived.is_up_to_date(), self.kernel, self.containers, self.mesh);
        let host_services = self.services.host_rules(
            &services,
            self.config,
            self.gateways,
            &self.derived.docker_subnets,
            self.derived.host_ports.as_deref().unwrap_or_default(),
            self.exposure.is_exposed(),
        );
        let had_gateways = self.objects.ever_had(Kind::Gateway) || self.objects.ever_had(Kind::Service);
        let had_services = self.services.ever_had_tables();

        desired.policies.set(self.policy_rules());
        // The table of an earlier run stays until Docker's ports are known.
        let policies = &self.derived.selectors.policies;
        if self.containers.endpoints.docker_ports.is_some() || policies.is_empty() && desired.policies.is_complete {
            desired.published.set(self.published_rules());
        }

        let ports = self.container_ports(host_services.host.as_ref());
        let return_routes = ports.values().filter_map(|port| port.return_routes.as_ref()).flatten();
        let local_backends = return_routes.map(|route| route.from.ip()).collect();
        desired.containers.set(DesiredContainers { ports, services: had_services.then_some(services) });

        if had_gateways || self.exposure.is_exposed() {
            desired.flows.set(self.host_flows(host_services.clone()));
        }
        if had_services {
            desired.listeners.set(host_services.host.clone().unwrap_or_default());
            desired.services.set(host_services);
        }
        if had_gateways {
            desired.gateway_rules.set(self.gateway_rules(local_backends));
        }
        desired
    }

    /// Returns the containers outside the default network that use a gateway for which this host is a candidate, or
    /// serve a port that it publishes, each with its network.
    pub(super) fn served_elsewhere(&self) -> BTreeMap<IpAddr, Network> {
        let us = self.mesh.name();
        let all = self.derived.selectors.gateways.iter();
        let gateways: Vec<_> = all.filter(|gateway| self.mesh.rank(&gateway.spec().hosts, us).is_some()).collect();
        let services = self.services.published();
        if self.networks.numbers().keys().next().is_none() || (gateways.is_empty() && services.is_empty()) {
            return BTreeMap::new();
        }

        let mut served = BTreeSet::new();
        for container in self.containers.all().iter() {
            if let Some(labels) = &container.labels {
                served.extend(gateways.iter().filter_map(|gateway| gateway.user(labels, &container.addresses)));
                served.extend(services.iter().flat_map(|service| service.backends(labels, &container.addresses)));
            }
        }
        served.retain(|addr| !self.config.is_in_default_subnet(*addr));
        self.mesh.macs().bindings().on_other_networks().filter(|(addr, _)| served.contains(addr)).collect()
    }

    fn host_flows(&self, services: ServiceRules) -> HostFlows {
        let gateways = &self.derived.selectors.gateways;
        let masqueraded = self.exposure.masqueraded();
        let exposed = self.exposure.cidrs().into_iter();
        HostFlows {
            services,
            local_ports: self.services.local_ports().clone(),
            ports: Option::clone(&self.derived.host_ports),
            gateways: gateways.iter().map(|gateway| (gateway.clone(), self.gateways.is_active(gateway))).collect(),
            containers: if gateways.is_empty() { ByHost::default() } else { self.containers.all() },
            exposed: exposed
                .map(|cidr| (cidr, masqueraded.iter().any(|masqueraded| masqueraded.cidr == cidr)))
                .collect(),
        }
    }

    fn policy_rules(&self) -> PolicyRules {
        let knows_links = self.kernel.has_applied(Part::Containers, 1);
        let is_complete = self.derived.has_caught_up && knows_links || self.derived.grace_until.is_none();
        let selectors = &self.derived.selectors;
        let namespaces = self.cluster.namespaces();
        let (starting, gate) = self.containers.starting(selectors, &namespaces);
        if selectors.policies.is_empty() && gate.is_none() {
            return PolicyRules { is_complete, ..PolicyRules::default() };
        }

        let (mut interfaces, on_other_bridges) = self.containers.on_other_bridges();
        interfaces.extend(self.containers.endpoints.interfaces().map(|interface| Interface {
            container: interface.container.to_string(),
            port: interface.port.clone(),
            mac: Some(interface.mac),
            addresses: interface.addresses.clone(),
            is_up: interface.is_up(),
        }));
        let ingress = self.services.all_ingress(&selectors.services, self.mesh);
        PolicyRules {
            policies: selectors.policies.clone(),
            namespaces,
            containers: self.containers.all_with(on_other_bridges),
            host: Host {
                addresses: self.derived.own_addresses(self.config, self.exposure, self.kernel),
                mac: self.mesh.name().to_mac(),
                ingress: ingress.into_iter().map(|(_, addr)| addr).collect(),
                interfaces,
                registered: ByHost::new(self.mesh.macs().bindings().by_location().cloned()),
                quarantined: BTreeSet::clone(&self.derived.quarantines.ports),
                starting,
                published: self.published_ports(),
            },
            gate,
            is_complete,
        }
    }

    /// Returns the ports that engines and weft's services publish at this host's addresses.
    fn published_ports(&self) -> Vec<PortRange> {
        let of_docker = self.containers.endpoints.docker_ports.iter().flatten().flat_map(|ports| &ports.ranges);
        let mut ranges = Vec::from_iter(of_docker.copied());
        ranges.extend(self.derived.cni_ports(self.cluster).into_values().flatten());
        for service in self.services.published() {
            let addresses = match service.publication().and_then(|publication| publication.address) {
                Some(floating) => vec![floating],
                None => vec![Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()],
            };
            for port in service.published_ports() {
                let at = addresses.iter().map(|addr| SocketAddr::new(*addr, port.port));
                ranges.extend(at.map(|at| PortRange::single(port.protocol, at, port.target)));
            }
        }
        ranges
    }

    fn published_rules(&self) -> PublishedRules {
        let policies = &self.derived.selectors.policies;
        let containers = if policies.is_empty() { Vec::new() } else { self.containers.with_docker_ports() };
        if containers.is_empty() {
            return PublishedRules::default();
        }
        PublishedRules { policies: policies.clone(), namespaces: self.cluster.namespaces(), containers }
    }

    fn gateway_rules(&self, local_backends: BTreeSet<IpAddr>) -> GatewayRules {
        let gateways = self.gateways.with_uplink(&self.derived.all_gateways);
        GatewayRules {
            bridge: self.config.bridge.clone(),
            other_bridges: self.derived.routed.values().cloned().collect(),
            containers: if gateways.iter().all(|gateway| gateway.spec().to.is_empty()) {
                ByHost::default()
            } else {
                self.containers.all()
            },
            gateways,
            local_backends,
            is_candidate: self.gateways.is_candidate(),
            is_exposed: self.exposure.is_exposed(),
            is_complete: self.derived.is_up_to_date(),
        }
    }

    fn container_ports(&self, publishing: Option<&Publishing>) -> BTreeMap<String, ContainerPort> {
        let had_gateways = self.objects.ever_had(Kind::Gateway);
        let publishing = if self.objects.ever_had(Kind::Service) { publishing } else { None };
        let needs_labels =
            !self.derived.selectors.gateways.is_empty() || publishing.is_some_and(|host| !host.services.is_empty());
        let namespaces = self.cluster.namespaces();
        let mut ports = BTreeMap::new();
        for interface in self.containers.endpoints.interfaces() {
            let network = interface.key.map(|(network, _)| network);
            let mut port = ContainerPort {
                network,
                mac: interface.mac,
                routes: None,
                return_routes: None,
                closed_links: self.containers.closed_links(interface, &self.derived.selectors, &namespaces),
                awaits_engine: self.containers.endpoints.awaits_labels(&interface.container)
                    || self.config.has_plugin
                        && self.containers.awaits_docker_ports(interface, &self.derived.docker_subnets),
            };
            if interface.is_routed(self.config) && (had_gateways || publishing.is_some()) {
                let labels = if needs_labels { self.containers.labels(&interface.container) } else { None };
                let addresses = &interface.addresses;
                if had_gateways {
                    port.routes = Some(gateways::routes(&self.derived.selectors.gateways, labels.as_ref(), addresses));
                }
                port.return_routes = publishing.map(|host| host.return_routes(&labels.unwrap_or_default(), addresses));
            }
            ports.insert(interface.port.clone(), port);
        }
        ports
    }
}
