//! Scopes as the roster has them: what follows from the records, and the command that changes one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use weft_desired::gateway::{Gateway, rank};
use weft_desired::service::Service;
use weft_trust::Authority;
use weft_wire::{Nickname, PeerName};

use super::roster::Roster;
use super::{Trust, invitations};
use crate::mesh::Mesh;
use crate::objects::signing::no_admin;
use crate::objects::trust::{EphemeralPage, HostRecord};
use crate::objects::{Edit, Object, Objects};
use crate::scope::{Scope, Scopes, nameless};
use crate::{Failure, Now};

impl Roster {
    /// The scopes of all hosts. An admin has none, since it could end its own.
    pub(super) fn scopes(&self, us: PeerName, authority: &Authority, objects: &Objects) -> Scopes {
        let mut unscoped: BTreeSet<PeerName> = authority.admins().collect();
        let mut holders = BTreeMap::<&str, usize>::new();
        for record in self.admitted(authority) {
            *holders.entry(&record.nickname).or_default() += 1;
        }
        let mut scoped = BTreeMap::new();
        for record in self.admitted(authority).filter(|record| !authority.is_admin(record.subject.name)) {
            let host = record.subject.name;
            let Some(scope) = &record.scope else {
                unscoped.insert(host);
                continue;
            };
            let is_its_own = !record.nickname.is_empty() && holders.get(record.nickname.as_str()) == Some(&1);
            let nickname = if is_its_own { Nickname::new(&record.nickname) } else { nameless(host) };
            scoped.insert(host, (scope.clone(), nickname));
        }
        // A host that has just joined may hear of other records before its own.
        if !scoped.contains_key(&us) {
            unscoped.insert(us);
        }
        let is_expected =
            invitations::all(objects).any(|(it, _)| it.scope.is_some() && it.expires > 0 && it.used_by.is_none());
        Scopes { unscoped: (is_expected || !scoped.is_empty()).then_some(unscoped), scoped }
    }

    /// Whether a scoped host may be given this nickname. A gateway may name a host by its id, so no nickname is one.
    pub(super) fn is_free(&self, nickname: &str, host: PeerName, authority: &Authority) -> bool {
        let mut others = self.admitted(authority).filter(|record| record.subject.name != host);
        nickname.parse::<PeerName>().is_err() && others.all(|record| record.nickname != nickname)
    }
}

/// The addresses of gateways and services, each with the scoped hosts that it names.
pub(super) fn reserved_addresses(scopes: &Scopes, objects: &Objects) -> BTreeMap<IpAddr, BTreeSet<PeerName>> {
    let mut reserved = BTreeMap::new();
    if !scopes.are_in_use() {
        return reserved;
    }
    for service in objects.all::<Service>() {
        reserved.extend(service.addresses().iter().map(|cidr| (cidr.addr(), BTreeSet::new())));
    }
    for gateway in objects.all::<Gateway>() {
        let hosts = &gateway.spec().hosts;
        let named = scopes
            .scoped
            .iter()
            .filter(|(host, (_, nickname))| !hosts.is_empty() && rank(hosts, **host, nickname.as_str()).is_some());
        reserved.extend(gateway.inner().map(|inner| (inner.addr(), named.map(|(host, _)| *host).collect())));
    }
    reserved
}

impl Trust {
    /// The edits that give a host this scope, or none. The host keeps the nickname that it has now, if that is free.
    pub(crate) fn set_scope(
        &self,
        text: &str,
        scope: Option<Scope>,
        objects: &Objects,
        mesh: &Mesh,
        now: Now,
    ) -> Result<Vec<Edit>, Failure> {
        self.admin(self.state(objects)?).ok_or_else(no_admin)?;
        let (host, authority) = (self.find_admitted(text, mesh)?, self.authority()?);
        if authority.is_revoked(host) {
            return Err(Failure::taken(format!("{text} is revoked")).hint("`weft host revoke --undo` takes it back"));
        }
        if scope.is_some() && (authority.is_admin(host) || host == mesh.name()) {
            return Err(Failure::taken(format!("{text} is an admin, and so could end its own scope"))
                .hint(format!("make it a member first: `weft admin remove {text}`")));
        }
        let unlisted = || self.unlisted_hosts(mesh).into_iter().find(|record| record.subject.name == host);
        let mut record = self.roster.records.get(&host).cloned().or_else(unlisted).ok_or_else(|| {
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
        let mut pages = objects.all_staged::<EphemeralPage>();
        pages.retain(|page| page.hosts.iter().any(|listed| listed.subject == record.subject));
        let change = if self.roster.ephemeral.contains(&host) {
            let mut pages: Vec<_> = pages.iter().map(|page| EphemeralPage::clone(page)).collect();
            for listed in pages.iter_mut().flat_map(|page| &mut page.hosts).filter(|it| it.subject == record.subject) {
                listed.clone_from(&record);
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

    /// The unlisted hosts that get a record without a scope. While scopes are in use, such a host may have one that this
    /// admin has not heard of, so an operator has to decide.
    pub(super) fn hosts_to_list(&self, mesh: &Mesh) -> Vec<HostRecord> {
        let mut records = self.unlisted_hosts(mesh);
        records.retain(|record| !mesh.scopes().is_unlisted(record.subject.name));
        records
    }
}
