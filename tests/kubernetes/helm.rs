//! Helm's usual commands in awkward orders. Each is judged by the traffic between pods.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use support::{ensure, eventually};
use tempfile::TempDir;

use super::cluster::{Cluster, LONG};
use super::lifecycle::{CHART, passwords, replace_password, roll_out};
use super::manual;
use super::outside::PASSWORD;
use super::services::make_pods;
use super::silence::silence;

/// The first new pod has the new password before any kubelet has renewed its copy of the Secret.
pub(crate) fn new_password_with_rollout(cluster: &Cluster) -> String {
    let lost = replace_password(cluster, || {
        let values = format!("password.value=rolled-{PASSWORD},podAnnotations.round=second");
        cluster.helm(&format!("upgrade weft {CHART} --reuse-values --set {values}"));
        roll_out(cluster);
    });
    service_answers(cluster);
    format!(": {lost}")
}

/// Neither the rollback, nor an upgrade with the values that it has brought back, restores a retired password.
pub(crate) fn rollback_after_change(cluster: &Cluster) -> String {
    cluster.helm(&format!("upgrade weft {CHART} --reuse-values --set podAnnotations.round=third"));
    roll_out(cluster);
    let change = json!({ "stringData": { "password": format!("by-hand-{PASSWORD}") } });
    replace_password(cluster, || drop(cluster.kubectl(&format!("patch secret -n kube-system weft -p {change}"))));
    let changed = (password(cluster, "weft"), passwords(cluster, "n1"));
    let lost = silence(cluster, || {
        cluster.helm("rollback weft");
        roll_out(cluster);
        cluster.helm(&format!("upgrade weft {CHART} --reuse-values"));
    });
    assert!(lost.is_none(), "{lost:?}");
    assert_eq!((password(cluster, "weft"), passwords(cluster, "n1")), changed);
    service_answers(cluster);
    format!(": {lost}")
}

/// Helm deletes what a revision had and the next one lacks, and the Secret was part of the revisions of chart 0.2.0.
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

/// The pods that have lost their interfaces are named, and the command that is named with them mends them.
pub(crate) fn reinstall(cluster: &Cluster) -> String {
    cluster.helm("uninstall weft");
    eventually("the pods have lost their network", LONG, || {
        let links = ["a", "b", "d"].map(|pod| cluster.inside(pod, "ip -o link").stdout).concat();
        ensure(!links.contains("eth0"), links)
    });
    cluster.helm(&format!("install weft {CHART}"));
    roll_out(cluster);
    let report = eventually("`weft check` names the pods", LONG, || {
        let report = cluster.try_weft("n1", "check").stdout;
        let are_named = ["default/a, default/c", "default/b", "default/d"].iter().all(|pods| report.contains(pods));
        ensure(are_named, &report).map(|()| report)
    });
    for (_, command) in report.lines().filter_map(|line| line.split_once("Replace them: kubectl ")) {
        cluster.kubectl(command.trim());
    }
    // They belong to no controller that would make them again.
    make_pods(cluster);
    service_answers(cluster);
    eventually("no pod is named any more", LONG, || {
        let report = cluster.try_weft("n1", "check").stdout;
        ensure(!report.contains("default/"), report)
    });
    let listed = cluster.weft("n1", "ps --all");
    assert!(listed.contains("default/a ") && listed.contains("default/b "), "{listed}");
    String::new()
}

/// The manual's line turns an installation by the plain manifest into a release.
pub(crate) fn adopt_manifest(cluster: &Cluster) -> String {
    let before = passwords(cluster, "n1");
    let lost = silence(cluster, || {
        cluster.helm(&manual::helm_arguments("upgrade --install"));
        roll_out(cluster);
    });
    assert!(lost.is_none(), "{lost:?}");
    assert_eq!(passwords(cluster, "n1"), before);
    service_answers(cluster);
    format!(": {lost}")
}

fn password(cluster: &Cluster, secret: &str) -> Value {
    cluster.get(&format!("secret -n kube-system {secret}"))["data"]["password"].take()
}

/// The Service `b` has its pod as its endpoint, and a pod of another node reaches it.
fn service_answers(cluster: &Cluster) {
    cluster.has_endpoints("b", &["b"]);
    cluster.seen("a", &cluster.service_addresses("b")[0].to_string(), 80);
}
