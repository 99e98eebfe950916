//! Kubernetes nodes take their peers, policies and pods from the API server, and keep working when that server fails.

use std::fs;
use std::path::Path;
use std::time::Instant;

use serde_json::{Value, json};
use support::api_objects::{prepare, put, remove};
use support::lab::{Lab, PROPAGATION_TIMEOUT, metrics};
use support::{Helper, Outcome, ensure, eventually};
use tempfile::TempDir;

use crate::policy::policies::selector;

/// The address of the API server, which runs on host3. host3 is not a node unless a test adds it.
const SERVER: &str = "198.18.0.3";
/// The variable that the routers get from the chart's Secret.
const PASSWORD: &str = "WEFT_PASSWORD=a-password-for-the-cluster";

/// A lab with a fake Kubernetes API server, which serves the objects in `folder`.
struct Cluster {
    lab: Lab,
    folder: TempDir,
    server: Option<Helper>,
}

/// Creates a cluster with the nodes host1 and host2, and two containers for pods on each. No router runs yet.
fn create_cluster(name: &str) -> Cluster {
    let lab = Lab::bare(name, 3, 2);
    let folder = tempfile::tempdir().unwrap();
    prepare(folder.path(), &[SERVER]);
    let cluster = Cluster { lab, folder, server: None };
    cluster.put_node(1);
    cluster.put_node(2);
    for (name, labels) in [("kube-system", json!({})), ("shop", json!({ "team": "a" })), ("other", json!({}))] {
        let namespace = json!({ "metadata": { "labels": labels } });
        put(cluster.path(), "namespaces", name, &namespace);
    }
    Cluster { server: Some(cluster.start_server()), ..cluster }
}

impl Cluster {
    fn path(&self) -> &Path {
        self.folder.path()
    }

    fn start_server(&self) -> Helper {
        let folder = self.path().to_str().unwrap();
        let address = format!("{SERVER}:6443");
        self.lab.helper("host3", &["api-serve", folder, &address])
    }

    fn put_node(&self, number: u8) {
        let addresses = json!([{ "type": "InternalIP", "address": format!("198.18.0.{number}") }]);
        let node = json!({ "metadata": {}, "status": { "addresses": addresses } });
        put(self.path(), "nodes", &format!("host{number}"), &node);
    }

    fn launch(&self, host: &str) {
        let server = format!("KUBERNETES_SERVICE_HOST={SERVER}");
        let files = format!("--kubernetes-account={}", self.path().display());
        let launch = ["weft", "launch", "--kubernetes", &files];
        let variables = ["env", &server, "KUBERNETES_SERVICE_PORT=6443", PASSWORD];
        self.lab.ok(host, &[&variables[..], &launch].concat());
    }

    /// Creates a pod object in the API server, or replaces its labels. `name` is `NAMESPACE.CONTAINER`.
    fn put_pod(&self, name: &str, host: &str, labels: &Value) {
        let ports = json!([{ "name": "sql", "containerPort": 7001 }]);
        let spec = json!({ "nodeName": host, "containers": [{ "ports": ports }] });
        let pod = json!({ "metadata": { "labels": labels }, "spec": spec });
        put(self.path(), "pods", name, &pod);
    }

    /// Runs the CNI plugin's ADD for a pod on a host. `name` is `NAMESPACE.CONTAINER`.
    fn add(&self, name: &str, host: &str) -> Outcome {
        let (namespace, pod) = name.split_once('.').unwrap();
        let call = format!(
            "ln -sf $(command -v weft) /run/weft-cni; echo '{{\"cniVersion\":\"1.0.0\",\"name\":\"weft\",\"type\":\"weft-cni\"}}' | \
             env CNI_COMMAND=ADD CNI_CONTAINERID=id-{pod} CNI_IFNAME=eth0 CNI_NETNS=/run/netns/{pod} CNI_PATH=/opt/cni/bin \
             'CNI_ARGS=K8S_POD_UID=uid-{pod};K8S_POD_NAMESPACE={namespace};K8S_POD_NAME={pod}' /run/weft-cni"
        );
        self.lab.exec(host, &["sh", "-c", &call])
    }

