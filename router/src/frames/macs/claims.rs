//! Decides who owns a MAC or an address when several hosts register it in a network with certificates.
//!
//! ```text
//!   registrations, local and gossiped ──▶ Claims ──┬─▶ Grants ──▶ the MAC table and the bindings
//!                                                  └─▶ Owners ──▶ the checks of frames
//! ```
//!
//! The claim with the best `Priority` wins, and of equal ones the first that was received. A claim that loses is kept,
//! and takes effect once the winner has gone: that is how a container moves.
//!
//! Invariants: this host's own claims are always granted; a MAC is granted to at most one other host; the limits of the
//! MAC table and of the bindings hold here too.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use weft_wire::{Network, PeerName};

use super::bindings::{MAX_ADDRESSES_PER_LOCATION, is_host_address};
use super::local::Key;
use super::owners::{Owners, Rights};
use super::table::{Location, MAX_CLAIMS_PER_LOCATION, count_of, decrement};

/// The facts about routes and the address ring by which competing claims are ranked.
pub trait ClaimContext {
    /// Returns whether a route leads to a host.
    fn is_reachable(&self, host: PeerName) -> bool;
    /// Returns the host to which the address ring gives an address.
    fn allocator_of(&self, addr: IpAddr) -> Option<Location>;
}

/// A change in the MAC and addresses that one claim is granted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    /// The network and the MAC that are claimed.
    pub key: Key,
    /// The host that has made the claim.
    pub at: Location,
    /// The addresses that are granted; `None` if the MAC does not count as registered at that host.
    pub addresses: Option<Vec<IpAddr>>,
    /// The granted addresses that were another host's until now, so that their announcements may have been dropped.
    pub won: Vec<IpAddr>,
}

/// The registrations of all hosts.
#[derive(Debug, Default)]
pub struct Claims {
    /// The claims on each MAC, in the order in which they were received.
    macs: BTreeMap<Key, Vec<Claim>>,
    /// The claimants of each address, in the order in which their claims were received.
    addresses: BTreeMap<IpAddr, Vec<(Location, Key)>>,
    mac_counts: BTreeMap<Location, usize>,
    address_counts: BTreeMap<Location, usize>,
    /// The MACs with a claim that has lost something, which it may win when routes or the ring change.
    contested: BTreeSet<Key>,
    /// The addresses that hosts have withdrawn last. The announcement of the next holder may have overtaken the
    /// withdrawal, and was then dropped.
    withdrawn: VecDeque<(IpAddr, Location)>,
    owners: Owners,
}

#[derive(Debug)]
struct Claim {
    at: Location,
    addresses: Vec<IpAddr>,
    granted: Option<Vec<IpAddr>>,
    refused: Vec<IpAddr>,
}

/// The priority of a claim, the best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    /// The ring gives the address to the claimant, or the MAC is the claimant's name. So nobody gains by claiming
    /// early.
    Proven,
    /// The claimant is this host.
    Local,
    /// The claimant has no scope.
    Unscoped,
    /// The claimant would rank higher if it were reachable. A scoped host gains nothing by cutting it off.
    Unreachable,
    /// The claimant has a scope.
    Scoped,
}

impl Claims {
    /// Returns the current owners of all published addresses.
    pub fn owners(&self) -> &Owners {
        &self.owners
    }

    /// Replaces a host's claim on a MAC by one with these addresses. Returns `None` if the host has too many.
    pub fn set(
        &mut self,
        key: Key,
        at: Location,
        addresses: &[IpAddr],
        witness: &impl ClaimContext,
    ) -> Option<Vec<Grant>> {
        if self.claim(key, at).is_none() {
            if count_of(&self.mac_counts, at) >= MAX_CLAIMS_PER_LOCATION {
                return None;
            }
            *self.mac_counts.entry(at).or_default() += 1;
            // Nearly every list here keeps one item, for which a growing vector would reserve four.
            self.macs.entry(key).or_insert_with(|| Vec::with_capacity(1)).push(Claim {
                at,
                addresses: Vec::with_capacity(1),
                granted: None,
                refused: Vec::new(),
            });
        }
        let affected = self.set_addresses(key, at, addresses);
        Some(self.resolve([key].into(), affected, witness))
    }

