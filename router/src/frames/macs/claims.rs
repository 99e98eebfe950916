//! Decides whose a MAC or an address is, when several hosts register it in a network with certificates.
//!
//! ```text
//!   registrations, local and gossiped ──▶ Claims ──┬─▶ Grants ──▶ the MAC table and the bindings
//!                                                  └─▶ Owners ──▶ the checks of frames
//! ```
//!
//! The claim with the best `Standing` wins, and of equal ones the first that was heard. A claim that loses is kept, and
//! counts once the winner has gone: that is how a container moves.
//!
//! Invariants: this host's own claims are always granted; a MAC is granted to at most one other host; the limits of the
//! MAC table and of the bindings hold here too.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use weft_wire::{Network, PeerName};

use super::bindings::{MAX_ADDRESSES_PER_LOCATION, is_of_one_host};
use super::local::Key;
use super::owners::{Owners, Rights};
use super::table::{Location, MAX_CLAIMS_PER_LOCATION, count_of, take_one};

/// What else is known of the hosts that make claims.
pub trait Witness {
    /// Whether a route leads to a host.
    fn is_reachable(&self, host: PeerName) -> bool;
    /// The host to which the address ring gives an address.
    fn allocator_of(&self, addr: IpAddr) -> Option<Location>;
}

/// A change of what a claim is granted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    /// The MAC.
    pub key: Key,
    /// Who has claimed it.
    pub at: Location,
    /// The addresses that it has there; `None` if it does not count as registered there.
    pub addresses: Option<Vec<IpAddr>>,
    /// Those of them that were refused until now, so that their announcements were dropped.
    pub won: Vec<IpAddr>,
}

/// The registrations of all hosts.
#[derive(Debug, Default)]
pub struct Claims {
    /// The claims on each MAC, in the order in which they were heard.
    macs: BTreeMap<Key, Vec<Claim>>,
    /// The same for each address.
    addresses: BTreeMap<IpAddr, Vec<(Location, Key)>>,
    mac_counts: BTreeMap<Location, usize>,
    address_counts: BTreeMap<Location, usize>,
    /// The MACs with a claim that has lost something, which it may win when routes or the ring change.
    contested: BTreeSet<Key>,
    owners: Owners,
}

#[derive(Debug)]
struct Claim {
    at: Location,
    addresses: Vec<IpAddr>,
    granted: Option<Vec<IpAddr>>,
    refused: Vec<IpAddr>,
}

/// How much a claim counts, the best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    /// The ring gives the address to its host, or the MAC is that host's name. So nobody gains by claiming early.
    Proven,
    /// It is this host's.
    Local,
    /// Its host has no scope.
    Unscoped,
    /// It would stand higher if its host could be reached. A scoped host gains nothing by cutting that one off.
    Unreachable,
    /// Its host has a scope.
    Scoped,
}

impl Claims {
    /// The owners of addresses.
    pub fn owners(&self) -> &Owners {
        &self.owners
    }

    /// Replaces a host's claim on a MAC by one with these addresses. Returns `None` if the host has too many.
    pub fn set(&mut self, key: Key, at: Location, addresses: &[IpAddr], witness: &impl Witness) -> Option<Vec<Grant>> {
        if self.claim(key, at).is_none() {
            if count_of(&self.mac_counts, at) >= MAX_CLAIMS_PER_LOCATION {
                return None;
            }
            *self.mac_counts.entry(at).or_default() += 1;
            self.macs.entry(key).or_default().push(Claim {
                at,
                addresses: Vec::new(),
                granted: None,
                refused: Vec::new(),
            });
        }
        let touched = self.set_addresses(key, at, addresses);
        Some(self.settle([key].into(), touched, witness))
    }

