//! Snapshots of policies, gateways and services with the containers that they may select. They are cheap to take, and can
//! be examined on another thread: there may be thousands of each.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use weft_api::gateway::Carrier;
use weft_api::policy::Source;
use weft_api::service::{HEALTH_LABEL, HEALTHY};
use weft_desired::gateway::Gateway;
use weft_desired::policy::{Container, Namespaces, Outside, Policy};
use weft_desired::service::Service;
use weft_desired::{Part, ServiceRules, Subject};

use super::Status;
use crate::services::{self, floating};
use crate::state::ServiceRecord;
use crate::warning::Warning;
use crate::{Followed, time};

/// How many closed policies are named.
const MAX_NAMED: usize = 8;
/// The most addresses in a [`Followed`].
const MAX_OUT_OF_SERVICE: usize = 256;

/// The policies in force.
#[derive(Debug)]
pub struct PolicyView {
    /// In the order of their names.
    pub policies: Vec<PolicyInForce>,
    /// The containers of all hosts.
    pub containers: Vec<Arc<Container>>,
    /// The labels of Kubernetes namespaces.
    pub namespaces: Arc<Namespaces>,
    /// This host's addresses, which its own containers always reach.
    pub host: BTreeSet<IpAddr>,
    /// What tells the clients from outside from containers.
    pub outside: Outside,
    /// Why policies are not in force on this host, if so.
    pub trouble: Option<String>,
}

/// A policy in force.
#[derive(Debug)]
pub struct PolicyInForce {
    /// The policy.
    pub policy: Arc<Policy>,
    /// Since when, Unix seconds.
    pub since: u64,
    /// Where it comes from.
    pub source: Source,
}

/// The gateways.
#[derive(Debug)]
pub struct GatewayView {
    /// In the order of their names.
    pub gateways: Vec<GatewayState>,
    /// The containers of all hosts.
    pub containers: Vec<Arc<Container>>,
}

/// A gateway and its status.
#[derive(Debug)]
pub struct GatewayState {
    /// The gateway.
    pub gateway: Arc<Gateway>,
    /// When it was applied, Unix seconds.
    pub since: u64,
    /// Who carries it.
    pub carrier: Option<Carrier>,
    /// What is wrong with it.
    pub trouble: Vec<String>,
}

/// The services.
#[derive(Debug)]
pub struct ServiceView {
    /// In the order of their names.
    pub services: Vec<ServiceState>,
    /// The containers that may be their backends.
    pub rules: ServiceRules,
    /// The ingress addresses of all hosts, each with its host's nickname.
    pub ingress: BTreeMap<IpAddr, String>,
    /// Which clients on this host do not reach them, and why.
    pub trouble: Vec<String>,
}

/// A service and its status.
#[derive(Debug)]
pub struct ServiceState {
    /// The service.
    pub service: Arc<Service>,
    /// When it was applied, Unix seconds; none if containers declare it.
    pub since: Option<u64>,
    /// Who has its floating address.
    pub carrier: Option<Carrier>,
    /// Whether it is declared, and none of its containers runs.
    pub is_down: bool,
    /// What is wrong with it, as far as that does not follow from its backends.
    pub trouble: Vec<String>,
}

