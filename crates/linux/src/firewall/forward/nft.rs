//! Native nftables filters, written by operators, firewalld, or Docker if so configured.
//!
//! A packet is dropped if any chain on the forward hook drops it, so our rules go into every chain that drops by
//! default: that for bridged frames at the top, and those for routed traffic after the operator's.
//!
//! Chains of the `bridge` family always see frames between ports. Not every kernel lets them match on a port's bridge,
//! so their rules match weft's port names instead.

use std::collections::BTreeSet;

use weft_desired::nft::{Family, Field, Hook, Rule, Test, Verdict};

use super::placement::{Role, place};
use super::xtables::{self, Filter, Kind};
use super::{COMMENT, ForwardError, Forwarding, Pass, firewalld};
use crate::firewall::nftables::foreign::{Chain, ListedRule, Position, Term, chains};
pub(super) use crate::firewall::nftables::is_available as is_there;

/// What is accepted in chains of the family `bridge`.
const BRIDGED: &[Pass] = &[Pass::From, Pass::To];
/// The ports that it is accepted for.
const PORTS: &str = "weft*";

/// Inserts missing rules wherever traffic could be dropped. Chains of iptables are left to iptables if it is among
/// these filters.
pub(super) fn accept(bridge: &str, passes: &[Pass], others: &[Filter]) -> Result<Forwarding, ForwardError> {
    let mut found = Forwarding::NotFiltered;
    for chain in chains(Hook::Forward)? {
        let passes = if chain.family == Family::Bridge { BRIDGED } else { passes };
        if passes.is_empty() || others.iter().any(|filter| belongs_to(&chain, filter)) {
            continue;
        }
        let rules = chain.rules()?;
        if !chain.drops && !rules.last().is_some_and(drops_all) {
            continue;
        }
        for pass in passes {
            found = found.max(keep(&chain, &rules, bridge, *pass)?);
        }
        if chain.family != Family::Bridge {
            chain.delete(copies(&rules, bridge, Pass::To).map(|(_, rule)| rule.handle))?;
        }
    }
    Ok(found)
}

/// Keeps one of our rules in its place in a chain with these rules.
fn keep(chain: &Chain, rules: &[ListedRule], bridge: &str, pass: Pass) -> Result<Forwarding, ForwardError> {
    let copies: Vec<_> = copies(rules, links(chain, bridge), pass).collect();
    // firewalld rejects in the chains of its zones, so the top is all that stands for its trusted zone.
    let is_first = pass == Pass::Across
        || chain.family == Family::Bridge
        || (pass == Pass::From && chain.table == firewalld::TABLE);
    if is_first {
        if !copies.is_empty() {
            return Ok(Forwarding::Accepted);
        }
        return insert(chain, bridge, pass, Position::First);
    }
    let roles: Vec<Role> = rules.iter().map(|rule| role(chain, rule)).collect();
    let place = place(&roles);
    if matches!(copies[..], [(only, _)] if place.contains(&only)) {
        return Ok(Forwarding::Accepted);
    }
    if pass != Pass::From && is_kept_by_iptables(chain, rules) {
        return Err(ForwardError::NoTool);
    }
    let position = rules.get(place.end).map_or(Position::Last, |next| Position::Before(next.handle));
    let inserted = insert(chain, bridge, pass, position)?;
    chain.delete(copies.iter().map(|(_, rule)| rule.handle))?;
    Ok(inserted)
}

/// The copies of one of our rules, each with its position.
fn copies<'a>(rules: &'a [ListedRule], links: &'a str, pass: Pass) -> impl Iterator<Item = (usize, &'a ListedRule)> {
    rules.iter().enumerate().filter(move |(_, rule)| is_ours(rule, links, pass))
}

/// Whether some iptables that weft cannot run keeps this chain. It would refuse the whole table from the moment that a
/// rule has nftables' own match on tracked flows. iptables gives each rule a counter.
fn is_kept_by_iptables(chain: &Chain, rules: &[ListedRule]) -> bool {
    matches!(chain.family, Family::Ip | Family::Ip6)
        && (&*chain.table, &*chain.name) == (xtables::TABLE, xtables::FORWARD)
        && rules.iter().any(|rule| rule.terms.contains(&Term::Counter))
        && xtables::all().is_empty()
}

