//! Rules: matches and statements in the order in which the kernel evaluates them.
//!
//! A field implies its protocol, as in `nft`: a rule that reads [`Field::Saddr`] of IPv4 ends there for other packets.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use weft_api::Cidr;

use super::{Data, Name, Type, Value};

/// The numbers of transport protocols.
#[expect(missing_docs, reason = "the protocols' names")]
pub mod protocol {
    pub const ICMP: u8 = 1;
    pub const TCP: u8 = 6;
    pub const UDP: u8 = 17;
    pub const ICMPV6: u8 = 58;
    pub const SCTP: u8 = 132;
}

/// An IP version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Ip {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl Ip {
    /// Both versions.
    pub const ALL: [Self; 2] = [Self::V4, Self::V6];

    /// The version of an address.
    pub const fn of(addr: IpAddr) -> Self {
        if addr.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    /// `ip` or `ip6`, for the names of sets and chains.
    pub const fn name(self) -> &'static str {
        match self {
            Self::V4 => "ip",
            Self::V6 => "ip6",
        }
    }
}

/// Something that a rule reads, each with its name in `nft`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Field {
    /// `iifname`
    Iifname,
    /// `oifname`
    Oifname,
    /// `iif`
    Iif,
    /// `meta l4proto`
    L4proto,
    /// `meta priority`; it can be set.
    Priority,
    /// `meta skuid`, which only packets from a local socket have.
    Skuid,
    /// `ether saddr`
    EtherSaddr,
    /// `ether daddr`
    EtherDaddr,
    /// `ether type`
    EtherType,
    /// `@ll,112,16`: the priority and id in a VLAN tag, whichever its type.
    VlanTag,
    /// `arp saddr ip`
    ArpSaddrIp,
    /// `arp saddr ether`
    ArpSaddrEther,
    /// `ip saddr` or `ip6 saddr`
    Saddr(Ip),
    /// `ip daddr` or `ip6 daddr`
    Daddr(Ip),
    /// `ip frag-off`, with the flags in its three highest bits.
    IpFragOff,
    /// The same 16 bits of IPv6's fragment header, with the offset in the 13 highest: `frag frag-off`.
    Ip6FragOff,
    /// `th sport`
    Sport,
    /// `th dport`
    Dport,
    /// `tcp flags`
    TcpFlags,
    /// `icmp type`
    IcmpType,
    /// `icmpv6 type`
    Icmpv6Type,
    /// `@th,64,128`: the target of a neighbour advertisement. `nft` takes it for a number, and cannot load a
    /// saved rule that looks it up in a named set.
    NdTarget,
    /// `ct state`
    CtState,
    /// `ct status`
    CtStatus,
    /// `ct direction`: 1 for a reply.
    CtDirection,
    /// `ct original ip daddr` or `ct original ip6 daddr`
    OriginalDaddr(Ip),
    /// `ct original ip saddr` or `ct original ip6 saddr`
    OriginalSaddr(Ip),
    /// `ct reply ip daddr` or `ct reply ip6 daddr`: the flow's source after translation.
    ReplyDaddr(Ip),
    /// `ct reply ip saddr` or `ct reply ip6 saddr`: the flow's destination after translation.
    ReplySaddr(Ip),
    /// `ct original proto-dst`
    OriginalDport,
    /// `meta mark`; it can be set.
    Mark,
    /// `fib saddr type`
    SaddrType,
    /// `fib daddr type`
    DaddrType,
    /// `fib saddr . iif oif`: 1 if answers to the sender would leave by the interface that the packet came by, else 0.
    ReversePath,
    /// `numgen random mod N`
    Random(u32),
    /// `jhash ip saddr mod N`, with the same seed on all hosts.
    SaddrHash(Ip, u32),
    /// A constant zero, as a part of a key.
    Zero(Type),
}

