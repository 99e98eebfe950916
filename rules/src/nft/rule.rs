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
    /// IP version 4.
    V4,
    /// IP version 6.
    V6,
}

impl Ip {
    /// Both IP versions, IPv4 first.
    pub const ALL: [Self; 2] = [Self::V4, Self::V6];

    /// Returns the IP version of an address.
    pub const fn of(addr: IpAddr) -> Self {
        if addr.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    /// Returns `ip` or `ip6`, for the names of sets and chains.
    pub const fn name(self) -> &'static str {
        match self {
            Self::V4 => "ip",
            Self::V6 => "ip6",
        }
    }
}

/// A field of a packet, or of its metadata, that a rule reads. Each variant gives its spelling in `nft`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Field {
    /// The name of the input interface: `iifname`.
    Iifname,
    /// The name of the output interface: `oifname`.
    Oifname,
    /// The index of the input interface: `iif`.
    Iif,
    /// The link group of the input interface: `iifgroup`.
    Iifgroup,
    /// The link group of the output interface: `oifgroup`.
    Oifgroup,
    /// The transport protocol: `meta l4proto`.
    L4proto,
    /// The packet's priority, which a rule can also set: `meta priority`.
    Priority,
    /// The user of the sending socket, which only packets from a local socket have: `meta skuid`.
    Skuid,
    /// The kind of a frame's destination, 0 for this host: `meta pkttype`.
    PacketType,
    /// The source MAC: `ether saddr`.
    EtherSaddr,
    /// The destination MAC: `ether daddr`.
    EtherDaddr,
    /// The frame's EtherType: `ether type`.
    EtherType,
    /// The priority and id in a VLAN tag of any type: `@ll,112,16`.
    VlanTag,
    /// The sender's IP address in an ARP message: `arp saddr ip`.
    ArpSaddrIp,
    /// The sender's MAC in an ARP message: `arp saddr ether`.
    ArpSaddrEther,
    /// The source address: `ip saddr` or `ip6 saddr`.
    Saddr(Ip),
    /// The destination address: `ip daddr` or `ip6 daddr`.
    Daddr(Ip),
    /// The IPv4 fragment offset, with the flags in the three highest bits: `ip frag-off`.
    IpFragOff,
    /// The 16 bits of IPv6's fragment header that have the offset in the 13 highest: `frag frag-off`.
    Ip6FragOff,
    /// The source port: `th sport`.
    Sport,
    /// The destination port: `th dport`.
    Dport,
    /// The flags of a TCP segment: `tcp flags`.
    TcpFlags,
    /// The type of an ICMP message: `icmp type`.
    IcmpType,
    /// The type of an ICMPv6 message: `icmpv6 type`.
    Icmpv6Type,
    /// The target of a neighbour advertisement: `@th,64,128`. `nft` takes it for a number, and cannot load a
    /// saved rule that looks it up in a named set.
    NdTarget,
    /// The packet's state in connection tracking: `ct state`.
    CtState,
    /// The status bits of the tracked flow: `ct status`.
    CtStatus,
    /// The packet's direction in its flow, 1 for a reply: `ct direction`.
    CtDirection,
    /// The flow's destination before translation: `ct original ip daddr` or `ct original ip6 daddr`.
    OriginalDaddr(Ip),
    /// The flow's source before translation: `ct original ip saddr` or `ct original ip6 saddr`.
    OriginalSaddr(Ip),
    /// The flow's source after translation: `ct reply ip daddr` or `ct reply ip6 daddr`.
    ReplyDaddr(Ip),
    /// The flow's destination after translation: `ct reply ip saddr` or `ct reply ip6 saddr`.
    ReplySaddr(Ip),
    /// The flow's destination port before translation: `ct original proto-dst`.
    OriginalDport,
    /// The packet's mark, which a rule can also set: `meta mark`.
    Mark,
    /// The routing type of the source address, such as local: `fib saddr type`.
    SaddrType,
    /// The routing type of the destination address, such as local: `fib daddr type`.
    DaddrType,
    /// The reverse path check, `fib saddr . iif oif`: 1 if replies to the sender would leave by the interface that the
    /// packet came by, else 0.
    ReversePath,
    /// A random number below N: `numgen random mod N`.
    Random(u32),
    /// A hash of the source address, with the same seed on all hosts: `jhash ip saddr mod N`.
    SaddrHash(Ip, u32),
    /// A constant zero, as a part of a key.
    Zero(Type),
}

