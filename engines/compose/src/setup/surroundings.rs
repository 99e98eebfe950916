//! What this host and the others have already: their routes, their networks, and weft's MTU.
//!
//! The files may be prepared where neither Docker nor a router answers, so each of those may be missing.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{bail, ensure};
use weft_api::compose::{ComposeService, Placement, checksum};
use weft_api::project::ProjectNetwork;
use weft_api::{Cidr, Client};
use weft_attach::docker_client::Docker;
use weft_docker::driver::{BRIDGE_IPAM, DRIVER};
use weft_linux::Netlink;
use weft_terminal::output::joined;
use weft_wire::PeerName;

use super::ADVICE_TO_RECREATE;
use super::homes::Homes;
use super::project::Project;
use super::shared::folders_on_network;

/// The facts outside a project's files on which its subnets and its placement depend.
#[derive(Debug, Default)]
pub(super) struct Surroundings {
    /// The subnets that the project's containers must still reach: this host's routes, and external networks.
    pub(super) routes: Vec<Cidr>,
    /// The networks that all hosts have on weft, and the routes of theirs that a project must avoid.
    pub(super) networks: Vec<ProjectNetwork>,
    /// The MTU of weft; `None` if no router answers.
    pub(super) mtu: Option<u16>,
    /// The project's networks that exist on this host, by Docker's names for them.
    pub(super) existing: BTreeMap<String, Existing>,
    /// The ids of the network's hosts, by their names in lower case; none if no router answers.
    pub(super) hosts: BTreeMap<String, BTreeSet<PeerName>>,
    /// The name of this host; empty if no router answers.
    pub(super) nickname: String,
    /// What those hosts have of the project's services.
    pub(super) services: Vec<ComposeService>,
    pub(super) homes: Homes,
    /// The project's volumes that exist on this host alone, by their names in its file.
    pub(super) volumes: BTreeSet<String>,
    /// The project's volumes and folders that this host has on network storage, in the form of `Placement::shared`.
    pub(super) shared: BTreeSet<String>,
}

/// A network that this host's Docker has.
#[derive(Debug)]
pub(super) struct Existing {
    /// The driver that takes it across hosts, or else its network driver.
    pub(super) carrier: String,
    pub(super) subnets: Vec<Cidr>,
}

impl Surroundings {
    pub(super) async fn survey(router: &Client, project: &Project) -> anyhow::Result<Self> {
        let mut found = Self { routes: Netlink::new()?.routed_subnets().await?, ..Self::default() };
        found.shared = folders_on_network(project);
        if let Ok(network) = router.network().await {
            found.mtu = Some(network.mtu);
            found.networks = router.project_networks().await?;
            let mesh = router.status().await?.router;
            for (id, nickname, _) in mesh.hosts() {
                found.hosts.entry(nickname.to_lowercase()).or_default().insert(id);
            }
            found.nickname = mesh.nickname;
            found.services = router.compose_services().await?;
            found.services.retain(|service| service.project == project.name);
            // A router of release 0.5.0 knows no homes.
            if let Ok(copies) = router.copies().await {
                found.homes = Homes::of(&project.name, &copies);
            }
        }
        let Ok(docker) = Docker::open().await else {
            return Ok(found);
        };
        for network in project.networks.values() {
            let subnets = docker.subnets_of_network(&network.name).await?;
            if network.external {
                found.routes.extend(subnets);
            } else if let Some(carrier) = docker.driver_of_network(&network.name).await? {
                found.existing.insert(network.name.clone(), Existing { carrier, subnets });
            }
        }
        for (key, volume) in project.volumes.iter().filter(|(_, volume)| volume.is_local()) {
            if let Some(existing) = docker.volume(&volume.name).await? {
                if existing.is_shared() { &mut found.shared } else { &mut found.volumes }.insert(key.clone());
            }
        }
        Ok(found)
    }

    pub(super) const fn has_router(&self) -> bool {
        self.mtu.is_some()
    }

    /// Returns whether another project may run on weft's network driver with one of this project's subnets.
    pub(super) fn may_have_others_on_driver(&self, project: &Project) -> bool {
        let subnets = BTreeSet::from_iter(project.subnets());
        let others = self.on_driver().filter(|network| network.project != project.name);
        !self.has_router() || others.flat_map(|network| &network.subnets).any(|subnet| subnets.contains(subnet))
    }

    /// Returns whether some host runs the project on weft's network driver.
    pub(super) fn has_on_driver(&self, project: &Project) -> bool {
        project.own_networks().any(|(_, network)| {
            self.existing.get(&network.name).is_some_and(|existing| existing.carrier == DRIVER)
                || self.on_driver().any(|other| other.name == network.name)
        })
    }

    fn on_driver(&self) -> impl Iterator<Item = &ProjectNetwork> {
        self.networks.iter().filter(|network| network.key.is_some() && !network.is_bridged)
    }

    /// Returns the subnets that a bridge of this name has on any host.
    pub(super) fn subnets_of_bridge(&self, name: &str) -> impl Iterator<Item = Cidr> {
        let bridges = self.networks.iter().filter(move |network| network.name == name && network.is_bridged);
        bridges.flat_map(|network| network.subnets.iter().copied())
    }

    /// Returns whether this host runs weft, and could not create a bridge of this name with this subnet.
    pub(super) fn collides(&self, name: &str, subnet: Cidr) -> bool {
        let is_own = self.existing.get(name).is_some_and(|existing| existing.subnets.contains(&subnet));
        self.has_router() && !is_own && self.routes.iter().any(|route| route.overlaps(subnet))
    }

