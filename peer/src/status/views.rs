//! Snapshots of policies, gateways and services with the containers that they may select. They are cheap to take, and can
//! be examined on another thread: there may be thousands of each.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use weft_api::codes::Code;
use weft_api::docker_ports::PortRange;
use weft_api::gateway::Carrier;
use weft_api::monitoring::{Problem, SubjectKind};
use weft_api::policy::{HostAddresses, Source};
use weft_api::service::{HEALTH_LABEL, HEALTHY};
use weft_api::time::utc;
use weft_rules::gateway::Gateway;
use weft_rules::policy::{ContainerList, Namespaces, Outside, Policy, PolicyContainer};
use weft_rules::service::Service;
use weft_rules::{Part, ServiceRules, Subject};
use weft_wire::PeerName;

use super::Status;
use crate::DrainProgress;
use crate::gateways::floating;
use crate::state::ServiceRecord;
use crate::warning::MAX_NAMED;
use crate::{SurveyDetails, services};

/// The maximum number of addresses in a [`DrainProgress`], so that a survey's answer fits one message.
const MAX_OUT_OF_SERVICE: usize = 256;

/// A snapshot of the policies in force, and of the containers that they may select.
#[derive(Debug)]
pub struct PolicyView {
    /// The policies, sorted by name.
    pub policies: Vec<PolicyInForce>,
    /// The containers of all hosts.
    pub containers: ContainerList,
    /// The labels of Kubernetes namespaces.
    pub namespaces: Arc<Namespaces>,
    /// The addresses of the network interfaces of all hosts.
    pub hosts: HostAddresses,
    pub(super) us: PeerName,
    /// All addresses of this host, which its own containers always reach.
    pub(super) host: BTreeSet<IpAddr>,
    /// The ports that Docker and weft publish on this host.
    pub(super) published: Vec<PortRange>,
    /// The services that publish ports.
    pub(super) services: Vec<Arc<Service>>,
    /// The ingress addresses, each with its host and that host's nickname.
    pub(super) ingress: Vec<(PeerName, String, IpAddr)>,
    /// The local containers for which Docker or CNI publishes ports.
    pub(super) engine_ports: Vec<(PolicyContainer, Vec<PortRange>)>,
    /// The ports that local containers have on other bridges.
    pub(super) on_other_bridges: Vec<Arc<PolicyContainer>>,
    /// The containers of each other host.
    pub(super) remote: BTreeMap<PeerName, Arc<Vec<Arc<PolicyContainer>>>>,
    /// The ingress addresses and ranges that distinguish outside clients from containers.
    pub outside: Outside,
    /// The reason why policies are not in force on this host, if they are not.
    pub error: Option<String>,
}

/// A policy in force.
#[derive(Debug)]
pub struct PolicyInForce {
    /// The policy's selectors and rules.
    pub policy: Arc<Policy>,
    /// The time since which the policy has been in force, in Unix seconds.
    pub since: u64,
    /// The policy's origin: weft's API or Kubernetes.
    pub source: Source,
}

/// A snapshot of the gateways, and of the containers that may use them.
#[derive(Debug)]
pub struct GatewayView {
    /// The gateways, sorted by name.
    pub gateways: Vec<GatewayState>,
    /// The containers of all hosts.
    pub containers: ContainerList,
}

/// A gateway and its status.
#[derive(Debug)]
pub struct GatewayState {
    /// The gateway's definition.
    pub gateway: Arc<Gateway>,
    /// The time at which the gateway was applied, in Unix seconds.
    pub since: u64,
    /// The gateway's active host, if it has one.
    pub active_host: Option<Carrier>,
    /// A message for each fault of the gateway.
    pub errors: Vec<String>,
}

