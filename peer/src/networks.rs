//! The networks beside the default one: which ones this host is in and why, and which ones other hosts are in.
//!
//! A host is in a network as long as a local container, Docker network, gateway or published port uses it. This is
//! saved, so that the networks come back with the router, before any container asks. Every peer publishes its networks,
//! and all network numbers are derived from that. The links of a network are named after the default bridge and a
//! number, such as `weft-3fa2c1` and `weft-3fa2c1t`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use tracing::{debug, info, warn};
use weft_api::project::DockerBridge;
use weft_api::report;
use weft_gossip::{Entry, Topic};
use weft_router::networks::{Networks as Numbers, choices};
use weft_rules::LinkNames;
use weft_rules::tables::docker_bridges::JoinedBridge;
use weft_wire::{Network, NetworkKey, PeerName};

use crate::counted::Counted;
use crate::mesh::Mesh;
use crate::state::{Links, NetworkState, Sections, UserState};
use crate::{Failure, Ticket};

/// The number of bytes of the default bridge's name that other bridges' names keep. Linux allows 15 in all, and the
/// number and the suffix of the tap take 8.
const MAX_BRIDGE_PREFIX_LEN: usize = 7;
/// The number of names to try for a network's links, since other links may already have some of them.
const MAX_LINK_NAME_TRIES: usize = 16;

/// The user under which a host is in a network for its gateways and published ports.
const ROUTING_USER: &str = "weft:routing";
/// The user under which a host is in a network for a bridge of Docker's.
const DOCKER_BRIDGE_USER: &str = "weft:docker-bridge";

/// The networks of all hosts.
#[derive(Debug)]
pub(crate) struct Networks {
    us: PeerName,
    default_bridge: String,
    numbers: Numbers,
    local: Counted<BTreeMap<NetworkKey, LocalNetwork>>,
    /// The number of times that other peers' networks have changed the network numbers.
    renumberings: u64,
    /// The number of times that other peers have joined or left a network.
    pub(crate) member_changes: u64,
}

/// A network that this host uses.
#[derive(Debug, Default)]
struct LocalNetwork {
    saved: NetworkState,
    links: LinkState,
}

#[derive(Debug, Default)]
enum LinkState {
    /// The network's links could not be created; the next user tries again.
    #[default]
    Down,
    /// The links are being created, and these users wait for them.
    Requested(Vec<(Option<Ticket>, String, UserState)>),
    Up,
}

impl Networks {
    /// Restores the networks of the last run. They are assumed to be up until the kernel reports otherwise.
    pub(crate) fn new(state: &Sections, default_bridge: String, mesh: &mut Mesh, now: Instant) -> Self {
        let us = mesh.name();
        let mut numbers = Numbers::default();
        let mut local = BTreeMap::new();
        for (key, saved) in &state.networks {
            let Ok(key) = key.parse::<NetworkKey>() else {
                continue;
            };
            let mut links = LinkState::Down;
            if saved.links.is_some() && numbers.add(us, &key).is_ok() {
                links = LinkState::Up;
                mesh.publish(Entry::Network(key.clone()), now);
            }
            local.insert(key, LocalNetwork { saved: saved.clone(), links });
        }
        Self { us, default_bridge, numbers, local: Counted::new(local), renumberings: 0, member_changes: 0 }
    }

    pub(crate) fn save(&self, state: &mut Sections) {
        let used = self.local.iter().filter(|(_, local)| !local.saved.users.is_empty());
        state.networks = used.map(|(key, local)| (key.to_string(), local.saved.clone())).collect();
    }

    /// Returns the table of which peer is in which network, with the networks' numbers.
    pub(crate) fn numbers(&self) -> &Numbers {
        &self.numbers
    }

    /// Counts the changes of this host's networks, of their users and of the numbers.
    pub(crate) fn changes(&self) -> u64 {
        self.local.changes() + self.renumberings
    }

    /// Adds a local user to a network; returns whether its links are up. If not, [`Self::handle_links`] returns the ticket.
    pub(crate) fn join(
        &mut self,
        key: &NetworkKey,
        user: String,
        options: UserState,
        ticket: Option<Ticket>,
    ) -> Result<bool, Failure> {
        if self.bridge(key).is_some() {
            self.local.entry(key.clone()).or_default().saved.users.insert(user, options);
            return Ok(true);
        }

        self.numbers.add(self.us, key).map_err(Failure::unavailable)?;
        let local = self.local.entry(key.clone()).or_default();
        match &mut local.links {
            LinkState::Requested(waiting) => waiting.push((ticket, user, options)),
            LinkState::Down | LinkState::Up => local.links = LinkState::Requested(vec![(ticket, user, options)]),
        }
        Ok(false)
    }

