//! The tasks that run inside a host or a container on behalf of a test. A [`crate::Helper`] starts the test's own
//! program again with a task in its environment, so the tests need no tool that a machine may lack.
//!
//! A task reports on standard output, in lines with a common prefix; the first is `ready`. Tasks that listen run until
//! their standard input ends.

mod callers;
mod flood;
mod frames;
mod idle;
mod machine;
mod member;
pub mod mirror;
mod ports;
pub mod probes;
mod services;
mod steady;

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpListener, TcpStream, ToSocketAddrs, UdpSocket};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{env, thread};

use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{LinkAddr, MsgFlags, SockaddrLike, bind, sendto};
use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};
use socket2::{Domain, Protocol, Socket, Type};
use weft_linux::Netlink;
use weft_linux::switch::fdb::{fdb_dump_extern, fdb_replace};
use weft_wire::MacAddr;

use crate::api_server;

/// The environment variable that holds the task.
pub(crate) const TASK_VARIABLE: &str = "NETNS_TASK";
/// The prefix that distinguishes a task's reports from the output of the test harness.
pub(crate) const REPORT_PREFIX: &str = "helper: ";
/// An Ethernet type set aside for local experiments (IEEE 802).
const EXPERIMENTAL_ETHER_TYPE: u16 = 0x88b5;
/// The router's port of the bridge, on every host of a lab.
const TAP: &str = "weft-tap";
/// All Ethernet types (ETH_P_ALL).
const ALL_ETHER_TYPES: u16 = 3;
/// The read timeout after which a listener checks whether it should stop.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Performs the task that this process was started for. Returns `false` if it is not a helper.
pub fn perform_task() -> bool {
    let Ok(task) = env::var(TASK_VARIABLE) else {
        return false;
    };
    perform(&task.split(' ').collect::<Vec<_>>());
    true
}

fn perform(task: &[&str]) {
    match task {
        ["tcp-serve", at] => tcp_serve(at.parse().unwrap()),
        ["tcp-call", name, port, bytes] => tcp_call(name, port.parse().unwrap(), bytes),
        ["flow-serve", at] => flow_serve(at.parse().unwrap()),
        ["flow", to, port] => flow(to, port.parse().unwrap()),
        ["numbers-hear", port] => receive_numbered(port.parse().unwrap()),
        ["pause-hear", port] => flood::measure_longest_pause(port.parse().unwrap()),
        ["numbers-say", to, port] => send_numbered(to, port.parse().unwrap()),
        ["vxlan-forge", to, port] => vxlan_forge(to, port.parse().unwrap()),
        ["udp-echo", at] => udp_echo(at.parse().unwrap()),
        ["udp-lengths", to, port, step] => {
            udp_lengths(to, port.parse().unwrap(), step.parse().unwrap());
        }
        ["udp-requests", to, port] => udp_requests(to, port.parse().unwrap()),
        ["udp-hear", group, port] => udp_receive(group, port.parse().unwrap()),
        ["udp-say", to, port, text] => udp_send(to, port.parse().unwrap(), text),
        ["udp-pour", to, count, pause, class] => {
            udp_pour(to, count.parse().unwrap(), pause.parse().unwrap(), class.parse().unwrap())
        }
        ["udp-noise", to, port, count] => udp_noise(to, port.parse().unwrap(), count),
        ["udp-replay", to, port, file] => udp_replay(to, port.parse().unwrap(), file),
        ["tcp-noise", to, port, count] => tcp_noise(to, port.parse().unwrap(), count),
        ["flood", args @ ..] => flood::perform(args),
        ["steady", args @ ..] => steady::perform(args),
        ["probe", args @ ..] => probes::perform(args),
        ["member", args @ ..] => member::perform(args),
        ["tcp-hold", to, port, from] => idle::hold(to, port.parse().unwrap(), from),
        ["frames-hear"] => receive_frames(),
        ["frames-say", link, count, pause] => send_frames(link, count, pause.parse().unwrap()),
        ["frames-as", link, mac, count, pause] => send_frames_with_mac(link, mac, count, pause.parse().unwrap()),
        ["del-link", link] => del_link(link),
        ["machine-echo"] => machine::echo(),
        ["machine-call", count, mtu] => machine::call(count, mtu, false),
        ["machine-call", count, mtu, "lossy"] => machine::call(count, mtu, true),
        ["bind", container, mac, port, addr] => bind_address(container, mac, port, addr),
        ["bridge-entry", mac] => bridge_entry(mac),
        ["bridge-entries"] => bridge_entries(),
        ["unix-call", socket] => callers::unix_call(socket),
        ["http-get", from, path] => http_get(from, path),
        ["capture", link, file] => capture(link, file),
        ["api-serve", folder, at] => {
            api_server::serve(Path::new(folder), at.parse().unwrap());
            report("ready");
            let _ = io::stdin().read(&mut [0]);
        }
        ["ports-serve"] => ports::serve(),
        ["ports-reach", addresses @ ..] => {
            report("ready");
            ports::reach(addresses);
        }
        ["ports-follow", addresses @ ..] => {
            report("ready");
            for _ in io::stdin().lines().map_while(Result::ok) {
                ports::reach(addresses);
                report("done");
            }
        }
        ["seen-serve"] => ports::serve_seen(),
        ["seen-as", to, port] => ports::seen_as(to, port.parse().unwrap()),
        ["world-serve", port] => callers::serve(port.parse().unwrap()),
        ["world-knock", to, port] => callers::connect_repeatedly(to, port),
        ["world-stay", to, port] => callers::keep_connection(to, port),
        ["mirror", args @ ..] => mirror::perform(args),
        ["service-serve"] => services::serve(),
        ["service-stay", to] => services::keep_connection(to),
        ["service-ask", to] => services::ask(to),
        ["service-call", to, count] => services::call(to, count.parse().unwrap()),
        ["add-pool", subnet] => add_pool(subnet),
        ["add-address", link, cidr] => change_address(link, cidr, true),
        ["del-address", link, cidr] => change_address(link, cidr, false),
        unknown => panic!("no such task: {unknown:?}"),
    }
}

