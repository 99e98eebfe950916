//! The reasons for dropping a frame or a datagram: one closed list, for logs, metrics and tests alike.
//!
//! Nothing on the data path is dropped without one of these. Refused connections are another matter
//! and have reasons of their own ([`weft_wire::control::RefusalReason`]).

weft_wire::labelled! {
    /// The reason why a frame or a datagram was dropped. The labels are for metrics and logs.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
    pub enum DropReason {
        /// A datagram is not a weft packet, or its sealed content is not a valid message.
        MalformedPacket = "malformed_packet",
        /// A packet names a session we do not have: a stale key, or an unknown sender.
        UnknownReceiver = "unknown_receiver",
        /// A packet was received before.
        Replayed = "replayed",
        /// A packet is so late that it cannot be distinguished from a replayed one.
        TooOld = "too_old",
        /// A packet failed authentication.
        Forged = "forged",
        /// The key of a session has sealed as many packets as it may.
        SessionExpired = "session_expired",
        /// A frame came from a peer whose connection is not established: rings may still differ.
        NotReady = "not_ready",
        /// A frame is too short, too long to carry, or would split into too many segments.
        MalformedFrame = "malformed_frame",
        /// A frame belongs to a network that this host has no part in.
        UnknownNetwork = "unknown_network",
        /// The sender's address in a frame is a group address.
        MulticastSource = "multicast_source",
        /// A frame is for a group that ends at a bridge (`01:80:c2:00:00:0x`).
        LinkLocalGroup = "link_local_group",
        /// An ARP packet refers to the resolver's address, which every host has for itself.
        DnsAddress = "dns_address",
        /// A container sends from an address that another one holds; it is cut off until it has a new one.
        AddressConflict = "address_conflict",
        /// A frame from another host has a MAC or an address that is not that host's.
        ForeignSource = "foreign_source",
        /// A captured packet would go to a scoped host, but its destination is not that host's.
        ForeignDestination = "foreign_destination",
        /// A captured frame is for a container of this host; the bridge has brought it there.
        LocalDestination = "local_destination",
        /// No connection leads to the peer a frame is for.
        NoRoute = "no_route",
        /// A frame exceeded the hop limit: views of the topology differ.
        HopLimit = "hop_limit",
        /// A frame that we captured came back to us: views of the topology differ.
        Looped = "looped",
        /// A flooded frame was already received: views of the topology differ.
        DuplicateFlood = "duplicate_flood",
        /// A piece of a frame did not come in time, or not at all.
        FragmentLost = "fragment_lost",
        /// A datagram exceeded a previously unknown MTU of a local link; later datagrams are shorter.
        DatagramTooLong = "datagram_too_long",
        /// The kernel rejected a datagram: its buffer is full, or the underlay has no route.
        SendFailed = "send_failed",
        /// Flows send faster than this host forwards or its line carries; the drop makes one of them slow down.
        Congestion = "congestion",
        /// The kernel did not take a frame: the TAP's queue is full, or its link is down.
        TapFull = "tap_full",
    }
}

impl DropReason {
    /// Returns the reason's position in [`Self::ALL`], for an array of counters.
    pub const fn index(self) -> usize {
        self as usize
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_reason_is_listed_at_its_index() {
        for (index, reason) in DropReason::ALL.into_iter().enumerate() {
            assert_eq!(reason.index(), index, "{reason:?}");
        }
        assert_eq!(DropReason::TapFull.index() + 1, DropReason::ALL.len(), "the last reason");
    }

    #[test]
    fn labels_are_unique_and_valid_in_metrics() {
        let labels: BTreeSet<_> = DropReason::ALL.map(DropReason::label).into();
        assert_eq!(labels.len(), DropReason::ALL.len());
        for label in labels {
            assert!(label.bytes().all(|c| c.is_ascii_lowercase() || c == b'_'));
        }
    }
}
