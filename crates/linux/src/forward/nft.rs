//! Native nftables filters, written by operators, firewalld, or Docker if so configured.
//!
//! A packet is dropped if any chain on the forward hook drops it, so our rules go at the top of every chain that drops
//! by default.
//!
//! Chains of the `bridge` family always see frames between ports. Not every kernel lets them match on a port's bridge,
//! so their rules match weft's port names instead.

use std::collections::BTreeSet;

use weft_desired::nft::{Family, Field, Hook, Rule, Verdict};

use super::xtables::{self, Filter, Kind};
use super::{COMMENT, ForwardError, Forwarding, Pass, firewalld};
use crate::nftables::foreign::{Chain, ListedRule, Term, chains};
pub(super) use crate::nftables::is_available as is_there;

/// What is accepted in chains of the family `bridge`.
const BRIDGED: &[Pass] = &[Pass::From, Pass::To];
/// The ports that it is accepted for.
const PORTS: &str = "weft*";

/// Inserts missing rules wherever traffic could be dropped. Chains of iptables are left to iptables if it is among
/// these filters.
pub(super) fn accept(
    bridge: &str,
    passes: &[Pass],
    others: &[Filter],
) -> Result<Forwarding, ForwardError> {
    let mut found = Forwarding::NotFiltered;
    for chain in chains(Hook::Forward)? {
        let passes = if chain.family == Family::Bridge {
            BRIDGED
        } else {
            passes
        };
        if passes.is_empty() || others.iter().any(|filter| belongs_to(&chain, filter)) {
            continue;
        }
        let rules = chain.rules()?;
        if !chain.drops && !rules.last().is_some_and(drops_all) {
            continue;
        }
        for pass in passes {
            if rules
                .iter()
                .any(|rule| is_ours(rule, links(&chain, bridge), *pass))
            {
                found = found.max(Forwarding::Accepted);
            } else {
                found = found.max(insert(&chain, bridge, *pass)?);
            }
        }
    }
    Ok(found)
}

/// Takes every such rule out.
pub(super) fn remove(bridge: &str, passes: &[Pass]) {
    for chain in chains(Hook::Forward).unwrap_or_default() {
        if chain.table == firewalld::TABLE {
            firewalld::forget(bridge);
        }
        let passes = if chain.family != Family::Bridge {
            passes
        } else if passes.contains(&Pass::Across) {
            BRIDGED
        } else {
            continue;
        };
        for rule in chain.rules().unwrap_or_default() {
            if passes
                .iter()
                .any(|pass| is_ours(&rule, links(&chain, bridge), *pass))
            {
                // One that went meanwhile need not be deleted.
                let _ = chain.delete([rule.handle]);
            }
        }
    }
}

/// Removes duplicates of a bridge's iptables rules: release 0.1.0 added one every second if it could not list them.
pub(super) fn thin_out(bridge: &str) {
    for family in xtables::FAMILIES {
        let chain = Chain {
            family: family.in_nftables(),
            table: xtables::TABLE.to_owned(),
            name: xtables::DOCKER_USER.into(),
            drops: false,
        };
        let mut rules = chain.rules().unwrap_or_default();
        for rule in &mut rules {
            rule.terms.retain(|term| *term != Term::Comment);
        }
        for pass in Pass::ALL {
            let mut ours = matches(bridge, pass);
            ours.extend([Term::Counter, Term::Verdict(Verdict::Accept)]);
            let surplus = rules.iter().filter(|rule| rule.terms == ours).skip(1);
            // If one was deleted meanwhile, the others stay until the next start.
            let _ = chain.delete(surplus.map(|rule| rule.handle));
        }
    }
}

/// The bridges that our rules name.
pub(super) fn bridges() -> BTreeSet<String> {
    let chains = chains(Hook::Forward).unwrap_or_default();
    let rules = chains.iter().flat_map(Chain::rules).flatten();
    let named = rules.filter_map(|rule| {
        let (Term::Iifname(name) | Term::Oifname(name)) = rule.terms.first()? else {
            return None;
        };
        Pass::ALL
            .into_iter()
            .any(|pass| is_ours(&rule, name, pass))
            .then(|| name.clone())
    });
    named.filter(|name| name != PORTS).collect()
}

