//! Outbound connections: to configured targets, and to peers learned through gossip.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use weft_wire::PeerName;
use weft_wire::control::RefusalReason;

use crate::control::Side;
use crate::dialling::backoff::spread;
use crate::dialling::schedule::Ended;
use crate::neighbours::link::{Link, Origin, Up};
use crate::{ConnId, Event, Reason, Target, TargetState, TargetStatus};

use super::connection_budget::Slot;
use super::{Conns, Router};

/// A peer's addresses, as learned through gossip.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerInfo {
    /// TCP addresses it may listen at; the first 16 count.
    pub addresses: Vec<SocketAddr>,
    /// Addresses others see its datagrams come from; the first four count.
    pub datagrams: Vec<SocketAddr>,
    /// Further addresses of its own network cards. They are tried as paths, but not dialled for a connection.
    pub cards: Vec<SocketAddr>,
    /// Whether its router reads path options.
    pub reads_path_options: bool,
}

impl Router {
    /// Addresses that led to ourselves are dialled once more.
    pub(super) fn dial_ours_again(&mut self, now: Instant) {
        let targets = self.targets.statuses().into_iter();
        let ours: Vec<Target> =
            targets.filter(|status| status.state == TargetState::Suspended).map(|status| status.target).collect();
        self.targets.add(&ours, now);
        self.discovery.forget_ours();
    }

    /// Adds these targets, and dials at once any that are waiting to retry. With `replace`, all
    /// other targets are forgotten.
    pub fn connect(&mut self, targets: &[Target], replace: bool, now: Instant) {
        let added = self.targets.add(targets, now);
        let dropped = replace && self.retain_targets(|target| targets.contains(target), now);
        if added || dropped {
            self.events.push_back(Event::TargetsChanged);
        }
        self.dial_due(now);
    }

    /// Stops dialling these targets; existing connections stay.
    pub fn forget(&mut self, targets: &[Target], now: Instant) {
        if self.retain_targets(|target| !targets.contains(target), now) {
            self.events.push_back(Event::TargetsChanged);
        }
        self.finish(now);
    }

    /// Stops dialling these peers as targets.
    pub fn forget_peers(&mut self, peers: &BTreeSet<PeerName>, now: Instant) {
        let targets = self.targets().into_iter();
        let theirs: Vec<Target> = targets
            .filter(|status| status.peer.is_some_and(|peer| peers.contains(&peer)))
            .map(|status| status.target)
            .collect();
        self.forget(&theirs, now);
    }

    /// [`Event::Dial`] has led to a TCP connection.
    pub fn handle_dialed(&mut self, conn: ConnId, remote: SocketAddr, now: Instant) {
        match self.conns.dials.remove(&conn) {
            Some(origin) => self.open(conn, Side::Initiator, remote, origin, now),
            None if self.conns.streams.contains_key(&conn) => {}
            None => self.events.push_back(Event::Close { conn }),
        }
    }

    /// [`Event::Dial`] has failed.
    pub fn handle_dial_failed(&mut self, conn: ConnId, why: Reason, now: Instant) {
        if let Some(origin) = self.conns.dials.remove(&conn) {
            self.dial_ended(&origin, conn, &Ended::because(why), now);
        }
        self.stream_ended(conn, now);
        self.finish(now);
    }

    /// Handles a peer's addresses from gossip.
    pub fn handle_peer_info(&mut self, peer: PeerName, info: PeerInfo, now: Instant) {
        let connected = self.conns.peers.get(&peer).copied();
        if self.config.discovery {
            self.discovery.heard(peer, &info, connected, &mut self.rng, now);
            self.update_addresses(peer, now);
        }
        // A connection outlasts the upgrades of both its ends, and its handshake knows nothing of them.
        let is_upgraded = |up: &Up| up.is_resumed && info.reads_path_options && !up.segments.is_sending();
        if let Some(conn) = connected.filter(|conn| self.conns.links.up(*conn).is_some_and(is_upgraded)) {
            self.send_path_options(conn, now);
        }
        self.finish(now);
    }

