//! The roster: every host that may connect, whether it is up or down.
//!
//! The roster is a view of objects. A permanent host has a record of its own, an ephemeral one has it on a page, and
//! decrees and revocations add its role and whether it is revoked. A certificate from before the roster is valid
//! without a record, until the network key is replaced.

use std::collections::{BTreeMap, BTreeSet};

use weft_api::roster as api;
use weft_trust::{Authority, Subject};
use weft_wire::PeerName;

use crate::mesh::Mesh;
use crate::objects::trust::{Decree, EphemeralPage, HostRecord, Invitation, Revocation};
use crate::objects::{Edit, Objects};
use crate::{Failure, Now};

/// The records and revocations of all hosts, as read from the object store.
#[derive(Debug, Default)]
pub(super) struct Roster {
    /// The records of all hosts, revoked ones included.
    pub(super) records: BTreeMap<PeerName, HostRecord>,
    pub(super) ephemeral: BTreeSet<PeerName>,
    /// The revocations by network keys and by admin hosts, in force or not. `has_left` is false if an operator made
    /// either.
    pub(super) revocations: BTreeMap<PeerName, Revocation>,
}

impl Roster {
    /// Reads the roster from the store.
    pub(super) fn read(objects: &Objects) -> Self {
        let mut roster = Self::default();
        for page in objects.all::<EphemeralPage>() {
            roster.records.extend(page.hosts.iter().map(|record| (record.subject.name, record.clone())));
        }
        roster.ephemeral = roster.records.keys().copied().collect();
        for record in objects.all::<HostRecord>() {
            roster.ephemeral.remove(&record.subject.name);
            roster.records.insert(record.subject.name, HostRecord::clone(&record));
        }

        let decreed = objects.all::<Decree>().filter_map(|decree| match &*decree {
            Decree::Revocation(revocation) => Some(revocation.clone()),
            Decree::Charter | Decree::Certificate(_) => None,
        });
        for revocation in decreed.chain(objects.all().map(|revocation| Revocation::clone(&revocation))) {
            let first = roster.revocations.entry(revocation.host).or_insert_with(|| revocation.clone());
            first.has_left &= revocation.has_left;
        }
        roster
    }

    /// Returns the public keys of the listed hosts, by name.
    pub(super) fn subjects(&self) -> BTreeMap<PeerName, Subject> {
        self.records.iter().map(|(name, record)| (*name, record.subject)).collect()
    }

    /// Returns the records of the hosts that are not revoked.
    pub(super) fn admitted<'a>(&'a self, authority: &'a Authority) -> impl Iterator<Item = &'a HostRecord> {
        self.records.values().filter(|record| !authority.is_revoked(record.subject.name))
    }

    /// Returns the hosts that may connect, as the API lists them.
    pub(super) fn list(&self, authority: &Authority, mesh: &Mesh) -> Vec<api::ListedHost> {
        let mut hosts = Vec::new();
        for record in self.admitted(authority) {
            let name = record.subject.name;
            let role = if authority.is_admin(name) {
                api::HostRole::Admin
            } else if self.ephemeral.contains(&name) {
                api::HostRole::Ephemeral
            } else {
                api::HostRole::Member
            };
            let mut host = api::ListedHost::new(name, self.display_name(name, mesh), role);
            host.holds_key = holds_key(record, authority);
            host.invitation = record.invitation.map(|id| id.to_string());
            host.namespaces = record.scope.iter().flat_map(|scope| scope.namespaces().to_vec()).collect();
            hosts.push(host);
        }
        hosts
    }

    /// Returns a host's current nickname, or else its last known one, or else its name.
    pub(super) fn display_name(&self, host: PeerName, mesh: &Mesh) -> String {
        let recorded = self.records.get(&host).map(|record| record.nickname.as_str());
        let revoked = self.revocations.get(&host).map(|revocation| revocation.nickname.as_str());
        let former = mesh.links().former().get(&host).map(|nickname| nickname.as_str());
        let mut known = [Some(mesh.nickname(host)), recorded, revoked, former].into_iter().flatten();
        known.find(|nickname| !nickname.is_empty()).map_or_else(|| host.to_string(), str::to_owned)
    }

    /// Finds the host with this name or nickname. If several have the nickname, the one with the lowest `rank` wins.
    pub(super) fn find<Rank: Ord>(
        &self,
        text: &str,
        rank: impl Fn(PeerName) -> Rank,
        mesh: &Mesh,
    ) -> Result<PeerName, Failure> {
        if let Ok(name) = text.parse() {
            return Ok(name);
        }
        let known = self.records.keys().chain(self.revocations.keys()).chain(mesh.links().info().keys());
        let named: BTreeSet<PeerName> = known.copied().filter(|host| self.display_name(*host, mesh) == text).collect();
        let lowest = named.iter().map(|host| rank(*host)).min();
        let best: Vec<PeerName> = named.into_iter().filter(|host| Some(rank(*host)) == lowest).collect();
        match best.as_slice() {
            [first, second, ..] => Err(Failure::bad(format!("several hosts are called {text:?}"))
                .hint(format!("give its id instead, such as {first} or {second}: `weft host list --json` has all"))),
            [host] => Ok(*host),
            [] => mesh.find_peer(text),
        }
    }

    /// Returns the edit that lists a host that has redeemed an invitation at this `admin`. The edit is empty if the
    /// host is listed already.
    pub(super) fn enrol(
        &self,
        subject: Subject,
        invitation: &Invitation,
        admin: PeerName,
        objects: &Objects,
        now: Now,
    ) -> Result<Edit, Failure> {
        let record = HostRecord {
            subject,
            nickname: String::new(),
            invitation: Some(invitation.id),
            network_key: None,
            scope: invitation.scope.clone(),
        };
        if self.records.contains_key(&subject.name) {
            return objects.apply::<HostRecord>(&[], now);
        }
        if !invitation.is_ephemeral {
            return objects.apply(&[record], now);
        }

        // Hosts of a group apply at the same moment, so each must see the page as the one before has left it.
        let mut pages = objects.all_staged::<EphemeralPage>();
        pages.retain(|page| page.admin == admin);
        let listing = pages.iter().find(|page| page.hosts.iter().any(|host| host.subject == subject));
        if let Some(page) = listing {
            return objects.apply(&[EphemeralPage::clone(page)], now);
        }
        let mut page = match pages.iter().find(|page| page.has_room_for(&record)) {
            Some(page) => EphemeralPage::clone(page),
            None => {
                let number = pages.iter().map(|page| page.number + 1).max().unwrap_or(0);
                EphemeralPage { admin, number, hosts: Vec::new() }
            }
        };
        page.hosts.push(record);
        objects.apply(&[page], now)
    }
}

impl HostRecord {
    /// Creates the record of a host whose invitation is not known.
    pub(super) fn unlisted(subject: Subject, mesh: &Mesh) -> Self {
        Self {
            subject,
            nickname: mesh.claimed_nickname(subject.name).to_owned(),
            invitation: None,
            network_key: None,
            scope: None,
        }
    }
}

/// Returns whether a host has saved the secret of a trusted network key.
pub(super) fn holds_key(record: &HostRecord, authority: &Authority) -> bool {
    record.network_key.is_some_and(|key| authority.network_keys.contains(&key))
}
