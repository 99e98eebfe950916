//! The services that containers declare by their labels.
//!
//! Such a service is not an object: every peer derives it from the containers that are published. Only its addresses need
//! agreement. A peer that declares it publishes them with its containers, having adopted those of another peer or of its
//! record, or else allocated some. Where peers differ, all adopt the lowest. `records` keeps it while no container runs.
//!
//! A service belongs to the project of its containers. Wherever services are kept by name, that is the one of `listing`.

mod listing;
mod records;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use weft_api::Cidr;
use weft_api::codes::Code;
use weft_api::monitoring::Problem;
use weft_api::project::project_of;
use weft_api::service::{self as api, BALANCE_LABEL, NAME_LABEL, PORTS_LABEL, PROJECT_LABEL, SUBNET_LABEL};
use weft_gossip::Kind;
use weft_rules::policy::{Labels, PolicyContainer};
use weft_rules::service::{Service, check};
use weft_wire::PeerName;

use self::records::{MAX_DECLARED_SERVICES, Records};
use crate::Now;
use crate::mesh::Mesh;
use crate::state::{Sections, ServiceRecord};
use crate::warning::object_subject;

/// The label, known to routers only, with the addresses of the service that a container declares.
const ADDRESSES_LABEL: &str = "weft.service.addresses";
/// The label that replaces [`ADDRESSES_LABEL`] for a service that is listed with its project. Hosts of release 0.5.0 would
/// adopt its addresses for the service of another project.
const QUALIFIED_ADDRESSES_LABEL: &str = "weft.service.project.addresses";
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
    pub(crate) warnings: Vec<Problem>,
    pub(crate) records: Records,
    /// The addresses of the services that local containers declare, which this peer publishes with those containers.
    local: BTreeMap<String, Vec<Cidr>>,
    /// The listed names of the services that running local containers declare, by name and project. A service whose place
    /// an added one has taken has `None`.
    listed: BTreeMap<(String, String), Option<String>>,
    /// The name and the project of each service that local containers declare, and that has never run.
    pub(crate) awaited: BTreeSet<(String, String)>,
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

/// One service with its running containers.
struct Declaration<'a> {
    /// The name in the containers' labels.
    name: &'a str,
    listed_name: String,
    /// The project; `None` if only hosts of release 0.5.0 have declared the service.
    project: Option<String>,
    declarers: Declarers<'a>,
}

/// The names that operators have given to services, and to things outside.
pub(crate) trait AddedNames {
    /// Returns whether an added service or something outside has this name.
    fn contains(&self, name: &str) -> bool;
    /// Returns whether the object of this name takes the place of the service that a container of a project declares.
    fn replaces(&self, name: &str, labels: &Labels, addresses: &[IpAddr]) -> bool;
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

    /// Returns whether there may be a record of the service that Docker's plugin has reported by this text.
    pub(super) fn is_recorded(&self, reported: &str) -> bool {
        let (name, project) = listing::split(reported);
        self.records.all().contains_key(&listing::recorded(name, project, &self.records))
            || self.records.all().contains_key(reported)
    }

    /// Sorts the containers that declare a service by its name and their project.
    fn declarations<'a>(
        &mut self,
        us: PeerName,
        containers: impl Iterator<Item = (PeerName, &'a Arc<PolicyContainer>)>,
        added: &impl AddedNames,
    ) -> Vec<Declaration<'a>> {
        let mut by_name = BTreeMap::<&str, BTreeMap<&str, Declarers<'_>>>::new();
        // The containers on hosts of release 0.5.0, which tell no project.
        let mut untold = BTreeMap::<&str, Vec<Declarer<'_>>>::new();
        for (host, container) in containers {
            let Some((labels, name)) = container.labels.as_ref().and_then(|own| Some((own, own.get(NAME_LABEL)?)))
            else {
                continue;
            };
            let declarer = Declarer { host, labels, addresses: &container.addresses };
            let projects = by_name.entry(name).or_default();
            match labels.get(PROJECT_LABEL) {
                Some(project) if host == us => projects.entry(project).or_default().local.push(declarer),
                Some(project) => projects.entry(project).or_default().remote.push(declarer),
                None => untold.entry(name).or_default().push(declarer),
            }
        }

