//! Ends connections: records the failure, lets a waiting connection take over, and notifies the caller.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use weft_wire::PeerName;
use weft_wire::control::{Refusal, RefusalReason};
use weft_wire::relayed::Part;

use crate::control::{ChannelError, Side};
use crate::dialling::failures::Failure;
use crate::dialling::schedule::DialOutcome;
use crate::handshake_limits::is_same_source;
use crate::neighbours::link::{Link, Origin, Stage, Up};
use crate::{ConnId, Event, Reason};

use super::{LINGER_TIMEOUT, Lingering, Router};

/// Returns whether a connection occupies an inbound handshake slot.
fn occupies_handshake_slot(link: &Link) -> bool {
    link.origin == Origin::Inbound && link.up().is_none()
}

/// The cause of a connection's end.
#[derive(Debug)]
pub(super) enum End {
    /// We refuse the connection.
    Refuse(Refusal),
    /// We refuse a host that has no password of ours, and that we have not named. The reason is for our own operator.
    Stranger(Refusal, Reason),
    /// The other side has refused the connection.
    Refused(Refusal),
    /// The received data is invalid or cannot be decrypted.
    Broken(ChannelError),
    /// The stream closed, or we close it without sending a reason.
    Closed(Reason),
}

impl End {
    /// Returns the refusal that we send, if any.
    fn our_refusal(&self) -> Option<Refusal> {
        match self {
            Self::Refuse(refusal) | Self::Stranger(refusal, _) => Some(refusal.clone()),
            Self::Broken(error) => error.refusal(),
            Self::Refused(_) | Self::Closed(_) => None,
        }
    }
}

