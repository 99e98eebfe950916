//! Keeps a host from becoming a router between its own links when weft enables IP forwarding. It is a chain of
//! [`super::expose`].
//!
//! The kernel's switch covers everything that arrives by a link, but weft needs only the flows of its bridge:
//!
//! ```text
//!   from the bridge, and the replies to that        as other rules say
//!   to a published port                             as other rules say
//!   to the bridge, after `weft attach --host`       as other rules say
//!   across another bridge                           as other rules say: it is switched, and not routed
//!   anything else that only weft's setting forwards drop
//! ```

use std::collections::{BTreeMap, BTreeSet};

use crate::nft::Field::{Iifname, Oifname};
use crate::nft::{Chain, Hook, Ip, Rule, Set, Table, Type, versioned};

/// The host's forwarding settings, as far as the guard depends on them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ForwardingGuard {
    /// The IP versions to guard, each with the links on which somebody else has enabled forwarding.
    pub exempt_links: BTreeMap<Ip, BTreeSet<String>>,
    /// All bridges of the host. With `br_netfilter`, their frames pass the same hook as routed packets.
    pub bridges: BTreeSet<String>,
}

impl ForwardingGuard {
    /// Adds the chain that drops unwanted forwarding, unless no IP version needs it.
    pub(super) fn add_to(&self, table: &mut Table, bridges: &[&str], admits_routed_clients: bool) {
        if self.exempt_links.is_empty() {
            return;
        }
        let mut bridged = Set::new([Type::Ifname, Type::Ifname]);
        for name in &self.bridges {
            bridged.insert([name.into(), name.into()]);
        }
        table.add_set(BRIDGED, bridged);

        let to_bridge = Rule::new().on_links(Oifname, bridges);
        let mut rules = vec![Rule::new().on_links(Iifname, bridges).accept()];
        if admits_routed_clients {
            rules.push(to_bridge.accept());
        } else {
            rules.push(to_bridge.clone().ct_established().accept());
            rules.push(to_bridge.ct_dnat().accept());
        }
        rules.push(Rule::new().in_set([Iifname, Oifname], BRIDGED).accept());
        for (ip, links) in &self.exempt_links {
            let exempt = versioned("exempt", *ip);
            table.add_set(exempt.clone(), Set::new([Type::Ifname]).with_keys(links));
            rules.push(Rule::new().ip(*ip).not_in_set([Iifname], exempt).drop());
        }
        table.add_chain("guard", Chain::filter(Hook::Forward, PRIORITY, rules));
    }
}

/// The set that pairs each bridge with itself.
const BRIDGED: &str = "bridged";
/// The priority of the guard: before weft's other chains at this hook, which need not see what the guard drops.
const PRIORITY: i32 = -12;
