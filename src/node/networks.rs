//! The non-default networks: which ones this host is in and why, and which ones other hosts are in.
//!
//! A host is in a network as long as a local container or Docker network uses it. This is persisted, so that the
//! networks come back with the router, before any container asks. Every peer publishes its networks, and all network
//! numbers are derived from that.
//!
//! Invariant: a network is in the state if it is on this host, and is published if it is on this host.

use std::collections::BTreeSet;
use std::time::Instant;

use tracing::{info, warn};
use weft_api::ContainerId;
use weft_api::report as out;
use weft_api::types as api;
use weft_gossip::{Entry, Topic};
use weft_peer::Key;
use weft_router::frames::macs::table::Location;
use weft_wire::{Network, NetworkKey, PeerName};

use super::Node;
use crate::event::Failure;
use crate::state::{NetworkState, UserState};

impl Node {
    /// Adds a local user to a network.
    pub(super) async fn join_network(
        &mut self,
        key: &NetworkKey,
        user: &ContainerId,
        how: &api::JoinNetwork,
    ) -> Result<api::Network, Failure> {
        if self.host.network(key).is_none() {
            self.bring_network_up(key).await?;
        }
        let state = self.network_state(key);
        let multicast = how.multicast;
        let said = UserState { multicast };
        if state.users.insert(user.as_str().to_owned(), said) != Some(said) {
            self.persisted.save();
        }
        if let Some(refusal) = self.persisted.refusal() {
            return Err(refusal);
        }
        self.network_of(key)
    }

    async fn bring_network_up(&mut self, key: &NetworkKey) -> Result<(), Failure> {
        let us = self.config.name;
        let before = self.binding_keys();
        self.networks.add(us, key).map_err(Failure::unavailable)?;
        let made = self.make_network(key).await;
        if made.is_err() {
            self.networks.remove(us, key);
        }
        self.networks_changed(before).await;
        // The container that it is for asks for names at once.
        self.route_answers().await;
        made.map_err(|error| Failure::unavailable(format!("{error:#}")))?;
        info!(network = %key, "this host has joined a network");
        let entry = Entry::Network(key.clone());
        self.peer.publish(entry, Instant::now());
        if let Some((number, _)) = self.host.network(key) {
            // Other peers may have published its MACs long ago.
            self.place_macs_of(number).await;
        }
        Ok(())
    }

    async fn make_network(&mut self, key: &NetworkKey) -> anyhow::Result<()> {
        let known = self.persisted.state.networks.get(&key.to_string());
        let links = match known.and_then(|known| known.links.clone()) {
            Some(links) => links,
            None => self.host.fresh_links(key).await?,
        };
        // The default network is there always, and every other has a number once it is added.
        let number = self.networks.number(key).unwrap_or_default();
        self.host.join(key, number, links.clone()).await?;
        self.network_state(key).links = Some(links);
        self.persisted.save();
        Ok(())
    }

    fn network_state(&mut self, key: &NetworkKey) -> &mut NetworkState {
        let networks = &mut self.persisted.state.networks;
        networks.entry(key.to_string()).or_default()
    }

    /// Removes a local user from a network. The last one to leave takes it down.
    pub(super) async fn leave_network(&mut self, key: &NetworkKey, user: &str) {
        let text = key.to_string();
        let Some(state) = self.persisted.state.networks.get_mut(&text) else {
            return;
        };
        if state.users.remove(user).is_none() {
            return;
        }
        if state.users.is_empty() {
            self.persisted.state.networks.remove(&text);
            self.take_network_down(key).await;
        }
        self.persisted.save();
    }

    async fn take_network_down(&mut self, key: &NetworkKey) {
        let Some((number, _)) = self.host.network(key) else {
            return;
        };
        if number == Network::DEFAULT {
            return;
        }
        info!(network = %key, "this host has left a network that no container here uses any more");
        self.unbind_network(key);
        let topic = Topic::Network(key.clone());
        self.peer.withdraw(&topic, Instant::now());
        // The routes of the resolver's answers go before the bridge they lead through, which would take
        // them all with it.
        let links = self.host.forget(number).await;
        let before = self.binding_keys();
        self.networks.remove(self.config.name, key);
        self.networks_changed(before).await;
        if let Some(links) = links {
            self.host.unmake(&links).await;
        }
    }

