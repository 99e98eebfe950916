//! Says why a container's sockets do not receive some traffic, for `weft trace` and `weft check`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// Docker's embedded resolver, which listens in the container but is not its own.
pub const DOCKER_RESOLVER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));
/// The most listening ports that a message names.
const MAX_LISTED_PORTS: usize = 8;

/// Explains why none of a container's sockets receives traffic for `to`. Returns `None` if one does.
pub fn no_listener(name: &str, all: &[SocketAddr], protocol: &str, to: SocketAddr) -> Option<String> {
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
        let at = first_few(&at_port);
        return Some(format!("{name} listens on {protocol} port {port} only at {at}: have it listen at {any}"));
    }
    let mut ports: Vec<u16> = others.iter().map(|socket| socket.port()).collect();
    ports.sort_unstable();
    ports.dedup();
    let instead = match ports.as_slice() {
        [] => String::new(),
        ports => format!("; it listens on {}", first_few(ports)),
    };
    Some(format!("nothing listens on {protocol} port {port} in {name}{instead}"))
}

fn first_few(all: &[impl ToString]) -> String {
    Vec::from_iter(all.iter().take(MAX_LISTED_PORTS).map(ToString::to_string)).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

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
