//! The table of who reaches whom: its parties, the connections that they try, and what becomes of each.

use std::collections::BTreeMap;
use std::net::IpAddr;

use weft_api::service::Protocol;
use weft_rules::nft::Ip;

/// The outcome of each connection.
pub(super) type Table = BTreeMap<Cell, Outcome>;

/// A client or a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Party {
    Public,
    Lan,
    Host,
    App,
    /// A container of the same project as `App`.
    Neighbour,
    /// A container of another project.
    Other,
}

impl Party {
    pub(super) const ALL: [Self; 6] = [Self::Public, Self::Lan, Self::Host, Self::App, Self::Neighbour, Self::Other];

    /// Returns the name of a container, and what the host adds to its ports to publish them.
    pub(super) const fn container(self) -> Option<(&'static str, u16)> {
        match self {
            Self::App => Some(("app", 1000)),
            Self::Neighbour => Some(("neighbour", 2000)),
            Self::Other => Some(("other", 3000)),
            Self::Public | Self::Lan | Self::Host => None,
        }
    }

    pub(super) const fn is_container(self) -> bool {
        self.container().is_some()
    }

    /// Returns the ports at which the party listens. `hosts.sh` says what they are for.
    pub(super) const fn ports(self) -> &'static [u16] {
        match self {
            Self::Public | Self::Lan => &[443],
            Self::Host => &[5432, 5433],
            Self::App | Self::Neighbour | Self::Other => &[80, 81, 82, UNPUBLISHED_PORT],
        }
    }
}

/// The address by which a client calls a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Way {
    /// Any of the server's own addresses.
    Direct,
    /// The host's address on the LAN, with a published port.
    Published,
    /// The loopback address, with a published port.
    Loopback,
}

/// One connection to try.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Cell {
    pub(super) from: Party,
    pub(super) to: Party,
    pub(super) way: Way,
    pub(super) ip: Ip,
    pub(super) protocol: Protocol,
    pub(super) port: u16,
}

impl Cell {
    /// Returns all connections that have a container at one end or both.
    pub(super) fn all() -> Vec<Self> {
        let mut cells = Vec::new();
        for (from, to) in Party::ALL.into_iter().flat_map(|from| Party::ALL.map(|to| (from, to))) {
            for way in [Way::Direct, Way::Published, Way::Loopback] {
                for (ip, port) in to.ports().iter().flat_map(|port| Ip::ALL.map(|ip| (ip, *port))) {
                    let protocols = [Protocol::Tcp, Protocol::Udp];
                    cells.extend(protocols.map(|protocol| Self { from, to, way, ip, protocol, port }));
                }
            }
        }
        cells.retain(Self::makes_sense);
        cells
    }

    fn makes_sense(&self) -> bool {
        let is_published = self.to.is_container() && self.port != UNPUBLISHED_PORT;
        match self.way {
            Way::Direct => self.from != self.to && (self.from.is_container() || self.to.is_container()),
            Way::Published => is_published,
            Way::Loopback => is_published && self.from == Party::Host,
        }
    }
}

/// What becomes of a connection, from the least open to the most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    Closed,
    /// The request arrives, and the answer does not.
    Unanswered(Source),
    Answered(Source),
}

/// The address from which a server sees a request come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    /// An address of the client itself.
    Client,
    /// The host's address on the LAN.
    Host,
    /// A private address of the host on one of Docker's bridges.
    Gateway,
    Unexpected(IpAddr),
}

const UNPUBLISHED_PORT: u16 = 83;
