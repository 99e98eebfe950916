//! Outbound connections: to configured targets, and to peers learned through gossip.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use weft_wire::PeerName;
use weft_wire::control::RefusalReason;

use crate::control::Side;
use crate::dialling::backoff::with_jitter;
use crate::dialling::schedule::DialOutcome;
use crate::neighbours::link::{Link, Origin};
use crate::{ConnId, Event, Reason, Target, TargetState, TargetStatus};

use super::connection_budget::Slot;
use super::{Conns, Router};

/// A peer's addresses, as learned through gossip.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerInfo {
    /// The TCP addresses that the peer may listen at; only the first 16 are used.
    pub addresses: Vec<SocketAddr>,
    /// The source addresses that other peers see on the peer's datagrams; only the first four are used.
    pub datagrams: Vec<SocketAddr>,
    /// Further addresses of the peer's network interfaces. They are tried as paths, but not dialled for a connection.
    pub interfaces: Vec<SocketAddr>,
}

impl Router {
    /// Dials the addresses that led to this router itself once more.
    pub(super) fn redial_own_addresses(&mut self, now: Instant) {
        let ours: Vec<Target> = self
            .targets
            .statuses()
            .into_iter()
            .filter(|status| status.state == TargetState::Suspended)
            .map(|status| status.target)
            .collect();
        self.targets.add(&ours, now);
        self.discovery.forget_own_addresses();
    }

    /// Adds these targets, and dials at once any that are waiting to retry. With `replace`, all
    /// other targets are forgotten.
    ///
    /// Returns whether the list of targets has changed.
    pub fn connect(&mut self, targets: &[Target], replace: bool, now: Instant) -> bool {
        let added = self.targets.add(targets, now);
        let dropped = replace && self.retain_targets(|target| targets.contains(target), now);
        if added || dropped {
            self.events.push_back(Event::TargetsChanged);
        }
        self.dial_due(now);
        added || dropped
    }

    /// Stops dialling these targets; existing connections stay. Returns whether any of them was a target.
    pub fn forget(&mut self, targets: &[Target], now: Instant) -> bool {
        let dropped = self.retain_targets(|target| !targets.contains(target), now);
        if dropped {
            self.events.push_back(Event::TargetsChanged);
        }
        self.finish(now);
        dropped
    }

    /// Lets discovery dial a peer only while it is reachable through other peers.
    pub fn forget_discovered(&mut self, peer: PeerName) {
        self.discovery.forget(peer);
    }

    /// Stops dialling these peers as targets.
    pub fn forget_peers(&mut self, peers: &BTreeSet<PeerName>, now: Instant) {
        let theirs: Vec<Target> = self
            .targets()
            .into_iter()
            .filter(|status| status.peer.is_some_and(|peer| peers.contains(&peer)))
            .map(|status| status.target)
            .collect();
        self.forget(&theirs, now);
    }

    /// Handles the TCP connection that an [`Event::Dial`] has opened.
    pub fn handle_dialed(&mut self, conn: ConnId, remote: SocketAddr, now: Instant) {
        match self.conns.dials.remove(&conn) {
            Some(origin) => self.open(conn, Side::Initiator, remote, origin, now),
            None if self.conns.streams.contains_key(&conn) => {}
            None => self.events.push_back(Event::Close { conn }),
        }
    }

    /// Handles the failure of an [`Event::Dial`].
    pub fn handle_dial_failed(&mut self, conn: ConnId, why: Reason, now: Instant) {
        if let Some(origin) = self.conns.dials.remove(&conn) {
            self.dial_ended(&origin, conn, &DialOutcome::because(why), now);
        }
        self.stream_ended(conn, now);
        self.finish(now);
    }

    /// Handles a peer's addresses from gossip.
    pub fn handle_peer_info(&mut self, peer: PeerName, info: PeerInfo, now: Instant) {
        let connected = self.conns.peers.get(&peer).copied();
        if self.config.discovery {
            self.discovery.handle_peer_info(peer, &info, connected, &mut self.rng, now);
            self.update_addresses(peer, now);
        }
        self.finish(now);
    }

