//! Handles a captured frame or super-frame: decides once where it goes, and sends it sealed, in batches.

use weft_linux::sockets::tap::{HEADER_LEN, Tap};
use weft_linux::system::allocator::untouched_buffer;
use weft_router::frames::drop_reason::DropReason;
use weft_router::frames::lanes::Flow;
use weft_router::frames::macs::table::Location;
use weft_router::frames::offload::{HEADROOM, Segmenter, VnetHeader, payload_size, unpadded};
use weft_router::frames::pieces::Cut;
use weft_router::frames::switch::{self, Captured};
use weft_wire::message::{FloodHeader, HOP_LIMIT, UnicastHeader};
use weft_wire::packet::{self, TAG_LEN};
use weft_wire::resolution::ResolutionReply;
use weft_wire::{Frame, MacAddr, Network};

use super::activity::SendMode;
use super::batch::Batch;
use super::forwarding::Forwarding;
use super::{BUFFER_LEN, Egress, Report, Shared, Sighting, add};

/// Shorter super-frames are sent frame by frame, so that several share a system call.
const MIN_WHOLE_SUPER_FRAME_LEN: usize = 16 * 1024;
/// A packet of fewer pieces is sent frame by frame on a lossy path, since its parity would cost more than it repairs.
const MIN_PIECES_FOR_PARITY: usize = 12;
/// The virtio-net header of a frame that needs neither segmentation nor a checksum.
const NO_OFFLOAD: [u8; HEADER_LEN] = [0; HEADER_LEN];

/// Captured frames waiting to be sent.
pub(super) struct Sender<'a> {
    shared: &'a Shared,
    batch: Batch,
    /// The buffer for a flooded frame, of which each neighbour gets a copy.
    flooded: Box<[u8]>,
}

impl<'a> Sender<'a> {
    pub(super) fn new(shared: &'a Shared) -> Self {
        Self { shared, batch: Batch::new(), flooded: untouched_buffer(BUFFER_LEN) }
    }

    /// Forwards a padded frame from a network's TAP.
    pub(super) fn send(
        &mut self,
        forwarding: &Forwarding,
        (network, tap): (Network, &Tap),
        vnet: VnetHeader,
        padded: &mut [u8],
    ) {
        let counters = self.shared.counters.own();
        let bytes = unpadded(padded);
        let (Ok(frame), Ok(segmenter)) = (Frame::new_checked(bytes), Segmenter::new(vnet, bytes)) else {
            counters.drop(DropReason::MalformedFrame, 1);
            return;
        };
        add(&counters.frames_captured, segmenter.frames());
        add(&counters.bytes_captured, bytes.len());

        let mac = frame.src();
        let at = Location::Local;
        if forwarding.macs.needs_learning(network, mac, at) {
            self.shared.report_mac(Sighting { network, mac, at });
        }

        match switch::decide_captured(&frame, network, &forwarding.view()) {
            Captured::Drop(reason) => counters.drop(reason, segmenter.frames()),
            Captured::Forward(destination) => {
                let header =
                    UnicastHeader { hops: HOP_LIMIT, unfinished: false, network, source: forwarding.us, destination };
                let Some(route) = forwarding.peer_routes.get(&destination) else {
                    counters.drop(DropReason::NoRoute, segmenter.frames());
                    return;
                };
                if let Some(demand) = &route.demand {
                    demand.record_sent();
                }

                let is_relayed = route.egress.peer != destination;
                if is_relayed {
                    match forwarding.tunnels.sealer(destination) {
                        Ok(None) => {}
                        Ok(Some(sealer)) => {
                            if let Some(to) = self.shared.admit(
                                &route.egress,
                                Flow::of_tunnelled(bytes),
                                bytes.len(),
                                segmenter.frames(),
                            ) {
                                self.batch.push_tunnelled(self.shared, to, &sealer, header, segmenter);
                            }
                            return;
                        }
                        Err(reason) => {
                            counters.drop(reason, segmenter.frames());
                            return;
                        }
                    }
                }

                let Some(to) = self.shared.admit(&route.egress, Flow::of(bytes), bytes.len(), segmenter.frames())
                else {
                    return;
                };
                match cut_if_sent_whole(to.egress, vnet, bytes) {
                    Some((cut, size)) if !to.drops_first => {
                        let head = header.emit_super_frame(size);
                        if let Some(headroom) = padded.get_mut(packet::HEADER_LEN..HEADROOM) {
                            headroom.copy_from_slice(&head);
                            self.batch.push_packet(self.shared, to, padded, cut);
                        }
                    }
                    Some(_) | None => self.batch.push_frames(self.shared, to, header, segmenter),
                }
            }
            Captured::Flood => match forwarding.answer(&frame, network) {
                Some(answer) => self.answer(tap, &answer),
                None => {
                    if frame.changes_membership() {
                        self.shared.report_if_room(Report::Membership(mac));
                    }
                    let group = frame.prunable_group().filter(|group| self.shared.group_rates.count(*group));
                    self.flood(forwarding, network, group, segmenter);
                }
            },
        }
    }

    /// Sends the frames that are waiting in the batch.
    pub(super) fn flush(&mut self) {
        self.batch.flush(self.shared);
    }

    /// Answers a container's ARP request or neighbour solicitation on the owner's behalf.
    fn answer(&self, tap: &Tap, answer: &ResolutionReply) {
        let counters = self.shared.counters.own();
        match tap.send(&NO_OFFLOAD, answer.bytes()) {
            Ok(()) => add(&counters.arp_replies, 1),
            Err(_) => counters.drop(DropReason::TapFull, 1),
        }
    }

    fn flood(
        &mut self,
        forwarding: &Forwarding,
        network: Network,
        group: Option<MacAddr>,
        mut segmenter: Segmenter<'_>,
    ) {
        add(&self.shared.counters.own().frames_flooded, segmenter.frames());
        while let Some(len) = segmenter.next_len() {
            let Some(frame) = self.flooded.get_mut(..len) else {
                self.shared.counters.own().drop(DropReason::MalformedFrame, 1);
                return;
            };
            segmenter.write_next(frame);
            let number = self.shared.floods.next();
            let header = FloodHeader { hops: HOP_LIMIT, network, origin: forwarding.us, number }.emit();
            let flow = Flow::of_flooded(frame);
            for to in forwarding
                .flood_to(forwarding.us, network, group)
                .filter_map(|egress| self.shared.admit(egress, flow, len, 1))
            {
                self.batch.push(self.shared, to, &header, len, |buffer| buffer.copy_from_slice(frame));
            }
        }
    }
}

/// If a super-frame should be sent to a neighbour whole, returns how to cut it and the payload size of each frame
/// that it represents.
fn cut_if_sent_whole(egress: &Egress, header: VnetHeader, frame: &[u8]) -> Option<(Cut, u16)> {
    if frame.len() < MIN_WHOLE_SUPER_FRAME_LEN || egress.activity.send_mode() == SendMode::Segmented {
        return None;
    }
    let cut = Cut::new(HEADROOM + frame.len() + TAG_LEN, egress.limit)?;
    if egress.activity.send_mode() == SendMode::WithParity && cut.count() < MIN_PIECES_FOR_PARITY {
        return None;
    }
    Some((cut, payload_size(header, frame)?))
}
