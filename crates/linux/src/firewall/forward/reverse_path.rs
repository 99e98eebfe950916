//! firewalld drops IPv6 packets whose source this host would reach by another link (`IPv6_rpfilter`).
//!
//! If bridged frames pass through the packet filter, this includes traffic between containers: the host has no route to
//! them unless it has an address on their network. No other program can insert a rule before that one.

use std::collections::BTreeSet;
use std::fs;

use weft_desired::nft::{Hook, Verdict};

use super::xtables::Family;
use super::{ForwardError, Forwarding, firewalld};
use crate::firewall::nftables::foreign::{ListedRule, Term, chains};

/// Looks for such a rule.
///
/// # Errors
/// [`ForwardError::ReversePath`] if it drops what crosses these bridges.
pub(crate) fn check(bridges: &BTreeSet<String>) -> Result<Forwarding, ForwardError> {
    let routes = fs::read_to_string("/proc/thread-self/net/ipv6_route").unwrap_or_default();
    let is_known = bridges.iter().any(|bridge| is_routed(&routes, bridge));
    if is_known || !Family::V6.is_filtered() {
        return Ok(Forwarding::NotFiltered);
    }
    let chains = chains(Hook::Prerouting)?;
    let chains = chains.iter().filter(|chain| chain.table == firewalld::TABLE);
    for chain in chains {
        if chain.rules()?.iter().any(wants_way_back) {
            return Err(ForwardError::ReversePath);
        }
    }
    Ok(Forwarding::NotFiltered)
}

/// `meta nfproto ipv6 fib saddr . mark . iif oif missing drop`
fn wants_way_back(rule: &ListedRule) -> bool {
    rule.terms.ends_with(&[Term::NoReversePath, Term::Verdict(Verdict::Drop)])
}

/// Whether a route leads to containers at a bridge, by the kernel's list: destination and prefix length first, the link
/// last. Every link has routes for link-local addresses and multicast.
fn is_routed(routes: &str, bridge: &str) -> bool {
    let mut to_bridge = routes.lines().filter_map(|line| {
        let line = line.trim_end().strip_suffix(bridge)?;
        line.ends_with(' ').then_some(line)
    });
    to_bridge.any(|line| !line.starts_with("fe80") && !line.starts_with("ff"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_to_the_containers_is_told_from_those_of_every_link() {
        let line = |to: &str, link: &str| format!("{to}{:0>28} 40 0 00 0 00000100 1 0 1 {link:>8}\n", 0);
        let usual = line("fe80", "weft") + &line("ff00", "weft") + &line("fd00", "eth0");
        assert!(!is_routed(&usual, "weft"));
        assert!(is_routed(&(usual.clone() + &line("fd00", "weft")), "weft"));
        assert!(!is_routed(&(usual + &line("fd00", "a-weft")), "weft"));
    }
}
