//! Who the other peers are, what people call them, and how they are reached.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use weft_api::report::Reach;
use weft_desired::gateway::{Rank, rank};
use weft_dns::Record;
use weft_router::frames::macs::owners::Rights;
use weft_trust::Authority;
use weft_wire::{Nickname, PeerName};

use super::Mesh;
use crate::scope::Scopes;
use crate::{Failure, Rule};

impl Mesh {
    /// How frames get to a peer.
    pub(crate) fn reach(&self, peer: PeerName) -> Reach {
        if peer == self.name() {
            return Reach::Us;
        }
        match self.router.routes().unicast.get(&peer) {
            None => Reach::Unreachable,
            Some(via) if *via == peer => Reach::Direct,
            Some(via) => Reach::Via(*via),
        }
    }

    /// The peers that own addresses, whether they are still known otherwise or not.
    pub(crate) fn address_owners(&self) -> BTreeSet<PeerName> {
        let owners = self.ipam.iter().flat_map(|pool| pool.status().owners);
        owners.map(|owner| owner.peer).collect()
    }

    /// All other hosts, whether they are up or down. An ephemeral host counts only while it is up.
    pub(crate) fn other_hosts(&self) -> BTreeSet<PeerName> {
        let mut hosts = self.address_owners();
        hosts.extend(self.links.info().keys());
        hosts.extend(self.down());
        hosts.remove(&self.name());
        hosts.retain(|host| !self.is_ephemeral(*host) || self.router.routes().control.contains_key(host));
        hosts
    }

    /// The hosts that gossip has forgotten and that have neither left nor been removed.
    pub(crate) fn down(&self) -> BTreeSet<PeerName> {
        let mut down = self.absent.down(self.address_owners(), &self.links, self.router.routes());
        down.retain(|host| *host != self.name() && !self.is_ephemeral(*host));
        down
    }

    /// Whether this run is old enough for [`Self::down`] to name the hosts that have not connected.
    pub(crate) fn knows_who_is_down(&self) -> bool {
        self.absent.is_past_grace()
    }

    /// Whether a host may vanish at any time.
    pub(crate) fn is_ephemeral(&self, host: PeerName) -> bool {
        self.ephemeral.contains(&host)
    }

    /// Takes from the roster what its hosts are called, and which of them are ephemeral.
    pub(crate) fn set_roster<'a>(
        &mut self,
        nicknames: impl Iterator<Item = (PeerName, &'a str)>,
        ephemeral: BTreeSet<PeerName>,
    ) {
        let us = self.name();
        for (host, nickname) in nicknames.filter(|(host, nickname)| *host != us && !nickname.is_empty()) {
            self.links.remember(host, nickname);
        }
        for ended in self.ephemeral.difference(&ephemeral) {
            self.absent.dismiss(*ended, &self.links);
        }
        self.ephemeral = ephemeral;
    }

    /// Applies the scopes of hosts to their nicknames, and their `rights` to MACs and addresses.
    pub(crate) fn set_scopes(&mut self, scopes: Scopes, rights: Rights, broken: Option<Rule>, now: Instant) {
        self.limits_hosts = broken != Some(Rule::ScopedHosts);
        self.review_claims(Some(rights), now);
        if scopes == self.scopes {
            return;
        }
        self.scopes = scopes;
        self.changes.scopes += 1;
        for peer in Vec::from_iter(self.links.info().keys().copied()) {
            self.links.assign_nickname(peer, self.assigned_nickname(peer));
        }
    }

    /// The scopes of all hosts.
    pub(crate) fn scopes(&self) -> &Scopes {
        &self.scopes
    }

    /// The nickname that counts for a host whatever it calls itself; `None` if it may choose.
    pub(super) fn assigned_nickname(&self, host: PeerName) -> Option<Nickname> {
        self.scopes.nickname(host).filter(|_| self.limits_hosts)
    }

    /// A host's place among the `hosts` that an object names. An empty list stands for all hosts without a scope.
    pub(crate) fn rank(&self, hosts: &[String], host: PeerName) -> Option<Rank> {
        if hosts.is_empty() && self.limits_hosts && self.scopes.of(host).is_some() {
            return None;
        }
        rank(hosts, host, self.nickname(host))
    }

    /// The host to which a ring gives an address.
    pub(crate) fn allocator_of(&self, addr: IpAddr) -> Option<PeerName> {
        self.ipam.iter().find_map(|pool| pool.owner_of(addr.into()))
    }

    /// Gives this host's addresses to another one, which is permanent if possible.
    pub(crate) fn hand_over_addresses(&mut self, now: Instant) -> Option<PeerName> {
        self.ipam.hand_over(&self.ephemeral, now)
    }

    /// Stops missing the hosts that are revoked.
    pub(super) fn dismiss_departed(&mut self) {
        for host in self.member.iter().flat_map(|member| member.authority.all_revoked()) {
            self.absent.dismiss(host, &self.links);
        }
    }

    /// Stops dialling revoked hosts. If they were the only targets, a neighbour takes their place, so that this host finds
    /// its network from the state file alone.
    pub(super) fn forget_targets(&mut self, authority: &Authority, now: Instant) {
        let had_targets = !self.router.targets().is_empty();
        self.router.forget_peers(&authority.all_revoked(), now);
        if !had_targets || !self.router.targets().is_empty() {
            return;
        }
        let direct = self.links.published().filter(|(_, link)| link.established && !link.relayed);
        let staying = direct.filter(|(host, _)| !authority.is_revoked(*host) && !self.is_ephemeral(*host));
        let best = staying.min_by_key(|(host, _)| !authority.is_admin(*host));
        if let Some(target) = best.and_then(|(_, link)| link.address.to_string().parse().ok()) {
            self.router.connect(&[target], false, now);
        }
    }