/// Sends a line to the test that started this task.
fn report(line: &str) {
    println!("{REPORT_PREFIX}{line}");
    io::stdout().flush().unwrap();
}

/// Asks the router of this host, as the Docker plugin does, for a pool.
fn add_pool(subnet: &str) {
    report("ready");
    let client = weft_api::Client::new(weft_api::routes::DEFAULT_SOCKET);
    match block_on(client.add_pool(subnet.parse().unwrap())) {
        Ok(pool) => report(&pool.to_string()),
        Err(error) => report(&error.to_string()),
    }
}

/// Returns a flag that becomes true when standard input ends, which is how a test stops a task.
fn stop_flag() -> Arc<AtomicBool> {
    let stop = Arc::new(AtomicBool::new(false));
    let setter = Arc::clone(&stop);
    thread::spawn(move || {
        let _ = io::stdin().read_to_end(&mut Vec::new());
        setter.store(true, Ordering::Relaxed);
    });
    stop
}

/// Returns whether a read failed only because nothing arrived in time.
fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)
}

/// Returns pseudo-random bytes that are the same for the same seed.
fn seeded_bytes(seed: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    ChaCha20Rng::seed_from_u64(seed).fill_bytes(&mut bytes);
    bytes
}

/// An endless stream of seeded bytes. It repeats, because the generator is slow in an unoptimised build.
struct Pattern {
    /// Two periods of the pattern, so that a slice never wraps around.
    bytes: Vec<u8>,
    at: usize,
}

impl Pattern {
    /// The pattern's period. It is prime, so that whole segments or buffers that are lost, doubled or swapped do not
    /// add up to it.
    const PERIOD: usize = 65_537;

    fn new(seed: u64) -> Self {
        let bytes = seeded_bytes(seed, Self::PERIOD).repeat(2);
        Self { bytes, at: 0 }
    }

    /// Returns the next `len` bytes of the pattern, which may be at most one period.
    fn next(&mut self, len: usize) -> &[u8] {
        let part = &self.bytes[self.at..][..len];
        self.at = (self.at + len) % Self::PERIOD;
        part
    }
}

