//! Finds differences between the host's links and their desired state. Changes nothing.

use std::collections::BTreeMap;
use std::fmt;

use rtnetlink::packet_route::link::{LinkFlags, LinkMessage};
use weft_api::Cidr;
use weft_wire::MacAddr;

use super::{Switch, Switches};
use crate::net::links::{group_for_bridge, link_group_of, mac_of, master_of, name_of};
use crate::reconcile::KernelConfig;
use crate::switch::bridge::{is_configured_bridge, is_container_port, is_router_port};
use crate::switch::bridge_link::{self, read_list};

/// A snapshot of the host's links and addresses, together with their desired state.
pub(super) struct Comparison<'a> {
    pub(super) config: &'a KernelConfig,
    pub(super) switches: &'a Switches,
    /// The host's links, by name.
    pub(super) links: BTreeMap<&'a str, &'a LinkMessage>,
    /// The host's addresses, each with the index of its link.
    pub(super) addresses: Vec<(u32, Cidr)>,
}

/// The name and MAC that each of weft's links had when it was last seen under that name, by link index. The MAC is
/// needed because another link may get the index of a deleted one.
pub(super) type KnownLinks = BTreeMap<u32, (String, Option<MacAddr>)>;

/// A difference between the host's links and their desired state. The variants are in the order of repair.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    /// One of weft's links was renamed: its name is `from` and should be `to`.
    Renamed { from: String, to: String },
    /// A bridge is missing, down or misconfigured.
    Bridge { bridge: String },
    /// The TAP device is missing. Only the router can recreate it.
    NoTap { tap: String },
    /// The TAP is not a port of its bridge, or is down or misconfigured.
    Tap { tap: String, bridge: String },
    /// A container's port does not have its bridge's link group yet.
    Unmarked { end: String, index: u32, bridge: String },
    /// A container's port is not plugged into its bridge, or is down or misconfigured.
    End { end: String, bridge: String },
    /// Another bridge is not joined to ours any more.
    BridgeLink { bridge: String, other: String },
    /// The host does not have this address, with this prefix length, on this bridge.
    Address(String, Cidr),
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Renamed { from, to } => write!(f, "the link {to} was renamed to {from}"),
            Self::Bridge { bridge } => {
                write!(f, "the bridge {bridge} is missing, down or changed")
            }
            Self::NoTap { tap } => {
                write!(f, "the TAP device {tap} is missing, so containers reach none on other hosts")
            }
            Self::Tap { tap, bridge } => {
                write!(f, "the link {tap} is down, changed or not a port of {bridge}")
            }
            Self::Unmarked { end, bridge, .. } => {
                write!(f, "the link {end} is not marked as belonging to {bridge}")
            }
            Self::End { end, bridge } => {
                write!(f, "a container's link {end} is down, changed or not a port of {bridge}")
            }
            Self::BridgeLink { bridge, other } => {
                write!(f, "the bridge {other} is not joined to {bridge}")
            }
            Self::Address(bridge, cidr) => {
                write!(f, "the exposed address {cidr} is not on {bridge}")
            }
        }
    }
}

