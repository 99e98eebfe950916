//! Tests of the whole resolver on loopback addresses, with fake upstream servers.

use std::io::Write as _;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Mutex;

use tempfile::NamedTempFile;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinSet;
use tokio::time::sleep;
use weft_dns::Name;
use weft_queries::tcp::{MAX_MESSAGE, read_message, write_message};
use weft_wire::PeerName;

use super::service::{MAX_CONNECTIONS_PER_CLIENT, MAX_DATAGRAM, MAX_QUERIES_PER_CLIENT};
use super::sockets::SocketPair;
use super::*;

#[tokio::test]
async fn names_are_answered_over_udp_and_tcp_from_the_current_table() {
    let test = TestResolver::start(&[]).await;
    assert_eq!(test.udp(&query(1, "web.weft.local")).await, Some((1, 0, 1)));
    assert_eq!(test.tcp(&query(2, "WEB")).await, Some((2, 0, 1)));
    assert_eq!(test.udp(&query(3, "new.weft.local")).await, Some((3, 3, 0)), "no such name");
    let mut table = NameTable::clone(&test.table.load());
    add(&mut table, "new", 9);
    test.table.store(Arc::new(table));
    assert_eq!(test.udp(&query(4, "new.weft.local")).await, Some((4, 0, 1)));
    assert_eq!(test.count(Outcome::Found), 3);
    assert_eq!(test.count(Outcome::NoName), 1);
}

#[tokio::test]
async fn outside_names_are_forwarded_unchanged_over_the_same_transport() {
    let server = Server::start(Behaviour::Replies).await;
    let test = TestResolver::start(&[server.address]).await;
    assert_eq!(*test.service.upstream.servers(), [server.address]);
    let asked = query(7, "eXample.com");
    let expected = [&asked[..2], &[0x81, 0x83], &asked[4..], b"untouched"].concat();
    assert_eq!(test.udp_bytes(&asked).await, Some(expected.clone()));
    assert_eq!(test.tcp_bytes(&asked).await, Some(expected));
    assert_eq!(server.seen(), [("UDP", asked.clone()), ("TCP", asked)]);
    assert_eq!(test.count(Outcome::Forwarded), 2);
}

#[tokio::test]
async fn names_in_the_domain_are_never_forwarded_even_if_unknown() {
    let server = Server::start(Behaviour::Replies).await;
    let test = TestResolver::start(&[server.address]).await;
    for name in ["nobody", "nobody.weft.local", "x.web.weft.local", "weft.local", "example.com.weft.local"] {
        assert!(test.udp(&query(1, name)).await.is_some(), "{name}");
    }
    assert!(server.seen().is_empty());
}

#[tokio::test]
async fn the_next_server_is_asked_if_one_fails_or_is_silent() {
    let closed = free_address().await;
    let silent = Server::start(Behaviour::Silent).await;
    let good = Server::start(Behaviour::Replies).await;
    let servers = [closed, silent.address, good.address];
    let test = TestResolver::start_with_timeout(&servers, Duration::from_millis(700)).await;
    assert_eq!(test.udp(&query(1, "example.com")).await, Some((1, 3, 0)));
    assert_eq!(test.tcp(&query(2, "example.com")).await, Some((2, 3, 0)));
    assert_eq!(silent.seen().len(), 2);
}

#[tokio::test]
async fn the_client_gets_servfail_if_no_upstream_server_replies() {
    let silent = Server::start(Behaviour::Silent).await;
    for servers in [vec![], vec![free_address().await], vec![silent.address]] {
        let test = TestResolver::start_with_timeout(&servers, Duration::from_millis(50)).await;
        assert_eq!(test.udp(&query(5, "example.com")).await, Some((5, 2, 0)), "{servers:?}");
        assert_eq!(test.tcp(&query(6, "example.com")).await, Some((6, 2, 0)), "{servers:?}");
        assert_eq!(test.count(Outcome::JoinError), 2);
    }
}

#[tokio::test]
async fn an_upstream_reply_with_the_wrong_id_is_ignored() {
    let forger = Server::start(Behaviour::RepliesWrongFirst).await;
    let test = TestResolver::start(&[forger.address]).await;
    assert_eq!(test.udp(&query(7, "example.com")).await, Some((7, 3, 0)));
}

