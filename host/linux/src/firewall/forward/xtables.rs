//! The filters that iptables keeps: legacy and nft, each for IPv4 and IPv6.
//!
//! A host's other programs decide which filters it uses, and two may be in use at once. Each has its own tool.

use std::fs;
use std::process::Output;

use weft_rules::nft::{self, TableId};
use weft_rules::tables::docker_bridges::OUTSIDE_ADDRESS;

use super::placement::{Role, valid_positions};
use super::{COMMENT, ForwardError, Forwarding, Traffic, run, stdout_of, tool_error};
use crate::firewall::nftables;

/// An IP version; each has its own filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Family {
    V4,
    V6,
}

/// Both IP versions, IPv4 first.
pub(super) const FAMILIES: [Family; 2] = [Family::V4, Family::V6];

impl Family {
    /// Returns whether the kernel passes bridged frames through this family's filters, in this network namespace.
    pub(super) fn is_filtered(self) -> bool {
        let setting = match self {
            Self::V4 => "/proc/sys/net/bridge/bridge-nf-call-iptables",
            Self::V6 => "/proc/sys/net/bridge/bridge-nf-call-ip6tables",
        };
        fs::read_to_string(setting).is_ok_and(|text| text.trim() == "1")
    }

    /// Returns whether the legacy filter is in use in this network namespace. Running its tool would activate it.
    pub(super) fn has_legacy_filter(self) -> bool {
        let path = match self {
            Self::V4 => "/proc/thread-self/net/ip_tables_names",
            Self::V6 => "/proc/thread-self/net/ip6_tables_names",
        };
        fs::read_to_string(path).is_ok_and(|names| names.lines().any(|name| name == "filter"))
    }

    /// Returns whether the filter of iptables-nft is in use in this network namespace.
    pub(super) fn has_nft_filter(self) -> bool {
        nftables::exists(TableId::new(self.in_nftables(), TABLE))
    }

    /// Returns the nftables family for this IP version.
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

/// The kernel backend in which an iptables tool keeps its rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Backend {
    Legacy,
    Nft,
}

/// An iptables filter table of one IP version and backend, and the tool that manages it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Filter {
    pub(super) family: Family,
    pub(super) backend: Backend,
    tool: String,
}

/// Returns every filter for which a tool is installed.
pub(super) fn all() -> Vec<Filter> {
    let mut filters = Vec::new();
    for family in FAMILIES {
        for (backend, suffix) in [(Backend::Legacy, "legacy"), (Backend::Nft, "nft")] {
            let name = format!("{}-{suffix}", family.tool());
            let candidates = [name.as_str(), family.tool()];
            if let Some(tool) = candidates.into_iter().find(|tool| backend_of(tool) == Some(backend)) {
                filters.push(Filter { family, backend, tool: tool.to_owned() });
            }
        }
    }
    filters
}

impl Filter {
    /// Returns whether packets may traverse this filter. Running the tool of an unused legacy filter would activate it.
    pub(super) fn is_in_use(&self) -> bool {
        match self.backend {
            Backend::Legacy => self.family.has_legacy_filter(),
            Backend::Nft => self.family.has_nft_filter(),
        }
    }

    /// Returns the policy and the rules of the `FORWARD` chain.
    ///
    /// # Errors
    /// The tool cannot read them, for example because some were added with `nft`.
    pub(super) fn forward_rules(&self) -> Result<Vec<String>, ForwardError> {
        self.list(FORWARD)
    }

    /// Adds the missing accept rules, unless the filter can drop nothing. `forward` is the result of
    /// [`Self::forward_rules`].
    pub(super) fn accept(
        &self,
        bridge: &str,
        classes: &[Traffic],
        forward: &[String],
    ) -> Result<Forwarding, ForwardError> {
        if forward.iter().all(|rule| rule == "-P FORWARD ACCEPT") {
            return Ok(Forwarding::NotFiltered);
        }
        let has_docker = forward.iter().any(|rule| rule == "-A FORWARD -j DOCKER-USER");
        let mut result = Forwarding::Accepted;
        if classes.contains(&Traffic::From) {
            result = self.accept_routed(bridge, forward)?;
            // The rules of release 0.2.0 come back with a saved rule set, so they are looked for every time.
            if forward.contains(&listed(&rule(bridge, Traffic::To))) {
                self.delete_all(FORWARD, &rule(bridge, Traffic::To));
            }
            if has_docker {
                self.delete_all(DOCKER_USER, &rule(bridge, Traffic::From));
                self.delete_all(DOCKER_USER, &rule(bridge, Traffic::To));
            }
        }
        if classes.contains(&Traffic::Across) {
            let chain = if has_docker { DOCKER_USER } else { FORWARD };
            let rule = rule(bridge, Traffic::Across);
            // The chain itself may have rules that the tool cannot list.
            if !self.run(&["-C", chain], &rule)?.status.success() {
                self.run_checked(&["-I", chain], &rule)?;
                result = Forwarding::NowAccepted;
            }
        }
        Ok(result)
    }

