//! Finds out whether Weave Net masquerades the subnet of an exposed address.
//!
//! Weave Net does not report that. `weave expose` adds rules to its chain in iptables, unless it was given
//! `--without-masquerade`.

use std::fs;
use std::process::Command;

use weft_api::Cidr;

/// The chain of Weave Net in the table `nat`.
const CHAIN: &str = "WEAVE";

/// The rules of Weave Net's NAT chain, as iptables lists them.
pub(super) struct NatRules(String);

impl NatRules {
    /// Reads the chain from both variants of iptables, since Weave Net's container may use another one than the host.
    /// Returns `None` if neither has it.
    pub(super) fn read() -> Option<Self> {
        // Listing a legacy table that is not in use would activate it.
        let legacy_tables = fs::read_to_string("/proc/net/ip_tables_names").unwrap_or_default();
        let mut tools = vec!["iptables-nft"];
        if legacy_tables.lines().any(|table| table == "nat") {
            tools.extend(["iptables-legacy", "iptables"]);
        }
        let listings: Vec<String> = tools.into_iter().filter_map(list_chain).collect();
        if listings.is_empty() { None } else { Some(Self(listings.concat())) }
    }

    /// Returns whether a rule masquerades the traffic to the subnet of this address.
    pub(super) fn masquerades(&self, exposed: Cidr) -> bool {
        let destination = format!(" -d {} ", exposed.subnet());
        self.0.lines().any(|rule| rule.contains(&destination) && rule.contains("-j MASQUERADE"))
    }
}

fn list_chain(tool: &str) -> Option<String> {
    let output = Command::new(tool).args(["-w", "5", "-t", "nat", "-S", CHAIN]).output().ok()?;
    if !output.status.success() {
        return None;
    }
    Some(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_subnet_with_a_masquerade_rule_is_masqueraded() {
        let listing = "-N WEAVE\n-A WEAVE -s 10.2.0.0/24 -d 224.0.0.0/4 -j RETURN\n\
            -A WEAVE ! -s 10.1.0.0/24 -d 10.1.0.0/24 -j MASQUERADE\n";
        let rules = NatRules(listing.to_owned());
        assert!(rules.masquerades("10.1.0.7/24".parse().unwrap()));
        assert!(!rules.masquerades("10.2.0.7/24".parse().unwrap()));
    }
}
