//! The filters that iptables keeps: legacy and nft, each for IPv4 and IPv6.
//!
//! Which ones a host uses depends on its other programs, and two may be in use at once. Each has its own tool.

use std::fs;
use std::process::Output;

use weft_desired::nft::{self, TableId};

use super::placement::{Role, place};
use super::{COMMENT, ForwardError, Forwarding, Pass, printed, refused, run};
use crate::firewall::nftables;

/// An IP version; each has its own filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Family {
    V4,
    V6,
}

/// Both.
pub(super) const FAMILIES: [Family; 2] = [Family::V4, Family::V6];

impl Family {
    /// Whether the kernel shows bridged frames to this family's filters, in this network namespace.
    pub(super) fn is_filtered(self) -> bool {
        let setting = match self {
            Self::V4 => "/proc/sys/net/bridge/bridge-nf-call-iptables",
            Self::V6 => "/proc/sys/net/bridge/bridge-nf-call-ip6tables",
        };
        fs::read_to_string(setting).is_ok_and(|text| text.trim() == "1")
    }

    /// Whether the legacy filter is in use in this network namespace. Running its tool would activate it.
    pub(super) fn has_legacy_filter(self) -> bool {
        let names = match self {
            Self::V4 => "/proc/thread-self/net/ip_tables_names",
            Self::V6 => "/proc/thread-self/net/ip6_tables_names",
        };
        let names = fs::read_to_string(names);
        names.is_ok_and(|names| names.lines().any(|name| name == "filter"))
    }

    /// Whether the filter of iptables-nft is in use in this network namespace.
    pub(super) fn has_nft_filter(self) -> bool {
        nftables::exists(TableId::new(self.in_nftables(), TABLE))
    }

    /// What nftables calls it.
    pub(super) const fn in_nftables(self) -> nft::Family {
        match self {
            Self::V4 => nft::Family::Ip,
            Self::V6 => nft::Family::Ip6,
        }
    }

    const fn tool(self) -> &'static str {
        match self {
            Self::V4 => "iptables",
            Self::V6 => "ip6tables",
        }
    }
}

/// Where the kernel has the rules of an iptables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Legacy,
    Nft,
}

/// One filter and the tool for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Filter {
    pub(super) family: Family,
    pub(super) kind: Kind,
    tool: String,
}

/// Every filter there is a tool for.
pub(super) fn all() -> Vec<Filter> {
    let mut filters = Vec::new();
    for family in FAMILIES {
        for (kind, suffix) in [(Kind::Legacy, "legacy"), (Kind::Nft, "nft")] {
            let name = format!("{}-{suffix}", family.tool());
            let tool = [name.as_str(), family.tool()];
            let tool = tool.into_iter().find(|tool| kind_of(tool) == Some(kind));
            let tool = tool.map(str::to_owned);
            filters.extend(tool.map(|tool| Filter { family, kind, tool }));
        }
    }
    filters
}

impl Filter {
    /// Whether packets may traverse this filter. Running the tool of an unused legacy filter would activate it.
    pub(super) fn is_in_use(&self) -> bool {
        match self.kind {
            Kind::Legacy => self.family.has_legacy_filter(),
            Kind::Nft => self.family.has_nft_filter(),
        }
    }

    /// The rules for forwarded packets.
    ///
    /// # Errors
    /// The tool cannot read them, as where somebody put some there with `nft`.
    pub(super) fn forward_rules(&self) -> Result<Vec<String>, ForwardError> {
        self.list(FORWARD)
    }

