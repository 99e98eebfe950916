//! `weft attach` and `weft detach`, for containers, the host and bridges, with a note if they are slow or have no effect.

use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::{ArgAction, Args};
use serde_json::json;
use weft_api::codes::Code;
use weft_api::interface::InterfaceOptions;
use weft_api::types::ContainerId;
use weft_api::{CallError, Cidr, Client, Report};
use weft_attach::detach::detach;
use weft_attach::docker_client::Docker;
use weft_attach::expose::{self, Masquerade};
use weft_attach::{
    AddressSpec, AttachOptions, AttachableContainer, ParseAddressError, ParseTargetError, Target, attach,
    ensure_ranges, parse_bandwidth,
};
use weft_docker::runtime::hosts;
use weft_linux::Netlink;
use weft_linux::switch::bridge_link;
use weft_settings::parse::{Ifname, duration};
use weft_terminal::caller::{Caller, CommandResult, find_call_error};
use weft_terminal::output::{joined, lines};
use weft_weave::AttachFlags;
use weft_wire::NetworkKey;

use crate::labels::{label, labels};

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
  weft attach --host            this host reaches the default network, and routes it to the outside")]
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
    #[arg(long, value_name = "NAME", value_parser = NetworkKey::from_user_input, default_value = "default")]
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
    #[arg(long, value_name = "RATE", value_parser = parse_bandwidth)]
    pub bandwidth: Option<u64>,
    /// Give up waiting for an address after this time, such as 30s
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub timeout: Option<Duration>,
    /// Attach this host itself
    #[arg(long, conflicts_with_all = CONTAINER_ONLY_FLAGS)]
    pub host: bool,
    /// With --host: do not masquerade traffic to and from the outside
    #[arg(long, requires = "host")]
    pub without_masquerade: bool,
    /// Attach another bridge of this host, such as docker0
    ///
    /// The containers on that bridge need addresses in the network's range.
    #[arg(long, value_name = "BRIDGE", conflicts_with_all = CONTAINER_ONLY_FLAGS, conflicts_with_all = ["host", "name", "operands"])]
    pub bridge: Option<Ifname>,
    /// Flags of Weave Net.
    #[command(flatten)]
    pub weave: AttachFlags,
}

/// The options of `attach` that only a container can have.
const CONTAINER_ONLY_FLAGS: [&str; 8] =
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
    /// An address, or a subnet to allocate one from.
    Address(AddressSpec),
    /// The container to attach or detach.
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

/// Parses an address operand, ignoring case.
fn address_spec(text: &str) -> Result<AddressSpec, ParseAddressError> {
    text.to_lowercase().parse()
}

/// Prints addresses on one line, without their prefix lengths, as scripts expect them.
fn show_addresses(caller: &mut Caller, addresses: Vec<Cidr>) -> CommandResult {
    let line = joined(addresses.iter().map(|cidr| cidr.addr()), " ");
    let text = if line.is_empty() { String::new() } else { lines([line]) };
    caller.show(&json!({ "addresses": addresses }), |_| text)
}

pub(super) async fn run(caller: &mut Caller, args: AttachArgs) -> CommandResult {
    if let Some(bridge) = &args.bridge {
        return attach_bridge(caller, bridge, false).await;
    }
    if args.host {
        let args = ExposeArgs {
            addresses: host_addresses(args.operands)?,
            name: args.name,
            without_masquerade: args.without_masquerade,
            help: None,
        };
        return expose(caller, args).await;
    }

    // Wait for a router that may be restarting. If the socket's directory is empty, none has run since the boot.
    let dir = caller.client.socket().parent().and_then(|dir| dir.read_dir().ok());
    if dir.is_some_and(|mut files| files.next().is_some()) {
        caller.client = caller.client.patient();
    }
    let options = AttachOptions {
        name: args.name,
        interface: InterfaceOptions {
            multicast_route: !args.no_multicast_route,
            dns: !args.without_dns,
            bandwidth: args.bandwidth,
        },
        timeout: args.timeout,
        network: args.network,
        labels: labels(args.labels)?,
        ..AttachOptions::default()
    };
    let (addresses, target) = operands(args.operands)?;
    let client = caller.client.clone();
    let attaching = attach(&client, &target, &addresses, &options);
    let attached = match with_wait_notice(
        caller,
        async || AttachableContainer::find(&target).await.map(|found| found.id).ok(),
        attaching,
    )
    .await
    {
        Ok(attached) => attached,
        Err(error) => return Err(with_holder(caller, error.into(), &addresses).await),
    };
    caller.print_notes(&attached.notes);
    caller.output.record_change(attached.has_changed_interface);

    if let Target::Docker(name) = &target {
        let extra_hosts = &args.weave.add_host;
        if args.weave.rewrite_hosts || !extra_hosts.is_empty() {
            let addresses: Vec<_> = attached.addresses.iter().map(|cidr| cidr.addr()).collect();
            let docker = Docker::open().await?;
            if !hosts::rewrite(&docker, name, &addresses, extra_hosts).await? {
                caller.output.note("the container's /etc/hosts is mounted by the user, so it is left unchanged");
            }
        }
        if options.interface.dns && uses_weft_resolver(&client, name).await == Some(false) {
            caller.output.note(&format!(
                "{name} does not use weft's resolver, so it does not find the network's containers by name: create it with `docker run --net weft …` instead, or with `$(weft env --dns-args)`"
            ));
        }
    }
    show_addresses(caller, attached.addresses)
}

