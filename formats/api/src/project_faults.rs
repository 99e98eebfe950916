//! Judges a Compose project as a whole, from what each host has of its services.
//!
//! Compose sees one host, so all of these faults let every container start.
//!
//! Invariant: all hosts that have a part in a fault describe it alike.

use std::collections::{BTreeMap, BTreeSet};

use thiserror::Error;

use crate::codes::Code;
use crate::compose::ComposeService;
use crate::home::{DataCopy, Role};
use crate::monitoring::{Problem, SubjectKind};

/// A fault of a project that spans hosts. Lists of hosts are separated by commas.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Error)]
#[allow(missing_docs, reason = "the texts describe the variants and their fields")]
pub enum ProjectFault {
    #[error(
        "the service {service} of the Compose project {project} gets no clients on {host}, because {}",
        why_closed(service, host, homes)
    )]
    NotAtHome { project: String, service: String, host: String, homes: String },
    #[error(
        "the folder of the Compose project {project} on {host} has .weft, but not the lines that load it, so the project runs there without weft: copy the override file or .env from where `weft setup compose` ran, with `git add -f` if Git ignores it, and run `docker compose up -d --force-recreate`"
    )]
    NoHook { project: String, host: String },
    #[error(
        "the service {service} of the Compose project {project} is newer than the placement, and runs on {hosts}: say where it belongs with `weft setup compose --place {service}=HOSTS`, give all hosts the files, and run `docker compose up -d`"
    )]
    Unplaced { project: String, service: String, hosts: String },
    #[error(
        "the network {network} of the Compose project {project} does not cross hosts: run `weft setup compose`, give all hosts its files, and run `docker compose up -d` without -f"
    )]
    LocalNetwork { project: String, network: String },
    #[error(
        "one Compose file runs as {} and as {}, which do not reach each other: give the project one name on all hosts, by its folder or by `name:` in the file; volumes keep the former name, so choose that of the host with the data",
        names[0], names[1]
    )]
    TwoNames { project: String, names: [String; 2] },
    #[error(
        "the files of the Compose project {project} differ between {versions}: give all hosts the same Compose file and folder .weft, and run `docker compose up -d` on each; if these are different applications, give one another `name:`"
    )]
    FilesDiffer { project: String, versions: String },
    #[error(
        "the service {service} of the Compose project {project} runs on {host}, but is placed on {placed_on}: {}",
        if *is_home {
            format!("it has data there, so add {host} to its placement, or copy what you need and run `weft project take {service}` on {placed_on}")
        } else {
            format!("`docker compose up -d` on {host} removes its containers")
        }
    )]
    WrongHost { project: String, service: String, host: String, placed_on: String, is_home: bool },
    #[error(
        "the service {service} of the Compose project {project} runs on {hosts}, with separate data on each, and clients get any of them: run `weft project take {service}` on the host with the right data, or if each should keep its own, `weft setup compose --place {service}={hosts}`"
    )]
    SplitData { project: String, service: String, hosts: String },
}

impl From<ProjectFault> for Problem {
    fn from(fault: ProjectFault) -> Self {
        let (code, name) = match &fault {
            ProjectFault::LocalNetwork { project, network } => {
                (Code::ProjectNetworkLocal, format!("{project}/{network}"))
            }
            ProjectFault::NotAtHome { project, service, host, .. } => {
                (Code::ServiceNotAtHome, format!("{project}/{service}/{host}"))
            }
            ProjectFault::NoHook { project, host } => (Code::ProjectNetworkLocal, format!("{project}/{host}")),
            ProjectFault::Unplaced { project, service, .. } => (Code::ServiceUnplaced, format!("{project}/{service}")),
            ProjectFault::TwoNames { project, .. } => (Code::ProjectNamesDiffer, project.clone()),
            ProjectFault::FilesDiffer { project, .. } => (Code::ProjectFilesDiffer, project.clone()),
            ProjectFault::WrongHost { project, service, .. } => {
                (Code::ServiceMisplaced, format!("{project}/{service}"))
            }
            ProjectFault::SplitData { project, service, .. } => {
                (Code::ServiceDataSplit, format!("{project}/{service}"))
            }
        };
        Self::new(code, SubjectKind::Project.named(name), fault.to_string())
    }
}

/// Returns the faults in which these services have a part. `all` has the services of all hosts, in the router's order,
/// and `copies` their data.
pub fn project_faults<'a>(
    services: impl IntoIterator<Item = &'a ComposeService>,
    all: &[ComposeService],
    copies: &[DataCopy],
) -> BTreeSet<ProjectFault> {
    let mut projects = BTreeMap::new();
    for service in all.iter().filter(|service| service.is_running()) {
        projects.entry(&service.project).or_insert_with(|| Project::named(&service.project)).add(service);
    }
    let mut faults = BTreeSet::new();
    let mut judged = BTreeSet::new();
    for service in services.into_iter().filter(|service| service.is_running()) {
        let Some(project) = projects.get(&service.project) else {
            continue;
        };
        if project.hosts.len() > 1 {
            faults.extend(project.local_networks(service));
        }
        if service.is_closed {
            faults.insert(not_at_home(service, copies));
        } else if let Some(fault) = project.wrong_host(service) {
            faults.insert(fault);
        } else {
            faults.extend(project.split_data(service).or_else(|| project.unplaced(service)));
        }
        if judged.insert(project.name) {
            faults.extend(project.differing_files());
            faults.extend(projects.values().find_map(|other| project.other_name(other)));
        }
    }
    faults
}

