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
use weft_router::dialling::address_preference::{self, is_private, subnet_of};
use weft_router::routing::topology::{LinkState, MAX_PEERS};
use weft_router::{MAX_DISCOVERED, OwnLink, Router, Underlay};
use weft_rules::InterfaceAddresses;
use weft_wire::{Nickname, PeerName, Subnet};

/// The peer information and connections that peers publish.
#[derive(Debug, Default)]
pub struct Links {
    info: BTreeMap<PeerName, PeerInfo>,
    /// The nicknames that scoped peers publish, where `info` has an assigned one instead.
    claimed: BTreeMap<PeerName, Nickname>,
    remote: weft_gossip::Links,
    /// Nicknames of departed peers, which people still know them by.
    former: BTreeMap<PeerName, Nickname>,
    /// This peer's own connections, as last published.
    published: BTreeMap<PeerName, Link>,
    /// The port each neighbour says it listens on.
    ports: BTreeMap<PeerName, u16>,
    /// The peers whose connections have changed since the router was last updated.
    changed_links: BTreeSet<PeerName>,
    /// The peers whose addresses, as others see them, have changed since the router was last updated.
    changed_addresses: BTreeSet<PeerName>,
    /// The subnets this host is in.
    subnets: Vec<Subnet>,
    /// All addresses of this host.
    own_addresses: BTreeSet<IpAddr>,
    /// This host's addresses, by the kind of their interface.
    interfaces: InterfaceAddresses,
    /// The router's preferences among subnets.
    underlay: Underlay,
    /// The neighbour that relays frames to each peer whose own link is established, as last logged.
    detours: BTreeMap<PeerName, PeerName>,
    /// Limits that have already been logged as exceeded.
    warned: BTreeSet<&'static str>,
}

impl Links {
    /// Returns the information that each other peer publishes about itself.
    pub fn info(&self) -> &BTreeMap<PeerName, PeerInfo> {
        &self.info
    }

    /// Returns the nicknames of departed peers.
    pub fn former(&self) -> &BTreeMap<PeerName, Nickname> {
        &self.former
    }

    /// Returns this peer's own connections, as last published.
    pub fn published(&self) -> impl Iterator<Item = (PeerName, &Link)> {
        self.published.iter().map(|(peer, link)| (*peer, link))
    }

    /// Returns the connections that another peer publishes.
    pub fn of(&self, peer: PeerName) -> impl Iterator<Item = (PeerName, &Link)> {
        self.remote.of(peer)
    }

    /// Returns whether gossip has a peer's information about itself.
    pub(crate) fn knows(&self, peer: PeerName) -> bool {
        self.info.contains_key(&peer)
    }

    pub(crate) fn set_port(&mut self, peer: PeerName, port: u16) {
        self.ports.insert(peer, port);
    }

    pub(crate) fn set_info(&mut self, peer: PeerName, info: PeerInfo) {
        self.claimed.remove(&peer);
        self.info.insert(peer, info);
        self.changed_links.insert(peer);
        self.changed_addresses.insert(peer);
    }

    /// Overrides the nickname that a peer publishes, or with `None` restores it.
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

    /// Returns the nickname that a peer publishes, even if it is overridden.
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

    /// Records the nickname of a peer that may have departed before this run.
    pub(super) fn remember(&mut self, peer: PeerName, nickname: &str) {
        if self.former.len() < MAX_PEERS && !self.knows(peer) {
            self.former.entry(peer).or_insert_with(|| Nickname::new(nickname));
        }
    }

    pub(crate) fn set(&mut self, peer: PeerName, to: PeerName, link: Link) {
        self.remote.set(peer, to, link);
        self.changed_links.insert(peer);
        self.changed_addresses.insert(to);
    }

    pub(crate) fn remove(&mut self, peer: PeerName, to: PeerName) {
        self.remote.unset(peer, to);
        self.changed_links.insert(peer);
        // A peer that gossip knows keeps the addresses at which it was reached: they may be the only ones that work.
        if !self.knows(to) {
            self.changed_addresses.insert(to);
        }
    }

    pub(crate) fn forget(&mut self, peer: PeerName) {
        let mentioned: Vec<PeerName> = self.of(peer).map(|(to, _)| to).filter(|to| !self.knows(*to)).collect();
        self.changed_addresses.extend(mentioned);
        self.remote.forget(peer);
    }

    /// Forces all of this peer's connections to be published again.
    pub(crate) fn unpublish(&mut self) {
        self.published.clear();
    }

    /// Returns this host's addresses from which no path may lead: those on weft's own bridges, and the excluded ones.
    pub fn barred_addresses(&self) -> &[IpAddr] {
        &self.interfaces.barred
    }

    /// Returns whether the operator has excluded another host's address from the underlay.
    pub fn is_excluded(&self, ip: IpAddr) -> bool {
        self.interfaces.excluded_subnets.iter().any(|subnet| subnet.contains(ip))
    }

    pub(super) fn set_interfaces(&mut self, interfaces: InterfaceAddresses, router: &mut Router) {
        router.set_tunnel_subnets(
            interfaces.tunnel_subnets.iter().filter_map(|cidr| subnet_of(cidr.addr(), cidr.prefix())).collect(),
        );
        self.interfaces = interfaces;
        self.rank_addresses_again(router);
    }

    /// Applies the router's current preferences among subnets to the addresses of all peers.
    pub(super) fn rank_addresses_again(&mut self, router: &Router) {
        self.underlay = router.underlay();
        self.changed_addresses.extend(self.info.keys());
    }

