//! weft comes to the cluster, changes and goes.

use std::time::{Duration, Instant};

use serde_json::Value;
use support::bed::SOON;
use support::{ensure, eventually};

use super::cluster::{Cluster, LONG};
use super::outside::PASSWORD;
use super::pods::server;
use super::silence::{Silence, silence};

pub(crate) const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/dist/helm/weft");

/// The range comes from kube-proxy's settings.
pub(crate) fn install(cluster: &Cluster) -> String {
    let begin = Instant::now();
    cluster.helm(&format!("install weft {CHART} --set password.value={PASSWORD}"));
    cluster.nodes_are_ready(true);
    roll_out(cluster);
    format!(": after {:.1} s", begin.elapsed().as_secs_f64())
}

pub(crate) fn roll_out(cluster: &Cluster) {
    cluster.kubectl(&format!("rollout status -n kube-system daemonset/weft --timeout={}s", LONG.as_secs()));
}

pub(crate) fn restart(cluster: &Cluster) -> String {
    let lost = silence(cluster, || {
        let router = cluster.router("n1");
        cluster.try_kubectl(&format!("exec -n kube-system {router} -c weft -- busybox kill 1"));
    });
    assert!(lost.same_node.is_zero(), "{lost:?}");
    format!(": {lost}")
}

/// The password stays, though it is not given again.
pub(crate) fn upgrade(cluster: &Cluster) -> String {
    let addresses = || ["a", "b", "c"].map(|pod| cluster.addresses(pod));
    let password = || cluster.get("secret -n kube-system weft")["data"].take();
    let before = (addresses(), password());
    let lost = silence(cluster, || {
        cluster.helm(&format!("upgrade weft {CHART} --reset-values --set resources.requests.cpu=60m"));
        roll_out(cluster);
    });
    assert!(lost.is_none(), "{lost:?}");
    assert_eq!(before, (addresses(), password()));
    format!(": {lost}")
}

pub(crate) fn rotate(cluster: &Cluster) -> String {
    let lost = replace_password(cluster, || {
        cluster.helm(&format!("upgrade weft {CHART} --reuse-values --set password.value=new-{PASSWORD}"));
    });
    format!(": {lost}")
}

/// Waits until a `change` has replaced the password on all nodes, which must cost no packet.
pub(crate) fn replace_password(cluster: &Cluster, change: impl FnOnce()) -> Silence {
    let old = passwords(cluster, "n1");
    let lost = silence(cluster, || {
        change();
        for node in &cluster.nodes {
            eventually("the new password is the only one", LONG, || {
                let now = passwords(cluster, node);
                ensure(now.len() == 1 && now != old, format!("{now:?}"))
            });
        }
    });
    assert!(lost.is_none(), "{lost:?}");
    lost
}

/// The ids of the passwords that a node accepts.
pub(crate) fn passwords(cluster: &Cluster, node: &str) -> Vec<Value> {
    let all: Value = serde_json::from_str(&cluster.weft(node, "password list --json")).unwrap();
    all["passwords"].as_array().unwrap().iter().map(|password| password["id"].clone()).collect()
}

/// Its token ends as when weft is removed, and its successor cannot start.
pub(crate) fn delete_by_force(cluster: &Cluster) -> String {
    let router = cluster.router("n1");
    cluster.helm(&format!("upgrade weft {CHART} --reuse-values --set image.tag=missing,image.pullPolicy=Never"));
    cluster.kubectl(&format!("delete pod -n kube-system {router} --force"));
    eventually("its containers have ended", LONG, || {
        let left = cluster.on("n1", "pgrep -ax weft").stdout;
        ensure(left.is_empty(), left)
    });
    cluster.seen("a", &cluster.addresses("c")[0].to_string(), 80);
    cluster.helm("rollback weft");
    roll_out(cluster);
    cluster.seen("a", "b", 80);
    String::new()
}

/// Their addresses are given out by the node that is left.
pub(crate) fn lose_nodes(cluster: &Cluster) -> String {
    let begin = Instant::now();
    cluster.power_off("n2");
    cluster.power_off("n3");
    cluster.kubectl("delete node n2 n3");
    eventually("nobody waits for their addresses", LONG, || {
        let ipam = cluster.weft("n1", "status ipam");
        ensure(ipam.matches("100.0% of total").count() == 2, ipam)
    });
    format!(": their addresses are free after {:.0} s", begin.elapsed().as_secs_f64())
}

/// Then the plain manifest makes a new network.
pub(crate) fn uninstall(cluster: &Cluster) -> String {
    cluster.kubectl("delete pods --all");
    cluster.helm("uninstall weft");
    let traces = "ip -o link; ip rule; nft list tables; iptables -S; ip6tables -S; \
        find /etc/cni /opt/cni /run/weft /var/lib/weft -type f; pgrep -ax weft";
    for node in &cluster.nodes {
        eventually(&format!("nothing is left on {node}"), SOON + Duration::from_secs(30), || {
            let left = cluster.on(node, &format!("({traces}) | grep weft")).stdout;
            ensure(left.is_empty(), left)
        });
    }
    cluster.nodes_are_ready(false);
    let image = concat!("weft:", env!("CARGO_PKG_VERSION"));
    cluster.kubectl("delete secret weft -n kube-system");
    cluster.kubectl(&format!("create secret generic weft -n kube-system --from-literal=password={PASSWORD}"));
    cluster.apply(&include_str!("../../dist/kubernetes.yaml").replace("weft:latest", image));
    cluster.nodes_are_ready(true);
    cluster.make(&[server("a", "n1", None), server("b", "n2", None), server("c", "n1", None)]);
    cluster.seen("a", "b", 80);
    String::new()
}