    /// Removes a host's claim on a MAC, if it has one.
    pub fn remove(&mut self, key: Key, at: Location, witness: &impl Witness) -> Vec<Grant> {
        if self.claim(key, at).is_none() {
            return Vec::new();
        }
        let touched = self.set_addresses(key, at, &[]);
        take_one(&mut self.mac_counts, at);
        retain(&mut self.macs, key, |claim| claim.at != at);
        let mut grants = vec![Grant { key, at, addresses: None, won: Vec::new() }];
        grants.extend(self.settle([key].into(), touched, witness));
        grants
    }

    /// The MACs that a host claims.
    pub fn keys_of(&self, at: Location) -> Vec<Key> {
        self.macs.keys().copied().filter(|key| self.claim(*key, at).is_some()).collect()
    }

    /// Judges all claims by these rights. Returns `None` if they are the same as before.
    pub fn set_rights(&mut self, rights: Rights, witness: &impl Witness) -> Option<Vec<Grant>> {
        if *self.owners.rights == rights {
            return None;
        }
        self.owners.rights = Arc::new(rights);
        Some(self.settle(self.macs.keys().copied().collect(), self.addresses.keys().copied().collect(), witness))
    }

    /// Judges the contested claims again, since the witness may say something else now. Returns `None` if there are none.
    pub fn review(&mut self, witness: &impl Witness) -> Option<Vec<Grant>> {
        if self.contested.is_empty() {
            return None;
        }
        let claims = self.contested.iter().filter_map(|key| self.macs.get(key)).flatten();
        let addresses = claims.flat_map(|claim| claim.addresses.iter().copied()).collect();
        Some(self.settle(self.contested.clone(), addresses, witness))
    }

    /// The claims that are not granted in full: who makes each, and the MAC or the first address that is refused.
    pub fn refused(&self) -> impl Iterator<Item = (Location, Key, Option<IpAddr>)> {
        self.contested.iter().flat_map(|key| {
            self.macs.get(key).into_iter().flatten().filter_map(|claim| match &claim.granted {
                None => Some((claim.at, *key, None)),
                Some(_) => Some((claim.at, *key, Some(*claim.refused.first()?))),
            })
        })
    }

    fn claim(&self, key: Key, at: Location) -> Option<&Claim> {
        self.macs.get(&key)?.iter().find(|claim| claim.at == at)
    }

    /// Changes the addresses of a claim; returns the old and the new ones. An address that stays keeps its place.
    fn set_addresses(&mut self, key: Key, at: Location, wanted: &[IpAddr]) -> BTreeSet<IpAddr> {
        let Some(claim) = self.macs.get_mut(&key).and_then(|claims| claims.iter_mut().find(|claim| claim.at == at))
        else {
            return BTreeSet::new();
        };
        let mut touched: BTreeSet<IpAddr> = claim.addresses.iter().copied().collect();
        claim.addresses.retain(|addr| wanted.contains(addr));
        for addr in touched.iter().filter(|addr| !wanted.contains(addr)) {
            retain(&mut self.addresses, *addr, |claimant| *claimant != (at, key));
            take_one(&mut self.address_counts, at);
        }
        for addr in wanted.iter().filter(|addr| is_of_one_host(**addr)) {
            let twins = self.addresses.get(addr).into_iter().flatten().filter(|(of, _)| *of == at).count();
            let has_room = twins < MAX_TWINS && count_of(&self.address_counts, at) < MAX_ADDRESSES_PER_LOCATION;
            if has_room && touched.insert(*addr) {
                claim.addresses.push(*addr);
                self.addresses.entry(*addr).or_default().push((at, key));
                *self.address_counts.entry(at).or_default() += 1;
            }
        }
        touched
    }

    /// Finds the owners of these addresses, and then what these MACs and all that are affected are granted.
    fn settle(&mut self, mut keys: BTreeSet<Key>, addresses: BTreeSet<IpAddr>, witness: &impl Witness) -> Vec<Grant> {
        for addr in addresses {
            let owners = self.find_owners(addr, witness);
            if owners == self.owners.in_networks(addr) {
                continue;
            }
            let all = Arc::make_mut(&mut self.owners.addresses);
            if owners.is_empty() {
                all.remove(&addr);
            } else {
                all.insert(addr, owners.into());
            }
            keys.extend(self.addresses.get(&addr).into_iter().flatten().map(|(_, key)| *key));
        }
        keys.into_iter().flat_map(|key| self.grant(key, witness)).collect()
    }

