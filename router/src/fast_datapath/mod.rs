//! The fast datapath to one peer: whether the kernels of both hosts carry the frames, by VXLAN and in clear, or
//! the routers do, sealed.
//!
//! ```text
//!              both ends trust the path and are open           3 probes acknowledged, link established
//!   Sealed ──────────────────────────────────────▶ Probing ─────────────────────────────────────▶ Kernel
//!     ▲ ▲                                           ▲   │                                          │   │
//!     │ └── trust, address or the peer's consent ends ──┴──────────────────────────────────────────┘   │
//!     │                                             └────── 8 probes in a row not acknowledged ────────┤
//!     │  after 60 s, or another route leads there                         the connection breaks off    │
//!     └──────────────────────────────────── Held ◀─────────────────────────────────────────────────────┘
//!                                            └──▶ a new connection: probing, while the kernel goes on
//! ```
//!
//! Each end decides for what it sends. Probes are frames as long as the network's MTU allows, sent through the
//! VXLAN itself; acknowledgements come over the control connection. There is one probe a second, and four while
//! an acknowledgement is missing, so that a path that is cut or has become narrow is left within four seconds.
//! Heartbeats between the routers say nothing about that path: a flood of sealed frames may drown them, and then
//! only the kernels still forward the traffic of other senders.
//!
//! The kernel goes on forwarding when its router dies, and peers go on sending to it: a router that is
//! restarted within the hold time interrupts nothing.
//!
//! Invariants: frames from an address are admitted only while both ends trust the path, or for the hold time
//! after the peer was last connected; the kernel gets frames only for a peer that admitted us over this
//! connection, or is held; each probe is acknowledged once.

mod conditions;
mod handover;
mod probe;

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use rand_core::Rng;
use weft_wire::fast_datapath::{FastDatapathMessage, TAG_LEN, VxlanProbe};
use weft_wire::{Backoff, PeerName};

use crate::ConnId;
use conditions::{WhySealed, obstacle};
use probe::{MAX_UNACKED, MIN_ACKS, Offer, PROBE_INTERVAL, ProbeKey, ProbeState};

pub(crate) use conditions::{Conditions, Support};
pub(crate) use handover::HandedDatapath;

/// The mechanism that forwards frames to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Datapath {
    /// The routers exchange the frames, sealed.
    Router,
    /// The kernel sends the frames to the peer's VXLAN interface.
    Kernel {
        /// The address of the peer's host.
        addr: Ipv4Addr,
        /// The UDP port of the peer's VXLAN interface.
        port: u16,
    },
}

/// The datapath to a peer, for `weft status`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DatapathStatus {
    /// The kernel forwards the frames.
    Kernel,
    /// The routers forward the frames, sealed. The text gives the reason, if either end asked for the fast datapath.
    Sealed(Option<String>),
}

impl DatapathStatus {
    /// Returns the reason why the kernel is not used; empty if it is used, or if neither end asked for it.
    pub(crate) fn why(self) -> String {
        match self {
            Self::Kernel => String::new(),
            Self::Sealed(why) => why.unwrap_or_default(),
        }
    }
}

/// The fast datapath towards one peer; it outlives the connections with it.
#[derive(Debug)]
pub(crate) struct FastDatapath {
    peer: PeerName,
    /// The datapath last reported to the caller.
    datapath: Option<Datapath>,
    /// The address that the peer's frames are admitted from.
    admitted: Option<Ipv4Addr>,
    probes: Option<ProbeState>,
    /// The time at which the last connection ended.
    disconnected_at: Option<Instant>,
    /// The end of the hold time, during which the kernel forwards without acknowledged probes.
    held_until: Option<Instant>,
    /// The time of the next check for another route to a peer that is held.
    route_check_at: Option<Instant>,
    why_sealed: WhySealed,
    /// The time since which the kernel forwards the frames.
    in_use_since: Option<Instant>,
    /// The number of consecutive times that the kernel's path was given up soon after it came into use.
    flaps: u32,
    effects: VecDeque<Effect>,
}

