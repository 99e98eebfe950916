//! Handles an opened message: its frame is relayed to other peers, delivered to the TAP coalesced with others of its
//! flow, or both.

use std::sync::{Arc, PoisonError};
use std::time::Instant;

use weft_linux::system::allocator::untouched_buffer;
use weft_router::frames::drop_reason::DropReason;
use weft_router::frames::lanes::Flow;
use weft_router::frames::macs::table::Location;
use weft_router::frames::offload::{
    Coalesced, Coalescer, PartialChecksum, Segmenter, checksum_position, ecn_of, set_ecn, super_frame_header,
};
use weft_router::frames::sources::Arrival;
use weft_router::frames::switch::{self, Flooded, Received};
use weft_wire::ecn::Ecn;
use weft_wire::message::{FloodHeader, Message, UnicastHeader};
use weft_wire::{Frame, Network, PeerName};

use super::batch::Batch;
use super::forwarding::{Egress, Forwarding};
use super::inject::{HeldSuperFrames, Injector};
use super::{BUFFER_LEN, Shared, Sighting, add};

/// The number of socket reads after which frames waiting to be coalesced are delivered, however much other traffic
/// arrives.
const MAX_COALESCING_READS: u32 = 64;

/// Frames waiting to be relayed or delivered.
pub(super) struct Delivery<'a> {
    shared: &'a Shared,
    /// Frames that are being relayed to other peers.
    relay: Batch,
    /// Frames for the TAP of `network`.
    coalescer: Coalescer,
    network: Network,
    /// The number of consecutive socket reads after which the coalescer still held frames.
    reads_waited: u32,
    injector: Injector<'a>,
    /// The buffer in which a frame is decrypted after a tunnel, or marked.
    scratch: Box<[u8]>,
}

impl<'a> Delivery<'a> {
    pub(super) fn new(shared: &'a Shared) -> Self {
        Self {
            shared,
            relay: Batch::new(),
            coalescer: Coalescer::new(shared.tap.segments_udp()),
            network: Network::DEFAULT,
            reads_waited: 0,
            injector: Injector::new(shared),
            scratch: untouched_buffer(BUFFER_LEN),
        }
    }

    /// Returns whether the coalescer holds frames that are not yet delivered.
    pub(super) fn is_waiting(&self) -> bool {
        self.coalescer.is_waiting()
    }

    /// Finishes one read of a socket: sends the relayed frames, and delivers the frames in the coalescer if `at_once`
    /// is set or they have waited too long.
    pub(super) fn end_receive(&mut self, at_once: bool, forwarding: &Forwarding) {
        self.relay.flush(self.shared);
        self.reads_waited = if self.is_waiting() { self.reads_waited + 1 } else { 0 };
        if at_once || self.reads_waited >= MAX_COALESCING_READS {
            self.flush(forwarding);
        }
    }

    /// Relays or delivers the frame in a message from the neighbour `from`, whose datagram had the ECN field `outer`. Any
    /// other kind of message is an error.
    pub(super) fn message(
        &mut self,
        message: Message<'_>,
        outer: Ecn,
        from: PeerName,
        forwarding: &Forwarding,
    ) -> Result<(), DropReason> {
        if !outer.is_mark() || matches!(message, Message::Tunnelled(..)) {
            return self.dispatch(message, from, forwarding);
        }
        let mut buffer = std::mem::take(&mut self.scratch);
        let result = mark(message, outer, &mut buffer).and_then(|message| self.dispatch(message, from, forwarding));
        self.scratch = buffer;
        result
    }

