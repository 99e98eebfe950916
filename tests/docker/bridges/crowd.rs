//! Many containers start on a busy host whose router keeps restarting. Each must be served or stopped from its first act.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use support::bed::Bed;

use super::{isolate, joined_hosts, serve};
use crate::first_query::serve_names;
use crate::names::wait_for_addresses;

/// The host on which the containers start.
const HOST: &str = "node02";
/// The number of containers that start at the same time.
const STARTERS: usize = 4;
/// The pause between two restarts of the router.
const RESTART_INTERVAL: Duration = Duration::from_secs(3);

mod timed {
    use super::{call_at_once, isolate_at_once};

    #[test]
    fn the_first_act_of_each_of_12_containers_reaches_a_remote_name() {
        call_at_once(12);
    }

    #[test]
    fn the_first_act_of_each_of_200_containers_reaches_a_remote_name() {
        call_at_once(200);
    }

    #[test]
    fn none_of_12_isolated_containers_gets_a_packet_through() {
        isolate_at_once(12);
    }

    #[test]
    fn none_of_200_isolated_containers_gets_a_packet_through() {
        isolate_at_once(200);
    }
}

fn call_at_once(count: usize) {
    let bed = joined_hosts();
    // As with systemd-resolved, dockerd asks this server from the host's namespace, so no closed port delays a query.
    serve_names(&bed, HOST, "127.0.0.53", "127.0.0.9");
    bed.sh(HOST, "rm /etc/resolv.conf; echo nameserver 127.0.0.53 >/etc/resolv.conf");
    serve(&bed, "node01", "web", "");
    wait_for_addresses(&bed, HOST, "web", 1);
    let mut answers = run_many(&bed, count, "busybox wget -qO- http://web/");
    answers.retain(|answer| answer != "web\n");
    assert!(answers.is_empty(), "{} of {count} have failed: {answers:#?}", answers.len());
}

fn isolate_at_once(count: usize) {
    let bed = joined_hosts();
    let far = serve(&bed, "node01", "far", "--sysctl net.ipv4.icmp_echo_ignore_broadcasts=0");
    let near = serve(&bed, HOST, "near", "--sysctl net.ipv4.icmp_echo_ignore_broadcasts=0");
    // These datagrams reach any open port on the bridge without ARP.
    for (host, name) in [("node01", "far"), (HOST, "near")] {
        let script = "import socket, time\ns = socket.socket(type=socket.SOCK_DGRAM)\n\
            s.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)\n\
            for _ in range(360000): s.sendto(b\"x\", (\"172.16.7.255\", 9)); time.sleep(0.005)";
        bed.sh(host, &format!("setsid -f {} python3 -c '{script}' >/dev/null 2>&1", super::inside(name)));
    }
    isolate(&bed, "jailed", "");
    // The first host's own address stands for the outside.
    let act = format!(
        "for to in 172.16.7.255 {far} {near} 10.77.0.1; do ping -qc1 -W1 $to >/dev/null & done; wait; \
         awk \"/^Ip: [0-9]/ {{print \\$4}}\" /proc/net/snmp"
    );
    let mut received = run_many(&bed, count, &format!("-l role=jailed busybox sh -c '{act}'"));
    // A container hears its own broadcast.
    received.retain(|packets| packets != "1\n");
    assert!(received.is_empty(), "{} of {count} have received packets: {received:#?}", received.len());
    assert_eq!(echo_requests(&bed), [0; 3]);

    // The answer to a query comes only once the container's labels are known.
    let control = format!("docker run --rm --net shop busybox sh -c 'nslookup -type=a far >/dev/null; {act}'");
    assert_ne!(bed.sh(HOST, &control), "1\n");
    assert!(!echo_requests(&bed).contains(&0), "a container without the label is not noticed");
}

/// Returns the number of pings that the two servers and the first host have received.
fn echo_requests(bed: &Bed) -> [u64; 3] {
    [("node01", "docker exec far"), (HOST, "docker exec near"), ("node01", "")].map(|(host, enter)| {
        let counters = bed.sh(host, &format!("{enter} grep ^Icmp: /proc/net/snmp"));
        let (names, values) = counters.split_once('\n').unwrap();
        let mut pairs = names.split_whitespace().zip(values.split_whitespace());
        pairs.find(|(name, _)| *name == "InEchos").unwrap().1.parse().unwrap()
    })
}

/// Runs containers with these arguments under load and restarts, and returns what each has printed.
fn run_many(bed: &Bed, count: usize, arguments: &str) -> Vec<String> {
    bed.sh(HOST, "touch /run/busy; for _ in $(seq $(nproc)); do setsid -f sh -c 'while [ -e /run/busy ]; do :; done'; done >/dev/null 2>&1");
    let is_done = AtomicBool::new(false);
    let printed = thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                bed.sh(HOST, "weft restart");
                thread::sleep(RESTART_INTERVAL);
            }
        });
        let line = format!("docker run --rm --net shop {arguments} 2>&1 || true");
        let starters: Vec<_> = (0..STARTERS)
            .map(|_| line.clone())
            .map(|line| scope.spawn(move || Vec::from_iter((0..count / STARTERS).map(|_| bed.sh(HOST, &line)))))
            .collect();
        let results: Vec<_> = starters.into_iter().map(thread::ScopedJoinHandle::join).collect();
        is_done.store(true, Ordering::Relaxed);
        results.into_iter().flat_map(Result::unwrap).collect()
    });
    bed.sh(HOST, "rm /run/busy");
    printed
}