    /// Adds the rule for marked frames with outside addresses, if Docker uses this filter.
    pub(super) fn accept_outside_addresses(&self, bridge: &str) -> Result<Forwarding, ForwardError> {
        let rule = rule_for_outside_addresses(bridge);
        if self.run(&["-C", DOCKER_USER], &rule)?.status.success() {
            return Ok(Forwarding::Accepted);
        }
        if !self.run(&["-C", FORWARD, "-j", DOCKER_USER], &[])?.status.success() {
            return Ok(Forwarding::NotFiltered);
        }
        self.run_checked(&["-I", DOCKER_USER], &rule).map(|_| Forwarding::NowAccepted)
    }

    /// Removes the rule of [`Self::accept_outside_addresses`].
    pub(super) fn remove_outside_addresses(&self, bridge: &str) {
        if self.is_in_use() {
            self.delete_all(DOCKER_USER, &rule_for_outside_addresses(bridge));
        }
    }

    /// Adds the rules for routed traffic to `FORWARD`, or moves them behind rules that the operator has appended.
    fn accept_routed(&self, bridge: &str, forward: &[String]) -> Result<Forwarding, ForwardError> {
        let mut table = Vec::new();
        if forward.iter().any(|rule| jump_target(rule).is_some()) {
            // Chains that cannot be listed count as the operator's decisions.
            let listed = self.run_checked(&["-S"], &[]).unwrap_or_default();
            table.extend(listed.lines().map(str::to_owned));
        }
        let mut result = Forwarding::Accepted;
        let mut forward = forward.to_vec();
        for class in Traffic::ROUTED {
            if self.move_into_place(&rule(bridge, class), &forward, &table)? {
                result = Forwarding::NowAccepted;
                forward = self.forward_rules()?;
            }
        }
        Ok(result)
    }

    /// Ensures that `FORWARD` has exactly one copy of a rule, at a valid position. Returns whether that took a change.
    fn move_into_place(&self, rule: &[String], forward: &[String], table: &[String]) -> Result<bool, ForwardError> {
        // The listing begins with the policy.
        let forward = forward.get(1..).unwrap_or_default();
        let roles: Vec<Role> = forward.iter().map(|rule| role(rule, table)).collect();
        let positions = valid_positions(&roles);

        let line = listed(rule);
        let copies: Vec<usize> = (0..forward.len()).filter(|index| forward[*index] == line).collect();
        if matches!(copies[..], [only] if positions.contains(&only)) {
            return Ok(false);
        }

        // `-D` deletes the first copy, so the new rule can be inserted first only if all old copies precede it.
        let earlier = copies.iter().filter(|index| **index < positions.end).count();
        if earlier == copies.len() {
            self.run_checked(&["-I", FORWARD, &(positions.end + 1).to_string()], rule)?;
            for _ in copies {
                self.run_checked(&["-D", FORWARD], rule)?;
            }
        } else {
            self.delete_all(FORWARD, rule);
            self.run_checked(&["-I", FORWARD, &(positions.end - earlier + 1).to_string()], rule)?;
        }
        Ok(true)
    }

    /// Removes all copies of the rules that accept these classes of a bridge's traffic.
    pub(super) fn remove(&self, bridge: &str, classes: &[Traffic]) {
        if !self.is_in_use() {
            return;
        }
        for chain in [FORWARD, DOCKER_USER] {
            for class in classes {
                self.delete_all(chain, &rule(bridge, *class));
            }
        }
    }

    fn delete_all(&self, chain: &str, rule: &[String]) {
        while self.run(&["-D", chain], rule).is_ok_and(|deleted| deleted.status.success()) {}
    }

    /// Returns weft's rules in this filter, in command-line form.
    pub(super) fn own_rules(&self) -> Vec<String> {
        if !self.is_in_use() {
            return Vec::new();
        }
        let mut rules = Vec::new();
        for chain in [FORWARD, DOCKER_USER] {
            rules.extend(self.list(chain).unwrap_or_default());
        }
        rules.retain(|rule| is_ours(rule));
        rules
    }