    /// Dials peers that gossip does not know at these addresses, in place of the peers of the last call.
    pub fn seek(
        &mut self,
        peers: BTreeMap<PeerName, Vec<SocketAddr>>,
        is_known: impl Fn(PeerName) -> bool,
        now: Instant,
    ) {
        for peer in std::mem::replace(&mut self.selection.sought, peers.keys().copied().collect()) {
            if !peers.contains_key(&peer) && !is_known(peer) && !self.conns.peers.contains_key(&peer) {
                self.handle_peer_gone(peer, now);
            }
        }
        self.discovery.wake(|peer| peers.contains_key(&peer), &mut self.rng, now);
        for (peer, addresses) in peers {
            self.handle_peer_info(peer, PeerInfo { addresses, ..PeerInfo::default() }, now);
        }
    }

    /// Records the peer that a target has led to in an earlier run.
    pub fn attribute_target(&mut self, target: &Target, peer: PeerName) {
        self.targets.leads_to(target, peer);
    }

    /// Returns the peers that discovery has failed to connect to, each with the address that is dialled next.
    pub fn failed_discovery_dials(&self) -> impl Iterator<Item = (PeerName, SocketAddr)> {
        self.discovery.failing().map(|(candidate, _)| (candidate.peer, candidate.address))
    }

    /// Returns how often a peer was ignored, and so is not dialled, because discovery already has
    /// [`MAX_DISCOVERED`](crate::MAX_DISCOVERED) peers.
    pub fn peers_ignored_by_discovery(&self) -> u64 {
        self.discovery.left_out()
    }

    /// Returns the status of each configured target. Discovered peers are not included.
    pub fn targets(&self) -> Vec<TargetStatus> {
        self.targets.statuses()
    }

    /// Records that frames from this host have just been sent to a peer, directly or through other peers.
    pub fn handle_demand(&mut self, peer: PeerName, now: Instant) {
        if let Some(&conn) = self.conns.peers.get(&peer) {
            self.update_paths(conn, |paths| paths.handle_demand(now), now);
            self.finish(now);
        }
        // The peer may have been at its connection limit when it was last dialled.
        if self.selection.handle_demand(peer, now)
            && let Some(dial) = self.discovery.dial(peer)
        {
            dial.make_due(now);
        }
    }

    /// Sets the connection limit; 0 for no limit. Some of the excess connections are closed gradually.
    pub fn set_conn_limit(&mut self, limit: usize, now: Instant) {
        self.config.conn_limit = limit;
        self.selection.set_limit(limit, now);
        self.finish(now);
    }

    /// Returns whether there are so many peers that we have connections with only some of them.
    pub fn is_sparse(&self) -> bool {
        self.selection.is_sparse()
    }

    /// Updates the neighbour selection if that is due: wakes the dials of wanted peers, and drops unneeded connections.
    pub(super) fn update_neighbour_selection(&mut self, now: Instant) {
        if self.stopping || self.selection.poll_timeout().is_none_or(|at| now < at) {
            return;
        }
        let mut peers = self.mesh.topology().peers();
        peers.extend(self.conns.peers.keys());
        let new_ring_neighbours = self.selection.update(
            &peers,
            |peer| match self.conns.peers.get(&peer) {
                // A relayed connection carries no gossip.
                Some(conn) => !self.conns.relays.contains(*conn),
                None => self.discovery.is_probably_reachable(peer),
            },
            now,
        );

        for peer in new_ring_neighbours {
            // An earlier failure may be over.
            if let Some(dial) = self.discovery.dial(peer)
                && dial.error().is_some()
            {
                dial.make_due(now);
            }
        }
        self.discovery.wake(|peer| self.selection.wants(peer), &mut self.rng, now);

        for conn in self.budget().unneeded(now) {
            let text = "it carries nothing, and traffic is relayed by other peers";
            self.refuse(conn, RefusalReason::Unneeded, text, now);
        }
    }

