//! `weft attach` and `weft detach`, for containers, the host and bridges, with a note if they are slow or have no effect.

use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::{ArgAction, Args};
use serde_json::json;
use weft_api::codes::Code;
use weft_api::types::ContainerId;
use weft_api::{CallError, Cidr, Client, Report};
use weft_engines::attach::detach::detach;
use weft_engines::attach::expose::{self, Masquerade};
use weft_engines::attach::{AttachOptions, attach, bits, make_ranges};
use weft_engines::docker::runtime::hosts;
use weft_engines::docker_client::Docker;
use weft_engines::{AddressSpec, Container, ParseAddressError, ParseTargetError, Target};
use weft_linux::Netlink;
use weft_linux::switch::bridge_link;
use weft_settings::parse::{Ifname, duration};
use weft_wire::NetworkKey;

use crate::caller::{Caller, Done, call};
use crate::commands::weave::AttachFlags;
use crate::labels::{label, labels};
use crate::output::{joined, lines};

/// Put a container or this host on the network
///
/// Prints its addresses. A container gets the interface `ethwe`; attaching it again adds addresses.
#[derive(Debug, Clone, Args)]
#[command(override_usage = "\
weft attach [OPTIONS] [ADDR]... <CONTAINER>
       weft attach --host [OPTIONS] [ADDR]...
       weft attach --bridge <BRIDGE>")]
#[command(after_help = "\
Arguments:
  <CONTAINER>     Docker name or id, pid:N, netns:NAME or netns:/PATH
  [ADDR]...       Any of these [default: net:default]
    A.B.C.D/N       this address, in a subnet with a prefix of N bits
    net:A.B.C.D/N   any address of this subnet, which becomes a range if it is in none
    net:default     any address of the default subnet

Examples:
  weft attach db
  weft attach 10.32.7.7/12 db   with this address
  weft attach --host            this host reaches all containers, and routes them to the outside")]
pub struct AttachArgs {
    /// Addresses wanted, then the container.
    #[arg(value_name = "ADDR|CONTAINER", required_unless_present_any = ["host", "bridge"], hide = true)]
    pub operands: Vec<AddressOrTarget>,
    /// DNS name [default: the container's name in Docker]
    #[arg(short, long, value_name = "NAME", conflicts_with = "without_dns")]
    pub name: Option<String>,
    /// Network to join: a name, or subnet:A.B.C.D/N for one of Docker's
    ///
    /// The interface there is called `ethwe-NAME`.
    #[arg(long, value_name = "NAME", value_parser = NetworkKey::typed, default_value = "default")]
    pub network: NetworkKey,
    /// Add no route for multicast
    #[arg(long)]
    pub no_multicast_route: bool,
    /// Add neither a name nor a route to the resolver
    #[arg(long)]
    pub without_dns: bool,
    /// Label for services, policies and gateways to select by; repeatable
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = label)]
    pub labels: Vec<(String, String)>,
    /// Limit traffic in each direction, in bits per second, such as 50M
    #[arg(long, value_name = "RATE", value_parser = bits)]
    pub bandwidth: Option<u64>,
    /// Give up waiting for an address after this time, such as 30s
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub timeout: Option<Duration>,
    /// Attach this host itself
    #[arg(long, conflicts_with_all = OF_CONTAINERS)]
    pub host: bool,
    /// With --host: do not masquerade traffic to and from the outside
    #[arg(long, requires = "host")]
    pub without_masquerade: bool,
    /// Attach another bridge of this host, such as docker0
    ///
    /// Its containers need addresses in the network's range.
    #[arg(long, value_name = "BRIDGE", conflicts_with_all = OF_CONTAINERS, conflicts_with_all = ["host", "name", "operands"])]
    pub bridge: Option<Ifname>,
    /// Flags of Weave Net.
    #[command(flatten)]
    pub weave: AttachFlags,
}

/// The options of `attach` that only a container can have.
const OF_CONTAINERS: [&str; 8] =
    ["network", "no_multicast_route", "without_dns", "labels", "bandwidth", "timeout", "rewrite_hosts", "add_host"];

/// Take a container or this host off the network
///
/// Prints the addresses that were freed.
#[derive(Debug, Clone, Args)]
#[command(override_usage = "\
weft detach [ADDR]... <CONTAINER>
       weft detach --host [ADDR]...
       weft detach --bridge <BRIDGE>")]
#[command(after_help = "\
Arguments:
  <CONTAINER>     Docker name or id, pid:N, netns:NAME or netns:/PATH; it may have stopped
  [ADDR]...       Any of these [default: net:default]
    A.B.C.D/N       this address
    net:A.B.C.D/N   all addresses of this subnet
    net:default     all addresses of the default subnet

