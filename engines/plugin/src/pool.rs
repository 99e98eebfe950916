//! The address pool of a Docker network, encoded in the pool id that dockerd stores.
//!
//! The plugin stores no pools: a pool's id encodes everything about it, so pools survive a restart or crash of the
//! plugin. Invariant: parsing an id yields the pool it was made from.

use std::fmt;
use std::str::FromStr;

use thiserror::Error;
use weft_api::{Cidr, ContainerId};

/// A Docker address space, which determines who assigns the addresses of a pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AddressSpace {
    /// Each host assigns addresses to its own containers.
    Local,
    /// A swarm's manager assigns addresses to the containers of all hosts.
    Global,
}

/// An address pool. Its id is `SPACE-SUBNET-RANGE-TAG`, or `weave-SUBNET-RANGE` if Weave Net created the network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pool {
    /// The address space that the pool is in.
    pub space: AddressSpace,
    /// The network's subnet, which gives the addresses their prefix length.
    pub subnet: Cidr,
    /// The part of the subnet that addresses are taken from.
    pub range: Cidr,
    /// A random number that distinguishes two pools of one subnet.
    pub(crate) tag: u32,
}

/// The reason why a pool or its id is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum PoolError {
    /// The name of the address space is unknown.
    #[error("{0:?} is not an address space of this plugin")]
    Space(String),
    /// The id has another form.
    #[error("{0:?} is not an address pool of this plugin")]
    Id(String),
    /// The subnet or the range has host bits.
    #[error("{0} is not a subnet: bits after the first {prefix} are set", prefix = .0.prefix())]
    HostBits(Cidr),
    /// The range, which comes first, is not within the subnet.
    #[error("the range {0} is not a part of the subnet {1}")]
    Range(Cidr, Cidr),
}

impl AddressSpace {
    /// Returns the name by which dockerd knows the address space.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Local => "weftlocal",
            Self::Global => "weftglobal",
        }
    }
}

impl FromStr for AddressSpace {
    type Err = PoolError;

    fn from_str(text: &str) -> Result<Self, PoolError> {
        match text {
            "weftlocal" | "weavelocal" | "weave" => Ok(Self::Local),
            "weftglobal" | "weaveglobal" => Ok(Self::Global),
            _ => Err(PoolError::Space(text.to_owned())),
        }
    }
}

impl Pool {
    /// Creates a pool that allocates from `range`, or from the whole subnet if there is none.
    ///
    /// # Errors
    /// One of the two is no subnet, or the range is not within the subnet.
    pub fn new(space: AddressSpace, subnet: Cidr, range: Option<Cidr>, tag: u32) -> Result<Self, PoolError> {
        let range = range.unwrap_or(subnet);
        if let Some(cidr) = [subnet, range].into_iter().find(|cidr| cidr.subnet() != *cidr) {
            return Err(PoolError::HostBits(cidr));
        }
        if range.prefix() < subnet.prefix() || !subnet.contains(range.addr()) {
            return Err(PoolError::Range(range, subnet));
        }
        Ok(Self { space, subnet, range, tag })
    }

    /// Returns the end of the id of a record whose address this pool has chosen, as opposed to a fixed one.
    pub(crate) fn allocation_mark(&self) -> String {
        format!("-{:08x}", self.tag)
    }

    /// Returns whether a record holds an address that this pool has chosen for a container of this host.
    pub(crate) fn has_allocated(&self, record: &ContainerId) -> bool {
        self.space == AddressSpace::Local && record.as_str().ends_with(&self.allocation_mark())
    }
}

impl fmt::Display for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}-{:08x}", self.space.label(), self.subnet, self.range, self.tag)
    }
}

impl FromStr for Pool {
    type Err = PoolError;

    fn from_str(text: &str) -> Result<Self, PoolError> {
        let parts: Vec<&str> = text.split('-').collect();
        let (space, subnet, range, tag) = match parts[..] {
            [space @ "weave", subnet, range] => (space, subnet, range, "0"),
            [space, subnet, range, tag] => (space, subnet, range, tag),
            _ => return Err(PoolError::Id(text.to_owned())),
        };
        match (subnet.parse(), range.parse(), u32::from_str_radix(tag, 16)) {
            (Ok(subnet), Ok(range), Ok(tag)) => Self::new(space.parse()?, subnet, Some(range), tag),
            _ => Err(PoolError::Id(text.to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use proptest::prelude::*;

    use super::*;

    fn pool(subnet: &str, range: Option<&str>) -> Result<Pool, PoolError> {
        let range = range.map(|range| range.parse().unwrap());
        Pool::new(AddressSpace::Local, subnet.parse().unwrap(), range, 7)
    }

    #[test]
    fn a_pool_that_weave_net_made_is_understood() {
        let theirs: Pool = "weave-10.32.0.0/12-10.40.0.0/16".parse().unwrap();
        assert_eq!(theirs.space, AddressSpace::Local);
        assert_eq!(theirs.range, "10.40.0.0/16".parse().unwrap());
    }

    #[test]
    fn a_pool_id_encodes_space_subnet_range_and_tag() {
        let whole = pool("10.32.0.0/12", None).unwrap();
        assert_eq!(whole.to_string(), "weftlocal-10.32.0.0/12-10.32.0.0/12-00000007");
        let part = pool("fd57:1::/64", Some("fd57:1::8000:0/100")).unwrap();
        assert_eq!(part.to_string().parse::<Pool>().unwrap(), part);
    }

    #[test]
    fn other_ids_and_impossible_pools_are_refused() {
        for (text, why) in
            [("LocalDefault/172.18.0.0/16", "address pool"), ("other-10.0.0.0/8-10.0.0.0/8-0", "address space")]
        {
            let message = text.parse::<Pool>().unwrap_err().to_string();
            assert!(message.contains(why), "{message}");
        }
        for (subnet, range) in [
            ("10.32.0.1/12", None),
            ("10.32.0.0/16", Some("10.33.0.0/24")),
            ("10.32.0.0/16", Some("10.32.0.0/12")),
            ("10.32.0.0/16", Some("fd57::/64")),
        ] {
            assert!(pool(subnet, range).is_err(), "{subnet} {range:?}");
        }
    }

    proptest! {
        #[test]
        fn pool_ids_round_trip(addr: IpAddr, prefix in 0_u8..=32, tag: u32) {
            let subnet = Cidr::new(addr, prefix).unwrap().subnet();
            let pool = Pool::new(AddressSpace::Global, subnet, None, tag).unwrap();
            prop_assert_eq!(pool.to_string().parse::<Pool>().unwrap(), pool);
        }

        #[test]
        fn parsing_arbitrary_pool_ids_never_panics(text in "(weft(local|global))?[0-9a-f.:/-]{0,40}") {
            let _ = text.parse::<Pool>();
        }
    }
}
