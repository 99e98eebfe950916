//! Named sets and maps, and the values in them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use weft_wire::MacAddr;

use super::{Ip, Verdict};

/// The type of a field, of a part of a key, or of a map's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Type {
    /// `ipv4_addr` or `ipv6_addr`.
    Addr(Ip),
    /// `ether_addr`.
    Mac,
    /// `ether_type`.
    EtherType,
    /// `ifname`.
    Ifname,
    /// `iface_index`.
    Ifindex,
    /// `inet_proto`.
    Protocol,
    /// `inet_service`.
    Port,
    /// `icmp_type`.
    IcmpType,
    /// `icmpv6_type`.
    Icmpv6Type,
    /// `classid`, a packet's priority.
    Classid,
    /// `mark`.
    Mark,
    /// `verdict`, only as a map's data.
    Verdict,
    /// A number of this many bytes in network order. Not for named sets: `nft` has no name for it.
    Bytes(u8),
    /// A number of 32 bits in the host's order. Not for named sets either.
    Integer,
}

/// A constant. The field or set that it is used with decides how a number is encoded.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Value {
    /// An IP address.
    Addr(IpAddr),
    /// An Ethernet address.
    Mac(MacAddr),
    /// An interface's name.
    Ifname(String),
    /// Anything else.
    Number(u32),
}

macro_rules! value_from {
    ($($source:ty => $variant:ident),*) => {$(
        impl From<$source> for Value {
            fn from(value: $source) -> Self {
                Self::$variant(value.into())
            }
        }
    )*};
}

value_from!(
    IpAddr => Addr, Ipv4Addr => Addr, Ipv6Addr => Addr, MacAddr => Mac,
    &str => Ifname, &String => Ifname, String => Ifname,
    u8 => Number, u16 => Number, u32 => Number
);

/// An element's key: one value for each type of the set's key.
pub type Key = Vec<Value>;

/// What a map gives for a key.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Data {
    /// A constant.
    Value(Value),
    /// What becomes of the packet.
    Verdict(Verdict),
}

impl<T: Into<Value>> From<T> for Data {
    fn from(value: T) -> Self {
        Self::Value(value.into())
    }
}

impl From<Verdict> for Data {
    fn from(verdict: Verdict) -> Self {
        Self::Verdict(verdict)
    }
}

/// A named set or map. Only the elements that change are written.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Set {
    /// The types of the key's parts; several make a concatenation.
    pub key: Vec<Type>,
    /// The type of a map's data.
    pub data: Option<Type>,
    /// Set if rules add elements.
    pub dynamic: Option<Dynamic>,
    /// The elements, with their data in a map. In a dynamic set, an element is added when it first appears here, and
    /// then left to expire.
    pub elements: BTreeMap<Key, Option<Data>>,
    /// Further elements of a dynamic set, which are added only when the set is made.
    pub initial: BTreeSet<Key>,
}

/// The limits of a set that rules add to. Its elements outlast changes of the table and restarts of the router.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Dynamic {
    /// How long an element stays.
    pub timeout: Duration,
    /// The most elements.
    pub size: u32,
}

impl Set {
    /// An empty set.
    pub fn new(key: impl Into<Vec<Type>>) -> Self {
        Self { key: key.into(), data: None, dynamic: None, elements: BTreeMap::new(), initial: BTreeSet::new() }
    }

    /// An empty map.
    pub fn map(key: impl Into<Vec<Type>>, data: Type) -> Self {
        Self { data: Some(data), ..Self::new(key) }
    }

    /// A set that rules add to.
    pub fn dynamic(key: impl Into<Vec<Type>>, timeout: Duration, size: u32) -> Self {
        Self { dynamic: Some(Dynamic { timeout, size }), ..Self::new(key) }
    }

    /// Adds elements to a set whose key has one part.
    #[must_use]
    pub fn with_keys(mut self, keys: impl IntoIterator<Item = impl Into<Value>>) -> Self {
        let elements = keys.into_iter().map(|key| (vec![key.into()], None));
        self.elements.extend(elements);
        self
    }

    /// Adds an element to a set.
    pub fn insert(&mut self, key: impl Into<Key>) {
        self.elements.insert(key.into(), None);
    }

    /// Adds an element to a map, or replaces its data.
    pub fn insert_data(&mut self, key: impl Into<Key>, data: impl Into<Data>) {
        self.elements.insert(key.into(), Some(data.into()));
    }

    /// Whether both are declared alike, whatever their elements.
    pub fn is_declared_as(&self, other: &Self) -> bool {
        (&self.key, self.data, self.dynamic) == (&other.key, other.data, other.dynamic)
    }
}

/// An element as the kernel lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Element {
    /// Its key.
    pub key: Key,
    /// Its data, in a map.
    pub data: Option<Data>,
    /// The packets that its counter has seen; 0 without a counter.
    pub packets: u64,
}
