//! Parses a query: the header, the single question, and the client's EDNS parameters.
//!
//! ```text
//!  0                   2        4         6         8         10        12
//! +---------+---------+---------+---------+---------+---------+---------+------------------------
//! | id      | flags   | 1       | answers | author. | addit.  | question, then the records
//! +---------+---------+---------+---------+---------+---------+---------+------------------------
//! ```
//!
//! After the question, only the OPT pseudo-record matters to this server. Other records are skipped without parsing, so
//! their content cannot cause errors. Each byte is read once, and the work is linear in the message length.

use serde::{Deserialize, Serialize};

use crate::labels::Labels;

/// The transport of a query, which limits the size of its reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Transport {
    /// UDP, which limits a reply to 512 bytes, or to the client's EDNS size up to 1232.
    Udp,
    /// TCP, which limits a reply to 65,535 bytes.
    Tcp,
}

/// A query that can be answered.
#[derive(Debug)]
pub(crate) struct Query<'a> {
    pub(crate) header: Header,
    /// The name asked for, in the client's spelling.
    pub(crate) name: Labels<'a>,
    /// The type of record asked for, see [`kind`].
    pub(crate) kind: u16,
    pub(crate) class: u16,
    pub(crate) edns: Option<Edns>,
}

/// The fields of a query's header that its reply echoes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Header {
    pub(crate) id: u16,
    /// The header's flags; [`flag`] names the bits.
    pub(crate) flags: u16,
}

/// The client's EDNS parameters (RFC 6891 §6.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Edns {
    pub(crate) version: u8,
    /// The size in bytes of the largest UDP reply that the client accepts.
    pub(crate) max_payload: u16,
    pub(crate) dnssec_ok: bool,
}

/// The reason why a message is not an answerable query.
#[derive(Debug)]
pub(crate) enum QueryError {
    /// The message is shorter than a header, or is a response: replying could start an endless loop.
    NotAQuery,
    /// The opcode is not that of a standard query.
    Operation(Header),
    /// The header is complete, but is not followed by one question and complete records.
    Malformed(Header),
}

impl<'a> Query<'a> {
    /// Parses a query. Bytes after the last record are ignored.
    pub(crate) fn parse(mut bytes: &'a [u8]) -> Result<Self, QueryError> {
        let [id, flags, questions, records @ ..] = words::<6>(&mut bytes).ok_or(QueryError::NotAQuery)?;
        let header = Header { id, flags };
        if flags & flag::RESPONSE != 0 {
            return Err(QueryError::NotAQuery);
        }
        if flags & flag::OPCODE != 0 {
            return Err(QueryError::Operation(header));
        }
        if questions != 1 {
            return Err(QueryError::Malformed(header));
        }
        let records = records.into_iter().map(u32::from).sum();
        Self::body(header, records, bytes).ok_or(QueryError::Malformed(header))
    }

    /// Returns the size of the largest reply to send over a transport.
    pub(crate) fn limit(&self, transport: Transport) -> u16 {
        match transport {
            Transport::Tcp => u16::MAX,
            Transport::Udp => self.udp_limit(),
        }
    }

    /// Returns the size of the largest reply to send in one datagram.
    pub(crate) fn udp_limit(&self) -> u16 {
        let offered = self.edns.map_or(PLAIN_UDP, |edns| edns.max_payload);
        offered.clamp(PLAIN_UDP, MAX_UDP)
    }

    fn body(header: Header, records: u32, bytes: &'a [u8]) -> Option<Self> {
        // The question has the first name of a message, so there is none that it could point to.
        let (name, mut rest) = Labels::split(bytes)?;
        let [kind, class] = words(&mut rest)?;
        let mut edns = None;
        for _ in 0..records {
            step_over_name(&mut rest)?;
            let [kind, class, ttl_high, ttl_low, length] = words(&mut rest)?;
            rest = rest.get(usize::from(length)..)?;
            if kind != kind::OPT {
                continue;
            }
            if edns.is_some() {
                return None;
            }
            edns = Some(Edns {
                version: ttl_high.to_be_bytes()[1],
                max_payload: class,
                dnssec_ok: ttl_low & DNSSEC_OK != 0,
            });
        }
        Some(Self { header, name, kind, class, edns })
    }
}

/// Takes 16-bit words off the front of `bytes`.
pub(crate) fn words<const N: usize>(bytes: &mut &[u8]) -> Option<[u16; N]> {
    let mut words = [0; N];
    for word in &mut words {
        let (first, rest) = bytes.split_first_chunk()?;
        *word = u16::from_be_bytes(*first);
        *bytes = rest;
    }
    Some(words)
}

/// Skips the name at the front of `bytes`, which ends with an empty label or at the first pointer. Pointers are not
/// followed: the target may be long, and a thousand records may point to it.
pub(crate) fn step_over_name(bytes: &mut &[u8]) -> Option<()> {
    loop {
        let (&first, rest) = bytes.split_first()?;
        let (length, is_last) = match first & POINTER {
            0 => (usize::from(first), first == 0),
            POINTER => (1, true),
            _ => return None,
        };
        *bytes = rest.get(length..)?;
        if is_last {
            return Some(());
        }
    }
}

/// The bits of the header's second word (RFC 1035 §4.1.1, RFC 4035 §3.2.2).
pub(crate) mod flag {
    pub(crate) const RESPONSE: u16 = 0x8000;
    pub(crate) const OPCODE: u16 = 0x7800;
    pub(crate) const AUTHORITATIVE: u16 = 0x0400;
    pub(crate) const TRUNCATED: u16 = 0x0200;
    pub(crate) const RECURSION_DESIRED: u16 = 0x0100;
    pub(crate) const RECURSION_AVAILABLE: u16 = 0x0080;
    pub(crate) const CHECKING_DISABLED: u16 = 0x0010;
    pub(crate) const RCODE: u16 = 0x000f;
}

