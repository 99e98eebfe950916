//! The multicast groups that this host's containers listen to.
//!
//! They are read from each interface's own filter, and not snooped. So no membership depends on a query that a firewall
//! may drop, on a timer, or on what an earlier router has seen. IGMP and MLD only prompt an early reading.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::sync::Arc;
use std::time::Duration;

use rtnetlink::packet_route::link::{LinkAttribute, LinkFlags, LinkMessage};
use tokio::time::Instant;
use tracing::debug;
use weft_rules::nft::Value;
use weft_rules::tables::docker_bridges::bridge_veth;
use weft_rules::tables::floods;
use weft_rules::tables::interlock::RESOLVER_PREFIX;
use weft_rules::{ReconcileFault, Report, Subject};
use weft_wire::MacAddr;
use weft_wire::hex::unhex;
use weft_wire::multicast::is_prunable;

use super::Containers;
use crate::container::docker_ports::is_closed;
use crate::firewall::nftables::{self, TableWriter};
use crate::net::links::{master_of, name_of};

/// The time for which floods are filtered after the last busy moment. The filter costs every frame a little.
const FLOOD_FILTER_LIFETIME: Duration = Duration::from_secs(60);
/// The most groups of one interface. One with more gets all.
const MAX_GROUPS: usize = 256;

/// What the data plane has noticed.
#[derive(Debug, Clone, Copy)]
pub(in crate::reconcile) enum Notice {
    /// The interface with this MAC may have joined or left a group.
    Membership(MacAddr),
    /// Many frames are being flooded.
    Floods,
}

/// The groups that an interface needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Membership {
    /// The interface has just been created, and has announced no group.
    New,
    Only(BTreeSet<MacAddr>),
    /// The interface takes every group, or cannot be read.
    All,
}

impl Membership {
    /// Reads the groups of a link in this thread's network namespace.
    pub(super) fn of(link: &LinkMessage) -> Self {
        // A bridge, a multicast router and `tcpdump` all open the filter.
        let is_open = link.header.flags.contains(LinkFlags::AllMulti)
            || link.attributes.iter().any(|attribute| {
                matches!(attribute, LinkAttribute::Promiscuity(1..) | LinkAttribute::AllMulticast(1..))
            });
        read_filter(name_of(link)).filter(|groups| !is_open && groups.len() <= MAX_GROUPS).map_or(Self::All, Self::Only)
    }
}

/// Reads a link's lines in the kernel's table, such as `2 ethwe 1 0 01005e000001`. They follow each other, so those of
/// later links, such as a host's hundreds of ports, are not read.
fn read_filter(link: &str) -> Option<BTreeSet<MacAddr>> {
    let mut groups = BTreeSet::new();
    for line in BufReader::new(File::open("/proc/thread-self/net/dev_mcast").ok()?).lines() {
        let line = line.ok()?;
        let mut fields = line.split_ascii_whitespace();
        if fields.nth(1) == Some(link) && groups.len() <= MAX_GROUPS {
            groups.insert(MacAddr::from_bytes(unhex(fields.nth(2)?)?.try_into().ok()?));
        } else if !groups.is_empty() {
            break;
        }
    }
    Some(groups)
}

/// What was last made of the containers' groups.
pub(super) struct Multicast {
    reported: Option<BTreeSet<MacAddr>>,
    filters_until: Option<Instant>,
    filter: TableWriter,
}

impl Multicast {
    pub(super) fn new() -> Self {
        Self { reported: None, filters_until: None, filter: TableWriter::new(floods::TABLE) }
    }

    /// Returns a fault for each port of which the filter has just dropped frames.
    pub(super) fn throttled_ports(&self) -> Vec<ReconcileFault> {
        let elements = self.filters_until.and_then(|_| nftables::elements(floods::TABLE, floods::THROTTLED).ok());
        let mut faults = Vec::new();
        for element in elements.into_iter().flatten() {
            if let [Value::Ifname(port)] = &element.key[..] {
                let message = format!("more than {} frames a second", floods::MAX_FLOODS_PER_SECOND);
                faults.push(ReconcileFault { subject: Subject::Floods(port.clone()), message });
            }
        }
        faults
    }
}

impl Containers {
    pub(super) fn handle_notice(&mut self, notice: Notice) {
        match notice {
            Notice::Membership(mac) => {
                self.announcers.insert(mac);
            }
            Notice::Floods => self.multicast.filters_until = Some(Instant::now() + FLOOD_FILTER_LIFETIME),
        }
    }

    /// Writes the groups to the filter of floods while that is needed, and reports them if they have changed.
    pub(super) async fn apply_groups(&mut self) {
        if let Some(until) = self.multicast.filters_until {
            let ports = self.containers.iter().filter_map(|(name, container)| match &container.membership {
                Membership::Only(groups) => Some((name.as_str(), groups)),
                Membership::New | Membership::All => None,
            });
            let table = (Instant::now() < until).then(|| Arc::new(floods::table(ports)));
            if let Err(error) = self.multicast.filter.sync(table.as_ref()) {
                debug!(%error, "floods reach all containers of this host");
                // Dropping the writer ends a table that may lack a listener.
                self.multicast.filter = TableWriter::new(floods::TABLE);
            }
            self.multicast.filters_until = table.map(|_| until);
        }
        let groups = self.host_groups();
        if groups != self.multicast.reported {
            self.multicast.reported.clone_from(&groups);
            self.reports.send(Report::Groups(groups)).await;
        }
    }

    /// Returns the groups of all containers and of the host itself; `None` if any listener may be unknown.
    fn host_groups(&self) -> Option<BTreeSet<MacAddr>> {
        let switches = self.switches.borrow();
        if switches.is_empty() {
            return None;
        }
        let mut bridges = Vec::new();
        for switch in switches.values() {
            let bridge = self.cache.links().find(|link| name_of(link) == switch.bridge.name)?;
            let docker = switch.docker.as_ref().map(|docker| docker.index);
            let veth = bridge_veth(&switch.bridge.name);
            let mut ports = self
                .cache
                .links()
                .filter(|link| {
                    master_of(link)
                        .is_some_and(|index| index == bridge.header.index || Some(index) == docker && !is_closed(link))
                })
                .map(name_of);
            if !ports.all(|name| {
                self.containers.contains_key(name)
                    || name == switch.tap
                    || veth.iter().any(|end| end == name)
                    || name == switch.vxlan
                    || name.starts_with(RESOLVER_PREFIX)
            }) {
                return None;
            }
            bridges.push(Membership::of(bridge));
        }
        let mut all = BTreeSet::new();
        for membership in self.containers.values().map(|container| &container.membership).chain(&bridges) {
            match membership {
                Membership::New => {}
                Membership::Only(groups) => all.extend(groups.iter().filter(|group| is_prunable(**group))),
                Membership::All => return None,
            }
        }
        Some(all)
    }
}
