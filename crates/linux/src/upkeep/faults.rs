//! Finds differences between the host's links and their desired state. Changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use rtnetlink::packet_route::link::{InfoKind, LinkFlags, LinkMessage};
use weft_wire::MacAddr;

use super::{DesiredState, NetworkLinks};
use crate::bridge::{is_as, is_container_port, is_router_port};
use crate::bridge_link::ends;
use crate::links::{group_at, group_of, is_kind, mac_of, master_of, name_of};
use crate::ownership::is_marked;

/// What is on the host.
pub(super) struct HostLinks {
    pub(super) links: Vec<LinkMessage>,
    /// With the numbers of their links.
    pub(super) addresses: Vec<(u32, (IpAddr, u8))>,
    /// The bridges that somebody had joined to ours.
    pub(super) joined: BTreeSet<String>,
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
    Unmarked { end: String, bridge: String },
    /// A container's end is not plugged in, or down.
    End { end: String, bridge: String },
    /// Another bridge is not joined to ours any more.
    Joint { bridge: String, other: String },
    /// The host does not have this address, with this prefix length, on this bridge.
    Address(String, IpAddr, u8),
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Renamed { from, to } => write!(f, "the link {to} is called {from}"),
            Self::Bridge { bridge } => {
                write!(f, "the bridge {bridge} is missing, down or changed")
            }
            Self::NoTap { tap } => write!(
                f,
                "the TAP device {tap} is missing, so containers reach none on other hosts"
            ),
            Self::Tap { tap, bridge } => {
                write!(
                    f,
                    "the link {tap} is down, changed or not a port of {bridge}"
                )
            }
            Self::Vxlan { device, bridge } => {
                write!(f, "the link {device} is not a port of {bridge}")
            }
            Self::Unmarked { end, bridge } => {
                write!(f, "the link {end} does not say that it belongs to {bridge}")
            }
            Self::End { end, bridge } => {
                write!(
                    f,
                    "a container's link {end} is down, changed or not a port of {bridge}"
                )
            }
            Self::Joint { bridge, other } => {
                write!(f, "the bridge {other} is not joined to {bridge}")
            }
            Self::Address(bridge, addr, prefix) => {
                write!(f, "the exposed address {addr}/{prefix} is not on {bridge}")
            }
        }
    }
}

impl HostLinks {
    fn link(&self, name: &str) -> Option<&LinkMessage> {
        self.links.iter().find(|link| name_of(link) == name)
    }

    /// Everything that differs from what is desired.
    pub(super) fn faults(&self, desired: &DesiredState, names: &Names) -> Vec<Fault> {
        let mut faults = self.renamed(names);
        for switch in desired.switches.values() {
            self.compare(switch, &mut faults);
        }
        if let Some((device, bridge)) = &desired.vxlan {
            let (device, bridge) = (device.clone(), bridge.clone());
            let at = self.link(&bridge).map(|link| link.header.index);
            let is_ours = |link| is_kind(link, &InfoKind::Vxlan) && is_marked(link);
            let strays = |link| is_ours(link) && master_of(link) != at;
            if at.is_some() && self.link(&device).is_some_and(strays) {
                faults.push(Fault::Vxlan { device, bridge });
            }
        }
        if let Some((bridge, _)) = &desired.joints {
            let apart = self
                .joined
                .iter()
                .filter(|other| self.is_apart(bridge, other));
            faults.extend(apart.map(|other| Fault::Joint {
                bridge: bridge.clone(),
                other: other.clone(),
            }));
        }
        self.ends(desired, names, &mut faults);
        faults.sort_unstable();
        faults
    }

    /// Whether both bridges exist but the connection between them is incomplete.
    fn is_apart(&self, bridge: &str, other: &str) -> bool {
        let [near, far] = ends(other);
        let pairs = [(near, bridge), (far, other)].map(|(end, bridge)| {
            let bridge = self.link(bridge)?.header.index;
            let is_port = |end: &LinkMessage| {
                master_of(end) == Some(bridge) && end.header.flags.contains(LinkFlags::Up)
            };
            Some(self.link(&end).is_some_and(is_port))
        });
        pairs.iter().all(Option::is_some) && pairs.contains(&Some(false))
    }

    /// Links of ours under other names, unless something else has theirs.
    fn renamed(&self, names: &Names) -> Vec<Fault> {
        let mut found = Vec::new();
        for link in &self.links {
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

    fn compare(&self, switch: &NetworkLinks, faults: &mut Vec<Fault>) {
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
        for (addr, prefix) in &switch.addresses {
            let has = |(at, cidr): &(u32, _)| Some(*at) == index && *cidr == (*addr, *prefix);
            if !self.addresses.iter().any(has) {
                faults.push(Fault::Address(bridge.clone(), *addr, *prefix));
            }
        }
    }

    /// Containers' ends say by their group which bridge they belong to. One that does not say is where it is
    /// found; one that was not there at the last look may still be in the making.
    fn ends(&self, desired: &DesiredState, names: &Names, faults: &mut Vec<Fault>) {
        let bridges = desired.switches.values().map(|switch| {
            let (name, mtu) = (&switch.bridge.name, switch.bridge.mtu);
            let index = self.link(name).map(|link| link.header.index);
            (name, group_of(name), index, mtu)
        });
        let bridges: Vec<(&String, u32, Option<u32>, u32)> = bridges.collect();
        for link in self.links.iter().filter(|link| desired.is_end(link)) {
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
                    let bridge = (*bridge).clone();
                    faults.push(Fault::Unmarked { end, bridge });
                }
                (None, None) => {}
            }
        }
    }

    /// The names of our links by number. What has another name is remembered by the one it had, and a bridge that
    /// is gone until there is one again.
    pub(super) fn names(&self, desired: &DesiredState, before: &Names) -> Names {
        let ours = |link: &&LinkMessage| {
            let name = name_of(link);
            let of_switch =
                |switch: &NetworkLinks| switch.bridge.name == name || switch.tap == name;
            let is_vxlan = desired.vxlan.iter().any(|(device, _)| device == name);
            is_vxlan || desired.is_end(link) || desired.switches.values().any(of_switch)
        };
        let known = self.links.iter().filter_map(|link| {
            let index = link.header.index;
            Some((index, before.get(&index)?.clone()))
        });
        let gone = before.iter().filter(|(_, (name, _))| {
            desired.switches.contains_key(name) && self.link(name).is_none()
        });
        let known = known.chain(gone.map(|(index, name)| (*index, name.clone())));
        let now = self.links.iter().filter(ours);
        let now = now.map(|link| (link.header.index, (name_of(link).to_owned(), mac_of(link))));
        known.chain(now).collect()
    }
}
