//! The fast datapath to one peer: whether the kernels of both hosts carry the frames, by VXLAN and in clear, or
//! the routers do, sealed.
//!
//! ```text
//!              both ends trust the way and are open            3 probes acknowledged, link established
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
//! Heartbeats between the routers say nothing about it: a flood of sealed frames may drown them, and then the
//! kernels are the only ones who still carry what others send.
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

/// Who carries frames to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Datapath {
    /// The routers, sealed.
    Router,
    /// The kernel, to a VXLAN there.
    Kernel {
        /// The peer's host.
        addr: Ipv4Addr,
        /// The port its VXLAN listens on.
        port: u16,
    },
}

/// The datapath to a peer, for `weft status`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DatapathStatus {
    /// By the kernel.
    Kernel,
    /// By the routers, sealed; with the reason if somebody asked for the fast datapath.
    Sealed(Option<String>),
}

impl DatapathStatus {
    /// Why the kernel does not carry them; empty if it does, or nobody asked for it.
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
    /// When the last connection ended.
    disconnected_at: Option<Instant>,
    /// Until when the kernel goes on without acknowledged probes.
    held_until: Option<Instant>,
    /// When to look for another route to a peer that is held.
    alternative_at: Option<Instant>,
    why_sealed: WhySealed,
    /// Since when the kernel carries frames.
    in_use_since: Option<Instant>,
    /// How often in a row the kernel's path was given up soon after it came into use.
    flaps: u32,
    effects: VecDeque<Effect>,
}

