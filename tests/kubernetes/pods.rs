//! Pods that answer, and questions from one to another.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde_json::{Value, json};
use support::bed::SOON;
use support::{ensure, eventually};

use super::cluster::{Cluster, LONG};

pub(crate) const IMAGE: &str = "socat:1";

/// A command that tells each client of a TCP port its address, in both families.
pub(crate) fn serve(port: u16) -> String {
    format!("socat TCP6-LISTEN:{port},fork,reuseaddr,backlog=128 SYSTEM:'echo $SOCAT_PEERADDR'")
}

/// A command that prints what such a server says.
pub(crate) fn ask(to: &str, port: u16) -> String {
    let to = if to.contains(':') { format!("[{to}]") } else { to.to_owned() };
    format!("socat -u -T2 TCP:{to}:{port},connect-timeout=1 -")
}

/// A pod on a node that serves at port 80, and at a port of its host if one is given. It asks weft for names.
pub(crate) fn server(name: &str, node: &str, host_port: Option<u16>) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name, "labels": { "app": name } },
        "spec": {
            "nodeName": node,
            "terminationGracePeriodSeconds": 0,
            "dnsPolicy": "None",
            "dnsConfig": { "nameservers": ["169.254.67.83"], "searches": ["default.weft.local", "weft.local"] },
            "containers": [{
                "name": "c", "image": IMAGE, "command": ["sh", "-c", serve(80)],
                "ports": [{ "containerPort": 80, "hostPort": host_port }],
            }],
        },
    })
}

/// A service of both families in front of the pods of this name, at a port of all nodes.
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

/// A Service inside the cluster, in front of the pods of this name.
pub(crate) fn cluster_service(name: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": { "name": name },
        "spec": { "selector": { "app": name }, "ports": [{ "port": 80 }] },
    })
}

impl Cluster {
    /// Waits until the ready endpoints of a Service are these pods, in order.
    #[track_caller]
    pub(crate) fn has_endpoints(&self, service: &str, pods: &[&str]) {
        eventually(&format!("the endpoints of {service} are {pods:?}"), SOON, || {
            let slices = self.get(&format!("endpointslices -l kubernetes.io/service-name={service}"));
            let slices = slices["items"].as_array().unwrap();
            let endpoints = slices.iter().filter_map(|slice| slice["endpoints"].as_array()).flatten();
            let ready = endpoints.filter(|endpoint| endpoint["conditions"]["ready"] == true);
            let ready: BTreeSet<&str> = ready.filter_map(|endpoint| endpoint["targetRef"]["name"].as_str()).collect();
            ensure(ready.iter().eq(pods), format!("{ready:?}"))
        });
    }

    /// Makes these objects and waits until all pods among them are ready.
    #[track_caller]
    pub(crate) fn make(&self, objects: &[Value]) {
        self.apply(&json!({ "apiVersion": "v1", "kind": "List", "items": objects }).to_string());
        for pod in objects.iter().filter(|object| object["kind"] == "Pod") {
            let name = pod["metadata"]["name"].as_str().unwrap();
            self.kubectl(&format!("wait --for=condition=Ready pod/{name} --timeout={}s", LONG.as_secs()));
        }
    }

    /// The IPv4 and the IPv6 address of a pod.
    #[track_caller]
    pub(crate) fn addresses(&self, pod: &str) -> [IpAddr; 2] {
        let pod = self.get(&format!("pod {pod}"));
        [0, 1].map(|family| pod["status"]["podIPs"][family]["ip"].as_str().unwrap().parse().unwrap())
    }

    /// Those of a service.
    #[track_caller]
    pub(crate) fn service_addresses(&self, service: &str) -> [IpAddr; 2] {
        let service = self.get(&format!("service {service}"));
        [0, 1].map(|family| service["spec"]["clusterIPs"][family].as_str().unwrap().parse().unwrap())
    }

    /// As whom a server sees a pod, or a host if `from` is one.
    fn try_to_ask(&self, from: &str, to: &str, port: u16) -> Result<IpAddr, String> {
        let outcome = match from == "out" || self.nodes.iter().any(|node| node == from) {
            true => self.on(from, &ask(to, port)),
            false => self.inside(from, &ask(to, port)),
        };
        let seen = outcome.stdout.trim().trim_matches(['[', ']']).parse::<IpAddr>();
        seen.map(|seen| seen.to_canonical()).map_err(|_| outcome.stderr)
    }

    /// The same as soon as it answers.
    #[track_caller]
    pub(crate) fn seen(&self, from: &str, to: &str, port: u16) -> IpAddr {
        eventually(&format!("{from} asks {to} at {port}"), SOON, || self.try_to_ask(from, to, port))
    }

    /// Waits until the question is dropped.
    #[track_caller]
    pub(crate) fn is_denied(&self, from: &str, to: &str, port: u16) {
        eventually(&format!("{from} is kept from {to} at {port}"), SOON, || match self.try_to_ask(from, to, port) {
            Err(said) if said.contains("timed out") => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }
}
