//! The source address for datagrams to a neighbour: the one that its path in use leads to, since a firewall or NAT
//! in between may drop any other.
//!
//! Invariant: only authentic datagrams count, and reads never block.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};

use arc_swap::ArcSwap;
use foldhash::fast::RandomState;
use weft_linux::sockets::datagrams::UdpPath;

/// Senders that are remembered: more than a peer has neighbours. They are asked again every few seconds.
const MAX: usize = 1024;

/// The local address that each neighbour sends to.
#[derive(Debug, Default)]
pub(super) struct Sources(ArcSwap<HashMap<SocketAddr, IpAddr, RandomState>>);

impl Sources {
    /// Records that an authentic datagram from `from` arrived at the local address `to`.
    pub(super) fn note(&self, from: SocketAddr, to: Option<IpAddr>) {
        let Some(to) = to.filter(|to| self.0.load().get(&from) != Some(to)) else {
            return;
        };
        self.0.rcu(|known| {
            let mut next = match known.len() {
                0..MAX => HashMap::clone(known),
                // Entries still in use are relearned soon.
                _ => HashMap::default(),
            };
            next.insert(from, to);
            next
        });
    }

    /// The source and destination addresses for sending to `to`.
    pub(super) fn path_to(&self, to: SocketAddr) -> UdpPath {
        let from = self.0.load().get(&to).copied();
        UdpPath { to, from }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_came_last_counts_and_strangers_do_not_fill_the_memory() {
        let sources = Sources::default();
        let peer = |port| SocketAddr::from(([192, 0, 2, 1], port));
        let ours = |n| Some(IpAddr::from([198, 18, 0, n]));
        assert_eq!(sources.path_to(peer(1)), peer(1).into());
        sources.note(peer(1), ours(1));
        sources.note(peer(1), ours(2));
        sources.note(peer(1), None);
        assert_eq!(sources.path_to(peer(1)).from, ours(2));
        for port in 2..5000 {
            sources.note(peer(port), ours(1));
            assert!(sources.0.load().len() <= MAX);
        }
        assert_eq!(sources.path_to(peer(4999)).from, ours(1));
    }
}
