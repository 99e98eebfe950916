//! `weft ps`: what runs where.
//!
//! This host's list is read from the interfaces, so that it is true without a router too.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use clap::Args;
use serde::Serialize;
use weft_api::directory::{Container, ContainersWithNodes};
use weft_api::{Cidr, ContainerId};
use weft_engines::attach::list::{Listed, Which, list};
use weft_wire::{NetworkKey, PeerName};

use super::network;
use crate::caller::{Caller, Done};
use crate::commands::weave;
use crate::lookup::{Found, Names};
use crate::output::{joined, lines};
use crate::table::{Table, or_dash};

const HEADINGS: &[&str] = &["NAME", "ADDRESS", "HOST", "NETWORK", "LABELS"];
/// The beginnings of labels that engines and image builders add by the dozen. Only `--json` shows them.
const BOOKKEEPING: [&str; 8] = [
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
/// Without --all, a pipe or a file gets each container's id, MAC and addresses, as in earlier releases.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  weft ps             on this host
  weft ps --all       on all hosts
  weft ps --all web   those with this name, or of this service or host")]
pub struct PsArgs {
    /// List the containers of all hosts
    #[arg(short, long)]
    all: bool,
    /// Show only these
    #[arg(value_name = "NAME")]
    targets: Vec<Which>,
}

pub(super) async fn run(caller: &mut Caller, args: &PsArgs) -> Done {
    if args.all { everywhere(caller, &args.targets).await } else { here(caller, &args.targets).await }
}

async fn everywhere(caller: &mut Caller, targets: &[Which]) -> Done {
    let ContainersWithNodes { mut containers, nodes, .. } = caller.client.survey_containers_with_nodes().await?;
    if !targets.is_empty() {
        let names = Names::read(&caller.client).await?;
        let mut wanted = Vec::new();
        for target in targets {
            if let Which::Container(target) = target {
                wanted.push(names.find(&[], &target.to_string()).await?);
            }
        }
        containers.retain(|container| wanted.iter().any(|found| is_among(container, found)));
    }
    let untold = containers.iter().filter(|one| one.labels.is_none() && !one.down);
    let untold: BTreeSet<&String> = untold.map(|one| &one.host).collect();
    if !untold.is_empty() {
        let hosts = joined(untold, ", ");
        caller
            .output
            .note(&format!("some labels are not known on {hosts}; routers up to release 0.2.0 do not report them"));
    }
    caller.list(&containers, &Table::new(HEADINGS, containers.iter().map(|container| row(container, &nodes))))
}

fn is_among(container: &Container, found: &Found<'_>) -> bool {
    let has_any = |addresses: &[IpAddr]| addresses.iter().any(|addr| container.addresses.contains(addr));
    match found {
        Found::Addresses(addresses) => has_any(addresses),
        Found::Service(service) => has_any(&service.info.backends),
        Found::Host(peer, _) => container.peer == *peer,
    }
}

/// An interface of this host, with what the router knows of its container.
#[derive(Serialize)]
struct Local<'a> {
    container: String,
    mac: String,
    addresses: Vec<Cidr>,
    name: Option<&'a str>,
    host: Option<&'a str>,
    network: Option<&'a NetworkKey>,
    labels: Option<&'a BTreeMap<String, String>>,
    #[serde(skip)]
    known: Option<&'a Container>,
}

async fn here(caller: &mut Caller, targets: &[Which]) -> Done {
    let listed = list(&caller.client, targets).await?;
    let is_table = caller.output.is_terminal() && !weave::is_called();
    let ContainersWithNodes { mut containers, nodes, .. } = if is_table || caller.output.is_json() {
        caller.client.containers_with_nodes().await.unwrap_or_default()
    } else {
        ContainersWithNodes::default()
    };
    containers.retain(|container| container.port.is_some());
    let local = |listed: Listed| {
        let has = |one: &&Container| listed.addresses.iter().any(|cidr| one.addresses.contains(&cidr.addr()));
        let known = containers.iter().find(has);
        Local {
            container: weave::displayed_id(&listed.container),
            mac: listed.mac.to_string(),
            addresses: listed.addresses,
            name: known.map(|one| one.name.as_str()),
            host: known.map(|one| one.host.as_str()),
            network: known.map(|one| &one.network),
            labels: known.and_then(|one| one.labels.as_ref()),
            known,
        }
    };
    let all: Vec<Local<'_>> = listed.into_iter().map(local).collect();
    if is_table {
        let mut rows: Vec<_> = all.iter().filter_map(|local| local.row(&nodes)).collect();
        rows.sort();
        return caller.list(&all, &Table::new(HEADINGS, rows));
    }
    let line = |one: &Local<'_>| {
        let addresses = one.addresses.iter().map(|cidr| format!(" {cidr}"));
        format!("{} {}{}", one.container, one.mac, joined(addresses, ""))
    };
    caller.show(&all, |all| lines(all.iter().map(line)))
}

impl Local<'_> {
    /// None for the host while it has no address.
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

fn row(container: &Container, nodes: &BTreeSet<PeerName>) -> Vec<String> {
    let labels = container.labels.iter().flatten();
    let labels = labels.filter(|(key, _)| !BOOKKEEPING.iter().any(|start| key.starts_with(start)));
    let state = if container.down { "(down)" } else { "" };
    vec![
        container.display_name(nodes),
        or_dash(Some(joined(&container.addresses, ","))),
        format!("{}{state}", container.host),
        network::name(&container.network),
        or_dash(Some(joined(labels.map(|(key, value)| format!("{key}={value}")), ",").replace(['\n', '\t'], " "))),
    ]
}
