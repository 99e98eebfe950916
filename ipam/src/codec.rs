//! The binary encoding of the fields of messages and of the saved state, with each type in one place.
//!
//! An address has the length of its family, which is the pool's family unless another one is written in front.

use std::net::Ipv4Addr;

use weft_wire::codec::{Reader, Writer};
use weft_wire::{Malformed, PeerName};

use crate::addr::{Addr, Subnet};
use crate::digest::Digest;

/// A type that can be a field of a message or of the saved state. Reading a written value yields the same value.
pub(crate) trait Field: Sized {
    fn write(&self, w: &mut Writer);

    /// Reads one value. `what` is the name of the field in errors.
    fn read(input: &mut Input<'_>, what: &'static str) -> Result<Self, Malformed>;
}

/// The bytes that fields are read from.
pub(crate) struct Input<'a> {
    pub(crate) bytes: Reader<'a>,
    /// The pool that the fields belong to.
    pub(crate) pool: Subnet,
}

impl Input<'_> {
    pub(crate) fn read<T: Field>(&mut self, what: &'static str) -> Result<T, Malformed> {
        T::read(self, what)
    }

    /// Reads a list of up to `limit` items.
    pub(crate) fn list<T: Field, L: FromIterator<T>>(
        &mut self,
        limit: usize,
        what: &'static str,
    ) -> Result<L, Malformed> {
        let len = usize::try_from(self.bytes.u32(what)?).unwrap_or(usize::MAX);
        Malformed::check_len(what, len, limit)?;
        (0..len).map(|_| self.read(what)).collect()
    }
}

/// Writes the length of a list and its items.
pub(crate) fn write_list<'a, T: Field + 'a>(
    list: impl IntoIterator<Item = &'a T, IntoIter: ExactSizeIterator>,
    w: &mut Writer,
) {
    let list = list.into_iter();
    w.u32(u32::try_from(list.len()).unwrap_or(u32::MAX));
    for item in list {
        item.write(w);
    }
}

/// Implements [`Field`] for structs that are encoded as their fields, in the given order.
macro_rules! fields {
    ($($type:ty { $($field:ident),* })*) => { $(
        impl $crate::codec::Field for $type {
            fn write(&self, w: &mut weft_wire::codec::Writer) {
                $($crate::codec::Field::write(&self.$field, w);)*
            }

            fn read(
                input: &mut $crate::codec::Input<'_>,
                _: &'static str,
            ) -> Result<Self, weft_wire::Malformed> {
                Ok(Self { $($field: input.read(stringify!($field))?),* })
            }
        }
    )* };
}
pub(crate) use fields;

/// Implements [`Field`] for an enum that is encoded as the number of its variant, followed by the variant's fields.
macro_rules! variants {
    ($type:ty, $what:literal, $($number:literal $variant:ident { $($field:ident),* })*) => {
        impl $crate::codec::Field for $type {
            fn write(&self, w: &mut weft_wire::codec::Writer) {
                match self {
                    $(Self::$variant { $($field),* } => {
                        w.u8($number);
                        $($crate::codec::Field::write($field, w);)*
                    })*
                }
            }

            fn read(
                input: &mut $crate::codec::Input<'_>,
                _: &'static str,
            ) -> Result<Self, weft_wire::Malformed> {
                Ok(match input.bytes.u8($what)? {
                    $($number => Self::$variant { $($field: input.read(stringify!($field))?),* },)*
                    other => return Err($crate::codec::unknown($what, other.into())),
                })
            }
        }
    };
}
pub(crate) use variants;

/// Implements [`Field`] for types that `Reader` and `Writer` have a method for.
macro_rules! primitives {
    ($($type:ty: $method:ident),*) => { $(
        impl Field for $type {
            fn write(&self, w: &mut Writer) {
                w.$method(*self);
            }

            fn read(input: &mut Input<'_>, what: &'static str) -> Result<Self, Malformed> {
                input.bytes.$method(what)
            }
        }
    )* };
}
primitives!(bool: bool, u8: u8, u32: u32, u64: u64, u128: u128, PeerName: peer);

