//! The clients that the model runs in a container's namespace, and the servers of the outside.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use socket2::SockRef;
use weft_linux::net::netns::{NetNs, run_in};

/// The address of the outside, which is the hosts' router.
pub(super) const OUTSIDE: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 254);
/// The only name that the outside's name server knows, which is also the text of its web page.
pub(super) const OUTSIDE_NAME: &str = "outside.example";
/// The time that an answer may take.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

const DNS_HEADER: usize = 12;
/// The type and the class of a question or a record for an IPv4 address.
const IN_A: [u8; 4] = [0, 1, 0, 1];

/// A name server and a web server at [`OUTSIDE`], which end after this is dropped.
pub(super) struct Outside {
    _alive: Arc<()>,
}

impl Outside {
    pub(super) fn start(lan: &NetNs) -> Self {
        let alive = Arc::new(());
        let names = run_in(lan, || UdpSocket::bind((OUTSIDE, 53))).unwrap().unwrap();
        let web = run_in(lan, || TcpListener::bind((OUTSIDE, 80))).unwrap().unwrap();
        names.set_read_timeout(Some(ANSWER_TIMEOUT)).unwrap();
        SockRef::from(&web).set_read_timeout(Some(ANSWER_TIMEOUT)).unwrap();
        repeat(Arc::downgrade(&alive), move || answer_query(&names));
        repeat(Arc::downgrade(&alive), move || {
            let (mut client, _) = web.accept()?;
            client.read_exact(&mut [0; REQUEST.len()])?;
            client.write_all(format!("HTTP/1.0 200 OK\r\n\r\n{OUTSIDE_NAME}").as_bytes())
        });
        Self { _alive: alive }
    }
}

fn repeat(alive: Weak<()>, serve: impl Fn() -> io::Result<()> + Send + 'static) {
    thread::spawn(move || {
        while alive.strong_count() > 0 {
            let _ = serve();
        }
    });
}

fn answer_query(socket: &UdpSocket) -> io::Result<()> {
    let mut query = [0; 512];
    let (_, client) = socket.recv_from(&mut query)?;
    let name_length = query[DNS_HEADER..].iter().position(|byte| *byte == 0).unwrap_or(0) + 1;
    let asked = &query[DNS_HEADER..DNS_HEADER + name_length + IN_A.len()];
    let is_known = asked == question(OUTSIDE_NAME);
    let header = [query[0], query[1], 0x81, if is_known { 0x80 } else { 0x83 }, 0, 1, 0, is_known.into(), 0, 0, 0, 0];
    let record = [[0xc0, 12].as_slice(), &IN_A, &[0, 0, 0, 1, 0, 4], &OUTSIDE.octets()].concat();
    socket.send_to(&[header.as_slice(), asked, if is_known { &record } else { &[] }].concat(), client).map(drop)
}

const REQUEST: &[u8] = b"GET / HTTP/1.0\r\n\r\n";

/// Returns the text of the web page at a port; `None` if nobody answers in time.
pub(super) fn fetch(addr: Ipv4Addr, port: u16, timeout: Duration) -> Option<String> {
    let mut server = TcpStream::connect_timeout(&SocketAddr::from((addr, port)), timeout).ok()?;
    server.set_read_timeout(Some(ANSWER_TIMEOUT)).ok()?;
    server.write_all(REQUEST).ok()?;
    let mut answer = String::new();
    server.read_to_string(&mut answer).ok()?;
    Some(answer.split_once("\r\n\r\n")?.1.trim().to_owned())
}

/// Returns the IPv4 addresses that Docker's resolver gives for a name; `None` if it does not answer.
pub(super) fn resolve(name: &str) -> Option<BTreeSet<Ipv4Addr>> {
    let socket = UdpSocket::bind("0.0.0.0:0").ok()?;
    socket.set_read_timeout(Some(ANSWER_TIMEOUT)).ok()?;
    let query = [[0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0].as_slice(), &question(name)].concat();
    socket.send_to(&query, "127.0.0.11:53").ok()?;
    let mut reply = [0; 4096];
    let length = socket.recv(&mut reply).ok()?;
    // A record ends with its type, class, lifetime, length and address.
    let records = reply.get(query.len()..length)?.windows(14).filter(|end| end[..4] == IN_A && end[8..10] == [0, 4]);
    Some(records.map(|end| Ipv4Addr::new(end[10], end[11], end[12], end[13])).collect())
}

fn question(name: &str) -> Vec<u8> {
    let labels = name.split('.').flat_map(|label| [label.len() as u8].into_iter().chain(label.bytes()));
    labels.chain([0]).chain(IN_A).collect()
}
