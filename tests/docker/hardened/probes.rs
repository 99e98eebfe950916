//! Fills in the table with real sockets in the network namespace of each party.
//!
//! A request is the number of its attempt. The server notes where that came from, so a datagram that only passes one way
//! shows too.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::thread;
use std::time::Duration;

use socket2::{Domain, Socket, Type};
use support::bed::Bed;
use weft_api::Cidr;
use weft_api::service::Protocol;
use weft_linux::net::netns::{NetNs, run_in};
use weft_rules::nft::Ip;

use super::table::{Cell, Outcome, Party, Source, Table, Way};
use super::{HOST, OUTSIDE};

/// The number of looks at all sockets after which a connection counts as closed. They take longer on a busy machine.
const ROUNDS: usize = 30;
/// The pause between two looks. All together let TCP repeat its first segment.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// All parties, with their servers.
pub(super) struct Probes {
    places: BTreeMap<Party, Place>,
    /// The addresses of the host, most of which are on Docker's bridges.
    gateways: Vec<IpAddr>,
    listeners: Vec<(TcpListener, UdpSocket)>,
    /// The connections whose request has yet to arrive.
    accepted: Vec<(TcpStream, SocketAddr)>,
    next_attempt: u64,
}

/// A client's call to one address.
struct Attempt {
    cell: Cell,
    number: u64,
    socket: Socket,
    is_sent: bool,
    is_answered: bool,
}

impl Attempt {
    fn advance(&mut self) {
        self.is_sent = self.is_sent || self.socket.write_all(&self.number.to_be_bytes()).is_ok();
        self.is_answered = self.is_answered || self.socket.read_exact(&mut [0; 8]).is_ok();
    }
}

struct Place {
    ns: NetNs,
    addresses: Vec<IpAddr>,
}

impl Probes {
    /// Starts the servers of all parties. The containers must run.
    pub(super) fn new(bed: &Bed) -> Self {
        let places = BTreeMap::from(Party::ALL.map(|party| (party, Place::of(bed, party))));
        let mut listeners = Vec::new();
        for (party, place) in &places {
            let any = [Ipv6Addr::UNSPECIFIED.into()];
            for addr in if party.is_container() { &any[..] } else { &place.addresses } {
                for port in party.ports() {
                    listeners.push(run_in(&place.ns, || listen(SocketAddr::new(*addr, *port))).unwrap());
                }
            }
        }
        Self { places, gateways: global_addresses(bed, ""), listeners, accepted: Vec::new(), next_attempt: 0 }
    }

    /// Tries all connections at once.
    pub(super) fn measure(&mut self) -> Table {
        let mut table: Table = Cell::all().into_iter().map(|cell| (cell, Outcome::Closed)).collect();
        let mut attempts = Vec::new();
        for cell in table.keys().copied() {
            for target in self.targets(&cell) {
                self.next_attempt += 1;
                let socket = self.connect(&cell, target);
                attempts.push(Attempt { cell, number: self.next_attempt, socket, is_sent: false, is_answered: false });
            }
        }

        let mut sources = BTreeMap::new();
        for _ in 0..ROUNDS {
            self.serve(&mut sources);
            thread::sleep(POLL_INTERVAL);
            attempts.iter_mut().for_each(Attempt::advance);
        }

        for Attempt { cell, number, is_answered, .. } in attempts {
            if let Some(addr) = sources.get(&number) {
                let source = self.classify(cell.from, addr.to_canonical());
                let outcome = if is_answered { Outcome::Answered(source) } else { Outcome::Unanswered(source) };
                table.insert(cell, outcome.max(table[&cell]));
            }
        }
        table
    }

    /// Returns the client's address and the address that it calls, the first of each; `None` if an end has none.
    pub(super) fn ends(&self, cell: &Cell) -> Option<(IpAddr, SocketAddr)> {
        let source = self.places[&cell.from].addresses.iter().find(|addr| Ip::of(**addr) == cell.ip)?;
        Some((*source, *self.targets(cell).first()?))
    }

