//! Which connection to a peer is kept.
//!
//! One connection per pair. When both dialled, the one begun by the smaller static key goes on; the
//! peer with the smaller key decides and closes the other one, so that the two never decide
//! differently. An established connection is never given up for another one of the same run, and
//! before a second run of a peer is believed (a restart, or a clone of its disk?) the first one is
//! asked for a sign of life.
//!
//! Two live routers with one name, as when a virtual machine is copied: the one that started later leaves the mesh for
//! a while, so that peers need not choose.
//!
//! Peers that have connections with both refuse the later one themselves (`admission.rs`); this is for two routers
//! without a common neighbour.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use weft_wire::control::{Hello, Refusal, RefusalReason, Suite};
use weft_wire::{Cidr, PeerName, PeerUid};

use super::Router;
use super::connection_budget::Slot;
use super::teardown::{End, InheritedState};
use crate::ciphers::{agree, of_silent};
use crate::control::Side;
use crate::key_rotation::Keys;
use crate::neighbours::link::{Link, Origin, Stage, Up};
use crate::probes::liveness::Liveness;
use crate::probes::path_mtu::PathMtu;
use crate::{ConnId, Event};

/// The decision about a connection after its `Hello`.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Admit,
    Refuse(Refusal),
    /// Replaces this connection.
    Replace(ConnId),
    /// Evicts this less useful connection to another peer.
    Evict(ConnId),
    /// Admitted unless this connection proves alive.
    Contest(ConnId),
    /// The other side decides between it and this one.
    Standby(ConnId),
}

impl Router {
    /// Handles the other side's `Hello`.
    pub(super) fn meet(&mut self, conn: ConnId, hello: Hello, now: Instant) {
        if hello.port == 0 {
            return self.not_due(conn, "hello without a port", now);
        }
        self.adopt_from_hello(conn, &hello, now);
        let Some(link) = self.conns.links.get_mut(&conn) else {
            return;
        };
        if let Origin::Target(target) = &link.origin {
            self.targets.leads_to(target, hello.name);
        }
        link.hello = Some(hello);
        self.admit(conn, now);
    }

