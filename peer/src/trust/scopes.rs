//! Derives the scopes of hosts from the roster, and implements the command that changes one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use weft_rules::gateway::{Gateway, rank};
use weft_rules::service::Service;
use weft_trust::Authority;
use weft_wire::{Nickname, PeerName};

use super::roster::Roster;
use super::{Trust, invitations};
use crate::mesh::Mesh;
use crate::objects::signing::no_admin;
use crate::objects::trust::{EphemeralPage, HostRecord};
use crate::objects::{Edit, Object, Objects};
use crate::scope::{Scope, Scopes, fallback_nickname};
use crate::{Failure, Now};

impl Roster {
    /// Returns the scopes of all hosts. An admin has none, since it could remove its own.
    pub(super) fn scopes(&self, us: PeerName, authority: &Authority, objects: &Objects) -> Scopes {
        let mut unscoped: BTreeSet<PeerName> = authority.admins().collect();
        let mut nickname_counts = BTreeMap::<&str, usize>::new();
        for record in self.admitted(authority) {
            *nickname_counts.entry(&record.nickname).or_default() += 1;
        }

        let mut scoped = BTreeMap::new();
        for record in self.admitted(authority).filter(|record| !authority.is_admin(record.subject.name)) {
            let host = record.subject.name;
            let Some(scope) = &record.scope else {
                unscoped.insert(host);
                continue;
            };
            let is_unique = !record.nickname.is_empty() && nickname_counts.get(record.nickname.as_str()) == Some(&1);
            let nickname = if is_unique { Nickname::new(&record.nickname) } else { fallback_nickname(host) };
            scoped.insert(host, (scope.clone(), nickname));
        }
        // A host that has just joined may receive other records before its own.
        if !scoped.contains_key(&us) {
            unscoped.insert(us);
        }

        let expects_scoped_host = invitations::all(objects).any(|(invitation, _)| {
            invitation.scope.is_some() && invitation.expires > 0 && invitation.used_by.is_none()
        });
        let are_in_use = expects_scoped_host || !scoped.is_empty();
        Scopes { unscoped: are_in_use.then_some(unscoped), scoped }
    }

    /// Returns whether a scoped host may be given this nickname: no other host has it, and it does not look like a
    /// host's id, by which a gateway may name a host.
    pub(super) fn is_free(&self, nickname: &str, host: PeerName, authority: &Authority) -> bool {
        let mut others = self.admitted(authority).filter(|record| record.subject.name != host);
        nickname.parse::<PeerName>().is_err() && others.all(|record| record.nickname != nickname)
    }
}

/// Returns the addresses of gateways and services, each with the scoped hosts that may use it: those that a gateway
/// names.
pub(super) fn reserved_addresses(scopes: &Scopes, objects: &Objects) -> BTreeMap<IpAddr, BTreeSet<PeerName>> {
    let mut reserved = BTreeMap::new();
    if !scopes.are_in_use() {
        return reserved;
    }
    for service in objects.all::<Service>() {
        reserved.extend(service.addresses().iter().map(|cidr| (cidr.addr(), BTreeSet::new())));
    }
    for gateway in objects.all::<Gateway>() {
        let Some(inner) = gateway.inner() else {
            continue;
        };
        let hosts = &gateway.spec().hosts;
        let named = scopes
            .scoped
            .iter()
            .filter(|(host, (_, nickname))| !hosts.is_empty() && rank(hosts, **host, nickname.as_str()).is_some())
            .map(|(host, _)| *host);
        reserved.insert(inner.addr(), named.collect());
    }
    reserved
}

impl Trust {
    /// Returns the edits that set or remove a host's scope. The host keeps its current nickname, if that is free.
    pub(crate) fn set_scope(
        &self,
        text: &str,
        scope: Option<Scope>,
        objects: &Objects,
        mesh: &Mesh,
        now: Now,
    ) -> Result<Vec<Edit>, Failure> {
        self.admin(self.state(objects)?).ok_or_else(no_admin)?;
        let host = self.find_for_scope(text, scope.is_some(), mesh)?;
        let authority = self.authority()?;
        let listed = self.roster.records.get(&host).cloned();
        let mut record = listed
            .or_else(|| self.unlisted_hosts(mesh).into_iter().find(|record| record.subject.name == host))
            .ok_or_else(|| {
                Failure::missing(format!("the roster does not list {text}")).hint("start weft there first")
            })?;
        let claimed = mesh.claimed_nickname(host);
        if !claimed.is_empty() && self.roster.is_free(claimed, host, authority) {
            claimed.clone_into(&mut record.nickname);
        } else if scope.is_some() && !self.roster.is_free(&record.nickname, host, authority) {
            record.nickname.clear();
        }
        record.scope = scope;

        let mut others = self.hosts_to_list(mesh);
        others.retain(|other| other.subject.name != host);
        let change = if self.roster.ephemeral.contains(&host) {
            let mut pages: Vec<EphemeralPage> =
                objects.all_staged().iter().map(|page| EphemeralPage::clone(page)).collect();
            pages.retain(|page| page.hosts.iter().any(|listed| listed.subject == record.subject));
            for listed in pages.iter_mut().flat_map(|page| &mut page.hosts) {
                if listed.subject == record.subject {
                    listed.clone_from(&record);
                }
            }
            objects.apply(&pages, now).map_err(|failure| {
                failure.hint(
                    "`weft invite --ephemeral --namespace NAMESPACES` gives ephemeral hosts a scope of any length",
                )
            })
        } else {
            objects.apply(&[record], now)
        };
        Ok(vec![objects.amend(&others)?, change?])
    }

    /// Finds a host that may get a scope, or else lose one.
    pub(crate) fn find_for_scope(&self, text: &str, gets_scope: bool, mesh: &Mesh) -> Result<PeerName, Failure> {
        let host = self.find_admitted(text, mesh)?;
        let authority = self.authority()?;
        if authority.is_revoked(host) {
            return Err(Failure::taken(format!("{text} is revoked")).hint("`weft host revoke --undo` takes it back"));
        }
        if gets_scope && (authority.is_admin(host) || host == mesh.name()) {
            return Err(Failure::taken(format!("{text} is an admin, and so could end its own scope"))
                .hint(format!("make it a member first: `weft admin remove {text}`")));
        }

        Ok(host)
    }

    /// Returns a host's nickname in the roster, or its id if it has none of its own.
    pub(crate) fn unique_name(&self, host: PeerName) -> String {
        let nickname = self.roster.records.get(&host).map_or("", |record| &record.nickname);
        let is_own = !nickname.is_empty()
            && self.authority().is_ok_and(|authority| self.roster.is_free(nickname, host, authority));
        if is_own { nickname.to_owned() } else { host.to_string() }
    }

    /// Returns unscoped records for the hosts that the roster lacks. While scopes are in use, such a host may have a
    /// scope that this admin has not learned of, so it is left out and an operator has to decide.
    pub(super) fn hosts_to_list(&self, mesh: &Mesh) -> Vec<HostRecord> {
        let mut records = self.unlisted_hosts(mesh);
        records.retain(|record| !mesh.scopes().is_unlisted(record.subject.name));
        records
    }
}
