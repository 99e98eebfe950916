//! Marks the packets that a host routes to containers for its gateways and published ports.
//!
//! A route to the containers' subnet in the main table would cut the host off from other machines with such addresses.
//! So that route has a table of its own, and a routing rule leads only marked packets there:
//!
//! ```text
//!   from a client of a published port      to reach the backend
//!   a reply to a gateway's user            to reach the container
//!   from the bridge                        to pass a strict reverse path filter
//! ```
//!
//! A reply to a client whose own address is in the subnet stays unmarked, and so leaves by the host's routes. The mark
//! is one bit, and is cleared once the packet is routed, so other programs' marks keep their meaning.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use super::Gateway;
use crate::nft::Field::{Iifname, Oifname, OriginalSaddr, ReplyDaddr, ReplySaddr, Saddr};
use crate::nft::{Chain, Hook, Ip, Rule, Set, Table, Type, versioned};

/// The bit of a packet's mark that selects the routes to containers. kube-proxy, Cilium, Tailscale and the CNI plugins
/// use others.
pub const TO_CONTAINERS: u32 = 0x0800_0000;

/// The priority of the chains that set the mark: after other programs have set theirs at -150, and before any
/// destination is translated.
const MARK_PRIORITY: i32 = -111;
/// The priority of the chains that clear the mark: before other programs' rules at the hooks that follow routing.
const CLEAR_PRIORITY: i32 = -300;
/// The name of the chain that marks a packet according to its tracked flow.
const BY_FLOW: &str = "mark_by_flow";

/// Adds the chains that set and clear the mark. The table of services marks the first packet to a published port.
pub(super) fn add_chains(
    table: &mut Table,
    bridges: &[&str],
    gateways: &[Arc<Gateway>],
    local_backends: &BTreeSet<IpAddr>,
) {
    let from_bridge = Rule::new().on_links(Iifname, bridges);
    let mut by_flow = Vec::new();
    let mut arriving = Vec::new();
    let mut sent = Vec::new();

    for gateway in gateways {
        let Some(inner) = gateway.inner() else {
            continue;
        };
        by_flow.push(towards_containers(gateway, inner.addr()).set_mark_bits(TO_CONTAINERS));
        let reply = from_bridge.clone().ct_reply();
        arriving.push(reply.in_subnet(OriginalSaddr, inner.subnet()).goto(BY_FLOW));
        // A host without a default route finds these routes too, but it was not attached, so its own flows are dropped.
        let own = Rule::new().on_links(Oifname, bridges).eq(Saddr(gateway.ip()), inner.addr());
        sent.push(own.ct_new().drop());
    }
    if !local_backends.is_empty() {
        for ip in Ip::ALL {
            let set = versioned("local_backends", ip);
            let backends = local_backends.iter().copied().filter(|addr| Ip::of(*addr) == ip);
            table.add_set(set.clone(), Set::new([Type::Addr(ip)]).with_keys(backends));
            let to_backend = Rule::new().ip(ip).ct_original().ct_dnat().in_set([ReplySaddr(ip)], set);
            by_flow.push(to_backend.set_mark_bits(TO_CONTAINERS));
        }
    }

    arriving.push(from_bridge.set_mark_bits(TO_CONTAINERS).accept());
    arriving.push(Rule::new().goto(BY_FLOW));
    sent.push(Rule::new().goto(BY_FLOW));
    table.add_chain(BY_FLOW, Chain::new(by_flow));
    table.add_chain("mark_arriving", Chain::filter(Hook::Prerouting, MARK_PRIORITY, arriving));
    table.add_chain("mark_sent", Chain::route(MARK_PRIORITY, sent));

    for (name, hook) in
        [("unmark_received", Hook::Input), ("unmark_forwarded", Hook::Forward), ("unmark_sent", Hook::Postrouting)]
    {
        let clear = Rule::new().clear_mark_bits(TO_CONTAINERS);
        table.add_chain(name, Chain::filter(hook, CLEAR_PRIORITY, [clear]));
    }
}

/// Matches the packets of a gateway's flows that go to a container, ICMP errors included.
fn towards_containers(gateway: &Gateway, inner: IpAddr) -> Rule {
    if gateway.is_ingress() {
        Rule::new().ct_original().eq(ReplyDaddr(gateway.ip()), inner)
    } else {
        Rule::new().ct_reply().in_set([OriginalSaddr(gateway.ip())], gateway.users_set())
    }
}
