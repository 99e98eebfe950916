//! Masks an address with a prefix length, to find the subnet that it lies in.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Returns the first address of the subnet that `addr` lies in. A prefix longer than the address leaves it unchanged.
pub fn masked(addr: IpAddr, prefix: u8) -> IpAddr {
    match addr {
        IpAddr::V4(addr) => masked_v4(addr, prefix).into(),
        IpAddr::V6(addr) => masked_v6(addr, prefix).into(),
    }
}

/// Clears the bits of an IPv4 address after the first `prefix` bits.
pub fn masked_v4(addr: Ipv4Addr, prefix: u8) -> Ipv4Addr {
    let host_bits = u32::MAX.checked_shr(prefix.into()).unwrap_or(0);
    Ipv4Addr::from_bits(addr.to_bits() & !host_bits)
}

/// Clears the bits of an IPv6 address after the first `prefix` bits.
pub fn masked_v6(addr: Ipv6Addr, prefix: u8) -> Ipv6Addr {
    let host_bits = u128::MAX.checked_shr(prefix.into()).unwrap_or(0);
    Ipv6Addr::from_bits(addr.to_bits() & !host_bits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn masking_clears_the_host_bits() {
        let addr = Ipv4Addr::new(10, 47, 255, 255);
        assert_eq!(masked_v4(addr, 12), Ipv4Addr::new(10, 32, 0, 0));
        assert_eq!(masked_v4(addr, 0), Ipv4Addr::UNSPECIFIED);
        assert_eq!(masked_v4(addr, 32), addr);
        assert_eq!(masked_v4(addr, 200), addr);
        let addr: Ipv6Addr = "fd00:1:2:3::7".parse().unwrap();
        assert_eq!(masked_v6(addr, 64), "fd00:1:2:3::".parse::<Ipv6Addr>().unwrap());
        assert_eq!(masked_v6(addr, 128), addr);
    }
}
