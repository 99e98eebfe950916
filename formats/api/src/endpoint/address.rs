//! The syntax for requesting an address.
//!
//! It is Weave Net's, so existing scripts keep working: `ip:A.B.C.D/N` or bare `A.B.C.D/N` is exactly that address,
//! `net:A.B.C.D/N` any address in that subnet, and `net:default` one from the default subnet of each family (IPv4,
//! IPv6) that has a range. Giving no address means `net:default`.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use serde_with::{DeserializeFromStr, SerializeDisplay};
use thiserror::Error;

use crate::{Cidr, ParseCidrError};

/// A request for an address: an exact address, any address of a subnet, or the default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, SerializeDisplay, DeserializeFromStr)]
pub enum AddressSpec {
    /// Exactly this address.
    Exact(Cidr),
    /// Any address in this subnet.
    Subnet(Cidr),
    /// One address from each default subnet, IPv4 and IPv6.
    DefaultSubnet,
}

/// An error from parsing an [`AddressSpec`].
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ParseAddressError {
    /// The part after `ip:` or `net:` is not a valid CIDR.
    #[error("{0}")]
    Cidr(#[from] ParseCidrError),
    /// A single address was meant, but the prefix length is missing.
    #[error("{0} has no prefix length: write {0}/N, N being that of its subnet")]
    NoPrefix(IpAddr),
    /// A subnet was meant, but host bits are set.
    #[error("{0} is not a subnet: bits after the first {prefix} are set", prefix = .0.prefix())]
    HostBits(Cidr),
}

impl AddressSpec {
    /// Expands [`Self::DefaultSubnet`] into one request for each default subnet, and returns any other request as it
    /// is. `without_ipv6` omits the IPv6 subnets, unless no subnet would remain: the attempt to use one then reports
    /// the error.
    pub fn resolve(self, default_subnets: impl Iterator<Item = Cidr>, without_ipv6: bool) -> Vec<Self> {
        let mut subnets: Vec<Cidr> = default_subnets.collect();
        if self != Self::DefaultSubnet || subnets.is_empty() {
            return vec![self];
        }
        if without_ipv6 && subnets.iter().any(|subnet| subnet.addr().is_ipv4()) {
            subnets.retain(|subnet| subnet.addr().is_ipv4());
        }
        subnets.into_iter().map(Self::Subnet).collect()
    }

    /// Returns whether an address that a container holds satisfies this request.
    pub fn selects(self, held: Cidr, mut default_subnets: impl Iterator<Item = Cidr>) -> bool {
        match self {
            Self::Exact(cidr) => cidr.addr() == held.addr(),
            Self::Subnet(subnet) => subnet.contains(held.addr()),
            Self::DefaultSubnet => default_subnets.any(|subnet| subnet.contains(held.addr())),
        }
    }
}

impl FromStr for AddressSpec {
    type Err = ParseAddressError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == DEFAULT {
            return Ok(Self::DefaultSubnet);
        }
        if let Some(subnet) = text.strip_prefix("net:") {
            let subnet: Cidr = subnet.parse()?;
            if subnet.subnet() != subnet {
                return Err(ParseAddressError::HostBits(subnet));
            }
            return Ok(Self::Subnet(subnet));
        }
        let address = text.strip_prefix("ip:").unwrap_or(text);
        if let Ok(bare) = address.parse() {
            return Err(ParseAddressError::NoPrefix(bare));
        }
        Ok(Self::Exact(address.parse()?))
    }
}

impl fmt::Display for AddressSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exact(cidr) => write!(f, "ip:{cidr}"),
            Self::Subnet(subnet) => write!(f, "net:{subnet}"),
            Self::DefaultSubnet => f.write_str(DEFAULT),
        }
    }
}

const DEFAULT: &str = "net:default";

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_host_without_ipv6_leaves_that_family_out_unless_there_is_no_other() {
        let [ipv4, ipv6] = ["10.32.0.0/12", "fd57::/64"].map(|text| text.parse::<Cidr>().unwrap());
        let both = [ipv4, ipv6].map(AddressSpec::Subnet);
        let default = AddressSpec::DefaultSubnet;
        assert_eq!(default.resolve([ipv4, ipv6].into_iter(), false), both);
        assert_eq!(default.resolve([ipv4, ipv6].into_iter(), true), both[..1]);
        assert_eq!(default.resolve([ipv6].into_iter(), true), both[1..]);
        assert_eq!(both[1].resolve([ipv4].into_iter(), true), both[1..]);
    }

    fn error(text: &str) -> String {
        text.parse::<AddressSpec>().unwrap_err().to_string()
    }

    /// Returns whether the request `text` selects `held`, on a host with default subnets of both families.
    fn selects(text: &str, held: Cidr) -> bool {
        let default_subnets = ["10.32.0.0/12", "fd57:1::/64"].map(|subnet| subnet.parse().unwrap());
        spec(text).selects(held, default_subnets.into_iter())
    }

    fn spec(text: &str) -> AddressSpec {
        text.parse().unwrap()
    }

    #[test]
    fn all_four_forms_of_an_address_request_are_parsed() {
        let cidr: Cidr = "10.2.1.7/24".parse().unwrap();
        assert_eq!(spec("10.2.1.7/24"), AddressSpec::Exact(cidr));
        assert_eq!(spec("ip:10.2.1.7/24"), AddressSpec::Exact(cidr));
        let subnet = "10.2.1.0/24".parse().unwrap();
        assert_eq!(spec("net:10.2.1.0/24"), AddressSpec::Subnet(subnet));
        assert_eq!(spec("net:default"), AddressSpec::DefaultSubnet);
        assert!("net:0.0.0.0/0".parse::<AddressSpec>().is_ok());
        assert!("net:fd00::/64".parse::<AddressSpec>().is_ok());
    }

    #[test]
    fn invalid_address_requests_get_specific_errors() {
        assert_eq!(error("10.2.1.7"), "10.2.1.7 has no prefix length: write 10.2.1.7/N, N being that of its subnet");
        assert_eq!(error("net:10.2.1.7/24"), "10.2.1.7/24 is not a subnet: bits after the first 24 are set");
        assert_eq!(error("web"), "\"web\" is not an address with a prefix length, such as 10.32.0.7/12");
        assert!(error("10.2.1.7/33").contains("/33"));
    }

    #[test]
    fn a_request_selects_only_held_addresses_that_satisfy_it() {
        let held = "10.32.0.9/12".parse().unwrap();
        assert!(selects("net:default", held));
        assert!(selects("net:default", "fd57:1::9/64".parse().unwrap()));
        assert!(!selects("net:default", "fd57:2::9/64".parse().unwrap()));
        assert!(!spec("net:default").selects(held, std::iter::empty()));
        assert!(selects("10.32.0.9/16", held));
        assert!(!selects("10.32.0.8/12", held));
        assert!(selects("net:10.32.0.0/24", held));
        assert!(!selects("net:10.33.0.0/24", held));
    }

    proptest! {
        #[test]
        fn an_exact_address_request_round_trips_through_text(addr: IpAddr, prefix in 0_u8..=32) {
            let spec = AddressSpec::Exact(Cidr::new(addr, prefix).unwrap());
            prop_assert_eq!(spec.to_string().parse(), Ok(spec));
        }

        #[test]
        fn parsing_arbitrary_text_never_panics(text in "(ip:|net:)?[0-9a-f.:/]{0,20}") {
            let _ = text.parse::<AddressSpec>();
        }
    }
}
