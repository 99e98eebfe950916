//! Finds out why a port is unreachable, from the packets that the hosts of both ends have seen.
//!
//! ```text
//!   client ─▶ its host ─▶ the other host ─▶ server's socket ─▶ and all the way back
//! ```
//!
//! The cause is at the first place that the packets do not pass.

use std::net::SocketAddr;

use weft_api::inspection::Inspection;
use weft_linux::container::listeners::no_listener;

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
}
