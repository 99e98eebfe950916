//! Locates the headers of a frame, and decides whether the frame may be coalesced with others.

use weft_wire::Protocol;
use weft_wire::ecn::Ecn;
use weft_wire::lane::Lane;

use super::checksum::Sum;
use super::{PartialChecksum, SegmentKind, Segments, VnetHeader};

/// The version of IP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Version {
    V4,
    V6,
}

impl Version {
    /// Returns the position of the ECN field in the header's second byte.
    const fn ecn_shift(self) -> u8 {
        match self {
            Self::V4 => 0,
            Self::V6 => 4,
        }
    }
}

/// The protocols of a frame and the offsets of its headers, counted from the frame's start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Layout {
    pub(super) version: Version,
    pub(super) protocol: Protocol,
    /// The offset of the IP header.
    pub(super) network: usize,
    /// The offset of the TCP or UDP header.
    pub(super) transport: usize,
    /// The offset of the payload.
    pub(super) payload: usize,
}

/// Returns the offset and version of the IP header, behind Ethernet and up to two VLAN tags.
pub(super) fn find_ip_header(frame: &[u8]) -> Option<(usize, Version)> {
    let mut at = ETHERTYPE;
    loop {
        match read_u16(frame, at)? {
            VLAN | QINQ if at < ETHERTYPE + 2 * TAG => at += TAG,
            IPV4 => return Some((at + 2, Version::V4)),
            IPV6 => return Some((at + 2, Version::V6)),
            _ => return None,
        }
    }
}

/// Returns the position of the TCP or UDP checksum in a frame. Both ends compute it, so it is not transmitted. Returns
/// `None` if the frame carries neither protocol, or a fragment, or IPv6 with extension headers.
pub fn checksum_position(frame: &[u8]) -> Option<PartialChecksum> {
    let (network, version) = find_ip_header(frame)?;
    let packet = frame.get(network..)?;
    let (protocol, transport) = match version {
        Version::V4 => {
            let header = packet.first_chunk::<V4_LEN>()?;
            let is_fragment = read_u16(header, 6)? & !DONT_FRAGMENT != 0;
            if is_fragment {
                return None;
            }
            (header[9], usize::from(header[0] & 0xf) * 4)
        }
        Version::V6 => (packet.first_chunk::<V6_LEN>()?[6], V6_LEN),
    };
    let offset = match protocol {
        TCP => TCP_CHECKSUM,
        UDP => UDP_CHECKSUM,
        _ => return None,
    };
    let start = network + transport;
    // The field must lie within the frame.
    read_u16(frame, start + usize::from(offset))?;
    Some(PartialChecksum { start: u16::try_from(start).ok()?, offset })
}

/// Returns a hash that all frames of one TCP or UDP flow have in common in both directions, or `None` for other frames.
/// UDP ports are left out, since the fragments of a long datagram lack them. The program that steers frames to the
/// queues of a TAP computes the same.
pub(crate) fn flow_hash(frame: &[u8]) -> Option<(u8, Protocol)> {
    let (network, version) = find_ip_header(frame)?;
    let packet = frame.get(network..)?;
    let (protocol, source, destination) = match version {
        Version::V4 => (*packet.get(9)?, 12, 16),
        Version::V6 => (*packet.get(6)?, 20, 36),
    };
    let (protocol, ports) = match protocol {
        TCP => {
            (Protocol::Tcp, checksum_position(frame).and_then(|place| read_u32(frame, place.start.into())).unwrap_or(0))
        }
        UDP | IPV6_FRAGMENT => (Protocol::Udp, 0),
        _ => return None,
    };
    let words = [read_u32(packet, source)?, read_u32(packet, destination)?, ports >> 16, ports & 0xffff];
    let [highest, ..] = words.into_iter().fold(0, u32::wrapping_add).wrapping_mul(Lane::HASH_FACTOR).to_be_bytes();
    Some((highest.rotate_left(Lane::COUNT.ilog2()), protocol))
}