fn not_at_home(closed: &ComposeService, copies: &[DataCopy]) -> ProjectFault {
    let ComposeService { project, service, host, .. } = closed.clone();
    let homes = copies.iter().filter(|copy| copy.is_of(&project, &service) && copy.role == Role::Home);
    let homes = listed(homes.map(|copy| copy.host.as_str()));
    ProjectFault::NotAtHome { project, service, host, homes }
}

/// Says why a copy on a host is closed, and what to do.
fn why_closed(service: &str, host: &str, homes: &str) -> String {
    let take = format!("`weft project take {service}`");
    if homes.is_empty() {
        format!(
            "its clients have had other data: if the data on {host} is the right one, run {take} there, or else remove its container and volumes"
        )
    } else if homes == host {
        format!(
            "its home is a former host of that name: if this one has the right data, as after a reset, run {take} there"
        )
    } else {
        format!(
            "its home is {homes}: run `docker compose rm -sf {service}` on {host}, and give it the files of `weft setup compose --place {service}={homes}`; if the data on {host} is the right one, run {take} there; if each host is to have data of its own, such as logs, place it on both"
        )
    }
}

/// What runs of one project.
struct Project<'a> {
    name: &'a str,
    services: BTreeMap<&'a str, Vec<&'a ComposeService>>,
    /// Any service of each host, since all of them describe the same files.
    hosts: BTreeMap<&'a str, &'a ComposeService>,
    /// The checksum of the first file on one of the hosts.
    file: Option<&'a str>,
    is_placed: bool,
}

impl<'a> Project<'a> {
    const fn named(name: &'a str) -> Self {
        Self { name, services: BTreeMap::new(), hosts: BTreeMap::new(), file: None, is_placed: false }
    }

    fn add(&mut self, service: &'a ComposeService) {
        self.services.entry(&service.service).or_default().push(service);
        self.hosts.insert(&service.host, service);
        self.file = self.file.or(service.file.as_deref());
        self.is_placed |= service.placement.is_some();
    }

    fn local_networks(&self, service: &ComposeService) -> impl Iterator<Item = ProjectFault> {
        service.local_networks.iter().map(|network| {
            let project = self.name.to_owned();
            if service.lacks_hook {
                ProjectFault::NoHook { project, host: service.host.clone() }
            } else {
                ProjectFault::LocalNetwork { project, network: network.clone() }
            }
        })
    }

    fn wrong_host(&self, service: &ComposeService) -> Option<ProjectFault> {
        let hosts = service.placed_on.as_ref().filter(|hosts| !service.is_on(hosts))?;
        Some(ProjectFault::WrongHost {
            project: self.name.to_owned(),
            service: service.service.clone(),
            host: service.host.clone(),
            placed_on: listed(hosts.iter().map(String::as_str)),
            is_home: service.has_data,
        })
    }

    /// Finds a service with data whose copies no single placement allows. One on a wrong host is a fault by itself.
    fn split_data(&self, service: &ComposeService) -> Option<ProjectFault> {
        let mut copies = self.services.get(service.service.as_str())?.clone();
        copies.retain(|copy| copy.has_data && !copy.is_closed && self.wrong_host(copy).is_none());
        let mut placements = copies.iter().filter_map(|copy| copy.placed_on.as_ref());
        let is_intended = placements.any(|hosts| copies.iter().all(|copy| copy.is_on(hosts)));
        (copies.len() > 1 && !is_intended).then(|| ProjectFault::SplitData {
            project: self.name.to_owned(),
            service: service.service.clone(),
            hosts: listed(copies.iter().map(|copy| copy.host.as_str())),
        })
    }

    fn unplaced(&self, service: &ComposeService) -> Option<ProjectFault> {
        let mut copies = self.services.get(service.service.as_str())?.clone();
        copies.retain(|copy| copy.is_new && !copy.is_closed);
        (copies.len() > 1).then(|| ProjectFault::Unplaced {
            project: self.name.to_owned(),
            service: service.service.clone(),
            hosts: listed(copies.iter().map(|copy| copy.host.as_str())),
        })
    }