impl<T: Field> Field for Option<T> {
    fn write(&self, w: &mut Writer) {
        w.bool(self.is_some());
        if let Some(value) = self {
            value.write(w);
        }
    }

    fn read(input: &mut Input<'_>, what: &'static str) -> Result<Self, Malformed> {
        let is_some = input.bytes.bool(what)?;
        if !is_some {
            return Ok(None);
        }
        input.read(what).map(Some)
    }
}

impl<A: Field, B: Field> Field for (A, B) {
    fn write(&self, w: &mut Writer) {
        self.0.write(w);
        self.1.write(w);
    }

    fn read(input: &mut Input<'_>, what: &'static str) -> Result<Self, Malformed> {
        Ok((input.read(what)?, input.read(what)?))
    }
}

impl<A: Field, B: Field, C: Field> Field for (A, B, C) {
    fn write(&self, w: &mut Writer) {
        self.0.write(w);
        self.1.write(w);
        self.2.write(w);
    }

    fn read(input: &mut Input<'_>, what: &'static str) -> Result<Self, Malformed> {
        Ok((input.read(what)?, input.read(what)?, input.read(what)?))
    }
}

impl Field for Digest {
    fn write(&self, w: &mut Writer) {
        self.0.write(w);
    }

    fn read(input: &mut Input<'_>, what: &'static str) -> Result<Self, Malformed> {
        input.read(what).map(Self)
    }
}

impl Field for Addr {
    fn write(&self, w: &mut Writer) {
        match self.to_v4() {
            Some(v4) => w.u32(v4.to_bits()),
            None => w.u128(self.to_bits()),
        };
    }

    fn read(input: &mut Input<'_>, what: &'static str) -> Result<Self, Malformed> {
        read_addr(&mut input.bytes, input.pool.is_ipv6(), what)
    }
}

impl Field for Subnet {
    fn write(&self, w: &mut Writer) {
        self.first().write(w);
        w.u8(self.prefix());
    }

    fn read(input: &mut Input<'_>, what: &'static str) -> Result<Self, Malformed> {
        let (first, prefix) = input.read(what)?;
        Self::new(first, prefix).map_err(|_| unknown(what, prefix.into()))
    }
}

fn read_addr(r: &mut Reader<'_>, is_ipv6: bool, what: &'static str) -> Result<Addr, Malformed> {
    let addr = if is_ipv6 { Addr::from_bits(r.u128(what)?) } else { Ipv4Addr::from_bits(r.u32(what)?).into() };
    // An IPv4 address in the 16-byte form is refused, because it would be written back in the 4-byte form.
    if addr.is_ipv6() != is_ipv6 {
        return Err(unexpected(what, addr));
    }
    Ok(addr)
}

/// Writes an address and the prefix length of its subnet, with the family in front.
pub(crate) fn write_with_family(addr: Addr, prefix: u8, w: &mut Writer) {
    w.u8(if addr.is_ipv6() { 6 } else { 4 });
    addr.write(w);
    w.u8(prefix);
}

pub(crate) fn read_with_family(r: &mut Reader<'_>, what: &'static str) -> Result<(Addr, u8), Malformed> {
    let is_ipv6 = match r.u8("address family")? {
        4 => false,
        6 => true,
        other => return Err(unknown("address family", other.into())),
    };
    Ok((read_addr(r, is_ipv6, what)?, r.u8(what)?))
}

/// Reads a pool with its address family in front. All later addresses have that family.
pub(crate) fn read_pool(r: &mut Reader<'_>) -> Result<Subnet, Malformed> {
    let what = "address pool";
    let (first, prefix) = read_with_family(r, what)?;
    Subnet::new(first, prefix).map_err(|_| unknown(what, prefix.into()))
}

pub(crate) const fn unknown(what: &'static str, value: u64) -> Malformed {
    Malformed::Unknown { what, value }
}

/// Returns the error for an address that is invalid in its position. The error holds the address's last 64 bits.
pub(crate) fn unexpected(what: &'static str, addr: Addr) -> Malformed {
    let [.., a, b, c, d, e, f, g, h] = addr.to_bits().to_be_bytes();
    unknown(what, u64::from_be_bytes([a, b, c, d, e, f, g, h]))
}
