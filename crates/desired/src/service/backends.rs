//! The current backends of a service.

use std::borrow::Borrow;
use std::sync::Arc;

use crate::policy::Container;
use crate::service::{Balanced, Service};

/// Why a service does not work, if another of these, which come in the order of their names, has its address.
pub fn overshadowed<'a>(
    service: &Service,
    all: impl Iterator<Item = &'a Arc<Service>>,
) -> Option<String> {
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
pub fn balance<C: Borrow<Container>>(
    service: &Arc<Service>,
    reached: &[C],
    lost: &[C],
) -> Balanced {
    let among = |containers: &[C]| {
        let labelled = containers
            .iter()
            .map(C::borrow)
            .filter_map(|one| Some((one.labels.as_ref()?, &one.addresses[..])));
        Balanced::new(service.clone(), labelled)
    };
    let reached = among(reached);
    if !reached.backends.is_empty() {
        return reached;
    }
    let lost = among(lost);
    if lost.backends.is_empty() {
        reached
    } else {
        lost
    }
}