impl Field {
    /// The type of its values.
    pub const fn kind(self) -> Type {
        match self {
            Self::Iifname | Self::Oifname => Type::Ifname,
            Self::Iif => Type::Ifindex,
            Self::L4proto => Type::Protocol,
            Self::Priority => Type::Classid,
            Self::EtherSaddr | Self::EtherDaddr | Self::ArpSaddrEther => Type::Mac,
            Self::EtherType => Type::EtherType,
            Self::VlanTag | Self::IpFragOff | Self::Ip6FragOff => Type::Bytes(2),
            Self::ArpSaddrIp => Type::Addr(Ip::V4),
            Self::Saddr(ip)
            | Self::Daddr(ip)
            | Self::OriginalDaddr(ip)
            | Self::OriginalSaddr(ip)
            | Self::ReplySaddr(ip)
            | Self::ReplyDaddr(ip) => Type::Addr(ip),
            Self::Sport | Self::Dport | Self::OriginalDport => Type::Port,
            Self::TcpFlags | Self::CtDirection => Type::Bytes(1),
            Self::IcmpType => Type::IcmpType,
            Self::Icmpv6Type => Type::Icmpv6Type,
            Self::NdTarget => Type::Bytes(16),
            Self::Mark => Type::Mark,
            Self::Skuid
            | Self::CtState
            | Self::CtStatus
            | Self::SaddrType
            | Self::DaddrType
            | Self::ReversePath
            | Self::SaddrHash(..)
            | Self::Random(_) => Type::Integer,
            Self::Zero(kind) => kind,
        }
    }
}

/// What becomes of a packet.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Verdict {
    /// It leaves this base chain; others may still drop it.
    Accept,
    /// It is dropped.
    Drop,
    /// It returns to the chain that jumped.
    Return,
    /// It passes another chain and comes back.
    Jump(Name),
    /// It passes another chain instead of the rest of this one.
    Goto(Name),
}

/// What a field is compared with.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Test {
    /// One value.
    Equal(Value),
    /// The beginning of an interface's name.
    StartsWith(String),
    /// The addresses of a subnet.
    Subnet(Cidr),
    /// A range of numbers.
    Range(RangeInclusive<u32>),
    /// Some bits of a number.
    Masked {
        /// The bits that count.
        mask: u32,
        /// What they are.
        value: u32,
    },
    /// An anonymous set. Each is an object in the kernel, so thousands of them are slow to write.
    OneOf(Vec<Value>),
}

/// A map in which a rule looks a field up. The rule ends if the key is missing.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Map {
    /// One of the table's.
    Named(Name),
    /// An anonymous one.
    Inline(Vec<(Value, Data)>),
}

impl Map {
    /// The table's map of this name.
    pub fn named(name: impl Into<Name>) -> Self {
        Self::Named(name.into())
    }

    /// An anonymous map with these elements.
    pub fn inline(elements: impl IntoIterator<Item = (impl Into<Value>, impl Into<Data>)>) -> Self {
        let elements = elements.into_iter();
        Self::Inline(elements.map(|(key, data)| (key.into(), data.into())).collect())
    }
}

/// Where a statement gets a value.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Source {
    /// A constant.
    Value(Value),
    /// What a map gives for a field.
    Map(Field, Map),
}

impl<T: Into<Value>> From<T> for Source {
    fn from(value: T) -> Self {
        Self::Value(value.into())
    }
}

/// A match or a statement. The methods of [`Rule`] describe them.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[expect(missing_docs, reason = "the methods that add them describe them")]
pub enum Step {
    Ip(Ip),
    Match { field: Field, test: Test, is_negated: bool },
    Lookup { key: Vec<Field>, set: Name, is_negated: bool },
    Record { key: Vec<Field>, set: Name, refreshes: bool, counts: bool },
    Assign(Field, Source),
    MarkBits { mask: u32, value: u32 },
    Vmap(Field, Map),
    Counter,
    Notrack,
    Masquerade,
    Snat(IpAddr),
    KeepSource(Ip),
    Dnat { ip: Ip, addr: Source, port: u16 },
    Reject,
    RejectWithReset,
    Verdict(Verdict),
}

/// A rule. It ends for a packet at the first match that fails.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
#[must_use]
pub struct Rule {
    /// Its matches and statements.
    pub steps: Vec<Step>,
}

/// Matches.
impl Rule {
    /// A rule that matches all packets and does nothing.
    pub fn new() -> Self {
        Self::default()
    }

    fn step(mut self, step: Step) -> Self {
        self.steps.push(step);
        self
    }

    /// Matches if the field passes the test.
    pub fn is(self, field: Field, test: Test) -> Self {
        self.step(Step::Match { field, test, is_negated: false })
    }

