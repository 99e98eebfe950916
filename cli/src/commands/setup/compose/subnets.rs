//! The subnets that weft chooses from. The choice follows from a name, so hosts that set a project up apart agree.

use std::net::{Ipv4Addr, Ipv6Addr};

use weft_api::Cidr;
use weft_engines::docker::driver::{SUBNET_PREFIX, SUBNET_RANGES};

/// The number of subnets in each list for weft's network driver.
const DRIVER_SUBNETS: u32 = 32;

/// Returns the subnets that a bridge of Docker's may get, in order. Docker refuses two bridges with one subnet, so each
/// network starts at its own place.
pub(super) fn for_bridge(network: &str) -> impl Iterator<Item = Cidr> {
    // FNV-1a, folded to 16 bits.
    let hash = network.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    let start = (hash >> 16 ^ hash) as u16;
    let ipv4 = SUBNET_RANGES.into_iter().flat_map(move |(first, prefix)| {
        let count = 1 << (SUBNET_PREFIX - prefix);
        (0..count).map(move |step| nth(first, SUBNET_PREFIX, (u32::from(start) + step) % count))
    });
    ipv4.chain((0..u16::from(u8::MAX)).map(move |step| nth_of_ipv6(0x7401, start.wrapping_add(step))))
}

/// Returns the subnets that a project may get on weft's network driver, in order.
///
/// There, networks are segments of their own whatever their subnets, and each subnet costs one of weft's address ranges.
/// So all projects share a short list. The second list is for hosts that route all of 10.0.0.0/8.
pub(super) fn for_driver(project: &str) -> impl Iterator<Item = Cidr> {
    let start = project.bytes().fold(0, |hash, byte| (hash * 13 + u32::from(byte)) % DRIVER_SUBNETS);
    let places = (start..DRIVER_SUBNETS).chain(0..start);
    let ipv4 = [(Ipv4Addr::new(10, 68, 0, 0), 20), (Ipv4Addr::new(172, 16, 0, 0), 21)]
        .map(|(first, prefix)| places.clone().map(move |place| nth(first, prefix, place)));
    ipv4.into_iter().flatten().chain(places.map(|place| nth_of_ipv6(0x7400, place as u16)))
}

fn nth(first: Ipv4Addr, prefix: u8, place: u32) -> Cidr {
    Cidr::of(Ipv4Addr::from(first.to_bits() + (place << (32 - prefix))).into(), prefix)
}

fn nth_of_ipv6(list: u16, place: u16) -> Cidr {
    Cidr::of(Ipv6Addr::new(0xfd57, 0x6566, list, place, 0, 0, 0, 0).into(), 64)
}