    /// Returns the delay before a peer at its connection limit is dialled again. The delay is short if we have no
    /// neighbour, or if the peer is a ring neighbour, which will free a slot once it learns that from gossip.
    pub(super) fn retry_when_full(&mut self, dialled: &Origin) -> Duration {
        let is_ring_neighbour =
            matches!(dialled, Origin::Discovered(candidate) if self.selection.is_ring_neighbour(candidate.peer));
        let can_wait = !is_ring_neighbour && self.conns.links.values().any(Link::is_established);
        let mean_delay = if can_wait { FULL_PEER_RETRY_DELAY } else { FULL_PEER_SHORT_RETRY_DELAY };
        with_jitter(mean_delay, &mut self.rng)
    }

    /// Dials the targets and the discovered peers that are due.
    pub(super) fn dial_due(&mut self, now: Instant) {
        if self.stopping {
            return;
        }
        self.dial_due_targets(now);
        self.dial_due_discovered(now);
    }

    fn dial_due_targets(&mut self, now: Instant) {
        let hold_off_until = self.holds_off.as_ref().map(|(until, _)| *until);
        let is_full = self.budget().is_used_up();
        for target in self.targets.due(now) {
            let Some(dial) = self.targets.dial(&target) else {
                continue;
            };
            if let Some(until) = hold_off_until {
                dial.postpone(until, Some(Reason::Postponed(RefusalReason::Clone)));
                continue;
            }
            if is_full {
                let until = now + with_jitter(CONN_LIMIT_DIAL_DELAY, &mut self.rng);
                dial.postpone(until, Some(Reason::Postponed(RefusalReason::Limit)));
                continue;
            }
            let conn = self.conns.next();
            dial.begin(conn);
            self.dial(conn, Origin::Target(target.clone()), target);
        }
    }

    fn dial_due_discovered(&mut self, now: Instant) {
        let hold_off_until = self.holds_off.as_ref().map(|(until, _)| *until);
        // A peer that already has a relayed connection is only dialled directly.
        let due =
            self.discovery.due(|peer| !self.conns.peers.contains_key(&peer) && self.connection_to(peer).is_some(), now);
        for candidate in due {
            if self.connection_to(candidate.peer).is_none() && self.discovery.postpone_if_forgotten(candidate.peer, now)
            {
                continue;
            }
            let up = self.conns.peers.get(&candidate.peer).and_then(|conn| self.conns.links.up(*conn));
            if up.is_some_and(|up| up.selection.stream.is_some()) {
                // A dialled connection gains nothing without UDP, and would lose frames until it has found that out.
                self.discovery.relayed(candidate.peer, &mut self.rng, now);
                continue;
            }

            let is_busy = self.conns.discovering() >= MAX_DISCOVERY_DIALS;
            let is_wanted = self.selection.wants(candidate.peer);
            let is_full = !matches!(self.budget().slot_for(candidate.peer), Slot::Free);
            let Some(dial) = self.discovery.dial(candidate.peer) else {
                continue;
            };
            if !is_wanted {
                dial.suspend();
                continue;
            }
            if let Some(until) = hold_off_until {
                dial.postpone(until, None);
                continue;
            }
            if is_full || is_busy {
                let wait = if is_full { CONN_LIMIT_DIAL_DELAY } else { BUSY_DIAL_DELAY };
                dial.postpone(now + with_jitter(wait, &mut self.rng), None);
                continue;
            }

            let conn = self.conns.next();
            dial.begin(conn);
            if candidate.relayed {
                self.dial_relayed(conn, candidate, now);
                continue;
            }
            let target = Target::from(candidate.address);
            self.dial(conn, Origin::Discovered(candidate), target);
        }
    }

