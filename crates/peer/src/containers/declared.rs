//! The services that containers declare by their labels.
//!
//! Such a service is no object: every peer derives it from the containers that are published, so it comes with the first and
//! goes with the last. Only its addresses need agreement. A peer that declares it publishes them with its containers, having
//! adopted those of another peer or else allocated some. Where peers differ, all adopt the lowest.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_api::Cidr;
use weft_api::service::{self as api, NAME_LABEL, PORTS_LABEL, SUBNET_LABEL};
use weft_desired::policy::{Container, Labels};
use weft_desired::service::{Service, check};
use weft_wire::PeerName;

use crate::warning::Warning;

/// The label, known to routers only, with the addresses of the service that a container declares.
pub(super) const ADDRESSES_LABEL: &str = "weft.service.addresses";
/// How long a service's addresses outlast its last container, so that they are the same after a redeployment.
const RETENTION: Duration = Duration::from_secs(60);
const MAX_SERVICES: usize = 512;
const MAX_WARNINGS: usize = 8;

/// The declared services.
#[derive(Debug, Default)]
pub(crate) struct Declared {
    /// In the order of their names.
    pub(crate) services: Vec<Arc<Service>>,
    /// The hosts whose containers declare each of them.
    pub(crate) hosts: BTreeMap<String, BTreeSet<PeerName>>,
    /// What is wrong with the declarations of local containers.
    pub(crate) warnings: Vec<Warning>,
    addresses: BTreeMap<String, Addresses>,
}

