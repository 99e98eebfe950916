//! The status of a network with certificates: the roster, the admins, and the warnings about them.

use std::collections::BTreeSet;

use weft_api::codes::Code;
use weft_api::monitoring::{Problem, SubjectKind};
use weft_api::{roster, trust as api};
use weft_gossip::Kind;
use weft_trust::Authority;
use weft_wire::PeerName;

use super::roster::holds_key;
use super::{Trust, conversion, invitation_lifetime, invitations};
use crate::mesh::Mesh;
use crate::objects::Objects;
use crate::objects::trust::{Decree, HostRecord};
use crate::state::KnownHosts;
use crate::warning::MAX_NAMED;
use crate::{Config, Now, Rule};

/// The most hosts that get a warning for trusting other network keys, so that the status stays short.
const MAX_KEY_WARNINGS: usize = 8;
/// The ways to get a network key once its only holder is gone.
const KEY_REMEDY: &str =
    "run `weft admin unlock --keep FILE` with a copy of the network key, or else `weft admin recover --replace`";

/// A view of the parts that a report about certificates is made from.
pub(crate) struct TrustReport<'a> {
    pub(crate) trust: &'a Trust,
    pub(crate) objects: &'a Objects,
    pub(crate) mesh: &'a Mesh,
    pub(crate) known: &'a KnownHosts,
}

