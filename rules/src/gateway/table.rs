//! The nftables table of a host that is a candidate for gateways.
//!
//! ```text
//!   from a user to where its gateway leads     passes, under the gateway's address or not at all
//!   to a published port                        as other rules say
//!   any other new connection between containers and the world     dropped, unless the host is exposed
//!   what comes to a gateway's own addresses    only pings
//! ```
//!
//! The last rule also drops packets for connections of the gateway's previous active host: otherwise this host
//! would answer them with a reset.
//!
//! Containers appear only as elements of each gateway's set of users.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use weft_api::Cidr;

use crate::gateway::{Gateway, marks};
use crate::nft::Field::{Daddr, Iifname, L4proto, Oifname, Saddr};
use crate::nft::protocol::{ICMP, ICMPV6};
use crate::nft::{Chain, Family, Hook, Ip, Rule, Set, Table, TableId, Type};
use crate::policy::ContainerList;

/// The id of the nftables table of gateways.
pub const TABLE: TableId = TableId::new(Family::Inet, "weft_gateway");

/// The priority of source NAT for gateways: before 100, where other rules do source NAT, such as an exposed host's.
const NAT_PRIORITY: i32 = 99;
/// The priority of the chain that drops users' packets that source NAT has left untranslated.
const AFTER_NAT: i32 = 110;
/// The priority of the filter chains: just before those of an exposed host, at -10.
const FILTER_PRIORITY: i32 = -11;

/// The inputs from which the nftables table of gateways is built.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GatewayRules {
    /// The default network's bridge.
    pub bridge: String,
    /// The bridges of the other networks that have users of these gateways.
    pub other_bridges: BTreeSet<String>,
    /// The gateways for which this host is a candidate and has an uplink.
    pub gateways: Vec<Arc<Gateway>>,
    /// The containers of all hosts.
    pub containers: ContainerList,
    /// The host's own backends of the ports that it publishes in the local mode.
    pub local_backends: BTreeSet<IpAddr>,
    /// True if the host is a candidate for any gateway. It may be forwarding then, so it keeps the table while its
    /// uplinks are down.
    pub is_candidate: bool,
    /// True if the host has addresses of its own in the network.
    pub is_exposed: bool,
    /// True once a new run has caught up with its peers. Until then the table of an earlier run stays as it is.
    pub is_complete: bool,
}

/// The builder of the table of gateways. Gateways are few, so it keeps nothing from one build to the next.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Builder;

impl Builder {
    /// Builds the table of gateways; returns `None` on a host that has no part in any gateway.
    pub fn build(&mut self, rules: &GatewayRules) -> Option<Arc<Table>> {
        if !rules.is_candidate && rules.gateways.is_empty() {
            return None;
        }
        Some(Arc::new(table(rules)))
    }
}

fn table(rules: &GatewayRules) -> Table {
    let mut table = Table::new(TABLE);
    let bridges: Vec<&str> = rules.other_bridges.iter().chain([&rules.bridge]).map(String::as_str).collect();
    let outbound = Rule::new().on_links(Iifname, &bridges).not_on_links(Oifname, &bridges);
    let mut pass = vec![Rule::new().ct_established().accept(), Rule::new().ct_dnat().accept()];
    let mut routes = Vec::new();
    for gateway in rules.gateways.iter().filter(|gateway| !gateway.spec().to.is_empty()) {
        let ip = gateway.ip();
        let set = gateway.users_set();
        let users = gateway.users(&rules.containers);
        table.add_set(set.clone(), Set::new([Type::Addr(ip)]).with_keys(users));
        if ip == Ip::V4 {
            // These addresses mean something else on each host, such as a cloud's metadata service (RFC 3927 §7).
            // The resolver has one too, but is on the bridge, whose frames the filter may see.
            let link_local = Cidr::of([169, 254, 0, 0].into(), 16);
            let from_user = outbound.clone().in_set([Saddr(ip)], set.clone());
            pass.push(from_user.in_subnet(Daddr, link_local).drop());
        }
        let destinations = gateway.spec().to.iter();
        routes.extend(destinations.map(|to| (*to, set.clone(), gateway.spec().address)));
    }

    // As with routes, the gateway with the longest prefix wins.
    routes.sort_by_key(|(to, set, _)| (Reverse(to.prefix()), set.clone()));
    let mut leave = Vec::new();
    // Packets that are invalid, or whose flow was tracked before these rules existed, are not translated. The chain
    // `hide` drops them, so that no container's address leaves the host.
    let mut hide = vec![Rule::new().ct_reply().accept()];
    for (to, set, address) in routes {
        let rule = outbound.clone().in_set([Saddr(Ip::of(to.addr()))], set).in_subnet(Daddr, to);
        pass.push(rule.clone().accept());
        hide.push(rule.clone().drop());
        leave.push(match address {
            Some(address) => rule.snat(address),
            None => rule.masquerade(),
        });
    }
    // Only the default network is exposed, and the host joins no two networks.
    for bridge in bridges.iter().copied().filter(|bridge| !rules.is_exposed || *bridge != rules.bridge) {
        pass.push(Rule::new().eq(Iifname, bridge).ne(Oifname, bridge).drop());
        pass.push(Rule::new().ne(Iifname, bridge).eq(Oifname, bridge).drop());
    }

    table.add_chain("leave", Chain::nat(Hook::Postrouting, NAT_PRIORITY, leave));
    table.add_chain("hide", Chain::filter(Hook::Postrouting, AFTER_NAT, hide));
    table.add_chain("pass", Chain::filter(Hook::Forward, FILTER_PRIORITY, pass));
    table.add_chain("arrive", arrive(rules.gateways.iter().map(AsRef::as_ref)));
    marks::add_chains(&mut table, &bridges, &rules.gateways, &rules.local_backends);
    table
}

