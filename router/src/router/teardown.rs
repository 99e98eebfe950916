//! Connection teardown: what is recorded, which connection takes over, and who is notified.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use weft_wire::PeerName;
use weft_wire::control::{Refusal, RefusalReason};
use weft_wire::relayed::Part;

use crate::control::{ChannelError, Side};
use crate::dialling::failures::Failure;
use crate::dialling::schedule::Ended;
use crate::handshake_limits::is_same;
use crate::neighbours::link::{Link, Origin, Stage, Up};
use crate::{ConnId, Event, Reason};

use super::{LINGER, Lingering, Router};

/// Whether a connection occupies an inbound handshake slot.
fn takes_place(link: &Link) -> bool {
    link.origin == Origin::Inbound && link.up().is_none()
}

/// Why a connection ends.
#[derive(Debug)]
pub(super) enum End {
    /// We refuse it.
    Refuse(Refusal),
    /// The other side refused it.
    Refused(Refusal),
    /// The received data is invalid or cannot be decrypted.
    Broken(ChannelError),
    /// The stream closed, or we close it without sending a reason.
    Closed(Reason),
}

impl End {
    /// The refusal that we send, if any.
    fn our_refusal(&self) -> Option<Refusal> {
        match self {
            Self::Refuse(refusal) => Some(refusal.clone()),
            Self::Broken(error) => error.refusal(),
            Self::Refused(_) | Self::Closed(_) => None,
        }
    }
}

/// What a connection inherits from the one that it replaces.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct InheritedState {
    pub(super) synced: bool,
    pub(super) announced: bool,
    pub(super) is_public: bool,
}

impl InheritedState {
    pub(super) fn of(up: &Up) -> Self {
        Self { synced: up.synced, announced: up.announced, is_public: up.is_public }
    }
}

impl Router {
    /// Ends a connection, whatever stage it is in; one that has ended before is left alone.
    pub(super) fn end(&mut self, conn: ConnId, end: End, now: Instant) {
        let Some(mut link) = self.conns.links.remove(&conn) else {
            return;
        };
        if matches!(end, End::Broken(ChannelError::WrongPassword)) {
            // On a relayed connection, the password attempt did not come from this address.
            if !self.conns.relays.contains(conn) {
                self.handshakes.wrong_password(link.remote.ip(), now);
            }
        }
        let mut ended = describe(&link, &end, self.config.identity.public(), now);
        if ended.ourselves {
            self.ours_until.get_or_insert(now + OWN_ADDRESS_DELAY);
        }
        if ended.reason == Some(RefusalReason::Limit) {
            ended.at_least = self.retry_when_full(&link.origin);
        }
        self.remember(&link, &end, &ended, now);
        let ours = end.our_refusal();
        let farewell = ours.as_ref().map(|refusal| self.seal_farewell(conn, &mut link, refusal, now));
        self.succeed(conn, &link, &end, &ended, now);
        if !link.is_detached() {
            let place = takes_place(&link).then(|| link.remote.ip());
            match farewell {
                Some(bytes) => self.linger(conn, bytes, place, now),
                None => self.close(conn, place, now),
            }
        }
        match (ours, end) {
            _ if is_attempt(&link) => {}
            (Some(refusal), _) => self.note_refusal(link.remote, refusal, false),
            (None, End::Refused(refusal)) => self.note_refusal(link.remote, refusal, true),
            (None, End::Refuse(_) | End::Broken(_) | End::Closed(_)) => {}
        }
    }

    /// Seals a refusal for the connection's transport. If that is gone, the refusal leaves at once in segments, while the
    /// data plane still has the keys.
    fn seal_farewell(&mut self, conn: ConnId, link: &mut Link, refusal: &Refusal, now: Instant) -> Vec<u8> {
        link.channel.refuse(refusal);
        let bytes = link.channel.take_output();
        // The refusal of a duplicate could overtake the connection that replaces it, which tells the neighbour enough.
        let is_in_segments = link.is_detached() && refusal.reason != RefusalReason::Duplicate;
        if let Some(up) = link.up_mut().filter(|_| is_in_segments) {
            if up.segments.send(&bytes).is_ok() {
                self.events.extend(up.due_segments(conn, now));
            }
        }
        bytes
    }

    /// Ends a connection and tells the other end why.
    pub(super) fn refuse(&mut self, conn: ConnId, reason: RefusalReason, text: &str, now: Instant) {
        self.end(conn, End::Refuse(Refusal::new(reason, text)), now);
    }

    /// Ends a connection without sending a reason.
    pub(super) fn hang_up(&mut self, conn: ConnId, why: Reason, now: Instant) {
        self.end(conn, End::Closed(why), now);
    }

    /// Abandons every dial and refuses every connection.
    pub(super) fn refuse_all(&mut self, reason: RefusalReason, text: &str, now: Instant) {
        for conn in self.conns.dials.keys().copied().collect::<Vec<_>>() {
            self.abandon(conn, now);
        }
        for conn in self.conns.links.keys().copied().collect::<Vec<_>>() {
            self.refuse(conn, reason, text, now);
        }
    }

