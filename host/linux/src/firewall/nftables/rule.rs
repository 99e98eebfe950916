//! Compiles a rule to the kernel's expressions.
//!
//! The expressions are those that `nft --debug=netlink` shows for the rule, so every version of `nft` can print it.
//! Each expression numbers its attributes from 1, in the order of its `enum nft_…_attributes`.

use std::hash::{DefaultHasher, Hash, Hasher};

use nix::libc;
use weft_rules::nft::{Data, Family, Field, Ip, Map, Rule, Set, Source, Step, Test, Type, Value, protocol};

use super::error::{Cause, Feature};
use super::message::Writer;
use super::values::{encode, is_in_host_order, length, write_value, write_verdict};

/// The template from which the kernel generates the name of an anonymous set.
pub(super) const ANONYMOUS_SET: &str = "__set%d";

const VERDICT_REGISTER: u32 = libc::NFT_REG_VERDICT as u32;
/// The first of the registers of 32 bits; a longer value runs on into the next ones.
const REGISTER: u32 = libc::NFT_REG32_00 as u32;
/// The first register after an IPv6 address in [`REGISTER`].
const PORT_REGISTER: u32 = REGISTER + 4;

pub(super) const FIB_SADDR: u32 = 1;
const FIB_DADDR: u32 = 1 << 1;
pub(super) const FIB_IIF: u32 = 1 << 3;
const FIB_PRESENT: u32 = 1 << 5;
const FIB_RESULT_OIF: u32 = 1;
const FIB_RESULT_ADDRTYPE: u32 = 3;
const CT_SRC_IP: u32 = 19;
const CT_DST_IP: u32 = 20;
const CT_SRC_IP6: u32 = 21;
const CT_DST_IP6: u32 = 22;
const CT_ORIGINAL: u8 = 0;
const CT_REPLY: u8 = 1;
const NAT_RANGE_PROTO_SPECIFIED: u32 = 2;
/// The seed of the source address hash: weft's port number. Without a seed the kernel would choose one for each rule.
const HASH_SEED: u32 = 6783;

/// A rule compiled to the kernel's expressions.
#[derive(Debug)]
pub(super) struct CompiledRule {
    family: Family,
    /// The encoded list of expressions.
    pub(super) expressions: Vec<u8>,
    /// The anonymous sets that must be added before the rule, with ids from `first_id` on.
    pub(super) sets: Vec<Set>,
    first_id: u32,
    /// The optional parts of the kernel that the rule uses.
    pub(super) features: Vec<Feature>,
    /// The packet's ethertype, if the matches so far have established it.
    ether_type: Option<u16>,
    /// The packet's transport protocol, if the matches so far have established it.
    transport: Option<u8>,
}

/// Compiles a rule for a table of this family. Its anonymous sets are numbered from `first_id`.
pub(super) fn compile(rule: &Rule, family: Family, first_id: u32) -> Result<CompiledRule, Cause> {
    let mut compiled = CompiledRule {
        family,
        expressions: Vec::new(),
        sets: Vec::new(),
        first_id,
        features: Vec::new(),
        ether_type: None,
        transport: None,
    };
    for step in &rule.steps {
        compiled.step(step)?;
    }
    Ok(compiled)
}

/// Returns the user data by which a rule is recognised in a listing: a hash, in an entry of a type that `nft` ignores.
/// The hash includes weft's version, since another release may compile the rule differently.
pub(super) fn fingerprint(rule: &Rule) -> Vec<u8> {
    let mut hasher = DefaultHasher::new();
    (env!("CARGO_PKG_VERSION"), rule).hash(&mut hasher);
    [&[b'w', 8][..], &hasher.finish().to_ne_bytes()].concat()
}

