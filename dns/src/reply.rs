//! Writes a reply (RFC 1035 §4.1): the header, the question as it came, as many records as fit, and our EDNS
//! parameters.

use std::net::IpAddr;
use std::ops::Range;

use crate::labels::Labels;
use crate::query::{DNSSEC_OK, Edns, Header, MAX_UDP, POINTER, Query, class, flag, kind};

/// The outcome of a query (RCODE).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Code {
    NoError = 0,
    FormErr = 1,
    ServFail = 2,
    NxDomain = 3,
    NotImp = 4,
    Refused = 5,
    /// The EDNS version is not supported. The code's upper bits go into the OPT record (RFC 6891 §6.1.3).
    BadVers = 16,
}

/// The contents of a record.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Data<'a> {
    /// The address of an A or AAAA record.
    Address(IpAddr),
    Ptr(Labels<'a>),
    /// An SOA record with this name as server and as contact. There are no secondary servers, so only the time for
    /// which a denial may be cached means anything; it is the record's TTL.
    Soa(Labels<'a>),
    /// The HINFO that stands for all records of a name (RFC 8482 §4.2).
    AnyPlaceholder,
}

/// A reply that is being written. It never grows past the limit it was given.
#[derive(Debug)]
pub(crate) struct Reply {
    bytes: Vec<u8>,
    /// The length to which `bytes` may grow, so that the OPT record still fits.
    capacity: usize,
    /// The ranges of `bytes` that hold uncompressed names; later names point into these.
    full_names: Vec<Range<usize>>,
    code: Code,
    edns: Option<Edns>,
}

impl Reply {
    /// Builds a reply that echoes only the header, for a query that was not understood.
    pub(crate) fn bare(header: Header, code: Code) -> Vec<u8> {
        let echoed = flag::OPCODE | flag::RECURSION_DESIRED | flag::CHECKING_DISABLED;
        let ours = flag::RESPONSE | flag::RECURSION_AVAILABLE | (code as u16 & flag::RCODE);
        let words = [header.id, (header.flags & echoed) | ours, 0, 0, 0, 0];
        words.map(u16::to_be_bytes).concat()
    }

    /// Starts a reply without records, which may grow to `limit` bytes. The limit is at least 512, so the question
    /// fits.
    pub(crate) fn new(query: &Query<'_>, code: Code, limit: u16) -> Self {
        let mut reply = Self {
            bytes: Self::bare(query.header, code),
            capacity: usize::from(limit) - query.edns.map_or(0, |_| OPT_LEN),
            full_names: Vec::new(),
            code,
            edns: query.edns,
        };
        reply.name(query.name);
        reply.words(&[query.kind, query.class]);
        reply.update(QUESTIONS, |_| 1);
        reply
    }

    /// Sets one of the header's [`flag`]s.
    pub(crate) fn set(&mut self, flag: u16) {
        self.update(FLAGS, |flags| flags | flag);
    }

    /// Adds an answer. If it does not fit, marks the reply as truncated and returns false.
    pub(crate) fn answer(&mut self, owner: Labels<'_>, ttl: u32, data: Data<'_>) -> bool {
        let fits = self.record(ANSWERS, owner, ttl, data);
        if !fits {
            self.set(flag::TRUNCATED);
        }
        fits
    }

    /// Adds an authority record, after all answers. One that does not fit is left out, since clients do without it.
    pub(crate) fn authority(&mut self, owner: Labels<'_>, ttl: u32, data: Data<'_>) {
        self.record(AUTHORITIES, owner, ttl, data);
    }

    /// Returns the whole message, with an OPT record if the query had one.
    pub(crate) fn finish(mut self) -> Vec<u8> {
        if let Some(edns) = self.edns {
            let code_and_version = (self.code as u16 >> 4) << 8;
            let flags = if edns.dnssec_ok { DNSSEC_OK } else { 0 };
            // The OPT record's owner is the root, and it has no data.
            self.bytes.push(0);
            self.words(&[kind::OPT, MAX_UDP, code_and_version, flags, 0]);
            self.update(ADDITIONALS, |_| 1);
        }
        self.bytes
    }

    /// Appends a record and counts it in `section`, if it fits.
    fn record(&mut self, section: usize, owner: Labels<'_>, ttl: u32, data: Data<'_>) -> bool {
        let start = self.bytes.len();
        let name_count = self.full_names.len();
        self.name(owner);
        self.words(&[data.kind(), class::IN]);
        self.bytes.extend(ttl.to_be_bytes());
        let length_at = self.bytes.len();
        self.words(&[0]);
        match data {
            Data::Address(IpAddr::V4(addr)) => self.bytes.extend(addr.octets()),
            Data::Address(IpAddr::V6(addr)) => self.bytes.extend(addr.octets()),
            Data::Ptr(name) => self.name(name),
            Data::Soa(name) => {
                self.name(name);
                self.name(name);
                // Serial, refresh, retry, expire, minimum.
                let numbers = [1, HOUR, HOUR, HOUR, ttl].map(u32::to_be_bytes);
                self.bytes.extend(numbers.as_flattened());
            }
            Data::AnyPlaceholder => self.bytes.extend(b"\x07RFC8482\0"),
        }
        if self.bytes.len() > self.capacity {
            self.bytes.truncate(start);
            self.full_names.truncate(name_count);
            return false;
        }
        let length = (self.bytes.len() - length_at - 2) as u16;
        self.update(length_at, |_| length);
        self.update(section, |count| count + 1);
        true
    }

    /// Appends a name, with a pointer for the longest suffix that the message has already (RFC 1035 §4.1.4).
    fn name(&mut self, name: Labels<'_>) {
        let whole = name.as_bytes();
        // The root alone is shorter than a pointer.
        let mut suffixes = name.ancestors().map(Labels::as_bytes).filter(|suffix| suffix.len() > 1);
        match suffixes.find_map(|suffix| Some((suffix.len(), self.pointer_to(suffix)?))) {
            Some((len, pointer)) => {
                self.bytes.extend(&whole[..whole.len() - len]);
                self.words(&[pointer]);
            }
            None => {
                let start = self.bytes.len();
                self.bytes.extend(whole);
                self.full_names.push(start..self.bytes.len());
            }
        }
    }

    /// Returns a compression pointer to an earlier occurrence of a suffix, if one is within a pointer's range.
    fn pointer_to(&self, suffix: &[u8]) -> Option<u16> {
        let name = self.full_names.iter().find(|name| self.bytes[name.start..name.end].ends_with(suffix))?;
        let offset = u16::try_from(name.end - suffix.len()).ok()?;
        let pointer_bits = u16::from(POINTER) << 8;
        if offset & pointer_bits == 0 { Some(pointer_bits | offset) } else { None }
    }

    fn words(&mut self, words: &[u16]) {
        for word in words {
            self.bytes.extend(word.to_be_bytes());
        }
    }

    /// Changes the word that was written at this offset.
    fn update(&mut self, at: usize, change: impl FnOnce(u16) -> u16) {
        let word = u16::from_be_bytes([self.bytes[at], self.bytes[at + 1]]);
        self.bytes[at..at + 2].copy_from_slice(&change(word).to_be_bytes());
    }
}

impl Data<'_> {
    /// Returns the record's type, one of the constants in [`kind`].
    pub(crate) fn kind(self) -> u16 {
        match self {
            Self::Address(IpAddr::V4(_)) => kind::A,
            Self::Address(IpAddr::V6(_)) => kind::AAAA,
            Self::Ptr(_) => kind::PTR,
            Self::Soa(_) => kind::SOA,
            Self::AnyPlaceholder => kind::HINFO,
        }
    }
}

