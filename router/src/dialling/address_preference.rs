//! The order in which a peer's addresses are tried.
//!
//! A host has several: those its operator advertises, and those that others have reached it at. Addresses in a subnet
//! of this host come first, because no router is in between; then the advertised ones; then the rest. Those of an
//! address family that this host lacks come last. Among equals, trusted subnets come first and tunnels last.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use weft_wire::Subnet;

use crate::paths::Underlay;

/// Returns a peer's addresses in the order to try them, without duplicates. `ours` are the subnets of this host.
/// Equals keep their order, since a host lists its own address before one that floats.
pub fn in_order(
    advertised: &[SocketAddr],
    seen: impl IntoIterator<Item = SocketAddr>,
    ours: &[Subnet],
    underlay: &Underlay,
) -> Vec<SocketAddr> {
    let mut all: Vec<_> = advertised.iter().copied().chain(seen).collect();
    let mut listed = BTreeSet::new();
    all.retain(|address| listed.insert(*address));
    all.sort_by_key(|address| {
        let ip = address.ip().to_canonical();
        let is_on_our_subnet = ours.iter().any(|subnet| subnet.contains(ip.into()));
        let is_other_family = !ours.is_empty() && !ours.iter().any(|subnet| subnet.is_ipv6() == ip.is_ipv6());
        let is_advertised = advertised.contains(address);
        (!is_on_our_subnet, is_other_family, !is_advertised, !underlay.is_trusted(ip), underlay.is_tunnel(ip))
    });
    all
}

/// Returns the subnet of one of this host's addresses; `None` for a loopback address or an invalid prefix.
pub fn subnet_of(ip: IpAddr, prefix: u8) -> Option<Subnet> {
    if ip.is_loopback() {
        return None;
    }
    Subnet::around(ip, prefix)
}

/// Returns whether an address is not routed on the internet (RFC 1918, RFC 6598 and RFC 4193).
pub fn is_private(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(v4) => v4.is_private() || matches!(v4.octets(), [100, 64..128, ..]),
        IpAddr::V6(v6) => v6.is_unique_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tunnel_comes_after_the_lan_unless_only_it_is_trusted() {
        let [vpn, own, floating]: [SocketAddr; 3] =
            ["100.90.0.2:1", "192.168.0.9:1", "192.168.0.2:1"].map(|text| text.parse().unwrap());
        let ours = [vpn, own].map(|address| subnet_of(address.ip(), 24).unwrap());
        let mut underlay = Underlay { trusted: Vec::new(), tunnels: vec![ours[0]] };
        assert_eq!(in_order(&[], [vpn, own, floating], &ours, &underlay), [own, floating, vpn]);
        underlay.trusted.push(ours[0]);
        assert_eq!(in_order(&[], [own, vpn], &ours, &underlay), [vpn, own]);
    }

    #[test]
    fn addresses_on_our_subnets_come_first_then_advertised_ones_then_the_rest() {
        let ours = [subnet("192.0.2.7", 24), subnet("2001:db8:1::7", 64)];
        let advertised = ["203.0.113.1:6783", "198.51.100.1:7000"].map(addr);
        let seen =
            ["10.0.0.9:6783", "[2001:db8:1::9]:6783", "192.0.2.9:6783", "203.0.113.1:6783", "[2001:db8:2::9]:6783"]
                .map(addr);
        let order: Vec<_> =
            in_order(&advertised, seen, &ours, &Underlay::default()).iter().map(ToString::to_string).collect();
        assert_eq!(
            order,
            [
                "[2001:db8:1::9]:6783",
                "192.0.2.9:6783",
                "203.0.113.1:6783",
                "198.51.100.1:7000",
                "10.0.0.9:6783",
                "[2001:db8:2::9]:6783",
            ]
        );
    }

    #[test]
    fn addresses_of_a_family_that_this_host_lacks_come_last() {
        let seen = ["[2001:db8::1]:1", "192.0.2.1:1"].map(addr);
        let v6 = [subnet("2001:db8:9::1", 64)];
        assert_eq!(in_order(&[], seen, &v6, &Underlay::default()), seen);
        let v4 = [subnet("10.0.0.1", 8)];
        assert_eq!(in_order(&[], seen, &v4, &Underlay::default()), [seen[1], seen[0]]);
        assert_eq!(in_order(&[], seen, &[], &Underlay::default()), seen);
        assert_eq!(subnet_of("127.0.0.1".parse().unwrap(), 8), None);
        assert_eq!(subnet_of("10.0.0.1".parse().unwrap(), 33), None);
    }

    fn subnet(ip: &str, prefix: u8) -> Subnet {
        subnet_of(ip.parse().unwrap(), prefix).unwrap()
    }

    fn addr(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }
}
