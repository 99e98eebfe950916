//! What a container of this host gets back when it starts again: how it was attached, and its names.
//!
//! A stopped container keeps its addresses, but its names would lead nowhere. So they are removed from the name table
//! and restored as soon as an interface is registered for it.
//!
//! Invariant: nothing is kept for a container that holds no address.

use std::collections::BTreeSet;
use std::net::IpAddr;

use tracing::warn;
use weft_api::ContainerId;
use weft_api::restart as api;
use weft_dns::{Filter, Name};

use super::Node;
use crate::state::{AttachmentState, NameState, State};

impl Node {
    /// Remembers how a container was attached.
    pub(super) fn keep_attachment(&mut self, container: &str, attachment: api::Attachment) {
        if keep(&mut self.persisted.state, container, attachment) {
            self.persisted.save();
        }
    }

    pub(super) fn attachments(&self, container: &str) -> api::Attachments {
        let state = &self.persisted.state;
        let kept = state.attachments.get(container).into_iter().flatten();
        let is_its = |name: &NameState| name.container == container;
        let mut registered = self.peer.names().own();
        api::Attachments {
            attachments: kept.filter_map(attachment).collect(),
            has_names: state.suspended_names.iter().any(is_its)
                || registered.any(|record| record.container == container),
        }
    }

    /// Suspends a container's names until it has an interface again, except those `of_engine`, which it gets anyway.
    pub(super) fn suspend_names(&mut self, container: &str, of_engine: &[String]) {
        let is_kept = |name: &Name| {
            let name = name.as_str().trim_end_matches('.');
            !of_engine.iter().any(|other| other == name)
        };
        let records = self.peer.names().own();
        let records = records.filter(|r| r.container == container && is_kept(&r.name));
        let names = records.map(|record| NameState {
            name: record.name.to_string(),
            container: record.container.clone(),
            addr: record.addr,
        });
        let names: Vec<NameState> = names.collect();
        if !names.is_empty() {
            self.persisted.state.suspended_names.extend(names);
            self.persisted.save();
        }
        self.remove_names_of(container);
    }

    /// Restores the names of a container that has an interface again.
    pub(super) fn resume_names(&mut self, container: &ContainerId) {
        let suspended = &mut self.persisted.state.suspended_names;
        let is_its = |name: &NameState| name.container == container.as_str();
        let its: Vec<NameState>;
        (its, *suspended) = suspended.drain(..).partition(is_its);
        if its.is_empty() {
            return;
        }
        for name in its {
            let added = self.add_name(&weft_api::types::AddName {
                name: name.name,
                container: container.clone(),
                addr: name.addr,
            });
            if let Err(failure) = added {
                let container = container.short();
                warn!(
                    container,
                    why = failure.error,
                    "cannot restore a container's name"
                );
            }
        }
        self.persisted.save();
    }

    /// Forgets suspended names that match; how many there were.
    pub(super) fn remove_suspended_names(&mut self, filter: &Filter) -> usize {
        let suspended = &mut self.persisted.state.suspended_names;
        let before = suspended.len();
        suspended.retain(|name| !matches(filter, name));
        let removed = before - suspended.len();
        if removed > 0 {
            self.persisted.save();
        }
        removed
    }

    /// Forgets what is kept for an address that a container does not hold any more.
    pub(super) fn forget_restart(&mut self, container: &str, addr: IpAddr) {
        if forget(&mut self.persisted.state, container, |held| *held != addr) {
            self.persisted.save();
        }
    }

    /// The same for every address that containers no longer hold, however they lost it.
    pub(super) fn review_restarts(&mut self) {
        let state = &self.persisted.state;
        let kept = state.attachments.keys();
        let named = state.suspended_names.iter().map(|name| &name.container);
        let mut containers: BTreeSet<String> = kept.chain(named).cloned().collect();
        containers.retain(|container| !self.has_address(container));
        for container in containers {
            forget(&mut self.persisted.state, &container, |_| false);
            self.persisted.save();
        }
    }
}