    /// Removes a host's claim on a MAC, if it has one.
    pub fn remove(&mut self, key: Key, at: Location, witness: &impl ClaimContext) -> Vec<Grant> {
        if self.claim(key, at).is_none() {
            return Vec::new();
        }
        let affected = self.set_addresses(key, at, &[]);
        decrement(&mut self.mac_counts, at);
        retain(&mut self.macs, key, |claim| claim.at != at);
        let mut grants = vec![Grant { key, at, addresses: None, won: Vec::new() }];
        grants.extend(self.resolve([key].into(), affected, witness));
        grants
    }

    /// Returns the MACs that a host claims.
    pub fn keys_of(&self, at: Location) -> Vec<Key> {
        self.macs.keys().copied().filter(|key| self.claim(*key, at).is_some()).collect()
    }

    /// Re-evaluates all claims under these rights. Returns `None` if the rights are unchanged.
    pub fn set_rights(&mut self, rights: Rights, witness: &impl ClaimContext) -> Option<Vec<Grant>> {
        if *self.owners.rights == rights {
            return None;
        }
        self.owners.rights = Arc::new(rights);
        Some(self.resolve(self.macs.keys().copied().collect(), self.addresses.keys().copied().collect(), witness))
    }

    /// Re-evaluates the contested claims, since routes or the ring may have changed. Returns `None` if there are none.
    pub fn recheck_contested(&mut self, witness: &impl ClaimContext) -> Option<Vec<Grant>> {
        if self.contested.is_empty() {
            return None;
        }
        let claims = self.contested.iter().filter_map(|key| self.macs.get(key)).flatten();
        let addresses = claims.flat_map(|claim| claim.addresses.iter().copied()).collect();
        Some(self.resolve(self.contested.clone(), addresses, witness))
    }

    /// Returns the claims that are not granted in full: the claimant, the MAC, and the first refused address, or `None`
    /// if the MAC itself is refused.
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

    /// Changes the addresses of a claim, and returns the old and the new ones. An address that stays keeps its position
    /// among the claims.
    fn set_addresses(&mut self, key: Key, at: Location, wanted: &[IpAddr]) -> BTreeSet<IpAddr> {
        let Some(claim) = self.macs.get_mut(&key).and_then(|claims| claims.iter_mut().find(|claim| claim.at == at))
        else {
            return BTreeSet::new();
        };
        let mut affected: BTreeSet<IpAddr> = claim.addresses.iter().copied().collect();
        claim.addresses.retain(|addr| wanted.contains(addr));
        for addr in affected.iter().filter(|addr| !wanted.contains(addr)) {
            retain(&mut self.addresses, *addr, |claimant| *claimant != (at, key));
            decrement(&mut self.address_counts, at);
            self.withdrawn.push_front((*addr, at));
            self.withdrawn.truncate(MAX_WITHDRAWN_ADDRESSES);
        }

        for addr in wanted.iter().filter(|addr| is_host_address(**addr)) {
            let mac_count =
                self.addresses.get(addr).into_iter().flatten().filter(|(claimant, _)| *claimant == at).count();
            let has_capacity =
                mac_count < MAX_MACS_PER_ADDRESS && count_of(&self.address_counts, at) < MAX_ADDRESSES_PER_LOCATION;
            if has_capacity && affected.insert(*addr) {
                claim.addresses.push(*addr);
                let last_holder = self.withdrawn.iter().find(|(withdrawn, _)| withdrawn == addr);
                let has_moved = last_holder.is_some_and(|(_, holder)| *holder != at);
                if has_moved && at != Location::Local && self.owners.is_enforced() {
                    claim.refused.push(*addr);
                }
                self.addresses.entry(*addr).or_insert_with(|| Vec::with_capacity(1)).push((at, key));
                *self.address_counts.entry(at).or_default() += 1;
            }
        }
        affected
    }

