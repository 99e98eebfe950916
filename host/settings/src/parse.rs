//! Parsers for cleaned values: numbers, times, addresses and names. Each error describes the valid values.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use weft_api::Cidr;
use weft_api::types::LogLevel;
use weft_api::values::listed;
use weft_wire::control::Suite;
use weft_wire::{ParsePeerNameError, PeerName};

/// The smallest MTU that carries IPv6 (RFC 8200, section 5).
pub const MIN_IPV6_MTU: u16 = 1280;
/// The largest value of `--dns-ttl`: one day.
const MAX_DNS_TTL_SECONDS: u32 = 86_400;

/// Wraps a parser so that an empty text, `off` and `none` give `None`.
pub(crate) fn or_off<T, E>(parse: impl Fn(&str) -> Result<T, E>) -> impl Fn(&str) -> Result<Option<T>, E> {
    move |text| match text.to_lowercase().as_str() {
        "" | "off" | "none" => Ok(None),
        _ => parse(text).map(Some),
    }
}

/// Reads a log level, in any case.
///
/// # Errors
/// The text is not a log level.
pub fn log_level(text: &str) -> Result<LogLevel, String> {
    match text.to_lowercase().as_str() {
        "error" | "err" => Ok(LogLevel::Error),
        "warning" | "warn" => Ok(LogLevel::Warning),
        "info" => Ok(LogLevel::Info),
        "debug" | "trace" => Ok(LogLevel::Debug),
        _ => Err("the possible values are error, warning, info and debug".to_owned()),
    }
}

/// Returns the name of a log level, which [`log_level`] accepts.
pub const fn log_level_name(level: LogLevel) -> &'static str {
    match level {
        LogLevel::Error => "error",
        LogLevel::Warning => "warning",
        LogLevel::Info => "info",
        LogLevel::Debug => "debug",
    }
}

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// Plain text, for people.
    Text,
    /// One JSON object per line.
    Json,
}

impl FromStr for LogFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.to_lowercase().as_str() {
            "text" => Ok(Self::Text),
            "json" => Ok(Self::Json),
            _ => Err("the possible values are text and json".to_owned()),
        }
    }
}

/// The method by which the address range is first divided among peers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IpallocInit {
    /// A majority of this many peers agrees on the division. `None` counts the given peers plus this one.
    Consensus(Option<usize>),
    /// The range is divided evenly among these peers.
    Seed(Vec<PeerName>),
    /// This peer takes no part, and waits for other peers to divide the range.
    Observer,
}