    /// Returns a chain's rules in command-line form, its policy first.
    fn list(&self, chain: &str) -> Result<Vec<String>, ForwardError> {
        let listed = self.run_checked(&["-S", chain], &[])?;
        Ok(listed.lines().map(str::to_owned).collect())
    }

    /// Runs the tool and returns its standard output, or an error if it fails.
    fn run_checked(&self, action: &[&str], rule: &[String]) -> Result<String, ForwardError> {
        stdout_of(&self.tool, &self.run(action, rule)?)
    }

    fn run(&self, action: &[&str], rule: &[String]) -> Result<Output, ForwardError> {
        let mut arguments = vec!["-w", IPTABLES_LOCK_TIMEOUT_SECONDS];
        arguments.extend(action);
        arguments.extend(rule.iter().map(String::as_str));
        run(&self.tool, &arguments)?.ok_or_else(|| tool_error(&self.tool, &"it is no longer installed"))
    }
}

/// Returns the backend that the iptables tool of this name uses; `None` if there is no such tool.
fn backend_of(tool: &str) -> Option<Backend> {
    let output = run(tool, &["-V"]).ok().flatten()?;
    let version = String::from_utf8_lossy(&output.stdout);
    if !version.starts_with("ip") {
        return None;
    }
    // Versions before 1.8 name no backend, and have only the legacy one.
    Some(if version.contains("nf_tables") { Backend::Nft } else { Backend::Legacy })
}

/// Returns the arguments of one of weft's rules, in the order in which iptables lists them.
fn rule(bridge: &str, class: Traffic) -> Vec<String> {
    let matches = match class {
        Traffic::Across => format!("-i {bridge} -o {bridge}"),
        Traffic::From => format!("-i {bridge}"),
        Traffic::To => format!("-o {bridge}"),
        Traffic::Replies => format!("-o {bridge} -m conntrack --ctstate RELATED,ESTABLISHED"),
        Traffic::Translated => format!("-o {bridge} -m conntrack --ctstate DNAT"),
    };
    accepting(&matches)
}

fn rule_for_outside_addresses(bridge: &str) -> Vec<String> {
    accepting(&format!("-i {bridge} -o {bridge} -m mark --mark {OUTSIDE_ADDRESS:#x}/{OUTSIDE_ADDRESS:#x}"))
}

fn accepting(matches: &str) -> Vec<String> {
    let rule = format!("{matches} -m comment --comment {COMMENT} -j ACCEPT");
    rule.split(' ').map(str::to_owned).collect()
}

/// Formats a rule of `FORWARD` as iptables lists it.
fn listed(rule: &[String]) -> String {
    format!("-A {FORWARD} {}", rule.join(" "))
}

fn is_ours(listed: &str) -> bool {
    listed.ends_with(&format!("--comment {COMMENT} -j ACCEPT"))
}

/// Returns the role of a listed rule. The chain that it may jump to is looked up in the listing of the whole `table`.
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

/// Returns the chain that a listed rule jumps to, if the jump is unconditional.
fn jump_target(listed: &str) -> Option<&str> {
    let built_in = ["ACCEPT", "DROP", "REJECT", "RETURN", "LOG", "NFLOG"];
    unconditional_target(listed).filter(|target| !built_in.contains(target))
}

/// Returns the target of a listed rule, if the rule has no match other than a comment.
fn unconditional_target(listed: &str) -> Option<&str> {
    let (before, _) = listed.rsplit_once(" -j ")?;
    // The matches follow `-A CHAIN`.
    let matches = before.splitn(3, ' ').nth(2).unwrap_or_default();
    let is_comment = matches.strip_prefix("-m comment --comment ").is_some_and(|text| {
        !text.contains(' ') || (text.starts_with('"') && text.ends_with('"') && text.matches('"').count() == 2)
    });
    if matches.is_empty() || is_comment { target(listed) } else { None }
}

fn target(listed: &str) -> Option<&str> {
    listed.rsplit_once(" -j ")?.1.split(' ').next()
}

/// The time for which iptables waits while another program holds the lock of the tables (`-w`). Without a limit, a
/// program that hangs would block weft for ever.
const IPTABLES_LOCK_TIMEOUT_SECONDS: &str = "5";
/// The name of iptables' filter table.
pub(super) const TABLE: &str = "filter";
/// The chain for forwarded packets.
pub(super) const FORWARD: &str = "FORWARD";
/// The chain that Docker creates for user rules, jumps to first, and never flushes.
pub(super) const DOCKER_USER: &str = "DOCKER-USER";