    /// Matches if the packet has the field, and it fails the test.
    pub fn is_not(self, field: Field, test: Test) -> Self {
        self.step(Step::Match { field, test, is_negated: true })
    }

    /// `field value`
    pub fn eq(self, field: Field, value: impl Into<Value>) -> Self {
        self.is(field, Test::Equal(value.into()))
    }

    /// `field != value`
    pub fn ne(self, field: Field, value: impl Into<Value>) -> Self {
        self.is_not(field, Test::Equal(value.into()))
    }

    /// `field { values }`
    pub fn one_of(self, field: Field, values: impl IntoIterator<Item = impl Into<Value>>) -> Self {
        self.is(field, Test::OneOf(values.into_iter().map(Into::into).collect()))
    }

    /// `field != { values }`
    pub fn none_of(self, field: Field, values: impl IntoIterator<Item = impl Into<Value>>) -> Self {
        self.is_not(field, Test::OneOf(values.into_iter().map(Into::into).collect()))
    }

    /// `field "prefix*"`
    pub fn starts_with(self, field: Field, prefix: &str) -> Self {
        self.is(field, Test::StartsWith(prefix.to_owned()))
    }

    /// `field first-last`
    pub fn in_range(self, field: Field, range: RangeInclusive<impl Into<u32> + Copy>) -> Self {
        self.is(field, Test::Range((*range.start()).into()..=(*range.end()).into()))
    }

    /// `ip saddr subnet`, with [`Field::Saddr`] or [`Field::Daddr`] as `field`.
    pub fn in_subnet(self, field: fn(Ip) -> Field, subnet: Cidr) -> Self {
        self.is(field(Ip::of(subnet.addr())), Test::Subnet(subnet))
    }

    /// `ip saddr != subnet`, with [`Field::Saddr`] or [`Field::Daddr`] as `field`.
    pub fn not_in_subnet(self, field: fn(Ip) -> Field, subnet: Cidr) -> Self {
        self.is_not(field(Ip::of(subnet.addr())), Test::Subnet(subnet))
    }

    /// `field & mask == value`
    pub fn masked_eq(self, field: Field, mask: u32, value: u32) -> Self {
        self.is(field, Test::Masked { mask, value })
    }

    /// `field & mask != value`
    pub fn masked_ne(self, field: Field, mask: u32, value: u32) -> Self {
        self.is_not(field, Test::Masked { mask, value })
    }

    /// `field . field @set`
    pub fn in_set(self, key: impl Into<Vec<Field>>, set: impl Into<Name>) -> Self {
        self.step(Step::Lookup { key: key.into(), set: set.into(), is_negated: false })
    }

    /// `field . field != @set`
    pub fn not_in_set(self, key: impl Into<Vec<Field>>, set: impl Into<Name>) -> Self {
        self.step(Step::Lookup { key: key.into(), set: set.into(), is_negated: true })
    }

    /// Matches the packets of an IP version.
    pub fn ip(self, ip: Ip) -> Self {
        self.step(Step::Ip(ip))
    }

    /// `meta l4proto tcp`
    pub fn tcp(self) -> Self {
        self.eq(Field::L4proto, protocol::TCP)
    }

    /// `meta l4proto udp`
    pub fn udp(self) -> Self {
        self.eq(Field::L4proto, protocol::UDP)
    }

    /// `tcp flags & (syn | ack) != syn`: any TCP segment but the first of a connection.
    pub fn tcp_not_opening(self) -> Self {
        self.masked_ne(Field::TcpFlags, 0x12, 0x02)
    }

    /// Matches the fragments of a packet but the first.
    pub fn later_fragment(self, ip: Ip) -> Self {
        match ip {
            Ip::V4 => self.masked_ne(Field::IpFragOff, 0x1fff, 0),
            Ip::V6 => self.masked_ne(Field::Ip6FragOff, 0xfff8, 0),
        }
    }

    /// `ct state new`
    pub fn ct_new(self) -> Self {
        self.masked_ne(Field::CtState, 0x08, 0)
    }

    /// `ct state established,related`
    pub fn ct_established(self) -> Self {
        self.masked_ne(Field::CtState, 0x06, 0)
    }

