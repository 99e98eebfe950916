//! Answers one query, if this resolver is authoritative for it.
//!
//! The resolver is authoritative for names in the domain, the addresses of bare labels, `localhost`, and the reverse
//! names of addresses in the table. These queries never leave the host, whatever the answer; all others go upstream.
//! That includes other record types for a bare label: it may be a top-level domain, whose keys and servers others need.
//! A reply never exceeds the size that the client accepts.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use hickory_proto::op::{Metadata, ResponseCode};
use hickory_proto::rr::rdata::{HINFO, PTR, SOA};
use hickory_proto::rr::{self, DNSClass, RData, RecordType};
use rand_core::Rng;

use crate::client::Endpoint;
use crate::query::{Query, QueryError, Transport};
use crate::reply::Reply;
use crate::{Client, Domain, Name, NameTable, declared};

/// The data from which the resolver answers a query.
#[derive(Debug, Clone, Copy)]
pub struct View<'a> {
    /// The names of all containers.
    pub table: &'a NameTable,
    /// The local domain.
    pub domain: &'a Domain,
    /// The time in seconds for which a client may cache an answer, including NXDOMAIN.
    pub ttl: u32,
    /// The client, if its Compose project may decide what a name means.
    pub client: Option<&'a Client>,
}

/// The resolver's decision on how to handle a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QueryAction {
    /// Send this reply to the client.
    Reply {
        /// The whole message, without the TCP length prefix.
        bytes: Vec<u8>,
        /// The kind of reply, for the counters.
        verdict: Verdict,
    },
    /// Forward the query to an upstream server.
    Forward,
    /// Handle the query again in a moment: the answer depends on the client's project, which is not known yet.
    Wait,
    /// Send nothing: the message is not a query, and a reply could start a loop.
    Ignore,
}

/// The kind of a DNS reply, by which replies are counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The reply has records of the requested type.
    Found,
    /// The name exists, but has no record of that type (NODATA).
    NoData,
    /// There is no such name (NXDOMAIN).
    NoName,
    /// The query is refused: it is malformed, another operation or a zone transfer, or is for another resolver.
    Refused,
}

/// Decides how to handle a raw query.
///
/// Addresses are shuffled with `rng`, to spread the load of clients that use the first one. Addresses known to be only
/// in other networks (`is_elsewhere`), which the client cannot reach, are returned only if the name has no others.
pub fn answer(
    query: &[u8],
    transport: Transport,
    view: &View<'_>,
    is_elsewhere: impl Fn(IpAddr) -> bool,
    rng: &mut impl Rng,
) -> QueryAction {
    answer_by(query, transport, view, rng, |query| find(query, view, None, is_elsewhere))
}

/// Answers a raw query with the result of `look_up`, or forwards it if there is none.
pub(crate) fn answer_by(
    query: &[u8],
    transport: Transport,
    view: &View<'_>,
    rng: &mut impl Rng,
    look_up: impl FnOnce(&Query) -> Option<Lookup>,
) -> QueryAction {
    let query = match Query::parse(query) {
        Ok(query) => query,
        Err(QueryError::NotAQuery) => return QueryAction::Ignore,
        Err(QueryError::Operation(header)) => return rejection(header, ResponseCode::NotImp),
        Err(QueryError::Malformed(header)) => return rejection(header, ResponseCode::FormErr),
    };
    if must_wait(&query, view) {
        return QueryAction::Wait;
    }
    let Some(lookup) = look_up(&query) else {
        return QueryAction::Forward;
    };
    reply(&query, lookup, view, transport, rng)
}

/// Adapts a reply that came over TCP for a client that asked over UDP. A reply that is too long is replaced by an
/// empty, truncated one, so that the client asks again over TCP.
pub fn truncate_for_udp(reply: Vec<u8>, query: &[u8]) -> Vec<u8> {
    let Ok(query) = Query::parse(query) else {
        return reply;
    };
    if reply.len() <= usize::from(query.limit(Transport::Udp)) {
        return reply;
    }
    let mut empty = Reply::new(&query, ResponseCode::NoError, Transport::Udp);
    empty.message.metadata.truncation = true;
    empty.finish().unwrap_or(reply)
}

/// Builds the SERVFAIL reply to a query that no upstream server answered; returns `None` if it is not a query.
pub fn servfail_reply(query: &[u8]) -> Option<Vec<u8>> {
    match Query::parse(query) {
        Ok(query) => Reply::new(&query, ResponseCode::ServFail, Transport::Udp).finish(),
        Err(QueryError::NotAQuery) => None,
        Err(QueryError::Operation(header) | QueryError::Malformed(header)) => {
            Reply::bare(header, ResponseCode::ServFail).finish()
        }
    }
}