/// The state that a connection inherits from the one that it replaces.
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
        let mut outcome = dial_outcome(&link, &end, self.config.identity.public(), now);
        if outcome.is_own_address {
            self.redial_own_addresses_at.get_or_insert(now + OWN_ADDRESS_RETRY_DELAY);
        }
        if outcome.reason == Some(RefusalReason::Limit) {
            outcome.min_delay = self.retry_when_full(&link.origin);
        }
        self.record_failure(&link, &end, &outcome, now);

        let sent_refusal = end.our_refusal();
        let refusal_bytes = sent_refusal.as_ref().map(|refusal| self.seal_refusal(conn, &mut link, refusal, now));
        self.apply_end(conn, &link, &end, &outcome, now);
        if !link.is_detached() {
            let slot = if occupies_handshake_slot(&link) { Some(link.remote.ip()) } else { None };
            match refusal_bytes {
                Some(bytes) => self.linger(conn, bytes, slot, now),
                None => self.close(conn, slot, now),
            }
        }

        if is_attempt(&link) {
            return;
        }
        match (sent_refusal, end) {
            (Some(refusal), _) => self.report_refusal(link.remote, refusal, false),
            (None, End::Refused(refusal)) => self.report_refusal(link.remote, refusal, true),
            (None, End::Refuse(_) | End::Stranger(..) | End::Broken(_) | End::Closed(_)) => {}
        }
    }

    /// Seals a refusal for the connection's transport. If that is gone, the refusal leaves at once in segments, while the
    /// data plane still has the keys.
    fn seal_refusal(&mut self, conn: ConnId, link: &mut Link, refusal: &Refusal, now: Instant) -> Vec<u8> {
        link.channel.refuse(refusal);
        let bytes = link.channel.take_output();
        // The refusal of a duplicate could overtake the connection that replaces it, and that connection makes it
        // needless.
        let is_in_segments = link.is_detached() && refusal.reason != RefusalReason::Duplicate;
        if !is_in_segments {
            return bytes;
        }
        if let Some(up) = link.up_mut()
            && up.segments.send(&bytes).is_ok()
        {
            self.events.extend(up.due_segments(conn, now));
        }
        bytes
    }

    /// Ends a connection and sends the reason to the other end.
    pub(super) fn refuse(&mut self, conn: ConnId, reason: RefusalReason, text: &str, now: Instant) {
        self.end(conn, End::Refuse(Refusal::new(reason, text)), now);
    }

    /// Ends a connection without sending a reason.
    pub(super) fn disconnect(&mut self, conn: ConnId, why: Reason, now: Instant) {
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

    /// Ends every connection that is not proved to be with one of these peers, including those whose peer is not known
    /// yet. Call it before anything is sent that nobody else may know.
    pub fn keep_only(&mut self, peers: &BTreeSet<PeerName>, now: Instant) {
        for conn in self.conns.not_with(peers) {
            self.refuse(conn, RefusalReason::WrongPassword, NEW_PASSWORD, now);
        }
        self.finish(now);
    }

    /// Returns the peers, among us and our neighbours, whose names are not derived from their keys. [`Self::keep_only`]
    /// ends connections with them.
    pub fn unproven(&self) -> BTreeSet<PeerName> {
        let mut unproven: BTreeSet<PeerName> = self.conns.unproven().collect();
        if self.config.identity.peer_name() != self.config.name {
            unproven.insert(self.config.name);
        }
        unproven
    }

    /// Ends the connection with a neighbour that does not have the network's password.
    pub fn refuse_outdated_password(&mut self, peer: PeerName, now: Instant) {
        if let Some(conn) = self.conns.direct(peer) {
            self.refuse(conn, RefusalReason::WrongPassword, NEW_PASSWORD, now);
            self.finish(now);
        }
    }

    /// Ends the connections that have been muted for too long. Call every few seconds.
    pub fn disconnect_muted(&mut self, now: Instant) {
        for peer in self.muted.overdue(now) {
            self.refuse_outdated_password(peer, now);
        }
    }

    /// Ends the connections on which frames have ceased to flow. Such a connection would carry frames again as soon as
    /// its path is back, whereas a new one waits until both ends have caught up.
    pub fn disconnect_interrupted(&mut self, now: Instant) {
        let interrupted = self.conns.links.iter().filter(|(_, link)| link.up().is_some_and(|up| up.is_interrupted));
        for conn in Vec::from_iter(interrupted.map(|(conn, _)| *conn)) {
            self.disconnect(conn, Reason::BehindOnNews, now);
        }
        self.finish(now);
    }

    /// Emits [`Event::Refused`], for the caller's log and counters.
    pub(super) fn report_refusal(&mut self, remote: SocketAddr, refusal: Refusal, by_peer: bool) {
        let Refusal { reason, text } = refusal;
        self.events.push_back(Event::Refused { remote, reason, text, by_peer });
    }

    /// Closes the lingering connections that `which` selects: expired ones, or all.
    pub(super) fn close_lingering(&mut self, which: impl Fn(&Lingering) -> bool, now: Instant) {
        let due: Vec<_> = self
            .conns
            .lingering
            .iter()
            .filter(|(_, lingering)| which(lingering))
            .map(|(conn, lingering)| (*conn, lingering.slot))
            .collect();
        for (conn, slot) in due {
            self.conns.lingering.remove(&conn);
            self.close(conn, slot, now);
        }
    }

    /// Frees a handshake slot of an address: closes its oldest refused connection, or else its oldest unfinished one.
    pub(super) fn free_handshake_slot(&mut self, from: IpAddr, now: Instant) {
        let refused = self
            .conns
            .lingering
            .iter()
            .find(|(_, lingering)| lingering.slot.is_some_and(|ip| is_same_source(ip, from)));
        if let Some((&conn, &Lingering { slot, .. })) = refused {
            self.conns.lingering.remove(&conn);
            self.close(conn, slot, now);
            return;
        }

        let unfinished = self
            .conns
            .links
            .iter()
            .find(|(_, link)| occupies_handshake_slot(link) && is_same_source(link.remote.ip(), from))
            .map(|(conn, _)| *conn);
        if let Some(conn) = unfinished {
            self.disconnect(conn, Reason::Evicted, now);
        }
    }

    /// Frees a connection's handshake slot and closes its transport, as the last step of its end.
    pub(super) fn close(&mut self, conn: ConnId, slot: Option<IpAddr>, now: Instant) {
        if let Some(ip) = slot {
            self.handshakes.finish(ip);
        }
        match self.conns.relays.remove(conn) {
            Some(relay) => self.send_part(relay, Part::End, now),
            None => self.events.push_back(Event::Close { conn }),
        }
    }

    /// Sends the reason, and gives the other side time to read it: closing at once with unread data
    /// would make TCP discard our last message.
    fn linger(&mut self, conn: ConnId, refusal_bytes: Vec<u8>, slot: Option<IpAddr>, now: Instant) {
        self.write(conn, refusal_bytes, now);
        let until = now + LINGER_TIMEOUT;
        self.conns.lingering.insert(conn, Lingering { until, slot });
    }

    /// Records why an inbound connection failed. Clients that left silently before the handshake
    /// finished (port scans, health checks) are not recorded, nor are endings that are not faults.
    fn record_failure(&mut self, link: &Link, end: &End, outcome: &DialOutcome, now: Instant) {
        let is_fault = match end {
            End::Refuse(refusal) | End::Refused(refusal) => !is_harmless(refusal.reason),
            End::Stranger(..) | End::Broken(_) => true,
            End::Closed(_) => link.up().is_some(),
        };
        if link.origin == Origin::Inbound && is_fault {
            // A stranger can claim any name.
            let peer = if matches!(end, End::Stranger(..)) { None } else { link.peer() };
            self.failures.add(Failure { remote: link.remote, peer, reason: outcome.why.clone(), at: now });
        }
    }

    /// Applies the consequences of a connection's end: updates its peer or its dial, and decides on the connections
    /// that waited for it.
    fn apply_end(&mut self, conn: ConnId, link: &Link, end: &End, outcome: &DialOutcome, now: Instant) {
        if let Stage::Up(up) = &link.stage {
            self.events.push_back(Event::Uninstall { conn });
            self.close_streams_of(conn);
            self.links_changed = true;
            if let Some(peer) = link.name().filter(|peer| self.conns.peers.get(peer) == Some(&conn)) {
                self.conns.peers.remove(&peer);
                if let Some(successor) = self.successor(conn, link) {
                    self.install(successor, InheritedState::of(up), now);
                } else {
                    self.disconnected(peer, outcome, up.announced, now);
                    if self.datapaths.handle_disconnected(peer, matches!(end, End::Closed(_)), now) {
                        self.carry_out_datapath(peer, now);
                        self.datapaths.expire(now);
                    }
                }
            }
        } else if let Some(peer) = self.connected_otherwise(link, end) {
            self.dial_superfluous(&link.origin, conn, peer, now);
        } else {
            self.dial_ended(&link.origin, conn, outcome, now);
        }

        for waiting in self.waiting_for(conn) {
            self.admit(waiting, now);
        }
    }

    /// Returns a standby connection to the same run of the peer, if there is one.
    fn successor(&self, conn: ConnId, link: &Link) -> Option<ConnId> {
        let uid = link.hello.as_ref()?.uid;
        self.waiting_for(conn).into_iter().find(|successor| {
            self.conns
                .links
                .get(successor)
                .filter(|link| !link.is_paused())
                .and_then(|link| link.hello.as_ref())
                .is_some_and(|hello| hello.uid == uid)
        })
    }

    fn disconnected(&mut self, peer: PeerName, outcome: &DialOutcome, announced: bool, now: Instant) {
        self.targets.peer_disconnected(peer, outcome, &mut self.rng, now);
        self.discovery.peer_disconnected(peer, outcome, &mut self.rng, now);
        self.peers_changed(now);
        if announced {
            let reason = outcome.reason.or(outcome.has_exited.then_some(RefusalReason::Stopping));
            self.events.push_back(Event::Disconnected { peer, why: outcome.why.to_string(), reason });
        }
    }

    /// Returns the connected peer that an ended connection duplicated. A connection is a duplicate if it was refused as
    /// one, closed while it waited for that decision, or tried another password than the connection that is up.
    fn connected_otherwise(&self, link: &Link, end: &End) -> Option<PeerName> {
        let is_duplicate = match end {
            End::Refuse(refusal) | End::Refused(refusal) => {
                use RefusalReason::{Duplicate, NotNamed, WrongPassword};
                matches!(refusal.reason, Duplicate | WrongPassword | NotNamed)
            }
            End::Stranger(..) | End::Broken(_) => false,
            End::Closed(_) => link.waits_for().is_some(),
        };
        if !is_duplicate {
            return None;
        }

        // The peer is found by its key, since it may not have sent its name.
        let key = link.key?;
        self.conns
            .peers
            .iter()
            .find(|(_, conn)| self.conns.links.get(conn).is_some_and(|active| active.key == Some(key)))
            .map(|(peer, _)| *peer)
    }
}

