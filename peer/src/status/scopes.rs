//! The status of scopes: containers outside them, and the names and addresses that hosts were refused.
//!
//! A fault of one host is a warning there and on the admins. A stolen host would not report it, and a warning on all hosts
//! would let that host fail everybody's health check.

use std::collections::BTreeSet;

use weft_api::codes::Code;
use weft_api::monitoring::{Problem, SubjectKind};
use weft_api::roster::OutsideScope;
use weft_wire::PeerName;

use super::Status;
use crate::warning::{MAX_NAMED, host_unlisted};

/// The maximum number of containers outside their scopes that the API lists.
const MAX_LISTED_OUTSIDE_SCOPE: usize = 1024;

impl Status<'_> {
    /// Returns the containers that are outside their hosts' scopes.
    pub(super) fn outside_scope(&self) -> Vec<OutsideScope> {
        let mut listed = Vec::new();
        for container in self.containers.scoping.outside.iter().take(MAX_LISTED_OUTSIDE_SCOPE) {
            let mut entry = OutsideScope::default();
            entry.host = self.display_name(container.host);
            entry.addresses.clone_from(&container.addresses);
            let names = container.addresses.iter().flat_map(|addr| self.mesh.names().reverse(*addr));
            entry.names = names.map(|name| name.to_string()).collect();
            entry.problem = container.warning(self.mesh).to_string();
            listed.push(entry);
        }
        listed
    }

    /// Returns the warnings about scopes and refused claims.
    pub(super) fn scope_warnings(&self) -> Vec<Problem> {
        let mesh = self.mesh;
        let scoping = &self.containers.scoping;
        let mut warnings = Vec::new();
        let outside = scoping
            .outside
            .iter()
            .filter(|container| self.reports_faults_of(container.host) && !mesh.scopes().is_unlisted(container.host));
        warnings.extend(outside.take(MAX_NAMED).map(|container| container.warning(mesh)));
        let refused = scoping.refused.iter().filter(|(host, _)| self.reports_faults_of(*host)).take(MAX_NAMED);
        for (host, name) in refused {
            let host = self.display_name(*host);
            let text = format!(
                "{host} does not get the name {name:?}, since a container outside its scope has that name too: rename one of them, or put both into one namespace"
            );
            warnings.push(Problem::new(Code::ClaimRefused, SubjectKind::Name.named(name), text).mentioning(&host));
        }
        warnings.extend(self.refused_macs().take(MAX_NAMED));
        warnings.extend(self.refused_nicknames().take(MAX_NAMED));

        if mesh.scopes().are_in_use() && !self.config.mesh.mac_gossip {
            let text = "with --no-mac-gossip, a scoped host can send in the name of other hosts' containers to this host's, and in their name to others: launch this host without it";
            warnings.push(Problem::new(Code::ScopeNotEnforced, SubjectKind::Router.named("no-mac-gossip"), text));
        }
        warnings
    }

    /// Returns warnings about claims to MACs and addresses that belong to another host. Admins report all of them, and
    /// other hosts the claims to their own.
    fn refused_macs(&self) -> impl Iterator<Item = Problem> {
        self.mesh.macs().claims().refused().filter_map(move |(claimant, (network, mac), address)| {
            let holder = match address {
                Some(addr) => self.mesh.macs().owners().of(addr).next(),
                None => self.mesh.macs().table().lookup(network, mac),
            }
            .map(|holder| holder.peer().unwrap_or(self.mesh.name()));
            if !self.trust.is_admin() && holder != Some(self.mesh.name()) {
                return None;
            }
            let host = self.display_name(claimant.peer()?);
            let address = address.map_or_else(|| mac.to_string(), |addr| addr.to_string());
            let holder = holder.map_or_else(|| "a gateway or service".to_owned(), |holder| self.display_name(holder));
            let text = format!(
                "a container on {host} has {address}, which belongs to {holder}, so its frames from that address are dropped: detach one of them, or revoke {host} if nobody has attached it"
            );
            Some(Problem::new(Code::ClaimRefused, SubjectKind::Address.named(address), text).mentioning(&host))
        })
    }

    /// Returns warnings about hosts whose own nicknames are not accepted. Ephemeral hosts are left out: they often
    /// share a nickname, and nothing refers to them by it.
    fn refused_nicknames(&self) -> impl Iterator<Item = Problem> {
        let mesh = self.mesh;
        let hosts = mesh.links().info().keys().copied().chain([mesh.name()]);
        hosts.filter(move |host| self.reports_faults_of(*host) && !mesh.is_ephemeral(*host)).filter_map(move |peer| {
            if mesh.nickname(peer) == mesh.claimed_nickname(peer) {
                return None;
            }
            let host = mesh.nickname(peer);
            let nickname = mesh.claimed_nickname(peer);
            let Some((scope, _)) = mesh.scopes().scoped.get(&peer) else {
                return Some(host_unlisted(host, nickname));
            };
            let text = format!(
                "{host} has a scope, and does not get the nickname {nickname:?} that it gives itself: if that is right and no other host in `weft host list` has it, run `weft admin scope {host} {scope}` on an admin host"
            );
            Some(Problem::of_host(Code::ClaimRefused, host, text))
        })
    }

    /// Returns warnings about declared services of other hosts that share a name with a container of this one.
    pub(super) fn shared_service_names(&self) -> Vec<Problem> {
        let mut warnings = BTreeSet::new();
        for (name, addr) in self.derived.service_names.namesakes() {
            let mut records = self.mesh.names().records_of(name);
            let is_local = records.any(|record| record.origin == self.mesh.name() && record.addr == addr);
            if !is_local {
                continue;
            }
            let mut declared = self.containers.declared.hosts.iter();
            let service =
                declared.find(|(service, _)| self.config.parse_name(service).is_ok_and(|parsed| parsed == *name));
            if let Some((service, host)) = service.and_then(|(service, hosts)| Some((service, *hosts.first()?))) {
                let host = self.display_name(host);
                let text = format!(
                    "a container on {host} declares the service {service:?}, which is also the name of a container here, so the name leads to both: rename one, or give this container the same labels"
                );
                warnings.insert(Problem::new(Code::SharedName, SubjectKind::Name.named(service), text));
            }
        }
        warnings.into_iter().take(MAX_NAMED).collect()
    }

    /// Returns whether this host warns about the faults of `host`: about its own, and as an admin about all.
    fn reports_faults_of(&self, host: PeerName) -> bool {
        host == self.mesh.name() || self.trust.is_admin()
    }

    pub(super) fn display_name(&self, host: PeerName) -> String {
        self.mesh.display_names([host].into_iter()).concat()
    }
}