#[tokio::test]
async fn malformed_queries_do_not_stop_the_service() {
    let test = TestResolver::start(&[]).await;
    let client = client(1).await;
    let good = query(1, "web");
    for len in 0..good.len() {
        client.send_to(&good[..len], test.address).await.unwrap();
        let mut damaged = good.clone();
        damaged[len] ^= 0xff;
        client.send_to(&damaged, test.address).await.unwrap();
    }
    client.send_to(&[0; 60_000], test.address).await.unwrap();
    for bytes in [&b"\0"[..], b"\0\0", b"\xff\xff", b"\0\x05hello", b"GET / HTTP/1.1\r\n\r\n"] {
        let mut stream = TcpStream::connect(test.address).await.unwrap();
        stream.write_all(bytes).await.unwrap();
    }
    assert_eq!(test.udp(&good).await, Some((1, 0, 1)));
    assert_eq!(test.tcp(&good).await, Some((1, 0, 1)));
}

#[tokio::test]
async fn pipelined_tcp_queries_are_answered_in_order() {
    let server = Server::start(Behaviour::Replies).await;
    let test = TestResolver::start(&[server.address]).await;
    let mut stream = TcpStream::connect(test.address).await.unwrap();
    let queries = [query(1, "web"), query(2, "example.com"), query(3, "fifty"), query(4, "web")];
    let all: Vec<u8> = queries.iter().flat_map(|q| [&(q.len() as u16).to_be_bytes(), &q[..]].concat()).collect();
    stream.write_all(&all).await.unwrap();
    for expected in [(1, 0, 1), (2, 3, 0), (3, 0, 50), (4, 0, 1)] {
        assert_eq!(summary(&read_message(&mut stream).await.unwrap()), expected);
    }
}