impl CompiledRule {
    fn step(&mut self, step: &Step) -> Result<(), Cause> {
        match step {
            Step::Ip(ip) => self.require_ip(*ip),
            Step::Match { field, test, is_negated } => self.test(*field, test, *is_negated)?,
            Step::Lookup { key, set, is_negated } => {
                self.load(key);
                self.lookup((set, None), None, *is_negated);
            }
            Step::Record { key, set, refreshes, counts } => {
                self.load(key);
                if *counts {
                    self.features.extend(Feature::of_expression("counter"));
                }
                self.expression("dynset", |out| {
                    out.text(1, set).number(3, u32::from(*refreshes)).number(4, REGISTER);
                    if *counts {
                        out.nested(7, |out| {
                            out.text(1, "counter").encoded(2, &[]);
                        });
                    }
                });
            }
            Step::Delete { key, set } => {
                /// `NFT_DYNSET_OP_DELETE` in linux/netfilter/nf_tables.h.
                const DELETE: u32 = 2;
                self.load(key);
                self.expression("dynset", |out| {
                    out.text(1, set).number(3, DELETE).number(4, REGISTER);
                });
            }
            Step::OverRate { key, set, per_second } => {
                self.load(key);
                self.expression("dynset", |out| {
                    out.text(1, set).number(3, libc::NFT_DYNSET_OP_UPDATE as u32).number(4, REGISTER).nested(
                        7,
                        |out| {
                            out.text(1, "limit").nested(2, |out| {
                                out.bytes(1, &u64::from(*per_second).to_be_bytes()).bytes(2, &1_u64.to_be_bytes());
                                out.number(3, *per_second).number(5, libc::NFT_LIMIT_F_INV as u32);
                            });
                        },
                    );
                });
            }
            Step::Assign(field, source) => {
                self.load_source(field.kind(), source)?;
                if *field == Field::Priority {
                    self.numeric_expression("meta", &[(2, libc::NFT_META_PRIORITY as u32), (3, REGISTER)]);
                } else if *field == Field::Mark {
                    self.numeric_expression("meta", &[(2, libc::NFT_META_MARK as u32), (3, REGISTER)]);
                } else {
                    return Err(Cause::Invalid(format!("{field:?} cannot be set")));
                }
            }
            Step::MarkBits { mask, value } => {
                self.load(&[Field::Mark]);
                self.bitwise(&(!mask).to_ne_bytes(), &value.to_ne_bytes());
                self.numeric_expression("meta", &[(2, libc::NFT_META_MARK as u32), (3, REGISTER)]);
            }
            Step::Vmap(field, map) => self.map(*field, map, Type::Verdict, VERDICT_REGISTER),
            Step::Counter => self.numeric_expression("counter", &[]),
            Step::Notrack => self.numeric_expression("notrack", &[]),
            Step::Masquerade => self.numeric_expression("masq", &[]),
            Step::Snat(addr) => {
                let ip = Ip::of(*addr);
                self.load_source(Type::Addr(ip), &(*addr).into())?;
                self.numeric_expression(
                    "nat",
                    &[(1, libc::NFT_NAT_SNAT as u32), (2, nfproto(ip).into()), (3, REGISTER)],
                );
            }
            Step::KeepSource(ip) => {
                self.load(&[Field::Saddr(*ip)]);
                self.numeric_expression(
                    "nat",
                    &[(1, libc::NFT_NAT_SNAT as u32), (2, nfproto(*ip).into()), (3, REGISTER)],
                );
            }
            Step::Dnat { ip, addr, port } => {
                self.load_source(Type::Addr(*ip), addr)?;
                self.immediate(PORT_REGISTER, &port.to_be_bytes());
                self.numeric_expression(
                    "nat",
                    &[
                        (1, libc::NFT_NAT_DNAT as u32),
                        (2, nfproto(*ip).into()),
                        (3, REGISTER),
                        (5, PORT_REGISTER),
                        (7, NAT_RANGE_PROTO_SPECIFIED),
                    ],
                );
            }
            Step::Reject => self.reject(libc::NFT_REJECT_ICMPX_UNREACH, libc::NFT_REJECT_ICMPX_PORT_UNREACH),
            Step::RejectWithReset => {
                self.require_transport(protocol::TCP);
                self.reject(libc::NFT_REJECT_TCP_RST, 0);
            }
            Step::Verdict(verdict) => self.expression("immediate", |out| {
                write_verdict(out.number(1, VERDICT_REGISTER), 2, verdict);
            }),
        }
        Ok(())
    }