    /// Handles the report that a network's links are up, or (`None`) cannot be created. Returns the tickets of the
    /// commands that waited for them.
    pub(crate) fn handle_links(
        &mut self,
        key: &NetworkKey,
        links: Option<LinkNames>,
        mesh: &mut Mesh,
        now: Instant,
    ) -> Vec<Ticket> {
        let Some(local) = self.local.get_mut(key).filter(|local| !matches!(local.links, LinkState::Down)) else {
            return Vec::new();
        };
        let waiting = match std::mem::take(&mut local.links) {
            LinkState::Requested(waiting) => waiting,
            LinkState::Down | LinkState::Up => Vec::new(),
        };
        let tickets = waiting.iter().filter_map(|(ticket, ..)| *ticket).collect();
        let Some(LinkNames { bridge, tap }) = links else {
            self.take_down(key, mesh, now);
            return tickets;
        };
        if !waiting.is_empty() {
            info!(network = %key, "this host has joined a network");
        }
        local.links = LinkState::Up;
        local.saved.links = Some(Links { bridge, tap });
        local.saved.users.extend(waiting.into_iter().map(|(_, user, options)| (user, options)));
        mesh.publish(Entry::Network(key.clone()), now);
        tickets
    }

    /// Removes a local user from a network; returns whether that was the last one, so that the network is gone.
    pub(crate) fn leave(&mut self, key: &NetworkKey, user: &str, mesh: &mut Mesh, now: Instant) -> bool {
        let Some(local) = self.local.get_mut(key) else {
            return false;
        };
        let was_last = local.saved.users.remove(user).is_some() && local.saved.users.is_empty();
        let is_gone = was_last && *key != NetworkKey::Default && !matches!(local.links, LinkState::Requested(_));
        if is_gone {
            info!(network = %key, "this host has left a network that no container here uses any more");
            self.take_down(key, mesh, now);
        }
        is_gone
    }

    /// Keeps this host in these networks, into which it routes for its gateways and published ports, and lets it leave
    /// those into which it no longer does.
    pub(crate) fn set_routed(&mut self, routed: &BTreeSet<Network>, mesh: &mut Mesh, now: Instant) {
        for key in self.numbers.keys().cloned().collect::<Vec<_>>() {
            let is_wanted = self.numbers.number(&key).is_some_and(|number| routed.contains(&number));
            let local = self.local.get(&key);
            let is_joined = local.is_some_and(|local| local.saved.users.contains_key(ROUTING_USER));
            if is_wanted == is_joined || local.is_some_and(|local| matches!(local.links, LinkState::Requested(_))) {
                continue;
            }
            if is_joined {
                self.leave(&key, ROUTING_USER, mesh, now);
            } else if let Err(failure) = self.join(&key, ROUTING_USER.to_owned(), UserState { multicast: false }, None)
            {
                debug!(network = %key, why = failure.error, "gateways and published ports do not reach a network");
            }
        }
    }

    /// Keeps this host in the network that a bridge of Docker's carries.
    pub(crate) fn add_docker_bridge(&mut self, bridge: DockerBridge) -> Result<(), Failure> {
        let key = bridge.key.clone();
        let local = self.local.get(&key).filter(|local| !matches!(local.links, LinkState::Down));
        if local.is_none_or(|local| local.saved.docker_bridge.as_ref() != Some(&bridge)) {
            self.join(&key, DOCKER_BRIDGE_USER.to_owned(), UserState { multicast: false }, None)?;
            self.local.entry(key).or_default().saved.docker_bridge = Some(bridge);
        }
        Ok(())
    }

    /// Forgets the bridge of Docker's that has carried a network; returns whether the network is gone with it.
    pub(crate) fn remove_docker_bridge(&mut self, key: &NetworkKey, mesh: &mut Mesh, now: Instant) -> bool {
        if let Some(local) = self.local.get_mut(key) {
            local.saved.docker_bridge = None;
        }
        self.leave(key, DOCKER_BRIDGE_USER, mesh, now)
    }

    /// Returns the bridges of Docker whose networks have their own links.
    pub(crate) fn docker_bridges(&self) -> impl Iterator<Item = JoinedBridge> {
        self.local.values().filter_map(|local| {
            let Links { bridge, tap } = local.saved.links.clone()?;
            Some(JoinedBridge {
                docker: local.saved.docker_bridge.clone()?,
                own_bridge: bridge,
                tap,
                is_routed: local.saved.users.contains_key(ROUTING_USER),
                access: Vec::new(),
            })
        })
    }

