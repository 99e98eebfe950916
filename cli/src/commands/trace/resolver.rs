//! Resolves a name as a container's C library would: by its own `/etc/hosts` and `/etc/resolv.conf`, and from its own
//! network namespace.

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use weft_linux::container::inside::ContainerRoot;
use weft_linux::net::resolv_conf::{self, PORT, servers};

use super::sender::Sender;

/// The id of each query. Each has a socket of its own, so any id does.
const QUERY_ID: u16 = 0x7766;
/// The most name servers that are used, as in the C libraries (`MAXNS`).
const MAX_SERVERS: usize = 3;
/// A query is repeated at this interval, for a little longer than a forwarder waits for its own servers.
const QUERY_RETRY_INTERVAL: Duration = Duration::from_secs(1);
const QUERY_ATTEMPTS: usize = 6;
/// The time after which a resolution starts no further query.
const RESOLUTION_TIMEOUT: Duration = Duration::from_secs(12);

/// A container's resolver configuration.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Resolver {
    hosts: String,
    pub(super) servers: Vec<IpAddr>,
    search: Vec<String>,
    /// The number of dots from which a name is first tried without the search domains.
    ndots: usize,
}

/// The result of resolving a name.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Resolution {
    /// The name's addresses, and the file or server that gave them.
    Found(Vec<IpAddr>, String),
    /// A server replied that the name has no addresses.
    Unknown,
    /// No server has given an answer.
    Silent,
}

impl Resolver {
    /// Reads a container's resolver configuration. Returns `None` if none of its processes is visible, or reading
    /// fails.
    pub(super) fn of(sender: &Sender) -> Option<Self> {
        let root = ContainerRoot::of(&sender.ns)?;
        let resolv_conf = match root.read("/etc/resolv.conf") {
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            read => read.ok()?,
        };
        Some(Self::new(root.read("/etc/hosts").unwrap_or_default(), &resolv_conf))
    }

    fn new(hosts: String, resolv_conf: &str) -> Self {
        let config = resolv_conf::parse(resolv_conf.as_bytes());
        Self {
            hosts,
            servers: servers(resolv_conf.as_bytes()).iter().take(MAX_SERVERS).map(|server| server.ip()).collect(),
            search: config.get_last_search_or_domain().cloned().collect(),
            ndots: config.ndots as usize,
        }
    }

    /// Resolves a name by the container's `/etc/hosts`, and then by its name servers.
    pub(super) fn resolve(&self, sender: &Sender, name: &str) -> Resolution {
        let listed = self.in_hosts(name);
        if !listed.is_empty() {
            return Resolution::Found(listed, "/etc/hosts".to_owned());
        }

        let started = Instant::now();
        let mut outcome = Resolution::Silent;
        let mut is_unanswered = false;
        for candidate in self.candidates(name) {
            let servers = self.servers.iter().take_while(|_| started.elapsed() < RESOLUTION_TIMEOUT);
            let mut answers = servers.map(|server| ask(sender, *server, &candidate));
            match answers.find(|answer| *answer != Resolution::Silent) {
                Some(found @ Resolution::Found(..)) => return found,
                Some(unknown) => outcome = unknown,
                None => is_unanswered |= candidate == name && name.contains('.'),
            }
        }
        // A qualified name that is missing under a search domain may still exist by itself.
        if is_unanswered { Resolution::Silent } else { outcome }
    }

    fn in_hosts(&self, name: &str) -> Vec<IpAddr> {
        let mut addresses = Vec::new();
        for line in self.hosts.lines() {
            let mut words = line.split('#').next().unwrap_or_default().split_ascii_whitespace();
            let Some(address) = words.next().and_then(|word| word.parse().ok()) else {
                continue;
            };
            if words.any(|word| word.eq_ignore_ascii_case(name)) {
                addresses.push(address);
            }
        }
        addresses
    }

