//! The wires between hosts: their addresses, the NATs in front of some, and what is wrong with each wire.
//!
//! Every host has an uplink. Some also have a card in a LAN, which reaches the other hosts of that LAN alone.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

pub(crate) const PORT: u16 = 6783;
/// The port that a NAT gives the datagrams of the router behind it, whatever their destination.
const MAPPED_PORT: u16 = 7783;
/// How long a NAT lets datagrams in from where some have gone.
const MAPPING_LIFETIME: Duration = Duration::from_secs(30);

/// Which cards of two hosts a wire joins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Card {
    Uplink,
    Lan,
}

/// One direction between two hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Wire {
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) card: Card,
}

impl Wire {
    pub(crate) fn back(self) -> Self {
        Self { from: self.to, to: self.from, ..self }
    }

    /// Whether it lies between these two hosts, in either direction.
    pub(crate) fn joins(self, a: usize, b: usize) -> bool {
        [(a, b), (b, a)].contains(&(self.from, self.to))
    }
}

/// What is wrong with a wire, beside the weather.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Flaw {
    pub(crate) delay: Duration,
    /// Datagrams that are lost, and writes to TCP that have to be retransmitted, per mille.
    pub(crate) udp_loss: u64,
    pub(crate) tcp_loss: u64,
    /// The longest datagram that passes, if there is a limit.
    pub(crate) limit: Option<usize>,
    pub(crate) blocks_udp: bool,
    pub(crate) is_dead: bool,
}

/// All wires.
#[derive(Debug, Default)]
pub(crate) struct Wires {
    /// The LAN of each host that is in one.
    pub(crate) lans: BTreeMap<usize, u64>,
    /// The hosts whose uplinks are behind a NAT. Those of one LAN share it, and it has no hairpin.
    pub(crate) behind_nat: BTreeSet<usize>,
    pub(crate) flaws: BTreeMap<Wire, Flaw>,
    /// When a datagram last left through a NAT.
    mappings: BTreeMap<Wire, Instant>,
}

impl Wires {
    pub(crate) fn flaw(&self, wire: Wire) -> Flaw {
        self.flaws.get(&wire).copied().unwrap_or_default()
    }

    /// Whether anything can pass.
    pub(crate) fn is_up(&self, wire: Wire) -> bool {
        let share_lan = self.lans.get(&wire.from).is_some_and(|lan| self.lans.get(&wire.to) == Some(lan));
        let exists = match wire.card {
            Card::Uplink => !(share_lan && self.ends_at_nat(wire) && self.ends_at_nat(wire.back())),
            Card::Lan => share_lan,
        };
        exists && !self.flaw(wire).is_dead
    }

    /// Whether a TCP connection can be opened in this direction.
    pub(crate) fn can_dial(&self, wire: Wire) -> bool {
        self.is_up(wire) && self.is_up(wire.back()) && !self.ends_at_nat(wire)
    }

    /// A datagram of this length leaves for a port. Returns whether it arrives, unless it is lost by chance.
    pub(crate) fn send(&mut self, wire: Wire, port: u16, len: usize, now: Instant) -> bool {
        if self.ends_at_nat(wire.back()) {
            self.mappings.insert(wire, now);
        }
        let is_let_in = if self.ends_at_nat(wire) {
            port == MAPPED_PORT && self.mappings.get(&wire.back()).is_some_and(|at| now < *at + MAPPING_LIFETIME)
        } else {
            true
        };
        let flaw = self.flaw(wire);
        is_let_in && self.is_up(wire) && !flaw.blocks_udp && flaw.limit.is_none_or(|limit| len <= limit)
    }

    /// Where the datagrams on a wire seem to come from.
    pub(crate) fn source(&self, wire: Wire) -> SocketAddr {
        let port = if self.ends_at_nat(wire.back()) { MAPPED_PORT } else { PORT };
        SocketAddr::new(address(wire.from, wire.card).ip(), port)
    }

    fn ends_at_nat(&self, wire: Wire) -> bool {
        wire.card == Card::Uplink && self.behind_nat.contains(&wire.to)
    }
}

/// The address at which a host's router listens on one of its cards.
pub(crate) fn address(n: usize, card: Card) -> SocketAddr {
    let [high, low] = u16::try_from(n + 1).unwrap().to_be_bytes();
    SocketAddr::from(([10, u8::from(card == Card::Lan), high, low], PORT))
}

/// The wire that leads from a host to an address.
pub(crate) fn wire_to(from: usize, address: SocketAddr) -> Option<Wire> {
    let SocketAddr::V4(v4) = address else {
        return None;
    };
    let [10, card @ 0..=1, high, low] = v4.ip().octets() else {
        return None;
    };
    let to = usize::from(u16::from_be_bytes([high, low])).checked_sub(1)?;
    Some(Wire { from, to, card: if card == 1 { Card::Lan } else { Card::Uplink } })
}
