//! nftables tables as typed values.
//!
//! A [`Table`] holds [`Chain`]s of [`Rule`]s and named [`Set`]s. Chains and sets are shared by `Arc`: a builder that
//! reuses the unchanged ones makes [`diff`] cost a comparison of pointers for each, plus what changed.
//!
//! ```
//! use weft_rules::nft::{Chain, Family, Field, Hook, Rule, Set, Table, TableId, Type};
//!
//! let mut table = Table::new(TableId::new(Family::Inet, "example"));
//! table.add_set("trusted", Set::new([Type::Ifname]).with_keys(["lo"]));
//! let rules = [
//!     Rule::new().in_set([Field::Iifname], "trusted").accept(),
//!     Rule::new().tcp().eq(Field::Dport, 22_u16).drop(),
//! ];
//! table.add_chain("input", Chain::filter(Hook::Input, 0, rules));
//! ```

mod diff;
mod rule;
mod set;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

pub use diff::{Change, diff};
pub use rule::{Field, Ip, Map, Rule, Source, Step, Test, Verdict, protocol};
pub use set::{Data, Dynamic, Element, Key, Set, Type, Value};

/// `RTN_LOCAL`: the value of [`Field::SaddrType`] and [`Field::DaddrType`] for the host's own addresses.
pub const LOCAL: u32 = 2;
/// The value of [`Field::PacketType`] for a frame to the host's own MAC.
pub const TO_HOST: u8 = 0;
/// The value of [`Field::EtherType`] for ARP.
pub const ETHERTYPE_ARP: u16 = 0x0806;

/// The name of a chain or a set.
pub type Name = Arc<str>;

/// Returns the name of a set or chain for one IP version, such as `host_ip6`.
pub(crate) fn versioned(name: &str, ip: Ip) -> Name {
    format!("{name}_{}", ip.name()).into()
}

/// The address family of an nftables table, which decides what packets the table sees.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    /// IPv4 packets.
    Ip,
    /// IPv6 packets.
    Ip6,
    /// Both IPv4 and IPv6 packets.
    Inet,
    /// Frames on bridges.
    Bridge,
}

impl fmt::Display for Family {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ip => "ip",
            Self::Ip6 => "ip6",
            Self::Inet => "inet",
            Self::Bridge => "bridge",
        })
    }
}

/// The family and name that identify one of weft's nftables tables in a network namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TableId {
    /// The table's address family.
    pub family: Family,
    /// The table's name.
    pub name: &'static str,
}

impl TableId {
    /// Returns the id of the table with this family and name.
    pub const fn new(family: Family, name: &'static str) -> Self {
        Self { family, name }
    }
}

impl fmt::Display for TableId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.family, self.name)
    }
}

/// An nftables table with its chains and sets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Table {
    /// The table's family and name.
    pub id: TableId,
    /// True if the table belongs to the process that writes it: no other program can change or flush it, and it is
    /// deleted when that process exits. Linux has such tables from 5.12 on.
    pub is_owned: bool,
    /// The table's chains, by name.
    pub chains: BTreeMap<Name, Arc<Chain>>,
    /// The table's named sets and maps, by name.
    pub sets: BTreeMap<Name, Arc<Set>>,
}

impl Table {
    /// Creates an empty table without an owner.
    pub fn new(id: TableId) -> Self {
        Self { id, is_owned: false, chains: BTreeMap::new(), sets: BTreeMap::new() }
    }

    /// Adds a chain, or replaces the one of this name.
    pub fn add_chain(&mut self, name: impl Into<Name>, chain: impl Into<Arc<Chain>>) {
        self.chains.insert(name.into(), chain.into());
    }

    /// Adds a set or map, or replaces the one of this name.
    pub fn add_set(&mut self, name: impl Into<Name>, set: impl Into<Arc<Set>>) {
        self.sets.insert(name.into(), set.into());
    }
}

/// An nftables chain: a list of rules. If any rule changes, the whole chain is written again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Chain {
    /// The hook at which packets enter the chain; `None` if only other chains lead to it.
    pub base: Option<Base>,
    /// The chain's rules, in the order of evaluation.
    pub rules: Vec<Rule>,
}

impl Chain {
    /// Creates a regular chain, which packets reach only from other chains.
    pub fn new(rules: impl IntoIterator<Item = Rule>) -> Self {
        Self { base: None, rules: rules.into_iter().collect() }
    }

    /// Creates a base chain that filters packets.
    pub fn filter(hook: Hook, priority: i32, rules: impl IntoIterator<Item = Rule>) -> Self {
        Self::new(rules).hooked(ChainType::Filter, hook, priority)
    }

    /// Creates a base chain that translates addresses. It sees only the first packet of each connection.
    pub fn nat(hook: Hook, priority: i32, rules: impl IntoIterator<Item = Rule>) -> Self {
        Self::new(rules).hooked(ChainType::Nat, hook, priority)
    }

    /// Creates a base chain after which a packet that this host sends is routed again, if its mark has changed.
    pub fn route(priority: i32, rules: impl IntoIterator<Item = Rule>) -> Self {
        Self::new(rules).hooked(ChainType::Route, Hook::Output, priority)
    }

    fn hooked(mut self, kind: ChainType, hook: Hook, priority: i32) -> Self {
        self.base = Some(Base { kind, hook, priority });
        self
    }
}

/// The attachment of a base chain to a netfilter hook. The chain's policy is always to accept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Base {
    /// The chain's type, which decides what its rules may do.
    pub kind: ChainType,
    /// The hook that the chain is attached to.
    pub hook: Hook,
    /// The chain's priority at its hook. Lower numbers run first.
    pub priority: i32,
}

/// The type of a base chain, which decides what its rules may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ChainType {
    /// The chain accepts and drops packets.
    Filter,
    /// The chain translates addresses.
    Nat,
    /// The chain can have outgoing packets routed again.
    Route,
}

/// A netfilter hook on a packet's path, with the number that all families give it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[expect(missing_docs, reason = "netfilter's own names")]
pub enum Hook {
    Prerouting = 0,
    Input = 1,
    Forward = 2,
    Output = 3,
    Postrouting = 4,
}
