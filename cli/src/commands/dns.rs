//! `weft dns`: lists, looks up, adds and removes DNS names.

use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::{ArgAction, Args, Subcommand};
use serde::Serialize;
use serde_json::json;
use tokio::time::{sleep, timeout};
use weft_api::endpoint::Owner;
use weft_api::project::Claim;
use weft_api::types::Network;
use weft_api::{CallError, Client};
use weft_attach::docker_client::Docker;
use weft_attach::names::{self, NameArgs};
use weft_attach::{ParseTargetError, Target};
use weft_docker::setup::domains_of_host;
use weft_rules::manifest::{Manifest, OutsideName};
use weft_terminal::caller::{Caller, CommandResult};
use weft_terminal::output::lines;
use weft_terminal::table::Table;
use weft_weave as weave;

use crate::commands::attach::set_container_once;

/// The time in which the names of a container that has ended are removed.
const ENDED_CONTAINER_TIMEOUT: Duration = Duration::from_secs(3);

/// List, look up, add and remove names
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  weft dns add db --name postgres         another name for a container
  weft dns add 192.0.2.7 --name printer   only while this host is up; see also `weft apply`")]
pub struct DnsArgs {
    /// The subcommand. Without one, the command prints the names in the form that scripts read.
    #[command(subcommand)]
    pub(super) command: Option<DnsCommand>,
}

/// The subcommands of `weft dns`.
#[derive(Debug, Clone, Subcommand)]
pub(super) enum DnsCommand {
    /// List the names of all containers and services
    #[command(visible_alias = "ls")]
    List,
    /// Print the addresses of a name; the exit code is 4 if there are none
    Lookup(LookupArgs),
    /// Add a name for a container or an address
    ///
    /// For a container, the defaults are all its addresses and its name in Docker.
    Add(DnsNameArgs),
    /// Remove names of a container or an address; without --name, all of them
    #[command(visible_alias = "rm", alias = "delete")]
    Remove(DnsNameArgs),
}

/// Arguments of `dns lookup`.
#[derive(Debug, Clone, Args)]
pub struct LookupArgs {
    /// The name, with or without the domain
    #[arg(value_name = "NAME")]
    name: String,
}

/// Arguments of `dns-args`.
#[derive(Debug, Clone, Args)]
#[command(disable_help_flag = true)]
pub struct DockerArgs {
    /// The arguments of `docker run`, which scripts for Weave Net pass; they change nothing
    #[arg(hide = true, trailing_var_arg = true, allow_hyphen_values = true)]
    pub docker: Vec<String>,
    /// Print help
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
}

/// Arguments of `dns add` and `dns remove`.
#[derive(Debug, Clone, Args)]
#[command(disable_help_flag = true)]
pub struct DnsNameArgs {
    /// IP addresses, a container, or both: Docker name or id, pid:N, netns:NAME or netns:/PATH
    #[arg(value_name = "IP|CONTAINER", required = true)]
    pub(super) operands: Vec<IpOrTarget>,
    /// The name, with or without the domain
    #[arg(short, short_alias = 'h', long, value_name = "NAME")]
    pub name: Option<String>,
    /// Print help
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
}

/// An operand of `dns add` and `dns remove`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum IpOrTarget {
    /// An address that the name resolves to.
    Ip(IpAddr),
    /// The container that owns the name.
    Target(Target),
}

impl FromStr for IpOrTarget {
    type Err = ParseTargetError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.parse() {
            Ok(ip) => Ok(Self::Ip(ip)),
            Err(_) => text.parse().map(Self::Target),
        }
    }
}

pub(super) async fn run(caller: &mut Caller, command: DnsCommand) -> CommandResult {
    match command {
        DnsCommand::List => list(caller).await,
        DnsCommand::Lookup(args) => lookup(caller, &args).await,
        DnsCommand::Add(args) => add(caller, args).await,
        DnsCommand::Remove(args) => remove(caller, args).await,
    }
}

async fn list(caller: &mut Caller) -> CommandResult {
    /// One address of a name.
    #[derive(Serialize)]
    struct ListedAddress {
        name: String,
        address: IpAddr,
        /// The host that has published the name; `None` for a service or an outside name.
        host: Option<String>,
    }
    let report = caller.client.status().await?;
    let dns = report.dns.as_ref().context("DNS is switched off on this router (--no-dns)")?;
    let domain = format!(".{}", dns.domain);
    let mut records: Vec<ListedAddress> = dns
        .entries
        .iter()
        .filter(|entry| Claim::parse(&entry.name, &dns.domain).is_none())
        .map(|entry| ListedAddress {
            name: entry.name.trim_end_matches(&domain).to_owned(),
            address: entry.address,
            host: Some(report.router.host_name(entry.origin)),
        })
        .collect();
    let outside = outside_names(caller).await?;
    for OutsideName { name, addresses } in &outside {
        records.retain(|record| record.name != *name);
        records.extend(addresses.iter().map(|address| ListedAddress {
            name: name.clone(),
            address: *address,
            host: None,
        }));
    }
    for status in caller.client.services().await?.services {
        let service = status.service;
        // A service's name hides that of containers.
        records.retain(|record| record.name != service.name);
        records.extend(service.addresses.iter().map(|cidr| ListedAddress {
            name: service.name.clone(),
            address: cidr.addr(),
            host: None,
        }));
    }
    records.sort_by(|a, b| (&a.name, a.address).cmp(&(&b.name, b.address)));

    let rows = records.iter().map(|record| {
        let owner = if outside.iter().any(|outside| outside.name == record.name) { "(network)" } else { "(service)" };
        let host = record.host.as_deref().unwrap_or(owner);
        vec![record.name.clone(), record.address.to_string(), host.to_owned()]
    });
    let table = Table::new(&["NAME", "ADDRESS", "HOST"], rows);
    caller.list(&records, &table)
}

