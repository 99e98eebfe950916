//! Admission: after its handshake, a connection becomes the active one for its peer, or is refused.
//!
//! `verdict.rs` makes the decision, and this file carries it out. It also has the calls that change who may be a
//! neighbour in a network with certificates.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_trust::{Binary, Certificate, InvitationId, Member};
use weft_wire::control::{Control, Hello, Introduction, Refusal, RefusalReason};
use weft_wire::{PeerName, PeerUid};

use super::Router;
use super::teardown::{End, InheritedState};
use super::verdict::{Judge, Verdict};
use crate::control::Joining;
use crate::frames::tunnels::{PeerKeys, Tunnels};
use crate::key_rotation::Keys;
use crate::neighbours::link::{Link, Origin, Stage, Up};
use crate::paths::Paths;
use crate::{Application, ConnId, Event, Psk};

impl Router {
    /// Handles the other side's `Introduction`.
    pub(super) fn handle_introduction(&mut self, conn: ConnId, introduction: Introduction, now: Instant) {
        if let Some(link) = self.conns.links.get_mut(&conn) {
            link.certificate = Certificate::parse(&introduction.certificate).ok().map(Box::new);
        }
        self.adopt(conn, introduction.settings, now);
    }

    /// Stops the router so that it restarts with a target's settings, if these differ from ours and this host may adopt
    /// them.
    fn adopt(&mut self, conn: ConnId, theirs: Vec<(String, String)>, now: Instant) {
        // Of two hosts that name each other, either may be the first to dial.
        let is_target = self.conns.links.get(&conn).is_some_and(|link| {
            matches!(link.origin, Origin::Target(_)) || link.key.is_some_and(|key| self.has_named(&key))
        });
        if !is_target || self.check_acquainted(conn).is_err() {
            return;
        }
        if let Some(settings) = self.settings.to_adopt(theirs) {
            self.stopping = true;
            self.refuse_all(RefusalReason::Unneeded, "it starts again with the network's settings", now);
            self.events.push_back(Event::Adopt(settings));
        }
    }

    /// Handles the other side's `Hello`.
    pub(super) fn handle_hello(&mut self, conn: ConnId, hello: Hello, now: Instant) {
        if hello.port == 0 {
            self.refuse_unexpected(conn, "hello without a port", now);
            return;
        }

        let Some(link) = self.conns.links.get_mut(&conn) else {
            return;
        };
        let peer = hello.name;
        let origin = link.origin.clone();
        link.hello = Some(hello);
        if let Err(end) = self.check_acquainted(conn) {
            self.turn_away(conn, end, now);
            return;
        }
        if let Origin::Target(target) = &origin {
            self.targets.leads_to(target, peer);
        }
        self.admit(conn, now);
        // Even a connection that is refused as a duplicate shows another address of its peer.
        self.update_addresses(peer, now);
    }

    /// Decides whether to admit a connection; called again when the one it waited for is gone.
    pub(super) fn admit(&mut self, conn: ConnId, now: Instant) {
        let Some(verdict) = self.conns.links.get(&conn).and_then(|link| self.judge().verdict(conn, link)) else {
            return;
        };
        match &verdict {
            Verdict::Admit | Verdict::Replace(_) | Verdict::Evict(_) | Verdict::Standby(_) => {
                self.greet(conn, now);
            }
            Verdict::Refuse(_) | Verdict::Contest(_) => {}
        }
        match verdict {
            Verdict::Admit => self.install(conn, InheritedState::default(), now),
            Verdict::Refuse(refusal) => self.end(conn, End::Refuse(refusal), now),
            Verdict::Replace(old) => self.replace(old, conn, now),
            Verdict::Evict(other) => {
                self.end(other, End::Refuse(self.judge().over_limit()), now);
                self.install(conn, InheritedState::default(), now);
            }
            Verdict::Standby(over) => {
                let deadline = now + STANDBY_TIMEOUT;
                self.set_stage(conn, Stage::Standby { over, deadline });
            }
            Verdict::Contest(over) => self.contest(over, conn, now),
        }
    }

    /// Makes `conn` the peer's connection in place of `old`, which is refused.
    pub(super) fn replace(&mut self, old: ConnId, conn: ConnId, now: Instant) {
        let inherited = self.conns.links.up(old).map_or_default(InheritedState::of);
        // The old connection is unlisted first, so that closing it does not disconnect the peer.
        self.conns.peers.retain(|_, active| *active != old);
        self.install(conn, inherited, now);
        let text = "another connection between the two was kept";
        self.refuse(old, RefusalReason::Duplicate, text, now);
    }

