//! `weft ps`: lists the containers of this host, or of all hosts.
//!
//! This host's list is read from the interfaces, so that it is true without a router too.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use clap::Args;
use serde::Serialize;
use weft_api::compose::{ComposeService, State};
use weft_api::directory::{Containers, DirectoryContainer};
use weft_api::{Cidr, ContainerId};
use weft_attach::list::{ListTarget, list};
use weft_terminal::caller::{Caller, CommandResult};
use weft_terminal::output::{joined, lines};
use weft_terminal::table::{Table, or_dash};
use weft_weave as weave;
use weft_wire::{NetworkKey, PeerName};

use super::network;
use crate::lookup::{Names, Resolved};

const HEADINGS: &[&str] = &["NAME", "ADDRESS", "HOST", "NETWORK", "LABELS"];
/// The prefixes of labels that engines and image builders add by the dozen. Only `--json` shows them.
const HIDDEN_LABEL_PREFIXES: [&str; 8] = [
    "com.docker.",
    "desktop.docker.",
    "io.buildah.",
    "io.kubernetes.",
    "io.podman.",
    "maintainer",
    "org.label-schema.",
    "org.opencontainers.",
];

/// List containers: name, address, host, network, labels
///
/// Without --all, a pipe or a file gets each container's id, MAC and addresses, which scripts read. To search by
/// name in a pipe, use --all.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  weft ps              on this host
  weft ps --all        on all hosts
  weft ps --projects   Compose services by host, with their health
  weft ps --all web   those with this name, or of this service or host")]
pub struct PsArgs {
    /// List the containers of all hosts
    #[arg(short, long)]
    all: bool,
    /// List what the containers of this host send and receive, the busiest first
    #[arg(long, conflicts_with_all = ["all", "targets"])]
    traffic: bool,
    /// List the services of Compose projects on all hosts, with their health
    #[arg(long, conflicts_with_all = ["traffic", "targets"])]
    projects: bool,
    /// Show only these containers
    #[arg(value_name = "NAME")]
    targets: Vec<ListTarget>,
}

pub(super) async fn run(caller: &mut Caller, args: &PsArgs) -> CommandResult {
    if args.traffic {
        return super::traffic::run(caller).await;
    }
    if args.projects {
        let services = weft_compose::provider::router(&caller.client).await.compose_services().await?;
        return caller.list(&services, &project_table(&services));
    }
    if args.all {
        list_all_hosts(caller, &args.targets).await?;
    } else {
        list_this_host(caller, &args.targets).await?;
    }
    let is_for_people = caller.output.is_terminal() && !caller.output.is_json() && !weave::is_called_as_weave();
    if is_for_people
        && args.targets.is_empty()
        && let Some(services) = caller.client.compose_services().await.ok().filter(|all| !all.is_empty())
    {
        caller.show(&services, |services| format!("\n{}", project_table(services).text(true)))?;
    }
    Ok(())
}

fn project_table(services: &[ComposeService]) -> Table {
    let rows = services.iter().map(|found| {
        let state = if found.down {
            "host down".to_owned()
        } else if found.is_pruned_job() {
            format!("{}, removed", State::Exited(0))
        } else if found.is_closed {
            format!("{}, not at home", states(&found.containers))
        } else {
            states(&found.containers)
        };
        vec![found.project.clone(), found.service.clone(), found.host.clone(), state]
    });
    Table::new(&["PROJECT", "SERVICE", "HOST", "STATE"], rows)
}

/// Formats the state of one container, or counts those of several.
fn states(containers: &BTreeMap<String, State>) -> String {
    if containers.len() == 1 {
        return joined(containers.values(), "");
    }
    let mut counts: BTreeMap<State, usize> = BTreeMap::new();
    for state in containers.values() {
        *counts.entry(*state).or_default() += 1;
    }
    joined(counts.iter().map(|(state, count)| format!("{count} {state}")), ", ")
}

async fn list_all_hosts(caller: &mut Caller, targets: &[ListTarget]) -> CommandResult {
    let Containers { mut containers, nodes, .. } = caller.client.survey_containers().await?;
    if !targets.is_empty() {
        let names = Names::read(&caller.client).await?;
        let mut wanted = Vec::new();
        for target in targets {
            if let ListTarget::Container(target) = target {
                wanted.push(names.find(&[], &target.to_string()).await?);
            }
        }
        containers.retain(|container| wanted.iter().any(|found| is_among(container, found)));
    }

    let hosts_without_labels: BTreeSet<&String> = containers
        .iter()
        .filter(|container| container.labels.is_none() && !container.down)
        .map(|container| &container.host)
        .collect();
    if !hosts_without_labels.is_empty() {
        let hosts = joined(hosts_without_labels, ", ");
        caller.output.note(&format!(
            "some labels are not known on {hosts}: Docker has not reported them yet, or the host does not answer"
        ));
    }
    caller.list(&containers, &Table::new(HEADINGS, containers.iter().map(|container| row(container, &nodes))))
}