    fn dispatch(&mut self, message: Message<'_>, from: PeerName, forwarding: &Forwarding) -> Result<(), DropReason> {
        match message {
            Message::Unicast(header, frame) => {
                forwarding.tunnels.check_untunnelled(&header, from)?;
                self.unicast(header, frame, forwarding)
            }
            Message::Tunnelled(header, sealed) => self.tunnelled(header, sealed, forwarding),
            Message::SuperFrame(header, size, frame) => {
                forwarding.tunnels.check_untunnelled(&header, from)?;
                if let Some(frame) = self.super_frame(header, size, frame, forwarding)? {
                    self.injector.inject(header.network, frame, forwarding);
                }
                Ok(())
            }
            Message::Flood(header, frame) => self.flood(header, frame, from, forwarding),
            // These messages never arrive in a bundle, in fragments or in pieces.
            Message::Bundle(_)
            | Message::Heartbeat(_)
            | Message::Fragment(..)
            | Message::Probe(_)
            | Message::Loss
            | Message::Segment(..) => Err(DropReason::MalformedPacket),
        }
    }

    /// Handles a message like [`Delivery::message`], but may keep a super-frame in `held` to join it with the next
    /// ones. The caller must release `held` before any other message, and after the last message of a read.
    pub(super) fn message_or_hold<'m>(
        &mut self,
        message: Message<'m>,
        outer: Ecn,
        from: PeerName,
        held: &mut HeldSuperFrames<'m>,
        forwarding: &Forwarding,
    ) -> Result<(), DropReason> {
        let (Message::SuperFrame(header, size, frame), false) = (message, outer.is_mark()) else {
            self.release(held, forwarding);
            return self.message(message, outer, from, forwarding);
        };
        forwarding.tunnels.check_untunnelled(&header, from)?;
        if let Some(frame) = self.super_frame(header, size, frame, forwarding)? {
            self.injector.hold(held, header.network, frame, forwarding);
        }
        Ok(())
    }

    fn unicast(&mut self, header: UnicastHeader, bytes: &[u8], forwarding: &Forwarding) -> Result<(), DropReason> {
        let frame = Frame::new_checked(bytes).map_err(|_| DropReason::MalformedFrame)?;
        match switch::decide_unicast(&header, &frame, &forwarding.view()) {
            Received::Drop(reason) => Err(reason),
            Received::Deliver => {
                let unfinished = if header.unfinished {
                    Some(checksum_position(bytes).ok_or(DropReason::MalformedFrame)?)
                } else {
                    None
                };
                let UnicastHeader { network, source, .. } = header;
                self.deliver(&frame, unfinished, network, source, forwarding)
            }
            Received::Relay => {
                let (egress, header) = next_hop(header, forwarding)?;
                self.relay_frame(egress, Flow::of(bytes), &header.emit(), bytes);
                Ok(())
            }
        }
    }

    fn tunnelled(&mut self, header: UnicastHeader, sealed: &[u8], forwarding: &Forwarding) -> Result<(), DropReason> {
        match switch::decide_route(&header, forwarding.us) {
            Received::Drop(reason) => Err(reason),
            Received::Relay => {
                let (egress, header) = next_hop(header, forwarding)?;
                self.relay_frame(egress, Flow::default(), &header.emit_tunnelled(), sealed);
                Ok(())
            }
            Received::Deliver => {
                let mut buffer = std::mem::take(&mut self.scratch);
                let result = open_tunnelled(&header, sealed, &mut buffer, forwarding)
                    .and_then(|frame| self.unicast(header, frame, forwarding));
                self.scratch = buffer;
                result
            }
        }
    }

    /// Relays a super-frame, or returns it if it is for this host.
    fn super_frame<'m>(
        &mut self,
        header: UnicastHeader,
        size: u16,
        bytes: &'m [u8],
        forwarding: &Forwarding,
    ) -> Result<Option<Coalesced<'m>>, DropReason> {
        let frame = Frame::new_checked(bytes).map_err(|_| DropReason::MalformedFrame)?;
        let vnet = super_frame_header(bytes, size).ok_or(DropReason::MalformedFrame)?;
        let segmenter = Segmenter::new(vnet, bytes).map_err(|_| DropReason::MalformedFrame)?;
        match switch::decide_unicast(&header, &frame, &forwarding.view()) {
            Received::Drop(reason) => Err(reason),
            Received::Deliver => {
                self.learn_source(&frame, header.network, header.source, forwarding)?;
                // Earlier frames must be delivered before the super-frame.
                self.flush(forwarding);
                Ok(Some(Coalesced { header: vnet, frame: bytes, frames: segmenter.frames() }))
            }
            Received::Relay => {
                let (egress, header) = next_hop(header, forwarding)?;
                add(&self.shared.counters.own().frames_relayed, segmenter.frames());
                if let Some(to) = self.shared.admit(egress, Flow::of(bytes), bytes.len(), segmenter.frames()) {
                    self.relay.push_frames(self.shared, to, header, segmenter);
                }
                Ok(None)
            }
        }
    }

    fn flood(
        &mut self,
        header: FloodHeader,
        bytes: &[u8],
        from: PeerName,
        forwarding: &Forwarding,
    ) -> Result<(), DropReason> {
        let frame = Frame::new_checked(bytes).map_err(|_| DropReason::MalformedFrame)?;
        let view = forwarding.view();
        let now = Instant::now();
        let route_to_origin = forwarding.peer_routes.get(&header.origin);
        let arrival = Arrival { from, next_hop_to_origin: route_to_origin.map(|route| route.egress.peer) };

        let decision = {
            let mut duplicates = self.shared.duplicates.lock().unwrap_or_else(PoisonError::into_inner);
            switch::decide_flood(&header, &frame, arrival, &view, &mut duplicates, now)
        };
        match decision {
            Flooded::Drop(reason) => return Err(reason),
            Flooded::Deliver => {}
            Flooded::DeliverAndPassOn => self.relay_flooded(header, &frame, from, forwarding),
        }
        add(&self.shared.counters.own().frames_flooded, 1);
        if frame.changes_membership()
            && let Some(neighbour) = forwarding.neighbours.get(&from)
        {
            neighbour.activity.record_membership();
        }
        self.deliver(&frame, None, header.network, header.origin, forwarding)
    }

    fn relay_flooded(&mut self, header: FloodHeader, frame: &Frame<'_>, from: PeerName, forwarding: &Forwarding) {
        let onward = FloodHeader { hops: header.hops.saturating_sub(1), ..header };
        let group = frame.prunable_group().filter(|group| self.shared.group_rates.count(*group));
        for egress in forwarding.flood_to(header.origin, header.network, group).filter(|egress| egress.peer != from) {
            self.relay_frame(egress, Flow::of_flooded(frame.bytes()), &onward.emit(), frame.bytes());
        }
    }

    fn relay_frame(&mut self, egress: &Arc<Egress>, flow: Flow, header: &[u8], frame: &[u8]) {
        let Some(to) = self.shared.admit(egress, flow, frame.len(), 1) else { return };
        add(&self.shared.counters.own().frames_relayed, 1);
        self.relay.push(self.shared, to, header, frame.len(), |buffer| buffer.copy_from_slice(frame));
    }

    fn deliver(
        &mut self,
        frame: &Frame<'_>,
        unfinished: Option<PartialChecksum>,
        network: Network,
        source: PeerName,
        forwarding: &Forwarding,
    ) -> Result<(), DropReason> {
        self.learn_source(frame, network, source, forwarding)?;
        // Frames of different networks must not be coalesced.
        if network != self.network {
            self.flush(forwarding);
            self.network = network;
        }
        self.coalescer
            .push(frame.bytes(), unfinished, |coalesced| self.injector.inject(network, coalesced, forwarding));
        Ok(())
    }

    /// Reports the source MAC of a frame from another host if it is new. Fails if this host is not in the network.
    fn learn_source(
        &self,
        frame: &Frame<'_>,
        network: Network,
        source: PeerName,
        forwarding: &Forwarding,
    ) -> Result<(), DropReason> {
        if self.shared.tap_of(network, forwarding).is_none() {
            return Err(DropReason::UnknownNetwork);
        }
        let mac = frame.src();
        let at = Location::Peer(source);
        if forwarding.macs.needs_learning(network, mac, at) {
            self.shared.report_mac(Sighting { network, mac, at });
        }
        Ok(())
    }

    /// Delivers the frames waiting to be coalesced.
    pub(super) fn flush(&mut self, forwarding: &Forwarding) {
        self.coalescer.flush(|frame| self.injector.inject(self.network, frame, forwarding));
    }

    /// Delivers the super-frames that are held.
    pub(super) fn release(&mut self, held: &mut HeldSuperFrames<'_>, forwarding: &Forwarding) {
        self.injector.release(held, forwarding);
    }
}

