//! Finds differences between the host's links and their desired state. Changes nothing.

use std::collections::BTreeMap;
use std::fmt;

use rtnetlink::packet_route::link::{InfoKind, LinkFlags, LinkMessage};
use weft_api::Cidr;
use weft_wire::MacAddr;

use super::{Switch, Switches};
use crate::net::links::{group_at, group_of, is_kind, mac_of, master_of, name_of};
use crate::reconcile::KernelConfig;
use crate::switch::bridge::{is_as, is_container_port, is_router_port};
use crate::switch::bridge_link::{ends, listed};
use crate::switch::ownership::is_marked;

/// What is on the host, beside what should be.
pub(super) struct Comparison<'a> {
    pub(super) config: &'a KernelConfig,
    pub(super) switches: &'a Switches,
    /// By name.
    pub(super) links: BTreeMap<&'a str, &'a LinkMessage>,
    /// With the numbers of their links.
    pub(super) addresses: Vec<(u32, Cidr)>,
}

/// The names of links of ours by their numbers, as they were when all was well, with their MACs: the number of a link that
/// is gone may be another's next.
pub(super) type Names = BTreeMap<u32, (String, Option<MacAddr>)>;

/// One difference. The variants are in the order of repair.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    /// A link has another name than we gave it.
    Renamed { from: String, to: String },
    /// A bridge is missing, or not set as it should be.
    Bridge { bridge: String },
    /// There is no TAP device. The router opens it anew.
    NoTap { tap: String },
    /// The router's port is not one, or not set as it should be.
    Tap { tap: String, bridge: String },
    /// The VXLAN is no port of its bridge.
    Vxlan { device: String, bridge: String },
    /// A container's end does not say yet where it belongs.
    Unmarked { end: String, index: u32, bridge: String },
    /// A container's end is not plugged in, or down.
    End { end: String, bridge: String },
    /// Another bridge is not joined to ours any more.
    BridgeLink { bridge: String, other: String },
    /// The host does not have this address, with this prefix length, on this bridge.
    Address(String, Cidr),
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Renamed { from, to } => write!(f, "the link {to} is called {from}"),
            Self::Bridge { bridge } => {
                write!(f, "the bridge {bridge} is missing, down or changed")
            }
            Self::NoTap { tap } => {
                write!(f, "the TAP device {tap} is missing, so containers reach none on other hosts")
            }
            Self::Tap { tap, bridge } => {
                write!(f, "the link {tap} is down, changed or not a port of {bridge}")
            }
            Self::Vxlan { device, bridge } => {
                write!(f, "the link {device} is not a port of {bridge}")
            }
            Self::Unmarked { end, bridge, .. } => {
                write!(f, "the link {end} does not say that it belongs to {bridge}")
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

    /// Everything that differs from what is desired.
    pub(super) fn faults(&self, names: &Names) -> Vec<Fault> {
        let mut faults = self.renamed(names);
        for switch in self.switches.values() {
            self.compare(switch, &mut faults);
        }
        let (device, bridge) = (&self.config.vxlan, &self.config.links.bridge);
        let at = self.link(bridge).map(|link| link.header.index);
        let strays = |link| is_kind(link, &InfoKind::Vxlan) && is_marked(link) && master_of(link) != at;
        if at.is_some() && self.link(device).is_some_and(strays) {
            let (device, bridge) = (device.clone(), bridge.clone());
            faults.push(Fault::Vxlan { device, bridge });
        }
        for other in listed(&self.config.bridge_links) {
            if self.is_apart(bridge, &other) {
                let bridge = bridge.clone();
                faults.push(Fault::BridgeLink { bridge, other });
            }
        }
        self.ends(names, &mut faults);
        faults.sort_unstable();
        faults
    }

    /// Whether both bridges exist but the connection between them is incomplete.
    fn is_apart(&self, bridge: &str, other: &str) -> bool {
        let [near, far] = ends(other);
        let pairs = [(near, bridge), (far, other)].map(|(end, bridge)| {
            let bridge = self.link(bridge)?.header.index;
            let is_port =
                |end: &LinkMessage| master_of(end) == Some(bridge) && end.header.flags.contains(LinkFlags::Up);
            Some(self.link(&end).is_some_and(is_port))
        });
        pairs.iter().all(Option::is_some) && pairs.contains(&Some(false))
    }

    /// Links of ours under other names, unless something else has theirs.
    fn renamed(&self, names: &Names) -> Vec<Fault> {
        let mut found = Vec::new();
        for link in self.links.values() {
            let Some((to, mac)) = names.get(&link.header.index) else {
                continue;
            };
            let from = name_of(link);
            if from != to && *mac == mac_of(link) && self.link(to).is_none() {
                let (from, to) = (from.to_owned(), to.clone());
                found.push(Fault::Renamed { from, to });
            }
        }
        found
    }

    fn compare(&self, switch: &Switch, faults: &mut Vec<Fault>) {
        let (bridge, tap) = (switch.bridge.name.clone(), switch.tap.clone());
        let found = self.link(&bridge);
        if !found.is_some_and(|link| is_as(link, &switch.bridge)) {
            let bridge = bridge.clone();
            faults.push(Fault::Bridge { bridge });
        }
        let index = found.map(|link| link.header.index);
        match self.link(&tap) {
            None => faults.push(Fault::NoTap { tap }),
            Some(link) if index.is_some_and(|index| is_router_port(link, index)) => {}
            Some(_) => {
                let bridge = bridge.clone();
                faults.push(Fault::Tap { tap, bridge });
            }
        }
        for cidr in switch.addresses().into_values() {
            if !self.addresses.iter().any(|(at, has)| Some(*at) == index && *has == cidr) {
                faults.push(Fault::Address(bridge.clone(), cidr));
            }
        }
    }

    /// Containers' ends say by their group which bridge they belong to. One that does not say is where it is
    /// found; one that was not there at the last look may still be in the making.
    fn ends(&self, names: &Names, faults: &mut Vec<Fault>) {
        let bridges = self.switches.values().map(|switch| {
            let (name, mtu) = (&switch.bridge.name, switch.bridge.mtu);
            let index = self.link(name).map(|link| link.header.index);
            (name, group_of(name), index, mtu)
        });
        let bridges: Vec<(&String, u32, Option<u32>, u32)> = bridges.collect();
        for link in self.links.values().filter(|link| self.config.is_port(link)) {
            let (end, master) = (name_of(link).to_owned(), master_of(link));
            let of_group = bridges.iter().find(|(_, g, ..)| *g == group_at(link));
            let is_there = |index: &Option<u32>| index.is_some() && *index == master;
            let at = bridges.iter().find(|(_, _, index, _)| is_there(index));
            match (of_group, at) {
                (Some((bridge, _, index, mtu)), _) => {
                    let is_well = index.is_some_and(|index| is_container_port(link, index, *mtu));
                    if !is_well && names.contains_key(&link.header.index) {
                        let bridge = (*bridge).clone();
                        faults.push(Fault::End { end, bridge });
                    }
                }
                (None, Some((bridge, ..))) => {
                    let (index, bridge) = (link.header.index, (*bridge).clone());
                    faults.push(Fault::Unmarked { end, index, bridge });
                }
                (None, None) => {}
            }
        }
    }

    /// The names of our links by number. What has another name is remembered by the one it had, and a bridge that
    /// is gone until there is one again.
    pub(super) fn names(&self, before: &Names) -> Names {
        let ours = |link: &&&LinkMessage| {
            let name = name_of(link);
            let of_switch = |switch: &Switch| switch.bridge.name == name || switch.tap == name;
            name == self.config.vxlan || self.config.is_port(link) || self.switches.values().any(of_switch)
        };
        let known = self.links.values().filter_map(|link| {
            let index = link.header.index;
            Some((index, before.get(&index)?.clone()))
        });
        let gone = before.iter().filter(|(_, (name, _))| {
            self.switches.values().any(|switch| switch.bridge.name == *name) && self.link(name).is_none()
        });
        let known = known.chain(gone.map(|(index, name)| (*index, name.clone())));
        let now = self.links.values().filter(ours);
        let now = now.map(|link| (link.header.index, (name_of(link).to_owned(), mac_of(link))));
        known.chain(now).collect()
    }
}
