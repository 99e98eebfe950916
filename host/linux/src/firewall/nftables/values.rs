//! Types, values and the declarations of sets, as the kernel holds them.

use std::net::IpAddr;

use nix::libc;
use weft_rules::nft::{Data, Ip, Key, Set, Type, Value, Verdict};
use weft_wire::MacAddr;

use super::error::Cause;
use super::message::{Attributes, Writer, text};

const DATA_VALUE: u16 = 1;
const DATA_VERDICT: u16 = 2;
const VERDICT_CODE: u16 = 1;
const VERDICT_CHAIN: u16 = 2;

const SET_FLAGS: u16 = 3;
const SET_KEY_TYPE: u16 = 4;
const SET_KEY_LEN: u16 = 5;
const SET_DATA_TYPE: u16 = 6;
const SET_DATA_LEN: u16 = 7;
const SET_DESC: u16 = 9;
const SET_TIMEOUT: u16 = 11;
const SET_USERDATA: u16 = 13;
const SET_DESC_SIZE: u16 = 1;

// The types of entries in a set's user data, from libnftnl's `udata.h`.
const USERDATA_KEY_BYTE_ORDER: u8 = 0;
const USERDATA_DATA_BYTE_ORDER: u8 = 1;

const ANONYMOUS: u32 = 0x1;
const CONSTANT: u32 = 0x2;
const MAP: u32 = 0x8;
const DYNAMIC: u32 = 0x10 | 0x20;
/// The flag of a set with concatenated keys. It is ignored when sets are compared: only some versions of `nft` set it,
/// and without intervals it means nothing.
const CONCAT: u32 = 0x80;

/// The number of bits that each part takes in the type number of a concatenation.
const TYPE_BITS: u32 = 6;

/// Returns the number by which `nft` knows a type, and the type's length in bytes.
const fn layout(kind: Type) -> (u32, usize) {
    match kind {
        Type::Integer => (4, 4),
        Type::Bytes(length) => (4, length as usize),
        Type::Addr(Ip::V4) => (7, 4),
        Type::Addr(Ip::V6) => (8, 16),
        Type::Mac => (9, 6),
        Type::EtherType => (10, 2),
        Type::Protocol => (12, 1),
        Type::Port => (13, 2),
        Type::IcmpType => (14, 1),
        Type::Mark => (19, 4),
        Type::Ifindex => (20, 4),
        Type::Classid => (23, 4),
        Type::Icmpv6Type => (29, 1),
        Type::Ifname => (41, libc::IFNAMSIZ),
        Type::Verdict => (libc::NFT_DATA_VERDICT, 0),
    }
}

/// The types that named sets may have.
const NAMED_TYPES: [Type; 13] = [
    Type::Addr(Ip::V4),
    Type::Addr(Ip::V6),
    Type::Mac,
    Type::EtherType,
    Type::Protocol,
    Type::Port,
    Type::IcmpType,
    Type::Mark,
    Type::Ifindex,
    Type::Classid,
    Type::Icmpv6Type,
    Type::Ifname,
    Type::Verdict,
];

pub(super) const fn length(kind: Type) -> usize {
    layout(kind).1
}

pub(super) const fn is_in_host_order(kind: Type) -> bool {
    matches!(kind, Type::Integer | Type::Mark | Type::Ifindex | Type::Classid | Type::Ifname)
}

pub(super) fn encode(kind: Type, value: &Value) -> Result<Vec<u8>, Cause> {
    let length = length(kind);
    let mut bytes = match value {
        Value::Addr(IpAddr::V4(addr)) => addr.octets().to_vec(),
        Value::Addr(IpAddr::V6(addr)) => addr.octets().to_vec(),
        Value::Mac(mac) => mac.to_bytes().to_vec(),
        Value::Ifname(name) => name.as_bytes().to_vec(),
        Value::Number(number) if is_in_host_order(kind) => number.to_ne_bytes().to_vec(),
        Value::Number(number) => {
            let unused = (number.leading_zeros() as usize / 8).min(4_usize.saturating_sub(length));
            number.to_be_bytes()[unused..].to_vec()
        }
    };
    if kind == Type::Ifname && matches!(value, Value::Ifname(_)) && bytes.len() < length {
        bytes.resize(length, 0);
    }
    if bytes.len() != length {
        return Err(Cause::Invalid(format!("{value:?} is not of the type {kind:?}")));
    }
    Ok(bytes)
}

