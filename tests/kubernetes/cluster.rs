//! The cluster that `kube.sh` creates, and commands to control it.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, fs};

use serde_json::Value;
use support::{Outcome, ensure, eventually, run_within, words};
use tempfile::TempDir;

/// The time that any operation in a cluster may take on a busy machine.
pub(crate) const CLUSTER_TIMEOUT: Duration = Duration::from_secs(180);

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/kubernetes/kube.sh");

/// A Kubernetes cluster, initially without a pod network. It is taken down on drop.
#[derive(Debug)]
pub(crate) struct Cluster {
    folder: PathBuf,
    layout: Layout,
    pub(crate) nodes: Vec<String>,
}

/// The Kubernetes distribution that a cluster resembles.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Layout {
    /// Three nodes with dual stack, whose range is in kube-proxy's ConfigMap.
    Kubeadm,
    /// Two nodes with the ranges and CNI folders of k3s, and no ConfigMaps.
    K3s,
}

impl Cluster {
    /// Starts a control plane and the nodes `n1`, `n2` and so on, which have the router's image.
    pub(crate) fn up(layout: Layout) -> Self {
        let nodes = match layout {
            Layout::Kubeadm => 3,
            Layout::K3s => 2,
        };
        let folder = env::var_os("WEFT_TEST_KUBERNETES")
            .expect("WEFT_TEST_KUBERNETES names no folder: run `cargo xtask kubernetes`");
        let cluster =
            Self { folder: folder.into(), layout, nodes: (1..=nodes).map(|number| format!("n{number}")).collect() };
        cluster.script(&["up", &nodes.to_string()]).success();
        cluster
    }

    fn script(&self, args: &[&str]) -> Outcome {
        let layout = format!("{:?}", self.layout).to_lowercase();
        run_within(CLUSTER_TIMEOUT * 2, words(&[&[SCRIPT], args].concat()).env("LAYOUT", layout))
    }

    /// Runs `helm` in the namespace `kube-system`, asserts that it succeeds, and returns its standard output.
    #[track_caller]
    pub(crate) fn helm(&self, args: &str) -> String {
        let args: Vec<&str> = args.split_whitespace().collect();
        self.script(&[&["helm", "-n", "kube-system"], args.as_slice()].concat()).success()
    }

    /// Runs `kubectl` as the cluster's administrator.
    pub(crate) fn try_kubectl(&self, args: &str) -> Outcome {
        let args: Vec<&str> = args.split(' ').collect();
        self.script(&[&["kubectl"], args.as_slice()].concat())
    }

    /// Runs `kubectl`, asserts that it succeeds, and returns its standard output.
    #[track_caller]
    pub(crate) fn kubectl(&self, args: &str) -> String {
        self.try_kubectl(args).success()
    }

    /// Returns an object, or a list of objects, as JSON from `kubectl get`.
    #[track_caller]
    pub(crate) fn get(&self, what: &str) -> Value {
        serde_json::from_str(&self.kubectl(&format!("get {what} -o json"))).unwrap()
    }

    /// Runs a shell line on a node, or on the host `out` beside the cluster.
    pub(crate) fn on(&self, node: &str, line: &str) -> Outcome {
        self.script(&["on", node, "bash", "-c", line])
    }

    /// Runs a shell line in a pod of the default namespace.
    pub(crate) fn in_pod(&self, pod: &str, line: &str) -> Outcome {
        self.in_pod_of_namespace("default", pod, line)
    }

    /// Runs a shell line in a pod of the given namespace.
    pub(crate) fn in_pod_of_namespace(&self, namespace: &str, pod: &str, line: &str) -> Outcome {
        let exec = ["kubectl", "exec", "-n", namespace, pod, "--"];
        self.script(&[&exec, ["sh", "-c", line].as_slice()].concat())
    }

    /// Runs a weft command in a node's router pod, asserts that it succeeds, and returns its standard output.
    #[track_caller]
    pub(crate) fn weft(&self, node: &str, command: &str) -> String {
        self.try_weft(node, command).success()
    }

    /// Runs a weft command that may fail in a node's router pod.
    #[track_caller]
    pub(crate) fn try_weft(&self, node: &str, command: &str) -> Outcome {
        let pod = self.router(node);
        self.try_kubectl(&format!("exec -n kube-system {pod} -c weft -- weft {command}"))
    }

    /// Returns the path of one of the cluster's programs, which is the same on the nodes.
    pub(crate) fn program(&self, name: &str) -> PathBuf {
        fs::canonicalize(self.folder.join("bin").join(name)).unwrap()
    }

    /// Returns the name of a node's router pod, ignoring one that is being deleted.
    #[track_caller]
    pub(crate) fn router(&self, node: &str) -> String {
        let of_node = format!("pods -n kube-system -l app=weft --field-selector spec.nodeName={node}");
        let pods = self.get(&of_node);
        let pod = pods["items"].as_array().unwrap().iter().find(|pod| pod["metadata"]["deletionTimestamp"].is_null());
        pod.unwrap()["metadata"]["name"].as_str().unwrap().to_owned()
    }

    /// Applies the objects of a manifest.
    #[track_caller]
    pub(crate) fn apply(&self, text: &str) -> String {
        self.with_manifest("apply", text)
    }

    /// Deletes the objects of a manifest, without waiting until they are gone.
    #[track_caller]
    pub(crate) fn delete(&self, text: &str) -> String {
        self.with_manifest("delete --wait=false", text)
    }

    fn with_manifest(&self, verb: &str, text: &str) -> String {
        let folder = TempDir::with_prefix("weft-manifest-").unwrap();
        let file = folder.path().join("manifest.yaml");
        fs::write(&file, text).unwrap();
        self.kubectl(&format!("{verb} -f {}", file.display()))
    }

    /// Waits until all nodes are ready if `wanted` is true, or until none is otherwise.
    #[track_caller]
    pub(crate) fn wait_for_node_readiness(&self, wanted: bool) {
        eventually("the nodes change", CLUSTER_TIMEOUT, || {
            let nodes = self.get("nodes");
            let readiness: Vec<bool> = nodes["items"].as_array().unwrap().iter().map(is_ready).collect();
            ensure(readiness.iter().all(|ready| *ready == wanted), format!("{readiness:?}"))
        });
    }

    /// Returns the path at which the test can access a node's file.
    pub(crate) fn path(&self, node: &str, path: &str) -> PathBuf {
        let init_pid = fs::read_to_string(self.folder.join("run").join(node).join("init.pid")).unwrap();
        format!("/proc/{}/root/{path}", init_pid.trim()).into()
    }

    /// Kills all processes of a node at once, as a power failure would.
    #[track_caller]
    pub(crate) fn power_off(&self, node: &str) {
        self.script(&["off", node]).success();
    }

    /// Prints all pods and the last log lines of each router, to explain a failure.
    pub(crate) fn print_diagnostics(&self) {
        println!("{}", self.try_kubectl("get pods -A -o wide").stdout);
        for node in &self.nodes {
            let of_node = format!("-n kube-system -l app=weft --field-selector spec.nodeName={node}");
            let pods = self.try_kubectl(&format!("get pods {of_node} -o name")).stdout;
            for pod in pods.lines() {
                let logs = format!("logs -n kube-system {pod} --all-containers --tail=15");
                println!("--- {node}\n{}", self.try_kubectl(&logs).stdout);
            }
        }
    }
}

fn is_ready(node: &Value) -> bool {
    let conditions = node["status"]["conditions"].as_array().unwrap();
    conditions.iter().any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let mut down = Command::new(SCRIPT);
        let _ = down.arg("down").stdout(Stdio::null()).status();
    }
}