/// A snapshot of the services, and of their possible backends.
#[derive(Debug)]
pub struct ServiceView {
    /// The services, sorted by name.
    pub services: Vec<ServiceState>,
    /// The containers that may be backends of the services.
    pub rules: ServiceRules,
    /// The possible backends that published ports do not lead to: those in a default subnet on another network.
    pub beyond_published_ports: BTreeSet<IpAddr>,
    /// The ingress addresses of all hosts, each with its host's nickname.
    pub ingress: BTreeMap<IpAddr, String>,
    /// A message for each client on this host that does not reach services, with the reason.
    pub errors: Vec<String>,
}

/// A service and its status.
#[derive(Debug)]
pub struct ServiceState {
    /// The service's definition.
    pub service: Arc<Service>,
    /// The time at which the service was applied, in Unix seconds; `None` if containers declare it.
    pub since: Option<u64>,
    /// The host that has the service's floating address.
    pub active_host: Option<Carrier>,
    /// True if the service is declared, and none of its containers runs.
    pub is_down: bool,
    /// A message for each fault of the service, other than those that follow from its backends.
    pub errors: Vec<String>,
}

impl Status<'_> {
    /// Takes a snapshot of the policies.
    pub fn policy_view(&self) -> PolicyView {
        let applied = self.objects.all_with_timestamps().map(|(policy, since)| PolicyInForce {
            policy,
            since,
            source: Source::Weft,
        });
        let of_cluster = self.cluster.policies().iter().map(|entry| PolicyInForce {
            policy: entry.policy.clone(),
            since: entry.since,
            source: Source::Kubernetes,
        });
        let mut policies: Vec<PolicyInForce> = applied.chain(of_cluster).collect();
        policies.sort_by(|a, b| a.policy.id.cmp(&b.policy.id));
        let us = self.mesh.name();
        let infos = self.mesh.links().info().iter().chain([(&us, self.mesh.info())]);
        let (_, on_other_bridges) = self.containers.on_other_bridges();
        let services = &self.derived.selectors.services;
        let ingress = self.services.all_ingress(services, self.mesh).into_iter();
        let mut engine_ports = self.containers.with_docker_ports();
        for (target, ranges) in self.derived.cni_ports(self.cluster) {
            let container = self.containers.local().find(|container| container.addresses.contains(&target));
            engine_ports.extend(container.map(|container| (PolicyContainer::clone(container), ranges)));
        }
        PolicyView {
            policies,
            hosts: infos.map(|(host, info)| (*host, info.interface_addresses.clone())).collect(),
            us,
            published: self.kernel.desired.policies.host.published.clone(),
            services: services.iter().filter(|service| service.publication().is_some()).cloned().collect(),
            ingress: ingress.map(|(host, addr)| (host, self.mesh.nickname(host).to_owned(), addr)).collect(),
            engine_ports,
            on_other_bridges,
            remote: self.containers.by_host(),
            containers: self.containers.all(),
            namespaces: self.cluster.namespaces(),
            host: self.derived.own_addresses(self.config, self.exposure, self.kernel),
            outside: self.outside(),
            error: self.policy_warning().as_ref().map(Problem::to_string),
        }
    }

    /// Takes a snapshot of the gateways.
    pub fn gateway_view(&self) -> GatewayView {
        let gateways = self.objects.all_with_timestamps::<Gateway>().map(|(gateway, since)| GatewayState {
            active_host: self.gateways.active_host(&gateway, self.mesh),
            errors: self.gateways.errors(&gateway, self.mesh),
            gateway,
            since,
        });
        GatewayView { gateways: gateways.collect(), containers: self.containers.all() }
    }

    /// Takes a snapshot of the services.
    pub fn service_view(&self) -> ServiceView {
        let since: BTreeMap<_, _> = self
            .objects
            .all_with_timestamps::<Service>()
            .map(|(service, since)| (service.spec().name.clone(), since))
            .collect();
        let states = services::all(self.objects, self.containers).into_iter().map(|service| ServiceState {
            since: since.get(&service.spec().name).copied(),
            active_host: floating(&service).and_then(|floating| self.gateways.active_host(&floating, self.mesh)),
            is_down: self.down_record(&service).is_some(),
            errors: self.service_errors(&service),
            service,
        });
        let ingress = self.services.all_ingress(&self.derived.selectors.services, self.mesh);
        let on_other_networks = self.mesh.macs().bindings().on_other_networks().map(|(addr, _)| addr);
        ServiceView {
            beyond_published_ports: on_other_networks.filter(|addr| self.config.is_in_default_subnet(*addr)).collect(),
            ingress: ingress.into_iter().map(|(host, addr)| (addr, self.mesh.nickname(host).to_owned())).collect(),
            services: states.collect(),
            rules: self.services.rules(
                &self.derived.selectors.services,
                self.derived.is_up_to_date(),
                self.kernel,
                self.containers,
                self.mesh,
            ),
            errors: self.service_client_warnings().iter().map(Problem::to_string).collect(),
        }
    }

    /// Returns a warning if policies are not in force on this host, or if some allow nothing because the kernel refused
    /// them.
    pub(super) fn policy_warning(&self) -> Option<Problem> {
        if let Some(why) = self.kernel.error(Part::Policies, &Subject::Host) {
            let text = format!("policies are not in force on this host: {why}");
            return Some(Problem::of_router(Code::PoliciesNotInForce, text));
        }
        let closed: Vec<_> = self.kernel.object_errors(Part::Policies).collect();
        let (_, why) = closed.first()?;
        let names = Vec::from_iter(closed.iter().take(MAX_NAMED).map(|(name, _)| *name)).join(", ");
        let more = if closed.len() > MAX_NAMED { ", and more" } else { "" };
        let text = format!(
            "these policies allow nothing on this host until they are changed or its kernel takes them: {names}{more} ({why})"
        );
        Some(Problem::of_router(Code::PoliciesClosed, text))
    }

    /// Returns a warning for each local container, and for the host itself, that does not reach services.
    pub(super) fn service_client_warnings(&self) -> Vec<Problem> {
        if self.derived.selectors.services.is_empty() {
            return Vec::new();
        }
        let mut warnings = Vec::new();
        for (container, why) in self.container_errors(Subject::Services) {
            let text = format!("the container {container} does not reach services: {why}");
            warnings.push(Problem::new(Code::ServicesUnreached, SubjectKind::Container.named(container), text));
        }
        if let Some(why) = self.kernel.error(Part::Services, &Subject::Host) {
            let text = format!("this host itself does not reach services: {why}");
            warnings.push(Problem::of_router(Code::ServicesUnreached, text));
        }
        warnings
    }

    /// Returns the name and the kernel's error of each container that has one. `subject` builds the error's subject
    /// from a port. An interface that is in no container yet, or no longer, has nobody who could miss anything.
    pub(super) fn container_errors(&self, subject: fn(String) -> Subject) -> impl Iterator<Item = (String, String)> {
        let interfaces = self.containers.endpoints.interfaces();
        interfaces.filter(|interface| self.kernel.ports_in_containers.contains(&interface.port)).filter_map(
            move |interface| {
                let why = self.kernel.error(Part::Containers, &subject(interface.port.clone()))?;
                let name = interface.addresses.first().and_then(|addr| self.name_at(*addr));
                Some((name.unwrap_or_else(|| interface.container.to_string()), why.to_owned()))
            },
        )
    }

    /// Returns a message for each fault of a service that this host can detect.
    pub(super) fn service_errors(&self, service: &Service) -> Vec<String> {
        let mut errors = self.publication_errors(service);
        if let Some(record) = self.down_record(service) {
            errors.push(format!(
                "it is down, and refuses connections: its last container ran on {} until {}; start one, or forget the service with `weft service remove {}`",
                record.last_host,
                utc(record.time),
                service.spec().name
            ));
        }
        errors.extend(self.blocked_port_error(service));
        let subject = Subject::Object(service.spec().name.clone());
        for (part, clients) in
            [(Part::Containers, "this host's containers"), (Part::Services, "this host and its published ports")]
        {
            if let Some(why) = self.kernel.error(part, &subject) {
                errors.push(format!("it is closed for {clients}: {why}"));
            }
        }
        errors.extend(self.taken_ports().remove(&service.spec().name).into_iter().flatten());
        errors
    }

    /// Returns the record of a declared service that is down; `None` until a new run has caught up with the other
    /// hosts.
    pub(super) fn down_record(&self, service: &Service) -> Option<&ServiceRecord> {
        let name = &service.spec().name;
        if !self.derived.is_up_to_date() || self.objects.get::<Service>(name).is_some() {
            return None;
        }
        self.containers.declared.records.down(name)
    }

    /// Returns the warnings about programs on this host whose ports a service publishes, by service.
    pub(crate) fn taken_ports(&self) -> BTreeMap<String, Vec<String>> {
        let nickname = &self.mesh.info().nickname;
        let mut warnings = BTreeMap::<_, Vec<_>>::new();
        for (service, why) in self.kernel.object_errors(Part::Listeners) {
            warnings.entry(service.to_owned()).or_default().push(format!("on {nickname}, {why}"));
        }
        warnings
    }

    /// Returns a message for each fault in publishing a service's ports.
    fn publication_errors(&self, service: &Service) -> Vec<String> {
        let mut errors = Vec::new();
        if let Some(floating) = floating(service) {
            for why in self.gateways.errors(&floating, self.mesh) {
                errors.push(format!("its floating address: {why}"));
            }
        } else if let Some(publication) = service.publication() {
            errors.extend(crate::gateways::missing_hosts(&publication.hosts, self.mesh));
        }
        if let Some(ingress) = self.services.ingress_of(service) {
            // One working address family is enough: `None`, for no error, is the minimum.
            let best = ingress
                .into_iter()
                .map(|cidr| self.gateways.own_error(&Gateway::ingress(cidr)).map(ToString::to_string))
                .min();
            let why = match best {
                Some(error) => error,
                None => Some("it waits for an address in the network, see `weft network ranges`".to_owned()),
            };
            if let Some(why) = why {
                errors.push(format!("this host does not publish it: {why}"));
            }
        }
        errors
    }

    /// Returns whether some host has a service's floating address.
    pub fn has_active_floating_address(&self, service: &str) -> bool {
        let floating = self.service(service).and_then(|service| floating(&service));
        floating.is_some_and(|floating| self.gateways.active_host(&floating, self.mesh).is_some())
    }

    /// Returns this host's progress in applying the drains of these `backends`, or else of all.
    pub fn drain_progress(&self, backends: Option<&[IpAddr]>) -> DrainProgress {
        const PARTS: [Part; 3] = [Part::Containers, Part::Services, Part::Listeners];
        let containers = self.kernel.desired.containers.services.iter().flat_map(|rules| rules.reachable.iter());
        let asked = containers.filter(|container| {
            backends.is_none_or(|backends| container.addresses.iter().any(|addr| backends.contains(addr)))
        });
        let unhealthy = asked.filter(|container| is_unhealthy(container)).flat_map(|container| &container.addresses);
        DrainProgress {
            is_current: PARTS.into_iter().all(|part| self.kernel.is_current(part)),
            out_of_service: unhealthy.copied().take(MAX_OUT_OF_SERVICE).collect(),
            desired: PARTS.map(|part| self.kernel.desired.version(part)).into(),
            applied: PARTS.map(|part| self.kernel.applied_version(part)).into(),
        }
    }

    /// Returns what a command that waits for this host needs to know.
    pub(crate) fn progress(&self, backends: Option<&[IpAddr]>) -> SurveyDetails {
        SurveyDetails {
            followed: Some(self.drain_progress(backends)),
            taken_ports: self.taken_ports(),
            ..SurveyDetails::default()
        }
    }
}

/// Returns whether a container has a health label that says anything but healthy.
fn is_unhealthy(container: &PolicyContainer) -> bool {
    let health = container.labels.as_ref().and_then(|labels| labels.get(HEALTH_LABEL));
    health.is_some_and(|health| health != HEALTHY)
}