    fn dial(&mut self, conn: ConnId, origin: Origin, target: Target) {
        self.conns.dials.insert(conn, origin);
        self.events.push_back(Event::Dial { conn, target, has_full_segments: false });
    }

    /// Keeps these targets only; returns whether any was dropped.
    fn retain_targets(&mut self, keep: impl Fn(&Target) -> bool, now: Instant) -> bool {
        let (dropped, dials) = self.targets.retain(keep);
        for conn in dials {
            self.abandon(conn, now);
        }
        dropped
    }

    /// Abandons a dial, or its connection unless that is the peer's active one.
    pub(super) fn abandon(&mut self, conn: ConnId, now: Instant) {
        if self.conns.dials.remove(&conn).is_some() {
            self.events.push_back(Event::Close { conn });
        } else if self.conns.links.get(&conn).is_some_and(|link| link.up().is_none()) {
            self.disconnect(conn, Reason::Abandoned, now);
        }
    }

    /// Schedules a retry after a dial has failed, or its connection has ended before becoming the peer's active one.
    pub(super) fn dial_ended(&mut self, origin: &Origin, conn: ConnId, outcome: &DialOutcome, now: Instant) {
        match origin {
            Origin::Inbound | Origin::Relayed { .. } => {}
            Origin::Target(target) => {
                if let Some(dial) = self.targets.dial(target) {
                    dial.failed(conn, outcome, &mut self.rng, now);
                }
            }
            Origin::Discovered(candidate) => {
                self.discovery.failed(*candidate, conn, outcome, &mut self.rng, now);
                self.peers_changed(now);
            }
        }
    }

    /// Records that a dial has led to a peer that already has another connection.
    pub(super) fn dial_superfluous(&mut self, origin: &Origin, conn: ConnId, peer: PeerName, now: Instant) {
        match origin {
            Origin::Inbound | Origin::Relayed { .. } => {}
            Origin::Target(target) => {
                self.targets.leads_to(target, peer);
                if let Some(dial) = self.targets.dial(target) {
                    dial.superfluous(conn);
                }
            }
            Origin::Discovered(candidate) if candidate.peer == peer => {
                if let Some(dial) = self.discovery.dial(peer) {
                    dial.superfluous(conn);
                }
            }
            Origin::Discovered(_) => self.fail_if_other_peer(origin, conn, peer, now),
        }
    }

    /// Counts a discovered address as failed if it has led to another peer than the one that gossip named.
    pub(super) fn fail_if_other_peer(&mut self, origin: &Origin, conn: ConnId, found: PeerName, now: Instant) {
        if matches!(origin, Origin::Discovered(candidate) if candidate.peer != found) {
            let outcome = DialOutcome::because(Reason::OtherPeer(found));
            self.dial_ended(origin, conn, &outcome, now);
        }
    }
}

impl Conns {
    /// Returns the number of discovery's dials that have not led to a peer yet.
    fn discovering(&self) -> usize {
        let dials = self.dials.values();
        let links = self.links.values().filter(|link| link.up().is_none());
        dials.chain(links.map(|link| &link.origin)).filter(|origin| matches!(origin, Origin::Discovered(_))).count()
    }
}

/// The maximum number of discovered peers that are dialled at a time; in a large mesh a newcomer learns of hundreds at
/// once.
const MAX_DISCOVERY_DIALS: usize = 16;
/// The mean delay of a dial while too many others are in progress.
const BUSY_DIAL_DELAY: Duration = Duration::from_secs(1);
/// The mean delay of a dial while our own connection limit is reached.
const CONN_LIMIT_DIAL_DELAY: Duration = Duration::from_secs(30);
/// The mean delay before a peer at its connection limit is dialled again, if we have other neighbours.
const FULL_PEER_RETRY_DELAY: Duration = Duration::from_secs(300);
/// The mean delay before a peer at its connection limit is dialled again, if we have no neighbour or the peer is our
/// ring neighbour.
const FULL_PEER_SHORT_RETRY_DELAY: Duration = Duration::from_secs(10);