fn is_among(container: &DirectoryContainer, found: &Resolved<'_>) -> bool {
    let has_any = |addresses: &[IpAddr]| addresses.iter().any(|addr| container.addresses.contains(addr));
    match found {
        Resolved::Addresses(addresses) => has_any(addresses),
        Resolved::Service(service) => has_any(&service.backends),
        Resolved::Host(peer, _) => container.peer == *peer,
    }
}

/// An interface of this host, with what the router knows of its container.
#[derive(Serialize)]
struct LocalInterface<'a> {
    container: String,
    mac: String,
    addresses: Vec<Cidr>,
    name: Option<&'a str>,
    host: Option<&'a str>,
    network: Option<&'a NetworkKey>,
    labels: Option<&'a BTreeMap<String, String>>,
    #[serde(skip)]
    known: Option<&'a DirectoryContainer>,
}

async fn list_this_host(caller: &mut Caller, targets: &[ListTarget]) -> CommandResult {
    let listed = list(&caller.client, targets).await?;
    let is_table = caller.output.is_terminal() && !weave::is_called_as_weave();
    let Containers { mut containers, nodes, .. } = if is_table || caller.output.is_json() {
        caller.client.containers().await.unwrap_or_default()
    } else {
        Containers::default()
    };
    containers.retain(|container| container.port.is_some());

    let all: Vec<LocalInterface<'_>> = listed
        .into_iter()
        .map(|listed| {
            let known = containers
                .iter()
                .find(|container| listed.addresses.iter().any(|cidr| container.addresses.contains(&cidr.addr())));
            LocalInterface {
                container: weave::displayed_id(&listed.container),
                mac: listed.mac.to_string(),
                addresses: listed.addresses,
                name: known.map(|container| container.name.as_str()),
                host: known.map(|container| container.host.as_str()),
                network: known.map(|container| &container.network),
                labels: known.and_then(|container| container.labels.as_ref()),
                known,
            }
        })
        .collect();

    if is_table {
        let mut rows: Vec<_> = all.iter().filter_map(|local| local.row(&nodes)).collect();
        rows.sort();
        return caller.list(&all, &Table::new(HEADINGS, rows));
    }
    caller.show(&all, |all| lines(all.iter().map(LocalInterface::line_for_scripts)))
}

impl LocalInterface<'_> {
    /// Formats the container's id, MAC and addresses, as `weave ps` does.
    fn line_for_scripts(&self) -> String {
        let addresses = self.addresses.iter().map(|cidr| format!(" {cidr}"));
        format!("{} {}{}", self.container, self.mac, joined(addresses, ""))
    }

    /// Returns the interface's table row, or `None` for the host's own interface while it has no address.
    fn row(&self, nodes: &BTreeSet<PeerName>) -> Option<Vec<String>> {
        let addresses = joined(self.addresses.iter().map(|cidr| cidr.addr()), ",");
        let name = match (self.known, self.container.as_str()) {
            (Some(known), _) => return Some(row(known, nodes)),
            (None, ContainerId::EXPOSE) if addresses.is_empty() => return None,
            (None, ContainerId::EXPOSE) => "(this host)",
            (None, id) => id,
        };
        Some([name, &addresses, "-", "-", "-"].map(str::to_owned).into())
    }
}

fn row(container: &DirectoryContainer, nodes: &BTreeSet<PeerName>) -> Vec<String> {
    let labels = container
        .labels
        .iter()
        .flatten()
        .filter(|(key, _)| !HIDDEN_LABEL_PREFIXES.iter().any(|start| key.starts_with(start)));
    let state = if container.down { "(down)" } else { "" };
    vec![
        container.display_name(nodes),
        or_dash(Some(joined(&container.addresses, ","))),
        format!("{}{state}", container.host),
        network::name(&container.network),
        or_dash(Some(joined(labels.map(|(key, value)| format!("{key}={value}")), ",").replace(['\n', '\t'], " "))),
    ]
}
