//! Says what a change does, by comparing the network before it with the network after it.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use weft_api::Cidr;
use weft_api::docker_ports::PortRange;
use weft_api::manifest::{AppliedManifests, Difference};
use weft_api::project::CLAIM_ADDRESS;
use weft_dns::{Name, docker};
use weft_gossip::Kind;
use weft_rules::gateway::rank;
use weft_rules::manifest::Manifest;
use weft_rules::policy::{Direction, End, Opening, Relabelled, namespace, openings};
use weft_rules::service::Service;
use weft_wire::PeerName;

use super::NetworkSnapshot;
use super::network_snapshot::list;
use crate::Object;
use crate::warning::{ClosedPorts, MAX_NAMED};

/// The most sentences about newly allowed connections.
const MAX_OPENINGS: usize = 64;

/// A published port as users write it, and a host that has it.
type Place = (String, PeerName);

/// The network before and after a change. Comparing them takes too long for the event loop.
#[derive(Debug)]
pub struct Plan {
    before: NetworkSnapshot,
    after: NetworkSnapshot,
    /// False on a host that is no admin.
    may_apply: bool,
}

impl Plan {
    /// Pairs two snapshots. If hosts and containers stay as they are, the services that do so too are left out, so
    /// that adding one costs little among hundreds.
    pub(super) fn new(mut before: NetworkSnapshot, mut after: NetworkSnapshot, may_apply: bool) -> Self {
        if before.hosts == after.hosts && before.scopes == after.scopes {
            let [old, new] = [&before, &after].map(|one| HashSet::<_>::from_iter(one.services.iter().map(Arc::as_ptr)));
            before.services.retain(|service| !new.contains(&Arc::as_ptr(service)));
            after.services.retain(|service| !old.contains(&Arc::as_ptr(service)));
        }
        Self { before, after, may_apply }
    }

    /// Returns the objects that differ, and all consequences.
    pub fn outcome(&self) -> AppliedManifests {
        let mut outcome = AppliedManifests::default();
        let [before, after] = [&self.before, &self.after].map(NetworkSnapshot::manifests);
        let unused: BTreeMap<_, _> = self.after.usage().unused().collect();
        for title in BTreeSet::from_iter(before.keys().chain(after.keys())) {
            let pair = [before.get(title), after.get(title)];
            if pair[0] != pair[1] {
                let mut difference = Difference::default();
                difference.object.clone_from(title);
                [difference.before, difference.after] = pair.map(|manifest| manifest.map(Manifest::to_json));
                outcome.changes.push(difference);
                outcome.notes.extend(unused.get(title).cloned());
                outcome.notes.extend(pair[1].into_iter().flat_map(|manifest| self.unknown_hosts(manifest)));
            }
        }
        outcome.changed = !outcome.changes.is_empty();
        if outcome.changed {
            [outcome.opened_ingress, outcome.opened_egress] =
                Direction::ALL.map(|direction| self.unprotected(direction));
            outcome.losses = self.losses();
            outcome.openings = self.openings();
            outcome.closings = self.closings();
            outcome.notes.extend((!self.may_apply).then(|| "only an admin host can make these changes".to_owned()));
        }
        outcome
    }

    /// Returns a sentence for each protection or thing in use that ends, and for the connections that open or close.
    pub fn consequences(&self) -> Vec<String> {
        [self.losses(), self.openings(), self.closings()].concat()
    }

    fn losses(&self) -> Vec<String> {
        let mut losses = [self.lost_users(), self.closed_ports(), self.lost_hosts(), self.lost_names()].concat();
        for (kind, id) in &self.after.dropped {
            losses
                .push(format!("the {kind} {id} will be dropped, since no host within reach has it under the new key"));
        }
        losses
    }

    fn lost_users(&self) -> Vec<String> {
        let mut remaining = self.after.users();
        let mut losses = Vec::new();
        for (object, before) in self.before.users().into_iter().filter(|(_, users)| !users.is_empty()) {
            let before = BTreeSet::from_iter(before);
            let after: BTreeSet<_> = remaining.remove(&object).into_iter().flatten().collect();
            let (kind, id) = object;
            // A service that is switched to other backends goes on serving.
            if before.is_subset(&after) || kind == Kind::Service && !after.is_subset(&before) {
                losses.extend(self.lost_reach(kind, &id));
                continue;
            }
            let verb = if kind == Kind::Policy {
                "no longer apply to"
            } else if kind == Kind::Service {
                "lose the backends"
            } else {
                "no longer serve"
            };
            losses.push(format!("the {kind} {id} will {verb} {}", self.names(&(&before - &after))));
        }
        losses
    }

