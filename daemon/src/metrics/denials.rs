//! Totals of denied packets by policy. The kernel counts by flow, and forgets a flow after an hour.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use weft_api::policy::{DeniedFlow, SPOOFED};

/// The packets that were denied, by policy and direction. The policy is empty where none can be named.
pub(crate) type Totals = BTreeMap<(String, String), u64>;

/// The running totals of the kernel's counters of denied packets, from one reading to the next.
#[derive(Debug, Default)]
pub(crate) struct Denials {
    last: BTreeMap<(IpAddr, IpAddr, String, Option<u16>), u64>,
    totals: Totals,
}

impl Denials {
    /// Adds a reading of the kernel's counters, and returns the totals. The totals of policies that no longer exist are
    /// dropped.
    pub(crate) fn update(&mut self, flows: Vec<DeniedFlow>, existing_policies: &BTreeSet<String>) -> Totals {
        let last = std::mem::take(&mut self.last);
        for flow in flows {
            let causes = causes(&flow);
            let key = (flow.from, flow.to, flow.protocol, flow.port);
            // A smaller count is that of a flow that was forgotten and has begun again.
            let counted = last.get(&key).filter(|before| **before <= flow.frames);
            for cause in causes {
                *self.totals.entry(cause).or_default() += flow.frames - counted.unwrap_or(&0);
            }
            self.last.insert(key, flow.frames);
        }
        self.totals.retain(|(policy, _), _| policy.is_empty() || existing_policies.contains(policy));
        self.totals.clone()
    }
}

/// Returns the policies that dropped a flow, each with its direction. The sender's take precedence over the receiver's.
fn causes(flow: &DeniedFlow) -> Vec<(String, String)> {
    let first = flow.denied.iter().min_by_key(|denial| denial.direction != "egress");
    match first {
        Some(denial) if denial.policies.is_empty() => vec![(String::new(), denial.direction.clone())],
        Some(denial) => {
            let policies = denial.policies.iter();
            policies.map(|policy| (policy.clone(), denial.direction.clone())).collect()
        }
        None if flow.protocol == SPOOFED => vec![(String::new(), SPOOFED.to_owned())],
        None => vec![(String::new(), "unknown".to_owned())],
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn totals_only_grow_and_are_removed_with_their_policy() {
        let flows = |frames: u64| {
            let denied = json!([
                { "direction": "ingress", "policies": ["default/db"] },
                { "direction": "egress", "policies": ["default/web"] },
            ]);
            let flow = json!({ "from": "10.0.0.1", "to": "10.0.0.2", "protocol": "tcp", "port": 80, "frames": frames, "denied": denied });
            vec![serde_json::from_value(flow).unwrap()]
        };
        let mut denials = Denials::default();
        let existing_policies = ["default/web".to_owned()].into();
        let web = |total| Totals::from([(("default/web".into(), "egress".into()), total)]);
        assert_eq!(denials.update(flows(3), &existing_policies), web(3));
        assert_eq!(denials.update(flows(5), &existing_policies), web(5));
        assert_eq!(denials.update(flows(2), &existing_policies), web(7));
        assert_eq!(denials.update(Vec::new(), &existing_policies), web(7));
        assert_eq!(denials.update(Vec::new(), &BTreeSet::new()), Totals::new());
    }
}
