//! The containers of each host as lists that are shared with the rules, so that a change rebuilds one host's list.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weft_api::service::NAME_LABEL;
use weft_rules::policy::{ContainerList, PolicyContainer};
use weft_wire::PeerName;

use super::Containers;

/// The containers of one host.
type HostList = Arc<Vec<Arc<PolicyContainer>>>;

/// The containers with scopes applied, as of the last [`Containers::rebuild`].
#[derive(Debug, Default)]
pub(super) struct Index {
    pub(super) local: HostList,
    remote: BTreeMap<PeerName, HostList>,
    /// The remote containers that declare a service.
    declarers: BTreeMap<PeerName, Vec<Arc<PolicyContainer>>>,
    /// The hosts whose containers have changed since.
    pub(super) outdated: BTreeSet<PeerName>,
}

impl Containers {
    /// Returns the containers of all hosts.
    pub(crate) fn all(&self) -> ContainerList {
        self.here_and_on(|_| true)
    }

    /// Returns the containers of this host and of the chosen others.
    pub(crate) fn here_and_on(&self, is_chosen: impl Fn(&PeerName) -> bool) -> ContainerList {
        ContainerList::new([self.index.local.clone()].into_iter().chain(self.lists_of(is_chosen)))
    }

    /// Returns the lists of the chosen other hosts.
    pub(crate) fn lists_of(&self, is_chosen: impl Fn(&PeerName) -> bool) -> impl Iterator<Item = HostList> {
        self.index.remote.iter().filter(move |(host, _)| is_chosen(host)).map(|(_, list)| list.clone())
    }

    /// Returns the containers of this host with some further entries, and those of all other hosts.
    pub(crate) fn all_with(&self, further: Vec<Arc<PolicyContainer>>) -> ContainerList {
        ContainerList::new([self.index.local.clone(), Arc::new(further)].into_iter().chain(self.lists_of(|_| true)))
    }

    /// Returns the containers of each other host.
    pub(crate) fn by_host(&self) -> BTreeMap<PeerName, HostList> {
        self.index.remote.clone()
    }

    /// Returns the other hosts that have containers.
    pub(crate) fn hosts(&self) -> impl Iterator<Item = PeerName> {
        self.index.remote.keys().copied()
    }

    pub(super) fn remote_declarers(&self) -> impl Iterator<Item = (PeerName, &Arc<PolicyContainer>)> {
        self.index.declarers.iter().flat_map(|(host, list)| list.iter().map(|container| (*host, container)))
    }

    /// Returns whether the index agrees with the containers themselves, for the simulation.
    pub(crate) fn is_index_current(&self) -> bool {
        self.all().iter().eq(self.local().chain(self.remote().map(|(_, container)| container)))
    }

    pub(super) fn update_index(&mut self) {
        for host in std::mem::take(&mut self.index.outdated) {
            let published = self.remote.range((host, String::new())..).take_while(|((other, _), _)| *other == host);
            let list: Vec<_> =
                published.map(|(key, container)| self.restricted.get(key).unwrap_or(container).clone()).collect();
            if list.is_empty() {
                self.index.remote.remove(&host);
                self.index.declarers.remove(&host);
                continue;
            }
            let declarers = list
                .iter()
                .filter(|container| container.labels.as_ref().is_some_and(|labels| labels.contains_key(NAME_LABEL)));
            self.index.declarers.insert(host, declarers.cloned().collect());
            self.index.remote.insert(host, Arc::new(list));
        }
    }
}