Example:
  weft detach db")]
pub struct DetachArgs {
    /// Addresses to take away, then the container.
    #[arg(value_name = "ADDR|CONTAINER", required_unless_present_any = ["host", "bridge"], hide = true)]
    operands: Vec<AddressOrTarget>,
    /// Detach this host itself
    #[arg(long)]
    host: bool,
    /// Detach this bridge
    #[arg(long, value_name = "BRIDGE", conflicts_with_all = ["host", "operands"])]
    bridge: Option<Ifname>,
}

/// Arguments of `attach-bridge`.
#[derive(Debug, Clone, Args)]
pub struct AttachBridgeArgs {
    /// The other bridge
    #[arg(value_name = "BRIDGE", default_value = "docker0")]
    pub(super) bridge: Ifname,
    /// Detach it
    #[arg(long)]
    pub(super) undo: bool,
}

/// Arguments of `expose`.
#[derive(Debug, Clone, Args)]
#[command(disable_help_flag = true)]
pub struct ExposeArgs {
    /// Addresses wanted [default: net:default]
    #[arg(value_name = "ADDR", value_delimiter = ',', value_parser = address_spec)]
    pub addresses: Vec<AddressSpec>,
    /// DNS name of the host
    #[arg(short, short_alias = 'h', long, value_name = "NAME")]
    pub name: Option<String>,
    /// Do not masquerade traffic to and from the outside
    #[arg(long)]
    pub without_masquerade: bool,
    /// Print help
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
}

/// Arguments of `hide`.
#[derive(Debug, Clone, Args)]
pub struct HideArgs {
    /// Addresses to free [default: net:default]
    #[arg(value_name = "ADDR", value_delimiter = ',', value_parser = address_spec)]
    pub(super) addresses: Vec<AddressSpec>,
}

/// An operand of `attach` and `detach`.
///
/// Both kinds share one list, because a positional parser cannot tell a lone container from a lone address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AddressOrTarget {
    /// An address.
    Address(AddressSpec),
    /// A container.
    Target(Target),
}

impl FromStr for AddressOrTarget {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let lower = text.to_lowercase();
        let prefixed = lower.starts_with("ip:") || lower.starts_with("net:");
        let addressed = text.contains('/') && !text.starts_with("netns:");
        if prefixed || addressed || text.parse::<IpAddr>().is_ok() {
            let address = address_spec(text).map_err(|error| error.to_string())?;
            return Ok(Self::Address(address));
        }
        let target = text.parse().map_err(|error: ParseTargetError| error.to_string())?;
        Ok(Self::Target(target))
    }
}

/// Reads an address; `NET:default` means the same.
fn address_spec(text: &str) -> Result<AddressSpec, ParseAddressError> {
    text.to_lowercase().parse()
}

/// Addresses on one line, without their prefix lengths, as scripts expect them.
fn show_addresses(caller: &mut Caller, addresses: Vec<Cidr>) -> Done {
    let line = joined(addresses.iter().map(|cidr| cidr.addr()), " ");
    let line = (!line.is_empty()).then_some(line);
    caller.show(&json!({ "addresses": addresses }), |_| lines(line))
}

pub(super) async fn run(caller: &mut Caller, args: AttachArgs) -> Done {
    if let Some(bridge) = &args.bridge {
        return attach_bridge(caller, bridge, false).await;
    }
    if args.host {
        let args = ExposeArgs {
            addresses: of_host(args.operands)?,
            name: args.name,
            without_masquerade: args.without_masquerade,
            help: None,
        };
        return expose(caller, args).await;
    }
    // Where no router has run since the boot, none is about to be back.
    let dir = caller.client.socket().parent();
    let dir = dir.and_then(|dir| dir.read_dir().ok());
    if dir.is_some_and(|mut files| files.next().is_some()) {
        caller.client = caller.client.patient();
    }
    let options = AttachOptions {
        name: args.name,
        multicast_route: !args.no_multicast_route,
        dns: !args.without_dns,
        timeout: args.timeout,
        network: args.network,
        labels: labels(args.labels)?,
        bandwidth: args.bandwidth,
        ..AttachOptions::default()
    };
    let (addresses, target) = operands(args.operands)?;
    let client = caller.client.clone();
    let attaching = attach(&client, &target, &addresses, &options);
    let id = async || Container::find(&target).await.map(|found| found.id).ok();
    let attached = match patiently(caller, id, attaching).await {
        Ok(attached) => attached,
        Err(error) => return Err(with_holder(caller, error.into(), &addresses).await),
    };
    caller.explain(&attached.notes);
    let others = &args.weave.add_host;
    if args.weave.rewrite_hosts || !others.is_empty() {
        if let Target::Docker(name) = &target {
            let addresses: Vec<_> = attached.addresses.iter().map(|cidr| cidr.addr()).collect();
            let docker = Docker::open().await?;
            if !hosts::rewrite(&docker, name, &addresses, others).await? {
                let note = "its /etc/hosts is a user's mount, and is left unchanged";
                caller.output.note(note);
            }
        }
    }
    if options.dns {
        if let Target::Docker(name) = &target {
            if asks_weft(&client, name).await == Some(false) {
                caller.output.note(&format!(
            "{name} does not use weft's resolver, so it does not find the network's containers by name: create it with `docker run --net weft …` instead, or with `$(weft env --dns-args)`"
        ));
            }
        }
    }
    show_addresses(caller, attached.addresses)
}

