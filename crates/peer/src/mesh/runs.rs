//! Runs of this peer: restarts gossip when another run with our name is newer than ours.
//!
//! Two live routers have the same name after a disk was copied. Both notice by gossip, where the newer of two runs
//! hides the older one. The router that started first begins a run that is newer still; the other one sees it and
//! leaves the mesh, while its own containers keep talking to each other. Peers can also know a later run of ours
//! because the disk was restored from a backup, or because the clock is behind.
//!
//! Peers' entries are received again after gossip restarts. Until then the old ones stay in effect, so that names do
//! not flap.
//!
//! Invariants: only start time and run number decide which router came first, so both agree; a peer that is not
//! confirmed within [`UNREACHABLE_TIMEOUT`] is gone.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tracing::{error, info};
use weft_gossip::{PeerInfo, UNREACHABLE_TIMEOUT};
use weft_wire::PeerName;

use super::{Mesh, begin_gossip};

/// The duplicate counts as gone after this much silence. A router that is holding off rejoins the mesh after a minute,
/// and then hears of the other within seconds.
const DUPLICATE_TIMEOUT: Duration = Duration::from_secs(120);

/// Another router with our name.
#[derive(Debug)]
pub struct Duplicate {
    /// When it was last heard of.
    seen: Instant,
    generation: u64,
    /// A human-readable description of the other router.
    who: String,
    /// We started first.
    is_ours: bool,
}

impl Duplicate {
    /// A warning that explains the conflict and what to do.
    pub fn warning(&self) -> String {
        let what = if self.is_ours {
            "this one started first and stays on the mesh"
        } else {
            "that one started first, so this one keeps off the mesh; its own containers still reach each other"
        };
        format!(
            "name clash with {}, another host with this peer's name: {what}. Give one of them another --name, or run `weft reset --identity` on the one whose disk is a copy",
            self.who
        )
    }
}

/// Which run of ours this is, and what is left of the one before.
#[derive(Debug)]
pub(crate) struct Runs {
    /// The highest run number that any peer can have by now.
    latest: u64,
    duplicate: Option<Duplicate>,
    /// Peers known before gossip restarted and not confirmed since.
    unconfirmed: BTreeSet<PeerName>,
    renewed: Instant,
}

impl Runs {
    pub(crate) fn new(now: Instant) -> Self {
        Self { latest: u64::MAX, duplicate: None, unconfirmed: BTreeSet::new(), renewed: now }
    }

    /// Confirms a peer; returns whether it was known from before gossip restarted.
    pub(crate) fn confirm(&mut self, peer: PeerName) -> bool {
        self.unconfirmed.remove(&peer)
    }
}

impl Mesh {
    /// The other router with our name, if there is one.
    pub fn duplicate(&self) -> Option<&Duplicate> {
        self.runs.duplicate.as_ref()
    }

    /// Sets the highest run number that any peer can have by now. Higher ones are rejected.
    pub(crate) fn set_latest(&mut self, generation: u64) {
        self.runs.latest = generation;
        self.gossip.set_latest(generation);
    }

    /// Handles a newer run by another router with our name.
    pub(crate) fn on_duplicate(&mut self, generation: u64, other: &PeerInfo, now: Instant) {
        let us = &self.settings.info;
        let is_ours = (us.started, us.uid) < (other.started, other.uid);
        let found =
            Duplicate { seen: now, generation, who: format!("{} (run {})", other.nickname, other.uid), is_ours };
        let known = self.runs.duplicate.as_ref();
        if known.is_none_or(|known| known.who != found.who) {
            error!(name = %self.settings.name, "{}", found.warning());
        }
        self.runs.duplicate = Some(found);
        if is_ours {
            return self.renew(generation, now);
        }
        let why = format!(
            "with {}, which has the same name and started before; give one of them another --name, or run `weft reset --identity` if its disk is a copy",
            other.nickname
        );
        self.router.hold_off(&why, now);
    }

    /// Other peers know a departed run of ours with a higher number, so they treat our entries as outdated.
    pub(crate) fn on_outrun(&mut self, generation: u64, now: Instant) {
        info!(generation, "other peers know a later run of this peer: starting a newer one");
        self.renew(generation, now);
    }

    /// Expires the duplicate. If it started first and is now gone, this router takes over the name.
    pub(crate) fn end_duplicate(&mut self, now: Instant) {
        let gone = |other: &mut Duplicate| now.saturating_duration_since(other.seen) > DUPLICATE_TIMEOUT;
        let Some(other) = self.runs.duplicate.take_if(gone) else {
            return;
        };
        info!(name = %self.settings.name, "the other router with our name, {}, is gone", other.who);
        if !other.is_ours {
            self.renew(other.generation, now);
        }
    }

    /// Drops peers that left while gossip restarted, since nothing else reports their departure.
    pub(crate) fn drop_unconfirmed(&mut self, now: Instant) {
        if now.saturating_duration_since(self.runs.renewed) > UNREACHABLE_TIMEOUT {
            for peer in std::mem::take(&mut self.runs.unconfirmed) {
                self.on_dead(peer, now);
            }
        }
    }

    /// Restarts gossip, as a router restart would, with a run newer than `above`.
    pub(crate) fn renew(&mut self, above: u64, now: Instant) {
        let generation = above.max(self.settings.generation).saturating_add(1);
        self.settings.generation = generation;
        match begin_gossip(&self.settings, &self.published, &self.names, &self.macs, now) {
            Ok(gossip) => self.gossip = gossip,
            Err(error) => return error!(%error, "gossip cannot be restarted"),
        }
        self.gossip.set_latest(self.runs.latest);
        if let Some(member) = &self.member {
            self.gossip.set_member(member.clone(), now);
        }
        self.runs.unconfirmed = self.links.info().keys().copied().collect();
        self.runs.renewed = now;
        self.links.unpublish();
        self.set_neighbours(now);
        self.publish_links(now);
        let rings = self.ipam.iter().map(|a| (a.pool(), a.digest()));
        for (pool, digest) in rings.collect::<Vec<_>>() {
            self.announce_ring(pool, digest, now);
        }
    }
}
