//! Reads and writes messages for a forwarder that chooses between weft's resolver and Docker's.

use std::net::IpAddr;

use crate::Domain;
use crate::name::encode;
use crate::query::{PLAIN_UDP, Query, Transport, flag, kind, step_over_name, words};
use crate::reply::{Code, Data, Reply};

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
        if query.name.is_within(domain.wire()) {
            return Self::InDomain;
        }
        match (query.name.to_text(), query.kind) {
            (Some(name), kind::A | kind::AAAA) => Self::Addresses { name, is_ipv6: query.kind == kind::AAAA },
            _ => query.name.reversed_address().map_or(Self::Other, Self::Reverse),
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
    pub fn of(mut reply: &[u8]) -> Self {
        let Some([_, flags, questions, answers, ..]) = words::<6>(&mut reply) else {
            return Self::Failed;
        };
        match flags & flag::RCODE {
            code if code == Code::NoError as u16 => {
                addresses(reply, questions, answers).map_or(Self::Failed, Self::Addresses)
            }
            code if code == Code::NxDomain as u16 => Self::NoName,
            code if code == Code::Refused as u16 => Self::Refused,
            _ => Self::Failed,
        }
    }
}

/// Returns a query of the same type for another name; `None` if the query is malformed or the name is invalid.
pub fn with_name(query: &[u8], name: &str) -> Option<Vec<u8>> {
    let Query { header, kind, class, .. } = Query::parse(query).ok()?;
    let header = [header.id, header.flags, 1, 0, 0, 0].map(u16::to_be_bytes);
    let rest = [kind, class].map(u16::to_be_bytes);
    Some([header.as_flattened(), encode(name)?.labels().as_bytes(), rest.as_flattened()].concat())
}

/// Builds the reply that a name does not exist; returns `None` if the query is malformed.
pub fn denial(query: &[u8]) -> Option<Vec<u8>> {
    Some(Reply::new(&Query::parse(query).ok()?, Code::NxDomain, PLAIN_UDP).finish())
}

/// Builds a reply with these addresses, each with its time to live; returns `None` if the query is malformed.
pub fn reply_with(query: &[u8], transport: Transport, addresses: &[(IpAddr, u32)]) -> Option<Vec<u8>> {
    let query = Query::parse(query).ok()?;
    let mut reply = Reply::new(&query, Code::NoError, query.limit(transport));
    for (address, ttl) in addresses {
        if !reply.answer(query.name, *ttl, Data::Address(*address)) {
            break;
        }
    }
    Some(reply.finish())
}

/// Parses the address records in the answer section of a message's body.
fn addresses(mut body: &[u8], questions: u16, answers: u16) -> Option<Vec<(IpAddr, u32)>> {
    for _ in 0..questions {
        step_over_name(&mut body)?;
        words::<2>(&mut body)?;
    }
    let mut addresses = Vec::new();
    for _ in 0..answers {
        step_over_name(&mut body)?;
        let [kind, _class, ttl_high, ttl_low, length] = words(&mut body)?;
        let (data, rest) = body.split_at_checked(length.into())?;
        body = rest;
        let address = match kind {
            kind::A => IpAddr::from(<[u8; 4]>::try_from(data).ok()?),
            kind::AAAA => IpAddr::from(<[u8; 16]>::try_from(data).ok()?),
            _ => continue,
        };
        addresses.push((address, u32::from(ttl_high) << 16 | u32::from(ttl_low)));
    }
    Some(addresses)
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::{self, Message};
    use hickory_proto::rr::{self, RecordType};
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