    /// Repeats the CNI plugin's ADD for a pod until it succeeds, and returns the pod's address.
    fn add_and_wait(&self, name: &str, host: &str) -> String {
        let result = eventually("the pod is on the network", PROPAGATION_TIMEOUT, || {
            let outcome = self.add(name, host);
            ensure(outcome.code == Some(0), format!("{outcome:?}")).map(|()| outcome.stdout)
        });
        let result: Value = serde_json::from_str(&result).unwrap();
        let address = result["ips"][0]["address"].as_str().unwrap();
        address.split('/').next().unwrap().to_owned()
    }

    /// Returns the ports of the address `to` that answer the container `from`, such as `tcp 7001`.
    fn open_ports(&self, from: &str, to: &str) -> Vec<String> {
        let lines = self.lab.task(from, &["ports-reach", to]);
        lines.iter().map(|line| line.replace(&format!("{to} "), "")).collect()
    }

    fn check_open_ports(&self, from: &str, to: &str, ports: &[&str]) -> Result<(), String> {
        let reached = self.open_ports(from, to);
        ensure(reached == ports, format!("{from} reaches {to} at {reached:?}"))
    }
}

/// Returns a policy that admits to `db` only pods of the role `web` in namespaces of team a, at the port named `sql`.
fn policy() -> Value {
    let from =
        json!([{ "namespaceSelector": { "matchLabels": { "team": "a" } }, "podSelector": selector("role", "web") }]);
    json!({ "metadata": { "creationTimestamp": "2026-01-31T12:00:00Z" }, "spec": {
        "podSelector": selector("role", "db"),
        "policyTypes": ["Ingress"],
        "ingress": [{ "from": from, "ports": [{ "protocol": "TCP", "port": "sql" }] }],
    } })
}