    fn test(&mut self, field: Field, test: &Test, is_negated: bool) -> Result<(), Cause> {
        let kind = field.kind();
        let operator = if is_negated { libc::NFT_CMP_NEQ } else { libc::NFT_CMP_EQ };
        self.load(&[field]);
        match test {
            Test::Equal(value) => {
                self.compare(operator, &encode(kind, value)?);
                if field == Field::L4proto
                    && !is_negated
                    && let Value::Number(number) = value
                {
                    self.transport = u8::try_from(*number).ok();
                }
            }
            // Only as many bytes are compared as are given.
            Test::StartsWith(prefix) => self.compare(operator, prefix.as_bytes()),
            Test::Subnet(cidr) => {
                let network = encode(kind, &cidr.subnet().addr().into())?;
                if usize::from(cidr.prefix()) < network.len() * 8 {
                    let mask = !(u128::MAX >> cidr.prefix());
                    self.mask(&mask.to_be_bytes()[..network.len()]);
                }
                self.compare(operator, &network);
            }
            Test::Range(range) => self.range(kind, *range.start(), *range.end(), is_negated)?,
            Test::Masked { mask, value } => {
                self.mask(&encode(kind, &(*mask).into())?);
                self.compare(operator, &encode(kind, &(*value).into())?);
            }
            Test::OneOf(values) => {
                let set = self.add_anonymous_set(Set::new([kind]).with_keys(values.iter().cloned()));
                self.lookup(set, None, is_negated);
            }
        }
        Ok(())
    }

    fn range(&mut self, kind: Type, first: u32, last: u32, is_negated: bool) -> Result<(), Cause> {
        // The kernel compares bytes, so the most significant byte must come first.
        if is_in_host_order(kind) {
            let hton = libc::NFT_BYTEORDER_HTON as u32;
            self.numeric_expression("byteorder", &[(1, REGISTER), (2, REGISTER), (3, hton), (4, 4), (5, 4)]);
        }
        let big_endian = Type::Bytes(length(kind) as u8);
        let from = encode(big_endian, &first.into())?;
        let to = encode(big_endian, &last.into())?;

        if is_negated {
            self.expression("range", |out| {
                write_value(out.number(1, REGISTER).number(2, libc::NFT_RANGE_NEQ as u32), 3, &from);
                write_value(out, 4, &to);
            });
            return Ok(());
        }
        let has_end = to.iter().any(|byte| *byte != u8::MAX);
        if first > 0 || !has_end {
            self.compare(libc::NFT_CMP_GTE, &from);
        }
        if has_end {
            self.compare(libc::NFT_CMP_LTE, &to);
        }
        Ok(())
    }

    /// Loads fields into consecutive registers, after the matches for the protocols that they imply.
    fn load(&mut self, key: &[Field]) {
        for field in key {
            self.require_protocols(*field);
        }
        let mut register = REGISTER;
        for field in key {
            self.load_into(register, *field);
            register += length(field.kind()).div_ceil(4) as u32;
        }
    }