    /// Compares the hosts' files. Without a placement, a file for each host is one way to split a project, unless two
    /// of them have a service of one name, which may be of different applications.
    fn differing_files(&self) -> Option<ProjectFault> {
        let mut versions: BTreeMap<_, Vec<&str>> = BTreeMap::new();
        for (host, service) in self.hosts.iter().filter(|(_, service)| service.file.is_some()) {
            versions.entry((&service.file, &service.placement)).or_default().push(host);
        }
        let versions = BTreeSet::from_iter(versions.into_values().map(listed));
        let has_namesakes =
            self.services.values().any(|copies| copies.array_windows().any(|[one, next]| one.file != next.file));
        ((self.is_placed || has_namesakes) && versions.len() > 1).then(|| ProjectFault::FilesDiffer {
            project: self.name.to_owned(),
            versions: Vec::from_iter(versions).join(" and "),
        })
    }

    /// Recognises the other part of this project: the same file on other hosts, where each lacks what the other runs.
    fn other_name(&self, other: &Self) -> Option<ProjectFault> {
        if self.file? != other.file? || self.hosts.keys().any(|host| other.hosts.contains_key(host)) {
            return None;
        }
        if !(self.belongs_on_hosts_of(other)
            || other.belongs_on_hosts_of(self)
            || self.lacks(other) && other.lacks(self))
        {
            return None;
        }
        let mut names = [self, other].map(|part| format!("{} on {}", part.name, listed(part.hosts.keys().copied())));
        names.sort();
        Some(ProjectFault::TwoNames { project: self.name.min(other.name).to_owned(), names })
    }

    fn belongs_on_hosts_of(&self, other: &Self) -> bool {
        let mut placements = self.services.values().flatten().filter_map(|service| service.placed_on.as_ref());
        placements.any(|hosts| other.hosts.values().any(|service| service.is_on(hosts)))
    }

    fn lacks(&self, other: &Self) -> bool {
        other.services.keys().any(|service| !self.services.contains_key(service))
    }
}

fn listed<'a>(hosts: impl IntoIterator<Item = &'a str>) -> String {
    Vec::from_iter(hosts).join(",")
}

#[cfg(test)]
mod tests {
    use crate::compose::State;

    use super::*;

    #[test]
    fn each_fault_is_found_once_and_a_sound_project_has_none() {
        for (services, codes) in [
            ("shop db a data; shop web a; shop web b", ""),
            ("shop db a data; shop db b data", "service_data_split"),
            ("shop db a data; shop db b data closed", "service_not_at_home"),
            ("shop db a data on=a; shop db b data on=a closed", "service_not_at_home"),
            ("shop clock a new; shop clock b new", "service_unplaced"),
            ("shop clock a new; shop web b", ""),
            ("docker cache a; docker cache b edited", "project_files_differ"),
            ("shop db a data; shop db b data stopped", ""),
            ("shop db a data; shop db b data down", ""),
            ("shop db a data on=a,b; shop db B data on=a,b", ""),
            ("shop db a data on=a; shop db b data on=a", "service_misplaced"),
            ("shop db a data on=a; shop db b data on=b edited", "project_files_differ service_data_split"),
            ("shop db a on=a; shop web b", "project_files_differ"),
            ("shop db a; shop web b edited", ""),
            ("shop db a local; shop web b local", "project_network_local"),
            ("shop db a local; shop web a local", ""),
            ("shop db a; shop-main web b", "project_names_differ"),
            ("shop web a on=a,b; shop-main web b on=a,b", "project_names_differ"),
            ("shop db a; blog web b edited", ""),
            ("shop db a; shop backup a; stage db b", ""),
        ] {
            let all: Vec<_> = services.split("; ").map(parse).collect();
            let found =
                Vec::from_iter(project_faults(&all, &all, &[]).into_iter().map(|fault| Problem::from(fault).code));
            assert_eq!(found.join(" "), codes, "{services}");
        }
    }

    #[test]
    fn a_checkout_without_the_lines_that_load_weft_is_told_to_copy_them() {
        let mut all = ["shop db a", "shop web b local"].map(parse);
        all[1].lacks_hook = true;
        let texts = Vec::from_iter(project_faults(&all, &all, &[]).iter().map(ToString::to_string));
        assert!(matches!(&texts[..], [text] if text.contains("on b has .weft, but not the lines")), "{texts:?}");
    }

    /// Reads `PROJECT SERVICE HOST PROPERTY…`.
    fn parse(line: &str) -> ComposeService {
        let words: Vec<_> = line.split(' ').collect();
        let mut found = ComposeService::default();
        [found.project, found.service, found.host] = [0, 1, 2].map(|index| words[index].to_owned());
        let state = if words.contains(&"stopped") { State::Exited(0) } else { State::Healthy };
        found.containers.insert("one".to_owned(), state);
        found.has_data = words.contains(&"data");
        found.is_closed = words.contains(&"closed");
        found.is_new = words.contains(&"new");
        found.down = words.contains(&"down");
        found.file = Some(words.contains(&"edited").to_string());
        found.local_networks.extend(words.contains(&"local").then(|| "shop_back".to_owned()));
        if let Some(hosts) = words.iter().find_map(|word| word.strip_prefix("on=")) {
            found.placed_on = Some(hosts.split(',').map(str::to_owned).collect());
            found.placement = Some("any".to_owned());
        }
        found
    }
}
