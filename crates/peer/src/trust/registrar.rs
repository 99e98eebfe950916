//! What admin hosts do by themselves to keep the roster true.
//!
//! | who | does what |
//! | --- | --- |
//! | a host with the network key | makes itself an admin, and records that it holds the key |
//! | every admin | revokes hosts that leave or came by a leaked invitation, and ends invitations that have expired |
//! | the admin with the lowest name | records nicknames and hosts that are older than the roster, and takes over what revoked hosts still own |
//! | the admin of a page, or else that one | removes the page's ephemeral hosts that have vanished |
//!
//! Each step follows from what is saved and published, so a crash only delays it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tracing::{debug, info};
use weft_gossip::Kind;
use weft_trust::{Authority, InvitationId, Role};
use weft_wire::PeerName;

use super::{Trust, invitations};
use crate::mesh::Mesh;
use crate::objects::trust::{Cancellation, Decree, EphemeralPage, HostRecord, Invitation};
use crate::objects::{Edit, Object, Objects};
use crate::{Config, Failure, Now, Rule};

/// How long an ephemeral host may be unreachable before it is removed. A reboot takes less.
pub const EPHEMERAL_TIMEOUT: Duration = Duration::from_secs(180);
/// How long the addresses of a revoked host are left to the command that has revoked it.
const REVOKED_OWNER_TIMEOUT: Duration = Duration::from_secs(60);

/// What an admin host remembers for its duties. A restart only makes it wait longer.
#[derive(Debug, Default)]
pub(crate) struct Registrar {
    /// When each unreachable ephemeral host is due to be removed.
    removals: BTreeMap<PeerName, Instant>,
    /// Since when each revoked host has been seen to own addresses.
    revoked_owners: BTreeMap<PeerName, Instant>,
    /// When each invitation that has not ended was first seen.
    invitations: BTreeMap<InvitationId, Instant>,
}

/// What one look at the roster goes by.
struct Duties<'a> {
    trust: &'a Trust,
    authority: &'a Authority,
    objects: &'a Objects,
    mesh: &'a Mesh,
    reachable: BTreeSet<PeerName>,
    now: Now,
}

impl Registrar {
    /// Stages the changes that follow from new objects and from what other hosts publish.
    pub(crate) fn follow(trust: &Trust, objects: &mut Objects, mesh: &Mesh, config: &Config, now: Now) {
        let Some(duties) = Duties::of(trust, objects, mesh, now) else {
            return;
        };
        let mut steps = vec![duties.record_own_key(), duties.revoke_leaving(), duties.revoke_by_invitation()];
        if config.keeps(Rule::Resigning) && objects.is_confirmed(Kind::Decree, Decree::CHARTER) {
            steps.push(Ok(objects.reissue_void_changes()));
        }
        steps.push(duties.record_new_hosts());
        steps.push(duties.record_nicknames(str::is_empty));
        stage_first(steps, objects, now);
    }

    /// Stages the changes that follow from time. Call every few seconds.
    pub(crate) fn maintain(
        &mut self,
        trust: &Trust,
        objects: &mut Objects,
        mesh: &mut Mesh,
        config: &Config,
        now: Now,
    ) {
        let Some(duties) = Duties::of(trust, objects, mesh, now) else {
            return;
        };
        let expired = if config.keeps(Rule::Expiry) { self.end_invitations(objects, now) } else { Ok(Vec::new()) };
        let vanished = if config.keeps(Rule::Vanishing) { self.find_vanished(&duties) } else { BTreeSet::new() };
        let pages = if vanished.is_empty() { duties.record_nicknames(|_| true) } else { duties.unlist(&vanished) };
        let revoked = self.find_revoked_owners(&duties);
        for host in revoked {
            let addresses = mesh.ipam.take_over(host, now.instant);
            info!(%host, %addresses, "took over the addresses of a revoked host");
        }
        if pages.is_ok() {
            for host in vanished {
                let addresses = mesh.ipam.take_over(host, now.instant);
                info!(%host, %addresses, "an ephemeral host is gone, and is removed");
            }
        }
        stage_first(vec![expired], objects, now);
        stage_first(vec![pages], objects, now);
    }

    /// A host says that it is being reset, so nobody need wait for it once it is unreachable.
    pub(crate) fn expect_departure(&mut self, host: PeerName, trust: &Trust, now: Instant) {
        if trust.roster.ephemeral.contains(&host) {
            self.removals.insert(host, now);
        }
    }