    fn load_into(&mut self, register: u32, field: Field) {
        const LINK: i32 = libc::NFT_PAYLOAD_LL_HEADER;
        const NETWORK: i32 = libc::NFT_PAYLOAD_NETWORK_HEADER;
        const TRANSPORT: i32 = libc::NFT_PAYLOAD_TRANSPORT_HEADER;
        match field {
            Field::Iifname => self.load_meta(register, libc::NFT_META_IIFNAME),
            Field::Oifname => self.load_meta(register, libc::NFT_META_OIFNAME),
            Field::Iif => self.load_meta(register, libc::NFT_META_IIF),
            Field::L4proto => self.load_meta(register, libc::NFT_META_L4PROTO),
            Field::Priority => self.load_meta(register, libc::NFT_META_PRIORITY),
            Field::PacketType => self.load_meta(register, libc::NFT_META_PKTTYPE),
            Field::Iifgroup => self.load_meta(register, libc::NFT_META_IIFGROUP),
            Field::Oifgroup => self.load_meta(register, libc::NFT_META_OIFGROUP),
            Field::Skuid => self.load_meta(register, libc::NFT_META_SKUID),
            Field::Mark => self.load_meta(register, libc::NFT_META_MARK),
            Field::EtherDaddr => self.load_payload(register, field, LINK, 0),
            Field::EtherSaddr => self.load_payload(register, field, LINK, 6),
            Field::EtherType => self.load_payload(register, field, LINK, 12),
            Field::VlanTag => self.load_payload(register, field, LINK, 14),
            Field::ArpSaddrEther => self.load_payload(register, field, NETWORK, 8),
            Field::ArpSaddrIp => self.load_payload(register, field, NETWORK, 14),
            Field::IpFragOff => self.load_payload(register, field, NETWORK, 6),
            Field::Saddr(Ip::V4) => self.load_payload(register, field, NETWORK, 12),
            Field::Daddr(Ip::V4) => self.load_payload(register, field, NETWORK, 16),
            Field::Saddr(Ip::V6) => self.load_payload(register, field, NETWORK, 8),
            Field::Daddr(Ip::V6) => self.load_payload(register, field, NETWORK, 24),
            Field::Sport | Field::IcmpType | Field::Icmpv6Type => self.load_payload(register, field, TRANSPORT, 0),
            Field::Dport => self.load_payload(register, field, TRANSPORT, 2),
            Field::NdTarget => self.load_payload(register, field, TRANSPORT, 8),
            Field::TcpFlags => self.load_payload(register, field, TRANSPORT, 13),
            Field::CtState => self.load_ct(register, libc::NFT_CT_STATE),
            Field::CtStatus => self.load_ct(register, libc::NFT_CT_STATUS),
            Field::CtDirection => self.load_ct(register, libc::NFT_CT_DIRECTION),
            Field::OriginalSaddr(Ip::V4) => self.load_tuple(register, CT_ORIGINAL, CT_SRC_IP),
            Field::OriginalSaddr(Ip::V6) => self.load_tuple(register, CT_ORIGINAL, CT_SRC_IP6),
            Field::OriginalDaddr(Ip::V4) => self.load_tuple(register, CT_ORIGINAL, CT_DST_IP),
            Field::OriginalDaddr(Ip::V6) => self.load_tuple(register, CT_ORIGINAL, CT_DST_IP6),
            Field::ReplySaddr(Ip::V4) => self.load_tuple(register, CT_REPLY, CT_SRC_IP),
            Field::ReplySaddr(Ip::V6) => self.load_tuple(register, CT_REPLY, CT_SRC_IP6),
            Field::ReplyDaddr(Ip::V4) => self.load_tuple(register, CT_REPLY, CT_DST_IP),
            Field::ReplyDaddr(Ip::V6) => self.load_tuple(register, CT_REPLY, CT_DST_IP6),
            Field::OriginalDport => self.load_tuple(register, CT_ORIGINAL, libc::NFT_CT_PROTO_DST as u32),
            Field::SaddrType => self.load_fib(register, FIB_RESULT_ADDRTYPE, FIB_SADDR),
            Field::DaddrType => self.load_fib(register, FIB_RESULT_ADDRTYPE, FIB_DADDR),
            Field::ReversePath => self.load_fib(register, FIB_RESULT_OIF, FIB_SADDR | FIB_IIF | FIB_PRESENT),
            Field::Random(modulus) => {
                self.numeric_expression("numgen", &[(2, modulus), (3, libc::NFT_NG_RANDOM as u32), (1, register)]);
            }
            Field::SaddrHash(ip, modulus) => {
                self.load_into(register, Field::Saddr(ip));
                let addr_len = length(Type::Addr(ip)) as u32;
                self.numeric_expression(
                    "hash",
                    &[(2, register), (3, addr_len), (4, modulus), (5, HASH_SEED), (1, register)],
                );
            }
            Field::Ip6FragOff => self.expression("exthdr", |out| {
                out.number(1, register).bytes(2, &[libc::IPPROTO_FRAGMENT as u8]).number(3, 2).number(4, 2);
            }),
            Field::Zero(_) => self.immediate(register, &vec![0; length(field.kind())]),
        }
    }