#[derive(Debug)]
struct Addresses {
    cidrs: Vec<Cidr>,
    /// Whether this peer publishes them.
    is_local: bool,
    /// When a container last declared the service.
    seen: Instant,
}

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
    pub(crate) fn new(saved: &BTreeMap<String, Vec<Cidr>>, now: Instant) -> Self {
        let restore = |(name, cidrs): (&String, &Vec<Cidr>)| {
            (name.clone(), Addresses { cidrs: cidrs.clone(), is_local: true, seen: now })
        };
        Self { addresses: saved.iter().map(restore).collect(), ..Self::default() }
    }

    pub(crate) fn saved(&self) -> BTreeMap<String, Vec<Cidr>> {
        let local = self.addresses.iter().filter(|(_, it)| it.is_local);
        local.map(|(name, it)| (name.clone(), it.cidrs.clone())).collect()
    }

    /// The addresses that no container may get, each with its service.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = (&String, Cidr)> {
        self.addresses.iter().flat_map(|(name, it)| it.cidrs.iter().map(move |cidr| (name, *cidr)))
    }

    /// Derives the services anew, but for those that an operator has `added`; returns whether they have changed.
    pub(crate) fn review<'a>(
        &mut self,
        us: PeerName,
        containers: impl Iterator<Item = (PeerName, &'a Arc<Container>)>,
        added: impl Fn(&str) -> bool,
        allocator: &mut impl Allocator,
        now: Instant,
    ) -> bool {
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
        self.addresses.retain(|name, it| {
            let declarers = by_name.get(name);
            it.is_local &= declarers.is_some_and(|[local, _]| !local.is_empty());
            declarers.is_some() || now < it.seen + RETENTION
        });
        let mut services = Vec::new();
        let mut hosts = BTreeMap::new();
        let mut warnings = Vec::new();
        for (name, [local, remote]) in by_name {
            let mut trouble = None;
            let room = self.addresses.len() < MAX_SERVICES || self.addresses.contains_key(name);
            let derived = room.then(|| self.derive(name, [&local, &remote], allocator, now, &mut trouble));
            if let Some(service) = derived.flatten() {
                services.push(Arc::new(service));
                hosts.insert(name.clone(), local.iter().chain(&remote).map(|declarer| declarer.host).collect());
            }
            let trouble = trouble.or_else(|| (!room).then(|| format!("more than {MAX_SERVICES} are declared")));
            let trouble = trouble.filter(|_| !local.is_empty() && warnings.len() < MAX_WARNINGS);
            warnings.extend(trouble.map(|why| Warning::DeclaredService { name: name.to_owned(), why }));
        }
        self.warnings = warnings;
        let has_changed = services != self.services || hosts != self.hosts;
        self.hosts = hosts;
        if services != self.services {
            self.services = services;
        }
        has_changed
    }

    fn derive(
        &mut self,
        name: &str,
        [local, remote]: [&[Declarer<'_>]; 2],
        allocator: &mut impl Allocator,
        now: Instant,
        trouble: &mut Option<String>,
    ) -> Option<Service> {
        let mut definitions = Vec::new();
        for Declarer { labels, .. } in local.iter().chain(remote) {
            match definition(name, labels) {
                Ok(definition) => definitions.push((labels.get(PORTS_LABEL), definition)),
                Err(why) => *trouble = Some(why),
            }
        }
        let (ports, mut definition) = definitions.iter().min_by_key(|(ports, _)| *ports)?.clone();
        if definitions.iter().any(|(_, other)| *other != definition) {
            *trouble = Some(format!("its containers differ in {PORTS_LABEL}, and {} counts", ports?));
        }
        let published = remote.iter().filter_map(|declarer| self.published_by(declarer, name, allocator));
        let known = self.addresses.get(name);
        let own = known.filter(|it| it.is_local).map(|it| it.cidrs.clone());
        let agreed = published.chain(own).min();
        let cidrs = match agreed.or_else(|| known.filter(|_| !local.is_empty()).map(|it| it.cidrs.clone())) {
            Some(cidrs) => cidrs,
            None => {
                let subnets = subnets(local, allocator).map_err(|why| *trouble = Some(why)).ok()?;
                let obtained: Vec<_> = subnets.into_iter().map(|subnet| allocator.obtain(name, subnet)).collect();
                obtained.into_iter().collect::<Option<_>>()?
            }
        };
        definition.service.addresses.clone_from(&cidrs);
        let service = Service::new(definition).ok()?;
        self.addresses.insert(name.to_owned(), Addresses { cidrs, is_local: !local.is_empty(), seen: now });
        Some(service)
    }

    /// The addresses that a remote container gives for its service, unless its host may not.
    fn published_by(&self, declarer: &Declarer<'_>, name: &str, allocator: &impl Allocator) -> Option<Vec<Cidr>> {
        let cidrs: Vec<Cidr> = parse_list(declarer.labels.get(ADDRESSES_LABEL)?).ok()?;
        let is_of_other = |addr| self.addresses().any(|(other, cidr)| cidr.addr() == addr && other != name);
        let mut addresses = cidrs.iter().map(|cidr| cidr.addr());
        addresses.all(|addr| allocator.may_publish(declarer.host, addr, is_of_other(addr))).then_some(cidrs)
    }

    /// The labels by which other peers learn of the service that a local container with these labels declares.
    pub(super) fn published(&self, labels: &Labels) -> Option<[(String, String); 2]> {
        let name = labels.get(NAME_LABEL)?;
        let place = self.services.binary_search_by(|service| service.spec().name.cmp(name)).ok()?;
        let addresses: Vec<String> = self.services[place].spec().addresses.iter().map(Cidr::to_string).collect();
        Some([
            (PORTS_LABEL.to_owned(), labels.get(PORTS_LABEL)?.clone()),
            (ADDRESSES_LABEL.to_owned(), addresses.join(",")),
        ])
    }
}

/// The service that a container declares, without addresses.
fn definition(name: &str, labels: &Labels) -> Result<api::Definition, String> {
    let ports = labels.get(PORTS_LABEL).ok_or_else(|| format!("give them {PORTS_LABEL} too, such as 80:8080"))?;
    let definition = api::Definition::from(api::Service {
        name: name.to_owned(),
        ports: parse_list(ports)?,
        labels: Labels::from([(NAME_LABEL.to_owned(), name.to_owned())]),
        addresses: Vec::new(),
    });
    check(&definition).map_err(|error| error.to_string())?;
    Ok(definition)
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
    fn peers_agree_on_an_address_which_outlasts_a_redeployment() {
        let (mut declared, start) = (Declared::default(), crate::Now::for_test().instant);
        let mut address = |seconds, local: &[Arc<Container>], remote: &[Arc<Container>], free| {
            let now = start + Duration::from_secs(seconds);
            let all = local.iter().map(|one| (US, one)).chain(remote.iter().map(|one| (THEM, one)));
            declared.review(US, all, |_| false, &mut Fixed(free), now);
            Some(declared.services.first()?.spec().addresses[0].to_string())
        };
        let (own, other) = ([container("80", None)], |address| [container("80", Some(address))]);
        let [low, middle, high] = ["10.32.0.4/12", "10.32.0.5/12", "10.32.0.6/12"];
        assert_eq!(address(0, &own, &[], middle).unwrap(), middle);
        assert_eq!(address(1, &own, &other(high), low).unwrap(), middle);
        assert_eq!(address(2, &own, &other(low), high).unwrap(), low);
        assert_eq!(address(3, &[], &[], high), None);
        assert_eq!(address(30, &own, &[], high).unwrap(), low);
        assert_eq!(address(100, &[], &[], high), None);
        assert_eq!(address(101, &own, &other(high), low).unwrap(), high, "a newcomer adopts");
    }

    #[test]
    fn what_is_wrong_with_a_declaration_is_said() {
        for (ports, services, said) in [(&["http"][..], 0, "not a service port"), (&["81", "80"], 1, "80 counts")] {
            let (mut declared, now) = (Declared::default(), crate::Now::for_test().instant);
            let local: Vec<_> = ports.iter().map(|ports| container(ports, None)).collect();
            declared.review(US, local.iter().map(|one| (US, one)), |_| false, &mut Fixed("10.32.0.9/12"), now);
            assert_eq!(declared.services.len(), services);
            assert!(declared.warnings[0].to_string().contains(said), "{:?}", declared.warnings);
        }
    }
}