    /// Returns the names to query for a name, with and without the search domains, in order.
    fn candidates(&self, name: &str) -> Vec<String> {
        if name.ends_with('.') {
            return vec![name.to_owned()];
        }
        let mut names: Vec<String> = self.search.iter().map(|domain| format!("{name}.{domain}")).collect();
        let is_first = name.matches('.').count() >= self.ndots;
        names.insert(if is_first { 0 } else { names.len() }, name.to_owned());
        names
    }
}

/// Asks one server for the addresses of exactly this name.
pub(super) fn ask(sender: &Sender, server: IpAddr, name: &str) -> Resolution {
    let mut found = Vec::new();
    for kind in [RecordType::A, RecordType::AAAA] {
        let Some(query) = query(name, kind) else {
            return Resolution::Unknown;
        };
        let reply = exchange(sender, server, &query).ok();
        match reply.and_then(|reply| answer(&reply)) {
            Some((ResponseCode::NoError, addresses)) => found.extend(addresses),
            _ if !found.is_empty() => {}
            Some((ResponseCode::NXDomain, _)) => return Resolution::Unknown,
            _ => return Resolution::Silent,
        }
    }
    if found.is_empty() { Resolution::Unknown } else { Resolution::Found(found, server.to_string()) }
}

fn exchange(sender: &Sender, server: IpAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let socket = sender.udp((server, PORT).into())?;
    socket.set_read_timeout(Some(QUERY_RETRY_INTERVAL))?;
    let mut reply = vec![0; 4096];
    for _ in 0..QUERY_ATTEMPTS {
        socket.send(query)?;
        match socket.recv(&mut reply) {
            Ok(len) => {
                reply.truncate(len);
                return Ok(reply);
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
    Err(ErrorKind::TimedOut.into())
}

/// Builds a recursive DNS query. Returns `None` if a label is empty or too long.
fn query(name: &str, kind: RecordType) -> Option<Vec<u8>> {
    let name = Name::from_labels(name.trim_end_matches('.').split('.').map(str::as_bytes)).ok()?;
    let mut message = Message::new(QUERY_ID, MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(name, kind)).to_vec().ok()
}

/// Returns the response code and the addresses of a DNS reply.
fn answer(reply: &[u8]) -> Option<(ResponseCode, Vec<IpAddr>)> {
    let reply = Message::from_vec(reply).ok()?;
    Some((reply.response_code, reply.answers.iter().filter_map(|record| record.data.ip_addr()).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_tried_in_the_order_of_the_c_library() {
        let candidates = |conf, name| Resolver::new(String::new(), conf).candidates(name);
        assert_eq!(candidates("search a b", "db"), ["db.a", "db.b", "db"]);
        assert_eq!(candidates("search a", "db.x"), ["db.x", "db.x.a"]);
        assert_eq!(candidates("search a\noptions edns0 ndots:0", "db"), ["db", "db.a"]);
        assert_eq!(candidates("search a", "db."), ["db."]);
    }

    #[test]
    fn the_hosts_file_is_read_and_the_default_server_is_localhost() {
        let resolver = Resolver::new("10.0.0.1 a DB # c\n#10.0.0.2 db".to_owned(), "");
        assert_eq!(resolver.in_hosts("db"), [IpAddr::from([10, 0, 0, 1])]);
        assert!(resolver.in_hosts("c").is_empty());
        assert_eq!(resolver.servers, [IpAddr::from([127, 0, 0, 1])]);
    }

    #[test]
    fn addresses_are_found_after_a_cname_but_not_in_a_truncated_record() {
        let mut reply = query("db.x", RecordType::A).unwrap();
        reply[7] = 2;
        reply.extend([0xc0, 12, 0, 5, 0, 1, 0, 0, 0, 1, 0, 3, 1, b'y', 0]);
        reply.extend([1, b'y', 0, 0, 1, 0, 1, 0, 0, 0, 1, 0, 4, 10, 0, 0, 7]);
        assert_eq!(answer(&reply), Some((ResponseCode::NoError, vec![[10, 0, 0, 7].into()])));
        for len in 0..reply.len() {
            assert!(answer(&reply[..len]).is_none_or(|(_, found)| found.is_empty()));
        }
    }
}
