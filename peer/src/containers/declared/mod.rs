//! The services that containers declare by their labels.
//!
//! Such a service is not an object: every peer derives it from the containers that are published. Only its addresses need
//! agreement. A peer that declares it publishes them with its containers, having adopted those of another peer or of its
//! record, or else allocated some. Where peers differ, all adopt the lowest. `records` keeps it while no container runs.

mod records;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use weft_api::Cidr;
use weft_api::service::{self as api, BALANCE_LABEL, NAME_LABEL, PORTS_LABEL, SUBNET_LABEL};
use weft_rules::policy::{Container, Labels};
use weft_rules::service::{Service, check};
use weft_wire::PeerName;

use self::records::{MAX_DECLARED_SERVICES, Records};
use crate::Now;
use crate::mesh::Mesh;
use crate::state::{Sections, ServiceRecord};
use crate::warning::Warning;

/// The label, known to routers only, with the addresses of the service that a container declares.
pub(super) const ADDRESSES_LABEL: &str = "weft.service.addresses";
/// The labels that define a service, beside its name.
const DEFINING_LABELS: [&str; 2] = [PORTS_LABEL, BALANCE_LABEL];
/// The most declared services that get a warning, so that the status stays short.
const MAX_DECLARATION_WARNINGS: usize = 8;

/// The services that containers declare, with their records and the warnings about them.
#[derive(Debug, Default)]
pub(crate) struct DeclaredServices {
    /// The declared services that run or are down, in the order of their names.
    pub(crate) services: Vec<Arc<Service>>,
    /// The hosts whose containers declare each service, by the service's name.
    pub(crate) hosts: BTreeMap<String, BTreeSet<PeerName>>,
    /// The warnings about invalid or conflicting declarations of local containers.
    pub(crate) warnings: Vec<Warning>,
    pub(crate) records: Records,
    /// The addresses of the services that local containers declare, which this peer publishes with those containers.
    local: BTreeMap<String, Vec<Cidr>>,
}

/// The declared services with running containers, by name. Each has its up-to-date record, except for the time.
pub(crate) type RunningServices = BTreeMap<String, ServiceRecord>;

/// The access to the address allocator that declared services need.
pub(crate) trait Allocator {
    /// Returns the subnet in which a local container holds an address.
    fn subnet_of(&self, addr: IpAddr) -> Option<Cidr>;
    /// Returns a service's address in a subnet, or `None` until it has been allocated.
    fn obtain(&mut self, service: &str, subnet: Cidr) -> Option<Cidr>;
    /// Returns whether another host may publish this address for a service. All traffic to the address would go to that
    /// service.
    fn may_publish(&self, host: PeerName, addr: IpAddr, is_of_other_service: impl FnOnce() -> bool) -> bool;
}

/// A container that declares a service.
#[derive(Clone, Copy)]
struct Declarer<'a> {
    host: PeerName,
    labels: &'a Labels,
    addresses: &'a [IpAddr],
}

/// The containers that declare one service.
#[derive(Default)]
struct Declarers<'a> {
    local: Vec<Declarer<'a>>,
    remote: Vec<Declarer<'a>>,
}

impl DeclaredServices {
    pub(super) fn new(state: &Sections) -> Self {
        Self {
            records: Records::new(state.service_records.clone()),
            local: state.declared_services.clone(),
            ..Self::default()
        }
    }

    /// Returns the addresses of the services that local containers declare.
    pub(super) fn local(&self) -> &BTreeMap<String, Vec<Cidr>> {
        &self.local
    }