#[test]
#[ignore = "needs root"]
fn kubernetes_policies_apply_between_pods_and_survive_an_api_server_outage() {
    let mut cluster = create_cluster("kube-policies");
    put(cluster.path(), "networkpolicies", "shop.db", &policy());
    cluster.put_pod("shop.c1", "host1", &json!({ "role": "web" }));
    cluster.put_pod("other.c2", "host1", &json!({ "role": "web" }));
    cluster.put_pod("shop.c3", "host2", &json!({ "role": "db" }));
    for host in ["host1", "host2"] {
        cluster.launch(host);
    }
    // A peer that is not a node receives no Kubernetes policy.
    cluster.lab.ok("host3", &["env", PASSWORD, "weft", "launch", "host1"]);
    let db = cluster.add_and_wait("shop.c3", "host2");
    let _ports = cluster.lab.helper("c3", &["ports-serve"]);
    cluster.add_and_wait("shop.c1", "host1");
    cluster.add_and_wait("other.c2", "host1");
    eventually("the policy holds", PROPAGATION_TIMEOUT, || cluster.check_open_ports("c1", &db, &["tcp 7001"]));
    assert_eq!(cluster.open_ports("c2", &db), [""; 0]);

    let listed = cluster.lab.ok("host1", &["weft", "policy", "list"]);
    assert!(listed.contains("shop/db") && listed.contains("of Kubernetes"), "{listed}");
    let text = cluster.lab.exec("host1", &["weft", "policy", "remove", "shop/db"]).failure(1);
    assert!(text.contains("kubectl delete networkpolicy -n shop db"), "{text}");
    assert_eq!(cluster.lab.report("host3").policies, 0);

    // Changes of a namespace's labels, of a pod's and of the policy.
    let wait_for_ports = |description: &str, from: &str, ports: &[&str]| {
        let started = Instant::now();
        eventually(description, PROPAGATION_TIMEOUT, || cluster.check_open_ports(from, &db, ports));
        println!("{description}: {:?}", started.elapsed());
    };
    let team = json!({ "metadata": { "labels": { "team": "a" } } });
    put(cluster.path(), "namespaces", "other", &team);
    wait_for_ports("the namespace is selected", "c2", &["tcp 7001"]);
    cluster.put_pod("other.c2", "host1", &json!({ "role": "guest" }));
    wait_for_ports("the pod is not selected any more", "c2", &[]);
    remove(cluster.path(), "networkpolicies", "shop.db");
    wait_for_ports("all is open", "c2", &["tcp 7001", "tcp 7002", "udp 7001"]);
    put(cluster.path(), "networkpolicies", "shop.db", &policy());
    wait_for_ports("the policy is back", "c2", &[]);

    // Without the server the rules stay in force, also across a relaunch, and the status reports the outage.
    drop(cluster.server.take());
    eventually("the fault shows", PROPAGATION_TIMEOUT, || {
        let status = cluster.lab.ok("host2", &["weft", "status"]);
        ensure(status.contains("no news of nodes, pods, namespaces, networkpolicies"), status)
    });
    assert_eq!(metrics(&cluster.lab, "host2")["weft_kubernetes_current{kind=\"pods\"}"], 0);
    for host in ["host1", "host2"] {
        eventually("the policy is on the disk", PROPAGATION_TIMEOUT, || {
            let text = cluster.lab.ok(host, &["cat", "/var/lib/weft/kubernetes.json"]);
            ensure(text.contains("podSelector"), text)
        });
        cluster.lab.crash(host);
        cluster.launch(host);
    }
    eventually("old rules hold", PROPAGATION_TIMEOUT, || cluster.check_open_ports("c1", &db, &["tcp 7001"]));
    assert_eq!(cluster.open_ports("c2", &db), [""; 0]);
    cluster.put_pod("shop.c4", "host2", &json!({ "role": "db" }));
    let started = Instant::now();
    let refused = cluster.add("shop.c4", "host2");
    assert!(refused.stdout.contains("network policies are about the pod shop/c4"), "{refused:?}");
    assert!(started.elapsed() < PROPAGATION_TIMEOUT, "{:?}", started.elapsed());

    // Changes made during the outage apply when the server is back.
    cluster.put_pod("other.c2", "host1", &json!({ "role": "web" }));
    cluster.server = Some(cluster.start_server());
    let late = cluster.add_and_wait("shop.c4", "host2");
    let _more = cluster.lab.helper("c4", &["ports-serve"]);
    eventually("updates arrive again", PROPAGATION_TIMEOUT, || cluster.check_open_ports("c2", &db, &["tcp 7001"]));
    assert_eq!(cluster.open_ports("c3", &late), [""; 0]);
    eventually("nothing is wrong", PROPAGATION_TIMEOUT, || {
        let status = cluster.lab.ok("host2", &["weft", "status"]);
        ensure(!status.contains("no news of"), status)
    });
}