    /// Decides whether to admit a connection; called again when the one it waited for is gone.
    pub(super) fn admit(&mut self, conn: ConnId, now: Instant) {
        let link = self.conns.links.get(&conn);
        let Some(verdict) = link.and_then(|link| self.judge(conn, link)) else {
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
                self.end(other, End::Refuse(self.over_limit()), now);
                self.install(conn, InheritedState::default(), now);
            }
            Verdict::Standby(over) => {
                let deadline = now + STANDBY;
                self.set_stage(conn, Stage::Standby { over, deadline });
            }
            Verdict::Contest(over) => self.contest(over, conn, now),
        }
    }

    /// Makes `conn` the peer's connection in place of `old`, which is refused.
    pub(super) fn replace(&mut self, old: ConnId, conn: ConnId, now: Instant) {
        let up = self.conns.links.up(old);
        let before = up.map(InheritedState::of).unwrap_or_default();
        // Unlisted first, so that closing it does not disconnect the peer.
        self.conns.peers.retain(|_, held| *held != old);
        self.install(conn, before, now);
        let text = "another connection between the two was kept";
        self.refuse(old, RefusalReason::Duplicate, text, now);
    }

    /// The peer of a connection has proved alive, which settles a contest for it. Against another connection of the same
    /// run, a path that has worked must also prove that it still does both ways, by a reply.
    pub(super) fn sign_of_life(&mut self, held: ConnId, is_reply: bool, now: Instant) {
        let Some(up) = self.conns.links.up(held).filter(|up| up.challenged) else {
            return;
        };
        let settles_duplicate = is_reply || up.carrier().rtt().is_none();
        if let Some(up) = self.conns.links.up_mut(held) {
            up.challenged = !settles_duplicate;
        }
        for conn in self.waiting_for(held) {
            let Some((holder, link)) = self.conns.links.get(&held).zip(self.conns.links.get(&conn)) else {
                return;
            };
            let (ours, theirs) = (run_of(holder), run_of(link));
            let (there, here) = (holder.remote, link.remote);
            if !link.is_held() {
                continue;
            }
            if ours.1 == theirs.1 {
                if settles_duplicate {
                    let text = "the existing connection works";
                    self.refuse(conn, RefusalReason::Duplicate, text, now);
                }
            } else if ours < theirs {
                self.end(conn, End::Refuse(clone_of(there)), now);
            } else {
                self.end(held, End::Refuse(clone_of(here)), now);
            }
        }
    }

    /// Connections that wait for a decision on this one.
    pub(super) fn waiting_for(&self, over: ConnId) -> Vec<ConnId> {
        self.conns.links.iter().filter(|(_, link)| link.waits_for() == Some(over)).map(|(conn, _)| *conn).collect()
    }

    fn judge(&self, conn: ConnId, link: &Link) -> Option<Verdict> {
        let (key, hello) = (link.key?, link.hello.as_ref()?);
        if let Some(refusal) = self.holding_off() {
            return Some(Verdict::Refuse(refusal));
        }
        if let Err(refusal) = self
            .check_us(&key, hello)
            .and_then(|()| self.check_certificate(link))
            .and_then(|()| self.check_relayed(conn, &key, hello))
            .and_then(|()| self.check_pools(hello))
            .and_then(|()| self.cipher(conn, hello).map(drop))
        {
            return Some(Verdict::Refuse(refusal));
        }
        let held = self.conns.peers.get(&hello.name).copied();
        let Some((held, holder)) = held.and_then(|held| Some((held, self.conns.links.get(&held)?))) else {
            return Some(match self.slot_for(hello.name) {
                Slot::Free => Verdict::Admit,
                Slot::InPlaceOf(other) => Verdict::Evict(other),
                Slot::None => Verdict::Refuse(self.over_limit()),
            });
        };
        if holder.key != Some(key) {
            return Some(Verdict::Refuse(name_clash(holder.remote)));
        }
        if holder.hello.as_ref().map(|holding| holding.uid) != Some(hello.uid) {
            return Some(Verdict::Contest(held));
        }
        let relays = &self.conns.relays;
        match (relays.contains(conn), relays.contains(held)) {
            (true, false) => {
                let text = "there is a connection that is not relayed";
                let refusal = Refusal::new(RefusalReason::Duplicate, text);
                return Some(Verdict::Refuse(refusal));
            }
            (false, true) => return Some(Verdict::Replace(held)),
            (true, true) | (false, false) => {}
        }
        Some(self.choose(link, (key, hello.name), held, holder))
    }

    /// Two connections with the same run of a peer.
    ///
    /// The side with the smaller key keeps one that works, else the one it dialled itself,
    /// else the first one. The other side follows: it switches to the new one when the first
    /// message arrives on it, except where the first side would keep the older one anyhow. In that
    /// case messages may date from before it saw the older one, so only that one's silence counts.
    fn choose(&self, link: &Link, peer: ([u8; 32], PeerName), held: ConnId, holder: &Link) -> Verdict {
        let we_decide = (*self.config.identity.public(), self.config.name) < peer;
        match (we_decide, link.side, holder.side) {
            (true, _, _) if holder.is_established() || holder.up().is_some_and(Up::is_failing) => {
                Verdict::Contest(held)
            }
            (true, Side::Initiator, Side::Responder) => Verdict::Replace(held),
            (true, _, _) => {
                let text = "another connection between the two is being made";
                Verdict::Refuse(Refusal::new(RefusalReason::Duplicate, text))
            }
            (false, Side::Initiator, Side::Responder) => Verdict::Contest(held),
            (false, _, _) => Verdict::Standby(held),
        }
    }

    /// Refuses a connection to this router itself, or to another one with its key or name.
    fn check_us(&self, key: &[u8; 32], hello: &Hello) -> Result<(), Refusal> {
        let ours = key == self.config.identity.public();
        if ours && hello.uid == self.config.uid {
            let text = "this address leads back to the router that dialled it";
            return Err(Refusal::new(RefusalReason::OwnAddress, text));
        }
        if hello.name != self.config.name {
            return Ok(());
        }
        if ours {
            let text = "both ends have the same key and name, as after cloning a disk; \
                        run `weft reset --identity` on one of them";
            return Err(Refusal::new(RefusalReason::Clone, text));
        }
        let text = "both ends have the same name; give one of them another --name";
        Err(Refusal::new(RefusalReason::NameClash, text))
    }

    /// The cipher for a connection's frames: one that both ends support.
    fn cipher(&self, conn: ConnId, hello: &Hello) -> Result<Suite, Refusal> {
        let link = self.conns.links.get(&conn);
        let listed = link.map(|link| link.ciphers.as_slice());
        let theirs = listed.filter(|listed| !listed.is_empty());
        let (ours, theirs) = (&self.config.ciphers, theirs.unwrap_or(of_silent(hello.aes)));
        agree(ours, theirs).ok_or_else(|| {
            let names = |of: &[Suite]| of.iter().map(|suite| suite.label()).collect::<Vec<_>>();
            let (ours, theirs) = (names(ours).join(", "), names(theirs).join(", "));
            let text = format!(
                "no cipher in common: {ours} here, {theirs} at the other end; give both one of the same with --ciphers"
            );
            Refusal::new(RefusalReason::Protocol, text)
        })
    }

    /// The two peers' pools must be identical or disjoint; a pool that only one has is joined by the other.
    fn check_pools(&self, hello: &Hello) -> Result<(), Refusal> {
        let clash = |ours: &str, theirs: &str| {
            let both = ours.parse::<Cidr>().ok().zip(theirs.parse().ok());
            ours != theirs && both.is_some_and(|(ours, theirs)| ours.overlaps(theirs))
        };
        for ours in &self.config.pools {
            if let Some(theirs) = hello.pools.iter().find(|theirs| clash(ours, theirs)) {
                let text = format!("{ours} here, {theirs} at the other end; both need the same --ipalloc-range");
                return Err(Refusal::new(RefusalReason::Range, text));
            }
        }
        Ok(())
    }

    fn over_limit(&self) -> Refusal {
        let limit = self.config.conn_limit;
        let text = format!("the limit is {limit} connections; connect to other peers, or see --conn-limit");
        Refusal::new(RefusalReason::Limit, text)
    }

    fn contest(&mut self, over: ConnId, conn: ConnId, now: Instant) {
        let run = |conn| self.conns.links.get(&conn).map(run_of);
        let is_same_run = run(over) == run(conn);
        let Some(up) = self.conns.links.up_mut(over) else {
            return;
        };
        up.challenged = true;
        // A peer that dials again may have lost the path of the old connection, and frames wait for the new one.
        let patience = match up.carrier().rtt().filter(|_| is_same_run) {
            Some(_) if !up.carrier().is_alive() => Duration::ZERO,
            Some(rtt) => SHORT_CONTEST + rtt * 2,
            None => CONTEST,
        };
        if up.keys.can_send() {
            let (stream, liveness) = up.carrier_mut();
            liveness.handle_no_traffic(now);
            let (conn, heartbeat) = (stream.unwrap_or(over), liveness.probe(now));
            self.events.push_back(Event::SendHeartbeat { conn, heartbeat });
        }
        let deadline = now + patience;
        self.set_stage(conn, Stage::Contest { over, deadline });
    }

    /// Makes a connection the active one for its peer.
    pub(super) fn install(&mut self, conn: ConnId, before: InheritedState, now: Instant) {
        let link = self.conns.links.get(&conn);
        let Some(hello) = link.and_then(|link| link.hello.clone()) else {
            return;
        };
        // A connection without one was refused.
        let Ok(suite) = self.cipher(conn, &hello) else {
            return;
        };
        let Some(link) = self.conns.links.get_mut(&conn) else {
            return;
        };
        let keys = Keys::new(suite, now);
        let liveness = Liveness::new(self.epoch, link.datagrams_to(), now);
        let path = PathMtu::new(self.config.mtu, now);
        let mut up = Up::new(keys, liveness, path, now);
        up.has_more_paths = link.knows_paths && !self.conns.relays.contains(conn);
        up.synced = before.synced;
        up.is_public = before.is_public;
        up.announced = before.announced || !self.conns.relays.contains(conn);
        let announced = up.announced;
        link.stage = Stage::Up(Box::new(up));
        let (peer, remote, origin) = (hello.name, link.remote, link.origin.clone());
        if let Some(key) = link.key {
            self.targets.identify(key, peer);
        }
        if origin == Origin::Inbound {
            self.handshakes.let_in(remote.ip(), now);
        }
        self.found_another(&origin, conn, peer, now);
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
        self.offer_key(conn, now);
        self.update_datapath(conn, now);
    }

    fn set_stage(&mut self, conn: ConnId, stage: Stage) {
        if let Some(link) = self.conns.links.get_mut(&conn) {
            link.stage = stage;
        }
    }

    /// Another live router with our name started before us: ends all connections and makes none for a minute.
    pub fn hold_off(&mut self, why: &str, now: Instant) {
        self.holds_off = Some((now + HOLD_OFF, why.to_owned()));
        self.refuse_all(RefusalReason::Clone, why, now);
        self.finish(now);
    }

    /// Why every connection is refused, while this router holds off.
    pub(super) fn holding_off(&self) -> Option<Refusal> {
        let (_, why) = self.holds_off.as_ref()?;
        Some(Refusal::new(RefusalReason::Clone, why))
    }
}

