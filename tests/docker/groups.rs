//! Test sockets in containers' network namespaces, to check which containers receive multicast and broadcast.

use std::collections::BTreeSet;
use std::fs::File;
use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, setns};
use support::bed::{Bed, PROPAGATION_TIMEOUT};

/// A multicast group that nothing else on the machine listens to.
const GROUP: Ipv4Addr = Ipv4Addr::new(239, 83, 67, 1);
const PORT: u16 = 7007;
/// The time that a member waits for one more datagram.
const RECEIVE_TIMEOUT: Duration = Duration::from_millis(200);

/// A socket in a container that has joined the multicast group, and can send and receive multicast and broadcast.
#[derive(Debug)]
pub(crate) struct Member {
    /// The name of the member's network, which it puts into each datagram.
    network: String,
    socket: UdpSocket,
}

impl Member {
    /// Opens a socket in this container, and joins the group on the interface with this address.
    #[track_caller]
    pub(crate) fn join(bed: &Bed, host: &str, container: &str, network: &str, address: Ipv4Addr) -> Self {
        let key = ["docker", "inspect", "-f", "{{.NetworkSettings.SandboxKey}}", container];
        let key = bed.ok(host, &key);
        let namespace = bed.inside(host, key.trim().trim_start_matches("/var"));
        Self { network: network.to_owned(), socket: socket_in(&namespace, address) }
    }

    /// Sends the name of the member's network once by multicast and once by broadcast.
    fn send(&self, broadcast: Ipv4Addr) {
        for (kind, to) in [("multicast", GROUP), ("broadcast", broadcast)] {
            let text = format!("{} {kind}", self.network);
            self.socket.send_to(text.as_bytes(), (to, PORT)).unwrap();
        }
    }

    /// Returns the datagrams that the member should receive.
    fn expected(&self) -> BTreeSet<String> {
        ["multicast", "broadcast"].map(|kind| format!("{} {kind}", self.network)).into()
    }

    /// Adds incoming datagrams to `received`, until none arrives within [`RECEIVE_TIMEOUT`].
    fn receive(&self, received: &mut BTreeSet<String>) {
        let mut buffer = [0; 64];
        while let Ok((len, _)) = self.socket.recv_from(&mut buffer) {
            received.insert(String::from_utf8_lossy(&buffer[..len]).into_owned());
        }
    }
}

/// Sends from the first member of each network until all members have received their own network's multicast and
/// broadcast. Fails if a member ever receives another network's.
#[track_caller]
pub(crate) fn assert_each_receives_only_its_own_network(members: &[Member], broadcast: Ipv4Addr) {
    let begin = Instant::now();
    let mut senders: Vec<&Member> = Vec::new();
    for member in members {
        if senders.iter().all(|sender| sender.network != member.network) {
            senders.push(member);
        }
    }
    let mut received = vec![BTreeSet::new(); members.len()];
    // One round more than needed gives misdirected datagrams time to arrive.
    let mut rounds_to_go = 2;
    while rounds_to_go > 0 {
        for sender in &senders {
            sender.send(broadcast);
        }
        for (member, received) in members.iter().zip(&mut received) {
            member.receive(received);
            assert!(received.is_subset(&member.expected()), "{member:?} received {received:?}");
        }
        let all = members.iter().zip(&received).all(|(member, received)| *received == member.expected());
        rounds_to_go -= u8::from(all);
        assert!(begin.elapsed() < PROPAGATION_TIMEOUT, "some members still lack a datagram: {members:?} {received:?}");
    }
}

/// Opens a member's socket in a network namespace. A socket stays in the namespace that it was created in, so a
/// short-lived thread enters it.
fn socket_in(namespace: &Path, address: Ipv4Addr) -> UdpSocket {
    let namespace = File::open(namespace).unwrap();
    let opener = thread::spawn(move || {
        setns(&namespace, CloneFlags::CLONE_NEWNET).unwrap();
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, PORT)).unwrap();
        socket.set_broadcast(true).unwrap();
        socket.join_multicast_v4(&GROUP, &address).unwrap();
        socket.set_read_timeout(Some(RECEIVE_TIMEOUT)).unwrap();
        socket
    });
    opener.join().unwrap()
}
