//! Writes a reply (RFC 1035 §4.1): the header, the question as it came, as many records as fit, and our EDNS
//! parameters.

use hickory_proto::op::{self, Edns, Message, Metadata, ResponseCode};
use hickory_proto::rr::{RData, Record};

use crate::query::{MAX_UDP, Query, Transport};

/// A reply that is being put together.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) message: Message,
    /// The size in bytes that the client accepts.
    limit: usize,
}

impl Reply {
    /// Starts a reply that echoes only the header, for a query that was not understood.
    pub(crate) fn bare(header: Metadata, code: ResponseCode) -> Self {
        let mut message = Message::response(header.id, header.op_code);
        message.metadata = Metadata::response_from_request(&header);
        message.metadata.recursion_available = true;
        message.metadata.response_code = code;
        Self { message, limit: usize::MAX }
    }

    /// Starts a reply without records. It has an OPT record if the query has one.
    pub(crate) fn new(query: &Query, code: ResponseCode, transport: Transport) -> Self {
        let Self { mut message, .. } = Self::bare(query.header, code);
        let mut question = op::Query::query(query.name.clone(), query.kind);
        question.set_query_class(query.class);
        message.add_query(question);
        if let Some(theirs) = &query.edns {
            let mut ours = Edns::new();
            ours.set_max_payload(MAX_UDP).set_dnssec_ok(theirs.flags().dnssec_ok);
            message.set_edns(ours);
        }
        Self { message, limit: query.limit(transport).into() }
    }

    /// Adds answers to the question, each with its time to live. It leaves out those that are certain not to fit.
    pub(crate) fn answer(&mut self, query: &Query, answers: impl IntoIterator<Item = (RData, u32)>) {
        for (data, ttl) in answers.into_iter().take(self.limit / RECORD_HEADER_LEN) {
            self.message.add_answer(Record::from_rdata(query.name.clone(), ttl, data));
        }
    }

    /// Encodes the reply within its limit. An authority record that does not fit is left out, since clients do without
    /// it. If answers are left out, the reply is marked as truncated.
    ///
    /// The encoder's own limit would cut too early, because it needs room for each name before it compresses it.
    pub(crate) fn finish(mut self) -> Option<Vec<u8>> {
        loop {
            let bytes = self.message.to_vec().ok()?;
            if bytes.len() <= self.limit {
                return Some(bytes);
            }
            if self.message.authorities.pop().is_none() {
                let fitting = self.message.answers.len() * self.limit / bytes.len();
                self.message.answers.pop()?;
                self.message.answers.truncate(fitting);
                self.message.metadata.truncation = true;
            }
        }
    }
}

/// The bytes of a record before its data, if its name is a pointer.
const RECORD_HEADER_LEN: usize = 12;

#[cfg(test)]
mod tests {
    use hickory_proto::rr::rdata::PTR;
    use hickory_proto::rr::{self, RecordType};
    use proptest::prelude::*;

    use super::*;

    /// Returns the reply with these names to a client that accepts `limit` bytes.
    fn reply(asked: &str, names: &[impl AsRef<str>], limit: u16) -> Vec<u8> {
        let mut message = Message::new(1, op::MessageType::Query, op::OpCode::Query);
        message.add_query(op::Query::query(rr::Name::from_ascii(asked).unwrap(), RecordType::PTR));
        message.edns.insert(Edns::new()).set_max_payload(limit);
        let query = Query::parse(&message.to_vec().unwrap()).unwrap();
        let mut reply = Reply::new(&query, ResponseCode::NoError, Transport::Udp);
        reply.answer(&query, names.iter().map(|name| (RData::PTR(PTR(rr::Name::from_ascii(name).unwrap())), 1)));
        reply.finish().unwrap()
    }

    #[test]
    fn name_compression_writes_the_domain_once() {
        let bytes = reply("1.0.32.10.in-addr.arpa.", &["a.weft.local.", "b.weft.local."], 512);
        assert_eq!(bytes.windows(4).filter(|w| w == b"weft").count(), 1);
    }

    proptest! {
        /// The names are of few letters, so that many share their ends.
        #[test]
        fn a_reply_has_the_first_names_and_is_marked_if_it_lacks_any(
            asked in "([ab]{1,2}\\.){1,4}",
            names in prop::collection::vec("([ab]{1,2}\\.){1,4}", 0..60),
            limit in 512_u16..700,
        ) {
            let bytes = reply(&asked, &names, limit);
            prop_assert!(bytes.len() <= usize::from(limit));
            let read = Message::from_vec(&bytes).unwrap();
            prop_assert_eq!(read.truncation, read.answers.len() < names.len());
            prop_assert!(read.answers.iter().all(|record| record.name.to_string() == asked));
            let read: Vec<String> = read.answers.iter().map(|record| record.data.to_string()).collect();
            prop_assert!(names.starts_with(&read) && read.len() >= names.len().min(16));
        }
    }
}