/// The result of looking a question up in the table.
pub(crate) enum Lookup {
    Addresses(Vec<IpAddr>),
    Names(Vec<rr::Name>),
    /// The domain's SOA record.
    Authority,
    /// An ANY query for a name that has records (RFC 8482 §4.2).
    Any,
    NoData,
    NoName,
    Refused(ResponseCode),
}

/// The zone of this resolver that a queried name belongs to.
enum Zone {
    /// The domain itself.
    Apex,
    /// A name in the domain; `None` if it is invalid and so cannot exist.
    Inside(Option<Name>),
    /// The reverse name of an address that has a name.
    Reverse(Vec<Name>),
    /// `localhost`, or a name under it (RFC 6761 §6.3).
    Localhost,
}

/// Returns whether the answer depends on the client's Compose project, which is not known yet.
fn must_wait(query: &Query, view: &View<'_>) -> bool {
    let Some(client) = view.client else {
        return false;
    };
    match classify(query, view) {
        Some(Zone::Inside(Some(name))) => client.must_wait(&name, view.table),
        Some(_) | None => false,
    }
}

/// Looks a query up; returns `None` if this resolver is not authoritative for it. `endpoints` are those of a client on
/// Docker's networks, which has Docker's resolver too.
pub(crate) fn find(
    query: &Query,
    view: &View<'_>,
    endpoints: Option<&[Endpoint]>,
    is_elsewhere: impl Fn(IpAddr) -> bool,
) -> Option<Lookup> {
    let kind = query.kind;
    if matches!(kind, RecordType::AXFR | RecordType::IXFR) {
        // We do not serve zone transfers, and one from upstream would span several replies.
        return Some(Lookup::Refused(ResponseCode::Refused));
    }
    let zone = classify(query, view)?;
    if query.edns.as_ref().is_some_and(|edns| edns.version() > 0) {
        return Some(Lookup::Refused(ResponseCode::BADVERS));
    }
    if !matches!(query.class, DNSClass::IN | DNSClass::ANY) {
        return Some(Lookup::Refused(ResponseCode::Refused));
    }
    // A bare label that weft does not have may be a name of Docker's, or of the host's servers.
    let leaves_unknown_names = endpoints.is_some() && !view.domain.wire().zone_of(&query.name);
    Some(match zone {
        Zone::Apex if kind == RecordType::SOA => Lookup::Authority,
        Zone::Apex if kind == RecordType::ANY => Lookup::Any,
        Zone::Apex => Lookup::NoData,
        Zone::Inside(None) if leaves_unknown_names => return None,
        Zone::Inside(None) => Lookup::NoName,
        Zone::Inside(Some(name)) => {
            let in_project = view.client.and_then(|client| client.lookup(&name, view.table));
            let exists = in_project.is_none() && view.table.exists(&name);
            if in_project.is_none() && !exists && leaves_unknown_names {
                return None;
            }
            let addresses = in_project
                .unwrap_or_else(|| declared::lookup(&name, view.client, endpoints.unwrap_or_default(), view.table));
            if !addresses.is_empty() {
                of_type(kind, prefer_reachable(addresses, is_elsewhere))
            } else if exists {
                Lookup::NoData
            } else {
                Lookup::NoName
            }
        }
        Zone::Localhost => of_type(kind, vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()]),
        Zone::Reverse(names) if kind == RecordType::PTR => Lookup::Names(names.iter().filter_map(Name::wire).collect()),
        Zone::Reverse(_) if kind == RecordType::ANY => Lookup::Any,
        Zone::Reverse(_) => Lookup::NoData,
    })
}

/// Returns the zone that a queried name belongs to, or `None` if it is in none of this resolver's.
fn classify(query: &Query, view: &View<'_>) -> Option<Zone> {
    let domain = view.domain.wire();
    if query.name == *domain {
        return Some(Zone::Apex);
    }
    let is_in_domain = domain.zone_of(&query.name);
    if !is_in_domain && query.name.is_localhost() {
        return Some(Zone::Localhost);
    }
    let wants_address = matches!(query.kind, RecordType::A | RecordType::AAAA | RecordType::ANY);
    if is_in_domain || (query.name.iter().len() == 1 && wants_address) {
        return Some(Zone::Inside(query.text().and_then(|text| Name::new(&text, view.domain).ok())));
    }
    let names = view.table.reverse(query.reversed_address()?);
    if names.is_empty() { None } else { Some(Zone::Reverse(names)) }
}