/// Builds the chain that lets only pings reach the gateways' own addresses.
fn arrive<'a>(gateways: impl Iterator<Item = &'a Gateway>) -> Chain {
    let accepted = [
        Rule::new().eq(Iifname, "lo").accept(),
        Rule::new().ct_established().accept(),
        Rule::new().one_of(L4proto, [ICMP, ICMPV6]).accept(),
    ];
    let dropped = gateways.flat_map(Gateway::addresses).map(|addr| Rule::new().eq(Daddr(Ip::of(addr)), addr).drop());
    Chain::filter(Hook::Input, FILTER_PRIORITY, accepted.into_iter().chain(dropped))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::gateway::object::tests::gateway;
    use crate::nft::{Change, diff};
    use crate::policy::Labels;
    use crate::policy::PolicyContainer;

    fn rules() -> GatewayRules {
        let out = json!({ "address": "192.0.2.7" });
        let office = json!({ "name": "office", "to": ["10.9.0.0/16"] });
        GatewayRules {
            bridge: "weft".to_owned(),
            gateways: [out, office].map(|more| Arc::new(gateway(&more).unwrap())).into(),
            ..GatewayRules::default()
        }
    }

    #[test]
    fn the_gateway_with_the_longest_prefix_wins_and_other_traffic_is_dropped() {
        let outbound = Rule::new().eq(Iifname, "weft").ne(Oifname, "weft");
        let route = |set: &str, to: &str| {
            let rule = outbound.clone().in_set([Saddr(Ip::V4)], set);
            rule.in_subnet(Daddr, to.parse().unwrap())
        };
        let closed = table(&rules());
        let expected = [
            route("users_office_ip", "10.9.0.0/16").masquerade(),
            route("users_out_ip", "0.0.0.0/0").snat([192, 0, 2, 7].into()),
        ];
        assert_eq!(closed.chains["leave"].rules, expected);
        let inbound = Rule::new().ne(Iifname, "weft").eq(Oifname, "weft");
        let exposed = table(&GatewayRules { is_exposed: true, ..rules() });
        let drops = closed.chains["pass"].rules.strip_prefix(&exposed.chains["pass"].rules[..]);
        assert_eq!(drops.unwrap(), [outbound.drop(), inbound.drop()]);
        assert_eq!(Builder.build(&GatewayRules::default()), None);
    }

    #[test]
    fn a_new_user_adds_one_set_element_for_each_gateway() {
        let mut rules = rules();
        let before = table(&rules);
        rules.containers.first_mut().push(Arc::new(PolicyContainer {
            labels: Some(Labels::new()),
            addresses: vec![[10, 32, 0, 1].into()],
            port: None,
        }));
        let after = table(&rules);
        let changes = diff(&before, &after);
        assert!(matches!(changes[..], [Change::AddElements(..), Change::AddElements(..)]), "{changes:?}");
    }
}
