//! Finds the pods that Kubernetes counts as running on this node, but that are not on weft's network.
//!
//! Such a pod looks healthy, since its probes stay on the node. It has lost its interface when weft was removed, has
//! one of an earlier network, or has an address of an earlier range. Only a new pod mends that.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use weft_api::codes::Code;
use weft_api::monitoring::{Problem, SubjectKind};
use weft_wire::Subnet;

/// The time for which the API server's record of a pod may lag behind the pod's interface.
const LOST_POD_GRACE: Duration = Duration::from_secs(20);
/// The maximum number of pods of one namespace that a warning names.
const MAX_NAMED_PODS: usize = 20;

/// The addresses of running pods, by namespace and name.
pub type RunningPods = BTreeMap<(String, String), Vec<IpAddr>>;

/// The time since which each lost pod has been without a usable address, by namespace and name.
#[derive(Debug, Default)]
pub(super) struct LostPods(BTreeMap<(String, String), Instant>);

impl LostPods {
    /// Compares the running pods with the addresses that this host's interfaces have, and with its ranges.
    pub(super) fn update(&mut self, pods: &RunningPods, attached: &BTreeSet<IpAddr>, ranges: &[Subnet], now: Instant) {
        let before = std::mem::take(&mut self.0);
        for (pod, addresses) in pods {
            let mut usable = addresses.iter().filter(|address| attached.contains(address));
            if !usable.any(|address| ranges.iter().any(|range| range.contains((*address).into()))) {
                self.0.insert(pod.clone(), before.get(pod).copied().unwrap_or(now));
            }
        }
    }

    /// Returns one warning for each namespace with lost pods, since one `kubectl` command replaces those of a
    /// namespace.
    pub(super) fn warnings(&self, now: Instant) -> Vec<Problem> {
        let mut by_namespace: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for ((namespace, name), since) in &self.0 {
            if now.saturating_duration_since(*since) >= LOST_POD_GRACE {
                by_namespace.entry(namespace).or_default().push(name);
            }
        }
        let mut warnings = Vec::new();
        for (namespace, mut names) in by_namespace {
            names.truncate(MAX_NAMED_PODS);
            let pods = Vec::from_iter(names.iter().map(|name| format!("{namespace}/{name}"))).join(", ");
            let command = format!("kubectl delete pod -n {namespace} {}", names.join(" "));
            let text = format!(
                "running pods have no interface, or an address outside the range: {pods}. Replace them: {command}"
            );
            warnings.push(Problem::new(Code::KubernetesPodsLost, SubjectKind::Container.named(pods), text));
        }
        warnings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_without_an_interface_or_outside_the_range_is_reported_after_the_grace() {
        let pods = [("sound", "10.42.0.1"), ("bare", "10.42.0.2"), ("outdated", "10.32.0.3")]
            .map(|(name, address)| (("shop".to_owned(), name.to_owned()), vec![address.parse().unwrap()]));
        let attached = ["10.42.0.1", "10.32.0.3"].map(|address| address.parse().unwrap()).into();
        let ranges = ["10.42.0.0/16".parse().unwrap()];
        let start = crate::Now::for_test().instant;
        let mut lost = LostPods::default();

        lost.update(&pods.clone().into(), &attached, &ranges, start);
        assert_eq!(lost.warnings(start), []);
        lost.update(&pods.into(), &attached, &ranges, start + LOST_POD_GRACE);
        let warning = lost.warnings(start + LOST_POD_GRACE)[0].to_string();
        assert!(warning.contains("shop/bare, shop/outdated") && !warning.contains("sound"), "{warning}");
        assert!(warning.ends_with("kubectl delete pod -n shop bare outdated"), "{warning}");

        lost.update(&RunningPods::new(), &attached, &ranges, start + LOST_POD_GRACE);
        assert_eq!(lost.warnings(start + LOST_POD_GRACE), []);
    }
}
