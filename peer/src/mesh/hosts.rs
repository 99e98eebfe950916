//! Queries about the other hosts: their nicknames and scopes, whether they are down, and how they are reached.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use weft_api::report::Reach;
use weft_dns::NameRecord;
use weft_router::frames::macs::owners::Rights;
use weft_rules::gateway::{Rank, rank};
use weft_trust::Authority;
use weft_wire::{Nickname, PeerName};

use super::Mesh;
use crate::scope::Scopes;
use crate::{Failure, Rule};

impl Mesh {
    /// Returns how frames get to a peer: directly, through another peer, or not at all.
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

    /// Returns whether a host is this one, or control messages reach it.
    pub fn is_present(&self, host: PeerName) -> bool {
        host == self.name() || self.router.routes().control.contains_key(&host)
    }

    /// Returns the peers that own addresses, whether gossip still knows them or not.
    pub(crate) fn address_owners(&self) -> BTreeSet<PeerName> {
        self.ipam.iter().flat_map(|pool| pool.status().owners).map(|owner| owner.peer).collect()
    }

    /// Returns all other hosts, whether they are up or down. An ephemeral host is included only while it is reachable.
    pub(crate) fn other_hosts(&self) -> BTreeSet<PeerName> {
        let mut hosts = self.address_owners();
        hosts.extend(self.links.info().keys());
        hosts.extend(self.down());
        hosts.remove(&self.name());
        hosts.retain(|host| !self.is_ephemeral(*host) || self.router.routes().control.contains_key(host));
        hosts
    }

    /// Returns the hosts that gossip has forgotten and that have neither left nor been removed.
    pub(crate) fn down(&self) -> BTreeSet<PeerName> {
        let mut down = self.absent.down(self.address_owners(), &self.links, self.router.routes());
        down.retain(|host| *host != self.name() && !self.is_ephemeral(*host));
        down
    }

    /// Returns whether this run is old enough for [`Self::down`] to name the hosts that have not connected.
    pub(crate) fn knows_who_is_down(&self) -> bool {
        self.absent.is_past_grace()
    }

    /// Returns whether the roster lists a host as ephemeral, so that it may vanish at any time.
    pub(crate) fn is_ephemeral(&self, host: PeerName) -> bool {
        self.ephemeral.contains(&host)
    }