/// Writes `len` bytes of this seed's pattern.
fn write_stream(to: &mut impl Write, seed: u64, mut len: usize) {
    let mut pattern = Pattern::new(seed);
    while len > 0 {
        let part = pattern.next(len.min(CHUNK_LEN));
        to.write_all(part).unwrap();
        len -= part.len();
    }
}

/// Reads to the end, and compares with this seed's pattern; returns how many bytes there were.
fn read_stream(from: &mut impl Read, seed: u64) -> usize {
    let mut pattern = Pattern::new(seed);
    let mut received = Vec::new();
    let mut len = 0;
    loop {
        received.clear();
        from.take(CHUNK_LEN as u64).read_to_end(&mut received).unwrap();
        let is_intact = received == pattern.next(received.len());
        assert!(is_intact, "bytes changed on their way, behind the first {len}");
        len += received.len();
        if received.len() < CHUNK_LEN {
            return len;
        }
    }
}

/// The number of bytes that are written or compared at a time.
const CHUNK_LEN: usize = 1 << 16;

/// The seed of the pattern that clients send.
const REQUEST_SEED: u64 = 1;
/// The seed of the pattern that servers send back.
const REPLY_SEED: u64 = 2;

/// Accepts one connection, verifies what it receives, and sends as many bytes back.
fn tcp_serve(at: SocketAddr) {
    let listener = TcpListener::bind(at).unwrap();
    report("ready");
    let (mut peer, _) = listener.accept().unwrap();
    let received = read_stream(&mut peer, REQUEST_SEED);
    write_stream(&mut peer, REPLY_SEED, received);
    report(&format!("{received} bytes"));
}

fn tcp_call(name: &str, port: u16, bytes: &str) {
    report("ready");
    let mut peer = TcpStream::connect((name, port)).unwrap();
    write_stream(&mut peer, REQUEST_SEED, bytes.parse().unwrap());
    peer.shutdown(Shutdown::Write).unwrap();
    let received = read_stream(&mut peer, REPLY_SEED);
    report(&format!("{received} bytes"));
}

/// Accepts one connection, and verifies what it receives until the client closes it.
fn flow_serve(at: SocketAddr) {
    let listener = TcpListener::bind(at).unwrap();
    report("ready");
    let (mut peer, _) = listener.accept().unwrap();
    let total = read_stream(&mut peer, REQUEST_SEED);
    report(&format!("{total} bytes"));
}

/// Sends at a moderate rate over one TCP connection, until the task is stopped.
fn flow(to: &str, port: u16) {
    let mut peer = TcpStream::connect((to, port)).unwrap();
    let mut pattern = Pattern::new(REQUEST_SEED);
    let stop = stop_flag();
    report("ready");
    let mut total = 0;
    while !stop.load(Ordering::Relaxed) {
        peer.write_all(pattern.next(FLOW_WRITE_LEN)).unwrap();
        total += FLOW_WRITE_LEN;
        thread::sleep(Duration::from_millis(1));
    }
    report(&format!("{total} bytes"));
}

/// The number of bytes that [`flow`] writes at a time, which fill several segments.
const FLOW_WRITE_LEN: usize = 8192;

/// Receives numbered datagrams, and reports how many arrived, were duplicates, and were damaged.
fn receive_numbered(port: u16) {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).unwrap();
    socket.set_read_timeout(Some(STOP_POLL_INTERVAL)).unwrap();
    let stop = stop_flag();
    report("ready");
    let mut seen = std::collections::BTreeSet::new();
    let mut duplicates = 0;
    let mut damaged = 0;
    let mut buffer = [0; 2048];
    while !stop.load(Ordering::Relaxed) {
        match socket.recv_from(&mut buffer) {
            Ok((len, _)) => {
                let number = u64::from_be_bytes(buffer[..8].try_into().unwrap());
                damaged += u32::from(buffer[..len] != numbered(number));
                duplicates += u32::from(!seen.insert(number));
            }
            Err(error) => assert!(is_timeout(&error), "{error}"),
        }
    }
    report(&format!("{} came, {duplicates} again, {damaged} damaged", seen.len()));
}