    /// The names that the containers of a dead peer had.
    pub(crate) fn last_names(&self, peer: PeerName) -> Option<Arc<[Record]>> {
        self.absent.last_names(peer)
    }

    /// A peer was removed, so it is no longer missed.
    pub(crate) fn dismiss(&mut self, peer: PeerName) {
        self.absent.dismiss(peer, &self.links);
    }

    /// The nickname that counts for a peer; empty if it publishes none.
    pub(crate) fn nickname(&self, peer: PeerName) -> &str {
        if peer == self.name() {
            let assigned = self.scopes.scoped.get(&peer).filter(|_| self.limits_hosts);
            return assigned.map_or(&self.info().nickname, |(_, nickname)| nickname).as_str();
        }
        self.links.info().get(&peer).map_or("", |info| info.nickname.as_str())
    }

    /// The nickname that a peer publishes, which does not count if it has a scope.
    pub(crate) fn claimed_nickname(&self, peer: PeerName) -> &str {
        if peer == self.name() {
            return self.info().nickname.as_str();
        }
        self.links.claimed_nickname(peer).map_or("", Nickname::as_str)
    }

    /// The nicknames of current and former peers, including this one.
    pub(crate) fn nicknames(&self) -> BTreeMap<PeerName, String> {
        let mut all = BTreeMap::new();
        for (name, nickname) in self.router.connections().into_iter().filter_map(|c| c.peer) {
            all.insert(name, self.assigned_nickname(name).unwrap_or(nickname).to_string());
        }
        for (name, info) in self.links.info() {
            all.insert(*name, info.nickname.to_string());
        }
        all.insert(self.name(), self.nickname(self.name()).to_owned());
        let taken: BTreeSet<String> = all.values().cloned().collect();
        for (name, nickname) in self.links.former() {
            // If a host came back as a new peer, its nickname now refers to that peer.
            if !taken.contains(nickname.as_str()) {
                all.entry(*name).or_insert_with(|| nickname.to_string());
            }
        }
        all
    }

    /// The nicknames of these peers, or the names of those that have none.
    pub(crate) fn display_names(&self, peers: impl Iterator<Item = PeerName>) -> Vec<String> {
        let nicknames = self.nicknames();
        peers.map(|peer| nicknames.get(&peer).cloned().unwrap_or(peer.to_string())).collect()
    }

    /// The other hosts with these names or nicknames. One that is mistyped would leave the host that was meant inside.
    pub(crate) fn hosts_to_revoke(&self, hosts: &[String]) -> Result<BTreeSet<PeerName>, Failure> {
        let gone: BTreeSet<PeerName> = hosts.iter().map(|host| self.find_peer(host)).collect::<Result<_, _>>()?;
        let mut known = self.address_owners();
        known.extend(self.nicknames().into_keys());
        if let Some(stranger) = gone.iter().find(|peer| !known.contains(peer)) {
            let error = format!("there is no host {stranger}: nobody was shut out");
            return Err(Failure::missing(error).hint("`weft host list` lists the existing ones"));
        }
        if gone.contains(&self.name()) {
            return Err(Failure::bad("this is the host itself")
                .hint("run it on a host that is to stay, or `weft reset` to leave"));
        }
        Ok(gone)
    }

    /// As [`Self::find_peer`], but a host that is down comes before one that has taken its place and nickname.
    pub(crate) fn find_dead_peer(&self, text: &str) -> Result<PeerName, Failure> {
        let (down, reachable) = (self.down(), self.reachable());
        let former = self.links.former().iter();
        let former = former.filter(|(peer, _)| down.contains(peer));
        let known = self.links.info().iter();
        let known = known.map(|(peer, info)| (peer, &info.nickname));
        let named = former.chain(known).filter(|(_, nickname)| nickname.as_str() == text);
        let (alive, dead): (Vec<PeerName>, Vec<_>) =
            named.map(|(peer, _)| *peer).partition(|peer| reachable.contains(peer));
        match (dead.as_slice(), alive.as_slice()) {
            ([peer], _) | ([], [peer]) if text.parse::<PeerName>().is_err() => Ok(*peer),
            _ => self.find_peer(text),
        }
    }

    /// The peer with this name or nickname.
    pub(crate) fn find_peer(&self, text: &str) -> Result<PeerName, Failure> {
        if let Ok(name) = text.parse() {
            return Ok(name);
        }
        let mut found = self.nicknames().into_iter().filter(|(_, nickname)| nickname == text);
        match (found.next(), found.next()) {
            (Some((name, _)), None) => Ok(name),
            (None, _) => Err(Failure::missing(format!("no peer is called {text:?}"))
                .hint("`weft host list` lists the hosts; an id like 3a:01:02:03:04:05 always works")),
            (Some((one, _)), Some((other, _))) => Err(Failure::bad(format!("several peers are called {text:?}"))
                .hint(format!("give its id instead, such as {one} or {other}: `weft host list --json` has all"))),
        }
    }
}