    /// Returns the addresses of all recorded services, which no container may get, each with its service's name.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = (&String, Cidr)> {
        self.records.all().iter().flat_map(|(name, record)| record.addresses.iter().map(move |cidr| (name, *cidr)))
    }

    /// Merges the service records of other peers. `is_taken` returns whether a container or an object has an address.
    pub(crate) fn merge_records(&mut self, mesh: &Mesh, is_taken: impl Fn(&str, IpAddr) -> bool) {
        let running: BTreeMap<IpAddr, String> = self
            .addresses()
            .filter(|(name, _)| self.records.is_running(name))
            .map(|(name, cidr)| (cidr.addr(), name.clone()))
            .collect();
        self.records
            .merge(mesh, |name, addr| is_taken(name, addr) || running.get(&addr).is_some_and(|other| other != name));
    }

    /// Derives the services that these containers declare. Skips those for which `is_added` is true, because an
    /// operator has given that name to a service or to something outside.
    pub(super) fn find_running<'a>(
        &mut self,
        us: PeerName,
        containers: impl Iterator<Item = (PeerName, &'a Arc<Container>)>,
        is_added: impl Fn(&str) -> bool,
        allocator: &mut impl Allocator,
    ) -> RunningServices {
        let mut by_name = BTreeMap::<&String, Declarers<'_>>::new();
        for (host, container) in containers {
            let Some(labels) = &container.labels else {
                continue;
            };
            if let Some(name) = labels.get(NAME_LABEL).filter(|name| !is_added(name)) {
                let declarer = Declarer { host, labels, addresses: &container.addresses };
                let declarers = by_name.entry(name).or_default();
                if host == us {
                    declarers.local.push(declarer);
                } else {
                    declarers.remote.push(declarer);
                }
            }
        }
        self.local.retain(|name, _| by_name.get(name).is_some_and(|declarers| !declarers.local.is_empty()));

        // Services that run already come first, so that new ones cannot push them over the limit.
        let mut by_age = Vec::from_iter(by_name);
        by_age.sort_by_key(|(name, _)| !self.records.is_running(name));
        let mut running = RunningServices::new();
        self.warnings.clear();
        for (name, declarers) in by_age {
            let is_local = !declarers.local.is_empty();
            let mut problem = None;
            if running.len() == MAX_DECLARED_SERVICES {
                problem = Some(format!("more than {MAX_DECLARED_SERVICES} are declared"));
            } else if let Some(record) = self.derive(name, &declarers, &running, allocator, &mut problem) {
                if is_local {
                    self.local.insert(name.clone(), record.addresses.clone());
                }
                running.insert(name.clone(), record);
            }
            if let Some(why) = problem
                && is_local
                && self.warnings.len() < MAX_DECLARATION_WARNINGS
            {
                self.warnings.push(Warning::DeclaredService { name: name.clone(), why });
            }
        }
        running
    }

    /// Updates the records and the list of services, and publishes the records that other peers need. `stopped` names
    /// the services of which this host has stopped containers. Returns whether the services or their hosts have
    /// changed.
    pub(super) fn update(
        &mut self,
        mut running: RunningServices,
        stopped: &BTreeSet<&str>,
        is_added: impl Fn(&str) -> bool,
        knows_others: bool,
        mesh: &mut Mesh,
        now: Now,
    ) -> bool {
        let mut hosts = BTreeMap::new();
        for (name, record) in &mut running {
            record.last_host = record.hosts.first().map_or("", |host| mesh.nickname(*host)).to_owned();
            hosts.insert(name.clone(), record.hosts.clone());
        }
        self.records.update(running, stopped, mesh, now);
        self.records.publish(|name| self.local.contains_key(name), knows_others, mesh, now);

        let mut services = Vec::new();
        for (name, record) in self.records.all() {
            if record.hosts.is_empty() || is_added(name) {
                continue;
            }
            if let Ok(service) = service(name, &record.labels, &record.addresses) {
                services.push(Arc::new(service));
                hosts.entry(name.clone()).or_insert_with(|| record.hosts.clone());
            }
        }
        let has_changed = services != self.services || hosts != self.hosts;
        self.hosts = hosts;
        if services != self.services {
            self.services = services;
        }
        has_changed
    }

    /// Derives the record of one service from its containers; `None` if it is invalid or has no addresses yet. Sets
    /// `problem` to the text of a warning, which a valid service can have too.
    fn derive(
        &self,
        name: &str,
        Declarers { local, remote }: &Declarers<'_>,
        others: &RunningServices,
        allocator: &mut impl Allocator,
        problem: &mut Option<String>,
    ) -> Option<ServiceRecord> {
        let mut definitions = Vec::new();
        let mut seen = BTreeSet::new();
        for Declarer { labels, .. } in local.iter().chain(remote) {
            let values = DEFINING_LABELS.map(|key| labels.get(key));
            if !seen.insert(values) {
                continue;
            }
            match definition(name, labels) {
                Ok(definition) => definitions.push((values, definition)),
                Err(why) => *problem = Some(why),
            }
        }

        // Any value of the balance label wins over none.
        let (values, chosen) =
            definitions.iter().min_by_key(|([ports, balance], _)| (*ports, balance.is_none(), *balance))?;
        let labels: Labels = DEFINING_LABELS
            .into_iter()
            .zip(values)
            .filter_map(|(key, value)| Some((key.to_owned(), value.cloned()?)))
            .collect();
        if definitions.iter().any(|(_, other)| other.ports != chosen.ports) {
            *problem = Some(format!("its containers differ in {PORTS_LABEL}, and {} counts", labels.get(PORTS_LABEL)?));
        } else if definitions.iter().any(|(_, other)| other.options != chosen.options) {
            *problem = Some(format!("its containers differ in {BALANCE_LABEL}, and {} counts", chosen.options.balance));
        }

        // All containers of one host publish the same addresses.
        let mut seen = BTreeSet::new();
        let distinct =
            remote.iter().filter(|declarer| seen.insert((declarer.host, declarer.labels.get(ADDRESSES_LABEL))));
        let published = distinct.filter_map(|declarer| self.published_by(declarer, name, others, allocator));
        let addresses = match published.chain(self.local.get(name).cloned()).min() {
            Some(agreed) => agreed,
            None => match self.own_addresses(name, local, allocator) {
                Ok(allocated) => allocated?,
                Err(why) => {
                    *problem = Some(why);
                    return None;
                }
            },
        };
        service(name, &labels, &addresses).ok()?;
        let mut held = local.iter().flat_map(|declarer| declarer.addresses);
        if !local.is_empty() && !held.any(|addr| addresses.iter().any(|own| own.contains(*addr))) {
            *problem =
                Some("other containers have declared it in another subnet: give this one another name".to_owned());
        }
        let hosts = local.iter().chain(remote).map(|declarer| declarer.host).collect();
        Some(ServiceRecord { addresses, labels, hosts, ..ServiceRecord::default() })
    }

    /// Returns the addresses for a service that only local containers declare: in each of their subnets that of its
    /// record, or else a new one. Returns `None` until all are allocated.
    fn own_addresses(
        &self,
        name: &str,
        local: &[Declarer<'_>],
        allocator: &mut impl Allocator,
    ) -> Result<Option<Vec<Cidr>>, String> {
        let mut addresses = Vec::new();
        for subnet in subnets(local, allocator)? {
            let kept = self.records.addresses(name).into_iter().flatten().find(|cidr| cidr.subnet() == subnet);
            addresses.push(kept.copied().or_else(|| allocator.obtain(name, subnet)));
        }
        Ok(addresses.into_iter().collect())
    }

    /// Returns the addresses that a remote container publishes for its service, unless its host may not publish one of
    /// them.
    fn published_by(
        &self,
        declarer: &Declarer<'_>,
        name: &str,
        others: &RunningServices,
        allocator: &impl Allocator,
    ) -> Option<Vec<Cidr>> {
        let cidrs: Vec<Cidr> = parse_list(declarer.labels.get(ADDRESSES_LABEL)?).ok()?;
        for addr in cidrs.iter().map(|cidr| cidr.addr()) {
            let mut records = self.records.all().iter().chain(others);
            let is_of_other_service = || {
                records.any(|(other, record)| other != name && record.addresses.iter().any(|cidr| cidr.addr() == addr))
            };
            if !allocator.may_publish(declarer.host, addr, is_of_other_service) {
                return None;
            }
        }
        Some(cidrs)
    }

    /// Returns the labels by which other peers learn of the service that a local container with these labels declares.
    pub(super) fn published(&self, labels: &Labels) -> Labels {
        let Some(addresses) = labels.get(NAME_LABEL).and_then(|name| self.local.get(name)) else {
            return Labels::new();
        };
        let addresses: Vec<String> = addresses.iter().map(Cidr::to_string).collect();
        let defining = DEFINING_LABELS.into_iter().filter_map(|key| Some((key.to_owned(), labels.get(key)?.clone())));
        defining.chain([(ADDRESSES_LABEL.to_owned(), addresses.join(","))]).collect()
    }
}

