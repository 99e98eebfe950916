//! Finds the containers of the copies that get no clients, and builds the fence around them.

use weft_api::compose::created_for;
use weft_api::home::LocalCopy;
use weft_api::{Cidr, ContainerId};
use weft_rules::Fence;

use super::Containers;
use crate::endpoints::Endpoint;
use crate::homes::{Access, Homes};

impl Containers {
    /// Returns the local containers that belong to closed copies.
    pub(crate) fn closed(&self, homes: &Homes) -> Vec<ContainerId> {
        self.endpoints.ids(|record| homes.closed().any(|copy| belongs_to(record, copy)))
    }

    /// Builds the fence, which is empty unless a copy is closed or held.
    pub(crate) fn fence(&self, homes: &Homes) -> Fence {
        let mut fence = Fence::default();
        if homes.withheld().is_empty() {
            return fence;
        }
        let described = self.endpoints.iter().filter(|record| !record.labels.are_awaited());
        fence.open.extend(described.flat_map(|record| &record.interfaces).map(|interface| interface.mac));
        fence.open.extend(homes.macs());

        for (copy, access) in homes.withheld() {
            let mut macs = copy.macs.clone();
            fence.subnets.extend(&copy.subnets);
            // Docker lists neither an interface that weft has added, nor that on its own gateway bridge.
            let records = self.endpoints.iter().filter(|record| belongs_to(record, copy));
            for interface in records.flat_map(|record| &record.interfaces) {
                macs.insert(interface.mac);
                let others = self.other_links(interface).flat_map(|link| &link.addresses).copied();
                let mut addresses = Vec::from_iter(interface.addresses.iter().copied().chain(others));
                addresses.retain(|addr| !copy.subnets.iter().any(|subnet| subnet.contains(*addr)));
                fence.subnets.extend(addresses.into_iter().map(|addr| Cidr::of(addr, u8::MAX)));
            }
            fence.open.retain(|mac| !macs.contains(mac));
            if *access == Access::Closed {
                fence.closed.extend(macs);
            }
        }
        fence
    }
}

/// Returns whether a record is of a copy's container, or of the container whose network that shares.
fn belongs_to(record: &Endpoint, copy: &LocalCopy) -> bool {
    let names = record.labels.engine.as_ref().and_then(created_for);
    names.is_some_and(|(project, service)| copy.is_of(project, service))
        || record.interfaces.iter().any(|interface| copy.macs.contains(&interface.mac))
}
