//! The subnets that weft chooses from. The choice follows from a name, so hosts that set a project up apart agree.

use std::net::{Ipv4Addr, Ipv6Addr};

use weft_api::Cidr;
use weft_docker::driver::{SUBNET_PREFIX, SUBNET_RANGES};

/// Returns the subnets that a bridge of Docker's may get, in order. Docker refuses two bridges with one subnet, so each
/// network starts at its own place.
pub(super) fn for_bridge(network: &str) -> impl Iterator<Item = Cidr> {
    // FNV-1a, folded to 16 bits.
    let hash = network.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    let start = (hash >> 16 ^ hash) as u16;
    let ipv4 = SUBNET_RANGES.into_iter().flat_map(move |(first, prefix)| {
        let count = 1 << (SUBNET_PREFIX - prefix);
        (0..count).map(move |step| nth(first, (u32::from(start) + step) % count))
    });
    ipv4.chain((0..u16::from(u8::MAX)).map(move |step| nth_of_ipv6(start.wrapping_add(step))))
}

fn nth(first: Ipv4Addr, place: u32) -> Cidr {
    Cidr::of(Ipv4Addr::from(first.to_bits() + (place << (32 - SUBNET_PREFIX))).into(), SUBNET_PREFIX)
}

fn nth_of_ipv6(place: u16) -> Cidr {
    Cidr::of(Ipv6Addr::new(0xfd57, 0x6566, 0x7401, place, 0, 0, 0, 0).into(), 64)
}