    /// The peers that discovery has dialled in vain, each with the address that is dialled next.
    pub fn unanswered(&self) -> impl Iterator<Item = (PeerName, SocketAddr)> {
        self.discovery.failing().map(|(candidate, _)| (candidate.peer, candidate.address))
    }

    /// How often a peer was left out, and is not dialled, because discovery knows
    /// [`MAX_DISCOVERED`](crate::MAX_DISCOVERED) already.
    pub fn undialled(&self) -> u64 {
        self.discovery.left_out()
    }

    /// The configured targets, excluding discovered peers.
    pub fn targets(&self) -> Vec<TargetStatus> {
        self.targets.statuses()
    }

    /// Frames captured on this host were sent to this peer a moment ago, directly or over others.
    pub fn handle_demand(&mut self, peer: PeerName, now: Instant) {
        if let Some(&conn) = self.conns.peers.get(&peer) {
            self.update_paths(conn, |paths| paths.handle_demand(now), now);
            self.finish(now);
        }
        // It may have been full when it was last dialled.
        if self.selection.handle_demand(peer, now) {
            if let Some(dial) = self.discovery.dial(peer) {
                dial.hurry(now);
            }
        }
    }

    /// Sets the connection limit; 0 for no limit. Some of the excess connections are closed gradually.
    pub fn set_conn_limit(&mut self, limit: usize, now: Instant) {
        self.config.conn_limit = limit;
        self.selection.set_limit(limit, now);
        self.finish(now);
    }

    /// Whether there are so many peers that we have connections with some of them only.
    pub fn is_sparse(&self) -> bool {
        self.selection.is_sparse()
    }

    pub(super) fn review_neighbours(&mut self, now: Instant) {
        if self.stopping || self.selection.poll_timeout().is_none_or(|at| now < at) {
            return;
        }
        let mut peers = self.mesh.topology().peers();
        peers.extend(self.conns.peers.keys());
        let (conns, discovery) = (&self.conns, &self.discovery);
        // A relayed connection carries no gossip.
        let is_usable = |peer| match conns.peers.get(&peer) {
            Some(conn) => !conns.relays.contains(*conn),
            None => discovery.is_hopeful(peer),
        };
        let new_ring_neighbours = self.selection.review(&peers, is_usable, now);
        for peer in new_ring_neighbours {
            // An earlier failure may be over.
            if let Some(dial) = self.discovery.dial(peer) {
                if dial.error().is_some() {
                    dial.hurry(now);
                }
            }
        }
        let selection = &self.selection;
        self.discovery.wake(|peer| selection.wants(peer), &mut self.rng, now);
        for conn in self.budget().unneeded(now) {
            let text = "it carries nothing, and traffic is relayed by other peers";
            self.refuse(conn, RefusalReason::Unneeded, text, now);
        }
    }

    /// How long to wait after a peer was full. It may be the only one we know, or a ring neighbour that will free
    /// a slot once gossip has told it so.
    pub(super) fn retry_when_full(&mut self, dialled: &Origin) -> Duration {
        let ring_neighbours = |peer| self.selection.is_ring_neighbour(peer);
        let is_ring_neighbour = matches!(dialled, Origin::Discovered(found) if ring_neighbours(found.peer));
        let others_do = !is_ring_neighbour && self.conns.links.values().any(Link::is_established);
        let about = if others_do { RETRY_WHEN_CONNECTED } else { RETRY_WHEN_ALONE };
        spread(about, &mut self.rng)
    }