pub(super) async fn run_detach(caller: &mut Caller, args: DetachArgs) -> Done {
    if let Some(bridge) = &args.bridge {
        return attach_bridge(caller, bridge, true).await;
    }
    if args.host {
        return hide(caller, &of_host(args.operands)?).await;
    }
    let (addresses, target) = operands(args.operands)?;
    let taken = detach(&caller.client, &target, &addresses).await?;
    for spec in &addresses {
        let is_it = |taken: &Cidr| matches!(spec, AddressSpec::Exact(c) if c.addr() == taken.addr());
        if matches!(spec, AddressSpec::Exact(_)) && !taken.iter().any(is_it) {
            let spec = spec.to_string();
            let addr = spec.trim_start_matches("ip:");
            caller.output.note(&format!("{target} has no address {addr}"));
        }
    }
    if addresses.is_empty() && taken.is_empty() {
        caller.output.note(&format!("{target} is not on the network"));
    }
    show_addresses(caller, taken)
}

/// Gives the host addresses on the network.
pub(super) async fn expose(caller: &mut Caller, args: ExposeArgs) -> Done {
    let name = args.name.as_deref();
    let masquerade = if args.without_masquerade { Masquerade::Nobody } else { Masquerade::Everybody };
    make_ranges(&caller.client, &args.addresses).await?;
    let client = caller.client.clone();
    let exposing = expose::expose(&client, &args.addresses, name, masquerade);
    let id = async || Some(ContainerId::expose());
    match patiently(caller, id, exposing).await {
        Ok(exposed) => show_addresses(caller, exposed),
        Err(error) => Err(with_holder(caller, error, &args.addresses).await),
    }
}

/// Takes addresses of the host off the network.
pub(super) async fn hide(caller: &mut Caller, addresses: &[AddressSpec]) -> Done {
    let taken = expose::hide(&caller.client, addresses).await?;
    if taken.is_empty() {
        let note = "the host has no such address: nothing was taken back; `weft ps` lists those it has";
        caller.output.note(note);
    }
    show_addresses(caller, taken)
}

/// The operands beside `--host`, which are all addresses.
fn of_host(operands: Vec<AddressOrTarget>) -> anyhow::Result<Vec<AddressSpec>> {
    let address = |operand| match operand {
        AddressOrTarget::Address(address) => Ok(address),
        AddressOrTarget::Target(target) => {
            bail!("--host stands for this host, and takes no container: leave out {target}, or --host")
        }
    };
    operands.into_iter().map(address).collect()
}

pub(super) async fn attach_bridge(caller: &mut Caller, bridge: &Ifname, undo: bool) -> Done {
    let (links, other) = (Netlink::new()?, bridge.as_str());
    let list = bridge_link::list_beside(caller.client.socket());
    if undo {
        if !bridge_link::part(&links, &list, other).await? {
            let note = format!("{other} was not on the network");
            caller.output.note(&note);
        }
        return Ok(());
    }
    let network = caller.client.network().await?;
    Ok(bridge_link::join(&links, &list, (&network.bridge, other)).await?)
}

/// Waits for a container's addresses; if that takes long, prints the reason.
pub(crate) async fn patiently<T>(
    caller: &mut Caller,
    id: impl AsyncFnOnce() -> Option<ContainerId>,
    work: impl Future<Output = T>,
) -> T {
    let mut work = std::pin::pin!(work);
    tokio::select! {
        done = &mut work => done,
        () = tokio::time::sleep(SILENT_WAIT) => {
            waits(caller, id().await.as_ref()).await;
            work.await
        }
    }
}

