//! The records by which declared services outlast their containers.
//!
//! ```text
//!              its last container stops,            those are removed,          30 days, or
//!              or their host goes down              or their host is            the limit
//!   running ─────────────────────────────▶ down ─────────────────────▶ idle ──────────────▶ no record
//!      ▲            listed, without backends │       its address is kept │
//!      └──────────────── a container starts ─┴───────────────────────────┘
//! ```
//!
//! Every peer keeps and saves a record of each service, since any host may own its address, or be the one that is lost.
//! Few of them are in gossip: a host with stopped containers publishes its own, and the record of a service that does not
//! run is published by one peer, for those that were away or join later.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use weft_api::report::Reach;
use weft_gossip::RecordKind;
use weft_wire::PeerName;

use crate::Now;
use crate::counted::Counted;
use crate::mesh::Mesh;
use crate::published::{Publishable, Published};
use crate::state::ServiceRecord;

/// The most service records, and so the most declared services: as many as operators can add.
pub(super) const MAX_DECLARED_SERVICES: usize = 512;
/// How long the record of a service without containers is kept, and with it the service's address: 30 days.
const IDLE_SERVICE_RETENTION_SECONDS: u64 = 30 * 86_400;
/// How often the timestamp of a running service is renewed. After a power cut of all hosts, the record shows to within
/// this interval when the service last ran.
const SERVICE_RECORD_RENEWAL_SECONDS: u64 = 3600;
/// The time in which the first of all peers publishes that a service has ended. All see that at once.
const FIRST_PEERS_TURN: Duration = Duration::from_secs(30);

impl Publishable for ServiceRecord {
    const KIND: RecordKind = RecordKind::Declared;
}

/// The records of this peer, and those that others publish.
#[derive(Debug, Default)]
pub(crate) struct Records {
    own: Counted<BTreeMap<String, ServiceRecord>>,
    pub(crate) published: Published<ServiceRecord>,
    /// The services that ran at the last [`Self::update`].
    running: BTreeSet<String>,
    /// The services that have just ended, each with the time until which their records are left to another peer.
    left_to_another: BTreeMap<String, Instant>,
}

impl Records {
    pub(super) fn new(saved: BTreeMap<String, ServiceRecord>) -> Self {
        Self { own: Counted::new(saved), ..Self::default() }
    }

    /// Returns this peer's records, by the names of their services.
    pub(crate) fn all(&self) -> &BTreeMap<String, ServiceRecord> {
        &self.own
    }

    /// Counts the changes of this peer's records.
    pub(crate) fn changes(&self) -> u64 {
        self.own.changes()
    }

    /// Returns the record of a service, unless that has been removed.
    pub(super) fn get(&self, service: &str) -> Option<&ServiceRecord> {
        self.own.get(service).filter(|record| !record.is_removed)
    }

    /// Returns whether a container of a service runs.
    pub(crate) fn is_running(&self, service: &str) -> bool {
        self.running.contains(service)
    }

    /// Returns the record of a service if the service is down: its containers are stopped, or on hosts that are down.
    pub(crate) fn down(&self, service: &str) -> Option<&ServiceRecord> {
        self.own.get(service).filter(|record| !record.hosts.is_empty() && !self.is_running(service))
    }

    /// Marks a service that does not run as removed, for all hosts. Returns whether there was such a service.
    pub(crate) fn remove(&mut self, service: &str, now: Now) -> bool {
        let Some(record) = self.own.get(service).filter(|record| !record.is_removed) else {
            return false;
        };
        let removed =
            ServiceRecord { time: next_timestamp(record.time, now), is_removed: true, ..ServiceRecord::default() };
        self.own.insert(service.to_owned(), removed);
        self.left_to_another.remove(service);
        true
    }

    /// Merges the records of other peers. Drops the record of a service that does not run if `is_taken` is true for one
    /// of its addresses, as it may be after a partition.
    pub(super) fn merge(&mut self, mesh: &Mesh, is_taken: impl Fn(&str, IpAddr) -> bool) {
        let mut records = self.own.clone();
        let is_usable = |name: &str, record: &ServiceRecord| {
            record.addresses.len() <= 2 && !record.addresses.iter().any(|cidr| is_taken(name, cidr.addr()))
        };
        records.retain(|name, record| self.is_running(name) || is_usable(name, record));
        for (name, peer, theirs) in self.published.remote() {
            if may_publish_records(peer, mesh) && is_usable(name, theirs) {
                merge(records.entry(name.clone()).or_default(), theirs, self.is_running(name));
            }
        }
        self.own.update(records);
    }

