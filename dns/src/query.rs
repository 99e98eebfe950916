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

use hickory_proto::op::{self, Edns, Header, MessageType, Metadata, OpCode};
use hickory_proto::rr::RecordType;
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder, DecodeError};

/// A query that can be answered.
#[derive(Debug)]
pub(crate) struct Query {
    /// Its id and flags.
    pub(crate) metadata: Metadata,
    /// The question, in the client's spelling.
    pub(crate) question: op::Query,
    /// The client's EDNS parameters, if any.
    pub(crate) edns: Option<Edns>,
}

/// Why a message is not an answerable query.
#[derive(Debug)]
pub(crate) enum QueryError {
    /// Shorter than a header, or a response: replying could start an endless loop.
    NotAQuery,
    /// An opcode other than a standard query.
    Operation(Metadata),
    /// The header is complete, but is not followed by one question and complete records.
    Malformed(Metadata),
}

impl Query {
    /// Parses a query. Bytes after the last record are ignored.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, QueryError> {
        let mut decoder = BinDecoder::new(bytes);
        let Header { metadata, counts } =
            Header::read(&mut decoder).map_err(|_| QueryError::NotAQuery)?;
        if metadata.message_type == MessageType::Response {
            return Err(QueryError::NotAQuery);
        }
        if metadata.op_code != OpCode::Query {
            return Err(QueryError::Operation(metadata));
        }
        if counts.queries != 1 {
            return Err(QueryError::Malformed(metadata));
        }
        let malformed = |_: DecodeError| QueryError::Malformed(metadata);
        let question = op::Query::read(&mut decoder).map_err(malformed)?;
        let records = [counts.answers, counts.authorities, counts.additionals];
        let mut edns = None;
        for _ in 0..records.into_iter().map(u32::from).sum() {
            let Some(found) = record(&mut decoder).map_err(malformed)? else {
                continue;
            };
            if edns.replace(found).is_some() {
                return Err(QueryError::Malformed(metadata));
            }
        }
        Ok(Self {
            metadata,
            question,
            edns,
        })
    }
}

/// Skips one record; returns its content if it is the OPT pseudo-record (RFC 6891 §6.1).
fn record(decoder: &mut BinDecoder<'_>) -> Result<Option<Edns>, DecodeError> {
    step_over_name(decoder)?;
    // Each of these values may be anything; the length is checked when the bytes are taken.
    let kind = decoder.read_u16()?.unverified();
    let class = decoder.read_u16()?.unverified();
    let [_, version, flags, _] = decoder.read_u32()?.unverified().to_be_bytes();
    let length = decoder.read_u16()?.unverified();
    decoder.read_slice(usize::from(length))?;
    if RecordType::from(kind) != RecordType::OPT {
        return Ok(None);
    }
    let mut edns = Edns::new();
    edns.set_version(version)
        .set_max_payload(class)
        .set_dnssec_ok(flags & DNSSEC_OK != 0);
    Ok(Some(edns))
}

/// A name ends with an empty label or at the first pointer. Pointers are not followed: the target may be long, and a
/// thousand records may point to it.
fn step_over_name(decoder: &mut BinDecoder<'_>) -> Result<(), DecodeError> {
    loop {
        let label = decoder.read_u8()?.unverified();
        match label & LABEL_KIND {
            0 if label == 0 => return Ok(()),
            0 => decoder.read_slice(usize::from(label))?,
            LABEL_KIND => return decoder.read_u8().map(|_| ()),
            _ => return Err(DecodeError::UnrecognizedLabelCode(label)),
        };
    }
}

