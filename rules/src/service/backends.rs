//! The current backends of a service.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use weft_api::service::{Balance, HEALTH_LABEL, HEALTHY, ONE_OFF};

use crate::nft::Ip;
use crate::policy::ContainerList;
use crate::service::Service;

/// A service, and the addresses that connections to it go to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceBackends {
    /// The service whose backends these are.
    pub service: Arc<Service>,
    /// The addresses of the backends, of either family.
    pub backends: Vec<IpAddr>,
    /// The addresses of the backends on this host.
    pub local: Vec<IpAddr>,
    /// The addresses of containers excluded as unhealthy, each with its health status.
    pub unhealthy: BTreeMap<IpAddr, String>,
}

impl ServiceBackends {
    /// Selects a service's backends from these containers.
    fn new(service: Arc<Service>, containers: &ContainerList) -> Self {
        let mut backends = BTreeSet::new();
        let mut local = BTreeSet::new();
        let mut ill = BTreeMap::new();
        for container in containers.iter() {
            let Some(labels) = &container.labels else {
                continue;
            };
            if labels.get(HEALTH_LABEL).is_some_and(|health| health == ONE_OFF) {
                continue;
            }
            for addr in service.backends(labels, &container.addresses) {
                if let Some(health) = labels.get(HEALTH_LABEL).filter(|health| *health != HEALTHY) {
                    ill.insert(addr, health.clone());
                    continue;
                }
                backends.insert(addr);
                if container.port.is_some() {
                    local.insert(addr);
                }
            }
        }
        Self { backends: backends.into_iter().collect(), local: local.into_iter().collect(), unhealthy: ill, service }
    }

    /// Returns the backends of one IP version that a client on this host may get, in ascending order.
    pub(crate) fn for_clients(&self, ip: Ip) -> Vec<IpAddr> {
        let local = of_version(&self.local, ip);
        if self.service.spec().balance == Balance::Local && !local.is_empty() {
            return local;
        }
        of_version(&self.backends, ip)
    }

    /// Returns the backends of one IP version that a client of this host's published ports may get, in ascending order.
    pub(crate) fn for_published_ports(&self, ip: Ip) -> Vec<IpAddr> {
        if self.service.spec().publish_local { of_version(&self.local, ip) } else { self.for_clients(ip) }
    }
}

fn of_version(all: &[IpAddr], ip: Ip) -> Vec<IpAddr> {
    all.iter().copied().filter(|addr| Ip::of(*addr) == ip).collect()
}

/// Returns a warning if a service does not work because an earlier one has its address. `all` is sorted by name.
pub fn address_conflict_warning<'a>(service: &Service, all: impl Iterator<Item = &'a Arc<Service>>) -> Option<String> {
    let name = &service.spec().name;
    let mut before = all.take_while(|other| other.spec().name != *name);
    let (first, addr) = before.find_map(|other| Some((other, service.shared_address(other)?)))?;
    let first = &first.spec().name;
    Some(format!(
        "the service {name} does not work: {addr} is the address of the service {first}, too. Remove one of them, and add it again with another address"
    ))
}

/// Selects a service's backends among the containers of reachable hosts. If there are none, uses those of hosts that
/// were just lost and may be back soon, for example after a router upgrade, so that connections wait for them.
pub fn balance(service: &Arc<Service>, reached: &ContainerList, lost: &ContainerList) -> ServiceBackends {
    let reached = ServiceBackends::new(service.clone(), reached);
    if !reached.backends.is_empty() {
        return reached;
    }
    let lost = ServiceBackends::new(service.clone(), lost);
    if lost.backends.is_empty() { reached } else { lost }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::policy::PolicyContainer;
    use crate::service::object::tests::service;

    #[test]
    fn an_unhealthy_container_is_not_a_backend() {
        let service = Arc::new(service(&json!({})).unwrap());
        let addr: IpAddr = "10.32.0.1".parse().unwrap();
        for (health, serves) in [(None, true), (Some("healthy"), true), (Some("starting"), false)] {
            let mut labels = BTreeMap::from([("app".to_owned(), "web".to_owned())]);
            labels.extend(health.map(|health| (HEALTH_LABEL.to_owned(), health.to_owned())));
            let container = PolicyContainer { labels: Some(labels), addresses: vec![addr], port: None };
            let balanced = ServiceBackends::new(service.clone(), &vec![Arc::new(container)].into());
            assert_eq!(balanced.backends == [addr], serves, "{health:?}");
            assert_eq!(balanced.unhealthy.contains_key(&addr), !serves, "{health:?}");
        }
    }
}
