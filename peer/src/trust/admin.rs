//! The commands that promote and demote admins, revoke hosts, and lift revocations.

use std::collections::BTreeSet;

use weft_api::trust as api;
use weft_gossip::Kind;
use weft_trust::{Admin, InvitationId, Role, Signer};
use weft_wire::PeerName;

use super::Trust;
use super::roster::holds_key;
use crate::mesh::Mesh;
use crate::objects::signing::no_admin;
use crate::objects::trust::{Decree, EphemeralPage, HostRecord, Revocation};
use crate::objects::{Edit, Object, Objects};
use crate::{Failure, Now};

/// How many of the [`Decree::MAX`] decrees are kept free for admins and their revocations.
const DECREES_RESERVED_FOR_ADMINS: usize = 256;

impl Trust {
    /// Returns the edit that makes a host an admin.
    pub(crate) fn add_admin(&self, text: &str, objects: &Objects, mesh: &Mesh, now: Now) -> Result<Edit, Failure> {
        let key = self.require_network_key("making an admin", objects)?;
        let host = self.find_admitted(text, mesh)?;
        if self.is_revoked(host) {
            return Err(Failure::taken(format!("{text} is revoked")).hint("`weft host revoke --undo` takes it back"));
        }
        if self.roster.ephemeral.contains(&host) {
            return Err(Failure::taken(format!("{text} is ephemeral")).hint("choose a permanent host"));
        }
        if self.roster.records.get(&host).is_some_and(|record| record.scope.is_some())
            && !self.authority()?.is_admin(host)
        {
            return Err(Failure::taken(format!("{text} has a scope, which would not bind an admin"))
                .hint(format!("end it first: `weft admin scope {text} --none`")));
        }
        let recorded = self.roster.records.get(&host).map(|record| record.subject);
        let subject = recorded
            .or_else(|| {
                self.certificates(mesh).map(|certificate| certificate.subject).find(|subject| subject.name == host)
            })
            .ok_or_else(|| Failure::missing(format!("{text} is not connected")).hint("start weft there first"))?;
        objects.apply(&[Decree::Certificate(key.certify(subject, Role::Admin))], now)
    }

    /// Returns the edits that demote an admin to a member. Everything that this host has seen signed by it stays valid.
    pub(crate) fn remove_admin(
        &self,
        text: &str,
        objects: &Objects,
        mesh: &Mesh,
        now: Now,
    ) -> Result<(api::Kept, Vec<Edit>), Failure> {
        let key = self.require_network_key("removing an admin", objects)?;
        let host = self.find_admitted(text, mesh)?;
        let authority = self.authority()?;
        let certificate = match authority.reissued.get(&host) {
            Some(certificate) if authority.is_admin(host) => certificate,
            Some(_) | None => return Ok((api::Kept::default(), Vec::new())),
        };
        if self.roster.records.get(&host).is_some_and(|record| holds_key(record, authority)) {
            return Err(Failure::taken(format!("{text} holds the network key, which makes it an admin"))
                .hint("run `weft admin export --remove` there, or `weft admin rotate` on another host"));
        }
        let demotion = Decree::Certificate(key.certify(certificate.subject, Role::Member));
        self.withdraw_signing_rights(&key, &[host].into(), vec![demotion], objects, mesh, now)
    }

    /// Returns the edits that revoke the hosts with these names or nicknames.
    pub(crate) fn revoke_named(
        &self,
        texts: &[String],
        objects: &Objects,
        mesh: &Mesh,
        now: Now,
    ) -> Result<(api::RevokedHosts, Vec<Edit>), Failure> {
        self.admin(self.state(objects)?).ok_or_else(no_admin)?;
        let hosts = texts.iter().map(|text| self.find_to_revoke(text, mesh)).collect::<Result<BTreeSet<_>, _>>()?;
        if hosts.contains(&mesh.name()) {
            return Err(Failure::bad("a host cannot revoke itself")
                .hint("run it on a host that is to stay, or `weft reset` to leave"));
        }
        let (kept, edits) = self.revoke(&hosts, false, objects, mesh, now)?;
        let admitted = hosts.iter().filter(|host| !self.is_revoked(**host));
        let revoked = admitted.map(|host| self.describe_host(*host, mesh)).collect();
        Ok((api::RevokedHosts { kept, revoked, gone: Vec::from_iter(hosts) }, edits))
    }

    /// Returns the edits that revoke hosts. `has_left` is true if they asked for it by leaving. Everything that this
    /// host has seen them sign as admins stays valid.
    pub(super) fn revoke(
        &self,
        hosts: &BTreeSet<PeerName>,
        has_left: bool,
        objects: &Objects,
        mesh: &Mesh,
        now: Now,
    ) -> Result<(api::Kept, Vec<Edit>), Failure> {
        if hosts.is_empty() {
            return Ok((api::Kept::default(), Vec::new()));
        }
        let authority = self.authority()?;
        let has_capacity = objects.all::<Decree>().count() + hosts.len() + DECREES_RESERVED_FOR_ADMINS <= Decree::MAX;
        // No admin host can undo a decree, so it is the better revocation for a host that may be hostile.
        let prefers_decrees = !has_left && has_capacity && self.network_key(self.state(objects)?).is_some();

        let mut decrees = Vec::new();
        let mut revocations = Vec::new();
        for &host in hosts.iter().filter(|host| !authority.revoked.contains(host)) {
            let revocation = Revocation { host, nickname: self.roster.display_name(host, mesh), has_left };
            if prefers_decrees || authority.is_admin(host) {
                decrees.push(Decree::Revocation(revocation));
            } else if !authority.is_revoked(host) {
                revocations.push(revocation);
            }
        }

        let (kept, mut edits) = if decrees.is_empty() {
            (api::Kept::default(), Vec::new())
        } else {
            let key = self.require_network_key("revoking an admin", objects)?;
            self.withdraw_signing_rights(&key, hosts, decrees, objects, mesh, now)?
        };
        edits.push(objects.apply(&revocations, now)?);
        Ok((kept, edits))
    }

