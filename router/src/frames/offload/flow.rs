//! Where the headers of a frame are, and whether it is one that may be coalesced with others.

use weft_wire::Protocol;

use super::checksum::Sum;
use super::{Kind, Partial, Segments, VnetHeader};

/// The version of IP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Version {
    V4,
    V6,
}

/// Where the headers of a frame begin, counted from its start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Layout {
    pub(super) version: Version,
    pub(super) protocol: Protocol,
    /// Of the IP header.
    pub(super) network: usize,
    /// Of the TCP or UDP header.
    pub(super) transport: usize,
    /// Of the payload.
    pub(super) payload: usize,
}

/// Finds the IP header behind Ethernet and up to two tags.
pub(super) fn network(frame: &[u8]) -> Option<(usize, Version)> {
    let mut at = ETHERTYPE;
    loop {
        match pair(frame, at)? {
            VLAN | QINQ if at < ETHERTYPE + 2 * TAG => at += TAG,
            IPV4 => return Some((at + 2, Version::V4)),
            IPV6 => return Some((at + 2, Version::V6)),
            _ => return None,
        }
    }
}

/// Where the checksum of the TCP segment or UDP datagram in a frame is: the one place both ends agree on
/// without telling each other. `None` if the frame carries neither, or a fragment, or IPv6 with more headers.
pub fn checksum_place(frame: &[u8]) -> Option<Partial> {
    let (network, version) = network(frame)?;
    let packet = frame.get(network..)?;
    let (protocol, transport) = match version {
        Version::V4 => {
            let header = packet.first_chunk::<V4_LEN>()?;
            let is_whole = pair(header, 6)? & !DONT_FRAGMENT == 0;
            is_whole.then_some((header[9], usize::from(header[0] & 0xf) * 4))?
        }
        Version::V6 => (packet.first_chunk::<V6_LEN>()?[6], V6_LEN),
    };
    let offset = match protocol {
        TCP => TCP_CHECKSUM,
        UDP => UDP_CHECKSUM,
        _ => return None,
    };
    let start = network + transport;
    pair(frame, start + usize::from(offset))?;
    Some(Partial { start: u16::try_from(start).ok()?, offset })
}

/// A number that all frames of one TCP or UDP flow have in common; `None` for other frames. The ports of UDP do not
/// count, since the fragments of a long datagram lack them.
pub(crate) fn flow_hash(frame: &[u8]) -> Option<u8> {
    let (network, version) = network(frame)?;
    let packet = frame.get(network..)?;
    let (protocol, addresses) = match version {
        Version::V4 => (*packet.get(9)?, packet.get(12..V4_LEN)?),
        Version::V6 => (*packet.get(6)?, packet.get(8..V6_LEN)?),
    };
    let ports = match protocol {
        TCP => checksum_place(frame).and_then(|place| quad(frame, place.start.into())),
        UDP | IPV6_FRAGMENT => None,
        _ => return None,
    };
    let words = addresses.chunks(4).filter_map(|word| quad(word, 0)).chain(ports);
    // Fibonacci hashing, whose highest bits depend on all others.
    let mix = |hash: u32, word: u32| (hash.rotate_left(5) ^ word).wrapping_mul(0x9e37_79b9);
    let [highest, ..] = words.fold(0_u32, mix).to_be_bytes();
    Some(highest.reverse_bits())
}

/// The layout of a frame that may be part of a super-frame: whole and valid in every length and
/// checksum (but for the one that may be `unfinished`), nothing in it but what all frames of a run share or
/// count. `None` for any other.
pub(super) fn coalescible(frame: &[u8], unfinished: bool) -> Option<Layout> {
    let (network, version) = network(frame)?;
    let packet = frame.get(network..)?;
    let (protocol, transport) = match version {
        Version::V4 => plain_v4(packet)?,
        Version::V6 => plain_v6(packet)?,
    };
    let segment = packet.get(transport..)?;
    let (protocol, headers) = match protocol {
        TCP => (Protocol::Tcp, plain_tcp(segment)?),
        UDP => (Protocol::Udp, plain_udp(segment)?),
        _ => return None,
    };
    let layout =
        Layout { version, protocol, network, transport: network + transport, payload: network + transport + headers };
    let is_whole = unfinished || pseudo_header(frame, &layout, segment.len())?.bytes(segment).is_whole();
    (headers < segment.len() && is_whole).then_some(layout)
}

