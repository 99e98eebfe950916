//! Finds out which machine's Docker a `weave` command is meant for.
//!
//! Weave Net runs `docker $DOCKER_CLIENT_ARGS`, so it acts on the machine that those options or Docker's variables
//! name. weft acts only on this one, so it refuses any other.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use weft_linux::system::executor::block_on;
use weft_linux::system::host_lookup::look_up;

/// dockerd's port unless the variable names one.
const DOCKER_PORT: u16 = 2375;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The options of the `docker` command that choose its daemon.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ClientOptions {
    /// A prefix for messages that says where the daemon's address was given, and that address.
    pub(crate) host: Option<(&'static str, String)>,
    /// The Docker context, unless it is the default one or an address overrides it.
    pub(crate) context: Option<String>,
    pub(crate) has_tls: bool,
}

impl ClientOptions {
    /// Reads `DOCKER_CLIENT_ARGS` and Docker's own variables, over which those options win.
    pub(crate) fn of(variable: impl Fn(&str) -> Option<String>) -> Self {
        let arguments = variable("DOCKER_CLIENT_ARGS").unwrap_or_default();
        let words: Vec<&str> = arguments.split_whitespace().collect();
        let mut context = option_value(&words, "-c", "--context");
        let mut host = option_value(&words, "-H", "--host").map(|host| ("in DOCKER_CLIENT_ARGS, ", host));
        if host.is_none() && context.is_none() {
            host = variable("DOCKER_HOST").map(|host| ("DOCKER_HOST=", host));
            if host.is_none() {
                context = variable("DOCKER_CONTEXT");
            }
        }
        let has_tls = words.iter().any(|word| word.starts_with("--tls"))
            || variable("DOCKER_TLS_VERIFY").is_some()
            || variable("DOCKER_TLS").is_some();
        Self { host, context: context.filter(|name| name != "default"), has_tls }
    }
}

/// Returns the value of an option in any of the forms `-H X`, `-HX`, `-H=X`, `--host X` and `--host=X`.
fn option_value(words: &[&str], short: &str, long: &str) -> Option<String> {
    let mut words = words.iter().copied();
    while let Some(word) = words.next() {
        let value = match word.strip_prefix(long).or_else(|| word.strip_prefix(short)) {
            Some("") => words.next()?,
            Some(rest) => rest.trim_start_matches('='),
            None => continue,
        };
        return Some(value.to_owned());
    }
    None
}

/// The location of the Docker daemon that a value of `DOCKER_HOST` names.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DockerHost {
    /// This machine, without TCP.
    Local,
    /// A TCP port of this machine, at these addresses.
    LocalPort(Vec<SocketAddr>),
    /// Another machine, or a name that does not resolve.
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

/// Returns the first of these addresses that is a loopback address and accepts connections.
pub(crate) fn listening_on_loopback(addresses: &[SocketAddr]) -> Option<IpAddr> {
    addresses
        .iter()
        .find(|address| address.ip().is_loopback() && TcpStream::connect_timeout(address, CONNECT_TIMEOUT).is_ok())
        .map(SocketAddr::ip)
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

/// Returns whether an address is this machine's: the kernel would send to it from that same address. Binding a socket
/// would prove nothing on a host with `ip_nonlocal_bind`.
fn is_own(to: SocketAddr) -> bool {
    to.ip().is_loopback() || source_for(to).is_ok_and(|source| source.ip() == to.ip())
}

/// Returns the address from which the kernel would send to `to`. Connecting a UDP socket sends nothing.
fn source_for(to: SocketAddr) -> std::io::Result<SocketAddr> {
    let any = match to {
        SocketAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        SocketAddr::V6(_) => IpAddr::from([0; 16]),
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(to)?;
    socket.local_addr()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(arguments: &str, docker_host: Option<&str>) -> ClientOptions {
        ClientOptions::of(|name| match name {
            "DOCKER_CLIENT_ARGS" => Some(arguments.to_owned()),
            "DOCKER_HOST" => docker_host.map(str::to_owned),
            _ => None,
        })
    }

    #[test]
    fn a_host_or_context_among_the_client_arguments_wins_over_docker_host() {
        for arguments in ["-H h2", "-Hh2", "--config /c -H=h2", "--host h2 --debug", "--host=h2"] {
            assert_eq!(options(arguments, Some("h1")).host.unwrap().1, "h2", "{arguments}");
        }
        assert_eq!(options("--debug", Some("h1")).host.unwrap().1, "h1");
        assert_eq!(options("--context far", Some("h1")).context.unwrap(), "far");
        assert_eq!(options("-c default", None).context, None);
        assert!(options("--tlsverify", None).has_tls);
    }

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
