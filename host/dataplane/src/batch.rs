//! Turns the frames of one burst into datagrams: short frames share [bundles](super::bundles), and frames that are too
//! long for the path are fragmented.
//!
//! Invariant: frames for one lane of one neighbour leave in the order in which they were pushed.

use std::sync::atomic::Ordering;

use weft_linux::sockets::datagrams::{MAX_TRAIN, MAX_TRAIN_BYTES};
use weft_linux::system::allocator::untouched_buffer;
use weft_router::frames::drop_reason::DropReason;
use weft_router::frames::fragment::Split;
use weft_router::frames::offload::Segmenter;
use weft_router::frames::pieces::Cut;
use weft_router::frames::tunnels::{Sealer, TUNNEL_OVERHEAD};
use weft_wire::message::{FRAGMENT_LEN, UNICAST_LEN, UnicastHeader};
use weft_wire::packet::OVERHEAD;

use super::activity::SendMode;
use super::admission::Passage;
use super::bundles::Bundles;
use super::train::{Trains, send};
use super::{BUFFER_LEN, Shared, add};

/// Frames waiting for the end of their burst.
pub(super) struct Batch {
    bundles: Bundles,
    trains: Trains,
    /// The buffer that holds a message while it is being fragmented.
    unfragmented: Box<[u8]>,
}

impl Batch {
    pub(super) fn new() -> Self {
        Self { bundles: Bundles::new(), trains: Trains::new(), unfragmented: untouched_buffer(BUFFER_LEN) }
    }

    /// Adds a message that consists of `header` and a frame of `len` bytes, which `write` fills in. A short message
    /// joins a bundle, and one that is too long for the path is fragmented.
    pub(super) fn push(
        &mut self,
        shared: &Shared,
        to: Passage<'_>,
        header: &[u8],
        len: usize,
        write: impl FnOnce(&mut [u8]),
    ) {
        let message_len = header.len() + len;
        let write_message = |message: &mut [u8]| {
            if let Some((head, frame)) = message.split_at_mut_checked(header.len()) {
                head.copy_from_slice(header);
                write(frame);
            }
        };
        if message_len + OVERHEAD > to.egress.limit {
            self.bundles.close(shared, &mut self.trains, to.egress);
            self.push_fragments(shared, to, message_len, write_message);
        } else {
            self.bundles.push(shared, &mut self.trains, to, message_len, write_message);
        }
    }

    fn push_fragments(&mut self, shared: &Shared, to: Passage<'_>, len: usize, write: impl FnOnce(&mut [u8])) {
        let max_fragment_len = to.egress.limit.saturating_sub(OVERHEAD + FRAGMENT_LEN);
        let (Some(split), Some(message)) = (Split::new(len, max_fragment_len), self.unfragmented.get_mut(..len)) else {
            shared.counters.own().drop(DropReason::MalformedFrame, 1);
            return;
        };
        write(message);
        add(&shared.counters.own().frames_fragmented, 1);

        let number = shared.splits.fetch_add(1, Ordering::Relaxed);
        for (header, range) in split.pieces(number) {
            let fragment = message.get(range).unwrap_or_default();
            self.trains.of(to.egress).put(shared, to, FRAGMENT_LEN + fragment.len(), |buffer| {
                if let Some((head, rest)) = buffer.split_at_mut_checked(FRAGMENT_LEN) {
                    head.copy_from_slice(&header.emit());
                    rest.copy_from_slice(fragment);
                }
            });
        }
    }

    /// Sends all frames in the batch.
    pub(super) fn flush(&mut self, shared: &Shared) {
        self.bundles.close_all(shared, &mut self.trains);
        self.trains.flush(shared);
    }

    /// Segments a super-frame, and adds each resulting frame as a message of its own.
    pub(super) fn push_frames(
        &mut self,
        shared: &Shared,
        to: Passage<'_>,
        mut header: UnicastHeader,
        mut segmenter: Segmenter<'_>,
    ) {
        header.unfinished = segmenter.leave_unfinished();
        segmenter.fit(to.egress.limit.saturating_sub(OVERHEAD + UNICAST_LEN));
        let header = header.emit();
        self.drop_first_if_due(shared, to, &mut segmenter);
        while let Some(len) = segmenter.next_len() {
            self.push(shared, to, &header, len, |buffer| segmenter.write_next(buffer));
        }
    }