impl Field {
    /// Returns the type of the field's values.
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
            Self::TcpFlags | Self::CtDirection | Self::PacketType => Type::Bytes(1),
            Self::IcmpType => Type::IcmpType,
            Self::Icmpv6Type => Type::Icmpv6Type,
            Self::NdTarget => Type::Bytes(16),
            Self::Mark => Type::Mark,
            Self::Skuid
            | Self::Iifgroup
            | Self::Oifgroup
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

/// An nftables verdict, which decides what happens next to a packet.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Verdict {
    /// The packet leaves this base chain; other base chains may still drop it.
    Accept,
    /// The packet is dropped.
    Drop,
    /// The packet returns to the chain that jumped to this one.
    Return,
    /// The packet traverses another chain and comes back.
    Jump(Name),
    /// The packet traverses another chain instead of the rest of this one.
    Goto(Name),
}

/// The comparison that a rule applies to a field.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Test {
    /// The field equals this value.
    Equal(Value),
    /// The interface's name starts with this prefix.
    StartsWith(String),
    /// The address is in this subnet.
    Subnet(Cidr),
    /// The number is in this range.
    Range(RangeInclusive<u32>),
    /// Some bits of the number have a given value.
    Masked {
        /// The bits that are compared.
        mask: u32,
        /// The value that the masked bits must have.
        value: u32,
    },
    /// The field is in an anonymous set. Each such set is an object in the kernel, so thousands are slow to write.
    OneOf(Vec<Value>),
}

/// A map in which a rule looks a field up. The rule ends if the key is missing.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Map {
    /// A named map of the table.
    Named(Name),
    /// An anonymous map with these elements.
    Inline(Vec<(Value, Data)>),
}

impl Map {
    /// Refers to the table's map of this name.
    pub fn named(name: impl Into<Name>) -> Self {
        Self::Named(name.into())
    }

    /// Creates an anonymous map with these elements.
    pub fn inline(elements: impl IntoIterator<Item = (impl Into<Value>, impl Into<Data>)>) -> Self {
        Self::Inline(elements.into_iter().map(|(key, data)| (key.into(), data.into())).collect())
    }
}

/// The source of the value that a statement uses.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Source {
    /// A constant value.
    Value(Value),
    /// The value that a map holds for a field of the packet.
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
    Delete { key: Vec<Field>, set: Name },
    OverRate { key: Vec<Field>, set: Name, per_second: u32 },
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

/// An nftables rule. Its evaluation ends at the first match that fails.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
#[must_use]
pub struct Rule {
    /// The rule's matches and statements, in the order of evaluation.
    pub steps: Vec<Step>,
}

/// The methods that append a match to a rule.
impl Rule {
    /// Creates a rule that matches all packets and does nothing.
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

    /// Matches if the packet has the field, and the field fails the test.
    pub fn is_not(self, field: Field, test: Test) -> Self {
        self.step(Step::Match { field, test, is_negated: true })
    }

    /// Matches if the field equals the value: `field value`.
    pub fn eq(self, field: Field, value: impl Into<Value>) -> Self {
        self.is(field, Test::Equal(value.into()))
    }

    /// Matches if the field differs from the value: `field != value`.
    pub fn ne(self, field: Field, value: impl Into<Value>) -> Self {
        self.is_not(field, Test::Equal(value.into()))
    }

    /// Matches if the field has one of these values: `field { values }`.
    pub fn one_of(self, field: Field, values: impl IntoIterator<Item = impl Into<Value>>) -> Self {
        self.is(field, Test::OneOf(values.into_iter().map(Into::into).collect()))
    }

    /// Matches if the field has none of these values: `field != { values }`.
    pub fn none_of(self, field: Field, values: impl IntoIterator<Item = impl Into<Value>>) -> Self {
        self.is_not(field, Test::OneOf(values.into_iter().map(Into::into).collect()))
    }

    /// Matches if an interface's name is one of these. A single name needs no set.
    pub fn on_links(self, field: Field, names: &[&str]) -> Self {
        match names {
            [name] => self.eq(field, *name),
            _ => self.one_of(field, names.iter().copied()),
        }
    }

    /// Matches if an interface's name is none of these.
    pub fn not_on_links(self, field: Field, names: &[&str]) -> Self {
        names.iter().fold(self, |rule, name| rule.ne(field, *name))
    }

    /// Matches if an interface's name starts with the prefix: `field "prefix*"`.
    pub fn starts_with(self, field: Field, prefix: &str) -> Self {
        self.is(field, Test::StartsWith(prefix.to_owned()))
    }