impl FromStr for IpallocInit {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (method, value) = match text.split_once('=') {
            Some((method, value)) => (method.trim_end(), Some(value.trim_start())),
            None => (text, None),
        };
        match (method.to_lowercase().as_str(), value) {
            ("consensus", None) => Ok(Self::Consensus(None)),
            ("observer", None) => Ok(Self::Observer),
            ("consensus", Some(count)) => match count.parse() {
                Ok(count) if count > 0 => Ok(Self::Consensus(Some(count))),
                Ok(_) | Err(_) => Err(format!("{count:?} is not a number of peers: give 1 or more")),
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
///
/// # Errors
/// The text is not a valid peer name.
pub fn peer_name(text: &str) -> Result<PeerName, ParsePeerNameError> {
    let with_colons = text.replace('-', ":");
    text.parse().or_else(|error| with_colons.parse().map_err(|_: ParsePeerNameError| error))
}

/// Reads this host's peer name, which users often confuse with the host name.
pub(crate) fn own_name(text: &str) -> Result<PeerName, String> {
    peer_name(text).map_err(|error| format!("{error}; for a name that people read use --nickname"))
}

/// The name of a network interface, as the kernel allows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ifname(String);

impl Ifname {
    /// Returns the interface name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Ifname {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let has_invalid_character =
            text.contains(|c: char| c == '/' || c == ':' || c.is_whitespace() || c.is_control());
        let has_valid_length = (1..=15).contains(&text.len());
        if !has_valid_length || text == "." || text == ".." || has_invalid_character {
            return Err(format!("{text:?} is not an interface name: 1 to 15 bytes without '/', ':' and blanks"));
        }
        Ok(Self(text.to_owned()))
    }
}

/// Reads the name of a cipher.
pub(crate) fn cipher(text: &str) -> Result<Suite, String> {
    Suite::ALL.into_iter().find(|suite| suite.label().eq_ignore_ascii_case(text)).ok_or_else(|| {
        let names = Suite::ALL.map(Suite::label).join(", ");
        format!("{text} is not a known cipher: choose from {names}")
    })
}

/// Checks that a text is a subnet, or can be the name of a network interface.
pub(crate) fn link_or_subnet(text: &str) -> Result<String, String> {
    let is_link = (1..16).contains(&text.len()) && !text.contains(['/', ':', ' ']) && text.parse::<IpAddr>().is_err();
    if is_link || text.parse::<Cidr>().is_ok() {
        return Ok(text.to_owned());
    }
    Err(format!("{text} is neither an interface, such as wg0, nor a subnet, such as 100.64.0.0/10"))
}

/// Reads the path of a socket, which may be written as in `DOCKER_HOST`.
///
/// # Errors
/// The text is the URL of something else.
pub fn socket_path(path: PathBuf) -> Result<PathBuf, String> {
    let path = weft_api::values::socket(path);
    match path.to_str().filter(|text| text.contains("://")) {
        Some(url) => Err(format!("{url} is not a local socket")),
        None => Ok(path),
    }
}

pub(crate) fn docker_socket(text: &str) -> Result<PathBuf, String> {
    socket_path(text.into()).map_err(|error| format!("{error}: a router manages only the containers of its own host"))
}

/// An address at which others reach this peer, with a port if it differs from the listening port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Advertised {
    /// An IP address or a host name.
    pub host: String,
    /// The port, if it differs from the listening port.
    pub port: Option<u16>,
}

impl FromStr for Advertised {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parsed = match endpoint(text) {
            Some((ip, _)) if ip.is_unspecified() || ip.is_multicast() => None,
            Some((ip, port)) => Some(Self { host: ip.to_string(), port }),
            None => named_endpoint(text),
        };
        parsed.filter(|parsed| parsed.port != Some(0)).ok_or_else(|| {
            format!("{text:?} is not NAME, IP, NAME:PORT, IP:PORT or [IPv6]:PORT of a host that others can reach")
        })
    }
}

/// Reads a host name with an optional port. A name that ends in a number is a mistyped address.
fn named_endpoint(text: &str) -> Option<Advertised> {
    let (name, port) = match text.split_once(':') {
        Some((name, port)) => (name, Some(port.parse().ok()?)),
        None => (text, None),
    };
    let name = name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase();
    let has_valid_labels = name.split('.').all(|label| {
        !label.is_empty() && !label.starts_with('-') && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
    });
    let ends_in_number = name.rsplit('.').next()?.chars().all(|c| c.is_ascii_digit());
    if !has_valid_labels || ends_in_number || name.len() > 253 {
        return None;
    }
    Some(Advertised { host: name, port })
}

/// Reads an IP address, in brackets or not.
///
/// # Errors
/// The text is not a valid address, or has a port.
pub fn address(text: &str) -> Result<IpAddr, String> {
    match endpoint(text) {
        Some((ip, None)) => Ok(ip),
        Some((ip, Some(_))) => Err(format!("{text} has a port: give {ip} alone")),
        None => Err(format!("{text} is not an IP address")),
    }
}

/// Reads an address of the resolver, whose port is 53 unless another is given.
pub(crate) fn dns_address(text: &str) -> Result<SocketAddr, String> {
    let (ip, port) = endpoint(text).ok_or_else(|| format!("{text:?} is not IP or IP:PORT"))?;
    Ok(SocketAddr::new(ip, port.unwrap_or(53)))
}

/// Reads an address of the status page, whose port is 6782 unless another is given.
pub(crate) fn status_address(text: &str) -> Result<SocketAddr, String> {
    let (ip, port) = listener(text).ok_or_else(|| format!("{text:?} is not IP or IP:PORT"))?;
    Ok(SocketAddr::new(ip, port.unwrap_or(6782)))
}

/// Parses a listen address. `*` or an empty host means all local addresses, and `localhost` means loopback.
fn listener(text: &str) -> Option<(IpAddr, Option<u16>)> {
    let (host, port) = text.split_once(':').unwrap_or((text, ""));
    let host = match host.to_lowercase().as_str() {
        "" | "*" if !port.starts_with(':') => Ipv4Addr::UNSPECIFIED,
        "localhost" => Ipv4Addr::LOCALHOST,
        _ => return endpoint(text),
    };
    let port = if port.is_empty() { None } else { Some(port.parse().ok()?) };
    Some((host.into(), port))
}

