//! Native nftables filters, written by operators, firewalld, or Docker if so configured.
//!
//! A packet is dropped if any chain on the forward hook drops it, so our rules go at the top of every chain that drops
//! by default. Rules are parsed from the text output, because not every `nft` is built with JSON.
//!
//! Chains of the `bridge` family always see frames between ports. Not every kernel lets them match on a port's bridge,
//! so their rules match weft's port names instead.

use super::xtables::{self, Filter, Kind};
use super::{COMMENT, ForwardError, Forwarding, Pass, firewalld, printed, run};
use crate::nfnetlink::generation;

/// A chain that packets run through.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Chain {
    family: String,
    pub(super) table: String,
    name: String,
    drops: bool,
}

/// Whether there is a tool to look with.
pub(super) fn is_there() -> bool {
    matches!(run("nft", &["--version"]), Ok(Some(_)))
}

/// Inserts missing rules wherever traffic could be dropped. Chains of iptables are left to iptables if it is among
/// these filters.
pub(super) fn accept(
    bridge: &str,
    passes: &[Pass],
    others: &[Filter],
) -> Result<Forwarding, ForwardError> {
    let mut found = Forwarding::NotFiltered;
    for chain in chains(FORWARD)? {
        let passes = if chain.is_bridged() { BRIDGED } else { passes };
        if passes.is_empty() || others.iter().any(|filter| chain.is_of(filter)) {
            continue;
        }
        let rules = chain.rules()?;
        if !chain.drops && !rules.last().is_some_and(|rule| drops_all(rule)) {
            continue;
        }
        for pass in passes {
            if rules
                .iter()
                .any(|rule| chain.has_let_past(rule, bridge, *pass))
            {
                found = found.max(Forwarding::Accepted);
            } else {
                found = found.max(chain.insert(bridge, *pass)?);
            }
        }
    }
    Ok(found)
}

/// Takes every such rule out.
pub(super) fn remove(bridge: &str, passes: &[Pass]) {
    for chain in chains(FORWARD).unwrap_or_default() {
        if chain.table == firewalld::TABLE {
            firewalld::forget(bridge);
        }
        let passes = match chain.is_bridged() {
            // They are for frames across the bridge.
            true if passes.contains(&Pass::Across) => BRIDGED,
            true => &[],
            false => passes,
        };
        for rule in chain.rules().unwrap_or_default() {
            if let Some((_, handle)) = rule.rsplit_once("# handle ") {
                if passes
                    .iter()
                    .any(|pass| chain.has_let_past(&rule, bridge, *pass))
                {
                    // One that went meanwhile need not be deleted.
                    let _ = nft(&chain.words(&["delete", "rule"], &["handle", handle]));
                }
            }
        }
    }
}

/// Removes duplicates of a bridge's iptables rules: release 0.1.0 added one every second if it could not list them.
pub(super) fn thin_out(bridge: &str) {
    let bridge = format!("\"{bridge}\"");
    for family in xtables::FAMILIES {
        if !family.has_nft_filter() {
            continue;
        }
        let chain = Chain {
            family: family.nft_name().to_owned(),
            table: "filter".to_owned(),
            name: xtables::DOCKER_USER.to_owned(),
            drops: false,
        };
        // There may be no such chain.
        let rules = chain.rules().unwrap_or_default();
        for pass in Pass::ALL {
            let ours = pass.words(&bridge, "iifname", "oifname").join(" ");
            let handles = rules.iter().filter_map(|rule| {
                let rest = rule.strip_prefix(&ours)?.trim_start();
                let (rest, handle) = rest.split_once(" accept # handle ")?;
                rest.starts_with("counter").then_some(handle)
            });
            let delete = |handle| {
                chain
                    .words(&["delete", "rule"], &["handle", handle])
                    .join(" ")
            };
            let surplus: Vec<String> = handles.skip(1).map(delete).collect();
            for some in surplus.chunks(MAX_DELETED) {
                // If one was deleted meanwhile, all stay until the next start.
                let _ = nft(&[&some.join("; ")]);
            }
        }
    }
}

/// The rules that we put in.
pub(super) fn ours() -> Vec<String> {
    let chains = chains(FORWARD).unwrap_or_default();
    let rules = chains.iter().flat_map(Chain::rules).flatten();
    let comment = format!("accept comment \"{COMMENT}\"");
    rules.filter(|rule| rule.contains(&comment)).collect()
}

/// Every chain at a hook that filters IP packets, or frames. There is none where the kernel has no nftables, whatever
/// the tool says to that.
pub(super) fn chains(hook: &str) -> Result<Vec<Chain>, ForwardError> {
    if generation().is_none() {
        return Ok(Vec::new());
    }
    Ok(chains_in(&nft(&["list", "chains"])?, hook))
}

/// ```text
/// table inet people {
///     chain c { # handle 1
///         type filter hook forward priority filter; policy drop;
/// ```
fn chains_in(listed: &str, hook: &str) -> Vec<Chain> {
    let (mut table, mut name, mut found) = (None, None, Vec::new());
    for line in listed.lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["table", family, called, ..] => table = Some((family, called)),
            ["chain", called, ..] => name = Some(called),
            ["type", "filter", "hook", at, ..] if at == hook => {
                let of_ours = ["ip", "ip6", "inet", "bridge"];
                if let (Some((family, table)), Some(name)) = (table, name) {
                    if of_ours.contains(&family) {
                        found.push(Chain {
                            family: family.to_owned(),
                            table: table.to_owned(),
                            name: name.to_owned(),
                            drops: line.contains("policy drop"),
                        });
                    }
                }
            }
            _ => {}
        }
    }
    found
}