    /// Describes what a gateway or a service that keeps its containers no longer does for them.
    fn lost_reach(&self, kind: Kind, id: &str) -> Option<String> {
        let both = [&self.before, &self.after];
        if kind == Kind::Service {
            let [old, new] =
                both.map(|one| one.all_services().map(|service| service.spec()).find(|spec| spec.name == id));
            let (old, new) = old.zip(new)?;
            let address = old.addresses.iter().find(|cidr| !new.addresses.contains(cidr))?.addr();
            return Some(format!(
                "the service {id} will no longer answer at {address}, which its clients may have kept"
            ));
        }
        if kind != Kind::Gateway {
            return None;
        }
        let [old, new] = both.map(|one| one.gateways.iter().map(|gateway| gateway.spec()).find(|spec| spec.name == id));
        let (old, new) = old.zip(new)?;
        if self.before.hosts_among(&old.hosts).next().is_some() && self.after.hosts_among(&new.hosts).next().is_none() {
            return Some(format!("the gateway {id} will have no host that is up"));
        }
        let lost = old.to.iter().find(|subnet| !covers(&new.to, **subnet))?;
        Some(format!("the gateway {id} will no longer lead to all of {lost}"))
    }

    fn closed_ports(&self) -> Vec<String> {
        let [before, after] = [&self.before, &self.after].map(published_ports);
        let closed = before.iter().filter(|(place, _)| !after.contains_key(place));
        self.describe_ports(closed, "close")
    }

    /// Describes the published ports that exist already, and get further hosts or clients.
    fn widened_ports(&self) -> Vec<String> {
        let [before, after] = [&self.before, &self.after].map(published_ports);
        let existing: BTreeSet<_> = before.keys().map(|(port, _)| port).collect();
        let widened = after.iter().filter(|(place, new)| {
            let Some(old) = before.get(place) else {
                return existing.contains(&place.0);
            };
            let [old, new] = [old, new].map(|service| &service.spec().publish_from);
            !old.is_empty() && (new.is_empty() || new.iter().any(|clients| !covers(old, *clients)))
        });
        self.describe_ports(widened, "open to further clients")
    }