/// Copies a message's frame into `buffer`, and gives it the ECN mark of its datagram.
fn mark<'b>(mut message: Message<'b>, outer: Ecn, buffer: &'b mut [u8]) -> Result<Message<'b>, DropReason> {
    if let Message::Unicast(_, frame) | Message::SuperFrame(_, _, frame) | Message::Flood(_, frame) = &mut message {
        let copy = buffer.get_mut(..frame.len()).ok_or(DropReason::MalformedFrame)?;
        copy.copy_from_slice(frame);
        set_ecn(copy, ecn_of(frame).after_tunnel(outer));
        *frame = copy;
    }
    Ok(message)
}

/// Copies a tunnelled frame into `buffer`, and decrypts it there.
fn open_tunnelled<'b>(
    header: &UnicastHeader,
    sealed: &[u8],
    buffer: &'b mut [u8],
    forwarding: &Forwarding,
) -> Result<&'b [u8], DropReason> {
    let copy = buffer.get_mut(..sealed.len()).ok_or(DropReason::MalformedFrame)?;
    copy.copy_from_slice(sealed);
    forwarding.tunnels.open(header, copy)
}

/// Returns the next hop of a relayed message, and the message's header with the hop limit decremented.
fn next_hop(header: UnicastHeader, forwarding: &Forwarding) -> Result<(&Arc<Egress>, UnicastHeader), DropReason> {
    let route = forwarding.peer_routes.get(&header.destination).ok_or(DropReason::NoRoute)?;
    let hops = header.hops.saturating_sub(1);
    Ok((&route.egress, UnicastHeader { hops, ..header }))
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, UdpSocket};

    use super::*;
    use crate::batch::tests::{in_namespace, shared};

    #[test]
    #[ignore = "needs root"]
    fn the_coalescer_delivers_a_frame_after_a_bounded_number_of_reads() {
        in_namespace(|| {
            let (shared, _reports) = shared(UdpSocket::bind("10.9.0.1:0").unwrap());
            let [source, destination] = [2, 1].map(|last| PeerName::from_bytes([2, 0, 0, 0, 0, last]));
            let forwarding = Forwarding::empty(destination, Ipv4Addr::LOCALHOST);
            let header = UnicastHeader { hops: 1, unfinished: true, network: Network::DEFAULT, source, destination };
            // TCP over IPv6, with eight bytes of data.
            let mut frame = [0; 14 + 40 + 20 + 8];
            frame[..14].copy_from_slice(&[2, 0, 0, 0, 0, 8, 2, 0, 0, 0, 0, 9, 0x86, 0xdd]);
            frame[14..22].copy_from_slice(&[0x60, 0, 0, 0, 0, 28, 6, 64]);
            frame[14 + 40 + 12..][..2].copy_from_slice(&[0x50, 0x10]);
            let mut delivery = Delivery::new(&shared);
            let message = Message::Unicast(header, &frame);
            delivery.message(message, Ecn::NotEct, source, &forwarding).unwrap();
            for _ in 0..MAX_COALESCING_READS {
                assert!(delivery.is_waiting());
                delivery.end_receive(false, &forwarding);
            }
            assert!(!delivery.is_waiting());
        });
    }
}