/// Records how a container was attached; returns whether that is a change.
fn keep(state: &mut State, container: &str, told: api::Attachment) -> bool {
    let before = state.attachments.get(container).cloned();
    let mut kept = before.clone().unwrap_or_default();
    let mut bandwidth = told.bandwidth;
    for other in &mut kept {
        let count = other.addresses.len();
        other
            .addresses
            .retain(|addr| !told.addresses.contains(addr));
        if other.addresses.len() != count {
            bandwidth = bandwidth.or(other.bandwidth);
        }
    }
    kept.retain(|other| !other.addresses.is_empty());
    let fresh = AttachmentState {
        network: told.network.to_string(),
        addresses: told.addresses,
        multicast: told.multicast_route,
        dns: told.dns,
        bandwidth,
    };
    if !fresh.is_default() {
        kept.push(fresh);
    }
    if kept == before.unwrap_or_default() {
        return false;
    }
    if kept.is_empty() {
        state.attachments.remove(container);
    } else {
        state.attachments.insert(container.to_owned(), kept);
    }
    true
}

/// Forgets a container's saved data, except for addresses it still holds; returns whether there was any.
fn forget(state: &mut State, container: &str, holds: impl Fn(&IpAddr) -> bool) -> bool {
    let names = state.suspended_names.len();
    let is_held = |name: &NameState| name.container != container || holds(&name.addr);
    state.suspended_names.retain(is_held);
    let mut has_changed = state.suspended_names.len() != names;
    if let Some(kept) = state.attachments.get_mut(container) {
        for attachment in &mut *kept {
            let count = attachment.addresses.len();
            attachment.addresses.retain(&holds);
            has_changed |= attachment.addresses.len() != count;
        }
        kept.retain(|attachment| !attachment.addresses.is_empty());
        if kept.is_empty() {
            state.attachments.remove(container);
        }
    }
    has_changed
}

/// `None` if the network key is invalid, as it may be in a hand-edited state file.
fn attachment(kept: &AttachmentState) -> Option<api::Attachment> {
    Some(api::Attachment {
        addresses: kept.addresses.clone(),
        network: kept.network.parse().ok()?,
        multicast_route: kept.multicast,
        dns: kept.dns,
        bandwidth: kept.bandwidth,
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
    use rand_core::SeedableRng;
    use weft_router::Identity;
    use weft_wire::NetworkKey;

    use super::*;

    fn state() -> State {
        let mut rng = rand_chacha::ChaCha20Rng::seed_from_u64(1);
        State::new(&Identity::generate(&mut rng))
    }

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
    fn what_was_said_last_of_an_address_holds_and_the_default_is_not_kept() {
        let (mut state, blue) = (state(), NetworkKey::named("blue").unwrap());
        let kept = |state: &State| -> Vec<_> {
            let kept = state.attachments.get("c1").into_iter().flatten();
            kept.filter_map(attachment).collect()
        };
        assert!(!keep(&mut state, "c1", on(&NetworkKey::Default, &[1])));
        let limited = api::Attachment {
            bandwidth: Some(8000),
            ..on(&blue, &[2, 3])
        };
        assert!(keep(&mut state, "c1", limited.clone()));
        assert!(!keep(&mut state, "c1", limited.clone()));
        assert_eq!(kept(&state), [limited]);
        let quiet = api::Attachment {
            multicast_route: false,
            ..on(&blue, &[3])
        };
        assert!(keep(&mut state, "c1", quiet));
        let [first, second] = &kept(&state)[..] else {
            panic!("{:?}", kept(&state));
        };
        assert_eq!(first.addresses, on(&blue, &[2]).addresses);
        assert!(!second.multicast_route && second.bandwidth == Some(8000));
        assert!(forget(&mut state, "c1", |addr| *addr == first.addresses[0]));
        assert_eq!(kept(&state).len(), 1);
        assert!(forget(&mut state, "c1", |_| false));
        assert!(state.attachments.is_empty() && !forget(&mut state, "c1", |_| false));
    }

    #[test]
    fn a_suspended_name_goes_with_its_address() {
        let mut state = state();
        for last in [1, 2] {
            state.suspended_names.push(NameState {
                name: "web.weft.local.".to_owned(),
                container: "c1".to_owned(),
                addr: [10, 50, 0, last].into(),
            });
        }
        let gone = state.suspended_names[0].addr;
        assert!(!forget(&mut state, "c2", |_| false));
        assert!(forget(&mut state, "c1", |addr| *addr != gone));
        assert_eq!(state.suspended_names.len(), 1);
        let of_address = |addr| Filter {
            addr: Some(addr),
            ..Filter::default()
        };
        let left = &state.suspended_names[0];
        assert!(matches(&of_address(left.addr), left) && !matches(&of_address(gone), left));
    }
}