/// Describes how a dial ended, for its schedule.
fn dial_outcome(link: &Link, end: &End, our_key: &[u8; 32], now: Instant) -> DialOutcome {
    let why = match end {
        End::Refuse(refusal) => Reason::RefusedByUs(refusal.clone()),
        End::Stranger(_, why) => why.clone(),
        End::Refused(refusal) => match (refusal.reason, &link.origin, refusal.text.parse()) {
            (RefusalReason::NotNamed, Origin::Target(host), Ok(us)) => Reason::AwaitingName { host: host.clone(), us },
            _ => Reason::RefusedByPeer(refusal.clone()),
        },
        End::Broken(error) => error.refusal().map_or_else(|| Reason::Closed(error.to_string()), Reason::RefusedByUs),
        End::Closed(why) if link.side == Side::Initiator && link.has_received_nothing() => {
            Reason::Mute(Box::new(why.clone()))
        }
        End::Closed(why) => why.clone(),
    };
    let reason = why.refusal();
    let wrong_password = matches!(reason, Some(RefusalReason::WrongPassword | RefusalReason::Throttled));
    DialOutcome {
        why,
        reason,
        has_exited: link.up().is_some_and(|up| up.is_exiting),
        connected_for: link.up().map(|up| now.saturating_duration_since(up.since)),
        // A cleartext refusal can be forged; only the key proves that we dialled ourselves.
        is_own_address: reason == Some(RefusalReason::OwnAddress) && link.key.as_ref() == Some(our_key),
        min_delay: if wrong_password { WRONG_PASSWORD_RETRY_DELAY } else { Duration::ZERO },
    }
}

/// Returns whether a connection is a hole-punching attempt that no datagram has got through yet, and so need not be
/// reported.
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
        | RefusalReason::NotNamed
        | RefusalReason::Protocol => false,
    }
}

/// The time for which an address that led to this router itself is not dialled. It is limited because some addresses
/// move between hosts.
const OWN_ADDRESS_RETRY_DELAY: Duration = Duration::from_secs(60);
/// The minimum delay before a dial is retried after a wrong password. Three in a minute would get our address locked
/// out, and the reason would be lost.
const WRONG_PASSWORD_RETRY_DELAY: Duration = Duration::from_secs(40);
/// The text with which a peer is refused after a revocation.
const NEW_PASSWORD: &str = "the network has a new password, which this host did not receive";