        self.listed.clear();
        let mut declarations = Vec::new();
        for (name, projects) in by_name {
            let is_added = added.contains(name);
            let first = if is_added { None } else { listing::first_project(name, &projects, &self.records) };
            let mut of_first = Declarers::default();
            for (project, declarers) in projects {
                let is_first = first.as_deref() == Some(project);
                let listed_name = if is_first { name.to_owned() } else { listing::qualified(name, project) };
                let is_replaced = is_added
                    && (project.is_empty()
                        || declarers.local.iter().any(|own| added.replaces(name, own.labels, own.addresses)));
                if !declarers.local.is_empty() {
                    let key = (name.to_owned(), project.to_owned());
                    self.listed.insert(key, (!is_replaced).then(|| listed_name.clone()));
                }
                if is_first {
                    of_first = declarers;
                } else if !is_replaced {
                    declarations.push(Declaration { name, listed_name, project: Some(project.to_owned()), declarers });
                }
            }
            of_first.remote.extend(untold.remove(name).unwrap_or_default());
            if !is_added {
                declarations.push(Declaration {
                    name,
                    listed_name: name.to_owned(),
                    project: first,
                    declarers: of_first,
                });
            }
        }
        declarations
    }

    /// Derives the services that these containers declare, except those whose place an operator's object has taken.
    pub(super) fn find_running<'a>(
        &mut self,
        us: PeerName,
        containers: impl Iterator<Item = (PeerName, &'a Arc<PolicyContainer>)>,
        added: &impl AddedNames,
        allocator: &mut impl Allocator,
    ) -> RunningServices {
        let mut declarations = self.declarations(us, containers, added);
        let continued: BTreeSet<&String> = declarations
            .iter()
            .filter(|declaration| !declaration.declarers.local.is_empty() && !self.has_changed_hands(declaration))
            .map(|declaration| &declaration.listed_name)
            .collect();
        self.local.retain(|name, _| continued.contains(name));

        // Services that run already come first, so that new ones cannot push them over the limit.
        declarations.sort_by_key(|declaration| !self.records.is_running(&declaration.listed_name));
        let mut running = RunningServices::new();
        self.warnings.clear();
        for declaration in &declarations {
            let Declaration { listed_name: name, declarers, .. } = declaration;
            let is_local = !declarers.local.is_empty();
            let mut problem = None;
            if running.len() == MAX_DECLARED_SERVICES {
                problem = Some(format!("more than {MAX_DECLARED_SERVICES} are declared"));
            } else if let Some(record) = self.derive(declaration, &running, allocator, &mut problem) {
                if is_local {
                    self.local.insert(name.clone(), record.addresses.clone());
                }
                running.insert(name.clone(), record);
            }
            if let Some(why) = problem
                && is_local
                && self.warnings.len() < MAX_DECLARATION_WARNINGS
            {
                let text = format!("the service {name:?}, which a container's labels declare: {why}");
                self.warnings.push(Problem::new(Code::Service, object_subject(Kind::Service, name.as_str()), text));
            }
        }
        running
    }

    /// Returns whether the record under a service's listed name is that of another project.
    fn has_changed_hands(&self, declaration: &Declaration<'_>) -> bool {
        let record = self.records.get(&declaration.listed_name);
        record.is_some_and(|record| record.project.is_some() && record.project != declaration.project)
    }

    /// Returns the listed name of a service that local containers declare; `None` if an added one has taken its place.
    fn listed_name(&self, name: &str, project: &str, added: &impl AddedNames) -> Option<String> {
        if let Some(listed) = self.listed.get(&(name.to_owned(), project.to_owned())) {
            return listed.clone();
        }
        let qualified = listing::qualified(name, project);
        if !added.contains(name) {
            return Some(listing::recorded(name, project, &self.records));
        }
        self.records.get(&qualified).is_some_and(|record| !record.hosts.is_empty()).then_some(qualified)
    }

    /// Updates the records and the list of services, and publishes the records that other peers need. `present` has the
    /// services that this host's containers declare even if they are stopped, as `NAME` or `NAME.PROJECT`. Returns
    /// whether the services or their hosts have changed.
    pub(super) fn update(
        &mut self,
        mut running: RunningServices,
        present: &BTreeSet<String>,
        added: &impl AddedNames,
        knows_others: bool,
        mesh: &mut Mesh,
        now: Now,
    ) -> bool {
        let mut hosts = BTreeMap::new();
        for (name, record) in &mut running {
            record.last_host = record.hosts.first().map_or("", |host| mesh.nickname(*host)).to_owned();
            hosts.insert(name.clone(), record.hosts.clone());
        }
        let mut stopped = BTreeSet::new();
        let mut awaited = BTreeSet::new();
        for (name, project) in present.iter().map(|text| listing::split(text)) {
            let Some(listed) = self.listed_name(name, project, added) else {
                continue;
            };
            let is_listed = self.records.get(&listed).is_some_and(|record| !record.hosts.is_empty());
            if !project.is_empty() && !is_listed && !running.contains_key(&listed) {
                awaited.insert((name.to_owned(), project.to_owned()));
            }
            stopped.insert(listed);
        }
        self.records.update(running, &stopped, mesh, now);
        self.records.publish(|name| self.local.contains_key(name), knows_others, mesh, now);

        let mut services = Vec::new();
        for (name, record) in self.records.all() {
            if record.hosts.is_empty() || added.contains(name) {
                continue;
            }
            if let Ok(service) = service(name, record) {
                services.push(Arc::new(service));
                hosts.entry(name.clone()).or_insert_with(|| record.hosts.clone());
            }
        }
        let has_changed = services != self.services || hosts != self.hosts || awaited != self.awaited;
        self.awaited = awaited;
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
        declaration: &Declaration<'_>,
        others: &RunningServices,
        allocator: &mut impl Allocator,
        problem: &mut Option<String>,
    ) -> Option<ServiceRecord> {
        let Declaration { name, listed_name, project, declarers: Declarers { local, remote } } = declaration;
        if let Some(Err(why)) = project.as_deref().map(listing::check_project) {
            *problem = Some(why);
            return None;
        }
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
        } else if definitions.iter().any(|(_, other)| other.balance != chosen.balance) {
            *problem = Some(format!("its containers differ in {BALANCE_LABEL}, and {} counts", chosen.balance));
        }

        // All containers of one host publish the same addresses.
        let mut seen = BTreeSet::new();
        let distinct = remote
            .iter()
            .filter(|declarer| seen.insert((declarer.host, declarer.labels.get(addresses_label(listed_name)))));
        let published = distinct.filter_map(|declarer| self.published_by(declarer, listed_name, others, allocator));
        let addresses = match published.chain(self.local.get(listed_name).cloned()).min() {
            Some(agreed) => agreed,
            None => match self.own_addresses(declaration, allocator) {
                Ok(allocated) => allocated?,
                Err(why) => {
                    *problem = Some(why);
                    return None;
                }
            },
        };
        let mut held = local.iter().flat_map(|declarer| declarer.addresses);
        if !local.is_empty() && !held.any(|addr| addresses.iter().any(|own| own.contains(*addr))) {
            *problem =
                Some("other containers have declared it in another subnet: give this one another name".to_owned());
        }
        let hosts = local.iter().chain(remote).map(|declarer| declarer.host).collect();
        let record = ServiceRecord { addresses, labels, hosts, project: project.clone(), ..ServiceRecord::default() };
        service(listed_name, &record).ok()?;
        Some(record)
    }

    /// Returns the addresses for a service that only local containers declare: in each of their subnets that of its
    /// record, or else a new one. Returns `None` until all are allocated.
    fn own_addresses(
        &self,
        declaration: &Declaration<'_>,
        allocator: &mut impl Allocator,
    ) -> Result<Option<Vec<Cidr>>, String> {
        let name = &declaration.listed_name;
        let record = if self.has_changed_hands(declaration) { None } else { self.records.get(name) };
        let mut addresses = Vec::new();
        for subnet in subnets(&declaration.declarers.local, allocator)? {
            let kept = record.iter().flat_map(|record| &record.addresses).find(|cidr| cidr.subnet() == subnet);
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
        let cidrs: Vec<Cidr> = parse_list(declarer.labels.get(addresses_label(name))?).ok()?;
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

    /// Adds the labels by which other peers learn of the service that a local container declares. `own` are all its labels.
    pub(super) fn publish(&self, own: &Labels, published: &mut Labels) {
        published.remove(ADDRESSES_LABEL);
        published.remove(QUALIFIED_ADDRESSES_LABEL);
        let Some((name, project)) = own.get(NAME_LABEL).zip(own.get(PROJECT_LABEL)) else {
            return;
        };
        if published.contains_key(NAME_LABEL) {
            published.insert(PROJECT_LABEL.to_owned(), project.clone());
        }
        let listed = self.listed.get(&(name.clone(), project.clone())).and_then(Option::as_ref);
        let Some((listed, addresses)) = listed.and_then(|listed| self.local.get_key_value(listed)) else {
            return;
        };
        let addresses: Vec<String> = addresses.iter().map(Cidr::to_string).collect();
        published.insert(addresses_label(listed).to_owned(), addresses.join(","));
        published.extend(DEFINING_LABELS.into_iter().filter_map(|key| Some((key.to_owned(), own.get(key)?.clone()))));
    }
}

/// Gives a local container that declares a service the label with its project.
pub(super) fn add_project(labels: &mut Labels) {
    if labels.contains_key(NAME_LABEL) {
        labels.insert(PROJECT_LABEL.to_owned(), project_of(labels).unwrap_or_default());
    }
}

/// Returns the label in which hosts publish the addresses of the service with this listed name.
fn addresses_label(listed_name: &str) -> &'static str {
    if listed_name.contains('.') { QUALIFIED_ADDRESSES_LABEL } else { ADDRESSES_LABEL }
}