/// Whether two coalescible frames have the same addresses and ports.
pub(super) fn is_same_flow(one: (&[u8], &Layout), other: (&[u8], &Layout)) -> bool {
    let ports = |(frame, layout): (&[u8], &Layout)| quad(frame, layout.transport);
    ports(one) == ports(other) && addresses(one.0, one.1) == addresses(other.0, other.1)
}

/// Whether two coalescible frames of one layout differ only in what segments of one super-frame do: lengths, checksums,
/// the identification, the sequence number and PSH.
pub(super) fn has_same_headers(one: &[u8], other: &[u8], layout: &Layout) -> bool {
    let same = |from: usize, to: usize| one.get(from..to) == other.get(from..to);
    let (network, transport) = (layout.network, layout.transport);
    same(0, network)
        && match layout.version {
            Version::V4 => {
                same(network, network + 2) && same(network + 6, network + 10) && same(network + 12, network + 20)
            }
            Version::V6 => same(network, network + 4) && same(network + 6, network + 40),
        }
        && same(transport, transport + 4)
        && match layout.protocol {
            Protocol::Udp => true,
            // The flags of coalescible frames can differ only in PSH.
            Protocol::Tcp => {
                same(transport + 8, transport + TCP_FLAGS)
                    && same(transport + TCP_FLAGS + 1, transport + 16)
                    && same(transport + 18, layout.payload)
            }
        }
}

/// Writes the lengths and checksums into the headers of a super-frame of `len` bytes, whose segments have `size` bytes of
/// payload. Only TCP over IPv4 may exceed 64 KiB.
pub(super) fn finish_super_frame(frame: &mut [u8], len: usize, layout: &Layout, size: usize) -> VnetHeader {
    let transport = layout.transport;
    finish_network(frame, len, layout.network, layout.version);
    let segment = len - transport;
    let (kind, offset) = match (layout.protocol, layout.version) {
        (Protocol::Tcp, Version::V4) => (Kind::Tcp4, TCP_CHECKSUM),
        (Protocol::Tcp, Version::V6) => (Kind::Tcp6, TCP_CHECKSUM),
        (Protocol::Udp, _) => {
            put(frame, transport + 4, &(segment as u16).to_be_bytes());
            (Kind::Udp, UDP_CHECKSUM)
        }
    };
    if let Some(pseudo) = pseudo_header(frame, layout, segment) {
        put(frame, transport + usize::from(offset), &pseudo.folded());
    }
    VnetHeader {
        checksum: Some(Partial { start: transport as u16, offset }),
        segments: Some(Segments { kind, headers: layout.payload as u16, size: size as u16 }),
    }
}

/// The source and destination address.
fn addresses<'a>(frame: &'a [u8], layout: &Layout) -> Option<&'a [u8]> {
    match layout.version {
        Version::V4 => frame.get(layout.network + 12..layout.network + 20),
        Version::V6 => frame.get(layout.network + 8..layout.network + 40),
    }
}

/// The sum of the pseudo-header of a segment that is so long (RFC 9293 §3.1, RFC 8200 §8.1).
fn pseudo_header(frame: &[u8], layout: &Layout, len: usize) -> Option<Sum> {
    let addresses = addresses(frame, layout)?;
    let len = u32::try_from(len).ok()?;
    Some(Sum::default().bytes(addresses).word(layout.protocol.number().into()).bytes(&len.to_be_bytes()))
}

/// No options, no fragment, right length, right checksum.
fn plain_v4(packet: &[u8]) -> Option<(u8, usize)> {
    let header = packet.first_chunk::<V4_LEN>()?;
    let is_plain = header[0] == 0x45
        && pair(header, 6)? & !DONT_FRAGMENT == 0
        && usize::from(pair(header, 2)?) == packet.len()
        && Sum::default().bytes(header).is_whole();
    is_plain.then_some((header[9], V4_LEN))
}

