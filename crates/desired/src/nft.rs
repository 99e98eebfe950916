//! nftables tables as typed values.
//!
//! A [`Table`] holds [`Chain`]s of [`Rule`]s and named [`Set`]s. Chains and sets are shared by `Arc`: a builder that
//! reuses the unchanged ones makes [`diff`] cost a comparison of pointers for each, plus what changed.
//!
//! ```
//! use weft_desired::nft::{Chain, Family, Field, Hook, Rule, Set, Table, TableId, Type};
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

/// `RTN_LOCAL`: what [`Field::SaddrType`] and [`Field::DaddrType`] are for the host's own addresses.
pub const LOCAL: u32 = 2;

/// The name of a chain or a set.
pub type Name = Arc<str>;

/// The name of a set or chain for one IP version, such as `host_ip6`.
pub(crate) fn versioned(name: &str, ip: Ip) -> Name {
    format!("{name}_{}", ip.name()).into()
}

/// The packets that a table sees.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    /// IPv4.
    Ip,
    /// IPv6.
    Ip6,
    /// Both.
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

/// What identifies one of weft's tables in a network namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TableId {
    /// Its family.
    pub family: Family,
    /// Its name.
    pub name: &'static str,
}

impl TableId {
    /// The table of this family and name.
    pub const fn new(family: Family, name: &'static str) -> Self {
        Self { family, name }
    }
}

impl fmt::Display for TableId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.family, self.name)
    }
}

/// A table with all that it holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Table {
    /// Its family and name.
    pub id: TableId,
    /// Whether it belongs to its writer: no other program can change or flush it, and it ends with the writer. Linux
    /// has such tables from 5.12 on.
    pub is_owned: bool,
    /// Its chains.
    pub chains: BTreeMap<Name, Arc<Chain>>,
    /// Its named sets and maps.
    pub sets: BTreeMap<Name, Arc<Set>>,
}

impl Table {
    /// An empty table without an owner.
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

/// A list of rules. If any of them changes, all are written again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Chain {
    /// Where packets enter it; `None` if only other chains lead to it.
    pub base: Option<Base>,
    /// Its rules, in order.
    pub rules: Vec<Rule>,
}

impl Chain {
    /// A chain that other chains lead to.
    pub fn new(rules: impl IntoIterator<Item = Rule>) -> Self {
        Self { base: None, rules: rules.into_iter().collect() }
    }

    /// A base chain that filters.
    pub fn filter(hook: Hook, priority: i32, rules: impl IntoIterator<Item = Rule>) -> Self {
        Self::new(rules).hooked(ChainType::Filter, hook, priority)
    }

    /// A base chain that translates addresses. It sees the first packet of each connection.
    pub fn nat(hook: Hook, priority: i32, rules: impl IntoIterator<Item = Rule>) -> Self {
        Self::new(rules).hooked(ChainType::Nat, hook, priority)
    }

    /// A base chain after which a packet that this host sends is routed again, if its mark has changed.
    pub fn route(priority: i32, rules: impl IntoIterator<Item = Rule>) -> Self {
        Self::new(rules).hooked(ChainType::Route, Hook::Output, priority)
    }

    fn hooked(mut self, kind: ChainType, hook: Hook, priority: i32) -> Self {
        self.base = Some(Base { kind, hook, priority });
        self
    }
}

/// How a base chain is attached. Its policy is to accept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Base {
    /// What it may do.
    pub kind: ChainType,
    /// Where it is.
    pub hook: Hook,
    /// Lower numbers run first.
    pub priority: i32,
}

/// What a base chain may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ChainType {
    /// Accept and drop.
    Filter,
    /// Translate addresses.
    Nat,
    /// Change the route.
    Route,
}

/// A place on a packet's path, with the number that all families give it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[expect(missing_docs, reason = "netfilter's own names")]
pub enum Hook {
    Prerouting = 0,
    Input = 1,
    Forward = 2,
    Output = 3,
    Postrouting = 4,
}
