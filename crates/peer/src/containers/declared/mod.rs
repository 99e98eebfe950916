//! The services that containers declare by their labels.
//!
//! Such a service is no object: every peer derives it from the containers that are published. Only its addresses need
//! agreement. A peer that declares it publishes them with its containers, having adopted those of another peer or of its
//! record, or else allocated some. Where peers differ, all adopt the lowest. `records` keeps it while no container runs.

mod records;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use weft_api::Cidr;
use weft_api::service::{self as api, BALANCE_LABEL, NAME_LABEL, PORTS_LABEL, SUBNET_LABEL};
use weft_desired::policy::{Container, Labels};
use weft_desired::service::{Service, check};
use weft_wire::PeerName;

use self::records::{MAX_SERVICES, Records};
use crate::Now;
use crate::mesh::Mesh;
use crate::state::{Sections, ServiceRecord};
use crate::warning::Warning;

/// The label, known to routers only, with the addresses of the service that a container declares.
pub(super) const ADDRESSES_LABEL: &str = "weft.service.addresses";
/// The labels that define a service, beside its name.
const DEFINING_LABELS: [&str; 2] = [PORTS_LABEL, BALANCE_LABEL];
const MAX_WARNINGS: usize = 8;

/// The declared services.
#[derive(Debug, Default)]
pub(crate) struct Declared {
    /// Those that run or are down, in the order of their names.
    pub(crate) services: Vec<Arc<Service>>,
    /// The hosts whose containers declare each of them.
    pub(crate) hosts: BTreeMap<String, BTreeSet<PeerName>>,
    /// What is wrong with the declarations of local containers.
    pub(crate) warnings: Vec<Warning>,
    pub(crate) records: Records,
    /// The addresses of those that local containers declare, which this peer publishes with them.
    local: BTreeMap<String, Vec<Cidr>>,
}

/// The services of which containers run, each as its record should be, without a time.
pub(crate) type Running = BTreeMap<String, ServiceRecord>;

/// What this host can tell and do about addresses.
pub(crate) trait Allocator {
    /// The subnet in which a local container holds an address.
    fn subnet_of(&self, addr: IpAddr) -> Option<Cidr>;
    /// A service's address in a subnet, once it has been allocated.
    fn obtain(&mut self, service: &str, subnet: Cidr) -> Option<Cidr>;
    /// Whether another host may say that a service has this address. All traffic to it would go to that service.
    fn may_publish(&self, host: PeerName, addr: IpAddr, is_of_other_service: bool) -> bool;
}

/// A container that declares a service.
#[derive(Clone, Copy)]
struct Declarer<'a> {
    host: PeerName,
    labels: &'a Labels,
    addresses: &'a [IpAddr],
}

impl Declared {
    pub(super) fn new(state: &Sections) -> Self {
        let mut records = state.service_records.clone();
        // Release 0.2.0 has saved only the addresses of its own, whose containers may be about to start again.
        for (name, addresses) in &state.declared_services {
            let record =
                ServiceRecord { time: state.generation, addresses: addresses.clone(), ..ServiceRecord::default() };
            records.entry(name.clone()).or_insert(record);
        }
        Self { records: Records::new(records), local: state.declared_services.clone(), ..Self::default() }
    }

    /// The addresses of the services that local containers declare.
    pub(super) fn local(&self) -> &BTreeMap<String, Vec<Cidr>> {
        &self.local
    }