    pub(super) fn dial_due(&mut self, now: Instant) {
        if self.stopping {
            return;
        }
        let off = self.holds_off.as_ref().map(|(until, _)| *until);
        let full = self.budget().is_used_up();
        for target in self.targets.due(now) {
            let Some(dial) = self.targets.dial(&target) else {
                continue;
            };
            if let Some(until) = off {
                dial.put_off(until, Some(Reason::Postponed(RefusalReason::Clone)));
                continue;
            }
            if full {
                let until = now + spread(WHILE_FULL, &mut self.rng);
                dial.put_off(until, Some(Reason::Postponed(RefusalReason::Limit)));
                continue;
            }
            let conn = self.conns.next();
            dial.begin(conn);
            self.dial(conn, Origin::Target(target.clone()), target);
        }
        // One that is relayed is tried by TCP now and then.
        let relayed = |peer| !self.conns.peers.contains_key(&peer) && self.connection_to(peer).is_some();
        for candidate in self.discovery.due(relayed, now) {
            let up = self.conns.peers.get(&candidate.peer).and_then(|conn| self.conns.links.up(*conn));
            if up.is_some_and(|up| up.selection.stream.is_some()) {
                // A dialled connection gains nothing without UDP, and would lose frames until it has found that out.
                self.discovery.relayed(candidate.peer, &mut self.rng, now);
                continue;
            }
            let busy = self.conns.discovering() >= MAX_DISCOVERING;
            let wanted = self.selection.wants(candidate.peer);
            let full = !matches!(self.budget().slot_for(candidate.peer), Slot::Free);
            let Some(dial) = self.discovery.dial(candidate.peer) else {
                continue;
            };
            if !wanted {
                dial.park();
                continue;
            }
            if let Some(until) = off {
                dial.put_off(until, None);
                continue;
            }
            if full || busy {
                let wait = if full { WHILE_FULL } else { WHILE_BUSY };
                dial.put_off(now + spread(wait, &mut self.rng), None);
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
        self.events.push_back(Event::Dial { conn, target });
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
            self.hang_up(conn, Reason::Abandoned, now);
        }
    }

    /// A dial has ended, or its connection has ended before becoming the peer's active one.
    pub(super) fn dial_ended(&mut self, origin: &Origin, conn: ConnId, ended: &Ended, now: Instant) {
        match origin {
            Origin::Inbound | Origin::Relayed { .. } => {}
            Origin::Target(target) => {
                if let Some(dial) = self.targets.dial(target) {
                    dial.failed(conn, ended, &mut self.rng, now);
                }
            }
            Origin::Discovered(candidate) => {
                self.discovery.failed(*candidate, conn, ended, &mut self.rng, now);
                self.peers_changed(now);
            }
        }
    }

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
            Origin::Discovered(_) => self.found_another(origin, conn, peer, now),
        }
    }

    /// An address gossip gave for one peer leads to another one: that address has failed.
    pub(super) fn found_another(&mut self, origin: &Origin, conn: ConnId, found: PeerName, now: Instant) {
        if matches!(origin, Origin::Discovered(candidate) if candidate.peer != found) {
            let ended = Ended::because(Reason::OtherPeer(found));
            self.dial_ended(origin, conn, &ended, now);
        }
    }
}

impl Conns {
    /// Dials of discovery that have not led to a peer yet.
    fn discovering(&self) -> usize {
        let dials = self.dials.values();
        let links = self.links.values().filter(|link| link.up().is_none());
        dials.chain(links.map(|link| &link.origin)).filter(|origin| matches!(origin, Origin::Discovered(_))).count()
    }
}

/// Peers of discovery dialled at a time; in a large mesh a newcomer hears of hundreds at once.
const MAX_DISCOVERING: usize = 16;
/// About how long a dial is put off while too many are under way, and while the connection limit is reached.
const WHILE_BUSY: Duration = Duration::from_secs(1);
const WHILE_FULL: Duration = Duration::from_secs(30);
/// About how long until a full peer is dialled again, by a peer with other neighbours and by one without, or one
/// that is its ring neighbour.
const RETRY_WHEN_CONNECTED: Duration = Duration::from_secs(300);
const RETRY_WHEN_ALONE: Duration = Duration::from_secs(10);
