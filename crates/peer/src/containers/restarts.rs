//! What a container of this host gets back when it starts again: how it was attached, and its names.
//!
//! A stopped container keeps its addresses, but its names would lead nowhere. So they are removed from the name table
//! and restored as soon as an interface is registered for it.
//!
//! Invariant: nothing is kept for a container that holds no address.

use std::collections::BTreeMap;
use std::net::IpAddr;

use weft_api::restart as api;
use weft_dns::{Filter, Name, NameTable};

use crate::state::{AttachmentState, NameState, Sections};

/// Attachments and suspended names.
#[derive(Debug, Default)]
pub(crate) struct Restarts {
    attachments: BTreeMap<String, Vec<AttachmentState>>,
    suspended: Vec<NameState>,
}

impl Restarts {
    pub(crate) fn new(state: &Sections) -> Self {
        Self { attachments: state.attachments.clone(), suspended: state.suspended_names.clone() }
    }

    pub(crate) fn save(&self, state: &mut Sections) {
        state.attachments = self.attachments.clone();
        state.suspended_names = self.suspended.clone();
    }

    /// Records how a container was attached. It replaces what was recorded for the same addresses.
    pub(crate) fn record(&mut self, container: &str, new: api::Attachment) {
        let mut all = self.attachments.remove(container).unwrap_or_default();
        let mut bandwidth = new.bandwidth;
        for other in &mut all {
            let count = other.addresses.len();
            other.addresses.retain(|addr| !new.addresses.contains(addr));
            if other.addresses.len() != count {
                bandwidth = bandwidth.or(other.bandwidth);
            }
        }
        all.push(AttachmentState {
            network: new.network.to_string(),
            addresses: new.addresses,
            multicast: new.multicast_route,
            dns: new.dns,
            bandwidth,
        });
        all.retain(|one| !one.addresses.is_empty() && !one.is_default());
        if !all.is_empty() {
            self.attachments.insert(container.to_owned(), all);
        }
    }

    /// How a container was attached, and whether it has names.
    pub(crate) fn attachments(&self, container: &str, names: &NameTable) -> api::Attachments {
        api::Attachments {
            attachments: self.attachments.get(container).into_iter().flatten().filter_map(attachment).collect(),
            has_names: self.suspended.iter().any(|name| name.container == container)
                || names.own().any(|record| record.container == container),
        }
    }

    /// Remembers a container's names, except those `of_engine`, which it gets anyway.
    pub(crate) fn suspend(&mut self, container: &str, of_engine: &[String], names: &NameTable) {
        let is_of_engine = |name: &Name| of_engine.iter().any(|other| other == name.as_str().trim_end_matches('.'));
        let own =
            names.own_primary_first().filter(|record| record.container == container && !is_of_engine(&record.name));
        self.suspended.extend(own.map(NameState::from));
    }

    /// Takes the suspended names that match.
    pub(crate) fn take_names(&mut self, filter: &Filter) -> Vec<NameState> {
        let (taken, others) = self.suspended.drain(..).partition(|name| matches(filter, name));
        self.suspended = others;
        taken
    }

    /// Forgets all but the addresses that containers still hold.
    pub(crate) fn retain(&mut self, holds: impl Fn(&str, IpAddr) -> bool) {
        self.suspended.retain(|name| holds(&name.container, name.addr));
        self.attachments.retain(|container, all| {
            all.retain_mut(|one| {
                one.addresses.retain(|addr| holds(container, *addr));
                !one.addresses.is_empty()
            });
            !all.is_empty()
        });
    }
}

/// `None` if the network key is invalid, as it may be in a hand-edited state file.
fn attachment(saved: &AttachmentState) -> Option<api::Attachment> {
    Some(api::Attachment {
        addresses: saved.addresses.clone(),
        network: saved.network.parse().ok()?,
        multicast_route: saved.multicast,
        dns: saved.dns,
        bandwidth: saved.bandwidth,
    })
}

fn matches(filter: &Filter, name: &NameState) -> bool {
    let is = |wanted: Option<&str>, is: &str| wanted.is_none_or(|wanted| wanted == is);
    is(filter.name.as_ref().map(Name::as_str), &name.name)
        && is(filter.container.as_deref(), &name.container)
        && filter.addr.is_none_or(|addr| addr == name.addr)
}

#[cfg(test)]
mod tests {
    use weft_wire::NetworkKey;

    use super::*;

    fn on(network: &NetworkKey, addresses: &[u8]) -> api::Attachment {
        let addresses = addresses.iter().map(|last| [10, 50, 0, *last].into());
        api::Attachment {
            addresses: addresses.collect(),
            network: network.clone(),
            multicast_route: true,
            dns: true,
            bandwidth: None,
        }
    }

    #[test]
    fn the_last_attachment_of_an_address_counts_and_the_default_is_not_saved() {
        let (mut restarts, blue) = (Restarts::default(), NetworkKey::named("blue").unwrap());
        let names = NameTable::new(weft_wire::PeerName::from_bytes([2; 6]));
        let saved = |restarts: &Restarts| restarts.attachments("c1", &names).attachments;
        restarts.record("c1", on(&NetworkKey::Default, &[1]));
        assert!(restarts.attachments.is_empty());
        let limited = api::Attachment { bandwidth: Some(8000), ..on(&blue, &[2, 3]) };
        restarts.record("c1", limited.clone());
        restarts.record("c1", limited.clone());
        assert_eq!(saved(&restarts), [limited]);
        restarts.record("c1", api::Attachment { multicast_route: false, ..on(&blue, &[3]) });
        let [first, second] = &saved(&restarts)[..] else {
            panic!("{:?}", saved(&restarts));
        };
        assert_eq!(first.addresses, on(&blue, &[2]).addresses);
        assert!(!second.multicast_route && second.bandwidth == Some(8000));
        restarts.retain(|_, addr| addr == first.addresses[0]);
        assert_eq!(saved(&restarts).len(), 1);
        restarts.retain(|_, _| false);
        assert!(restarts.attachments.is_empty());
    }

    #[test]
    fn a_suspended_name_goes_with_its_address() {
        let [gone, held] = [1, 2].map(|last| IpAddr::from([10, 50, 0, last]));
        let name = |addr| NameState { name: "web.weft.local.".to_owned(), container: "c1".to_owned(), addr };
        let mut restarts = Restarts { suspended: vec![name(gone), name(held)], ..Restarts::default() };
        restarts.retain(|_, addr| addr != gone);
        let of_address = |addr| Filter { addr: Some(addr), ..Filter::default() };
        assert_eq!(restarts.take_names(&of_address(gone)), []);
        assert_eq!(restarts.take_names(&of_address(held)), [name(held)]);
    }
}
