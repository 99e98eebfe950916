//! Connections whose handshake had no password: who is admitted, and how a host that waits is found.
//!
//! [`crate::pairing`] describes the method. When a name answers for the first time, its connection waits for an
//! *inquiry*: the other targets are dialled, since one of them may know another key for that name.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_wire::PeerName;
use weft_wire::control::{Refusal, RefusalReason};

use super::Router;
use super::teardown::End;
use crate::control::Proof;
use crate::neighbours::link::{Link, Origin};
use crate::pairing::{Acquaintances, Finding, FormerHost, KeyHash, Naming};
use crate::{ConnId, Event, Psk, Reason, Target, TargetState};

/// The wait for what the other targets know of the names that have just answered.
#[derive(Debug)]
pub(super) struct Inquiry {
    pub(super) deadline: Instant,
    /// The targets that have answered since the start, each with its key.
    answers: BTreeMap<Target, KeyHash>,
    /// The dialled connections that go on at the end.
    held: Vec<ConnId>,
}

impl Router {
    /// Admits these hosts without a password from now on, and those that answer at the targets which are not used up.
    pub fn start_pairing(&mut self, acquaintances: Acquaintances) {
        let credentials = Arc::make_mut(&mut self.credentials);
        credentials.pairs = true;
        credentials.findings = acquaintances.findings();
        self.acquaintances = acquaintances;
        let links = self.conns.links.values().filter(|link| link.up().is_some());
        for (peer, key) in Vec::from_iter(links.filter_map(|link| link.name().zip(link.key))) {
            self.recognise(peer, &key);
        }
    }

    /// Admits nobody without a password from now on; existing connections stay. The targets are dialled again, since
    /// their refusals advise a `weft connect` that no longer helps.
    pub fn stop_pairing(&mut self, now: Instant) {
        self.targets.hurry(|_| true, now);
        Arc::make_mut(&mut self.credentials).pairs = false;
        self.acquaintances = Acquaintances::default();
    }

    /// Returns the hosts that are admitted without a password.
    pub fn acquaintances(&self) -> &Acquaintances {
        &self.acquaintances
    }

    /// Generates a password for a network that has none yet.
    pub fn generate_password(&mut self) -> Psk {
        Psk::generate(&mut self.rng)
    }

    /// Lets each of these names admit the host that answers next, because the operator has given it again.
    pub fn renew_names(&mut self, names: &[Target]) {
        // The name of a connected host is not dialled, and would stay unused until another host has that address.
        let connected = self.targets().into_iter().filter(|status| status.state == TargetState::Connected);
        let connected: BTreeSet<Target> = connected.map(|status| status.target).collect();
        for name in names {
            if self.acquaintances.names.contains_key(name) && !connected.contains(name) {
                self.set_naming(name.clone(), Naming::Renewed);
            }
        }
    }

    /// Stops admitting a former host without a password, because the operator has removed it.
    pub fn forget_former_host(&mut self, host: PeerName) {
        if self.acquaintances.former.remove(&host).is_some() {
            self.acquaintances_changed();
        }
    }

    /// Stops recognising former hosts by their last addresses, which may have passed on.
    pub fn forget_former_addresses(&mut self) {
        let mut has_changed = false;
        for host in self.acquaintances.former.values_mut() {
            if let FormerHost::Unseen(addresses) = host {
                has_changed |= !std::mem::take(addresses).is_empty();
            }
        }
        if has_changed {
            self.acquaintances_changed();
        }
    }

    /// Handles the key that has answered at a target, and what that host has found at its own names. Returns whether
    /// the connection has to wait for the end of an inquiry.
    pub(super) fn handle_answer(
        &mut self,
        conn: ConnId,
        name: &Target,
        key: &[u8; 32],
        findings: &[Finding],
        now: Instant,
    ) -> bool {
        if !self.credentials.pairs {
            return false;
        }
        let key = KeyHash::of(key);
        let mut has_changed = self.acquaintances.expect(name, key);
        for other in self.unused_names() {
            has_changed |= self.acquaintances.hear(&other, findings);
        }
        if has_changed {
            self.acquaintances_changed();
        }
        match self.acquaintances.names.get(name) {
            Some(Naming::Renewed) => self.set_naming(name.clone(), Naming::Admits(key)),
            Some(Naming::Expects(_)) if self.inquiry.is_none() => {
                self.inquiry =
                    Some(Inquiry { deadline: now + INQUIRY_TIMEOUT, answers: BTreeMap::new(), held: Vec::new() });
                self.targets.hurry(|_| true, now);
            }
            Some(_) | None => {}
        }

        let must_wait = self.acquaintances.is_unused(name) && self.check_acquainted(conn).is_err();
        let targets = self.targets();
        let Some(inquiry) = &mut self.inquiry else {
            return false;
        };
        inquiry.answers.insert(name.clone(), key);
        inquiry.held.extend(must_wait.then_some(conn));
        let mut dialled =
            targets.iter().filter(|status| matches!(status.state, TargetState::Waiting | TargetState::Dialling));
        if dialled.all(|status| inquiry.answers.contains_key(&status.target)) {
            self.end_inquiry(now);
        }
        must_wait
    }

