//! Quarantine: for a while, nobody else gets the addresses that a peer had in use when it was taken over.
//!
//! The peer may only have been cut off, and its containers still be alive. When it returns, it claims their
//! addresses and gets them back.
//!
//! Invariant: there are at most [`MAX_QUARANTINES`], each with at most as many addresses as fit a message.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use weft_wire::codec::Writer;
use weft_wire::{Malformed, PeerName};

use crate::addr::Addr;
use crate::codec::{Field, Input, write_list};
use crate::decision::MAX_TAKEN;

/// The most quarantines at a time. One more ends the oldest.
pub(crate) const MAX_QUARANTINES: usize = 64;

/// The quarantine after one takeover, as it is saved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Quarantine {
    /// The peers that were taken over, in order. They can have the addresses back.
    pub peers: Vec<PeerName>,
    /// The addresses, in order.
    pub addrs: Vec<Addr>,
    /// How many seconds are left.
    pub seconds: u64,
}

/// All quarantines.
#[derive(Debug, Clone, Default)]
pub(crate) struct Quarantines {
    lists: Vec<List>,
    /// All addresses of the lists.
    addrs: BTreeSet<Addr>,
}

#[derive(Debug, Clone)]
struct List {
    peers: BTreeSet<PeerName>,
    addrs: BTreeSet<Addr>,
    until: Duration,
}

impl Quarantines {
    /// Restores saved quarantines at this uptime.
    pub(crate) fn load(saved: Vec<Quarantine>, uptime: Duration) -> Self {
        let list = |saved: Quarantine| List {
            peers: saved.peers.into_iter().collect(),
            addrs: saved.addrs.into_iter().collect(),
            until: uptime + Duration::from_secs(saved.seconds),
        };
        let mut all = Self::default();
        all.lists.extend(saved.into_iter().map(list));
        all.refresh();
        all
    }

    pub(crate) fn saved(&self, uptime: Duration) -> Vec<Quarantine> {
        let saved = |list: &List| Quarantine {
            peers: list.peers.iter().copied().collect(),
            addrs: list.addrs.iter().copied().collect(),
            seconds: list.until.saturating_sub(uptime).as_secs(),
        };
        self.lists.iter().map(saved).collect()
    }

    pub(crate) fn add(&mut self, peers: BTreeSet<PeerName>, addrs: BTreeSet<Addr>, until: Duration) {
        if addrs.is_empty() {
            return;
        }
        if self.lists.len() == MAX_QUARANTINES {
            self.lists.remove(0);
        }
        self.lists.push(List { peers, addrs, until });
        self.refresh();
    }

    /// Ends the quarantines that are over; returns whether there were any.
    pub(crate) fn expire(&mut self, uptime: Duration) -> bool {
        let before = self.lists.len();
        self.lists.retain(|list| uptime < list.until);
        let any = self.lists.len() < before;
        if any {
            self.refresh();
        }
        any
    }

    /// The uptime at which the next one ends.
    pub(crate) fn next(&self) -> Option<Duration> {
        self.lists.iter().map(|list| list.until).min()
    }

    /// All addresses in quarantine.
    pub(crate) const fn addrs(&self) -> &BTreeSet<Addr> {
        &self.addrs
    }

    /// The peer that an address in quarantine is kept for, if that is not this one.
    pub(crate) fn reserved_for_other(&self, addr: Addr, peer: PeerName) -> Option<PeerName> {
        let list = self.lists.iter().rfind(|list| list.addrs.contains(&addr))?;
        list.peers.iter().next().copied().filter(|_| !list.peers.contains(&peer))
    }

    fn refresh(&mut self) {
        let all = self.lists.iter().flat_map(|list| &list.addrs);
        self.addrs = all.copied().collect();
    }
}

impl Field for Quarantine {
    fn write(&self, w: &mut Writer) {
        write_list(&self.peers, w);
        self.addrs.write(w);
        w.u64(self.seconds);
    }

    fn read(input: &mut Input<'_>, _: &'static str) -> Result<Self, Malformed> {
        Ok(Self {
            peers: input.list(MAX_TAKEN, "peers taken over")?,
            addrs: input.read("addresses in quarantine")?,
            seconds: input.read("length of a quarantine")?,
        })
    }
}