#[test]
#[ignore = "needs root"]
fn addresses_of_a_node_are_taken_over_once_it_is_removed_from_the_cluster() {
    let mut cluster = create_cluster("kube-nodes");
    cluster.put_node(3);
    drop(cluster.server.take());
    for host in ["host1", "host2", "host3"] {
        cluster.launch(host);
    }
    // A router that does not know the other nodes could allocate the same addresses as they do.
    cluster.put_pod("shop.c5", "host3", &json!({}));
    let refused = cluster.add("shop.c5", "host3");
    assert!(refused.stdout.contains("is the API server up"), "{refused:?}");
    let refused = cluster.lab.exec("host3", &["weft", "attach", "--host"]).failure(1);
    assert!(refused.contains("which nodes the Kubernetes cluster has"), "{refused}");
    cluster.server = Some(cluster.start_server());
    cluster.add_and_wait("shop.c5", "host3");
    let owned = |host: &str| {
        let report = cluster.lab.report(host);
        let owners = report.ipam.unwrap().owners.into_iter();
        let mut owners: Vec<_> = owners.filter(|owner| owner.addresses > 0).map(|owner| owner.nickname).collect();
        owners.sort();
        owners
    };
    eventually("all own something", PROPAGATION_TIMEOUT, || {
        let owned = owned("host1");
        ensure(owned == ["host1", "host2", "host3"], format!("{owned:?}"))
    });

    // Wait until host1 has saved which node each peer runs on.
    eventually("the nodes of all peers are saved", PROPAGATION_TIMEOUT * 2, || {
        let state = cluster.lab.ok("host1", &["cat", "/var/lib/weft/state.json"]);
        let nodes = serde_json::from_str::<Value>(&state).unwrap()["kubernetes_nodes"].clone();
        ensure(nodes.as_object().is_some_and(|nodes| nodes.len() == 3), nodes)
    });

    let router = cluster.lab.ok("host3", &["cat", "/run/weft/weft.pid"]);
    cluster.lab.ok("host3", &["kill", "-9", router.trim()]);
    eventually("host3 is unreachable", PROPAGATION_TIMEOUT * 3, || {
        let report = cluster.lab.report("host1");
        ensure(report.ipam.unwrap().owners.iter().any(|owner| !owner.reachable), "all owners are reachable")
    });

    // After a relaunch host1 must still know the node of the dead peer.
    cluster.lab.crash("host1");
    cluster.launch("host1");
    assert_eq!(owned("host2").len(), 3);
    remove(cluster.path(), "nodes", "host3");
    eventually("its addresses are taken over", PROPAGATION_TIMEOUT * 6, || {
        for host in ["host1", "host2"] {
            let owned = owned(host);
            ensure(owned == ["host1", "host2"], format!("{host}: {owned:?}"))?;
        }
        Ok::<_, String>(())
    });
    let targets = cluster.lab.ok("host1", &["weft", "status", "targets"]);
    assert_eq!(targets.trim(), "198.18.0.2");
}

/// A runner of `weft setup kubernetes --stay`, the command of weft's own pod on each node.
struct Installer<'a> {
    cluster: &'a Cluster,
    /// The directory that stands in for the host's CNI plugin and configuration directories.
    host: TempDir,
}

impl Installer<'_> {
    fn start(&self) {
        let host = self.host.path().display();
        let account = self.cluster.path().display();
        let start = format!(
            "export KUBERNETES_SERVICE_HOST={SERVER} KUBERNETES_SERVICE_PORT=6443
             weft setup kubernetes --stay --bin-dir {host}/bin --conf-dir {host}/net.d --kubernetes-account {account} \
             >{host}/log 2>&1 & echo $! >{host}/pid"
        );
        self.cluster.lab.ok("host1", &["sh", "-ec", &start]);
    }

    fn log(&self) -> String {
        fs::read_to_string(self.host.path().join("log")).unwrap_or_default()
    }

    fn wait_for_log(&self, text: &str) {
        eventually(&format!("the installer logs {text:?}"), PROPAGATION_TIMEOUT, || {
            ensure(self.log().contains(text), self.log())
        });
    }

    /// Stops the installer, and returns whether the CNI network configuration still exists.
    fn stop_leaves_network(&self) -> bool {
        let host = self.host.path().display();
        let end = format!("kill $(cat {host}/pid); while kill -0 $(cat {host}/pid); do sleep 0.05; done 2>/dev/null");
        self.cluster.lab.ok("host1", &["sh", "-c", &end]);
        self.network().is_some()
    }

    fn network(&self) -> Option<Value> {
        let text = fs::read_to_string(self.host.path().join("net.d/10-weft.conflist")).ok()?;
        Some(serde_json::from_str(&text).unwrap())
    }
}

