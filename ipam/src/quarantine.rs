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
use crate::decision::MAX_PEERS_PER_TAKEOVER;

/// The maximum number of simultaneous quarantines, which bounds the saved state. One more ends the oldest.
pub(crate) const MAX_QUARANTINES: usize = 64;

/// The quarantine after one takeover, as it is saved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Quarantine {
    /// The peers that were taken over, in order. Only these peers can claim the addresses.
    pub peers: Vec<PeerName>,
    /// The reserved addresses, in order.
    pub addrs: Vec<Addr>,
    /// The remaining time of the quarantine, in seconds.
    pub seconds: u64,
}

/// The current quarantines of a pool, oldest first.
#[derive(Debug, Clone, Default)]
pub(crate) struct Quarantines {
    active: Vec<ActiveQuarantine>,
    /// The union of the addresses of all quarantines.
    addrs: BTreeSet<Addr>,
}

#[derive(Debug, Clone)]
struct ActiveQuarantine {
    peers: BTreeSet<PeerName>,
    addrs: BTreeSet<Addr>,
    until: Duration,
}

impl Quarantines {
    /// Restores saved quarantines. Their remaining time runs from `uptime`.
    pub(crate) fn load(saved: Vec<Quarantine>, uptime: Duration) -> Self {
        let mut quarantines = Self::default();
        for quarantine in saved {
            quarantines.active.push(ActiveQuarantine {
                peers: quarantine.peers.into_iter().collect(),
                addrs: quarantine.addrs.into_iter().collect(),
                until: uptime + Duration::from_secs(quarantine.seconds),
            });
        }
        quarantines.rebuild_addrs();
        quarantines
    }

    pub(crate) fn saved(&self, uptime: Duration) -> Vec<Quarantine> {
        self.active
            .iter()
            .map(|quarantine| Quarantine {
                peers: quarantine.peers.iter().copied().collect(),
                addrs: quarantine.addrs.iter().copied().collect(),
                seconds: quarantine.until.saturating_sub(uptime).as_secs(),
            })
            .collect()
    }

    pub(crate) fn add(&mut self, peers: BTreeSet<PeerName>, addrs: BTreeSet<Addr>, until: Duration) {
        if addrs.is_empty() {
            return;
        }
        if self.active.len() == MAX_QUARANTINES {
            self.active.remove(0);
        }
        self.active.push(ActiveQuarantine { peers, addrs, until });
        self.rebuild_addrs();
    }

    /// Removes the expired quarantines. Returns whether there were any.
    pub(crate) fn expire(&mut self, uptime: Duration) -> bool {
        let before = self.active.len();
        self.active.retain(|quarantine| uptime < quarantine.until);
        let has_expired = self.active.len() < before;
        if has_expired {
            self.rebuild_addrs();
        }
        has_expired
    }

    /// Returns the uptime at which the next quarantine expires.
    pub(crate) fn next_expiry(&self) -> Option<Duration> {
        self.active.iter().map(|quarantine| quarantine.until).min()
    }

    /// Returns all addresses in quarantine.
    pub(crate) const fn addrs(&self) -> &BTreeSet<Addr> {
        &self.addrs
    }

    /// Returns a peer for which a quarantine reserves an address, unless the address is reserved for `peer`.
    pub(crate) fn reserved_for_other(&self, addr: Addr, peer: PeerName) -> Option<PeerName> {
        let quarantine = self.active.iter().rfind(|quarantine| quarantine.addrs.contains(&addr))?;
        if quarantine.peers.contains(&peer) {
            return None;
        }
        quarantine.peers.first().copied()
    }

    fn rebuild_addrs(&mut self) {
        self.addrs = self.active.iter().flat_map(|quarantine| &quarantine.addrs).copied().collect();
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
            peers: input.list(MAX_PEERS_PER_TAKEOVER, "peers taken over")?,
            addrs: input.read("addresses in quarantine")?,
            seconds: input.read("length of a quarantine")?,
        })
    }
}