/// Record types, as IANA numbers them.
pub(crate) mod kind {
    pub(crate) const A: u16 = 1;
    pub(crate) const SOA: u16 = 6;
    pub(crate) const PTR: u16 = 12;
    pub(crate) const HINFO: u16 = 13;
    pub(crate) const AAAA: u16 = 28;
    pub(crate) const OPT: u16 = 41;
    pub(crate) const IXFR: u16 = 251;
    pub(crate) const AXFR: u16 = 252;
    pub(crate) const ANY: u16 = 255;
}

/// Record classes, as IANA numbers them.
pub(crate) mod class {
    pub(crate) const IN: u16 = 1;
    pub(crate) const ANY: u16 = 255;
}

/// The type bits of a label's first byte: both clear for text, both set for a pointer (RFC 1035 §4.1.4).
pub(crate) const POINTER: u8 = 0xc0;
/// The only EDNS flag, in the lower half of the TTL field (RFC 3225 §3).
pub(crate) const DNSSEC_OK: u16 = 0x8000;
/// The UDP size that every client accepts (RFC 1035 §2.3.4).
pub(crate) const PLAIN_UDP: u16 = 512;
/// The largest UDP reply, whatever the client accepts. It is never fragmented, since IPv6 requires an MTU of 1280 bytes
/// on every link.
pub(crate) const MAX_UDP: u16 = 1232;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A query for the addresses of `a.`, id 1, with one more record: OPT, 1232 bytes, DO set.
    const QUERY: &[u8] =
        &[0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 1, 1, b'a', 0, 0, 1, 0, 1, 0, 0, 41, 4, 208, 0, 0, 0x80, 0, 0, 0];

    #[test]
    fn a_query_is_read_with_its_edns() {
        let query = Query::parse(QUERY).unwrap();
        assert_eq!(query.header.id, 1);
        assert_eq!(query.name.as_bytes(), b"\x01a\0");
        let edns = query.edns.unwrap();
        assert_eq!((edns.version, edns.max_payload, edns.dnssec_ok), (0, 1232, true));
    }

    #[test]
    fn a_query_cut_anywhere_behind_its_header_is_malformed() {
        for len in 0..QUERY.len() {
            match Query::parse(&QUERY[..len]) {
                Err(QueryError::NotAQuery) => assert!(len < 12),
                Err(QueryError::Malformed(header)) => assert!(len >= 12 && header.id == 1),
                other => panic!("{len} bytes: {other:?}"),
            }
        }
    }

    #[test]
    fn a_second_opt_record_is_malformed() {
        let mut twice = [QUERY, &QUERY[19..]].concat();
        twice[11] = 2;
        assert!(matches!(Query::parse(&twice), Err(QueryError::Malformed(_))));
    }

    #[test]
    fn records_other_than_opt_are_skipped() {
        let mut with = [QUERY, &[0, 0, 250, 0, 255, 0, 0, 0, 0, 0, 3, 1, 2, 3]].concat();
        with[11] = 2;
        assert_eq!(Query::parse(&with).unwrap().edns.unwrap().max_payload, 1232);
    }

    #[test]
    fn responses_and_other_opcodes_are_distinct_errors() {
        assert!(matches!(parse_with_flags(0x80), Err(QueryError::NotAQuery)));
        assert!(matches!(parse_with_flags(0x28), Err(QueryError::Operation(_))), "an update");
    }

    fn parse_with_flags(flags: u8) -> Result<(), QueryError> {
        Query::parse(&[&[0, 1, flags], &QUERY[3..]].concat()).map(drop)
    }

    #[test]
    fn a_header_with_huge_record_counts_and_no_body_is_malformed() {
        let mut promise = [255_u8; 12];
        promise[2] = 0;
        assert!(matches!(Query::parse(&promise), Err(QueryError::Malformed(_))));
        promise[4..6].copy_from_slice(&[0, 1]);
        assert!(matches!(Query::parse(&promise), Err(QueryError::Malformed(_))));
    }

    #[test]
    fn compression_pointers_are_not_followed() {
        // Data that is a chain of pointers, each to the one before, and records named by its end.
        let mut message = [&QUERY[..19], &[0, 0, 250, 0, 255, 0, 0, 0, 0]].concat();
        let chain = message.len() + 2;
        let links = 8000;
        message.extend((2 * links as u16).to_be_bytes());
        message.extend((0..links).flat_map(|n| pointer(chain + 2 * n.max(1) - 2)));
        let named = [&pointer(chain + 2 * links - 2)[..], &[0; 10]].concat();
        let records = (u16::MAX as usize - message.len()) / named.len();
        message.extend(named.repeat(records));
        message[10..12].copy_from_slice(&(1 + records as u16).to_be_bytes());
        let query = Query::parse(&message).unwrap();
        assert_eq!(query.name.as_bytes(), b"\x01a\0");
        let loops = [&QUERY[..19], &pointer(19), &[0; 10]].concat();
        assert!(Query::parse(&loops).is_ok(), "one to itself");
    }

    fn pointer(to: usize) -> [u8; 2] {
        (0xc000 | to as u16).to_be_bytes()
    }

    #[test]
    fn a_label_of_a_reserved_type_is_malformed() {
        let mut invalid = QUERY.to_vec();
        invalid[19] = 0x40;
        assert!(matches!(Query::parse(&invalid), Err(QueryError::Malformed(_))));
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_without_panic(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
            let _ = Query::parse(&bytes);
        }
    }
}