/// Drops the addresses that the client is known not to reach, unless there are no others.
fn prefer_reachable(addresses: Vec<IpAddr>, is_elsewhere: impl Fn(IpAddr) -> bool) -> Vec<IpAddr> {
    if addresses.len() > MAX_ADDRESSES_FILTERED_BY_NETWORK {
        return addresses;
    }
    let (unreachable, reachable): (Vec<_>, Vec<_>) = addresses.into_iter().partition(|addr| is_elsewhere(*addr));
    if reachable.is_empty() { unreachable } else { reachable }
}

/// Returns the records of one type for a name with these addresses.
pub(crate) fn of_type(kind: RecordType, mut found: Vec<IpAddr>) -> Lookup {
    if kind == RecordType::ANY {
        return Lookup::Any;
    }
    found.retain(|addr| RData::from(*addr).record_type() == kind);
    if found.is_empty() { Lookup::NoData } else { Lookup::Addresses(found) }
}

fn reply(query: &Query, lookup: Lookup, view: &View<'_>, transport: Transport, rng: &mut impl Rng) -> QueryAction {
    let (code, verdict) = match &lookup {
        Lookup::Addresses(_) | Lookup::Names(_) | Lookup::Authority | Lookup::Any => {
            (ResponseCode::NoError, Verdict::Found)
        }
        Lookup::NoData => (ResponseCode::NoError, Verdict::NoData),
        Lookup::NoName => (ResponseCode::NXDomain, Verdict::NoName),
        Lookup::Refused(code) => (*code, Verdict::Refused),
    };
    let mut reply = Reply::new(query, code, transport);
    reply.message.metadata.authoritative = verdict != Verdict::Refused;
    let ttl = view.ttl;
    match lookup {
        Lookup::Addresses(mut addresses) => {
            shuffle(&mut addresses, rng);
            reply.answer(query, addresses.into_iter().map(|addr| (addr.into(), ttl)));
        }
        // Keep the order stable: many clients treat the first name as the canonical one.
        Lookup::Names(names) => reply.answer(query, names.into_iter().map(|name| (RData::PTR(PTR(name)), ttl))),
        Lookup::Authority => reply.answer(query, [(start_of_authority(view), ttl)]),
        Lookup::Any => reply.answer(query, [(RData::HINFO(HINFO::new("RFC8482".to_owned(), String::new())), ttl)]),
        // The SOA record tells clients how long to cache a denial (RFC 2308 §3). Its zone must contain the name.
        Lookup::NoData | Lookup::NoName => {
            let domain = view.domain.wire();
            let zone = if domain.zone_of(&query.name) { domain.clone() } else { query.name.base_name() };
            reply.message.add_authority(rr::Record::from_rdata(zone, ttl, start_of_authority(view)));
        }
        Lookup::Refused(_) => {}
    }
    send(reply, verdict)
}

/// Returns the domain's SOA record. There are no secondary servers, so only the time for which a denial may be cached
/// means anything.
fn start_of_authority(view: &View<'_>) -> RData {
    const HOUR: i32 = 3600;
    let domain = view.domain.wire();
    RData::SOA(SOA::new(domain.clone(), domain.clone(), 1, HOUR, HOUR, HOUR, view.ttl))
}

fn rejection(header: Metadata, code: ResponseCode) -> QueryAction {
    send(Reply::bare(header, code), Verdict::Refused)
}

fn send(reply: Reply, verdict: Verdict) -> QueryAction {
    reply.finish().map_or(QueryAction::Ignore, |bytes| QueryAction::Reply { bytes, verdict })
}

/// Shuffles the values uniformly.
fn shuffle<T>(values: &mut [T], rng: &mut impl Rng) {
    for last in (1..values.len()).rev() {
        let choices = last as u64 + 1;
        // The product of 32 random bits and the number of choices is below that number shifted by 32.
        let chosen = (u64::from(rng.next_u32()) * choices) >> 32;
        values.swap(last, chosen as usize);
    }
}

