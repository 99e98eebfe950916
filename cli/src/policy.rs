//! `weft policy`: who may talk to whom.

pub(crate) mod documents;
mod manifests;

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Context, ensure};
use serde::Serialize;
use weft_api::bypass::{Bypass, Bypasses};
use weft_api::policy::{
    ApplyPolicies, DeniedBy, DeniedFlow, PolicyInfo, SPOOFED, Source, TestPolicies, TestedPolicies,
};
use weft_api::report::{Reach, Report};
use weft_desired::policy::{Direction, Policy, PolicyId};
use weft_wire::PeerName;

use crate::args::policy::{ApplyPolicyArgs, PolicyCommand, TestPolicyArgs};
use crate::caller::{Caller, Done};
use crate::output::{joined, lines, table};
use crate::ping::{addresses, addresses_for};

impl Caller {
    pub(crate) async fn policy(&mut self, what: PolicyCommand) -> Done {
        match what {
            PolicyCommand::Apply(args) => self.apply_policies(args).await,
            PolicyCommand::List => {
                let found = self.client.policies().await?;
                if let Some(trouble) = &found.trouble {
                    self.output.note(trouble);
                }
                self.show(&found.policies, |all| list(all))
            }
            PolicyCommand::Show { name } => {
                let all = self.client.policies().await?.policies;
                let id = name.parse::<PolicyId>().map(|id| id.to_string()).ok();
                let found = all
                    .into_iter()
                    .find(|policy| Some(&policy.name) == id.as_ref());
                let found = found.with_context(|| {
                    format!("there is no policy {name}: `weft policy list` lists the existing ones")
                })?;
                Ok(self.output.json(&found.manifest)?)
            }
            PolicyCommand::Remove { names } => {
                for name in names {
                    self.client.remove_policy(&name).await?;
                }
                self.note_absent_hosts().await;
                Ok(())
            }
            PolicyCommand::Test(args) => self.test_policies(&args).await,
            PolicyCommand::Denied => {
                let denied = self.client.denied_traffic().await?;
                self.show(&denied.flows, |flows| denied_flows(flows))
            }
        }
    }

    async fn apply_policies(&mut self, args: ApplyPolicyArgs) -> Done {
        let mut all = Vec::new();
        for file in args.files.iter().chain(&args.filename) {
            all.extend(documents::read(file)?);
        }
        let (policies, notes) = manifests::policies(&all)?;
        self.explain(&notes);
        let request = ApplyPolicies {
            manifests: policies.iter().map(Policy::to_json).collect(),
            dry_run: args.dry_run,
        };
        let applied = self.client.apply_policies(&request).await?;
        let idle = applied.policies.iter().filter(|p| p.containers.is_empty());
        for policy in idle {
            let note = format!("{} selects no container at present", policy.name);
            self.output.note(&note);
        }
        // The policies are applied, whatever becomes of this.
        let bypasses = self.client.bypasses().await.unwrap_or_default();
        self.explain(&bypass_notes(&bypasses, &policies, &applied.policies));
        self.note_absent_hosts().await;
        self.show(&applied.policies, |all| list(all))
    }

    /// Names the hosts that a change does not reach. The change stands, whatever becomes of this.
    async fn note_absent_hosts(&mut self) {
        let report = self.client.status().await;
        let absent = report.as_ref().map(absent_hosts).unwrap_or_default();
        if !absent.is_empty() {
            self.output.note(&format!(
                "not reached: {}; a host that is down or cut off keeps its old policies until it connects again",
                joined(&absent, ", ")
            ));
        }
    }

    async fn test_policies(&mut self, args: &TestPolicyArgs) -> Done {
        #[derive(Serialize)]
        struct Tested {
            from: IpAddr,
            to: IpAddr,
            denied: Vec<DeniedBy>,
            #[serde(skip_serializing_if = "Vec::is_empty")]
            bypasses: Vec<Bypass>,
        }
        let report = self.client.status().await?;
        let from = addresses(&report, &args.from)?;
        let to = addresses_for(&report, &from, &args.to.target)?;
        let all = self.client.bypasses().await?;
        let mut tested = Vec::new();
        for from in from {
            for &to in to.iter().filter(|to| to.is_ipv4() == from.is_ipv4()) {
                let port = args.to.port.clone();
                let request = TestPolicies { from, to, port };
                let TestedPolicies { denied } = self.client.test_policies(&request).await?;
                let bypasses = denied.iter().filter_map(|by| bypass(&all, by, &request));
                let bypasses = bypasses.collect();
                tested.push(Tested {
                    from,
                    to,
                    denied,
                    bypasses,
                });
            }
        }
        let is_denied = tested.iter().any(|one| !one.denied.is_empty());
        self.show(&tested, |tested| {
            let line = |one: &Tested| {
                let Tested {
                    from,
                    to,
                    denied,
                    bypasses,
                } = one;
                let buts = lines(bypasses.iter().map(|bypass| format!("  but {bypass}")));
                format!("{from} to {to}: {}\n{buts}", verdict(denied))
            };
            tested.iter().map(line).collect()
        })?;
        ensure!(!is_denied, "denied by policy");
        Ok(())
    }
}

