//! Services: one name and one address for several containers, on every host.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use super::helper::{report, told_to_end};
use super::support::{Helper, Lab, SOON, ensure, eventually, possible};

/// Where the containers listen, TCP and UDP.
const TARGET: u16 = 8080;
/// Far more than an answer or a refusal takes, and less than a connection to nobody.
const AT_ONCE: Duration = Duration::from_millis(900);
/// A rest between two packets.
const REST: Duration = Duration::from_millis(50);

/// Tells whoever connects as whom it is seen, and by whom, until its process ends. Then it sends back what it gets. By UDP it
/// tells which network namespace it is in.
pub(crate) fn serve() {
    let any = (Ipv6Addr::UNSPECIFIED, TARGET);
    let (listener, socket) = (TcpListener::bind(any).unwrap(), UdpSocket::bind(any).unwrap());
    thread::spawn(move || {
        for stream in listener.incoming() {
            let stream = stream.unwrap();
            thread::spawn(move || attend(stream));
        }
    });
    thread::spawn(move || {
        let own = fs::read_link("/proc/self/ns/net").unwrap();
        while let Ok((_, from)) = socket.recv_from(&mut [0; 16]) {
            let _ = socket.send_to(own.as_os_str().as_encoded_bytes(), from);
        }
    });
    report("ready");
    let _ = std::io::stdin().read(&mut [0]);
}

fn attend(mut stream: TcpStream) {
    let ip = |addr: SocketAddr| addr.ip().to_canonical();
    let [client, own] = [stream.peer_addr(), stream.local_addr()];
    let line = format!("{} {}", ip(own.unwrap()), ip(client.unwrap()));
    let _ = stream.write_all(line.as_bytes());
    let mut byte = [0];
    while stream.read_exact(&mut byte).is_ok() {
        let _ = stream.write_all(&byte);
    }
}

pub(super) fn connect(to: SocketAddr) -> std::io::Result<(TcpStream, String)> {
    let mut stream = TcpStream::connect_timeout(&to, AT_ONCE * 2)?;
    stream.set_read_timeout(Some(AT_ONCE * 2))?;
    let mut line = [0; 100];
    let length = stream.read(&mut line)?;
    Ok((stream, String::from_utf8_lossy(&line[..length]).into_owned()))
}

/// Connects to such a server so many times, and tells what came of it: `SERVER CLIENT`, `refused`, or what else.
pub(crate) fn call(to: &str, count: usize) {
    report("ready");
    let to: SocketAddr = to.parse().unwrap();
    for _ in 0..count {
        let begin = Instant::now();
        let said = connect(to);
        let took = begin.elapsed();
        match said {
            Ok((_, said)) => report(&said),
            Err(error) if error.kind() == ErrorKind::ConnectionRefused && took < AT_ONCE => {
                report("refused");
            }
            Err(error) => report(&format!("after {took:?}: {error}")),
        }
    }
}

/// Tells by whom it is served, and keeps the connection busy until it is told to end; tells what broke it.
pub(crate) fn stay(to: &str) {
    let (mut stream, said) = connect(to.parse().unwrap()).unwrap();
    report("ready");
    report(&said);
    let end = told_to_end();
    while !end.load(Ordering::Relaxed) {
        let echo = stream.write_all(b"?").and_then(|()| stream.read_exact(&mut [0]));
        if let Err(error) = echo {
            return report(&error.to_string());
        }
        thread::sleep(REST);
    }
}

/// Asks by UDP, always from one port, until it is told to end; tells each server that answers when it is another one.
pub(crate) fn ask(to: &str) {
    let to: SocketAddr = to.parse().unwrap();
    let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
    socket.connect(to).unwrap();
    socket.set_read_timeout(Some(REST)).unwrap();
    report("ready");
    let (end, mut last) = (told_to_end(), String::new());
    while !end.load(Ordering::Relaxed) {
        let mut answer = [0; 100];
        let _ = socket.send(b"?");
        if let Ok(length) = socket.recv(&mut answer) {
            let answer = String::from_utf8_lossy(&answer[..length]).into_owned();
            if answer != last {
                report(&answer);
                last = answer;
            }
            thread::sleep(REST);
        }
    }
}

/// What became of so many connections from a place.
pub(crate) fn calls(lab: &Lab, from: &str, to: &str, count: usize) -> BTreeSet<String> {
    let count = count.to_string();
    let answers = lab.task(from, &["service-call", to, &count]);
    answers.into_iter().collect()
}

/// Waits until many connections from a place have no other outcomes than these, and tells how long it took.
#[track_caller]
pub(crate) fn come_to(lab: &Lab, what: &str, from: &str, to: &str, expected: &[String]) {
    let begin = Instant::now();
    eventually(what, SOON, || {
        let seen = calls(lab, from, to, 30);
        ensure(seen == expected.iter().cloned().collect(), format!("{seen:?}"))
    });
    println!("{what}: after {:?}", begin.elapsed());
}

/// A client in `c1` for each of two servers, by the server it names. The kernel picks one at random for each client.
fn client_of_each(lab: &Lab, task: &[&str]) -> BTreeMap<String, Helper> {
    let mut clients = BTreeMap::new();
    for _ in 0..40 {
        let client = lab.helper("c1", task);
        clients.insert(client.line(), client);
        if clients.len() == 2 {
            return clients;
        }
    }
    panic!("all are served by {:?}", clients.keys());
}

pub(crate) fn attach(lab: &Lab, host: &str, container: &str, labels: &[&str]) -> String {
    let target = format!("netns:{container}");
    let labels: Vec<String> = labels.iter().map(|label| format!("--label={label}")).collect();
    let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
    let words = [&["weft", "attach"], &labels[..], &[&target]].concat();
    lab.ok(host, &words).trim().to_owned()
}