    /// Ends all connections but those with these peers, and those whose peer is not known yet. To be called before
    /// anything is sent that nobody else may know.
    pub fn keep_only(&mut self, peers: &BTreeSet<PeerName>, now: Instant) {
        for conn in self.conns.not_with(peers) {
            self.refuse(conn, RefusalReason::WrongPassword, NEW_PASSWORD, now);
        }
        self.finish(now);
    }

    /// Those among this peer and its neighbours whose names are not derived from their keys: [`Self::keep_only`]
    /// ends connections with them.
    pub fn unproven(&self) -> BTreeSet<PeerName> {
        let us = self.config.name;
        self.conns.unproven().chain((self.config.identity.peer_name() != us).then_some(us)).collect()
    }

    /// Ends the connection with a neighbour that does not have the network's password.
    pub fn dismiss(&mut self, peer: PeerName, now: Instant) {
        if let Some(conn) = self.conns.direct(peer) {
            self.refuse(conn, RefusalReason::WrongPassword, NEW_PASSWORD, now);
            self.finish(now);
        }
    }

    /// Ends the connections that have been muted for too long. Call every few seconds.
    pub fn dismiss_muted(&mut self, now: Instant) {
        for peer in self.muted.overdue(now) {
            self.dismiss(peer, now);
        }
    }

    /// For the log and the counters.
    pub(super) fn note_refusal(&mut self, remote: SocketAddr, refusal: Refusal, by_peer: bool) {
        let Refusal { reason, text } = refusal;
        self.events.push_back(Event::Refused { remote, reason, text, by_peer });
    }

    /// Closes the lingering connections that `which` selects: expired ones, or all.
    pub(super) fn close_lingering(&mut self, which: impl Fn(&Lingering) -> bool, now: Instant) {
        let lingering = self.conns.lingering.iter();
        let due: Vec<_> =
            lingering.filter(|(_, lingering)| which(lingering)).map(|(conn, l)| (*conn, l.place)).collect();
        for (conn, place) in due {
            self.conns.lingering.remove(&conn);
            self.close(conn, place, now);
        }
    }

    /// Ends the oldest unfinished connection that came from an address.
    pub(super) fn make_room(&mut self, from: IpAddr, now: Instant) {
        let lingering = self.conns.lingering.iter();
        let mut notified = lingering.filter(|(_, l)| l.place.is_some_and(|ip| is_same(ip, from)));
        if let Some((conn, place)) = notified.next().map(|(conn, l)| (*conn, l.place)) {
            self.conns.lingering.remove(&conn);
            return self.close(conn, place, now);
        }
        let is_theirs = |link: &Link| takes_place(link) && is_same(link.remote.ip(), from);
        let conn = self.conns.links.iter().find(|(_, link)| is_theirs(link)).map(|(conn, _)| *conn);
        if let Some(conn) = conn {
            self.hang_up(conn, Reason::Evicted, now);
        }
    }

    /// The final step in closing a connection.
    pub(super) fn close(&mut self, conn: ConnId, place: Option<IpAddr>, now: Instant) {
        if let Some(ip) = place {
            self.handshakes.finish(ip);
        }
        match self.conns.relays.remove(conn) {
            Some(relay) => self.send_part(relay, Part::End, now),
            None => self.events.push_back(Event::Close { conn }),
        }
    }

    /// Sends the reason, and gives the other side time to read it: closing at once with unread data
    /// would make TCP discard our last message.
    fn linger(&mut self, conn: ConnId, farewell: Vec<u8>, place: Option<IpAddr>, now: Instant) {
        self.write(conn, farewell, now);
        let until = now + LINGER;
        self.conns.lingering.insert(conn, Lingering { until, place });
    }

    /// Records why an inbound connection failed. Clients that left silently before the handshake
    /// finished (port scans, health checks) are not recorded, nor are endings that are not faults.
    fn remember(&mut self, link: &Link, end: &End, ended: &Ended, now: Instant) {
        let notified = match end {
            End::Refuse(refusal) | End::Refused(refusal) => !is_harmless(refusal.reason),
            End::Broken(_) => true,
            End::Closed(_) => link.up().is_some(),
        };
        if link.origin == Origin::Inbound && notified {
            self.failures.add(Failure { remote: link.remote, peer: link.peer(), reason: ended.why.clone(), at: now });
        }
    }

    /// Another connection takes the place of the one that ended, or the peer is gone.
    fn succeed(&mut self, conn: ConnId, link: &Link, end: &End, ended: &Ended, now: Instant) {
        if let Stage::Up(up) = &link.stage {
            self.events.push_back(Event::Uninstall { conn });
            self.close_streams_of(conn);
            self.links_changed = true;
            if let Some(peer) = link.name() {
                if self.conns.peers.get(&peer) == Some(&conn) {
                    self.conns.peers.remove(&peer);
                    match self.successor(conn, link) {
                        Some(successor) => self.install(successor, InheritedState::of(up), now),
                        None => {
                            self.disconnected(peer, ended, up.announced, now);
                            if self.datapaths.handle_disconnected(peer, matches!(end, End::Closed(_)), now) {
                                self.carry_out_datapath(peer, now);
                                self.datapaths.expire(now);
                            }
                        }
                    }
                }
            }
        } else if let Some(peer) = self.connected_otherwise(link, end) {
            self.dial_superfluous(&link.origin, conn, peer, now);
        } else {
            self.dial_ended(&link.origin, conn, ended, now);
        }
        for waiting in self.waiting_for(conn) {
            self.admit(waiting, now);
        }
    }

