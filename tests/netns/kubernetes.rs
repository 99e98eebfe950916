//! Nodes of a Kubernetes cluster: peers, policies and pods as the API server has them, whatever becomes of that.

use std::fs;
use std::path::Path;
use std::time::Instant;

use serde_json::{Value, json};
use support::api_objects::{prepare, put, remove};
use support::lab::{Lab, SOON, metrics};
use support::{Helper, Outcome, ensure, eventually};
use tempfile::TempDir;

/// The API server is on `host3`, which is no node.
const SERVER: &str = "198.18.0.3";

struct Bed {
    lab: Lab,
    folder: TempDir,
    server: Option<Helper>,
}

/// A cluster with the nodes `host1` and `host2`, and two containers for pods on each; no router runs yet.
fn bed(name: &str) -> Bed {
    let lab = Lab::bare(name, 3, 2);
    let folder = tempfile::tempdir().unwrap();
    prepare(folder.path(), &[SERVER]);
    let bed = Bed { lab, folder, server: None };
    bed.node(1);
    bed.node(2);
    for (name, labels) in [("kube-system", json!({})), ("shop", json!({ "team": "a" })), ("other", json!({}))] {
        let namespace = json!({ "metadata": { "labels": labels } });
        put(bed.path(), "namespaces", name, &namespace);
    }
    Bed { server: Some(bed.serve()), ..bed }
}

impl Bed {
    fn path(&self) -> &Path {
        self.folder.path()
    }

    fn serve(&self) -> Helper {
        let (folder, at) = (self.path().to_str().unwrap(), format!("{SERVER}:6443"));
        self.lab.helper("host3", &["api-serve", folder, &at])
    }

    fn node(&self, number: u8) {
        let addresses = json!([{ "type": "InternalIP", "address": format!("198.18.0.{number}") }]);
        let node = json!({ "metadata": {}, "status": { "addresses": addresses } });
        put(self.path(), "nodes", &format!("host{number}"), &node);
    }

    fn launch(&self, host: &str) {
        let server = format!("KUBERNETES_SERVICE_HOST={SERVER}");
        let files = format!("--kubernetes-account={}", self.path().display());
        let launch = ["weft", "launch", "--kubernetes", &files];
        let variables = ["env", &server, "KUBERNETES_SERVICE_PORT=6443"];
        self.lab.ok(host, &[&variables[..], &launch].concat());
    }

    /// Makes a pod of a container of the lab, or changes its labels.
    fn pod(&self, name: &str, host: &str, labels: &Value) {
        let ports = json!([{ "name": "sql", "containerPort": 7001 }]);
        let spec = json!({ "nodeName": host, "containers": [{ "ports": ports }] });
        let pod = json!({ "metadata": { "labels": labels }, "spec": spec });
        put(self.path(), "pods", name, &pod);
    }

    /// Has the plugin put a pod on the network; `name` is `NAMESPACE.CONTAINER`.
    fn add(&self, name: &str, host: &str) -> Outcome {
        let (namespace, pod) = name.split_once('.').unwrap();
        let call = format!(
            "ln -sf $(command -v weft) /run/weft-cni; echo '{{\"cniVersion\":\"1.0.0\",\"name\":\"weft\",\"type\":\"weft-cni\"}}' | \
             env CNI_COMMAND=ADD CNI_CONTAINERID=id-{pod} CNI_IFNAME=eth0 CNI_NETNS=/run/netns/{pod} CNI_PATH=/opt/cni/bin \
             'CNI_ARGS=K8S_POD_UID=uid-{pod};K8S_POD_NAMESPACE={namespace};K8S_POD_NAME={pod}' /run/weft-cni"
        );
        self.lab.exec(host, &["sh", "-c", &call])
    }

    /// The same, which must succeed; its address.
    fn added(&self, name: &str, host: &str) -> String {
        let result = eventually("the pod is on the network", SOON, || {
            let outcome = self.add(name, host);
            ensure(outcome.code == Some(0), format!("{outcome:?}")).map(|()| outcome.stdout)
        });
        let result: Value = serde_json::from_str(&result).unwrap();
        let address = result["ips"][0]["address"].as_str().unwrap();
        address.split('/').next().unwrap().to_owned()
    }

    /// At which ports a pod answers to another one.
    fn reaches(&self, from: &str, to: &str) -> Vec<String> {
        let reached = self.lab.task(from, &["ports-reach", to]);
        let reached = reached.iter().map(|line| line.replace(&format!("{to} "), ""));
        reached.collect()
    }

