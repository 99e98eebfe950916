//! Reads and writes messages for a forwarder that chooses between weft's resolver and Docker's.

use std::net::IpAddr;

use hickory_proto::op::{self, Header, Message, ResponseCode};
use hickory_proto::rr::RecordType;
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};

use crate::Domain;
use crate::name::encode;
use crate::query::{Query, Transport};
use crate::reply::Reply;

/// The kind of a DNS query, as far as it decides which resolver the forwarder asks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Question {
    /// A query for a name in weft's domain.
    InDomain,
    /// A query for the addresses of any other name.
    Addresses {
        /// The name, in lower case and without a final dot.
        name: String,
        /// True if the query is for IPv6 addresses (AAAA).
        is_ipv6: bool,
    },
    /// A query for the reverse name of this address.
    Reverse(IpAddr),
    /// Any other query, including a malformed one.
    Other,
}

impl Question {
    /// Parses and classifies a raw query.
    pub fn of(query: &[u8], domain: &Domain) -> Self {
        let Ok(query) = Query::parse(query) else {
            return Self::Other;
        };
        if domain.wire().zone_of(&query.name) {
            return Self::InDomain;
        }
        match (query.text(), query.kind) {
            (Some(name), RecordType::A | RecordType::AAAA) => {
                Self::Addresses { name, is_ipv6: query.kind == RecordType::AAAA }
            }
            _ => query.reversed_address().map_or(Self::Other, Self::Reverse),
        }
    }
}

/// The result that a DNS reply reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The name exists, and the reply has these addresses, possibly none, each with its time to live.
    Addresses(Vec<(IpAddr, u32)>),
    /// The name does not exist.
    NoName,
    /// The server refuses the query, and so leaves the name to other resolvers.
    Refused,
    /// The server has failed, or the reply is malformed.
    Failed,
}

impl Outcome {
    /// Parses a raw reply.
    pub fn of(reply: &[u8]) -> Self {
        let mut decoder = BinDecoder::new(reply);
        let Ok(header) = Header::read(&mut decoder) else {
            return Self::Failed;
        };
        let code = header.metadata.response_code;
        if code == ResponseCode::NXDomain {
            Self::NoName
        } else if code == ResponseCode::Refused {
            Self::Refused
        } else if code == ResponseCode::NoError {
            addresses(&mut decoder, &header).map_or(Self::Failed, Self::Addresses)
        } else {
            Self::Failed
        }
    }
}

/// Returns a query of the same type for another name; `None` if the query is malformed or the name is invalid.
pub fn with_name(query: &[u8], name: &str) -> Option<Vec<u8>> {
    let Query { header, kind, class, .. } = Query::parse(query).ok()?;
    let mut question = op::Query::query(encode(name).ok()?, kind);
    question.set_query_class(class);
    let mut message = Message::new(header.id, header.message_type, header.op_code);
    message.metadata = header;
    message.add_query(question).to_vec().ok()
}

/// Builds the reply that a name does not exist; returns `None` if the query is malformed.
pub fn denial(query: &[u8]) -> Option<Vec<u8>> {
    Reply::new(&Query::parse(query).ok()?, ResponseCode::NXDomain, Transport::Udp).finish()
}

/// Builds a reply with these addresses, each with its time to live; returns `None` if the query is malformed.
pub fn reply_with(query: &[u8], transport: Transport, addresses: &[(IpAddr, u32)]) -> Option<Vec<u8>> {
    let query = Query::parse(query).ok()?;
    let mut reply = Reply::new(&query, ResponseCode::NoError, transport);
    reply.answer(&query, addresses.iter().map(|(address, ttl)| ((*address).into(), *ttl)));
    reply.finish()
}

/// Parses the address records in the answer section of a message's body. The later sections are not read.
fn addresses(body: &mut BinDecoder<'_>, header: &Header) -> Option<Vec<(IpAddr, u32)>> {
    Message::read_queries(body, header.counts.queries.into()).ok()?;
    let (answers, ..) =
        Message::read_records(body, header.counts.answers.into(), false, header.metadata.op_code).ok()?;
    Some(answers.iter().filter_map(|record| Some((record.data.ip_addr()?, record.ttl))).collect())
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn queries_are_classified_as_addresses_in_domain_reverse_or_other() {
        let bare = Question::Addresses { name: "web".to_owned(), is_ipv6: false };
        for (name, kind, expected) in [
            ("Web.", RecordType::A, bare),
            ("org.", RecordType::NS, Question::Other),
            ("web.weft.local.", RecordType::TXT, Question::InDomain),
            ("tasks.web.", RecordType::AAAA, Question::Addresses { name: "tasks.web".to_owned(), is_ipv6: true }),
            ("1.0.32.10.in-addr.arpa.", RecordType::PTR, Question::Reverse([10, 32, 0, 1].into())),
        ] {
            assert_eq!(Question::of(&query(name, kind), &domain()), expected, "{name}");
        }
    }

    proptest! {
        #[test]
        fn addresses_are_read_back_and_never_from_a_reply_that_is_cut_short(
            addresses in proptest::collection::vec(any::<(IpAddr, u32)>(), 0..9),
        ) {
            let reply = reply_with(&query("web.", RecordType::A), Transport::Tcp, &addresses).unwrap();
            prop_assert_eq!(Message::from_vec(&reply).unwrap().answers.len(), addresses.len());
            prop_assert_eq!(Outcome::of(&reply), Outcome::Addresses(addresses));
            for length in 0..reply.len() {
                prop_assert_eq!(Outcome::of(&reply[..length]), Outcome::Failed);
            }
        }
    }

    fn domain() -> Domain {
        "weft.local".parse().unwrap()
    }

    fn query(name: &str, kind: RecordType) -> Vec<u8> {
        let mut message = Message::new(0, op::MessageType::Query, op::OpCode::Query);
        message.add_query(op::Query::query(rr::Name::from_ascii(name).unwrap(), kind));
        message.to_vec().unwrap()
    }
}