/// An action that the fast datapath asks the router to carry out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Send this message over the control connection.
    Send(ConnId, FastDatapathMessage),
    /// Admit frames from this address, before any later effect is carried out.
    Admit(Ipv4Addr),
    /// Stop admitting frames from this address.
    Revoke(Ipv4Addr),
    /// Send this probe to the VXLAN interface at this address and port.
    Probe { addr: Ipv4Addr, port: u16, frame: Vec<u8> },
    /// Send the peer's frames by this datapath from now on.
    Use(Datapath),
}

impl FastDatapath {
    pub(crate) fn new(peer: PeerName) -> Self {
        Self {
            peer,
            datapath: None,
            admitted: None,
            probes: None,
            disconnected_at: None,
            held_until: None,
            route_check_at: None,
            why_sealed: WhySealed::Unasked,
            in_use_since: None,
            flaps: 0,
            effects: VecDeque::new(),
        }
    }

    /// Applies the conditions of the peer's connection, which may be a new one.
    pub(crate) fn update(&mut self, conditions: &Conditions, support: &Support, rng: &mut impl Rng, now: Instant) {
        self.disconnected_at = None;
        self.route_check_at = None;
        let mut probes = match self.probes.take() {
            Some(probes) if probes.conn == conditions.conn => probes,
            Some(_) | None => ProbeState::new(conditions.conn, now),
        };
        probes.established = conditions.established;
        self.probes = Some(probes);

        match obstacle(conditions, support) {
            Some(why) => {
                let expected = conditions.we_trust && conditions.they_trust;
                self.close(why, expected, now);
            }
            None => {
                if let (Ok(port), Some(IpAddr::V4(addr))) = (support, conditions.addr) {
                    self.open(addr, *port, rng, now);
                } else if self.why_sealed == WhySealed::Unasked {
                    self.why_sealed = WhySealed::Waiting;
                }
            }
        }
        self.use_if_proven(now);
    }

    /// Handles the end of the peer's connection. If the connection `broke`, the peer's kernel may keep forwarding, so
    /// the datapath is held.
    pub(crate) fn handle_disconnected(&mut self, broke: bool, now: Instant) {
        self.probes = None;
        self.disconnected_at = Some(now);
        if broke && matches!(self.datapath, Some(Datapath::Kernel { .. })) {
            self.held_until.get_or_insert(now + FAST_DATAPATH_HOLD_TIME);
            self.route_check_at = Some(now + ROUTE_CHECK_DELAY);
            return;
        }
        self.fall_back(WhySealed::Waiting, now);
        if !broke {
            self.revoke();
        }
    }

    /// Handles a fast datapath message from the peer.
    pub(crate) fn handle_message(&mut self, message: FastDatapathMessage, now: Instant) {
        let Some(probes) = &mut self.probes else {
            return;
        };
        match message {
            FastDatapathMessage::Open { port, key } => {
                probes.their_offer = Some((port, ProbeKey::new(key)));
                probes.refused = None;
                probes.restart(now);
                self.use_if_proven(now);
            }
            FastDatapathMessage::Closed(why) => {
                probes.their_offer = None;
                probes.refused = Some(why.clone());
                if self.admitted.is_some() {
                    self.fall_back(WhySealed::Refused(why), now);
                }
            }
            FastDatapathMessage::ProbeAck(number) => {
                let in_use = matches!(self.datapath, Some(Datapath::Kernel { .. }));
                probes.handle_ack(number, in_use, now);
                self.use_if_proven(now);
            }
        }
    }