/// How many containers with a way round their policies are named.
const MAX_BYPASSES: usize = 8;
/// How many of a policy's selected addresses are shown.
const SHOWN: usize = 4;

/// Notes on the containers that these policies select, and that have a way round them.
fn bypass_notes(all: &Bypasses, policies: &[Policy], applied: &[PolicyInfo]) -> Vec<String> {
    let restricts_egress = policies.iter().filter(|p| p.restricts(Direction::Egress));
    let restricts_egress: BTreeSet<String> = restricts_egress.map(|p| p.id.to_string()).collect();
    let note = |bypass: &Bypass| {
        let selects = |policy: &&PolicyInfo| {
            bypass
                .addresses
                .iter()
                .any(|a| policy.containers.contains(a))
        };
        let egress = applied
            .iter()
            .filter(selects)
            .map(|policy| restricts_egress.contains(&policy.name));
        Some(bypass.round(egress.max()?)?.to_string())
    };
    let mut notes: Vec<String> = all.containers.iter().filter_map(note).collect();
    if notes.len() > MAX_BYPASSES {
        let more = notes.split_off(MAX_BYPASSES).len();
        notes.push(format!(
            "so do {more} more: `weft check` names those of each host"
        ));
    }
    notes
}

/// The way round the policies of the end that denies a connection, if it has one.
pub(crate) fn bypass(all: &Bypasses, by: &DeniedBy, tested: &TestPolicies) -> Option<Bypass> {
    let egress = by.direction == Direction::Egress.label();
    let end = if egress { tested.from } else { tested.to };
    let mut containers = all.containers.iter();
    containers
        .find(|one| one.addresses.contains(&end))?
        .round(egress)
}

fn list(policies: &[PolicyInfo]) -> String {
    let row = |policy: &PolicyInfo| {
        let containers = policy.containers.len();
        let noun = if containers == 1 {
            "address"
        } else {
            "addresses"
        };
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
    table(&policies.iter().map(row).collect::<Vec<_>>())
}

fn denied_flows(flows: &[DeniedFlow]) -> String {
    let row = |flow: &DeniedFlow| {
        let frames = match flow.frames {
            1 => "1 frame".to_owned(),
            frames => format!("{frames} frames"),
        };
        let [how, whom, why] = match flow.protocol.as_str() {
            SPOOFED => spoofing(flow.to),
            _ => connection(flow),
        };
        vec![flow.from.to_string(), how, whom, frames, why]
    };
    table(&flows.iter().map(row).collect::<Vec<_>>())
}

fn connection(flow: &DeniedFlow) -> [String; 3] {
    let to = match flow.port {
        Some(port) => format!("{} port {port}/{}", flow.to, flow.protocol),
        None => format!("{} {}", flow.to, flow.protocol),
    };
    let now = if flow.denied.is_empty() {
        "allowed now".to_owned()
    } else {
        verdict(&flow.denied)
    };
    ["to".to_owned(), to, now]
}

fn spoofing(claimed: IpAddr) -> [String; 3] {
    let (whom, why) = if claimed.is_unspecified() {
        (
            "another".to_owned(),
            "by MAC, neighbour advertisement or VLAN 0",
        )
    } else {
        (claimed.to_string(), "the address of another container")
    };
    ["as".to_owned(), whom, format!("spoofed: {why}")]
}

/// The hosts that own addresses or have said who they are, and to which no route leads.
fn absent_hosts(report: &Report) -> BTreeSet<String> {
    let name = |nickname: &str, peer: PeerName| match nickname {
        "" => peer.to_string(),
        nickname => nickname.to_owned(),
    };
    let pools = report.ipam.iter().chain(&report.pools);
    let owners = pools
        .flat_map(|pool| &pool.owners)
        .filter(|owner| !owner.reachable);
    let peers = report
        .router
        .peers
        .iter()
        .filter(|peer| peer.reachable == Reach::Unreachable);
    let owners = owners.map(|owner| name(&owner.nickname, owner.peer));
    owners
        .chain(peers.map(|peer| name(&peer.nickname, peer.name)))
        .collect()
}

/// `denied by ingress of default/db`
pub(crate) fn verdict(denied: &[DeniedBy]) -> String {
    if denied.is_empty() {
        return "allowed".to_owned();
    }
    let by = denied.iter().map(|by| match by.policies.is_empty() {
        true => format!("{}: the container's labels are not known yet", by.direction),
        false => format!("{} of {}", by.direction, by.policies.join(", ")),
    });
    format!("denied by {}", joined(by, " and by "))
}