fn decode(kind: Type, bytes: &[u8]) -> Option<Value> {
    let bytes = bytes.get(..length(kind))?;
    Some(match kind {
        Type::Addr(Ip::V4) => IpAddr::from(<[u8; 4]>::try_from(bytes).ok()?).into(),
        Type::Addr(Ip::V6) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).into(),
        Type::Mac => MacAddr::from_bytes(bytes.try_into().ok()?).into(),
        Type::Ifname => text(bytes).into(),
        Type::Integer | Type::Mark | Type::Ifindex | Type::Classid => u32::from_ne_bytes(bytes.try_into().ok()?).into(),
        Type::EtherType | Type::Port => u16::from_be_bytes(bytes.try_into().ok()?).into(),
        Type::Protocol | Type::IcmpType | Type::Icmpv6Type => (*bytes.first()?).into(),
        Type::Bytes(_) | Type::Verdict => return None,
    })
}

/// Encodes the key of a set element. In a concatenation, each part is padded to whole registers.
pub(super) fn encode_key(types: &[Type], key: &[Value]) -> Result<Vec<u8>, Cause> {
    if types.len() != key.len() {
        return Err(Cause::Invalid(format!("{key:?} is not of the type {types:?}")));
    }
    let mut bytes = Vec::new();
    for (kind, value) in types.iter().zip(key) {
        bytes.extend(encode(*kind, value)?);
        if types.len() > 1 {
            bytes.resize(bytes.len().next_multiple_of(4), 0);
        }
    }
    Ok(bytes)
}

pub(super) fn decode_key(types: &[Type], key: Attributes<'_>) -> Option<Key> {
    let mut bytes = read_value(key);
    let mut parts = Vec::new();
    for kind in types {
        parts.push(decode(*kind, bytes)?);
        bytes = bytes.get(length(*kind).next_multiple_of(4)..).unwrap_or_default();
    }
    Some(parts)
}

pub(super) fn decode_data(kind: Type, data: Attributes<'_>) -> Option<Data> {
    if kind == Type::Verdict {
        read_verdict(data).map(Data::Verdict)
    } else {
        decode(kind, read_value(data)).map(Data::Value)
    }
}

pub(super) fn write_value(out: &mut Writer<'_>, attribute: u16, bytes: &[u8]) {
    out.nested(attribute, |out| {
        out.bytes(DATA_VALUE, bytes);
    });
}

pub(super) fn read_value(data: Attributes<'_>) -> &[u8] {
    data.get(DATA_VALUE).0
}

pub(super) fn write_verdict(out: &mut Writer<'_>, attribute: u16, verdict: &Verdict) {
    let (code, chain) = match verdict {
        Verdict::Accept => (libc::NF_ACCEPT, None),
        Verdict::Drop => (libc::NF_DROP, None),
        Verdict::Return => (libc::NFT_RETURN, None),
        Verdict::Jump(chain) => (libc::NFT_JUMP, Some(chain)),
        Verdict::Goto(chain) => (libc::NFT_GOTO, Some(chain)),
    };
    out.nested(attribute, |out| {
        out.nested(DATA_VERDICT, |out| {
            out.number(VERDICT_CODE, code as u32);
            if let Some(chain) = chain {
                out.text(VERDICT_CHAIN, chain);
            }
        });
    });
}

pub(super) fn read_verdict(data: Attributes<'_>) -> Option<Verdict> {
    let verdict = data.get(DATA_VERDICT);
    Some(match verdict.number(VERDICT_CODE)? as i32 {
        libc::NF_ACCEPT => Verdict::Accept,
        libc::NF_DROP => Verdict::Drop,
        libc::NFT_RETURN => Verdict::Return,
        libc::NFT_JUMP => Verdict::Jump(verdict.text(VERDICT_CHAIN).into()),
        libc::NFT_GOTO => Verdict::Goto(verdict.text(VERDICT_CHAIN).into()),
        _ => return None,
    })
}

/// The declaration of a set as the kernel holds it: its flags, types and limits, without its elements.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Declaration {
    flags: u32,
    key_type: u32,
    key_length: u32,
    data_type: Option<u32>,
    timeout_ms: Option<u64>,
    size: Option<u32>,
    /// The user data, which the kernel stores for `nft` without interpreting it.
    userdata: Vec<u8>,
}

