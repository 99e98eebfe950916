//! The plan of a migration step: the outcome for each setting, container and name of a host. A dry run prints all of
//! it, and a real run prints the losses as warnings.

use std::collections::BTreeSet;
use std::path::Path;

use serde::Serialize;
use weft_api::types::AddName;
use weft_docker::proxy::Daemon;
use weft_docker::setup::{DAEMON_JSON, users_of_runtime};
use weft_linux::Netlink;
use weft_terminal::output::joined;
use weft_terminal::table::Table;
use weft_weave::programs;

use super::boot::{self, Boot};
use super::installation::{Installation, Member, State, container_ids, members};
use super::record::WeaveNetRecord;
use super::settings::{FlagOutcome, Settings};
use super::snapshot::Workloads;
use super::{BRIDGE, addresses, names, take_over};
use crate::commands::env::DOCKER_SOCKET;

/// The consequences of one step on this host.
#[derive(Debug, Default, Serialize)]
#[serde(transparent)]
pub(super) struct Plan(Vec<Item>);

#[derive(Debug, Serialize)]
struct Item {
    kind: &'static str,
    subject: String,
    outcome: String,
    /// True if something that works now will stop working.
    warning: bool,
}

/// The state of the cluster once a host has moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// The first host still runs both routers, and the two systems share the range.
    BeforeFinish,
    /// The first host runs weft alone.
    Final,
}

impl Plan {
    /// Plans the move of this host.
    pub(super) async fn of(installation: &Installation, settings: &Settings, phase: Phase) -> anyhow::Result<Self> {
        let mut plan = Self::default();
        for (flag, outcome) in settings.flag_outcomes() {
            match outcome {
                FlagOutcome::Kept => plan.add("setting", flag, "is kept"),
                FlagOutcome::Needless => plan.add("setting", flag, "is not needed"),
                FlagOutcome::Lost(why) => plan.warn("setting", flag, format!("is not kept: {why}")),
            }
        }
        let members = members(&installation.docker).await?;
        plan.add_containers(installation, &members).await?;
        plan.add_names(&names::own(&installation.report));
        if phase == Phase::BeforeFinish {
            plan.add_range(installation, &members);
        }
        plan.add_links(installation, settings).await?;
        for program in programs::installed() {
            let kept = programs::aside(&program);
            let outcome = format!("becomes a link to weft, and is kept as {}", kept.display());
            plan.add("file", program.display(), outcome);
        }
        plan.add("file", DAEMON_JSON, "gets the runtime `weft`, as by `weft setup docker`");
        plan.add_boot(&installation.service.restart);
        Ok(plan)
    }

    /// Plans the rest of a move that was interrupted.
    pub(super) fn of_resumed(residents: &Workloads) -> Self {
        let mut plan = Self::default();
        plan.add("host", "(this one)", "is half moved; the move goes on where it stopped");
        plan.add_names(&residents.names);
        plan
    }

    /// Warns that the move cannot work yet, for this reason.
    pub(super) fn add_unreachable_first_host(&mut self, why: &str) {
        self.warn("host", "(the first one)", format!("is not ready, so the move cannot work yet: {why}"));
    }

    /// Plans `back` on the first host before `finish`.
    pub(super) fn of_leaving_first_host() -> Self {
        let mut plan = Self::default();
        let outcome = "lose those that have not, until they go back too";
        plan.warn("hosts", "that have moved", outcome);
        plan
    }

    /// Plans `back` on a host that has moved. Until `finish`, the first host bridges the two networks.
    pub(super) async fn of_back(record: &WeaveNetRecord, residents: &Workloads, has_bridging_host: bool) -> Self {
        let mut plan = Self::default();
        plan.add("container", &record.container, "is started again");
        let daemon = Daemon::from(Path::new(DOCKER_SOCKET));
        for name in users_of_runtime(Path::new(DAEMON_JSON), &daemon).await {
            let outcome = "was created for weft: it stays on the network until it stops; create it anew then";
            plan.warn("container", name, outcome);
        }
        plan.add_names(&residents.names);
        if record.is_first_host || !has_bridging_host {
            plan.warn("hosts", "that run weft", "lose this one, until they go back too");
        }
        for program in &record.programs {
            plan.add("file", program.display(), "is Weave Net's again");
        }
        plan
    }

    fn add_names(&mut self, names: &[AddName]) {
        for record in names {
            self.add("name", &record.name, format!("stays at {}", record.addr));
        }
    }