/// Prints what an address request is waiting for.
async fn waits(caller: &mut Caller, id: Option<&ContainerId>) {
    let Ok(report) = caller.client.status_with_codes().await else {
        return;
    };
    let mut waits: Vec<String> = report
        .all_pools()
        .flat_map(|ipam| &ipam.pending)
        .filter(|pending| Some(&pending.container) == id)
        .map(|pending| pending.waits_for.clone())
        .collect();
    if waits.is_empty() {
        let disk = report.diagnosed_warnings().filter(|(_, diagnosis)| diagnosis.code == Code::StateUnwritable);
        waits.extend(disk.map(|(text, _)| text.to_owned()));
    }
    let why = if waits.is_empty() { "`weft network ranges` says for what".to_owned() } else { waits.join("; ") };
    caller.output.note(&format!("still waiting for an address: {why} (Ctrl-C gives up)"));
}

/// Adds the address's current holder, if any, to the error.
async fn with_holder(caller: &Caller, error: anyhow::Error, asked: &[AddressSpec]) -> anyhow::Error {
    if !call(&error).is_some_and(CallError::is_conflict) {
        return error;
    }
    for spec in asked {
        if let AddressSpec::Exact(cidr) = spec {
            if let Some(holder) = holder(&caller.client, *cidr).await {
                let text = format!("{error}: {holder}");
                return error.context(text);
            }
        }
    }
    error
}

/// Whether a Docker container uses weft's resolver; none if there is no resolver, or it cannot be determined.
async fn asks_weft(client: &Client, container: &str) -> Option<bool> {
    let resolver = client.network().await.ok()?.dns?;
    let docker = Docker::open().await.ok()?;
    let settings = client.settings().await.ok()?.settings;
    let also = settings.iter().filter(|setting| setting.name == "dns-also-listen");
    let also = also.flat_map(|setting| setting.value.split(','));
    for address in also.filter_map(|at| at.trim_end_matches(":53").parse().ok()).chain([resolver]) {
        if weft_engines::docker::resolver::is_asked_by(&docker, container, address).await? {
            return Some(true);
        }
    }
    Some(false)
}

/// Describes the holder of an address; none if it is unknown.
async fn holder(client: &Client, cidr: Cidr) -> Option<String> {
    let here = client.holders(cidr.addr()).await.unwrap_or_default();
    if let Some(id) = here.first() {
        return Some(match Target::of_id(id) {
            Some(target) => format!("{target} has it; `weft detach {cidr} {target}` frees it"),
            None if id.as_str() == ContainerId::EXPOSE => {
                format!("this host has it; `weft detach --host {cidr}` frees it")
            }
            None => format!("{id} has it"),
        });
    }
    elsewhere(&client.status().await.ok()?, cidr)
}

/// The remote container that has an address, judging by names and MACs.
fn elsewhere(report: &Report, cidr: Cidr) -> Option<String> {
    let names = report.dns.iter().flat_map(|dns| &dns.entries);
    let mut named = names.filter(|entry| entry.address == cidr.addr());
    let macs = &report.router.macs;
    let by_mac = macs.iter().find(|mac| mac.addresses.contains(&cidr.addr()));
    let (who, peer) = match (named.next(), by_mac) {
        (Some(entry), _) => (entry.name.trim_end_matches('.').to_owned(), entry.origin),
        (None, Some(mac)) => (format!("the container with MAC {}", mac.mac), mac.peer),
        (None, None) => return None,
    };
    Some(format!("{who} on {} has it", report.router.host_name(peer)))
}

/// How long a command waits before it prints why.
const SILENT_WAIT: Duration = Duration::from_secs(5);

/// Splits operands into the addresses and exactly one container.
pub(crate) fn operands(operands: Vec<AddressOrTarget>) -> anyhow::Result<(Vec<AddressSpec>, Target)> {
    let mut addresses = Vec::new();
    let mut container = None;
    for operand in operands {
        match operand {
            AddressOrTarget::Address(address) => addresses.push(address),
            AddressOrTarget::Target(target) => name_once(&mut container, target)?,
        }
    }
    let container =
        container.context("no container is named: end with a Docker name or id, pid:N, netns:NAME or netns:/PATH")?;
    Ok((addresses, container))
}

pub(super) fn name_once(container: &mut Option<Target>, target: Target) -> anyhow::Result<()> {
    if let Some(first) = container.replace(target.clone()) {
        bail!("two containers are named, {first} and {target}: name one");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::busy;

    #[test]
    fn the_container_that_has_an_address_is_named_with_its_host() {
        let report = busy();
        let entry = report.dns.as_ref().unwrap().entries.first().unwrap();
        let cidr = Cidr::of(entry.address, 12);
        let message = elsewhere(&report, cidr).unwrap();
        assert!(message.starts_with(entry.name.trim_end_matches('.')), "{message}");
        assert!(message.ends_with(" has it"), "{message}");
        assert_eq!(elsewhere(&report, "192.0.2.1/32".parse().unwrap()), None);
    }
}