fn name_clash(with: SocketAddr) -> Refusal {
    let text = format!("with {with}, which has the same name and another key; give one of them another --name");
    Refusal::new(RefusalReason::NameClash, text)
}

fn clone_of(other: SocketAddr) -> Refusal {
    let text = format!(
        "with {other}, which has the same key too, as after cloning a disk; run `weft reset --identity` on one of them"
    );
    Refusal::new(RefusalReason::Clone, text)
}

/// The precedence of a peer's runs: by start time, then by number.
fn run_of(link: &Link) -> (Option<u64>, Option<PeerUid>) {
    let hello = link.hello.as_ref();
    (hello.map(|hello| hello.started), hello.map(|hello| hello.uid))
}

/// How long the other side may take to decide; longer than a contest there.
const STANDBY: Duration = Duration::from_secs(10);
/// How long the peer of a contested connection has to show that it lives. Over UDP it is asked at
/// once; if that is broken, a control heartbeat comes within 5 s.
const CONTEST: Duration = Duration::from_secs(6);
/// The same for a second connection of the same run, where a mistake costs little.
const SHORT_CONTEST: Duration = Duration::from_secs(1);
/// How long to hold off: by then the other router may be gone or renamed.
const HOLD_OFF: Duration = Duration::from_secs(60);