/// Sends numbered datagrams until the task is stopped.
fn send_numbered(to: &str, port: u16) {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
    let stop = stop_flag();
    report("ready");
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        // An error only means that an earlier datagram found no listener.
        let _ = socket.send_to(&numbered(number), (to, port));
        thread::sleep(Duration::from_millis(2));
    }
}

fn numbered(number: u64) -> Vec<u8> {
    let len = 200 + usize::try_from(number % 1000).unwrap();
    [number.to_be_bytes().to_vec(), seeded_bytes(number, len)].concat()
}

/// Sends VXLAN packets for the default network, each with a broadcast of the experimental Ethernet type.
fn vxlan_forge(to: &str, port: u16) {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
    report("ready");
    for number in 0..20 {
        // The VXLAN header: the flag that marks the network number as valid, and the number 0.
        let mut packet = vec![8, 0, 0, 0, 0, 0, 0, 0];
        packet.extend([0xff; 6]);
        packet.extend([2, 0xf0, 0, 0, 0, 1]);
        packet.extend(EXPERIMENTAL_ETHER_TYPE.to_be_bytes());
        packet.extend(format!("forged {number}").as_bytes());
        packet.resize(8 + 60, 0);
        // An error only means that an earlier datagram found no listener.
        let _ = socket.send_to(&packet, (to, port));
        thread::sleep(Duration::from_millis(5));
    }
}

/// Sends back each datagram, whatever it is.
fn udp_echo(at: SocketAddr) {
    let socket = UdpSocket::bind(at).unwrap();
    socket.set_read_timeout(Some(STOP_POLL_INTERVAL)).unwrap();
    let stop = stop_flag();
    report("ready");
    let mut buffer = vec![0; 1 << 16];
    while !stop.load(Ordering::Relaxed) {
        match socket.recv_from(&mut buffer) {
            Ok((len, from)) => assert_eq!(socket.send_to(&buffer[..len], from).unwrap(), len),
            Err(error) => assert!(is_timeout(&error), "{error}"),
        }
    }
}

/// Sends datagrams of every length up to 2900 bytes, and of every `step`th length up to 9000. Three of each are sent,
/// so that they can form a train. Each must come back unchanged, and only once.
fn udp_lengths(to: &str, port: u16, step: usize) {
    let to = (to, port).to_socket_addrs().unwrap().next().unwrap();
    let any: IpAddr = if to.is_ipv6() { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).unwrap();
    socket.set_read_timeout(Some(STOP_POLL_INTERVAL * 100)).unwrap();
    report("ready");
    let mut buffer = vec![0; 1 << 16];
    for len in (0..2900).chain((2900..=9000).step_by(step)) {
        let sent = [0, 1, 2].map(|nth| seeded_bytes(nth, len));
        for datagram in &sent {
            socket.send_to(datagram, to).unwrap();
        }
        for datagram in &sent {
            let received = socket.recv(&mut buffer).unwrap();
            assert!(&buffer[..received] == datagram, "length {len} came as {received}");
        }
    }
    socket.set_read_timeout(Some(STOP_POLL_INTERVAL * 6)).unwrap();
    let late = socket.recv(&mut buffer).map_err(|error| error.kind());
    assert!(late.is_err(), "a datagram came a second time: {late:?}");
    report("all came back");
}

/// Sends runs of single requests, each followed by a burst of a different size. All must come back, and in order.
fn udp_requests(to: &str, port: u16) {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
    socket.connect((to, port)).unwrap();
    socket.set_read_timeout(Some(STOP_POLL_INTERVAL * 100)).unwrap();
    report("ready");
    let mut rng = ChaCha20Rng::seed_from_u64(4);
    let mut buffer = [0; 2048];
    for count in (2..32).flat_map(|burst| [1; 30].into_iter().chain([burst])) {
        let mut requests = vec![Vec::new(); count];
        for request in &mut requests {
            // Most are short enough to be bundled, and the others must not overtake those.
            let longest = if rng.next_u32() % 8 == 0 { 1300 } else { 300 };
            request.resize(1 + rng.next_u32() as usize % longest, 0);
            rng.fill_bytes(request);
        }
        for request in &requests {
            socket.send(request).unwrap();
        }
        for request in &requests {
            let len = socket.recv(&mut buffer).unwrap();
            assert_eq!(buffer[..len], *request);
        }
    }
    report("all came back");
}