    /// A container that holds no address uses no network.
    pub(super) async fn leave_if_bare(&mut self, container: &ContainerId) {
        if self.has_address(container.as_str()) {
            return;
        }
        for key in self.networks_used_by(container.as_str()) {
            self.leave_network(&key, container.as_str()).await;
        }
    }

    fn networks_used_by(&self, user: &str) -> Vec<NetworkKey> {
        let networks = self.persisted.state.networks.iter();
        let used = networks.filter(|(_, state)| state.users.contains_key(user));
        used.filter_map(|(key, _)| key.parse().ok()).collect()
    }

    /// What attaching a container to a network needs to know.
    pub(super) fn network_of(&self, key: &NetworkKey) -> Result<api::Network, Failure> {
        let (number, links) = self.host.network(key).ok_or_else(|| {
            let error = format!("this host is not in the network {key}");
            Failure::missing(error).hint("it is as soon as a container uses it: `weft attach --network NETWORK CONTAINER`, or a network of Docker's")
        })?;
        Ok(api::Network {
            key: key.clone(),
            number: number.into(),
            bridge: links.bridge.clone(),
            // Only the default network has a VXLAN.
            fast: false,
            ..self.network()
        })
    }

    /// The networks that a container uses.
    pub(super) fn networks_of(&self, user: &ContainerId) -> api::UsedNetworks {
        let used = self.networks_used_by(user.as_str()).into_iter();
        let networks = used.filter_map(|key| {
            let state = self.persisted.state.networks.get(&key.to_string())?;
            let said = state.users.get(user.as_str())?;
            Some(api::UsedNetwork {
                network: self.network_of(&key).ok()?,
                multicast: said.multicast,
            })
        });
        api::UsedNetworks {
            networks: networks.collect(),
        }
    }

    /// All local users of networks.
    pub(super) fn network_users(&self) -> api::NetworkUsers {
        let networks = self.persisted.state.networks.values();
        let users: BTreeSet<&String> = networks.flat_map(|state| state.users.keys()).collect();
        let users = users
            .into_iter()
            .filter_map(|user| ContainerId::new(user).ok());
        api::NetworkUsers {
            users: users.collect(),
        }
    }

    /// Another peer joined or left a network.
    pub(super) async fn on_network(&mut self, peer: PeerName, key: &NetworkKey, has_it: bool) {
        let before = self.binding_keys();
        let changed = if has_it {
            self.networks.add(peer, key).unwrap_or_else(|error| {
                warn!(%peer, network = %key, %error, "a network of a peer is ignored");
                false
            })
        } else {
            self.networks.remove(peer, key)
        };
        if changed {
            self.networks_changed(before).await;
        }
    }

    /// Forgets the networks of a peer that is gone.
    pub(super) async fn forget_networks_of(&mut self, peer: PeerName) {
        let before = self.binding_keys();
        if self.networks.remove_peer(peer) {
            self.networks_changed(before).await;
        }
    }

    /// Updates host, resolver, bindings and data plane after the networks changed. `before` holds the bindings'
    /// previous keys.
    async fn networks_changed(&mut self, before: Vec<Option<Key>>) {
        let moved = self.host.renumber(|key| self.networks.number(key));
        for (key, number) in &moved {
            info!(network = %key, %number, "the number of a network has changed, because of a collision with another one");
        }
        self.mesh.stale = true;
        self.reroute_answers();
        self.renumber_bindings(before);
        for (_, number) in moved {
            self.place_macs_of(number).await;
        }
    }

    /// Programs a network's known MACs into its new bridge.
    async fn place_macs_of(&mut self, network: Network) {
        for entry in self.peer.macs().table().iter() {
            if entry.network == network && matches!(entry.location, Location::Peer(_)) {
                self.host.add_remote_mac(network, entry.mac).await;
            }
        }
    }

    /// All networks that this host or another has.
    pub(super) fn network_report(&self) -> Vec<out::Network> {
        let default = [NetworkKey::Default];
        let others = self.networks.keys().cloned();
        let keys = default.into_iter().chain(others);
        keys.map(|key| {
            let state = self.persisted.state.networks.get(&key.to_string());
            let users = state.into_iter().flat_map(|state| state.users.keys());
            out::Network {
                number: self.networks.number(&key).unwrap_or_default().into(),
                bridge: self
                    .host
                    .network(&key)
                    .map(|(_, links)| links.bridge.clone()),
                users: users.cloned().collect(),
                peers: self.networks.users(&key).collect(),
                key,
            }
        })
        .collect()
    }
}
