//! What weft adds to services on every host: the discovery socket, and the aliases that stand in for `links`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::ensure;
use serde_json::{Value, json};
use weft_api::routes::DEFAULT_SOCKET;
use weft_docker::discovery::socket_beside;

use super::SetupComposeArgs;
use super::project::Project;

/// Returns the services that have discovery after this command.
pub(super) fn decide(
    project: &Project,
    mut recorded: BTreeSet<String>,
    args: &SetupComposeArgs,
) -> anyhow::Result<BTreeSet<String>> {
    for name in &args.discovery {
        ensure!(
            project.services.contains_key(name),
            "the project has no service {name}: see `docker compose config --services`"
        );
    }
    recorded.extend(args.discovery.clone());
    recorded.retain(|name| !args.no_discovery.contains(name));
    for name in &recorded {
        ensure!(
            project.services.contains_key(name),
            "the project has no service {name} any more: add `--no-discovery {name}`"
        );
    }
    Ok(recorded)
}

/// Returns the additions to the project's `services`.
pub(super) fn services(project: &Project, discovery: &BTreeSet<String>) -> BTreeMap<String, Value> {
    let mut services = BTreeMap::<String, Value>::new();
    for (name, service) in project.services.iter().filter(|(name, _)| discovery.contains(*name)) {
        // Compose replaces the mount that has the same target.
        let target = service.docker_sockets().next().map_or("/var/run/docker.sock", |mount| &mount.target);
        let mount = json!({ "type": "bind", "source": socket(), "target": target, "read_only": true });
        services.entry(name.clone()).or_default()["volumes"] = json!([mount]);
    }
    let mut aliases = BTreeMap::<_, BTreeSet<_>>::new();
    for link in links(project) {
        for network in link.networks(project) {
            aliases.entry((link.target, network)).or_default().insert(link.alias);
        }
    }
    for ((target, network), aliases) in aliases {
        services.entry(target.to_owned()).or_default()["networks"][network]["aliases"] = json!(aliases);
    }
    services
}

/// Returns a sentence for each use of Docker's socket and each link that still works only within one host.
pub(super) fn gaps(project: &Project, discovery: &BTreeSet<String>) -> Vec<String> {
    let mut notes = Vec::new();
    for (name, service) in project.services.iter().filter(|(name, _)| !discovery.contains(*name)) {
        if service.docker_sockets().any(|mount| socket() != Path::new(&mount.source)) {
            notes.push(format!(
                "{name} reads Docker's socket, so it finds only the containers of its own host: if it only looks for them, as Traefik does, add `--discovery {name}`"
            ));
        }
    }
    for Link { user, target, alias } in links(project).filter(|link| link.networks(project).is_empty()) {
        notes.push(format!(
            "{user} knows {target} as {alias} only on one host, since others may use that name: let it ask for {target}"
        ));
    }
    notes
}

/// Fails unless Compose gives these services no other socket than that for discovery.
pub(super) fn check_loaded(merged: &Project, discovery: &BTreeSet<String>) -> anyhow::Result<()> {
    for (name, service) in merged.services.iter().filter(|(name, _)| discovery.contains(*name)) {
        ensure!(
            service.docker_sockets().map(|mount| PathBuf::from(&mount.source)).eq([socket()]),
            "{name} would keep Docker's own socket: mount it only once, and in front of weft's lines in the override file"
        );
    }
    Ok(())
}

fn socket() -> PathBuf {
    socket_beside(Path::new(DEFAULT_SOCKET))
}

/// A service's own name for another.
struct Link<'a> {
    user: &'a str,
    target: &'a str,
    alias: &'a str,
}

fn links(project: &Project) -> impl Iterator<Item = Link<'_>> {
    project.services.iter().flat_map(|(user, service)| {
        let renaming =
            service.links.iter().filter_map(|link| link.split_once(':')).filter(|(target, alias)| target != alias);
        renaming.map(|(target, alias)| Link { user, target, alias })
    })
}

impl Link<'_> {
    /// Returns the networks on which the target can have the alias. All services there see it, so it must not be a
    /// name of any other, or one with dots, which may exist outside.
    fn networks<'a>(&self, project: &'a Project) -> Vec<&'a String> {
        let mut others = project.services.iter().filter(|(name, _)| *name != self.target);
        if self.alias.contains('.')
            || others.any(|(name, service)| name == self.alias || service.is_called(self.alias))
            || links(project).any(|other| other.alias == self.alias && other.target != self.target)
        {
            return Vec::new();
        }
        let ends = [self.user, self.target].map(|name| project.services.get(name));
        let own = project.own_networks().map(|(name, _)| name);
        own.filter(|name| ends.iter().all(|end| end.is_some_and(|service| service.networks.contains_key(*name))))
            .collect()
    }
}