impl Chain {
    /// Whether it is one that iptables made.
    fn is_of(&self, filter: &Filter) -> bool {
        let (table, name) = (self.table.as_str(), self.name.as_str());
        filter.kind == Kind::Nft
            && self.family == filter.family.nft_name()
            && (table, name) == ("filter", xtables::FORWARD)
    }

    /// Its rules, each with its handle at the end.
    pub(super) fn rules(&self) -> Result<Vec<String>, ForwardError> {
        let listed = nft(&self.words(&["-a", "list", "chain"], &[]))?;
        let rules = listed.lines().map(str::trim);
        let rules = rules.filter(|line| line.contains("# handle ") && !line.contains('{'));
        Ok(rules.map(str::to_owned).collect())
    }

    fn is_bridged(&self) -> bool {
        self.family == "bridge"
    }

    fn rule(&self, bridge: &str, pass: Pass) -> Vec<String> {
        let bridge = format!("\"{bridge}\"");
        let links = if self.is_bridged() { PORTS } else { &bridge };
        let mut words = pass.words(links, "iifname", "oifname");
        words.extend(["accept", "comment"].map(str::to_owned));
        words.push(format!("\"{COMMENT}\""));
        words
    }

    /// Whether a rule of it, as it is printed, is the one that we put in.
    fn has_let_past(&self, printed: &str, bridge: &str, pass: Pass) -> bool {
        printed.starts_with(&self.rule(bridge, pass).join(" "))
    }

    fn insert(&self, bridge: &str, pass: Pass) -> Result<Forwarding, ForwardError> {
        let rule = self.rule(bridge, pass);
        let rule: Vec<&str> = rule.iter().map(String::as_str).collect();
        match nft(&self.words(&["insert", "rule"], &rule)) {
            Ok(_) => Ok(Forwarding::NowAccepted),
            // It may let nobody else into its table.
            Err(refusal) if self.table == firewalld::TABLE => {
                let table = nft(&["list", "table", &self.family, &self.table])?;
                match firewalld::trusts(&table, bridge) {
                    true => Ok(Forwarding::Accepted),
                    false => firewalld::accept(bridge, &refusal),
                }
            }
            Err(refusal) => Err(refusal),
        }
    }

    fn words<'a>(&'a self, before: &[&'a str], after: &[&'a str]) -> Vec<&'a str> {
        [before, &[&self.family, &self.table, &self.name], after].concat()
    }
}

/// Whether a rule drops or rejects unconditionally.
fn drops_all(rule: &str) -> bool {
    let words: Vec<&str> = rule.split_whitespace().collect();
    let words = match &words[..] {
        ["counter", "packets", _, "bytes", _, rest @ ..] => rest,
        all => all,
    };
    let verdict = |word: &&str| matches!(*word, "drop" | "reject");
    match words {
        ["log", rest @ ..] => rest.iter().any(verdict),
        [first, ..] => verdict(first),
        [] => false,
    }
}

/// What the tool printed, if it did what it was asked for.
fn nft(arguments: &[&str]) -> Result<String, ForwardError> {
    match run("nft", arguments)? {
        Some(output) => printed("nft", &output),
        None => Ok(String::new()),
    }
}

/// What is let past in chains of the family `bridge`, of ports that are called so.
const BRIDGED: &[Pass] = &[Pass::From, Pass::To];
const PORTS: &str = "\"weft*\"";
/// How many rules one call deletes: an argument may have 128 KiB.
const MAX_DELETED: usize = 1000;
/// The hook for packets that are forwarded.
const FORWARD: &str = "forward";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_drops_is_told_from_how_it_is_printed() {
        let listed = "table inet people {\n\tchain c { # handle 1\n\t\tcomment \"x\"\n\
            \t\ttype filter hook forward priority filter; policy drop;\n\t}\n\
            \tchain in {\n\t\ttype filter hook input priority filter; policy drop;\n\t}\n}\n\
            table bridge b {\n\tchain c {\n\t\ttype filter hook forward priority 0; policy drop;\n\t}\n}\n";
        let found = chains_in(listed, FORWARD);
        let [chain, bridged] = &found[..] else {
            panic!("{found:?}");
        };
        assert!(bridged.is_bridged() && !chain.is_bridged());
        assert_eq!(
            (&*chain.table, &*chain.name, chain.drops),
            ("people", "c", true)
        );
        for (rule, drops) in [
            ("drop # handle 8", true),
            (
                "counter packets 3 bytes 90 reject with icmpx admin-prohibited # handle 2",
                true,
            ),
            ("log prefix \"x\" drop # handle 2", true),
            ("ip saddr 10.9.9.9 drop # handle 3", false),
            ("tcp dport 22 accept # handle 3", false),
        ] {
            assert_eq!(drops_all(rule), drops, "{rule}");
        }
    }
}