    fn reaches_at(&self, from: &str, to: &str, ports: &[&str]) -> Result<(), String> {
        let reached = self.reaches(from, to);
        ensure(reached == ports, format!("{from} reaches {to} at {reached:?}"))
    }
}

/// Who may reach `db`: pods of the role `web` in namespaces of team a, at the port it calls `sql`.
fn policy() -> Value {
    let role = |role: &str| json!({ "matchLabels": { "role": role } });
    let from = json!([{ "namespaceSelector": { "matchLabels": { "team": "a" } }, "podSelector": role("web") }]);
    json!({ "metadata": { "creationTimestamp": "2026-01-31T12:00:00Z" }, "spec": {
        "podSelector": role("db"),
        "policyTypes": ["Ingress"],
        "ingress": [{ "from": from, "ports": [{ "protocol": "TCP", "port": "sql" }] }],
    } })
}

#[test]
fn policies_of_the_api_server_hold_between_pods_and_outlast_it() {
    let mut bed = bed("kube-policies");
    put(bed.path(), "networkpolicies", "shop.db", &policy());
    bed.pod("shop.c1", "host1", &json!({ "role": "web" }));
    bed.pod("other.c2", "host1", &json!({ "role": "web" }));
    bed.pod("shop.c3", "host2", &json!({ "role": "db" }));
    for host in ["host1", "host2"] {
        bed.launch(host);
    }
    // A peer that is no node hears of no policy.
    bed.lab.ok("host3", &["weft", "launch", "host1"]);
    let db = bed.added("shop.c3", "host2");
    let _ports = bed.lab.helper("c3", &["ports-serve"]);
    bed.added("shop.c1", "host1");
    bed.added("other.c2", "host1");
    eventually("the policy holds", SOON, || bed.reaches_at("c1", &db, &["tcp 7001"]));
    assert_eq!(bed.reaches("c2", &db), [""; 0]);

    let listed = bed.lab.ok("host1", &["weft", "policy", "list"]);
    assert!(listed.contains("shop/db") && listed.contains("of Kubernetes"), "{listed}");
    let kept = bed.lab.exec("host1", &["weft", "policy", "remove", "shop/db"]).failure(1);
    assert!(kept.contains("kubectl delete networkpolicy -n shop db"), "{kept}");
    assert_eq!(bed.lab.report("host3").policies, 0);

    // Changes of a namespace's labels, of a pod's and of the policy.
    let promptly = |what: &str, from: &str, ports: &[&str]| {
        let begin = Instant::now();
        eventually(what, SOON, || bed.reaches_at(from, &db, ports));
        println!("{what}: {:?}", begin.elapsed());
    };
    let team = json!({ "metadata": { "labels": { "team": "a" } } });
    put(bed.path(), "namespaces", "other", &team);
    promptly("the namespace is selected", "c2", &["tcp 7001"]);
    bed.pod("other.c2", "host1", &json!({ "role": "guest" }));
    promptly("the pod is not selected any more", "c2", &[]);
    remove(bed.path(), "networkpolicies", "shop.db");
    promptly("all is open", "c2", &["tcp 7001", "tcp 7002", "udp 7001"]);
    put(bed.path(), "networkpolicies", "shop.db", &policy());
    promptly("the policy is back", "c2", &[]);

    // Without the server all stays as it is, also for a router that starts anew, and everybody can see why.
    drop(bed.server.take());
    eventually("the fault shows", SOON, || {
        let status = bed.lab.ok("host2", &["weft", "status"]);
        ensure(status.contains("no news of nodes, pods, namespaces, networkpolicies"), status)
    });
    assert_eq!(metrics(&bed.lab, "host2")["weft_kubernetes_current{kind=\"pods\"}"], 0);
    for host in ["host1", "host2"] {
        eventually("the policy is on the disk", SOON, || {
            let kept = bed.lab.ok(host, &["cat", "/var/lib/weft/kubernetes.json"]);
            ensure(kept.contains("podSelector"), kept)
        });
        bed.lab.crash(host);
        bed.launch(host);
    }
    eventually("old rules hold", SOON, || bed.reaches_at("c1", &db, &["tcp 7001"]));
    assert_eq!(bed.reaches("c2", &db), [""; 0]);
    bed.pod("shop.c4", "host2", &json!({ "role": "db" }));
    let begin = Instant::now();
    let refused = bed.add("shop.c4", "host2");
    assert!(refused.stdout.contains("network policies are about the pod shop/c4"), "{refused:?}");
    assert!(begin.elapsed() < SOON, "{:?}", begin.elapsed());

    // What has changed meanwhile holds when it is back.
    bed.pod("other.c2", "host1", &json!({ "role": "web" }));
    bed.server = Some(bed.serve());
    let late = bed.added("shop.c4", "host2");
    let _more = bed.lab.helper("c4", &["ports-serve"]);
    eventually("news come again", SOON, || bed.reaches_at("c2", &db, &["tcp 7001"]));
    assert_eq!(bed.reaches("c3", &late), [""; 0]);
    eventually("nothing is wrong", SOON, || {
        let status = bed.lab.ok("host2", &["weft", "status"]);
        ensure(!status.contains("no news of"), status)
    });
}

