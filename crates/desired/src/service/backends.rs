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

/// Candidate backends.
#[derive(Debug)]
pub struct Candidates {
    /// Of hosts within reach.
    pub reached: Vec<Container>,
    /// On hosts that were just lost and may be back soon, for example after a router upgrade.
    pub lost: Vec<Container>,
}

impl Candidates {
    /// Selects the backends. If there are no others, uses those on lost hosts, so that connections wait for them.
    pub fn balance(&self, service: &Arc<Service>) -> Balanced {
        balance(service, &self.reached, &self.lost)
    }
}

/// As [`Candidates::balance`].
pub(super) fn balance<C: Borrow<Container>>(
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
