//! Tasks that repeat one request at a steady pace until they are stopped, and then report `TRIED FAILED LONGEST`, the
//! last in microseconds. A line for each of the first failures follows.

use std::collections::BTreeMap;
use std::io::Read;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Mutex;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use socket2::{Domain, Protocol, Socket, Type};

use super::services;
use super::{report, stop_flag};

/// The time after which an answer counts as lost.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest delay that a task catches up on, so that it keeps its pace on a busy machine.
const MAX_LAG: Duration = Duration::from_millis(20);

pub(super) fn perform(task: &[&str]) {
    let tally = match task {
        ["ping", to] => ping(to.parse().unwrap()),
        ["query", name] => repeat(Duration::from_millis(10), |number| query(name, number)),
        ["connect", to] => repeat(Duration::from_millis(20), |_| {
            services::connect(to.parse().unwrap()).map(drop).map_err(|error| error.to_string())
        }),
        unknown => panic!("no such task: {unknown:?}"),
    };
    report(&format!("{} {} {}", tally.tried, tally.failures.len(), tally.longest.as_micros()));
    tally.failures.iter().take(5).for_each(|why| report(why));
}

#[derive(Default)]
struct Tally {
    tried: u64,
    failures: Vec<String>,
    longest: Duration,
}

fn repeat(interval: Duration, mut attempt: impl FnMut(u64) -> Result<(), String>) -> Tally {
    let stop = stop_flag();
    let mut tally = Tally::default();
    let mut due = Instant::now();
    report("ready");
    while !stop.load(Ordering::Relaxed) {
        let started = Instant::now();
        tally.failures.extend(attempt(tally.tried).err());
        tally.longest = tally.longest.max(started.elapsed());
        tally.tried += 1;
        due = due.max(started - MAX_LAG) + interval;
        thread::sleep(due.saturating_duration_since(Instant::now()));
    }
    tally
}

/// Sends a thousand echo requests a second, without waiting for the replies in between.
fn ping(to: IpAddr) -> Tally {
    // A high priority keeps scheduling delays out of the measured round-trip times.
    let _ = weft_linux::system::priority::raise_highest();
    let socket = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::ICMPV4)).unwrap();
    socket.connect(&SocketAddr::new(to, 0).into()).unwrap();
    socket.set_read_timeout(Some(ANSWER_TIMEOUT)).unwrap();
    let pending = Mutex::new(BTreeMap::<u32, Instant>::new());
    let mut tally = thread::scope(|scope| {
        let receiver = scope.spawn(|| {
            let mut longest = Duration::ZERO;
            let mut packet = [0; 64];
            while (&socket).read(&mut packet).is_ok() {
                let [0, _, _, _, a, b, c, d] = packet[20..28] else {
                    continue;
                };
                if let Some(sent) = pending.lock().unwrap().remove(&u32::from_be_bytes([a, b, c, d])) {
                    longest = longest.max(sent.elapsed());
                }
            }
            longest
        });
        let sent = repeat(Duration::from_millis(1), |number| {
            let number = u32::try_from(number).unwrap();
            let sum = 0x0800 + (number >> 16) + (number & 0xffff);
            let checksum = !((sum & 0xffff) + (sum >> 16)) as u16;
            pending.lock().unwrap().insert(number, Instant::now());
            let request = [&[8, 0], &checksum.to_be_bytes()[..], &number.to_be_bytes()].concat();
            socket.send(&request).map(drop).map_err(|error| error.to_string())
        });
        let longest = receiver.join().unwrap();
        Tally { longest, ..sent }
    });
    let lost = pending.into_inner().unwrap().into_keys();
    tally.failures.extend(lost.map(|number| format!("ping {number} is lost")));
    tally
}

/// Asks the resolver once for a name's address.
fn query(name: &str, number: u64) -> Result<(), String> {
    let mut question = [(number as u16).to_be_bytes(), [1, 0], [0, 1], [0; 2], [0; 2], [0; 2]].concat();
    for label in name.split('.') {
        question.push(u8::try_from(label.len()).unwrap());
        question.extend(label.bytes());
    }
    question.extend([0, 0, 1, 0, 1]);
    let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
    let mut reply = [0; 512];
    socket.set_read_timeout(Some(ANSWER_TIMEOUT)).unwrap();
    socket
        .send_to(&question, "169.254.67.83:53")
        .and_then(|_| socket.recv(&mut reply))
        .map_err(|error| format!("query {number}: {error}"))?;
    match (reply[3] & 0xf, reply[7]) {
        (0, 1..) => Ok(()),
        (code, answers) => Err(format!("query {number}: code {code}, {answers} answers")),
    }
}
