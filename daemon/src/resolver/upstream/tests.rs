//! Tests of the choice between upstream servers, with fake servers on loopback addresses.

use std::fs;

use tokio::net::UdpSocket as Socket;
use tokio::task::JoinSet;
use tokio::time::Instant as Time;

use super::*;

#[test]
fn our_own_addresses_are_never_asked() {
    let file = temp_file(
        "nameserver 169.254.67.83\nnameserver ::ffff:169.254.67.83\nnameserver 127.0.0.1\nnameserver 0.0.0.0\nnameserver 203.0.113.1\n",
    );
    let servers = |own: &str| {
        let own = vec![own.parse().unwrap()];
        let upstream = Upstream::new(vec![file.path().to_owned()], own, Duration::ZERO);
        let servers = upstream.servers();
        servers.iter().map(|s| s.ip().to_string()).collect::<Vec<_>>()
    };
    assert_eq!(servers("169.254.67.83:53"), ["127.0.0.1", "0.0.0.0", "203.0.113.1"]);
    assert_eq!(servers("127.0.0.1:53"), ["169.254.67.83", "203.0.113.1"]);
    assert_eq!(servers("0.0.0.0:53"), ["169.254.67.83", "203.0.113.1"]);
    assert_eq!(servers("127.0.0.1:5353").len(), 4, "another port is another server");
}

#[test]
fn the_file_is_read_again_after_a_while_however_it_was_replaced() {
    let folder = tempfile::tempdir().unwrap();
    let [file, other] = ["resolv.conf", "other"].map(|name| folder.path().join(name));
    fs::write(&file, "nameserver 10.0.0.1\n").unwrap();
    let upstream = Upstream::new(vec![file.clone()], Vec::new(), Duration::ZERO);
    let start = Instant::now();
    let first = |after| {
        let (servers, _) = upstream.servers_at(start + after);
        servers.first().map(|s| s.ip().to_string()).unwrap()
    };
    fs::write(&other, "nameserver 10.0.0.2\n").unwrap();
    fs::rename(&other, &file).unwrap();
    assert_eq!(first(RESOLV_CONF_RELOAD_INTERVAL / 2), "10.0.0.1");
    assert_eq!(first(RESOLV_CONF_RELOAD_INTERVAL * 2), "10.0.0.2");
    fs::remove_file(&file).unwrap();
    assert_eq!(first(RESOLV_CONF_RELOAD_INTERVAL * 4), "127.0.0.1", "as without a file");
    std::os::unix::fs::symlink(&other, &file).unwrap();
    assert_eq!(first(RESOLV_CONF_RELOAD_INTERVAL * 6), "127.0.0.1", "the link dangles");
    fs::write(&other, "nameserver 10.0.0.3\n").unwrap();
    assert_eq!(first(RESOLV_CONF_RELOAD_INTERVAL * 8), "10.0.0.3");
}

#[test]
fn the_first_readable_file_is_used() {
    let folder = tempfile::tempdir().unwrap();
    let [hosts, own] = ["host", "own"].map(|name| folder.path().join(name));
    fs::write(&own, "nameserver 10.0.0.1\n").unwrap();
    let upstream = Upstream::new(vec![hosts.clone(), own], Vec::new(), Duration::ZERO);
    let first = |at| upstream.servers_at(at).0[0].ip().to_string();
    let start = Instant::now();
    assert_eq!(first(start), "10.0.0.1");
    fs::write(&hosts, "nameserver 10.0.0.2\n").unwrap();
    assert_eq!(first(start + RESOLV_CONF_RELOAD_INTERVAL * 2), "10.0.0.2");
}

#[tokio::test]
async fn nxdomain_waits_for_an_earlier_server_that_lost_a_datagram() {
    let first = Server::start_losing(1, Some(0)).await;
    let later = Server::start(Some(NXDOMAIN)).await;
    assert_eq!(code(&[&first, &later], TEST_TIMEOUT).await, Some(0));
}

#[tokio::test]
async fn nxdomain_does_not_wait_for_a_server_that_has_timed_out() {
    let [silent, later] = [Server::start(None).await, Server::start(Some(NXDOMAIN)).await];
    let (_file, upstream) = upstream(&[&silent, &later], NXDOMAIN_DELAY + NXDOMAIN_DELAY / 4);
    let ask = async || {
        let start = Time::now();
        let reply = upstream.ask(QUERY, Transport::Udp).await.unwrap();
        assert_eq!(reply[3] & 15, NXDOMAIN);
        start.elapsed()
    };
    let first = ask().await;
    assert!(first >= NXDOMAIN_DELAY, "{first:?}");
    // The query to the silent server continues meanwhile, and times out.
    sleep(NXDOMAIN_DELAY / 2).await;
    let then = ask().await;
    assert!(then < NXDOMAIN_DELAY, "{then:?}");
}

#[tokio::test]
async fn nodata_does_not_wait_for_earlier_servers() {
    let [silent, later] = [Server::start(None).await, Server::start(Some(NODATA)).await];
    let (_file, upstream) = upstream(&[&silent, &later], TEST_TIMEOUT);
    let start = Time::now();
    assert!(upstream.ask(QUERY, Transport::Udp).await.is_some());
    let took = start.elapsed();
    assert!(took < NXDOMAIN_DELAY, "{took:?}");
}

