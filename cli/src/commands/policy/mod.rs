//! `weft policy`: who may talk to whom.

pub(crate) mod documents;
pub(super) mod manifests;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use anyhow::{anyhow, ensure};
use clap::{Args, Subcommand};
use serde::Serialize;
use weft_api::Client;
use weft_api::policy::{
    ApplyPolicies, DeniedBy, DeniedFlow, PolicyInfo, SPOOFED, Source, TestPolicies, TestedPolicies,
};
use weft_rules::policy::{Policy, PolicyId};
use weft_terminal::caller::{Caller, CommandResult, NotFoundError};
use weft_terminal::output::{joined, lines};
use weft_terminal::table::Table;
use weft_wire::PeerName;

use crate::commands::missed::MissedHosts;
use crate::lookup::{Names, Resolved};

/// Control which containers may talk to each other
///
/// Containers that no policy selects are not restricted. For a selected one, only traffic that a rule of one of its
/// policies allows passes.
#[derive(Debug, Clone, Subcommand)]
#[command(after_help = "\
Examples:
  weft policy apply db.yaml
  weft policy test web db:5432   which policy denies it, if any")]
pub enum PolicyCommand {
    /// List all policies
    #[command(visible_alias = "ls")]
    List,
    /// Print a policy's manifest
    Show {
        /// [NAMESPACE/]NAME of the policy
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Add or replace policies from files
    ///
    /// The files hold Kubernetes NetworkPolicy manifests in YAML or JSON. Prints the addresses that each policy
    /// selects.
    #[command(alias = "add")]
    Apply(ApplyPolicyArgs),
    /// Remove policies
    #[command(visible_alias = "rm", alias = "delete")]
    Remove {
        /// [NAMESPACE/]NAME of each
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
    },
    /// Check whether policies allow a connection, without sending anything
    ///
    /// Works on any host. The exit code is 1 if they deny it.
    Test(TestPolicyArgs),
    /// List the traffic that policies denied on this host within the last hour
    Denied,
}

/// Arguments of `policy apply`.
#[derive(Debug, Clone, Args)]
pub struct ApplyPolicyArgs {
    /// Print which addresses they would select, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Files with one policy or several; `-` is standard input
    #[arg(value_name = "FILE", required_unless_present = "filename")]
    pub files: Vec<PathBuf>,
    /// A file with policies, as for `kubectl apply -f`
    #[arg(short = 'f', long, value_name = "FILE", hide = true)]
    pub filename: Vec<PathBuf>,
}

/// Arguments of `policy test`.
#[derive(Debug, Clone, Args)]
pub struct TestPolicyArgs {
    /// Name or address of the container that opens the connection, or the address of a client outside
    #[arg(value_name = "FROM")]
    pub from: String,
    /// Name or address of the other container, a service or a host, with the port; without a port, a ping is checked
    #[arg(value_name = "TO[:PORT[/udp]]", value_parser = destination)]
    pub to: Destination,
}

/// The destination of a container's traffic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Destination {
    /// A name or an address.
    pub target: String,
    /// The protocol and the port; none for a ping.
    pub port: Option<(String, u16)>,
}

/// Parses a destination such as `web:80`, `10.32.0.5:53/udp` or `[fd00::1]:80`; the port is optional.
pub(crate) fn destination(text: &str) -> Result<Destination, String> {
    let is_address = text.parse::<std::net::Ipv6Addr>().is_ok();
    let (target, port) = match text.rsplit_once(':') {
        Some((target, port)) if !is_address => {
            let (number, protocol) = port.split_once('/').unwrap_or((port, "tcp"));
            let Ok(number @ 1..) = number.parse::<u16>() else {
                return Err(format!("{text:?} does not end in a port, such as :80 or :53/udp"));
            };
            (target, Some((protocol.to_lowercase(), number)))
        }
        Some(_) | None => (text, None),
    };
    Ok(Destination { target: target.trim_matches(['[', ']']).to_owned(), port })
}

