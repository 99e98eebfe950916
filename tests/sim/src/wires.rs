//! The wires between hosts: their addresses, the NATs in front of some, and the flaws of each wire.
//!
//! Every host has an uplink. Some also have a network interface in a LAN, which reaches only the other hosts of that
//! LAN.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::lines::{Direction, Line};

pub(crate) const PORT: u16 = 6783;
/// The port that a NAT gives the datagrams of the router behind it, whatever their destination.
const MAPPED_PORT: u16 = 7783;
/// The time for which a NAT admits datagrams from a destination after it has sent one there.
const MAPPING_LIFETIME: Duration = Duration::from_secs(30);

/// The kind of network interface at both ends of a wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Nic {
    Uplink,
    Lan,
}

/// One direction of the connection between the network interfaces of two hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Wire {
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) nic: Nic,
}

impl Wire {
    pub(crate) fn back(self) -> Self {
        Self { from: self.to, to: self.from, ..self }
    }

    /// Returns whether the wire lies between these two hosts, in either direction.
    pub(crate) fn joins(self, a: usize, b: usize) -> bool {
        [(a, b), (b, a)].contains(&(self.from, self.to))
    }
}

/// The faults of one wire, in addition to the impairments of the whole underlay.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Flaw {
    pub(crate) delay: Duration,
    /// The share of datagrams that are lost, per mille.
    pub(crate) udp_loss: u64,
    /// The share of writes to TCP that have to be retransmitted, per mille.
    pub(crate) tcp_loss: u64,
    /// The longest datagram that passes, if there is a limit.
    pub(crate) limit: Option<usize>,
    pub(crate) blocks_udp: bool,
    pub(crate) is_dead: bool,
}

/// The LANs, NATs and wire flaws of the underlay.
#[derive(Debug, Default)]
pub(crate) struct Wires {
    /// The LAN of each host that is in one.
    pub(crate) lans: BTreeMap<usize, u64>,
    /// The hosts whose uplinks are behind a NAT. Those of one LAN share it, and it has no hairpin.
    pub(crate) behind_nat: BTreeSet<usize>,
    /// The hosts whose dials come from the address of another, with that host.
    pub(crate) masqueraded: BTreeMap<usize, usize>,
    pub(crate) flaws: BTreeMap<Wire, Flaw>,
    /// The hosts' uplinks that have a limited rate.
    pub(crate) lines: BTreeMap<(usize, Direction), Line>,
    /// The number of times that each host has got new addresses.
    pub(crate) moves: BTreeMap<usize, u8>,
    /// The time at which a datagram last left through a NAT, by wire.
    mappings: BTreeMap<Wire, Instant>,
}

impl Wires {
    pub(crate) fn flaw(&self, wire: Wire) -> Flaw {
        self.flaws.get(&wire).copied().unwrap_or_default()
    }

    /// Returns a wire's flaw, with the delay and loss that the queues at its ends add.
    pub(crate) fn loaded_flaw(&self, wire: Wire, now: Instant) -> Flaw {
        let mut flaw = self.flaw(wire);
        for end in [(wire.from, Direction::Up), (wire.to, Direction::Down)] {
            if wire.nic == Nic::Uplink
                && let Some(line) = self.lines.get(&end)
            {
                flaw.delay += line.delay(now);
                flaw.udp_loss += line.loss(now);
                flaw.tcp_loss += line.loss(now);
            }
        }
        flaw
    }

    /// Returns whether the wire exists and is not dead.
    pub(crate) fn is_up(&self, wire: Wire) -> bool {
        let share_lan = self.lans.get(&wire.from).is_some_and(|lan| self.lans.get(&wire.to) == Some(lan));
        let exists = match wire.nic {
            Nic::Uplink => !(share_lan && self.ends_at_nat(wire) && self.ends_at_nat(wire.back())),
            Nic::Lan => share_lan,
        };
        exists && !self.flaw(wire).is_dead
    }

    /// Returns whether a TCP connection can be opened in this direction.
    pub(crate) fn can_dial(&self, wire: Wire) -> bool {
        self.is_up(wire) && self.is_up(wire.back()) && !self.ends_at_nat(wire)
    }

    /// Records that a datagram of this length leaves for a port. Returns whether it arrives, apart from random loss.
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

    /// Returns the source address that the receiver sees on datagrams of this wire.
    pub(crate) fn source(&self, wire: Wire) -> SocketAddr {
        let port = if self.ends_at_nat(wire.back()) { MAPPED_PORT } else { PORT };
        SocketAddr::new(self.address(wire.from, wire.nic).ip(), port)
    }

    fn ends_at_nat(&self, wire: Wire) -> bool {
        wire.nic == Nic::Uplink && self.behind_nat.contains(&wire.to)
    }

    /// Returns the address at which a host's router listens on one of its network interfaces.
    pub(crate) fn address(&self, n: usize, nic: Nic) -> SocketAddr {
        let [high, low] = u16::try_from(n + 1).unwrap().to_be_bytes();
        let moves = self.moves.get(&n).unwrap_or(&0);
        SocketAddr::from(([10, 2 * moves + u8::from(nic == Nic::Lan), high, low], PORT))
    }

    /// Returns the wire that leads from a host to an address, if a host has that.
    pub(crate) fn wire_to(&self, from: usize, address: SocketAddr) -> Option<Wire> {
        let SocketAddr::V4(v4) = address else {
            return None;
        };
        let [.., high, low] = v4.ip().octets();
        let to = usize::from(u16::from_be_bytes([high, low])).checked_sub(1)?;
        let nic = [Nic::Uplink, Nic::Lan].into_iter().find(|nic| self.address(to, *nic).ip() == address.ip())?;
        Some(Wire { from, to, nic })
    }
}