    /// Fails if another host runs a project of this name whose first file has another text.
    pub(super) fn check_same_application(&self, project: &str, first_file: &[u8]) -> anyhow::Result<()> {
        let ours = checksum(first_file);
        let mut elsewhere = self.services.iter().filter(|found| found.host != self.nickname && !found.scoped);
        if let Some(ComposeService { host, .. }) =
            elsewhere.find(|found| found.file.as_ref().is_some_and(|file| *file != ours))
        {
            bail!(
                "{host} runs a project called {project} from another Compose file, and the two would share their networks: for a different application, put another `name:` into the Compose file; for the same one, first copy the project's files and the folder .weft from {host}"
            );
        }
        Ok(())
    }

    /// Fails if several hosts have a name of the placement.
    pub(super) fn check_host_names(&self, placement: &Placement) -> anyhow::Result<()> {
        for (name, ids) in placement.hosts().into_iter().filter_map(|name| self.hosts.get_key_value(name)) {
            ensure!(
                ids.len() == 1,
                "the hosts {} are each called {name}, so each would run its services: give all but one another `nickname` in /etc/weft/weft.toml and run `weft restart` there, or remove one that is gone with `weft host remove ID`",
                joined(ids, " and ")
            );
        }
        Ok(())
    }

    /// Names the hosts of a placement that are unknown.
    pub(super) fn describe_unknown_hosts(&self, placement: &Placement) -> Vec<String> {
        let mut notes = Vec::new();
        for host in placement.hosts().into_iter().filter(|host| self.has_router() && !self.hosts.contains_key(*host)) {
            let known = joined(self.hosts.keys(), ", ");
            notes.push(format!(
                "no host is called {host}, so nobody runs its services until it joins; there are {known}"
            ));
        }
        notes
    }

    /// Names a host that has a placement for the project, if these files have none.
    pub(super) fn describe_missing_placement(&self, placement: &Placement) -> Option<String> {
        let host = &self.services.iter().find(|found| found.placement.is_some())?.host;
        placement.hosts().is_empty().then(|| {
            format!(
                "{host} runs this project with a placement that these files lack: copy its files before you run `docker compose up -d` here"
            )
        })
    }

    /// Describes the subnets of a project that is set up, and what Compose will interrupt to give them to its networks.
    pub(super) fn describe_changes(&self, project: &Project) -> Vec<String> {
        let mut notes = Vec::new();
        let mut restarted = BTreeSet::new();
        for (name, network) in project.own_networks() {
            let subnets: Vec<Cidr> = network.subnets().collect();
            let mut note = format!("{} crosses hosts with the subnet {}", network.name, listed(&subnets));
            let before =
                self.existing.get(&network.name).map(|existing| (existing.carrier == BRIDGE_IPAM, &existing.subnets));
            let elsewhere = self.networks.iter().find(|other| other.name == network.name);
            let before = before.or(elsewhere.map(|other| (other.is_bridged, &other.subnets)));
            if let Some((has_carrier, former)) = before {
                let has_subnets = former.iter().all(|subnet| subnets.contains(subnet));
                if !has_subnets {
                    note += &format!(", in place of {}", listed(former));
                }
                if !has_subnets || !has_carrier {
                    restarted.extend(project.services_on(name));
                }
            }
            notes.push(note);
        }
        if !restarted.is_empty() {
            notes.push(format!(
                "on each host, the next `docker compose up -d` restarts {} at new addresses; until all hosts have done so, those that have do not reach the others",
                Vec::from_iter(restarted).join(", ")
            ));
            notes.push(ADVICE_TO_RECREATE.to_owned());
            notes.push(
                "that keeps all volumes, whereas `docker compose down` would leave the anonymous ones behind"
                    .to_owned(),
            );
            notes.push("then change the firewall rules that name a former subnet or bridge, and remove and add the services and gateways that have an address there".to_owned());
        }
        notes
    }
}

fn listed(subnets: &[Cidr]) -> String {
    Vec::from_iter(subnets.iter().map(Cidr::to_string)).join(" and ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_project_that_another_host_runs_from_another_file_is_refused() {
        for (host, file, scoped, is_accepted) in [
            ("b", Some(checksum(b"wiki\n")), false, false),
            ("b", Some(checksum(b"shop\r\n")), false, true),
            ("b", Some(checksum(b"wiki\n")), true, true),
            ("b", None, false, true),
            ("a", Some(checksum(b"wiki\n")), false, true),
        ] {
            let services = serde_json::from_value(json!([{ "host": host, "file": file, "scoped": scoped }])).unwrap();
            let surroundings = Surroundings { nickname: "a".to_owned(), services, ..Surroundings::default() };
            assert_eq!(surroundings.check_same_application("docker", b"shop\n").is_ok(), is_accepted);
        }
    }

    #[test]
    fn a_name_that_two_hosts_have_cannot_be_in_a_placement() {
        let [first, second, third] = [1, 2, 3].map(|last| format!("02:00:00:00:00:0{last}").parse().unwrap());
        let hosts = [("debian".to_owned(), [first, second].into()), ("a".to_owned(), [third].into())];
        let surroundings = Surroundings { hosts: hosts.into(), ..Surroundings::default() };
        for (host, is_accepted) in [("a", true), ("unknown", true), ("debian", false)] {
            let placement = serde_json::from_value(json!({ "given": { "db": [host] } })).unwrap();
            assert_eq!(surroundings.check_host_names(&placement).is_ok(), is_accepted, "{host}");
        }
    }
}
