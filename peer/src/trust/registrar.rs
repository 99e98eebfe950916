//! The work that admin hosts do without a command to keep the roster up to date.
//!
//! | who | does what |
//! | --- | --- |
//! | a host with the network key | makes itself an admin, and records that it holds the key |
//! | every admin | revokes hosts that leave or came by a leaked invitation, and marks invitations as expired |
//! | the admin with the lowest name | records nicknames and hosts that are older than the roster, and takes over the addresses of revoked hosts |
//! | the admin of a page, or else the one with the lowest name | removes the page's ephemeral hosts that have vanished |
//!
//! Each step follows from what is saved and published, so a crash only delays it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tracing::{debug, info};
use weft_gossip::Kind;
use weft_trust::{Authority, Role};
use weft_wire::PeerName;

use super::invitation_lifetime::InvitationAges;
use super::{Trust, invitations};
use crate::mesh::Mesh;
use crate::objects::trust::{Cancellation, Decree, EphemeralPage, HostRecord};
use crate::objects::{Edit, Object, Objects};
use crate::{Config, Failure, Now, Rule};

/// How long an ephemeral host may be unreachable before it is removed. A reboot takes less.
pub const EPHEMERAL_TIMEOUT: Duration = Duration::from_secs(180);
/// How long an admin waits before it takes over the addresses of a revoked host. The command that revoked the host
/// normally does so within that time.
const REVOKED_HOST_TAKEOVER_DELAY: Duration = Duration::from_secs(60);

/// The timers of an admin host's periodic work. They are not saved, so a restart only makes them run longer.
#[derive(Debug, Default)]
pub(crate) struct Registrar {
    /// The time at which each unreachable ephemeral host is due to be removed.
    removals: BTreeMap<PeerName, Instant>,
    /// The time at which each revoked host was first seen to still own addresses.
    revoked_owners: BTreeMap<PeerName, Instant>,
    invitation_ages: InvitationAges,
}

/// The state that one check of the roster reads, on a host that can sign changes.
struct AdminView<'a> {
    trust: &'a Trust,
    authority: &'a Authority,
    objects: &'a Objects,
    mesh: &'a Mesh,
    reachable: BTreeSet<PeerName>,
    now: Now,
}

impl Registrar {
    /// Stages the roster changes that new objects and other hosts' entries call for.
    pub(crate) fn reconcile(trust: &Trust, objects: &mut Objects, mesh: &Mesh, config: &Config, now: Now) {
        let Some(view) = AdminView::of(trust, objects, mesh, now) else {
            return;
        };
        let mut steps = vec![view.record_own_key(), view.revoke_leaving(), view.revoke_by_invitation()];
        if config.is_rule_enabled(Rule::Resigning) && objects.is_confirmed(Kind::Decree, Decree::CHARTER) {
            steps.push(Ok(objects.reissue_void_changes()));
        }
        steps.push(view.record_new_hosts());
        steps.push(view.record_nicknames(str::is_empty));
        stage_first(steps, objects, now);
    }

