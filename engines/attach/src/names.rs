//! Derives a Docker container's DNS names, and adds and removes names on request.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Context, bail, ensure};
use weft_api::project::{Claim, project_of};
use weft_api::types::AddName;
use weft_api::{Client, ContainerId};

use crate::calls::{add_name, remove_names};
use crate::docker_client::project_service;
use crate::{AttachableContainer, DockerNames, Target};

/// Returns a Docker container's fully qualified names, without duplicates: its name, host name and aliases, and the
/// names within its Compose project. A host name in another domain is excluded.
pub fn of_container(docker: &DockerNames, domain: &str) -> Vec<String> {
    let domain = domain.to_ascii_lowercase();
    let mut names = names_without_project(docker, &domain);
    for claim in claims(docker, &domain) {
        let name = claim.qualified(&domain);
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names
}

/// Returns the name that a reverse lookup of a Docker container should give first: the host name, as Kerberos, Hadoop
/// and the grants of databases expect, or else the container's name. It must be registered before the other names.
pub fn primary_name(docker: &DockerNames, domain: &str) -> Option<String> {
    let own = DockerNames { name: docker.name.clone(), hostname: docker.hostname.clone(), ..DockerNames::default() };
    names_without_project(&own, domain).pop()
}

/// Returns the names of a container that another Compose project may have too: its service if it has that name, and the
/// bare names that do not begin with its project.
pub fn claims(docker: &DockerNames, domain: &str) -> BTreeSet<Claim> {
    let Some(project) = project_of(&docker.labels) else {
        return BTreeSet::new();
    };
    let mut claims = BTreeSet::new();
    for qualified in names_without_project(docker, domain) {
        let Some((name, parent)) = qualified.split_once('.') else {
            continue;
        };
        let has_project_prefix = name.strip_prefix(&project).is_some_and(|rest| rest.starts_with(['-', '_']));
        if !has_project_prefix && parent.eq_ignore_ascii_case(domain.trim_matches('.')) {
            claims.insert(Claim { project: project.clone(), name: name.to_owned() });
        }
    }
    claims.extend(
        project_service(&docker.labels)
            .filter(|claim| docker.others().any(|name| name.eq_ignore_ascii_case(&claim.name))),
    );
    claims
}

/// Returns a container's fully qualified names, without the forms that include its Compose project.
fn names_without_project(docker: &DockerNames, domain: &str) -> Vec<String> {
    let domain = domain.trim_matches('.').to_ascii_lowercase();
    let hostname = docker.hostname.iter().filter(|hostname| is_bare_or_in_domain(hostname, &domain));
    let mut names: Vec<String> = Vec::new();
    for name in [&docker.name].into_iter().chain(hostname).map(String::as_str).chain(docker.aliases_and_service()) {
        let name = qualify(name, &domain);
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names
}

/// Returns the name in lower case, with `domain` appended unless it already ends with it.
fn qualify(name: &str, domain: &str) -> String {
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    let label = name.strip_suffix(domain).and_then(|rest| rest.strip_suffix('.')).unwrap_or(&name);
    format!("{label}.{domain}")
}

fn is_bare_or_in_domain(hostname: &str, domain: &str) -> bool {
    let hostname = hostname.trim_end_matches('.').to_ascii_lowercase();
    !hostname.is_empty() && (!hostname.contains('.') || is_below(&hostname, domain))
}

fn is_below(host: &str, domain: &str) -> bool {
    host.strip_suffix(domain).and_then(|n| n.strip_suffix('.')).is_some_and(|label| !label.is_empty())
}

/// The DNS records that [`add`] creates or [`remove`] deletes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NameArgs {
    /// The addresses of the records. If empty, all addresses that the container holds are used.
    pub addresses: Vec<IpAddr>,
    /// The container that owns the records; `None` for something outside the network.
    pub container: Option<Target>,
    /// The name of the records. With `None`, [`add`] uses the container's Docker names and [`remove`] matches any name.
    pub name: Option<String>,
}

/// Adds DNS records and returns their number.
///
/// # Errors
/// The container is not found or has nothing to name, or the router refuses. Records added before the failure stay.
pub async fn add(client: &Client, args: &NameArgs) -> anyhow::Result<u64> {
    let domain = client.network().await?.domain.context("DNS is switched off on this router")?;
    let (id, docker) = match (find(args).await?, &args.container) {
        (Some(found), Some(target)) if found.ns.is_none() => {
            bail!("{target} is not running: start it, then name it")
        }
        (Some(found), _) => (found.id, found.docker),
        (None, _) => (ContainerId::external(), None),
    };
    let names = match (&args.name, docker) {
        (Some(name), _) => vec![name.clone()],
        (None, Some(docker)) => of_container(&docker, &domain),
        (None, None) => bail!("no name is given: add `--name NAME`"),
    };

    let addresses = addresses(client, &id, args).await?;
    let mut added = 0;
    for name in names {
        for addr in &addresses {
            add_name(client, &id, &name, *addr).await?;
            added += 1;
        }
    }
    Ok(added)
}

/// Adds records as [`add`] does, but a reverse lookup gives the new name before a container's Docker name. In Weave Net
/// a container without a host name has only the names that were chosen for it.
///
/// # Errors
/// The same as for [`add`].
pub async fn add_before_docker_name(client: &Client, args: &NameArgs) -> anyhow::Result<u64> {
    let displaced = primary_docker_names(client, args).await?;
    // An address without a primary name takes the next name that is added as its primary one.
    for record in &displaced {
        remove_names(client, &record.container, Some(&record.name), Some(record.addr)).await?;
    }
    let added = add(client, args).await;
    for record in &displaced {
        add_name(client, &record.container, &record.name, record.addr).await?;
    }
    added
}

/// Returns the records by which a container's Docker name is the first name of one of the addresses in `args`.
async fn primary_docker_names(client: &Client, args: &NameArgs) -> anyhow::Result<Vec<AddName>> {
    let Some(AttachableContainer { id, ns: Some(_), docker: Some(docker) }) = find(args).await? else {
        return Ok(Vec::new());
    };
    let records = client.endpoints().await?;
    let (Some(domain), Some(_), None) = (&records.network.domain, &args.name, &docker.hostname) else {
        return Ok(Vec::new());
    };
    let docker_name = primary_name(&docker, domain);
    let mut found = Vec::new();
    for addr in addresses(client, &id, args).await? {
        let first = records.names().find(|record| record.addr == addr);
        found.extend(first.filter(|record| Some(record.name.trim_end_matches('.')) == docker_name.as_deref()).cloned());
    }
    Ok(found)
}

/// Removes the records that match all given criteria and returns their number.
pub async fn remove(client: &Client, args: &NameArgs) -> anyhow::Result<u64> {
    let id = match find(args).await? {
        Some(found) => found.id,
        None => ContainerId::external(),
    };
    let name = args.name.as_deref();
    if args.addresses.is_empty() {
        return Ok(remove_names(client, &id, name, None).await?);
    }
    let mut removed = 0;
    for addr in &args.addresses {
        removed += remove_names(client, &id, name, Some(*addr)).await?;
    }
    Ok(removed)
}

async fn find(args: &NameArgs) -> anyhow::Result<Option<AttachableContainer>> {
    match &args.container {
        Some(target) => Ok(Some(AttachableContainer::find(target).await?)),
        None => Ok(None),
    }
}

async fn addresses(client: &Client, id: &ContainerId, args: &NameArgs) -> anyhow::Result<Vec<IpAddr>> {
    let (Some(target), []) = (&args.container, &args.addresses[..]) else {
        return Ok(args.addresses.clone());
    };
    let held = client.addresses(id).await?;
    ensure!(!held.is_empty(), "{target} holds no address: attach it first, or name addresses");
    Ok(held.into_iter().map(weft_api::Cidr::addr).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{FakeRouter, cidr};

    fn outside(addresses: &[&str], name: Option<&str>) -> NameArgs {
        NameArgs {
            addresses: addresses.iter().map(|text| text.parse().unwrap()).collect(),
            container: None,
            name: name.map(str::to_owned),
        }
    }

    #[test]
    fn a_docker_container_gets_its_name_host_name_and_aliases_in_the_domain() {
        let named = |hostname: Option<&str>, aliases: &[&str]| {
            let names = DockerNames {
                name: "web".to_owned(),
                hostname: hostname.map(str::to_owned),
                aliases: aliases.iter().map(|alias| (String::new(), (*alias).to_owned())).collect(),
                ..DockerNames::default()
            };
            of_container(&names, "Weft.local.")
        };
        let web = "web.weft.local";
        assert_eq!(named(None, &[]), [web]);
        assert_eq!(named(Some("www.Weft.Local."), &[]), [web, "www.weft.local"]);
        assert_eq!(named(Some("www"), &["db"]), [web, "www.weft.local", "db.weft.local"]);
        assert_eq!(named(Some("www.example.org"), &["web", "WEB.weft.local"]), [web]);
        assert_eq!(named(Some(".weft.local"), &[]), [web]);
        assert_eq!(named(Some("."), &[]), [web]);
    }

    #[tokio::test]
    async fn names_of_external_addresses_are_added_and_removed() {
        let router = FakeRouter::start();
        let both = outside(&["192.0.2.1", "192.0.2.2"], Some("db"));
        assert_eq!(add(&router.client, &both).await.unwrap(), 2);
        assert_eq!(router.state().names[0].container, ContainerId::external());
        let one = outside(&["192.0.2.1"], None);
        assert_eq!(remove(&router.client, &one).await.unwrap(), 1);
        assert_eq!(remove(&router.client, &one).await.unwrap(), 0);
        assert_eq!(router.names().len(), 1);
        let error = add(&router.client, &one).await.unwrap_err();
        assert!(error.to_string().contains("`--name NAME`"), "{error}");
    }

    #[tokio::test]
    async fn a_name_without_addresses_points_to_those_the_container_holds() {
        let router = FakeRouter::start();
        let us = Target::Pid(std::process::id());
        let args = NameArgs { container: Some(us.clone()), ..outside(&[], Some("us")) };
        let error = add(&router.client, &args).await.unwrap_err();
        assert!(error.to_string().contains("holds no address"), "{error}");
        let id = AttachableContainer::find(&us).await.unwrap().id;
        router.state().held.insert(id, vec![cidr("10.32.0.9/16")]);
        assert_eq!(add(&router.client, &args).await.unwrap(), 1);
        assert_eq!(router.names(), [("us".to_owned(), [10, 32, 0, 9].into())]);
        assert_eq!(remove(&router.client, &args).await.unwrap(), 1);
    }

    #[tokio::test]
    async fn adding_a_name_fails_when_dns_is_switched_off() {
        let router = FakeRouter::start();
        router.state().network.domain = None;
        let args = outside(&["192.0.2.1"], Some("db"));
        let error = add(&router.client, &args).await.unwrap_err();
        assert_eq!(error.to_string(), "DNS is switched off on this router");
    }
}