pub(super) async fn add(caller: &mut Caller, args: DnsNameArgs) -> CommandResult {
    let args = name_args(args)?;
    if weave::is_called_as_weave() {
        names::add_before_docker_name(&caller.client, &args).await?;
    } else {
        names::add(&caller.client, &args).await?;
    }
    Ok(())
}

pub(super) async fn remove(caller: &mut Caller, args: DnsNameArgs) -> CommandResult {
    let args = name_args(args)?;
    if names::remove(&caller.client, &args).await? > 0 {
        return Ok(());
    }
    match outside_names(caller).await?.into_iter().find(|outside| args.name.as_ref() == Some(&outside.name)) {
        Some(OutsideName { name, addresses }) => {
            ensure!(
                addresses.iter().all(|addr| args.addresses.contains(addr)),
                "{name} belongs to the network: give all its addresses, or change it with `weft apply`"
            );
            caller.client.remove_outside_name(&name).await?;
        }
        None => caller.output.note("there is no such name: nothing was removed"),
    }
    Ok(())
}

/// Returns the names that belong to the network.
async fn outside_names(caller: &Caller) -> anyhow::Result<Vec<OutsideName>> {
    let documents = caller.client.manifests().await?;
    // A later router may have kinds of documents that this program cannot read.
    let manifests = documents.iter().flat_map(|document| Manifest::admit([document]).unwrap_or_default());
    Ok(manifests.filter_map(|manifest| if let Manifest::Name(name) = manifest { Some(name) } else { None }).collect())
}

pub(super) async fn docker_args(caller: &mut Caller) -> CommandResult {
    let options = DnsOptions::of(caller.client.network().await?);
    caller.show(&options, DnsOptions::flags)
}

pub(super) async fn lookup(caller: &mut Caller, LookupArgs { name }: &LookupArgs) -> CommandResult {
    let _ = timeout(ENDED_CONTAINER_TIMEOUT, wait_for_ended_containers(&caller.client, name)).await;
    let addresses = match caller.client.lookup(name).await {
        // In Weave Net an unknown name is not an error.
        Err(CallError::Refused { .. }) if weave::is_called_as_weave() => Vec::new(),
        found => found?,
    };
    caller.show(&json!({ "addresses": addresses }), |_| lines(&addresses))
}

/// Waits while a name leads to an attached container of this host that has ended, of which Docker tells weft afterwards.
async fn wait_for_ended_containers(client: &Client, name: &str) -> CommandResult {
    for addr in client.lookup(name).await? {
        for holder in client.holders(addr).await?.iter().filter(|id| Owner::of(id.as_str()) == Owner::Docker) {
            let has_ended = !Docker::open().await?.running().await?.iter().any(|id| id.short() == holder.short());
            while has_ended && client.lookup(name).await?.contains(&addr) {
                sleep(Duration::from_millis(50)).await;
            }
        }
    }
    Ok(())
}

/// The DNS options of `docker run` that make a container use weft's resolver.
#[derive(Debug, Serialize)]
pub(crate) struct DnsOptions {
    dns: Option<IpAddr>,
    search: Option<String>,
    /// Docker gives a container the host's search domains only if none are specified.
    host_search: Vec<String>,
}

impl DnsOptions {
    /// Returns the options for containers on a network.
    pub(crate) fn of(network: Network) -> Self {
        // Scripts for Weave Net expect a single domain.
        if weave::is_called_as_weave() {
            Self::with(network, |_| Vec::new())
        } else {
            Self::with(network, domains_of_host)
        }
    }

    fn with(network: Network, host_search: impl Fn(&str) -> Vec<String>) -> Self {
        let host_search = network.domain.as_deref().map(host_search);
        Self { dns: network.dns.map(IpAddr::V4), search: network.domain, host_search: host_search.unwrap_or_default() }
    }

    /// Formats the options as flags of `docker run`, without a line break. The text is empty if DNS is off.
    pub(crate) fn flags(&self) -> String {
        let (Some(dns), Some(search)) = (&self.dns, &self.search) else {
            return String::new();
        };
        let all = [search].into_iter().chain(&self.host_search);
        let searched: String = all.map(|domain| format!(" --dns-search={domain}")).collect();
        format!("--dns={dns}{searched}")
    }
}

pub(crate) fn name_args(args: DnsNameArgs) -> anyhow::Result<NameArgs> {
    let mut names = NameArgs { addresses: Vec::new(), container: None, name: args.name };
    for operand in args.operands {
        match operand {
            IpOrTarget::Ip(addr) => names.addresses.push(addr),
            IpOrTarget::Target(target) => set_container_once(&mut names.container, target)?,
        }
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use weft_status::testing::busy;

    use super::*;

    #[test]
    fn a_container_keeps_the_domains_of_its_host() {
        let of_host = |_: &str| vec!["a.example".to_owned(), "b.example".to_owned()];
        let options = DnsOptions::with(busy().network, of_host);
        assert_eq!(
            options.flags(),
            "--dns=169.254.67.83 --dns-search=weft.local. --dns-search=a.example --dns-search=b.example"
        );
    }
}
