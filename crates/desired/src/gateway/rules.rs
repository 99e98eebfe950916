//! The rules of a host that carries gateways, for `nft`.
//!
//! ```text
//!   from a user to where its gateway leads     passes, under the gateway's address
//!   to a published port                        as other rules say
//!   any other new connection between containers and the world     dropped, unless the host is exposed
//!   what comes to a gateway's own addresses    only pings
//! ```
//!
//! The last rule also drops packets for connections of the host that carried the gateway before: otherwise this host
//! would answer them with a reset.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::IpAddr;

use crate::gateway::Gateway;

/// The parts of a table, keyed by level and name, each with the scripts that create and delete it.
pub type Parts = BTreeMap<(u8, String), [String; 2]>;

/// A gateway that this host carries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Carried {
    /// The gateway.
    pub gateway: Gateway,
    /// The addresses of the containers that use it.
    pub users: Vec<IpAddr>,
}

/// The rules for these gateways, whose containers are on this bridge. They form one part, since they rarely change.
pub fn rules(bridge: &str, carried: &[Carried], is_exposed: bool) -> Parts {
    if carried.is_empty() {
        return Parts::new();
    }
    let mut script = CHAINS.to_owned();
    let mut ways = Vec::new();
    for one in carried.iter().filter(|one| !one.users.is_empty()) {
        let family = family(one.gateway.inner().addr());
        let set = format!("users_{}_{family}", one.gateway.spec().name);
        let users: Vec<_> = one.users.iter().map(IpAddr::to_string).collect();
        let kind = if family == "ip" {
            "ipv4_addr"
        } else {
            "ipv6_addr"
        };
        // Writing to a string cannot fail.
        let _ = writeln!(
            script,
            "add set {TABLE} {set} {{ type {kind}; elements = {{ {} }}; }}",
            users.join(", ")
        );
        if family == "ip" {
            // These addresses mean something else on each host, such as a cloud's metadata service (RFC 3927 §7).
            let _ = writeln!(
                script,
                "add rule {TABLE} pass iifname \"{bridge}\" ip saddr @{set} ip daddr 169.254.0.0/16 drop"
            );
        }
        for to in &one.gateway.spec().to {
            let way = format!("{family} saddr @{set} {family} daddr {to}");
            ways.push((to.prefix(), way, one.gateway.spec().address));
        }
    }
    // As with routes, the gateway with the longest prefix wins.
    ways.sort_by(|a, b| b.0.cmp(&a.0).then_with(|| a.1.cmp(&b.1)));
    for (_, way, address) in &ways {
        let out = format!("iifname \"{bridge}\" oifname != \"{bridge}\" {way}");
        let under = match address {
            Some(address) => format!("snat {} to {address}", family(*address)),
            None => "masquerade".to_owned(),
        };
        let _ = writeln!(script, "add rule {TABLE} leave {out} {under}");
        let _ = writeln!(script, "add rule {TABLE} pass {out} accept");
    }
    if !is_exposed {
        for (from, to) in [("==", "!="), ("!=", "==")] {
            let _ = writeln!(
                script,
                "add rule {TABLE} pass iifname {from} \"{bridge}\" oifname {to} \"{bridge}\" drop"
            );
        }
    }
    for one in carried {
        let own = [Some(one.gateway.inner().addr()), one.gateway.spec().address];
        for addr in own.into_iter().flatten() {
            let _ = writeln!(
                script,
                "add rule {TABLE} arrive {} daddr {addr} drop",
                family(addr)
            );
        }
    }
    let taken = format!("delete table {TABLE}\n");
    Parts::from([((0, script.clone()), [script, taken])])
}

fn family(addr: IpAddr) -> &'static str {
    if addr.is_ipv4() { "ip" } else { "ip6" }
}

/// The table, with its family.
pub const TABLE: &str = "inet weft_gateway";
/// The `nft` arguments that list a part of the table.
pub const LIST_COMMAND: &[&str] = &["list", "chain", "inet", "weft_gateway", "leave"];
/// Source NAT runs at priority 100, including the rules of an exposed host.
const CHAINS: &str = "\
add table inet weft_gateway
add chain inet weft_gateway leave { type nat hook postrouting priority 99; policy accept; }
add chain inet weft_gateway pass { type filter hook forward priority -11; policy accept; }
add chain inet weft_gateway arrive { type filter hook input priority -11; policy accept; }
add rule inet weft_gateway pass ct state established,related accept
add rule inet weft_gateway pass ct status dnat accept
add rule inet weft_gateway arrive iifname \"lo\" accept
add rule inet weft_gateway arrive ct state established,related accept
add rule inet weft_gateway arrive meta l4proto { 1, 58 } accept
";

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::gateway::object::tests::gateway;

    #[test]
    fn the_smaller_subnet_counts_and_nothing_else_passes() {
        let users = vec!["10.32.0.1".parse().unwrap()];
        let carried = |more| Carried {
            gateway: gateway(&more).unwrap(),
            users: users.clone(),
        };
        let out = carried(json!({ "address": "192.0.2.7" }));
        let office = carried(json!({ "name": "office", "to": ["10.9.0.0/16"] }));
        let script = |is_exposed| {
            let parts = rules("weft", &[out.clone(), office.clone()], is_exposed);
            parts.into_values().next().unwrap()[0].clone()
        };
        let closed = script(false);
        let at = |text: &str| {
            closed
                .find(text)
                .unwrap_or_else(|| panic!("{text}: {closed}"))
        };
        assert!(at("daddr 10.9.0.0/16 masquerade") < at("daddr 0.0.0.0/0 snat ip to 192.0.2.7"));
        assert!(at("daddr 0.0.0.0/0 accept") < at("oifname != \"weft\" drop"));
        assert!(!script(true).contains("\"weft\" drop"));
        assert_eq!(rules("weft", &[], false), Parts::new());
    }
}
