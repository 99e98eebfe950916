//! Admits a frame to a neighbour's path: chooses its lane and its outer ECN field, and applies the lane's
//! [`SendQueue`].

use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Instant;

use weft_linux::sockets::backlog;
use weft_router::frames::drop_reason::DropReason;
use weft_router::frames::lanes::Flow;
use weft_wire::ecn::Ecn;
use weft_wire::lane::Lane;

use super::send_queue::{SendQueue, Verdict};
use super::{Egress, Shared, Transport};

/// The way in which an admitted frame or super-frame leaves.
#[derive(Clone, Copy)]
pub(super) struct Passage<'a> {
    pub(super) egress: &'a Arc<Egress>,
    /// The ECN field of the datagrams.
    pub(super) ecn: Ecn,
    /// True if the super-frame's first segment is dropped. The others then make TCP notice that at once.
    pub(super) drops_first: bool,
}

impl<'a> Passage<'a> {
    pub(super) fn new(egress: &'a Arc<Egress>, ecn: Ecn) -> Self {
        Self { egress, ecn, drops_first: false }
    }
}

impl Shared {
    /// Admits `len` bytes of a flow, which make this many `frames`. Returns `None` if they are dropped.
    pub(super) fn admit<'a>(
        &self,
        neighbour: &'a Arc<Egress>,
        flow: Flow,
        len: usize,
        frames: usize,
    ) -> Option<Passage<'a>> {
        let now = Instant::now();
        let egress = neighbour.on_lane(flow.lane);
        let has_ecn = !matches!(egress.transport, Transport::Tcp(_));
        let mut passage = Passage::new(egress, if has_ecn { flow.ecn } else { Ecn::NotEct });
        let verdict = self
            .send_queue(egress)
            .map_or(Verdict::Send, |mut queue| queue.admit(flow.hash, len, || self.backlog(egress), now));
        match verdict {
            Verdict::Overtake if flow.is_movable => {
                if let Some(lane) = self.lane_without_bulk(neighbour, now) {
                    passage.egress = neighbour.on_lane(lane);
                }
            }
            Verdict::Send | Verdict::Overtake => {}
            Verdict::Signal if passage.ecn != Ecn::NotEct => passage.ecn = Ecn::Ce,
            Verdict::Signal if frames > 1 => passage.drops_first = true,
            Verdict::Signal | Verdict::Drop => {
                self.counters.own().drop(DropReason::Congestion, frames);
                return None;
            }
        }
        Some(passage)
    }

    /// Returns an open lane on which a router that queues each flow by itself keeps nothing waiting.
    fn lane_without_bulk(&self, neighbour: &Egress, now: Instant) -> Option<Lane> {
        let mut open = neighbour.lanes.iter().flatten();
        let free = open.find(|egress| self.send_queue(egress).is_some_and(|queue| !queue.has_bulk(now)))?;
        Some(free.transport.lane())
    }

    fn send_queue<'a>(&'a self, egress: &'a Egress) -> Option<MutexGuard<'a, SendQueue>> {
        let queue = match &egress.transport {
            Transport::Tcp(stream) => &stream.send_queue,
            udp @ (Transport::Udp(..) | Transport::UdpReply(_)) => {
                &self.send_queues.get(usize::from(udp.lane().number()))?.0
            }
        };
        Some(queue.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn backlog(&self, egress: &Egress) -> usize {
        match &egress.transport {
            Transport::Tcp(stream) => stream.backlog(),
            udp @ (Transport::Udp(..) | Transport::UdpReply(_)) => {
                self.lanes.get(usize::from(udp.lane().number())).map_or(0, backlog::of_datagrams)
            }
        }
    }
}
