//! Native nftables filters, written by operators, firewalld, or Docker if so configured.
//!
//! A packet is dropped if any chain on the forward hook drops it, so our rules go into every chain that drops by
//! default: that for bridged frames at the top, and those for routed traffic after the operator's.
//!
//! Chains of the `bridge` family always see frames between ports. Not every kernel lets them match on a port's bridge,
//! so their rules match weft's port names instead.

use std::collections::BTreeSet;

use weft_rules::nft::{Family, Field, Hook, Rule, Test, Verdict};

use super::placement::{Role, valid_positions};
use super::xtables::{self, Backend, Filter};
use super::{COMMENT, ForwardError, Forwarding, Traffic, firewalld};
use crate::firewall::nftables::foreign::{Chain, ListedRule, Position, Term, chains};

/// The classes of traffic that are accepted in chains of the family `bridge`.
const BRIDGED: &[Traffic] = &[Traffic::From, Traffic::To];
/// The name pattern of weft's bridge ports, which rules in chains of the family `bridge` match on.
const PORT_PATTERN: &str = "weft*";

/// Inserts missing rules into every chain that could drop traffic. Chains that belong to one of `iptables_filters` are
/// left to iptables.
pub(super) fn accept(
    bridge: &str,
    classes: &[Traffic],
    iptables_filters: &[Filter],
) -> Result<Forwarding, ForwardError> {
    let mut result = Forwarding::NotFiltered;
    for chain in chains(Hook::Forward)? {
        let classes = if chain.family == Family::Bridge { BRIDGED } else { classes };
        if classes.is_empty() || iptables_filters.iter().any(|filter| belongs_to(&chain, filter)) {
            continue;
        }
        let rules = chain.rules()?;
        if !chain.drops && !rules.last().is_some_and(drops_all) {
            continue;
        }
        for class in classes {
            result = result.max(ensure_rule(&chain, &rules, bridge, *class)?);
        }
        if chain.family != Family::Bridge {
            chain.delete(copies(&rules, bridge, Traffic::To).map(|(_, rule)| rule.handle))?;
        }
    }
    Ok(result)
}

/// Ensures that a chain with these rules has weft's rule for one class of traffic, at a valid position.
fn ensure_rule(chain: &Chain, rules: &[ListedRule], bridge: &str, class: Traffic) -> Result<Forwarding, ForwardError> {
    let copies: Vec<_> = copies(rules, interface_pattern(chain, bridge), class).collect();
    // firewalld rejects in the chains of its zones, so only a rule at the top has the effect of its trusted zone.
    let belongs_at_top = class == Traffic::Across
        || chain.family == Family::Bridge
        || (class == Traffic::From && chain.table == firewalld::TABLE);
    if belongs_at_top {
        if !copies.is_empty() {
            return Ok(Forwarding::Accepted);
        }
        return insert(chain, bridge, class, Position::First);
    }

    let roles: Vec<Role> = rules.iter().map(|rule| role(chain, rule)).collect();
    let positions = valid_positions(&roles);
    if matches!(copies[..], [(only, _)] if positions.contains(&only)) {
        return Ok(Forwarding::Accepted);
    }
    if class != Traffic::From && is_managed_by_iptables(chain, rules) {
        return Err(ForwardError::NoTool);
    }
    let position = rules.get(positions.end).map_or(Position::Last, |next| Position::Before(next.handle));
    let inserted = insert(chain, bridge, class, position)?;
    chain.delete(copies.iter().map(|(_, rule)| rule.handle))?;
    Ok(inserted)
}

/// Returns the copies of one of weft's rules, each with its position.
fn copies<'a>(
    rules: &'a [ListedRule],
    pattern: &'a str,
    class: Traffic,
) -> impl Iterator<Item = (usize, &'a ListedRule)> {
    rules.iter().enumerate().filter(move |(_, rule)| is_ours(rule, pattern, class))
}

/// Returns whether this chain is managed by an iptables that weft cannot run. That iptables would refuse the whole
/// table as soon as a rule had nftables' native conntrack match. Its rules are recognised by their counters.
fn is_managed_by_iptables(chain: &Chain, rules: &[ListedRule]) -> bool {
    matches!(chain.family, Family::Ip | Family::Ip6)
        && (&*chain.table, &*chain.name) == (xtables::TABLE, xtables::FORWARD)
        && rules.iter().any(|rule| rule.terms.contains(&Term::Counter))
        && xtables::all().is_empty()
}

/// Returns the role of a rule in a chain; that of an unconditional jump follows from the chain that it leads to.
fn role(chain: &Chain, rule: &ListedRule) -> Role {
    let Some(Term::Verdict(Verdict::Jump(name) | Verdict::Goto(name))) = rule.terms.last() else {
        return own_role(rule);
    };
    if !is_unconditional(rule) {
        return own_role(rule);
    }
    let target = Chain { name: name.clone(), ..chain.clone() };
    match target.rules() {
        // The operator may fill an empty chain at any moment.
        Ok(rules) if !rules.is_empty() => Role::of_jump(rules.iter().map(own_role)),
        Ok(_) | Err(_) => Role::Decides,
    }
}

