//! Why a port is not reached, judging by what the hosts of both ends have seen.
//!
//! ```text
//!   client ─▶ its host ─▶ the other host ─▶ server's socket ─▶ and all the way back
//! ```
//!
//! The cause is at the first place that the packets do not pass.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use weft_api::inspection::Inspection;

use crate::output::joined;

/// Docker's embedded resolver, which listens in the container but is not its own.
pub(super) const DOCKER_RESOLVER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));
/// How many other ports are named.
const MAX_PORTS: usize = 8;

/// One end of a connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct End<'a> {
    pub(super) name: &'a str,
    pub(super) host: &'a str,
    pub(super) seen: &'a Inspection,
}

/// Where a TCP connection fails.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Cause<'a> {
    /// On a host, or in one of its containers.
    At(&'a str, String),
    /// No socket of the server is at that address and port.
    NoListener(String),
}

/// Finds where a TCP connection to `to` fails, which `is_refused` or gets no answer. Hosts send each other traffic at
/// `udp_port`.
pub(super) fn of_connection<'a>(
    client: End<'a>,
    server: End<'a>,
    (to, is_refused): (SocketAddr, bool),
    udp_port: u16,
) -> Cause<'a> {
    let (port, near, far) = (to.port(), client.seen, server.seen);
    let dropped = |end: End<'a>, what: &str| {
        let why = if end.seen.denied {
            format!("a policy on {} drops {what}: `weft policy denied` there names it", end.host)
        } else {
            format!(
                "the firewall of the host {} drops {what} on weft's bridge: see `nft list ruleset` and `iptables -S FORWARD` there",
                end.host
            )
        };
        Cause::At(end.host, why)
    };
    let lost = |from: End<'a>, to: End<'a>, what: &str| {
        let (from, to) = (from.host, to.host);
        let why = format!(
            "{what} leave {from}, but do not arrive on {to}: check that UDP port {udp_port} is open between them"
        );
        Cause::At(to, why)
    };
    let inside = |end: End<'a>, what: String| {
        Cause::At(end.host, format!("{what}: check the firewall and the routes in the container"))
    };
    let (request, reply) = (format!("packets to TCP port {port}"), format!("replies from TCP port {port}"));
    let deaf = far.listeners.as_ref().and_then(|all| no_listener(server.name, all, "TCP", to));
    if !near.request.entered {
        inside(client, format!("{request} do not leave {}", client.name))
    } else if !near.request.left {
        dropped(client, &request)
    } else if !far.request.entered {
        lost(client, server, &request)
    } else if !far.request.left {
        dropped(server, &request)
    } else if let Some(why) = deaf {
        Cause::NoListener(why)
    } else if !far.reply.entered {
        inside(server, format!("{} receives {request}, but does not accept the connection", server.name))
    } else if is_refused {
        let why = format!(
            "{} refuses connections to TCP port {port}: check its firewall, and that its socket is not for IPv6 only",
            server.name
        );
        Cause::At(server.host, why)
    } else if !far.reply.left {
        dropped(server, &reply)
    } else if !near.reply.entered {
        lost(server, client, &reply)
    } else if !near.reply.left {
        dropped(client, &reply)
    } else {
        inside(client, format!("{} receives {reply}, but does not take them", client.name))
    }
}

/// Why none of a container's sockets gets what is sent to an address; none if one does.
pub(super) fn no_listener(name: &str, all: &[SocketAddr], protocol: &str, to: SocketAddr) -> Option<String> {
    let own = all.iter().filter(|socket| socket.ip() != DOCKER_RESOLVER);
    let (at_port, others): (Vec<&SocketAddr>, Vec<_>) = own.partition(|socket| socket.port() == to.port());
    // `[::]` takes IPv4 too, unless its program has said otherwise.
    let takes = |socket: &&SocketAddr| {
        socket.ip() == to.ip() || socket.ip().is_unspecified() && (socket.is_ipv6() || to.is_ipv4())
    };
    if at_port.iter().any(takes) {
        return None;
    }
    let port = to.port();
    if !at_port.is_empty() {
        let any = if to.is_ipv4() { "0.0.0.0" } else { "[::]" };
        let at = joined(at_port.iter().take(MAX_PORTS), ", ");
        return Some(format!("{name} listens on {protocol} port {port} only at {at}: have it listen at {any}"));
    }
    let mut ports: Vec<u16> = others.iter().map(|socket| socket.port()).collect();
    ports.sort_unstable();
    ports.dedup();
    let instead = match ports.as_slice() {
        [] => String::new(),
        ports => format!("; it listens on {}", joined(ports.iter().take(MAX_PORTS), ", ")),
    };
    Some(format!("nothing listens on {protocol} port {port} in {name}{instead}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_place_that_packets_do_not_pass_is_named() {
        let to: SocketAddr = "10.32.0.2:80".parse().unwrap();
        for (passed, host, words) in [
            (0, "h1", "do not leave web"),
            (1, "h1", "firewall of the host h1 drops packets"),
            (2, "h2", "leave h1, but do not arrive on h2: check that UDP port 6783"),
            (3, "h2", "firewall of the host h2 drops packets"),
            (4, "h2", "db receives packets"),
            (5, "h2", "firewall of the host h2 drops replies"),
            (6, "h1", "leave h2, but do not arrive on h1"),
            (7, "h1", "firewall of the host h1 drops replies"),
            (8, "h1", "web receives replies"),
        ] {
            let (mut near, mut far) = (Inspection::default(), Inspection::default());
            far.listeners = Some(vec![to]);
            let places = [
                &mut near.request.entered,
                &mut near.request.left,
                &mut far.request.entered,
                &mut far.request.left,
                &mut far.reply.entered,
                &mut far.reply.left,
                &mut near.reply.entered,
                &mut near.reply.left,
            ];
            places.into_iter().take(passed).for_each(|seen| *seen = true);
            let end = |name, host, seen| End { name, host, seen };
            let cause = of_connection(end("web", "h1", &near), end("db", "h2", &far), (to, false), 6783);
            assert!(matches!(&cause, Cause::At(at, why) if *at == host && why.contains(words)), "{cause:?}");
        }
    }

    #[test]
    fn a_socket_counts_at_the_address_or_at_any() {
        let why = |listeners: &[&str], to: &str| {
            let all: Vec<_> = listeners.iter().map(|at| at.parse().unwrap()).collect();
            no_listener("db", &all, "TCP", to.parse().unwrap()).unwrap_or_default()
        };
        for fine in ["0.0.0.0:80", "[::]:80", "10.0.0.2:80"] {
            assert_eq!(why(&[fine], "10.0.0.2:80"), "");
        }
        assert!(why(&["127.0.0.1:80"], "10.0.0.2:80").contains("only at 127.0.0.1:80"));
        assert!(why(&["0.0.0.0:80"], "[fd00::2]:80").ends_with("listen at [::]"));
        assert!(why(&["0.0.0.0:81", "127.0.0.11:4711"], "10.0.0.2:80").ends_with("in db; it listens on 81"));
    }
}