/// Returns the ECN field of a frame's IP packet.
pub fn ecn_of(frame: &[u8]) -> Ecn {
    let class =
        find_ip_header(frame).and_then(|(network, version)| Some(frame.get(network + 1)? >> version.ecn_shift()));
    Ecn::of(class.unwrap_or(0))
}

/// Sets the ECN field of a frame's IP packet.
pub fn set_ecn(frame: &mut [u8], ecn: Ecn) {
    let Some((network, version)) = find_ip_header(frame) else { return };
    if let Some(class) = frame.get_mut(network + 1) {
        *class = (*class & !(3 << version.ecn_shift())) | ((ecn as u8) << version.ecn_shift());
    }
    if let (Version::V4, Some(len)) = (version, read_u16(frame, network + 2)) {
        finish_ip_header(frame, network + usize::from(len), network, version);
    }
}

/// Returns the layout of a frame that may be part of a super-frame, or `None` for any other. Such a frame is plain TCP
/// or UDP data, not a fragment, and valid in every length and checksum. If `unfinished`, its TCP or UDP checksum is not
/// verified.
pub(super) fn coalescible_layout(frame: &[u8], unfinished: bool) -> Option<Layout> {
    let (network, version) = find_ip_header(frame)?;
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
    let is_checksum_ok = unfinished || pseudo_header_sum(frame, &layout, segment.len())?.add_bytes(segment).is_valid();
    (headers < segment.len() && is_checksum_ok).then_some(layout)
}

/// Returns whether two coalescible frames have the same addresses and ports.
pub(super) fn is_same_flow(frame: &[u8], layout: &Layout, other: &[u8], other_layout: &Layout) -> bool {
    let has_same_ports = read_u32(frame, layout.transport) == read_u32(other, other_layout.transport);
    has_same_ports && addresses(frame, layout) == addresses(other, other_layout)
}

/// Returns whether two coalescible frames of one layout differ only as segments of one super-frame do: in lengths,
/// checksums, the identification, the sequence number and PSH.
pub(super) fn has_same_headers(frame: &[u8], other: &[u8], layout: &Layout) -> bool {
    let same = |from: usize, to: usize| frame.get(from..to) == other.get(from..to);
    let Layout { network, transport, .. } = *layout;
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
    finish_ip_header(frame, len, layout.network, layout.version);
    let segment = len - transport;
    let (kind, offset) = match (layout.protocol, layout.version) {
        (Protocol::Tcp, Version::V4) => (SegmentKind::Tcp4, TCP_CHECKSUM),
        (Protocol::Tcp, Version::V6) => (SegmentKind::Tcp6, TCP_CHECKSUM),
        (Protocol::Udp, _) => {
            put(frame, transport + 4, &(segment as u16).to_be_bytes());
            (SegmentKind::Udp, UDP_CHECKSUM)
        }
    };
    if let Some(pseudo) = pseudo_header_sum(frame, layout, segment) {
        put(frame, transport + usize::from(offset), &pseudo.folded());
    }
    VnetHeader {
        checksum: Some(PartialChecksum { start: transport as u16, offset }),
        segments: Some(Segments { kind, headers: layout.payload as u16, size: size as u16 }),
    }
}

/// Returns the bytes of a frame's source and destination IP address.
fn addresses<'a>(frame: &'a [u8], layout: &Layout) -> Option<&'a [u8]> {
    match layout.version {
        Version::V4 => frame.get(layout.network + 12..layout.network + 20),
        Version::V6 => frame.get(layout.network + 8..layout.network + 40),
    }
}

/// Returns the sum of the pseudo-header for a segment of `len` bytes (RFC 9293 §3.1, RFC 8200 §8.1).
fn pseudo_header_sum(frame: &[u8], layout: &Layout, len: usize) -> Option<Sum> {
    let addresses = addresses(frame, layout)?;
    let len = u32::try_from(len).ok()?;
    Some(Sum::default().add_bytes(addresses).add_word(layout.protocol.number().into()).add_bytes(&len.to_be_bytes()))
}