/// Reports each datagram's text; `group` is a multicast group to join, or `-`.
fn udp_receive(group: &str, port: u16) {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).unwrap();
    socket.set_read_timeout(Some(STOP_POLL_INTERVAL)).unwrap();
    if group != "-" {
        let group = group.parse().unwrap();
        socket.join_multicast_v4(&group, &Ipv4Addr::UNSPECIFIED).unwrap();
    }
    let stop = stop_flag();
    report("ready");
    let mut buffer = [0; 2048];
    while !stop.load(Ordering::Relaxed) {
        match socket.recv_from(&mut buffer) {
            Ok((len, _)) => report(&String::from_utf8_lossy(&buffer[..len])),
            Err(error) => assert!(is_timeout(&error), "{error}"),
        }
    }
}

fn udp_send(to: &str, port: u16, text: &str) {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
    socket.set_broadcast(true).unwrap();
    report("ready");
    socket.send_to(text.as_bytes(), (to, port)).unwrap();
}

/// Sends datagrams of 1,000 bytes with this traffic class, and pauses for some microseconds after each.
fn udp_pour(to: &str, count: u32, pause: u64, class: i32) {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
    socket.set_broadcast(true).unwrap();
    nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::Ipv4Tos, &class).unwrap();
    let to: SocketAddr = to.parse().unwrap();
    report("ready");
    for _ in 0..count {
        socket.send_to(&[b'x'; 1000], to).unwrap();
        thread::sleep(Duration::from_micros(pause));
    }
}

/// Sends datagrams of random length and content, slowly enough not to overflow a socket buffer.
fn udp_noise(to: &str, port: u16, count: &str) {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
    let mut rng = ChaCha20Rng::seed_from_u64(3);
    report("ready");
    let count: usize = count.parse().unwrap();
    for number in 0..count {
        let mut datagram = vec![0; (rng.next_u32() % 1400) as usize];
        rng.fill_bytes(&mut datagram);
        send_paced(&socket, &datagram, (to, port), number);
    }
}

/// Replays the captured UDP payloads that went to `port`: unchanged, truncated, and with each of their first bytes
/// altered.
fn udp_replay(to: &str, port: u16, file: &str) {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
    let mut rng = ChaCha20Rng::seed_from_u64(4);
    report("ready");
    let mut sent = 0;
    for frame in read_capture(&std::fs::read(file).unwrap()) {
        let Some(payload) = udp_payload(frame, port) else {
            continue;
        };
        let cut = &payload[..rng.next_u32() as usize % payload.len()];
        for datagram in [payload, cut] {
            send_paced(&socket, datagram, (to, port), sent);
            sent += 1;
        }
        // Version, kind, receiver index and counter are all within the first bytes.
        for position in 0..payload.len().min(24) {
            let mut changed = payload.to_vec();
            changed[position] ^= 0x40;
            send_paced(&socket, &changed, (to, port), sent);
            sent += 1;
        }
    }
    report(&format!("{sent} sent"));
}

/// Sends a datagram, and pauses after every 64. Errors are ignored, since they report an ICMP "port unreachable" for an
/// earlier datagram.
fn send_paced(socket: &UdpSocket, datagram: &[u8], to: (&str, u16), number: usize) {
    let _ = socket.send_to(datagram, to);
    if number % 64 == 63 {
        thread::sleep(Duration::from_millis(2));
    }
}