    /// Lets each name that has answered admit its key, unless another was found there, and goes on with the connections.
    pub(super) fn end_inquiry(&mut self, now: Instant) {
        let Some(Inquiry { answers, held, .. }) = self.inquiry.take() else {
            return;
        };
        for (name, key) in answers {
            let naming = self.acquaintances.names.get(&name);
            if naming == Some(&Naming::Expects(key)) || naming == Some(&Naming::Renewed) {
                self.set_naming(name, Naming::Admits(key));
            }
        }
        for conn in held {
            self.introduce(conn, now);
        }
    }

    /// Records the key of a connected peer: for the renewed names that lead to it, which are not dialled while it is
    /// there, and for a former host that was known only by its name.
    pub(super) fn recognise(&mut self, peer: PeerName, key: &[u8; 32]) {
        if !self.credentials.pairs {
            return;
        }
        let key = KeyHash::of(key);
        for status in self.targets().into_iter().filter(|status| status.peer == Some(peer)) {
            if self.acquaintances.names.get(&status.target) == Some(&Naming::Renewed) {
                self.set_naming(status.target, Naming::Admits(key));
            }
        }
        if let Some(host @ FormerHost::Unseen(_)) = self.acquaintances.former.get_mut(&peer) {
            *host = FormerHost::Key(key);
            self.acquaintances_changed();
        }
    }

    /// Returns whether one of the targets admits this key.
    pub(super) fn has_named(&self, key: &[u8; 32]) -> bool {
        let naming = Naming::Admits(KeyHash::of(key));
        self.targets.all().any(|name| self.acquaintances.names.get(name) == Some(&naming))
    }

    /// Checks that the other side of a connection has a password, or needs none. Fails with the connection's end.
    pub(super) fn check_acquainted(&self, conn: ConnId) -> Result<(), End> {
        let Some(link @ Link { key: Some(key), proof: Some(proof), .. }) = self.conns.links.get(&conn) else {
            return Err(End::Closed(Reason::Abandoned));
        };
        // The verdict refuses such a connection, and tells our own address from a clone.
        let is_ours = key == self.config.identity.public() && link.name().is_none_or(|name| name == self.config.name);
        match proof {
            Proof::Password => Ok(()),
            Proof::Key if is_ours || self.has_named(key) => Ok(()),
            _ if self.acquaintances.is_former(key, link.remote.ip(), link.name()) => Ok(()),
            Proof::Key => Err(self.end_of_stranger(link)),
            Proof::KeyOfOpenHost => Err(End::Refuse(Refusal::new(RefusalReason::Version, OPEN_HOST))),
        }
    }

    /// Refuses a stranger, and looks for it at the targets that are not used up, since it may just have started.
    pub(super) fn turn_away(&mut self, conn: ConnId, end: End, now: Instant) {
        self.end(conn, end, now);
        let at = match self.last_search {
            Some(due) if due > now => due,
            Some(last) => now.max(last + SEARCH_INTERVAL),
            None => now,
        };
        self.last_search = Some(at);
        self.targets.hurry(|name| self.acquaintances.is_unused(name), at);
    }

    fn unused_names(&self) -> Vec<Target> {
        self.targets.all().filter(|name| self.acquaintances.is_unused(name)).cloned().collect()
    }

    fn set_naming(&mut self, name: Target, naming: Naming) {
        self.acquaintances.names.insert(name, naming);
        self.acquaintances_changed();
    }

    fn acquaintances_changed(&mut self) {
        self.acquaintances.trim(|name| self.targets.all().any(|target| target == name));
        Arc::make_mut(&mut self.credentials).findings = self.acquaintances.findings();
        self.events.push_back(Event::TargetsChanged);
    }

    fn end_of_stranger(&self, link: &Link) -> End {
        let refusal = Refusal::new(RefusalReason::NotNamed, "another host was expected at this address");
        match (&link.origin, &link.hello) {
            (Origin::Inbound, Some(hello)) => {
                let mut address = Target::from(SocketAddr::new(link.remote.ip().to_canonical(), hello.port));
                address.port.take_if(|port| *port == self.config.port);
                let refusal = Refusal::new(RefusalReason::NotNamed, address.to_string());
                End::Stranger(refusal, Reason::Waiting { nickname: hello.nickname.to_string(), address })
            }
            (Origin::Target(name), _) => End::Stranger(refusal, Reason::NameUsed(name.clone())),
            (Origin::Inbound | Origin::Discovered(_) | Origin::Relayed { .. }, _) => {
                End::Stranger(refusal.clone(), Reason::RefusedByUs(refusal))
            }
        }
    }
}

/// The text with which a host of an open network is refused.
const OPEN_HOST: &str = "one end runs weft 0.5.0 or older without a password, which admits anybody: upgrade it (an older one to 0.5.0 first), and run `weft connect` on both";
/// The time that the other targets have to answer: the three round trips of a handshake around half the world.
const INQUIRY_TIMEOUT: Duration = Duration::from_millis(1500);
/// The least time between two searches, which bounds the dials that a stranger can cause.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);
