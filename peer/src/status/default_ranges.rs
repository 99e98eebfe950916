//! Warnings about peers whose containers get addresses from a different range than ours.
//!
//! Such peers connect, since ranges that are apart do no harm to each other. Their containers have no route to ours,
//! though, which looks like a fault of the network.

use std::collections::BTreeMap;

use weft_api::codes::Code;
use weft_api::monitoring::Problem;
use weft_gossip::PeerInfo;
use weft_ipam::Subnet;

use crate::warning::MAX_NAMED;

/// Returns one warning for each default range of `peers` that is foreign to a host launched with the ranges `ours`.
pub(super) fn warnings<'a>(ours: &[Subnet], peers: impl Iterator<Item = &'a PeerInfo>) -> Vec<Problem> {
    let mut foreign = BTreeMap::<(Subnet, Subnet), Vec<&str>>::new();
    for peer in peers {
        let ranges = peer.ranges.iter();
        for theirs in ranges.filter_map(|range| Subnet::new(range.first.into(), range.prefix).ok()) {
            if let Some(own) = default_apart_from(ours, theirs) {
                let hosts = foreign.entry((theirs, own)).or_default();
                hosts.push(peer.nickname.as_str());
            }
        }
    }

    let mut warnings = Vec::new();
    for ((theirs, own), mut hosts) in foreign.into_iter().take(MAX_NAMED) {
        hosts.sort_unstable();
        if hosts.len() > MAX_NAMED {
            hosts.truncate(MAX_NAMED);
            hosts.push("…");
        }
        let text = format!(
            "the default range is {theirs} on {} and {own} here, so containers there and here do not reach each other: launch all hosts with the same --ipalloc-range; if they are meant to differ, add {theirs} at the end of this host's",
            hosts.join(", ")
        );
        warnings.push(Problem::of_router(Code::RangeDiffers, text));
    }
    warnings
}

/// Returns this host's default range of the family of `theirs`, if it has one and none of its ranges overlaps `theirs`.
///
/// An operator who lists the other range too knows about it, and partly overlapping ranges have their own warning.
fn default_apart_from(ours: &[Subnet], theirs: Subnet) -> Option<Subnet> {
    let own = ours.iter().find(|own| own.is_ipv6() == theirs.is_ipv6())?;
    if ours.iter().any(|range| range.overlaps(theirs)) { None } else { Some(*own) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cidr(text: &str) -> Subnet {
        text.parse().unwrap()
    }

    #[test]
    fn a_peers_range_is_foreign_if_it_overlaps_no_own_range_of_its_family() {
        for (ours, theirs, own) in [
            ("10.32.0.0/12", "10.48.0.0/12", Some("10.32.0.0/12")),
            ("10.32.0.0/12 fd57:1::/64", "fd57:2::/64", Some("fd57:1::/64")),
            ("10.32.0.0/12", "10.32.0.0/12", None),
            ("10.32.0.0/12", "10.40.0.0/16", None),
            ("10.32.0.0/12 10.48.0.0/12", "10.48.0.0/12", None),
            ("10.32.0.0/12", "fd57:1::/64", None),
            ("", "10.48.0.0/12", None),
        ] {
            let ours: Vec<Subnet> = ours.split_whitespace().map(cidr).collect();
            let found = default_apart_from(&ours, cidr(theirs));
            assert_eq!(found, own.map(cidr), "{ours:?} and {theirs}");
        }
    }
}