    /// Matches if the field is in the range: `field first-last`.
    pub fn in_range(self, field: Field, range: RangeInclusive<impl Into<u32> + Copy>) -> Self {
        self.is(field, Test::Range((*range.start()).into()..=(*range.end()).into()))
    }

    /// Matches if an address field, such as [`Field::Saddr`], is in the subnet: `ip saddr subnet`.
    pub fn in_subnet(self, field: fn(Ip) -> Field, subnet: Cidr) -> Self {
        self.is(field(Ip::of(subnet.addr())), Test::Subnet(subnet))
    }

    /// Matches if an address field, such as [`Field::Saddr`], is outside the subnet: `ip saddr != subnet`.
    pub fn not_in_subnet(self, field: fn(Ip) -> Field, subnet: Cidr) -> Self {
        self.is_not(field(Ip::of(subnet.addr())), Test::Subnet(subnet))
    }

    /// Matches if the masked bits of the field equal the value: `field & mask == value`.
    pub fn masked_eq(self, field: Field, mask: u32, value: u32) -> Self {
        self.is(field, Test::Masked { mask, value })
    }

    /// Matches if the masked bits of the field differ from the value: `field & mask != value`.
    pub fn masked_ne(self, field: Field, mask: u32, value: u32) -> Self {
        self.is_not(field, Test::Masked { mask, value })
    }

    /// Matches if the concatenated fields are an element of a named set: `field . field @set`.
    pub fn in_set(self, key: impl Into<Vec<Field>>, set: impl Into<Name>) -> Self {
        self.step(Step::Lookup { key: key.into(), set: set.into(), is_negated: false })
    }

    /// Matches if the concatenated fields are not an element of a named set: `field . field != @set`.
    pub fn not_in_set(self, key: impl Into<Vec<Field>>, set: impl Into<Name>) -> Self {
        self.step(Step::Lookup { key: key.into(), set: set.into(), is_negated: true })
    }

    /// Matches the packets beyond a rate, which each element of a dynamic set has to itself:
    /// `update @set { key limit rate over N/second burst N packets }`.
    pub fn over_rate(self, key: impl Into<Vec<Field>>, set: impl Into<Name>, per_second: u32) -> Self {
        self.step(Step::OverRate { key: key.into(), set: set.into(), per_second })
    }

    /// Matches the packets of an IP version.
    pub fn ip(self, ip: Ip) -> Self {
        self.step(Step::Ip(ip))
    }

    /// Matches TCP segments: `meta l4proto tcp`.
    pub fn tcp(self) -> Self {
        self.eq(Field::L4proto, protocol::TCP)
    }

    /// Matches UDP datagrams: `meta l4proto udp`.
    pub fn udp(self) -> Self {
        self.eq(Field::L4proto, protocol::UDP)
    }

    /// Matches any TCP segment but the first of a connection: `tcp flags & (syn | ack) != syn`.
    pub fn tcp_not_opening(self) -> Self {
        self.masked_ne(Field::TcpFlags, 0x12, 0x02)
    }

    /// Matches all fragments of a packet except the first.
    pub fn later_fragment(self, ip: Ip) -> Self {
        match ip {
            Ip::V4 => self.masked_ne(Field::IpFragOff, 0x1fff, 0),
            Ip::V6 => self.masked_ne(Field::Ip6FragOff, 0xfff8, 0),
        }
    }

    /// Matches packets that start a tracked flow: `ct state new`.
    pub fn ct_new(self) -> Self {
        self.masked_ne(Field::CtState, 0x08, 0)
    }

    /// Matches packets of an established flow, or related to one: `ct state established,related`.
    pub fn ct_established(self) -> Self {
        self.masked_ne(Field::CtState, 0x06, 0)
    }

    /// Matches packets that connection tracking finds invalid: `ct state invalid`.
    pub fn ct_invalid(self) -> Self {
        self.masked_ne(Field::CtState, 0x01, 0)
    }

    /// Matches packets from the end that started their flow: `ct direction original`.
    pub fn ct_original(self) -> Self {
        self.eq(Field::CtDirection, 0_u8)
    }

    /// Matches the replies of a tracked flow: `ct direction reply`.
    pub fn ct_reply(self) -> Self {
        self.eq(Field::CtDirection, 1_u8)
    }

    /// Matches packets of a flow whose destination was translated: `ct status dnat`.
    pub fn ct_dnat(self) -> Self {
        self.masked_ne(Field::CtStatus, 0x20, 0)
    }
}

