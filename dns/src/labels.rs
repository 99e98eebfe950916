//! A domain name in wire format: each label behind its length, then a zero (RFC 1035 §3.1).

use std::iter;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// A complete name in wire format, without compression pointers. Labels may hold any bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Labels<'a>(&'a [u8]);

/// The owned form of [`Labels`].
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct LabelsBuf(Vec<u8>);

impl<'a> Labels<'a> {
    /// Splits a name off the front of `bytes`. Returns `None` if it is cut short, too long or compressed.
    pub(crate) fn split(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let mut end = 0;
        loop {
            let length = usize::from(*bytes.get(end)?);
            end += 1 + length;
            if length > MAX_LABEL || end > MAX_NAME {
                return None;
            }
            if length == 0 {
                let (name, rest) = bytes.split_at_checked(end)?;
                return Some((Self(name), rest));
            }
        }
    }

    pub(crate) fn as_bytes(self) -> &'a [u8] {
        self.0
    }

    /// Iterates over the labels from left to right; the root has none.
    pub(crate) fn iter(self) -> impl Iterator<Item = &'a [u8]> {
        self.ancestors().filter_map(|name| Some(name.split_first()?.0))
    }

    /// Returns the name in lower case and without a final dot; `None` if a label is not text, or has a dot.
    pub(crate) fn to_text(self) -> Option<String> {
        let labels = self.iter().map(|label| std::str::from_utf8(label).ok().filter(|label| !label.contains('.')));
        Some(labels.collect::<Option<Vec<_>>>()?.join(".").to_ascii_lowercase())
    }

    /// Returns the name without its first label; the root is its own parent.
    pub(crate) fn parent(self) -> Self {
        self.split_first().map_or(self, |(_, parent)| parent)
    }

    /// Iterates over this name, its parent, and so on up to the root.
    pub(crate) fn ancestors(self) -> impl Iterator<Item = Self> {
        iter::successors(Some(self), |name| Some(name.split_first()?.1))
    }

    /// Returns whether two names are equal, ignoring case. Length bytes are too small to be taken for letters.
    pub(crate) fn is(self, other: Labels<'_>) -> bool {
        self.0.eq_ignore_ascii_case(other.0)
    }

    /// Returns whether this name is `zone` or a name below it.
    pub(crate) fn is_within(self, zone: Labels<'_>) -> bool {
        self.ancestors().any(|name| name.is(zone))
    }

    /// Returns the address whose reverse name this is (RFC 1035 §3.5, RFC 3596 §2.5).
    pub(crate) fn reversed_address(self) -> Option<IpAddr> {
        if let Some(bits) = self.number(IN_ADDR_ARPA, 4, 10, 8) {
            return Some(Ipv4Addr::from(u32::try_from(bits).ok()?).into());
        }
        Some(Ipv6Addr::from(self.number(IP6_ARPA, 32, 16, 4)?).into())
    }

    /// Reads a name of exactly `count` labels below `zone` as a number. Each label has `bits` of it, the lowest first.
    fn number(self, zone: Labels<'_>, count: usize, radix: u32, bits: usize) -> Option<u128> {
        if !self.ancestors().nth(count)?.is(zone) {
            return None;
        }
        let mut number = 0;
        for (index, label) in self.iter().take(count).enumerate() {
            let part = u128::from_str_radix(std::str::from_utf8(label).ok()?, radix).ok()?;
            if part >> bits != 0 {
                return None;
            }
            number |= part << (index * bits);
        }
        Some(number)
    }

    /// Splits the name into its first label and its parent; returns `None` for the root.
    fn split_first(self) -> Option<(&'a [u8], Self)> {
        let (&length, rest) = self.0.split_first()?;
        let (label, parent) = rest.split_at_checked(usize::from(length))?;
        if length == 0 { None } else { Some((label, Self(parent))) }
    }
}

impl LabelsBuf {
    /// Encodes the text of a [`Name`](crate::Name) or a [`Domain`](crate::Domain), which is known to be valid.
    pub(crate) fn from_checked(text: &str) -> Self {
        let mut bytes = Vec::with_capacity(text.len() + 1);
        // The empty piece behind the last dot becomes the root.
        for label in text.split('.') {
            bytes.push(label.len() as u8);
            bytes.extend(label.bytes());
        }
        Self(bytes)
    }

    pub(crate) fn labels(&self) -> Labels<'_> {
        Labels(&self.0)
    }
}

pub(crate) const LOCALHOST: Labels<'_> = Labels(b"\x09localhost\0");
const IN_ADDR_ARPA: Labels<'_> = Labels(b"\x07in-addr\x04arpa\0");
const IP6_ARPA: Labels<'_> = Labels(b"\x03ip6\x04arpa\0");

/// Maximum length of a label (RFC 1035 §2.3.4).
pub(crate) const MAX_LABEL: usize = 63;
/// Maximum length of a name in wire format (RFC 1035 §2.3.4).
pub(crate) const MAX_NAME: usize = 255;

#[cfg(test)]
mod tests {
    use hickory_proto::rr;
    use proptest::prelude::*;

    use super::*;

    fn reversed(text: &str) -> Option<IpAddr> {
        LabelsBuf::from_checked(text).labels().reversed_address()
    }

    #[test]
    fn a_name_has_255_bytes_at_most() {
        for (last_label_length, is_valid) in [(61, true), (62, false)] {
            let name = format!("{0}.{0}.{0}.{1}.", "a".repeat(63), "b".repeat(last_label_length));
            assert_eq!(Labels::split(&LabelsBuf::from_checked(&name).0).is_some(), is_valid);
        }
    }

    #[test]
    fn a_name_is_within_a_zone_only_at_a_label_boundary() {
        assert!(is_within_localhost(b"\x01a\x09LocalHost\0"));
        assert!(!is_within_localhost(b"\x0ba\x09localhost\0"));
    }

    fn is_within_localhost(name: &[u8]) -> bool {
        Labels::split(name).unwrap().0.is_within(LOCALHOST)
    }

    #[test]
    fn only_a_complete_reverse_name_yields_an_address() {
        assert_eq!(reversed("1.0.32.10.IN-ADDR.arpa."), "10.32.0.1".parse().ok());
        for text in [
            "0.32.10.in-addr.arpa.",
            "5.1.0.32.10.in-addr.arpa.",
            "256.0.32.10.in-addr.arpa.",
            "x.0.32.10.in-addr.arpa.",
            "1.0.32.10.ip6.arpa.",
            &format!("10.{}ip6.arpa.", "0.".repeat(31)),
        ] {
            assert_eq!(reversed(text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn the_reverse_name_of_an_address_gives_it_back(addr: IpAddr) {
            prop_assert_eq!(reversed(&rr::Name::from(addr).to_ascii()), Some(addr));
        }
    }
}
