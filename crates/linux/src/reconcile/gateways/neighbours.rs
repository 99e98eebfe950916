//! Whether machines on the host's links answer. The kernel does the asking, by ARP or neighbour discovery.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use rtnetlink::packet_core::{NLM_F_ACK, NLM_F_CREATE};
use rtnetlink::packet_route::neighbour::{NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};
use tokio::time::Instant;

use crate::Netlink;

/// An address on the link of this number.
pub(super) type Neighbour = (u32, IpAddr);

/// How long a neighbour has to answer: the kernel asks twice in that time.
const PATIENCE: Duration = Duration::from_millis(1500);

/// What is known of a neighbour.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    Answers,
    /// It is being asked, or the link resolves no addresses.
    Unknown,
    Silent,
}

/// The neighbours that were asked for in this round and in the last, with when they fell silent.
#[derive(Debug, Default)]
pub(super) struct Neighbours {
    asked: BTreeMap<Neighbour, (Presence, Option<Instant>)>,
    before: BTreeMap<Neighbour, (Presence, Option<Instant>)>,
}

impl Neighbours {
    pub(super) fn begin_round(&mut self) {
        self.before = std::mem::take(&mut self.asked);
    }

    /// What has come of asking for a neighbour in the rounds so far; has the kernel ask again.
    pub(super) async fn ask(&mut self, netlink: &Netlink, neighbour: Neighbour) -> Presence {
        if let Some((presence, _)) = self.asked.get(&neighbour) {
            return *presence;
        }
        let before = self.before.get(&neighbour);
        let mut message = message(neighbour);
        let state = match netlink.request(RouteNetlinkMessage::GetNeighbour(message.clone()), 0).await {
            Ok(Some(RouteNetlinkMessage::NewNeighbour(found))) => found.header.state,
            _ => NeighbourState::None,
        };
        let found = if [NeighbourState::Permanent, NeighbourState::Noarp].contains(&state) {
            self.asked.insert(neighbour, (Presence::Unknown, None));
            return Presence::Unknown;
        } else if [NeighbourState::None, NeighbourState::Incomplete, NeighbourState::Failed].contains(&state) {
            message.header.flags = NeighbourFlags::Use;
            let since = before.and_then(|(_, since)| *since).unwrap_or_else(Instant::now);
            (if since.elapsed() < PATIENCE { Presence::Unknown } else { Presence::Silent }, Some(since))
        } else {
            // The entry stays usable meanwhile. By itself the kernel would trust it for half a minute.
            message.header.state = NeighbourState::Probe;
            let has_answered = before.is_some() && state == NeighbourState::Reachable;
            (if has_answered { Presence::Answers } else { Presence::Unknown }, None)
        };
        // If the entry has changed meanwhile, the next round sees that.
        let _ = netlink.request(RouteNetlinkMessage::NewNeighbour(message), NLM_F_CREATE | NLM_F_ACK).await;
        self.asked.insert(neighbour, found);
        found.0
    }
}

fn message((link, addr): Neighbour) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = if addr.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    message.header.ifindex = link;
    message.attributes.push(NeighbourAttribute::Destination(addr.into()));
    message
}
