//! Server pods and Services for the steps, and connections between them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde_json::{Value, json};
use support::bed::PROPAGATION_TIMEOUT;
use support::{ensure, eventually};

use super::cluster::{CLUSTER_TIMEOUT, Cluster};

pub(crate) const IMAGE: &str = "socat:1";

/// Returns a command that sends each client of a TCP port its source address, by IPv4 and IPv6.
pub(crate) fn server_command(port: u16) -> String {
    format!("socat TCP6-LISTEN:{port},fork,reuseaddr,backlog=128 SYSTEM:'echo $SOCAT_PEERADDR'")
}

/// Returns a command that connects to a TCP port and prints what the server sends.
pub(crate) fn client_command(to: &str, port: u16) -> String {
    let to = if to.contains(':') { format!("[{to}]") } else { to.to_owned() };
    format!("socat -u -T2 TCP:{to}:{port},connect-timeout=1 -")
}

/// Returns a pod for a node that listens on port 80, and on a host port if one is given. It uses weft's DNS.
pub(crate) fn server(name: &str, node: &str, host_port: Option<u16>) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name, "labels": { "app": name } },
        "spec": {
            "nodeName": node,
            "terminationGracePeriodSeconds": 0,
            "dnsPolicy": "None",
            "dnsConfig": { "nameservers": ["169.254.67.83"], "searches": ["default.weft.local", "weft.local"] },
            "containers": [{
                "name": "c", "image": IMAGE, "command": ["sh", "-c", server_command(80)],
                "ports": [{ "containerPort": 80, "hostPort": host_port }],
            }],
        },
    })
}

/// Returns a dual-stack NodePort Service for the pods of this name.
pub(crate) fn service(name: &str, node_port: u16, is_local: bool) -> Value {
    let policy = if is_local { "Local" } else { "Cluster" };
    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": { "name": name },
        "spec": {
            "type": "NodePort", "externalTrafficPolicy": policy, "ipFamilyPolicy": "RequireDualStack",
            "selector": { "app": name }, "ports": [{ "port": 80, "nodePort": node_port }],
        },
    })
}

/// Returns a ClusterIP Service for the pods of this name.
pub(crate) fn cluster_service(name: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": { "name": name },
        "spec": { "selector": { "app": name }, "ports": [{ "port": 80 }] },
    })
}

impl Cluster {
    /// Waits until the ready endpoints of a Service are these pods, in order.
    #[track_caller]
    pub(crate) fn wait_for_endpoints(&self, service: &str, pods: &[&str]) {
        eventually(&format!("the endpoints of {service} are {pods:?}"), PROPAGATION_TIMEOUT, || {
            let list = self.get(&format!("endpointslices -l kubernetes.io/service-name={service}"));
            let slices = list["items"].as_array().unwrap();
            let ready: BTreeSet<&str> = slices
                .iter()
                .filter_map(|slice| slice["endpoints"].as_array())
                .flatten()
                .filter(|endpoint| endpoint["conditions"]["ready"] == true)
                .filter_map(|endpoint| endpoint["targetRef"]["name"].as_str())
                .collect();
            ensure(ready.iter().eq(pods), format!("{ready:?}"))
        });
    }

    /// Creates these objects, and waits until all pods among them are ready.
    #[track_caller]
    pub(crate) fn create_and_wait(&self, objects: &[Value]) {
        self.apply(&json!({ "apiVersion": "v1", "kind": "List", "items": objects }).to_string());
        for pod in objects.iter().filter(|object| object["kind"] == "Pod") {
            let name = pod["metadata"]["name"].as_str().unwrap();
            self.kubectl(&format!("wait --for=condition=Ready pod/{name} --timeout={}s", CLUSTER_TIMEOUT.as_secs()));
        }
    }

    /// Returns the IPv4 and the IPv6 address of a pod.
    #[track_caller]
    pub(crate) fn addresses(&self, pod: &str) -> [IpAddr; 2] {
        let pod = self.get(&format!("pod {pod}"));
        [0, 1].map(|family| pod["status"]["podIPs"][family]["ip"].as_str().unwrap().parse().unwrap())
    }

    /// Returns the IPv4 and the IPv6 cluster address of a Service.
    #[track_caller]
    pub(crate) fn service_addresses(&self, service: &str) -> [IpAddr; 2] {
        let service = self.get(&format!("service {service}"));
        [0, 1].map(|family| service["spec"]["clusterIPs"][family].as_str().unwrap().parse().unwrap())
    }

    /// Connects once from a pod or host to a server, and returns the source address that the server saw.
    fn try_connect(&self, from: &str, to: &str, port: u16) -> Result<IpAddr, String> {
        let is_host = from == "out" || self.nodes.iter().any(|node| node == from);
        let command = client_command(to, port);
        let outcome = if is_host { self.on(from, &command) } else { self.in_pod(from, &command) };
        let source = outcome.stdout.trim().trim_matches(['[', ']']).parse::<IpAddr>();
        source.map(|source| source.to_canonical()).map_err(|_| outcome.stderr)
    }

    /// Waits until a pod or host reaches a server, and returns the source address that the server saw.
    #[track_caller]
    pub(crate) fn observed_source(&self, from: &str, to: &str, port: u16) -> IpAddr {
        eventually(&format!("{from} reaches {to} at {port}"), PROPAGATION_TIMEOUT, || self.try_connect(from, to, port))
    }

    /// Waits until connections from a pod or host to a server time out.
    #[track_caller]
    pub(crate) fn wait_until_denied(&self, from: &str, to: &str, port: u16) {
        eventually(&format!("{from} is kept from {to} at {port}"), PROPAGATION_TIMEOUT, || {
            match self.try_connect(from, to, port) {
                Err(stderr) if stderr.contains("timed out") => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
    }
}