    /// The ephemeral hosts that this admin has to remove now.
    fn find_vanished(&mut self, duties: &Duties<'_>) -> BTreeSet<PeerName> {
        let now = duties.now.instant;
        // An admin that is cut off from most permanent hosts cannot tell who is gone.
        if !duties.reaches_electors() {
            self.removals.clear();
            return BTreeSet::new();
        }
        let mut unreachable = duties.trust.roster.ephemeral.clone();
        unreachable.retain(|host| !duties.reachable.contains(host));
        self.removals.retain(|host, _| unreachable.contains(host) || duties.trust.is_leaving(*host));
        let mut vanished = BTreeSet::new();
        for page in duties.kept_pages() {
            for host in page.hosts.iter().map(|record| record.subject.name).filter(|host| unreachable.contains(host)) {
                if *self.removals.entry(host).or_insert(now + EPHEMERAL_TIMEOUT) <= now {
                    vanished.insert(host);
                }
            }
        }
        vanished
    }

    /// The revoked hosts whose addresses this admin has to take over now: some that the revoking host did not know of.
    fn find_revoked_owners(&mut self, duties: &Duties<'_>) -> Vec<PeerName> {
        let before = std::mem::take(&mut self.revoked_owners);
        if duties.is_first_admin() && duties.reaches_electors() {
            for host in duties.mesh.address_owners().into_iter().filter(|host| duties.authority.is_revoked(*host)) {
                self.revoked_owners.insert(host, before.get(&host).copied().unwrap_or(duties.now.instant));
            }
        }
        let due = self.revoked_owners.iter().filter(|(_, since)| duties.now.since(**since) >= REVOKED_OWNER_TIMEOUT);
        due.map(|(host, _)| *host).collect()
    }

    /// Ends the invitations that have expired by the wall clock, or that this run has known for longer than they last.
    fn end_invitations(&mut self, objects: &Objects, now: Now) -> Result<Vec<Edit>, Failure> {
        let before = std::mem::take(&mut self.invitations);
        let mut ended = Vec::new();
        for (invitation, since) in invitations::all(objects).filter(|(invitation, _)| invitation.expires > 0) {
            let first_seen = before.get(&invitation.id).copied().unwrap_or(now.instant);
            self.invitations.insert(invitation.id, first_seen);
            let lifetime = Duration::from_secs(invitation.expires.saturating_sub(since));
            if now.unix_seconds() >= invitation.expires || now.since(first_seen) > lifetime {
                ended.push(Invitation { expires: 0, ..Invitation::clone(&invitation) });
            }
        }
        Ok(vec![objects.amend(&ended)?])
    }
}

impl<'a> Duties<'a> {
    /// `None` unless this host can sign, and all its earlier changes are in force.
    fn of(trust: &'a Trust, objects: &'a Objects, mesh: &'a Mesh, now: Now) -> Option<Self> {
        let member = trust.member.as_ref().filter(|member| member.is_enforced)?;
        if objects.has_staged() || trust.admin(objects.trust.as_ref()?).is_none() {
            return None;
        }
        Some(Self { trust, authority: &member.authority, objects, mesh, reachable: mesh.reachable(), now })
    }

    /// Whether a host is an admin that does these duties, and is within reach.
    fn is_active(&self, admin: PeerName) -> bool {
        let has_roster = self.reachable.contains(&admin) && self.trust.peers.contains_key(&admin);
        self.authority.is_admin(admin) && (admin == self.mesh.name() || has_roster)
    }

    /// Whether this host does the duties that need only one admin.
    fn is_first_admin(&self) -> bool {
        self.authority.admins().find(|admin| self.is_active(*admin)) == Some(self.mesh.name())
    }

    /// The pages that this host looks after.
    fn kept_pages(&self) -> Vec<EphemeralPage> {
        let is_first = self.is_first_admin();
        let mut pages: Vec<_> = self.objects.all().map(|page| EphemeralPage::clone(&page)).collect();
        pages.retain(|page| self.objects.is_confirmed(Kind::Ephemeral, &page.id()));
        pages.retain(|page| page.admin == self.mesh.name() || is_first && !self.is_active(page.admin));
        pages
    }

    /// Whether at least half of the electors of each address range are within reach.
    fn reaches_electors(&self) -> bool {
        self.mesh.ipam.iter().all(|pool| {
            let electors = pool.status().electors;
            let reached =
                electors.iter().filter(|elector| elector.peer == self.mesh.name() || elector.reachable).count();
            reached * 2 >= electors.len()
        })
    }

