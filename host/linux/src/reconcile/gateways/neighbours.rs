//! Checks whether machines on the host's links answer. The kernel sends the probes, by ARP or neighbour discovery.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use rtnetlink::packet_core::{NLM_F_ACK, NLM_F_CREATE};
use rtnetlink::packet_route::neighbour::{NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};
use tokio::time::Instant;

use crate::Netlink;

/// A link index, and an address on that link.
pub(super) type Neighbour = (u32, IpAddr);

/// The time after which a neighbour that does not answer counts as silent. The kernel probes twice in that time.
const NEIGHBOUR_SILENT_AFTER: Duration = Duration::from_millis(1500);

/// The result of probing a neighbour.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    Answers,
    /// The probe is still running, or the link resolves no addresses.
    Unknown,
    Silent,
}

/// The neighbours that were probed in this round and in the previous one, each with its result and the time since which
/// it has not answered.
#[derive(Debug, Default)]
pub(super) struct Neighbours {
    current: BTreeMap<Neighbour, (Presence, Option<Instant>)>,
    previous: BTreeMap<Neighbour, (Presence, Option<Instant>)>,
}

impl Neighbours {
    pub(super) fn start_round(&mut self) {
        self.previous = std::mem::take(&mut self.current);
    }

    /// Returns the result of the earlier rounds' probes of a neighbour, and makes the kernel probe it again. A second
    /// call in the same round only repeats the result.
    pub(super) async fn probe(&mut self, netlink: &Netlink, neighbour: Neighbour) -> Presence {
        if let Some((presence, _)) = self.current.get(&neighbour) {
            return *presence;
        }
        let previous = self.previous.get(&neighbour);
        let mut message = message(neighbour);
        let state = match netlink.request(RouteNetlinkMessage::GetNeighbour(message.clone()), 0).await {
            Ok(Some(RouteNetlinkMessage::NewNeighbour(found))) => found.header.state,
            _ => NeighbourState::empty(),
        };
        if [NeighbourState::Permanent, NeighbourState::NoArp].contains(&state) {
            self.current.insert(neighbour, (Presence::Unknown, None));
            return Presence::Unknown;
        }

        let is_unresolved =
            [NeighbourState::empty(), NeighbourState::Incomplete, NeighbourState::Failed].contains(&state);
        let (presence, silent_since) = if is_unresolved {
            message.header.flags = NeighbourFlags::Use;
            let since = previous.and_then(|(_, since)| *since).unwrap_or_else(Instant::now);
            let presence = if since.elapsed() < NEIGHBOUR_SILENT_AFTER { Presence::Unknown } else { Presence::Silent };
            (presence, Some(since))
        } else {
            // The entry stays usable meanwhile. By itself the kernel would trust it for half a minute.
            message.header.state = NeighbourState::Probe;
            let has_answered = previous.is_some() && state == NeighbourState::Reachable;
            let presence = if has_answered { Presence::Answers } else { Presence::Unknown };
            (presence, None)
        };
        // If the entry has changed meanwhile, the next round sees that.
        let _ = netlink.request(RouteNetlinkMessage::NewNeighbour(message), NLM_F_CREATE | NLM_F_ACK).await;
        self.current.insert(neighbour, (presence, silent_since));
        presence
    }
}

fn message((link, addr): Neighbour) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = if addr.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    message.header.ifindex = link;
    message.attributes.push(NeighbourAttribute::Destination(addr.into()));
    message
}