    /// Returns the neighbours whose frames have begun or ended a detour around a working link, each with the reason.
    pub(super) fn update_detours(&mut self, us: PeerName, router: &Router) -> Vec<(PeerName, String)> {
        let before = std::mem::take(&mut self.detours);
        let mut changes = Vec::new();
        for (&peer, link) in self.published.iter().filter(|(_, link)| link.established) {
            let Some(&via) = router.routes().unicast.get(&peer) else { continue };
            if via == peer && !before.contains_key(&peer) {
                continue;
            }
            let Some((_, back)) = self.of(peer).find(|(to, back)| *to == us && back.established) else { continue };
            let cost = link.cost.max(back.cost);
            if via == peer {
                changes.push((peer, format!("frames go directly again, because the link costs only {cost} ms")));
            } else if cost > 0 {
                self.detours.insert(peer, via);
                if before.get(&peer) != Some(&via) {
                    let via = self.info.get(&via).map_or_else(|| via.to_string(), |info| info.nickname.to_string());
                    changes
                        .push((peer, format!("frames take a detour through {via}, because the link costs {cost} ms")));
                }
            }
        }
        changes
    }

    /// Sets all addresses of this host, which decide which addresses of peers are worth trying, and in which order.
    pub(super) fn set_own_addresses(&mut self, addresses: &[Cidr]) {
        self.subnets = addresses.iter().filter_map(|cidr| subnet_of(cidr.addr(), cidr.prefix())).collect();
        self.own_addresses = addresses.iter().map(|cidr| cidr.addr()).collect();
        self.changed_addresses.extend(self.info.keys());
    }

    /// Reads this peer's connections from the router. Returns those to withdraw, and those to publish.
    pub(super) fn update_own(&mut self, router: &Router) -> (Vec<PeerName>, Vec<(PeerName, Link)>) {
        let links = router
            .published_links(|peer| self.ports.get(&peer).copied())
            .into_iter()
            .map(|(to, link)| (to, as_published(link)))
            .collect();
        let old = std::mem::replace(&mut self.published, links);
        let ended = old.keys().filter(|peer| !self.published.contains_key(peer));
        let changed = self.published.iter().filter(|(peer, link)| old.get(peer) != Some(link));
        (ended.copied().collect(), changed.map(|(peer, link)| (*peer, *link)).collect())
    }

    /// Passes changed connections and addresses to the router, once per batch of gossip. Returns whether there were
    /// any.
    pub(super) fn update_router(&mut self, us: PeerName, router: &mut Router, now: Instant) -> bool {
        let changed_links = std::mem::take(&mut self.changed_links);
        let changed_addresses = std::mem::take(&mut self.changed_addresses);
        for peer in &changed_links {
            self.update_links(*peer, router, now);
        }
        for peer in changed_addresses.iter().filter(|peer| **peer != us) {
            self.update_addresses(*peer, router, now);
        }
        !changed_links.is_empty() || !changed_addresses.is_empty()
    }

    /// Logs a warning, once for each limit, if data from other peers was `left_out` because of it.
    pub(super) fn warn_of_limits(&mut self, left_out: [(&'static str, u64); 3]) {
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
        let links = self
            .of(peer)
            .map(|(to, link)| (to, LinkState { established: link.established, relayed: link.relayed, cost: link.cost }))
            .collect();
        router.handle_links(peer, links, now);
    }

    /// Gives the router a peer's addresses. A peer that is neither known nor mentioned any more is not dialled.
    fn update_addresses(&self, peer: PeerName, router: &mut Router, now: Instant) {
        let info = self.info.get(&peer);
        let addresses = self.addresses_to_dial(peer);
        let far = self.interface_addresses(peer).filter(|address| self.is_worth_probing_afar(address.ip())).collect();
        let mut datagrams = self.remote.datagrams(peer);
        datagrams.retain(|address| !self.is_excluded(address.ip()));
        if info.is_none() && addresses.is_empty() && datagrams.is_empty() {
            router.handle_peer_gone(peer, now);
            return;
        }
        router.handle_peer_info(peer, weft_router::PeerInfo { addresses, datagrams, interfaces: far }, now);
    }

    /// Returns the addresses that a peer advertises, those at which others have reached it, and those of its network
    /// interfaces in this host's subnets, the most promising first.
    pub(crate) fn addresses_to_dial(&self, peer: PeerName) -> Vec<SocketAddr> {
        let advertised = self.info.get(&peer).map_or(&[][..], |info| &info.addresses);
        let near = self.interface_addresses(peer).filter(|address| self.is_in_own_subnet(address.ip()));
        let mut addresses = address_preference::in_order(
            advertised,
            near.chain(self.remote.dialled(peer)),
            &self.subnets,
            &self.underlay,
        );
        addresses.retain(|address| !self.is_excluded(address.ip()));
        addresses
    }

    /// Returns the addresses of a peer's network interfaces that this host could reach.
    fn interface_addresses(&self, peer: PeerName) -> impl Iterator<Item = SocketAddr> {
        let info = self.info.get(&peer).into_iter();
        let addresses =
            info.flat_map(|info| info.interface_addresses.iter().map(|address| SocketAddr::new(*address, info.port)));
        addresses.filter(|address| {
            let has_family = self.subnets.iter().any(|subnet| subnet.is_ipv6() == address.is_ipv6());
            has_family && !address.ip().is_loopback() && !self.own_addresses.contains(&address.ip())
        })
    }

    /// Returns whether an address outside this host's subnets may lead to a peer. A host with public addresses alone would
    /// send probes for a private one to its provider, who may take them for a scan.
    fn is_worth_probing_afar(&self, ip: IpAddr) -> bool {
        let may_be_routed = !is_private(ip) || self.interfaces.underlay.iter().any(|own| is_private(*own));
        may_be_routed && !self.is_in_own_subnet(ip) && !self.is_excluded(ip)
    }

    fn is_in_own_subnet(&self, ip: IpAddr) -> bool {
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