    /// Puts the rules in that are missing where something could be dropped, by what [`Self::forward_rules`] says.
    pub(super) fn accept(&self, bridge: &str, passes: &[Pass], forward: &[String]) -> Result<Forwarding, ForwardError> {
        if forward.iter().all(|rule| rule == "-P FORWARD ACCEPT") {
            return Ok(Forwarding::NotFiltered);
        }
        let has_docker = forward.iter().any(|rule| rule == "-A FORWARD -j DOCKER-USER");
        let mut found = Forwarding::Accepted;
        if passes.contains(&Pass::From) {
            found = self.accept_routed(bridge, forward)?;
            // The rules of release 0.2.0 come back with a saved rule set, so they are looked for every time.
            if forward.contains(&listed(&rule(bridge, Pass::To))) {
                self.delete_all(FORWARD, &rule(bridge, Pass::To));
            }
            if has_docker {
                self.delete_all(DOCKER_USER, &rule(bridge, Pass::From));
                self.delete_all(DOCKER_USER, &rule(bridge, Pass::To));
            }
        }
        if passes.contains(&Pass::Across) {
            let chain = if has_docker { DOCKER_USER } else { FORWARD };
            let rule = rule(bridge, Pass::Across);
            // The chain itself may have rules that the tool cannot list.
            if !self.run(&["-C", chain], &rule)?.status.success() {
                self.run_checked(&["-I", chain], &rule)?;
                found = Forwarding::NowAccepted;
            }
        }
        Ok(found)
    }

    /// Puts the rules for routed traffic in their place in `FORWARD`, also when the operator has appended others.
    fn accept_routed(&self, bridge: &str, forward: &[String]) -> Result<Forwarding, ForwardError> {
        let mut table = Vec::new();
        if forward.iter().any(|rule| jump_target(rule).is_some()) {
            // Chains that cannot be listed count as the operator's decisions.
            let listed = self.run_checked(&["-S"], &[]).unwrap_or_default();
            table.extend(listed.lines().map(str::to_owned));
        }
        let mut found = Forwarding::Accepted;
        let mut forward = forward.to_vec();
        for pass in Pass::ROUTED {
            if self.move_into_place(&rule(bridge, pass), &forward, &table)? {
                found = Forwarding::NowAccepted;
                forward = self.forward_rules()?;
            }
        }
        Ok(found)
    }

    /// Leaves one copy of a rule in `FORWARD`, in its place. Returns whether that took a change.
    fn move_into_place(&self, rule: &[String], forward: &[String], table: &[String]) -> Result<bool, ForwardError> {
        // The listing begins with the policy.
        let forward = forward.get(1..).unwrap_or_default();
        let roles: Vec<Role> = forward.iter().map(|rule| role(rule, table)).collect();
        let place = place(&roles);
        let line = listed(rule);
        let copies: Vec<usize> = (0..forward.len()).filter(|at| forward[*at] == line).collect();
        if matches!(copies[..], [only] if place.contains(&only)) {
            return Ok(false);
        }
        // `-D` takes the first copy, so an old one can serve until the new one is there only if it comes before it.
        let earlier = copies.iter().filter(|at| **at < place.end).count();
        if earlier == copies.len() {
            self.run_checked(&["-I", FORWARD, &(place.end + 1).to_string()], rule)?;
            for _ in copies {
                self.run_checked(&["-D", FORWARD], rule)?;
            }
        } else {
            self.delete_all(FORWARD, rule);
            self.run_checked(&["-I", FORWARD, &(place.end - earlier + 1).to_string()], rule)?;
        }
        Ok(true)
    }

    /// Takes every such rule out.
    pub(super) fn remove(&self, bridge: &str, passes: &[Pass]) {
        if !self.is_in_use() {
            return;
        }
        for chain in [FORWARD, DOCKER_USER] {
            for pass in passes {
                self.delete_all(chain, &rule(bridge, *pass));
            }
        }
    }

    fn delete_all(&self, chain: &str, rule: &[String]) {
        while self.run(&["-D", chain], rule).is_ok_and(|deleted| deleted.status.success()) {}
    }

    /// The rules that we put in.
    pub(super) fn ours(&self) -> Vec<String> {
        let chains: &[&str] = match self.is_in_use() {
            true => &[FORWARD, DOCKER_USER],
            false => &[],
        };
        let lists = chains.iter().flat_map(|chain| self.list(chain));
        lists.flatten().filter(|rule| is_ours(rule)).collect()
    }

    /// A chain's rules in command-line form, its policy first.
    fn list(&self, chain: &str) -> Result<Vec<String>, ForwardError> {
        let listed = self.run_checked(&["-S", chain], &[])?;
        Ok(listed.lines().map(str::to_owned).collect())
    }

    /// What the tool printed, if it succeeded.
    fn run_checked(&self, action: &[&str], rule: &[String]) -> Result<String, ForwardError> {
        printed(&self.tool, &self.run(action, rule)?)
    }

