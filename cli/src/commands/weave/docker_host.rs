//! What `DOCKER_HOST` means to `weave`.
//!
//! Weave Net acts on the machine that the variable names. weft acts only on this one, so it refuses any other.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use weft_linux::system::executor::block_on;
use weft_linux::system::host_lookup::look_up;

/// dockerd's port unless the variable names one.
const DOCKER_PORT: u16 = 2375;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Where a value of `DOCKER_HOST` leads.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DockerHost {
    /// To this machine, without TCP.
    Local,
    /// To a TCP port of this machine.
    LocalPort(Vec<SocketAddr>),
    /// To another machine, or to one that is not found.
    Remote,
}

impl DockerHost {
    /// Resolves a value, as the `docker` command reads it.
    pub(crate) fn resolve(value: &str) -> Self {
        let (scheme, rest) = value.trim().split_once("://").unwrap_or(("tcp", value));
        if matches!(scheme, "unix" | "fd") {
            return Self::Local;
        }
        let (host, port) = host_and_port(rest);
        let found = block_on(look_up(host, port)).ok().and_then(Result::ok).unwrap_or_default();
        if found.is_empty() || !found.iter().copied().all(is_own) {
            Self::Remote
        } else if scheme == "tcp" {
            Self::LocalPort(found)
        } else {
            Self::Local
        }
    }
}

/// The first of these addresses that is a loopback address at which something listens.
pub(crate) fn listening_on_loopback(addresses: &[SocketAddr]) -> Option<IpAddr> {
    let mut loopback = addresses.iter().filter(|at| at.ip().is_loopback());
    loopback.find(|at| TcpStream::connect_timeout(at, CONNECT_TIMEOUT).is_ok()).map(SocketAddr::ip)
}

/// Splits `[USER@]HOST[:PORT][/PATH]`.
fn host_and_port(text: &str) -> (&str, u16) {
    let text = text.split_once('/').map_or(text, |(before, _)| before);
    let text = text.rsplit_once('@').map_or(text, |(_, after)| after);
    let split = text.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let (host, port) = split.unwrap_or((text, DOCKER_PORT));
    match host.trim_matches(['[', ']']) {
        "" | "0.0.0.0" => ("127.0.0.1", port),
        host => (host, port),
    }
}

/// Whether the kernel would send to an address from that same address. Connecting a UDP socket sends nothing; binding
/// one would prove nothing on a host with `ip_nonlocal_bind`.
fn is_own(to: SocketAddr) -> bool {
    let any = match to {
        SocketAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        SocketAddr::V6(_) => IpAddr::from([0; 16]),
    };
    let source = || {
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect(to)?;
        socket.local_addr()
    };
    to.ip().is_loopback() || source().is_ok_and(|source| source.ip() == to.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_and_port_are_read_as_docker_reads_them() {
        for (text, expected) in [
            ("h1:2376", ("h1", 2376)),
            ("h1", ("h1", 2375)),
            (":2376/path", ("127.0.0.1", 2376)),
            ("root@h1:22", ("h1", 22)),
            ("[fd00::1]:2376", ("fd00::1", 2376)),
            ("[::1]", ("::1", 2375)),
        ] {
            assert_eq!(host_and_port(text), expected, "{text}");
        }
    }
}
