//! Runs of this peer: restarts gossip when another run with our name is newer than ours.
//!
//! Two live routers have the same name after a disk was copied. Both notice by gossip, where the newer of two runs
//! hides the older one. The router that started first starts a run that is newer still; the other one sees it and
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
use weft_api::codes::Code;
use weft_api::monitoring::Problem;
use weft_gossip::{PeerInfo, UNREACHABLE_TIMEOUT};
use weft_wire::PeerName;

/// The silence after which another router with this peer's name is considered gone. A router that is holding off
/// rejoins the mesh after a minute, and then learns of the other within seconds.
const DUPLICATE_ROUTER_TIMEOUT: Duration = Duration::from_secs(120);

/// Another running router that has this peer's name.
#[derive(Debug)]
pub struct Duplicate {
    /// The last time that gossip reported the other router.
    last_seen: Instant,
    generation: u64,
    /// A human-readable description of the other router.
    description: String,
    /// True if this router started before the other, and so keeps the name.
    started_first: bool,
}

impl Duplicate {
    /// Returns a warning that explains the conflict and what to do.
    pub(crate) fn warning(&self) -> Problem {
        let other = &self.description;
        let effect = if self.started_first {
            "this one started first and stays on the mesh"
        } else {
            "that one started first, so this one keeps off the mesh; its own containers still reach each other"
        };
        let text = format!(
            "name clash with {other}, another host with this peer's name: {effect}. Give one of them another --name, or run `weft reset --identity` on the one whose disk is a copy"
        );
        Problem::of_router(Code::NameClash, text)
    }
}

/// This router's response to another one with its name.
#[derive(Debug)]
pub(super) enum ClashResponse {
    /// This router started first, and starts a run that is newer than the other's.
    Renew,
    /// The other router started first, so this one leaves the mesh for this reason.
    HoldOff(String),
}

/// The state of name clashes and gossip restarts of this peer.
#[derive(Debug)]
pub(crate) struct Runs {
    /// The highest run number that any peer can have by now.
    pub(super) latest: u64,
    duplicate: Option<Duplicate>,
    /// Peers known before gossip restarted and not confirmed since.
    unconfirmed: BTreeSet<PeerName>,
    /// The time at which gossip last started.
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

    /// Handles a newer run by another router with this peer's `name`, and returns how to respond.
    pub(super) fn handle_duplicate(
        &mut self,
        name: PeerName,
        us: &PeerInfo,
        other: &PeerInfo,
        generation: u64,
        now: Instant,
    ) -> ClashResponse {
        let started_first = (us.started, us.uid) < (other.started, other.uid);
        let found = Duplicate {
            last_seen: now,
            generation,
            description: format!("{} (run {})", other.nickname, other.uid),
            started_first,
        };
        if self.duplicate.as_ref().is_none_or(|known| known.description != found.description) {
            error!(%name, "{}", found.warning());
        }
        self.duplicate = Some(found);
        if started_first {
            return ClashResponse::Renew;
        }
        ClashResponse::HoldOff(format!(
            "with {}, which has the same name and started before; give one of them another --name, or run `weft reset --identity` if its disk is a copy",
            other.nickname
        ))
    }

    /// Forgets the other router after [`DUPLICATE_ROUTER_TIMEOUT`]. If that router started first, returns its run
    /// number, so that this one can take over the name with a higher one.
    pub(super) fn expire_duplicate(&mut self, name: PeerName, now: Instant) -> Option<u64> {
        let other = self
            .duplicate
            .take_if(|other| now.saturating_duration_since(other.last_seen) > DUPLICATE_ROUTER_TIMEOUT)?;
        info!(%name, "the other router with our name, {}, is gone", other.description);
        (!other.started_first).then_some(other.generation)
    }

    /// Records that gossip has restarted. The `known` peers are unconfirmed until it reports them again.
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