impl Comparison<'_> {
    fn link(&self, name: &str) -> Option<&LinkMessage> {
        self.links.get(name).copied()
    }

    /// Returns all differences from the desired state, in the order of repair.
    pub(super) fn faults(&self, names: &KnownLinks) -> Vec<Fault> {
        let mut faults = self.renamed(names);
        for switch in self.switches.values() {
            self.compare_switch(switch, &mut faults);
        }

        let bridge = &self.config.links.bridge;
        for other in read_list(&self.config.bridge_links) {
            if self.is_disconnected(bridge, &other) {
                faults.push(Fault::BridgeLink { bridge: bridge.clone(), other });
            }
        }
        self.compare_container_ports(names, &mut faults);
        faults.sort_unstable();
        faults
    }

    /// Returns whether both bridges exist but the connection between them is incomplete.
    fn is_disconnected(&self, bridge: &str, other: &str) -> bool {
        let (Some(our_bridge), Some(other_bridge)) = (self.link(bridge), self.link(other)) else {
            return false;
        };
        let [near, far] = bridge_link::veth_names(other);
        !self.is_active_port(&near, our_bridge) || !self.is_active_port(&far, other_bridge)
    }

    /// Returns whether the link with this name is up and is a port of `bridge`.
    fn is_active_port(&self, name: &str, bridge: &LinkMessage) -> bool {
        self.link(name).is_some_and(|link| {
            master_of(link) == Some(bridge.header.index) && link.header.flags.contains(LinkFlags::Up)
        })
    }

    /// Finds weft's links that were renamed, unless another link has taken the original name.
    fn renamed(&self, names: &KnownLinks) -> Vec<Fault> {
        let mut found = Vec::new();
        for link in self.links.values() {
            let Some((to, mac)) = names.get(&link.header.index) else {
                continue;
            };
            let from = name_of(link);
            if from != to && *mac == mac_of(link) && self.link(to).is_none() {
                found.push(Fault::Renamed { from: from.to_owned(), to: to.clone() });
            }
        }
        found
    }

    fn compare_switch(&self, switch: &Switch, faults: &mut Vec<Fault>) {
        let bridge = &switch.bridge.name;
        let bridge_link = self.link(bridge);
        if !bridge_link.is_some_and(|link| is_configured_bridge(link, &switch.bridge)) {
            faults.push(Fault::Bridge { bridge: bridge.clone() });
        }

        let bridge_index = bridge_link.map(|link| link.header.index);
        let of_ports = self.link(switch.bridge_of_ports()).map(|link| link.header.index);
        match self.link(&switch.tap) {
            None => faults.push(Fault::NoTap { tap: switch.tap.clone() }),
            Some(link) if of_ports.is_some_and(|index| is_router_port(link, index)) => {}
            // Docker has just removed its network.
            Some(_) if of_ports.is_none() && switch.docker.is_some() => {}
            Some(_) => faults.push(Fault::Tap { tap: switch.tap.clone(), bridge: switch.bridge_of_ports().to_owned() }),
        }

        for cidr in switch.addresses().into_values() {
            if !self.addresses.iter().any(|(index, address)| Some(*index) == bridge_index && *address == cidr) {
                faults.push(Fault::Address(bridge.clone(), cidr));
            }
        }
    }

    /// Finds the faults of containers' ports. A port's link group says which bridge it belongs to; a port without such
    /// a group belongs to the bridge that it is plugged into. A port that was not there at the last check is not
    /// repaired, since its attach may still be running.
    fn compare_container_ports(&self, names: &KnownLinks, faults: &mut Vec<Fault>) {
        let bridges: Vec<(&Switch, Option<u32>)> = self
            .switches
            .values()
            .map(|switch| (switch, self.link(switch.bridge_of_ports()).map(|link| link.header.index)))
            .collect();
        for link in self.links.values().filter(|link| self.config.is_port(link)) {
            let end = name_of(link).to_owned();
            let by_group =
                bridges.iter().find(|(switch, _)| group_for_bridge(&switch.bridge.name) == link_group_of(link));
            let by_master = bridges.iter().find(|(_, index)| index.is_some() && *index == master_of(link));
            if let Some((switch, index)) = by_group {
                let is_configured = index.is_some_and(|index| is_container_port(link, index, switch.bridge.mtu));
                if !is_configured && names.contains_key(&link.header.index) {
                    faults.push(Fault::End { end, bridge: switch.bridge_of_ports().to_owned() });
                }
            } else if let Some((switch, _)) = by_master {
                faults.push(Fault::Unmarked { end, index: link.header.index, bridge: switch.bridge.name.clone() });
            }
        }
    }

    /// Returns the updated names of weft's links. A renamed link is remembered by its former name, and a deleted bridge
    /// is remembered until it exists again.
    pub(super) fn names(&self, previous: &KnownLinks) -> KnownLinks {
        let mut names = KnownLinks::new();
        for (index, (name, mac)) in previous {
            let is_deleted_bridge =
                self.switches.values().any(|switch| switch.bridge.name == *name) && self.link(name).is_none();
            if is_deleted_bridge {
                names.insert(*index, (name.clone(), *mac));
            }
        }
        for link in self.links.values() {
            let index = link.header.index;
            if self.is_managed(link) {
                names.insert(index, (name_of(link).to_owned(), mac_of(link)));
            } else if let Some(known) = previous.get(&index) {
                names.insert(index, known.clone());
            }
        }
        names
    }

    /// Returns whether a link has the name of one of weft's bridges, TAPs or container ports, or of its VXLANs.
    fn is_managed(&self, link: &LinkMessage) -> bool {
        let name = name_of(link);
        self.config.is_port(link)
            || self
                .switches
                .values()
                .any(|switch| switch.bridge.name == name || switch.tap == name || switch.vxlan == name)
    }
}
