//! What the status says of scopes, and of the claims of hosts that are refused.
//!
//! A fault of one host is a warning there and on the admins. A stolen host would not report it, and a warning on all hosts
//! would let that host fail everybody's health check.

use std::collections::BTreeSet;

use weft_api::roster::OutsideScope;
use weft_wire::PeerName;

use super::Status;
use crate::warning::Warning;

/// How many faults of one kind are named in warnings.
const MAX_NAMED: usize = 8;
/// How many containers outside their scopes the API lists.
const MAX_LISTED: usize = 1024;

impl Status<'_> {
    /// The containers that are outside their hosts' scopes.
    pub(super) fn outside_scope(&self) -> Vec<OutsideScope> {
        let mut listed = Vec::new();
        for container in self.containers.scoping.outside.iter().take(MAX_LISTED) {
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

    /// The warnings about scopes and refused claims.
    pub(super) fn scope_warnings(&self) -> Vec<Warning> {
        let (mesh, scoping) = (self.mesh, &self.containers.scoping);
        let mut warnings = Vec::new();
        let outside =
            scoping.outside.iter().filter(|one| self.warns_of(one.host) && !mesh.scopes().is_unlisted(one.host));
        warnings.extend(outside.take(MAX_NAMED).map(|one| one.warning(mesh)));
        let refused = scoping.refused.iter().filter(|(host, _)| self.warns_of(*host)).take(MAX_NAMED);
        warnings.extend(
            refused.map(|(host, name)| Warning::NameRefused { host: self.display_name(*host), name: name.clone() }),
        );
        warnings.extend(self.refused_macs().take(MAX_NAMED));
        warnings.extend(self.refused_nicknames().take(MAX_NAMED));
        if mesh.scopes().are_in_use() {
            let hosts = mesh.display_names(self.trust.hosts_without_roster(mesh).into_iter());
            warnings.extend((!hosts.is_empty() && self.trust.is_admin()).then_some(Warning::TooOldForScopes { hosts }));
            warnings.extend((!self.config.mesh.mac_gossip).then_some(Warning::SourcesUnchecked));
        }
        warnings
    }

    /// Warnings about the MACs and addresses that are another host's. Each host decides that for itself, and so names it.
    fn refused_macs(&self) -> impl Iterator<Item = Warning> {
        self.mesh.macs().claims().refused().filter_map(move |(at, (network, mac), address)| {
            let holder = match address {
                Some(addr) => self.mesh.macs().owners().of(addr).next(),
                None => self.mesh.macs().table().lookup(network, mac),
            };
            let holder = holder.map(|holder| holder.peer().unwrap_or(self.mesh.name()));
            if !self.trust.is_admin() && holder != Some(self.mesh.name()) {
                return None;
            }
            Some(Warning::AddressRefused {
                host: self.display_name(at.peer()?),
                address: address.map_or_else(|| mac.to_string(), |addr| addr.to_string()),
                holder: holder.map_or_else(|| "a gateway or service".to_owned(), |holder| self.display_name(holder)),
            })
        })
    }

    /// Warnings about hosts that do not go by their nicknames. Ephemeral hosts often share one, and nothing names them.
    fn refused_nicknames(&self) -> impl Iterator<Item = Warning> {
        let mesh = self.mesh;
        let hosts = mesh.links().info().keys().copied().chain([mesh.name()]);
        hosts.filter(move |host| self.warns_of(*host) && !mesh.is_ephemeral(*host)).filter_map(move |peer| {
            let (host, nickname) = (mesh.nickname(peer), mesh.claimed_nickname(peer));
            if host == nickname {
                return None;
            }
            let (host, nickname) = (host.to_owned(), nickname.to_owned());
            Some(match mesh.scopes().scoped.get(&peer) {
                Some((scope, _)) => Warning::NicknameRefused { host, nickname, scope: scope.to_string() },
                None => Warning::HostUnlisted { host, nickname },
            })
        })
    }

    /// Warnings about declared services of other hosts that share a name with a container of this one.
    pub(super) fn shared_service_names(&self) -> Vec<Warning> {
        let mut warnings = BTreeSet::new();
        for (name, addr) in self.derived.service_names.namesakes() {
            if !self
                .mesh
                .names()
                .records_of(name)
                .any(|record| (record.origin, record.addr) == (self.mesh.name(), addr))
            {
                continue;
            }
            let mut declared = self.containers.declared.hosts.iter();
            let service = declared.find(|(service, _)| self.config.parse_name(service).is_ok_and(|of| of == *name));
            if let Some((service, host)) = service.and_then(|(service, hosts)| Some((service, *hosts.first()?))) {
                warnings.insert(Warning::ServiceSharesName { name: service.clone(), host: self.display_name(host) });
            }
        }
        warnings.into_iter().take(MAX_NAMED).collect()
    }

    fn warns_of(&self, host: PeerName) -> bool {
        host == self.mesh.name() || self.trust.is_admin()
    }

    pub(super) fn display_name(&self, host: PeerName) -> String {
        self.mesh.display_names([host].into_iter()).concat()
    }
}