pub(super) async fn run(caller: &mut Caller, command: PolicyCommand) -> CommandResult {
    match command {
        PolicyCommand::Apply(args) => apply_policies(caller, args).await,
        PolicyCommand::List => list(caller).await,
        PolicyCommand::Show { name } => {
            let all = caller.client.escaping(false).policies().await?.policies;
            let id = name.parse::<PolicyId>().map(|id| id.to_string()).ok();
            let found = all.into_iter().find(|policy| Some(&policy.name) == id.as_ref()).ok_or_else(|| {
                NotFoundError(format!("there is no policy {name}: `weft policy list` lists the existing ones"))
            })?;
            Ok(caller.output.json(&found.manifest)?)
        }
        PolicyCommand::Remove { names } => {
            caller.announce_removal("policy", &names).await?;
            for name in names {
                caller.client.remove_policy(&name).await?;
            }
            MissedHosts::note(caller, "policies").await;
            Ok(())
        }
        PolicyCommand::Test(args) => test_policies(caller, &args).await,
        PolicyCommand::Denied => {
            let denied = caller.client.denied_traffic().await?;
            let ingress = caller.client.services().await?.ingress;
            caller.list(&denied.flows, &denied_flows(&denied.flows, &ingress, &Names::read(&caller.client).await?))
        }
    }
}

async fn list(caller: &mut Caller) -> CommandResult {
    let found = caller.client.policies().await?;
    if let Some(error) = &found.trouble {
        caller.output.note(error);
    }
    caller.list(&found.policies, &table(&found.policies, caller.output.is_terminal()))
}

async fn apply_policies(caller: &mut Caller, args: ApplyPolicyArgs) -> CommandResult {
    let mut all = Vec::new();
    for file in args.files.iter().chain(&args.filename) {
        let found = documents::read(file)?;
        ensure!(!found.is_empty(), "there is no policy in {}", documents::name(file));
        all.extend(found);
    }
    let (policies, notes) = manifests::policies(&all)?;
    caller.print_notes(&notes);

    let request = ApplyPolicies { manifests: policies.iter().map(Policy::to_json).collect(), dry_run: args.dry_run };
    let distinct: BTreeMap<_, _> = policies.iter().map(|policy| (&policy.id, policy.to_json())).collect();
    caller.announce_manifests(distinct.into_values().collect(), args.dry_run).await?;
    let applied = caller.client.apply_policies(&request).await?;
    // On a terminal, the table says the same.
    let is_terminal = caller.output.is_terminal();
    for policy in applied.policies.iter().filter(|policy| policy.containers.is_empty() && !is_terminal) {
        caller.output.note(&format!("{} selects no container at present", policy.name));
    }

    // The policies are applied, so a failure of the following calls is not an error.
    let in_force = caller.client.policies().await;
    if let Some(error) = in_force.ok().and_then(|all| all.trouble) {
        caller.output.note(&error);
    }
    MissedHosts::note(caller, "policies").await;
    caller.list(&applied.policies, &table(&applied.policies, caller.output.is_terminal()))
}

async fn test_policies(caller: &mut Caller, args: &TestPolicyArgs) -> CommandResult {
    #[derive(Serialize)]
    struct Tested {
        from: IpAddr,
        to: IpAddr,
        denied: Vec<DeniedBy>,
        #[serde(skip_serializing_if = "Option::is_none")]
        leads_to: Option<SocketAddr>,
    }
    let names = Names::read(&caller.client).await?;
    let from = names.addresses(&args.from).await?;
    let (to, port) = match names.find(&from, &args.to.target).await? {
        Resolved::Addresses(addresses) => (addresses, args.to.port.clone()),
        // Policies see the backend and its port.
        Resolved::Service(service) => {
            let (backends, port) = names.backends(service, args.to.port.as_ref()).map_err(|why| anyhow!(why))?;
            (backends.to_vec(), Some((port.protocol.to_string(), port.target)))
        }
        Resolved::Host(host, _) => (host_addresses(&caller.client, host).await?, args.to.port.clone()),
    };
    ensure!(!from.is_empty(), "the service {} has no backend", args.from);

    let mut tested = Vec::new();
    for from in from {
        for &to in to.iter().filter(|to| to.is_ipv4() == from.is_ipv4()) {
            let request = TestPolicies { from, to, port: port.clone() };
            let TestedPolicies { denied, leads_to } = caller.client.test_policies(&request).await?;
            tested.push(Tested { from, to, denied, leads_to });
        }
    }
    ensure!(!tested.is_empty(), "{} and {} have no address family in common", args.from, args.to.target);

    let is_denied = tested.iter().any(|pair| !pair.denied.is_empty());
    caller.show(&tested, |tested| {
        lines(tested.iter().map(|Tested { from, to, denied, leads_to }| {
            let published = leads_to.map(|at| format!(", published for {}", names.name_of(at.ip())));
            format!("{from} to {to}{}: {}", published.unwrap_or_default(), verdict(denied))
        }))
    })?;
    ensure!(!is_denied, "denied by policy");
    Ok(())
}