#[test]
fn connections_are_spread_over_the_containers_that_are_there() {
    if !possible() {
        return;
    }
    let lab = Lab::up("service", 2, 2, &[]);
    let client = attach(&lab, "host1", "c1", &["app=client"]);
    let near = attach(&lab, "host1", "c2", &["app=web"]);
    let far = attach(&lab, "host2", "c3", &["app=web"]);
    let _servers = ["c1", "c2", "c3"].map(|container| lab.helper(container, &["service-serve"]));
    let add = ["weft", "service", "add", "web", "--port=80:8080"];
    let added = lab.ok("host2", &[&add[..], &["--label=app=web"]].concat());
    assert!(added.contains("2 containers"), "{added}");

    let looked_up = ["weft", "dns-lookup", "web"];
    let address = eventually("its name is known on the other host", SOON, || {
        let found = lab.exec("host1", &looked_up);
        ensure(found.code == Some(0), &found.said).map(|()| found.printed.trim().to_owned())
    });
    let web = format!("{address}:80");
    let by = |server: &str, client: &str| format!("{server} {client}");
    let both = |client: &str| [by(&near, client), by(&far, client)];
    come_to(&lab, "both serve, and see the client", "c1", &web, &both(&client));
    come_to(&lab, "one of them is a client", "c2", &web, &both(&near));
    let refused = ["refused".to_owned()];
    let other_port = format!("{address}:81");
    come_to(&lab, "other ports are closed", "c1", &other_port, &refused);

    lab.ok("host2", &["weft", "detach", "netns:c3"]);
    come_to(&lab, "one is left", "c1", &web, &[by(&near, &client)]);
    lab.ok("host1", &["weft", "detach", "netns:c2"]);
    come_to(&lab, "none is left", "c1", &web, &refused);
    let listed = lab.ok("host1", &["weft", "service", "list"]);
    assert!(listed.contains("connections are refused"), "{listed}");

    lab.ok("host1", &["weft", "service", "remove", "web"]);
    eventually("its name is gone", SOON, || {
        let found = lab.exec("host2", &looked_up);
        ensure(found.code != Some(0), found.printed)
    });
    eventually("its rules are gone", SOON, || {
        let left = lab.ok("c1", &["nft", "list", "ruleset"]);
        ensure(left.is_empty(), left)
    });
}

#[test]
fn what_is_open_goes_on_and_what_is_broken_is_mended() {
    if !possible() {
        return;
    }
    let lab = Lab::up("service-life", 2, 2, &[]);
    let client = attach(&lab, "host1", "c1", &[]);
    let [one, other] = ["c3", "c4"].map(|c| attach(&lab, "host2", c, &["app=web"]));
    let _servers = ["c3", "c4"].map(|container| lab.helper(container, &["service-serve"]));
    let add = "weft service add web --port 80:8080 --port 80:8080/udp --label app=web --address 10.32.7.7/12";
    lab.ok("host1", &["sh", "-c", add]);
    let web = "10.32.7.7:80";
    let by = |server: &str| format!("{server} {client}");
    come_to(&lab, "both serve", "c1", web, &[by(&one), by(&other)]);

    // One falls ill: it keeps what it has, and nobody else comes. Packets without a connection go to the other one.
    let staying = client_of_each(&lab, &["service-stay", web]);
    let asking = client_of_each(&lab, &["service-ask", web]);
    attach(&lab, "host2", "c3", &["app=web", "weft.health=unhealthy"]);
    come_to(&lab, "the ill one is left out", "c1", web, &[by(&other)]);
    let [ill, well] = ["c3", "c4"].map(|c| lab.ok(c, &["readlink", "/proc/self/ns/net"]));
    assert_eq!(asking[ill.trim()].line(), well.trim());
    for client in staying.into_values().chain(asking.into_values()) {
        assert_eq!(client.end(), [""; 0]);
    }

    // A container whose namespace is gone ends without a word.
    let serving = |count: &str| {
        let listed = lab.ok("host1", &["weft", "service", "list"]);
        ensure(listed.contains(count), listed)
    };
    lab.ok("host2", &["ip", "netns", "add", "short"]);
    attach(&lab, "host2", "short", &["app=web"]);
    eventually("another one serves", SOON, || serving("2 containers"));
    lab.ok("host2", &["ip", "netns", "del", "short"]);
    let begin = Instant::now();
    eventually("it is missed", SOON, || serving("1 container"));
    println!("its end is known on the other host after {:?}", begin.elapsed());

    // The router ends, and rules are deleted; a host is a client, too.
    lab.crash("host1");
    lab.ok("c1", &["nft", "flush", "ruleset"]);
    lab.ok("host1", &["weft", "launch"]);
    come_to(&lab, "the rules are back", "c1", web, &[by(&other)]);
    let host = lab.ok("host1", &["weft", "expose"]);
    let host: IpAddr = host.trim().parse().unwrap();
    come_to(&lab, "the host is a client", "host1", web, &[format!("{other} {host}")]);

    for (words, said) in [
        (&["a b", "--port=80", "--label=a=b"][..], "not a valid service name"),
        (&["a", "--port=80/sctp", "--label=a=b"], "not a service port"),
        (&["a", "--port=80", "--port=80:81", "--label=a=b"], "given twice"),
        (&["a", "--port=80"], "--label"),
    ] {
        let refused = lab.exec("host1", &[&["weft", "service", "add"], words].concat());
        assert!(refused.code != Some(0) && refused.said.contains(said), "{refused:?}");
    }
}