/// The type bits of a label's first byte: both clear for text, both set for a pointer (RFC 1035 §4.1.4).
const LABEL_KIND: u8 = 0xc0;
/// The only EDNS flag, in the third byte of the TTL field (RFC 3225 §3).
const DNSSEC_OK: u8 = 0x80;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A query for the addresses of `a.`, id 1, with one more record: OPT, 1232 bytes, DO set.
    const QUERY: &[u8] = &[
        0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 1, 1, b'a', 0, 0, 1, 0, 1, 0, 0, 41, 4, 208, 0, 0, 0x80,
        0, 0, 0,
    ];

    #[test]
    fn a_query_is_read_with_its_edns() {
        let query = Query::parse(QUERY).unwrap();
        assert_eq!(query.metadata.id, 1);
        assert_eq!(query.question.name().to_string(), "a.");
        let edns = query.edns.unwrap();
        assert_eq!(
            (edns.version(), edns.max_payload(), edns.flags().dnssec_ok),
            (0, 1232, true)
        );
    }

    #[test]
    fn a_query_cut_anywhere_behind_its_header_is_malformed() {
        for len in 0..QUERY.len() {
            match Query::parse(&QUERY[..len]) {
                Err(QueryError::NotAQuery) => assert!(len < 12),
                Err(QueryError::Malformed(metadata)) => assert!(len >= 12 && metadata.id == 1),
                other => panic!("{len} bytes: {other:?}"),
            }
        }
    }

    #[test]
    fn a_second_opt_record_is_malformed() {
        let mut twice = [QUERY, &QUERY[19..]].concat();
        twice[11] = 2;
        assert!(matches!(
            Query::parse(&twice),
            Err(QueryError::Malformed(_))
        ));
    }

    #[test]
    fn other_records_are_stepped_over() {
        let mut with = [QUERY, &[0, 0, 250, 0, 255, 0, 0, 0, 0, 0, 3, 1, 2, 3]].concat();
        with[11] = 2;
        assert_eq!(
            Query::parse(&with).unwrap().edns.unwrap().max_payload(),
            1232
        );
    }

    #[test]
    fn responses_and_other_operations_are_told_apart() {
        let with = |flags: u8| Query::parse(&[&[0, 1, flags], &QUERY[3..]].concat());
        assert!(matches!(with(0x80), Err(QueryError::NotAQuery)));
        assert!(
            matches!(with(0x28), Err(QueryError::Operation(_))),
            "an update"
        );
    }

    #[test]
    fn a_header_that_promises_much_costs_nothing() {
        let mut promise = [255_u8; 12];
        promise[2] = 0;
        assert!(matches!(
            Query::parse(&promise),
            Err(QueryError::Malformed(_))
        ));
        promise[4..6].copy_from_slice(&[0, 1]);
        assert!(matches!(
            Query::parse(&promise),
            Err(QueryError::Malformed(_))
        ));
    }

    #[test]
    fn pointers_are_not_followed() {
        // Data that is a chain of pointers, each to the one before, and records named by its end.
        let mut message = [&QUERY[..19], &[0, 0, 250, 0, 255, 0, 0, 0, 0]].concat();
        let chain = message.len() + 2;
        let pointer = |to: usize| (0xc000 | to as u16).to_be_bytes();
        let links = 8000;
        message.extend((2 * links as u16).to_be_bytes());
        message.extend((0..links).flat_map(|n| pointer(chain + 2 * n.max(1) - 2)));
        let named = [&pointer(chain + 2 * links - 2)[..], &[0; 10]].concat();
        let records = (u16::MAX as usize - message.len()) / named.len();
        message.extend(named.repeat(records));
        message[10..12].copy_from_slice(&(1 + records as u16).to_be_bytes());
        let query = Query::parse(&message).unwrap();
        assert_eq!(query.question.name().to_string(), "a.");
        let loops = [&QUERY[..19], &pointer(19), &[0; 10]].concat();
        assert!(Query::parse(&loops).is_ok(), "one to itself");
    }

    #[test]
    fn labels_of_no_known_kind_are_malformed() {
        let mut invalid = QUERY.to_vec();
        invalid[19] = 0x40;
        assert!(matches!(
            Query::parse(&invalid),
            Err(QueryError::Malformed(_))
        ));
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_without_panic(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
            let _ = Query::parse(&bytes);
        }
    }
}
