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
//! Peers that have connections with both refuse the later one themselves; this is for two routers
//! without a common neighbour.

use std::net::SocketAddr;

use weft_wire::control::{Hello, Refusal, RefusalReason, Suite};
use weft_wire::{PeerName, Subnet};

use super::Conns;
use super::connection_budget::{Budget, Slot};
use super::trust::Trust;
use crate::ciphers::{agree, of_silent};
use crate::control::Side;
use crate::identity::name_of_key;
use crate::neighbours::link::Link;
use crate::{Config, ConnId};

/// The decision about a connection after its `Hello`.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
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

/// Decides about connections, and changes nothing.
#[derive(Debug, Clone, Copy)]
pub(super) struct Judge<'a> {
    pub(super) config: &'a Config,
    pub(super) conns: &'a Conns,
    pub(super) trust: &'a Trust,
    pub(super) budget: Budget<'a>,
    /// Why every connection is refused, while this router holds off.
    pub(super) holds_off: Option<&'a str>,
}

impl Judge<'_> {
    /// The decision about a connection; `None` before its `Hello`.
    pub(super) fn verdict(&self, conn: ConnId, link: &Link) -> Option<Verdict> {
        let (key, hello) = (link.key?, link.hello.as_ref()?);
        if let Some(why) = self.holds_off {
            return Some(Verdict::Refuse(Refusal::new(RefusalReason::Clone, why)));
        }
        if let Err(refusal) = self
            .check_us(&key, hello)
            .and_then(|()| self.trust.check_certificate(link))
            .and_then(|()| self.check_relayed(conn, &key, hello))
            .and_then(|()| self.check_pools(hello))
            .and_then(|()| self.cipher(conn, hello).map(drop))
        {
            return Some(Verdict::Refuse(refusal));
        }
        let held = self.conns.peers.get(&hello.name).copied();
        let Some((held, holder)) = held.and_then(|held| Some((held, self.conns.links.get(&held)?))) else {
            return Some(match self.budget.slot_for(hello.name) {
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
        match (link.is_punched(), holder.is_punched()) {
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
            (true, _, _) if holder.is_established() || holder.up().is_some_and(|up| up.paths.is_failing()) => {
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
    pub(super) fn cipher(&self, conn: ConnId, hello: &Hello) -> Result<Suite, Refusal> {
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
            let both = ours.parse::<Subnet>().ok().zip(theirs.parse().ok());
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

fn name_clash(with: SocketAddr) -> Refusal {
    let text = format!("with {with}, which has the same name and another key; give one of them another --name");
    Refusal::new(RefusalReason::NameClash, text)
}