    /// Handles a probe that came through the VXLAN interface in this peer's name. It is acknowledged only if it is new,
    /// authentic and as long as the network's MTU allows.
    pub(crate) fn handle_vxlan_probe(&mut self, probe: VxlanProbe, tag: &[u8; TAG_LEN], mtu: u16) {
        let Some(probes) = &mut self.probes else {
            return;
        };
        let Some(Offer::Open(key)) = &probes.our_offer else {
            return;
        };
        let is_full_size = probe.len == VxlanProbe::len_for(mtu);
        if is_full_size && probe.number > probes.newest && key.verify(&probe, tag) {
            probes.newest = probe.number;
            let ack = FastDatapathMessage::ProbeAck(probe.number);
            self.effects.push_back(Effect::Send(probes.conn, ack));
        }
    }

    /// Handles the timers that are due. `has_route` says whether a peer that is held is reachable through other peers:
    /// its router is alive then, and frames take that route.
    pub(crate) fn handle_timeout(&mut self, us: PeerName, mtu: u16, has_route: bool, now: Instant) {
        let is_route_check_due = self.route_check_at.is_some_and(|at| now >= at);
        if is_route_check_due {
            self.route_check_at = Some(now + ROUTE_CHECK_INTERVAL);
        }
        let expired = self.held_until.is_some_and(|until| now >= until);
        if expired || (is_route_check_due && has_route) {
            self.fall_back(WhySealed::Waiting, now);
        }
        if self.is_over(now) {
            self.revoke();
        }

        let Some(probes) = self.probes.as_mut().filter(|probes| probes.is_due(now)) else {
            return;
        };
        let (Some(addr), Some((port, key))) = (self.admitted, probes.their_offer.clone()) else {
            return;
        };
        if probes.unacked() >= MAX_UNACKED {
            probes.acks = 0;
            self.fall_back(WhySealed::Silent { mtu, port }, now);
        }
        let in_use = matches!(self.datapath, Some(Datapath::Kernel { .. }));
        if let Some(probes) = &mut self.probes {
            let probe = probes.next_probe(us, mtu, in_use, now);
            self.effects.push_back(Effect::Probe { addr, port, frame: probe.emit(self.peer, key.sign(&probe)) });
        }
    }