    fn targets(&self, cell: &Cell) -> Vec<SocketAddr> {
        let published = cell.port + cell.to.container().map_or(0, |(_, offset)| offset);
        let loopback = vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        let (addresses, port) = match cell.way {
            Way::Direct => (&self.places[&cell.to].addresses, cell.port),
            Way::Published => (&self.places[&Party::Host].addresses, published),
            Way::Loopback => (&loopback, published),
        };
        addresses.iter().filter(|addr| Ip::of(**addr) == cell.ip).map(|addr| SocketAddr::new(*addr, port)).collect()
    }

    fn connect(&self, cell: &Cell, target: SocketAddr) -> Socket {
        let place = &self.places[&cell.from];
        let kind = if cell.protocol == Protocol::Tcp { Type::STREAM } else { Type::DGRAM };
        let socket = run_in(&place.ns, || Socket::new(Domain::for_address(target), kind, None)).unwrap().unwrap();
        if matches!(cell.from, Party::Public | Party::Lan) {
            let source = place.addresses.iter().find(|addr| Ip::of(**addr) == cell.ip).unwrap();
            socket.bind(&SocketAddr::new(*source, 0).into()).unwrap();
        }
        socket.set_nonblocking(true).unwrap();
        // A socket that cannot connect sends no request.
        let _ = socket.connect(&target.into());
        socket
    }

    /// Answers the waiting requests, and notes their sources. An answer that fails shows at the client.
    fn serve(&mut self, sources: &mut BTreeMap<u64, IpAddr>) {
        let mut request = [0; 8];
        for (tcp, udp) in &self.listeners {
            while let Ok((stream, from)) = tcp.accept() {
                stream.set_nonblocking(true).unwrap();
                self.accepted.push((stream, from));
            }
            while let Ok((_, from)) = udp.recv_from(&mut request) {
                sources.insert(u64::from_be_bytes(request), from.ip());
                let _ = udp.send_to(&request, from);
            }
        }
        self.accepted.retain_mut(|(stream, from)| {
            let has_asked = stream.read_exact(&mut request).is_ok();
            if has_asked {
                sources.insert(u64::from_be_bytes(request), from.ip());
                let _ = stream.write_all(&request);
            }
            !has_asked
        });
    }

    fn classify(&self, client: Party, addr: IpAddr) -> Source {
        if matches!(addr, IpAddr::V4(addr) if addr.is_link_local()) {
            Source::Unexpected(addr)
        } else if self.places[&client].addresses.contains(&addr) {
            Source::Client
        } else if self.places[&Party::Host].addresses.contains(&addr) {
            Source::Host
        } else if self.gateways.contains(&addr) {
            Source::Gateway
        } else {
            Source::Unexpected(addr)
        }
    }
}

impl Place {
    fn of(bed: &Bed, party: Party) -> Self {
        let (machine, addresses) = match party {
            Party::Public => (OUTSIDE, ["203.0.113.9", "2001:db8::9"]),
            Party::Lan => (OUTSIDE, ["10.77.0.2", "fd77::2"]),
            Party::Host => (HOST, ["10.77.0.1", "fd77::1"]),
            Party::App | Party::Neighbour | Party::Other => return Self::container(bed, party.container().unwrap().0),
        };
        let addresses = addresses.map(|text| text.parse().unwrap()).to_vec();
        Self { ns: NetNs::of_pid(bed.first_pid(machine)).unwrap(), addresses }
    }

    fn container(bed: &Bed, name: &str) -> Self {
        let pid = bed.ok(HOST, &["docker", "inspect", "-f", "{{.State.Pid}}", name]);
        let path = format!("/proc/{}/ns/net", pid.trim());
        let addresses = global_addresses(bed, &format!("nsenter --net={path}"));
        Self { ns: NetNs::open(&bed.inside(HOST, &path)).unwrap(), addresses }
    }
}

/// Returns the addresses in the namespace that a command prefix enters.
fn global_addresses(bed: &Bed, enter: &str) -> Vec<IpAddr> {
    let listed = bed.sh(HOST, &format!("{enter} ip -brief address show scope global"));
    listed.split_whitespace().filter_map(|word| word.parse().ok()).map(Cidr::addr).collect()
}

fn listen(address: SocketAddr) -> (TcpListener, UdpSocket) {
    let tcp = TcpListener::bind(address).unwrap();
    let udp = UdpSocket::bind(address).unwrap();
    tcp.set_nonblocking(true).unwrap();
    udp.set_nonblocking(true).unwrap();
    (tcp, udp)
}
