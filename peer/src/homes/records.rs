//! Spreads the claims of all hosts by gossip.
//!
//! Every peer keeps all claims. Each host publishes its own, and the lowest peer that has the claim of an absent host
//! publishes that, for the hosts that were away or join later.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use weft_gossip::RecordKind;
use weft_wire::PeerName;

use super::claim::{Claim, Claims};
use crate::Now;
use crate::mesh::Mesh;
use crate::published::{Publishable, Published};
use crate::time::max_peer_timestamp;

/// The most services that one host can claim: more than it has containers.
pub(super) const MAX_CLAIMS_OF_HOST: usize = 1024;
/// The most claims of other hosts that are kept, so that one peer can publish them all.
const MAX_CLAIMS: usize = 8192;
/// The time for which an ended claim is kept, for the hosts that were away and still have it.
const ENDED_CLAIM_RETENTION: Duration = Duration::from_hours(30 * 24);

/// The name of a service with data. A host with a scope can claim only those in its own namespaces.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct ServiceId {
    pub(super) project: String,
    pub(super) service: String,
    pub(super) namespace: String,
}

/// A claim as it is saved and published.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClaimRecord {
    #[serde(flatten)]
    id: ServiceId,
    host: PeerName,
    claim: Claim,
}

/// The claims to all services.
pub(super) type Table = BTreeMap<ServiceId, Claims>;

impl Publishable for ClaimRecord {
    const KIND: RecordKind = RecordKind::Claim;

    fn fits_name(&self, name: &str) -> bool {
        self.key() == name
    }
}

impl Published<ClaimRecord> {
    /// Merges the published claims into the table, and drops those that ended long ago.
    pub(super) fn merge_into(&self, table: &mut Table, mesh: &Mesh, now: Now) {
        let mut counts = BTreeMap::<PeerName, usize>::new();
        for host in table.values().flat_map(|claims| claims.0.keys()) {
            *counts.entry(*host).or_default() += 1;
        }
        let mut total: usize = counts.values().sum();
        for (_, peer, record) in self.remote() {
            if !record.may_come_from(peer, mesh) || record.is_forged(now) {
                continue;
            }
            if !table.get(&record.id).is_some_and(|claims| claims.0.contains_key(&record.host)) {
                let count = counts.entry(record.host).or_default();
                if *count >= MAX_CLAIMS_OF_HOST || total >= MAX_CLAIMS {
                    continue;
                }
                *count += 1;
                total += 1;
            }
            table.entry(record.id.clone()).or_default().merge(record.host, &record.claim);
        }
        let limit = now.unix_millis().saturating_sub(ENDED_CLAIM_RETENTION.as_secs() * 1000);
        table.retain(|_, claims| {
            claims.expire(limit);
            !claims.0.is_empty()
        });
    }

    /// Publishes this host's claims, and those that no other peer is responsible for.
    pub(super) fn publish(&mut self, table: &Table, mesh: &mut Mesh, now: Instant) {
        let us = mesh.name();
        let published = records(table).filter(|record| {
            record.host == us || record.may_come_from(us, mesh) && !self.is_left_to_another(record, mesh)
        });
        self.set_local(published.map(|record| (record.key(), record)).collect(), mesh, now);
    }

    fn is_left_to_another(&self, own: &ClaimRecord, mesh: &Mesh) -> bool {
        self.named(&own.key()).any(|(peer, theirs)| {
            let is_responsible = peer == own.host || peer < mesh.name();
            is_responsible && mesh.is_present(peer) && theirs.may_come_from(peer, mesh) && theirs.claim >= own.claim
        })
    }
}

impl ClaimRecord {
    fn key(&self) -> String {
        let ServiceId { project, service, namespace } = &self.id;
        format!("{namespace}/{project}/{service}/{}", self.host)
    }

    /// Returns whether a peer may publish this record. One with a scope speaks only for itself, and within that scope.
    fn may_come_from(&self, peer: PeerName, mesh: &Mesh) -> bool {
        mesh.scopes().of(peer).is_none_or(|scope| peer == self.host && scope.contains(&self.id.namespace))
    }

    /// Returns whether the record has a time that no clock shows, and that no take could supersede.
    fn is_forged(&self, now: Now) -> bool {
        let Claim { since, changed, take, .. } = &self.claim;
        let latest = take.as_ref().map_or(0, |take| take.time).max(*since).max(*changed);
        latest / 1000 > max_peer_timestamp(now.unix_seconds())
    }
}

/// Returns all claims of a table as records.
pub(super) fn records(table: &Table) -> impl Iterator<Item = ClaimRecord> {
    table.iter().flat_map(|(id, claims)| {
        claims.0.iter().map(|(host, claim)| ClaimRecord { id: id.clone(), host: *host, claim: claim.clone() })
    })
}

/// Builds a table from saved records.
pub(super) fn table(records: &[ClaimRecord]) -> Table {
    let mut table = Table::new();
    for record in records {
        table.entry(record.id.clone()).or_default().merge(record.host, &record.claim);
    }
    table
}
