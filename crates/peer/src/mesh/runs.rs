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

use crate::warning::Warning;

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
    pub(crate) fn warning(&self) -> Warning {
        Warning::NameClash { other: self.who.clone(), started_first: self.is_ours }
    }
}

/// What this router does about another one with its name.
#[derive(Debug)]
pub(super) enum Clash {
    /// This router started first, and begins a run that is newer than the other's.
    Renew,
    /// The other router started first, so this one leaves the mesh for this reason.
    HoldOff(String),
}

/// Which run of ours this is, and what is left of the one before.
#[derive(Debug)]
pub(crate) struct Runs {
    /// The highest run number that any peer can have by now.
    pub(super) latest: u64,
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

    pub(super) fn duplicate(&self) -> Option<&Duplicate> {
        self.duplicate.as_ref()
    }

    /// Handles a newer run by another router with our `name`.
    pub(super) fn handle_duplicate(
        &mut self,
        name: PeerName,
        us: &PeerInfo,
        other: &PeerInfo,
        generation: u64,
        now: Instant,
    ) -> Clash {
        let is_ours = (us.started, us.uid) < (other.started, other.uid);
        let found =
            Duplicate { seen: now, generation, who: format!("{} (run {})", other.nickname, other.uid), is_ours };
        if self.duplicate.as_ref().is_none_or(|known| known.who != found.who) {
            error!(%name, "{}", found.warning());
        }
        self.duplicate = Some(found);
        if is_ours {
            return Clash::Renew;
        }
        Clash::HoldOff(format!(
            "with {}, which has the same name and started before; give one of them another --name, or run `weft reset --identity` if its disk is a copy",
            other.nickname
        ))
    }

    /// Expires the duplicate. If it started first, returns its run: this router takes over the name with a newer one.
    pub(super) fn expire_duplicate(&mut self, name: PeerName, now: Instant) -> Option<u64> {
        let other = self.duplicate.take_if(|other| now.saturating_duration_since(other.seen) > DUPLICATE_TIMEOUT)?;
        info!(%name, "the other router with our name, {}, is gone", other.who);
        (!other.is_ours).then_some(other.generation)
    }

    /// Gossip has restarted while these peers were known.
    pub(super) fn handle_renewed(&mut self, known: BTreeSet<PeerName>, now: Instant) {
        self.unconfirmed = known;
        self.renewed = now;
    }

    /// Takes the peers that left while gossip restarted, since nothing else reports their departure.
    pub(super) fn take_departed(&mut self, now: Instant) -> BTreeSet<PeerName> {
        if now.saturating_duration_since(self.renewed) <= UNREACHABLE_TIMEOUT {
            return BTreeSet::new();
        }
        std::mem::take(&mut self.unconfirmed)
    }
}
