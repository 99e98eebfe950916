//! Parsers for flag values: addresses, interface names, and the initial division of the address range.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use clap::builder::{PathBufValueParser, TypedValueParser};
use weft_api::values::listed;
use weft_wire::{ParsePeerNameError, PeerName};

use crate::values::endpoint;

/// The smallest MTU that carries IPv6 (RFC 8200, section 5).
pub const MIN_IPV6_MTU: u16 = 1280;
/// A value, or none for an empty text, `off` and `none`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OrOff<T>(pub Option<T>);

impl<T: FromStr> FromStr for OrOff<T> {
    type Err = T::Err;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if ["", "off", "none"].contains(&text.to_lowercase().as_str()) {
            return Ok(Self(None));
        }
        text.parse().map(|value| Self(Some(value)))
    }
}

/// How the address range is first divided among peers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IpallocInit {
    /// By a majority of this many peers; none = the given peers plus this one.
    Consensus(Option<usize>),
    /// Evenly among these.
    Seed(Vec<PeerName>),
    /// By others.
    Observer,
}

impl FromStr for IpallocInit {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (how, value) = match text.split_once('=') {
            Some((how, value)) => (how.trim_end(), Some(value.trim_start())),
            None => (text, None),
        };
        match (how.to_lowercase().as_str(), value) {
            ("consensus", None) => Ok(Self::Consensus(None)),
            ("observer", None) => Ok(Self::Observer),
            ("consensus", Some(count)) => match count.parse() {
                Ok(count) if count > 0 => Ok(Self::Consensus(Some(count))),
                Ok(_) | Err(_) => Err(format!("{count:?} is not a number of peers from 1 on")),
            },
            ("seed", Some(names)) if !names.is_empty() => {
                let names: Result<_, _> = listed(names).map(peer_name).collect();
                names.map(Self::Seed).map_err(|error| error.to_string())
            }
            _ => Err(format!("{text:?} is not one of consensus, consensus=PEERS, seed=PEERNAME,... and observer")),
        }
    }
}

/// Reads a peer name, with colons or, as MACs are written on some systems, with dashes.
pub(crate) fn peer_name(text: &str) -> Result<PeerName, ParsePeerNameError> {
    let with_colons = text.replace('-', ":");
    text.parse().or_else(|why| with_colons.parse().map_err(|_: ParsePeerNameError| why))
}

/// Where the router with this control socket keeps its copy of the running containers' state.
pub fn runtime_copy_beside(socket: &Path) -> PathBuf {
    socket.with_extension("containers")
}

/// Reads the path of a socket, which may be written as in DOCKER_HOST.
pub fn socket() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(socket_path)
}

pub(crate) fn socket_path(path: PathBuf) -> Result<PathBuf, String> {
    let path = weft_api::values::socket(path);
    match path.to_str().filter(|text| text.contains("://")) {
        Some(url) => Err(format!("{url} is not a local socket")),
        None => Ok(path),
    }
}

/// An address at which others reach this peer, with a port if it differs from the listening port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Advertised {
    /// The address.
    pub ip: IpAddr,
    /// The port.
    pub port: Option<u16>,
}

impl FromStr for Advertised {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        endpoint(text)
            .filter(|(ip, port)| !ip.is_unspecified() && !ip.is_multicast() && *port != Some(0))
            .map(|(ip, port)| Self { ip, port })
            .ok_or_else(|| format!("{text:?} is not IP or IP:PORT, [IPv6]:PORT, of a host that others can reach"))
    }
}

/// Where the resolver listens; port 53 unless another is given.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DnsAddress(pub SocketAddr);

impl FromStr for DnsAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        endpoint(text)
            .map(|(ip, port)| (ip, port.unwrap_or(53)))
            .map(|found| Self(found.into()))
            .ok_or_else(|| format!("{text:?} is not IP or IP:PORT"))
    }
}

/// The name of a network interface, as the kernel allows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ifname(String);

impl Ifname {
    /// As text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Ifname {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bad = |c: char| c == '/' || c == ':' || c.is_whitespace() || c.is_control();
        let length = (1..=15).contains(&text.len());
        if !length || text == "." || text == ".." || text.contains(bad) {
            return Err(format!("{text:?} is not an interface name: 1 to 15 bytes without '/', ':' and blanks"));
        }
        Ok(Self(text.to_owned()))
    }
}

/// Where the status page is; port 6782 unless another is given.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StatusAddress(pub SocketAddr);

impl FromStr for StatusAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        listener(text)
            .map(|(ip, port)| (ip, port.unwrap_or(6782)))
            .map(|found| Self(found.into()))
            .ok_or_else(|| format!("{text:?} is not IP or IP:PORT"))
    }
}

/// Parses a listen address. `*` or an empty host means all local addresses, and `localhost` means loopback.
fn listener(text: &str) -> Option<(IpAddr, Option<u16>)> {
    let (host, port) = text.split_once(':').unwrap_or((text, ""));
    let host = match host.to_lowercase().as_str() {
        "" | "*" if !port.starts_with(':') => Ipv4Addr::UNSPECIFIED,
        "localhost" => Ipv4Addr::LOCALHOST,
        _ => return endpoint(text),
    };
    let port = (!port.is_empty()).then(|| port.parse().ok());
    match port {
        Some(None) => None,
        port => Some((host.into(), port.flatten())),
    }
}

/// The default state directory.
pub const DEFAULT_STATE_DIR: &str = "/var/lib/weft";
/// Where dockerd looks for the plugin `weft`.
pub const DEFAULT_PLUGIN_SOCKET: &str = "/run/docker/plugins/weft.sock";