#[tokio::test]
async fn a_long_answer_is_truncated_over_udp_and_complete_over_tcp() {
    let test = TestResolver::start(&[]).await;
    let cut = test.udp_bytes(&query(1, "fifty")).await.unwrap();
    assert!(cut.len() <= 512 && cut[2] & 2 != 0, "TC is set");
    assert_eq!(test.tcp(&query(1, "fifty")).await, Some((1, 0, 50)));
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_is_closed_even_in_the_middle_of_a_query() {
    let test = TestResolver::start(&[]).await;
    for sent in [&b""[..], b"\0", b"\0\x10abc"] {
        let mut stream = TcpStream::connect(test.address).await.unwrap();
        stream.write_all(sent).await.unwrap();
        let mut rest = Vec::new();
        assert_eq!(stream.read_to_end(&mut rest).await.unwrap_or(0), 0, "closed without a word");
    }
}

#[tokio::test]
async fn one_client_cannot_take_all_connections() {
    let test = TestResolver::start(&[]).await;
    let mut open = Vec::new();
    for _ in 0..MAX_CONNECTIONS_PER_CLIENT {
        open.push(connection(test.address, 1).await);
    }
    let mut one_more = connection(test.address, 1).await;
    assert_eq!(one_more.read(&mut [0]).await.unwrap_or(0), 0, "closed at once");
    let mut other = connection(test.address, 2).await;
    write_message(&mut other, &query(1, "web")).await.unwrap();
    assert_eq!(summary(&read_message(&mut other).await.unwrap()), (1, 0, 1));
    drop(open);
    let served_again = async {
        loop {
            let mut again = connection(test.address, 1).await;
            let _ = write_message(&mut again, &query(2, "web")).await;
            if let Ok(reply) = read_message(&mut again).await {
                break summary(&reply);
            }
        }
    };
    assert_eq!(timeout(TEST_TIMEOUT, served_again).await, Ok((2, 0, 1)));
}

#[tokio::test]
async fn forwarded_queries_are_limited_per_client_and_block_no_others() {
    let silent = Server::start(Behaviour::Silent).await;
    let test = TestResolver::start_with_timeout(&[silent.address], TEST_TIMEOUT).await;
    let greedy = client(1).await;
    weft_linux::system::process::raise_file_limit().unwrap();
    for id in 0..=MAX_QUERIES_PER_CLIENT as u16 {
        greedy.send_to(&query(id, "example.com"), test.address).await.unwrap();
        // Without privileges the resolver's buffer is small, so wait until it has read the query.
        assert!(test.udp(&query(1, "web")).await.is_some());
    }
    let mut buffer = [0; 512];
    let (len, _) = greedy.recv_from(&mut buffer).await.unwrap();
    // The last, or the first if that has waited for long already.
    assert_eq!(summary(&buffer[..len]).1, 2, "one too many fails at once");
    greedy.send_to(&query(1, "web"), test.address).await.unwrap();
    let (len, _) = greedy.recv_from(&mut buffer).await.unwrap();
    assert_eq!(summary(&buffer[..len]), (1, 0, 1), "names of ours need no upstream");
    let other = client(2).await;
    other.send_to(&query(0x0900, "example.com"), test.address).await.unwrap();
    let all_seen = async {
        while !silent.seen().iter().any(|(_, query)| query[..2] == [9, 0]) {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TEST_TIMEOUT, all_seen).await.expect("the other client's query goes upstream");
    assert_eq!(test.count(Outcome::Overload), 1);
}

#[tokio::test]
async fn an_oversized_udp_query_is_ignored() {
    let test = TestResolver::start(&[]).await;
    let client = client(1).await;
    let mut long = query(1, "web");
    long.resize(MAX_DATAGRAM + 1, 0);
    client.send_to(&long, test.address).await.unwrap();
    assert_eq!(test.udp(&query(2, "web")).await, Some((2, 0, 1)));
    assert_eq!(test.count(Outcome::Ignored), 1);
    assert_eq!(test.count(Outcome::Found), 1);
}

#[tokio::test]
async fn a_bind_error_names_the_address_and_a_remedy() {
    let taken = TestResolver::start(&[]).await;
    let error = try_start(taken.address).unwrap_err().to_string();
    assert!(error.contains(&taken.address.to_string()) && error.contains("another DNS server"), "{error}");
    let error = SocketPair::open("203.0.113.1:53".parse().unwrap(), None).unwrap_err().to_string();
    assert!(error.contains("203.0.113.1:53") && error.contains("an address of this host"), "{error}");
}

#[tokio::test]
async fn a_resolver_serves_while_its_starter_is_busy_and_ends_when_it_is_dropped() {
    let mut address = free_address().await;
    let resolver = loop {
        match try_start(address) {
            Ok(resolver) => break resolver,
            // Somebody else took the port.
            Err(_) => address = free_address().await,
        }
    };
    // This blocks the only thread of the test's runtime.
    let client = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    client.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    client.send_to(&query(1, "nobody"), address).unwrap();
    let mut reply = [0; 512];
    let len = client.recv(&mut reply).unwrap();
    assert_eq!(summary(&reply[..len]).1, 3, "no such name");
    drop(resolver);
    let free_again = async {
        while try_start(address).is_err() {
            tokio::task::yield_now().await;
        }
    };
    timeout(TEST_TIMEOUT, free_again).await.expect("the sockets are closed");
}

/// A timeout that no working operation reaches, even on a busy machine.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The service on a loopback address of its own, on the runtime of the test.
struct TestResolver {
    service: Arc<Service>,
    _tasks: JoinSet<()>,
    address: SocketAddr,
    table: Arc<ArcSwap<NameTable>>,
    _resolv_conf: NamedTempFile,
}

impl TestResolver {
    async fn start(upstream: &[SocketAddr]) -> Self {
        Self::start_with_timeout(upstream, TEST_TIMEOUT).await
    }

    async fn start_with_timeout(upstream: &[SocketAddr], fallback_timeout: Duration) -> Self {
        let mut resolv_conf = NamedTempFile::new().unwrap();
        for server in upstream {
            writeln!(resolv_conf, "nameserver {server}").unwrap();
        }
        let mut table = NameTable::new(PeerName::from_bytes([2; 6]));
        add(&mut table, "web", 1);
        (1..=50).for_each(|last| add(&mut table, "fifty", last));
        let table = Arc::new(ArcSwap::from_pointee(table));
        let (address, sockets) = loop {
            // Somebody else may take the free port first.
            let address = free_address().await;
            if let Ok(sockets) = SocketPair::open(address, None) {
                break (address, sockets);
            }
        };
        let config = config(address, resolv_conf.path().to_owned(), fallback_timeout);
        let service = Arc::new(Service::new(config, table.clone(), Default::default()).unwrap());
        let mut tasks = JoinSet::new();
        service.serve(sockets, None, &mut tasks).unwrap();
        Self { service, _tasks: tasks, address, table, _resolv_conf: resolv_conf }
    }

    async fn udp(&self, query: &[u8]) -> Option<(u16, u8, u16)> {
        self.udp_bytes(query).await.map(|reply| summary(&reply))
    }

    async fn tcp(&self, query: &[u8]) -> Option<(u16, u8, u16)> {
        self.tcp_bytes(query).await.map(|reply| summary(&reply))
    }

    async fn udp_bytes(&self, query: &[u8]) -> Option<Vec<u8>> {
        let client = client(1).await;
        client.connect(self.address).await.unwrap();
        client.send(query).await.unwrap();
        let mut reply = vec![0; MAX_MESSAGE];
        let len = timeout(TEST_TIMEOUT, client.recv(&mut reply)).await.ok()?.unwrap();
        reply.truncate(len);
        Some(reply)
    }

    async fn tcp_bytes(&self, query: &[u8]) -> Option<Vec<u8>> {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        write_message(&mut stream, query).await.unwrap();
        timeout(TEST_TIMEOUT, read_message(&mut stream)).await.ok()?.ok()
    }

    fn count(&self, outcome: Outcome) -> u64 {
        self.service.counters.count(outcome)
    }
}

/// The queries that a fake server has received, each with its transport.
type Seen = Arc<Mutex<Vec<(&'static str, Vec<u8>)>>>;

/// A fake upstream server.
struct Server {
    address: SocketAddr,
    seen: Seen,
    _task: JoinSet<()>,
}

#[derive(Clone, Copy, PartialEq)]
enum Behaviour {
    Replies,
    RepliesWrongFirst,
    Silent,
}

impl Server {
    async fn start(behaviour: Behaviour) -> Self {
        let (udp, tcp) = loop {
            let address = free_address().await;
            let udp = UdpSocket::bind(address).await;
            if let (Ok(udp), Ok(tcp)) = (udp, TcpListener::bind(address).await) {
                break (udp, tcp);
            }
        };
        let address = udp.local_addr().unwrap();
        let seen = Seen::default();
        let mut task = JoinSet::new();
        let log = seen.clone();
        task.spawn(async move {
            let mut buffer = vec![0; 512];
            loop {
                let (len, from) = udp.recv_from(&mut buffer).await.unwrap();
                log.lock().unwrap().push(("UDP", buffer[..len].to_vec()));
                if behaviour == Behaviour::RepliesWrongFirst {
                    let mut forged = response(&buffer[..len]);
                    forged[1] ^= 1;
                    udp.send_to(&forged, from).await.unwrap();
                }
                if behaviour != Behaviour::Silent {
                    udp.send_to(&response(&buffer[..len]), from).await.unwrap();
                }
            }
        });
        let log = seen.clone();
        task.spawn(async move {
            let mut open = Vec::new();
            loop {
                let (mut stream, _) = tcp.accept().await.unwrap();
                let query = read_message(&mut stream).await.unwrap();
                log.lock().unwrap().push(("TCP", query.clone()));
                if behaviour != Behaviour::Silent {
                    write_message(&mut stream, &response(&query)).await.unwrap();
                }
                open.push(stream);
            }
        });
        Self { address, seen, _task: task }
    }

    fn seen(&self) -> Vec<(&'static str, Vec<u8>)> {
        self.seen.lock().unwrap().clone()
    }
}

/// Returns an NXDOMAIN response, with trailing bytes that show whether it was relayed unchanged.
fn response(query: &[u8]) -> Vec<u8> {
    [&query[..2], &[0x81, 0x83], &query[4..], b"untouched"].concat()
}

fn query(id: u16, name: &str) -> Vec<u8> {
    let mut query = [&id.to_be_bytes()[..], &[1, 0, 0, 1, 0, 0, 0, 0, 0, 0]].concat();
    for label in name.split('.') {
        query.push(label.len() as u8);
        query.extend(label.as_bytes());
    }
    query.extend([0, 0, 1, 0, 1]);
    query
}

/// Returns a reply's id, response code and number of answers.
fn summary(reply: &[u8]) -> (u16, u8, u16) {
    let number = |at: usize| u16::from_be_bytes([reply[at], reply[at + 1]]);
    assert!(reply[2] & 0x80 != 0, "not a response");
    (number(0), reply[3] & 15, number(6))
}

fn add(table: &mut NameTable, name: &str, last: u8) {
    let name = Name::new(name, &"weft.local".parse().unwrap()).unwrap();
    table.add_own(name, "container", [10, 32, 0, last].into()).unwrap();
}

fn config(address: SocketAddr, resolv_conf: PathBuf, fallback_timeout: Duration) -> DnsConfig {
    let domain = "weft.local".parse().unwrap();
    let SocketAddr::V4(listen) = address else {
        panic!("{address} is not IPv4");
    };
    DnsConfig { listen, also_listen: Vec::new(), domain, ttl: 1, resolv_conf, fallback_timeout }
}

fn try_start(address: SocketAddr) -> Result<Resolver, StartError> {
    let table = NameTable::new(PeerName::from_bytes([2; 6]));
    let config = config(address, "/dev/null".into(), Duration::ZERO);
    Resolver::start(config, Arc::new(ArcSwap::from_pointee(table)), Default::default())
}

async fn free_address() -> SocketAddr {
    UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap().local_addr().unwrap()
}

/// Opens a client socket at the loopback address 127.0.0.`last`.
async fn client(last: u8) -> UdpSocket {
    UdpSocket::bind((Ipv4Addr::new(127, 0, 0, last), 0)).await.unwrap()
}

async fn connection(to: SocketAddr, last: u8) -> TcpStream {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind((Ipv4Addr::new(127, 0, 0, last), 0).into()).unwrap();
    socket.connect(to).await.unwrap()
}
