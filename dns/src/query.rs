//! Parses a query: the header, the single question, and the client's EDNS parameters.
//!
//! hickory-proto parses all records of a message, and follows each chain of compression pointers to its end. Thousands
//! of records could share one long chain, so a query with more than a few records is refused before they are read.

use std::net::IpAddr;

use hickory_proto::op::{Edns, Header, Message, MessageType, Metadata, OpCode};
use hickory_proto::rr::{self, DNSClass, RecordType};
use hickory_proto::serialize::binary::BinDecodable;
use serde::{Deserialize, Serialize};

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
pub(crate) struct Query {
    pub(crate) header: Metadata,
    /// The name asked for, in the client's spelling.
    pub(crate) name: rr::Name,
    pub(crate) kind: RecordType,
    pub(crate) class: DNSClass,
    pub(crate) edns: Option<Edns>,
}

/// The reason why a message is not an answerable query.
#[derive(Debug)]
pub(crate) enum QueryError {
    /// The message is shorter than a header, or is a response: replying could start an endless loop.
    NotAQuery,
    /// The opcode is not that of a standard query.
    Operation(Metadata),
    /// The header is complete, but is not followed by one question and a few valid records.
    Malformed(Metadata),
}

impl Query {
    /// Parses a query. Bytes after the last record are ignored.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, QueryError> {
        let Header { metadata: header, counts } = Header::from_bytes(bytes).map_err(|_| QueryError::NotAQuery)?;
        if header.message_type == MessageType::Response {
            return Err(QueryError::NotAQuery);
        }
        if header.op_code != OpCode::Query {
            return Err(QueryError::Operation(header));
        }
        let records = u32::from(counts.answers) + u32::from(counts.authorities) + u32::from(counts.additionals);
        if counts.queries == 1
            && records <= MAX_RECORDS
            && let Ok(Message { mut queries, edns, .. }) = Message::from_vec(bytes)
            && let Some(question) = queries.pop()
        {
            return Ok(Self {
                header,
                name: question.name,
                kind: question.query_type,
                class: question.query_class,
                edns,
            });
        }
        Err(QueryError::Malformed(header))
    }

    /// Returns the size of the largest reply to send over a transport.
    pub(crate) fn limit(&self, transport: Transport) -> u16 {
        match transport {
            Transport::Tcp => u16::MAX,
            Transport::Udp => self.edns.as_ref().map_or(PLAIN_UDP, Edns::max_payload).clamp(PLAIN_UDP, MAX_UDP),
        }
    }

    /// Returns the name in lower case and without a final dot; `None` if a label is not text, or has a dot.
    pub(crate) fn text(&self) -> Option<String> {
        let labels = self.name.iter().map(|label| str::from_utf8(label).ok().filter(|label| !label.contains('.')));
        Some(labels.collect::<Option<Vec<_>>>()?.join(".").to_ascii_lowercase())
    }

    /// Returns the address whose complete reverse name is asked for (RFC 1035 §3.5, RFC 3596 §2.5).
    pub(crate) fn reversed_address(&self) -> Option<IpAddr> {
        let subnet = self.name.parse_arpa_name().ok()?;
        (subnet.prefix_len() == subnet.max_prefix_len()).then_some(subnet.addr())
    }
}

/// The most records in a query. A client sends at most an OPT record, a signature, and the SOA of a zone transfer.
const MAX_RECORDS: u32 = 4;
/// The UDP size that every client accepts (RFC 1035 §2.3.4).
const PLAIN_UDP: u16 = 512;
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
        assert_eq!(query.name.to_ascii(), "a.");
        let edns = query.edns.unwrap();
        assert_eq!((edns.version(), edns.max_payload(), edns.flags().dnssec_ok), (0, 1232, true));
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
        let mut with = [QUERY, &[0, 255, 0, 0, 255, 0, 0, 0, 0, 0, 3, 1, 2, 3]].concat();
        with[11] = 2;
        assert_eq!(Query::parse(&with).unwrap().edns.unwrap().max_payload(), 1232);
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
    fn many_records_behind_a_chain_of_pointers_are_refused_unread() {
        // Data that is a chain of pointers, each to the one before, and records named by its end.
        let mut message = [&QUERY[..19], &[0, 255, 0, 0, 255, 0, 0, 0, 0]].concat();
        let chain = message.len() + 2;
        let links = 8000;
        message.extend((2 * links as u16).to_be_bytes());
        message.extend((0..links).flat_map(|n| pointer(if n == 0 { 12 } else { chain + 2 * n - 2 })));
        let named = [&pointer(chain + 2 * links - 2)[..], &[255, 0, 0, 255, 0, 0, 0, 0, 0, 1, 7]].concat();
        let records = (u16::MAX as usize - message.len()) / named.len();
        message.extend(named.repeat(records));
        for (count, is_read) in [(MAX_RECORDS as u16, true), (1 + records as u16, false)] {
            message[10..12].copy_from_slice(&count.to_be_bytes());
            assert_eq!(Query::parse(&message).is_ok(), is_read, "{count} records");
        }
        let loops = [&QUERY[..19], &pointer(19), &[0; 10]].concat();
        assert!(matches!(Query::parse(&loops), Err(QueryError::Malformed(_))), "a pointer to itself");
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

    #[test]
    fn a_query_with_a_signature_is_read() {
        // A TSIG record with the algorithm `a.`, no time and a MAC of one byte.
        let data = [1, b'a', 0, 0, 0, 0, 0, 0, 0, 1, 44, 0, 1, 7, 0, 1, 0, 0, 0, 0];
        let mut signed = [QUERY, &[0, 0, 250, 0, 255, 0, 0, 0, 0, 0, 20], &data].concat();
        signed[11] = 2;
        Query::parse(&signed).unwrap();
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

    fn reversed(text: &str) -> Option<IpAddr> {
        Query { name: rr::Name::from_ascii(text).unwrap(), ..Query::parse(QUERY).unwrap() }.reversed_address()
    }

    proptest! {
        #[test]
        fn the_reverse_name_of_an_address_gives_it_back(addr: IpAddr) {
            prop_assert_eq!(reversed(&rr::Name::from(addr).to_ascii()), Some(addr));
        }

        #[test]
        fn any_bytes_are_read_without_panic(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
            let _ = Query::parse(&bytes);
        }
    }
}