/// Opens `count` connections, and sends random bytes on each.
fn tcp_noise(to: &str, port: u16, count: &str) {
    let mut rng = ChaCha20Rng::seed_from_u64(5);
    report("ready");
    let count: usize = count.parse().unwrap();
    for _ in 0..count {
        let mut peer = TcpStream::connect((to, port)).unwrap();
        let mut bytes = vec![0; (rng.next_u32() % 4096) as usize];
        rng.fill_bytes(&mut bytes);
        // The server may already have closed the connection.
        let _ = peer.write_all(&bytes);
    }
}

/// Fetches a page by HTTP, and reports its lines.
fn http_get(from: &str, path: &str) {
    let mut peer = TcpStream::connect(from).unwrap();
    report("ready");
    write!(peer, "GET {path} HTTP/1.0\r\nHost: {from}\r\nConnection: close\r\n\r\n").unwrap();
    let mut text = String::new();
    peer.read_to_string(&mut text).unwrap();
    let (head, page) = text.split_once("\r\n\r\n").unwrap();
    assert!(head.contains(" 200 "), "{head}");
    page.lines().for_each(report);
}

/// Reports the text in each frame of the experimental Ethernet type.
fn receive_frames() {
    let mut socket = packet_socket(EXPERIMENTAL_ETHER_TYPE);
    let stop = stop_flag();
    report("ready");
    let mut frame = [0; 2048];
    while !stop.load(Ordering::Relaxed) {
        match socket.read(&mut frame) {
            Ok(len) => {
                let text = String::from_utf8_lossy(&frame[ETHERNET_HEADER_LEN..len]);
                report(text.trim_end_matches('\0'));
            }
            Err(error) => assert!(is_timeout(&error), "{error}"),
        }
    }
}

/// Sends numbered broadcasts of the experimental Ethernet type, with `pause` milliseconds in between.
fn send_frames(link: &str, count: &str, pause: u64) {
    let mac = link_named(link).addr().unwrap();
    broadcast_numbered_frames(mac, link, count, pause);
}

/// Sends numbered broadcasts like [`send_frames`], but from a MAC that the link does not have.
fn send_frames_with_mac(link: &str, mac: &str, count: &str, pause: u64) {
    let mac: MacAddr = mac.parse().unwrap();
    broadcast_numbered_frames(mac.to_bytes(), link, count, pause);
}

/// Deletes a link, as happens when its container stops.
fn del_link(link: &str) {
    report("ready");
    block_on(async { Netlink::new().unwrap().del_link(link).await }).unwrap();
}

/// Registers an interface's address with this host's router, as attaching a container does.
fn bind_address(container: &str, mac: &str, port: &str, addr: &str) {
    report("ready");
    let binding = weft_api::types::Bind {
        container: container.parse().unwrap(),
        network: weft_wire::NetworkKey::Default,
        mac: mac.parse().unwrap(),
        port: port.to_owned(),
        addresses: vec![addr.parse().unwrap()],
    };
    let client = weft_api::Client::new(weft_api::routes::DEFAULT_SOCKET);
    block_on(client.bind(&binding)).unwrap();
}

/// Adds a MAC to the bridge's forwarding database, as a router does.
fn bridge_entry(mac: &str) {
    report("ready");
    let mac = mac.parse().unwrap();
    block_on(async { fdb_replace(&Netlink::new().unwrap(), mac, TAP).await }).unwrap();
}