    fn run(&self, action: &[&str], rule: &[String]) -> Result<Output, ForwardError> {
        // Another program may hold the lock of the tables; it is waited for, but not for ever.
        let rule: Vec<&str> = rule.iter().map(String::as_str).collect();
        let arguments = [&["-w", "5"], action, &rule].concat();
        let ran = run(&self.tool, &arguments)?;
        ran.ok_or_else(|| refused(&self.tool, &"it is gone"))
    }
}

/// What an iptables of this name works on; none if there is none.
fn kind_of(tool: &str) -> Option<Kind> {
    let version = run(tool, &["-V"]).ok().flatten()?;
    let version = String::from_utf8_lossy(&version.stdout).into_owned();
    // Before 1.8 there was nothing to tell apart.
    let nft = version.contains("nf_tables");
    version.starts_with("ip").then_some(if nft { Kind::Nft } else { Kind::Legacy })
}

/// The arguments of one of our rules, in the order in which iptables lists them.
fn rule(bridge: &str, pass: Pass) -> Vec<String> {
    let matches = match pass {
        Pass::Across => format!("-i {bridge} -o {bridge}"),
        Pass::From => format!("-i {bridge}"),
        Pass::To => format!("-o {bridge}"),
        Pass::Replies => format!("-o {bridge} -m conntrack --ctstate RELATED,ESTABLISHED"),
        Pass::Translated => format!("-o {bridge} -m conntrack --ctstate DNAT"),
    };
    let rule = format!("{matches} -m comment --comment {COMMENT} -j ACCEPT");
    rule.split(' ').map(str::to_owned).collect()
}

/// A rule of `FORWARD` as iptables lists it.
fn listed(rule: &[String]) -> String {
    format!("-A {FORWARD} {}", rule.join(" "))
}

fn is_ours(listed: &str) -> bool {
    listed.ends_with(&format!("--comment {COMMENT} -j ACCEPT"))
}

/// The role of a listed rule. The chain that it may jump to is looked up in the listing of the whole `table`.
fn role(listed: &str, table: &[String]) -> Role {
    if is_ours(listed) {
        return Role::Neutral;
    }
    match jump_target(listed) {
        // The operator may fill Docker's chain at any moment.
        Some(chain) if chain != DOCKER_USER && table.contains(&format!("-N {chain}")) => {
            let start = format!("-A {chain} ");
            let rules = table.iter().filter(|rule| rule.starts_with(&start));
            Role::of_jump(rules.map(|rule| role(rule, &[])))
        }
        _ if matches!(unconditional_target(listed), Some("DROP" | "REJECT")) => Role::DropsAll,
        _ if matches!(target(listed), Some("LOG" | "NFLOG")) => Role::Logs,
        _ => Role::Decides,
    }
}

/// The chain that a listed rule sends every packet to, if it does.
fn jump_target(listed: &str) -> Option<&str> {
    let built_in = ["ACCEPT", "DROP", "REJECT", "RETURN", "LOG", "NFLOG"];
    unconditional_target(listed).filter(|target| !built_in.contains(target))
}

/// The target of a listed rule that has no match but a comment.
fn unconditional_target(listed: &str) -> Option<&str> {
    let (before, _) = listed.rsplit_once(" -j ")?;
    // `-A CHAIN`, and then the matches.
    let matches = before.splitn(3, ' ').nth(2).unwrap_or_default();
    let is_comment = matches.strip_prefix("-m comment --comment ").is_some_and(|text| {
        !text.contains(' ') || (text.starts_with('"') && text.ends_with('"') && text.matches('"').count() == 2)
    });
    if matches.is_empty() || is_comment { target(listed) } else { None }
}

fn target(listed: &str) -> Option<&str> {
    listed.rsplit_once(" -j ")?.1.split(' ').next()
}

/// The table that filters.
pub(super) const TABLE: &str = "filter";
/// The chain for forwarded packets.
pub(super) const FORWARD: &str = "FORWARD";
/// The chain that Docker creates for user rules, jumps to first, and never flushes.
pub(super) const DOCKER_USER: &str = "DOCKER-USER";
