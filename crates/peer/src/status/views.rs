//! Snapshots of policies, gateways and services with the containers that they may select. They are cheap to take, and can
//! be examined on another thread: there may be thousands of each.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use weft_api::gateway::Carrier;
use weft_api::policy::Source;
use weft_desired::gateway::Gateway;
use weft_desired::policy::{Container, Namespaces, Policy};
use weft_desired::service::Service;
use weft_desired::{Part, ServiceRules, Subject};

use crate::Peer;
use crate::services::floating;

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

/// How many closed policies are named.
const MAX_NAMED: usize = 8;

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
    /// What is wrong with its way in.
    pub trouble: Vec<String>,
}

impl Peer {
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
            host: self.own_addresses(),
            trouble: self.policy_trouble(),
        }
    }

    /// A snapshot of the gateways.
    pub fn gateway_view(&self) -> GatewayView {
        let state = |(gateway, since): (Arc<Gateway>, u64)| GatewayState {
            carrier: self.gateways.carrier(&gateway, &self.mesh),
            trouble: self.gateways.trouble(&gateway, &self.mesh),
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
            carrier: floating(&service).and_then(|floating| self.gateways.carrier(&floating, &self.mesh)),
            trouble: self.trouble_of_service(&service),
            service,
        };
        ServiceView {
            services: self.all_services().into_iter().map(state).collect(),
            rules: self.service_rules(),
            trouble: self.service_trouble(),
        }
    }

    /// Why policies are not in force on this host, or which of them are closed.
    pub(super) fn policy_trouble(&self) -> Option<String> {
        if let Some(why) = self.kernel.trouble(Part::Policies, &Subject::Host) {
            return Some(format!("policies are not in force on this host: {why}"));
        }
        let closed: Vec<_> = self.kernel.object_troubles(Part::Policies).collect();
        let (_, why) = closed.first()?;
        let names: Vec<&str> = closed.iter().take(MAX_NAMED).map(|(name, _)| *name).collect();
        let more = if closed.len() > MAX_NAMED { ", and more" } else { "" };
        Some(format!(
            "these policies allow nothing on this host until they are changed or its kernel takes them: {}{more} ({why})",
            names.join(", ")
        ))
    }

    /// Which clients on this host do not reach services.
    pub(super) fn service_trouble(&self) -> Vec<String> {
        if self.derived.selectors.services.is_empty() {
            return Vec::new();
        }
        let own = self.kernel.trouble(Part::Services, &Subject::Host);
        let own = own.map(|why| format!("this host itself does not reach services: {why}"));
        self.container_trouble(Subject::Services, "does not reach services").chain(own).collect()
    }

    /// The kernel's trouble of one kind with containers, each with its `consequence`.
    pub(super) fn container_trouble(
        &self,
        subject: fn(String) -> Subject,
        consequence: &str,
    ) -> impl Iterator<Item = String> {
        self.containers.interfaces.iter().filter_map(move |interface| {
            let why = self.kernel.trouble(Part::Containers, &subject(interface.port.clone()))?;
            Some(format!("the container {} {consequence}: {why}", interface.container))
        })
    }
}