    /// Segments a super-frame, and adds each resulting frame sealed for a tunnel to a peer beyond the neighbour.
    pub(super) fn push_tunnelled(
        &mut self,
        shared: &Shared,
        to: Passage<'_>,
        sealer: &Sealer,
        mut header: UnicastHeader,
        mut segmenter: Segmenter<'_>,
    ) {
        header.unfinished = segmenter.leave_unfinished();
        segmenter.fit(to.egress.limit.saturating_sub(OVERHEAD + UNICAST_LEN + TUNNEL_OVERHEAD));
        self.drop_first_if_due(shared, to, &mut segmenter);
        while let Some(len) = segmenter.next_len() {
            self.push(shared, to, &header.emit_tunnelled(), len + TUNNEL_OVERHEAD, |buffer| {
                sealer.seal(&header, buffer, |frame| segmenter.write_next(frame));
            });
        }
    }

    fn drop_first_if_due(&mut self, shared: &Shared, to: Passage<'_>, segmenter: &mut Segmenter<'_>) {
        if !to.drops_first {
            return;
        }
        if let Some(discarded) = segmenter.next_len().and_then(|len| self.unfragmented.get_mut(..len)) {
            segmenter.write_next(discarded);
            shared.counters.own().drop(DropReason::Congestion, 1);
        }
    }

