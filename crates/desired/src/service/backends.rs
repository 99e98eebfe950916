//! The current backends of a service.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use weft_api::service::{HEALTH_LABEL, HEALTHY};

use crate::policy::Container;
use crate::service::Service;

/// A service, and the addresses that connections to it go to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Balanced {
    /// The service.
    pub service: Arc<Service>,
    /// The addresses of the backends, of either family.
    pub backends: Vec<IpAddr>,
    /// The addresses of containers excluded as unhealthy, each with its health status.
    pub ill: BTreeMap<IpAddr, String>,
}

impl Balanced {
    /// Selects a service's backends from these containers, each given by its labels and addresses.
    fn new<'a>(
        service: Arc<Service>,
        containers: impl Iterator<Item = (&'a BTreeMap<String, String>, &'a [IpAddr])>,
    ) -> Self {
        let (mut backends, mut ill) = (BTreeSet::new(), BTreeMap::new());
        for (labels, addresses) in containers {
            let own = service.backends(labels, addresses);
            match labels.get(HEALTH_LABEL).filter(|health| *health != HEALTHY) {
                None => backends.extend(own),
                Some(health) => ill.extend(own.map(|addr| (addr, health.clone()))),
            }
        }
        Self { backends: backends.into_iter().collect(), ill, service }
    }
}

/// Why a service does not work, if another of these, which come in the order of their names, has its address.
pub fn overshadowed<'a>(service: &Service, all: impl Iterator<Item = &'a Arc<Service>>) -> Option<String> {
    let name = &service.spec().name;
    let mut before = all.take_while(|other| other.spec().name != *name);
    let (first, addr) = before.find_map(|other| Some((other, service.shares(other)?)))?;
    let first = &first.spec().name;
    Some(format!(
        "the service {name} does not work: {addr} is the address of the service {first}, too. Remove one of them, and add it again with another address"
    ))
}

/// Selects a service's backends among the containers of hosts within reach. If there are none, uses those of hosts that were
/// just lost and may be back soon, for example after a router upgrade, so that connections wait for them.
pub fn balance<C: Borrow<Container>>(service: &Arc<Service>, reached: &[C], lost: &[C]) -> Balanced {
    let among = |containers: &[C]| {
        let labelled =
            containers.iter().map(C::borrow).filter_map(|one| Some((one.labels.as_ref()?, &one.addresses[..])));
        Balanced::new(service.clone(), labelled)
    };
    let reached = among(reached);
    if !reached.backends.is_empty() {
        return reached;
    }
    let lost = among(lost);
    if lost.backends.is_empty() { reached } else { lost }
}

#[cfg(test)]
mod tests {
    use std::{iter, slice};

    use serde_json::json;

    use super::*;
    use crate::service::object::tests::service;

    #[test]
    fn who_is_ill_does_not_serve() {
        let service = Arc::new(service(&json!({})).unwrap());
        let addr: IpAddr = "10.32.0.1".parse().unwrap();
        for (health, serves) in [(None, true), (Some("healthy"), true), (Some("starting"), false)] {
            let mut labels = BTreeMap::from([("app".to_owned(), "web".to_owned())]);
            labels.extend(health.map(|health| (HEALTH_LABEL.to_owned(), health.to_owned())));
            let containers = iter::once((&labels, slice::from_ref(&addr)));
            let balanced = Balanced::new(service.clone(), containers);
            assert_eq!(balanced.backends == [addr], serves, "{health:?}");
            assert_eq!(balanced.ill.contains_key(&addr), !serves, "{health:?}");
        }
    }
}
