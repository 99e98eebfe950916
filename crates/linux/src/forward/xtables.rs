//! The filters that iptables keeps: legacy and nft, each for IPv4 and IPv6.
//!
//! Which ones a host uses depends on its other programs, and two may be in use at once. Each has its own tool.

use std::fs;
use std::process::Output;

use weft_desired::nft::{self, TableId};

use super::{COMMENT, ForwardError, Forwarding, Pass, printed, refused, run};
use crate::nftables;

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
    pub(super) fn accept(
        &self,
        bridge: &str,
        passes: &[Pass],
        forward: &[String],
    ) -> Result<Forwarding, ForwardError> {
        if forward.iter().all(|rule| rule == "-P FORWARD ACCEPT") {
            return Ok(Forwarding::NotFiltered);
        }
        let leads_on = |rule: &String| rule == "-A FORWARD -j DOCKER-USER";
        let chain = match forward.iter().any(leads_on) {
            true => DOCKER_USER,
            false => FORWARD,
        };
        let mut found = Forwarding::Accepted;
        for pass in passes {
            let rule = rule(bridge, *pass);
            // The chain itself may have rules that the tool cannot list.
            if self.run(&["-C", chain], &rule)?.status.success() {
                continue;
            }
            self.run_checked(&["-I", chain], &rule)?;
            found = Forwarding::NowAccepted;
        }
        Ok(found)
    }

    /// Takes every such rule out.
    pub(super) fn remove(&self, bridge: &str, passes: &[Pass]) {
        if !self.is_in_use() {
            return;
        }
        for chain in [FORWARD, DOCKER_USER] {
            for pass in passes {
                let delete = || self.run(&["-D", chain], &rule(bridge, *pass));
                while delete().is_ok_and(|deleted| deleted.status.success()) {}
            }
        }
    }

    /// The rules that we put in.
    pub(super) fn ours(&self) -> Vec<String> {
        let chains: &[&str] = match self.is_in_use() {
            true => &[FORWARD, DOCKER_USER],
            false => &[],
        };
        let lists = chains.iter().flat_map(|chain| self.list(chain));
        let end = format!("--comment {COMMENT} -j ACCEPT");
        lists
            .flatten()
            .filter(|rule| rule.ends_with(&end))
            .collect()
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
    version
        .starts_with("ip")
        .then_some(if nft { Kind::Nft } else { Kind::Legacy })
}

fn rule(bridge: &str, pass: Pass) -> Vec<String> {
    let mut words = pass.words(bridge, "-i", "-o");
    let rest = ["-m", "comment", "--comment", COMMENT, "-j", "ACCEPT"];
    words.extend(rest.map(str::to_owned));
    words
}

/// The table that filters.
pub(super) const TABLE: &str = "filter";
/// The chain for forwarded packets.
pub(super) const FORWARD: &str = "FORWARD";
/// The chain that Docker creates for user rules, jumps to first, and never flushes.
pub(super) const DOCKER_USER: &str = "DOCKER-USER";