    /// Sets the nicknames of the roster's hosts, and which of the hosts are ephemeral.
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
        self.recheck_claims(Some(rights), now);
        if scopes == self.scopes {
            return;
        }
        self.scopes = scopes;
        self.changes.scopes += 1;
        for peer in Vec::from_iter(self.links.info().keys().copied()) {
            self.links.assign_nickname(peer, self.assigned_nickname(peer));
        }
    }

    /// Returns the scopes of all hosts.
    pub(crate) fn scopes(&self) -> &Scopes {
        &self.scopes
    }

    /// Returns the nickname that a scoped host has whatever it calls itself; `None` if the host may choose.
    pub(super) fn assigned_nickname(&self, host: PeerName) -> Option<Nickname> {
        if !self.limits_hosts {
            return None;
        }
        self.scopes.nickname(host)
    }

    /// Returns a host's rank among the `hosts` that an object names, if it is one of them. An empty list stands for all
    /// hosts without a scope.
    pub(crate) fn rank(&self, hosts: &[String], host: PeerName) -> Option<Rank> {
        if hosts.is_empty() && self.limits_hosts && self.scopes.of(host).is_some() {
            return None;
        }
        rank(hosts, host, self.nickname(host))
    }

    /// Returns the host that owns the part of a pool with this address.
    pub(crate) fn allocator_of(&self, addr: IpAddr) -> Option<PeerName> {
        self.ipam.iter().find_map(|pool| pool.owner_of(addr.into()))
    }

    /// Gives this host's addresses to another host, which is permanent if possible. Returns that host.
    pub(crate) fn hand_over_addresses(&mut self, now: Instant) -> Option<PeerName> {
        self.ipam.hand_over(&self.ephemeral, now)
    }

    /// Stops showing the revoked hosts as down.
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

    /// Returns the names that the containers of a dead peer had.
    pub(crate) fn last_names(&self, peer: PeerName) -> Option<Arc<[NameRecord]>> {
        self.absent.last_names(peer)
    }

    /// Stops showing a peer as down, because it was removed.
    pub(crate) fn dismiss(&mut self, peer: PeerName) {
        self.absent.dismiss(peer, &self.links);
    }

    /// Sets the hosts that are down whenever they are unreachable, whether they own addresses or not.
    pub(crate) fn expect(&mut self, hosts: BTreeSet<PeerName>) {
        self.absent.expected = hosts;
    }

    /// Dials hosts that gossip has forgotten, in place of those of the last call.
    pub(crate) fn seek(&mut self, hosts: BTreeMap<PeerName, Vec<SocketAddr>>, now: Instant) {
        self.router.seek(hosts, |host| self.links.knows(host), now);
    }

    /// Returns one name of each host that has another DNS domain.
    pub(crate) fn foreign_names(&self) -> &BTreeMap<PeerName, String> {
        &self.names.foreign
    }

    /// Returns a peer's effective nickname, which for a scoped host is the assigned one; empty if the peer publishes
    /// none.
    pub(crate) fn nickname(&self, peer: PeerName) -> &str {
        if peer == self.name() {
            return match self.scopes.scoped.get(&peer) {
                Some((_, assigned)) if self.limits_hosts => assigned.as_str(),
                Some(_) | None => self.info().nickname.as_str(),
            };
        }
        self.links.info().get(&peer).map_or("", |info| info.nickname.as_str())
    }

    /// Returns the nickname that a peer publishes, even if its scope assigns it another.
    pub(crate) fn claimed_nickname(&self, peer: PeerName) -> &str {
        if peer == self.name() {
            return self.info().nickname.as_str();
        }
        self.links.claimed_nickname(peer).map_or("", Nickname::as_str)
    }

    /// Returns the nicknames of current and former peers, including this one.
    pub(crate) fn nicknames(&self) -> BTreeMap<PeerName, String> {
        let mut all = BTreeMap::new();
        for (name, nickname) in self.router.connections().into_iter().filter_map(|connection| connection.peer) {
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

    /// Returns the nicknames of these peers, or the names of those that have none.
    pub(crate) fn display_names(&self, peers: impl Iterator<Item = PeerName>) -> Vec<String> {
        let nicknames = self.nicknames();
        peers.map(|peer| nicknames.get(&peer).cloned().unwrap_or(peer.to_string())).collect()
    }

    /// Finds the hosts with these names or nicknames. Fails for this host and for an unknown one, since a typo would
    /// leave the intended host in the network.
    pub(crate) fn hosts_to_revoke(&self, hosts: &[String]) -> Result<BTreeSet<PeerName>, Failure> {
        let gone: BTreeSet<PeerName> = hosts.iter().map(|host| self.find_peer(host)).collect::<Result<_, _>>()?;
        let mut known = self.address_owners();
        known.extend(self.nicknames().into_keys());
        if let Some(unknown) = gone.iter().find(|peer| !known.contains(peer)) {
            let error = format!("there is no host {unknown}: nobody was revoked");
            return Err(Failure::missing(error).hint("`weft host list` lists the existing ones"));
        }
        if gone.contains(&self.name()) {
            return Err(Failure::bad("a host cannot revoke itself")
                .hint("run it on a host that is to stay, or `weft reset` to leave"));
        }
        Ok(gone)
    }

    /// Finds the peer with this name or nickname. Unlike [`Self::find_peer`], prefers a host that is down to one that
    /// has replaced it under the same nickname.
    pub(crate) fn find_dead_peer(&self, text: &str) -> Result<PeerName, Failure> {
        let down = self.down();
        let reachable = self.reachable();
        let former = self.links.former().iter().filter(|(peer, _)| down.contains(peer));
        let known = self.links.info().iter().map(|(peer, info)| (peer, &info.nickname));
        let named = former.chain(known).filter(|(_, nickname)| nickname.as_str() == text);
        let (alive, dead): (Vec<PeerName>, Vec<_>) =
            named.map(|(peer, _)| *peer).partition(|peer| reachable.contains(peer));
        match (dead.as_slice(), alive.as_slice()) {
            ([peer], _) | ([], [peer]) if text.parse::<PeerName>().is_err() => Ok(*peer),
            _ => self.find_peer(text),
        }
    }

    /// Finds the peer with this name or nickname. Fails if no peer or several have the nickname.
    pub(crate) fn find_peer(&self, text: &str) -> Result<PeerName, Failure> {
        if let Ok(name) = text.parse() {
            return Ok(name);
        }
        let mut found = self.nicknames().into_iter().filter(|(_, nickname)| nickname == text);
        match (found.next(), found.next()) {
            (Some((name, _)), None) => Ok(name),
            (None, _) => Err(Failure::missing(format!("no peer is called {text:?}"))
                .hint("`weft host list` lists the hosts; an id like 3a:01:02:03:04:05 always works")),
            (Some((first, _)), Some((second, _))) => Err(Failure::bad(format!("several peers are called {text:?}"))
                .hint(format!("give its id instead, such as {first} or {second}: `weft host list --json` has all"))),
        }
    }
}