    /// Seals the packet at the start of `buffer` and sends it in pieces, adding parity on a lossy path.
    pub(super) fn push_packet(&mut self, shared: &Shared, to: Passage<'_>, buffer: &mut [u8], cut: Cut) {
        self.bundles.close(shared, &mut self.trains, to.egress);
        self.trains.of(to.egress).flush(shared);

        let packet = buffer.get_mut(..cut.packet_len()).unwrap_or_default();
        if let Err(reason) = to.egress.session.seal(packet) {
            shared.counters.own().drop(reason, 1);
            return;
        }
        let Some(pieces) = cut.apply(buffer) else {
            shared.counters.own().drop(DropReason::MalformedFrame, 1);
            return;
        };

        let size = pieces.size();
        let per_train = (MAX_TRAIN_BYTES / size).clamp(1, MAX_TRAIN);
        for train in pieces.datagrams().chunks(per_train * size) {
            send(shared, to, train, size);
        }
        if to.egress.activity.send_mode() == SendMode::WithParity {
            self.trains.of(to.egress).put_datagram(shared, to, size, |datagram| {
                pieces.write_parity(datagram);
                Ok(())
            });
            self.trains.of(to.egress).flush(shared);
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::VecDeque;
    use std::net::{Ipv4Addr, UdpSocket};
    use std::sync::Arc;
    use std::time::{Duration, Instant};

    use rand_chacha::ChaCha20Rng;
    use rand_core::{Rng, SeedableRng};
    use tokio::sync::mpsc;
    use weft_linux::Netlink;
    use weft_linux::net::netns::{NetNs, run_in};
    use weft_linux::sockets::datagrams::frames_per_train;
    use weft_linux::sockets::tap::Tap;
    use weft_linux::sockets::udp::bind_udp;
    use weft_router::ConnId;
    use weft_router::frames::fragment::Reassembly;
    use weft_router::frames::macs::table::Location;
    use weft_router::frames::session::{RecvSession, SendSession};
    use weft_wire::control::Suite;
    use weft_wire::ecn::Ecn;
    use weft_wire::lane::Lane;
    use weft_wire::message::{Message, SUPER_FRAME_LEN};
    use weft_wire::packet::ReceiverIndex;
    use weft_wire::{MacAddr, Network, PeerName};

    use super::*;
    use crate::Egress;
    use crate::{Activity, Forwarding, Report, Sighting, Transport};

    /// No host answers ARP for the neighbour's address, so the datagrams stay in the socket's buffer.
    #[test]
    #[ignore = "needs root"]
    fn a_full_socket_drops_and_counts_datagrams_without_blocking() {
        in_namespace(|| {
            let socket = bind_udp("10.9.0.1:0".parse().unwrap()).unwrap();
            socket2::SockRef::from(&socket).set_send_buffer_size(0).unwrap();
            let (shared, _reports) = shared(socket);
            let egress = Arc::new(egress("10.9.0.2:6783"));
            let mut batch = Batch::new();
            let start = Instant::now();
            for _ in 0..10 {
                for _ in 0..20 {
                    batch.push(&shared, Passage::new(&egress, Ecn::NotEct), &[1; 17], 1000, |buffer| buffer.fill(7));
                }
                batch.flush(&shared);
            }
            let took = start.elapsed();
            assert!(took < Duration::from_secs(1), "it took {took:?}");
            let sent = shared.counters.own().datagrams_sent.load(Ordering::Relaxed);
            let mut drops = shared.counters.drops();
            let (_, dropped) = drops.find(|(reason, _)| *reason == DropReason::SendFailed).unwrap();
            assert_eq!((sent, dropped), (20, 180));
        });
    }

    /// Bursts of frames of any length, for more lanes than can have a bundle open, and with limits that force
    /// fragments.
    #[test]
    #[ignore = "needs root"]
    fn every_frame_arrives_whole_and_in_the_order_of_its_lane() {
        in_namespace(|| {
            let (shared, _reports) = shared(bind_udp("10.9.0.1:0".parse().unwrap()).unwrap());
            let mut lanes: Vec<FarEnd> = (0..20).map(FarEnd::new).collect();
            let mut random = ChaCha20Rng::seed_from_u64(1);
            let mut batch = Batch::new();
            let header = UnicastHeader {
                hops: 1,
                unfinished: false,
                network: Network::DEFAULT,
                source: PEER,
                destination: PEER,
            };
            for burst in 0..300 {
                for _ in 0..random.next_u32() % 64 {
                    let lane = &mut lanes[random.next_u32() as usize % (1 + burst % 20)];
                    let longest = if random.next_u32() % 4 == 0 { 1400 } else { 200 };
                    let mut frame = vec![0; random.next_u32() as usize % longest];
                    random.fill_bytes(&mut frame);
                    // Use a new `Egress`, as if the snapshot had been replaced before each frame.
                    let egress = Arc::new(Egress::clone(&lane.egress));
                    batch.push(&shared, Passage::new(&egress, Ecn::NotEct), &header.emit(), frame.len(), |buffer| {
                        buffer.copy_from_slice(&frame)
                    });
                    lane.expected.push_back(frame);
                }
                batch.flush(&shared);
                for lane in &mut lanes {
                    lane.receive_expected();
                }
            }
            for lane in lanes {
                assert!(lane.bundles > 0);
            }
        });
    }

    /// The receiving end of a lane.
    struct FarEnd {
        egress: Arc<Egress>,
        socket: UdpSocket,
        session: RecvSession,
        fragments: Reassembly,
        expected: VecDeque<Vec<u8>>,
        bundles: usize,
    }

    impl FarEnd {
        fn new(number: usize) -> Self {
            let socket = UdpSocket::bind("10.9.0.1:0").unwrap();
            socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
            let usual = egress(&socket.local_addr().unwrap().to_string());
            let conn = ConnId(number as u64);
            let egress = Egress { conn, limit: [1472, 548, 1232][number % 3], ..usual };
            let session = RecvSession::new(Suite::Aes256Gcm, &[7; 32]);
            let fragments = Reassembly::new(Instant::now());
            Self { egress: egress.into(), socket, session, fragments, expected: VecDeque::new(), bundles: 0 }
        }

        #[expect(clippy::wildcard_enum_match_arm, reason = "any other message is judged as a frame")]
        fn receive_expected(&mut self) {
            let mut datagram = [0; 2048];
            while !self.expected.is_empty() {
                let len = self.socket.recv(&mut datagram).unwrap();
                assert!(len <= self.egress.limit);
                let messages = match Message::parse(self.session.open(&mut datagram[..len]).unwrap()).unwrap() {
                    Message::Bundle(bundle) => {
                        self.bundles += 1;
                        bundle.messages().collect()
                    }
                    Message::Fragment(header, piece) => {
                        let whole = self.fragments.push(header, piece, Instant::now()).unwrap();
                        Vec::from_iter(whole.map(|whole| Message::parse(whole).unwrap()))
                    }
                    single => vec![single],
                };
                for message in messages {
                    let Message::Unicast(_, frame) = message else { panic!("{message:?} was not sent") };
                    assert_eq!(Some(frame), self.expected.pop_front().as_deref());
                }
            }
        }
    }

    const PEER: PeerName = PeerName::from_bytes([2, 0, 0, 0, 0, 2]);

    #[test]
    fn a_full_super_frame_fits_one_train() {
        for (mtu, limit) in [(1280, 1232), (1376, 1232), (1376, 1472), (8900, 8972)] {
            // The headers of TCP over IPv4 without options leave the most payload.
            let frame = 54 + frames_per_train(14 + mtu) * (mtu - 40);
            let cut = Cut::new(SUPER_FRAME_LEN + frame + OVERHEAD, limit).unwrap();
            let mut buffer = vec![0; 2 * BUFFER_LEN];
            let packet = &mut buffer[..cut.packet_len()];
            egress("10.9.0.2:6783").session.seal(packet).unwrap();
            let len = cut.apply(&mut buffer).unwrap().datagrams().len();
            assert!((MAX_TRAIN_BYTES - mtu - 1000..=MAX_TRAIN_BYTES).contains(&len), "{len} at {mtu}");
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn a_burst_of_new_macs_leaves_queue_capacity_for_other_reports() {
        in_namespace(|| {
            let (shared, mut reports) = shared(UdpSocket::bind("10.9.0.1:0").unwrap());
            for last in 0..100 {
                shared.report_mac(Sighting {
                    network: Network::DEFAULT,
                    mac: MacAddr::from_bytes([2, 0, 0, 0, 0, last]),
                    at: Location::Local,
                });
            }
            shared.report(Report::RekeyDue { conn: ConnId(1) });
            let reports: Vec<_> = std::iter::from_fn(|| reports.try_recv().ok()).collect();
            assert!(matches!(reports[..], [.., Report::RekeyDue { .. }]));
            assert_eq!((reports.len(), shared.pending_sightings.len()), (6, 5));
        });
    }

    pub(crate) fn in_namespace(test: impl FnOnce() + Send) {
        assert!(nix::unistd::geteuid().is_root(), "this test needs root");
        run_in(&NetNs::create().unwrap(), || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let netlink = Netlink::new().unwrap();
                netlink.add_veth("u0", "u1").await.unwrap();
                netlink.add_address("u0", "10.9.0.1/24".parse().unwrap()).await.unwrap();
                for link in ["lo", "u0", "u1"] {
                    netlink.set_up(link).await.unwrap();
                }
            });
            test();
        })
        .unwrap();
    }

    pub(crate) fn shared(socket: UdpSocket) -> (Shared, mpsc::Receiver<Report>) {
        let us = PeerName::from_bytes([2, 0, 0, 0, 0, 1]);
        let forwarding = Forwarding::empty(us, Ipv4Addr::LOCALHOST);
        let (report_sender, report_receiver) = mpsc::channel(10);
        let tap = Tap::attach("weft-tap").unwrap();
        let shared = Shared::new(tap.into(), vec![socket], forwarding, Default::default(), report_sender).unwrap();
        (shared, report_receiver)
    }

    fn egress(remote: &str) -> Egress {
        Egress {
            conn: ConnId(1),
            peer: PEER,
            session: Arc::new(SendSession::new(Suite::Aes256Gcm, &[7; 32], ReceiverIndex(1))),
            transport: Transport::Udp(Lane::MAIN, remote.parse().unwrap()),
            lanes: Vec::new(),
            limit: 1472,
            activity: Arc::new(Activity::default()),
        }
    }
}