#[test]
#[ignore = "needs root and br_netfilter"]
fn the_cni_network_is_installed_after_the_router_starts_and_removed_with_weft() {
    let cluster = create_cluster("kube-setup");
    let installer = Installer { cluster: &cluster, host: tempfile::tempdir().unwrap() };
    installer.start();
    installer.wait_for_log("waiting for the router");
    assert_eq!(installer.network(), None);
    cluster.launch("host1");
    cluster.launch("host2");
    installer.wait_for_log("are in place");
    let network = installer.network().unwrap();
    // Call the plugin as a container runtime would: with the name and version of the network added.
    let mut plugin = network["plugins"][0].clone();
    plugin["name"] = network["name"].clone();
    plugin["cniVersion"] = network["cniVersion"].clone();
    let program = installer.host.path().join("bin/weft-cni");
    let call = format!(
        "echo '{plugin}' | env CNI_COMMAND=ADD CNI_CONTAINERID=id-c1 CNI_IFNAME=eth0 CNI_NETNS=/run/netns/c1 \
         CNI_PATH=/opt/cni/bin {}",
        program.display()
    );
    let result = cluster.lab.ok("host1", &["sh", "-c", &call]);
    let result: Value = serde_json::from_str(&result).unwrap();
    let gateway = result["routes"][0]["gw"].as_str().unwrap();
    assert!(cluster.lab.ok("host1", &["weft", "ps"]).contains(gateway));

    // The network calls `portmap` through weft's wrapper, which passes on a CNI version that every `portmap` supports.
    let bin = installer.host.path().join("bin");
    let call = format!(
        r#"cd {}; printf '#!/bin/sh\ntee asked' >portmap; chmod +x portmap
        echo '{{"cniVersion":"1.1.0"}}' | env CNI_COMMAND=ADD CNI_PATH=. ./weft-portmap; cat asked"#,
        bin.display()
    );
    assert_eq!(cluster.lab.ok("host1", &["sh", "-ec", &call]), r#"{"cniVersion":"1.1.0"}{"cniVersion":"1.0.0"}"#);

    fs::remove_dir_all(installer.host.path().join("net.d")).unwrap();
    eventually("the network is put back", PROPAGATION_TIMEOUT, || {
        ensure(installer.network().is_some(), installer.log())
    });

    // An ordinary stop, as for an upgrade or a reboot, leaves the network in place.
    assert!(installer.stop_leaves_network());
    installer.start();
    installer.wait_for_log("are in place");
    fs::write(cluster.path().join("fault"), "403").unwrap();
    cluster.lab.ok("host1", &["weft", "stop"]);
    assert!(!installer.stop_leaves_network());
    assert!(program.exists(), "pods cannot end without it");
    assert!(installer.log().contains("was removed from the cluster"));
}

/// Returns whether the metrics of host1 show it as ready.
fn is_ready(cluster: &Cluster) -> bool {
    metrics(&cluster.lab, "host1")["weft_ready"] == 1
}

#[test]
#[ignore = "needs root"]
fn a_router_is_not_ready_before_it_knows_the_nodes() {
    let mut cluster = create_cluster("kube-ready");
    cluster.server.take().unwrap().end();
    cluster.launch("host1");

    assert!(!is_ready(&cluster));
    cluster.server = Some(cluster.start_server());
    cluster.launch("host2");
    eventually("the router is ready", PROPAGATION_TIMEOUT * 2, || ensure(is_ready(&cluster), "no"));
}

#[test]
#[ignore = "needs root"]
fn a_kubernetes_node_refuses_to_start_with_an_empty_password() {
    let manifest = include_str!("../../../dist/kubernetes.yaml");
    assert!(manifest.contains(r#"{"secretKeyRef":{"key":"password","name":"weft"}}"#));
    let lab = Lab::bare("nosecret", 1, 0);
    let launch = ["env", "WEFT_PASSWORD=", "weft", "launch", "--kubernetes"];
    let stderr = lab.exec("host1", &launch).failure(1);
    assert!(stderr.contains("WEFT_PASSWORD is empty"), "{stderr}");
}
