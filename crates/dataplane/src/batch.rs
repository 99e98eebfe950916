//! A batch of outgoing datagrams, sealed in the buffer they are sent from. Frames that are too long for the path are
//! fragmented.
//!
//! Invariant: all datagrams are for one lane of one neighbour, and all but the last have the same length. A datagram that does not
//! fit the batch flushes it first, so datagrams leave in order, whatever their destination.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use weft_linux::sockets::datagrams::{MAX_TRAIN, MAX_TRAIN_BYTES};
use weft_linux::system::allocator::untouched_buffer;
use weft_router::frames::drop_reason::DropReason;
use weft_router::frames::fragment::Split;
use weft_router::frames::offload::Segmenter;
use weft_router::frames::pieces::Cut;
use weft_router::frames::tunnels::{Sealer, TUNNEL_OVERHEAD};
use weft_wire::message::{FRAGMENT_LEN, UNICAST_LEN, UnicastHeader};
use weft_wire::packet::{HEADER_LEN, OVERHEAD};

use super::activity::Sending;
use super::{BUFFER, Egress, Report, Shared, add};

/// Datagrams waiting to be sent together.
pub(super) struct Batch {
    /// The datagrams; `len` bytes of it.
    buffer: Box<[u8]>,
    len: usize,
    count: usize,
    /// Length of the first one.
    size: usize,
    /// Whether the last one is shorter.
    closed: bool,
    to: Option<Arc<Egress>>,
    /// Buffer for a message that is sent in pieces.
    whole: Box<[u8]>,
}

impl Batch {
    pub(super) fn new() -> Self {
        Self {
            buffer: untouched_buffer(BUFFER),
            len: 0,
            count: 0,
            size: 0,
            closed: false,
            to: None,
            whole: untouched_buffer(BUFFER),
        }
    }

    /// Seals one frame of `len` bytes, which `write` writes, behind its message header; in pieces, if one
    /// datagram would be too long for the path.
    pub(super) fn push(
        &mut self,
        shared: &Shared,
        egress: &Arc<Egress>,
        header: &[u8],
        len: usize,
        write: impl FnOnce(&mut [u8]),
    ) {
        let len = header.len() + len;
        let write = |room: &mut [u8]| {
            if let Some((head, frame)) = room.split_at_mut_checked(header.len()) {
                head.copy_from_slice(header);
                write(frame);
            }
        };
        if len + OVERHEAD > egress.limit {
            self.push_pieces(shared, egress, len, write);
        } else {
            self.put(shared, egress, len, write);
        }
    }

    fn push_pieces(&mut self, shared: &Shared, egress: &Arc<Egress>, len: usize, write: impl FnOnce(&mut [u8])) {
        let room = egress.limit.saturating_sub(OVERHEAD + FRAGMENT_LEN);
        let mut buffer = std::mem::take(&mut self.whole);
        match (Split::new(len, room), buffer.get_mut(..len)) {
            (Some(split), Some(whole)) => {
                write(whole);
                add(&shared.counters.frames_fragmented, 1);
                let number = shared.splits.fetch_add(1, Ordering::Relaxed);
                for (header, at) in split.pieces(number) {
                    let piece = whole.get(at).unwrap_or_default();
                    self.put(shared, egress, FRAGMENT_LEN + piece.len(), |room| {
                        if let Some((head, rest)) = room.split_at_mut_checked(FRAGMENT_LEN) {
                            head.copy_from_slice(&header.emit());
                            rest.copy_from_slice(piece);
                        }
                    });
                }
            }
            _ => shared.counters.drop(DropReason::MalformedFrame, 1),
        }
        self.whole = buffer;
    }

    /// Seals one message of `len` bytes, which `write` writes.
    fn put(&mut self, shared: &Shared, egress: &Arc<Egress>, len: usize, write: impl FnOnce(&mut [u8])) {
        self.put_datagram(shared, egress, len + OVERHEAD, |datagram| {
            if let Some(message) = datagram.get_mut(HEADER_LEN..HEADER_LEN + len) {
                write(message);
            }
            egress.session.seal(datagram)
        });
    }