    fn take_down(&mut self, key: &NetworkKey, mesh: &mut Mesh, now: Instant) {
        self.local.retain(|other, local| other != key || !local.saved.users.is_empty());
        self.numbers.remove(self.us, key);
        mesh.withdraw(&Topic::Network(key.clone()), now);
    }

    /// Records that another peer has joined a network.
    pub(crate) fn add_peer(&mut self, peer: PeerName, key: &NetworkKey) {
        self.member_changes += 1;
        match self.numbers.add(peer, key) {
            Ok(has_changed) => self.renumberings += u64::from(has_changed),
            Err(error) => warn!(%peer, network = %key, %error, "a network of a peer is ignored"),
        }
    }

    /// Records that another peer has left a network.
    pub(crate) fn remove_peer(&mut self, peer: PeerName, key: &NetworkKey) {
        self.member_changes += 1;
        self.renumberings += u64::from(self.numbers.remove(peer, key));
    }

    /// Removes a peer that is gone from all networks.
    pub(crate) fn forget(&mut self, peer: PeerName) {
        self.renumberings += u64::from(self.numbers.remove_peer(peer));
    }

    /// Returns the bridge of a network, if this host is in the network and its links are up.
    pub(crate) fn bridge(&self, key: &NetworkKey) -> Option<&str> {
        if *key == NetworkKey::Default {
            return Some(&self.default_bridge);
        }
        let local = self.local.get(key).filter(|local| matches!(local.links, LinkState::Up))?;
        Some(&local.saved.links.as_ref()?.bridge)
    }

    /// Returns the networks that are up on this host, each with its number and bridge; the default one first.
    pub(crate) fn up(&self) -> impl Iterator<Item = (&NetworkKey, Network, &str)> {
        let others = self.local.keys().filter(|key| **key != NetworkKey::Default);
        let keys = std::iter::once(&NetworkKey::Default).chain(others);
        keys.filter_map(|key| Some((key, self.numbers.number(key)?, self.bridge(key)?)))
    }

    /// Returns the key of the local network with this number.
    pub(crate) fn key(&self, number: Network) -> Option<&NetworkKey> {
        self.up().find(|(_, other, _)| *other == number).map(|(key, ..)| key)
    }

    /// Returns the networks whose links should exist, each with the candidate names for its links.
    pub(crate) fn desired(&self) -> BTreeMap<NetworkKey, Vec<LinkNames>> {
        let mut desired = BTreeMap::new();
        for (key, local) in self.local.iter() {
            if matches!(local.links, LinkState::Down) {
                continue;
            }
            let candidates = match &local.saved.links {
                Some(links) => vec![links.clone()],
                None => choices(key)
                    .take(MAX_LINK_NAME_TRIES)
                    .map(|number| link_names(&self.default_bridge, number))
                    .collect(),
            };
            let names = candidates.into_iter().map(|Links { bridge, tap }| LinkNames { bridge, tap }).collect();
            desired.insert(key.clone(), names);
        }
        desired
    }

    /// Returns all local users, each with its network and the options that it joined with.
    pub(crate) fn users(&self) -> impl Iterator<Item = (&NetworkKey, &String, UserState)> {
        self.local
            .iter()
            .flat_map(|(key, local)| local.saved.users.iter().map(move |(user, options)| (key, user, *options)))
    }

    /// Returns the networks of all hosts, for the status report.
    pub(crate) fn report(&self) -> Vec<report::Network> {
        std::iter::once(&NetworkKey::Default)
            .chain(self.numbers.keys())
            .map(|key| report::Network {
                key: key.clone(),
                number: self.numbers.number(key).unwrap_or_default().into(),
                bridge: self.bridge(key).map(str::to_owned),
                users: self.local.get(key).into_iter().flat_map(|local| local.saved.users.keys().cloned()).collect(),
                peers: self.numbers.users(key).collect(),
            })
            .collect()
    }
}

fn link_names(default_bridge: &str, number: Network) -> Links {
    let prefix = (0..=MAX_BRIDGE_PREFIX_LEN).rev().find_map(|end| default_bridge.get(..end)).unwrap_or_default();
    let [a, b, c] = number.to_bytes();
    Links::of_bridge(format!("{prefix}-{a:02x}{b:02x}{c:02x}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_names_fit_the_kernel_limit_for_any_default_bridge() {
        for (bridge, expected) in
            [("weft", "weft-3fa2c1"), ("a-long-bridge", "a-long--3fa2c1"), ("größer", "größe-3fa2c1")]
        {
            let links = link_names(bridge, Network::from_bytes([0x3f, 0xa2, 0xc1]));
            assert_eq!((&*links.bridge, links.tap), (expected, format!("{expected}t")));
            assert!(links.bridge.len() < 15);
        }
    }
}