/// Reports all MACs that a router has added to the bridge's forwarding database.
fn bridge_entries() {
    report("ready");
    let macs = block_on(async { fdb_dump_extern(&Netlink::new().unwrap(), TAP).await });
    macs.unwrap().iter().for_each(|mac| report(&mac.to_string()));
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

fn broadcast_numbered_frames(mac: [u8; 6], link: &str, count: &str, pause: u64) {
    let link = link_named(link);
    let socket = packet_socket(EXPERIMENTAL_ETHER_TYPE);
    report("ready");
    let count: u32 = count.parse().unwrap();
    for number in 0..count {
        let mut frame = [0xff; 6].to_vec();
        frame.extend(mac);
        frame.extend(EXPERIMENTAL_ETHER_TYPE.to_be_bytes());
        frame.extend(format!("{number}").as_bytes());
        frame.resize(60, 0);
        let sent = sendto(socket.as_raw_fd(), &frame, &link, MsgFlags::empty()).unwrap();
        assert_eq!(sent, frame.len());
        thread::sleep(Duration::from_millis(pause));
    }
}

/// Writes all frames of a link to a file, each after its length.
fn capture(link: &str, file: &str) {
    let link = link_named(link);
    let mut socket = packet_socket(ALL_ETHER_TYPES);
    socket.set_recv_buffer_size(4 << 20).unwrap();
    bind(socket.as_raw_fd(), &link).unwrap();
    let mut file = File::create(file).unwrap();
    let stop = stop_flag();
    report("ready");
    let mut frame = vec![0; 1 << 17];
    let mut count = 0;
    let mut stopped_at: Option<Instant> = None;
    // The capture continues briefly after the stop, for frames that are still in flight.
    while stopped_at.is_none_or(|since| since.elapsed() < STOP_POLL_INTERVAL * 4) {
        match socket.read(&mut frame) {
            Ok(len) => {
                file.write_all(&u32::try_from(len).unwrap().to_be_bytes()).unwrap();
                file.write_all(&frame[..len]).unwrap();
                count += 1;
            }
            Err(error) => assert!(is_timeout(&error), "{error}"),
        }
        if stop.load(Ordering::Relaxed) {
            stopped_at.get_or_insert_with(Instant::now);
        }
    }
    report(&format!("{count} frames"));
}

/// Length of an Ethernet header.
const ETHERNET_HEADER_LEN: usize = 14;

/// Splits the contents of a file that the task `capture` wrote into frames.
pub fn read_capture(mut bytes: &[u8]) -> Vec<&[u8]> {
    let mut frames = Vec::new();
    while let Some((len, rest)) = bytes.split_first_chunk() {
        let (frame, rest) = rest.split_at(u32::from_be_bytes(*len) as usize);
        frames.push(frame);
        bytes = rest;
    }
    frames
}

/// Returns the payload of a frame, if it is a non-empty IPv4 UDP datagram to this port.
pub fn udp_payload(frame: &[u8], port: u16) -> Option<&[u8]> {
    let ip = frame.get(ETHERNET_HEADER_LEN..)?;
    let header = usize::from(ip.first()? & 15) * 4;
    let is_udp = frame.get(12..14)? == [8, 0] && ip.get(9)? == &17;
    let udp = ip.get(header..)?;
    let for_port = udp.get(2..4)? == port.to_be_bytes();
    let len = usize::from(u16::from_be_bytes(udp.get(4..6)?.try_into().ok()?));
    let payload = udp.get(8..len)?;
    (is_udp && for_port && !payload.is_empty()).then_some(payload)
}

fn packet_socket(kind: u16) -> Socket {
    let protocol = Protocol::from(i32::from(kind.to_be()));
    let socket = Socket::new(Domain::PACKET, Type::RAW, Some(protocol)).unwrap();
    socket.set_read_timeout(Some(STOP_POLL_INTERVAL)).unwrap();
    socket
}

fn link_named(name: &str) -> LinkAddr {
    let link = getifaddrs()
        .unwrap()
        .filter(|link| link.interface_name == name)
        .find_map(|link| link.address?.as_link_addr().copied())
        .unwrap_or_else(|| panic!("no link {name}"));
    assert!(link.len() > 0, "{name} has no hardware address");
    link
}

/// Adds an address to a link, or deletes one from it.
fn change_address(link: &str, cidr: &str, add: bool) {
    let cidr = cidr.parse().unwrap();
    block_on(async {
        let netlink = Netlink::new().unwrap();
        if add {
            netlink.add_address(link, cidr).await.unwrap();
        } else {
            netlink.del_address(link, cidr).await.unwrap();
        }
    });
    report("ready");
    report("done");
}

#[test]
fn seeded_bytes_depend_only_on_the_seed() {
    assert_eq!(seeded_bytes(1, 100), seeded_bytes(1, 100));
    assert_ne!(seeded_bytes(1, 100), seeded_bytes(2, 100));
}