impl Status<'_> {
    /// A snapshot of the policies.
    pub fn policy_view(&self) -> PolicyView {
        let applied = self.objects.dated().map(|(policy, since)| PolicyInForce { policy, since, source: Source::Weft });
        let of_cluster = self.cluster.policies().iter().map(|one| PolicyInForce {
            policy: one.policy.clone(),
            since: one.since,
            source: Source::Kubernetes,
        });
        let mut policies: Vec<PolicyInForce> = applied.chain(of_cluster).collect();
        policies.sort_by(|a, b| a.policy.id.cmp(&b.policy.id));
        PolicyView {
            policies,
            containers: self.containers.all(),
            namespaces: self.cluster.namespaces(),
            host: self.derived.own_addresses(self.config, self.exposure, self.kernel),
            outside: self.outside(),
            trouble: self.policy_trouble().as_ref().map(Warning::to_string),
        }
    }

    /// A snapshot of the gateways.
    pub fn gateway_view(&self) -> GatewayView {
        let state = |(gateway, since): (Arc<Gateway>, u64)| GatewayState {
            carrier: self.gateways.carrier(&gateway, self.mesh),
            trouble: self.gateways.trouble(&gateway, self.mesh),
            gateway,
            since,
        };
        GatewayView { gateways: self.objects.dated().map(state).collect(), containers: self.containers.all() }
    }

    /// A snapshot of the services.
    pub fn service_view(&self) -> ServiceView {
        let since: BTreeMap<_, _> =
            self.objects.dated::<Service>().map(|(it, since)| (it.spec().name.clone(), since)).collect();
        let state = |service: Arc<Service>| ServiceState {
            since: since.get(&service.spec().name).copied(),
            carrier: floating(&service).and_then(|floating| self.gateways.carrier(&floating, self.mesh)),
            is_down: self.down_record(&service).is_some(),
            trouble: self.trouble_of_service(&service),
            service,
        };
        let ingress = self.services.all_ingress(&self.derived.selectors.services, self.mesh);
        ServiceView {
            ingress: ingress.into_iter().map(|(host, addr)| (addr, self.mesh.nickname(host).to_owned())).collect(),
            services: services::all(self.objects, self.containers).into_iter().map(state).collect(),
            rules: self.services.rules(
                &self.derived.selectors.services,
                self.derived.is_up_to_date(),
                self.kernel,
                self.containers,
                self.mesh,
            ),
            trouble: self.service_trouble().iter().map(Warning::to_string).collect(),
        }
    }

    /// Why policies are not in force on this host, or which of them are closed.
    pub(super) fn policy_trouble(&self) -> Option<Warning> {
        if let Some(why) = self.kernel.trouble(Part::Policies, &Subject::Host) {
            return Some(Warning::PoliciesNotInForce { why: why.to_owned() });
        }
        let closed: Vec<_> = self.kernel.object_troubles(Part::Policies).collect();
        let (_, why) = closed.first()?;
        let names = closed.iter().take(MAX_NAMED).map(|(name, _)| (*name).to_owned()).collect();
        Some(Warning::PoliciesClosed { names, has_more: closed.len() > MAX_NAMED, why: (*why).to_owned() })
    }

    /// Which clients on this host do not reach services.
    pub(super) fn service_trouble(&self) -> Vec<Warning> {
        if self.derived.selectors.services.is_empty() {
            return Vec::new();
        }
        let own = self.kernel.trouble(Part::Services, &Subject::Host);
        let own = own.map(|why| Warning::HostWithoutServices { why: why.to_owned() });
        let containers = self.container_trouble(Subject::Services);
        containers.map(|(container, why)| Warning::ContainerWithoutServices { container, why }).chain(own).collect()
    }

    /// The kernel's trouble of one kind with containers: the id of each, and its error.
    pub(super) fn container_trouble(&self, subject: fn(String) -> Subject) -> impl Iterator<Item = (String, String)> {
        self.containers.endpoints.interfaces().filter_map(move |interface| {
            let why = self.kernel.trouble(Part::Containers, &subject(interface.port.clone()))?;
            Some((interface.container.to_string(), why.to_owned()))
        })
    }

    /// What is wrong with one service, as far as this host can tell.
    pub(super) fn trouble_of_service(&self, service: &Service) -> Vec<String> {
        let mut trouble = self.publication_trouble(service);
        if let Some(record) = self.down_record(service) {
            trouble.push(format!(
                "it is down, and refuses connections: its last container ran on {} until {}; start one, or forget the service with `weft service remove {}`",
                record.last_host,
                time::utc(record.time),
                service.spec().name
            ));
        }
        trouble.extend(self.shut_port(service));
        let subject = Subject::Object(service.spec().name.clone());
        for (part, clients) in
            [(Part::Containers, "this host's containers"), (Part::Services, "this host and its published ports")]
        {
            if let Some(why) = self.kernel.trouble(part, &subject) {
                trouble.push(format!("it is closed for {clients}: {why}"));
            }
        }
        trouble.extend(self.taken_ports().remove(&service.spec().name).into_iter().flatten());
        trouble
    }

    /// The record of a declared service that is down. A new run cannot tell before other hosts have had their say.
    fn down_record(&self, service: &Service) -> Option<&ServiceRecord> {
        let name = &service.spec().name;
        let is_known = self.derived.is_up_to_date() && self.objects.get::<Service>(name).is_none();
        self.containers.declared.records.down(name).filter(|_| is_known)
    }

    /// The warnings about programs of this host whose ports are published, by service.
    pub(crate) fn taken_ports(&self) -> BTreeMap<String, Vec<String>> {
        let nickname = &self.mesh.info().nickname;
        let mut warnings = BTreeMap::<_, Vec<_>>::new();
        for (service, why) in self.kernel.object_troubles(Part::Listeners) {
            warnings.entry(service.to_owned()).or_default().push(format!("on {nickname}, {why}"));
        }
        warnings
    }

    /// What is wrong with a service's way in.
    fn publication_trouble(&self, service: &Service) -> Vec<String> {
        let mut trouble = Vec::new();
        if let Some(floating) = floating(service) {
            let of_address = self.gateways.trouble(&floating, self.mesh).into_iter();
            trouble.extend(of_address.map(|why| format!("its floating address: {why}")));
        } else if let Some(publication) = service.publication() {
            trouble.extend(crate::gateways::missing_hosts(&publication.hosts, self.mesh));
        }
        if let Some(ingress) = self.services.ingress_of(service) {
            // One family will do.
            let troubles = ingress.into_iter().map(|cidr| self.gateways.own_trouble(&Gateway::ingress(cidr)));
            let why = troubles.map(|trouble| trouble.map(ToString::to_string)).min();
            let why = why.unwrap_or_else(|| {
                Some("it waits for an address in the network, see `weft network ranges`".to_owned())
            });
            trouble.extend(why.map(|why| format!("this host does not publish it: {why}")));
        }
        trouble
    }

    /// Whether some host has a service's floating address.
    pub fn is_floating(&self, service: &str) -> bool {
        let floating = self.service(service).and_then(|service| floating(&service));
        floating.is_some_and(|floating| self.gateways.carrier(&floating, self.mesh).is_some())
    }

    /// How far this host has followed.
    pub fn followed(&self) -> Followed {
        let rules = self.kernel.desired.containers.services.iter();
        let is_out = |one: &&Arc<Container>| {
            one.labels.as_ref().and_then(|it| it.get(HEALTH_LABEL)).is_some_and(|it| it != HEALTHY)
        };
        let out = rules.flat_map(|rules| &rules.reached).filter(is_out).flat_map(|one| &one.addresses);
        Followed {
            is_current: [Part::Containers, Part::Services, Part::Listeners]
                .into_iter()
                .all(|part| self.kernel.is_current(part)),
            out_of_service: out.copied().take(MAX_OUT_OF_SERVICE).collect(),
        }
    }
}