/// Parses the service that these labels declare, without addresses.
fn definition(name: &str, labels: &Labels) -> Result<api::Service, String> {
    let ports = labels.get(PORTS_LABEL).ok_or_else(|| format!("give them {PORTS_LABEL} too, such as 80:8080"))?;
    let selector = Labels::from([(NAME_LABEL.to_owned(), name.to_owned())]);
    let mut service = api::Service::new(name.to_owned(), parse_list(ports)?, selector);
    check(&service).map_err(|error| error.to_string())?;
    if let Some(balance) = labels.get(BALANCE_LABEL).filter(|balance| !balance.is_empty()) {
        service.options.balance = balance.parse().map_err(|error| format!("{BALANCE_LABEL}: {error}"))?;
    }
    Ok(service)
}

/// Builds the service that these labels declare, at these addresses.
fn service(name: &str, labels: &Labels, addresses: &[Cidr]) -> Result<Service, String> {
    let mut definition = definition(name, labels)?;
    definition.addresses = addresses.to_vec();
    Service::new(definition).map_err(|error| error.to_string())
}

/// Returns the lowest subnet of each family that the local containers are in.
fn subnets(local: &[Declarer<'_>], allocator: &impl Allocator) -> Result<Vec<Cidr>, String> {
    let mut subnets = Vec::new();
    for Declarer { labels, addresses, .. } in local {
        let chosen: Option<Vec<Cidr>> = labels.get(SUBNET_LABEL).map(|text| parse_list(text)).transpose()?;
        let held = addresses.iter().filter_map(|addr| allocator.subnet_of(*addr));
        subnets.extend(held.filter(|subnet| chosen.as_ref().is_none_or(|chosen| chosen.contains(subnet))));
    }
    subnets.sort_unstable();
    subnets.dedup_by_key(|subnet| subnet.addr().is_ipv4());
    if subnets.is_empty() {
        return Err(format!("the container has no address from weft's ranges, or none in its {SUBNET_LABEL}"));
    }
    Ok(subnets)
}

fn parse_list<T: std::str::FromStr<Err: ToString>>(text: &str) -> Result<Vec<T>, String> {
    weft_api::values::listed(text).map(|item| item.parse().map_err(|error: T::Err| error.to_string())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const US: PeerName = PeerName::from_bytes([2; 6]);
    const THEM: PeerName = PeerName::from_bytes([6; 6]);

    /// An allocator that always gives out this address.
    struct Fixed(&'static str);

    impl Allocator for Fixed {
        fn subnet_of(&self, _: IpAddr) -> Option<Cidr> {
            "10.32.0.0/12".parse().ok()
        }

        fn obtain(&mut self, _: &str, _: Cidr) -> Option<Cidr> {
            self.0.parse().ok()
        }

        fn may_publish(&self, _: PeerName, _: IpAddr, _: impl FnOnce() -> bool) -> bool {
            true
        }
    }

    fn container(ports: &str, addresses: Option<&str>) -> Arc<Container> {
        let labels = [(NAME_LABEL, "web"), (PORTS_LABEL, ports)]
            .into_iter()
            .chain(addresses.map(|addresses| (ADDRESSES_LABEL, addresses)));
        Arc::new(Container {
            labels: Some(labels.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()),
            addresses: vec![[10, 32, 0, 1].into()],
            port: None,
        })
    }

    #[test]
    fn peers_adopt_the_lowest_address_of_a_declared_service() {
        let mut declared = DeclaredServices::default();
        let mut address = |local: &[Arc<Container>], remote: &[Arc<Container>], free| {
            let all =
                local.iter().map(|container| (US, container)).chain(remote.iter().map(|container| (THEM, container)));
            Some(declared.find_running(US, all, |_| false, &mut Fixed(free)).get("web")?.addresses[0].to_string())
        };
        let own = [container("80", None)];
        let other = |address| [container("80", Some(address))];
        let [low, middle, high] = ["10.32.0.4/12", "10.32.0.5/12", "10.32.0.6/12"];
        assert_eq!(address(&own, &[], middle).unwrap(), middle);
        assert_eq!(address(&own, &other(high), low).unwrap(), middle);
        assert_eq!(address(&own, &other(low), high).unwrap(), low);
        assert_eq!(address(&[], &[], high), None);
        assert_eq!(address(&own, &other(high), low).unwrap(), high, "a newcomer adopts");
    }

    #[test]
    fn invalid_or_conflicting_ports_cause_a_warning() {
        for (ports, services, expected_warning) in
            [(&["http"][..], 0, "not a service port"), (&["81", "80"], 1, "80 counts")]
        {
            let mut declared = DeclaredServices::default();
            let local: Vec<_> = ports.iter().map(|ports| container(ports, None)).collect();
            let all = local.iter().map(|container| (US, container));
            assert_eq!(declared.find_running(US, all, |_| false, &mut Fixed("10.32.0.9/12")).len(), services);
            assert!(declared.warnings[0].to_string().contains(expected_warning), "{:?}", declared.warnings);
        }
    }
}