/// The methods that append a statement to a rule.
impl Rule {
    /// Adds an element to a dynamic set, unless it is there: `add @set { key }`.
    pub fn add_to(self, set: impl Into<Name>, key: impl Into<Vec<Field>>) -> Self {
        self.record(set.into(), key.into(), false, false)
    }

    /// Adds an element to a dynamic set, or restarts its timeout: `update @set { key }`.
    pub fn update(self, set: impl Into<Name>, key: impl Into<Vec<Field>>) -> Self {
        self.record(set.into(), key.into(), true, false)
    }

    /// Adds or refreshes an element of a dynamic set, and counts the packet for it: `update @set { key counter }`.
    pub fn update_counting(self, set: impl Into<Name>, key: impl Into<Vec<Field>>) -> Self {
        self.record(set.into(), key.into(), true, true)
    }

    /// Deletes an element of a dynamic set, if it is there: `delete @set { key }`.
    pub fn delete_from(self, set: impl Into<Name>, key: impl Into<Vec<Field>>) -> Self {
        self.step(Step::Delete { key: key.into(), set: set.into() })
    }

    fn record(self, set: Name, key: Vec<Field>, refreshes: bool, counts: bool) -> Self {
        self.step(Step::Record { key, set, refreshes, counts })
    }

    /// Assigns a value to [`Field::Priority`] or [`Field::Mark`]: `field set source`.
    pub fn set(self, field: Field, source: impl Into<Source>) -> Self {
        self.step(Step::Assign(field, source.into()))
    }

    /// Sets bits of the packet's mark: `meta mark set meta mark | bits`.
    pub fn set_mark_bits(self, bits: u32) -> Self {
        self.step(Step::MarkBits { mask: bits, value: bits })
    }

    /// Clears bits of the packet's mark: `meta mark set meta mark & ~bits`.
    pub fn clear_mark_bits(self, bits: u32) -> Self {
        self.step(Step::MarkBits { mask: bits, value: 0 })
    }

    /// Takes the verdict from a map, by the value of a field: `field vmap map`.
    pub fn vmap(self, field: Field, map: Map) -> Self {
        self.step(Step::Vmap(field, map))
    }

    /// Counts the packets that reach this point of the rule: `counter`.
    pub fn counter(self) -> Self {
        self.step(Step::Counter)
    }

    /// Exempts the packet from connection tracking: `notrack`.
    pub fn notrack(self) -> Self {
        self.step(Step::Notrack)
    }

    /// Translates the flow's source to an address of the output interface: `masquerade`.
    pub fn masquerade(self) -> Self {
        self.step(Step::Masquerade)
    }

    /// Translates the flow's source to this address: `snat to addr`.
    pub fn snat(self, addr: IpAddr) -> Self {
        self.step(Step::Snat(addr))
    }

    /// Translates the flow's source to itself, so that no other rule translates it: `snat ip to ip saddr`.
    pub fn keep_source(self, ip: Ip) -> Self {
        self.step(Step::KeepSource(ip))
    }

    /// Translates the flow's destination: `dnat ip to addr:port`.
    pub fn dnat(self, ip: Ip, addr: impl Into<Source>, port: u16) -> Self {
        self.step(Step::Dnat { ip, addr: addr.into(), port })
    }

    /// Rejects the packet with the ICMP error "port unreachable": `reject`.
    pub fn reject(self) -> Self {
        self.step(Step::Reject)
    }

    /// Rejects a TCP segment with a reset, and matches no other packet: `reject with tcp reset`.
    pub fn reject_with_reset(self) -> Self {
        self.step(Step::RejectWithReset)
    }

    /// Ends the rule with a verdict.
    pub fn verdict(self, verdict: Verdict) -> Self {
        self.step(Step::Verdict(verdict))
    }

    /// Ends the rule by accepting the packet: `accept`.
    pub fn accept(self) -> Self {
        self.verdict(Verdict::Accept)
    }

    /// Ends the rule by dropping the packet: `drop`.
    pub fn drop(self) -> Self {
        self.verdict(Verdict::Drop)
    }

    /// Ends the rule by returning to the calling chain: `return`.
    pub fn ret(self) -> Self {
        self.verdict(Verdict::Return)
    }

    /// Ends the rule by calling another chain, from which the packet may return: `jump chain`.
    pub fn jump(self, chain: impl Into<Name>) -> Self {
        self.verdict(Verdict::Jump(chain.into()))
    }

    /// Ends the rule by continuing in another chain, without returning to this one: `goto chain`.
    pub fn goto(self, chain: impl Into<Name>) -> Self {
        self.verdict(Verdict::Goto(chain.into()))
    }
}
