//! Tasks: as much as a container or a stranger can send.

use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::AsRawFd;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use std::{mem, thread};

use nix::sys::socket::{MsgFlags, sendto};

use super::{ODD_TYPE, link_named, packet_socket, report, told_to_end};

/// What a flood makes up for at once when it was kept waiting.
const LONGEST_TURN: Duration = Duration::from_millis(20);

/// Listens to datagrams that come all the time; the longest pause between two, in milliseconds.
pub(super) fn pause_hear(port: u16) {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).unwrap();
    let end = told_to_end();
    report("ready");
    let mut last: Option<Instant> = None;
    let mut longest = Duration::ZERO;
    socket.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
    while !end.load(Ordering::Relaxed) {
        if socket.recv(&mut [0; 2048]).is_ok() {
            longest = longest.max(last.map(|last| last.elapsed()).unwrap_or_default());
            last = Some(Instant::now());
        }
    }
    report(&longest.as_millis().to_string());
}

/// Sends so many a second of one kind until it is told to end.
pub(super) fn perform(task: &[&str]) {
    match task {
        ["queries", to, rate] => queries(to, rate),
        ["asks", to, rate, from] => asks(to, rate, from),
        ["flows", count] => flows(count.parse().unwrap()),
        ["macs", link, rate] => macs(link, rate),
        ["claims", link, addr] => claims(link, addr.parse().unwrap()),
        unknown => panic!("no such flood: {unknown:?}"),
    }
}

/// DNS queries that take long to read for whoever follows their pointers.
fn queries(to: &str, rate: &str) {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
    // What is longer than a resolver takes, and what is not.
    let queries = [costly(65_500), costly(4_096)];
    flood(rate, |number| {
        let query = &queries[usize::try_from(number % 2).unwrap()];
        // That nobody listens is told of an earlier one.
        let _ = socket.send_to(query, (to, 53));
    });
}

/// Ordinary queries, each for another name that no server answers for.
fn asks(to: &str, rate: &str, from: &str) {
    let from = from.parse().unwrap_or(Ipv4Addr::UNSPECIFIED);
    let socket = UdpSocket::bind((from, 0)).unwrap();
    flood(rate, |number| {
        let name = format!("\x06silent\x08{number:08}\x07example\0");
        let head = [0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        let query = [&head[..], name.as_bytes(), &[0, 1, 0, 1]].concat();
        let _ = socket.send_to(&query, (to, 53));
    });
}

/// So many UDP flows over the loopback interface, as fast as they can be made.
fn flows(count: u32) {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
    let port = socket.local_addr().unwrap().port();
    report("ready");
    for number in 0..count {
        let to = Ipv4Addr::from_bits(Ipv4Addr::LOCALHOST.to_bits() + number);
        socket.send_to(&[], (to, port)).unwrap();
    }
}

/// One question, a record whose data is a chain of pointers, and records that are named by the chain's end.
fn costly(len: usize) -> Vec<u8> {
    let header = [0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    let question = [1, b'a', 0, 0, 1, 0, 1];
    let mut query = [&header[..], &question, &[0, 0, 250, 0, 255, 0, 0, 0, 0]].concat();
    let chain = query.len() + 2;
    let pointer = |to: usize| (0xc000 | u16::try_from(to).unwrap()).to_be_bytes();
    let links = (len / 8).min(8_000);
    query.extend(u16::try_from(2 * links).unwrap().to_be_bytes());
    // The first leads to the question, each other to the one before it.
    let to = |n: usize| if n == 0 { 12 } else { chain + 2 * n - 2 };
    query.extend((0..links).flat_map(|n| pointer(to(n))));
    let named = [&pointer(chain + 2 * links - 2)[..], &[0; 10]].concat();
    let records = (len - query.len()) / named.len();
    query.extend(named.repeat(records));
    let records = u16::try_from(1 + records).unwrap();
    query[10..12].copy_from_slice(&records.to_be_bytes());
    query
}

/// ARP replies to all, that an address is here: plain, and behind one and two tags of VLAN 0.
fn claims(link: &str, addr: Ipv4Addr) {
    let link = link_named(link);
    let mac = link.addr().unwrap();
    let socket = packet_socket(ODD_TYPE);
    flood("1000", |number| {
        let tags = [0x81, 0, 0, 0].repeat(usize::try_from(number % 3).unwrap());
        let reply = [8, 6, 0, 1, 8, 0, 6, 4, 0, 2];
        let (from, to) = ([&mac[..], &addr.octets()].concat(), [0xff; 10]);
        let frame = [&[0xff; 6][..], &mac, &tags, &reply, &from, &to].concat();
        sendto(socket.as_raw_fd(), &frame, &link, MsgFlags::empty()).unwrap();
    });
}

/// Broadcasts, each from a MAC that nobody had before.
fn macs(link: &str, rate: &str) {
    let link = link_named(link);
    let socket = packet_socket(ODD_TYPE);
    flood(rate, |number| {
        let mut frame = [0; 60];
        frame[..6].fill(0xff);
        frame[6..12].copy_from_slice(&(0x0200_0000_0000 | number).to_be_bytes()[2..]);
        frame[12..14].copy_from_slice(&ODD_TYPE.to_be_bytes());
        // What has no room is lost, as on any link.
        let _ = sendto(socket.as_raw_fd(), &frame, &link, MsgFlags::MSG_DONTWAIT);
    });
}

fn flood(rate: &str, send: impl FnMut(u64)) {
    let told = told_to_end();
    report("ready");
    let sent = paced(rate.parse().unwrap(), || told.load(Ordering::Relaxed), send);
    report(&format!("{sent} sent"));
}

/// Sends so many a second until it is over, or as many as this machine can: what is overdue is left out, since a
/// backlog would grow for as long as it is worked off. Returns the number of those sent.
fn paced(rate: f64, mut over: impl FnMut() -> bool, mut send: impl FnMut(u64)) -> u64 {
    let mut sent = 0;
    let mut earned = 0.0;
    let mut last = Instant::now();
    while !over() {
        thread::sleep(Duration::from_millis(1));
        let elapsed = mem::replace(&mut last, Instant::now()).elapsed();
        // Fractions carry over, or a slow flood would send one in every turn.
        earned += elapsed.min(LONGEST_TURN).as_secs_f64() * rate;
        let due = earned as u64;
        (sent..due).for_each(&mut send);
        sent = due;
    }
    sent
}

#[test]
fn a_flood_does_not_make_up_for_what_the_machine_could_not_send() {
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
    let (mut turns, begun) = (0..100, Instant::now());
    let sent = paced(100.0, || turns.next().is_none(), |_| {});
    assert!((1..=begun.elapsed().as_millis() / 10).contains(&sent.into()), "{sent}");
}