/// The role of a rule in a chain; that of an unconditional jump follows from the chain that it leads to.
fn role(chain: &Chain, rule: &ListedRule) -> Role {
    let (Some(Term::Verdict(Verdict::Jump(name) | Verdict::Goto(name))), true) =
        (rule.terms.last(), is_unconditional(rule))
    else {
        return own_role(rule);
    };
    let target = Chain { name: name.clone(), ..chain.clone() };
    match target.rules() {
        // The operator may fill an empty chain at any moment.
        Ok(rules) if !rules.is_empty() => Role::of_jump(rules.iter().map(own_role)),
        Ok(_) | Err(_) => Role::Decides,
    }
}

fn own_role(rule: &ListedRule) -> Role {
    if rule.comment.as_deref() == Some(COMMENT) {
        Role::Neutral
    } else if drops_all(rule) {
        Role::DropsAll
    } else if matches!(rule.terms.last(), Some(Term::Log | Term::Counter)) {
        Role::Logs
    } else {
        Role::Decides
    }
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
            if passes.iter().any(|pass| is_ours(&rule, links(&chain, bridge), *pass)) {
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
        for pass in [Pass::Across, Pass::From, Pass::To] {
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
        Pass::ALL.into_iter().any(|pass| is_ours(&rule, name, pass)).then(|| name.clone())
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
    if chain.family == Family::Bridge { PORTS } else { bridge }
}

/// The matches of one of our rules, as the kernel lists them.
fn matches(links: &str, pass: Pass) -> Vec<Term> {
    let from = Term::Iifname(links.to_owned());
    let to = Term::Oifname(links.to_owned());
    match pass {
        Pass::Across => vec![from, to],
        Pass::From => vec![from],
        Pass::To => vec![to],
        Pass::Replies => vec![to, Term::CtState],
        Pass::Translated => vec![to, Term::CtStatus],
    }
}

fn is_ours(rule: &ListedRule, links: &str, pass: Pass) -> bool {
    rule.comment.as_deref() == Some(COMMENT)
        && rule.terms.split_last() == Some((&Term::Verdict(Verdict::Accept), &matches(links, pass)))
}

fn rule(links: &str, pass: Pass) -> Rule {
    let is_ours = match links.strip_suffix('*') {
        Some(prefix) => Test::StartsWith(prefix.to_owned()),
        None => Test::Equal(links.into()),
    };
    let from = Rule::new().is(Field::Iifname, is_ours.clone());
    let to = Rule::new().is(Field::Oifname, is_ours.clone());
    let matched = match pass {
        Pass::Across => from.is(Field::Oifname, is_ours),
        Pass::From => from,
        Pass::To => to,
        Pass::Replies => to.ct_established(),
        Pass::Translated => to.ct_dnat(),
    };
    matched.accept()
}

fn insert(chain: &Chain, bridge: &str, pass: Pass, position: Position) -> Result<Forwarding, ForwardError> {
    match chain.insert(&rule(links(chain, bridge), pass), position, COMMENT) {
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

/// Whether a rule drops or rejects unconditionally.
fn drops_all(rule: &ListedRule) -> bool {
    matches!(rule.terms.last(), Some(Term::Reject | Term::Verdict(Verdict::Drop))) && is_unconditional(rule)
}

/// Whether every packet gets to a rule's last term. `nft` puts a match on the protocol before some kinds of `reject`.
fn is_unconditional(rule: &ListedRule) -> bool {
    let Some((last, before)) = rule.terms.split_last() else {
        return false;
    };
    before.iter().all(|term| {
        matches!(term, Term::Counter | Term::Log | Term::Comment) || (*last == Term::Reject && *term == Term::Protocol)
    })
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::testing::in_namespace;

    #[test]
    #[ignore = "needs root"]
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
                assert!(Command::new("nft").arg(script).status().unwrap().success(), "{rule}");
                let [chain] = &chains(Hook::Forward).unwrap()[..] else {
                    panic!("not one chain");
                };
                assert_eq!(drops_all(&chain.rules().unwrap()[0]), drops, "{rule}");
            }
        });
    }
}