    /// Adds a datagram of `len` bytes, unless `write` fails.
    fn put_datagram(
        &mut self,
        shared: &Shared,
        egress: &Arc<Egress>,
        len: usize,
        write: impl FnOnce(&mut [u8]) -> Result<(), DropReason>,
    ) {
        if !self.takes(egress, len) {
            self.flush(shared);
        }
        let end = self.len + len;
        let datagram = self.buffer.get_mut(self.len..end);
        if let Err(reason) = datagram.ok_or(DropReason::MalformedFrame).and_then(write) {
            return shared.counters.drop(reason, 1);
        }
        if self.count == 0 {
            self.size = len;
            self.to = Some(egress.clone());
        }
        self.closed = len < self.size;
        self.count += 1;
        self.len = end;
    }

    /// Sends the batch.
    pub(super) fn flush(&mut self, shared: &Shared) {
        let Some(egress) = self.to.take() else {
            return;
        };
        let train = self.buffer.get(..self.len).unwrap_or_default();
        send(shared, &egress, train, self.size);
        (self.len, self.count, self.size, self.closed) = (0, 0, 0, false);
    }

    /// Sends the frames of a super-frame, each sealed by itself.
    pub(super) fn push_frames(
        &mut self,
        shared: &Shared,
        egress: &Arc<Egress>,
        mut header: UnicastHeader,
        mut segmenter: Segmenter<'_>,
    ) {
        header.unfinished = segmenter.leave_unfinished();
        segmenter.fit(egress.limit.saturating_sub(OVERHEAD + UNICAST_LEN));
        let header = header.emit();
        while let Some(len) = segmenter.next_len() {
            let write = |room: &mut [u8]| segmenter.write_next(room);
            self.push(shared, egress, &header, len, write);
        }
    }

    /// The same through a tunnel, to a destination beyond the neighbour.
    pub(super) fn push_tunnelled(
        &mut self,
        shared: &Shared,
        egress: &Arc<Egress>,
        sealer: &Sealer,
        mut header: UnicastHeader,
        mut segmenter: Segmenter<'_>,
    ) {
        header.unfinished = segmenter.leave_unfinished();
        segmenter.fit(egress.limit.saturating_sub(OVERHEAD + UNICAST_LEN + TUNNEL_OVERHEAD));
        while let Some(len) = segmenter.next_len() {
            let write = |room: &mut [u8]| sealer.seal(&header, room, |frame| segmenter.write_next(frame));
            self.push(shared, egress, &header.emit_tunnelled(), len + TUNNEL_OVERHEAD, write);
        }
    }

    /// Seals the packet at the start of `buffer` and sends it in pieces, adding parity on a lossy path.
    pub(super) fn push_packet(&mut self, shared: &Shared, egress: &Arc<Egress>, buffer: &mut [u8], cut: Cut) {
        self.flush(shared);
        let packet = buffer.get_mut(..cut.packet_len()).unwrap_or_default();
        if let Err(reason) = egress.session.seal(packet) {
            return shared.counters.drop(reason, 1);
        }
        let Some(pieces) = cut.apply(buffer) else {
            return shared.counters.drop(DropReason::MalformedFrame, 1);
        };
        let size = pieces.size();
        let per_train = (MAX_TRAIN_BYTES / size).clamp(1, MAX_TRAIN);
        for train in pieces.datagrams().chunks(per_train * size) {
            send(shared, egress, train, size);
        }
        if egress.activity.sending() == Sending::WithParity {
            self.put_datagram(shared, egress, size, |datagram| {
                pieces.write_parity(datagram);
                Ok(())
            });
            self.flush(shared);
        }
    }

    fn takes(&self, egress: &Arc<Egress>, len: usize) -> bool {
        match &self.to {
            None => true,
            Some(to) => {
                Arc::ptr_eq(to, egress)
                    && !self.closed
                    && len <= self.size
                    && self.count < MAX_TRAIN
                    && self.len + len <= MAX_TRAIN_BYTES
            }
        }
    }
}