    /// Updates, expires and evicts records. `running` has the records of the services that run, without a time.
    /// `stopped` names the services of which this host has stopped containers.
    pub(super) fn update(
        &mut self,
        running: BTreeMap<String, ServiceRecord>,
        stopped: &BTreeSet<String>,
        mesh: &Mesh,
        now: Now,
    ) {
        let mut records = self.own.clone();
        let down = if records.is_empty() { BTreeSet::new() } else { mesh.down() };
        for (name, record) in &mut records {
            record.hosts.retain(|host| match mesh.reach(*host) {
                Reach::Us => stopped.contains(name),
                Reach::Unreachable => down.contains(host) || mesh.links().knows(*host) || !mesh.knows_who_is_down(),
                Reach::Direct | Reach::Via(_) => self.reports_stopped(*host, name) || !mesh.links().knows(*host),
            });
            if self.is_running(name) && !running.contains_key(name) {
                if mesh.reachable().range(..mesh.name()).any(|peer| may_publish_records(*peer, mesh)) {
                    self.left_to_another.insert(name.clone(), now.instant + FIRST_PEERS_TURN);
                } else {
                    record.time = next_timestamp(record.time, now);
                }
            }
        }

        for (name, current) in &running {
            let record = records.entry(name.clone()).or_default();
            // All services are renewed at the same moment, so that they share a write.
            let is_due = record.is_removed
                || record.time / SERVICE_RECORD_RENEWAL_SECONDS < now.unix_seconds() / SERVICE_RECORD_RENEWAL_SECONDS;
            let time = if is_due { next_timestamp(record.time, now) } else { record.time };
            *record = ServiceRecord { time, hosts: &record.hosts | &current.hosts, ..current.clone() };
        }
        records.retain(|_, record| {
            !record.hosts.is_empty() || now.unix_seconds() < record.time.saturating_add(IDLE_SERVICE_RETENTION_SECONDS)
        });
        self.running = running.into_keys().collect();

        let mut idle: Vec<_> = records.iter().filter(|(name, _)| !self.is_running(name)).collect();
        idle.sort_by_key(|(_, record)| (!record.hosts.is_empty(), record.time));
        let excess = records.len().saturating_sub(MAX_DECLARED_SERVICES);
        let evicted: Vec<String> = idle.into_iter().take(excess).map(|(name, _)| name.clone()).collect();
        for name in evicted {
            records.remove(&name);
        }
        self.own.update(records);
    }

    /// Publishes the records of the services whose containers on this host are all stopped; `is_local` is true for a
    /// service that runs here. If `knows_others` is true, also publishes those of the services that do not run
    /// anywhere, unless another peer does.
    pub(super) fn publish(&mut self, is_local: impl Fn(&str) -> bool, knows_others: bool, mesh: &mut Mesh, now: Now) {
        self.left_to_another.retain(|name, until| now.instant < *until && self.own.contains_key(name));
        let mut published = BTreeMap::new();
        for (name, record) in self.own.iter() {
            let has_stopped = record.hosts.contains(&mesh.name()) && !is_local(name);
            let is_responsible = knows_others
                && !self.is_running(name)
                && !self.left_to_another.contains_key(name)
                && !self.is_published_by_another(name, record, mesh);
            if has_stopped || is_responsible {
                published.insert(name.clone(), record.clone());
            }
        }
        self.published.set_local(published, mesh, now.instant);
    }

    /// Returns whether a host reports that it has stopped containers of a service.
    fn reports_stopped(&self, host: PeerName, service: &str) -> bool {
        self.published.of_host(host, service).is_some_and(|record| record.hosts.contains(&host))
    }

    /// Returns whether another peer publishes a record that is at least as new, and will not leave the publishing to
    /// this peer.
    fn is_published_by_another(&self, service: &str, own: &ServiceRecord, mesh: &Mesh) -> bool {
        self.published.named(service).any(|(peer, theirs)| {
            let keeps_publishing = peer < mesh.name() || theirs.hosts.contains(&peer);
            may_publish_records(peer, mesh)
                && (theirs.time, theirs.is_removed) >= (own.time, own.is_removed)
                && keeps_publishing
        })
    }
}

/// Returns whether a peer's records are accepted. Those of a scoped host are not, since it could remove any service
/// that is down, or give it another address.
fn may_publish_records(peer: PeerName, mesh: &Mesh) -> bool {
    mesh.scopes().of(peer).is_none()
}

/// Merges another peer's record into this peer's. While the service runs, its containers define it.
fn merge(own: &mut ServiceRecord, theirs: &ServiceRecord, is_running: bool) {
    let mut hosts = std::mem::take(&mut own.hosts);
    let is_newer = ServiceRecord { hosts: BTreeSet::new(), ..theirs.clone() } > *own;
    if is_running {
        own.time = own.time.max(theirs.time);
    } else if is_newer {
        // A host of release 0.5.0 passes a record on without its project.
        let project = if own.addresses == theirs.addresses { own.project.take() } else { None };
        own.clone_from(theirs);
        own.project = own.project.take().or(project);
    }
    hosts.extend(&theirs.hosts);
    own.hosts = if own.is_removed { BTreeSet::new() } else { hosts };
}

/// Returns the timestamp for a change of a record, which is later than its last `time` whatever the clock says.
fn next_timestamp(time: u64, now: Now) -> u64 {
    now.unix_seconds().max(time.saturating_add(1))
}
