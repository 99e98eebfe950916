//! The cluster that `kube.sh` makes.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, fs};

use serde_json::Value;
use support::{Outcome, ensure, eventually, run_within, words};
use tempfile::TempDir;

/// How long anything in a cluster may take on a busy machine.
pub(crate) const LONG: Duration = Duration::from_secs(180);

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/kubernetes/kube.sh");

/// A cluster without a network. It goes down with this value.
#[derive(Debug)]
pub(crate) struct Cluster {
    folder: PathBuf,
    layout: Layout,
    pub(crate) nodes: Vec<String>,
}

/// Which distribution a cluster resembles.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Layout {
    /// Three nodes with dual stack, whose range is in kube-proxy's ConfigMap.
    Kubeadm,
    /// Two nodes with the ranges and CNI folders of k3s, and no ConfigMaps.
    K3s,
}

impl Cluster {
    /// A control plane and the nodes `n1` and on, which have the router's image.
    pub(crate) fn up(layout: Layout) -> Self {
        let nodes = match layout {
            Layout::Kubeadm => 3,
            Layout::K3s => 2,
        };
        let folder = env::var_os("WEFT_TEST_KUBERNETES");
        let folder = folder.expect("WEFT_TEST_KUBERNETES names no folder: run `cargo xtask kubernetes`");
        let cluster =
            Self { folder: folder.into(), layout, nodes: (1..=nodes).map(|number| format!("n{number}")).collect() };
        cluster.script(&["up", &nodes.to_string()]).success();
        cluster
    }

    fn script(&self, args: &[&str]) -> Outcome {
        let layout = format!("{:?}", self.layout).to_lowercase();
        run_within(LONG * 2, words(&[&[SCRIPT], args].concat()).env("LAYOUT", layout))
    }

    /// `helm` for the namespace `kube-system`; what it printed.
    #[track_caller]
    pub(crate) fn helm(&self, args: &str) -> String {
        let args: Vec<&str> = args.split_whitespace().collect();
        self.script(&[&["helm", "-n", "kube-system"], args.as_slice()].concat()).success()
    }

    /// `kubectl` as the cluster's administrator.
    pub(crate) fn try_kubectl(&self, args: &str) -> Outcome {
        let args: Vec<&str> = args.split(' ').collect();
        self.script(&[&["kubectl"], args.as_slice()].concat())
    }

    /// The same where it must succeed; what it printed.
    #[track_caller]
    pub(crate) fn kubectl(&self, args: &str) -> String {
        self.try_kubectl(args).success()
    }

    /// An object, or all of a kind.
    #[track_caller]
    pub(crate) fn get(&self, what: &str) -> Value {
        serde_json::from_str(&self.kubectl(&format!("get {what} -o json"))).unwrap()
    }

    /// A line for the shell on a node, or on `out`.
    pub(crate) fn on(&self, node: &str, line: &str) -> Outcome {
        self.script(&["on", node, "bash", "-c", line])
    }

    /// A line for the shell in a pod.
    pub(crate) fn inside(&self, pod: &str, line: &str) -> Outcome {
        self.inside_of("default", pod, line)
    }

    /// The same for a pod of any namespace.
    pub(crate) fn inside_of(&self, namespace: &str, pod: &str, line: &str) -> Outcome {
        let exec = ["kubectl", "exec", "-n", namespace, pod, "--"];
        self.script(&[&exec, ["sh", "-c", line].as_slice()].concat())
    }

    /// A command of weft's in the router's pod of a node.
    #[track_caller]
    pub(crate) fn weft(&self, node: &str, command: &str) -> String {
        self.try_weft(node, command).success()
    }

    /// The same where it may fail.
    #[track_caller]
    pub(crate) fn try_weft(&self, node: &str, command: &str) -> Outcome {
        let pod = self.router(node);
        self.try_kubectl(&format!("exec -n kube-system {pod} -c weft -- weft {command}"))
    }

    /// The path of one of the cluster's programs, which is the same on the nodes.
    pub(crate) fn program(&self, name: &str) -> PathBuf {
        fs::canonicalize(self.folder.join("bin").join(name)).unwrap()
    }

    /// The router's pod of a node.
    #[track_caller]
    pub(crate) fn router(&self, node: &str) -> String {
        let of_node = format!("pods -n kube-system -l app=weft --field-selector spec.nodeName={node}");
        let pods = self.get(&of_node);
        let mut pods = pods["items"].as_array().unwrap().iter();
        let pod = pods.find(|pod| pod["metadata"]["deletionTimestamp"].is_null());
        pod.unwrap()["metadata"]["name"].as_str().unwrap().to_owned()
    }

    /// Applies what is written in a manifest.
    #[track_caller]
    pub(crate) fn apply(&self, text: &str) -> String {
        self.with_manifest("apply", text)
    }

    /// Deletes what is written in a manifest, without waiting until it is gone.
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

    /// Waits until all nodes are ready, or none is.
    #[track_caller]
    pub(crate) fn nodes_are_ready(&self, wanted: bool) {
        eventually("the nodes change", LONG, || {
            let nodes = self.get("nodes");
            let is_ready = |node: &Value| {
                let conditions = node["status"]["conditions"].as_array().unwrap().iter();
                let mut ready = conditions.filter(|condition| condition["type"] == "Ready");
                ready.any(|condition| condition["status"] == "True")
            };
            let ready = nodes["items"].as_array().unwrap().iter().map(is_ready);
            ensure(ready.clone().all(|ready| ready == wanted), format!("{:?}", ready.collect::<Vec<_>>()))
        });
    }

    /// Where a file of a node is for us.
    pub(crate) fn path(&self, node: &str, path: &str) -> PathBuf {
        let first = fs::read_to_string(self.folder.join("run").join(node).join("init.pid")).unwrap();
        format!("/proc/{}/root/{path}", first.trim()).into()
    }

    /// All of a node ends at once.
    #[track_caller]
    pub(crate) fn power_off(&self, node: &str) {
        self.script(&["off", node]).success();
    }

    /// What helps to understand a failure.
    pub(crate) fn tell(&self) {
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

impl Drop for Cluster {
    fn drop(&mut self) {
        let mut down = Command::new(SCRIPT);
        let _ = down.arg("down").stdout(Stdio::null()).status();
    }
}