#[test]
fn nodes_come_and_go_and_the_addresses_of_one_that_is_removed_are_free() {
    let mut bed = bed("kube-nodes");
    bed.node(3);
    drop(bed.server.take());
    for host in ["host1", "host2", "host3"] {
        bed.launch(host);
    }
    // Who does not know of the others would give out the same addresses as they.
    bed.pod("shop.c5", "host3", &json!({}));
    let refused = bed.add("shop.c5", "host3");
    assert!(refused.stdout.contains("is the API server up"), "{refused:?}");
    let refused = bed.lab.exec("host3", &["weft", "attach", "--host"]).failure(1);
    assert!(refused.contains("which nodes the Kubernetes cluster has"), "{refused}");
    bed.server = Some(bed.serve());
    bed.added("shop.c5", "host3");
    let owned = |host: &str| {
        let report = bed.lab.report(host);
        let owners = report.ipam.unwrap().owners.into_iter();
        let mut owners: Vec<_> = owners.filter(|o| o.addresses > 0).map(|o| o.nickname).collect();
        owners.sort();
        owners
    };
    eventually("all own something", SOON, || {
        let owned = owned("host1");
        ensure(owned == ["host1", "host2", "host3"], format!("{owned:?}"))
    });
    // Time for the others to write down on which node it runs.
    eventually("its node is kept", SOON * 2, || {
        let state = bed.lab.ok("host1", &["cat", "/var/lib/weft/state.json"]);
        let nodes = serde_json::from_str::<Value>(&state).unwrap()["kubernetes_nodes"].clone();
        ensure(nodes.as_object().is_some_and(|nodes| nodes.len() == 3), nodes)
    });
    let server = bed.lab.ok("host3", &["cat", "/run/weft/weft.pid"]);
    bed.lab.ok("host3", &["kill", "-9", server.trim()]);
    eventually("it is out of reach", SOON * 3, || {
        let report = bed.lab.report("host1");
        ensure(report.ipam.unwrap().owners.iter().any(|o| !o.reachable), "it is not")
    });
    // The others start anew, and still know who it was.
    bed.lab.crash("host1");
    bed.launch("host1");
    assert_eq!(owned("host2").len(), 3);
    remove(bed.path(), "nodes", "host3");
    eventually("its addresses are taken over", SOON * 6, || {
        for host in ["host1", "host2"] {
            let owned = owned(host);
            ensure(owned == ["host1", "host2"], format!("{host}: {owned:?}"))?;
        }
        Ok::<_, String>(())
    });
    let targets = bed.lab.ok("host1", &["weft", "status", "targets"]);
    assert_eq!(targets.trim(), "198.18.0.2");
}

/// `weft setup kubernetes --stay`, as the cluster's own pod runs it.
struct Installer<'a> {
    bed: &'a Bed,
    /// Where the host has plugins and networks, as the pod sees them.
    host: TempDir,
}

