//! Decides whether a connection is admitted, and which of two connections to a peer is kept.
//!
//! One connection per pair. When both dialled, the one begun by the smaller static key goes on; the
//! peer with the smaller key decides and closes the other one, so that the two never decide
//! differently. An established connection is never given up for another one of the same run, and
//! before a second run of a peer is believed (a restart, or a clone of its disk?) the first one is
//! asked for a sign of life.
//!
//! If two live routers have one name, as when a virtual machine is copied, the one that started later leaves the mesh
//! for a while, so that peers need not choose. A peer that has connections with both refuses the later one itself;
//! `Router::hold_off` is for two routers without a common neighbour.

use std::net::SocketAddr;

use weft_wire::control::{Hello, Refusal, RefusalReason, Suite};
use weft_wire::{PeerName, Subnet};

use super::connection_budget::{Budget, Slot};
use super::trust::Trust;
use super::{Conns, release};
use crate::ciphers::agree;
use crate::control::Side;
use crate::identity::name_of_key;
use crate::neighbours::link::Link;
use crate::{Config, ConnId};

/// The decision about a connection after its `Hello`.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Admit,
    Refuse(Refusal),
    /// The new connection replaces this one to the same peer.
    Replace(ConnId),
    /// The new connection evicts this less useful one to another peer.
    Evict(ConnId),
    /// The new connection is admitted unless this one proves to be alive.
    Contest(ConnId),
    /// The other side decides between the new connection and this one.
    Standby(ConnId),
}

/// A read-only view of the router that decides whether connections are admitted.
#[derive(Debug, Clone, Copy)]
pub(super) struct Judge<'a> {
    pub(super) config: &'a Config,
    pub(super) conns: &'a Conns,
    pub(super) trust: &'a Trust,
    pub(super) budget: Budget<'a>,
    /// The reason for refusing every connection, while this router holds off.
    pub(super) holds_off: Option<&'a str>,
}

