//! Helm's usual commands in awkward orders. Each is judged by the traffic between pods.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use support::{ensure, eventually};
use tempfile::TempDir;

use super::cluster::{CLUSTER_TIMEOUT, Cluster};
use super::lifecycle::{CHART, passwords, replace_password, wait_for_rollout};
use super::manual;
use super::outside::PASSWORD;
use super::services::create_pods;
use super::silence::measure_silence;

/// Changes the password together with a rollout, so that the first new pod has it before any kubelet has renewed its
/// copy of the Secret.
pub(crate) fn new_password_with_rollout(cluster: &Cluster) -> String {
    let lost = replace_password(cluster, || {
        let values = format!("password.value=rolled-{PASSWORD},podAnnotations.round=second");
        cluster.helm(&format!("upgrade weft {CHART} --reuse-values --set {values}"));
        wait_for_rollout(cluster);
    });
    check_service(cluster);
    format!(": {lost}")
}

/// Checks that neither a rollback, nor an upgrade with the values that it brought back, restores a retired password.
pub(crate) fn rollback_after_change(cluster: &Cluster) -> String {
    cluster.helm(&format!("upgrade weft {CHART} --reuse-values --set podAnnotations.round=third"));
    wait_for_rollout(cluster);
    let change = json!({ "stringData": { "password": format!("by-hand-{PASSWORD}") } });
    replace_password(cluster, || drop(cluster.kubectl(&format!("patch secret -n kube-system weft -p {change}"))));
    let changed = (password(cluster, "weft"), passwords(cluster, "n1"));
    let lost = measure_silence(cluster, || {
        cluster.helm("rollback weft");
        wait_for_rollout(cluster);
        cluster.helm(&format!("upgrade weft {CHART} --reuse-values"));
    });
    assert!(lost.is_none(), "{lost:?}");
    assert_eq!((password(cluster, "weft"), passwords(cluster, "n1")), changed);
    check_service(cluster);
    format!(": {lost}")
}

/// Checks that an upgrade keeps the Secret. Helm deletes objects that the next revision lacks, and the Secret was part
/// of the revisions of chart 0.2.0.
pub(crate) fn upgrade_keeps_secret(cluster: &Cluster) -> String {
    let chart = TempDir::with_prefix("weft-chart-").unwrap();
    fs::create_dir(chart.path().join("templates")).unwrap();
    for file in ["Chart.yaml", "values.yaml"] {
        fs::copy(Path::new(CHART).join(file), chart.path().join(file)).unwrap();
    }
    let earlier =
        json!({ "apiVersion": "v1", "kind": "Secret", "metadata": { "name": "kept" }, "data": { "password": "b2xk" } });
    let present = fs::read_to_string(Path::new(CHART).join("templates/secret.yaml")).unwrap();
    for template in [&earlier.to_string(), &present, &present] {
        fs::write(chart.path().join("templates/secret.yaml"), template).unwrap();
        cluster.helm(&format!("upgrade --install kept {} --set password.secret=kept", chart.path().display()));
        assert_eq!(password(cluster, "kept"), "b2xk");
    }
    String::new()
}

/// Reinstalls weft. `weft check` must name the pods that lost their interfaces, and the command that it suggests must
/// repair them.
pub(crate) fn reinstall(cluster: &Cluster) -> String {
    cluster.helm("uninstall weft");
    eventually("the pods have lost their network", CLUSTER_TIMEOUT, || {
        let links = ["a", "b", "d"].map(|pod| cluster.in_pod(pod, "ip -o link").stdout).concat();
        ensure(!links.contains("eth0"), links)
    });

    cluster.helm(&format!("install weft {CHART}"));
    wait_for_rollout(cluster);
    let report = eventually("`weft check` names the pods", CLUSTER_TIMEOUT, || {
        let report = cluster.try_weft("n1", "check").stdout;
        let are_named = ["default/a, default/c", "default/b", "default/d"].iter().all(|pods| report.contains(pods));
        ensure(are_named, &report).map(|()| report)
    });

    for (_, command) in report.lines().filter_map(|line| line.split_once("Replace them: kubectl ")) {
        cluster.kubectl(command.trim());
    }
    // No controller recreates the deleted pods.
    create_pods(cluster);
    check_service(cluster);
    eventually("no pod is named any more", CLUSTER_TIMEOUT, || {
        let report = cluster.try_weft("n1", "check").stdout;
        ensure(!report.contains("default/"), report)
    });
    let listed = cluster.weft("n1", "ps --all");
    assert!(listed.contains("default/a ") && listed.contains("default/b "), "{listed}");
    String::new()
}

/// Checks that the manual's command turns an installation from the plain manifest into a Helm release.
pub(crate) fn adopt_manifest(cluster: &Cluster) -> String {
    let before = passwords(cluster, "n1");
    let lost = measure_silence(cluster, || {
        cluster.helm(&manual::helm_arguments("upgrade --install"));
        wait_for_rollout(cluster);
    });
    assert!(lost.is_none(), "{lost:?}");
    assert_eq!(passwords(cluster, "n1"), before);
    check_service(cluster);
    format!(": {lost}")
}

fn password(cluster: &Cluster, secret: &str) -> Value {
    cluster.get(&format!("secret -n kube-system {secret}"))["data"]["password"].take()
}

/// Checks that the Service `b` has its pod as its endpoint, and that a pod on another node reaches it.
fn check_service(cluster: &Cluster) {
    cluster.wait_for_endpoints("b", &["b"]);
    cluster.observed_source("a", &cluster.service_addresses("b")[0].to_string(), 80);
}