impl Installer<'_> {
    fn start(&self) {
        let (host, account) = (self.host.path().display(), self.bed.path().display());
        let start = format!(
            "export KUBERNETES_SERVICE_HOST={SERVER} KUBERNETES_SERVICE_PORT=6443
             weft setup kubernetes --stay --bin-dir {host}/bin --conf-dir {host}/net.d --kubernetes-account {account} \
             >{host}/log 2>&1 & echo $! >{host}/pid"
        );
        self.bed.lab.ok("host1", &["sh", "-ec", &start]);
    }

    fn log(&self) -> String {
        fs::read_to_string(self.host.path().join("log")).unwrap_or_default()
    }

    fn says(&self, what: &str) {
        eventually(&format!("it says {what:?}"), SOON, || ensure(self.log().contains(what), self.log()));
    }

    /// Ends it, and answers whether the network is there then.
    fn ends(&self) -> bool {
        let host = self.host.path().display();
        let end = format!("kill $(cat {host}/pid); while kill -0 $(cat {host}/pid); do sleep 0.05; done 2>/dev/null");
        self.bed.lab.ok("host1", &["sh", "-c", &end]);
        self.network().is_some()
    }

    fn network(&self) -> Option<Value> {
        let text = fs::read_to_string(self.host.path().join("net.d/10-weft.conflist")).ok()?;
        Some(serde_json::from_str(&text).unwrap())
    }
}

#[test]
fn a_node_has_its_network_last_and_only_while_weft_is_part_of_the_cluster() {
    let bed = bed("kube-setup");
    let installer = Installer { bed: &bed, host: tempfile::tempdir().unwrap() };
    installer.start();
    installer.says("waiting for the router");
    assert_eq!(installer.network(), None);
    bed.launch("host1");
    bed.launch("host2");
    installer.says("are in place");
    let network = installer.network().unwrap();
    // An engine calls what the network names, with the network's settings.
    let mut plugin = network["plugins"][0].clone();
    plugin["name"] = network["name"].clone();
    plugin["cniVersion"] = network["cniVersion"].clone();
    let program = installer.host.path().join("bin/weft-cni");
    let call = format!(
        "echo '{plugin}' | env CNI_COMMAND=ADD CNI_CONTAINERID=id-c1 CNI_IFNAME=eth0 CNI_NETNS=/run/netns/c1 \
         CNI_PATH=/opt/cni/bin {}",
        program.display()
    );
    let result = bed.lab.ok("host1", &["sh", "-c", &call]);
    let result: Value = serde_json::from_str(&result).unwrap();
    let gateway = result["routes"][0]["gw"].as_str().unwrap();
    assert!(bed.lab.ok("host1", &["weft", "ps"]).contains(gateway));

    // It names `portmap` through a plugin of its own, which speaks the version that every `portmap` knows.
    let bin = installer.host.path().join("bin");
    let call = format!(
        r#"cd {}; printf '#!/bin/sh\ntee asked' >portmap; chmod +x portmap
        echo '{{"cniVersion":"1.1.0"}}' | env CNI_COMMAND=ADD CNI_PATH=. ./weft-portmap; cat asked"#,
        bin.display()
    );
    assert_eq!(bed.lab.ok("host1", &["sh", "-ec", &call]), r#"{"cniVersion":"1.1.0"}{"cniVersion":"1.0.0"}"#);

    fs::remove_dir_all(installer.host.path().join("net.d")).unwrap();
    eventually("the network is put back", SOON, || ensure(installer.network().is_some(), installer.log()));

    // An upgrade, or a host that restarts.
    assert!(installer.ends());
    installer.start();
    installer.says("are in place");
    fs::write(bed.path().join("fault"), "403").unwrap();
    bed.lab.ok("host1", &["weft", "stop"]);
    assert!(!installer.ends());
    assert!(program.exists(), "pods cannot end without it");
    assert!(installer.log().contains("was removed from the cluster"));
}

#[test]
fn a_router_is_not_ready_before_it_knows_the_nodes() {
    let mut bed = bed("kube-ready");
    bed.server.take().unwrap().end();
    bed.launch("host1");
    let is_ready = |bed: &Bed| metrics(&bed.lab, "host1")["weft_ready"] == 1;
    assert!(!is_ready(&bed));
    bed.server = Some(bed.serve());
    bed.launch("host2");
    eventually("it is ready", SOON * 2, || ensure(is_ready(&bed), "no"));
}

#[test]
fn a_node_does_not_start_without_the_password_of_the_secret() {
    let manifest = include_str!("../../dist/kubernetes.yaml");
    assert!(manifest.contains(r#"{"secretKeyRef":{"key":"password","name":"weft"}}"#));
    let lab = Lab::bare("nosecret", 1, 0);
    let launch = ["env", "WEFT_PASSWORD=", "weft", "launch", "--kubernetes"];
    let said = lab.exec("host1", &launch).failure(1);
    assert!(said.contains("WEFT_PASSWORD is empty"), "{said}");
}
