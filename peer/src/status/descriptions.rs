//! Describes the policies, gateways and services of a snapshot in the API's types, with what is wrong with them. This
//! takes time in proportion to objects times containers, so the host runs it outside the event loop.

use std::net::IpAddr;

use weft_api::gateway::GatewayInfo;
use weft_api::policy::PolicyInfo;
use weft_api::service::ServiceStatus;
use weft_rules::policy::ContainerList;
use weft_rules::service::{ServiceBackends, address_conflict_warning, balance};

use super::views::{GatewayState, GatewayView, PolicyInForce, PolicyView, ServiceState, ServiceView};

/// The maximum number of unhealthy containers that a service's status lists.
const MAX_LISTED_UNHEALTHY: usize = 4;

impl PolicyView {
    /// Describes a policy, in force or in a dry run, with the containers that it selects.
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
}

impl GatewayView {
    /// Describes all gateways.
    pub fn describe_all(&self) -> Vec<GatewayInfo> {
        self.gateways.iter().map(|state| self.info(state)).collect()
    }

    /// Describes the gateway with this name, if there is one.
    pub fn describe(&self, name: &str) -> Option<GatewayInfo> {
        self.gateways.iter().find(|state| state.gateway.spec().name == name).map(|state| self.info(state))
    }

    fn info(&self, state: &GatewayState) -> GatewayInfo {
        GatewayInfo {
            gateway: state.gateway.spec().clone(),
            since: state.since,
            carrier: state.active_host.clone(),
            containers: state.gateway.users(&self.containers).collect(),
            trouble: state.errors.clone(),
        }
    }
}

impl ServiceView {
    /// Describes all services.
    pub fn describe_all(&self) -> Vec<ServiceStatus> {
        self.services.iter().map(|state| self.status(state)).collect()
    }

    /// Describes the service with this name, if there is one.
    pub fn describe(&self, name: &str) -> Option<ServiceStatus> {
        self.services.iter().find(|state| state.service.spec().name == name).map(|state| self.status(state))
    }

    fn status(&self, state: &ServiceState) -> ServiceStatus {
        let service = &state.service;
        let spec = service.spec();
        let balanced = balance(service, &self.rules.reachable, &self.rules.lost);

        let mut errors = Vec::new();
        // The errors of a service that is down already explain why it has no backends.
        if !state.is_down {
            errors.extend(no_backend_error(&balanced, &self.rules.reachable, |addr| addr.to_string()));
        }
        for (addr, health) in balanced.unhealthy.iter().take(MAX_LISTED_UNHEALTHY) {
            errors.push(format!("{addr} gets no new connections: its weft.health is {health}"));
        }
        if service.publication().is_some()
            && let Some(addr) = balanced.backends.iter().find(|addr| self.beyond_published_ports.contains(addr))
        {
            errors.push(format!("{addr} gets no connections from outside: it is not on the default network"));
        }
        errors.extend_from_slice(&state.errors);
        errors.extend_from_slice(&self.errors);
        errors.extend(address_conflict_warning(service, self.services.iter().map(|other| &other.service)));

        let mut status = ServiceStatus::new(spec.clone());
        status.since = state.since.unwrap_or_default();
        status.backends = balanced.backends;
        status.trouble = errors;
        status.declared = state.since.is_none();
        status.carrier.clone_from(&state.active_host);
        status
    }
}

/// Explains why a service has no backend among these containers; `None` if it has one.
pub(super) fn no_backend_error(
    balanced: &ServiceBackends,
    containers: &ContainerList,
    name_at: impl Fn(IpAddr) -> String,
) -> Option<String> {
    if !balanced.backends.is_empty() {
        return None;
    }
    if !balanced.unhealthy.is_empty() {
        return Some("connections are refused: none of its containers is healthy".to_owned());
    }
    let service = &balanced.service;
    let pairs: Vec<String> = service.spec().labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    let labels = pairs.join(" ");
    let selected =
        containers.iter().filter(|container| container.labels.as_ref().is_some_and(|labels| service.selects(labels)));
    Some(match selected.flat_map(|container| &container.addresses).next() {
        Some(addr) => format!(
            "connections are refused: {} has {labels}, but is in another subnet; add or apply the service again without an address",
            name_at(*addr)
        ),
        None => format!("connections are refused: no container that runs has {labels}"),
    })
}
