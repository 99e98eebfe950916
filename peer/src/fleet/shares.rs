//! Lets the roster stand in for leases: a permanent host keeps its share until an operator ends it.
//!
//! 1. A host votes for no takeover of a permanent host, unless it knows that one to be a node of Kubernetes.
//! 2. So a permanent host needs no acknowledgement from an elector, unless it knows the same of that one.
//! 3. It relies on that only once it has had time to learn the others' rings, since its own may be from a backup.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use weft_api::codes::Code;
use weft_api::monitoring::{Problem, SubjectKind};
use weft_ipam::{Allocator, BootstrapMode, Digest, Listing};
use weft_wire::PeerName;

use crate::mesh::Mesh;
use crate::state::KnownHosts;
use crate::{Config, Rule};

/// The time after a start in which other hosts can connect and bring a newer ring.
const RING_GRACE: Duration = Duration::from_secs(5);
/// The time after which a host that has handed its addresses over, and still runs, takes its reset to be interrupted.
const RESET_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of dead owners from which their shares are a problem of their own. The first host owns most of a range,
/// and its being down is reported anyway.
const MANY_DEAD_OWNERS: usize = 3;

/// The hosts that this one relies on to leave its share alone.
#[derive(Debug)]
pub(crate) struct Shares {
    guarantors: BTreeSet<PeerName>,
    grace_until: Option<Instant>,
    /// The time until which this host asks for no addresses, because it has handed all over.
    leaving_until: Option<Instant>,
    has_asked_for_ring: bool,
}

impl Shares {
    /// Starts without guarantors. The successor in a handover has a current ring, and needs no grace.
    pub(crate) fn new(is_successor: bool, now: Instant) -> Self {
        Self {
            guarantors: BTreeSet::new(),
            grace_until: (!is_successor).then(|| now + RING_GRACE),
            leaving_until: None,
            has_asked_for_ring: false,
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.grace_until.into_iter().chain(self.leaving_until).min()
    }

    /// Stops asking for addresses, for as long as a reset takes.
    pub(crate) fn begin_leaving(&mut self, mesh: &mut Mesh, now: Instant) {
        self.leaving_until = Some(now + RESET_TIMEOUT);
        mesh.ipam.set_leaving(true, now);
    }

    /// Runs the timers that are due, and returns whether the grace after the start has ended.
    pub(crate) fn expire(&mut self, mesh: &mut Mesh, now: Instant) -> bool {
        if self.leaving_until.take_if(|until| *until <= now).is_some() {
            mesh.ipam.set_leaving(false, now);
        }
        self.grace_until.take_if(|until| *until <= now).is_some()
    }

    /// Returns the allocator's listing for a roster with these `permanent` hosts.
    pub(crate) fn listing(
        &mut self,
        permanent: &BTreeSet<PeerName>,
        known: &KnownHosts,
        mesh: &Mesh,
        config: &Config,
    ) -> Listing {
        let keeps_shares = |name: &PeerName| known.get(name).and_then(|host| host.keeps_shares);
        let is_permanent = permanent.contains(&mesh.name());
        let is_mixed = known.values().any(|host| host.had_share && host.keeps_shares == Some(false));
        let may_rely = is_permanent && !is_mixed && config.is_rule_enabled(Rule::Guarantors);
        if self.grace_until.is_none() && mesh.ipam().iter().all(Allocator::is_in_sync) {
            self.guarantors.clone_from(permanent);
        }
        // A backup does not say which of the others keep shares, and neither does an invitation.
        let is_presumed = config.is_rule_enabled(Rule::Backups);
        self.guarantors.retain(|name| may_rely && *name != mesh.name() && keeps_shares(name).unwrap_or(is_presumed));
        let mut protected = permanent.clone();
        protected.retain(|name| keeps_shares(name) != Some(false) && config.is_rule_enabled(Rule::KeptShares));
        Listing {
            guarantors: self.guarantors.clone(),
            protected,
            grants_small_shares: true,
            keeps_reserve: is_permanent && !config.ipam.pools.is_empty() && config.is_rule_enabled(Rule::Reserves),
            ..Listing::default()
        }
    }

    /// Returns `true` once if this host should create the first ring now, while all `permanent` hosts are there. A
    /// host that is left alone could not create one.
    pub(crate) fn take_need_of_ring(&mut self, permanent: &BTreeSet<PeerName>, mesh: &Mesh, config: &Config) -> bool {
        let is_needed = !self.has_asked_for_ring
            && config.ipam.init == BootstrapMode::Consensus(None)
            && mesh.ipam().default_allocator().is_some_and(|pool| pool.digest() == Digest::NONE)
            && permanent.difference(&mesh.reachable()).eq([&mesh.name()]);
        self.has_asked_for_ring |= is_needed;
        is_needed
    }
}

/// Returns a warning for each range in which this host may soon get no address.
pub(crate) fn warnings(mesh: &Mesh) -> impl Iterator<Item = Problem> {
    let lacking = mesh.ipam().iter().filter(|pool| mesh.knows_who_is_down() && pool.lacks_share());
    let warnings = lacking.map(Allocator::pool).map(|range| {
        let text = format!(
            "this host has no share of {range}, so it starts no container there unless the owners are up: bring them back, as `weft network ranges` lists them, or end those that are permanently gone"
        );
        Problem::new(Code::NoShare, SubjectKind::Address.named(range), text)
    });
    warnings.chain(stranded_ranges(mesh))
}

/// Returns a warning for each range of which dead hosts hold half, or all that this host does not use.
fn stranded_ranges(mesh: &Mesh) -> impl Iterator<Item = Problem> {
    mesh.ipam().iter().map(Allocator::status).filter_map(|pool| {
        let (alive, dead): (Vec<&_>, Vec<&_>) = pool.owners.iter().partition(|owner| owner.reachable);
        let held: u128 = dead.iter().map(|owner| owner.addresses).sum();
        let left: u128 = alive.iter().map(|owner| owner.addresses).sum();
        let is_needed =
            pool.active > 0 || mesh.ipam().default_allocator().is_some_and(|first| first.pool() == pool.pool);
        let is_used_up = is_needed && held > 0 && left <= pool.active as u128;
        let is_stranded = is_used_up || (dead.len() >= MANY_DEAD_OWNERS && held >= left);
        if !is_stranded || !mesh.knows_who_is_down() {
            return None;
        }
        let range = pool.pool;
        let text = format!(
            "hosts that are down hold {held} addresses of {range}, and the others only {left}: end those that are permanently gone, as `weft check` says, and invite short-lived hosts with --ephemeral"
        );
        Some(Problem::new(Code::RangeStranded, SubjectKind::Address.named(range), text))
    })
}
