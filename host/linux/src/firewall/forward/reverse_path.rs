//! firewalld drops IPv6 packets whose source this host would reach by another link (`IPv6_rpfilter`).
//!
//! If bridged frames pass through the packet filter, this includes traffic between containers: the host has no route to
//! them unless it has an address on their network. No other program can insert a rule before that one.

use std::collections::BTreeSet;
use std::fs;

use weft_rules::nft::{Hook, Verdict};

use super::xtables::Family;
use super::{ForwardError, Forwarding, firewalld};
use crate::firewall::nftables::foreign::{ListedRule, Term, chains};

/// Checks whether firewalld's IPv6 reverse path filter would drop traffic between containers.
///
/// # Errors
/// [`ForwardError::ReversePath`] if the filter drops packets that cross these bridges.
pub(crate) fn check(bridges: &BTreeSet<String>) -> Result<Forwarding, ForwardError> {
    let routes = fs::read_to_string("/proc/thread-self/net/ipv6_route").unwrap_or_default();
    let has_route = bridges.iter().any(|bridge| is_routed(&routes, bridge));
    if has_route || !Family::V6.is_filtered() {
        return Ok(Forwarding::NotFiltered);
    }
    for chain in chains(Hook::Prerouting)? {
        if chain.table == firewalld::TABLE && chain.rules()?.iter().any(is_reverse_path_filter) {
            return Err(ForwardError::ReversePath);
        }
    }
    Ok(Forwarding::NotFiltered)
}

/// Returns whether a rule is a reverse path filter, like `meta nfproto ipv6 fib saddr . mark . iif oif missing drop`.
fn is_reverse_path_filter(rule: &ListedRule) -> bool {
    rule.terms.ends_with(&[Term::NoReversePath, Term::Verdict(Verdict::Drop)])
}

/// Returns whether the host has an IPv6 route to the containers on a bridge. `routes` is the text of
/// `/proc/net/ipv6_route`, whose lines start with the destination and end with the link. Link-local and multicast
/// routes are ignored, since every link has them.
fn is_routed(routes: &str, bridge: &str) -> bool {
    let link_column = format!(" {bridge}");
    routes
        .lines()
        .filter(|line| line.trim_end().ends_with(&link_column))
        .any(|line| !line.starts_with("fe80") && !line.starts_with("ff"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_local_multicast_and_other_links_routes_are_not_routes_to_containers() {
        fn line(to: &str, link: &str) -> String {
            format!("{to}{:0>28} 40 0 00 0 00000100 1 0 1 {link:>8}\n", 0)
        }
        let usual = line("fe80", "weft") + &line("ff00", "weft") + &line("fd00", "eth0");
        assert!(!is_routed(&usual, "weft"));
        assert!(is_routed(&(usual.clone() + &line("fd00", "weft")), "weft"));
        assert!(!is_routed(&(usual + &line("fd00", "a-weft")), "weft"));
    }
}
