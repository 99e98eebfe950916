//! Describes the policies, gateways and services of a snapshot in the API's types, with what is wrong with them. This
//! takes time in proportion to objects times containers, so the host runs it outside the event loop.

use std::collections::BTreeSet;
use std::net::IpAddr;

use weft_api::bypass::{Bypass, Bypasses};
use weft_api::gateway::GatewayInfo;
use weft_api::policy::{DeniedBy, PolicyInfo};
use weft_api::service::{ServiceInfo, ServiceStatus, WithOptions};
use weft_desired::policy::{Container, Denied, Packet, PolicyId, Verdict, compile};
use weft_desired::service::{Service, balance, overshadowed};

use super::views::{GatewayState, GatewayView, PolicyInForce, PolicyView, ServiceState, ServiceView};

/// How many unhealthy containers of a service are listed.
const MAX_LISTED: usize = 4;

impl PolicyView {
    /// A policy, in force or only tried, with the containers that it selects.
    pub fn describe(&self, entry: &PolicyInForce) -> PolicyInfo {
        let policy = &entry.policy;
        let selected = self.containers.iter().filter(|container| {
            container.labels.as_ref().is_some_and(|labels| policy.selects(labels, &self.namespaces))
        });
        PolicyInfo {
            name: policy.id.to_string(),
            since: entry.since,
            source: entry.source,
            containers: selected.flat_map(|container| container.addresses.iter().copied()).collect(),
            manifest: policy.to_json(),
        }
    }

    /// The containers that have a way round their policies.
    pub fn bypasses(&self) -> Bypasses {
        let found =
            self.containers.iter().filter_map(|container| Bypass::of(&container.addresses, container.labels.as_ref()?));
        let mut all = Bypasses::default();
        all.containers.extend(found);
        all
    }

    /// What denies a connection opened by each of these packets, wherever its endpoints are.
    pub fn denials(&self, packets: &[Packet]) -> Vec<Vec<DeniedBy>> {
        if packets.is_empty() {
            return Vec::new();
        }
        let ends: BTreeSet<IpAddr> = packets.iter().flat_map(|packet| [packet.from, packet.to]).collect();
        // Those ends are judged as if they were here.
        let containers = self.containers.iter().map(|container| Container {
            port: container.addresses.iter().any(|addr| ends.contains(addr)).then(String::new),
            ..Container::clone(container)
        });
        let policies = self.policies.iter().map(|entry| entry.policy.as_ref());
        let containers: Vec<Container> = containers.collect();
        let verdicts = compile(policies, &containers, &self.namespaces).with_outside(self.outside.clone());
        let by = |denied: &Denied| DeniedBy {
            direction: denied.direction.label().to_owned(),
            policies: denied.policies.iter().map(PolicyId::to_string).collect(),
        };
        let local = self.containers.iter().filter(|container| container.port.is_some());
        let local: BTreeSet<&IpAddr> = local.flat_map(|container| &container.addresses).collect();
        let is_with_own_host = |&Packet { from, to, .. }: &Packet| {
            let is = |container, host| local.contains(&container) && self.host.contains(&host);
            // What comes from an ingress address is forwarded, and not the host's own.
            is(from, to) || is(to, from) && !self.outside.ingress.contains(&from)
        };
        let denied = |packet: &Packet| match verdicts.judge(packet) {
            Verdict::Denied(denied) if !is_with_own_host(packet) => denied.iter().map(by).collect(),
            Verdict::Denied(_) | Verdict::Allowed => Vec::new(),
        };
        packets.iter().map(denied).collect()
    }
}

impl GatewayView {
    /// All gateways.
    pub fn describe_all(&self) -> Vec<GatewayInfo> {
        self.gateways.iter().map(|state| self.info(state)).collect()
    }

    /// The gateway with this name.
    pub fn describe(&self, name: &str) -> Option<GatewayInfo> {
        self.gateways.iter().find(|state| state.gateway.spec().name == name).map(|state| self.info(state))
    }

    fn info(&self, state: &GatewayState) -> GatewayInfo {
        GatewayInfo {
            gateway: state.gateway.spec().clone(),
            since: state.since,
            carrier: state.carrier.clone(),
            containers: state.gateway.users(&self.containers).collect(),
            trouble: state.trouble.clone(),
        }
    }
}

impl ServiceView {
    /// All services.
    pub fn describe_all(&self) -> Vec<WithOptions<ServiceStatus>> {
        self.services.iter().map(|state| self.with_options(state)).collect()
    }

    /// The service with this name.
    pub fn describe(&self, name: &str) -> Option<WithOptions<ServiceStatus>> {
        self.services.iter().find(|state| state.service.spec().name == name).map(|state| self.with_options(state))
    }

    fn with_options(&self, state: &ServiceState) -> WithOptions<ServiceStatus> {
        WithOptions { options: state.service.options().clone(), service: self.status(state) }
    }

    fn status(&self, state: &ServiceState) -> ServiceStatus {
        let service = &state.service;
        let (spec, balanced) = (service.spec(), balance(service, &self.rules.reached, &self.rules.lost));
        let mut trouble = Vec::new();
        if state.is_down {
            // Its own trouble says more.
        } else if balanced.backends.is_empty() && balanced.ill.is_empty() {
            let labels = spec.labels.iter().map(|(key, value)| format!("{key}={value}"));
            let labels = labels.collect::<Vec<_>>().join(" ");
            trouble.push(match self.first_selected(service) {
            Some(addr) => format!("connections are refused: {addr} has {labels}, but is in another subnet; add the service with --address net:SUBNET"),
            None => format!("connections are refused: no container that runs has {labels}"),
        });
        } else if balanced.backends.is_empty() {
            trouble.push("connections are refused: none of its containers is healthy".to_owned());
        }
        let ill = balanced.ill.iter().take(MAX_LISTED);
        trouble
            .extend(ill.map(|(addr, health)| format!("{addr} gets no new connections: its weft.health is {health}")));
        let apart = balanced.backends.iter().find(|addr| self.rules.elsewhere.contains_key(addr));
        let apart = apart.filter(|_| service.publication().is_some());
        trouble.extend(
            apart.map(|addr| format!("{addr} gets no connections from outside: it is not on the default network")),
        );
        trouble.extend_from_slice(&state.trouble);
        trouble.extend_from_slice(&self.trouble);
        trouble.extend(overshadowed(service, self.services.iter().map(|other| &other.service)));
        ServiceStatus {
            info: ServiceInfo {
                service: spec.clone(),
                since: state.since.unwrap_or_default(),
                backends: balanced.backends,
                trouble,
            },
            declared: state.since.is_none(),
            publish: service.publication().cloned(),
            carrier: state.carrier.clone(),
        }
    }

    /// The address of a container that has a service's labels, in whatever subnet.
    fn first_selected(&self, service: &Service) -> Option<IpAddr> {
        let containers = self.rules.reached.iter();
        let selected =
            containers.filter(|container| container.labels.as_ref().is_some_and(|labels| service.selects(labels)));
        selected.flat_map(|container| &container.addresses).next().copied()
    }
}