    /// A standby connection to the same run of the peer.
    fn successor(&self, conn: ConnId, link: &Link) -> Option<ConnId> {
        let uid = link.hello.as_ref()?.uid;
        let same_run = |successor: &ConnId| {
            let link = self.conns.links.get(successor);
            link.filter(|link| !link.is_held())
                .and_then(|link| link.hello.as_ref())
                .is_some_and(|hello| hello.uid == uid)
        };
        self.waiting_for(conn).into_iter().find(same_run)
    }

    fn disconnected(&mut self, peer: PeerName, ended: &Ended, announced: bool, now: Instant) {
        self.targets.peer_disconnected(peer, ended, &mut self.rng, now);
        self.discovery.peer_disconnected(peer, ended, &mut self.rng, now);
        let (why, reason) = (ended.why.to_string(), ended.reason);
        self.peers_changed(now);
        if announced {
            let event = Event::Disconnected { peer, why, reason };
            self.events.push_back(event);
        }
    }

    /// The peer of a connection that ended as a duplicate: either refused as one, or while waiting
    /// for that decision. So did one that tried another password than the connection that is up.
    fn connected_otherwise(&self, link: &Link, end: &End) -> Option<PeerName> {
        let duplicate = match end {
            End::Refuse(refusal) | End::Refused(refusal) => {
                matches!(refusal.reason, RefusalReason::Duplicate | RefusalReason::WrongPassword)
            }
            End::Broken(_) => false,
            End::Closed(_) => link.waits_for().is_some(),
        };
        // By its key: it may not have said its name.
        let key = link.key.filter(|_| duplicate)?;
        let mut peers = self.conns.peers.iter();
        let same = |conn| self.conns.links.get(conn).and_then(|link| link.key) == Some(key);
        peers.find(|(_, conn)| same(conn)).map(|(peer, _)| *peer)
    }
}

/// Describes how a dial ended, for its schedule.
fn describe(link: &Link, end: &End, our_key: &[u8; 32], now: Instant) -> Ended {
    let why = match end {
        End::Refuse(refusal) => Reason::RefusedByUs(refusal.clone()),
        End::Refused(refusal) => Reason::RefusedByPeer(refusal.clone()),
        End::Broken(error) => error.refusal().map_or_else(|| Reason::Closed(error.to_string()), Reason::RefusedByUs),
        End::Closed(why) if link.side == Side::Initiator && link.is_mute() => Reason::Mute(Box::new(why.clone())),
        End::Closed(why) => why.clone(),
    };
    let reason = why.refusal();
    let wrong_password = matches!(reason, Some(RefusalReason::WrongPassword | RefusalReason::Throttled));
    Ended {
        why,
        reason,
        lived: link.up().map(|up| now.saturating_duration_since(up.since)),
        // A cleartext refusal can be forged; only the key proves that we dialled ourselves.
        ourselves: reason == Some(RefusalReason::OwnAddress) && link.key.as_ref() == Some(our_key),
        at_least: if wrong_password { AFTER_WRONG_PASSWORD } else { Duration::ZERO },
    }
}

/// Whether it is relayed and no datagram has got through yet, so that it need not be reported.
fn is_attempt(link: &Link) -> bool {
    link.up().is_some_and(|up| !up.announced)
}

fn is_harmless(reason: RefusalReason) -> bool {
    match reason {
        RefusalReason::Duplicate | RefusalReason::OwnAddress | RefusalReason::Limit | RefusalReason::Unneeded => true,
        RefusalReason::WrongPassword
        | RefusalReason::PasswordOnOneSide
        | RefusalReason::OtherCluster
        | RefusalReason::Version
        | RefusalReason::NameClash
        | RefusalReason::Clone
        | RefusalReason::Range
        | RefusalReason::Throttled
        | RefusalReason::NoHeartbeat
        | RefusalReason::Stopping
        | RefusalReason::Certificate
        | RefusalReason::Invitation
        | RefusalReason::Protocol => false,
    }
}

/// How long an address that led to this router itself is not dialled: some addresses move between hosts.
const OWN_ADDRESS_DELAY: Duration = Duration::from_secs(60);
/// Delay after a wrong password. Three in a minute would get our address ignored, and the reason would be lost.
const AFTER_WRONG_PASSWORD: Duration = Duration::from_secs(40);
/// Why a peer is refused after a revocation.
const NEW_PASSWORD: &str = "the network has a new password, which this host did not receive";