/// Returns the protocol and header length of an IPv4 packet that has no options, is no fragment, and has the right
/// length and checksum.
fn plain_v4(packet: &[u8]) -> Option<(u8, usize)> {
    let header = packet.first_chunk::<V4_LEN>()?;
    let is_plain = header[0] == 0x45
        && read_u16(header, 6)? & !DONT_FRAGMENT == 0
        && usize::from(read_u16(header, 2)?) == packet.len()
        && Sum::default().add_bytes(header).is_valid();
    is_plain.then_some((header[9], V4_LEN))
}

/// Returns the next-header value and header length of an IPv6 packet that has the right length.
fn plain_v6(packet: &[u8]) -> Option<(u8, usize)> {
    let header = packet.first_chunk::<V6_LEN>()?;
    let is_plain = header[0] >> 4 == 6 && usize::from(read_u16(header, 4)?) + V6_LEN == packet.len();
    is_plain.then_some((header[6], V6_LEN))
}

/// Returns the header length of a TCP segment that has ACK set and no other flag but PSH.
fn plain_tcp(segment: &[u8]) -> Option<usize> {
    let header = segment.first_chunk::<TCP_LEN>()?;
    let len = usize::from(header[12] >> 4) * 4;
    let is_plain = header[TCP_FLAGS] & !PSH == ACK && header[12] & 0xf == 0 && len >= TCP_LEN;
    is_plain.then_some(len)
}

/// Returns the header length of a UDP datagram that has a checksum and the right length.
fn plain_udp(segment: &[u8]) -> Option<usize> {
    let header = segment.first_chunk::<UDP_LEN>()?;
    let is_plain = usize::from(read_u16(header, 4)?) == segment.len() && read_u16(header, 6)? != 0;
    is_plain.then_some(UDP_LEN)
}

/// Reads the big-endian 16-bit value at this offset.
pub(super) fn read_u16(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_be_bytes(*bytes.get(at..)?.first_chunk::<2>()?))
}

/// Reads the big-endian 32-bit value at this offset.
pub(super) fn read_u32(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_be_bytes(*bytes.get(at..)?.first_chunk::<4>()?))
}

/// Overwrites bytes at this offset; nothing happens if they do not fit.
pub(super) fn put(bytes: &mut [u8], at: usize, new: &[u8]) {
    if let Some(old) = bytes.get_mut(at..at + new.len()) {
        old.copy_from_slice(new);
    }
}

/// Writes the length and, for IPv4, the checksum into the IP header of a frame of `len` bytes.
pub(super) fn finish_ip_header(frame: &mut [u8], len: usize, network: usize, version: Version) {
    // BIG TCP has zero where the length does not fit.
    let len = u16::try_from(len.saturating_sub(network)).unwrap_or(0);
    match version {
        Version::V4 => {
            put(frame, network + 2, &len.to_be_bytes());
            put(frame, network + 10, &[0; 2]);
            let header_len = frame.get(network).map_or(0, |byte| usize::from(byte & 0xf) * 4);
            let header = frame.get(network..network + header_len);
            let sum = Sum::default().add_bytes(header.unwrap_or_default());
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
// The lengths of headers without options.
pub(super) const V4_LEN: usize = 20;
pub(super) const V6_LEN: usize = 40;
pub(super) const TCP_LEN: usize = 20;
pub(super) const UDP_LEN: usize = 8;
/// The offset of the flags in a TCP header.
pub(super) const TCP_FLAGS: usize = 13;
pub(super) const FIN: u8 = 0x01;
pub(super) const PSH: u8 = 0x08;
pub(super) const ACK: u8 = 0x10;
pub(super) const CWR: u8 = 0x80;
/// The offset of the checksum in a TCP header.
pub(super) const TCP_CHECKSUM: u16 = 16;
/// The offset of the checksum in a UDP header.
pub(super) const UDP_CHECKSUM: u16 = 6;
/// The DF bit in an IPv4 header's field of flags and fragment offset.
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
