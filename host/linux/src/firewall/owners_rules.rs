//! Finds the rules of the host's owner that depend on the name of Docker's gateway bridge.
//!
//! nftables and legacy iptables are searched. All functions here block.

use std::collections::BTreeSet;
use std::{fs, io};

use weft_rules::tables::gateway_bridge::BRIDGE;

use super::forward::{run, stdout_of};
use super::nftables;
use super::nftables::operands::{self, Operands};

/// The start of the names of the bridges that Docker creates for users' networks.
const NETWORK_BRIDGE_PREFIX: &str = "br-";

/// Describes a chain that selects the bridges of all Docker's networks by their names, but not the gateway bridge.
///
/// # Errors
/// Some rules cannot be read.
pub fn omitting_bridge() -> io::Result<Option<String>> {
    let mut of_networks = BTreeSet::new();
    let mut of_gateway = BTreeSet::new();
    for rule in all_rules()? {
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

fn all_rules() -> io::Result<Vec<Operands>> {
    let mut rules = Vec::new();
    if nftables::is_available() {
        rules = operands::list().map_err(io::Error::other)?;
    }
    if fs::read("/proc/thread-self/net/ip_tables_names").is_ok_and(|tables| !tables.is_empty()) {
        let saved = match output_of("iptables-legacy-save")? {
            Some(saved) => Some(saved),
            None => output_of("iptables-save")?,
        };
        rules.extend(parse_saved(&saved.ok_or_else(|| io::Error::other("iptables-save is not installed"))?));
    }
    Ok(rules)
}

/// Returns what a tool prints; `None` if it is not installed.
fn output_of(tool: &str) -> io::Result<Option<String>> {
    let output = run(tool, &[]).map_err(io::Error::other)?;
    output.map(|output| stdout_of(tool, &output)).transpose().map_err(io::Error::other)
}

/// Parses the output of `iptables-save`.
fn parse_saved(text: &str) -> Vec<Operands> {
    let mut table = "";
    let mut rules = Vec::new();
    for line in text.lines() {
        table = line.strip_prefix('*').unwrap_or(table);
        let mut words = line.split(' ');
        if let (Some("-A"), Some(chain)) = (words.next(), words.next()) {
            rules.push(Operands {
                table: table.to_owned(),
                chain: chain.to_owned(),
                names: words.map(|word| word.trim_end_matches('+').to_owned()).collect(),
            });
        }
    }
    rules
}

fn describe(rule: &Operands) -> String {
    format!("the chain {} of the table {}", rule.chain, rule.table)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::testing::in_namespace;

    const NFT: &str = "nft add table inet own; nft add chain inet own in; nft add rule inet own in";

    #[test]
    #[ignore = "needs root"]
    fn a_chain_for_all_bridges_of_networks_must_name_the_gateway_bridge_too() {
        for tool in ["iptables-nft", "iptables-legacy"] {
            for (names, omits) in [("br-+ docker0", true), ("br-+ docker+", false), ("br-lan", false)] {
                let script = format!("for name in {names}; do {tool} -A INPUT -i $name -j DROP; done");
                assert_found(&script, omits);
            }
        }
        assert_found(&format!("{NFT} 'iifname \"br-*\" drop'"), true);
        assert_found(&format!("{NFT} 'iifname \"br-*\" oifname {{ a, docker_gwbridge }}'"), false);
    }

    fn assert_found(script: &str, expected: bool) {
        let script = script.to_owned();
        in_namespace(async move |_, _| {
            assert!(Command::new("sh").args(["-ec", &script]).status().unwrap().success(), "{script}");
            assert_eq!(omitting_bridge().unwrap().is_some(), expected, "{script}");
        });
    }
}