/// Returns the addresses of a host's network interfaces.
pub(crate) async fn host_addresses(client: &Client, host: PeerName) -> anyhow::Result<Vec<IpAddr>> {
    Ok(client.host_addresses().await?.remove(&host).unwrap_or_default())
}

/// The most selected addresses that are shown for one policy.
const MAX_SHOWN_ADDRESSES: usize = 4;

fn table(policies: &[PolicyInfo], is_terminal: bool) -> Table {
    Table::new(&["NAME", "CONTAINERS"], policies.iter().map(|policy| policy_row(policy, is_terminal)))
}

fn policy_row(policy: &PolicyInfo, is_terminal: bool) -> Vec<String> {
    let count = policy.containers.len();
    let noun = if count == 1 { "address" } else { "addresses" };
    let shown = joined(policy.containers.iter().take(MAX_SHOWN_ADDRESSES), ", ");
    let more = if count > MAX_SHOWN_ADDRESSES { ", …" } else { "" };
    let selection = if count == 0 && is_terminal {
        "no running container has its labels".to_owned()
    } else {
        format!("selects {count} {noun}: {shown}{more}")
    };
    let source = match policy.source {
        Source::Weft => "",
        Source::Kubernetes => "of Kubernetes",
    };
    vec![policy.name.clone(), selection.trim_end_matches(": ").to_owned(), source.to_owned()]
}

/// Builds the table of denied flows, with the names of their ends. `ingress` has the host of each ingress address.
fn denied_flows(flows: &[DeniedFlow], ingress: &BTreeMap<IpAddr, String>, names: &Names) -> Table {
    let rows = flows.iter().map(|flow| {
        let frames = match flow.frames {
            1 => "1 frame".to_owned(),
            frames => format!("{frames} frames"),
        };
        let [preposition, peer, why] = match flow.protocol.as_str() {
            SPOOFED => spoofing(flow.to),
            _ => connection(flow),
        };
        let sender = ingress
            .get(&flow.from)
            .map_or_else(|| names.name_of(flow.from), |host| format!("published port of {host}"));
        let mut ends = format!("({sender} to {})", names.name_of(flow.to));
        if flow.protocol == SPOOFED || ends == format!("({} to {})", flow.from, flow.to) {
            ends.clear();
        }
        vec![flow.from.to_string(), preposition, peer, frames, why, ends]
    });
    Table::new(&["FROM", "", "TO", "COUNT", "VERDICT"], rows)
}

fn connection(flow: &DeniedFlow) -> [String; 3] {
    let to = match flow.port {
        Some(port) => format!("{} port {port}/{}", flow.to, flow.protocol),
        None => format!("{} {}", flow.to, flow.protocol),
    };
    let now = if flow.denied.is_empty() { "allowed now".to_owned() } else { verdict(&flow.denied) };
    ["to".to_owned(), to, now]
}

fn spoofing(claimed: IpAddr) -> [String; 3] {
    let (identity, why) = if claimed.is_unspecified() {
        ("another".to_owned(), "by MAC, neighbour advertisement or VLAN 0")
    } else {
        (claimed.to_string(), "the address of another container")
    };
    ["as".to_owned(), identity, format!("spoofed: {why}")]
}

/// Describes the result of a policy test: `allowed`, or for example `denied by ingress of default/db`.
pub(crate) fn verdict(denied: &[DeniedBy]) -> String {
    if denied.is_empty() {
        return "allowed".to_owned();
    }
    let by = denied.iter().map(|by| {
        if by.policies.is_empty() {
            format!("{}: the container's labels are not known yet", by.direction)
        } else {
            format!("{} of {}", by.direction, by.policies.join(", "))
        }
    });
    format!("denied by {}", joined(by, " and by "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_destination_is_parsed_with_its_port_and_protocol() {
        let with = |target: &str, port: Option<(&str, u16)>| {
            let port = port.map(|(protocol, port)| (protocol.to_owned(), port));
            let target = target.to_owned();
            Ok(Destination { target, port })
        };
        assert_eq!(destination("db"), with("db", None));
        assert_eq!(destination("db:5432"), with("db", Some(("tcp", 5432))));
        assert_eq!(destination("10.0.0.1:53/UDP"), with("10.0.0.1", Some(("udp", 53))));
        assert_eq!(destination("fd00::1"), with("fd00::1", None));
        assert_eq!(destination("[fd00::1]:80"), with("fd00::1", Some(("tcp", 80))));
        assert!(destination("db:http").is_err());
    }
}
