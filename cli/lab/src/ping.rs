//! `weft lab ping`: measures round trips by name, for nodes that have no `ping` of their own.
//!
//! Names are resolved by the system's resolver, as for any program. Echoes are sent on a raw socket (in a lab we are
//! root), and a reply counts only if it returns the same bytes.

use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::process::{self, ExitCode};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};
use socket2::{Domain, Protocol, Socket, Type};

use super::say;

/// Ping by name from inside a lab: `weft lab exec c1 -- weft lab ping c2`
#[derive(Debug, clap::Args)]
pub(crate) struct PingArgs {
    /// Names or addresses
    #[arg(required = true)]
    names: Vec<String>,
    /// How many echo requests to send to each
    #[arg(long, short, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    count: u16,
    /// How long to wait for each answer, in milliseconds
    #[arg(long, short, value_name = "MS", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=60_000))]
    timeout: u64,
    /// The size of the payload, in bytes
    #[arg(long, short, value_name = "BYTES", default_value_t = 56, value_parser = clap::value_parser!(u16).range(0..=65_507))]
    size: u16,
    /// Use the IPv6 address of each name instead of its IPv4 address
    #[arg(long, short = '6')]
    ipv6: bool,
    /// Print one line of JSON for each name
    #[arg(long)]
    json: bool,
}

/// The result of pinging one name.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct PingResult {
    /// The name as given.
    pub(crate) name: String,
    /// The address that the name resolved to.
    pub(crate) address: Option<IpAddr>,
    /// The number of echo requests sent.
    pub(crate) sent: u16,
    /// The number of echo replies received.
    pub(crate) received: u16,
    /// The shortest round trip, in microseconds.
    pub(crate) best_us: Option<u64>,
    /// The error of the last failed echo.
    pub(crate) error: Option<String>,
}

