//! Passes link state between gossip and the router: publishes our connections, and supplies those of other peers for
//! routing and dialling.
//!
//! Gossip delivers many entries of a peer at once; the router gets one update per peer for all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use tracing::warn;
use weft_api::Cidr;
use weft_gossip::{Link, PeerInfo};
use weft_ipam::MAX_CONFLICTING;
use weft_router::dialling::address_preference::{self, subnet_of};
use weft_router::routing::topology::{LinkState, MAX_PEERS};
use weft_router::{MAX_DISCOVERED, OwnLink, Router};
use weft_wire::{Nickname, PeerName, Subnet};

/// The peer information and connections that peers publish.
#[derive(Debug, Default)]
pub struct Links {
    info: BTreeMap<PeerName, PeerInfo>,
    /// What scoped peers call themselves, where `info` has another nickname instead.
    claimed: BTreeMap<PeerName, Nickname>,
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
    subnets: Vec<Subnet>,
    /// All addresses of this host, and those of them that are on weft's own bridges.
    own_addresses: BTreeSet<IpAddr>,
    overlay_addresses: Vec<IpAddr>,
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
        self.claimed.remove(&peer);
        self.info.insert(peer, info);
        self.relinked.insert(peer);
        self.readdressed.insert(peer);
    }

    /// Replaces the nickname that a peer publishes by this one, or by none any more.
    pub(super) fn assign_nickname(&mut self, peer: PeerName, assigned: Option<Nickname>) {
        let Some(info) = self.info.get_mut(&peer) else {
            return;
        };
        let claimed = self.claimed.remove(&peer).unwrap_or_else(|| info.nickname.clone());
        info.nickname = assigned.unwrap_or_else(|| claimed.clone());
        if info.nickname != claimed {
            self.claimed.insert(peer, claimed);
        }
    }

    /// The nickname that a peer publishes, whether it counts or not.
    pub(super) fn claimed_nickname(&self, peer: PeerName) -> Option<&Nickname> {
        self.claimed.get(&peer).or_else(|| Some(&self.info.get(&peer)?.nickname))
    }

    pub(crate) fn remove_info(&mut self, peer: PeerName) {
        self.claimed.remove(&peer);
        if let Some(info) = self.info.remove(&peer) {
            if self.former.len() >= MAX_PEERS {
                self.former.pop_first();
            }
            self.former.insert(peer, info.nickname);
        }
    }

    /// Notes the nickname of a peer that may have departed before this run.
    pub(super) fn remember(&mut self, peer: PeerName, nickname: &str) {
        if self.former.len() < MAX_PEERS && !self.knows(peer) {
            self.former.entry(peer).or_insert_with(|| Nickname::new(nickname));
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
        // A peer that gossip knows keeps the addresses at which it was reached: they may be the only ones that work.
        self.readdressed.extend((!self.knows(to)).then_some(to));
    }

    pub(crate) fn forget(&mut self, peer: PeerName) {
        let mentioned: Vec<PeerName> = self.of(peer).map(|(to, _)| to).filter(|to| !self.knows(*to)).collect();
        self.readdressed.extend(mentioned);
        self.remote.forget(peer);
    }

    /// Forces all our connections to be republished.
    pub(crate) fn unpublish(&mut self) {
        self.published.clear();
    }

    /// Whether one of this host's addresses is on weft's own network, through which no path to a peer may lead.
    pub fn is_on_overlay(&self, local: IpAddr) -> bool {
        self.overlay_addresses.contains(&local.to_canonical())
    }

    /// This host's addresses on weft's own network.
    pub fn overlay_addresses(&self) -> &[IpAddr] {
        &self.overlay_addresses
    }

    pub(super) fn set_overlay_addresses(&mut self, addresses: Vec<IpAddr>) {
        self.overlay_addresses = addresses;
    }

    /// Sets all addresses of this host, which decide which addresses of peers are worth trying, and in which order.
    pub(super) fn set_own_addresses(&mut self, addresses: &[Cidr]) {
        self.subnets = addresses.iter().filter_map(|cidr| subnet_of(cidr.addr(), cidr.prefix())).collect();
        self.own_addresses = addresses.iter().map(|cidr| cidr.addr()).collect();
        self.readdressed.extend(self.info.keys());
    }

    /// Takes our own connections from the router. Returns those to withdraw, and those to publish.
    pub(super) fn update_own(&mut self, router: &Router) -> (Vec<PeerName>, Vec<(PeerName, Link)>) {
        let links = router.published_links(|peer| self.ports.get(&peer).copied());
        let links = links.into_iter().map(|(to, link)| (to, as_published(link))).collect();
        let old = std::mem::replace(&mut self.published, links);
        let ended = old.keys().filter(|peer| !self.published.contains_key(peer));
        let changed = self.published.iter().filter(|(peer, link)| old.get(peer) != Some(link));
        (ended.copied().collect(), changed.map(|(peer, link)| (*peer, *link)).collect())
    }

    /// Passes changed connections and addresses to the router, once per batch of gossip. Returns whether there were
    /// any.
    pub(super) fn update_router(&mut self, us: PeerName, router: &mut Router, now: Instant) -> bool {
        let relinked = std::mem::take(&mut self.relinked);
        let readdressed = std::mem::take(&mut self.readdressed);
        for peer in &relinked {
            self.update_links(*peer, router, now);
        }
        for peer in readdressed.iter().filter(|peer| **peer != us) {
            self.update_addresses(*peer, router, now);
        }
        !relinked.is_empty() || !readdressed.is_empty()
    }

    /// Warns once for each limit by which something was `left_out`.
    pub(super) fn warn_of_bounds(&mut self, left_out: [(&'static str, u64); 3]) {
        for (reason, times) in left_out {
            if times == 0 || !self.warned.insert(reason) {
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
    fn update_links(&self, peer: PeerName, router: &mut Router, now: Instant) {
        if !self.info.contains_key(&peer) {
            return;
        }
        let state = |link: &Link| LinkState { established: link.established, relayed: link.relayed, cost: link.cost };
        let links = self.of(peer);
        let links = links.map(|(to, link)| (to, state(link))).collect();
        router.handle_links(peer, links, now);
    }

    /// Gives the router a peer's addresses. It dials those that the peer advertises, those at which others have reached it,
    /// and its cards in our own subnets. A peer that is neither known nor mentioned any more is not dialled.
    fn update_addresses(&self, peer: PeerName, router: &mut Router, now: Instant) {
        let info = self.info.get(&peer);
        let advertised = info.map_or(&[][..], |info| &info.addresses);
        let (near, far): (Vec<_>, Vec<_>) = self.cards_of(peer).partition(|card| self.is_near(card.ip()));
        let seen = self.remote.dialled(peer).into_iter().chain(near);
        let addresses = address_preference::in_order(advertised, seen, &self.subnets);
        let datagrams = self.remote.datagrams(peer);
        if info.is_none() && addresses.is_empty() && datagrams.is_empty() {
            return router.handle_peer_gone(peer, now);
        }
        let reads_path_options = info.is_some_and(|info| info.cards.is_some());
        router.handle_peer_info(
            peer,
            weft_router::PeerInfo { addresses, datagrams, cards: far, reads_path_options },
            now,
        );
    }

    /// The addresses of a peer's cards that could lead there from this host.
    fn cards_of(&self, peer: PeerName) -> impl Iterator<Item = SocketAddr> {
        let info = self.info.get(&peer).into_iter();
        let cards = info.flat_map(|info| info.cards.iter().flatten().map(|card| SocketAddr::new(*card, info.port)));
        cards.filter(|card| {
            let has_family = self.subnets.iter().any(|subnet| subnet.is_ipv6() == card.is_ipv6());
            has_family && !card.ip().is_loopback() && !self.own_addresses.contains(&card.ip())
        })
    }

    fn is_near(&self, ip: IpAddr) -> bool {
        self.subnets.iter().any(|subnet| subnet.contains(ip.into()))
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