    fn find_owners(&self, addr: IpAddr, witness: &impl Witness) -> Vec<(Network, Location)> {
        if !self.owners.is_enforced() {
            return Vec::new();
        }
        let mut claimants = self.addresses.get(&addr).cloned().unwrap_or_default();
        let allocator = witness.allocator_of(addr);
        claimants.sort_by_key(|(at, _)| self.standing(*at, allocator == Some(*at), witness));
        let mut owners = Vec::new();
        for (at, (network, _)) in claimants {
            let is_taken = at.peer().is_some_and(|host| self.owners.is_taken(&owners, network, addr, host));
            if !is_taken && owners.iter().all(|(of, _)| *of != network) {
                owners.push((network, at));
            }
        }
        owners
    }

    /// Brings the grants of one MAC up to date; returns their changes, the withdrawals first.
    fn grant(&mut self, key @ (network, mac): Key, witness: &impl Witness) -> Vec<Grant> {
        self.contested.remove(&key);
        let places = self.macs.get(&key).into_iter().flatten().map(|claim| claim.at);
        let is_named = |at: Location| at.peer().is_some_and(|host| host.to_mac() == mac);
        let winner = places.min_by_key(|at| self.standing(*at, is_named(*at), witness));
        let mut grants = Vec::new();
        for claim in self.macs.get_mut(&key).into_iter().flatten() {
            let mut addresses = Some(claim.addresses.clone());
            if let Some(host) = claim.at.peer().filter(|_| self.owners.is_enforced()) {
                addresses.take_if(|_| winner != Some(claim.at));
                addresses.iter_mut().for_each(|all| all.retain(|addr| !self.owners.is_foreign(network, *addr, host)));
            }
            let has_lost = |addr: &IpAddr| self.owners.of(*addr).any(|owner| owner != claim.at);
            if addresses.as_ref() != Some(&claim.addresses) || claim.addresses.iter().any(has_lost) {
                self.contested.insert(key);
            }
            let is_granted = |addr: &IpAddr| addresses.iter().flatten().any(|granted| granted == addr);
            let won = claim.refused.iter().copied().filter(is_granted).collect();
            claim.refused = claim.addresses.iter().copied().filter(|addr| !is_granted(addr)).collect();
            if addresses != claim.granted {
                claim.granted.clone_from(&addresses);
                grants.push(Grant { key, at: claim.at, addresses, won });
            }
        }
        grants.sort_by_key(|grant| grant.addresses.is_some());
        grants
    }

    fn standing(&self, at: Location, is_proven: bool, witness: &impl Witness) -> Standing {
        match at {
            Location::Local if is_proven => Standing::Proven,
            Location::Local => Standing::Local,
            Location::Peer(host) if !is_proven && self.owners.is_scoped(host) => Standing::Scoped,
            Location::Peer(host) if !witness.is_reachable(host) => Standing::Unreachable,
            Location::Peer(_) if is_proven => Standing::Proven,
            Location::Peer(_) => Standing::Unscoped,
        }
    }
}

/// Keeps some items of a key's list, and the key only if any is left.
fn retain<K: Ord, T>(lists: &mut BTreeMap<K, Vec<T>>, key: K, keep: impl Fn(&T) -> bool) {
    if let Some(list) = lists.get_mut(&key) {
        list.retain(keep);
        if list.is_empty() {
            lists.remove(&key);
        }
    }
}

/// The most MACs of one host that claim one address, so that settling an address takes little time.
const MAX_TWINS: usize = 16;

#[cfg(test)]
mod tests;
