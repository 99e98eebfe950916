//! Passes link state between gossip and the router: publishes our connections, and supplies those of other peers for
//! routing and dialling.
//!
//! Gossip delivers many entries of a peer at once; the router gets one update per peer for all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use tracing::warn;
use weft_gossip::{Entry, Link, PeerInfo, Topic};
use weft_ipam::MAX_CONFLICTING;
use weft_router::dialling::address_preference;
use weft_router::routing::topology::{LinkState, MAX_PEERS};
use weft_router::{MAX_DISCOVERED, OwnLink};
use weft_wire::{Cidr, Nickname, PeerName};

use super::Mesh;

/// The peer information and connections that peers publish.
#[derive(Debug, Default)]
pub struct Links {
    info: BTreeMap<PeerName, PeerInfo>,
    remote: weft_gossip::Links,
    /// Nicknames of departed peers, which people still know them by.
    former: BTreeMap<PeerName, Nickname>,
    /// Our own connections as last published.
    published: BTreeMap<PeerName, Link>,
    /// The port each neighbour says it listens on.
    ports: BTreeMap<PeerName, u16>,
    /// Peers whose connections changed, and peers whose addresses as seen by others changed. The router has not been
    /// updated yet.
    relinked: BTreeSet<PeerName>,
    readdressed: BTreeSet<PeerName>,
    /// The subnets this host is in.
    subnets: Vec<Cidr>,
    /// Limits that have already been logged as exceeded.
    warned: BTreeSet<&'static str>,
}

impl Links {
    /// The information that each other peer publishes about itself.
    pub fn info(&self) -> &BTreeMap<PeerName, PeerInfo> {
        &self.info
    }

    /// Nicknames of departed peers.
    pub fn former(&self) -> &BTreeMap<PeerName, Nickname> {
        &self.former
    }

    /// Our own connections as published.
    pub fn published(&self) -> impl Iterator<Item = (PeerName, &Link)> {
        self.published.iter().map(|(peer, link)| (*peer, link))
    }

    /// The connections that another peer publishes.
    pub fn of(&self, peer: PeerName) -> impl Iterator<Item = (PeerName, &Link)> {
        self.remote.of(peer)
    }

    pub(crate) fn knows(&self, peer: PeerName) -> bool {
        self.info.contains_key(&peer)
    }

    pub(crate) fn set_port(&mut self, peer: PeerName, port: u16) {
        self.ports.insert(peer, port);
    }

    pub(crate) fn set_info(&mut self, peer: PeerName, info: PeerInfo) {
        self.info.insert(peer, info);
        self.relinked.insert(peer);
        self.readdressed.insert(peer);
    }

    pub(crate) fn remove_info(&mut self, peer: PeerName) {
        if let Some(info) = self.info.remove(&peer) {
            if self.former.len() >= MAX_PEERS {
                self.former.pop_first();
            }
            self.former.insert(peer, info.nickname);
        }
    }

    pub(crate) fn set(&mut self, peer: PeerName, to: PeerName, link: Link) {
        self.remote.set(peer, to, link);
        self.relinked.insert(peer);
        self.readdressed.insert(to);
    }

    pub(crate) fn remove(&mut self, peer: PeerName, to: PeerName) {
        self.remote.unset(peer, to);
        self.relinked.insert(peer);
    }

    pub(crate) fn forget(&mut self, peer: PeerName) {
        self.remote.forget(peer);
    }

    /// Forces all our connections to be republished.
    pub(crate) fn unpublish(&mut self) {
        self.published.clear();
    }
}

impl Mesh {
    /// Sets the subnets this host is in: peers there are dialled at these addresses first.
    pub(crate) fn set_subnets(&mut self, subnets: Vec<Cidr>) {
        self.links.subnets = subnets;
    }

    /// How often data from other peers was ignored because of a limit, by consequence.
    pub fn left_out(&self) -> [(&'static str, u64); 3] {
        [
            ("unrouted", self.router.topology().left_out()),
            ("undialled", self.router.undialled()),
            ("unshown", self.ipam.left_out()),
        ]
    }

    /// Publishes what changed of our own connections.
    pub(crate) fn publish_links(&mut self, now: Instant) {
        let ports = &self.links.ports;
        let links = self.router.published_links(|peer| ports.get(&peer).copied());
        let links: BTreeMap<_, _> = links.into_iter().map(|(to, l)| (to, as_published(l))).collect();
        let old = std::mem::replace(&mut self.links.published, links.clone());
        for peer in old.keys().filter(|peer| !links.contains_key(peer)) {
            self.gossip.withdraw(&Topic::Link(*peer), now);
        }
        for (peer, link) in links {
            if old.get(&peer) != Some(&link) {
                self.gossip_entry(&Entry::Link(peer, link), now);
            }
        }
    }

    /// Passes changed connections and addresses to the router, once per batch of gossip. Returns whether there were
    /// any.
    pub(crate) fn update_router(&mut self, now: Instant) -> bool {
        let relinked = std::mem::take(&mut self.links.relinked);
        let readdressed = std::mem::take(&mut self.links.readdressed);
        for peer in &relinked {
            self.update_links(*peer, now);
        }
        for peer in &readdressed {
            self.update_addresses(*peer, now);
        }
        self.warn_of_bounds();
        !relinked.is_empty() || !readdressed.is_empty()
    }

    /// Warns once for each exceeded limit; the counts are in [`Self::left_out`].
    fn warn_of_bounds(&mut self) {
        for (reason, times) in self.left_out() {
            if times == 0 || !self.links.warned.insert(reason) {
                continue;
            }
            match reason {
                "unrouted" => warn!(
                    "there are more than {MAX_PEERS} peers, or connections of one peer: no routes are computed to the others"
                ),
                "undialled" => warn!(
                    "there are more than {MAX_DISCOVERED} peers: the others are not dialled unless they are given as targets"
                ),
                _ => warn!(
                    "peers have more than {MAX_CONFLICTING} address ranges that cannot be ours: `weft network ranges` does not show all of them"
                ),
            }
        }
    }

    /// Passes a peer's connections to the router, but only once its peer information is known.
    fn update_links(&mut self, peer: PeerName, now: Instant) {
        if !self.links.info.contains_key(&peer) {
            return;
        }
        let state = |link: &Link| LinkState { established: link.established, relayed: link.relayed, cost: link.cost };
        let links = self.links.of(peer);
        let links = links.map(|(to, link)| (to, state(link))).collect();
        self.router.handle_links(peer, links, now);
    }

    /// Gives the router the addresses for discovery to dial: those a peer advertises, and those at which others have
    /// reached it.
    fn update_addresses(&mut self, peer: PeerName, now: Instant) {
        if peer == self.settings.name {
            return;
        }
        let advertised = self.links.info.get(&peer).map(|info| &info.addresses);
        let addresses = address_preference::in_order(
            advertised.map_or(&[], Vec::as_slice),
            self.links.remote.dialled(peer),
            &self.links.subnets,
        );
        let datagrams = self.links.remote.datagrams(peer);
        let info = weft_router::PeerInfo { addresses, datagrams };
        self.router.handle_peer_info(peer, info, now);
    }
}

const fn as_published(link: OwnLink) -> Link {
    Link {
        established: link.state.established,
        outbound: link.outbound,
        address: link.address,
        datagrams: link.datagrams,
        relayed: link.state.relayed,
        cost: link.state.cost,
    }
}
