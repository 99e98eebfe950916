//! Building blocks for the chains and sets that do not depend on policies.

use std::time::Duration;

use weft_api::docker_ports::PortRange;

use crate::nft::Field::{Daddr, Dport, L4proto};
use crate::nft::{Chain, Field, Hook, Ip, Rule, Set, Type};

/// The time after its last dropped frame for which a denied flow is still listed by `weft policy denied`.
const DENIED_FLOW_LIFETIME: Duration = Duration::from_hours(1);
/// The maximum number of denied flows that each set counts, so that a port scan cannot exhaust the kernel's memory.
const MAX_DENIED_FLOWS: u32 = 1024;

/// A list of rules, some of which stand for one rule per IP version.
#[derive(Default)]
#[must_use]
pub(super) struct Rules(Vec<Rule>);

impl Rules {
    /// Appends several rules.
    pub(super) fn rules(self, rules: impl IntoIterator<Item = Rule>) -> Self {
        rules.into_iter().fold(self, Self::rule)
    }

    pub(super) fn rule(mut self, rule: Rule) -> Self {
        self.0.push(rule);
        self
    }

    pub(super) fn per_ip(mut self, rule: impl Fn(Ip) -> Rule) -> Self {
        self.0.extend(Ip::ALL.map(rule));
        self
    }

    pub(super) fn chain(self) -> Chain {
        Chain::new(self.0)
    }

    pub(super) fn hooked(self, hook: Hook, priority: i32) -> Chain {
        Chain::filter(hook, priority, self.0)
    }
}

/// Returns an empty set that counts dropped frames by this key, for `weft policy denied`.
pub(super) fn drop_counters(key: &[Field]) -> Set {
    Set::dynamic(types(key), DENIED_FLOW_LIFETIME, MAX_DENIED_FLOWS)
}

/// Returns a rule that matches the packets to a range of published ports, at any address if the range has none.
pub(super) fn to_range(range: PortRange) -> Rule {
    let ip = Ip::of(range.at.ip());
    let rule = Rule::new().ip(ip).eq(L4proto, range.protocol.number()).in_range(Dport, range.ports());
    match range.address() {
        Some(address) => rule.eq(Daddr(ip), address),
        None => rule,
    }
}

pub(super) fn types(key: &[Field]) -> Vec<Type> {
    key.iter().map(|field| field.kind()).collect()
}
