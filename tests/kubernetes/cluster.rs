//! The cluster: `kube.sh` in a folder that has what it needs.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, fs};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use tempfile::TempDir;

use super::command::{Outcome, ensure, eventually, run_within, words};
use super::images;

/// How long anything in a cluster may take on a busy machine.
pub(crate) const LONG: Duration = Duration::from_secs(180);

/// A cluster without a network. It goes down with this value.
#[derive(Debug)]
pub(crate) struct Cluster {
    folder: PathBuf,
    pub(crate) nodes: Vec<String>,
}

impl Cluster {
    /// A control plane and so many nodes, `n1` and on, which have the router's image.
    pub(crate) fn up(nodes: usize) -> Self {
        let folder = env::var_os("WEFT_TEST_KUBERNETES");
        let folder =
            folder.expect("WEFT_TEST_KUBERNETES names no folder: run `cargo xtask kubernetes`");
        let cluster = Self {
            folder: folder.into(),
            nodes: (1..=nodes).map(|number| format!("n{number}")).collect(),
        };
        cluster.measure_plugins();
        cluster.allow_dual_stack();
        cluster.script(&["up", &nodes.to_string()]).success();
        for node in &cluster.nodes {
            // The API server's address as a service leads nowhere without.
            let gateway = "ip route add default via 10.88.0.254";
            cluster.on(node, gateway).success();
            // As with systemd: the daemons share one part of the processors, and pods have another.
            let part = "cd /sys/fs/cgroup/cpu && mkdir system && for p in $(cat cgroup.procs); do echo $p > system/cgroup.procs; done";
            let _ = cluster.on(node, part);
        }
        let image = TempDir::with_prefix("weft-kubernetes-").unwrap();
        let archive = image.path().join("weft.tar");
        archive_router(&cluster.folder.join("mkimg.py"), &archive);
        cluster
            .script(&["load", archive.to_str().unwrap()])
            .success();
        cluster
    }

    /// Has every containerd tell how long plugins take.
    fn measure_plugins(&self) {
        let file = self.folder.join("containerd.toml");
        let mut config = fs::read_to_string(&file).unwrap();
        if !config.contains("[metrics]") {
            config.push_str("[metrics]\n  address = \"127.0.0.1:1338\"\n");
            fs::write(file, config).unwrap();
        }
    }

    /// Has pods report an address of each family, which this release does only behind a feature gate.
    fn allow_dual_stack(&self) {
        let file = self.folder.join("kube.sh");
        let mut script = fs::read_to_string(&file).unwrap();
        for program in ["$BIN/kube-apiserver", "$BIN/kubelet"] {
            let gated = format!("{program} --feature-gates=IPv6DualStack=true --");
            if !script.contains(&gated) {
                script = script.replace(&format!("{program} --"), &gated);
            }
        }
        fs::write(file, script).unwrap();
    }

    fn script(&self, args: &[&str]) -> Outcome {
        let script = self.folder.join("kube.sh");
        let mut command = words(&[&[script.to_str().unwrap()], args].concat());
        run_within(LONG, command.env("CNI", "none"))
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

    /// What the cluster's own checks of its network say.
    pub(crate) fn smoke(&self) -> String {
        self.script(&["smoke"]).printed
    }

    /// An object, or all of a kind.
    #[track_caller]
    pub(crate) fn get(&self, what: &str) -> Value {
        serde_json::from_str(&self.kubectl(&format!("get {what} -o json"))).unwrap()
    }

    /// A line for the shell on a node; `cp` is the control plane.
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
        let pod = self.router(node);
        self.kubectl(&format!(
            "exec -n kube-system {pod} -c weft -- weft {command}"
        ))
    }

    /// The router's pod of a node.
    #[track_caller]
    pub(crate) fn router(&self, node: &str) -> String {
        let of_node =
            format!("pods -n kube-system -l app=weft --field-selector spec.nodeName={node}");
        let pods = self.get(&of_node);
        let mut pods = pods["items"].as_array().unwrap().iter();
        let pod = pods.find(|pod| pod["metadata"]["deletionTimestamp"].is_null());
        pod.unwrap()["metadata"]["name"]
            .as_str()
            .unwrap()
            .to_owned()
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
            ensure(
                ready.clone().all(|ready| ready == wanted),
                format!("{:?}", ready.collect::<Vec<_>>()),
            )
        });
    }

    /// Where a file of a node is for us.
    pub(crate) fn path(&self, node: &str, path: &str) -> PathBuf {
        self.folder.join("run").join(node).join(path)
    }

    /// All of a node ends at once.
    #[track_caller]
    pub(crate) fn power_off(&self, node: &str) {
        let first = fs::read_to_string(self.path(node, "init.pid")).unwrap();
        let first: i32 = first.trim().parse().unwrap();
        kill(Pid::from_raw(first), Signal::SIGKILL).unwrap();
    }

    /// What helps to understand a failure.
    pub(crate) fn tell(&self) {
        println!("{}", self.try_kubectl("get pods -A -o wide").printed);
        for node in &self.nodes {
            let of_node =
                format!("-n kube-system -l app=weft --field-selector spec.nodeName={node}");
            let pods = self
                .try_kubectl(&format!("get pods {of_node} -o name"))
                .printed;
            for pod in pods.lines() {
                let logs = format!("logs -n kube-system {pod} --all-containers --tail=15");
                println!("--- {node}\n{}", self.try_kubectl(&logs).printed);
            }
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let mut down = Command::new(self.folder.join("kube.sh"));
        let _ = down.arg("down").stdout(Stdio::null()).status();
    }
}

/// Writes the router's image as an archive, by a script that makes archives of roots.
#[track_caller]
fn archive_router(script: &Path, archive: &Path) {
    let folder = TempDir::with_prefix("weft-image-").unwrap();
    let root = folder.path();
    images::base(root);
    let program = root.join("usr/local/bin/weft");
    fs::create_dir_all(program.parent().unwrap()).unwrap();
    fs::copy(images::stripped().path().join("weft"), program).unwrap();
    let dockerfile = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("Dockerfile"));
    let dockerfile = dockerfile.unwrap();
    let said = |word: &str| {
        dockerfile
            .lines()
            .find_map(|line| line.strip_prefix(word))
            .unwrap()
    };
    let image = [
        archive.to_str().unwrap(),
        root.to_str().unwrap(),
        "docker.io/library/weft:latest",
        said("ENTRYPOINT "),
        said("CMD "),
    ];
    run_within(
        LONG,
        &mut words(&[&[script.to_str().unwrap()], image.as_slice()].concat()),
    )
    .success();
}