/// Runs `weft lab ping`: success if every name answered at least once.
pub(crate) fn run(args: &PingArgs) -> Result<ExitCode> {
    let mut all_answered = true;
    for name in &args.names {
        let answer = ping(name, args);
        all_answered &= answer.received > 0;
        if args.json {
            say::line(&serde_json::to_string(&answer)?)?;
        } else {
            say::line(&describe(&answer))?;
        }
    }
    Ok(if all_answered { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn describe(answer: &PingResult) -> String {
    let mut text = answer.name.clone();
    if let Some(address) = answer.address {
        text += &format!(" ({address})");
    }
    text += &format!(": {}/{} answers", answer.received, answer.sent);
    if let Some(best) = answer.best_us {
        text += &format!(", best round trip {} ms", milliseconds(best));
    }
    if let Some(error) = &answer.error {
        text += &format!(", {error}");
    }
    text
}

/// Formats microseconds as milliseconds, with two decimals.
pub(crate) fn milliseconds(us: u64) -> String {
    format!("{}.{:02}", us / 1000, us % 1000 / 10)
}

fn ping(name: &str, args: &PingArgs) -> PingResult {
    let mut answer = PingResult { name: name.to_owned(), ..PingResult::default() };
    let address = match look_up(name, args.ipv6) {
        Ok(address) => address,
        Err(error) => {
            answer.error = Some(format!("{error:#}"));
            return answer;
        }
    };
    answer.address = Some(address);
    for sequence in 0..args.count {
        if sequence > 0 {
            thread::sleep(ECHO_INTERVAL);
        }
        answer.sent += 1;
        match echo(address, sequence, args) {
            Ok(time) => {
                let us = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
                answer.received += 1;
                answer.best_us = Some(answer.best_us.map_or(us, |best| best.min(us)));
            }
            Err(error) => answer.error = Some(format!("{error:#}")),
        }
    }
    answer
}

/// Pause between two echoes to one name: short, because labs with many containers ping all pairs.
const ECHO_INTERVAL: Duration = Duration::from_millis(20);

/// Resolves a name to its first IPv4 address, or to its first IPv6 address if `ipv6` is set or it has no other.
fn look_up(name: &str, ipv6: bool) -> Result<IpAddr> {
    let mut found: Vec<_> = (name, 0)
        .to_socket_addrs()
        .context("the name cannot be resolved")?
        .map(|address| address.ip())
        .filter(|ip| ip.is_ipv6() || !ipv6)
        .collect();
    found.sort_by_key(IpAddr::is_ipv6);
    found.first().copied().context("the name has no such address")
}

/// Sends one echo request, and returns the time until its reply.
fn echo(address: IpAddr, sequence: u16, args: &PingArgs) -> Result<Duration> {
    let timeout = Duration::from_millis(args.timeout);
    // Each node has its own network namespace, so the low 16 bits of our pid are unique there.
    let identifier = (process::id() & 0xffff) as u16;
    let payload = pattern(args.size);
    let protocol = match address {
        IpAddr::V4(_) => ICMP,
        IpAddr::V6(_) => ICMPV6,
    };
    let mut socket = Socket::new(protocol.domain, Type::RAW, Some(protocol.number)).context("cannot send")?;
    socket.connect(&SocketAddr::from((address, 0)).into()).context("cannot send")?;

    let start = Instant::now();
    socket.send(&request(&protocol, identifier, sequence, &payload)).context("cannot send")?;
    let mut buffer = vec![0; MAX_PACKET];
    loop {
        let left = timeout.saturating_sub(start.elapsed());
        if left.is_zero() {
            bail!("no answer within {} ms", args.timeout);
        }
        socket.set_read_timeout(Some(left)).context(RECEIVE_FAILED)?;
        let length = match socket.read(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
            length => length.context(RECEIVE_FAILED)?,
        };
        match buffer.get(..length).and_then(|packet| reply(&protocol, packet, identifier, sequence)) {
            Some(back) if back == payload => return Ok(start.elapsed()),
            Some(_) => bail!("the answer brought back other bytes"),
            None => {}
        }
    }
}

const RECEIVE_FAILED: &str = "the network says";

/// The echo parameters of an address family.
struct EchoProtocol {
    domain: Domain,
    number: Protocol,
    /// The ICMP type of an echo request.
    request: u8,
    /// The ICMP type of an echo reply.
    reply: u8,
    /// True if the socket delivers replies with their IP header.
    with_header: bool,
}

/// Echoes over IPv4 (RFC 792).
const ICMP: EchoProtocol =
    EchoProtocol { domain: Domain::IPV4, number: Protocol::ICMPV4, request: 8, reply: 0, with_header: true };
/// Echoes over IPv6 (RFC 4443). The kernel recomputes the checksum, since it covers the IP addresses.
const ICMPV6: EchoProtocol =
    EchoProtocol { domain: Domain::IPV6, number: Protocol::ICMPV6, request: 128, reply: 129, with_header: false };

/// The size of the largest IP packet, in bytes.
const MAX_PACKET: usize = 65_535;

fn pattern(size: u16) -> Vec<u8> {
    (0..=u8::MAX).cycle().take(size.into()).collect()
}

/// Builds an echo request: type, code 0, checksum, identifier, sequence number, data.
fn request(protocol: &EchoProtocol, identifier: u16, sequence: u16, payload: &[u8]) -> Vec<u8> {
    let mut packet = vec![protocol.request, 0, 0, 0];
    packet.extend(identifier.to_be_bytes());
    packet.extend(sequence.to_be_bytes());
    packet.extend(payload);
    let sum = checksum(&packet);
    packet.splice(2..4, sum.to_be_bytes());
    packet
}

/// Returns the payload of a received packet, if it is the reply to our echo request.
fn reply<'a>(protocol: &EchoProtocol, packet: &'a [u8], identifier: u16, sequence: u16) -> Option<&'a [u8]> {
    let header_length = if protocol.with_header { usize::from(packet.first()? & 0xf) * 4 } else { 0 };
    let (header, data) = packet.get(header_length..)?.split_first_chunk::<8>()?;
    let [kind, code, _, _, a, b, c, d] = *header;
    let is_ours = kind == protocol.reply
        && code == 0
        && u16::from_be_bytes([a, b]) == identifier
        && u16::from_be_bytes([c, d]) == sequence;
    is_ours.then_some(data)
}

/// Computes the Internet checksum (RFC 1071).
fn checksum(bytes: &[u8]) -> u16 {
    let mut sum: u32 = 0;
    for pair in bytes.chunks(2) {
        let high = pair.first().copied().unwrap_or(0);
        let low = pair.get(1).copied().unwrap_or(0);
        sum += u32::from(u16::from_be_bytes([high, low]));
    }
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !(sum as u16)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(size: u16) -> PingArgs {
        PingArgs { names: Vec::new(), count: 1, timeout: 500, size, ipv6: false, json: false }
    }

    #[test]
    fn an_echo_request_has_a_valid_checksum() {
        for payload in [b"".as_slice(), b"abc", b"abcd"] {
            assert_eq!(checksum(&request(&ICMP, 7, 9, payload)), 0);
        }
        assert_eq!(checksum(&vec![0xff; 65_535]), 0xff);
    }

    #[test]
    fn only_the_reply_to_our_own_request_is_accepted() {
        let ip = [vec![0x45], vec![0; 19]].concat();
        let echo = |kind: u8, identifier: u8| [ip.clone(), vec![kind, 0, 0, 0, 0, identifier, 0, 3, b'x']].concat();
        assert_eq!(reply(&ICMP, &echo(0, 7), 7, 3), Some(b"x".as_slice()));
        assert_eq!(reply(&ICMP, &echo(8, 7), 7, 3), None, "our own request");
        assert_eq!(reply(&ICMP, &echo(0, 8), 7, 3), None, "an answer to another");
        let echo6 = [129, 0, 0, 0, 0, 7, 0, 3, b'x'];
        assert_eq!(reply(&ICMPV6, &echo6, 7, 3), Some(b"x".as_slice()));
        for length in 0..28 {
            assert_eq!(reply(&ICMP, &echo(0, 7)[..length], 7, 3), None);
        }
        assert_eq!(reply(&ICMP, &[0x4f; 30], 7, 3), None, "a header longer than the packet");
    }

    #[test]
    fn an_unresolvable_name_is_reported_and_not_pinged() {
        let answer = ping("nobody.invalid", &args(0));
        assert_eq!((answer.received, answer.sent), (0, 0));
        assert!(answer.error.unwrap().contains("cannot be resolved"));
    }

    #[test]
    fn round_trips_are_formatted_in_milliseconds() {
        assert_eq!(milliseconds(1234), "1.23");
        assert_eq!(milliseconds(45), "0.04");
        assert_eq!(milliseconds(12_000_999), "12000.99");
    }

    #[test]
    fn a_ping_result_is_described_in_one_line() {
        let answer = PingResult {
            name: "c2".to_owned(),
            address: Some([10, 32, 0, 1].into()),
            sent: 2,
            received: 1,
            best_us: Some(840),
            error: Some("no answer within 1000 ms".to_owned()),
        };
        let text = "c2 (10.32.0.1): 1/2 answers, best round trip 0.84 ms, no answer within 1000 ms";
        assert_eq!(describe(&answer), text);
    }
}
