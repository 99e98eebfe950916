//! The source address for datagrams to a neighbour: the local address that the neighbour sends to, since a firewall
//! or NAT in between may drop any other.
//!
//! Invariant: only authentic datagrams change an entry, and reads never block.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};

use arc_swap::ArcSwap;
use foldhash::fast::RandomState;
use weft_linux::sockets::datagrams::UdpPath;

/// The most senders that are remembered: more than a peer has neighbours. Heartbeats restore a forgotten entry within
/// a few seconds.
const MAX_REMEMBERED_SENDERS: usize = 1024;

/// The local address that each neighbour sends to.
#[derive(Debug, Default)]
pub(super) struct Sources(ArcSwap<HashMap<SocketAddr, IpAddr, RandomState>>);

impl Sources {
    /// Records that an authentic datagram from `from` arrived at the local address `to`.
    pub(super) fn record(&self, from: SocketAddr, to: Option<IpAddr>) {
        let Some(to) = to else {
            return;
        };
        if self.0.load().get(&from) == Some(&to) {
            return;
        }
        self.0.rcu(|known| {
            // A full table is cleared. The entries that are still in use are soon learned again.
            let mut next =
                if known.len() < MAX_REMEMBERED_SENDERS { HashMap::clone(known) } else { HashMap::default() };
            next.insert(from, to);
            next
        });
    }

    /// Returns the source and destination addresses for sending to `to`.
    pub(super) fn path_to(&self, to: SocketAddr) -> UdpPath {
        let from = self.0.load().get(&to).copied();
        UdpPath { from, ..to.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(port: u16) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, 1], port))
    }

    fn local(host: u8) -> Option<IpAddr> {
        Some(IpAddr::from([198, 18, 0, host]))
    }

    #[test]
    fn the_latest_local_address_wins_and_the_table_stays_bounded() {
        let sources = Sources::default();
        assert_eq!(sources.path_to(peer(1)), peer(1).into());
        sources.record(peer(1), local(1));
        sources.record(peer(1), local(2));
        sources.record(peer(1), None);
        assert_eq!(sources.path_to(peer(1)).from, local(2));
        for port in 2..5000 {
            sources.record(peer(port), local(1));
            assert!(sources.0.load().len() <= MAX_REMEMBERED_SENDERS);
        }
        assert_eq!(sources.path_to(peer(4999)).from, local(1));
    }
}
