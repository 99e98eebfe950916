//! `weft invite`: prints the line that adds a host.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use clap::Args;
use weft_api::trust::Invite;
use weft_rules::tables::engine_bridges::is_of_docker;
use weft_settings::parse::duration;
use weft_terminal::caller::{Caller, CommandResult};
use weft_terminal::output::lines;

/// The default lifetime of an invitation (`--ttl`): time enough to set up a host by hand, while a leaked token soon expires.
const DEFAULT_INVITATION_LIFETIME: &str = "1h";

/// The name prefixes of interfaces that lead to this host's containers and virtual machines, and not to other hosts.
const INTERNAL_INTERFACE_PREFIXES: [&str; 9] =
    ["lo", "docker", "weft", "weave", "cni", "podman", "veth", "virbr", "nomad"];

/// Print the line that adds a host to the network
///
/// In a network that was given no password, the first invitation also gives each host a certificate: from then on only
/// invited hosts are admitted, and this one holds the network key.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  weft invite                                     for one host, within an hour
  weft invite --reusable --ephemeral --ttl 720h   for an autoscaling group
  weft invite --namespace web,test                its containers stay in these namespaces
  weft invite --cancel 5f0c31d2 --revoke          its token has leaked")]
pub struct InviteArgs {
    /// Time until the invitation expires
    #[arg(long, value_name = "TIME", default_value = DEFAULT_INVITATION_LIFETIME, value_parser = duration)]
    pub ttl: Duration,
    /// Let any number of hosts use it, at any admin host
    #[arg(long)]
    pub reusable: bool,
    /// For short-lived hosts: one that has vanished for three minutes is removed, with its addresses
    #[arg(long)]
    pub ephemeral: bool,
    /// The only namespaces that its hosts' containers may be in; one that names none is in the first
    #[arg(long, value_name = "NAMESPACES", value_delimiter = ',')]
    pub namespace: Vec<String>,
    /// Address at which the new host reaches this one; may be repeated [default: this host's addresses]
    #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',')]
    pub address: Vec<String>,
    /// Cancel this invitation instead; `weft admin show` lists the open ones
    #[arg(long, value_name = "ID", conflicts_with_all = ["ttl", "reusable", "ephemeral", "namespace", "address"])]
    pub cancel: Option<String>,
    /// Also revoke the hosts that have used it; they stay otherwise
    #[arg(long, requires = "cancel")]
    pub revoke: bool,
}

pub(super) async fn run(caller: &mut Caller, args: InviteArgs) -> CommandResult {
    match &args.cancel {
        Some(id) if args.revoke => return super::revoke::revoke_invitation(caller, id).await,
        Some(id) => return Ok(caller.client.cancel_invitation(id).await?),
        None => {}
    }

    let is_first = caller.client.trust().await?.network.is_none();
    let mut request = Invite::new(args.ttl.as_secs());
    request.reusable = args.reusable;
    request.addresses = if args.address.is_empty() { own_addresses() } else { args.address };
    request.ephemeral = args.ephemeral;
    request.namespaces = args.namespace;
    let client = &caller.client;
    let is_scoped = !request.namespaces.is_empty();
    let invited = client.invite(&request).await?;

    // The invitation exists, and its token must be printed whatever happens from here on.
    if client.roster().await.is_ok_and(|roster| roster.is_clock_behind) {
        caller.output.note("this host's clock is behind, so the invitation may expire early: set the clock");
    }
    if is_scoped && let Err(error) = super::admin::note_unenforced_scopes(caller).await {
        caller.output.note(&format!("cannot tell whether all hosts enforce scopes: {error}"));
    }
    if is_first {
        caller.output.note(
            "the network now admits only invited hosts. This host holds the network key: keep a copy with `weft admin export >FILE`",
        );
    }
    note_firewall(caller).await;
    let hosts = if args.reusable { "any number of new hosts" } else { "one new host" };
    let time = super::admin::span(request.seconds);
    caller.output.note(&format!("run this as root on {hosts} within {time}; it is a secret:"));
    caller.show(&invited, |invited| lines([format!("weft join {}", invited.token)]))
}

/// Prints the commands that open the router's port, if ufw is on and has no rule that names the port.
async fn note_firewall(caller: &mut Caller) {
    let [settings, rules] =
        ["ufw.conf", "user.rules"].map(|file| std::fs::read_to_string(Path::new("/etc/ufw").join(file)));
    if !settings.is_ok_and(|settings| settings.lines().any(|line| line == "ENABLED=yes")) {
        return;
    }
    let Ok(port) = caller.client.status().await.map(|report| report.router.port.to_string()) else {
        return;
    };
    if rules.is_ok_and(|rules| !rules.contains(&port)) {
        caller.output.note(&format!(
            "ufw has no rule for port {port}; unless it admits the new host otherwise, run here: ufw allow {port}/tcp && ufw allow {port}/udp"
        ));
    }
}

/// Returns the addresses at which other hosts may reach this one, IPv4 first.
fn own_addresses() -> Vec<String> {
    let mut addresses: Vec<IpAddr> = Vec::new();
    for interface in nix::ifaddrs::getifaddrs().into_iter().flatten() {
        if is_of_docker(&interface.interface_name)
            || INTERNAL_INTERFACE_PREFIXES.iter().any(|prefix| interface.interface_name.starts_with(prefix))
        {
            continue;
        }
        let Some(address) = interface.address else {
            continue;
        };
        let v4 = address.as_sockaddr_in().map(|socket| socket.ip()).filter(|ip| !ip.is_link_local());
        let v6 = address.as_sockaddr_in6().map(|socket| socket.ip()).filter(|ip| !ip.is_unicast_link_local());
        addresses.extend(v4.map(IpAddr::from).or(v6.map(IpAddr::from)));
    }
    let temporary = temporary_addresses(&std::fs::read_to_string("/proc/net/if_inet6").unwrap_or_default());
    addresses.retain(|address| !temporary.contains(address));
    addresses.sort_by_key(IpAddr::is_ipv6);
    addresses.iter().map(ToString::to_string).collect()
}

/// Returns the temporary addresses (RFC 8981) in the kernel's table of IPv6 addresses. They end within days.
fn temporary_addresses(table: &str) -> Vec<IpAddr> {
    const TEMPORARY: u8 = 1;
    table
        .lines()
        .filter_map(|line| {
            let mut fields = line.split_whitespace();
            let address = u128::from_str_radix(fields.next()?, 16).ok()?;
            let flags = u8::from_str_radix(fields.nth(3)?, 16).ok()?;
            (flags & TEMPORARY != 0).then_some(IpAddr::V6(address.into()))
        })
        .collect()
}