    fn load_meta(&mut self, register: u32, key: i32) {
        self.numeric_expression("meta", &[(2, key as u32), (1, register)]);
    }

    /// Loads a field from an offset in one of the packet's headers.
    fn load_payload(&mut self, register: u32, field: Field, header: i32, offset: u32) {
        let len = length(field.kind()) as u32;
        self.numeric_expression("payload", &[(2, header as u32), (3, offset), (4, len), (1, register)]);
    }

    fn load_ct(&mut self, register: u32, key: i32) {
        self.numeric_expression("ct", &[(2, key as u32), (1, register)]);
    }

    /// Loads the result of a route lookup for the packet.
    fn load_fib(&mut self, register: u32, result: u32, flags: u32) {
        self.numeric_expression("fib", &[(2, result), (3, flags), (1, register)]);
    }

    /// Loads an address or a port of the packet's connection, from its tuple for one direction.
    fn load_tuple(&mut self, register: u32, direction: u8, key: u32) {
        self.expression("ct", |out| {
            out.number(1, register).number(2, key).bytes(3, &[direction]);
        });
    }

    /// Appends the protocol matches that must precede loading a field, such as TCP before the TCP flags.
    #[expect(clippy::wildcard_enum_match_arm, reason = "most fields imply nothing")]
    fn require_protocols(&mut self, field: Field) {
        match field {
            Field::Saddr(ip) | Field::Daddr(ip) | Field::SaddrHash(ip, _) => self.require_ip(ip),
            Field::IpFragOff => self.require_ip(Ip::V4),
            Field::Ip6FragOff => self.require_untagged(Ip::V6),
            Field::ArpSaddrIp | Field::ArpSaddrEther => self.require_ether_type(libc::ETH_P_ARP as u16),
            Field::TcpFlags => self.require_transport(protocol::TCP),
            Field::IcmpType => {
                self.require_untagged(Ip::V4);
                self.require_transport(protocol::ICMP);
            }
            Field::Icmpv6Type => {
                self.require_untagged(Ip::V6);
                self.require_transport(protocol::ICMPV6);
            }
            _ => {}
        }
    }

    /// Matches an IP version, on a bridge also behind a VLAN tag.
    fn require_ip(&mut self, ip: Ip) {
        if self.ether_type.replace(ether_type(ip)) == Some(ether_type(ip)) {
            return;
        }
        match (self.family, ip) {
            (Family::Ip, Ip::V4) | (Family::Ip6, Ip::V6) => {}
            (Family::Bridge, _) => self.match_meta(libc::NFT_META_PROTOCOL, &ether_type(ip).to_be_bytes()),
            (Family::Ip | Family::Ip6 | Family::Inet, _) => self.match_meta(libc::NFT_META_NFPROTO, &[nfproto(ip)]),
        }
    }

    /// Matches an IP version, on a bridge only without a VLAN tag.
    fn require_untagged(&mut self, ip: Ip) {
        if self.family == Family::Bridge {
            self.require_ether_type(ether_type(ip));
        } else {
            self.require_ip(ip);
        }
    }

    fn require_ether_type(&mut self, wanted: u16) {
        if self.ether_type.replace(wanted) != Some(wanted) {
            self.load_into(REGISTER, Field::EtherType);
            self.compare(libc::NFT_CMP_EQ, &wanted.to_be_bytes());
        }
    }