/// Parses the service that these labels declare, without addresses.
fn definition(name: &str, labels: &Labels) -> Result<api::ServiceSpec, String> {
    let ports = labels.get(PORTS_LABEL).ok_or_else(|| format!("give them {PORTS_LABEL} too, such as 80:8080"))?;
    let selector = Labels::from([(NAME_LABEL.to_owned(), name.to_owned())]);
    let mut service = api::ServiceSpec::new(name.to_owned(), parse_list(ports)?, selector);
    check(&service).map_err(|error| error.to_string())?;
    if let Some(balance) = labels.get(BALANCE_LABEL).filter(|balance| !balance.is_empty()) {
        service.balance = balance.parse().map_err(|error| format!("{BALANCE_LABEL}: {error}"))?;
    }
    Ok(service)
}

/// Builds the service of a record.
fn service(listed_name: &str, record: &ServiceRecord) -> Result<Service, String> {
    let (name, suffix) = listing::split(listed_name);
    let mut definition = definition(name, &record.labels)?;
    definition.addresses.clone_from(&record.addresses);
    let service = Service::new(definition).map_err(|error| error.to_string())?;
    // A host of release 0.5.0 passes a record on without its project, which a qualified name still tells.
    let project = match &record.project {
        _ if name != listed_name => listing::project_in(suffix),
        Some(project) => project,
        None => return Ok(service),
    };
    listing::check_project(project)?;
    Ok(service.of_project(project, listed_name))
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

    struct NoneAdded;

    impl AddedNames for NoneAdded {
        fn contains(&self, _: &str) -> bool {
            false
        }

        fn replaces(&self, _: &str, _: &Labels, _: &[IpAddr]) -> bool {
            false
        }
    }

    #[test]
    fn a_service_of_the_last_release_passes_with_its_address_to_the_project_in_its_subnet() {
        let addresses = vec!["10.32.0.4/12".parse().unwrap()];
        let mut state = Sections::default();
        state.declared_services.insert("web".to_owned(), addresses.clone());
        let record = ServiceRecord { addresses: addresses.clone(), hosts: [US].into(), ..ServiceRecord::default() };
        state.service_records.insert("web".to_owned(), record);
        let of_project = |project: Option<&str>, addr: [u8; 4]| {
            let mut changed = PolicyContainer::clone(&container("80", Some("10.32.0.4/12")));
            let labels = changed.labels.as_mut().unwrap();
            labels.remove(PROJECT_LABEL);
            labels.extend(project.map(|project| (PROJECT_LABEL.to_owned(), project.to_owned())));
            Arc::new(PolicyContainer { addresses: vec![addr.into()], ..changed })
        };
        let blog = of_project(Some("blog"), [172, 16, 0, 1]);
        let shop = of_project(Some("shop"), [10, 32, 0, 1]);
        let not_upgraded = of_project(None, [10, 32, 0, 2]);

        let all = [(US, &blog), (US, &shop), (THEM, &not_upgraded)].into_iter();
        let running = DeclaredServices::new(&state).find_running(US, all, &NoneAdded, &mut Fixed("10.32.0.9/12"));
        assert_eq!(Vec::from_iter(running.keys()), ["web", "web.blog"]);
        assert_eq!(running["web"].addresses, addresses);
        for (name, selected) in [("web", [false, true, true]), ("web.blog", [true, false, false])] {
            let service = service(name, &running[name]).unwrap();
            assert_eq!(
                [&blog, &shop, &not_upgraded].map(|one| service.selects(one.labels.as_ref().unwrap())),
                selected
            );
        }
    }

    fn container(ports: &str, addresses: Option<&str>) -> Arc<PolicyContainer> {
        let labels = [(NAME_LABEL, "web"), (PORTS_LABEL, ports), (PROJECT_LABEL, "")]
            .into_iter()
            .chain(addresses.map(|addresses| (ADDRESSES_LABEL, addresses)));
        Arc::new(PolicyContainer {
            labels: Some(labels.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()),
            addresses: vec![[10, 32, 0, 1].into()],
            port: None,
        })
    }

    #[test]
    fn peers_adopt_the_lowest_address_of_a_declared_service() {
        let mut declared = DeclaredServices::default();
        let mut address = |local: &[Arc<PolicyContainer>], remote: &[Arc<PolicyContainer>], free| {
            let all =
                local.iter().map(|container| (US, container)).chain(remote.iter().map(|container| (THEM, container)));
            Some(declared.find_running(US, all, &NoneAdded, &mut Fixed(free)).get("web")?.addresses[0].to_string())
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
            assert_eq!(declared.find_running(US, all, &NoneAdded, &mut Fixed("10.32.0.9/12")).len(), services);
            assert!(declared.warnings[0].to_string().contains(expected_warning), "{:?}", declared.warnings);
        }
    }
}
