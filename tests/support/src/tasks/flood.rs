//! Tasks: floods of queries, flows and frames, such as a container can send.

use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::AsRawFd;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use std::{mem, thread};

use nix::sys::socket::{MsgFlags, sendto};

use super::{EXPERIMENTAL_ETHER_TYPE, link_named, packet_socket, report, stop_flag};

/// The longest delay that a flood makes up for with one burst.
const MAX_CATCH_UP: Duration = Duration::from_millis(20);

/// Receives a steady stream of datagrams, and reports the longest pause between two in milliseconds.
pub(super) fn measure_longest_pause(port: u16) {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).unwrap();
    let stop = stop_flag();
    report("ready");
    let mut last = Instant::now();
    let mut longest = Duration::ZERO;
    socket.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
    while !stop.load(Ordering::Relaxed) {
        if socket.recv(&mut [0; 2048]).is_ok() {
            longest = longest.max(last.elapsed());
            last = Instant::now();
        }
    }
    // A pause that has not ended counts too.
    report(&longest.max(last.elapsed()).as_millis().to_string());
}

/// Runs the flood that the task names.
pub(super) fn perform(task: &[&str]) {
    match task {
        ["queries", to, rate] => costly_queries(to, rate),
        ["asks", to, rate, from] => unanswered_queries(to, rate, from),
        ["flows", count] => flows(count.parse().unwrap()),
        ["macs", link, rate] => new_macs(link, rate),
        ["claims", link, addr] => arp_replies(link, addr.parse().unwrap()),
        unknown => panic!("no such flood: {unknown:?}"),
    }
}

/// Sends DNS queries that are expensive to parse for a resolver that follows their compression pointers.
fn costly_queries(to: &str, rate: &str) {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
    // The first is longer than a resolver accepts, and the second is not.
    let queries = [costly_query(65_500), costly_query(4_096)];
    flood(rate, |number| {
        let query = &queries[usize::try_from(number % 2).unwrap()];
        // An error only means that an earlier datagram found no listener.
        let _ = socket.send_to(query, (to, 53));
    });
}

/// Sends ordinary DNS queries, each for a new name that no server answers for.
fn unanswered_queries(to: &str, rate: &str, from: &str) {
    let from = from.parse().unwrap_or(Ipv4Addr::UNSPECIFIED);
    let socket = UdpSocket::bind((from, 0)).unwrap();
    flood(rate, |number| {
        let name = format!("\x06silent\x08{number:08}\x07example\0");
        let header = [0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        let query = [&header[..], name.as_bytes(), &[0, 1, 0, 1]].concat();
        let _ = socket.send_to(&query, (to, 53));
    });
}

/// Creates `count` UDP flows over the loopback interface, as fast as possible.
fn flows(count: u32) {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
    let port = socket.local_addr().unwrap().port();
    report("ready");
    for number in 0..count {
        let to = Ipv4Addr::from_bits(Ipv4Addr::LOCALHOST.to_bits() + number);
        socket.send_to(&[], (to, port)).unwrap();
    }
}

/// Builds a query of about `len` bytes: one question, a record whose data is a chain of compression pointers, and many
/// records whose name is the end of that chain.
fn costly_query(len: usize) -> Vec<u8> {
    let header = [0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    let question = [1, b'a', 0, 0, 1, 0, 1];
    let mut query = [&header[..], &question, &[0, 0, 250, 0, 255, 0, 0, 0, 0]].concat();
    let chain = query.len() + 2;
    let links = (len / 8).min(8_000);
    query.extend(u16::try_from(2 * links).unwrap().to_be_bytes());

    // The first pointer leads to the question, and each other one to its predecessor.
    for link in 0..links {
        query.extend(pointer(if link == 0 { header.len() } else { chain + 2 * link - 2 }));
    }

    let record = [&pointer(chain + 2 * links - 2)[..], &[0; 10]].concat();
    let records = (len - query.len()) / record.len();
    query.extend(record.repeat(records));
    let records = u16::try_from(1 + records).unwrap();
    query[10..12].copy_from_slice(&records.to_be_bytes());
    query
}

/// Encodes a DNS compression pointer to an offset in the message.
fn pointer(offset: usize) -> [u8; 2] {
    (0xc000 | u16::try_from(offset).unwrap()).to_be_bytes()
}

/// Broadcasts ARP replies that claim an address: untagged, and with one and two tags of VLAN 0.
fn arp_replies(link: &str, addr: Ipv4Addr) {
    let link = link_named(link);
    let mac = link.addr().unwrap();
    let socket = packet_socket(EXPERIMENTAL_ETHER_TYPE);
    flood("1000", |number| {
        let tags = [0x81, 0, 0, 0].repeat(usize::try_from(number % 3).unwrap());
        let reply = [8, 6, 0, 1, 8, 0, 6, 4, 0, 2];
        let from = [&mac[..], &addr.octets()].concat();
        let to = [0xff; 10];
        let frame = [&[0xff; 6][..], &mac, &tags, &reply, &from, &to].concat();
        sendto(socket.as_raw_fd(), &frame, &link, MsgFlags::empty()).unwrap();
    });
}

/// Sends broadcasts, each from a new source MAC.
fn new_macs(link: &str, rate: &str) {
    let link = link_named(link);
    let socket = packet_socket(EXPERIMENTAL_ETHER_TYPE);
    flood(rate, |number| {
        let mut frame = [0; 60];
        frame[..6].fill(0xff);
        frame[6..12].copy_from_slice(&(0x0200_0000_0000 | number).to_be_bytes()[2..]);
        frame[12..14].copy_from_slice(&EXPERIMENTAL_ETHER_TYPE.to_be_bytes());
        // A frame that does not fit in the queue is lost, as on any link.
        let _ = sendto(socket.as_raw_fd(), &frame, &link, MsgFlags::MSG_DONTWAIT);
    });
}

fn flood(rate: &str, send: impl FnMut(u64)) {
    let stop = stop_flag();
    report("ready");
    let sent = paced(rate.parse().unwrap(), || stop.load(Ordering::Relaxed), send);
    report(&format!("{sent} sent"));
}

/// Calls `send` at `rate` times a second, or as often as this machine can, until `is_stopped` returns true. Overdue
/// calls are left out, since a backlog would grow for as long as it is worked off. Returns the number of calls.
fn paced(rate: f64, mut is_stopped: impl FnMut() -> bool, mut send: impl FnMut(u64)) -> u64 {
    let mut sent = 0;
    let mut earned = 0.0;
    let mut last = Instant::now();
    while !is_stopped() {
        thread::sleep(Duration::from_millis(1));
        let elapsed = mem::replace(&mut last, Instant::now()).elapsed();
        // Fractions carry over, or a slow flood would send one in every turn.
        earned += elapsed.min(MAX_CATCH_UP).as_secs_f64() * rate;
        let due = earned as u64;
        (sent..due).for_each(&mut send);
        sent = due;
    }
    sent
}

#[test]
fn a_flood_does_not_catch_up_after_a_stall() {
    let mut turns = 0..5;
    let sent = paced(
        1_000.0,
        || turns.next().is_none(),
        |number| {
            if number == 0 {
                thread::sleep(Duration::from_millis(300));
            }
        },
    );
    assert!(sent <= 5 * 20, "{sent}");
}

#[test]
fn a_slow_flood_keeps_to_its_rate() {
    let mut turns = 0..100;
    let started = Instant::now();
    let sent = paced(100.0, || turns.next().is_none(), |_| {});
    assert!((1..=started.elapsed().as_millis() / 10).contains(&sent.into()), "{sent}");
}