pub(super) async fn run_detach(caller: &mut Caller, args: DetachArgs) -> CommandResult {
    if let Some(bridge) = &args.bridge {
        return attach_bridge(caller, bridge, true).await;
    }
    if args.host {
        return hide(caller, &host_addresses(args.operands)?).await;
    }
    let (addresses, target) = operands(args.operands)?;
    let freed = detach(&caller.client, &target, &addresses).await?;
    for spec in &addresses {
        let AddressSpec::Exact(wanted) = spec else {
            continue;
        };
        if !freed.iter().any(|cidr| cidr.addr() == wanted.addr()) {
            let spec = spec.to_string();
            let addr = spec.trim_start_matches("ip:");
            caller.output.note(&format!("{target} has no address {addr}"));
        }
    }
    if addresses.is_empty() && freed.is_empty() {
        caller.output.note(&format!("{target} is not on the network"));
    }
    caller.output.record_change(!freed.is_empty());
    show_addresses(caller, freed)
}

/// Gives the host addresses on the network.
pub(super) async fn expose(caller: &mut Caller, args: ExposeArgs) -> CommandResult {
    let name = args.name.as_deref();
    let masquerade = if args.without_masquerade { Masquerade::Nobody } else { Masquerade::Everybody };
    ensure_ranges(&caller.client, &args.addresses).await?;
    let client = caller.client.clone();
    let exposing = expose::expose(&client, &args.addresses, name, masquerade);
    match with_wait_notice(caller, async || Some(ContainerId::expose()), exposing).await {
        Ok(exposed) => show_addresses(caller, exposed),
        Err(error) => Err(with_holder(caller, error, &args.addresses).await),
    }
}

/// Takes addresses of the host off the network.
pub(super) async fn hide(caller: &mut Caller, addresses: &[AddressSpec]) -> CommandResult {
    let freed = expose::hide(&caller.client, addresses).await?;
    if freed.is_empty() {
        let note = "the host has no such address: nothing was detached; `weft ps` lists its addresses";
        caller.output.note(note);
    }
    caller.output.record_change(!freed.is_empty());
    show_addresses(caller, freed)
}

/// Returns the addresses among the operands of a command with `--host`. Fails if an operand is a container.
fn host_addresses(operands: Vec<AddressOrTarget>) -> anyhow::Result<Vec<AddressSpec>> {
    let mut addresses = Vec::new();
    for operand in operands {
        match operand {
            AddressOrTarget::Address(address) => addresses.push(address),
            AddressOrTarget::Target(target) => {
                bail!("--host stands for this host, and takes no container: leave out {target}, or --host")
            }
        }
    }
    Ok(addresses)
}

pub(super) async fn attach_bridge(caller: &mut Caller, bridge: &Ifname, undo: bool) -> CommandResult {
    let links = Netlink::new()?;
    let other = bridge.as_str();
    let list = bridge_link::list_beside(caller.client.socket());
    if undo {
        let was_joined = bridge_link::disconnect(&links, &list, other).await?;
        caller.output.record_change(was_joined);
        if !was_joined {
            let note = format!("{other} was not on the network");
            caller.output.note(&note);
        }
        return Ok(());
    }
    let network = caller.client.network().await?;
    caller.output.record_change(bridge_link::join(&links, &list, (&network.bridge, other)).await?);
    Ok(())
}

/// Awaits `work`, which allocates addresses for the container `id`. If that takes long, prints the reason.
pub(crate) async fn with_wait_notice<T>(
    caller: &mut Caller,
    id: impl AsyncFnOnce() -> Option<ContainerId>,
    work: impl Future<Output = T>,
) -> T {
    let mut work = std::pin::pin!(work);
    tokio::select! {
        done = &mut work => done,
        () = tokio::time::sleep(ADDRESS_WAIT_NOTICE_DELAY) => {
            print_wait_reason(caller, id().await.as_ref()).await;
            work.await
        }
    }
}