    /// Returns the edits that lift a host's revocation. A former admin comes back as a member.
    pub(crate) fn lift_revocation(
        &self,
        text: &str,
        objects: &Objects,
        mesh: &Mesh,
        now: Now,
    ) -> Result<Vec<Edit>, Failure> {
        self.admin(self.state(objects)?).ok_or_else(no_admin)?;
        let host = self.roster.find(text, |host| (!self.is_revoked(host)).then_some(host), mesh)?;
        let authority = self.authority()?;

        let mut edits = Vec::new();
        if authority.revoked_members.contains(&host) {
            edits.push(objects.remove(Kind::Revocation, &host.to_string(), now)?);
        }
        if authority.revoked.contains(&host) {
            let key = self.require_network_key("lifting a revocation that the network key has signed", objects)?;
            edits.push(objects.remove(Kind::Decree, &Decree::revocation_id(host), now)?);
            if let Some(certificate) = authority.reissued.get(&host) {
                edits.push(objects.apply(&[Decree::Certificate(key.certify(certificate.subject, Role::Member))], now)?);
            }
        }

        // Remove a leaked invitation from the host's record, or the admins would revoke the host again.
        if let Some(record) = objects.get::<HostRecord>(&host.to_string())
            && self.is_revoked(host)
            && super::invitations::has_leaked(record.invitation, objects)
        {
            edits.push(objects.apply(&[HostRecord { invitation: None, ..HostRecord::clone(&record) }], now)?);
        }
        Ok(edits)
    }

    /// Returns the hosts that joined by an invitation and are neither revoked nor admins by now.
    pub(super) fn members_invited_by(&self, invitation: InvitationId) -> BTreeSet<PeerName> {
        let Ok(authority) = self.authority() else {
            return BTreeSet::new();
        };
        self.roster
            .admitted(authority)
            .filter(|record| record.invitation == Some(invitation))
            .map(|record| record.subject.name)
            .filter(|host| !authority.is_admin(*host))
            .collect()
    }

    /// Returns the edits that store `decrees`, which demote or revoke `hosts`, and that sign again with `key` all that
    /// those hosts have signed.
    fn withdraw_signing_rights(
        &self,
        key: &Admin,
        hosts: &BTreeSet<PeerName>,
        mut decrees: Vec<Decree>,
        objects: &Objects,
        mesh: &Mesh,
        now: Now,
    ) -> Result<(api::Kept, Vec<Edit>), Failure> {
        let mut edits = objects.reissue(|signer| signer.is_some_and(|signer| is_one_of(signer, hosts)))?;
        let mut kept = BTreeSet::new();
        for edit in &edits {
            let paged = edit.decoded::<EphemeralPage>().flat_map(|page| page.hosts);
            kept.extend(edit.decoded::<HostRecord>().chain(paged).map(|record| record.subject.name));
        }

        // Routers without a roster need a certificate that is valid by itself.
        for certificate in self.certificates(mesh) {
            let subject = certificate.subject;
            if is_one_of(&certificate.signature.signer, hosts)
                && !hosts.contains(&subject.name)
                && self.is_signed(certificate)
            {
                kept.insert(subject.name);
                decrees.push(Decree::Certificate(key.certify(subject, Role::Member)));
            }
        }

        kept.retain(|host| !hosts.contains(host) && !self.is_revoked(*host) && *host != mesh.name());
        let kept = api::Kept {
            hosts: kept.into_iter().map(|host| self.describe_host(host, mesh)).collect(),
            objects: edits.iter().flat_map(Edit::objects).chain(edits.iter().flat_map(Edit::removals)).collect(),
        };
        edits.push(objects.apply(&decrees, now)?);
        Ok((kept, edits))
    }

    /// Finds the host with this name or nickname. Of namesakes, one that is up comes first, and a revoked one last.
    pub(crate) fn find_admitted(&self, text: &str, mesh: &Mesh) -> Result<PeerName, Failure> {
        self.roster.find(text, |host| (self.is_revoked(host).then_some(host), !mesh.is_present(host)), mesh)
    }

    /// Finds the host that a revocation means. Of namesakes, one that is down comes first, and then one that an
    /// operator has revoked, so that repeating the command spares the replacement.
    pub(crate) fn find_to_revoke(&self, text: &str, mesh: &Mesh) -> Result<PeerName, Failure> {
        // Hosts that have ended are ranked by name, since it does not matter which of them is meant.
        let rank = |host| match (self.is_revoked(host), self.has_left(host), mesh.is_present(host)) {
            (false, _, false) => (0, None),
            (true, false, _) => (1, Some(host)),
            (false, _, true) => (2, None),
            (true, true, _) => (3, Some(host)),
        };
        self.roster.find(text, rank, mesh)
    }

    fn require_network_key(&self, purpose: &str, objects: &Objects) -> Result<Admin, Failure> {
        self.network_key(self.state(objects)?).ok_or_else(|| no_network_key(purpose))
    }
}

/// Returns whether a signer is one of these admin hosts, and not a network key.
fn is_one_of(signer: &Signer, hosts: &BTreeSet<PeerName>) -> bool {
    signer.host().is_some_and(|host| hosts.contains(&host))
}

/// Returns the error for a command that needs the network key on a host that lacks it.
pub(super) fn no_network_key(purpose: &str) -> Failure {
    Failure::taken(format!("{purpose} needs the network key, which this host does not have")).hint(
        "run it on the host that holds it, which `weft host list` shows, or give this one the key: `weft admin unlock FILE`",
    )
}