/// Sends consecutive datagrams of `size` bytes without blocking; what the socket has no room for is dropped.
fn send(shared: &Shared, egress: &Egress, train: &[u8], size: usize) {
    let (counters, conn) = (&shared.counters, egress.conn);
    let sent = shared.transmit(&egress.carrier, train, size, false);
    if sent.singly {
        add(&counters.gso_fallbacks, 1);
    }
    if sent.too_long > 0 {
        counters.drop(DropReason::DatagramTooLong, sent.too_long);
        shared.report(Report::TooLong { conn, size });
    }
    egress.activity.note_sent();
    egress.activity.count_sent(train.len());
    if egress.session.needs_rekey() {
        shared.report(Report::RekeyDue { conn });
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::net::{Ipv4Addr, UdpSocket};
    use std::time::{Duration, Instant};

    use tokio::sync::mpsc;
    use weft_linux::Netlink;
    use weft_linux::net::netns::{NetNs, run_in};
    use weft_linux::sockets::datagrams::frames_per_train;
    use weft_linux::sockets::tap::Tap;
    use weft_linux::sockets::udp::bind_udp;
    use weft_router::ConnId;
    use weft_router::frames::macs::table::Location;
    use weft_router::frames::session::SendSession;
    use weft_wire::control::Suite;
    use weft_wire::message::SUPER_FRAME_LEN;
    use weft_wire::packet::ReceiverIndex;
    use weft_wire::{MacAddr, Network, PeerName};

    use super::*;
    use crate::{Activity, Carrier, Forwarding, Sighting};
    use weft_wire::lane::Lane;

    /// Nobody answers who has the neighbour's address, so what is sent there stays in the socket's buffer.
    #[test]
    #[ignore = "needs root"]
    fn what_a_full_socket_does_not_take_is_counted_and_waits_for_nobody() {
        in_namespace(|| {
            let socket = bind_udp("10.9.0.1:0".parse().unwrap()).unwrap();
            socket2::SockRef::from(&socket).set_send_buffer_size(0).unwrap();
            let (shared, _reports) = shared(socket);
            let egress = Arc::new(egress("10.9.0.2:6783"));
            let mut batch = Batch::new();
            let begin = Instant::now();
            for _ in 0..10 {
                for _ in 0..20 {
                    batch.push(&shared, &egress, &[1; 17], 1000, |room| room.fill(7));
                }
                batch.flush(&shared);
            }
            let took = begin.elapsed();
            assert!(took < Duration::from_secs(1), "it took {took:?}");
            let sent = shared.counters.datagrams_sent.load(Ordering::Relaxed);
            let mut drops = shared.counters.drops();
            let (_, dropped) = drops.find(|(reason, _)| *reason == DropReason::SendFailed).unwrap();
            assert_eq!((sent, dropped), (20, 180));
        });
    }

    #[test]
    fn a_full_super_frame_fits_one_batch() {
        for (mtu, limit) in [(1280, 1232), (1376, 1232), (1376, 1472), (8900, 8972)] {
            // The headers of TCP over IPv4 without options leave the most payload.
            let frame = 54 + frames_per_train(14 + mtu) * (mtu - 40);
            let cut = Cut::new(SUPER_FRAME_LEN + frame + OVERHEAD, limit).unwrap();
            let mut buffer = vec![0; 2 * BUFFER];
            let packet = &mut buffer[..cut.packet_len()];
            egress("10.9.0.2:6783").session.seal(packet).unwrap();
            let len = cut.apply(&mut buffer).unwrap().datagrams().len();
            assert!((MAX_TRAIN_BYTES - mtu - 1000..=MAX_TRAIN_BYTES).contains(&len), "{len} at {mtu}");
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn however_many_macs_are_seen_a_heartbeat_is_reported() {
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
            assert_eq!((reports.len(), shared.news.len()), (6, 5));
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
                for link in ["u0", "u1"] {
                    netlink.set_up(link).await.unwrap();
                }
            });
            test();
        })
        .unwrap();
    }

    pub(crate) fn shared(socket: UdpSocket) -> (Shared, mpsc::Receiver<Report>) {
        let us = PeerName::from_bytes([2, 0, 0, 0, 0, 1]);
        let first = Forwarding::empty(us, Ipv4Addr::LOCALHOST);
        let (reports, reported) = mpsc::channel(10);
        let tap = Tap::attach("weft-tap").unwrap();
        let shared = Shared::new(tap.into(), vec![socket], first, Default::default(), reports).unwrap();
        (shared, reported)
    }

    fn egress(remote: &str) -> Egress {
        Egress {
            conn: ConnId(1),
            peer: PeerName::from_bytes([2, 0, 0, 0, 0, 2]),
            session: Arc::new(SendSession::new(Suite::Aes256Gcm, &[7; 32], ReceiverIndex(1))),
            carrier: Carrier::Udp(Lane::MAIN, remote.parse().unwrap()),
            lanes: Vec::new(),
            limit: 1472,
            joins: true,
            activity: Arc::new(Activity::default()),
        }
    }
}
