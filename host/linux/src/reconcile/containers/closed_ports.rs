//! Notices containers on Docker's bridges that the plugin does not adopt, and that therefore have no network.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use rtnetlink::packet_route::link::{LinkFlags, LinkMessage};
use weft_wire::NetworkKey;

use crate::container::docker_ports::is_closed;
use crate::net::links::master_of;
use crate::reconcile::links::Switches;

/// The time that an adoption may take, even while the plugin restarts.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(8);

/// The closed ports by their indices, each with its network and the time since which it has been up, if it is.
#[derive(Default)]
pub(super) struct ClosedPorts(BTreeMap<u32, (NetworkKey, Option<Instant>)>);

impl ClosedPorts {
    pub(super) fn update<'a>(&mut self, links: impl Iterator<Item = &'a LinkMessage>, switches: &Switches) {
        let networks: BTreeMap<u32, &NetworkKey> =
            switches.iter().filter_map(|(key, switch)| Some((switch.docker.as_ref()?.index, key))).collect();
        let mut before = std::mem::take(&mut self.0);
        for link in links.filter(|link| is_closed(link)) {
            if let Some(&key) = master_of(link).and_then(|bridge| networks.get(&bridge)) {
                let index = link.header.index;
                let since = before.remove(&index).and_then(|(_, since)| since).unwrap_or_else(Instant::now);
                let is_up = link.header.flags.contains(LinkFlags::LowerUp);
                self.0.insert(index, (key.clone(), is_up.then_some(since)));
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn warnings(&self) -> BTreeSet<String> {
        let overdue =
            self.0.values().filter(|(_, since)| since.is_some_and(|since| since.elapsed() > ADOPTION_TIMEOUT));
        let warnings = overdue.map(|(network, _)| {
            format!(
                "a container on the network {network} reaches nothing, because weft's Docker plugin has not adopted it: see the router's log; in a container, weft needs `--pid=host --cap-add SYS_PTRACE`"
            )
        });
        warnings.collect()
    }
}