impl Judge<'_> {
    /// Decides about a connection; `None` before its `Hello`.
    pub(super) fn verdict(&self, conn: ConnId, link: &Link) -> Option<Verdict> {
        let key = link.key?;
        let hello = link.hello.as_ref()?;
        if let Some(why) = self.holds_off {
            return Some(Verdict::Refuse(Refusal::new(RefusalReason::Clone, why)));
        }
        if let Err(refusal) = self.check(conn, link, &key, hello) {
            return Some(Verdict::Refuse(refusal));
        }

        let active = self.conns.peers.get(&hello.name).copied();
        let Some((active, active_link)) = active.and_then(|active| Some((active, self.conns.links.get(&active)?)))
        else {
            return Some(match self.budget.slot_for(hello.name) {
                Slot::Free => Verdict::Admit,
                Slot::InPlaceOf(other) => Verdict::Evict(other),
                Slot::None => Verdict::Refuse(self.over_limit()),
            });
        };

        if active_link.key != Some(key) {
            return Some(Verdict::Refuse(name_clash(active_link.remote)));
        }
        if active_link.hello.as_ref().map(|active_hello| active_hello.uid) != Some(hello.uid) {
            return Some(Verdict::Contest(active));
        }
        match (link.is_punched(), active_link.is_punched()) {
            (true, false) => {
                let text = "there is a connection that is not relayed";
                let refusal = Refusal::new(RefusalReason::Duplicate, text);
                return Some(Verdict::Refuse(refusal));
            }
            (false, true) => return Some(Verdict::Replace(active)),
            (true, true) | (false, false) => {}
        }
        Some(self.choose(link, (key, hello.name), active, active_link))
    }

    /// Runs the checks that do not depend on other connections.
    fn check(&self, conn: ConnId, link: &Link, key: &[u8; 32], hello: &Hello) -> Result<(), Refusal> {
        self.check_not_ourselves(key, hello)?;
        release::check(hello)?;
        self.trust.check_certificate(link)?;
        self.check_relayed(conn, key, hello)?;
        self.check_pools(hello)?;
        self.cipher(link)?;
        Ok(())
    }

    /// Chooses between two connections with the same run of a peer.
    ///
    /// The side with the smaller key keeps one that works, else the one it dialled itself,
    /// else the first one. The other side follows: it switches to the new one when the first
    /// message arrives on it, except where the first side would keep the older one anyhow. In that
    /// case messages may date from before it saw the older one, so only that one's silence counts.
    fn choose(&self, link: &Link, peer: ([u8; 32], PeerName), active: ConnId, active_link: &Link) -> Verdict {
        let we_decide = (*self.config.identity.public(), self.config.name) < peer;
        match (we_decide, link.side, active_link.side) {
            (true, _, _)
                if active_link.is_established() || active_link.up().is_some_and(|up| up.paths.is_failing()) =>
            {
                Verdict::Contest(active)
            }
            (true, Side::Initiator, Side::Responder) => Verdict::Replace(active),
            (true, _, _) => {
                let text = "another connection between the two is being made";
                Verdict::Refuse(Refusal::new(RefusalReason::Duplicate, text))
            }
            (false, Side::Initiator, Side::Responder) => Verdict::Contest(active),
            (false, _, _) => Verdict::Standby(active),
        }
    }

    /// Refuses a connection to this router itself, or to another one with its key or name.
    fn check_not_ourselves(&self, key: &[u8; 32], hello: &Hello) -> Result<(), Refusal> {
        let is_our_key = key == self.config.identity.public();
        if is_our_key && hello.uid == self.config.uid {
            let text = "this address leads back to the router that dialled it";
            return Err(Refusal::new(RefusalReason::OwnAddress, text));
        }
        if hello.name != self.config.name {
            return Ok(());
        }
        if is_our_key {
            let text = "both ends have the same key and name, as after cloning a disk; \
                        run `weft reset --identity` on one of them";
            return Err(Refusal::new(RefusalReason::Clone, text));
        }
        let text = "both ends have the same name; give one of them another --name";
        Err(Refusal::new(RefusalReason::NameClash, text))
    }

    /// Chooses the cipher for a connection's frames from those that both ends support.
    pub(super) fn cipher(&self, link: &Link) -> Result<Suite, Refusal> {
        let ours = &self.config.ciphers;
        let theirs = &link.ciphers;
        agree(ours, theirs).ok_or_else(|| {
            let ours = cipher_names(ours);
            let theirs = cipher_names(theirs);
            let text = format!(
                "no cipher in common: {ours} here, {theirs} at the other end; give both one of the same with --ciphers"
            );
            Refusal::new(RefusalReason::Protocol, text)
        })
    }

    /// Checks that the two peers' pools are identical or disjoint. A pool that only one peer has is joined by the
    /// other.
    fn check_pools(&self, hello: &Hello) -> Result<(), Refusal> {
        for ours in &self.config.pools {
            if let Some(theirs) = hello.pools.iter().find(|theirs| pools_clash(ours, theirs)) {
                let text = format!("{ours} here, {theirs} at the other end; both need the same --ipalloc-range");
                return Err(Refusal::new(RefusalReason::Range, text));
            }
        }
        Ok(())
    }

    pub(super) fn over_limit(&self) -> Refusal {
        let limit = self.config.conn_limit;
        let text = format!("the limit is {limit} connections; connect to other peers, or see --conn-limit");
        Refusal::new(RefusalReason::Limit, text)
    }

    /// Checks that the peer at the other end of a relayed connection is the intended one.
    fn check_relayed(&self, conn: ConnId, key: &[u8; 32], hello: &Hello) -> Result<(), Refusal> {
        let Some(meant) = self.conns.relays.peer(conn) else {
            return Ok(());
        };
        if hello.name != meant {
            let text = format!("{meant} was expected, but {} answered", hello.name);
            return Err(Refusal::new(RefusalReason::Protocol, text));
        }
        if name_of_key(key) != meant {
            let text = "relayed connections need peer names that are derived from keys: \
                        a relay could impersonate a peer that has a custom --name";
            return Err(Refusal::new(RefusalReason::NameClash, text));
        }
        Ok(())
    }
}

fn cipher_names(suites: &[Suite]) -> String {
    suites.iter().map(|suite| suite.label()).collect::<Vec<_>>().join(", ")
}

/// Returns whether two pools in CIDR form overlap without being identical.
fn pools_clash(ours: &str, theirs: &str) -> bool {
    match (ours.parse::<Subnet>(), theirs.parse::<Subnet>()) {
        (Ok(our_subnet), Ok(their_subnet)) => ours != theirs && our_subnet.overlaps(their_subnet),
        _ => false,
    }
}

fn name_clash(with: SocketAddr) -> Refusal {
    let text = format!("with {with}, which has the same name and another key; give one of them another --name");
    Refusal::new(RefusalReason::NameClash, text)
}