impl Declaration {
    pub(super) fn of(set: &Set) -> Self {
        let (key_length, key_order) = match set.key[..] {
            [kind] => (length(kind), byte_order(kind)),
            _ => (set.key.iter().map(|kind| length(*kind).next_multiple_of(4)).sum(), 0),
        };
        // The byte orders of key and data are all that `nft` needs to print a set. Its other entries differ between
        // versions, and older ones crash on those of newer ones.
        let mut userdata = byte_order_entry(USERDATA_KEY_BYTE_ORDER, key_order);
        let mut flags = 0;
        if let Some(kind) = set.data {
            userdata.extend(byte_order_entry(USERDATA_DATA_BYTE_ORDER, byte_order(kind)));
            flags |= MAP;
        }
        if set.dynamic.is_some() {
            flags |= DYNAMIC;
        }
        Self {
            flags,
            key_type: set.key.iter().fold(0, |all, kind| (all << TYPE_BITS) | layout(*kind).0),
            key_length: key_length as u32,
            data_type: set.data.map(|kind| layout(kind).0),
            timeout_ms: set.dynamic.map(|dynamic| dynamic.timeout.as_millis() as u64),
            size: set.dynamic.map(|dynamic| dynamic.size),
            userdata,
        }
    }

    /// Returns the declaration of an anonymous set, which belongs to one rule.
    pub(super) fn anonymous(set: &Set) -> Self {
        let named = Self::of(set);
        Self { flags: named.flags | ANONYMOUS | CONSTANT, size: Some(set.elements.len() as u32), ..named }
    }

    pub(super) fn read(set: Attributes<'_>) -> Self {
        Self {
            flags: set.number(SET_FLAGS).unwrap_or(0) & !CONCAT,
            key_type: set.number(SET_KEY_TYPE).unwrap_or(0),
            key_length: set.number(SET_KEY_LEN).unwrap_or(0),
            data_type: set.number(SET_DATA_TYPE),
            timeout_ms: set.long(SET_TIMEOUT),
            size: set.get(SET_DESC).number(SET_DESC_SIZE),
            userdata: set.get(SET_USERDATA).0.to_vec(),
        }
    }

    /// Writes the declaration of a set with this type of data.
    pub(super) fn write(&self, out: &mut Writer<'_>, data: Option<Type>) {
        out.number(SET_FLAGS, self.flags)
            .number(SET_KEY_TYPE, self.key_type)
            .number(SET_KEY_LEN, self.key_length)
            .bytes(SET_USERDATA, &self.userdata);
        if let Some((number, length)) = data.map(layout) {
            out.number(SET_DATA_TYPE, number).number(SET_DATA_LEN, length as u32);
        }
        if let Some(timeout) = self.timeout_ms {
            out.bytes(SET_TIMEOUT, &timeout.to_be_bytes());
        }
        if let Some(size) = self.size {
            out.nested(SET_DESC, |out| {
                out.number(SET_DESC_SIZE, size);
            });
        }
    }

    pub(super) const fn is_anonymous(&self) -> bool {
        self.flags & ANONYMOUS != 0
    }

    pub(super) const fn is_dynamic(&self) -> bool {
        self.flags & DYNAMIC != 0
    }

    /// Returns whether the kernel's set with this declaration can be kept for `set`. The user data of a dynamic set is
    /// ignored, so that its elements survive even if another program created it.
    pub(super) fn is_compatible_with(&self, set: &Set) -> bool {
        let mut wanted = Self::of(set);
        if self.is_dynamic() {
            wanted.userdata.clone_from(&self.userdata);
        }
        *self == wanted
    }

    /// Returns the types of the key's parts; `None` if weft does not use one of them.
    pub(super) fn key(&self) -> Option<Vec<Type>> {
        let mut types = Vec::new();
        for position in (0..u32::BITS.div_ceil(TYPE_BITS)).rev() {
            let shifted = self.key_type >> (position * TYPE_BITS);
            if shifted != 0 {
                types.push(named_type(shifted % (1 << TYPE_BITS))?);
            }
        }
        Some(types)
    }

    pub(super) fn data(&self) -> Option<Type> {
        self.data_type.and_then(named_type)
    }
}

fn named_type(number: u32) -> Option<Type> {
    NAMED_TYPES.into_iter().find(|kind| layout(*kind).0 == number)
}

/// Encodes a byte order as an entry of a set's user data: type, length and value.
fn byte_order_entry(entry_type: u8, order: u32) -> Vec<u8> {
    [&[entry_type, 4][..], &order.to_ne_bytes()].concat()
}

/// Returns a type's byte order as a value of `enum byteorder` in `nft`.
const fn byte_order(kind: Type) -> u32 {
    if matches!(kind, Type::Verdict) {
        0
    } else if is_in_host_order(kind) {
        1
    } else {
        2
    }
}
