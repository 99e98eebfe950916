//! Names outside a container's network: public names, which resolve as on its host, and names in other weft networks,
//! which it cannot reach.

use std::io::{self, BufRead, BufReader, Read};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::process::{Child, Stdio};
use std::time::Duration;
use std::{env, process, thread};

use nix::sys::signal::Signal;
use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{eventually, signal};

/// The environment variable that makes [`server`] run as a DNS server. Its value is the listen address and the address
/// to answer with, or `none` for SERVFAIL.
const SERVER: &str = "NETNS_DNS_SERVER";
const READY: &str = "the server is ready";
/// The first label, in wire format, of the names that the server never answers.
const SILENT: &[u8] = b"\x06silent";

#[test]
#[ignore = "needs root"]
fn a_container_resolves_what_its_host_resolves() {
    let lab = Lab::up("outside", 3, 1, &[]);
    let target = lab.ok("host1", &["weft", "dns-lookup", "c2"]);
    let resolve_with = |resolv_conf: &str| {
        let write = format!("printf '{resolv_conf}' > /etc/resolv.conf");
        lab.ok("host1", &["sh", "-c", &write]);
        eventually("an outside name is found", PROPAGATION_TIMEOUT * 2, || lab.ping("c1", "www.example.com"));
    };
    // The first name server does not exist, the second fails, and the third has the answer.
    let _failing = Server::start(&lab, "host2", "198.18.0.2:53 none");
    let answering = Server::start(&lab, "host3", &format!("198.18.0.3:53 {target}"));
    resolve_with("nameserver 198.18.0.99\\nnameserver 198.18.0.2\\nnameserver 198.18.0.3\\n");
    drop(answering);
    // A `resolv.conf` without name servers means 127.0.0.1, which only the host itself can reach.
    let _own = Server::start(&lab, "host1", &format!("127.0.0.1:53 {target}"));
    resolve_with("options edns0\\r\\n");
}

#[test]
#[ignore = "needs root"]
fn a_name_in_two_networks_resolves_to_the_address_in_the_clients_network() {
    let lab = Lab::up("shared", 2, 2, &[]);
    let host = "host2";
    lab.ok(host, &["weft", "dns-add", "--name", "shared", "netns:c3"]);
    let blue = ["weft", "attach", "--network", "blue", "--name", "shared"];
    lab.ok(host, &[&blue[..], &["10.50.0.4/16", "netns:c4"]].concat());
    lab.wait_for_ping("c1", "shared", PROPAGATION_TIMEOUT);
    for _ in 0..20 {
        lab.assert_ping("c1", "shared");
    }
}

/// Runs a DNS server if [`SERVER`] is set. Otherwise tests the replies that this server builds.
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
    // The server exits when the test that started it closes its stdin.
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

/// Builds the reply to a query: `answer` for type A, no records for other types, and SERVFAIL if `answer` is `None`.
fn reply(query: &[u8], answer: Option<Ipv4Addr>) -> Vec<u8> {
    let name_len = query[12..].iter().position(|byte| *byte == 0).unwrap();
    let question = &query[12..12 + name_len + 5];
    let is_type_a = question[name_len + 2] == 1;
    let record = match answer {
        Some(addr) if is_type_a => [&b"\xc0\x0c\0\x01\0\x01\0\0\0\0\0\x04"[..], &addr.octets()].concat(),
        _ => Vec::new(),
    };
    let code = if answer.is_some() { 0x80 } else { 0x82 };
    let count = u8::from(!record.is_empty());
    let header = [query[0], query[1], 0x81, code, 0, 1, 0, count, 0, 0, 0, 0];
    [&header[..], question, &record].concat()
}

/// A DNS server process on a host of a lab, which is stopped on drop.
struct Server(Child);

impl Server {
    #[track_caller]
    fn start(lab: &Lab, host: &str, task: &str) -> Self {
        let program = env::current_exe().unwrap();
        let name = "names::outside_names::server";
        let words = [program.to_str().unwrap(), "--exact", name, "--nocapture"];
        let mut child =
            lab.command(host, &words).env(SERVER, task).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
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

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn unanswered_dns_queries_of_one_container_do_not_block_forwarding_for_others() {
        let lab = Lab::up("greedy", 1, 2, &[]);
        let target = lab.ok("host1", &["weft", "dns-lookup", "c2"]);
        let _answering = Server::start(&lab, "host1", &format!("127.0.0.1:53 {target}"));
        lab.ok("host1", &["sh", "-c", "echo 'nameserver 127.0.0.1' > /etc/resolv.conf"]);
        lab.wait_for_ping("c2", "www.example.com", PROPAGATION_TIMEOUT);
        // Flood from two addresses, as a Docker container with two networks could.
        lab.ok("c1", &["ip", "address", "add", "10.32.99.99/12", "dev", "ethwe"]);
        let floods = ["", "10.32.99.99"].map(|from| lab.helper("c1", &["flood", "asks", "169.254.67.83", "100", from]));
        thread::sleep(Duration::from_secs(2));
        for _ in 0..10 {
            lab.ping("c2", "www.example.com").unwrap();
        }
        for flood in floods {
            flood.end();
        }
    }
}