/// Reads an IP address with or without a port: `10.0.0.1:80`, `[fd00::1]:80`, `[fd00::1]`, `fd00::1`.
fn endpoint(text: &str) -> Option<(IpAddr, Option<u16>)> {
    if let Ok(with_port) = text.parse::<SocketAddr>() {
        return Some((with_port.ip(), Some(with_port.port())));
    }
    let inner = text.strip_circumfix('[', ']');
    let ip = inner.unwrap_or(text).parse().ok()?;
    Some((ip, None))
}

pub(crate) fn port(text: &str) -> Result<u16, String> {
    number(text, "port", &[], 1..=65_535)
}

pub(crate) fn mtu(text: &str) -> Result<u16, String> {
    number(text, "number of bytes", &["b", "byte", "bytes"], 576..=65_000)
}

pub(crate) fn connection_count(text: &str) -> Result<usize, String> {
    number(text, "number of connections", &[], 0..=u64::MAX)
}

pub(crate) fn thread_count(text: &str) -> Result<usize, String> {
    number(text, "number of threads", &[], 1..=16)
}

/// Parses an integer with an optional unit; `what` describes it for errors, as in `abc is not a number of bytes`.
fn number<N: TryFrom<u64>>(text: &str, what: &str, units: &[&str], range: RangeInclusive<u64>) -> Result<N, String> {
    let (digits, unit) = split_while(text, |c| c.is_ascii_digit());
    let unit = unit.trim_start().to_lowercase();
    let number = match digits.parse::<u64>() {
        Ok(number) if unit.is_empty() || units.contains(&unit.as_str()) => number,
        Ok(_) | Err(_) => return Err(format!("{text} is not a {what}")),
    };
    match N::try_from(number) {
        Ok(value) if range.contains(&number) => Ok(value),
        Ok(_) | Err(_) => {
            Err(format!("{text} is out of range: give a {what} from {} to {}", range.start(), range.end()))
        }
    }
}

/// Reads a time: `30`, `30s`, `2 min`, `1m30s`, `1.5s`, `500ms`.
///
/// # Errors
/// The text is not a valid time, or the time is zero.
pub fn duration(text: &str) -> Result<Duration, String> {
    time(text).filter(|time| !time.is_zero()).ok_or_else(|| format!("{text} is not a duration, such as 30s or 2m"))
}

/// Reads the time to live of DNS answers: whole seconds, from zero to a day.
pub(crate) fn time_to_live(text: &str) -> Result<u32, String> {
    let ttl = time(text)
        .filter(|time| time.subsec_nanos() == 0)
        .ok_or_else(|| format!("{text} is not a number of seconds"))?;
    u32::try_from(ttl.as_secs())
        .ok()
        .filter(|seconds| *seconds <= MAX_DNS_TTL_SECONDS)
        .ok_or_else(|| format!("{text} is out of range: give at most {MAX_DNS_TTL_SECONDS} seconds"))
}

/// Parses a sequence of numbers with units; a lone number means seconds.
fn time(text: &str) -> Option<Duration> {
    let mut sum = Duration::ZERO;
    let mut rest = text;
    loop {
        let (number, after_number) = split_while(rest, |c| c.is_ascii_digit() || c == '.');
        let (unit, after_unit) = split_while(after_number.trim_start(), char::is_alphabetic);
        let seconds_per_unit = match unit.to_lowercase().as_str() {
            "" if number == text => 1.0,
            "ms" | "msec" | "millisecond" | "milliseconds" => 0.001,
            "s" | "sec" | "second" | "seconds" => 1.0,
            "m" | "min" | "minute" | "minutes" => 60.0,
            "h" | "hour" | "hours" => 3600.0,
            _ => return None,
        };
        let part = number.parse::<f64>().ok()? * seconds_per_unit;
        sum = sum.checked_add(Duration::try_from_secs_f64(part).ok()?)?;
        rest = after_unit.trim_start();
        if rest.is_empty() {
            return Some(sum);
        }
    }
}

/// Splits `text` before the first character that does not satisfy `predicate`.
fn split_while(text: &str, predicate: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !predicate(c)).unwrap_or(text.len()))
}