#[tokio::test]
async fn a_late_reply_restores_the_full_head_start() {
    let slow = Server::start_losing(1, Some(0)).await;
    let quick = Server::start(Some(0)).await;
    let (_file, upstream) = upstream(&[&slow, &quick], TEST_TIMEOUT);
    let head_start = || upstream.silence(|silence| silence.head_start(slow.address, 2, Instant::now()));
    let whole = head_start();
    assert!(upstream.ask(QUERY, Transport::Udp).await.is_some());
    assert!(head_start() < whole);
    let replied = async {
        while head_start() < whole {
            sleep(Duration::from_millis(20)).await;
        }
    };
    // The timeout is shorter than the time after which the silence would be forgotten anyway.
    assert!(timeout(Duration::from_secs(10), replied).await.is_ok());
}

#[tokio::test]
async fn an_error_is_passed_on_only_if_no_server_has_an_answer() {
    let [refuses, fails, puzzled, knows] = [
        Server::start(Some(REFUSED)).await,
        Server::start(Some(SERVFAIL)).await,
        Server::start(Some(FORMERR)).await,
        Server::start(Some(NXDOMAIN)).await,
    ];
    for (servers, expected) in [
        (vec![&refuses, &fails, &puzzled, &knows], Some(NXDOMAIN)),
        (vec![&knows, &refuses], Some(NXDOMAIN)),
        (vec![&refuses, &puzzled, &fails], Some(FORMERR)),
        (vec![&refuses, &fails], Some(SERVFAIL)),
        (vec![&refuses], Some(REFUSED)),
    ] {
        assert_eq!(code(&servers, TEST_TIMEOUT).await, expected);
    }
}

#[tokio::test]
async fn a_silent_server_is_still_asked_first_and_blocks_no_answer() {
    let [silent, knows] = [Server::start(None).await, Server::start(Some(0)).await];
    let (_file, upstream) = upstream(&[&silent, &knows], TEST_TIMEOUT);
    let mut times = Vec::new();
    for asked in 1..=3 {
        let start = Time::now();
        assert!(upstream.ask(QUERY, Transport::Udp).await.is_some());
        times.push(start.elapsed());
        assert_eq!(silent.asked(), asked);
    }
    assert!(times.iter().all(|time| *time < TEST_TIMEOUT / 2), "{times:?}");
}

#[tokio::test]
async fn a_datagram_that_got_lost_is_sent_again() {
    let server = Server::start_losing(1, Some(0)).await;
    assert_eq!(code(&[&server], TEST_TIMEOUT).await, Some(0));
}

#[tokio::test]
async fn an_error_is_relayed_if_the_other_server_is_silent() {
    let [silent, refuses] = [Server::start(None).await, Server::start(Some(REFUSED)).await];
    let time_limit = Duration::from_millis(900);
    assert_eq!(code(&[&silent, &refuses], time_limit).await, Some(REFUSED));
    assert_eq!(code(&[&refuses, &silent], time_limit).await, Some(REFUSED));
    assert_eq!(code(&[&silent], time_limit).await, None);
}

/// Returns the response code that is relayed with these upstream servers.
async fn code(servers: &[&Server], time_limit: Duration) -> Option<u8> {
    let (_file, upstream) = upstream(servers, time_limit);
    let reply = upstream.ask(QUERY, Transport::Udp).await?;
    Some(reply[3] & 15)
}

fn upstream(servers: &[&Server], time_limit: Duration) -> (tempfile::NamedTempFile, Upstream) {
    let lines = servers.iter().map(|s| format!("nameserver {}\n", s.address));
    let file = temp_file(&lines.collect::<String>());
    let upstream = Upstream::new(vec![file.path().to_owned()], Vec::new(), time_limit);
    (file, upstream)
}

struct Server {
    address: SocketAddr,
    asked: Arc<Mutex<usize>>,
    _task: JoinSet<()>,
}

impl Server {
    /// Starts a server that replies with this code, or not at all.
    async fn start(code: Option<u8>) -> Self {
        Self::start_losing(0, code).await
    }

    async fn start_losing(lost: usize, code: Option<u8>) -> Self {
        let socket = Socket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        let asked = Arc::new(Mutex::new(0));
        let count = asked.clone();
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut query = [0; 512];
            loop {
                let (len, from) = socket.recv_from(&mut query).await.unwrap();
                let number = {
                    let mut count = count.lock().unwrap();
                    *count += 1;
                    *count
                };
                if number <= lost {
                    continue;
                }
                if let Some(code) = code {
                    let mut reply = [&query[..2], &[0x81, 0x80 | code], &query[4..len]].concat();
                    // A reply without an error has one answer.
                    reply[7] = u8::from(code == 0);
                    socket.send_to(&reply, from).await.unwrap();
                }
            }
        });
        Self { address, asked, _task: task }
    }

    fn asked(&self) -> usize {
        *self.asked.lock().unwrap()
    }
}

fn temp_file(text: &str) -> tempfile::NamedTempFile {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), text).unwrap();
    file
}

/// A query for the IPv4 addresses of `a.b.`.
const QUERY: &[u8] = &[0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 1, b'a', 1, b'b', 0, 0, 1, 0, 1];
/// The code NOERROR with the flag AD, which makes the fake server send no records.
const NODATA: u8 = 0x20;
const FORMERR: u8 = 1;
const SERVFAIL: u8 = 2;
const NXDOMAIN: u8 = 3;
const REFUSED: u8 = 5;
/// A timeout that no working operation reaches, even on a busy machine.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);