    fn describe_ports<'a>(
        &self,
        ports: impl Iterator<Item = (&'a Place, &'a Arc<Service>)>,
        verb: &str,
    ) -> Vec<String> {
        let mut hosts = BTreeMap::<_, Vec<_>>::new();
        for ((port, host), service) in ports {
            hosts.entry((port, service.id())).or_default().push(self.before.nickname(*host));
        }
        let sentences = hosts.into_iter().map(|((port, service), hosts)| {
            format!("the published port {port} of the service {service} will {verb} on {}", list(hosts.into_iter()))
        });
        sentences.collect()
    }

    fn lost_hosts(&self) -> Vec<String> {
        let mut losses = Vec::new();
        for host in self.before.hosts.difference(&self.after.hosts) {
            let mut addresses = self.named_addresses(|origin, _| origin == *host);
            let there = self.before.containers.iter().filter(|(other, _)| other == host);
            addresses.extend(there.filter_map(|(_, container)| container.addresses.first()));
            if !addresses.is_empty() {
                let host = self.before.nickname(*host);
                losses.push(format!("{host} is up, and will be cut off with {}", self.names(&addresses)));
            }
        }
        losses
    }

    fn lost_names(&self) -> Vec<String> {
        let Self { before, after, .. } = self;
        let Some(domain) = &before.domain else {
            return Vec::new();
        };
        let mut losses = Vec::new();
        if after.domain != before.domain {
            let text = format!("this host will no longer answer for names in {domain}, such as");
            losses.push((text, self.named_addresses(|_, _| true)));
        }
        let users = after.users();
        for name in &fixed_names(after) - &fixed_names(before) {
            let records = Name::new(&name, domain).into_iter().flat_map(|name| before.names.lookup(&name));
            let mut hidden: BTreeSet<_> = records.collect();
            // A service is often named after its backend.
            if users.get(&(Kind::Service, name.clone())).is_some_and(|all| all.iter().any(|one| hidden.contains(one))) {
                hidden.clear();
            }
            losses.push((format!("the name {name} will no longer lead to the container"), hidden));
        }
        for &host in &before.hosts {
            let mut others = before.hosts.iter().filter(|other| before.scope(**other) == before.scope(host));
            if before.scope(host) != after.scope(host) && others.any(|other| after.scope(*other) != after.scope(host)) {
                let text = "hosts with another scope will no longer resolve the names with dots of".to_owned();
                losses.push((text, self.named_addresses(|origin, name| origin == host && docker::is_dotted(name))));
            }
        }
        losses.retain(|(_, addresses)| !addresses.is_empty());
        losses.iter().map(|(text, addresses)| format!("{text} {}", self.names(addresses))).collect()
    }

    /// Returns the containers that no policy restricts in a direction any more, each by its first address.
    fn unprotected(&self, direction: Direction) -> Vec<IpAddr> {
        let [before, after] = [&self.before, &self.after].map(|snapshot| {
            let policies = snapshot.all_policies().filter(move |policy| policy.restricts(direction));
            snapshot.containers.iter().map(move |(_, container)| {
                let labels = container.labels.as_ref();
                policies.clone().any(|policy| labels.is_none_or(|labels| policy.selects(labels, &snapshot.namespaces)))
            })
        });
        let opened = self.before.containers.iter().zip(before.zip(after)).filter(|(_, (was, is))| *was && !is);
        opened.filter_map(|((_, container), _)| container.addresses.first().copied()).collect()
    }

    /// Describes the connections that policies deny before the change, and allow after it.
    fn openings(&self) -> Vec<String> {
        let mut containers = Vec::new();
        let mut readmitted = BTreeSet::new();
        for ((host, old), (_, new)) in self.before.containers.iter().zip(&self.after.containers) {
            if old.labels.is_none() && new.labels.is_some() {
                readmitted.extend(old.addresses.first());
                continue;
            }
            let mut possible = vec![new.labels.as_ref()];
            // A container may name the first namespace of its host's scope by itself, and then stays in it.
            if self.before.scope(*host).is_some() && old.labels != new.labels {
                let scope = self.after.scope(*host);
                possible
                    .push(old.labels.as_ref().filter(|labels| scope.is_none_or(|new| new.contains(namespace(labels)))));
            }
            for after in possible {
                let labels = [old.labels.as_ref(), after];
                containers.extend(old.addresses.iter().map(|&address| Relabelled { address, labels }));
            }
        }
        let (found, are_all) = openings([&self.before, &self.after].map(NetworkSnapshot::verdicts), &containers);

        let mut sentences = Vec::from_iter(found.iter().take(MAX_OPENINGS).map(|Opening { from, to, ports }| {
            format!("policies will allow connections from {} to {} on {ports}", self.ends(from), self.ends(to))
        }));
        if !are_all || found.len() > MAX_OPENINGS {
            sentences.push(
                "policies may allow more connections than can be listed: `weft policy test` tries one".to_owned(),
            );
        }
        if !readmitted.is_empty() {
            let names = self.names(&readmitted);
            sentences
                .push(format!("policies will allow what the labels ask for, since a scope no longer cuts off {names}"));
        }
        sentences.extend(self.widened_ports());
        sentences
    }

    /// Describes some of the connections that policies allow before the change, and deny after it.
    fn closings(&self) -> Vec<String> {
        let mut containers = Vec::new();
        for ((_, old), (_, new)) in self.before.containers.iter().zip(&self.after.containers) {
            let labels = [new.labels.as_ref(), old.labels.as_ref()];
            containers.extend(old.addresses.iter().map(|&address| Relabelled { address, labels }));
        }
        let (found, _) = openings([&self.after, &self.before].map(NetworkSnapshot::verdicts), &containers);
        let sentences = found.iter().take(MAX_NAMED).map(|Opening { from, to, ports }| {
            let (from, to) = (self.ends(from), self.ends(to));
            format!("policies will restrict connections from {from} to {to}, which are now allowed on {ports}")
        });
        sentences.chain(self.closed_docker_ports()).collect()
    }

    /// Describes the ports that Docker publishes, and at which policies admit no client after the change.
    fn closed_docker_ports(&self) -> Vec<String> {
        let [before, after] = [&self.before, &self.after].map(NetworkSnapshot::verdicts);
        let mut sentences = BTreeSet::new();
        for ((host, old), (_, new)) in self.before.containers.iter().zip(&self.after.containers) {
            let ranges = old.labels.as_ref().map(PortRange::of_labels).unwrap_or_default();
            if ranges.is_empty() {
                continue;
            }
            let Some(address) = old.addresses.first() else {
                continue;
            };
            let closed_already = before.closed_ports(old, &ranges);
            let mut closed = ClosedPorts(after.closed_ports(new, &ranges));
            closed.0.retain(|range| !closed_already.contains(range));
            if !closed.0.is_empty() {
                let (name, host) = (self.before.name_at(*address), self.before.nickname(*host));
                let (ports, remedy) = (closed.names(), closed.remedy());
                sentences.insert(format!(
                    "policies will close {ports}, which Docker publishes for {name} on {host}: {remedy}"
                ));
            }
        }
        Vec::from_iter(sentences)
    }

    /// Lists the ends of connections. Compose gives the containers of several hosts one name, which stands once.
    fn ends<'a>(&self, ends: impl IntoIterator<Item = &'a End>) -> String {
        let names = ends.into_iter().map(|end| match end {
            End::Container(addr) => self.before.name_at(*addr),
            End::Outside => "outside".to_owned(),
        });
        let mut seen = HashSet::new();
        list(Vec::from_iter(names.filter(|name| seen.insert(name.clone()))).into_iter())
    }

    /// Returns a note for each host that a manifest names and that nobody knows.
    fn unknown_hosts(&self, manifest: &Manifest) -> Vec<String> {
        let named = match manifest {
            Manifest::Service(service) => service.publish.as_ref().map_or(&[][..], |publish| &publish.hosts),
            Manifest::Gateway(gateway) => &gateway.hosts,
            Manifest::Policy(_) | Manifest::Scope(..) | Manifest::Name(_) => &[],
        };
        let known = &self.after.nicknames;
        let unknown =
            named.chunks(1).filter(|name| known.iter().all(|(host, nickname)| rank(name, *host, nickname).is_none()));
        unknown
            .flatten()
            .map(|name| format!("the {} names the host {name}, which is not in `weft host list`", manifest.title()))
            .collect()
    }

    /// Returns the addresses of the DNS records that are chosen by their host and name.
    fn named_addresses(&self, is_chosen: impl Fn(PeerName, &Name) -> bool) -> BTreeSet<IpAddr> {
        let records = self.before.names.unordered().filter(|record| record.addr != CLAIM_ADDRESS);
        records.filter(|record| is_chosen(record.origin, &record.name)).map(|record| record.addr).collect()
    }

    fn names(&self, addresses: &BTreeSet<IpAddr>) -> String {
        list(addresses.iter().map(|addr| self.before.name_at(*addr)))
    }
}

/// Returns the service behind each port that is published on a host that is up.
fn published_ports(snapshot: &NetworkSnapshot) -> BTreeMap<Place, Arc<Service>> {
    let mut ports = BTreeMap::new();
    for service in &snapshot.services {
        let Some(publication) = service.publication() else {
            continue;
        };
        let address = publication.address.map(|addr| format!(" at {addr}")).unwrap_or_default();
        for host in snapshot.hosts_among(&publication.hosts) {
            for port in &publication.ports {
                ports.insert((format!("{}/{}{address}", port.port, port.protocol), host), service.clone());
            }
        }
    }
    ports
}

fn covers(subnets: &[Cidr], inner: Cidr) -> bool {
    subnets.iter().any(|outer| outer.covers(inner))
}

/// Returns the names that hide containers of the same name.
fn fixed_names(snapshot: &NetworkSnapshot) -> BTreeSet<String> {
    let of_services = snapshot.services.iter().map(|service| service.id());
    of_services.chain(snapshot.outside_names.iter().map(|outside| outside.id())).collect()
}