    /// `ct state invalid`
    pub fn ct_invalid(self) -> Self {
        self.masked_ne(Field::CtState, 0x01, 0)
    }

    /// `ct direction original`
    pub fn ct_original(self) -> Self {
        self.eq(Field::CtDirection, 0_u8)
    }

    /// `ct direction reply`
    pub fn ct_reply(self) -> Self {
        self.eq(Field::CtDirection, 1_u8)
    }

    /// `ct status dnat`
    pub fn ct_dnat(self) -> Self {
        self.masked_ne(Field::CtStatus, 0x20, 0)
    }
}

/// Statements.
impl Rule {
    /// `add @set { key }`: adds an element to a dynamic set, unless it is there.
    pub fn add_to(self, set: impl Into<Name>, key: impl Into<Vec<Field>>) -> Self {
        self.record(set.into(), key.into(), false, false)
    }

    /// `update @set { key }`: adds an element to a dynamic set, or starts its timeout again.
    pub fn update(self, set: impl Into<Name>, key: impl Into<Vec<Field>>) -> Self {
        self.record(set.into(), key.into(), true, false)
    }

    /// `update @set { key counter }`: as [`Self::update`], and counts the packet for the element.
    pub fn update_counting(self, set: impl Into<Name>, key: impl Into<Vec<Field>>) -> Self {
        self.record(set.into(), key.into(), true, true)
    }

    fn record(self, set: Name, key: Vec<Field>, refreshes: bool, counts: bool) -> Self {
        self.step(Step::Record { key, set, refreshes, counts })
    }

    /// `field set source`, for [`Field::Priority`] and [`Field::Mark`].
    pub fn set(self, field: Field, source: impl Into<Source>) -> Self {
        self.step(Step::Assign(field, source.into()))
    }

    /// `meta mark set meta mark | bits`
    pub fn set_mark_bits(self, bits: u32) -> Self {
        self.step(Step::MarkBits { mask: bits, value: bits })
    }

    /// `meta mark set meta mark & ~bits`
    pub fn clear_mark_bits(self, bits: u32) -> Self {
        self.step(Step::MarkBits { mask: bits, value: 0 })
    }

    /// `field vmap map`
    pub fn vmap(self, field: Field, map: Map) -> Self {
        self.step(Step::Vmap(field, map))
    }

    /// `counter`
    pub fn counter(self) -> Self {
        self.step(Step::Counter)
    }

    /// `notrack`
    pub fn notrack(self) -> Self {
        self.step(Step::Notrack)
    }

    /// `masquerade`
    pub fn masquerade(self) -> Self {
        self.step(Step::Masquerade)
    }

    /// `snat to addr`
    pub fn snat(self, addr: IpAddr) -> Self {
        self.step(Step::Snat(addr))
    }

    /// `snat ip to ip saddr`, after which no other rule translates the flow's source.
    pub fn keep_source(self, ip: Ip) -> Self {
        self.step(Step::KeepSource(ip))
    }

    /// `dnat ip to addr:port`
    pub fn dnat(self, ip: Ip, addr: impl Into<Source>, port: u16) -> Self {
        let addr = addr.into();
        self.step(Step::Dnat { ip, addr, port })
    }

    /// `reject`, with "port unreachable".
    pub fn reject(self) -> Self {
        self.step(Step::Reject)
    }

    /// `reject with tcp reset`; it matches only TCP.
    pub fn reject_with_reset(self) -> Self {
        self.step(Step::RejectWithReset)
    }

    /// Ends the rule with a verdict.
    pub fn verdict(self, verdict: Verdict) -> Self {
        self.step(Step::Verdict(verdict))
    }

    /// `accept`
    pub fn accept(self) -> Self {
        self.verdict(Verdict::Accept)
    }

    /// `drop`
    pub fn drop(self) -> Self {
        self.verdict(Verdict::Drop)
    }

    /// `return`
    pub fn ret(self) -> Self {
        self.verdict(Verdict::Return)
    }

    /// `jump chain`
    pub fn jump(self, chain: impl Into<Name>) -> Self {
        self.verdict(Verdict::Jump(chain.into()))
    }

    /// `goto chain`
    pub fn goto(self, chain: impl Into<Name>) -> Self {
        self.verdict(Verdict::Goto(chain.into()))
    }
}