    /// Recomputes the owners of these addresses, and then the grants of these MACs and of all others that are affected.
    fn resolve(
        &mut self,
        mut keys: BTreeSet<Key>,
        addresses: BTreeSet<IpAddr>,
        witness: &impl ClaimContext,
    ) -> Vec<Grant> {
        for addr in addresses {
            let owners = self.find_owners(addr, witness);
            if owners == self.owners.in_networks(addr) {
                continue;
            }
            let by_address = Arc::make_mut(&mut self.owners.addresses);
            if owners.is_empty() {
                by_address.remove(&addr);
            } else {
                by_address.insert(addr, owners.into());
            }
            keys.extend(self.addresses.get(&addr).into_iter().flatten().map(|(_, key)| *key));
        }
        keys.into_iter().flat_map(|key| self.grant(key, witness)).collect()
    }

    fn find_owners(&self, addr: IpAddr, witness: &impl ClaimContext) -> Vec<(Network, Location)> {
        if !self.owners.is_enforced() {
            return Vec::new();
        }
        let mut claimants = self.addresses.get(&addr).cloned().unwrap_or_default();
        let allocator = witness.allocator_of(addr);
        claimants.sort_by_key(|(at, _)| self.priority(*at, allocator == Some(*at), witness));
        let mut owners = Vec::new();
        for (at, (network, _)) in claimants {
            let is_taken = at.peer().is_some_and(|host| self.owners.is_taken(&owners, network, addr, host));
            if !is_taken && owners.iter().all(|(owned_in, _)| *owned_in != network) {
                owners.push((network, at));
            }
        }
        owners
    }

    /// Brings the grants of one MAC up to date; returns their changes, the withdrawals first.
    fn grant(&mut self, key @ (network, mac): Key, witness: &impl ClaimContext) -> Vec<Grant> {
        self.contested.remove(&key);
        let claimants = self.macs.get(&key).into_iter().flatten().map(|claim| claim.at);
        let winner = claimants.min_by_key(|at| {
            let is_own_name = at.peer().is_some_and(|host| host.to_mac() == mac);
            self.priority(*at, is_own_name, witness)
        });

        let mut grants = Vec::new();
        for claim in self.macs.get_mut(&key).into_iter().flatten() {
            let addresses = match claim.at {
                Location::Peer(host) if self.owners.is_enforced() => {
                    if winner == Some(claim.at) {
                        Some(
                            claim
                                .addresses
                                .iter()
                                .copied()
                                .filter(|addr| !self.owners.is_foreign(network, *addr, host))
                                .collect(),
                        )
                    } else {
                        None
                    }
                }
                Location::Peer(_) | Location::Local => Some(claim.addresses.clone()),
            };

            let has_other_owner =
                claim.addresses.iter().any(|addr| self.owners.of(*addr).any(|owner| owner != claim.at));
            if addresses.as_ref() != Some(&claim.addresses) || has_other_owner {
                self.contested.insert(key);
            }

            let granted = addresses.as_deref().unwrap_or_default();
            let won = claim.refused.iter().copied().filter(|addr| granted.contains(addr)).collect();
            claim.refused = claim.addresses.iter().copied().filter(|addr| !granted.contains(addr)).collect();
            if addresses != claim.granted {
                claim.granted.clone_from(&addresses);
                grants.push(Grant { key, at: claim.at, addresses, won });
            }
        }
        grants.sort_by_key(|grant| grant.addresses.is_some());
        grants
    }

    fn priority(&self, at: Location, is_proven: bool, witness: &impl ClaimContext) -> Priority {
        match at {
            Location::Local if is_proven => Priority::Proven,
            Location::Local => Priority::Local,
            Location::Peer(host) if !is_proven && self.owners.is_scoped(host) => Priority::Scoped,
            Location::Peer(host) if !witness.is_reachable(host) => Priority::Unreachable,
            Location::Peer(_) if is_proven => Priority::Proven,
            Location::Peer(_) => Priority::Unscoped,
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

/// The most MACs of one host that claim one address, so that finding the address's owner takes little time.
const MAX_MACS_PER_ADDRESS: usize = 16;
/// The number of withdrawn addresses that are remembered. Each is needed only while gossip brings the next claim.
const MAX_WITHDRAWN_ADDRESSES: usize = 256;

#[cfg(test)]
mod tests;