/// Prints what an address request is waiting for.
async fn print_wait_reason(caller: &mut Caller, id: Option<&ContainerId>) {
    let Ok(report) = caller.client.status().await else {
        return;
    };
    let mut reasons: Vec<String> = report
        .all_pools()
        .flat_map(|ipam| &ipam.pending)
        .filter(|pending| Some(&pending.container) == id)
        .map(|pending| pending.waits_for.clone())
        .collect();
    if reasons.is_empty() {
        let disk = report.diagnosed_warnings().filter(|(_, diagnosis)| diagnosis.code == Code::StateUnwritable);
        reasons.extend(disk.map(|(text, _)| text.to_owned()));
    }
    let why = if reasons.is_empty() { "`weft network ranges` shows the reason".to_owned() } else { reasons.join("; ") };
    caller.output.note(&format!("still waiting for an address: {why} (Ctrl-C gives up)"));
}

/// Adds the address's current holder, if any, to the error.
async fn with_holder(caller: &Caller, error: anyhow::Error, requested: &[AddressSpec]) -> anyhow::Error {
    if !find_call_error(&error).is_some_and(CallError::is_conflict) {
        return error;
    }
    for spec in requested {
        if let AddressSpec::Exact(cidr) = spec
            && let Some(holder) = holder(&caller.client, *cidr).await
        {
            let text = format!("{error}: {holder}");
            return error.context(text);
        }
    }
    error
}

/// Returns whether a Docker container uses weft's resolver; none if there is no resolver, or it cannot be determined.
async fn uses_weft_resolver(client: &Client, container: &str) -> Option<bool> {
    let resolver = client.network().await.ok()?.dns?;
    let docker = Docker::open().await.ok()?;
    let settings = client.settings().await.ok()?.settings;
    let extra_addresses = settings
        .iter()
        .filter(|setting| setting.name == "dns-also-listen")
        .flat_map(|setting| setting.value.split(','))
        .filter_map(|text| text.trim_end_matches(":53").parse().ok());
    for address in extra_addresses.chain([resolver]) {
        if weft_docker::resolver::is_used_by(&docker, container, address).await? {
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
    describe_remote_holder(&client.status().await.ok()?, cidr)
}

/// Describes the remote container that has an address, judging by the DNS entries and the MAC table.
fn describe_remote_holder(report: &Report, cidr: Cidr) -> Option<String> {
    let by_name = report.dns.iter().flat_map(|dns| &dns.entries).find(|entry| entry.address == cidr.addr());
    let by_mac = report.router.macs.iter().find(|mac| mac.addresses.contains(&cidr.addr()));
    let (who, peer) = match (by_name, by_mac) {
        (Some(entry), _) => (entry.name.trim_end_matches('.').to_owned(), entry.origin),
        (None, Some(mac)) => (format!("the container with MAC {}", mac.mac), mac.peer),
        (None, None) => return None,
    };
    Some(format!("{who} on {} has it", report.router.host_name(peer)))
}

/// The time that a command waits for an address before it prints the reason. A normal allocation is much faster.
const ADDRESS_WAIT_NOTICE_DELAY: Duration = Duration::from_secs(5);

/// Splits operands into the addresses and exactly one container.
pub(crate) fn operands(operands: Vec<AddressOrTarget>) -> anyhow::Result<(Vec<AddressSpec>, Target)> {
    let mut addresses = Vec::new();
    let mut container = None;
    for operand in operands {
        match operand {
            AddressOrTarget::Address(address) => addresses.push(address),
            AddressOrTarget::Target(target) => set_container_once(&mut container, target)?,
        }
    }
    let container =
        container.context("no container is named: end with a Docker name or id, pid:N, netns:NAME or netns:/PATH")?;
    Ok((addresses, container))
}

/// Stores the container operand of a command. Fails if there already is one.
pub(super) fn set_container_once(container: &mut Option<Target>, target: Target) -> anyhow::Result<()> {
    if let Some(first) = container.replace(target.clone()) {
        bail!("two containers are named, {first} and {target}: name one");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use weft_status::testing::busy;

    use super::*;

    #[test]
    fn the_container_that_has_an_address_is_named_with_its_host() {
        let report = busy();
        let entry = report.dns.as_ref().unwrap().entries.first().unwrap();
        let cidr = Cidr::of(entry.address, 12);
        let message = describe_remote_holder(&report, cidr).unwrap();
        assert!(message.starts_with(entry.name.trim_end_matches('.')), "{message}");
        assert!(message.ends_with(" has it"), "{message}");
        assert_eq!(describe_remote_holder(&report, "192.0.2.1/32".parse().unwrap()), None);
    }
}
