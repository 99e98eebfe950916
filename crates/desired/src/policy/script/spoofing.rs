//! The parts that keep a container from sending as another one.
//!
//! A frame is dropped at the sender's port if its source MAC, its source address, the sender in an ARP message or the
//! target of a neighbour advertisement is registered, but not for this container. Other addresses pass, such as floating
//! ones and those behind a container that routes. A container may also send on what another one gave it to route.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher;
use std::net::IpAddr;

use super::{CONTAINER, Host, Interface, Script, class, family};

impl<H: BuildHasher> Script<'_, H> {
    pub(super) fn check_sources(&mut self, host: &Host) {
        let mut containers: BTreeMap<&str, Vec<&Interface>> = BTreeMap::new();
        for interface in &host.interfaces {
            let siblings = containers.entry(&interface.container).or_default();
            siblings.push(interface);
        }
        let (mut macs, mut addresses) = (host.known_macs.clone(), host.known_addresses.clone());
        let mut advertisers = Vec::new();
        for (container, interfaces) in containers {
            // Linux sends from any of its addresses through any of its interfaces.
            let own = interfaces.iter().flat_map(|one| &one.addresses);
            let own: BTreeSet<IpAddr> = own.copied().collect();
            // It is kept in a frame's priority for a moment; being odd, it is never taken for a stamp.
            let number = self.hasher.hash_one(container) as u32 | 1;
            let number = format!(" : {}", class(number));
            for Interface { port, mac, .. } in interfaces {
                self.element("container", &format!("\"{port}\""), &number);
                self.element("own_mac", &format!("\"{port}\" . {mac}"), "");
                for addr in &own {
                    let set = format!("own_{}", family(*addr));
                    self.element(&set, &format!("\"{port}\" . {addr}"), "");
                }
                let advertiser = |own| format!("iifname \"{port}\" {TARGET} {own} return");
                advertisers.extend(targets(&own).map(advertiser));
                macs.insert(*mac);
            }
            addresses.extend(own);
        }
        for mac in macs {
            self.element("registered_mac", &mac.to_string(), "");
        }
        for addr in &addresses {
            let set = format!("registered_{}", family(*addr));
            self.element(&set, &addr.to_string(), "");
        }
        if let Some(registered) = targets(&addresses) {
            advertisers.push(format!("{TARGET} {registered} goto spoofed"));
            let chain = self.chain(CONTAINER, "advertisements", &advertisers);
            let jump = format!(" : jump {chain}");
            self.element("advertisements", "nd-neighbor-advert", &jump);
        }
    }
}

/// The target of a neighbour advertisement. Before 1.0.9, `nft` has no name for it and reads it as a number, which
/// cannot be looked up in a set of addresses.
const TARGET: &str = "@th,64,128";

/// The IPv6 addresses among these, as a set of numbers; none if there are none.
fn targets(addresses: &BTreeSet<IpAddr>) -> Option<String> {
    let numbers = addresses.iter().filter_map(|addr| match addr {
        IpAddr::V4(_) => None,
        IpAddr::V6(addr) => Some(format!("{:#x}", addr.to_bits())),
    });
    let numbers: Vec<String> = numbers.collect();
    (!numbers.is_empty()).then(|| format!("{{ {} }}", numbers.join(", ")))
}