    fn require_transport(&mut self, wanted: u8) {
        if self.transport.replace(wanted) != Some(wanted) {
            self.match_meta(libc::NFT_META_L4PROTO, &[wanted]);
        }
    }

    /// Puts a value of this type into [`REGISTER`].
    fn load_source(&mut self, kind: Type, source: &Source) -> Result<(), Cause> {
        match source {
            Source::Value(value) => self.immediate(REGISTER, &encode(kind, value)?),
            Source::Map(field, map) => self.map(*field, map, kind, REGISTER),
        }
        Ok(())
    }

    /// Looks a field up in a map, and puts the result into the register `into`.
    fn map(&mut self, field: Field, map: &Map, data: Type, into: u32) {
        self.load(&[field]);
        let map = match map {
            Map::Named(name) => (&**name, None),
            Map::Inline(elements) => {
                let mut map = Set::map([field.kind()], data);
                for (key, data) in elements {
                    map.insert_data([key.clone()], Data::clone(data));
                }
                self.add_anonymous_set(map)
            }
        };
        self.lookup(map, Some(into), false);
    }

    /// Adds an anonymous set, and returns the name and id by which the rule finds it.
    fn add_anonymous_set(&mut self, set: Set) -> (&'static str, Option<u32>) {
        let id = self.first_id + self.sets.len() as u32;
        self.sets.push(set);
        (ANONYMOUS_SET, Some(id))
    }

    fn lookup(&mut self, (name, id): (&str, Option<u32>), into: Option<u32>, is_negated: bool) {
        self.expression("lookup", |out| {
            out.text(1, name).number(2, REGISTER);
            for (attribute, number) in [(3, into), (4, id), (5, is_negated.then_some(1))] {
                if let Some(number) = number {
                    out.number(attribute, number);
                }
            }
        });
    }

    fn match_meta(&mut self, key: i32, value: &[u8]) {
        self.numeric_expression("meta", &[(1, REGISTER), (2, key as u32)]);
        self.compare(libc::NFT_CMP_EQ, value);
    }

    fn compare(&mut self, operator: i32, value: &[u8]) {
        self.expression("cmp", |out| write_value(out.number(1, REGISTER).number(2, operator as u32), 3, value));
    }

    fn mask(&mut self, mask: &[u8]) {
        self.bitwise(mask, &vec![0; mask.len()]);
    }

    /// Replaces the value in [`REGISTER`] by `value & mask ^ xor`.
    fn bitwise(&mut self, mask: &[u8], xor: &[u8]) {
        self.expression("bitwise", |out| {
            out.number(1, REGISTER).number(2, REGISTER).number(3, mask.len() as u32);
            write_value(out, 4, mask);
            write_value(out, 5, xor);
        });
    }

    fn immediate(&mut self, register: u32, value: &[u8]) {
        self.expression("immediate", |out| write_value(out.number(1, register), 2, value));
    }

    fn reject(&mut self, kind: i32, code: i32) {
        self.expression("reject", |out| {
            out.number(1, kind as u32).bytes(2, &[code as u8]);
        });
    }

    /// Appends an expression whose attributes are all numbers.
    fn numeric_expression(&mut self, name: &str, attributes: &[(u16, u32)]) {
        self.expression(name, |out| {
            for (attribute, number) in attributes {
                out.number(*attribute, *number);
            }
        });
    }

    fn expression(&mut self, name: &str, attributes: impl FnOnce(&mut Writer<'_>)) {
        self.features.extend(Feature::of_expression(name));
        Writer(&mut self.expressions).nested(1, |out| {
            out.text(1, name).nested(2, attributes);
        });
    }
}

const fn nfproto(ip: Ip) -> u8 {
    match ip {
        Ip::V4 => libc::NFPROTO_IPV4 as u8,
        Ip::V6 => libc::NFPROTO_IPV6 as u8,
    }
}

const fn ether_type(ip: Ip) -> u16 {
    match ip {
        Ip::V4 => libc::ETH_P_IP as u16,
        Ip::V6 => libc::ETH_P_IPV6 as u16,
    }
}