    async fn add_containers(&mut self, installation: &Installation, members: &[Member]) -> anyhow::Result<()> {
        for member in members {
            let outcome = match &member.state {
                State::Running(addresses) => format!("keeps running at {}", joined(addresses, " ")),
                State::Sidecar(owner) => format!("keeps sharing the network of {owner}"),
                State::StoppedOfProxy => "is stopped, and is attached when it starts".to_owned(),
                State::StoppedOfPlugin => "is stopped, and stays on its Docker network".to_owned(),
            };
            self.add("container", &member.name, outcome);
        }
        let outcome = "gets no address in the few seconds of the move: start it again then";
        self.add("container", "(a new one)", outcome);
        let docker_ids = container_ids(&installation.docker).await?;
        let owned = installation.weave.owned(&installation.report).await?;
        for owned in owned.iter().filter(|owned| addresses::is_foreign(owned, &docker_ids)) {
            let outcome = format!("is not Docker's, and keeps {} until CNI frees it", joined(&owned.addrs, " "));
            self.add("container", &owned.container, outcome);
        }
        Ok(())
    }

    fn add_range(&mut self, installation: &Installation, members: &[Member]) {
        let Some(ipam) = &installation.report.ipam else {
            return;
        };
        let absent = installation.report.parts().filter(|part| part.is_known_peer == Some(false));
        for host in BTreeSet::from_iter(absent.map(|part| format!("{}({})", part.peer, part.nickname))) {
            self.add("host", host, "has moved or is down; `finish` waits until it has moved");
        }
        let blocks = addresses::own_blocks(&installation.report, &BTreeSet::new());
        if blocks.is_empty() {
            let outcome = "has no part on this host: once moved, it gets new addresses only from other moved hosts, until `finish`";
            self.warn("subnet", ipam.default_subnet, outcome);
        } else {
            let outcome = format!("gives this host's new containers {} until `finish`", joined(blocks, " "));
            self.add("subnet", ipam.default_subnet, outcome);
        }
        let others = addresses::other_subnets(&installation.report, members);
        for subnet in others.iter().filter(|subnet| subnet.prefix() > ipam.default_subnet.prefix()) {
            let outcome = "is not guarded: until `finish`, name the addresses of new containers in it on moved hosts, or one may be given out twice";
            self.warn("subnet", subnet, outcome);
        }
    }

    async fn add_links(&mut self, installation: &Installation, settings: &Settings) -> anyhow::Result<()> {
        let links = Netlink::new()?;
        for cidr in &installation.exposed {
            match &installation.unmasqueraded {
                Some(unmasqueraded) if unmasqueraded.contains(cidr) => {
                    self.add("address", cidr, "stays exposed, without masquerading");
                }
                Some(_) => self.add("address", cidr, "stays exposed"),
                None => {
                    let outcome = "stays exposed, and is masqueraded: iptables does not show whether it was. If not, run `weft attach --host --without-masquerade` for it afterwards";
                    self.warn("address", cidr, outcome);
                }
            }
        }
        let theirs = links.mtu(BRIDGE).await?;
        let ours = settings.mtu();
        if theirs != ours {
            self.add("MTU", theirs, format!("becomes {ours}; open connections adapt"));
        }
        for port in links.list_ports(BRIDGE).await? {
            if let Some(bridge) = port.strip_prefix("vethwebl") {
                let outcome = format!("is no longer joined: run `weft attach --bridge {bridge}` afterwards");
                self.warn("bridge", bridge, outcome);
            }
        }
        let vxlan = take_over::vxlan(installation.report.router.port);
        if links.exists(&vxlan).await? {
            self.add("link", vxlan, "is removed, since weft needs its port");
        }
        if installation.report.has_fast_datapath() {
            let outcome = "is used only on --trusted-subnets; the router encrypts all other traffic, which takes more processor time";
            self.warn("datapath", "fastdp", outcome);
        }
        Ok(())
    }

    fn add_boot(&mut self, restart: &str) {
        let (changes, starts) = Boot::plan(restart);
        if changes.disables_theirs {
            self.add("service", boot::WEAVE_UNIT, "is disabled");
        }
        if starts {
            self.add("service", boot::WEFT_UNIT, "starts weft at boot");
        } else {
            let outcome = "is not enabled, so weft does not start at boot: docs/reference/install.md says how it does";
            self.warn("service", boot::WEFT_UNIT, outcome);
        }
    }

    fn add(&mut self, kind: &'static str, subject: impl ToString, outcome: impl ToString) {
        self.0.push(Item { kind, subject: subject.to_string(), outcome: outcome.to_string(), warning: false });
    }

    fn warn(&mut self, kind: &'static str, subject: impl ToString, outcome: impl ToString) {
        self.0.push(Item { kind, subject: subject.to_string(), outcome: outcome.to_string(), warning: true });
    }

    /// Formats the plan with one item on each line; warnings are marked with `!`.
    pub(super) fn table(&self) -> String {
        let rows = self.0.iter().map(|item| {
            let mark = if item.warning { "!" } else { " " };
            vec![format!("{mark} {}", item.kind), item.subject.clone(), item.outcome.clone()]
        });
        Table::new(&[], rows).text(false)
    }

    /// Returns the plan's warnings as sentences.
    pub(super) fn warnings(&self) -> Vec<String> {
        self.0
            .iter()
            .filter(|item| item.warning)
            .map(|item| format!("the {} {} {}", item.kind, item.subject, item.outcome))
            .collect()
    }
}