impl TrustReport<'_> {
    /// Returns the network's fingerprint, this host's role, the admins, the revoked hosts and the open invitations.
    pub(crate) fn describe(&self, now: Now) -> api::Trust {
        let Some((state, member)) = self.objects.trust.as_ref().zip(self.trust.member.as_ref()) else {
            return api::Trust::default();
        };
        let authority = &member.authority;
        let role = if state.network_key.is_some() {
            api::Role::KeyHolder
        } else if self.trust.signing_key(state).is_some() {
            api::Role::Unlocked
        } else if authority.is_admin(self.mesh.name()) {
            api::Role::Admin
        } else {
            api::Role::Member
        };
        let revoked = authority.all_revoked().into_iter().filter(|host| !self.trust.has_left(*host));
        api::Trust {
            network: Some(authority.fingerprint().to_string()),
            role,
            converting: !member.is_enforced,
            awaited: self.describe_hosts(conversion::awaited(self.objects, self.mesh)),
            admins: self.describe_hosts(authority.admins()),
            revoked: self.describe_hosts(revoked),
            invitations: invitations::open(self.objects, now)
                .map(|invitation| invitations::describe(&invitation))
                .collect(),
        }
    }

    /// Returns the hosts that may connect, with the network keys and the options of open invitations.
    pub(crate) fn roster(&self, now: Now) -> roster::Roster {
        let mut roster = roster::Roster::default();
        let Ok(authority) = self.trust.authority() else {
            return roster;
        };
        roster.hosts = self.trust.roster.list(authority, self.mesh);
        for host in roster.hosts.iter_mut().filter(|host| !self.mesh.is_present(host.name)) {
            host.down_since = self.known.get(&host.name).and_then(|known| known.down_since);
            host.remedy = Some(self.remedy(host.name, &host.nickname));
        }
        roster.network_keys = authority.network_keys.iter().map(ToString::to_string).collect();

        let ephemeral = invitations::open(self.objects, now).filter(|invitation| invitation.is_ephemeral);
        roster.ephemeral_invitations = ephemeral.map(|invitation| invitation.id.to_string()).collect();
        for invitation in invitations::open(self.objects, now) {
            if let Some(scope) = &invitation.scope {
                roster.invitation_scopes.insert(invitation.id.to_string(), scope.namespaces().to_vec());
            }
        }

        let last_record = self.objects.all_with_timestamps::<HostRecord>().map(|(_, since)| since).max();
        roster.is_clock_behind = last_record.is_some_and(|since| invitation_lifetime::is_clock_behind(now, since));
        roster
    }

    /// Returns the warnings about this host's certificate, the network keys and the admins.
    pub(crate) fn warnings(&self, config: &Config) -> Vec<Problem> {
        let Some(member) = &self.trust.member else {
            return Vec::new();
        };
        if !member.is_enforced {
            let text = "the network is being converted to certificates, and its password still admits any host: `weft admin init` on the host that has begun it says what is missing";
            return vec![Problem::of_router(Code::Converting, text)];
        }
        // A host that has just joined has yet to receive the roster.
        if self.objects.get::<Decree>(Decree::CHARTER).is_none() {
            return Vec::new();
        }
        let authority = &member.authority;
        if let Err(why) = authority.check(&member.certificate, weft_trust::assume_verified) {
            let text = format!(
                "this host's certificate is not valid, because {why}: `weft invite` on an admin host prints how to get another, and `weft host revoke --undo` there takes a revocation back"
            );
            return vec![Problem::of_router(Code::InvalidCertificate, text)];
        }

        let mut warnings =
            if config.is_rule_enabled(Rule::ComparedKeys) { self.key_warnings(authority) } else { Vec::new() };
        if !self.objects.is_confirmed(Kind::Decree, Decree::CHARTER) {
            let text = "the network key was replaced, and nothing that the new one has signed has arrived, so the old policies stay in force: connect this host to one that has the new key";
            warnings.push(Problem::of_router(Code::NewKeyUnheard, text));
        }
        for record in self.trust.roster.records.values() {
            let host = record.subject.name;
            if holds_key(record, authority) && authority.is_revoked(host) && !self.trust.has_left(host) {
                let host = self.trust.roster.display_name(host, self.mesh);
                let text = format!(
                    "{host} is revoked, but holds the network key, with which it can undo that: run `weft admin recover --replace` on a host that you trust"
                );
                warnings.push(Problem::of_host(Code::RevokedHostHasKey, &host, text));
            }
        }
        warnings.extend(self.predecessors(authority));
        if !self.may_have_admin(authority) {
            let removed = Vec::from_iter(self.describe_hosts(authority.admins()).into_iter().map(|host| host.nickname));
            let gone = if removed.is_empty() { String::new() } else { format!(" ({}: gone)", removed.join(", ")) };
            let text = format!(
                "no admin host is left{gone}, so nobody can invite or revoke hosts, or change policies: {KEY_REMEDY}"
            );
            warnings.push(Problem::of_router(Code::NoAdmin, text));
        } else if let Some(holder) = self.only_key_holder()
            && self.known.get(&holder).is_some_and(|known| known.is_removed)
            && !self.mesh.is_present(holder)
        {
            let host = self.trust.roster.display_name(holder, self.mesh);
            let text = format!(
                "{host} was removed, and no other host holds the network key: {KEY_REMEDY}, and then `weft host revoke {host}`"
            );
            warnings.push(Problem::new(Code::KeyLost, SubjectKind::Host.named(host), text));
        }
        warnings
    }

    /// Returns the host that holds the network key, if exactly one does.
    fn only_key_holder(&self) -> Option<PeerName> {
        let authority = self.trust.authority().ok()?;
        let mut holders = self.trust.roster.admitted(authority).filter(|record| holds_key(record, authority));
        let first = holders.next()?;
        holders.next().is_none().then_some(first.subject.name)
    }

    /// Returns the advice for a host that is down: the command that ends it, and where that works.
    pub(crate) fn remedy(&self, host: PeerName, name: &str) -> String {
        if self.only_key_holder() == Some(host) {
            return format!("if it is permanently gone, {KEY_REMEDY}, and then: weft host revoke {name}");
        }
        let Some(admin) = self.revoker(host) else {
            return format!("if it is permanently gone: weft host remove {name}");
        };
        let admin = self.trust.roster.display_name(admin, self.mesh);
        format!("if it is permanently gone, run on {admin}: weft host revoke {name}")
    }

    /// Returns a reachable host that can revoke this one.
    fn revoker(&self, host: PeerName) -> Option<PeerName> {
        let authority = self.trust.authority().ok().filter(|authority| !authority.is_revoked(host))?;
        let has_key = |admin| self.trust.roster.records.get(&admin).is_some_and(|record| holds_key(record, authority));
        authority.admins().find(|admin| self.mesh.is_present(*admin) && (!authority.is_admin(host) || has_key(*admin)))
    }

    /// Returns a warning for each permanent host that is away while another has its nickname, as after a reinstallation.
    fn predecessors(&self, authority: &Authority) -> Vec<Problem> {
        let roster = &self.trust.roster;
        let permanent = roster.admitted(authority).filter(|record| !roster.ephemeral.contains(&record.subject.name));
        let (present, away): (Vec<_>, Vec<_>) = permanent.partition(|record| self.mesh.is_present(record.subject.name));
        let taken: BTreeSet<&str> =
            present.iter().map(|record| self.mesh.claimed_nickname(record.subject.name)).collect();
        let twins =
            away.into_iter().filter(|record| !record.nickname.is_empty() && taken.contains(record.nickname.as_str()));
        let warnings = twins.filter_map(|record| {
            let id = record.subject.name;
            self.revoker(id)?;
            let host = &record.nickname;
            let remedy = self.remedy(id, &id.to_string());
            let text = format!("another host called {host} is down, and its certificate is still valid; {remedy}");
            Some(Problem::new(Code::HostDown, SubjectKind::Host.named(id), text))
        });
        warnings.take(MAX_NAMED).collect()
    }

    /// Returns a warning for each host that trusts other network keys than this one.
    fn key_warnings(&self, authority: &Authority) -> Vec<Problem> {
        let ours = &authority.network_keys;
        let mut warnings = Vec::new();
        for (peer, theirs) in self.trust.with_other_keys(ours, self.mesh).take(MAX_KEY_WARNINGS) {
            let host = self.trust.roster.display_name(peer, self.mesh);
            if ours.is_subset(theirs) {
                let text = format!(
                    "{host} trusts a network key that this host does not, so policies and revocations may be missing here: if an operator has run `weft admin recover`, run the line that it has printed on this host too"
                );
                warnings.push(Problem::of_host(Code::UnknownKey, &host, text));
            } else {
                let text = format!(
                    "{host} does not trust all of this host's network keys, so it ignores the policies and revocations that they sign: on the host that has missed it, run the line that `weft admin recover` has printed"
                );
                warnings.push(Problem::of_host(Code::KeysDiffer, &host, text));
            }
        }
        warnings
    }

    /// Returns whether an admin may be up or expected back. A host without a record may hold the key, and nobody would
    /// know.
    fn may_have_admin(&self, authority: &Authority) -> bool {
        let us = self.mesh.name();
        let holds_key = self.objects.trust.as_ref().is_some_and(|state| state.network_key.is_some());
        let hosts: BTreeSet<PeerName> = self.mesh.other_hosts();
        holds_key
            || authority.is_admin(us)
            || !self.mesh.knows_who_is_down()
            || hosts
                .into_iter()
                .filter(|host| !authority.is_revoked(*host))
                .any(|host| authority.is_admin(host) || !self.trust.roster.records.contains_key(&host))
    }

    fn describe_hosts(&self, hosts: impl IntoIterator<Item = PeerName>) -> Vec<api::Host> {
        hosts.into_iter().map(|host| self.trust.describe_host(host, self.mesh)).collect()
    }
}