/// The maximum number of addresses of a name for which the client's networks are taken into account. Names with more
/// are rare, and queries must be cheap.
const MAX_ADDRESSES_FILTERED_BY_NETWORK: usize = 256;

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use hickory_proto::op::{self, Edns, Message, MessageType, OpCode};
    use proptest::prelude::*;
    use rand_chacha::ChaCha20Rng;
    use rand_core::SeedableRng;
    use weft_wire::PeerName;

    use super::*;
    use crate::NameRecord;

    #[test]
    fn lookup_ignores_case_and_the_reply_keeps_the_clients_spelling() {
        let reply = resolve("wEb.WEFT.local.", RecordType::A);
        assert_eq!(reply.queries[0].name().to_string(), "wEb.WEFT.local.");
        assert!(reply.authoritative && reply.recursion_available && !reply.truncation);
        assert_eq!((reply.id, reply.message_type, reply.recursion_desired), (7, MessageType::Response, true));
        assert_eq!(addresses_in(&reply), set(["10.32.0.1", "10.32.0.2"]));
        assert!(reply.answers.iter().all(|r| r.ttl == 1 && r.name.to_string() == "wEb.WEFT.local."));
        assert_eq!(addresses_in(&resolve("web.weft.local.", RecordType::AAAA)), set(["fd00::1"]));
    }

    #[test]
    fn a_bare_label_is_looked_up_in_the_domain_and_echoed_unchanged() {
        let reply = resolve("WEB.", RecordType::A);
        assert_eq!(addresses_in(&reply), set(["10.32.0.1", "10.32.0.2"]));
        assert_eq!(reply.answers[0].name.to_string(), "WEB.");
        let unknown = resolve("nobody.", RecordType::A);
        assert_eq!(unknown.response_code, ResponseCode::NXDomain, "and is not sent upstream");
    }

    #[test]
    fn only_address_queries_for_a_bare_label_are_answered_locally() {
        for name in ["com.", "web."] {
            for kind in [RecordType::NS, RecordType::DS, RecordType::DNSKEY, RecordType::SOA, RecordType::TXT] {
                let query = bytes(&question(name, kind));
                assert_eq!(run(&query, Transport::Udp, 0), QueryAction::Forward, "{name}");
            }
            for kind in [RecordType::A, RecordType::AAAA, RecordType::ANY] {
                resolve(name, kind);
            }
        }
    }

    #[test]
    fn localhost_and_its_subdomains_resolve_to_the_loopback_address() {
        for name in ["localhost.", "LocalHost.", "db.localhost."] {
            assert_eq!(addresses_in(&resolve(name, RecordType::A)), set(["127.0.0.1"]));
            assert_eq!(addresses_in(&resolve(name, RecordType::AAAA)), set(["::1"]));
            let other = resolve(name, RecordType::NS);
            assert_eq!((other.response_code, other.answers.len()), (ResponseCode::NoError, 0));
        }
        let ours = resolve("localhost.weft.local.", RecordType::A);
        assert_eq!(ours.response_code, ResponseCode::NXDomain);
    }

    #[test]
    fn a_negative_reply_has_the_soa_of_a_zone_that_contains_the_name() {
        for (name, kind, zone) in [
            ("nobody.", RecordType::A, "."),
            ("db.", RecordType::AAAA, "."),
            ("localhost.", RecordType::MX, "."),
            ("x.web.weft.local.", RecordType::A, "weft.local."),
            ("weft.local.", RecordType::A, "weft.local."),
            ("1.0.32.10.in-addr.arpa.", RecordType::A, "0.32.10.in-addr.arpa."),
        ] {
            let reply = resolve(name, kind);
            assert_eq!(reply.authorities[0].name.to_string(), zone, "{name}");
        }
    }

    #[test]
    fn a_name_in_the_clients_compose_project_resolves_only_within_that_project() {
        let mut table = NameTable::new(peer());
        for (text, last) in [("db", 1), ("db.prod", 1), ("db", 2), ("db.shop", 2)] {
            let name = name(&format!("{text}.weft.local"));
            table.add_own(name, "c", [10, 32, 0, last].into()).unwrap();
        }
        let ask = |client: Client, text: &str| {
            let view = View { table: &table, domain: &domain(), ttl: 1, client: Some(&client) };
            let query = bytes(&question(text, RecordType::A));
            let mut rng = ChaCha20Rng::seed_from_u64(1);
            match answer(&query, Transport::Udp, &view, |_| false, &mut rng) {
                QueryAction::Reply { bytes, verdict } => {
                    Some((verdict, addresses_in(&Message::from_vec(&bytes).unwrap())))
                }
                QueryAction::Forward | QueryAction::Wait | QueryAction::Ignore => None,
            }
        };
        let db = std::sync::Arc::new(BTreeSet::from([name("db")]));
        let prod = Some((Verdict::Found, set(["10.32.0.1"])));
        assert_eq!(ask(member("prod", db.clone()), "db."), prod);
        assert_eq!(ask(member("prod", Default::default()), "db."), prod);
        let stopped = ask(member("test", db.clone()), "db.weft.local.");
        assert_eq!(stopped, Some((Verdict::NoName, set([]))));
        assert_eq!(ask(member("test", db.clone()), "db.prod.weft.local."), prod);
        let all = Some((Verdict::Found, set(["10.32.0.1", "10.32.0.2"])));
        assert_eq!(ask(member("without", Default::default()), "db."), all);
        assert_eq!(ask(Client::Pending(db.clone()), "db."), None);
        assert_eq!(ask(Client::Pending(db), "db.prod.weft.local."), prod);
    }

    fn member(project: &str, names: std::sync::Arc<BTreeSet<Name>>) -> Client {
        Client::Member { project: project.to_owned(), names }
    }

    #[test]
    fn addresses_in_other_networks_are_given_only_if_there_are_no_others() {
        let web = ["10.32.0.1", "10.32.0.2", "fd00::1"];
        assert_eq!(addresses_for("web.", RecordType::A, &web[..1]), set(["10.32.0.2"]));
        assert_eq!(addresses_for("web.", RecordType::A, &web), set(["10.32.0.1", "10.32.0.2"]));
        assert_eq!(
            addresses_for("web.", RecordType::AAAA, &web[1..]),
            set([]),
            "not that of a container elsewhere, when one here has the other family"
        );
        assert_eq!(addresses_for("db.", RecordType::A, &web), set(["10.32.0.1"]));
    }

    fn addresses_for(name: &str, kind: RecordType, elsewhere: &[&str]) -> BTreeSet<String> {
        let elsewhere: Vec<IpAddr> = elsewhere.iter().map(|a| a.parse().unwrap()).collect();
        let query = bytes(&question(name, kind));
        match run_with_networks(&query, Transport::Udp, 1, |addr| elsewhere.contains(&addr)) {
            QueryAction::Reply { bytes, .. } => addresses_in(&Message::from_vec(&bytes).unwrap()),
            QueryAction::Forward | QueryAction::Wait | QueryAction::Ignore => panic!("no reply"),
        }
    }

    #[test]
    fn an_existing_name_without_the_requested_record_type_gets_nodata() {
        for (name, kind) in [
            ("db.weft.local.", RecordType::AAAA),
            ("db.weft.local.", RecordType::MX),
            ("sub.weft.local.", RecordType::A),
            ("weft.local.", RecordType::A),
            ("1.0.32.10.in-addr.arpa.", RecordType::A),
        ] {
            let reply = resolve(name, kind);
            assert_eq!((reply.response_code, reply.answers.len()), (ResponseCode::NoError, 0), "{name}");
            assert_eq!(reply.authorities[0].record_type(), RecordType::SOA, "{name}");
            assert!(reply.authoritative, "{name}");
        }
    }

    #[test]
    fn an_unknown_name_in_the_domain_gets_nxdomain_with_a_negative_ttl() {
        for name in ["nobody.weft.local.", "x.web.weft.local.", "*.weft.local.", "example.com.weft.local."] {
            let reply = resolve(name, RecordType::A);
            assert_eq!(reply.response_code, ResponseCode::NXDomain, "{name}");
            let RData::SOA(soa) = &reply.authorities[0].data else { panic!("{reply:?}") };
            assert_eq!((soa.minimum, reply.authorities[0].ttl), (1, 1));
            assert_eq!(reply.authorities[0].name.to_string(), "weft.local.");
        }
    }

    #[test]
    fn a_label_with_a_dot_inside_is_not_taken_for_two_labels() {
        let name = rr::Name::from_labels([&b"a.sub"[..], b"weft", b"local"]).unwrap();
        let reply = answered(&bytes(&message(name, RecordType::A)), Transport::Udp);
        assert_eq!(reply.response_code, ResponseCode::NXDomain);
    }

    #[test]
    fn the_reverse_of_a_known_address_gives_its_names() {
        let reply = resolve("1.0.32.10.IN-ADDR.arpa.", RecordType::PTR);
        let names: Vec<String> = reply.answers.iter().map(|r| r.data.to_string()).collect();
        assert_eq!(names, ["web.weft.local.", "db.weft.local."], "the name that was added first comes first");
        let six = format!("1.{}0.0.d.f.ip6.arpa.", "0.".repeat(27));
        assert_eq!(resolve(&six, RecordType::PTR).answers[0].data.to_string(), "web.weft.local.");
    }

    #[test]
    fn names_outside_the_resolvers_zones_are_forwarded_upstream() {
        for (name, kind) in [
            ("example.com.", RecordType::A),
            ("notweft.local.", RecordType::A),
            ("local.weft.", RecordType::A),
            (".", RecordType::NS),
            ("9.0.32.10.in-addr.arpa.", RecordType::PTR),
            ("0.32.10.in-addr.arpa.", RecordType::PTR),
            ("x.1.0.32.10.in-addr.arpa.", RecordType::PTR),
            ("1.0.0.0.ip6.arpa.", RecordType::PTR),
        ] {
            let query = bytes(&question(name, kind));
            assert_eq!(run(&query, Transport::Udp, 0), QueryAction::Forward, "{name}");
        }
    }

    #[test]
    fn an_any_query_gets_a_single_hinfo_record() {
        let reply = resolve("web.weft.local.", RecordType::ANY);
        assert_eq!(reply.answers.len(), 1);
        assert_eq!(reply.answers[0].record_type(), RecordType::HINFO);
        assert_eq!(resolve("nobody.weft.local.", RecordType::ANY).response_code, ResponseCode::NXDomain);
    }

    #[test]
    fn the_domain_itself_has_an_soa_record() {
        let reply = resolve("weft.local.", RecordType::SOA);
        assert_eq!(reply.answers[0].record_type(), RecordType::SOA);
    }

    #[test]
    fn zone_transfers_and_other_classes_are_refused() {
        assert_eq!(resolve("weft.local.", RecordType::AXFR).response_code, ResponseCode::Refused);
        assert_eq!(resolve("example.com.", RecordType::IXFR).response_code, ResponseCode::Refused);
        let mut chaos = question("web.weft.local.", RecordType::TXT);
        chaos.queries[0].set_query_class(DNSClass::CH);
        let reply = answered(&bytes(&chaos), Transport::Udp);
        assert_eq!((reply.response_code, reply.authoritative), (ResponseCode::Refused, false));
    }

    #[test]
    fn a_query_with_no_question_or_two_is_malformed() {
        let mut two = question("web.weft.local.", RecordType::A);
        two.add_query(two.queries[0].clone());
        let mut none = two.clone();
        none.queries.clear();
        for message in [two, none] {
            let reply = answered(&bytes(&message), Transport::Udp);
            assert_eq!((reply.response_code, reply.id), (ResponseCode::FormErr, 7));
        }
    }

    #[test]
    fn other_opcodes_get_notimp() {
        for code in [OpCode::Status, OpCode::Notify, OpCode::Update, OpCode::Unknown(9)] {
            let mut message = question("web.weft.local.", RecordType::A);
            message.metadata.op_code = code;
            let reply = answered(&bytes(&message), Transport::Udp);
            assert_eq!((reply.response_code, reply.op_code), (ResponseCode::NotImp, code));
        }
    }

    #[test]
    fn responses_and_messages_shorter_than_a_header_get_no_reply() {
        let query = bytes(&question("web.weft.local.", RecordType::A));
        let mut response = query.clone();
        response[2] |= 0x80;
        assert_eq!(run(&response, Transport::Udp, 0), QueryAction::Ignore);
        assert_eq!(run(&query[..11], Transport::Udp, 0), QueryAction::Ignore);
        assert_eq!(run(&[], Transport::Tcp, 0), QueryAction::Ignore);
        assert_eq!(servfail_reply(&response), None);
    }

    #[test]
    fn an_edns_query_gets_an_edns_reply_and_an_unknown_version_gets_badvers() {
        assert!(resolve("web.weft.local.", RecordType::A).edns.is_none());
        let mut query = question("web.weft.local.", RecordType::A);
        query.set_edns(edns(4096));
        let reply = answered(&bytes(&query), Transport::Udp);
        let ours = reply.edns.clone().unwrap();
        assert_eq!((ours.version(), ours.max_payload(), ours.flags().dnssec_ok), (0, 1232, true));
        query.edns.as_mut().unwrap().set_version(1);
        let reply = answered(&bytes(&query), Transport::Udp);
        assert_eq!((u16::from(reply.response_code), reply.edns.clone().unwrap().version()), (16, 0), "BADVERS");
    }

    #[test]
    fn every_order_of_addresses_comes_up_about_equally_often() {
        let query = bytes(&question("three.weft.local.", RecordType::A));
        let mut orders: BTreeMap<Vec<String>, u32> = BTreeMap::new();
        for seed in 0..600 {
            let QueryAction::Reply { bytes, .. } = run(&query, Transport::Udp, seed) else { panic!("no reply") };
            let reply = Message::from_vec(&bytes).unwrap();
            *orders.entry(reply.answers.iter().map(|r| r.data.to_string()).collect()).or_default() += 1;
        }
        assert_eq!(orders.len(), 6);
        assert!(orders.values().all(|count| (60..140).contains(count)), "{orders:?}");
    }

    #[test]
    fn fifty_addresses_are_truncated_over_plain_udp_and_complete_over_tcp_or_edns() {
        let query = bytes(&question("fifty.weft.local.", RecordType::A));
        let over_udp = reply_to(&query, Transport::Udp);
        assert!(over_udp.len() <= 512 && over_udp.len() > 512 - 16, "{}", over_udp.len());
        let cut = Message::from_vec(&over_udp).unwrap();
        assert!(cut.truncation);
        assert_eq!(cut.answers.len(), (512 - 12 - 22) / 16);
        let whole = answered(&query, Transport::Tcp);
        assert_eq!((whole.truncation, addresses_in(&whole).len()), (false, 50));
        let mut large = question("fifty.weft.local.", RecordType::A);
        large.set_edns(edns(1232));
        let whole = answered(&bytes(&large), Transport::Udp);
        assert_eq!((whole.truncation, whole.answers.len(), whole.edns.is_some()), (false, 50, true));
    }

    #[test]
    fn a_reply_too_long_even_for_tcp_is_truncated_and_flagged() {
        let mut table = NameTable::new(peer());
        for n in 0..5000_u32 {
            table.add_own(name("many"), "c", IpAddr::V4((0x0a00_0000 + n).into())).unwrap();
        }
        let view = View { table: &table, domain: &domain(), ttl: 1, client: None };
        let query = bytes(&question("many.weft.local.", RecordType::A));
        let mut rng = ChaCha20Rng::seed_from_u64(1);
        for (transport, limit) in [(Transport::Tcp, 65_535), (Transport::Udp, 512)] {
            let QueryAction::Reply { bytes, .. } = answer(&query, transport, &view, |_| false, &mut rng) else {
                panic!()
            };
            let reply = Message::from_vec(&bytes).unwrap();
            assert!(reply.truncation && addresses_in(&reply).len() == reply.answers.len());
            assert!((limit - 40..=limit).contains(&bytes.len()), "{}", bytes.len());
        }
    }

    #[test]
    fn names_of_the_maximum_length_are_answered_within_512_bytes() {
        let domain: Domain = format!("{0}.{0}.{0}", "d".repeat(60)).parse().unwrap();
        let mut table = NameTable::new(peer());
        let longest = Name::new(&"n".repeat(63), &domain).unwrap();
        table.add_own(longest.clone(), "c", "10.32.0.1".parse().unwrap()).unwrap();
        let view = View { table: &table, domain: &domain, ttl: 1, client: None };
        let mut rng = ChaCha20Rng::seed_from_u64(1);
        for (kind, answers) in [(RecordType::A, 1), (RecordType::AAAA, 0)] {
            let mut query = question(&longest.as_str().to_uppercase(), kind);
            query.set_edns(edns(512));
            let QueryAction::Reply { bytes, .. } = answer(&bytes(&query), Transport::Udp, &view, |_| false, &mut rng)
            else {
                panic!()
            };
            let reply = Message::from_vec(&bytes).unwrap();
            assert_eq!((reply.answers.len(), reply.truncation), (answers, false));
            assert!(bytes.len() <= 512);
        }
    }

    #[test]
    fn a_tcp_reply_is_truncated_for_a_udp_client_only_if_it_is_too_long() {
        let mut query = question("example.com.", RecordType::A);
        let short = [bytes(&query), vec![0; 200]].concat();
        let long = [bytes(&query), vec![0; 1000]].concat();
        assert_eq!(truncate_for_udp(short.clone(), &bytes(&query)), short);
        let cut = Message::from_vec(&truncate_for_udp(long.clone(), &bytes(&query))).unwrap();
        assert!(cut.truncation && cut.id == 7 && cut.queries == query.queries);
        query.set_edns(edns(1232));
        assert_eq!(truncate_for_udp(long.clone(), &bytes(&query)), long);
    }

    #[test]
    fn a_servfail_reply_repeats_the_question() {
        let query = bytes(&question("example.com.", RecordType::A));
        let reply = Message::from_vec(&servfail_reply(&query).unwrap()).unwrap();
        assert_eq!((reply.response_code, reply.id), (ResponseCode::ServFail, 7));
        assert_eq!(reply.queries[0].name().to_string(), "example.com.");
        assert!(reply.recursion_available && !reply.authoritative);
    }

    proptest! {
        #[test]
        fn any_bytes_get_a_proper_reply_or_none(
            bytes in prop::collection::vec(any::<u8>(), 0..80), over_tcp: bool, seed: u64,
        ) {
            check_reply(&bytes, over_tcp, seed)?;
        }

        #[test]
        fn damaged_queries_get_a_proper_reply_or_none(
            which in 0_usize..5,
            damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
            len: prop::sample::Index, over_tcp: bool, seed: u64,
        ) {
            let names = ["web.weft.local.", "fifty.", "1.0.32.10.in-addr.arpa.", "weft.local.", "example.com."];
            let mut query = question(names[which], RecordType::A);
            query.set_edns(edns(700));
            let mut query = bytes(&query);
            for (at, value) in damage {
                let at = at.index(query.len());
                query[at] = value;
            }
            query.truncate(len.index(query.len() * 2));
            check_reply(&query, over_tcp, seed)?;
        }
    }

    fn check_reply(query: &[u8], over_tcp: bool, seed: u64) -> Result<(), TestCaseError> {
        let transport = if over_tcp { Transport::Tcp } else { Transport::Udp };
        let failed = servfail_reply(query);
        match run(query, transport, seed) {
            QueryAction::Reply { bytes, .. } => {
                prop_assert_eq!(&bytes[..2], &query[..2]);
                prop_assert!(over_tcp || bytes.len() <= 1232);
                let reply = Message::from_vec(&bytes);
                prop_assert!(reply.is_ok_and(|r| r.message_type == MessageType::Response));
                prop_assert!(failed.is_some());
            }
            QueryAction::Forward => {
                prop_assert!(failed.is_some_and(|bytes| Message::from_vec(&bytes).is_ok()))
            }
            QueryAction::Wait => prop_assert!(false, "no client is pending"),
            QueryAction::Ignore => prop_assert!(query.len() < 12 || query[2] & 0x80 != 0),
        }
        Ok(())
    }

    fn resolve(name: &str, kind: RecordType) -> Message {
        answered(&bytes(&question(name, kind)), Transport::Udp)
    }

    fn answered(query: &[u8], transport: Transport) -> Message {
        Message::from_vec(&reply_to(query, transport)).unwrap()
    }

    fn reply_to(query: &[u8], transport: Transport) -> Vec<u8> {
        match run(query, transport, 1) {
            QueryAction::Reply { bytes, .. } => bytes,
            QueryAction::Forward | QueryAction::Wait | QueryAction::Ignore => panic!("no reply"),
        }
    }

    fn run(query: &[u8], transport: Transport, seed: u64) -> QueryAction {
        run_with_networks(query, transport, seed, |_| false)
    }

    fn run_with_networks(
        query: &[u8],
        transport: Transport,
        seed: u64,
        is_elsewhere: impl Fn(IpAddr) -> bool,
    ) -> QueryAction {
        let mut table = NameTable::new(peer());
        for (text, addr) in [
            ("web", "10.32.0.1"),
            ("web", "fd00::1"),
            ("db", "10.32.0.1"),
            ("a.sub.weft.local", "10.32.0.3"),
            ("three", "10.32.1.1"),
            ("three", "10.32.1.2"),
            ("three", "10.32.1.3"),
        ] {
            table.add_own(name(text), "c", addr.parse().unwrap()).unwrap();
        }
        for n in 1..=50 {
            table.add_own(name("fifty"), "c", [10, 32, 2, n].into()).unwrap();
        }
        let origin = PeerName::from_bytes([9; 6]);
        let theirs =
            NameRecord { name: name("web"), container: "d".into(), origin, addr: "10.32.0.2".parse().unwrap() };
        table.set(theirs).unwrap();
        let view = View { table: &table, domain: &domain(), ttl: 1, client: None };
        answer(query, transport, &view, is_elsewhere, &mut ChaCha20Rng::seed_from_u64(seed))
    }

    fn question(name: &str, kind: RecordType) -> Message {
        message(rr::Name::from_ascii(name).unwrap(), kind)
    }

    fn message(name: rr::Name, kind: RecordType) -> Message {
        let mut message = Message::new(7, MessageType::Query, OpCode::Query);
        message.metadata.recursion_desired = true;
        message.add_query(op::Query::query(name, kind));
        message
    }

    fn bytes(message: &Message) -> Vec<u8> {
        message.to_vec().unwrap()
    }

    fn edns(size: u16) -> Edns {
        let mut edns = Edns::new();
        edns.set_max_payload(size).set_dnssec_ok(true);
        edns
    }

    fn addresses_in(reply: &Message) -> BTreeSet<String> {
        reply.answers.iter().map(|record| record.data.to_string()).collect()
    }

    fn set<const N: usize>(texts: [&str; N]) -> BTreeSet<String> {
        texts.map(str::to_owned).into()
    }

    fn domain() -> Domain {
        "weft.local".parse().unwrap()
    }

    fn name(text: &str) -> Name {
        Name::new(text, &domain()).unwrap()
    }

    fn peer() -> PeerName {
        PeerName::from_bytes([2; 6])
    }
}
