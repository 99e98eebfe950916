//! Names that lead out of a container's network: into the rest of the world, as its host resolves them, and
//! into other networks, which it does not reach.

use std::io::{self, BufRead, BufReader, Read};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::process::{Child, Stdio};
use std::time::Duration;
use std::{env, process, thread};

use nix::sys::signal::Signal;
use support::lab::{Lab, SOON};
use support::{eventually, signal};

/// The environment variable that makes [`server`] one: where, and the address that answers have, or none.
const SERVER: &str = "NETNS_DNS_SERVER";
const READY: &str = "the server is ready";
/// The first label, as a query has it, of names that servers never answer for.
const SILENT: &[u8] = b"\x06silent";

#[test]
fn a_container_resolves_what_its_host_resolves() {
    let lab = Lab::up("outside", 3, 1, &[]);
    let target = lab.ok("host1", &["weft", "dns-lookup", "c2"]);
    let resolves = |file: &str| {
        let write = format!("printf '{file}' > /etc/resolv.conf");
        lab.ok("host1", &["sh", "-c", &write]);
        eventually("an outside name is found", SOON * 2, || lab.ping("c1", "www.example.com"));
    };
    // The first is not there, the second fails, the third has the answer.
    let _fails = Server::start(&lab, "host2", "198.18.0.2:53 none");
    let knows = Server::start(&lab, "host3", &format!("198.18.0.3:53 {target}"));
    resolves("nameserver 198.18.0.99\\nnameserver 198.18.0.2\\nnameserver 198.18.0.3\\n");
    drop(knows);
    // What a file without any server means, and only the host itself reaches.
    let _own = Server::start(&lab, "host1", &format!("127.0.0.1:53 {target}"));
    resolves("options edns0\\r\\n");
}

#[test]
fn a_container_that_asks_for_what_never_comes_leaves_forwarding_to_others() {
    let lab = Lab::up("greedy", 1, 2, &[]);
    let target = lab.ok("host1", &["weft", "dns-lookup", "c2"]);
    let _knows = Server::start(&lab, "host1", &format!("127.0.0.1:53 {target}"));
    lab.ok("host1", &["sh", "-c", "echo 'nameserver 127.0.0.1' > /etc/resolv.conf"]);
    lab.pings("c2", "www.example.com", SOON);
    // From two addresses, as a container of Docker's has.
    lab.ok("c1", &["ip", "address", "add", "10.32.99.99/12", "dev", "ethwe"]);
    let asks = ["", "10.32.99.99"].map(|from| lab.helper("c1", &["flood", "asks", "169.254.67.83", "100", from]));
    thread::sleep(Duration::from_secs(2));
    for _ in 0..10 {
        lab.ping("c2", "www.example.com").unwrap();
    }
    asks.into_iter().for_each(|asking| drop(asking.end()));
}

#[test]
fn a_name_in_two_networks_leads_to_the_one_that_the_asker_is_on() {
    let lab = Lab::up("shared", 2, 2, &[]);
    let host = "host2";
    lab.ok(host, &["weft", "dns-add", "--name", "shared", "netns:c3"]);
    let blue = ["weft", "attach", "--network", "blue", "--name", "shared"];
    lab.ok(host, &[&blue[..], &["10.50.0.4/16", "netns:c4"]].concat());
    lab.pings("c1", "shared", SOON);
    for _ in 0..20 {
        lab.ping("c1", "shared").unwrap();
    }
}

/// A DNS server if it is told to be one, and else a test of its replies.
#[test]
fn server() {
    let Ok(task) = env::var(SERVER) else {
        let query = b"\0\x07\x01\0\0\x01\0\0\0\0\0\0\x01a\0\0\x01\0\x01";
        let found = reply(query, Some(Ipv4Addr::LOCALHOST));
        assert!(found.ends_with(&[0, 4, 127, 0, 0, 1]) && found[3] & 15 == 0);
        assert_eq!(reply(query, None)[3] & 15, 2);
        return;
    };
    let (at, answer) = task.trim().split_once(' ').unwrap();
    let socket = UdpSocket::bind(at.parse::<SocketAddr>().unwrap()).unwrap();
    println!("\n{READY}");
    // It ends with the test that started it.
    thread::spawn(|| {
        let _ = io::stdin().read_to_end(&mut Vec::new());
        process::exit(0);
    });
    let mut query = [0; 512];
    loop {
        let (len, from) = socket.recv_from(&mut query).unwrap();
        if query[12..len].starts_with(SILENT) {
            continue;
        }
        let reply = reply(&query[..len], answer.parse().ok());
        socket.send_to(&reply, from).unwrap();
    }
}

/// The address for questions of type A, nothing for others; without one, that the server failed.
fn reply(query: &[u8], answer: Option<Ipv4Addr>) -> Vec<u8> {
    let name = query[12..].iter().position(|byte| *byte == 0).unwrap();
    let question = &query[12..12 + name + 5];
    let answer_bytes = answer.filter(|_| question[name + 2] == 1).map(|addr| {
        let record = b"\xc0\x0c\0\x01\0\x01\0\0\0\0\0\x04";
        [&record[..], &addr.octets()].concat()
    });
    let code = if answer.is_some() { 0x80 } else { 0x82 };
    let count = u8::from(answer_bytes.is_some());
    let head = [query[0], query[1], 0x81, code, 0, 1, 0, count, 0, 0, 0, 0];
    [&head[..], question, &answer_bytes.unwrap_or_default()].concat()
}

/// A DNS server on a host of a lab; it ends with this value.
struct Server(Child);

impl Server {
    #[track_caller]
    fn start(lab: &Lab, host: &str, task: &str) -> Self {
        let program = env::current_exe().unwrap();
        let name = "outside_names::server";
        let words = [program.to_str().unwrap(), "--exact", name, "--nocapture"];
        let mut command = lab.command(host, &words);
        let command = command.env(SERVER, task).stdin(Stdio::piped());
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let mut lines = output.lines().map_while(Result::ok);
        assert!(lines.any(|line| line == READY), "{task} does not start");
        Self(child)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        signal(self.0.id(), Signal::SIGTERM);
        let _ = self.0.wait();
    }
}
