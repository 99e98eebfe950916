//! Named sets and maps, and the values in them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use weft_wire::MacAddr;

use super::{Ip, Verdict};

/// The type of a field, of a part of a key, or of a map's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Type {
    /// An IP address: `ipv4_addr` or `ipv6_addr`.
    Addr(Ip),
    /// An Ethernet address: `ether_addr`.
    Mac,
    /// The EtherType of a frame: `ether_type`.
    EtherType,
    /// The name of an interface: `ifname`.
    Ifname,
    /// The index of an interface: `iface_index`.
    Ifindex,
    /// The number of a transport protocol: `inet_proto`.
    Protocol,
    /// A port number: `inet_service`.
    Port,
    /// The type of an ICMP message: `icmp_type`.
    IcmpType,
    /// The type of an ICMPv6 message: `icmpv6_type`.
    Icmpv6Type,
    /// A packet's priority: `classid`.
    Classid,
    /// A packet's mark: `mark`.
    Mark,
    /// A verdict, which can only be a map's data: `verdict`.
    Verdict,
    /// A number of this many bytes in network order. Not for named sets: `nft` has no name for it.
    Bytes(u8),
    /// A number of 32 bits in the host's byte order. Not for named sets: `nft` has no name for it.
    Integer,
}

/// A constant in a rule or set. The field or set that it is used with decides how a number is encoded.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Value {
    /// An IP address.
    Addr(IpAddr),
    /// An Ethernet address.
    Mac(MacAddr),
    /// An interface's name.
    Ifname(String),
    /// A number, such as a port, a protocol or a mark.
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

/// The data that an nftables map holds for a key.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Data {
    /// A constant value.
    Value(Value),
    /// A verdict for the packet.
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
    /// The limits of a dynamic set, to which rules add elements; `None` for any other set.
    pub dynamic: Option<Dynamic>,
    /// The elements, with their data in a map. In a dynamic set, an element is added when it first appears here, and
    /// then left to expire.
    pub elements: BTreeMap<Key, Option<Data>>,
    /// Further elements of a dynamic set, which are added only when the set is created.
    pub initial: BTreeSet<Key>,
}

/// The limits of a set that rules add to. Its elements outlast changes of the table and restarts of the router.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Dynamic {
    /// The time after which an element expires.
    pub timeout: Duration,
    /// The maximum number of elements.
    pub size: u32,
}

impl Set {
    /// Creates an empty set with a key of these types.
    pub fn new(key: impl Into<Vec<Type>>) -> Self {
        Self { key: key.into(), data: None, dynamic: None, elements: BTreeMap::new(), initial: BTreeSet::new() }
    }

    /// Creates an empty map with these types of key and data.
    pub fn map(key: impl Into<Vec<Type>>, data: Type) -> Self {
        Self { data: Some(data), ..Self::new(key) }
    }

    /// Creates an empty dynamic set, to which rules add elements that expire.
    pub fn dynamic(key: impl Into<Vec<Type>>, timeout: Duration, size: u32) -> Self {
        Self { dynamic: Some(Dynamic { timeout, size }), ..Self::new(key) }
    }

    /// Adds elements to a set whose key has one part.
    #[must_use]
    pub fn with_keys(mut self, keys: impl IntoIterator<Item = impl Into<Value>>) -> Self {
        let elements = keys.into_iter().map(|key| (vec![key.into()], None));
        // Building a map at once is several times faster than inserting its keys.
        self.elements.append(&mut elements.collect());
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

    /// Returns whether two sets have the same declaration, whatever their elements.
    pub fn is_declared_as(&self, other: &Self) -> bool {
        (&self.key, self.data, self.dynamic) == (&other.key, other.data, other.dynamic)
    }
}

/// An element of a set or map, as the kernel lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Element {
    /// The element's key.
    pub key: Key,
    /// The element's data; `None` unless it is in a map.
    pub data: Option<Data>,
    /// The number of packets that the element's counter has seen; 0 without a counter.
    pub packets: u64,
}