/// No extension headers, right length.
fn plain_v6(packet: &[u8]) -> Option<(u8, usize)> {
    let header = packet.first_chunk::<V6_LEN>()?;
    let is_plain = header[0] >> 4 == 6 && usize::from(pair(header, 4)?) + V6_LEN == packet.len();
    is_plain.then_some((header[6], V6_LEN))
}

/// A plain data segment of an established connection.
fn plain_tcp(segment: &[u8]) -> Option<usize> {
    let header = segment.first_chunk::<TCP_LEN>()?;
    let len = usize::from(header[12] >> 4) * 4;
    let is_plain = header[TCP_FLAGS] & !PSH == ACK && header[12] & 0xf == 0 && len >= TCP_LEN;
    is_plain.then_some(len)
}

/// With a checksum and the right length.
fn plain_udp(segment: &[u8]) -> Option<usize> {
    let header = segment.first_chunk::<UDP_LEN>()?;
    let is_plain = usize::from(pair(header, 4)?) == segment.len() && pair(header, 6)? != 0;
    is_plain.then_some(UDP_LEN)
}

/// The 16-bit value at this offset.
pub(super) fn pair(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_be_bytes(*bytes.get(at..)?.first_chunk::<2>()?))
}

/// The 32-bit value at this offset.
pub(super) fn quad(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_be_bytes(*bytes.get(at..)?.first_chunk::<4>()?))
}

/// Overwrites bytes at this place; nothing happens if they do not fit.
pub(super) fn put(bytes: &mut [u8], at: usize, new: &[u8]) {
    if let Some(old) = bytes.get_mut(at..at + new.len()) {
        old.copy_from_slice(new);
    }
}

/// Writes the length and, for IPv4, the checksum into the IP header of a frame of `len` bytes.
pub(super) fn finish_network(frame: &mut [u8], len: usize, network: usize, version: Version) {
    // BIG TCP has zero where the length does not fit.
    let len = u16::try_from(len.saturating_sub(network)).unwrap_or(0);
    match version {
        Version::V4 => {
            put(frame, network + 2, &len.to_be_bytes());
            put(frame, network + 10, &[0; 2]);
            let header_len = frame.get(network).map_or(0, |b| usize::from(b & 0xf) * 4);
            let header = frame.get(network..network + header_len);
            let sum = Sum::default().bytes(header.unwrap_or_default());
            put(frame, network + 10, &sum.complement());
        }
        Version::V6 => {
            let len = len.saturating_sub(V6_LEN as u16);
            put(frame, network + 4, &len.to_be_bytes());
        }
    }
}

/// The longest super-frame, Ethernet header included: the length of its packet has 16 bits, and links
/// count the header too when they compare with their own limit of 64 KiB.
pub(super) const MAX_SUPER_FRAME: usize = 65_535;
/// Bytes of headers without options.
pub(super) const V4_LEN: usize = 20;
pub(super) const V6_LEN: usize = 40;
pub(super) const TCP_LEN: usize = 20;
pub(super) const UDP_LEN: usize = 8;
/// Where the flags are in a TCP header, and those of concern here.
pub(super) const TCP_FLAGS: usize = 13;
pub(super) const FIN: u8 = 0x01;
pub(super) const PSH: u8 = 0x08;
pub(super) const ACK: u8 = 0x10;
pub(super) const CWR: u8 = 0x80;
/// Where the checksum is in a header of TCP and of UDP.
pub(super) const TCP_CHECKSUM: u16 = 16;
pub(super) const UDP_CHECKSUM: u16 = 6;
/// In the word of an IPv4 header that has the place of a fragment.
pub(super) const DONT_FRAGMENT: u16 = 0x4000;

const TCP: u8 = Protocol::Tcp.number();
const UDP: u8 = Protocol::Udp.number();
const IPV6_FRAGMENT: u8 = 44;
const ETHERTYPE: usize = 12;
const TAG: usize = 4;
const IPV4: u16 = 0x0800;
const IPV6: u16 = 0x86dd;
const VLAN: u16 = 0x8100;
const QINQ: u16 = 0x88a8;