    /// The addresses that no container may get, each with its service.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = (&String, Cidr)> {
        self.records.all().iter().flat_map(|(name, record)| record.addresses.iter().map(move |cidr| (name, *cidr)))
    }

    /// Takes in the records of other peers. `is_taken` tells the addresses that a container or an object has.
    pub(crate) fn merge_records(&mut self, mesh: &Mesh, is_taken: impl Fn(&str, IpAddr) -> bool) {
        let running = self.addresses().filter(|(name, _)| self.records.is_running(name));
        let running: BTreeMap<IpAddr, String> = running.map(|(name, cidr)| (cidr.addr(), name.clone())).collect();
        self.records
            .merge(mesh, |name, addr| is_taken(name, addr) || running.get(&addr).is_some_and(|other| other != name));
    }

    /// Derives the services that these containers declare, but for those that an operator has `added`.
    pub(super) fn find_running<'a>(
        &mut self,
        us: PeerName,
        containers: impl Iterator<Item = (PeerName, &'a Arc<Container>)>,
        added: impl Fn(&str) -> bool,
        allocator: &mut impl Allocator,
    ) -> Running {
        let mut by_name = BTreeMap::<&String, [Vec<Declarer<'_>>; 2]>::new();
        for (host, container) in containers {
            let Some(labels) = &container.labels else {
                continue;
            };
            if let Some(name) = labels.get(NAME_LABEL).filter(|name| !added(name)) {
                let declarer = Declarer { host, labels, addresses: &container.addresses };
                by_name.entry(name).or_default()[usize::from(host != us)].push(declarer);
            }
        }
        self.local.retain(|name, _| by_name.get(name).is_some_and(|[local, _]| !local.is_empty()));
        // Those that run already keep their places.
        let mut by_age = Vec::from_iter(by_name);
        by_age.sort_by_key(|(name, _)| !self.records.is_running(name));
        let mut running = Running::new();
        self.warnings.clear();
        for (name, [local, remote]) in by_age {
            let mut trouble = None;
            if running.len() == MAX_SERVICES {
                trouble = Some(format!("more than {MAX_SERVICES} are declared"));
            } else if let Some(record) = self.derive(name, [&local, &remote], &running, allocator, &mut trouble) {
                if !local.is_empty() {
                    self.local.insert(name.clone(), record.addresses.clone());
                }
                running.insert(name.clone(), record);
            }
            if let Some(why) = trouble.filter(|_| !local.is_empty() && self.warnings.len() < MAX_WARNINGS) {
                self.warnings.push(Warning::DeclaredService { name: name.clone(), why });
            }
        }
        running
    }

    /// Brings the records and the list of services up to date, and publishes what other peers need. This host has
    /// stopped containers of the `stopped` services. Returns whether the list has changed.
    pub(super) fn review(
        &mut self,
        mut running: Running,
        stopped: &BTreeSet<&str>,
        added: impl Fn(&str) -> bool,
        knows_others: bool,
        mesh: &mut Mesh,
        now: Now,
    ) -> bool {
        let mut hosts = BTreeMap::new();
        for (name, record) in &mut running {
            record.last_host = record.hosts.first().map_or("", |host| mesh.nickname(*host)).to_owned();
            hosts.insert(name.clone(), record.hosts.clone());
        }
        self.records.review(running, stopped, mesh, now);
        self.records.publish(|name| self.local.contains_key(name), knows_others, mesh, now);

        let mut services = Vec::new();
        for (name, record) in
            self.records.all().iter().filter(|(name, record)| !record.hosts.is_empty() && !added(name))
        {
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

    fn derive(
        &self,
        name: &str,
        [local, remote]: [&[Declarer<'_>]; 2],
        others: &Running,
        allocator: &mut impl Allocator,
        trouble: &mut Option<String>,
    ) -> Option<ServiceRecord> {
        let mut definitions = Vec::new();
        for Declarer { labels, .. } in local.iter().chain(remote) {
            match definition(name, labels) {
                Ok(definition) => definitions.push((DEFINING_LABELS.map(|key| labels.get(key)), definition)),
                Err(why) => *trouble = Some(why),
            }
        }
        // A host of release 0.2.0 does not publish how to balance, so any word on that outranks none.
        let (values, chosen) =
            definitions.iter().min_by_key(|([ports, balance], _)| (*ports, balance.is_none(), *balance))?;
        let labels = DEFINING_LABELS.into_iter().zip(values);
        let labels: Labels = labels.filter_map(|(key, value)| Some((key.to_owned(), value.cloned()?))).collect();
        if definitions.iter().any(|(_, other)| other.service != chosen.service) {
            *trouble = Some(format!("its containers differ in {PORTS_LABEL}, and {} counts", labels.get(PORTS_LABEL)?));
        } else if definitions.iter().any(|(_, other)| other.options != chosen.options) {
            *trouble = Some(format!("its containers differ in {BALANCE_LABEL}, and {} counts", chosen.options.balance));
        }
        let published = remote.iter().filter_map(|declarer| self.published_by(declarer, name, others, allocator));
        let addresses = match published.chain(self.local.get(name).cloned()).min() {
            Some(agreed) => agreed,
            None => self.own_addresses(name, local, allocator).map_err(|why| *trouble = Some(why)).ok()??,
        };
        service(name, &labels, &addresses).ok()?;
        let hosts = local.iter().chain(remote).map(|declarer| declarer.host).collect();
        Some(ServiceRecord { addresses, labels, hosts, ..ServiceRecord::default() })
    }

    /// The addresses for a service that only local containers declare: in each of their subnets that of its record, or
    /// else a new one. `None` until all are allocated.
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

    /// The addresses that a remote container gives for its service, unless its host may not.
    fn published_by(
        &self,
        declarer: &Declarer<'_>,
        name: &str,
        others: &Running,
        allocator: &impl Allocator,
    ) -> Option<Vec<Cidr>> {
        let cidrs: Vec<Cidr> = parse_list(declarer.labels.get(ADDRESSES_LABEL)?).ok()?;
        let is_of_other = |addr| {
            let mut records = self.records.all().iter().chain(others);
            records.any(|(other, record)| record.addresses.iter().any(|cidr| cidr.addr() == addr) && other != name)
        };
        let mut addresses = cidrs.iter().map(|cidr| cidr.addr());
        addresses.all(|addr| allocator.may_publish(declarer.host, addr, is_of_other(addr))).then_some(cidrs)
    }

    /// The labels by which other peers learn of the service that a local container with these labels declares.
    pub(super) fn published(&self, labels: &Labels) -> Labels {
        let Some(addresses) = labels.get(NAME_LABEL).and_then(|name| self.local.get(name)) else {
            return Labels::new();
        };
        let addresses: Vec<String> = addresses.iter().map(Cidr::to_string).collect();
        let defining = DEFINING_LABELS.into_iter().filter_map(|key| Some((key.to_owned(), labels.get(key)?.clone())));
        defining.chain([(ADDRESSES_LABEL.to_owned(), addresses.join(","))]).collect()
    }
}

/// The service that these labels declare, without addresses.
fn definition(name: &str, labels: &Labels) -> Result<api::WithOptions<api::Definition>, String> {
    let ports = labels.get(PORTS_LABEL).ok_or_else(|| format!("give them {PORTS_LABEL} too, such as 80:8080"))?;
    let service = api::Definition::from(api::Service {
        name: name.to_owned(),
        ports: parse_list(ports)?,
        labels: Labels::from([(NAME_LABEL.to_owned(), name.to_owned())]),
        addresses: Vec::new(),
    });
    check(&service).map_err(|error| error.to_string())?;
    let mut options = api::Options::default();
    if let Some(balance) = labels.get(BALANCE_LABEL).filter(|balance| !balance.is_empty()) {
        options.balance = balance.parse().map_err(|error| format!("{BALANCE_LABEL}: {error}"))?;
    }
    Ok(api::WithOptions { options, service })
}

/// The service that these labels declare, at these addresses.
fn service(name: &str, labels: &Labels, addresses: &[Cidr]) -> Result<Service, String> {
    let api::WithOptions { options, service: mut definition } = definition(name, labels)?;
    definition.service.addresses = addresses.to_vec();
    Ok(Service::new(definition).map_err(|error| error.to_string())?.with_options(options))
}

/// The lowest subnet of each family that the local containers are in.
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

    /// Gives out this address.
    struct Fixed(&'static str);

    impl Allocator for Fixed {
        fn subnet_of(&self, _: IpAddr) -> Option<Cidr> {
            "10.32.0.0/12".parse().ok()
        }

        fn obtain(&mut self, _: &str, _: Cidr) -> Option<Cidr> {
            self.0.parse().ok()
        }

        fn may_publish(&self, _: PeerName, _: IpAddr, _: bool) -> bool {
            true
        }
    }

    fn container(ports: &str, addresses: Option<&str>) -> Arc<Container> {
        let labels =
            [(NAME_LABEL, "web"), (PORTS_LABEL, ports)].into_iter().chain(addresses.map(|it| (ADDRESSES_LABEL, it)));
        Arc::new(Container {
            labels: Some(labels.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()),
            addresses: vec![[10, 32, 0, 1].into()],
            port: None,
        })
    }

    #[test]
    fn peers_adopt_the_lowest_address() {
        let mut declared = Declared::default();
        let mut address = |local: &[Arc<Container>], remote: &[Arc<Container>], free| {
            let all = local.iter().map(|one| (US, one)).chain(remote.iter().map(|one| (THEM, one)));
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
    fn what_is_wrong_with_a_declaration_is_said() {
        for (ports, services, said) in [(&["http"][..], 0, "not a service port"), (&["81", "80"], 1, "80 counts")] {
            let mut declared = Declared::default();
            let local: Vec<_> = ports.iter().map(|ports| container(ports, None)).collect();
            let all = local.iter().map(|one| (US, one));
            assert_eq!(declared.find_running(US, all, |_| false, &mut Fixed("10.32.0.9/12")).len(), services);
            assert!(declared.warnings[0].to_string().contains(said), "{:?}", declared.warnings);
        }
    }
}