/// Returns the role of a rule without following jumps.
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

/// Removes all copies of the rules that accept these classes of a bridge's traffic, from every forward chain.
pub(super) fn remove(bridge: &str, classes: &[Traffic]) {
    for chain in chains(Hook::Forward).unwrap_or_default() {
        if chain.table == firewalld::TABLE {
            firewalld::remove_from_zone(bridge);
        }
        let classes = if chain.family != Family::Bridge {
            classes
        } else if classes.contains(&Traffic::Across) {
            BRIDGED
        } else {
            continue;
        };
        for rule in chain.rules().unwrap_or_default() {
            if classes.iter().any(|class| is_ours(&rule, interface_pattern(&chain, bridge), *class)) {
                // The rule may have been deleted meanwhile.
                let _ = chain.delete([rule.handle]);
            }
        }
    }
}

/// Returns the bridges that weft's nftables rules name.
pub(super) fn bridges() -> BTreeSet<String> {
    let chains = chains(Hook::Forward).unwrap_or_default();
    let mut bridges = BTreeSet::new();
    for rule in chains.iter().flat_map(Chain::rules).flatten() {
        let Some(Term::Iifname(name) | Term::Oifname(name)) = rule.terms.first() else {
            continue;
        };
        if name != PORT_PATTERN && Traffic::ALL.into_iter().any(|class| is_ours(&rule, name, class)) {
            bridges.insert(name.clone());
        }
    }
    bridges
}

/// Returns whether a chain is the `FORWARD` chain of this iptables filter.
fn belongs_to(chain: &Chain, filter: &Filter) -> bool {
    filter.backend == Backend::Nft
        && chain.family == filter.family.in_nftables()
        && (&*chain.table, &*chain.name) == (xtables::TABLE, xtables::FORWARD)
}

/// Returns the interface name or pattern that weft's rules for a bridge match on in this chain.
fn interface_pattern<'a>(chain: &Chain, bridge: &'a str) -> &'a str {
    if chain.family == Family::Bridge { PORT_PATTERN } else { bridge }
}

/// Returns the matches of one of weft's rules, as the kernel lists them.
fn matches(pattern: &str, class: Traffic) -> Vec<Term> {
    let from = Term::Iifname(pattern.to_owned());
    let to = Term::Oifname(pattern.to_owned());
    match class {
        Traffic::Across => vec![from, to],
        Traffic::From => vec![from],
        Traffic::To => vec![to],
        Traffic::Replies => vec![to, Term::CtState],
        Traffic::Translated => vec![to, Term::CtStatus],
    }
}

fn is_ours(rule: &ListedRule, pattern: &str, class: Traffic) -> bool {
    rule.comment.as_deref() == Some(COMMENT)
        && rule.terms.split_last() == Some((&Term::Verdict(Verdict::Accept), &matches(pattern, class)))
}

fn rule(pattern: &str, class: Traffic) -> Rule {
    let name_test = match pattern.strip_suffix('*') {
        Some(prefix) => Test::StartsWith(prefix.to_owned()),
        None => Test::Equal(pattern.into()),
    };
    let from = Rule::new().is(Field::Iifname, name_test.clone());
    let to = Rule::new().is(Field::Oifname, name_test.clone());
    let matched = match class {
        Traffic::Across => from.is(Field::Oifname, name_test),
        Traffic::From => from,
        Traffic::To => to,
        Traffic::Replies => to.ct_established(),
        Traffic::Translated => to.ct_dnat(),
    };
    matched.accept()
}

fn insert(chain: &Chain, bridge: &str, class: Traffic, position: Position) -> Result<Forwarding, ForwardError> {
    match chain.insert(&rule(interface_pattern(chain, bridge), class), position, COMMENT) {
        Ok(()) => Ok(Forwarding::NowAccepted),
        // firewalld may own its table, so that no other program can change it.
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

/// Returns whether a rule drops or rejects unconditionally.
fn drops_all(rule: &ListedRule) -> bool {
    matches!(rule.terms.last(), Some(Term::Reject | Term::Verdict(Verdict::Drop))) && is_unconditional(rule)
}

/// Returns whether every packet reaches a rule's last term. The protocol match that `nft` puts before some kinds of
/// `reject` is not counted as a condition.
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
    fn only_an_unconditional_drop_or_reject_counts_as_dropping_everything() {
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
                    panic!("expected exactly one chain");
                };
                assert_eq!(drops_all(&chain.rules().unwrap()[0]), drops, "{rule}");
            }
        });
    }
}
