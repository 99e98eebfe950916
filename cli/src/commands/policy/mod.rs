//! `weft policy`: who may talk to whom.

mod budget;
pub(crate) mod documents;
mod manifests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Context, anyhow, bail, ensure};
use clap::{Args, Subcommand};
use serde::Serialize;
use weft_api::bypass::{Bypass, Bypasses};
use weft_api::policy::{
    ApplyPolicies, DeniedBy, DeniedFlow, PolicyInfo, SPOOFED, Source, TestPolicies, TestedPolicies,
};
use weft_desired::policy::{Direction, Policy, PolicyId};

use crate::caller::{Caller, Done};
use crate::commands::missed::Missed;
use crate::lookup::{Found, Names, is_a_host};
use crate::output::{joined, lines};
use crate::table::Table;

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
    /// The files hold Kubernetes NetworkPolicy manifests in YAML or JSON. Prints the addresses that each policy selects.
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
    /// The same, as `kubectl apply` takes it
    #[arg(short = 'f', long, value_name = "FILE", hide = true)]
    pub filename: Vec<PathBuf>,
}

/// Arguments of `policy test`.
#[derive(Debug, Clone, Args)]
pub struct TestPolicyArgs {
    /// Name or address of the container that opens the connection
    #[arg(value_name = "FROM")]
    pub from: String,
    /// Name or address of the other container or a service, with the port; without a port, a ping is checked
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

/// `web:80`, `10.32.0.5:53/udp`, `[fd00::1]:80`, or no port.
pub(crate) fn destination(text: &str) -> Result<Destination, String> {
    let to = |target: &str, port| Destination { target: target.trim_matches(['[', ']']).to_owned(), port };
    let is_address = text.parse::<std::net::Ipv6Addr>().is_ok();
    let Some((target, port)) = text.rsplit_once(':').filter(|_| !is_address) else {
        return Ok(to(text, None));
    };
    let (port, protocol) = port.split_once('/').unwrap_or((port, "tcp"));
    let port = port.parse().ok().filter(|port| *port > 0);
    let port = port.ok_or_else(|| format!("{text:?} does not end in a port, such as :80 or :53/udp"))?;
    Ok(to(target, Some((protocol.to_lowercase(), port))))
}

pub(super) async fn run(caller: &mut Caller, what: PolicyCommand) -> Done {
    match what {
        PolicyCommand::Apply(args) => apply_policies(caller, args).await,
        PolicyCommand::List => list(caller).await,
        PolicyCommand::Show { name } => {
            let all = caller.client.escaping(false).policies().await?.policies;
            let id = name.parse::<PolicyId>().map(|id| id.to_string()).ok();
            let found = all
                .into_iter()
                .find(|policy| Some(&policy.name) == id.as_ref())
                .with_context(|| format!("there is no policy {name}: `weft policy list` lists the existing ones"))?;
            Ok(caller.output.json(&found.manifest)?)
        }
        PolicyCommand::Remove { names } => {
            for name in names {
                caller.client.remove_policy(&name).await?;
            }
            Missed::note(caller, "policies").await;
            Ok(())
        }
        PolicyCommand::Test(args) => test_policies(caller, &args).await,
        PolicyCommand::Denied => {
            let denied = caller.client.denied_traffic().await?;
            let ingress = match caller.client.services_with_options().await {
                Err(error) if error.is_not_found() => BTreeMap::new(),
                found => found?.ingress,
            };
            caller.list(&denied.flows, &denied_flows(&denied.flows, &ingress, &Names::read(&caller.client).await?))
        }
    }
}

pub(super) async fn list(caller: &mut Caller) -> Done {
    let found = caller.client.policies().await?;
    if let Some(trouble) = &found.trouble {
        caller.output.note(trouble);
    }
    caller.list(&found.policies, &table(&found.policies))
}

async fn apply_policies(caller: &mut Caller, args: ApplyPolicyArgs) -> Done {
    let mut all = Vec::new();
    for file in args.files.iter().chain(&args.filename) {
        all.extend(documents::read(file)?);
    }
    let (policies, notes) = manifests::policies(&all)?;
    caller.explain(&notes);
    let request = ApplyPolicies { manifests: policies.iter().map(Policy::to_json).collect(), dry_run: args.dry_run };
    let applied = caller.client.apply_policies(&request).await?;
    let idle = applied.policies.iter().filter(|p| p.containers.is_empty());
    for policy in idle {
        let note = format!("{} selects no container at present", policy.name);
        caller.output.note(&note);
    }
    // The policies are applied, whatever becomes of these calls.
    let in_force = caller.client.policies().await;
    if let Some(trouble) = in_force.ok().and_then(|all| all.trouble) {
        caller.output.note(&trouble);
    }
    let bypasses = caller.client.bypasses().await.unwrap_or_default();
    caller.explain(&bypass_notes(&bypasses, &policies, &applied.policies));
    Missed::note(caller, "policies").await;
    caller.list(&applied.policies, &table(&applied.policies))
}

async fn test_policies(caller: &mut Caller, args: &TestPolicyArgs) -> Done {
    #[derive(Serialize)]
    struct Tested {
        from: IpAddr,
        to: IpAddr,
        denied: Vec<DeniedBy>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        bypasses: Vec<Bypass>,
    }
    let names = Names::read(&caller.client).await?;
    let from = names.addresses(&args.from).await?;
    let (to, port) = match names.find(&from, &args.to.target).await? {
        Found::Addresses(addresses) => (addresses, args.to.port.clone()),
        // Policies see the backend and its port.
        Found::Service(service) => {
            let backends = names.backends(service, args.to.port.as_ref());
            let (backends, port) = backends.map_err(|why| anyhow!(why))?;
            (backends.to_vec(), Some((port.protocol.to_string(), port.target)))
        }
        Found::Host(..) => bail!(is_a_host(&args.to.target)),
    };
    ensure!(!from.is_empty(), "the service {} has no backend", args.from);
    let all = caller.client.bypasses().await?;
    let mut tested = Vec::new();
    for from in from {
        for &to in to.iter().filter(|to| to.is_ipv4() == from.is_ipv4()) {
            let port = port.clone();
            let request = TestPolicies { from, to, port };
            let TestedPolicies { denied } = caller.client.test_policies(&request).await?;
            let bypasses = denied.iter().filter_map(|by| bypass(&all, by, &request)).collect();
            tested.push(Tested { from, to, denied, bypasses });
        }
    }
    let is_denied = tested.iter().any(|one| !one.denied.is_empty());
    caller.show(&tested, |tested| {
        let line = |one: &Tested| {
            let Tested { from, to, denied, bypasses } = one;
            let buts = lines(bypasses.iter().map(|bypass| format!("  but {bypass}")));
            format!("{from} to {to}: {}\n{buts}", verdict(denied))
        };
        tested.iter().map(line).collect()
    })?;
    ensure!(!is_denied, "denied by policy");
    Ok(())
}

/// How many containers with a way round their policies are named.
const MAX_BYPASSES: usize = 8;
/// How many of a policy's selected addresses are shown.
const SHOWN: usize = 4;

/// Notes on the containers that these policies select, and that have a way round them.
fn bypass_notes(all: &Bypasses, policies: &[Policy], applied: &[PolicyInfo]) -> Vec<String> {
    let restricts_egress: BTreeSet<String> =
        policies.iter().filter(|p| p.restricts(Direction::Egress)).map(|p| p.id.to_string()).collect();
    let note = |bypass: &Bypass| {
        let selects = |policy: &&PolicyInfo| bypass.addresses.iter().any(|a| policy.containers.contains(a));
        let egress = applied.iter().filter(selects).map(|policy| restricts_egress.contains(&policy.name));
        Some(bypass.round(egress.max()?)?.to_string())
    };
    let mut notes: Vec<String> = all.containers.iter().filter_map(note).collect();
    if notes.len() > MAX_BYPASSES {
        let more = notes.split_off(MAX_BYPASSES).len();
        notes.push(format!("so do {more} more: `weft check` names those of each host"));
    }
    notes
}

/// The way round the policies of the end that denies a connection, if it has one.
pub(crate) fn bypass(all: &Bypasses, by: &DeniedBy, tested: &TestPolicies) -> Option<Bypass> {
    let egress = by.direction == Direction::Egress.label();
    let end = if egress { tested.from } else { tested.to };
    all.containers.iter().find(|one| one.addresses.contains(&end))?.round(egress)
}

fn table(policies: &[PolicyInfo]) -> Table {
    let row = |policy: &PolicyInfo| {
        let containers = policy.containers.len();
        let noun = if containers == 1 { "address" } else { "addresses" };
        let shown = joined(policy.containers.iter().take(SHOWN), ", ");
        let more = if containers > SHOWN { ", …" } else { "" };
        let shown = format!("selects {containers} {noun}: {shown}{more}");
        let source = match policy.source {
            Source::Weft => "",
            Source::Kubernetes => "of Kubernetes",
        };
        let shown = shown.trim_end_matches(": ").to_owned();
        vec![policy.name.clone(), shown, source.to_owned()]
    };
    Table::new(&["NAME", "CONTAINERS"], policies.iter().map(row))
}

/// The denied flows, each with the names of its ends. `ingress` has the host of each ingress address.
fn denied_flows(flows: &[DeniedFlow], ingress: &BTreeMap<IpAddr, String>, names: &Names) -> Table {
    let row = |flow: &DeniedFlow| {
        let frames = match flow.frames {
            1 => "1 frame".to_owned(),
            frames => format!("{frames} frames"),
        };
        let [how, whom, why] = match flow.protocol.as_str() {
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
        vec![flow.from.to_string(), how, whom, frames, why, ends]
    };
    Table::new(&["FROM", "", "TO", "COUNT", "VERDICT"], flows.iter().map(row))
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
    let (whom, why) = if claimed.is_unspecified() {
        ("another".to_owned(), "by MAC, neighbour advertisement or VLAN 0")
    } else {
        (claimed.to_string(), "the address of another container")
    };
    ["as".to_owned(), whom, format!("spoofed: {why}")]
}

/// `denied by ingress of default/db`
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
    fn the_other_end_is_read_with_its_port() {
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
