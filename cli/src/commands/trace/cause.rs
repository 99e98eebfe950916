//! Finds out why a port is unreachable, from the packets that the hosts of both ends have seen.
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
/// The most listening ports that a message names.
const MAX_LISTED_PORTS: usize = 8;

/// One end of a connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct End<'a> {
    pub(super) name: &'a str,
    pub(super) host: &'a str,
    pub(super) seen: &'a Inspection,
}

/// The cause of a failed TCP connection.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Cause<'a> {
    /// The connection fails on this host or in one of its containers, for this reason.
    At(&'a str, String),
    /// The server has no socket at that address and port.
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
    let port = to.port();
    let near = client.seen;
    let far = server.seen;
    let request = format!("packets to TCP port {port}");
    let reply = format!("replies from TCP port {port}");
    let missing_listener = far.listeners.as_ref().and_then(|all| no_listener(server.name, all, "TCP", to));

    if !near.request.entered {
        in_container(client, &format!("{request} do not leave {}", client.name))
    } else if !near.request.left {
        dropped_on_host(client, &request)
    } else if !far.request.entered {
        lost_between(client, server, &request, udp_port)
    } else if !far.request.left {
        dropped_on_host(server, &request)
    } else if let Some(why) = missing_listener {
        Cause::NoListener(why)
    } else if !far.reply.entered {
        in_container(server, &format!("{} receives {request}, but does not accept the connection", server.name))
    } else if is_refused {
        let why = format!(
            "{} refuses connections to TCP port {port}: check its firewall, and that its socket is not for IPv6 only",
            server.name
        );
        Cause::At(server.host, why)
    } else if !far.reply.left {
        dropped_on_host(server, &reply)
    } else if !near.reply.entered {
        lost_between(server, client, &reply, udp_port)
    } else if !near.reply.left {
        dropped_on_host(client, &reply)
    } else {
        in_container(client, &format!("{} receives {reply}, but does not take them", client.name))
    }
}

/// Returns the cause for packets that enter a host's bridge but do not leave it: a policy, or else the host's firewall.
fn dropped_on_host<'a>(end: End<'a>, packets: &str) -> Cause<'a> {
    let host = end.host;
    let why = if end.seen.denied {
        format!("a policy on {host} drops {packets}: `weft policy denied` there names it")
    } else {
        format!(
            "the firewall of the host {host} drops {packets} on weft's bridge: see `nft list ruleset` and `iptables -S FORWARD` there"
        )
    };
    Cause::At(host, why)
}

/// Returns the cause for packets that leave one host but do not arrive on the other.
fn lost_between<'a>(from: End<'a>, to: End<'a>, packets: &str, udp_port: u16) -> Cause<'a> {
    let why = format!(
        "{packets} leave {}, but do not arrive on {}: check that UDP port {udp_port} is open between them",
        from.host, to.host
    );
    Cause::At(to.host, why)
}

/// Returns the cause for a problem inside a container.
fn in_container<'a>(end: End<'a>, problem: &str) -> Cause<'a> {
    Cause::At(end.host, format!("{problem}: check the firewall and the routes in the container"))
}

/// Explains why none of a container's sockets receives traffic for `to`. Returns `None` if one does.
pub(super) fn no_listener(name: &str, all: &[SocketAddr], protocol: &str, to: SocketAddr) -> Option<String> {
    let own = all.iter().filter(|socket| socket.ip() != DOCKER_RESOLVER);
    let (at_port, others): (Vec<&SocketAddr>, Vec<_>) = own.partition(|socket| socket.port() == to.port());
    // `[::]` accepts IPv4 too, unless its program has set `IPV6_V6ONLY`.
    let has_listener = at_port
        .iter()
        .any(|socket| socket.ip() == to.ip() || socket.ip().is_unspecified() && (socket.is_ipv6() || to.is_ipv4()));
    if has_listener {
        return None;
    }

    let port = to.port();
    if !at_port.is_empty() {
        let any = if to.is_ipv4() { "0.0.0.0" } else { "[::]" };
        let at = joined(at_port.iter().take(MAX_LISTED_PORTS), ", ");
        return Some(format!("{name} listens on {protocol} port {port} only at {at}: have it listen at {any}"));
    }
    let mut ports: Vec<u16> = others.iter().map(|socket| socket.port()).collect();
    ports.sort_unstable();
    ports.dedup();
    let instead = match ports.as_slice() {
        [] => String::new(),
        ports => format!("; it listens on {}", joined(ports.iter().take(MAX_LISTED_PORTS), ", ")),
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
            let mut near = Inspection::default();
            let mut far = Inspection { listeners: Some(vec![to]), ..Inspection::default() };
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
            for seen in places.into_iter().take(passed) {
                *seen = true;
            }
            let client = End { name: "web", host: "h1", seen: &near };
            let server = End { name: "db", host: "h2", seen: &far };
            let cause = of_connection(client, server, (to, false), 6783);
            assert!(matches!(&cause, Cause::At(at, why) if *at == host && why.contains(words)), "{cause:?}");
        }
    }

    #[test]
    fn a_listener_matches_at_the_exact_or_the_wildcard_address() {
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