    /// Expires invitations, removes vanished ephemeral hosts, updates nicknames and takes over the addresses of revoked
    /// hosts. Call every few seconds.
    pub(crate) fn maintain(
        &mut self,
        trust: &Trust,
        objects: &mut Objects,
        mesh: &mut Mesh,
        config: &Config,
        now: Now,
    ) {
        let Some(view) = AdminView::of(trust, objects, mesh, now) else {
            return;
        };
        let expired = if config.is_rule_enabled(Rule::Expiry) {
            self.invitation_ages.expire(objects, now)
        } else {
            Ok(Vec::new())
        };
        let vanished =
            if config.is_rule_enabled(Rule::Vanishing) { self.find_vanished(&view) } else { BTreeSet::new() };
        let pages = if vanished.is_empty() { view.record_nicknames(|_| true) } else { view.unlist(&vanished) };
        let revoked = self.find_revoked_owners(&view);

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

    /// Marks an ephemeral host that is being reset for removal as soon as it is unreachable.
    pub(crate) fn expect_departure(&mut self, host: PeerName, trust: &Trust, now: Instant) {
        if trust.roster.ephemeral.contains(&host) {
            self.removals.insert(host, now);
        }
    }

    /// Returns the ephemeral hosts that this admin has to remove now.
    fn find_vanished(&mut self, view: &AdminView<'_>) -> BTreeSet<PeerName> {
        let now = view.now.instant;
        // An admin that is cut off from most permanent hosts cannot tell who is gone.
        if !view.reaches_electors() {
            self.removals.clear();
            return BTreeSet::new();
        }

        let mut unreachable = view.trust.roster.ephemeral.clone();
        unreachable.retain(|host| !view.reachable.contains(host));
        self.removals.retain(|host, _| unreachable.contains(host) || view.trust.is_leaving(*host));

        let mut vanished = BTreeSet::new();
        for page in view.managed_pages() {
            for host in page.hosts.iter().map(|record| record.subject.name).filter(|host| unreachable.contains(host)) {
                if *self.removals.entry(host).or_insert(now + EPHEMERAL_TIMEOUT) <= now {
                    vanished.insert(host);
                }
            }
        }
        vanished
    }

    /// Returns the revoked hosts whose addresses this admin has to take over now, because the revoking host missed
    /// some.
    fn find_revoked_owners(&mut self, view: &AdminView<'_>) -> Vec<PeerName> {
        let before = std::mem::take(&mut self.revoked_owners);
        if view.is_first_admin() && view.reaches_electors() {
            for host in view.mesh.address_owners().into_iter().filter(|host| view.authority.is_revoked(*host)) {
                self.revoked_owners.insert(host, before.get(&host).copied().unwrap_or(view.now.instant));
            }
        }
        self.revoked_owners
            .iter()
            .filter(|(_, since)| view.now.since(**since) >= REVOKED_HOST_TAKEOVER_DELAY)
            .map(|(host, _)| *host)
            .collect()
    }
}

impl<'a> AdminView<'a> {
    /// Returns the view, or `None` unless this host can sign and all its earlier changes are in force.
    fn of(trust: &'a Trust, objects: &'a Objects, mesh: &'a Mesh, now: Now) -> Option<Self> {
        let member = trust.member.as_ref().filter(|member| member.is_enforced)?;
        if objects.has_staged() || trust.admin(objects.trust.as_ref()?).is_none() {
            return None;
        }
        Some(Self { trust, authority: &member.authority, objects, mesh, reachable: mesh.reachable(), now })
    }

    /// Returns whether a host is an admin that maintains the roster: this host, or a reachable one whose release has a
    /// roster.
    fn is_active(&self, admin: PeerName) -> bool {
        let has_roster = self.reachable.contains(&admin) && self.trust.peers.contains_key(&admin);
        self.authority.is_admin(admin) && (admin == self.mesh.name() || has_roster)
    }

    /// Returns whether this host is the active admin with the lowest name, which does the work that needs only one
    /// admin.
    fn is_first_admin(&self) -> bool {
        self.authority.admins().find(|admin| self.is_active(*admin)) == Some(self.mesh.name())
    }

    /// Returns the pages of ephemeral hosts that this host maintains: its own, and on the first admin those of inactive
    /// admins.
    fn managed_pages(&self) -> Vec<EphemeralPage> {
        let is_first = self.is_first_admin();
        let mut pages: Vec<_> = self.objects.all().map(|page| EphemeralPage::clone(&page)).collect();
        pages.retain(|page| self.objects.is_confirmed(Kind::Ephemeral, &page.id()));
        pages.retain(|page| page.admin == self.mesh.name() || (is_first && !self.is_active(page.admin)));
        pages
    }

    /// Returns whether at least half of the electors of each address pool are reachable.
    fn reaches_electors(&self) -> bool {
        self.mesh.ipam.iter().all(|pool| {
            let electors = pool.status().electors;
            let reached =
                electors.iter().filter(|elector| elector.peer == self.mesh.name() || elector.reachable).count();
            reached * 2 >= electors.len()
        })
    }

    /// Returns the edits that record which network key this host has saved. They also make the key's holder an admin,
    /// since no admin host may outrank the network key.
    fn record_own_key(&self) -> Result<Vec<Edit>, Failure> {
        let subject = self.trust.subject;
        let state = self.trust.state(self.objects)?;
        let network_key = state.saved_key().map(|key| key.public());
        let mut edits = Vec::new();
        if state.is_ephemeral() || self.authority.revoked.contains(&subject.name) {
            return Ok(edits);
        }
        if network_key.is_some()
            && !self.authority.is_admin(subject.name)
            && let Some(key) = self.trust.network_key(state)
        {
            edits.push(self.objects.apply(&[Decree::Certificate(key.certify(subject, Role::Admin))], self.now)?);
        }
        if let Some(record) = self.confirmed_record(subject.name).filter(|record| record.network_key != network_key) {
            edits.push(self.objects.apply(&[HostRecord { network_key, ..record }], self.now)?);
        }
        Ok(edits)
    }