// Offsets in the header.
const FLAGS: usize = 2;
const QUESTIONS: usize = 4;
const ANSWERS: usize = 6;
const AUTHORITIES: usize = 8;
const ADDITIONALS: usize = 10;

/// Size in bytes of an OPT record without options.
const OPT_LEN: usize = 11;
const HOUR: u32 = 3600;

#[cfg(test)]
mod tests {
    use hickory_proto::op::Message;
    use proptest::prelude::*;

    use super::*;
    use crate::labels::LabelsBuf;

    fn query_for(name: &str) -> Vec<u8> {
        let name = LabelsBuf::from_checked(name);
        let header = [0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        [&header, name.labels().as_bytes(), &[0, 12, 0, 1]].concat()
    }

    #[test]
    fn name_compression_writes_the_domain_once() {
        let query = query_for("1.0.32.10.in-addr.arpa.");
        let query = Query::parse(&query).unwrap();
        let mut reply = Reply::new(&query, Code::NoError, 512);
        for name in ["a.weft.local.", "b.weft.local."].map(LabelsBuf::from_checked) {
            assert!(reply.answer(query.name, 1, Data::Ptr(name.labels())));
        }
        let bytes = reply.finish();
        assert_eq!(bytes.windows(4).filter(|w| w == b"weft").count(), 1);
    }

    proptest! {
        /// The names are of few letters, so that many share their ends.
        #[test]
        fn hickory_reads_back_the_compressed_names_that_fit(
            asked in "([ab]{1,2}\\.){1,4}",
            names in prop::collection::vec("([ab]{1,2}\\.){1,4}", 0..60),
            limit in 512_u16..700,
        ) {
            let query = query_for(&asked);
            let query = Query::parse(&query).unwrap();
            let mut reply = Reply::new(&query, Code::NoError, limit);
            let mut written = Vec::new();
            for name in &names {
                if !reply.answer(query.name, 1, Data::Ptr(LabelsBuf::from_checked(name).labels())) {
                    break;
                }
                written.push(name.clone());
            }
            let bytes = reply.finish();
            prop_assert!(bytes.len() <= usize::from(limit));
            let read = Message::from_vec(&bytes).unwrap();
            prop_assert_eq!(read.truncation, written.len() < names.len());
            prop_assert!(read.answers.iter().all(|record| record.name.to_string() == asked));
            let read: Vec<String> = read.answers.iter().map(|record| record.data.to_string()).collect();
            prop_assert_eq!(read, written);
        }
    }
}