    /// Returns the time at which [`Self::handle_timeout`] must be called next.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let probe = match &self.probes {
            Some(probes) if probes.their_offer.is_some() && self.admitted.is_some() => Some(probes.due),
            Some(_) | None => None,
        };
        let hold_ends = self.disconnected_at.map(|at| at + FAST_DATAPATH_HOLD_TIME);
        [probe, hold_ends, self.route_check_at, self.held_until].into_iter().flatten().min()
    }

    /// Returns whether the peer has been gone for long enough to discard this state.
    pub(crate) fn is_over(&self, now: Instant) -> bool {
        let is_idle = self.admitted.is_none() && self.held_until.is_none();
        self.disconnected_at.is_some_and(|at| is_idle || now >= at + FAST_DATAPATH_HOLD_TIME)
    }

    /// Takes the next effect to carry out.
    pub(crate) fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// Returns the datapath in use, with the reason if it is not the kernel.
    pub(crate) fn status(&self) -> DatapathStatus {
        match self.datapath {
            Some(Datapath::Kernel { .. }) => DatapathStatus::Kernel,
            Some(Datapath::Router) | None => DatapathStatus::Sealed(self.why_sealed.text()),
        }
    }

    /// Admits the peer's frames from `addr`, and sends our offer unless it is open already.
    fn open(&mut self, addr: Ipv4Addr, port: u16, rng: &mut impl Rng, now: Instant) {
        if self.admitted != Some(addr) {
            if self.admitted.is_some() {
                self.fall_back(WhySealed::Waiting, now);
                self.revoke();
            }
            self.admitted = Some(addr);
            self.effects.push_back(Effect::Admit(addr));
        }
        if let Some(probes) = &mut self.probes
            && !matches!(probes.our_offer, Some(Offer::Open(_)))
        {
            let mut key = [0; 32];
            rng.fill_bytes(&mut key);
            probes.our_offer = Some(Offer::Open(ProbeKey::new(key)));
            probes.newest = 0;
            let open = FastDatapathMessage::Open { port, key };
            self.effects.push_back(Effect::Send(probes.conn, open));
            self.why_sealed = match &probes.refused {
                Some(why) => WhySealed::Refused(why.clone()),
                None => WhySealed::Waiting,
            };
            probes.restart(now);
        }
    }

    /// Revokes the peer's admission. Sends the reason, unless the peer has it already or no offer is `expected`.
    fn close(&mut self, why: WhySealed, expected: bool, now: Instant) {
        let text = why.text().unwrap_or_default();
        self.fall_back(why, now);
        if let Some(probes) = &mut self.probes {
            let needs_no_message = match &probes.our_offer {
                None => !expected,
                Some(Offer::Open(_)) => false,
                Some(Offer::Closed(reason)) => *reason == text,
            };
            if !needs_no_message {
                let close = FastDatapathMessage::Closed(text.clone());
                self.effects.push_back(Effect::Send(probes.conn, close));
                probes.our_offer = Some(Offer::Closed(text));
            }
        }
        self.revoke();
    }

    fn revoke(&mut self) {
        self.effects.extend(self.admitted.take().map(Effect::Revoke));
    }

    /// Switches to the kernel once enough probes are acknowledged.
    fn use_if_proven(&mut self, now: Instant) {
        let Some(probes) = &self.probes else {
            return;
        };
        let (Some(addr), Some((port, _))) = (self.admitted, &probes.their_offer) else {
            return;
        };
        let damping = self.flaps.checked_sub(1).map_or(Duration::ZERO, |steps| FLAP_DAMPING.pause_after(steps));
        let proven = probes.acks >= MIN_ACKS && now >= probes.acks_since + damping;
        if !proven || !probes.established {
            return;
        }
        let datapath = Datapath::Kernel { addr, port: *port };
        if self.held_until.take().is_some() {
            // Report the datapath again, so that the caller rechecks what changed while the peer was held.
            self.datapath = None;
        }
        self.in_use_since.get_or_insert(now);
        self.switch_to(datapath);
    }

    /// Falls back from the kernel to sealed frames between the routers.
    fn fall_back(&mut self, why: WhySealed, now: Instant) {
        self.why_sealed = why;
        self.held_until = None;
        self.route_check_at = None;
        if let Some(probes) = &mut self.probes {
            probes.acks = 0;
        }
        if let Some(in_use_since) = self.in_use_since.take() {
            // A path that comes and goes must not make the datapath flap.
            self.flaps = if now < in_use_since + MAX_FLAP_DAMPING { self.flaps.saturating_add(1) } else { 0 };
        }
        self.switch_to(Datapath::Router);
    }

    fn switch_to(&mut self, datapath: Datapath) {
        if self.datapath != Some(datapath) {
            self.datapath = Some(datapath);
            self.effects.push_back(Effect::Use(datapath));
        }
    }
}

/// The time for which the kernel keeps forwarding after the peer's connection broke off: enough for a router to
/// restart.
const FAST_DATAPATH_HOLD_TIME: Duration = Duration::from_secs(60);
/// The delay before the first check for another route to a held peer. By then gossip has reported whether its router is
/// dead.
const ROUTE_CHECK_DELAY: Duration = Duration::from_secs(3);
/// The interval between checks for another route to a held peer.
const ROUTE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The upper bound of the flap damping. A kernel path that is given up sooner than this counts as a flap.
const MAX_FLAP_DAMPING: Duration = Duration::from_secs(60);
/// The time for which a path that has flapped must work before it is used again; it doubles with each flap.
const FLAP_DAMPING: Backoff = Backoff::doubling(PROBE_INTERVAL, MAX_FLAP_DAMPING);

#[cfg(test)]
mod tests;