    /// Settles the contests over a connection whose peer has proved to be alive. Against another connection of the same
    /// run, a path that has worked must also prove by a reply that it still works in both directions.
    pub(super) fn handle_sign_of_life(&mut self, active: ConnId, is_reply: bool, now: Instant) {
        let Some(up) = self.conns.links.up(active).filter(|up| up.challenged) else {
            return;
        };
        let settles_duplicate = is_reply || !up.paths.has_worked();
        if let Some(up) = self.conns.links.up_mut(active) {
            up.challenged = !settles_duplicate;
        }

        for conn in self.waiting_for(active) {
            let Some((active_link, link)) = self.conns.links.get(&active).zip(self.conns.links.get(&conn)) else {
                return;
            };
            if !link.is_paused() {
                continue;
            }
            let active_run = run_of(active_link);
            let new_run = run_of(link);
            if active_run.uid == new_run.uid {
                if settles_duplicate {
                    let text = "the existing connection works";
                    self.refuse(conn, RefusalReason::Duplicate, text, now);
                }
            } else if active_run < new_run {
                self.end(conn, End::Refuse(clone_refusal(active_link.remote)), now);
            } else {
                self.end(active, End::Refuse(clone_refusal(link.remote)), now);
            }
        }
    }

    /// Returns the connections that wait for a decision on this one.
    pub(super) fn waiting_for(&self, over: ConnId) -> Vec<ConnId> {
        self.conns.links.iter().filter(|(_, link)| link.waits_for() == Some(over)).map(|(conn, _)| *conn).collect()
    }