    /// No admin host may outrank the network key, so its holder is an admin too.
    fn record_own_key(&self) -> Result<Vec<Edit>, Failure> {
        let (subject, state) = (self.trust.subject, self.trust.state(self.objects)?);
        let network_key = state.saved_key().map(|key| key.public());
        let mut edits = Vec::new();
        if state.is_ephemeral() || self.authority.revoked.contains(&subject.name) {
            return Ok(edits);
        }
        if let (Some(_), Some(key)) = (network_key, self.trust.network_key(state)) {
            if !self.authority.is_admin(subject.name) {
                edits.push(self.objects.apply(&[Decree::Certificate(key.certify(subject, Role::Admin))], self.now)?);
            }
        }
        if let Some(record) = self.confirmed_record(subject.name).filter(|record| record.network_key != network_key) {
            edits.push(self.objects.apply(&[HostRecord { network_key, ..record }], self.now)?);
        }
        Ok(edits)
    }

    /// Ends the certificate of a permanent host that is being reset. For an admin that takes the network key.
    fn revoke_leaving(&self) -> Result<Vec<Edit>, Failure> {
        let has_key = self.trust.network_key(self.trust.state(self.objects)?).is_some();
        let mut leaving = self.trust.leaving();
        leaving.retain(|host| has_key || !self.authority.is_admin(*host));
        leaving.retain(|host| !self.trust.roster.ephemeral.contains(host) && !self.trust.has_left(*host));
        leaving.retain(|host| !self.authority.is_revoked(*host));
        Ok(self.trust.revoke(&leaving, true, self.objects, self.mesh, self.now)?.1)
    }

    /// Revokes the members that an admin has admitted before it heard that the token had leaked.
    fn revoke_by_invitation(&self) -> Result<Vec<Edit>, Failure> {
        let mut hosts = BTreeSet::new();
        for (invitation, _) in invitations::all(self.objects) {
            if invitation.cancelled == Some(Cancellation::RevokeHosts) {
                hosts.extend(self.trust.members_invited_by(invitation.id));
            }
        }
        Ok(self.trust.revoke(&hosts, false, self.objects, self.mesh, self.now)?.1)
    }

    /// Lists the hosts that are admitted by their certificates alone.
    fn record_new_hosts(&self) -> Result<Vec<Edit>, Failure> {
        let records = if self.is_first_admin() { self.trust.hosts_to_list(self.mesh) } else { Vec::new() };
        Ok(vec![self.objects.amend(&records)?])
    }

    /// Brings the recorded nicknames up to date, as far as `may_change` selects them. A scoped host gets only its first.
    fn record_nicknames(&self, may_change: impl Fn(&str) -> bool) -> Result<Vec<Edit>, Failure> {
        let mut given = BTreeSet::new();
        let mut rename = |record: &mut HostRecord| {
            let host = record.subject.name;
            let nickname = self.mesh.claimed_nickname(host);
            let is_outdated = !nickname.is_empty()
                && nickname != record.nickname
                && may_change(&record.nickname)
                && (record.scope.is_none()
                    || record.nickname.is_empty()
                        && self.trust.roster.is_free(nickname, host, self.authority)
                        && given.insert(nickname));
            if is_outdated {
                nickname.clone_into(&mut record.nickname);
            }
            is_outdated
        };
        let mut records = Vec::new();
        if self.is_first_admin() {
            let known = self.mesh.links().info().keys().copied().chain([self.mesh.name()]);
            records.extend(known.filter_map(|host| self.confirmed_record(host)));
            records.retain_mut(&mut rename);
        }
        let mut pages = self.kept_pages();
        pages.retain_mut(|page| page.hosts.iter_mut().map(&mut rename).filter(|is_renamed| *is_renamed).count() > 0);
        Ok(vec![self.objects.amend(&records)?, self.objects.amend(&pages)?])
    }

    /// Takes ephemeral hosts off their pages.
    fn unlist(&self, hosts: &BTreeSet<PeerName>) -> Result<Vec<Edit>, Failure> {
        let mut pages = self.kept_pages();
        for page in &mut pages {
            page.hosts.retain(|record| !hosts.contains(&record.subject.name));
        }
        Ok(vec![self.objects.amend(&pages)?])
    }

    /// The record of a permanent host, unless its signature no longer counts: a new one would make it count again.
    fn confirmed_record(&self, host: PeerName) -> Option<HostRecord> {
        let id = host.to_string();
        let record = self.objects.get::<HostRecord>(&id)?;
        self.objects.is_confirmed(Kind::Host, &id).then(|| HostRecord::clone(&record))
    }
}

/// Stages the first of these steps that changes anything. The others were made without it, and come again after its write.
fn stage_first(steps: Vec<Result<Vec<Edit>, Failure>>, objects: &mut Objects, now: Now) {
    for step in steps {
        match step {
            Ok(edits) => {
                if objects.stage(None, edits, now) {
                    return;
                }
            }
            Err(failure) => debug!(why = failure.error, "the roster cannot be brought up to date"),
        }
    }
}