    /// Returns the edits that revoke the permanent hosts that are being reset. Revoking an admin takes the network key.
    fn revoke_leaving(&self) -> Result<Vec<Edit>, Failure> {
        let has_key = self.trust.network_key(self.trust.state(self.objects)?).is_some();
        let mut leaving = self.trust.leaving();
        leaving.retain(|host| has_key || !self.authority.is_admin(*host));
        leaving.retain(|host| !self.trust.roster.ephemeral.contains(host) && !self.trust.has_left(*host));
        leaving.retain(|host| !self.authority.is_revoked(*host));
        let (_, edits) = self.trust.revoke(&leaving, true, self.objects, self.mesh, self.now)?;
        Ok(edits)
    }

    /// Returns the edits that revoke the members that an admin admitted before it learned that their token had leaked.
    fn revoke_by_invitation(&self) -> Result<Vec<Edit>, Failure> {
        let mut hosts = BTreeSet::new();
        for (invitation, _) in invitations::all(self.objects) {
            if invitation.cancelled == Some(Cancellation::RevokeHosts) {
                hosts.extend(self.trust.members_invited_by(invitation.id));
            }
        }
        let (_, edits) = self.trust.revoke(&hosts, false, self.objects, self.mesh, self.now)?;
        Ok(edits)
    }

    /// Returns the edit that adds to the roster the hosts that are admitted by their certificates alone.
    fn record_new_hosts(&self) -> Result<Vec<Edit>, Failure> {
        let records = if self.is_first_admin() { self.trust.hosts_to_list(self.mesh) } else { Vec::new() };
        Ok(vec![self.objects.amend(&records)?])
    }

    /// Returns the edits that update the recorded nicknames for which `may_change` is true. A scoped host gets only its
    /// first nickname, and only if that is free.
    fn record_nicknames(&self, may_change: impl Fn(&str) -> bool) -> Result<Vec<Edit>, Failure> {
        let mut assigned = BTreeSet::new();
        let mut rename = |record: &mut HostRecord| {
            let host = record.subject.name;
            let nickname = self.mesh.claimed_nickname(host);
            if nickname.is_empty() || nickname == record.nickname || !may_change(&record.nickname) {
                return false;
            }
            if record.scope.is_some() {
                let is_available =
                    record.nickname.is_empty() && self.trust.roster.is_free(nickname, host, self.authority);
                if !is_available || !assigned.insert(nickname) {
                    return false;
                }
            }
            nickname.clone_into(&mut record.nickname);
            true
        };

        let mut records = Vec::new();
        if self.is_first_admin() {
            let known = self.mesh.links().info().keys().copied().chain([self.mesh.name()]);
            records.extend(known.filter_map(|host| self.confirmed_record(host)));
            records.retain_mut(&mut rename);
        }
        let mut pages = self.managed_pages();
        pages.retain_mut(|page| {
            let mut has_changed = false;
            for record in &mut page.hosts {
                has_changed |= rename(record);
            }
            has_changed
        });
        Ok(vec![self.objects.amend(&records)?, self.objects.amend(&pages)?])
    }

    /// Returns the edit that removes ephemeral hosts from their pages.
    fn unlist(&self, hosts: &BTreeSet<PeerName>) -> Result<Vec<Edit>, Failure> {
        let mut pages = self.managed_pages();
        for page in &mut pages {
            page.hosts.retain(|record| !hosts.contains(&record.subject.name));
        }
        Ok(vec![self.objects.amend(&pages)?])
    }

    /// Returns the record of a permanent host, unless its signature is invalid: an edit would sign it and make it valid
    /// again.
    fn confirmed_record(&self, host: PeerName) -> Option<HostRecord> {
        let id = host.to_string();
        if !self.objects.is_confirmed(Kind::Host, &id) {
            return None;
        }
        self.objects.get::<HostRecord>(&id).as_deref().cloned()
    }
}

/// Stages the first of these steps that changes anything. The others were computed without it, and are computed again
/// after its write.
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