    fn judge(&self) -> Judge<'_> {
        Judge {
            config: &self.config,
            conns: &self.conns,
            trust: &self.trust,
            budget: self.budget(),
            holds_off: self.holds_off.as_ref().map(|(_, why)| why.as_str()),
        }
    }

    /// Pauses `conn` until the peer of the active connection `over` has proved to be alive, or has failed to do so in
    /// time.
    fn contest(&mut self, over: ConnId, conn: ConnId, now: Instant) {
        let is_same_run = self.conns.links.get(&over).map(run_of) == self.conns.links.get(&conn).map(run_of);
        let Some(up) = self.conns.links.up_mut(over) else {
            return;
        };
        up.challenged = true;

        // A peer that dials again may have lost the path of the old connection, and frames wait for the new one.
        let liveness = up.paths.liveness();
        let timeout = match liveness.rtt() {
            _ if up.in_doubt.is_some() && !is_same_run => Duration::ZERO,
            Some(_) if is_same_run && !liveness.is_alive() => Duration::ZERO,
            Some(rtt) if is_same_run => SHORT_CONTEST_TIMEOUT + rtt * 2,
            // Nothing but that path could bring a sign of life.
            Some(rtt) if up.segments.is_detached() => (SHORT_CONTEST_TIMEOUT + rtt) * 2,
            Some(_) | None => CONTEST_TIMEOUT,
        };

        let can_send = up.keys.can_send();
        let deadline = now + timeout;
        self.set_stage(conn, Stage::Contest { over, deadline });
        if can_send {
            self.update_paths(over, |paths| paths.send_heartbeat_now(now), now);
        }
    }

    /// Makes a connection the active one for its peer.
    pub(super) fn install(&mut self, conn: ConnId, inherited: InheritedState, now: Instant) {
        let Some(hello) = self.conns.links.get(&conn).and_then(|link| link.hello.clone()) else {
            return;
        };
        // A connection without a common cipher has been refused already.
        let Some(Ok(suite)) = self.conns.links.get(&conn).map(|link| self.judge().cipher(link)) else {
            return;
        };
        let Some(link) = self.conns.links.get_mut(&conn) else {
            return;
        };

        let keys = Keys::new(suite, now);
        let mut up = Up::new(keys, Paths::new(link.first_paths(self.config.mtu, self.epoch), now), now);
        up.has_lanes = !link.is_punched();
        up.synced = inherited.synced;
        up.is_public = inherited.is_public;
        up.announced = inherited.announced || !self.conns.relays.contains(conn);
        let announced = up.announced;
        link.stage = Stage::Up(Box::new(up));

        let peer = hello.name;
        let remote = link.remote;
        let origin = link.origin.clone();
        if let Some(key) = link.key {
            self.targets.identify(key, peer);
            self.recognise(peer, &key);
        }
        if origin == Origin::Inbound {
            self.handshakes.record_admission(remote.ip(), now);
        }
        self.fail_if_other_peer(&origin, conn, peer, now);
        self.conns.peers.insert(peer, conn);
        self.targets.peer_connected(peer, conn);
        self.discovery.peer_connected(peer, conn);
        self.failures.connected(peer, remote);

        if announced {
            self.announce(conn, hello, now);
        }
        self.conns.released.push(conn);
        self.links_changed = true;
        self.peers_changed(now);

        // The options precede the key, so that the neighbour has them before it can send a datagram.
        self.send_path_options(conn, now);
        self.offer_key(conn, now);
        self.update_addresses(peer, now);
        self.update_datapath(conn, now);
    }

    fn set_stage(&mut self, conn: ConnId, stage: Stage) {
        if let Some(link) = self.conns.links.get_mut(&conn) {
            link.stage = stage;
        }
    }

    /// Ends all connections and makes none for a minute, because another live router with our name started before us.
    pub fn hold_off(&mut self, why: &str, now: Instant) {
        self.holds_off = Some((now + NAME_CLASH_HOLD_OFF, why.to_owned()));
        self.refuse_all(RefusalReason::Clone, why, now);
        self.finish(now);
    }

    /// Returns this host's membership, if it has a certificate.
    pub fn member(&self) -> Option<&Member> {
        self.trust.member()
    }

    /// Sets the certificate that this host presents and the authority that it checks peers against, and ends the
    /// connections that the authority does not allow.
    pub fn set_member(&mut self, member: Arc<Member>, now: Instant) {
        let are_all_checked =
            self.member().is_some_and(|before| before.is_enforced && member.authority.extends(&before.authority));
        self.trust.set_member(member, &mut self.rng, &mut self.events, now);
        if are_all_checked {
            return;
        }

        let mut refused = Vec::new();
        for (&conn, link) in self.conns.links.iter() {
            if let Err(refusal) = self.trust.check_certificate(link) {
                refused.push((link.up().is_some(), conn, refusal));
            }
        }
        // Connections waiting to replace another one are ended first.
        refused.sort_by_key(|(is_up, ..)| *is_up);
        for (_, conn, refusal) in refused {
            self.end(conn, End::Refuse(refusal), now);
        }
        self.finish(now);
    }

    /// Sets the invitations whose applicants get as far as [`Event::Application`], each with its key.
    pub fn set_invitations(&mut self, invitations: BTreeMap<InvitationId, Psk>) {
        if let Some(member) = self.trust.member() {
            let network = member.authority.fingerprint();
            Arc::make_mut(&mut self.credentials).joining = Joining::Host(network, invitations);
        }
    }

    /// Returns the certificates that other peers publish.
    pub fn certificates(&self) -> &BTreeMap<PeerName, Certificate> {
        &self.trust.certificates
    }

    /// Records the certificate that a peer publishes; `None` if it no longer publishes one.
    pub fn handle_certificate(&mut self, peer: PeerName, certificate: Option<Certificate>) {
        // A connection from before a conversion has presented no certificate, and may outlast its peer's entry in
        // gossip.
        let link = self.conns.peers.get(&peer).and_then(|conn| self.conns.links.get_mut(conn));
        if let Some((link, certificate)) = link.zip(certificate.as_ref()) {
            link.certificate = Some(Box::new(certificate.clone()));
        }
        match certificate {
            Some(certificate) => self.trust.certificates.insert(peer, certificate),
            None => self.trust.certificates.remove(&peer),
        };
    }

    /// Records the keys that a peer publishes for relayed frames; `None` if it no longer publishes any.
    pub fn handle_relay_keys(&mut self, peer: PeerName, keys: Option<PeerKeys>) {
        self.trust.tunnels.set_peer(peer, keys);
    }

    /// Returns the tunnels that seal and open relayed frames.
    pub fn tunnels(&self) -> &Tunnels {
        &self.trust.tunnels
    }

    /// Handles a message from an applicant, which may send only one.
    pub(super) fn handle_application(
        &mut self,
        conn: ConnId,
        invitation: InvitationId,
        message: Control,
        now: Instant,
    ) {
        let mut key = None;
        if let Some(link) = self.conns.links.get_mut(&conn) {
            // An applicant is sent no `Hello`, so `greeted` records that its one message has come.
            if !link.greeted {
                key = link.key;
            }
            link.greeted = true;
        }
        let (Control::Join(body), Some(static_key)) = (message, key) else {
            self.refuse_unexpected(conn, "message of an applicant", now);
            return;
        };
        self.events.push_back(Event::Application(Application { conn, invitation, static_key, body }));
    }

    /// Gives an applicant its answer, or the reason why it gets none, and ends its connection.
    pub fn answer_applicant(&mut self, conn: ConnId, answer: Result<Vec<u8>, String>, now: Instant) {
        match answer {
            Ok(answer) => {
                self.send_control(conn, &Control::Join(answer), now);
                self.refuse(conn, RefusalReason::Unneeded, "the applicant has its answer", now);
            }
            Err(why) => self.refuse(conn, RefusalReason::Invitation, &why, now),
        }
        self.finish(now);
    }
}

fn clone_refusal(other: SocketAddr) -> Refusal {
    let text = format!(
        "with {other}, which has the same key too, as after cloning a disk; run `weft reset --identity` on one of them"
    );
    Refusal::new(RefusalReason::Clone, text)
}

/// One run of a peer. Runs are ordered by start time, then by ID, and the earlier run has precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Run {
    started: Option<u64>,
    uid: Option<PeerUid>,
}

fn run_of(link: &Link) -> Run {
    let hello = link.hello.as_ref();
    Run { started: hello.map(|hello| hello.started), uid: hello.map(|hello| hello.uid) }
}

/// The time that the other side has to choose between two connections; longer than a contest there.
const STANDBY_TIMEOUT: Duration = Duration::from_secs(10);
/// The time that the peer of a contested connection has to prove that it is alive. It is asked over UDP at once; if UDP
/// is broken, a keepalive comes within 5.5 s.
const CONTEST_TIMEOUT: Duration = Duration::from_secs(6);
/// The contest timeout for a second connection of the same run, where a mistake costs little.
const SHORT_CONTEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The time for which a router stays off the mesh after a name clash; by then the other router may be gone or renamed.
const NAME_CLASH_HOLD_OFF: Duration = Duration::from_secs(60);