/// What the router is to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Send this over the control connection.
    Send(ConnId, FastDatapathMessage),
    /// Admit frames from this address, before any later effect is carried out.
    Admit(Ipv4Addr),
    /// Admit them no more.
    Revoke(Ipv4Addr),
    /// Send this probe to the VXLAN there.
    Probe { addr: Ipv4Addr, port: u16, frame: Vec<u8> },
    /// Frames go by this datapath from here on.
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
            alternative_at: None,
            why_sealed: WhySealed::Unasked,
            in_use_since: None,
            flaps: 0,
            effects: VecDeque::new(),
        }
    }

    /// The peer's connection is another one, or its conditions have changed.
    pub(crate) fn update(&mut self, conditions: &Conditions, support: &Support, rng: &mut impl Rng, now: Instant) {
        (self.disconnected_at, self.alternative_at) = (None, None);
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

    /// The peer has disconnected. If the connection `broke`, its kernel may keep forwarding.
    pub(crate) fn handle_disconnected(&mut self, broke: bool, now: Instant) {
        self.probes = None;
        self.disconnected_at = Some(now);
        if broke && matches!(self.datapath, Some(Datapath::Kernel { .. })) {
            self.held_until.get_or_insert(now + HOLD_TIME);
            self.alternative_at = Some(now + ALTERNATIVE_DELAY);
            return;
        }
        self.fall_back(WhySealed::Waiting, now);
        if !broke {
            self.revoke();
        }
    }

    /// A message of the peer about its end.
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

    /// A probe that claims to be of this peer came through the VXLAN. It counts only if it is as long as the
    /// network's MTU allows.
    pub(crate) fn handle_vxlan_probe(&mut self, probe: VxlanProbe, tag: &[u8; TAG_LEN], mtu: u16) {
        let Some(probes) = &mut self.probes else {
            return;
        };
        let Some(Offer::Open(key)) = &probes.our_offer else {
            return;
        };
        let whole = probe.len == VxlanProbe::len_for(mtu);
        if whole && probe.number > probes.newest && key.verify(&probe, tag) {
            probes.newest = probe.number;
            let ack = FastDatapathMessage::ProbeAck(probe.number);
            self.effects.push_back(Effect::Send(probes.conn, ack));
        }
    }

    /// Does what is due. `has_route` says whether a peer that is held can be reached over others: its router is
    /// alive then, and frames take that route.
    pub(crate) fn handle_timeout(&mut self, us: PeerName, mtu: u16, has_route: bool, now: Instant) {
        let is_checked = self.alternative_at.is_some_and(|at| now >= at);
        if is_checked {
            self.alternative_at = Some(now + ALTERNATIVE_INTERVAL);
        }
        let expired = self.held_until.is_some_and(|until| now >= until);
        if expired || (is_checked && has_route) {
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

    /// When [`Self::handle_timeout`] has something to do.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let probe = self
            .probes
            .as_ref()
            .filter(|probes| probes.their_offer.is_some())
            .filter(|_| self.admitted.is_some())
            .map(|probes| probes.due);
        let over = self.disconnected_at.map(|at| at + HOLD_TIME);
        [probe, over, self.alternative_at, self.held_until].into_iter().flatten().min()
    }

    /// Whether this state can be discarded.
    pub(crate) fn is_over(&self, now: Instant) -> bool {
        let nothing = self.admitted.is_none() && self.held_until.is_none();
        self.disconnected_at.is_some_and(|at| nothing || now >= at + HOLD_TIME)
    }

    /// The next effect to carry out.
    pub(crate) fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// The datapath in use, and why.
    pub(crate) fn status(&self) -> DatapathStatus {
        match self.datapath {
            Some(Datapath::Kernel { .. }) => DatapathStatus::Kernel,
            Some(Datapath::Router) | None => DatapathStatus::Sealed(self.why_sealed.text()),
        }
    }

    fn open(&mut self, addr: Ipv4Addr, port: u16, rng: &mut impl Rng, now: Instant) {
        if self.admitted != Some(addr) {
            if self.admitted.is_some() {
                self.fall_back(WhySealed::Waiting, now);
                self.revoke();
            }
            self.admitted = Some(addr);
            self.effects.push_back(Effect::Admit(addr));
        }
        if let Some(probes) = &mut self.probes {
            if !matches!(probes.our_offer, Some(Offer::Open(_))) {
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
    }

    /// Revokes the peer's admission, and says why unless the peer knows or does not `expect` an offer.
    fn close(&mut self, why: WhySealed, expected: bool, now: Instant) {
        let text = why.text().unwrap_or_default();
        self.fall_back(why, now);
        if let Some(probes) = &mut self.probes {
            let known = match &probes.our_offer {
                None => !expected,
                Some(Offer::Open(_)) => false,
                Some(Offer::Closed(reason)) => *reason == text,
            };
            if !known {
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
        let damping = self.flaps.checked_sub(1).map_or(Duration::ZERO, |steps| DAMPING.pause_after(steps));
        let proven = probes.acks >= MIN_ACKS && now >= probes.acks_since + damping;
        if !proven || !probes.established {
            return;
        }
        let datapath = Datapath::Kernel { addr, port: *port };
        if self.held_until.take().is_some() {
            // The caller checks again what went on without the peer.
            self.datapath = None;
        }
        self.in_use_since.get_or_insert(now);
        self.switch_to(datapath);
    }

    /// Switches to the routers.
    fn fall_back(&mut self, why: WhySealed, now: Instant) {
        self.why_sealed = why;
        (self.held_until, self.alternative_at) = (None, None);
        if let Some(probes) = &mut self.probes {
            probes.acks = 0;
        }
        if let Some(in_use_since) = self.in_use_since.take() {
            // A path that comes and goes must not make the datapath flap.
            self.flaps = if now < in_use_since + MAX_DAMPING { self.flaps.saturating_add(1) } else { 0 };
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

/// How long frames still flow through the kernel after the peer's connection broke off.
const HOLD_TIME: Duration = Duration::from_secs(60);
/// By then gossip has spread that the peer's router is dead, if it is.
const ALTERNATIVE_DELAY: Duration = Duration::from_secs(3);
/// How often another route is looked for.
const ALTERNATIVE_INTERVAL: Duration = Duration::from_secs(1);
/// If the kernel was given up sooner than this, the damping doubles each time, up to this long.
const MAX_DAMPING: Duration = Duration::from_secs(60);
/// How long a path that has flapped must work before it is used again.
const DAMPING: Backoff = Backoff::doubling(PROBE_INTERVAL, MAX_DAMPING);

#[cfg(test)]
mod tests;
