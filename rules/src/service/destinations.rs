//! Tells from two tables of services which flows may have gone stale, so that most changes need no listing of flows.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use weft_api::service::Port;

/// The ports and backends to which a table sends new flows, by the address of their service.
#[derive(Debug, Default)]
pub struct Destinations(pub(super) BTreeMap<IpAddr, Arc<Destination>>);

#[derive(Debug)]
pub(super) struct Destination {
    pub(super) ports: Vec<Port>,
    pub(super) backends: BTreeSet<IpAddr>,
}

impl Destinations {
    /// Returns the addresses of the services that have lost a backend or changed their ports since `before`. Returns
    /// `None` if an address is new, since any client may have an untranslated flow to it.
    pub fn narrowed_since(&self, before: &Self) -> Option<Vec<IpAddr>> {
        if !self.0.keys().all(|addr| before.0.contains_key(addr)) {
            return None;
        }
        let narrowed = before.0.iter().filter(|(addr, old)| {
            !self.0.get(addr).is_some_and(|new| {
                Arc::ptr_eq(old, new) || (new.ports == old.ports && new.backends.is_superset(&old.backends))
            })
        });
        Some(narrowed.map(|(addr, _)| *addr).collect())
    }

    /// Returns whether an address is that of a service.
    pub fn contains(&self, addr: IpAddr) -> bool {
        self.0.contains_key(&addr)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lost_backend_or_a_new_address_can_make_a_flow_stale() {
        let service = IpAddr::from([10, 0, 0, 100]);
        let [one, two] = [1, 2].map(|count| {
            let backends = (1..=count).map(|n| IpAddr::from([10, 0, 0, n])).collect();
            Destinations([(service, Arc::new(Destination { ports: Vec::new(), backends }))].into())
        });
        let none = Destinations::default();
        assert_eq!(two.narrowed_since(&one), Some(vec![]));
        assert_eq!(one.narrowed_since(&two), Some(vec![service]));
        assert_eq!(none.narrowed_since(&one), Some(vec![service]));
        assert_eq!(one.narrowed_since(&none), None);
    }
}
