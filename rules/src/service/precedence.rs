//! Decides who gets the clients of a port that a service publishes and on which a program of the host listens.
//!
//! The one that had the port first keeps it. That is remembered for as long as the port is published, so that neither a
//! restart of the program nor the order of a boot changes it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};
use weft_api::service::Protocol;

/// The sockets on which the programs of a host listen.
pub type Sockets = BTreeSet<(Protocol, SocketAddr)>;

/// The first holder of each port that a host publishes at its own addresses, by a text such as `80/tcp`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Precedence(BTreeMap<String, Holder>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Holder {
    Program,
    Service,
}

impl Precedence {
    /// Decides on the `published` ports that are new, by the sockets that listen, and forgets all other ports.
    pub fn update(&mut self, published: &BTreeSet<(Protocol, u16)>, listening: &Sockets) {
        let mut holders = BTreeMap::new();
        for &(protocol, port) in published {
            let key = key(protocol, port);
            let first = if is_in_use(listening, protocol, port) { Holder::Program } else { Holder::Service };
            let holder = self.0.get(&key).copied().unwrap_or(first);
            holders.insert(key, holder);
        }
        self.0 = holders;
    }

    /// Returns whether a service had this port before any program.
    pub fn is_of_service(&self, protocol: Protocol, port: u16) -> bool {
        self.0.get(&key(protocol, port)) == Some(&Holder::Service)
    }

    /// Returns whether a program had any of the published ports first.
    pub fn has_programs(&self) -> bool {
        self.0.values().any(|holder| *holder == Holder::Program)
    }

    /// Returns those of the listening sockets that keep the clients of a published port.
    pub fn spared(&self, mut listening: Sockets) -> Sockets {
        listening.retain(|(protocol, socket)| {
            is_reachable(*socket) && self.0.get(&key(*protocol, socket.port())) == Some(&Holder::Program)
        });
        listening
    }
}

/// Returns whether a program listens on a port for clients on other machines.
pub fn is_in_use(listening: &Sockets, protocol: Protocol, port: u16) -> bool {
    listening.iter().any(|(own, socket)| *own == protocol && socket.port() == port && is_reachable(*socket))
}

/// Returns whether clients on other machines can reach a socket. They cannot reach weft's resolver, whose address is
/// link-local.
fn is_reachable(socket: SocketAddr) -> bool {
    match socket.ip().to_canonical() {
        IpAddr::V4(addr) => !addr.is_loopback() && !addr.is_link_local(),
        IpAddr::V6(addr) => !addr.is_loopback() && !addr.is_unicast_link_local(),
    }
}

fn key(protocol: Protocol, port: u16) -> String {
    format!("{port}/{protocol}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_holder_keeps_a_port_for_as_long_as_it_is_published() {
        let published = [(Protocol::Tcp, 80), (Protocol::Tcp, 81), (Protocol::Tcp, 82)].into();
        let all = sockets(&["0.0.0.0:80", "0.0.0.0:81", "0.0.0.0:82"]);
        let mut precedence = Precedence::default();
        precedence.update(&published, &sockets(&["0.0.0.0:80", "127.0.0.1:81"]));
        precedence.update(&published, &Sockets::new());
        precedence.update(&published, &all);
        assert_eq!(precedence.spared(all.clone()), sockets(&["0.0.0.0:80"]));

        precedence.update(&BTreeSet::new(), &all);
        precedence.update(&published, &all);
        assert_eq!(precedence.spared(all.clone()), all);
    }

    fn sockets(all: &[&str]) -> Sockets {
        all.iter().map(|socket| (Protocol::Tcp, socket.parse().unwrap())).collect()
    }
}