/// Whether iptables made this chain.
fn belongs_to(chain: &Chain, filter: &Filter) -> bool {
    filter.kind == Kind::Nft
        && chain.family == filter.family.in_nftables()
        && (&*chain.table, &*chain.name) == (xtables::TABLE, xtables::FORWARD)
}

/// The links that our rules for a bridge name in this chain.
fn links<'a>(chain: &Chain, bridge: &'a str) -> &'a str {
    if chain.family == Family::Bridge {
        PORTS
    } else {
        bridge
    }
}

/// The interfaces that a rule matches.
const fn fields(pass: Pass) -> &'static [Field] {
    match pass {
        Pass::Across => &[Field::Iifname, Field::Oifname],
        Pass::From => &[Field::Iifname],
        Pass::To => &[Field::Oifname],
    }
}

/// Those matches as the kernel lists them.
fn matches(links: &str, pass: Pass) -> Vec<Term> {
    let term = |field| {
        if field == Field::Iifname {
            Term::Iifname
        } else {
            Term::Oifname
        }
    };
    fields(pass)
        .iter()
        .map(|field| term(*field)(links.to_owned()))
        .collect()
}

fn is_ours(rule: &ListedRule, links: &str, pass: Pass) -> bool {
    rule.comment.as_deref() == Some(COMMENT)
        && rule.terms.split_last() == Some((&Term::Verdict(Verdict::Accept), &matches(links, pass)))
}

fn insert(chain: &Chain, bridge: &str, pass: Pass) -> Result<Forwarding, ForwardError> {
    let links = links(chain, bridge);
    let rule = fields(pass)
        .iter()
        .fold(Rule::new(), |rule, field| match links.strip_suffix('*') {
            Some(prefix) => rule.starts_with(*field, prefix),
            None => rule.eq(*field, links),
        });
    match chain.insert(&rule.accept(), COMMENT) {
        Ok(()) => Ok(Forwarding::NowAccepted),
        // It may let nobody else into its table.
        Err(refusal) if chain.table == firewalld::TABLE => {
            if firewalld::trusts(&chain.rules_of_table()?, bridge) {
                Ok(Forwarding::Accepted)
            } else {
                firewalld::accept(bridge, &refusal)
            }
        }
        Err(refusal) => Err(refusal.into()),
    }
}

/// Whether a rule drops or rejects unconditionally. `nft` puts a match on the protocol before some kinds of `reject`.
fn drops_all(rule: &ListedRule) -> bool {
    let Some((last, before)) = rule.terms.split_last() else {
        return false;
    };
    let is_reject = *last == Term::Reject;
    let is_harmless = |term: &Term| {
        matches!(term, Term::Counter | Term::Log | Term::Comment)
            || (is_reject && *term == Term::Protocol)
    };
    (is_reject || *last == Term::Verdict(Verdict::Drop)) && before.iter().all(is_harmless)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::testing::in_namespace;

    #[test]
    fn only_a_rule_without_conditions_drops_all() {
        in_namespace(async |_, _| {
            for (rule, drops) in [
                ("drop", true),
                ("counter reject with icmpx type admin-prohibited", true),
                ("reject with icmp type host-prohibited", true),
                ("log prefix x drop", true),
                ("ip saddr 10.9.9.9 drop", false),
                ("meta l4proto udp drop", false),
                ("tcp dport 22 accept", false),
            ] {
                let script = format!(
                    "flush ruleset; table inet people {{ \
                     chain i {{ type filter hook input priority 0; }}; \
                     chain c {{ type filter hook forward priority 0; {rule}; }}; }}"
                );
                assert!(
                    Command::new("nft").arg(script).status().unwrap().success(),
                    "{rule}"
                );
                let [chain] = &chains(Hook::Forward).unwrap()[..] else {
                    panic!("not one chain");
                };
                assert_eq!(drops_all(&chain.rules().unwrap()[0]), drops, "{rule}");
            }
        });
    }
}
