//! Finds the rules of the host's owner that depend on the subnet or the name of Docker's gateway bridge.
//!
//! nftables, legacy iptables and ipset are searched. All functions here block.

use std::collections::BTreeSet;
use std::{fs, io};

use weft_api::Cidr;
use weft_desired::tables::gateway_bridge::BRIDGE;

use super::forward::{run, stdout_of};
use super::nftables;
use super::nftables::operands::{self, Operands};

/// The start of the names of the bridges that Docker creates for users' networks.
const NETWORK_BRIDGE_PREFIX: &str = "br-";

/// Describes a chain or a set of the owner's that names this subnet of the gateway bridge, or a part of it.
///
/// # Errors
/// Some rules cannot be read.
pub fn naming_subnet(subnet: Cidr) -> io::Result<Option<String>> {
    let rules = all_rules(true)?;
    if let Some(rule) = rules.iter().find(|rule| names(rule, subnet) && !is_dockers(rule)) {
        return Ok(Some(describe(rule)));
    }
    // The tool fails on a kernel that has no such sets.
    let members = parse_saved(&output_of("ipset", &["save"]).ok().flatten().unwrap_or_default());
    Ok(members.iter().find(|member| names(member, subnet)).map(|member| format!("the ipset {}", member.chain)))
}

/// Describes a chain that selects the bridges of all Docker's networks by their names, but not the gateway bridge.
///
/// # Errors
/// Some rules cannot be read.
pub fn omitting_bridge() -> io::Result<Option<String>> {
    let mut of_networks = BTreeSet::new();
    let mut of_gateway = BTreeSet::new();
    for rule in all_rules(false)? {
        for name in &rule.names {
            if name == NETWORK_BRIDGE_PREFIX {
                of_networks.insert(describe(&rule));
            } else if name.starts_with("docker") && BRIDGE.starts_with(name) {
                of_gateway.insert(describe(&rule));
            }
        }
    }
    Ok(of_networks.difference(&of_gateway).next().cloned())
}

fn all_rules(reads_address_sets: bool) -> io::Result<Vec<Operands>> {
    let mut rules = Vec::new();
    if nftables::is_available() {
        rules = operands::list(reads_address_sets).map_err(io::Error::other)?;
    }
    if fs::read("/proc/thread-self/net/ip_tables_names").is_ok_and(|tables| !tables.is_empty()) {
        let saved = match output_of("iptables-legacy-save", &[])? {
            Some(saved) => Some(saved),
            None => output_of("iptables-save", &[])?,
        };
        rules.extend(parse_saved(&saved.ok_or_else(|| io::Error::other("iptables-save is not installed"))?));
    }
    Ok(rules)
}

/// Returns what a tool prints; `None` if it is not installed.
fn output_of(tool: &str, arguments: &[&str]) -> io::Result<Option<String>> {
    let output = run(tool, arguments).map_err(io::Error::other)?;
    output.map(|output| stdout_of(tool, &output)).transpose().map_err(io::Error::other)
}

/// Parses the output of `iptables-save` or `ipset save`.
fn parse_saved(text: &str) -> Vec<Operands> {
    let mut table = "";
    let mut rules = Vec::new();
    for line in text.lines() {
        table = line.strip_prefix('*').unwrap_or(table);
        let mut words = line.split(' ');
        if let (Some("-A" | "add"), Some(chain)) = (words.next(), words.next()) {
            rules.push(Operands {
                table: table.to_owned(),
                chain: chain.to_owned(),
                addresses: line.split([' ', '/', '-', ',']).filter_map(|word| word.parse().ok()).collect(),
                names: words.map(|word| word.trim_end_matches('+').to_owned()).collect(),
            });
        }
    }
    rules
}

fn names(rule: &Operands, subnet: Cidr) -> bool {
    rule.addresses.iter().any(|addr| subnet.contains((*addr).into()))
}

/// Returns whether a rule is one of those that Docker writes for the gateway bridge and its containers.
fn is_dockers(rule: &Operands) -> bool {
    let names_bridge = rule.names.iter().any(|name| name == BRIDGE);
    let is_hairpin = matches!(rule.addresses[..], [source, destination] if source == destination);
    match (rule.table.as_str(), rule.chain.as_str()) {
        ("docker-bridges", _) | (_, "DOCKER") => true,
        ("raw", "PREROUTING") => names_bridge,
        ("nat", "POSTROUTING") => (names_bridge || is_hairpin) && rule.names.iter().any(|name| name == "MASQUERADE"),
        _ => false,
    }
}

fn describe(rule: &Operands) -> String {
    format!("the chain {} of the table {}", rule.chain, rule.table)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use weft_desired::tables::gateway_bridge::link_local_subnet;

    use super::*;
    use crate::testing::in_namespace;

    const NFT: &str = "nft add table inet own; nft add chain inet own in; nft add rule inet own in";

    #[test]
    #[ignore = "needs root"]
    fn only_the_owners_rules_for_the_subnet_or_a_part_of_it_count() {
        for tool in ["iptables-nft", "iptables-legacy"] {
            for (rule, counts) in [
                ("-A INPUT -s 169.254.128.0/20 -j ACCEPT", true),
                ("-A FORWARD -o docker_gwbridge -d 169.254.129.0/24 -j DROP", true),
                ("-t nat -A POSTROUTING -s 169.254.128.0/20 ! -o docker_gwbridge -j SNAT --to 192.0.2.1", true),
                ("-t nat -A POSTROUTING -s 169.254.128.0/20 ! -o docker_gwbridge -j MASQUERADE", false),
                ("-t nat -A POSTROUTING -s 169.254.128.2 -d 169.254.128.2 -p tcp --dport 80 -j MASQUERADE", false),
                ("-A OUTPUT -d 169.254.0.0/16,169.254.200.7 -j DROP", false),
            ] {
                assert_found(&format!("{tool} {rule}"), || naming_subnet(link_local_subnet()), counts);
            }
        }
        let in_set = format!("{NFT} 'ip daddr {{ 10.0.0.0/8, 169.254.128.0/20 }} drop'");
        assert_found(&in_set, || naming_subnet(link_local_subnet()), true);
    }

    #[test]
    #[ignore = "needs root"]
    fn a_chain_for_all_bridges_of_networks_must_name_the_gateway_bridge_too() {
        for tool in ["iptables-nft", "iptables-legacy"] {
            for (names, omits) in [("br-+ docker0", true), ("br-+ docker+", false), ("br-lan", false)] {
                let script = format!("for name in {names}; do {tool} -A INPUT -i $name -j DROP; done");
                assert_found(&script, omitting_bridge, omits);
            }
        }
        assert_found(&format!("{NFT} 'iifname \"br-*\" drop'"), omitting_bridge, true);
        assert_found(&format!("{NFT} 'iifname \"br-*\" oifname {{ a, docker_gwbridge }}'"), omitting_bridge, false);
    }

    fn assert_found(script: &str, search: fn() -> io::Result<Option<String>>, expected: bool) {
        let script = script.to_owned();
        in_namespace(async move |_, _| {
            assert!(Command::new("sh").args(["-ec", &script]).status().unwrap().success(), "{script}");
            assert_eq!(search().unwrap().is_some(), expected, "{script}");
        });
    }
}
