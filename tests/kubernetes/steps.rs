//! The steps that run on each cluster, in order. A step fails by panicking, and returns figures for its line of output.

use serde_json::json;
use support::bed::PROPAGATION_TIMEOUT;
use support::{ensure, eventually};

use super::cluster::Cluster;
use super::{crowd, helm, k3s, lifecycle, outages, outside, policies, rollouts, services};

/// One named check on a running cluster.
pub(crate) struct Step {
    pub(crate) name: &'static str,
    /// True if later steps depend on this one, so that it runs whichever steps are selected.
    pub(crate) is_required: bool,
    pub(crate) run: fn(&Cluster) -> String,
}

impl Step {
    /// Returns whether the step's name contains one of these comma-separated words.
    pub(crate) fn matches(&self, words: &str) -> bool {
        words.split(',').any(|word| self.name.contains(word))
    }
}

pub(crate) const KUBEADM: &[Step] = &[
    required("nodes become ready by `helm install`", lifecycle::install),
    required("server pods and Services start", services::create_pods),
    step("ClusterIP, NodePort and hostPort", services::all_paths_are_open),
    step("the same with default deny", services::with_default_deny),
    step("policies mean what the API says", policies::check_all_cases),
    step("a ClusterNetworkPolicy", policies::cluster_network_policy),
    step("Prometheus finds the metrics once they are enabled", metrics),
    step("NetworkUnavailable is cleared", network_unavailable_is_cleared),
    step("containers of podman and Docker", outside::join),
    step("`helm upgrade`", lifecycle::upgrade),
    step("`kubectl rollout restart` under load", rollouts::restart_under_load),
    step("the Secret changes", lifecycle::rotate),
    step("Helm: a new password together with a rollout", helm::new_password_with_rollout),
    step("Helm: a rollback after the Secret was changed", helm::rollback_after_change),
    step("Helm: an upgrade keeps the Secret of chart 0.2.0", helm::upgrade_keeps_secret),
    step("the router restarts", lifecycle::restart),
    step("its pod is deleted by force", lifecycle::delete_by_force),
    step("a router is gone", outages::router_is_gone),
    step("200 pods at once", crowd::create_and_delete),
    step("Helm: a reinstallation", helm::reinstall),
    step("`helm uninstall` leaves nothing", lifecycle::uninstall),
    step("Helm: from the plain manifest", helm::adopt_manifest),
    step("two nodes are off, and the third restarts", outages::last_node_restarts),
    step("nodes are removed from the cluster", lifecycle::lose_nodes),
];

pub(crate) const K3S: &[Step] = &[
    required("k3s: the manual's line installs it", k3s::install),
    step("k3s: pods reach Services and cluster DNS", k3s::pods_reach_services),
    step("k3s: one of two nodes has a closed port", outages::port_is_closed),
];

const fn step(name: &'static str, run: fn(&Cluster) -> String) -> Step {
    Step { name, is_required: false, run }
}

const fn required(name: &'static str, run: fn(&Cluster) -> String) -> Step {
    Step { name, is_required: true, run }
}

/// Checks that a pod cannot read the metrics until the chart's value asks for them. Each node is then an endpoint of the
/// metrics Service, and serves a pod the metrics but not the report.
fn metrics(cluster: &Cluster) -> String {
    let refusal = cluster.in_pod("b", "wget -qO- http://10.88.0.1:6782/metrics").any_failure();
    assert!(refusal.contains("refused"), "{refusal}");
    cluster.helm(&format!("upgrade weft {} --reuse-values --set metrics.enabled=true", lifecycle::CHART));
    lifecycle::wait_for_rollout(cluster);

    let slices = cluster.get("endpointslices -n kube-system -l kubernetes.io/service-name=weft-metrics");
    let endpoints = slices["items"][0]["endpoints"].as_array().unwrap();
    let port = &slices["items"][0]["ports"][0]["port"];
    assert_eq!(endpoints.len(), cluster.nodes.len(), "{slices}");
    for endpoint in endpoints {
        let address = endpoint["addresses"][0].as_str().unwrap();
        let fetch = format!("wget -qO- http://{address}:{port}");
        assert!(cluster.in_pod("b", &format!("{fetch}/metrics")).success().contains("weft_ready 1"));
        assert!(cluster.in_pod("b", &format!("{fetch}/report")).any_failure().contains("400"));
    }
    String::new()
}

fn network_unavailable_is_cleared(cluster: &Cluster) -> String {
    let set = json!({ "status": { "conditions": [{ "type": "NetworkUnavailable", "status": "True" }] } });
    cluster.kubectl(&format!("patch node n2 --subresource=status -p {set}"));
    cluster.kubectl("wait node/n2 --for=condition=NetworkUnavailable=False --timeout=30s");
    eventually("the taint is gone", PROPAGATION_TIMEOUT, || {
        let taints = cluster.get("node n2")["spec"]["taints"].take();
        ensure(taints.is_null(), taints)
    });
    String::new()
}
